//! Replacing a compacted log with records from a master or from RocketMQ's files, and extending a backlog at its front.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use raptormq_protocol::message::record::RecordView;

use super::CompactionOptions;
use super::log::{Change, CompactedLog, NewSegment};
use super::manifest::{End, Manifest};
use super::segment::{Keyed, SegmentBuilder};
use crate::consume_queue::Queue;
use crate::consume_queue::policy::is_internal;
use crate::store::{Shared, Store};

/// An import in progress. Nothing changes for readers until it is [finished](CompactedImport::finish), and dropping it
/// removes its files.
pub struct CompactedImport {
    shared: Arc<Shared>,
    queue: Arc<Queue>,
    log: Arc<CompactedLog>,
    restarts: u32,
    segment_bytes: usize,
    builder: SegmentBuilder,
    written: Vec<NewSegment>,
    /// The offset after the last record.
    next_offset: i64,
    /// Set when records were lost to a write error, so that the import cannot be finished.
    has_failed: bool,
    /// See [`Store::import_backlog`].
    archived_from: Option<i64>,
    /// See [`CompactedImport::thin`].
    whole_from: i64,
    thinned_before: i64,
}

impl Store {
    /// Begins to replace the compacted log of a queue, which is created if necessary. All methods of the import block on
    /// the disk.
    pub fn import_compacted(
        &self,
        topic: &str,
        queue_id: i32,
        options: &CompactionOptions,
    ) -> io::Result<CompactedImport> {
        if is_internal(topic) {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, format!("topic {topic} cannot be compacted")));
        }

        let queue = self.queue_or_create(topic, queue_id).map_err(io::Error::other)?;
        let restarts = self.shared.verify_compacted(&queue)?;
        Ok(CompactedImport {
            shared: self.shared.clone(),
            log: self.shared.compaction.get_or_create(&queue),
            restarts,
            queue,
            segment_bytes: options.segment_bytes(),
            builder: SegmentBuilder::default(),
            written: Vec::new(),
            next_offset: 0,
            has_failed: false,
            archived_from: None,
            whole_from: 0,
            thinned_before: 0,
        })
    }

    /// Begins to add older messages to a queue's backlog; see [`CompactedImport::finish_backlog`]. An archive has those
    /// from `archived_from` on.
    pub fn import_backlog(&self, queue: &Queue, archived_from: Option<i64>) -> io::Result<CompactedImport> {
        let options = CompactionOptions { segment_bytes: self.shared.backlog_segment_bytes(), ..Default::default() };
        let mut import = self.import_compacted(&queue.topic, queue.queue_id, &options)?;

        // The source may no longer have what is before a hole.
        let kept_from = self.kept_from_with_archive(queue, archived_from)?;
        if import.log.manifest().segments.first().is_some_and(|first| first.span.first < kept_from) {
            let reason = "later messages are missing, which are copied from another broker";
            self.shared.keep_aside(&queue.topic, queue.queue_id, &import.log, reason)?;
            self.shared.delete_log(&queue.topic, queue.queue_id, &import.log)?;
            import = self.import_compacted(&queue.topic, queue.queue_id, &options)?;
        }

        import.archived_from = archived_from;
        Ok(import)
    }
}

impl CompactedImport {
    /// Makes the import of a backlog omit the records before `whole_from` that no lite topic has an entry for.
    /// `thinned_before` is the source's [`Store::thinned_before`].
    pub fn thin(&mut self, whole_from: i64, thinned_before: i64) {
        self.whole_from = whole_from;
        self.thinned_before = thinned_before.max(whole_from);
    }

    /// Adds whole records of the queue, in the order of their offsets. Those that do not follow the last one are skipped.
    /// A record's log offset must be the one that it has or had in this store's commit log, or -1.
    pub fn append(&mut self, mut records: &[u8]) -> io::Result<()> {
        while !records.is_empty() {
            let view = RecordView::parse(records).map_err(|error| self.invalid(error))?;
            let offset = view.queue_offset;
            if view.topic != self.queue.topic || view.queue_id != self.queue.queue_id {
                return Err(self.invalid(format!("record {offset} belongs to {}-{}", view.topic, view.queue_id)));
            }

            let properties = view.properties();
            let keyed = Keyed::of(&self.queue, &view, &properties);
            if keyed.offsets.is_empty() {
                return Err(self.invalid(format!("offset {offset} is too large")));
            }

            let is_first = self.next_offset == 0;
            let is_needed = is_first || keyed.offsets.end > self.whole_from || self.shared.has_lite_entry(&view);
            if is_needed && keyed.offsets.start >= self.next_offset {
                self.builder.push(&view, &keyed, &records[..view.size]);
                self.next_offset = keyed.offsets.end;
            }

            if self.builder.len() >= self.segment_bytes {
                self.write_segment()?;
            }
            records = &records[view.size..];
        }
        Ok(())
    }

    /// Atomically makes the records before `end_offset` the queue's compacted log, and marks the topic as compacted.
    ///
    /// The commit log must have all messages from `end_offset` on, and those before it must be flushed and confirmed:
    /// [`Queue::local_min_offset`] fits. A queue without local messages is continued at `end_offset`.
    pub fn finish(self, end_offset: i64) -> io::Result<()> {
        self.install(end_offset, false)
    }

    /// Like [`CompactedImport::finish`], for a source that lacks messages itself: the log is reported as incomplete.
    pub fn finish_incomplete(self, end_offset: i64) -> io::Result<()> {
        self.install(end_offset, true)
    }

    /// Atomically makes the records the messages at these offsets, which must end at [`Store::kept_from_with_archive`].
    /// A backlog that is copied from its end in such steps never has a hole, and its copy can be interrupted at any time.
    pub fn finish_backlog(mut self, store: &Store, offsets: Range<i64>) -> io::Result<()> {
        self.write_segment()?;
        self.cut_at(offsets.end)?;
        if self.has_failed {
            return Err(self.invalid("an earlier write has failed"));
        }

        let shared = &*self.shared;
        let queue = &*self.queue;
        // A group without an offset needs the queue's first message, so it moves back with this import.
        let _seek = store.begin_seek();
        // Retention must not delete a file meanwhile.
        let _maintenance = shared.maintenance.lock();
        shared.files.sync()?;
        queue.correct_min_offset(&shared.files, shared.log.min_offset())?;
        let base = self.log.manifest();
        if store.kept_from_with_archive(queue, self.archived_from)? != offsets.end {
            return Err(self.invalid("the queue has changed meanwhile"));
        }

        let added = std::mem::take(&mut self.written);
        let from = added.first().map_or(offsets.start, |first| first.info.span.first.min(offsets.start));
        let mut segments = Vec::from_iter(added.iter().map(|segment| segment.info));
        let mut end = End { offset: offsets.end, log_end: shared.log.min_offset(), last_log_offset: -1 };
        let mut thinned_before =
            if self.thinned_before > offsets.start { self.thinned_before.min(offsets.end) } else { 0 };
        let first_elsewhere = queue.local_min_offset().min(self.archived_from.unwrap_or(i64::MAX));
        if base.backlog_from == Some(offsets.end) && !base.has_gap && base.end.offset >= first_elsewhere {
            segments.extend(&base.segments);
            end = base.end;
            if base.thinned_before > offsets.end {
                thinned_before = base.thinned_before;
            }
        }

        let manifest = Manifest { end, backlog_from: Some(from), thinned_before, segments, ..Manifest::default() };
        self.log.commit(shared, queue, self.restarts, Change { base: Some(&base), manifest, added }).map(drop)
    }

    fn install(mut self, end_offset: i64, has_gap: bool) -> io::Result<()> {
        self.write_segment()?;
        self.cut_at(end_offset)?;
        if self.has_failed {
            return Err(self.invalid("an earlier write has failed"));
        }

        let shared = &*self.shared;
        let queue = &*self.queue;
        if !queue.is_deleted() {
            shared.continue_queue_at(&queue.topic, queue.queue_id, queue.queue_type, end_offset)?;
        }

        // Retention must not delete a file on the strength of the log that is being replaced.
        let _maintenance = shared.maintenance.lock();
        shared.files.sync()?;
        let log_min = shared.log.min_offset();
        queue.correct_min_offset(&shared.files, log_min)?;
        let local = queue.local_min_offset()..=queue.max_offset();
        if !local.contains(&end_offset) {
            return Err(self.invalid(format!("they end at offset {end_offset}, but the commit log has {local:?}")));
        }

        let end = match shared.entry_at(queue, end_offset - 1)? {
            Some(last) if last.log_end() > shared.lasting_end() => {
                return Err(self.invalid(format!("offset {} is not flushed and confirmed yet", end_offset - 1)));
            }
            Some(last) => End { offset: end_offset, log_end: last.log_end(), last_log_offset: last.log_offset },
            None if end_offset > *local.start() => {
                End { offset: end_offset, log_end: shared.log.appended.value(), last_log_offset: -1 }
            }
            None => End { offset: end_offset, log_end: log_min, last_log_offset: -1 },
        };
        if end_offset == 0 {
            return Ok(());
        }

        let added = std::mem::take(&mut self.written);
        assert!(
            added.iter().all(|segment| segment.info.span.end <= end_offset),
            "an import of {queue:?} has records from offset {end_offset} on, which are read from the commit log"
        );
        let segments = added.iter().map(|segment| segment.info).collect();
        let manifest =
            Manifest { end, has_gap, dirty_since_ms: shared.clock.now_ms(), segments, ..Manifest::default() };

        if has_gap && self.log.manifest().first_offset() < manifest.first_offset() {
            let reason = "it was replaced by an incomplete copy that begins later";
            shared.keep_aside(&queue.topic, queue.queue_id, &self.log, reason)?;
        }
        self.log.commit(shared, queue, self.restarts, Change { base: None, manifest, added })?;
        shared.compaction.mark(&queue.topic, true);
        Ok(())
    }

    fn write_segment(&mut self) -> io::Result<()> {
        let written = self.log.write_segment(&self.shared, std::mem::take(&mut self.builder));
        self.has_failed |= written.is_err();
        self.written.extend(written?);
        Ok(())
    }

    /// Drops the written records that end after an offset.
    fn cut_at(&mut self, end_offset: i64) -> io::Result<()> {
        self.written.retain(|segment| segment.info.span.first < end_offset);
        let Some(last) = self.written.pop_if(|segment| segment.info.span.end > end_offset) else { return Ok(()) };

        self.log.open_segment(&*self.shared.disk, &last.info)?.for_each_record(|view, record| {
            let properties = view.properties();
            let keyed = Keyed::of(&self.queue, view, &properties);
            if keyed.offsets.end <= end_offset {
                self.builder.push(view, &keyed, record);
            }
            Ok(())
        })?;
        self.write_segment()
    }

    fn invalid(&self, reason: impl std::fmt::Display) -> io::Error {
        let Queue { topic, queue_id, .. } = &*self.queue;
        io::Error::new(io::ErrorKind::InvalidData, format!("cannot import the records of {topic}-{queue_id}: {reason}"))
    }
}
