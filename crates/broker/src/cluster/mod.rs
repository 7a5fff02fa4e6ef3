//! The tasks that talk to other servers: name servers ([`registration`], [`routes`], [`address_server`]), the master or
//! the slaves ([`ha`], [`slave`], [`snapshot`], [`slave_lag`], [`membership`]), a group whose roles
//! are [`configured`] or [`elected`], that group in another region ([`standby`]), and brokers with other names
//! ([`escape`], [`static_topics`], [`subscriptions`]).
//!
//! They report what they find to the [`owner`] of the role. A broker that has lost the role keeps [`forwarding`] for its clients.
//!
//! Layer: above [`peers`](crate::peers), which has the state that they share. [`Cluster`] combines that with the lower
//! layers, and uses none of the tasks.

pub(crate) mod address_server;
pub(crate) mod admission;
mod aside_users;
mod bucket_master;
mod bucket_slave;
pub(crate) mod configured;
pub(crate) mod elected;
pub(crate) mod escape;
pub(crate) mod forwarding;
mod group_clients;
pub(crate) mod ha;
mod host;
pub(crate) mod kinship;
pub(crate) mod membership;
pub(crate) mod missing;
pub(crate) mod obstacles;
pub(crate) mod owner;
pub(crate) mod registration;
mod replica;
mod rocksdb_master;
pub(crate) mod routes;
pub(crate) mod slave;
pub(crate) mod slave_lag;
pub(crate) mod slave_reads;
pub(crate) mod snapshot;
pub(crate) mod standby;
pub(crate) mod standby_report;
pub(crate) mod static_topics;
pub(crate) mod subscriptions;

use std::sync::Arc;

use parking_lot::Mutex;
use raptormq_leadership::machine::Leadership;
use raptormq_replication::Following;

use crate::consume::Consumers;
use crate::core::obstacle::Obstacle;
use crate::core::{Core, replicas};
use crate::deferred::Deferred;
use crate::error::StartError;
use crate::lite::Lite;
use crate::mastership::Terms;
use crate::peers::client;
use crate::peers::configured::Configured;
use crate::peers::controllers::Controlled;
use crate::peers::copy_status::{QueueEndsCopy, SlaveLag, TableCopies};
use crate::peers::elected::Elected;
use crate::peers::former_master::FormerMaster;
use crate::peers::forwarder::Forwarder;
use crate::peers::ha_tls::HaTls;
use crate::peers::registrar::{self, Registrar};
use crate::peers::routes::Routes;
use crate::peers::standby::Standby;
use crate::peers::static_topics::Peers;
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
    leadership: Mutex<Leadership<Obstacle>>,
    pub(crate) terms: Terms,
    pub(crate) registrar: Registrar,
    /// Read once, so that no registration waits for the disk.
    store_identity: Option<String>,
    pub(crate) routes: Routes,
    pub(crate) static_peers: Peers,
    pub(crate) configured: Configured,
    pub(crate) standby: Standby,
    pub(crate) forwarder: Forwarder,
    former_master: FormerMaster,
    /// `None` without elections.
    pub(crate) elected: Option<Arc<Elected>>,
    /// `None` with `haTlsMode=disabled`.
    pub(crate) ha_tls: Option<Arc<HaTls>>,
    pub(crate) following: Following,
    pub(crate) slave_lag: Mutex<SlaveLag>,
    pub(crate) table_copies: TableCopies,
    queue_ends: Mutex<QueueEndsCopy>,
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
        let static_peers = Peers::new(client::new(&pops.core.settings())?);
        Ok(Cluster {
            core: Arc::clone(&pops.core),
            stats: Arc::clone(&pops.stats),
            consumers: Arc::clone(&pops.consumers),
            deferred: Arc::clone(&pops.deferred),
            following: registrar::following(&pops.core.settings()),
            store_identity: registration::identity::of_store(&pops.core.settings()),
            leadership: Mutex::new(Leadership::new(tiering.tier().is_some())),
            forwarder: Forwarder::new(&pops.core.settings())?,
            former_master: FormerMaster::new(&pops.core),
            terms: Terms::new(&lite),
            pops,
            lite,
            tiering,
            registrar,
            routes: Routes::default(),
            static_peers,
            configured: Configured::default(),
            standby: Standby::default(),
            elected,
            ha_tls,
            slave_lag: Mutex::default(),
            table_copies: TableCopies::default(),
            queue_ends: Mutex::default(),
        })
    }

    /// The layers that contain the tables.
    pub(crate) fn tables(&self) -> State<'_> {
        State::new(&self.lite)
    }

    /// Records that this slave cannot continue at a master whose log begins at `start`, and logs a new gap.
    fn note_gap(&self, start: i64, advice: &str) {
        let end = self.core.store.log_max_offset();
        if self.configured.note_gap_after(end) {
            tracing::error!(
                "this slave cannot catch up: its commit log ends at offset {end}, but the master has deleted its own \
                 up to {start}; {advice}"
            );
        }
    }

    /// The addresses in `peerNamesrvAddr`.
    fn peer_name_servers(&self) -> Vec<String> {
        let settings = self.core.settings();
        let names = settings.broker.peer_namesrv_addr.split(';').filter(|name| !name.is_empty());
        names.map(str::to_owned).collect()
    }

    fn has_peer(&self) -> bool {
        !self.core.settings().broker.peer_namesrv_addr.is_empty()
    }

    /// The broker's link to its controllers; `None` outside controller mode.
    pub(crate) fn controlled(&self) -> Option<&Controlled> {
        self.elected.as_ref()?.controlled.as_ref()
    }

    /// The `minInSyncReplicas` that applies when this broker is the master; 0 outside controller mode.
    pub(crate) fn sync_state_size_min(&self) -> usize {
        let default = self.controlled().map_or(1, |controlled| controlled.agent.default_size_min());
        replicas::size_min_or(&self.core.settings(), default)
    }
}
