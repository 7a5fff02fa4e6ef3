//! Corrects what a rebuild of the consume queues from the commit log cannot know.

use std::collections::HashSet;
use std::io;

use raptormq_protocol::body::TopicConfigSerializeWrapper;
use raptormq_protocol::lite;
use raptormq_protocol::message::record::RecordView;
use raptormq_protocol::names::is_lmq;
use raptormq_store::{Queue, Store};

use crate::rocketmq_store::inventory::{Inventory, Topics};
use crate::rocketmq_store::rocksdb::queues::{LastMessage, QueueEnds};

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
        // Double write gives an idle queue its offset with the log offset 0, before which no message would fit.
        let log_offset = if last.log_offset == 0 { store.log_min_offset() - 1 } else { last.log_offset };
        store.restore_queue_end(&queue, last.queue_offset, log_offset)?;
        if queue.max_offset() <= last.queue_offset {
            return Err(io::Error::other(format!("{queue:?} cannot have had {} messages", last.queue_offset)));
        }
    }
    Ok(())
}

/// The table's topics, and those that it may lack only because it is older than their last message.
pub(in crate::rocketmq_store) fn possible_topics(store: &Store, table: &TopicConfigSerializeWrapper) -> Topics {
    let stored_ms = |queue: &Queue| {
        let record = store.local_record(store.last_log_offset_of(queue).ok()??).ok()?;
        RecordView::parse(&record).ok().map(|view| view.store_timestamp_ms)
    };
    let mut topics = table.topic_config_table.clone();
    for queue in store.queues().into_iter().filter(|queue| !is_lmq(&queue.topic)) {
        if !topics.contains_key(&*queue.topic) && stored_ms(&queue).is_none_or(|ms| ms >= table.data_version.timestamp)
        {
            topics.insert(queue.topic.to_string(), Default::default());
        }
    }
    topics
}

/// Deletes again the queues that had been deleted, and that the rebuild has brought back.
pub(in crate::rocketmq_store) fn drop_deleted(store: &Store, inventory: &Inventory, topics: &Topics) -> io::Result<()> {
    let was_deleted = |queue: &Queue| -> io::Result<bool> {
        let last = store.last_log_offset_of(queue)?;
        Ok(last.is_some_and(|last| inventory.was_deleted(topics, &queue.topic, queue.queue_id, last)))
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
