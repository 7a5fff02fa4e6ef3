//! The messages that would become unreachable if this broker's group stopped for good.
//!
//! The counts are not taken at one instant. A message that moves between them is stored again, so a broker is empty
//! if two successive results have nothing pending and the same `stored_count`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use raptormq_protocol::attributes::LiteGroup;
use raptormq_protocol::key_placement::Backlog;
use raptormq_protocol::retirement::{Findings, Remaining};
use raptormq_protocol::state::ConsumeMode;
use raptormq_store::Queue;

use super::deferred::first_unsettled;
use crate::broker::Broker;
use crate::consume::subscriptions;
use crate::deferred::waiting_retries;
use crate::group_state::lag;
use crate::lite;
use crate::metadata::names;
use crate::metadata::topics::{Topic, is_compacted};
use crate::pop::revive;

const MINUTE_MS: i64 = 60_000;

/// `None` unless this is a master that has recovered its state. Visits all topics, and may wait for the disk.
pub(crate) fn count(broker: &Broker) -> io::Result<Option<Remaining>> {
    let core = &*broker.core;
    let Some(pending) = deferred(broker).filter(|_| !core.is_slave()) else { return Ok(None) };
    let mut remaining = Remaining { started_ms: core.store.statistics().opened_at_ms, pending, ..Remaining::default() };
    let bound_parents = add_lite_groups(broker, &mut remaining.pending)?;
    let mut subscribers = subscribers(broker);
    for topic in &core.topics.list().entries {
        let name = topic.config.topic_name.as_str();
        if core.topics.system.contains(name) || names::is_system_topic(name) {
            continue;
        }
        // A static topic's offsets may be at other brokers. The tool looks for its segments instead.
        if topic.mapping.is_none() {
            let subscribers = subscribers.remove(name).unwrap_or_default();
            add_topic(broker, topic, subscribers, bound_parents.contains(name), &mut remaining)?;
        }
        remaining.stored_count += stored_count(broker, name);
    }
    for name in [names::SCHEDULE_TOPIC, names::TIMER_TOPIC, names::TRANS_HALF_TOPIC] {
        remaining.stored_count += stored_count(broker, name);
    }
    let name = names::TRANS_CHECK_MAX_TIME_TOPIC;
    remaining
        .stranded
        .add(retained_count(&core.store.queues_of(name)), format_args!("abandoned transactions in {name}"));
    remaining.stranded.add(lmq_backlog(broker), "backlog of MQTT sessions and other consumers of LMQs");
    Ok(Some(remaining))
}

/// One of the backlogs of a topic or its lite topics. A group that keeps its progress elsewhere has none that a broker could know.
/// May wait for the disk.
pub(crate) fn any_backlog(broker: &Broker, topic: &str) -> io::Result<Option<Backlog>> {
    let queues = broker.core.store.queues_of(topic);
    let retained = retained_count(&queues);
    if retained == 0 {
        return Ok(None);
    }

    let mut has_lite_group = false;
    if broker.core.topics.is_lite_parent(topic) {
        for config in &broker.core.groups.list().entries {
            let Some(settings) = LiteGroup::of(config).filter(|settings| settings.parent == topic) else { continue };
            has_lite_group = true;
            let count = lite::lag::report(&broker.lite, &config.group_name, &settings, 0)?.totals.messages();
            if count > 0 {
                return Ok(Some(Backlog { group: Some(config.group_name.clone()), count }));
            }
        }
    }

    let (groups, untracked) = readers(broker, topic, subscribers(broker).remove(topic).unwrap_or_default());
    if groups.is_empty() && untracked.is_empty() && !has_lite_group {
        return Ok(Some(Backlog { group: None, count: retained }));
    }

    for group in groups {
        let count = backlog(broker, &group, &queues)?;
        if count > 0 {
            return Ok(Some(Backlog { group: Some(group), count }));
        }
    }
    Ok(None)
}

fn deferred(broker: &Broker) -> Option<Findings> {
    let core = &*broker.core;
    let transactions = broker.deferred.transactions.current.get().filter(|term| term.is_known())?;
    let pops = broker.pops.current.get()?;
    let timer = broker.deferred.timer.statistics(core);
    let scheduled: i64 = broker.deferred.schedule.status().map(|(_, offset, end)| (end - offset).max(0)).sum();
    // Counted second, so that a retry which is dropped meanwhile does not hide another message. After an error the drain
    // only waits longer.
    let discarded_count = waiting_retries::search::discarded_count(&broker.deferred).unwrap_or(0);
    let unsettled =
        |queue: &Arc<Queue>| (queue.max_offset() - first_unsettled(broker, queue).max(queue.min_offset())).max(0);
    let revive_topic = revive::topic(&core.settings().broker);
    let unsettled_count: i64 = core.store.queues_of(&revive_topic).iter().map(unsettled).sum();

    let mut pending = Findings::default();
    pending.add(transactions.open(&core.offsets).count() as i64, "open transactions");
    pending.add(
        (scheduled - discarded_count).max(0) + timer.behind_count + timer.waiting_count,
        "delayed messages and retries",
    );
    // Each recall lowers the count, even a repeated one, so only an empty wheel proves that nothing waits.
    if let Some(slot_ms) = timer.first_slot_ms.filter(|_| timer.waiting_count == 0) {
        let minutes = slot_ms.saturating_sub(core.now_ms()).max(0) / MINUTE_MS + 1;
        pending.add(minutes, "minutes until the next delayed message, which may have been recalled");
    }
    pending.add(pops.buffered_count() as i64 + unsettled_count, "unsettled pops");
    Some(pending)
}

/// Returns the parent topics that have a group.
fn add_lite_groups(broker: &Broker, pending: &mut Findings) -> io::Result<BTreeSet<String>> {
    let mut parents = BTreeSet::new();
    for config in &broker.core.groups.list().entries {
        let Some(settings) = LiteGroup::of(config) else { continue };
        let group = &config.group_name;
        // Cached totals could lack the latest messages.
        let totals = lite::lag::report(&broker.lite, group, &settings, 0)?.totals;
        pending.add(totals.messages(), format_args!("backlog of {group} in the lite topics of {}", settings.parent));
        parents.insert(settings.parent.to_owned());
    }
    Ok(parents)
}

/// The connected groups of each topic. They may not have an offset yet.
fn subscribers(broker: &Broker) -> BTreeMap<String, Vec<String>> {
    let mut subscribers = BTreeMap::<String, Vec<String>>::new();
    for (group, members) in broker.consumers.clients.all_consumers() {
        for topic in members.topics() {
            subscribers.entry(topic).or_default().push(group.to_string());
        }
    }
    subscribers
}

/// The groups that have offsets in a topic or will commit some, and those that keep their progress elsewhere.
fn readers(broker: &Broker, topic: &str, subscribers: Vec<String>) -> (Vec<String>, Vec<String>) {
    let core = &*broker.core;
    let histories = &core.offsets.histories;
    let is_lite = |group: &str| core.groups.get(group).is_some_and(|config| LiteGroup::of(&config).is_some());
    let mut tracked = core.offsets.groups_of(topic);
    tracked.extend(subscriptions::groups_of(core, topic));
    tracked.extend(subscribers.into_iter().filter(|group| !is_lite(group)));
    let mut all = tracked.clone();
    all.extend(histories.groups_of(topic).into_iter().filter(|group| !is_lite(group)));
    // Offsets outlive their group.
    all.retain(|group| subscriptions::has_group(core, group) && !names::is_system_group(group));

    let mut groups = Vec::new();
    let mut untracked = Vec::new();
    for group in all {
        let is_tracked = tracked.contains(&group);
        if !is_tracked || histories.mode(&group, topic) == Some(ConsumeMode::Broadcast) {
            untracked.push(group.clone());
        }
        // A group in which only some members broadcast is in both lists.
        if is_tracked && !subscriptions::is_broadcasting(core, &group, topic) {
            groups.push(group);
        }
    }
    (groups, untracked)
}

fn add_topic(
    broker: &Broker,
    topic: &Topic,
    subscribers: Vec<String>,
    has_lite_group: bool,
    remaining: &mut Remaining,
) -> io::Result<()> {
    let core = &*broker.core;
    let Remaining { pending, stranded, .. } = remaining;
    let name = topic.config.topic_name.as_str();
    let queues = core.store.queues_of(name);
    let retained = retained_count(&queues);
    if name.starts_with(names::DEAD_LETTER_PREFIX) {
        stranded.add(retained, format_args!("dead letters in {name}"));
        return Ok(());
    }
    let (groups, untracked) = readers(broker, name, subscribers);
    for group in untracked {
        stranded.add(retained, format_args!("messages in {name}, which {group} reads without committing offsets"));
    }
    if is_compacted(&topic.config) {
        stranded.add(topic.queue_count().into(), format_args!("queues of the compacted topic {name}"));
    } else if groups.is_empty() && name.starts_with(names::RETRY_PREFIX) {
        pending.add(retained, format_args!("retries in {name}"));
    } else if groups.is_empty() && !has_lite_group {
        stranded.add(retained, format_args!("messages in {name}, where no consumer group has an offset"));
    }
    let (open, closed): (Vec<_>, Vec<_>) =
        queues.into_iter().partition(|queue| topic.is_readable() && queue.queue_id < topic.config.read_queue_nums);
    for group in &groups {
        pending.add(backlog(broker, group, &open)?, format_args!("backlog of {group} in {name}"));
        stranded
            .add(backlog(broker, group, &closed)?, format_args!("backlog of {group} in unreadable queues of {name}"));
    }
    Ok(())
}

/// Includes unacknowledged messages, and excludes expired ones.
fn backlog(broker: &Broker, group: &str, queues: &[Arc<Queue>]) -> io::Result<i64> {
    let mut count = 0;
    for queue in queues {
        let lag = lag::of_queue(&broker.pops, group, &queue.topic, queue.queue_id)?;
        count += (queue.max_offset() - lag.consumed.max(queue.min_offset())).max(0);
    }
    Ok(count)
}

/// Sessions never expire, so waiting for them might not end.
fn lmq_backlog(broker: &Broker) -> i64 {
    let mut count = 0;
    broker.core.offsets.for_each(|_, topic, queue_id, progress| {
        let Some(offset) = progress.consumed().filter(|_| names::is_lmq(topic)) else { return };
        let Some(queue) = broker.core.store.queue(topic, queue_id) else { return };
        count += (queue.max_offset() - offset.max(queue.min_offset())).max(0);
    });
    count
}

fn retained_count(queues: &[Arc<Queue>]) -> i64 {
    queues.iter().map(|queue| (queue.max_offset() - queue.min_offset()).max(0)).sum()
}

fn stored_count(broker: &Broker, topic: &str) -> i64 {
    broker.core.store.queues_of(topic).iter().map(|queue| queue.max_offset()).sum()
}
