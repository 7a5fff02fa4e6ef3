//! Name server discovery through DNS (`fetchNameSrvAddrByDnsLookup`): each address of each host in `namesrvAddr` is a
//! name server.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use raptormq_config::BrokerConfig;
use raptormq_protocol::collections::CollectTree;

/// The time until a failed lookup is repeated.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// What is looked up, and how often.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Lookup {
    /// `host:port`.
    names: Vec<String>,
    interval: Duration,
}

/// The entries of `namesrvAddr`.
pub(crate) fn configured_names(config: &BrokerConfig) -> Vec<String> {
    config.namesrv_addr.split(';').map(str::trim).filter(|name| !name.is_empty()).map(str::to_owned).collect()
}

impl Lookup {
    pub(crate) fn of(config: &BrokerConfig) -> Option<Lookup> {
        let names = configured_names(config);
        let interval = Duration::from_millis(config.update_name_server_addr_period);
        (config.fetch_name_srv_addr_by_dns_lookup && !names.is_empty()).then_some(Lookup { names, interval })
    }

    /// Resolves the names periodically. `take` returns whether the list changed.
    pub(crate) async fn run(&self, take: impl Fn(Vec<String>) -> bool) {
        let mut resolved = ResolvedHosts::default();
        loop {
            for name in &self.names {
                resolved.note(name, raptormq_remoting::resolve(name).await);
            }
            if take(resolved.list()) {
                tracing::info!(list = resolved.list().join(";"), "name server list updated from DNS");
            }
            tokio::time::sleep(if resolved.failing.is_empty() { self.interval } else { RETRY_INTERVAL }).await;
        }
    }
}

/// The latest lookup results. A name that fails to resolve keeps its previous addresses.
#[derive(Default)]
struct ResolvedHosts {
    addresses: BTreeMap<String, Vec<SocketAddr>>,
    failing: BTreeSet<String>,
}

impl ResolvedHosts {
    fn note(&mut self, name: &str, addresses: std::io::Result<Vec<SocketAddr>>) {
        match addresses {
            Ok(addresses) => {
                self.addresses.insert(name.to_owned(), addresses);
                self.failing.remove(name);
            }
            Err(error) => {
                if self.failing.insert(name.to_owned()) {
                    tracing::warn!(name, %error, "cannot resolve a host in namesrvAddr; retrying");
                }
            }
        }
    }

    /// All addresses, without duplicates.
    fn list(&self) -> Vec<String> {
        let all: BTreeSet<&SocketAddr> = self.addresses.values().flatten().collect_tree();
        all.into_iter().map(SocketAddr::to_string).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_address_is_a_name_server_and_stays_one_while_dns_fails() {
        let addresses = |list: &str| Ok(list.split(';').map(|address| address.parse().unwrap()).collect());
        let mut resolved = ResolvedHosts::default();
        resolved.note("a:1", addresses("127.0.0.3:1;127.0.0.2:1"));
        resolved.note("b:1", addresses("[::1]:1;127.0.0.2:1"));
        resolved.note("a:1", Err(std::io::ErrorKind::TimedOut.into()));
        assert_eq!(resolved.list(), ["127.0.0.2:1", "127.0.0.3:1", "[::1]:1"]);
        resolved.note("a:1", addresses("127.0.0.4:1"));
        assert_eq!(resolved.list(), ["127.0.0.2:1", "127.0.0.4:1", "[::1]:1"]);
    }
}
