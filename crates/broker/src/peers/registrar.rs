//! The broker's own addresses, its master's, and the state of its registration at each name server.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use raptormq_config::{BrokerSettings, host_port};
use raptormq_protocol::collections::CollectTree;
use raptormq_remoting::NameServerFailover;
use raptormq_replication::Following;
use tokio::sync::watch;

use super::lost_topics::LostTopics;
use super::name_servers::{NameServers, Source};
use crate::metadata::listings::Listing;
use crate::metadata::topics::Topic;

/// The longest period between two registrations. Java: `BrokerController.start`.
pub(crate) const PERIOD_MAX: Duration = Duration::from_secs(60);
/// How long a response waits for a topic to be registered. An unreachable name server must not block senders.
const REGISTRATION_WAIT_MAX: Duration = Duration::from_secs(1);

/// The list of name servers and the state of the registration.
pub(crate) struct Registrar {
    name_servers: watch::Sender<NameServers>,
    /// For queries. Registrations and heartbeats go to every name server.
    pub(crate) failover: NameServerFailover,
    pub(crate) addresses: Mutex<Addresses>,
    /// The port that was opened for slaves.
    ha_port: u16,
    /// Whether each name server accepted the first registration. No entry until it has responded.
    pub(crate) first_results: Mutex<BTreeMap<String, bool>>,
    /// Whether each name server accepted the latest registration.
    pub(crate) last_results: Mutex<BTreeMap<String, bool>>,
    /// The address of this slave's master, once a name server has reported it.
    master_addr: Mutex<Option<String>>,
    /// The address of the broker whose log is replicated: the master, or one that is about to become master.
    log_master_addr: Mutex<Option<String>>,
    /// The master with the same name, if a name server rejected this broker because of it.
    pub(crate) other_master: Mutex<Option<String>>,
    may_register: AtomicBool,
    /// The master's replication address is not configured, so it comes from the name servers.
    learns_ha_address: bool,
    pub(crate) period: Duration,
    /// Counts changes of topics; the tasks wait for it.
    pub(crate) changes: watch::Sender<u64>,
    /// For each name server, one more than the change count at the start of its last attempt; 0 until the first attempt
    /// ends.
    pub(crate) attempts: watch::Sender<Vec<u64>>,
    /// The latest snapshot of the topics, shared by all name servers.
    pub(crate) table: Mutex<Option<Arc<TopicTable>>>,
    pub(crate) lost_topics: LostTopics,
    /// A name server knew topics of this group that this broker lacked, while its log was empty.
    pub(crate) lacks_topics: watch::Sender<bool>,
    /// A send has begun to wait for [`lost_topics`](Self::lost_topics), so later ones must not overtake it.
    has_waiting_send: AtomicBool,
    /// That wait is over.
    has_waited: AtomicBool,
}

/// One revision of all topics.
pub(crate) struct TopicTable {
    pub(crate) listing: Listing<Topic>,
    /// The register body, encoded on first use; `None` if the table is sent in parts.
    pub(crate) body: OnceLock<Option<Bytes>>,
}

/// The addresses that this broker registers.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Addresses {
    by_clients: String,
    by_slaves: String,
}

impl Addresses {
    fn of(settings: &BrokerSettings, ha_port: u16) -> Addresses {
        Addresses {
            by_clients: host_port::join(&settings.broker.broker_ip1, settings.server.listen_port),
            by_slaves: host_port::join(&settings.broker.broker_ip2, ha_port),
        }
    }
}

impl Registrar {
    pub(crate) fn new(settings: &BrokerSettings, changes: watch::Sender<u64>) -> Registrar {
        let broker = &settings.broker;
        let mut name_servers = NameServers::default();
        name_servers.apply_settings(settings);
        Registrar {
            addresses: Mutex::new(Addresses::of(settings, settings.store.ha_listen_port)),
            ha_port: settings.store.ha_listen_port,
            last_results: Mutex::default(),
            first_results: Mutex::default(),
            master_addr: Mutex::new(None),
            log_master_addr: Mutex::new(None),
            other_master: Mutex::new(None),
            may_register: true.into(),
            learns_ha_address: !names_master(settings) && !settings.elects_master(),
            period: Duration::from_millis(broker.register_name_server_period),
            changes,
            attempts: watch::Sender::new(vec![0; name_servers.names.len()]),
            name_servers: watch::Sender::new(name_servers),
            failover: NameServerFailover::default(),
            table: Mutex::new(None),
            lost_topics: LostTopics::default(),
            lacks_topics: watch::Sender::new(false),
            has_waiting_send: false.into(),
            has_waited: false.into(),
        }
    }

    /// The registered address for clients.
    pub(crate) fn broker_addr(&self) -> String {
        self.addresses.lock().by_clients.clone()
    }

    /// The address of this slave's master, once a name server has reported it.
    pub(crate) fn master_addr(&self) -> Option<String> {
        self.master_addr.lock().clone()
    }

    /// The address of the broker whose log is replicated.
    pub(crate) fn log_master_addr(&self) -> Option<String> {
        self.log_master_addr.lock().clone()
    }

    /// The registered address for replication.
    pub(crate) fn ha_server_addr(&self) -> String {
        self.addresses.lock().by_slaves.clone()
    }

    /// Sets the master's client and replication addresses. An empty argument leaves the old value.
    pub(crate) fn set_master(&self, following: &Following, address: &str, ha_address: &str) {
        if !address.is_empty() {
            *self.master_addr.lock() = Some(address.to_owned());
        }
        self.set_log_master(following, address, ha_address);
    }

    /// Sets the broker to replicate from. Topics and offsets are not copied from it until a name server reports it as
    /// master, because a returning master first collects the offsets from its slaves.
    pub(crate) fn set_log_master(&self, following: &Following, address: &str, ha_address: &str) {
        if !address.is_empty() {
            *self.log_master_addr.lock() = Some(address.to_owned());
        }
        if !ha_address.is_empty() && self.learns_ha_address {
            following.set_master(ha_address);
        }
    }

    /// Forgets the master if it has this address.
    pub(crate) fn forget_master(&self, following: &Following, address: &str) {
        self.log_master_addr.lock().take_if(|known| known == address);
        if self.master_addr.lock().take_if(|known| known == address).is_some() && self.learns_ha_address {
            following.forget_master();
        }
    }

    /// The name servers as they are known now.
    pub(crate) fn names(&self) -> Vec<String> {
        self.name_servers.borrow().names.clone()
    }

    /// Each name server, and whether it accepted the first registration; `None` until it has responded.
    pub(crate) fn first_results(&self) -> Vec<(String, Option<bool>)> {
        let (names, results) = (self.names(), self.first_results.lock());
        names.iter().map(|name| (name.clone(), results.get(name).copied())).collect()
    }

    /// How many name servers accepted the latest registration.
    pub(crate) fn registered_count(&self) -> usize {
        let (names, results) = (self.names(), self.last_results.lock());
        names.iter().filter(|name| results.get(*name) == Some(&true)).count()
    }

    /// Whether the latest registration has failed at every name server.
    pub(crate) fn is_unlisted(&self) -> bool {
        let results = self.last_results.lock();
        !results.is_empty() && !results.values().any(|is_registered| *is_registered)
    }

    /// Whether name servers are configured, through which the brokers of a group find each other.
    pub(crate) fn has_name_servers(&self) -> bool {
        !self.names().is_empty() || self.waits_for_names()
    }

    /// Whether the broker is still waiting for the first list from a source.
    pub(crate) fn waits_for_names(&self) -> bool {
        let known = self.name_servers.borrow();
        known.names.is_empty() && known.source.is_some()
    }

    /// Subscribes to changes of the name servers and their source.
    pub(crate) fn name_servers(&self) -> watch::Receiver<NameServers> {
        self.name_servers.subscribe()
    }

    /// Sets the list from `source`, if that is still the configured source. Returns whether the list changed, ignoring
    /// order.
    pub(crate) fn update_names(&self, source: &Source, names: Vec<String>) -> bool {
        let sorted = |names: &[String]| names.iter().cloned().collect_tree::<BTreeSet<_>>();
        self.name_servers.send_if_modified(|known| {
            let is_other = known.source.as_ref() == Some(source) && sorted(&known.names) != sorted(&names);
            if is_other {
                known.names = names;
            }
            is_other
        })
    }

    /// Applies changed settings: addresses, name servers, and the format of the registration body.
    pub(crate) fn apply_settings(&self, settings: &BrokerSettings) {
        *self.table.lock() = None;
        let addresses = Addresses::of(settings, self.ha_port);
        let before = std::mem::replace(&mut *self.addresses.lock(), addresses.clone());
        if before != addresses {
            self.topics_changed();
        }
        self.name_servers.send_modify(|known| known.apply_settings(settings));
    }

    /// False at a master that has stepped aside, or is a copy of a running one. It must not take the other's place at the
    /// name servers, not even while that one is down.
    pub(crate) fn may_register(&self) -> bool {
        self.may_register.load(Ordering::Acquire)
    }

    /// The registration tasks unregister a broker that may not register.
    pub(crate) fn set_may_register(&self, may_register: bool) {
        self.may_register.store(may_register, Ordering::Release);
        self.topics_changed();
    }

    /// Triggers a registration with every name server.
    pub(crate) fn topics_changed(&self) {
        self.changes.send_modify(|count| *count += 1);
    }

    /// Waits until every name server was tried once.
    pub(crate) async fn first_attempts_done(&self) {
        let mut attempts = self.attempts.subscribe();
        // The sender lives as long as `self`.
        let _ = attempts.wait_for(|attempts| attempts.iter().all(|changes| *changes > 0)).await;
    }

    /// Whether a send that would create a topic must first wait for [`lost_topics_known`](Self::lost_topics_known).
    pub(crate) fn delays_creation(&self) -> bool {
        let is_early = self.attempts.borrow().contains(&0);
        !self.has_waited.load(Ordering::Acquire)
            && (self.has_waiting_send.fetch_or(is_early, Ordering::AcqRel) || is_early)
    }

    /// Waits briefly for the first response of each name server.
    pub(crate) async fn lost_topics_known(&self) {
        let _ = tokio::time::timeout(REGISTRATION_WAIT_MAX, self.first_attempts_done()).await;
        self.has_waited.store(true, Ordering::Release);
    }

    /// Waits until registration of the current topics has been attempted with every name server. RocketMQ also responds
    /// only then, and clients query the topic's route as soon as they get the response.
    pub(crate) fn topics_registered(&self) -> impl Future<Output = ()> + use<> {
        let wanted = *self.changes.borrow() + 1;
        let mut attempts = self.attempts.subscribe();
        async move {
            let registered = attempts.wait_for(|attempts| attempts.iter().all(|changes| *changes >= wanted));
            // Stop waiting on a timeout or on shutdown.
            let _ = tokio::time::timeout(REGISTRATION_WAIT_MAX, registered).await;
        }
    }
}

/// Whether `haMasterAddress` is set.
fn names_master(settings: &BrokerSettings) -> bool {
    !settings.store.ha_master_address.trim().is_empty()
}

/// The initial replication state, with the master from `haMasterAddress` if set.
pub(crate) fn following(settings: &BrokerSettings) -> Following {
    Following::new(names_master(settings).then(|| settings.store.ha_master_address.trim().to_owned()))
}
