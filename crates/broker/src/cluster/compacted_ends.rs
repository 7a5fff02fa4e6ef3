//! Learns where a compacted queue ends if it has no message in this broker's commit log.
//!
//! A replica whose log does not begin at 0 cannot tell such a queue from an empty one. As master it would reuse the
//! queue's offsets, so the store rejects appends while it [awaits](raptormq_store::AwaitedTopics) the topic's ends. A
//! slave [asks its master](follow_master), and one that becomes master before that [asks its group](ask_group).
//! Once a queue continues at the right offset, it is incomplete, and its messages are [copied](super::compacted_copy).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use raptormq_protocol::body::KVTable;
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::collections::CollectTree;
use raptormq_remoting::Client;
use raptormq_store::{AwaitedTopics, Lack, Queue, QueueType};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{Cluster, group_clients, membership};
use crate::core::Core;
use crate::metadata::topics::is_compacted;
use crate::peers::known_ends::{KnownEnd, QueueKey};
use crate::tables;
use crate::tables::peer;

/// How long a promotion waits for the name servers.
const TIMEOUT: Duration = Duration::from_secs(8);
/// How long a promotion waits for each further broker once one has responded.
const FURTHER_TIMEOUT: Duration = Duration::from_secs(2);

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
    assert!(topics.is_sorted(), "the compacted topics are not sorted, so a search would miss some");
    cluster.compacted_ends.0.lock().retain(|(topic, _), _| topics.binary_search(topic).is_ok());
    let awaited = core.store.awaited_topics();
    // This broker's own table may be older than the log that it has skipped.
    if awaited.is_open || awaited.topics.keys().any(|topic| topics.binary_search(topic).is_err()) {
        let mut all = topics_at(client, master).await?;
        all.extend(topics.iter().cloned());
        await_only(core, awaited, &all)?;
    }
    let (keys, log_end) = (unknown_keys(cluster, topics), core.settled_log_end());
    let ends = ends_at(core, client, master, keys).await?;
    // The missing messages may still arrive with the log.
    let is_behind = ends.iter().any(|(key, end)| *end > max_offset(core, key));
    if is_behind && !peer::has_log_of(core, client, master).await {
        return Ok(());
    }
    adopt(cluster, ends, log_end)
}

/// Before a promotion: continues the unknown queues, so that the new master need not reject sends to them.
pub(super) async fn adopt_from_group(cluster: &Arc<Cluster>, client: &Client) {
    let adopted = async { ask_group(cluster, client, &list_own_topics(cluster)?).await };
    if let Err(reason) = adopted.await {
        tracing::warn!(reason, "cannot learn the ends of the compacted queues that have no message in the commit log");
    }
}

/// At a master: continues the unknown queues of the awaited topics.
pub(super) async fn follow_group(cluster: &Arc<Cluster>, client: &Client) -> Result<(), String> {
    if cluster.core.store.awaited_topics().is_open {
        list_own_topics(cluster)?;
    }
    let awaited = cluster.core.store.awaited_topics();
    let existing = awaited
        .topics
        .keys()
        .filter(|topic| cluster.core.topics.get(topic).is_some_and(|it| is_compacted(&it.config)))
        .cloned()
        .collect_tree();
    let without_ends = awaited.topics.iter().filter(|(_, lack)| **lack == Lack::End);
    let topics: Vec<_> = without_ends.map(|(topic, _)| topic.clone()).collect();
    // It may have been demoted, and have skipped more of the log.
    if !cluster.core.is_slave() && !awaited.is_open {
        await_only(&cluster.core, awaited, &existing)?;
    }
    ask_group(cluster, client, &topics).await
}

/// At a master, whose table is the group's: the compacted topics that may be older than the log. No others are awaited
/// from now on.
fn list_own_topics(cluster: &Cluster) -> Result<Vec<String>, String> {
    let core = &*cluster.core;
    let awaited = core.store.awaited_topics();
    // The log has the whole history of a topic that was deleted within it, but a lagging broker has the old queues.
    let is_recreated = |name: &String| core.deletions.identity(name) > core.store.log_min_offset();
    let listing = core.topics.list();
    let compacted = listing.entries.iter().map(|topic| &topic.config).filter(|config| is_compacted(config));
    let topics = compacted.map(|config| config.topic_name.clone()).filter(|name| !is_recreated(name)).collect();
    await_only(core, awaited, &topics)?;
    Ok(topics.into_iter().collect())
}

/// Limits the awaited topics to `all` that the group has.
fn await_only(core: &Core, mut awaited: AwaitedTopics, all: &BTreeSet<String>) -> Result<(), String> {
    if std::mem::take(&mut awaited.is_open) {
        awaited.topics = all.iter().map(|topic| (topic.clone(), Lack::End)).collect_tree();
    }
    awaited.topics.retain(|topic, _| all.contains(topic));
    core.store.set_awaited_topics(awaited).map_err(|error| error.to_string())
}

/// Continues the unknown queues of these topics at the highest end that another broker of the group reports.
async fn ask_group(cluster: &Arc<Cluster>, client: &Client, topics: &[String]) -> Result<(), String> {
    let (keys, log_start) = (unknown_keys(cluster, topics), cluster.core.store.log_min_offset());
    let log_end = cluster.core.settled_log_end().max(log_start);
    if keys.is_empty() {
        return adopt(cluster, Vec::new(), log_end);
    }
    let members = timeout(TIMEOUT, membership::members_of(cluster, client)).await;
    let members = members.ok().and_then(Result::ok).unwrap_or_default();
    let mut others: BTreeSet<_> =
        members.broker_addrs.into_values().chain(cluster.registrar.master_addr()).collect_tree();
    others.remove(&cluster.registrar.broker_addr());
    let client = group_clients::group_client(cluster, client, false);
    let ask = |address: String| {
        let (core, client, keys) = (Arc::clone(&cluster.core), client.clone(), keys.clone());
        async move {
            // A broker whose log ends before this one's begins has not seen all messages either.
            let info: KVTable = peer::fetch(&client, &address, RequestCode::GET_BROKER_RUNTIME_INFO).await.ok()?;
            info.table.get("commitLogMaxOffset")?.parse().ok().filter(|end: &i64| *end >= log_start)?;
            ends_at(&core, &client, &address, keys).await.ok()
        }
    };
    let (mut requests, mut responses) = (others.into_iter().map(ask).collect::<JoinSet<_>>(), Vec::new());
    while responses.is_empty()
        && let Some(response) = requests.join_next().await
    {
        responses.extend(response.ok().flatten().unwrap_or_default());
    }
    while let Ok(Some(response)) = timeout(FURTHER_TIMEOUT, requests.join_next()).await {
        responses.extend(response.ok().flatten().unwrap_or_default());
    }
    if responses.is_empty() {
        return Err("no other broker of the group has reported them".to_owned());
    }
    adopt(cluster, responses, log_end)
}

/// Continues queues at the ends that were requested when the log ended at `log_end`, and tells the store which awaited
/// topics have all their ends now.
fn adopt(cluster: &Cluster, ends: Vec<(QueueKey, i64)>, log_end: i64) -> Result<(), String> {
    let core = &*cluster.core;
    for (key, end) in ends {
        continue_at(core, &key, end)?;
        let max_offset = max_offset(core, &key);
        if max_offset >= end {
            cluster.compacted_ends.0.lock().insert(key, KnownEnd { max_offset, log_end });
        }
    }
    let mut awaited = core.store.awaited_topics();
    for (topic, lack) in &mut awaited.topics {
        if core.topics.get(topic).is_some_and(|it| is_compacted(&it.config))
            && unknown_queues(cluster, topic).is_empty()
        {
            *lack = Lack::Messages;
        }
    }
    core.store.set_awaited_topics(awaited).map_err(|error| error.to_string())
}

/// The names of another broker's compacted topics.
async fn topics_at(client: &Client, address: &str) -> Result<BTreeSet<String>, String> {
    let (all, _) = tables::topics::fetch(client, address, |_| true).await?.unwrap_or_default();
    Ok(all.into_iter().filter(|(_, config)| is_compacted(config)).map(|(name, _)| name).collect_tree())
}

/// The maximum offsets of these queues at another broker, except for those that it does not know either.
async fn ends_at(
    core: &Core,
    client: &Client,
    address: &str,
    keys: Vec<QueueKey>,
) -> Result<Vec<(QueueKey, i64)>, String> {
    let mut ends = Vec::with_capacity(keys.len());
    for key in keys {
        ends.extend(peer::queue_end(core, client, address, (&key.0, key.1)).await?.map(|end| (key, end)));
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
