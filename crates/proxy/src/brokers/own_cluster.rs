//! Queries the brokers of the proxy's own cluster for their users and permissions, on behalf of access control.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Once, OnceLock};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use raptormq_auth::UserTable;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::route::{BrokerData, ClusterInfo};
use raptormq_remoting::Request;

use super::{Attributed, Brokers, TIMEOUT, success};
use crate::access::AskBrokers;

/// The brokers of `rocketMQClusterName`. Other clusters on the same name servers have different users.
pub(crate) struct OwnCluster {
    brokers: Brokers,
    name: ClusterName,
}

/// The value of `rocketMQClusterName`.
pub(crate) struct ClusterName {
    name: String,
    /// Whether the name was configured, or a cluster with this name has been seen. The default name is often left
    /// unchanged even though the cluster has another one.
    is_confirmed: AtomicBool,
    /// The first cluster that was used in place of an unconfirmed name.
    substitute: OnceLock<String>,
    ambiguity_warning: Once,
}

impl OwnCluster {
    pub(crate) fn new(brokers: Brokers, name: &str) -> OwnCluster {
        OwnCluster { brokers, name: ClusterName::new(name) }
    }
}

impl AskBrokers for OwnCluster {
    fn addresses(&self) -> BoxFuture<'_, Result<Vec<String>, String>> {
        Box::pin(async { self.name.addresses(&*self.brokers.cluster().await.map_err(|error| error.to_string())?) })
    }

    fn ask<'a>(&'a self, address: &'a str, code: RequestCode) -> BoxFuture<'a, Result<Option<Bytes>, String>> {
        Box::pin(async move { Ok(self.ask_sealed(address, code).await?.map(|(body, _)| body)) })
    }

    fn ask_sealed<'a>(
        &'a self,
        address: &'a str,
        code: RequestCode,
    ) -> BoxFuture<'a, Result<Option<(Bytes, bool)>, String>> {
        Box::pin(async move {
            let request = match code {
                RequestCode::AUTH_LIST_USER => Request::new(code).field(UserTable::REQUEST_FIELD, "true"),
                _ => Request::new(code),
            };
            match self.brokers.call_at(address, Attributed::to_proxy(request), TIMEOUT).await {
                Ok(response) if response.code == ResponseCode::REQUEST_CODE_NOT_SUPPORTED => Ok(None),
                result => {
                    let response = result.and_then(success).map_err(|error| error.to_string())?;
                    Ok(Some((response.body.clone(), response.was_sealed())))
                }
            }
        })
    }
}

impl ClusterName {
    pub(crate) fn new(name: &str) -> ClusterName {
        ClusterName {
            name: name.to_owned(),
            is_confirmed: AtomicBool::new(!matches!(name, "" | "DefaultCluster")),
            substitute: OnceLock::new(),
            ambiguity_warning: Once::new(),
        }
    }

    /// One address for each broker of this cluster.
    fn addresses(&self, all: &ClusterInfo) -> Result<Vec<String>, String> {
        Ok(self.members(all)?.iter().filter_map(|broker| broker.broker_addrs.values().next().cloned()).collect())
    }

    /// The brokers of this cluster, sorted by name. Until the name is confirmed, falls back to the only registered
    /// cluster. That one remains the fallback when others register, or all clients would be rejected.
    pub(crate) fn members<'a>(&self, all: &'a ClusterInfo) -> Result<Vec<&'a BrokerData>, String> {
        let clusters = &all.cluster_addr_table;
        let own = clusters.get(&self.name);
        let is_confirmed = self.is_confirmed.fetch_or(own.is_some(), Ordering::Relaxed);
        let only = clusters.iter().next().filter(|_| own.is_none() && !is_confirmed && clusters.len() == 1);
        if let Some((name, _)) = only {
            self.substitute.get_or_init(|| name.clone());
        }
        let substitute = self.substitute.get().and_then(|name| clusters.get(name));
        if substitute.is_some() && clusters.len() > 1 {
            self.ambiguity_warning.call_once(|| {
                tracing::warn!(
                    cluster = self.substitute.get(),
                    "a second cluster has registered; set rocketMQClusterName to the proxy's cluster before the next start"
                );
            });
        }
        let names = own.or(substitute).or(only.map(|(_, names)| names));
        let names = names.ok_or_else(|| format!("no broker of rocketMQClusterName {:?} is registered", self.name))?;
        let brokers = all.broker_addr_table.iter().filter(|(name, _)| names.contains(*name));
        Ok(brokers.map(|(_, broker)| broker).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each cluster has one broker, whose name and address equal the cluster's name.
    fn clusters(names: &[&str]) -> ClusterInfo {
        let mut all = ClusterInfo::default();
        for name in names.iter().map(|name| (*name).to_owned()) {
            all.cluster_addr_table.insert(name.clone(), [name.clone()].into());
            all.broker_addr_table
                .insert(name.clone(), BrokerData { broker_addrs: [(0, name)].into(), ..BrokerData::default() });
        }
        all
    }

    #[test]
    fn users_never_come_from_another_cluster() {
        assert_eq!(ClusterName::new("B").addresses(&clusters(&["A", "B"])).unwrap(), ["B"]);
        assert!(ClusterName::new("B").addresses(&clusters(&["A"])).is_err());
        let default = ClusterName::new("DefaultCluster");
        assert!(default.addresses(&clusters(&["A", "B"])).is_err());
        assert_eq!(default.addresses(&clusters(&["A", "DefaultCluster"])).unwrap(), ["DefaultCluster"]);
        assert!(default.addresses(&clusters(&["A"])).is_err());
    }

    #[test]
    fn the_only_cluster_stays_in_use_when_others_come_and_go() {
        let default = ClusterName::new("DefaultCluster");
        for (registered, used) in
            [(&["B"][..], "B"), (&["A", "B"], "B"), (&["B", "DefaultCluster"], "DefaultCluster"), (&["B"], "B")]
        {
            assert_eq!(default.addresses(&clusters(registered)).unwrap(), [used]);
        }
    }
}
