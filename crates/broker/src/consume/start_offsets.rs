//! Decides where a group starts in a queue for which it has no offset.
//!
//! Only a group that is new to a topic may begin at the end, and it does so in all queues at once. Any other queue
//! without an offset was added later, and the group reads all of it. So it does with a static topic's queue that has
//! moved here, since it may have read the earlier messages at another broker. A compacted topic is a table,
//! which every group reads whole: a request for the end may be the default of a client that has no other choice.
//!
//! Even a group that begins at the end gets the messages that it is owed according to [`subscriptions`].

use std::io;
use std::sync::Arc;

use raptormq_store::{Boundary, Queue, QueueType};

use super::reader::ReadMode;
use super::{Consumers, start_log, subscriptions};
use crate::core::Core;
use crate::metadata::history::MoveKind;
use crate::metadata::retry_topics;
use crate::metadata::topics::QUEUES_MAX;

/// Where a consumer wants its group to start, if that is new to the topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Start {
    First,
    /// At the end, or at the messages of the last `age_ms`, during which the consumer has been running.
    Last {
        age_ms: Option<u64>,
    },
}

/// Sets and returns the first offset of a popping group in the queue. A group that is new to the topic gets an offset
/// in every readable or removed queue. Unless `mode` allows waiting, a start that would pass messages fails with
/// [`io::ErrorKind::WouldBlock`].
///
/// A purge or a deletion may overtake this function while it waits for the disk. If that restarts the queues, it stores no
/// offset of the old ones, because the group would skip that many messages of the new ones.
pub(crate) fn begin(
    consumers: &Consumers,
    group: &str,
    queue: &Arc<Queue>,
    start: Start,
    mode: ReadMode,
) -> io::Result<i64> {
    let core = &*consumers.core;
    let topic = &*queue.topic;
    let known = core.topics.get(topic);
    let is_former_reader = core.deletions.was_read_by(topic, group);
    let running_since_ms = match start {
        Start::First => None,
        Start::Last { age_ms } => age_ms.map(|age_ms| core.now_ms().saturating_sub_unsigned(age_ms).max(0)),
    };
    let from_start = start == Start::First
        || known.as_ref().is_some_and(|topic| topic.policy.is_compacted)
        || retry_topics::kind_of(topic) != 0
        || is_former_reader;
    let moved_in = core.topics.mappings.get(topic).map(|mapping| mapping.moved_in()).unwrap_or_default();
    let queue_count = known.map_or(0, |topic| topic.config.read_queue_nums.min(QUEUES_MAX));

    let is_new_to_topic = !core.offsets.has_any(group, topic);
    if is_new_to_topic {
        subscriptions::subscribe(core, group, topic);

        let mut offsets = Vec::new();
        for queue_id in 0..queue_count.max(core.claims.previous_queue_count(topic)) {
            let offset = match core.store.queue(topic, queue_id) {
                // A removed queue becomes readable again only for the messages that the group is owed.
                Some(queue) if queue_id >= queue_count && !is_former_reader => queue.max_offset(),
                Some(queue) if from_start || moved_in.contains(&queue_id) => queue.min_offset().max(0),
                Some(queue) => latest_start(core, &queue)?,
                None => 0,
            };
            offsets.push((queue_id, offset));
        }
        include_owed(consumers, (group, topic), running_since_ms, &mut offsets, mode)?;
        if queue.is_deleted() {
            return Ok(0);
        }

        let now_ms = core.now_ms();
        core.offsets.histories.change(group, topic, |history| {
            for &(queue_id, offset) in &offsets {
                history.add(MoveKind::Start, queue_id, 0..offset, now_ms);
            }
        });

        let begin_all = || core.offsets.begin_all(group, topic, &offsets);
        if from_start {
            // The group would start at the beginning again after a crash, so its start needs no log record.
            begin_all();
        } else {
            start_log::begin(consumers, group, topic, begin_all);
        }
    }

    if queue.is_deleted() {
        return Ok(0);
    }
    core.offsets.histories.change(group, topic, |history| history.observe(queue.queue_id, 0));
    Ok(core.offsets.begin(group, topic, queue.queue_id, queue.min_offset().max(0)))
}

/// Moves the start offsets, by queue id, back to the first message that the group is owed, or that was sent since its
/// consumer's start.
fn include_owed(
    consumers: &Consumers,
    (group, topic): (&str, &str),
    running_since_ms: Option<i64>,
    offsets: &mut [(i32, i64)],
    mode: ReadMode,
) -> io::Result<()> {
    let core = &*consumers.core;
    let mut passing = Vec::new();
    for (queue_id, offset) in offsets {
        if let Some(queue) = core.store.queue(topic, *queue_id)
            && *offset > queue.min_offset().max(0)
        {
            passing.push((queue, offset));
        }
    }
    if passing.is_empty() {
        return Ok(());
    }
    if mode != ReadMode::Disk {
        return Err(io::ErrorKind::WouldBlock.into());
    }

    let is_shared = subscriptions::is_tracked(core, group, topic);
    let elsewhere_ms = if is_shared { consumers.starting.ask_blocking(group, topic) } else { None };
    let owed_since_ms = subscriptions::owed_in_cluster_ms(core, group, topic, elsewhere_ms);
    let Some(since_ms) = owed_since_ms.into_iter().chain(running_since_ms).min() else { return Ok(()) };
    for (queue, offset) in passing {
        *offset = first_since(core, &queue, since_ms)?.min(*offset);
    }
    Ok(())
}

/// The offset of the first message that was stored at this time or later, or else the end. May wait for the disk.
pub(crate) fn first_since(core: &Core, queue: &Arc<Queue>, since_ms: i64) -> io::Result<i64> {
    let found = core.store.offset_by_time(queue, since_ms, Boundary::Lower)?;

    // In place of the end, the search in a batch queue finds its last batch, or -1.
    let is_batch = queue.queue_type == QueueType::Batch;
    if found < 0 || (is_batch && (0..since_ms).contains(&core.store.timestamp_at(queue, found)?)) {
        return Ok(core.store.visible_end(queue)?.max(0));
    }
    Ok(found)
}

/// The offset from which lag counts in a queue where the group has none. May wait for the disk.
pub(crate) fn for_lag(core: &Core, group: &str, queue: &Arc<Queue>) -> io::Result<i64> {
    if core.offsets.has_any(group, &queue.topic) {
        return Ok(queue.start_offset());
    }
    match subscriptions::active(core, group, &queue.topic) {
        Some(subscription) if !is_whole_and_in_memory(core, queue)? => first_since(core, queue, subscription.since_ms),
        _ => Ok(queue.start_offset()),
    }
}

/// The start offset for a group that starts at the end. It includes the last message, or the whole queue if that is
/// still in memory: clients rely on receiving what was sent just before they started.
fn latest_start(core: &Core, queue: &Arc<Queue>) -> io::Result<i64> {
    if core.settings().broker.init_pop_offset_by_check_msg_in_mem && is_whole_and_in_memory(core, queue)? {
        return Ok(queue.start_offset());
    }
    Ok((core.store.visible_end(queue)? - 1).max(queue.start_offset()))
}

/// Whether the queue's first message since its last purge or deletion exists, and is in memory.
pub(crate) fn is_whole_and_in_memory(core: &Core, queue: &Arc<Queue>) -> io::Result<bool> {
    let start = queue.start_offset();
    Ok(queue.min_offset() <= start && core.store.is_in_memory(queue, start)?)
}
