//! Heartbeats, which register this client's producers and consumers with brokers.
//!
//! A V2 heartbeat carries a fingerprint and omits the subscriptions if they are unchanged. Java:
//! `MQClientInstance.java` (`sendHeartbeatToAllBrokerV2`), `ClientManageProcessor.java` (`heartBeatV2`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::collections::CollectTree;
use raptormq_protocol::hash::java_hash;
use raptormq_protocol::header::UnregisterClientRequestHeader;
use raptormq_protocol::heartbeat::HeartbeatData;
use raptormq_protocol::json;
use raptormq_remoting::{Request, Response};

use super::{Client, Shared};
use crate::error::{Error, Result};
use crate::join::join_all;
use crate::name_server::CALL_TIMEOUT;

/// Fields of a heartbeat response (Java: `MixAll`).
const SUPPORTS_V2_FIELD: &str = "IS_SUPPORT_HEART_BEAT_V2";
const IS_CHANGED_FIELD: &str = "IS_SUB_CHANGE";

/// The brokers that this client is registered with, and the fingerprint last sent to each (0 without V2 support).
#[derive(Default)]
pub(super) struct Registrations {
    brokers: Mutex<BTreeMap<String, i32>>,
    /// How many connections have closed.
    disconnect_count: AtomicU64,
}

impl Registrations {
    pub(super) fn note_disconnect(&self) {
        self.disconnect_count.fetch_add(1, Ordering::Relaxed);
    }

    /// Marks the registration with a broker as lost. Returns `true` if there was one.
    pub(super) fn forget(&self, address: &str) -> bool {
        self.brokers.lock().remove(address).is_some()
    }

    /// The brokers that this client is registered with.
    fn addresses(&self) -> BTreeSet<String> {
        self.brokers.lock().keys().cloned().collect_tree()
    }
}

/// A heartbeat to send, with and without subscriptions.
struct Heartbeat {
    fingerprint: i32,
    full: bytes::Bytes,
    /// `None` unless V2 is enabled.
    short: Option<bytes::Bytes>,
}

impl Heartbeat {
    fn of(mut data: HeartbeatData, is_v2: bool) -> Result<Heartbeat> {
        let write = |data: &HeartbeatData| {
            let bytes = json::to_vec(data).map(bytes::Bytes::from);
            bytes.map_err(|error| Error::protocol("cannot encode the heartbeat").with_source(error))
        };
        if !is_v2 {
            return Ok(Heartbeat { fingerprint: 0, full: write(&data)?, short: None });
        }
        data.heartbeat_fingerprint = fingerprint(&data)?;
        let full = write(&data)?;
        data.without_sub = true;
        data.consumer_data_set.iter_mut().for_each(|consumer| consumer.subscription_data_set.clear());
        Ok(Heartbeat { fingerprint: data.heartbeat_fingerprint, full, short: Some(write(&data)?) })
    }
}

/// Hashes the heartbeat without the client id and subscription versions. Never returns 0, which denotes a V1 heartbeat.
fn fingerprint(data: &HeartbeatData) -> Result<i32> {
    let mut data = data.clone();
    data.client_id.clear();
    for consumer in &mut data.consumer_data_set {
        consumer.subscription_data_set.iter_mut().for_each(|subscription| subscription.sub_version = 0);
    }
    let text =
        json::to_vec(&data).map_err(|error| Error::protocol("cannot encode the heartbeat").with_source(error))?;
    let hash = java_hash(&String::from_utf8_lossy(&text));
    Ok(if hash == 0 { 1 } else { hash })
}

impl Client {
    /// How many connections have closed. When this number changes, a broker may have restarted.
    pub(crate) fn disconnect_count(&self) -> u64 {
        self.shared.registrations.disconnect_count.load(Ordering::Relaxed)
    }

    /// Sends a heartbeat to all brokers in use.
    pub(crate) async fn heartbeat(&self) {
        self.shared.heartbeat().await;
    }

    /// Sends a heartbeat to one broker.
    pub(crate) async fn heartbeat_to(&self, address: &str) {
        self.shared.heartbeat_to(&BTreeSet::from([address.to_owned()])).await;
    }

    /// Registers with the brokers that have no heartbeat from this client yet. Brokers that are unresponsive or exceed
    /// `timeout` are left to the background task.
    pub(crate) async fn register_with_new_brokers(&self, timeout: Duration) {
        let mut addresses = self.shared.unregistered_brokers();
        addresses.retain(|address| !self.is_hung(address));
        if tokio::time::timeout(timeout, self.shared.heartbeat_to(&addresses)).await.is_err() {
            self.shared.wakeups.register.notify_one();
        }
    }

    /// Extends heartbeats to all masters, regardless of topic, for as long as a transactional producer exists.
    pub(crate) fn register_with_all_masters(&self) {
        self.shared.all_masters.lock().get_or_insert_default();
        self.shared.wakeups.find_masters.notify_one();
    }

    /// Notifies all brokers that this client's last member of a group has left.
    pub(crate) async fn unregister(&self, producer_group: Option<&str>, consumer_group: Option<&str>) {
        let shared = &*self.shared;
        let header = UnregisterClientRequestHeader { client_id: &shared.id, producer_group, consumer_group };
        let request = Request::new(RequestCode::UNREGISTER_CLIENT).header(&header);
        // Include every connected broker: a slow one may not have responded to its heartbeat yet.
        let mut addresses = shared.brokers_in_use(consumer_group.is_some());
        addresses.retain(|address| shared.remoting.connection(address).is_some());
        addresses.extend(shared.registrations.addresses());
        let calls = addresses.iter().map(|address| self.call(address, request.clone()));
        for error in join_all(calls).await.into_iter().filter_map(Result::err) {
            tracing::debug!(%error, "cannot unregister from a broker; the registration will expire");
        }
        // A new member may have started in the meantime, and brokers cannot distinguish it from the one that left.
        if shared.registry.has_member(producer_group, consumer_group) {
            shared.registrations.brokers.lock().clear();
            shared.heartbeat().await;
            shared.registry.wake_all();
        }
    }
}

impl Shared {
    /// The masters that need heartbeats. If `slaves` is set, this includes the slaves in the routes.
    fn brokers_in_use(&self, slaves: bool) -> BTreeSet<String> {
        let mut addresses = self.routes.addresses(slaves);
        addresses.extend(self.all_masters.lock().iter().flatten().cloned());
        addresses
    }

    /// The brokers in use where this client is not registered, or may not be because they were unresponsive.
    pub(super) fn unregistered_brokers(&self) -> BTreeSet<String> {
        let mut addresses = self.brokers_in_use(self.registry.has_consumers());
        let hung = self.hung.lock().clone();
        let registrations = self.registrations.brokers.lock();
        addresses.retain(|address| hung.contains(address) || !registrations.contains_key(address));
        addresses
    }

    /// Sends a heartbeat to all brokers in use.
    pub(super) async fn heartbeat(&self) {
        let addresses = self.brokers_in_use(self.registry.has_consumers());
        // Brokers that are no longer in use need no unregistration.
        self.registrations.brokers.lock().retain(|address, _| addresses.contains(address));
        self.hung.lock().retain(|address| addresses.contains(address));
        self.heartbeat_to(&addresses).await;
    }

    pub(super) async fn heartbeat_to(&self, addresses: &BTreeSet<String>) {
        if addresses.is_empty() {
            return;
        }
        let Some(data) = self.registry.heartbeat(&self.id) else { return };
        let heartbeat = match Heartbeat::of(data, self.heartbeat_v2) {
            Ok(heartbeat) => heartbeat,
            Err(error) => return tracing::warn!(%error, "skipping the heartbeat"),
        };
        join_all(addresses.iter().map(|address| self.register(address, &heartbeat))).await;
    }

    /// Sends the short form if the broker already has this fingerprint. Otherwise, or if the broker reports a change,
    /// sends the full form.
    async fn register(&self, address: &str, heartbeat: &Heartbeat) {
        let last_sent = self.registrations.brokers.lock().get(address).copied();
        let short = heartbeat.short.as_ref().filter(|_| last_sent == Some(heartbeat.fingerprint));
        if let Some(short) = short {
            match self.send_heartbeat(address, short).await {
                Some(response) if response.fields.get(IS_CHANGED_FIELD) != Some("true") => return,
                Some(_) => {}
                None => return,
            }
        }
        if let Some(response) = self.send_heartbeat(address, &heartbeat.full).await {
            let supports_v2 = response.fields.get(SUPPORTS_V2_FIELD) == Some("true");
            let fingerprint = if supports_v2 { heartbeat.fingerprint } else { 0 };
            self.registrations.brokers.lock().insert(address.to_owned(), fingerprint);
        }
    }

    /// Returns the response if the broker accepted the heartbeat.
    async fn send_heartbeat(&self, address: &str, body: &bytes::Bytes) -> Option<Response> {
        let request = Request::new(RequestCode::HEART_BEAT).body(body.clone());
        match self.call(address, request, CALL_TIMEOUT).await {
            Ok(response) if response.is_success() => Some(response),
            Ok(Response { code, remark, .. }) => {
                let remark = remark.unwrap_or_default();
                tracing::warn!(broker = address, %code, remark, "the broker rejected the heartbeat");
                None
            }
            Err(error) => {
                self.registrations.forget(address);
                tracing::debug!(%error, "cannot send the heartbeat");
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raptormq_protocol::heartbeat::{ConsumerData, SubscriptionData};

    fn data(client_id: &str, tags: &str, sub_version: i64) -> HeartbeatData {
        let subscription =
            SubscriptionData { topic: "T".into(), sub_string: tags.into(), sub_version, ..SubscriptionData::default() };
        let consumer = ConsumerData {
            group_name: "g".into(),
            subscription_data_set: vec![subscription],
            ..ConsumerData::default()
        };
        HeartbeatData { client_id: client_id.into(), consumer_data_set: vec![consumer], ..HeartbeatData::default() }
    }

    #[test]
    fn a_fingerprint_changes_with_subscriptions_alone() {
        let first = fingerprint(&data("a", "*", 1)).unwrap();
        assert_eq!(fingerprint(&data("b", "*", 2)).unwrap(), first);
        assert_ne!(fingerprint(&data("a", "A", 1)).unwrap(), first);
    }

    #[test]
    fn the_short_form_has_no_subscriptions() {
        let heartbeat = Heartbeat::of(data("a", "*", 1), true).unwrap();
        let short: HeartbeatData = json::from_slice(&heartbeat.short.unwrap()).unwrap();
        assert!(short.without_sub && short.consumer_data_set[0].subscription_data_set.is_empty());
        assert_eq!(short.heartbeat_fingerprint, heartbeat.fingerprint);
        assert!(Heartbeat::of(data("a", "*", 1), false).unwrap().short.is_none());
    }
}
