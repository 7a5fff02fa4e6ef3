//! Keeps a deferred message from reaching a compacted topic twice.
//!
//! The progress of deliveries is stored after them, so a new master repeats the last ones. In a compacted topic, the
//! second copy would supersede the values and tombstones that followed the first. That first copy is in the commit log,
//! also if it was compacted away, and the index finds it by its unique key. A broker without an index reads the end of
//! the topic's queues instead, at most once in a term.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use raptormq_protocol::hash::java_hash;
use raptormq_protocol::message::properties::{Properties, name};
use raptormq_protocol::message::record::RecordView;
use raptormq_store::{Queue, ReadError, TOMBSTONE_PROPERTY};

use crate::core::Core;
use crate::metadata::names::TIMER_TOPIC;

/// How many records with the same unique key are compared. There are several only if producers reuse ids.
const RECORDS_MAX: usize = 1024;
/// How many records of a queue are read without an index. Only the deliveries of the last seconds are repeated.
const SCANNED_MAX: i64 = 1 << 20;
/// How many entries of a queue are read at once.
const CHUNK_ENTRIES: i64 = 1024;

/// The properties that identify a message, besides its origin and its body. Every copy has them.
const IDENTIFYING: [&str; 8] = [
    name::UNIQ_KEY,
    name::KEYS,
    name::TAGS,
    TOMBSTONE_PROPERTY,
    name::DELAY,
    name::TIMER_DELAY_SEC,
    name::TIMER_DELAY_MS,
    name::TIMER_DELIVER_MS,
];

/// The deliveries of earlier masters, and of this broker's earlier runs.
pub(crate) struct EarlierDeliveries {
    /// The log offset before which they are.
    log_end: i64,
    /// By topic, if there is no index.
    scans: Mutex<HashMap<String, Scan>>,
}

/// The deliveries to one topic from a log offset on.
struct Scan {
    log_start: i64,
    /// The hash of the unique key, and the log offset.
    deliveries: BTreeSet<(i32, i64)>,
}

impl EarlierDeliveries {
    /// Call this before the first delivery.
    pub(crate) fn new(core: &Core) -> EarlierDeliveries {
        EarlierDeliveries { log_end: core.store.log_max_offset(), scans: Mutex::default() }
    }

    /// Whether [`contains`](EarlierDeliveries::contains) must search for the message, and so may wait for the disk.
    pub(crate) fn may_contain(&self, core: &Core, waiting: &RecordView<'_>) -> bool {
        is_for_compacted_topic(core, waiting) && (waiting.log_offset < self.log_end || is_copy(waiting))
    }

    /// Whether a waiting message is for a compacted topic, and was stored in it before. If it waits again first,
    /// `topic` names the topic in which it does.
    pub(crate) fn contains(&self, core: &Core, waiting: &RecordView<'_>, topic: Option<&str>) -> io::Result<bool> {
        if !self.may_contain(core, waiting) {
            return Ok(false);
        }

        let text = waiting.properties();
        let Some(topic) = topic.or_else(|| Properties(&text).get(name::REAL_TOPIC)) else { return Ok(false) };
        let Some(key) = Properties(&text).get(name::UNIQ_KEY) else { return Ok(false) };

        let log_start = if is_copy(waiting) { 0 } else { waiting.log_offset };
        let found = if core.settings().store.message_index_enable {
            core.store.indexed_offsets(topic, key, RECORDS_MAX, 0..=i64::MAX)?
        } else {
            self.scanned_offsets(core, topic, key, log_start)?
        };

        let range = log_start..self.log_end;
        for log_offset in found.into_iter().filter(|log_offset| range.contains(log_offset)) {
            let Some(record) = read(core, log_offset)? else { continue };
            if RecordView::parse(&record).is_ok_and(|stored| stored.topic == topic && is_same(&stored, waiting)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The log offsets of the newest deliveries that may have this unique key. Reads the topic back to `log_start`.
    fn scanned_offsets(&self, core: &Core, topic: &str, key: &str, log_start: i64) -> io::Result<Vec<i64>> {
        let mut scans = self.scans.lock();
        let new = || Scan { log_start: self.log_end, deliveries: BTreeSet::new() };
        let scan = scans.entry(topic.to_owned()).or_insert_with(new);
        if log_start < scan.log_start {
            for queue in core.store.queues_of(topic) {
                let end = core.store.offsets_in_log(&queue, 0, 0..self.log_end)?.end;
                let offsets = core.store.offsets_in_log(&queue, end - SCANNED_MAX, log_start..scan.log_start)?;
                scan.read(core, &queue, offsets)?;
            }
            scan.log_start = log_start;
        }

        let hash = java_hash(key);
        let matching = scan.deliveries.range((hash, 0)..=(hash, i64::MAX));
        Ok(matching.rev().take(RECORDS_MAX).map(|(_, log_offset)| *log_offset).collect())
    }
}

impl Scan {
    /// Adds the messages at these offsets of a queue that have waited in a system topic.
    fn read(&mut self, core: &Core, queue: &Arc<Queue>, offsets: Range<i64>) -> io::Result<()> {
        for from in offsets.clone().step_by(CHUNK_ENTRIES as usize) {
            let count = CHUNK_ENTRIES.min(offsets.end - from) as usize;
            for entry in core.store.local_entries(queue, from, count)? {
                let Some(record) = read(core, entry.log_offset)? else { continue };
                let Ok(view) = RecordView::parse(&record) else { continue };
                let text = view.properties();

                // RocketMQ removes the real topic from a timer message.
                let has_waited =
                    Properties(&text).iter().any(|(name, _)| matches!(name, name::REAL_TOPIC | name::TIMER_OUT_MS));
                if has_waited && let Some(key) = Properties(&text).get(name::UNIQ_KEY) {
                    self.deliveries.insert((java_hash(key), entry.log_offset));
                }
            }
        }
        Ok(())
    }
}

/// The record at a log offset, unless it has expired.
fn read(core: &Core, log_offset: i64) -> io::Result<Option<Bytes>> {
    match core.store.local_record(log_offset) {
        Ok(record) => Ok(Some(record)),
        Err(ReadError::Io(error)) => Err(error),
        Err(_) => Ok(None),
    }
}

/// Whether the real topic of a delayed, timer or half message is compacted.
pub(super) fn is_for_compacted_topic(core: &Core, waiting: &RecordView<'_>) -> bool {
    let text = waiting.properties();
    let topic = Properties(&text).get(name::REAL_TOPIC).and_then(|topic| core.topics.get(topic));
    topic.is_some_and(|topic| topic.policy.is_compacted)
}

/// Whether the broker has rolled, checked or carried the message forward, so that its delivery may precede this record.
fn is_copy(waiting: &RecordView<'_>) -> bool {
    let marks_copy = |(name, _): (&str, &str)| match name {
        name::TIMER_ROLL_TIMES | name::TRANSACTION_CHECK_TIMES | name::TRAN_PREPARED_QUEUE_OFFSET => true,
        name::DELAY => waiting.topic == TIMER_TOPIC,
        _ => false,
    };
    waiting.prepared_transaction_offset < 0 || Properties(&waiting.properties()).iter().any(marks_copy)
}

fn is_same(one: &RecordView<'_>, other: &RecordView<'_>) -> bool {
    let origin = |view: &RecordView<'_>| (view.born_timestamp_ms, view.born_host, view.flag);
    let one_text = one.properties();
    let other_text = other.properties();
    let is_equal = |name| Properties(&one_text).get(name) == Properties(&other_text).get(name);
    origin(one) == origin(other) && one.body == other.body && IDENTIFYING.into_iter().all(is_equal)
}
