//! Corrects what a rebuild of the consume queues from the commit log cannot know.

use std::collections::HashSet;
use std::io;
use std::sync::Arc;

use raptormq_protocol::lite;
use raptormq_protocol::names::is_lmq;
use raptormq_store::{Preflight, Queue, QueueType, Store};

use crate::takeover::rocksdb::queues::{LastMessage, QueueEnds};

/// The queues that had messages when RaptorMQ was stopped, by topic and queue id.
pub(super) struct ServedQueues(HashSet<(String, i32)>);

impl ServedQueues {
    /// `None` unless RaptorMQ was the last broker, and was stopped cleanly.
    pub(super) fn read(store: &Preflight<'_>) -> Option<ServedQueues> {
        let filled = store.queues_at_shutdown()?.into_iter().filter(|queue| queue.max_offset() > 0);
        Some(ServedQueues(filled.map(|queue| (queue.topic.to_string(), queue.queue_id)).collect()))
    }

    /// Deletes again the queues that RaptorMQ had deleted. LMQs stay, because a start without an import can miss them.
    pub(super) fn drop_others(&self, store: &Store) -> io::Result<()> {
        let was_served = |queue: &Queue| self.0.contains(&(queue.topic.to_string(), queue.queue_id));
        let doomed = store.doomed_queues(|queue| queue.max_offset() > 0 && !is_lmq(&queue.topic) && !was_served(queue));
        doomed.delete().map(drop)
    }
}

/// The queues whose messages have all expired. A lite topic ends with its last message.
pub(super) fn expired(ends: &QueueEnds, log_min: i64) -> impl Iterator<Item = (&str, i32, LastMessage)> {
    let all = ends.queues.iter().map(|((topic, queue_id), last)| (topic.as_str(), *queue_id, *last));
    all.filter(move |(topic, _, last)| {
        (0..log_min).contains(&last.log_offset) && last.queue_offset >= 0 && lite::split_queue_name(topic).is_none()
    })
}

/// Lets each expired queue continue at its old offset, unless it has had newer messages.
pub(super) fn restore_ends(store: &Store, ends: &QueueEnds) -> io::Result<()> {
    let is_behind = |queue: &Queue, last: &LastMessage| {
        queue.min_offset() == queue.max_offset() && queue.max_offset() <= last.queue_offset
    };
    let behind: Vec<_> = expired(ends, store.log_min_offset())
        .filter(|(topic, queue_id, last)| store.queue(topic, *queue_id).is_none_or(|queue| is_behind(&queue, last)))
        .collect();
    // Files from before RocketMQ changed to RocksDB.
    let names: HashSet<_> = behind.iter().map(|(topic, queue_id, _)| (*topic, *queue_id)).collect();
    store.doomed_queues(|queue| names.contains(&(queue.topic.as_str(), queue.queue_id))).delete()?;
    for (topic, queue_id, last) in behind {
        let queue = store.queue_or_create(topic, queue_id).map_err(io::Error::other)?;
        store.restore_queue_end(&queue, last.queue_offset, last.log_offset)?;
        if queue.max_offset() <= last.queue_offset {
            return Err(io::Error::other(format!("{queue:?} cannot have had {} messages", last.queue_offset)));
        }
    }
    Ok(())
}

/// Deletes again the queues that RocketMQ had deleted, whose messages are still in the log. RocksDB must have held all
/// queues.
pub(super) fn drop_deleted(store: &Store, ends: &QueueEnds) -> io::Result<()> {
    let was_deleted = |queue: &Arc<Queue>| -> io::Result<bool> {
        if queue.queue_type != QueueType::Simple || ends.queues.contains_key(&(queue.topic.to_string(), queue.queue_id))
        {
            return Ok(false);
        }
        let last = store.entries(queue, (queue.max_offset() - 1).max(0), 1)?;
        Ok(last.first().is_some_and(|last| last.log_end() <= ends.dispatched))
    };
    let mut deleted = HashSet::new();
    for queue in store.queues() {
        if was_deleted(&queue)? {
            deleted.insert((queue.topic.clone(), queue.queue_id));
        }
    }
    store.doomed_queues(|queue| deleted.contains(&(queue.topic.clone(), queue.queue_id))).delete()?;
    for queue in store.lite_parents().iter().flat_map(|(parent, _)| store.lite_topics(parent)) {
        if was_deleted(&queue)? {
            store.delete_lite_topic(&queue, queue.max_offset());
        }
    }
    Ok(())
}
