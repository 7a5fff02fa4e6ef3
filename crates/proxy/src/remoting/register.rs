//! Keeps a client registered at its brokers.
//!
//! A client's connection to the proxy survives a broker's restart and a change of master, so the client sees no reason
//! to send a heartbeat. The proxy repeats the last one as the first request on every new connection to a broker, and
//! opens those connections for clients that are idle.

use std::collections::{BTreeSet, HashMap};
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use raptormq_protocol::heartbeat::HeartbeatData;
use raptormq_protocol::json;
use raptormq_remoting::Request;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep};

use super::limits::Permits;
use super::{Client, Failure, target};
use crate::brokers::{self, Attributed};

/// A client sends its heartbeat once for each broker. An identical one within this time is not forwarded again.
const SAME_HEARTBEAT: Duration = Duration::from_secs(1);
/// Clients send a heartbeat every 30 s. One that has missed two may be hung, and must not be kept in its groups.
const HEARTBEAT_AGE_MAX: Duration = Duration::from_secs(65);
/// How often the connections to the masters are checked: while all are open, and while one is missing.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The time within which all other clients reconnect to a broker after the first has: the longest pause between two
/// connection attempts (1 s), one [`RETRY_INTERVAL`], and a margin.
const SETTLE_TIME: Duration = Duration::from_millis(1500);
/// About what a group or topic of a heartbeat takes besides its name.
const NAME_OVERHEAD_BYTES: usize = 64;

/// A client's last heartbeat, and the brokers that it is connected to.
#[derive(Default)]
pub(super) struct Registration(Mutex<State>);

#[derive(Default)]
struct State {
    heartbeat: Option<Heartbeat>,
    /// By broker address. It has an entry for each master that the client has reached.
    links: HashMap<String, Link>,
}

struct Heartbeat {
    request: Attributed,
    /// The consumer groups with their topics. The whole parsed body could take many times its size.
    groups: Vec<(String, Vec<String>)>,
    received_at: Instant,
    /// A hash of the body as the client has sent it, once a broker has accepted the heartbeat.
    accepted_digest: Option<u64>,
    permit: OwnedSemaphorePermit,
}

#[derive(Default)]
struct Link {
    /// A connection that is draining can overlap with its successor.
    open_count: u32,
    reconnected_at: Option<Instant>,
}

impl Registration {
    /// Whether the client has sent a heartbeat on this connection.
    pub(super) fn has_heartbeat(&self) -> bool {
        self.0.lock().heartbeat.is_some()
    }

    /// Whether a broker has just accepted an identical heartbeat.
    pub(super) fn is_repeated(&self, digest: u64) -> bool {
        self.0
            .lock()
            .heartbeat
            .as_ref()
            .is_some_and(|last| last.accepted_digest == Some(digest) && last.received_at.elapsed() < SAME_HEARTBEAT)
    }

    /// Replaces the last heartbeat, and returns the topics of the new one. After an error, the last one stays.
    pub(super) fn set_heartbeat(&self, request: Attributed, permits: &Permits) -> Result<BTreeSet<String>, Failure> {
        let data = json::from_slice(&request.body).map_err(Failure::system)?;
        let mut state = self.0.lock();
        let heartbeat = Heartbeat::new(request, &data, permits, state.heartbeat.as_mut().map(|last| &mut last.permit))?;
        let heartbeat = state.heartbeat.insert(heartbeat);
        let mut topics = BTreeSet::new();
        topics.extend(heartbeat.groups.iter().flat_map(|(_, topics)| topics).cloned());
        Ok(topics)
    }

    pub(super) fn record_accepted(&self, request: &Request, digest: u64) {
        if let Some(last) = self.0.lock().heartbeat.as_mut().filter(|last| last.request.body == request.body) {
            last.accepted_digest = Some(digest);
        }
    }

    /// Removes the groups of an UNREGISTER_CLIENT from the heartbeat. The client's other groups stay.
    pub(super) fn unregister(&self, request: &Request, permits: &Permits) {
        let [producers, consumers] = ["producerGroup", "consumerGroup"].map(|name| request.fields.get(name));
        let mut state = self.0.lock();
        let Some(Heartbeat { request: last, received_at, mut permit, .. }) = state.heartbeat.take() else {
            return;
        };
        let Ok(mut data) = json::from_slice::<HeartbeatData>(&last.body) else { return };
        data.producer_data_set.retain(|group| Some(&*group.group_name) != producers);
        data.consumer_data_set.retain(|group| Some(&*group.group_name) != consumers);
        if let Ok(body) = json::to_vec(&data)
            && let Ok(heartbeat) =
                Heartbeat::new(last.map(|request| request.body(body)), &data, permits, Some(&mut permit))
        {
            state.heartbeat = Some(Heartbeat { received_at, ..heartbeat });
        }
    }

    /// The topics that the client subscribes to in a group, if it is a member.
    pub(super) fn topics_of(&self, group: &str) -> Option<Vec<String>> {
        let state = self.0.lock();
        let (_, topics) = state.heartbeat.as_ref()?.groups.iter().find(|(name, _)| name == group)?;
        Some(topics.clone())
    }

    /// Records a new connection to a broker, and returns the heartbeat to send on it.
    pub(super) fn connected(&self, address: &str) -> Option<Request> {
        let mut state = self.0.lock();
        // A client's first connections are opened by its heartbeat itself.
        let is_reconnect = state.links.contains_key(address)
            || state.heartbeat.as_ref().is_some_and(|last| last.received_at.elapsed() > SAME_HEARTBEAT);
        let link = state.links.entry(address.to_owned()).or_default();
        link.open_count += 1;
        link.reconnected_at = is_reconnect.then(Instant::now);
        state.recent_heartbeat().cloned().map(Attributed::into_request)
    }

    pub(super) fn disconnected(&self, address: &str) {
        if let Some(link) = self.0.lock().links.get_mut(address) {
            link.open_count = link.open_count.saturating_sub(1);
        }
    }

    /// Until when the broker at this address may know only some members of a group, because the others are still
    /// reconnecting. Without an address, the latest reconnect counts.
    pub(super) fn settles_at(&self, address: Option<&str>) -> Option<Instant> {
        let state = self.0.lock();
        let links = state.links.iter().filter(|(known, _)| address.is_none_or(|address| address == *known));
        let reconnected_at = links.filter_map(|(_, link)| link.reconnected_at).max()?;
        Some(reconnected_at + SETTLE_TIME).filter(|at| *at > Instant::now())
    }

    /// The heartbeat to send to this address, unless a connection is open.
    fn missing_at(&self, address: &str) -> Option<Attributed> {
        let state = self.0.lock();
        let is_open = state.links.get(address).is_some_and(|link| link.open_count > 0);
        state.recent_heartbeat().filter(|_| !is_open).cloned()
    }
}

impl Heartbeat {
    /// `data` is the request's body.
    fn new(
        request: Attributed,
        data: &HeartbeatData,
        permits: &Permits,
        replaced: Option<&mut OwnedSemaphorePermit>,
    ) -> Result<Heartbeat, Failure> {
        let mut groups = Vec::with_capacity(data.consumer_data_set.len());
        let mut bytes = request.body.len() + request.fields.text_bytes();
        for group in &data.consumer_data_set {
            let topics: Vec<_> = group.subscription_data_set.iter().map(|one| one.topic.clone()).collect();
            let names = topics.iter().chain([&group.group_name]);
            bytes += names.map(|name| NAME_OVERHEAD_BYTES + name.len()).sum::<usize>();
            groups.push((group.group_name.clone(), topics));
        }
        let permit = permits.keep_heartbeat(bytes, replaced)?;
        Ok(Heartbeat { request, groups, received_at: Instant::now(), accepted_digest: None, permit })
    }
}

impl State {
    fn recent_heartbeat(&self) -> Option<&Attributed> {
        self.heartbeat.as_ref().filter(|last| last.received_at.elapsed() < HEARTBEAT_AGE_MAX).map(|last| &last.request)
    }
}

/// Keeps the client registered at its current masters, until the client leaves.
pub(super) async fn follow_masters(client: Rc<Client>) {
    tokio::select! {
        () = client.left() => {}
        () = client.brokers.leave_former_masters() => {}
        () = reconnect(&client) => {}
    }
}

async fn reconnect(client: &Client) {
    let (mut pause, mut connecting, mut calls) = (CHECK_INTERVAL, BTreeSet::new(), FuturesUnordered::new());
    loop {
        let mut paused = pin!(sleep(pause));
        loop {
            tokio::select! {
                () = &mut paused => break,
                Some(address) = calls.next() => drop(connecting.remove(&address)),
            }
        }
        pause = CHECK_INTERVAL;
        if client.registration.0.lock().recent_heartbeat().is_none() {
            continue;
        }
        for broker in target::brokers_of(client).await.unwrap_or_default() {
            let Some(address) = target::master_address(client, &broker).await else { continue };
            let Some(heartbeat) = client.registration.missing_at(&address) else { continue };
            pause = RETRY_INTERVAL;
            if connecting.insert(address.clone()) {
                calls.push(async move {
                    if let Err(error) = client.brokers.call_at(&address, heartbeat, brokers::TIMEOUT).await {
                        tracing::debug!(broker, %error, "cannot re-register a client; will retry");
                    }
                    address
                });
            }
        }
    }
}
