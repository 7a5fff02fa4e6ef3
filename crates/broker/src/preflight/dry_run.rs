//! Runs the checks of a broker start without side effects, for `raptormq doctor`.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;

use raptormq_config::{BrokerSettings, host_port};
use raptormq_controller::{Bound, Group, PeerPort};
use raptormq_remoting::Listen;
use raptormq_store::disk::Disk;
use raptormq_store::{
    Clock as _, LayoutError, OpenError, Preflight as StorePreflight, Store, StoreOptions, SystemClock,
};

use super::disk::{DryRunDisk, ignore_missing};
use super::{LoadedState, Network, Preflight};
use crate::cluster::elected::{controlled, dledger};
use crate::error::StartError;
use crate::metrics;
use crate::options;
use crate::rocketmq_store;

/// A running broker creates and deletes files while they are read, so an error counts only if it repeats.
const LIVE_STORE_ATTEMPTS: usize = 3;
/// Files in the store's root that recovery opens for writing.
const WRITTEN_IN_PLACE: [&str; 2] = ["checkpoint", "raptormq.queues"];
/// An export interval longer than any dry run, so that nothing is exported.
const EXPORT_INTERVAL_MS: u64 = 3_600_000;

/// The result of a dry run. The broker would start if neither this nor any of its ports has an `error`.
#[derive(Debug)]
pub struct DryRun {
    /// Why the settings or the store are rejected.
    pub error: Option<StartError>,
    /// The options that the store would be opened with, if its settings are valid.
    pub store: Option<StoreOptions>,
    /// The ports that the broker needs and does not have already. Empty if the settings are rejected.
    pub ports: Vec<PortCheck>,
}

/// Whether the broker can listen on an address.
#[derive(Debug)]
pub struct PortCheck {
    /// The configuration key that sets the port.
    pub key: &'static str,
    /// `host:port`.
    pub address: String,
    /// Why the address cannot be bound, if it cannot.
    pub error: Option<io::Error>,
}

/// Runs the checks of a start on this machine and logs the same warnings. Changes no file, and holds ports only for a
/// moment.
///
/// `running` has the settings of the broker that the start would replace: its ports and its lock on the store count as
/// free.
pub fn dry_run(settings: &BrokerSettings, running: Option<&BrokerSettings>) -> DryRun {
    let root = |settings: &BrokerSettings| Path::new(&settings.store.store_path_root_dir).to_owned();
    let is_live = running.is_some_and(|running| is_same_directory(&root(running), &root(settings)));
    let disk: Arc<dyn Disk> = Arc::new(DryRunDisk { ignores_lock: is_live });
    let (store, now_ms) = (options::store_options(settings).ok(), SystemClock.now_ms());
    let Preflight { network, state } = match Preflight::run(settings, &disk, now_ms) {
        Ok(preflight) => preflight,
        Err(error) => return DryRun { error: Some(error), store, ports: Vec::new() },
    };
    let mut checked = check_store(settings, &state, &disk);
    for _ in 1..if is_live { LIVE_STORE_ATTEMPTS } else { 1 } {
        checked = checked.or_else(|_| check_store(settings, &state, &disk));
    }
    super::take_ownership(settings, &state.persister, &state.access, now_ms);
    DryRun { error: checked.err(), store, ports: check_ports(settings, &network, state.group.as_ref(), running) }
}

fn is_same_directory(one: &Path, other: &Path) -> bool {
    one == other || one.canonicalize().is_ok_and(|one| other.canonicalize().is_ok_and(|other| one == other))
}

/// Opens the store as far as the point where recovery would begin.
fn check_store(settings: &BrokerSettings, state: &LoadedState, disk: &Arc<dyn Disk>) -> Result<(), StartError> {
    let root = &state.store_options.root;
    let accept = |store: &StorePreflight<'_>| {
        rocketmq_store::check(settings, store, disk, root)?;
        let fence = settings.elects_master().then_some("raptormq.fence");
        for path in WRITTEN_IN_PLACE.into_iter().chain(fence).map(|name| root.join(name)) {
            ignore_missing(disk.open(&path).map(drop)).map_err(|error| LayoutError::Io { path, error })?;
        }
        match state.group {
            Some(_) => store.check_epochs(),
            None if settings.elects_master() => store.check_controller_epochs(controlled::epoch_file(settings)),
            None => Ok(()),
        }
    };
    let mut verdict = None;
    let stopped = Store::open_if(state.store_options.clone(), Arc::clone(disk), Arc::new(SystemClock), |store| {
        verdict = Some(accept(store));
        Err(LayoutError::Io { path: root.clone(), error: io::ErrorKind::Interrupted.into() })
    });
    verdict.map_or_else(|| stopped.map(drop), |verdict| verdict.map_err(OpenError::from))?;
    let Some(group) = &state.group else { return Ok(()) };
    let rejected = |error| OpenError::Io { root: root.clone(), error: io::Error::other(error) };
    Ok(Bound::check_file(group, root).map_err(rejected)?)
}

/// Opens the ports in the order of a start and holds them together, so that two keys with one port are found too.
fn check_ports(
    settings: &BrokerSettings,
    network: &Network,
    group: Option<&Group>,
    running: Option<&BrokerSettings>,
) -> Vec<PortCheck> {
    let owned_ports = running.map(ports_of).unwrap_or_default();
    let is_wanted = |port: u16| port != 0 && !owned_ports.contains(&port);
    let _exporter = metrics::start(&without_exports(settings, &owned_ports), &Default::default());
    let mut checks = Vec::new();
    let _peer_port = group.filter(|group| peer_port(group).is_some_and(is_wanted)).and_then(|group| {
        let (address, port) = (group.peer(group.me)?.address.clone(), PeerPort::try_open(group));
        let error = port.is_none().then(|| io::Error::other("the port is in use or not permitted"));
        checks.push(PortCheck { key: "dLegerPeers", address, error });
        port
    });
    let ha_port = if group.is_some() { 0 } else { settings.store.ha_listen_port };
    let ha =
        network.ha_addresses.iter().map(|ip| Listen { address: SocketAddr::new(*ip, ha_port), key: "haListenPort" });
    let mut listeners: Vec<TcpListener> = Vec::new();
    for Listen { address, key } in network.server.listen.iter().cloned().chain(ha.filter(|_| group.is_none())) {
        // For a port that the running broker holds or that the system chooses, only the IP address is checked.
        let is_wanted = is_wanted(address.port());
        let opened = raptormq_remoting::listen(if is_wanted { address } else { SocketAddr::new(address.ip(), 0) });
        let error = opened.map(|listener| listeners.push(listener)).err();
        if is_wanted || error.is_some() {
            checks.push(PortCheck { key, address: address.to_string(), error });
        }
    }
    checks
}

/// The ports that a broker with these settings listens on.
fn ports_of(settings: &BrokerSettings) -> Vec<u16> {
    let listen = options::server_options(settings).map(|server| server.listen).unwrap_or_default();
    let replication = match dledger::group(settings) {
        Ok(Some(group)) => peer_port(&group),
        _ => Some(settings.store.ha_listen_port),
    };
    let config = &settings.broker;
    let has_metrics_port = config.health_check_enable || config.metrics_exporter_type.eq_ignore_ascii_case("PROM");
    let metrics = has_metrics_port.then_some(config.metrics_prom_exporter_port);
    listen.iter().map(|listen| listen.address.port()).chain(replication).chain(metrics).collect()
}

fn peer_port(group: &Group) -> Option<u16> {
    host_port::port(&group.peer(group.me)?.address)
}

/// Settings with which the exporter validates the same keys, but sends nothing and avoids the running broker's port.
fn without_exports(settings: &BrokerSettings, owned_ports: &[u16]) -> BrokerSettings {
    let mut settings = settings.clone();
    let config = &mut settings.broker;
    if owned_ports.contains(&config.metrics_prom_exporter_port) {
        config.metrics_prom_exporter_port = 0;
    }
    let intervals =
        [&mut config.metric_grpc_exporter_interval_in_mills, &mut config.metric_logging_exporter_interval_in_mills];
    intervals.into_iter().filter(|interval| **interval > 0).for_each(|interval| *interval = EXPORT_INTERVAL_MS);
    settings
}
