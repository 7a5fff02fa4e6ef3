//! Communication with other servers: name servers ([`registration`], [`routes`], [`address_server`], [`dns`]), its
//! master or its slaves ([`role_change`], [`ha`], [`ha_tls`], [`slave`], [`slave_lag`],
//! [`copy_status`], [`membership`]), a group that elects its master ([`elected`]), and brokers with other names
//! ([`escape`], [`static_topics`]).
//!
//! Layer: above `pop` and `group_state`, because it replicates the state of all lower layers and resets it when the
//! role changes. Its state is [`Cluster`].

pub(crate) mod address_server;
pub(crate) mod compacted_copy;
pub(crate) mod compacted_ends;
pub(crate) mod copy_status;
mod dns;
pub(crate) mod elected;
pub(crate) mod escape;
pub(crate) mod ha;
pub(crate) mod ha_tls;
pub(crate) mod log_comparison;
pub(crate) mod membership;
pub(crate) mod registration;
pub(crate) mod role_change;
pub(crate) mod routes;
pub(crate) mod slave;
pub(crate) mod slave_lag;
pub(crate) mod static_topics;

use std::sync::Arc;

use parking_lot::Mutex;
use raptormq_replication::Following;

use self::compacted_ends::KnownEnds;
use self::copy_status::TableCopies;
use self::elected::Elected;
use self::elected::controlled::Controlled;
use self::ha_tls::HaTls;
use self::registration::Registrar;
use self::routes::Routes;
use self::slave_lag::SlaveLag;
use self::static_topics::Peers;
use crate::consume::Consumers;
use crate::core::Core;
use crate::deferred::Deferred;
use crate::error::StartError;
use crate::lite::Lite;
use crate::mastership::Terms;
use crate::pop::Pops;
use crate::stats::Stats;
use crate::tables::State;
use crate::tiering::Tiering;

/// The broker's relations with name servers and other brokers.
pub(crate) struct Cluster {
    pub(crate) core: Arc<Core>,
    pub(crate) tiering: Arc<Tiering>,
    pub(crate) stats: Arc<Stats>,
    pub(crate) consumers: Arc<Consumers>,
    pub(crate) deferred: Arc<Deferred>,
    pub(crate) pops: Arc<Pops>,
    pub(crate) lite: Arc<Lite>,
    pub(crate) terms: Terms,
    pub(crate) registrar: Registrar,
    pub(crate) routes: Routes,
    pub(crate) static_peers: Peers,
    /// `None` without elections.
    pub(crate) elected: Option<Arc<Elected>>,
    /// `None` with `haTlsMode=disabled`.
    pub(crate) ha_tls: Option<Arc<HaTls>>,
    pub(crate) following: Following,
    pub(crate) slave_lag: Mutex<SlaveLag>,
    pub(crate) table_copies: TableCopies,
    pub(crate) compacted_ends: KnownEnds,
}

impl Cluster {
    pub(crate) fn new(
        lite: Arc<Lite>,
        tiering: Arc<Tiering>,
        registrar: Registrar,
        elected: Option<Arc<Elected>>,
        ha_tls: Option<Arc<HaTls>>,
    ) -> Result<Cluster, StartError> {
        let pops = Arc::clone(&lite.pops);
        let static_peers = Peers::new(registration::client(&pops.core.settings())?);
        Ok(Cluster {
            core: Arc::clone(&pops.core),
            stats: Arc::clone(&pops.stats),
            consumers: Arc::clone(&pops.consumers),
            deferred: Arc::clone(&pops.deferred),
            following: ha::following(&pops.core.settings()),
            terms: Terms::new(&lite),
            pops,
            lite,
            tiering,
            registrar,
            routes: Routes::default(),
            static_peers,
            elected,
            ha_tls,
            slave_lag: Mutex::default(),
            table_copies: TableCopies::default(),
            compacted_ends: KnownEnds::default(),
        })
    }

    /// The layers that contain the tables.
    pub(crate) fn tables(&self) -> State<'_> {
        State::new(&self.lite)
    }

    /// The broker's link to its controllers; `None` outside controller mode.
    pub(crate) fn controlled(&self) -> Option<&Controlled> {
        self.elected.as_ref()?.controlled.as_ref()
    }
}
