//! Side logs, in which messages outlive the commit log: the last one of each key in a compacted topic, and the
//! [`backlog`] of any other. Both kinds have the same files, which this module calls a compacted log.
//!
//! Each queue has a compacted [`log`]: immutable [`segment`] files and a [`manifest`] that lists them. A compaction
//! first [copies](copy) confirmed records from the commit log, and then [removes](clean) those that a later record with
//! the same key has replaced. Retention waits for the copy. Offsets before the end of the compacted log are
//! [read](reader) from there. [`import`] fills it from another source, and [`table`] ties it to its queue. One
//! that contradicts its queue is set [`aside`], and one that a replica has yet to copy is [`awaited`]. [`thinning`]
//! removes the consumed messages of lite topics.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::consume_queue::Queue;
use crate::startup::preflight::Preflight;
use crate::store::{Shared, Store};

mod aside;
pub(crate) mod awaited;
pub(crate) mod backlog;
mod clean;
mod copy;
mod deletion;
pub(crate) mod import;
pub(crate) mod inspection;
mod key_map;
pub(crate) mod log;
pub(crate) mod manifest;
pub(crate) mod reader;
mod repair;
pub(crate) mod segment;
pub(crate) mod size;
mod span;
pub(crate) mod table;
pub(crate) mod thinning;

use log::CompactedLog;
use manifest::Manifest;

/// A message in which this property is `true` marks its key as deleted.
pub const TOMBSTONE_PROPERTY: &str = "TOMBSTONE";

/// The directory of the compacted logs in the store's root. RocketMQ's is `compaction`.
pub(crate) const DIRECTORY: &str = "compacted";
/// The directories in which RocketMQ has one for each compacted topic.
const ROCKETMQ_DIRECTORIES: [&str; 2] = ["compaction/compactionLog", "compaction/compactionCq"];

/// Upper limit of [`CompactionOptions::segment_bytes`].
const SEGMENT_BYTES_MAX: usize = 64 << 20;
/// While a backlog is copied, the log is cleaned whenever it has doubled, so that replaced records do not fill the disk.
const BACKLOG_DIRTY_PERCENT: u8 = 50;

/// The settings of one compaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CompactionOptions {
    /// Memory for the keys, at 20 bytes each. More keys take more passes.
    pub map_bytes: usize,
    /// Size of a segment file, at most 64 MiB. A compaction holds two in memory.
    pub segment_bytes: usize,
    /// How long a tombstone stays readable, at least, after the records that it deletes were removed.
    pub tombstone_retention_ms: i64,
    /// The tombstones from this offset on stay for longer, because a reader has yet to see them.
    pub tombstones_needed_from: i64,
    /// Younger records are left alone, unless retention waits for them.
    pub min_lag_ms: i64,
    /// The log is cleaned when this share of its bytes is new since the last cleaning.
    pub dirty_percent: u8,
    /// The log is also cleaned when its new records have waited this long.
    pub max_dirty_ms: i64,
}

impl Default for CompactionOptions {
    fn default() -> CompactionOptions {
        const DAY_MS: i64 = 24 * 60 * 60 * 1000;
        CompactionOptions {
            map_bytes: 100 << 20,
            segment_bytes: 16 << 20,
            tombstone_retention_ms: DAY_MS,
            tombstones_needed_from: i64::MAX,
            min_lag_ms: 0,
            dirty_percent: 50,
            max_dirty_ms: DAY_MS,
        }
    }
}

impl CompactionOptions {
    fn segment_bytes(&self) -> usize {
        self.segment_bytes.clamp(1, SEGMENT_BYTES_MAX)
    }
}

/// The state of a queue's compacted log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CompactionStatus {
    /// Offsets before this one are read from the compacted log.
    pub end_offset: i64,
    /// Before this offset, each key has one record at most.
    pub clean_offset: i64,
    /// Number of records.
    pub records: u64,
    /// Size of the segment files.
    pub bytes: u64,
    /// Size of those with records from `clean_offset` on.
    pub dirty_bytes: u64,
    /// Number of segment files.
    pub segments: u64,
    /// Number of records that mark a key as deleted.
    pub tombstones: u64,
    /// Records removed since the store was opened.
    pub removed_records: u64,
    /// Bytes of segment files written since the store was opened.
    pub written_bytes: u64,
    /// When the log was last cleaned; 0 if never.
    pub last_cleaned_ms: i64,
    /// False if messages left the commit log without being copied, or were never in it, as at a new slave.
    pub is_complete: bool,
}

impl Preflight<'_> {
    /// Marks a topic as compacted before retention first runs. A topic that has a compacted log is marked already.
    pub fn set_compacted(&self, topic: &str) {
        self.shared.compaction.mark(topic, true);
    }
}

impl Store {
    /// Sets whether a topic is compacted. If it is, retention waits until [`Store::compact`] has copied its records.
    /// An existing compacted log stays readable either way, until its queue is deleted.
    pub fn set_compacted(&self, topic: &str, is_compacted: bool) {
        self.shared.compaction.mark(topic, is_compacted);
        if is_compacted {
            self.shared.await_if_open(topic);
        }
    }

    /// Whether a topic is compacted.
    pub fn is_compacted(&self, topic: &str) -> bool {
        self.shared.compaction.is_marked(topic)
    }

    /// The queues of the compacted topics, by topic and id.
    pub fn compacted_queues(&self) -> Vec<Arc<Queue>> {
        self.shared.compacted_queues()
    }

    /// The state of a queue's compacted log. Does not read the disk.
    pub fn compaction_status(&self, queue: &Queue) -> CompactionStatus {
        // The local minimum is read first, because the local files are trimmed only after the copy.
        let local_min = queue.local_min_offset();
        let start = queue.start_offset();
        let Some(log) = self.shared.compaction.get(queue) else {
            return CompactionStatus { is_complete: local_min <= start, ..CompactionStatus::default() };
        };

        let manifest = log.manifest();
        let segments = || manifest.segments.iter();
        CompactionStatus {
            end_offset: manifest.end.offset,
            clean_offset: manifest.clean_offset,
            records: segments().map(|segment| u64::from(segment.records)).sum(),
            bytes: manifest.bytes(),
            dirty_bytes: manifest.dirty_bytes(),
            segments: segments().len() as u64,
            tombstones: segments().map(|segment| u64::from(segment.tombstones)).sum(),
            removed_records: log.removed_records.load(Ordering::Relaxed),
            written_bytes: log.written_bytes.load(Ordering::Relaxed),
            last_cleaned_ms: manifest.cleaned_ms,
            is_complete: !manifest.has_gap && local_min <= manifest.end.offset.max(start),
        }
    }

    /// Copies a queue's flushed and confirmed records to its compacted log, and cleans that if it is due. Blocks on the
    /// disk and the archive. Does nothing unless the topic is compacted.
    ///
    /// If retention waits for several queues, this one is only copied as far as necessary. `is_cancelled` is called
    /// frequently; the work that was completed by then is kept, as it is after an error.
    pub fn compact(
        &self,
        queue: &Arc<Queue>,
        options: &CompactionOptions,
        is_cancelled: &dyn Fn() -> bool,
    ) -> io::Result<()> {
        if !self.is_compacted(&queue.topic) || queue.is_deleted() {
            return Ok(());
        }

        let restarts = self.shared.verify_compacted(queue)?;
        let log = self.shared.compaction.get_or_create(queue);
        if log.manifest().backlog_from.is_some() {
            // A replica has kept a backlog before it knew that the topic is compacted.
            let base = log.manifest();
            let has_gap = base.has_gap || base.first_offset() > queue.start_offset();
            let manifest = Manifest { backlog_from: None, has_gap, ..Manifest::clone(&base) };
            log.commit(&self.shared, queue, restarts, log::Change { base: Some(&base), manifest, added: Vec::new() })?;
        }

        let mut run = Run { store: self, queue, options, is_cancelled, manifest: log.manifest(), log, restarts };
        match run.run() {
            // Files vanish under a compaction that was overtaken.
            Err(_) if run.is_obsolete() => Ok(()),
            result => result,
        }
    }
}

/// A compaction of one queue.
struct Run<'a> {
    store: &'a Store,
    queue: &'a Arc<Queue>,
    options: &'a CompactionOptions,
    is_cancelled: &'a dyn Fn() -> bool,
    log: Arc<CompactedLog>,
    /// The manifest that the next change is based on.
    manifest: Arc<Manifest>,
    /// How often the queue had restarted when the compaction began.
    restarts: u32,
}

impl Run<'_> {
    fn run(&mut self) -> io::Result<()> {
        let shared = &*self.store.shared;
        if let Some(log_end) = shared.clean.compaction.awaited_from(self.queue) {
            shared.with_reserve(|| {
                while self.copy_segment(i64::MAX, log_end, i64::MAX)? {}
                Ok(())
            })?;
            if shared.note_copied(self.queue)? {
                return Ok(());
            }
        }

        if shared.clean.is_full() {
            // Further copies would take the space that other queues need for the next log file.
            return if self.is_cleaning_due() { self.clean() } else { Ok(()) };
        }

        let end = self.queue.max_offset();
        let lag_ms = self.options.min_lag_ms;
        let not_after_ms = if lag_ms > 0 { shared.clock.now_ms().saturating_sub(lag_ms) } else { i64::MAX };
        let mut has_cleaned = false;
        while self.copy_segment(end, i64::MAX, not_after_ms)? {
            if self.manifest.is_dirty(self.options.dirty_percent.max(BACKLOG_DIRTY_PERCENT)) {
                self.clean()?;
                has_cleaned = true;
            }
        }

        let has_remainder = has_cleaned && self.manifest.is_dirty(0);
        if has_remainder || self.is_cleaning_due() {
            self.clean()?;
        }
        Ok(())
    }

    /// Whether the compaction was cancelled, or its queue or log has changed under it.
    fn is_obsolete(&self) -> bool {
        (self.is_cancelled)()
            || self.store.shared.is_closed.load(Ordering::Acquire)
            || !self.log.is_current(self.queue, self.restarts)
            || !Arc::ptr_eq(&self.manifest, &self.log.manifest())
    }

    fn check_not_obsolete(&self) -> io::Result<()> {
        if self.is_obsolete() { Err(io::ErrorKind::Interrupted.into()) } else { Ok(()) }
    }

    /// Makes `manifest` the log's, together with the segment that it adds.
    fn commit(&mut self, manifest: Manifest, added: Option<log::NewSegment>) -> io::Result<()> {
        let change = log::Change { base: Some(&self.manifest), manifest, added: added.into_iter().collect() };
        self.manifest = self.log.commit(&self.store.shared, self.queue, self.restarts, change)?;
        Ok(())
    }
}

impl Shared {
    pub(crate) fn compacted_queues(&self) -> Vec<Arc<Queue>> {
        self.compaction.marked_topics().iter().flat_map(|topic| self.queues.of_topic(topic)).collect()
    }

    /// The log offset before which records survive both a power failure and a change of master.
    fn lasting_end(&self) -> i64 {
        self.log.flushed.value().min(self.epochs.get().map_or(i64::MAX, |epochs| epochs.confirmed.value()))
    }
}
