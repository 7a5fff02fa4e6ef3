//! Registers the broker with each name server: at the start, periodically, and when topics change.
//!
//! Each name server has its own [`task`], so a slow or unreachable one delays neither the others nor the broker.
//! [`topics`] decides which topics it needs, and [`requests`] builds the requests.
//! The list of name servers comes from the settings or from a [`Source`]. Java:
//! `out/BrokerOuterAPI.java`.

mod requests;
mod signing;
mod task;
mod topics;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raptormq_auth::Credentials;
use raptormq_config::{BrokerConfig, BrokerSettings};
use raptormq_protocol::frame::FRAME_BYTES_MAX;
use raptormq_remoting::{Client, ClientOptions, ClientTls, Signer};
use tokio::sync::watch;

pub(crate) use self::requests::unregister;
use self::signing::Signing;
use self::topics::TopicTable;
use super::address_server::Source;
use super::{Cluster, ha};
use crate::core::Core;
use crate::error::StartError;

/// Shortest and longest period between two registrations. Java: `BrokerController.start`.
const PERIOD_MIN: Duration = Duration::from_secs(10);
const PERIOD_MAX: Duration = Duration::from_secs(60);
/// How long a response waits for a topic to be registered. An unreachable name server must not block senders.
const REGISTRATION_WAIT_MAX: Duration = Duration::from_secs(1);
/// The pause before reconnecting to an address. It is short because each caller has its own backoff.
pub(super) const RECONNECT_PAUSE: Duration = Duration::from_millis(50);

/// The list of name servers and the state of the registration.
pub(crate) struct Registrar {
    name_servers: watch::Sender<NameServers>,
    addresses: Mutex<Addresses>,
    /// The port that was opened for slaves.
    ha_port: u16,
    /// Whether each name server accepted the first registration. No entry until it has responded.
    first_results: Mutex<BTreeMap<String, bool>>,
    /// Whether each name server accepted the latest registration.
    last_results: Mutex<BTreeMap<String, bool>>,
    /// The address of this slave's master, once a name server has reported it.
    master_addr: Mutex<Option<String>>,
    /// The address of the broker whose log is replicated: the master, or one that is about to become master.
    log_master_addr: Mutex<Option<String>>,
    /// The master with the same name, if a name server rejected this broker because of it.
    other_master: Mutex<Option<String>>,
    /// The master's replication address is not configured, so it comes from the name servers.
    learns_ha_address: bool,
    period: Duration,
    /// Counts changes of topics; the tasks wait for it.
    changes: watch::Sender<u64>,
    /// For each name server, one more than the change count at the start of its last attempt; 0 until the first attempt
    /// ends.
    attempts: watch::Sender<Vec<u64>>,
    /// The latest snapshot of the topics, shared by all name servers.
    table: Mutex<Option<Arc<TopicTable>>>,
}

/// The addresses that this broker registers.
#[derive(Clone, PartialEq, Eq)]
struct Addresses {
    by_clients: String,
    by_slaves: String,
}

impl Addresses {
    fn of(settings: &BrokerSettings, ha_port: u16) -> Addresses {
        let join = |ip: &str, port: u16| match ip.contains(':') && !ip.starts_with('[') {
            true => format!("[{ip}]:{port}"),
            false => format!("{ip}:{port}"),
        };
        Addresses {
            by_clients: join(&settings.broker.broker_ip1, settings.server.listen_port),
            by_slaves: join(&settings.broker.broker_ip2, ha_port),
        }
    }
}

/// The current name servers. They can change at run time.
#[derive(Default)]
pub(crate) struct NameServers {
    /// `host:port`, in the order of `namesrvAddr` or of the source's response.
    names: Vec<String>,
    /// Where the list comes from, if not from the settings.
    pub(crate) source: Option<Source>,
}

impl NameServers {
    /// Applies the settings. A list from a source stays in use until a source provides another.
    fn apply_settings(&mut self, settings: &BrokerSettings) {
        self.source = Source::of(settings);
        if self.source.is_none() {
            self.names = configured_names(&settings.broker);
        }
    }
}

/// The entries of `namesrvAddr`.
pub(super) fn configured_names(config: &BrokerConfig) -> Vec<String> {
    config.namesrv_addr.split(';').map(str::trim).filter(|name| !name.is_empty()).map(str::to_owned).collect()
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
            learns_ha_address: !ha::names_master(settings) && !settings.elects_master(),
            period: Duration::from_millis(broker.register_name_server_period).clamp(PERIOD_MIN, PERIOD_MAX),
            changes,
            attempts: watch::Sender::new(vec![0; name_servers.names.len()]),
            name_servers: watch::Sender::new(name_servers),
            table: Mutex::new(None),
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
    pub(crate) fn set_master(&self, cluster: &Cluster, address: &str, ha_address: &str) {
        if !address.is_empty() {
            *self.master_addr.lock() = Some(address.to_owned());
        }
        self.set_log_master(cluster, address, ha_address);
    }

    /// Sets the broker to replicate from. Topics and offsets are not copied from it until a name server reports it as
    /// master, because a returning master first collects the offsets from its slaves.
    pub(crate) fn set_log_master(&self, cluster: &Cluster, address: &str, ha_address: &str) {
        if !address.is_empty() {
            *self.log_master_addr.lock() = Some(address.to_owned());
        }
        if !ha_address.is_empty() && self.learns_ha_address {
            cluster.following.set_master(ha_address);
        }
    }

    /// Forgets the master if it has this address.
    pub(crate) fn forget_master(&self, cluster: &Cluster, address: &str) {
        self.log_master_addr.lock().take_if(|known| known == address);
        if self.master_addr.lock().take_if(|known| known == address).is_some() && self.learns_ha_address {
            cluster.following.forget_master();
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
        let sorted = |names: &[String]| names.iter().cloned().collect::<BTreeSet<_>>();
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

/// Keeps the broker registered until the future is dropped.
pub(crate) async fn run(cluster: Arc<Cluster>, client: Client) {
    let mut name_servers = cluster.registrar.name_servers();
    loop {
        let known = name_servers.borrow_and_update().names.clone();
        cluster.registrar.first_results.lock().retain(|name, _| known.contains(name));
        cluster.registrar.last_results.lock().retain(|name, _| known.contains(name));
        cluster.registrar.attempts.send_replace(vec![0; known.len()]);
        // A panic in a task is logged by the panic hook and ends only that task.
        let mut tasks = tokio::task::JoinSet::new();
        for (index, name) in known.iter().enumerate() {
            tasks.spawn(task::run(Arc::clone(&cluster), client.clone(), index, name.clone()));
        }
        // Wait for the list to change. Dropping the set ends the tasks.
        if name_servers.wait_for(|now| now.names != known).await.is_err() {
            return;
        }
    }
}

/// The timeout for a name server's response.
fn timeout(core: &Core) -> Duration {
    Duration::from_millis(core.settings().broker.register_broker_timeout_mills)
}

/// The frame limit between servers. A lower configured limit applies only to frames that clients send.
fn frame_bytes_max(settings: &BrokerSettings) -> usize {
    FRAME_BYTES_MAX.max(settings.server.frame_bytes_max as usize)
}

/// The signer for requests to brokers and name servers, if `innerClientAuthenticationCredentials` is set.
fn signer(settings: &BrokerSettings) -> Result<Option<Arc<dyn Signer>>, StartError> {
    let inner = Credentials::inner(&settings.auth).map_err(StartError::InnerCredentials)?;
    let broker_name = settings.broker.broker_name.clone();
    Ok(inner.map(|credentials| Arc::new(Signing { credentials, broker_name }) as _))
}

/// A client for name servers and other brokers.
pub(crate) fn client(settings: &BrokerSettings) -> Result<Client, StartError> {
    client_signing(settings, signer(settings)?)
}

/// Like [`client`], with another signer or none.
pub(super) fn client_signing(settings: &BrokerSettings, signer: Option<Arc<dyn Signer>>) -> Result<Client, StartError> {
    let net = &settings.client;
    let options = ClientOptions {
        connect_timeout: Duration::from_millis(net.connect_timeout_millis),
        idle_timeout: Duration::from_secs(net.client_channel_max_idle_time_seconds.into()),
        language: raptormq_protocol::command::Language::JAVA,
        tls: ClientTls::of(net, &settings.tls).map_err(raptormq_remoting::StartError::Tls)?,
        signer,
        serialization: crate::options::serialization(settings),
        retry_max: RECONNECT_PAUSE,
        frame_bytes_max: frame_bytes_max(settings),
        ..ClientOptions::default()
    };
    Ok(Client::new(options, Arc::new(())))
}
