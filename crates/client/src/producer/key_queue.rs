//! Keeps a key in its queue while some queues of its topic are unavailable.
//!
//! Hashing over the remaining queues would move most keys, and break their order. So keys first wait for a new master, by
//! the [rules](raptormq_protocol::key_placement) that the proxy follows too. The keys of a topic with an order
//! configuration never move. Neither do lite topics, nor the keys of a FIFO topic, or of a compacted topic, where a value in
//! another queue would outlive every later value and tombstone.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raptormq_protocol::attributes::{has_ordered_keys, is_compacted};
use raptormq_protocol::body::MessageQueue;
use raptormq_protocol::collections::DynSort;
use raptormq_protocol::hash::java_hash;
use raptormq_protocol::key_placement::{KEY_WAIT, KeyHash, OutagePhase};
use tokio::time::Instant;

use super::dispatch::ROUTE_POLL_INTERVAL;
use super::send::Target;
use super::timing::Timing;
use super::{Producer, Shared};
use crate::error::{Error, ErrorKind, Result};
use crate::key_shares::Share;
use crate::route::{PublishQueue, Route};

/// How long one broker has to report the [`TopicKind`].
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// A send stops waiting for a master this long before its deadline. A later attempt could time out with an unknown result.
const ATTEMPT_MIN: Duration = Duration::from_millis(250);

/// The kinds of topics whose keys are placed differently.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TopicKind {
    Compacted,
    /// Or a parent of lite topics.
    Fifo,
    Other,
}

impl Producer {
    /// The queue of a key. Unlike a send, this waits for as long as the key stays in a queue that has no master.
    pub(crate) async fn queue_of_key(&self, topic: &str, key: &str, hash: KeyHash) -> Result<MessageQueue> {
        let Shared { client, settings, .. } = &*self.shared;
        let target = match hash {
            KeyHash::Remoting => Target::Key(java_hash(key)),
            KeyHash::Grpc => Target::MessageGroup(java_hash(key)),
        };

        let timing = Timing::start(settings, KEY_WAIT + settings.timeout);
        let to = self.shared.wait_for_bound_queue(&client.with_namespace(topic), target, &timing).await?;
        Ok(client.queue_without_namespace(&to.queue))
    }
}

impl Shared {
    /// Resolves a [bound](Target::is_bound) target, and waits if its broker group has just lost its master.
    pub(super) async fn wait_for_bound_queue(
        &self,
        topic: &str,
        mut target: Target,
        timing: &Timing,
    ) -> Result<Arc<PublishQueue>> {
        let mut route = match self.route(topic, timing).await {
            Ok(route) => route,
            Err(error) => self.client.known_route(topic).filter(|route| route.awaits_any()).ok_or(error)?,
        };
        if let Target::Queue(queue) = target {
            let route = self.wait_for_master(topic, route, &queue, timing).await?;
            return self.named(&route, queue);
        }

        // The loop repeats when the wait for a broker group has ended without a master.
        loop {
            let needs_proxy_order =
                route.is_ordered && !route.shares.is_empty() && matches!(target, Target::MessageGroup(_));
            if !route.lacks_key_queues && !route.publish.is_empty() && !needs_proxy_order {
                return self.select_queue(&route, target);
            }

            let is_by_key = matches!(target, Target::Key(_) | Target::Choice(_));
            let kind = match self.topic_kind(topic, &route, timing.deadline).await? {
                None if route.is_ordered && is_by_key => TopicKind::Compacted,
                Some(TopicKind::Compacted) if !is_by_key => TopicKind::Other,
                kind => kind.unwrap_or(TopicKind::Other),
            };
            let is_pinned = kind != TopicKind::Other || route.is_ordered;
            let counts_absent_queues =
                if is_by_key { route.awaits_any() } else { route.shares.values().any(|share| share.absence.is_some()) };
            if !is_pinned && !counts_absent_queues && !route.publish.is_empty() {
                return self.select_queue(&route, target);
            }

            let repeated = copy_of_hashed(&target);
            let queue = self.place(topic, &route, target, kind)?;
            let was_awaited = route.awaits(&queue.broker_name);
            let is_kind_unknown = route.publish.is_empty();
            route = self.wait_for_master(topic, route, &queue, timing).await?;

            // No broker could report the topic's kind, so the key may have been placed by the wrong rule.
            if is_kind_unknown && !route.publish.is_empty() {
                if let Some(repeated) = repeated {
                    target = repeated;
                    continue;
                }
                let kind = self.topic_kind(topic, &route, timing.deadline).await?;
                if route.lacks_key_queues && kind.is_some_and(|kind| kind != TopicKind::Other) {
                    return Err(no_master(topic, &queue));
                }
            }
            if is_available(&route, &queue) {
                return self.named(&route, queue);
            }

            self.client.suspect_route(topic);
            if is_pinned {
                return route.publish_queue_of_key(&queue).cloned();
            }
            match repeated {
                Some(repeated) if was_awaited => target = repeated,
                _ => return Err(no_master(topic, &queue)),
            }
        }
    }

    /// Selects a queue among the available queues and those that still have keys.
    fn place(&self, topic: &str, route: &Route, target: Target, kind: TopicKind) -> Result<MessageQueue> {
        let queues = match target {
            _ if kind == TopicKind::Compacted => route.key_queues(topic),
            Target::LiteTopic(_) | Target::MessageGroup(_) if kind == TopicKind::Fifo => fifo_queues(topic, route),
            Target::MessageGroup(_) if route.is_ordered => configured_queues_of_proxy(topic, route),
            _ if route.is_ordered => configured_queues(topic, route),
            _ if kind == TopicKind::Fifo => fifo_queues(topic, route),
            Target::LiteTopic(hash) | Target::MessageGroup(hash) => {
                return queue_for_grpc_hash(topic, route, hash).ok_or_else(|| no_writable_master(topic));
            }
            _ => undiverted_queues(topic, route),
        };
        if queues.is_empty() {
            return Err(no_writable_master(topic));
        }

        let index = self.index_among(queues.iter(), target);
        Ok(queues[index].clone())
    }

    /// Returns the first route in which the keys of the queue's broker group do not wait. The client's background task
    /// refreshes the route in the meantime.
    async fn wait_for_master(
        &self,
        topic: &str,
        mut route: Arc<Route>,
        queue: &MessageQueue,
        timing: &Timing,
    ) -> Result<Arc<Route>> {
        while route.awaits(&queue.broker_name) {
            if Instant::now() + ATTEMPT_MIN >= timing.deadline || self.client.is_closed() {
                return Err(no_master(topic, queue));
            }

            tokio::time::sleep(ROUTE_POLL_INTERVAL).await;
            route = self.client.known_route(topic).unwrap_or(route);
        }
        Ok(route)
    }

    /// Queries the writable brokers in turn. `None` if they do not reveal it. Fails if none responds.
    async fn topic_kind(&self, topic: &str, route: &Route, deadline: Instant) -> Result<Option<TopicKind>> {
        let mut addresses: Vec<&str> = route.publish.iter().map(|to| to.address.as_str()).collect();
        addresses.dedup();
        let mut result = Ok(None);
        for address in addresses {
            let timeout = QUERY_TIMEOUT.min(deadline.saturating_duration_since(Instant::now()));
            match self.topic_configs.get(&self.client, topic, address, timeout).await {
                Ok(None) => return Ok(None),
                Ok(Some(config)) if is_compacted(&config) => return Ok(Some(TopicKind::Compacted)),
                Ok(Some(config)) if has_ordered_keys(&config) => return Ok(Some(TopicKind::Fifo)),
                Ok(Some(_)) => return Ok(Some(TopicKind::Other)),
                Err(error) => result = Err(error),
            }
        }
        result
    }
}

/// A copy of a target that selects by a hash. An application's function can be called only once.
fn copy_of_hashed(target: &Target) -> Option<Target> {
    match *target {
        Target::Key(hash) => Some(Target::Key(hash)),
        Target::LiteTopic(hash) => Some(Target::LiteTopic(hash)),
        Target::MessageGroup(hash) => Some(Target::MessageGroup(hash)),
        Target::RoundRobin | Target::Queue(_) | Target::Choice(_) => None,
    }
}

fn is_available(route: &Route, queue: &MessageQueue) -> bool {
    let share = route.shares.get(&queue.broker_name);
    share.is_some_and(|share| share.absence.is_none() && queue.queue_id < share.queue_count)
        || route.publish.iter().any(|to| to.queue == *queue)
}

/// The queues of the order configuration. That configuration can still list a broker from which the topic was deleted.
fn configured_queues(topic: &str, route: &Route) -> Vec<MessageQueue> {
    let mut queues = route.key_queues(topic);
    queues.retain(|queue| !route.running_without_topic.contains(&queue.broker_name));
    queues
}

/// The proxy sorts the brokers by name, and takes only the missing brokers from an order configuration.
fn configured_queues_of_proxy(topic: &str, route: &Route) -> Vec<MessageQueue> {
    let mut queues = configured_queues(topic, route);
    queues.retain(|queue| !route.shares.contains_key(&queue.broker_name));
    queues.extend(queues_of_shares(topic, route));
    queues.dyn_sort();
    queues
}

/// The queues of every broker group that has a FIFO topic, or had it when it went down, in the order of a whole route.
fn fifo_queues(topic: &str, route: &Route) -> Vec<MessageQueue> {
    let mut counts = BTreeMap::new();
    for (name, count) in &route.key_counts {
        if !route.running_without_topic.contains(name) {
            counts.insert(name, *count);
        }
    }
    for (name, share) in &route.shares {
        // The share of a read-only group does not follow a change of its queues.
        if share.absence.is_none() || !counts.contains_key(name) {
            counts.insert(name, share.queue_count);
        }
    }

    let mut queues = Vec::new();
    for (name, count) in counts {
        let queue = |queue_id| MessageQueue { topic: topic.to_owned(), broker_name: name.clone(), queue_id };
        queues.extend((0..count).map(queue));
    }
    queues
}

/// As in the proxy, a key is hashed over fewer queues only if its own broker group is diverted.
fn queue_for_grpc_hash(topic: &str, route: &Route, hash: i32) -> Option<MessageQueue> {
    let own = hash_over_shares(topic, route.shares.iter(), hash)?;
    if !is_diverted(&route.shares[&own.broker_name]) {
        return Some(own);
    }

    let undiverted = route.shares.iter().filter(|(_, share)| !is_diverted(share));
    hash_over_shares(topic, undiverted, hash)
}

/// Applies [`KeyHash::Grpc`] without listing the queues. This runs for each send during an outage of up to an hour.
fn hash_over_shares<'s>(
    topic: &str,
    shares: impl Iterator<Item = (&'s String, &'s Share)> + Clone,
    hash: i32,
) -> Option<MessageQueue> {
    let total: usize = shares.clone().map(|(_, share)| share.queue_count as usize).sum();
    if total == 0 {
        return None;
    }

    let mut index = KeyHash::Grpc.index(hash, total);
    for (name, share) in shares {
        let count = share.queue_count as usize;
        if index < count {
            return Some(MessageQueue { topic: topic.to_owned(), broker_name: name.clone(), queue_id: index as i32 });
        }
        index -= count;
    }
    None
}

/// The queues that accept messages, and those whose keys wait for a master.
fn undiverted_queues(topic: &str, route: &Route) -> Vec<MessageQueue> {
    let mut queues = queues_of_shares(topic, route);
    queues.retain(|queue| !is_diverted(&route.shares[&queue.broker_name]));
    queues
}

fn is_diverted(share: &Share) -> bool {
    share.phase().is_some_and(|phase| phase != OutagePhase::Waiting)
}

fn queues_of_shares(topic: &str, route: &Route) -> Vec<MessageQueue> {
    let mut queues = Vec::new();
    for (name, share) in &route.shares {
        for queue_id in 0..share.queue_count {
            queues.push(MessageQueue { topic: topic.to_owned(), broker_name: name.clone(), queue_id });
        }
    }
    queues
}

fn no_writable_master(topic: &str) -> Error {
    Error::new(ErrorKind::NoRoute, format!("topic {topic} has no writable master"))
}

fn no_master(topic: &str, queue: &MessageQueue) -> Error {
    let MessageQueue { broker_name, queue_id, .. } = queue;
    let text =
        format!("the message belongs in queue {queue_id} of topic {topic} on {broker_name}, which has no master");
    Error::new(ErrorKind::NoRoute, text).with_advice("send it again; an election or a restart may be in progress")
}
