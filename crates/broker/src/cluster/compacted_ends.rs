//! Learns where a compacted queue ends if it has no message in this broker's commit log.
//!
//! A replica whose log does not begin at 0 cannot tell such a queue from an empty one. As master it would reuse the
//! queue's offsets, and the other replicas would take that for a recreated topic and delete their compacted logs. So a
//! slave [asks its master](follow_master), and one that is promoted before that [asks its group](adopt_from_group).
//! Once a queue continues at the right offset, it is incomplete, and its messages are [copied](super::compacted_copy).

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::header::{GetMaxOffsetRequestHeader, OffsetResponseHeader};
use raptormq_remoting::{Client, Request};
use raptormq_store::{Queue, QueueType};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::static_topics::LOGICAL_FIELD;
use super::{Cluster, ha_tls, membership, slave, timer_sync};
use crate::core::Core;
use crate::metadata::topics::is_compacted;

/// The timeout of a request. A promotion is delayed by this much if the whole group is silent.
const TIMEOUT: Duration = Duration::from_secs(8);
/// How long a promotion waits for each further broker once one has responded.
const FURTHER_TIMEOUT: Duration = Duration::from_secs(2);

/// A topic and a queue id.
pub(super) type QueueKey = (String, i32);

/// The queues whose ends a master has confirmed.
#[derive(Default)]
pub(crate) struct KnownEnds(Mutex<HashMap<QueueKey, KnownEnd>>);

/// It holds while the commit log has everything after `log_end`, and the queue is unchanged.
struct KnownEnd {
    max_offset: i64,
    log_end: i64,
}

/// The ids of the queues of a compacted topic that may end later than this broker knows, in ascending order.
pub(crate) fn unknown_queues(cluster: &Cluster, topic: &str) -> Vec<i32> {
    let store = &cluster.core.store;
    let log_start = store.log_min_offset();
    if log_start == 0 && store.log_max_offset() > 0 {
        return Vec::new();
    }
    let is_unknown = |queue_id: &i32| {
        let queue = store.queue(topic, *queue_id);
        if queue.as_deref().is_some_and(has_local_messages) {
            return false;
        }
        let max_offset = queue.map_or(0, |queue| queue.max_offset());
        let known = cluster.compacted_ends.0.lock();
        known
            .get(&(topic.to_owned(), *queue_id))
            .is_none_or(|end| end.max_offset != max_offset || end.log_end < log_start)
    };
    (0..cluster.core.topics.get(topic).map_or(0, |topic| topic.queue_count())).filter(is_unknown).collect()
}

fn unknown_keys(cluster: &Cluster, topics: &[String]) -> Vec<QueueKey> {
    let of_topic =
        |topic: &String| unknown_queues(cluster, topic).into_iter().map(|id| (topic.clone(), id)).collect::<Vec<_>>();
    topics.iter().flat_map(of_topic).collect()
}

/// At a slave: continues the unknown queues of these topics, which are sorted, where the master's end.
pub(super) async fn follow_master(
    cluster: &Cluster,
    client: &Client,
    master: &str,
    topics: &[String],
) -> Result<(), String> {
    let core = &*cluster.core;
    cluster.compacted_ends.0.lock().retain(|(topic, _), _| topics.binary_search(topic).is_ok());
    let (keys, log_end) = (unknown_keys(cluster, topics), core.settled_log_end());
    let ends = ends_at(client, master, &keys).await?;
    // The missing messages may still arrive with the log.
    let is_behind = keys.iter().zip(&ends).any(|(key, end)| *end > max_offset(core, key));
    if is_behind && !timer_sync::has_log_of(core, client, master).await {
        return Ok(());
    }
    for (key, end) in keys.into_iter().zip(ends) {
        continue_at(core, &key, end)?;
        let max_offset = max_offset(core, &key);
        if max_offset >= end {
            cluster.compacted_ends.0.lock().insert(key, KnownEnd { max_offset, log_end });
        }
    }
    Ok(())
}

/// Before a promotion: continues the unknown queues at the highest end that another broker of the group reports.
pub(super) async fn adopt_from_group(cluster: &Arc<Cluster>, client: &Client) {
    let core = &*cluster.core;
    // The log has the whole history of a topic that was deleted within it, but a lagging broker has the old queues.
    let deleted = cluster.deletions().map(|deletions| deletions.completed()).unwrap_or_default();
    let is_recreated =
        |name: &String| deleted.iter().any(|(topic, at)| topic == name && *at > core.store.log_min_offset());
    let listing = core.topics.list();
    let compacted = listing.entries.iter().map(|topic| &topic.config).filter(|config| is_compacted(config));
    let topics: Vec<_> = compacted.map(|config| config.topic_name.clone()).filter(|name| !is_recreated(name)).collect();
    let keys = unknown_keys(cluster, &topics);
    if keys.is_empty() {
        return;
    }
    let members = timeout(TIMEOUT, membership::members_of(cluster, client)).await;
    let members = members.ok().and_then(Result::ok).unwrap_or_default();
    let mut others: BTreeSet<_> = members.broker_addrs.into_values().chain(cluster.registrar.master_addr()).collect();
    others.remove(&cluster.registrar.broker_addr());
    let client = ha_tls::master_client(cluster, client);
    let ask = |address: String| {
        let (client, keys) = (client.clone(), keys.clone());
        async move { ends_at(&client, &address, &keys).await }
    };
    let (mut requests, mut responses) = (others.into_iter().map(ask).collect::<JoinSet<_>>(), Vec::new());
    while responses.is_empty()
        && let Some(response) = requests.join_next().await
    {
        responses.extend(response.ok().and_then(Result::ok));
    }
    while let Ok(Some(response)) = timeout(FURTHER_TIMEOUT, requests.join_next()).await {
        responses.extend(response.ok().and_then(Result::ok));
    }
    if responses.is_empty() {
        return tracing::warn!(
            count = keys.len(),
            "no other broker has reported the ends of the compacted queues that have no message in the commit log; \
             they continue at the offsets that this broker has"
        );
    }
    for (key, end) in responses.into_iter().flat_map(|ends| keys.iter().zip(ends)) {
        if let Err(reason) = continue_at(core, key, end) {
            tracing::warn!("{reason}");
        }
    }
}

/// The maximum offsets of these queues at another broker.
async fn ends_at(client: &Client, address: &str, keys: &[QueueKey]) -> Result<Vec<i64>, String> {
    let mut ends = Vec::with_capacity(keys.len());
    for (topic, queue_id) in keys {
        let header = GetMaxOffsetRequestHeader { topic, queue_id: *queue_id, committed: true };
        let request = Request::new(RequestCode::GET_MAX_OFFSET).header(&header).field(LOGICAL_FIELD, "false");
        let response = client.call(address, request, TIMEOUT).await.map_err(|error| error.to_string())?;
        slave::check_success(&response)?;
        ends.push(response.header::<OffsetResponseHeader>().map_err(|error| error.to_string())?.offset);
    }
    Ok(ends)
}

/// Does nothing to a queue that has local messages or has reached `end`.
fn continue_at(core: &Core, (topic, queue_id): &QueueKey, end: i64) -> Result<(), String> {
    let Some(config) = core.topics.get(topic) else { return Ok(()) };
    let queue_type = if config.is_batch() { QueueType::Batch } else { QueueType::Simple };
    core.store.continue_queue_at(topic, *queue_id, queue_type, end).map_err(|error| error.to_string())
}

fn max_offset(core: &Core, (topic, queue_id): &QueueKey) -> i64 {
    core.store.queue(topic, *queue_id).map_or(0, |queue| queue.max_offset())
}

fn has_local_messages(queue: &Queue) -> bool {
    queue.local_min_offset() < queue.max_offset()
}
