//! The modes in which the master is elected, and acknowledges a write once a quorum has it.
//!
//! In [DLedger mode](dledger) the brokers of a group elect it; in [controller mode](controlled) the controllers do.
//! From there on both are the same: `raptormq_replication` copies the log, and [`roles`] does the rest for each role.
//! Responses wait for a [`quorum`](crate::core::quorum), and metadata travels in the log ([`journal`],
//! [`metadata_writer`]), unless the master is [RocketMQ's](rocketmq_master). Other members send requests on to the
//! master ([`forwarding`]).

pub(crate) mod controlled;
pub(crate) mod dledger;
pub(crate) mod forwarding;
pub(crate) mod journal;
mod metadata_writer;
mod rocketmq_master;
mod roles;

use std::io;
use std::net::TcpListener;
use std::sync::Arc;

use parking_lot::Mutex;
use raptormq_config::BrokerSettings;
use raptormq_controller::agent::BoundAgent;
use raptormq_controller::{Bound, Elector, Running};
use raptormq_remoting::Client;
use raptormq_replication::MemberHost;
use raptormq_store::disk::Disk;
use raptormq_store::{OpenError, Store};
use tokio::sync::{Notify, watch};

use self::controlled::Controlled;
use self::forwarding::Forwarder;
use self::journal::Journal;
use self::journal::floor::Floor;
use super::ha::Replica;
use super::{Cluster, registration};
use crate::core::quorum::Destination;
use crate::error::StartError;

/// The broker as a member of a group whose master is elected.
pub(crate) struct Elected {
    elector: Arc<dyn Elector>,
    /// `None` in DLedger mode.
    pub(super) controlled: Option<Controlled>,
    forwarder: Forwarder,
    journal: Mutex<Journal>,
    floor: Floor,
    /// Notified when the broker shuts down.
    is_leaving: Notify,
    has_left: watch::Sender<bool>,
}

/// A broker that has opened its store and does not run yet.
pub(crate) struct Opening<'a> {
    pub(crate) settings: &'a BrokerSettings,
    pub(crate) store: &'a Store,
    pub(crate) disk: Arc<dyn Disk>,
    /// The address that clients use.
    pub(crate) broker_address: String,
}

/// What [`run`] needs to take part in elections.
pub(crate) enum Candidacy {
    Dledger(Bound),
    Controlled(BoundAgent),
}

/// The state shared by the tasks on the thread `broker-ha`.
#[derive(Clone)]
struct Context {
    cluster: Arc<Cluster>,
    elected: Arc<Elected>,
}

/// Wraps an error that prevents opening the store as a member. [`StartError`] prints only the reason.
fn start_error(settings: &BrokerSettings, error: raptormq_controller::Error) -> StartError {
    OpenError::Io { root: settings.store.store_path_root_dir.clone().into(), error: io::Error::other(error) }.into()
}

impl Elected {
    fn new(
        settings: &BrokerSettings,
        elector: Arc<dyn Elector>,
        controlled: Option<Controlled>,
        floor: Floor,
    ) -> Result<Arc<Elected>, StartError> {
        Ok(Arc::new(Elected {
            elector,
            controlled,
            forwarder: Forwarder::new(registration::client_signing(settings, None)?),
            journal: Mutex::default(),
            floor,
            is_leaving: Notify::new(),
            has_left: watch::Sender::new(true),
        }))
    }

    /// Prepares for shutdown: a master hands over its role, and keeps forwarding requests for a while.
    pub(crate) async fn leave(&self) {
        self.is_leaving.notify_one();
        // The sender lives as long as `self`.
        let _ = self.has_left.subscribe().wait_for(|has_left| *has_left).await;
    }

    /// The client address of the master, which may be this broker; `None` while no quorum follows one.
    pub(crate) fn master_addr(&self) -> Option<String> {
        match &*self.forwarder.destination.borrow() {
            Destination::Master(address) => Some(address.clone()),
            _ => None,
        }
    }

    /// For the health check, while there is no [`Elected::master_addr`].
    pub(crate) fn why_no_master(&self) -> String {
        match &self.controlled {
            Some(controlled) => controlled.why_no_master(),
            None => "no master that a majority of the DLedger group follows".to_owned(),
        }
    }

    /// Whether the broker at this address is known to run RaptorMQ.
    fn is_raptormq(&self, address: &str) -> bool {
        self.controlled.as_ref().is_none_or(|controlled| controlled.is_raptormq(address))
    }
}

impl Context {
    /// Runs work that may wait for the disk, one job at a time. Dropping the future does not cancel the job.
    #[expect(clippy::disallowed_methods, reason = "this runtime's pool is the one thread broker-metadata")]
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Context, &mut Journal) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let context = self.clone();
        tokio::task::spawn_blocking(move || work(&context, &mut context.elected.journal.lock())).await?
    }
}

impl MemberHost for Replica {
    async fn drain(&self) {
        if let Some(elected) = &self.cluster.elected
            && let Some(quorum) = self.cluster.core.quorum.get()
        {
            elected.forwarder.hold();
            self.cluster.terms.drain();
            quorum.has_metadata().await;
        }
    }

    /// A member creates no topics before its group has a master, so any non-system topics were copied from an earlier
    /// broker.
    fn expects_log(&self) -> bool {
        self.cluster.core.topics.has_user_topics()
    }
}

/// Takes part in elections until the future is dropped. `listeners` are for slaves, in controller mode.
pub(super) async fn run(
    replica: Arc<Replica>,
    elected: Arc<Elected>,
    candidacy: Candidacy,
    listeners: Vec<TcpListener>,
) {
    let (context, client) = (Context { cluster: Arc::clone(&replica.cluster), elected }, replica.client.clone());
    match candidacy {
        Candidacy::Dledger(bound) => serve(&context, &client, dledger::join(replica, bound).await).await,
        Candidacy::Controlled(bound) => {
            serve(&context, &client, controlled::join(replica, bound, listeners).await).await
        }
    }
}

/// Follows the elections. `joined` has the elector's threads, and the future that replicates the log.
async fn serve(
    context: &Context,
    client: &Client,
    joined: Result<(Running, impl Future<Output = ()>), raptormq_controller::Error>,
) {
    let (_running, replicating) = match joined {
        Ok(joined) => joined,
        Err(error) => {
            return tracing::error!(target: raptormq_config::TERMINAL, "this broker cannot take part in elections: {error}");
        }
    };
    let Context { cluster, elected } = context;
    elected.has_left.send_replace(false);
    let leaving = async {
        elected.is_leaving.notified().await;
        let was_master = !cluster.core.is_slave();
        elected.elector.leave().await;
        if was_master {
            elected.forwarder.linger(cluster, client).await;
        }
        elected.has_left.send_replace(true);
    };
    tokio::join!(biased; replicating, roles::run(context, client), leaving);
}
