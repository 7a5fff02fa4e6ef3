//! Leaves a name server that responds, but has lost brokers: it may be cut off from them, or missing from their
//! `namesrvAddr`. Requests stay with the name server that responded last, so nothing else would end that outage.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::collections::CollectTree;
use raptormq_protocol::route::ClusterInfo;
use raptormq_remoting::Request;
use tokio::time::{sleep, timeout};

use super::metadata::body;
use super::{Brokers, TIMEOUT, master_of};

/// Together with the timeout of a comparison, well below the time for which routes keep a lost master.
const INTERVAL: Duration = Duration::from_secs(2);

impl Brokers {
    /// Compares the name servers periodically. Never returns.
    pub(super) async fn watch_name_servers(&self) {
        loop {
            let addresses = self.shared.name_servers.lock().clone();
            if addresses.len() > 1
                && let Some((current, better)) = self.better_name_server(&addresses).await
            {
                tracing::warn!(
                    current,
                    better,
                    "changing to a name server that lists more masters; check that every broker has all name servers in \
                     namesrvAddr, and can reach them"
                );
                self.shared.name_server_failover.prefer(better);
            }
            sleep(INTERVAL).await;
        }
    }

    /// The current name server, and one that lists all its masters and another. That master must respond, because an
    /// outdated list can be longer too.
    async fn better_name_server<'a>(&self, addresses: &'a [String]) -> Option<(&'a str, &'a str)> {
        let lists = join_all(addresses.iter().map(|address| self.masters_at(address))).await;
        let lists = || addresses.iter().zip(&lists).filter_map(|(address, list)| Some((address, list.as_ref()?)));
        let current = self.shared.name_server_failover.current(addresses)?;
        let (_, known) = lists().find(|(address, _)| *address == current)?;
        for (address, list) in lists() {
            let probes = || list.difference(known).map(|master| timeout(TIMEOUT, self.responds(master)));
            if known.is_subset(list) && join_all(probes()).await.contains(&Ok(true)) {
                return Some((current, address));
            }
        }
        None
    }

    /// The addresses of the masters that a name server lists.
    async fn masters_at(&self, name_server: &str) -> Option<BTreeSet<String>> {
        let request = Request::new(RequestCode::GET_BROKER_CLUSTER_INFO);
        let call = self.shared.to_name_servers.call(name_server, request, self.extended_timeout(TIMEOUT));
        let cluster: ClusterInfo = body(timeout(TIMEOUT, call).await.ok()?.ok()?).ok()?;
        Some(cluster.broker_addr_table.values().filter_map(master_of).map(str::to_owned).collect_tree())
    }
}
