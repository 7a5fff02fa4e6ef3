//! The names of all brokers that belong behind these name servers, including those that are down.
//!
//! Name servers forget a broker and its topics when it disconnects, so a topic without a route may still exist. The
//! roster is stored in their key-value store, where a proxy that starts during the outage finds it too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use raptormq_protocol::body::KVTable;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::collections::CollectTree;
use raptormq_protocol::header::{
    DeleteKVConfigRequestHeader, GetKVListByNamespaceRequestHeader, PutKVConfigRequestHeader,
};
use raptormq_protocol::retirement::ROSTER_NAMESPACE;
use raptormq_protocol::route::ClusterInfo;
use raptormq_remoting::Request;
use tokio::sync::OnceCell;

use super::metadata::body;
use super::{BrokerError, Brokers, LocalBroker, TIMEOUT, success};

#[derive(Default)]
pub(crate) struct Roster {
    /// For each name, whether the name servers have stored it.
    names: Mutex<BTreeMap<String, bool>>,
    has_warned: AtomicBool,
    /// Set once the broker in this process has been [enrolled](enroll).
    enrolled: OnceCell<()>,
}

/// The brokers that are registered now, and the names of those that are not.
pub(crate) struct Membership {
    pub(crate) registered: Arc<ClusterInfo>,
    pub(crate) absent: Vec<String>,
}

impl Roster {
    /// Adds the registered brokers to the roster, and drops the names that an operator has deleted from it.
    pub(crate) async fn update(&self, brokers: &Brokers) -> Result<Membership, BrokerError> {
        if let Some(local) = brokers.local() {
            // An error recurs below, where it is reported.
            drop(self.enrolled.get_or_try_init(|| enroll(brokers, local)).await);
        }
        let stored = read(brokers).await?.map(|entries| entries.into_keys().collect_tree());
        let registered = brokers.refresh_cluster(Duration::ZERO).await?;
        let present = registered.broker_addr_table.keys().chain(brokers.local().map(|local| &local.name));
        let names = self.merge(stored.as_ref(), present);
        for (name, _) in names.iter().filter(|(_, is_stored)| !**is_stored) {
            if let Err(error) = store(brokers, name, "member").await
                && !self.has_warned.swap(true, Ordering::Relaxed)
            {
                tracing::warn!(
                    %error,
                    "cannot store the list of brokers on the name servers; a proxy that starts while a broker is down \
                     may create that broker's topics on the others"
                );
            }
        }
        let absent = names.into_keys().filter(|name| !registered.broker_addr_table.contains_key(name)).collect_tree();
        Ok(Membership { registered, absent })
    }

    /// `stored` is `None` if the name server has no roster. Then it has lost its data, and no name counts as deleted.
    fn merge<'a>(
        &self,
        stored: Option<&'a BTreeSet<String>>,
        present: impl Iterator<Item = &'a String>,
    ) -> BTreeMap<String, bool> {
        let mut names = self.names.lock();
        names.retain(|_, was_stored| !std::mem::take(was_stored) || stored.is_none());
        names.extend(present.map(|name| (name.clone(), false)));
        names.extend(stored.into_iter().flatten().map(|name| (name.clone(), true)));
        names.clone()
    }
}

/// Stores the address of the broker in this process. A new name at a known address is a renamed broker, so its former
/// name is deleted: it would count as down forever.
async fn enroll(brokers: &Brokers, local: &LocalBroker) -> Result<(), BrokerError> {
    let entries = read(brokers).await?.unwrap_or_default();
    if !entries.contains_key(&local.name) {
        for (name, _) in entries.iter().filter(|(_, address)| **address == local.address) {
            let header = DeleteKVConfigRequestHeader { namespace: Some(ROSTER_NAMESPACE), key: Some(name) };
            write(brokers, Request::new(RequestCode::DELETE_KV_CONFIG).header(&header)).await?;
        }
    }
    store(brokers, &local.name, &local.address).await
}

async fn read(brokers: &Brokers) -> Result<Option<BTreeMap<String, String>>, BrokerError> {
    let header = GetKVListByNamespaceRequestHeader { namespace: ROSTER_NAMESPACE };
    let response = brokers.call_name_server(Request::new(RequestCode::GET_KVLIST_BY_NAMESPACE).header(&header)).await?;
    if response.code == ResponseCode::QUERY_NOT_FOUND {
        return Ok(None);
    }
    body(response).map(|KVTable { table }| Some(table))
}

async fn store(brokers: &Brokers, name: &str, value: &str) -> Result<(), BrokerError> {
    let header = PutKVConfigRequestHeader { namespace: Some(ROSTER_NAMESPACE), key: Some(name), value: Some(value) };
    write(brokers, Request::new(RequestCode::PUT_KV_CONFIG).header(&header)).await
}

/// Writes to all name servers, because they do not replicate. Fails if none accepts the request.
async fn write(brokers: &Brokers, request: Request) -> Result<(), BrokerError> {
    let put = async |address: String| {
        let timeout = brokers.extended_timeout(TIMEOUT);
        success(brokers.shared.to_name_servers.call(&address, request.clone(), timeout).await?).map(drop)
    };
    let addresses = brokers.shared.name_servers.lock().clone();
    join_all(addresses.into_iter().map(put)).await.into_iter().fold(Err(BrokerError::NoNameServer), Result::or)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_leaves_the_roster_only_when_it_is_deleted() {
        let roster = Roster::default();
        let set = |names: &str| names.chars().map(String::from).collect::<BTreeSet<_>>();
        for (stored, present, expected, why) in [
            (None, "ab", "ab", "the first start"),
            (Some("a"), "a", "ab", "b went down before it was stored"),
            (Some("abc"), "a", "abc", "another proxy has seen c"),
            (None, "a", "abc", "the name server has lost its data"),
            (Some("abc"), "a", "abc", "the names are stored again"),
            (Some("ac"), "a", "ac", "b was deleted"),
        ] {
            let names = roster.merge(stored.map(set).as_ref(), set(present).iter());
            assert_eq!(names.into_keys().collect::<String>(), expected, "{why}");
        }
    }
}
