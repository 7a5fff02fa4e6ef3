//! Rejects the changes that could move a key of a FIFO topic while the key has unconsumed messages.
//!
//! Keys are hashed over the write queues of all brokers, so any other count moves them. An empty backlog is not enough: a
//! message could arrive after the check, or later from a producer with the old route. So a topic that is in use must be
//! paused until no producer has a writable route, and must stay paused until all brokers have changed.
//!
//! A parent of lite topics counts as a FIFO topic here, except that a lite topic keeps its order in any queue of its broker.

use std::collections::BTreeMap;
use std::time::Duration;

use raptormq_client::{Admin, ErrorKind, ResponseCode, Result, unstable};
use raptormq_protocol::attributes::is_lite_parent;
use raptormq_protocol::body::{PERM_WRITE, TopicConfig, TopicStatsTable};
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::key_placement::{Backlog, ROUTE_AGE_MAX, TOPIC_USE_FIELD, TopicUse, pause_advice};
use raptormq_protocol::route::{FIFO_TOPICS, MASTER_ID, TopicRouteData, parse_queue_counts};
use raptormq_remoting::Request;

use crate::now_ms;
use crate::plan::Layout;

/// What a change leaves of a topic at one broker group.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum NewQueues {
    /// This many write queues, which accept messages.
    Writable(i32),
    /// This many write queues without the write permission.
    Paused(i32),
    /// Nothing, because the group is gone for good, and its messages with it.
    Lost,
}

/// By broker name.
pub type QueueChanges = BTreeMap<String, NewQueues>;

/// The number of write queues by broker name.
type Counts = BTreeMap<String, i32>;

/// The state of a topic at one broker group.
struct Holding {
    /// It has had messages, so it may have producers. An empty queue does not show that they have stopped.
    is_used: bool,
    usage: TopicUse,
}

impl NewQueues {
    /// What a request to a broker asks for.
    pub fn of(request: &TopicConfig) -> NewQueues {
        let count = request.write_queue_nums;
        if request.perm & PERM_WRITE == 0 { NewQueues::Paused(count) } else { NewQueues::Writable(count) }
    }

    fn count(self) -> i32 {
        match self {
            NewQueues::Writable(count) | NewQueues::Paused(count) => count,
            NewQueues::Lost => 0,
        }
    }
}

/// Why these changes of a FIFO topic must not be made now, and how to make them. A failed query is a reason too.
pub async fn rejection(admin: &Admin, topic: &str, changes: &QueueChanges) -> Option<String> {
    match obstacle(admin, topic, changes).await {
        Ok(None) => None,
        Ok(Some(obstacle)) => Some(format!(
            "the change would move the keys of the FIFO or lite topic {topic}, and {obstacle}; {}",
            pause_advice(topic)
        )),
        Err(error) => Some(format!("cannot check that no key of the topic {topic} would move with a backlog: {error}")),
    }
}

/// The broker groups without a master that have keys of a FIFO topic. Empty for any other topic.
pub async fn stopped_groups(admin: &Admin, topic: &str) -> Result<Vec<String>> {
    let counts = current_counts(admin, topic, &TopicRouteData::default()).await?;
    if counts.is_empty() {
        return Ok(Vec::new());
    }

    let groups = admin.cluster_info().await?.broker_addr_table;
    let has_master = |name: &str| groups.get(name).is_some_and(|group| group.broker_addrs.contains_key(&MASTER_ID));
    Ok(counts.into_iter().filter(|(name, count)| *count > 0 && !has_master(name)).map(|(name, _)| name).collect())
}

async fn obstacle(admin: &Admin, topic: &str, changes: &QueueChanges) -> Result<Option<String>> {
    let route = match admin.topic_route(topic).await {
        Err(error) if error.kind() == ErrorKind::TopicNotExist => TopicRouteData::default(),
        route => route?,
    };
    let counts = current_counts(admin, topic, &route).await?;
    let moves_keys = changes.iter().any(|(broker, new)| counts.get(broker).copied().unwrap_or(0) != new.count());
    if !moves_keys || Layout::of(&route).is_static || stays_at_only_broker(admin, topic, &route, &counts, changes).await
    {
        return Ok(None);
    }

    let groups = admin.cluster_info().await?.broker_addr_table;
    let mut holdings = Vec::new();
    for (broker, count) in &counts {
        if changes.get(broker) == Some(&NewQueues::Lost) {
            continue;
        }
        match groups.get(broker).and_then(|group| group.broker_addrs.get(&MASTER_ID)) {
            Some(master) => holdings.extend(read(admin, master, topic).await?.map(|holding| (broker, *count, holding))),
            None if *count == 0 => {}
            None => {
                return Ok(Some(format!(
                    "{broker}, which may have a backlog, has no master. Start it, or give it up with `raptormq retire \
                     {broker} --force`, and `--allow-data-loss` if several groups are lost"
                )));
            }
        }
    }

    for (broker, _, holding) in &holdings {
        if let Some(backlog) = &holding.usage.backlog {
            return Ok(Some(format!("at {broker} {backlog}")));
        }
    }

    // A topic that is being set up needs no pause.
    if holdings.iter().all(|(_, _, holding)| !holding.is_used) {
        return Ok(None);
    }

    for (broker, count, holding) in &holdings {
        match holding.usage.paused_ms.map(Duration::from_millis) {
            _ if *count == 0 => {}
            None => return Ok(Some(format!("{broker} still accepts their messages"))),
            Some(paused) if paused < ROUTE_AGE_MAX => {
                let seconds = ROUTE_AGE_MAX.saturating_sub(paused).as_secs() + 1;
                return Ok(Some(format!("producers may use its old route for another {seconds} s")));
            }
            Some(_) => {}
        }
    }

    let opened = changes.iter().find(|(_, new)| matches!(new, NewQueues::Writable(1..)));
    Ok(opened.map(|(broker, _)| format!("{broker} would accept their messages before every broker has changed")))
}

/// Whether the topic is a parent of lite topics that only one broker has, before and after the changes.
async fn stays_at_only_broker(
    admin: &Admin,
    topic: &str,
    route: &TopicRouteData,
    counts: &Counts,
    changes: &QueueChanges,
) -> bool {
    let [only] = &route.broker_datas[..] else { return false };
    if counts.keys().chain(changes.keys()).any(|broker| *broker != only.broker_name) {
        return false;
    }

    let Some(master) = only.broker_addrs.get(&MASTER_ID) else { return false };
    admin.topic_config(master, topic).await.is_ok_and(|config| is_lite_parent(&config))
}

/// Includes the brokers that are down, if the name server remembers them.
async fn current_counts(admin: &Admin, topic: &str, route: &TopicRouteData) -> Result<Counts> {
    let remembered = match admin.kv_config(FIFO_TOPICS, topic).await {
        Err(error) if error.code() == Some(ResponseCode::QUERY_NOT_FOUND) => String::new(),
        remembered => remembered?,
    };

    let mut counts = Counts::from_iter(parse_queue_counts(&remembered).map(|(name, count)| (name.to_owned(), count)));
    counts.extend(route.queue_datas.iter().map(|queues| (queues.broker_name.clone(), queues.write_queue_nums)));
    Ok(counts)
}

/// `None` if the master lacks the topic.
async fn read(admin: &Admin, master: &str, topic: &str) -> Result<Option<Holding>> {
    let request = Request::new(RequestCode::GET_TOPIC_STATS_INFO).field("topic", topic).field(TOPIC_USE_FIELD, "true");
    let response = match unstable::call(admin, master, request).await {
        Err(error) if error.kind() == ErrorKind::TopicNotExist => return Ok(None),
        response => response?,
    };

    // Read after the backlog, so that it includes each message that the broker has counted.
    let stats = admin.topic_stats(master, topic).await?;
    let retained = stats.offset_table.values().map(|queue| (queue.max_offset - queue.min_offset).max(0)).sum();
    let usage = match response.fields.get(TOPIC_USE_FIELD).and_then(|text| serde_json::from_str(text).ok()) {
        Some(usage) => usage,
        None => TopicUse {
            backlog: backlog_by_offsets(admin, master, topic, retained).await?,
            paused_ms: pause_by_last_message(admin, master, topic, &stats).await?,
        },
    };
    let is_used = stats.offset_table.values().any(|queue| queue.max_offset > 0);
    Ok(Some(Holding { is_used, usage }))
}

/// For RocketMQ and release 1.0.0, which report no [`TopicUse`].
async fn backlog_by_offsets(admin: &Admin, master: &str, topic: &str, retained: i64) -> Result<Option<Backlog>> {
    if retained == 0 {
        return Ok(None);
    }

    let groups = admin.groups_of_topic(master, topic).await?;
    if groups.is_empty() {
        return Ok(Some(Backlog { group: None, count: retained }));
    }

    for group in groups {
        let offsets = admin.consume_stats(master, &group, Some(topic)).await?.offset_table;
        let count: i64 = offsets.values().map(|queue| (queue.broker_offset - queue.consumer_offset).max(0)).sum();
        if count > 0 {
            return Ok(Some(Backlog { group: Some(group), count }));
        }
    }
    Ok(None)
}

/// RocketMQ and release 1.0.0 accept the messages of outdated routes, so only the last message shows when they ended.
async fn pause_by_last_message(
    admin: &Admin,
    master: &str,
    topic: &str,
    stats: &TopicStatsTable,
) -> Result<Option<u64>> {
    if admin.topic_config(master, topic).await?.perm & PERM_WRITE != 0 {
        return Ok(None);
    }

    let last_ms = stats.offset_table.values().map(|queue| queue.last_update_timestamp).max().unwrap_or(0);
    Ok(Some(u64::try_from(now_ms().saturating_sub(last_ms)).unwrap_or(0)))
}
