//! Consume queues: for each topic and queue id, the log positions of its messages, in order.
//!
//! A queue consists of [`files`] and an in-memory tail that is written in runs ([`Queue::write_behind`]). Unwritten
//! entries are rebuilt from the log after a crash. [`table`] finds a queue by topic and id; [`entry`](crate::base::entry) defines the
//! format. [`lite`] topics share their files. An archive or a reserve time ([`policy`]) gives a queue other [`bounds`]
//! than those of its files.
//!
//! An entry is addressed by its *position*, the number of entries before it. In a simple queue that is its message's
//! queue offset. In a batch queue an entry describes a record of one or more messages, and [`batch`] finds it by any of
//! their offsets.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU64, AtomicUsize, Ordering};

use parking_lot::Mutex;
use smol_str::SmolStr;

mod batch;
pub(crate) mod bounds;
mod changes;
pub(crate) mod clean;
mod continuation;
pub(crate) mod ends;
pub(crate) mod ext;
pub(crate) mod files;
pub(crate) mod lite;
pub(crate) mod lmq;
mod lmq_ends;
pub(crate) mod load;
mod open_files;
mod plain_tail;
pub(crate) mod policy;
pub(crate) mod removed;
pub(crate) mod start;
pub(crate) mod sums;
pub(crate) mod table;
pub(crate) mod tails;
mod truncate;

use bounds::Bounds;
use files::QueueFiles;
use lite::links::Chain;

use crate::base::entry::{BATCH_ENTRY_BYTES, BatchQueueEntry, ENTRY_BYTES, QueueEntry, QueueType};
use crate::base::lack::Lack;
use crate::base::read_mode::ReadMode;

/// Unwritten entries that make the append write them out itself instead of leaving them to the background.
pub(crate) const UNWRITTEN_MAX: usize = 1024;
/// Unwritten entries at which an append requests a log flush, without which they cannot be written.
const UNFLUSHED_MAX: usize = 1 << 18;
/// Entries that are written at once. The queue cannot be appended to meanwhile.
const ENTRIES_PER_WRITE: usize = 4096;
/// Capacity in entries that a queue retains after its tail was written.
const RETAINED_ENTRIES: usize = 64;

/// The queue was deleted.
const DELETED: u8 = 1;
/// The queue's topic is [awaited](crate::compaction::awaited).
const AWAITED: u8 = 2;
/// The queue was deleted, and its files are gone. Any files in its directory belong to a later queue with its name.
const WITHOUT_FILES: u8 = 4;

/// The data for a record's queue entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NewEntry<'a> {
    pub(crate) entry: QueueEntry,
    /// Offset of the record's first message.
    pub(crate) queue_offset: i64,
    /// Number of messages; 1 except in batch queues.
    pub(crate) count: i16,
    pub(crate) store_timestamp_ms: i64,
    /// The filters that match the message; empty if they were not evaluated.
    pub(crate) bit_map: &'a [u8],
}

/// One queue of a topic. Shared by `Arc`; it stays usable, though no longer reachable, when its topic is deleted.
pub struct Queue {
    /// The topic.
    pub topic: SmolStr,
    /// Number of the queue within the topic.
    pub queue_id: i32,
    /// The queue's format.
    pub queue_type: QueueType,
    /// Number of suspended pulls waiting for the next message. The broker maintains it, and checks it after an append
    /// to decide whether to wake any.
    pub holds: AtomicUsize,
    /// Counts of the puts since the store was opened.
    pub puts: Puts,
    /// Distinguishes queues that had the same name at different times.
    pub(crate) serial: u64,
    /// Java's hash of `topic#`, the prefix of this topic's key hashes.
    pub(crate) key_hash: i32,
    /// The queue's extension, if enabled.
    pub(crate) ext: Option<Box<ext::QueueExt>>,
    /// Whether this is an LMQ; see [`lmq`].
    pub(crate) is_lmq: bool,
    /// Whether this is one of the LMQs that are [`lite`] topics.
    is_lite: bool,
    /// Whether tags codes are times of delivery.
    pub(crate) is_schedule: bool,
    /// Offset of the next message; changes only under the log's lock.
    pub(crate) next_offset: AtomicI64,
    /// Whether the queue is in the list of queues to write. Changes only under the dispatch lock.
    pub(crate) is_dirty: AtomicBool,
    /// Whether the queue is in the list of queues with new messages. Changes only under the dispatch lock. For a lite
    /// topic, whether it was listed as newly created.
    pub(crate) is_filled: AtomicBool,
    /// [`DELETED`], [`AWAITED`] and [`WITHOUT_FILES`], in one byte so that an append tests them at once.
    restrictions: AtomicU8,
    /// Whether the tail has [`Bounds`]. Never cleared.
    has_bounds: AtomicBool,
    /// Messages up to here are in the queue.
    max_offset: AtomicI64,
    /// Changes only under the tail's lock.
    min_offset: AtomicI64,
    /// The entry positions of a batch queue's first and end offsets. In a simple queue, positions equal offsets.
    batch: Option<Box<batch::Positions>>,
    /// A lower bound of the log offsets of the queue's messages; -1 if unknown.
    first_log_offset: AtomicI64,
    /// Where the queue begins: no file begins before this position. For a lite topic, which has no files of its own,
    /// its [generation](Queue::lite_generation).
    pub(crate) origin: AtomicI64,
    /// See [`Queue::start_offset`]. For a lite topic, which has none, the store timestamp of its last message.
    start_or_last_stored_ms: AtomicI64,
    tail: Mutex<Tail>,
}

/// Counts of a queue's puts since the store was opened. They are updated under the dispatch lock.
#[derive(Debug, Default)]
pub struct Puts {
    /// Number of puts; a batch counts as one.
    pub entries: AtomicU64,
    /// Messages.
    pub messages: AtomicU64,
    /// Bytes of their records.
    pub bytes: AtomicU64,
    /// Total append latency in milliseconds, measured and maintained by the broker.
    pub latency_ms: AtomicU64,
}

impl Puts {
    /// Counts a put. The caller holds the dispatch lock.
    pub(crate) fn note(&self, messages: usize, bytes: usize) {
        let add = |counter: &AtomicU64, count: u64| {
            counter.store(counter.load(Ordering::Relaxed).wrapping_add(count), Ordering::Relaxed);
        };
        add(&self.entries, 1);
        add(&self.messages, messages as u64);
        add(&self.bytes, bytes as u64);
    }
}

/// The entries that are not in the files yet. The queue ends at `written + units`.
struct Tail {
    /// Position of the first entry that is not in the files.
    written: i64,
    /// The entry before that; blank when it is not known without reading it. Encoded, to save the padding.
    last: [u8; ENTRY_BYTES],
    /// Encoded entries, bounded by what is appended between two log flushes. From [`UNFLUSHED_MAX`] on, flushes are
    /// requested early.
    entries: Vec<u8>,
    /// How many bytes of `entries` are already written to the files.
    done: u32,
    /// Where a lite topic's entries are. They all count as written.
    chain: Chain,
    bounds: Option<Box<Bounds>>,
}

/// The part of a queue that is in its files.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WrittenTail {
    /// Offset of the first message.
    pub(crate) min: i64,
    /// Offset after the last entry that was written.
    pub(crate) max: i64,
    /// That entry, if it is known without reading it.
    pub(crate) last: Option<QueueEntry>,
}

impl Tail {
    /// A queue without entries.
    const EMPTY: Tail = Tail {
        written: 0,
        last: QueueEntry::BLANK.encode(),
        entries: Vec::new(),
        done: 0,
        chain: Chain::EMPTY,
        bounds: None,
    };

    fn last(&self) -> QueueEntry {
        QueueEntry::decode(&self.last)
    }

    /// The last entry that is in the files, if it is known without reading it.
    fn last_written(&self) -> Option<QueueEntry> {
        Some(self.last()).filter(|last| !last.is_blank())
    }

    /// The last entry, if it is known without reading it.
    #[inline(always)]
    fn last_entry(&self, queue_type: QueueType) -> Option<QueueEntry> {
        let unwritten = self.unwritten();
        let last = unwritten.len().checked_sub(queue_type.entry_bytes()).and_then(|at| unwritten[at..].first_chunk());
        last.map(QueueEntry::decode).or_else(|| self.last_written())
    }

    /// The entries that are not in the files.
    fn unwritten(&self) -> &[u8] {
        &self.entries[self.done as usize..]
    }

    /// Records that `bytes` more have been written to the files.
    fn note_written(&mut self, bytes: usize, queue_type: QueueType) {
        let entry_bytes = queue_type.entry_bytes();
        self.written += (bytes / entry_bytes) as i64;
        let done = self.done as usize + bytes;
        let last = done.checked_sub(entry_bytes).and_then(|at| self.entries[at..].first_chunk());
        self.last = last.copied().unwrap_or(self.last);
        self.done = 0;
        if done == self.entries.len() {
            self.entries.clear();
            self.entries.shrink_to(RETAINED_ENTRIES * entry_bytes);
        } else if let Ok(done) = u32::try_from(done)
            && done as usize <= self.entries.len() / 2
        {
            self.done = done;
        } else {
            self.entries.drain(..done);
        }
    }
}

impl Queue {
    /// Offset of the first message that can still be read, locally or from the archive. Messages after it may have
    /// expired a moment ago, or be missing from the archive.
    pub fn min_offset(&self) -> i64 {
        self.min_offset.load(Ordering::Acquire)
    }

    /// Offset after the last message; readers may have less: see [`Store::visible_end`](crate::Store::visible_end).
    pub fn max_offset(&self) -> i64 {
        self.max_offset.load(Ordering::Acquire)
    }

    /// Whether the queue was deleted. Messages added afterwards cannot be found.
    pub fn is_deleted(&self) -> bool {
        self.restrictions.load(Ordering::Acquire) & DELETED != 0
    }

    /// Whether the queue was deleted, or does not know its next offset.
    #[inline(always)]
    pub(crate) fn rejects_appends(&self) -> bool {
        #[cold]
        #[inline(never)]
        fn rejects(queue: &Queue) -> bool {
            queue.is_deleted() || queue.lack() == Some(Lack::End)
        }
        self.restrictions.load(Ordering::Acquire) != 0 && rejects(self)
    }

    /// Records that all of the queue's messages are at or after this log offset.
    pub(crate) fn begins_at(&self, log_min: i64) {
        self.first_log_offset.fetch_max(log_min, Ordering::AcqRel);
    }

    /// Whether an offset is the queue's first, although the queue was known to begin after this log offset.
    pub(crate) fn is_first_but_before(&self, offset: i64, log_offset: i64) -> bool {
        // In this order, because retention raises the first offset before the bound.
        log_offset < self.first_log_offset.load(Ordering::Acquire) && offset == self.local_min_offset()
    }

    /// Marks the queue as deleted. Nothing is written to its files after this returns.
    pub(crate) fn mark_deleted(&self) {
        let _tail = self.tail.lock();
        self.restrictions.fetch_or(DELETED, Ordering::AcqRel);
    }

    /// Called before the files of a deleted queue are removed. From then on, readers find no entry in them.
    fn give_up_files(&self) {
        self.restrictions.fetch_or(WITHOUT_FILES, Ordering::AcqRel);
    }

    fn has_given_up_files(&self) -> bool {
        self.restrictions.load(Ordering::Acquire) & WITHOUT_FILES != 0
    }

    /// Position of the first entry in the local files.
    pub(crate) fn first(&self) -> i64 {
        self.batch.as_ref().map_or_else(|| self.local_min_offset(), |batch| batch.first.load(Ordering::Acquire))
    }

    /// Position after the last entry that can be read.
    pub(crate) fn end(&self) -> i64 {
        self.batch.as_ref().map_or_else(|| self.max_offset(), |batch| batch.end.load(Ordering::Acquire))
    }

    /// [`Queue::end`] and [`Queue::max_offset`] at one moment.
    pub(crate) fn end_and_max_offset(&self) -> (i64, i64) {
        let _tail = self.tail.lock();
        (self.end(), self.max_offset())
    }

    /// Adds the next entry, to be read from now on; returns whether it is time to write the tail out. Called under the
    /// dispatch lock, so in the order of the log.
    pub(crate) fn push(&self, new: &NewEntry<'_>) -> bool {
        let mut tail = self.tail.lock();
        if self.max_offset() == 0 && !new.entry.is_blank() {
            self.first_log_offset.store(new.entry.log_offset, Ordering::Release);
        }
        match self.queue_type {
            QueueType::Simple => {
                let mut entry = new.entry;
                if let Some(ext) = self.ext.as_ref().filter(|_| !entry.is_blank()) {
                    entry.tags_code = ext.push(entry.tags_code, new.store_timestamp_ms, new.bit_map);
                }
                tail.entries.extend_from_slice(&entry.encode());
            }
            QueueType::Batch => tail.entries.extend_from_slice(&BatchQueueEntry::from(new).encode()),
        }
        let unwritten = tail.unwritten().len() / self.queue_type.entry_bytes();
        let end = tail.written + unwritten as i64;
        match &self.batch {
            None => self.max_offset.store(end, Ordering::Release),
            Some(positions) => self.note_batch_pushed(&mut tail, positions, new, end),
        }
        unwritten >= UNWRITTEN_MAX
    }

    /// Whether an entry is all that the queue stores of a message.
    #[inline(always)]
    pub(crate) fn is_plain(&self) -> bool {
        self.queue_type == QueueType::Simple && self.ext.is_none()
    }

    /// Like [`Queue::push`], for the entries of a batch in a [plain](Queue::is_plain) queue that is not empty.
    pub(crate) fn push_all(&self, entries: impl Iterator<Item = QueueEntry>) -> bool {
        let mut tail = self.tail.lock();
        entries.for_each(|entry| tail.entries.extend_from_slice(&entry.encode()));
        self.publish_plain(&tail)
    }

    /// Moves the end of a plain queue to the end of its tail. Returns whether it is time to write the tail out.
    #[inline(always)]
    fn publish_plain(&self, tail: &Tail) -> bool {
        let unwritten = tail.unwritten().len() / ENTRY_BYTES;
        self.max_offset.store(tail.written + unwritten as i64, Ordering::Release);
        unwritten >= UNWRITTEN_MAX
    }

    /// Whether so many entries are unwritten that the appending thread must write them.
    pub(crate) fn is_overdue(&self) -> bool {
        self.tail.lock().unwritten().len() >= UNWRITTEN_MAX * self.queue_type.entry_bytes()
    }

    /// Whether so many entries are unwritten that the log should be flushed.
    pub(crate) fn wants_flush(&self) -> bool {
        self.tail.lock().unwritten().len() >= UNFLUSHED_MAX * self.queue_type.entry_bytes()
    }

    /// Whether there are entries that are not in the files.
    pub(crate) fn has_unwritten(&self) -> bool {
        !self.tail.lock().unwritten().is_empty()
    }

    /// Writes the tail's entries whose messages are before `flushed`, so that the files never reference a message that
    /// a power failure could lose. After an error the entries remain in memory.
    pub(crate) fn write_behind(&self, files: &QueueFiles, flushed: i64) -> io::Result<()> {
        while self.write_some(files, flushed)? == ENTRIES_PER_WRITE {}
        Ok(())
    }

    /// Like `write_behind`, but for a bounded number of entries. Returns how many were written.
    pub(crate) fn write_some(&self, files: &QueueFiles, flushed: i64) -> io::Result<usize> {
        let entry_bytes = self.queue_type.entry_bytes();
        let mut tail = self.tail.lock();
        // Both entry formats start with the same fields, and blank entries reference no message.
        let is_flushed = |entry: &[u8]| {
            entry
                .first_chunk()
                .map(QueueEntry::decode)
                .is_some_and(|entry| entry.is_blank() || entry.log_end() <= flushed)
        };
        let is_first_flushed = tail.unwritten().get(..entry_bytes).is_some_and(is_flushed);
        if !is_first_flushed || self.is_deleted() {
            return Ok(0);
        }
        if tail.written == 0 {
            files.remove_leftovers(self)?;
        }
        if let Some(ext) = &self.ext {
            ext.write_behind(self, files)?;
        }
        if tail.last().is_blank()
            && tail.written <= self.bounds_in(&tail).local_from
            && self.queue_type == QueueType::Simple
        {
            files.restore_blanks(self, tail.written)?;
        }
        let some = tail.unwritten().chunks_exact(entry_bytes).take(ENTRIES_PER_WRITE);
        let count = some.take_while(|entry| is_flushed(entry)).count();
        let entries = &tail.unwritten()[..count * entry_bytes];
        files.write(self, tail.written, entries)?;
        files.sums.add(self, tail.written, entries);
        tail.note_written(count * entry_bytes, self.queue_type);
        Ok(count)
    }

    /// The part of the queue that is in its files.
    pub(crate) fn written_tail(&self) -> WrittenTail {
        let tail = self.tail.lock();
        WrittenTail {
            min: self.bounds_in(&tail).local_from.min(tail.written),
            max: tail.written,
            last: tail.last_written(),
        }
    }

    /// The last entry, if it is known without reading it.
    #[inline(always)]
    pub(crate) fn cached_last_entry(&self) -> Option<QueueEntry> {
        self.tail.lock().last_entry(self.queue_type)
    }

    /// The end of a simple queue, if all its messages are known to be before `log_end` without a disk read.
    pub(crate) fn end_if_before(&self, log_end: i64) -> Option<i64> {
        let tail = self.tail.lock();
        let is_before = self.batch.is_none() && tail.last_entry(self.queue_type)?.log_end() <= log_end;
        is_before.then(|| tail.written + (tail.unwritten().len() / ENTRY_BYTES) as i64)
    }

    /// Copies entries from position `from` into `into` and returns their number, which is 0 at the end. It may copy
    /// fewer than are available; the caller then reads again.
    ///
    /// The number is also 0 if the entries were truncated meanwhile, or were removed with their deleted queue.
    pub(crate) fn read(&self, files: &QueueFiles, from: i64, into: &mut [u8], mode: ReadMode) -> io::Result<usize> {
        let entry_bytes = self.queue_type.entry_bytes();
        loop {
            let tail = self.tail.lock();
            if from >= tail.written {
                let entries = tail.unwritten();
                let start = ((from - tail.written) as usize).saturating_mul(entry_bytes).min(entries.len());
                let count = (entries.len() - start).min(into.len()) / entry_bytes;
                into[..count * entry_bytes].copy_from_slice(&entries[start..start + count * entry_bytes]);
                return Ok(count);
            }

            let count = ((tail.written - from) as usize).min(into.len() / entry_bytes);
            let generation = files.generation();
            drop(tail);
            if self.has_given_up_files() {
                return Ok(0);
            }

            let read = files.read(self, from, &mut into[..count * entry_bytes], mode);
            if files.generation() == generation {
                return read;
            }
        }
    }

    /// The entry at a position, if there is one.
    pub(crate) fn entry(&self, files: &QueueFiles, position: i64) -> io::Result<Option<QueueEntry>> {
        let mut bytes = [0; BATCH_ENTRY_BYTES];
        if position < 0 {
            return Ok(None);
        }
        let count = self.read(files, position, &mut bytes[..self.queue_type.entry_bytes()], ReadMode::Disk)?;
        // Both entry formats start with the same fields.
        Ok(bytes.first_chunk().filter(|_| count == 1).map(QueueEntry::decode))
    }

    /// Replaces a damaged entry in the files. Returns `false` if the entry is not written yet.
    pub(crate) fn replace_entry(&self, files: &QueueFiles, position: i64, entry: &QueueEntry) -> io::Result<bool> {
        let mut tail = self.tail.lock();
        if position >= tail.written || self.is_deleted() {
            return Ok(false);
        }

        // Both entry formats start with the same fields.
        files.write(self, position, &entry.encode())?;
        if position == tail.written - 1 {
            tail.last = entry.encode();
        }
        // The bound may stem from the damaged entry.
        self.first_log_offset.fetch_min(entry.log_offset, Ordering::AcqRel);
        Ok(true)
    }

    /// Writes some positions again, in one write for each file. Returns `false`, and changes no file, if `entry_at` lacks
    /// a written entry. That function runs under the tail's lock.
    pub(crate) fn rewrite_entries<const BYTES: usize>(
        &self,
        files: &QueueFiles,
        positions: std::ops::Range<i64>,
        entry_at: impl Fn(i64) -> Option<[u8; BYTES]>,
    ) -> io::Result<bool> {
        debug_assert_eq!(BYTES, self.queue_type.entry_bytes());

        let first = self.first();
        let tail = self.tail.lock();
        if self.is_deleted() || positions.start > tail.written {
            return Ok(false);
        }

        let mut bytes = Vec::new();
        for position in positions.start..positions.end.min(tail.written) {
            let Some(entry) = entry_at(position) else { return Ok(false) };
            bytes.extend_from_slice(&entry);

            // The bound may stem from a damaged entry. Both entry formats start with the same fields.
            if position == first
                && let Some(unit) = entry.first_chunk().map(QueueEntry::decode)
            {
                self.first_log_offset.fetch_min(unit.log_offset, Ordering::AcqRel);
            }
        }

        bytes.resize((positions.end - positions.start) as usize * BYTES, 0);
        files.write(self, positions.start, &bytes).map(|()| true)
    }

    /// The first position in `range` whose entry satisfies the monotonic predicate `is_right`, or the range's end if
    /// none does.
    pub(crate) fn partition_point(
        &self,
        files: &QueueFiles,
        range: std::ops::Range<i64>,
        mut is_right: impl FnMut(&QueueEntry) -> io::Result<bool>,
    ) -> io::Result<i64> {
        let (mut low, mut high) = (range.start, range.end);
        while low < high {
            let middle = low + (high - low) / 2;
            let right = match self.entry(files, middle)? {
                Some(entry) => is_right(&entry)?,
                None => true,
            };
            if right {
                high = middle;
            } else {
                low = middle + 1;
            }
        }
        Ok(low)
    }

    /// Whether a batch queue has had no message since its start, but has passed over the offsets of records that are not
    /// batches.
    pub fn has_only_passed_over(&self) -> bool {
        self.max_offset() == self.start_offset() && !self.is_unused()
    }
}

impl std::fmt::Debug for Queue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}-{} [{}, {})", self.topic, self.queue_id, self.min_offset(), self.max_offset())
    }
}
