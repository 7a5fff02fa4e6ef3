//! Starts and stops the broker: [`assembly`] builds its layers, and this module runs the server and the threads for
//! [`housekeeping`], [`delivery`], [`persistence`], the [`compactor`], the [`scrubber`], replication and timers.
//!
//! Layer: the highest, apart from the hooks for tests.

mod assembly;
mod compactor;
pub(crate) mod delivery;
pub(crate) mod housekeeping;
pub(crate) mod persistence;
mod release;
pub(crate) mod saved_store;
pub(crate) mod saved_tail;
mod scrubber;
mod settle;
pub(crate) mod thread;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use raptormq_config::BrokerSettings;
use raptormq_metrics::{Exporter, Health};
use raptormq_remoting::{InProcess, Perimeter, Server, ServerOptions, Timed};
use raptormq_store::disk::Disk;
use raptormq_store::disk::real::RealDisk;
use raptormq_store::{Clock, StoreOptions, SystemClock};

use self::housekeeping::run_housekeeping;
use self::thread::Thread;
use crate::broker::Broker;
use crate::cluster::elected::{controlled, dledger};
use crate::cluster::ha;
use crate::core::copy_requests;
use crate::core::role::Admission;
use crate::deferred::alarm::Alarm;
use crate::deferred::timer;
use crate::error::StartError;
use crate::metadata::change_feed::Tracked as _;
use crate::metadata::lineage::Seal;
use crate::metadata::persister;
use crate::metadata::standby::StandbyFile;
use crate::metrics::{self, Monitor};
use crate::options::{VIP_LISTENER, client_gate, replication_gate, store_options};
use crate::pop;
use crate::preflight::{LaunchError, Network, Preflight};
use crate::request::service::BrokerService;

/// How long a stopping broker waits for its slaves to catch up.
const CATCH_UP_MAX: Duration = Duration::from_secs(1);
/// How much longer a master with a configured role waits while no slave has its whole log, and for each progress.
const LAST_COPY_MAX: Duration = Duration::from_secs(10);
const PROGRESS_MAX: Duration = Duration::from_secs(2);
/// How long it waits for its slaves to copy its tables.
const TABLES_WAIT_MAX: Duration = Duration::from_secs(3);
/// How long a start waits for a master's first check of its bucket or its group, and how often it looks.
const CHECK_WAIT_MAX: Duration = Duration::from_secs(3);
const CHECK_INTERVAL: Duration = Duration::from_millis(1);

/// A running broker. Dropping it stops it at once; [`RunningBroker::shutdown`] stops it gracefully.
pub struct RunningBroker {
    pub(crate) broker: Arc<Broker>,
    broker_addr: String,
    server: Server,
    pub(crate) housekeeping: Thread,
    pub(crate) replication: Thread,
    deliverer: Thread,
    timer: Thread,
    persister: Thread,
    compactor: Thread,
    /// The threads that only look after the store's files, each with the alarm that stops it.
    caretakers: [(Thread, Arc<Alarm>); 3],
    exporter: Exporter,
    monitor: Arc<Monitor>,
}

/// Starts a broker on this machine's disk and clock.
pub fn start(settings: BrokerSettings) -> Result<RunningBroker, StartError> {
    start_with(settings, Arc::new(RealDisk), Arc::new(SystemClock))
}

/// Starts a broker on the given disk and clock.
pub fn start_with(
    mut settings: BrokerSettings,
    disk: Arc<dyn Disk>,
    clock: Arc<dyn Clock>,
) -> Result<RunningBroker, StartError> {
    // A program that embeds the broker may have assigned fields without settling the settings.
    settings.apply_limits();
    crate::rocketmq_store::rehearsal::isolate(&mut settings);
    saved_tail::finish(&settings, &disk, &clock)?;
    saved_store::finish(&settings)?;
    let standby = assembly::open_standby_file(&mut settings, &disk)?;
    let preflight = Preflight::run(&settings, &disk, clock.now_ms())?;
    Ok(launch(settings, preflight, standby, disk, clock)?)
}

/// Runs the start-up steps that have side effects. Checks of settings belong in the [preflight](crate::preflight),
/// where `doctor` runs them too.
fn launch(
    mut settings: BrokerSettings,
    Preflight { network, state }: Preflight,
    standby: StandbyFile,
    disk: Arc<dyn Disk>,
    clock: Arc<dyn Clock>,
) -> Result<RunningBroker, LaunchError> {
    let Network {
        server: options,
        ha_addresses,
        housekeeping_client: client,
        replication_client: master_client,
        compaction_client,
    } = network;
    let ha_port = settings.store.ha_listen_port;
    // A port that the system chooses must be known before the broker registers.
    let chosen = match ha_port {
        // In DLedger mode the log is replicated through the port in `dLegerPeers`.
        _ if settings.store.enable_dleger_commit_log => Some(Vec::new()),
        0 => Some(listen_for_slaves(&ha_addresses, ha_port)?),
        _ => None,
    };
    if let Some(address) = chosen.as_ref().and_then(|listeners| listeners.first()?.local_addr().ok()) {
        settings.store.ha_listen_port = address.port();
    }
    let perimeter = Perimeter::of(&settings.server, settings.environment(), &settings.named_hosts());
    let options = ServerOptions { gate: client_gate(&settings, perimeter.clone()), ..options };
    let gate = replication_gate(&settings, perimeter.clone());
    let (exporter, monitor) = metrics::start(&settings, &perimeter);
    let (broker, candidacy) = Broker::open(settings, state, standby, disk, clock)?;
    metrics::traffic::observe_sizes(&broker);
    let server = {
        let (latencies, broker) = (broker.stats.events.latencies.clone(), Arc::clone(&broker));
        let service = move |thread| BrokerService::new(Arc::clone(&broker), thread);
        match latencies {
            Some(latencies) => Server::start(options, move |thread| Timed::new(service(thread), latencies.observer())),
            None => Server::start(options, service),
        }
    };
    let server = server.inspect_err(|_| close_store(&broker))?;
    broker.core.server.get_or_init(|| server.probe());
    let slaves = match chosen {
        Some(listeners) => listeners,
        None => listen_for_slaves(&ha_addresses, ha_port).inspect_err(|_| close_store(&broker))?,
    };
    let replication = {
        let cluster = Arc::clone(&broker.cluster);
        Thread::spawn("broker-ha", move |stop| ha::run(cluster, master_client, (slaves, gate), candidacy, stop))?
    };
    let persister = {
        let broker = Arc::clone(&broker);
        Thread::spawn("broker-keeper", move |_| persister::run(&broker.core.persister, &*broker))?
    };
    let deliverer = {
        let broker = Arc::clone(&broker);
        Thread::spawn("broker-deliver", move |_| delivery::run(&broker))?
    };
    let timer = {
        let broker = Arc::clone(&broker);
        Thread::spawn("broker-timer", move |_| timer::run(&broker.deferred))?
    };
    let compactor = {
        let broker = Arc::clone(&broker);
        Thread::spawn("broker-compact", move |_| compactor::run(&broker, compaction_client))?
    };
    let caretakers = [
        spawn_caretaker("broker-pending", &broker, |broker, alarm| {
            crate::pending::run(&broker.pops, alarm);
        })?,
        spawn_caretaker("broker-backlog", &broker, |broker, alarm| {
            crate::backlog::run(&broker.pops, broker.tiering.tier(), alarm);
        })?,
        spawn_caretaker("broker-scrub", &broker, scrubber::run)?,
    ];
    let housekeeping = {
        let broker = Arc::clone(&broker);
        Thread::spawn("broker-housekeeping", move |stop| run_housekeeping(broker, client, stop))?
    };
    // With configured roles, the thread `broker-ha` starts it.
    if broker.core.role.is_elected() {
        broker.tiering.start().map_err(|source| LaunchError::thread("broker-tier", source))?;
    }
    // Sends are held meanwhile, but pops need the term.
    let deadline = Instant::now() + CHECK_WAIT_MAX;
    while broker.core.role.admission() == Admission::Checking && Instant::now() < deadline {
        std::thread::sleep(CHECK_INTERVAL);
    }
    monitor.serving(&broker, server.probe());
    Ok(RunningBroker {
        broker_addr: broker.cluster.registrar.broker_addr(),
        broker,
        server,
        housekeeping,
        replication,
        deliverer,
        timer,
        persister,
        compactor,
        caretakers,
        exporter,
        monitor,
    })
}

fn spawn_caretaker(
    name: &'static str,
    broker: &Arc<Broker>,
    run: fn(&Broker, &Arc<Alarm>),
) -> Result<(Thread, Arc<Alarm>), LaunchError> {
    let alarm = Arc::new(Alarm::default());
    let own_alarm = Arc::clone(&alarm);
    let broker = Arc::clone(broker);
    Ok((Thread::spawn(name, move |_| run(&broker, &own_alarm))?, alarm))
}

/// Runs the start-up checks that need neither the store nor a port, and returns the store's options.
/// [`dry_run`](crate::dry_run) runs all checks.
pub fn check(settings: &BrokerSettings) -> Result<StoreOptions, StartError> {
    Network::new(settings)?;
    crate::peers::ha_tls::HaTls::new(settings)?;
    dledger::group(settings)?;
    controlled::check(settings)?;
    let broker = &settings.broker;
    if broker.acl_enable {
        raptormq_auth::PlainAcl::open(
            broker.rocketmq_home.as_ref(),
            broker.plain_acl_file.as_ref(),
            SystemClock.now_ms(),
        )?;
    }
    let mut settings = settings.clone();
    settings.apply_limits();
    Ok(store_options(&settings)?)
}

impl RunningBroker {
    /// The address that clients connect to.
    pub fn local_addr(&self) -> SocketAddr {
        self.server.local_addrs()[0]
    }

    /// The address of the VIP port, or `None` if the broker has none.
    pub fn vip_addr(&self) -> Option<SocketAddr> {
        self.server.local_addrs().get(VIP_LISTENER).copied()
    }

    /// A connector for a proxy in this process. The proxy must check its clients' permissions itself.
    pub fn in_process(&self) -> InProcess {
        self.server.in_process()
    }

    /// The broker's accounts or users, for a proxy in this process.
    pub fn access_control(&self) -> Arc<raptormq_auth::AccessControl> {
        Arc::clone(&self.broker.core.access.control)
    }

    /// The address that was registered with the name servers at the start.
    pub fn broker_addr(&self) -> &str {
        &self.broker_addr
    }

    /// Each name server, and whether it accepted the first registration; `None` until it has responded.
    pub fn registrations(&self) -> Vec<(String, Option<bool>)> {
        self.broker.cluster.registrar.first_results()
    }

    /// Waits until registration has been attempted once with every name server, successfully or not.
    pub async fn registered(&self) {
        self.broker.cluster.registrar.first_attempts_done().await;
    }

    /// How many passes over their queues pops and notifications have made in this term. The count wraps around.
    pub fn pop_pass_count(&self) -> u32 {
        self.broker.pops.current.get().map_or(0, |pops| pops.pass_count())
    }

    /// The result of the `/healthz` and `/readyz` checks, even if the endpoints are disabled. Never blocks.
    pub fn health(&self) -> Health {
        self.monitor.health()
    }

    /// The exporter of the broker's metrics, to which a proxy in the same process adds its own.
    pub fn exporter(&self) -> &Exporter {
        &self.exporter
    }

    /// Stops gracefully: hands over the role of an elected master, unregisters so that clients move elsewhere, closes
    /// connections, and flushes everything to disk.
    pub async fn shutdown(self) {
        self.monitor.stopping();
        self.broker.compaction.stop();
        if let Some(elected) = &self.broker.cluster.elected {
            elected.leave().await;
        } else {
            // The slaves need the main port for this.
            copy_requests::hand_over(&self.broker.core, TABLES_WAIT_MAX).await;
        }
        self.housekeeping.end().await;
        self.broker.consumers.suspended_pulls.stop();
        self.broker.cluster.forwarder.stop().await;
        self.server.shutdown().await;
        self.caretakers.iter().for_each(|(_, alarm)| alarm.stop());
        for (thread, _) in &self.caretakers {
            thread.end().await;
        }
        self.broker.deferred.alarm.stop();
        self.deliverer.end().await;
        self.broker.deferred.timer.alarm.stop();
        self.timer.end().await;
        self.broker.consumers.read_pools.stop();
        let delivery = &self.broker.cluster.terms.delivery;
        if let Some(delivery) = delivery.get() {
            pop::worker::write_all(&delivery.pops);
        }
        wait_for_slaves(&self.broker).await;
        let last_upload_end = self.broker.tiering.last_upload_end();
        self.replication.end().await;
        self.compactor.end().await;
        // Close the store first, so that every delivery that the delay offsets cover is on disk.
        close_store(&self.broker);
        if let Some(delivery) = delivery.get() {
            pop::worker::commit(&delivery.pops, pop::worker::safe_end(&self.broker.core));
        }
        self.broker.core.persister.stop();
        self.persister.end().await;
        let core = &*self.broker.core;
        let (topics, groups) = (core.topics.version(), core.groups.revision().version);
        core.lineage.close(Seal { log_end: core.store.log_max_offset(), topics, groups });
        if let Some(tier) = self.broker.tiering.tier() {
            tier.shutdown(last_upload_end).await;
        }
    }
}

/// Lets the slaves receive all acknowledged messages, unless they are far behind. One of them may be promoted next.
async fn wait_for_slaves(broker: &Broker) {
    let core = &*broker.core;
    let log_end = core.store.log_max_offset();
    if tokio::time::timeout(CATCH_UP_MAX, core.slaves.caught_up(log_end)).await.is_ok() || core.role.is_elected() {
        return;
    }
    let Some(copied) = core.slaves.replicated(1) else { return };
    let copying = async {
        loop {
            let before = copied.value();
            if before >= log_end || tokio::time::timeout(PROGRESS_MAX, copied.reached(before + 1)).await.is_err() {
                return;
            }
            tokio::task::yield_now().await;
        }
    };
    let _ = tokio::time::timeout(LAST_COPY_MAX, copying).await;
    if copied.value() < log_end {
        tracing::warn!(
            target: raptormq_config::TERMINAL,
            "stopping although no slave has the commit log beyond offset {} of {log_end}; promoting one now would lose those \
             messages",
            copied.value()
        );
    }
}

/// Opens the replication port on each address. With port 0, the system chooses one.
fn listen_for_slaves(addresses: &[IpAddr], mut port: u16) -> Result<Vec<std::net::TcpListener>, LaunchError> {
    let mut listeners = Vec::new();
    for ip in addresses {
        let address = SocketAddr::new(*ip, port);
        let listen_error = |source| raptormq_remoting::StartError::Listen { address, key: "haListenPort", source };
        let listener = raptormq_remoting::listen(address).map_err(listen_error)?;
        port = listener.local_addr().map_err(listen_error)?.port();
        listeners.push(listener);
    }
    tracing::info!(addresses = ?addresses, port, "listening for slaves");
    Ok(listeners)
}

fn close_store(broker: &Broker) {
    if let Err(error) = broker.core.store.close() {
        tracing::error!(%error, "cannot close the store cleanly; the next start will recover it");
    }
}

impl Drop for RunningBroker {
    fn drop(&mut self) {
        self.broker.deferred.alarm.stop();
        self.broker.compaction.stop();
        self.broker.core.persister.stop();
        self.broker.deferred.timer.alarm.stop();
        if let Some(tier) = self.broker.tiering.tier() {
            tier.stop();
        }
        self.caretakers.iter().for_each(|(_, alarm)| alarm.stop());
        // Wait for their last writes, so that no file reappears after the caller removes the store directory.
        let caretakers = self.caretakers.iter().map(|(thread, _)| thread);
        for thread in [&self.persister, &self.timer, &self.compactor].into_iter().chain(caretakers) {
            if thread.handle.lock().take().is_some_and(|handle| handle.join().is_err()) {
                tracing::error!("a broker thread panicked");
            }
        }
    }
}
