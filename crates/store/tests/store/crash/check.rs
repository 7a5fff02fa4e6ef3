//! Opens a crash image and checks it against the durability guarantees.

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use raptormq_store::clock::ManualClock;
use raptormq_store::disk::Disk;
use raptormq_store::disk::memory::{Fate, MemoryDisk};
use raptormq_store::{PutStatus, Store};

use super::run::{Promise, SEGMENT_BYTES, Sent, Setup};
use super::workload::{QUEUES, Workload};
use crate::common::{ALL, START_MS, lite_names, message, put};

/// Number of images whose recovery trusted the queue snapshot.
pub(crate) static BELIEVED: AtomicU64 = AtomicU64::new(0);

/// Represents the broker's metadata, which is saved in the same way.
pub(crate) const METADATA: &str = "/store/config/topics.json";

/// The content of the n-th saved metadata, about `len` bytes long.
pub(crate) fn metadata(number: u32, len: u16) -> Vec<u8> {
    let mut content = format!("{number} {len} ").into_bytes();
    content.resize(content.len() + usize::from(len), b'm');
    content
}

/// Keys that are searched for in each image: those of the last messages, which an index loses first, and the first one.
const KEYS_CHECKED: usize = 3;

/// The time at which images are opened, after all workloads have ended.
const LATER_MS: i64 = START_MS + 100_000_000;

/// The expectations for an image.
pub(crate) struct Check<'a> {
    pub(crate) promise: &'a Promise,
    pub(crate) sent: &'a [Sent],
    pub(crate) setup: &'a Setup,
    pub(crate) workload: &'a Workload,
}

impl Check<'_> {
    /// Checks an image. If `goes_on` is set, the store is also used and crashed again.
    pub(crate) fn image(&self, disk: &MemoryDisk, is_whole: bool, goes_on: bool) -> Result<(), String> {
        let checked = catch_unwind(AssertUnwindSafe(|| {
            self.metadata(disk)?;
            let store = self.open(disk)?;
            if store.recovered().case == "crash, queues' ends written down" {
                BELIEVED.fetch_add(1, Ordering::Relaxed);
            }
            let kept = self.kept(&store, is_whole)?;
            self.queues(&store, kept)?;
            if self.setup.has_lite_topics {
                self.lite_topics(&store, kept)?;
            }
            let there = kept.partition_point(|sent| sent.log_offset < store.log_min_offset());
            keys(&store, &kept[there..])?;
            if goes_on { self.go_on(disk, store, kept) } else { Ok(()) }
        }));
        let panicked = |panic: Box<dyn std::any::Any + Send>| match panic.downcast_ref::<String>() {
            Some(text) => format!("panicked: {text}"),
            None => format!("panicked: {:?}", panic.downcast_ref::<&str>()),
        };
        checked.unwrap_or_else(|panic| Err(panicked(panic)))
    }

    fn open(&self, disk: &MemoryDisk) -> Result<Store, String> {
        let clock = Arc::new(ManualClock::new(LATER_MS));
        self.setup.open(disk, &clock, self.workload.sync_flush).map_err(|error| format!("does not start: {error}"))
    }

    /// The settings are those saved last, or those that were being saved.
    fn metadata(&self, disk: &MemoryDisk) -> Result<(), String> {
        let content = disk.read(Path::new(METADATA), 1 << 20).unwrap_or_default();
        let text = String::from_utf8_lossy(&content);
        let mut words = text.split(' ');
        let number: u32 = words.next().and_then(|word| word.parse().ok()).unwrap_or(0);
        let len: u16 = words.next().and_then(|word| word.parse().ok()).unwrap_or(0);
        let is_torn = number > 0 && content != metadata(number, len) || number == 0 && !content.is_empty();
        if is_torn || !(self.promise.saved..=self.promise.saving).contains(&number) {
            let start: String = text.chars().take(40).collect();
            return Err(format!("the settings are {} bytes that begin with {start:?}", content.len()));
        }
        Ok(())
    }

    /// The surviving messages: a prefix of those sent, which must include all guaranteed ones.
    fn kept(&self, store: &Store, is_whole: bool) -> Result<&[Sent], String> {
        let end = store.log_max_offset();
        let count = self.sent.iter().take_while(|sent| sent.log_end <= end).count();
        let (kept, lost) = self.sent.split_at(count);
        if let Some(lost) = lost.first() {
            let needed = if is_whole { self.promise.appended } else { self.promise.flushed };
            if lost.log_end <= self.promise.seen {
                return Err(format!(
                    "the log ends at {end}: a message that was read and ends at {} is lost",
                    lost.log_end
                ));
            }
            if lost.log_end <= needed {
                return Err(format!("the log ends at {end}: a message that ends at {} is lost", lost.log_end));
            }
            if lost.log_offset < end {
                return Err(format!("the log ends at {end}, within a message"));
            }
        }
        if kept.last().map_or(0, |last| last.log_end) < end && lost.is_empty() && !self.ends_with_a_file(end) {
            return Err(format!("the log ends at {end}, after all that was sent"));
        }
        Ok(kept)
    }

    /// A full file ends with a blank record, and the next file may still be empty.
    fn ends_with_a_file(&self, end: i64) -> bool {
        end % SEGMENT_BYTES as i64 == 0
    }

    /// Each queue has exactly these messages, byte for byte, without a gap, except for those that were deleted.
    fn queues(&self, store: &Store, kept: &[Sent]) -> Result<(), String> {
        let log_min = store.log_min_offset();
        if log_min > self.promise.expired {
            return Err(format!("the log begins at {log_min}"));
        }
        for (number, (topic, queue_id)) in QUEUES.iter().enumerate() {
            let of_queue: Vec<&Sent> = kept.iter().filter(|sent| sent.queue == number).collect();
            let deletions = self.promise.deletions[number];
            // After a clean shutdown with a snapshot, deleted queues do not reappear.
            let case = store.recovered().case;
            let was_stopped = self.promise.is_orderly && case == "clean stop, queues' ends written down";
            let Some(queue) = store.queue(topic, *queue_id) else {
                if of_queue.iter().all(|sent| sent.generation < deletions || sent.log_offset < log_min) {
                    continue;
                }
                return Err(format!("{topic} {queue_id} is missing"));
            };
            let range = (queue.min_offset(), queue.max_offset());
            let found = store.get(&queue, range.0, &ALL, &mut |_| true);
            let found = found.slices.concat();
            // Without deletions there is one possibility. With them, any part of what was deleted may be there as well.
            let mut mismatch = None;
            let came_back_max = if was_stopped { 0 } else { deletions };
            for came_back in (deletions - came_back_max..=deletions).rev() {
                let whole = replayed(&of_queue, came_back);
                match holds(&whole, range.0..range.1, &found, deletions, log_min) {
                    Ok(()) => {
                        mismatch = None;
                        break;
                    }
                    Err(reason) => mismatch = Some(mismatch.unwrap_or(reason)),
                }
            }
            if let Some(reason) = mismatch {
                return Err(format!("{topic} {queue_id} {reason}"));
            }
        }
        Ok(())
    }

    /// Each lite topic is its last generation, whole. A deleted one may be back, but not after a clean stop.
    fn lite_topics(&self, store: &Store, kept: &[Sent]) -> Result<(), String> {
        for (number, (topic, queue_id)) in QUEUES.iter().enumerate() {
            let (name, _) = lite_names(topic, queue_id);
            let all: Vec<&Sent> = kept.iter().filter(|sent| sent.queue == number).collect();
            let whole = &all[all.iter().rposition(|sent| sent.lite_offset == Some(0)).unwrap_or(0)..];
            let is_deleted = whole.last().is_none_or(|last| last.generation < self.promise.deletions[number]);
            let queue = match store.queue(&name, 0) {
                None if is_deleted => continue,
                None => return Err(format!("{name} is missing")),
                Some(_) if is_deleted && self.promise.is_orderly && store.recovered().was_clean => {
                    return Err(format!("{name} was deleted, and is back after a clean stop"));
                }
                Some(queue) => queue,
            };
            let expired = whole.partition_point(|sent| sent.log_offset < store.log_min_offset());
            let expected = (expired as i64, whole.len() as i64, whole.first().map(|first| first.log_offset));
            let found = (queue.min_offset(), queue.max_offset(), Some(queue.lite_generation()));
            if found != expected {
                return Err(format!("{name} has the offsets and generation {found:?}, not {expected:?}"));
            }
            let records: Vec<&[u8]> = whole[expired..].iter().map(|sent| &sent.record[..]).collect();
            if store.get(&queue, found.0, &ALL, &mut |_| true).slices.concat() != records.concat() {
                return Err(format!("{name} has other messages than were sent"));
            }
        }
        Ok(())
    }

    /// Checks that the store accepts another message, and keeps it through the next crash.
    fn go_on(&self, disk: &MemoryDisk, store: Store, kept: &[Sent]) -> Result<(), String> {
        let (topic, queue_id) = QUEUES[0];
        let offset = store.queue(topic, queue_id).map_or(0, |queue| queue.max_offset());
        let sent = kept.iter().filter(|sent| sent.queue == 0).count() as i64;
        if self.promise.deletions[0] == 0 && offset != sent {
            return Err(format!("the next message is {offset} instead of {sent}"));
        }
        let placed = put(&store, topic, queue_id, &message(b"after", &[]));
        if placed.status != PutStatus::PutOk || placed.queue_offset != offset {
            return Err(format!("the next message is {placed:?} instead of {offset}"));
        }
        store.step(LATER_MS + 100_000);
        if store.watermarks().flushed.value() != placed.log_end {
            return Err("what came after the crash is not flushed".to_owned());
        }
        drop(store);
        let store = self.open(&disk.after_crash(|_, _| Fate::Lost))?;
        let queue = store.queue(topic, queue_id).ok_or("the queue is missing after the next crash")?;
        let end = (store.log_max_offset(), queue.max_offset());
        if end != (placed.log_end, offset + 1) {
            return Err(format!("after the next crash log and queue end at {end:?}, not after {placed:?}"));
        }
        Ok(())
    }
}

/// Checks that a queue with this range and these records has all required messages, and only allowed ones.
fn holds(whole: &[&Sent], range: Range<i64>, found: &[u8], deletions: u32, log_min: i64) -> Result<(), String> {
    let expired = whole.partition_point(|sent| sent.log_offset < log_min);
    let there = &whole[expired..];
    let end = whole.last().map_or(0, |last| last.queue_offset + 1);
    let needed = there.iter().filter(|sent| sent.generation >= deletions);
    let (first, last) = (there.first(), there.last());
    let is_range = match (deletions, first) {
        (0, first) => range == (first.map_or(end, |first| first.queue_offset)..end),
        (_, None) => range.start == range.end,
        // A resurrected queue may start with entries of expired messages, which are never delivered.
        (_, Some(_)) => {
            (range.end <= end || range.start == range.end)
                && needed.clone().all(|sent| range.contains(&sent.queue_offset))
        }
    };
    if !is_range {
        let ends = (first.map(|first| first.queue_offset), last.map(|last| last.queue_offset));
        return Err(format!("has {range:?}, not {ends:?} up to {end}, of which {} are needed", needed.count()));
    }
    let expected = there.iter().filter(|sent| range.contains(&sent.queue_offset));
    let expected: Vec<&[u8]> = expected.map(|sent| &sent.record[..]).collect();
    if found != expected.concat() {
        return Err("has other messages than were sent".to_owned());
    }
    Ok(())
}

/// A queue's content after replaying all messages from a generation on. A message replaces the one at its offset and
/// all later ones.
fn replayed<'a>(of_queue: &[&'a Sent], from_generation: u32) -> Vec<&'a Sent> {
    let mut whole: Vec<&Sent> = Vec::new();
    for sent in of_queue.iter().filter(|sent| sent.generation >= from_generation) {
        whole.retain(|before| before.queue_offset < sent.queue_offset);
        whole.push(sent);
    }
    whole
}

/// Messages are found by their keys.
fn keys(store: &Store, kept: &[Sent]) -> Result<(), String> {
    for sent in kept.iter().take(1).chain(kept.iter().rev().take(KEYS_CHECKED - 1)) {
        let (topic, _) = QUEUES[sent.queue];
        let found = store.query(topic, &sent.key, 64, 0..=i64::MAX).map_err(|error| error.to_string())?;
        if !found.records.contains(&sent.record) {
            return Err(format!("key {} of {topic} does not lead to its message", sent.key));
        }
    }
    Ok(())
}
