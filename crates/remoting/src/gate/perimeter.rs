//! The addresses that a server trusts without a password.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use raptormq_config::{Environment, Networks, ServerConfig, host_port, is_private};
use tokio::task::JoinSet;

use crate::RejectionLog;

/// How long the machine's addresses are reused. It bounds the system calls that other peers cause.
const INTERFACES_AGE_MAX: Duration = Duration::from_secs(1);
/// How long the addresses of host names are reused. It bounds the DNS queries that other peers cause.
const NAMES_AGE_MAX: Duration = Duration::from_secs(5);

/// The private networks, the machine's own addresses, the listed networks, and the hosts that a configuration names.
/// Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Perimeter(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    networks: Networks,
    /// The machine's addresses, and when they were read.
    interfaces: Mutex<Option<(Instant, Vec<IpAddr>)>>,
    names: Mutex<Names>,
    log: RejectionLog,
}

#[derive(Debug, Default)]
struct Names {
    /// The last addresses that each host name had.
    addresses: BTreeMap<String, Vec<IpAddr>>,
    /// When the last lookup ended. `None` during a lookup, and if there are no names.
    resolved_at: Option<Instant>,
}

impl Perimeter {
    /// The perimeter of a server: its `allowedNetworks`, the networks of its container, and `hosts`.
    pub fn of(config: &ServerConfig, environment: &Environment, hosts: &[String]) -> Perimeter {
        let mut networks = config.allowed_networks.clone();
        networks.extend(&environment.container_networks);
        Perimeter::new(networks, hosts)
    }

    /// `hosts` are IP addresses or host names. Names are resolved in the background.
    pub fn new(mut networks: Networks, hosts: &[String]) -> Perimeter {
        let mut names = Names::default();
        for host in hosts {
            if let Some(ip) = host_port::ip(host) {
                networks.add(ip.to_canonical(), u8::MAX);
            } else if host != "localhost" {
                names.addresses.insert(host.clone(), Vec::new());
            }
        }

        let has_names = !names.addresses.is_empty();
        let perimeter = Perimeter(Arc::new(Shared { networks, names: Mutex::new(names), ..Shared::default() }));
        if has_names {
            perimeter.resolve_in_background();
        }
        perimeter
    }

    /// Never waits for DNS. A named host that has moved is rejected until the lookup that it causes has ended.
    pub(super) fn contains(&self, ip: IpAddr) -> bool {
        let ip = ip.to_canonical();
        is_private(ip) || self.0.networks.contains(ip) || self.is_own(ip) || self.is_named(ip)
    }

    pub(super) fn log(&self) -> &RejectionLog {
        &self.0.log
    }

    fn is_own(&self, ip: IpAddr) -> bool {
        let mut interfaces = self.0.interfaces.lock();
        interfaces.take_if(|(read_at, _)| read_at.elapsed() >= INTERFACES_AGE_MAX);

        let (_, addresses) = interfaces.get_or_insert_with(|| {
            let found = if_addrs::get_if_addrs().unwrap_or_default();
            (Instant::now(), found.iter().map(if_addrs::Interface::ip).collect())
        });
        addresses.contains(&ip)
    }

    fn is_named(&self, ip: IpAddr) -> bool {
        let mut names = self.0.names.lock();
        let is_named = names.addresses.values().any(|addresses| addresses.contains(&ip));
        let is_stale = names.resolved_at.take_if(|at| at.elapsed() >= NAMES_AGE_MAX).is_some();
        drop(names);

        if is_stale {
            self.resolve_in_background();
        }
        is_named
    }

    fn resolve_in_background(&self) {
        let perimeter = self.clone();
        let spawned = std::thread::Builder::new().name("named-hosts".to_owned()).spawn(move || {
            match tokio::runtime::Builder::new_current_thread().enable_time().build() {
                Ok(runtime) => runtime.block_on(perimeter.resolve()),
                Err(error) => tracing::warn!(%error, "cannot resolve the hosts of the configuration"),
            }
            perimeter.0.names.lock().resolved_at = Some(Instant::now());
        });

        if let Err(error) = spawned {
            tracing::warn!(%error, "cannot start the thread that resolves the hosts of the configuration");
            self.0.names.lock().resolved_at = Some(Instant::now());
        }
    }

    /// A name keeps its addresses if its lookup fails, so that a DNS outage locks nobody out.
    async fn resolve(&self) {
        let hosts = Vec::from_iter(self.0.names.lock().addresses.keys().cloned());
        let mut lookups = JoinSet::new();
        for host in hosts {
            lookups.spawn(async move { (crate::resolve(&host_port::join(&host, 0)).await, host) });
        }

        while let Some(ended) = lookups.join_next().await {
            if let Ok((Ok(found), host)) = ended {
                self.0.names.lock().addresses.insert(host, found.iter().map(|address| address.ip()).collect());
            }
        }
    }
}
