//! Backlogs: the unconsumed messages of a queue outlive their commit log file in its side log.
//!
//! Such a log covers a range of offsets without a hole, up to the queue's first message in the commit log or the
//! archive, or beyond. It grows at the end when [retention](crate::maintenance::retention::backlog) wants a file, and
//! shrinks at the front as consumers advance. At a replica it also [grows at the front](super::import). Equal keys remove
//! nothing. Only the parents of lite topics get holes, by [thinning](super::thinning).

use std::io;
use std::sync::Arc;

use super::copy::Copy;
use super::log::{Change, CompactedLog};
use super::manifest::{End, Manifest, SegmentInfo};
use super::repair::unless_corrupt;
use super::segment::{Keyed, SegmentBuilder};
use crate::base::filler::is_void;
use crate::base::read_mode::ReadMode;
use crate::commit_log::ReadError;
use crate::consume_queue::Queue;
use crate::maintenance::retention::backlog::SeekCount;
use crate::store::{Shared, Store};

/// Queue entries that are read at once.
const ENTRIES: usize = 256;
/// The size of a segment, at most. A copy holds one in memory, and consumers release space in these steps.
const SEGMENT_BYTES_MAX: u64 = 4 << 20;
/// A segment is also at most a commit log file divided by this, so that small disks behave like large ones.
const SEGMENT_PARTS: u64 = 4;
/// A segment of less than its full size divided by this is small: it is filled ahead of time, and merged with the next.
const SMALL_PARTS: usize = 16;
/// A small segment is filled from at most this many further commit log files.
const FILES_AHEAD_MAX: i64 = 10;

/// A side log that holds a backlog.
#[derive(Clone, Debug)]
pub struct BacklogLog {
    /// Its queue.
    pub queue: Arc<Queue>,
    /// The size of its files.
    pub bytes: u64,
    /// Its oldest segment, which is the unit of deletion.
    pub oldest: Option<BacklogSegment>,
}

/// A segment of a [`BacklogLog`].
#[derive(Clone, Copy, Debug)]
pub struct BacklogSegment {
    /// The queue offset after the messages that it stands for.
    pub end: i64,
    /// Where its first message was in the commit log.
    pub log_offset: i64,
    /// Its size.
    pub bytes: u64,
}

/// The messages to copy: those from a queue offset on, and before a log offset.
#[derive(Clone, Copy)]
struct Wanted {
    from: i64,
    log_end: i64,
}

impl Store {
    /// The side logs that hold backlogs. Does not read the disk.
    pub fn backlog_logs(&self) -> Vec<BacklogLog> {
        let mut logs = Vec::new();
        for ((topic, queue_id), log) in self.shared.compaction.logs() {
            let manifest = log.manifest();
            if manifest.backlog_from.is_none() || self.is_compacted(&topic) {
                continue;
            }
            let Some(queue) = self.queue(&topic, queue_id) else { continue };

            let oldest = manifest.segments.first().map(|segment| BacklogSegment {
                end: manifest.end_of(0),
                log_offset: segment.span.log_offsets.0,
                bytes: segment.bytes,
            });
            logs.push(BacklogLog { queue, bytes: manifest.bytes(), oldest });
        }
        logs
    }

    /// The log offset of the first message in a topic's side logs, if they have one. Does not read the disk.
    pub fn side_logs_from(&self, topic: &str) -> Option<i64> {
        let logs = self.shared.compaction.logs_of(topic);
        logs.iter().filter_map(|(_, log)| Some(log.manifest().segments.first()?.span.log_offsets.0)).min()
    }

    /// The offset from which this disk has every message of a queue, in its side log or in the commit log. May block on
    /// the disk.
    pub fn kept_from(&self, queue: &Queue) -> io::Result<i64> {
        self.kept_from_with_archive(queue, None)
    }

    /// Like [`Store::kept_from`], for a queue whose messages from `archived_from` on count as kept too.
    pub fn kept_from_with_archive(&self, queue: &Queue, archived_from: Option<i64>) -> io::Result<i64> {
        let first_elsewhere = self.first_in_log(queue)?.min(archived_from.unwrap_or(i64::MAX));
        let side_log = queue.compacted().filter(|side_log| !side_log.has_gap && side_log.end >= first_elsewhere);
        Ok(side_log.map_or(first_elsewhere, |side_log| side_log.first.min(first_elsewhere)))
    }

    /// With an archive, the offset before which only a queue's side log has its backlog; `None` without either. The side
    /// log is then older than the archive, and no longer grows.
    pub fn archived_after_side_log(&self, queue: &Queue) -> Option<i64> {
        if !self.has_archive() {
            return None;
        }

        let side_log = queue.compacted().filter(|side_log| side_log.is_backlog)?;
        let bounds = queue.bounds();
        Some(side_log.end.min(bounds.local_from).min(bounds.archived_from.unwrap_or(i64::MAX)))
    }

    /// Whether a queue has messages from an offset on and before `log_end` that are only in the commit log. May block on
    /// the disk.
    pub fn has_uncopied_backlog(&self, queue: &Queue, from: i64, log_end: i64) -> io::Result<bool> {
        let wanted = self.offsets_in_log(queue, from, self.log_min_offset()..log_end)?;
        let is_copied = queue.compacted().is_some_and(|log| log.first <= wanted.start && wanted.end <= log.end);
        Ok(!wanted.is_empty() && !is_copied)
    }

    /// Copies a queue's flushed and confirmed messages from an offset on and before `log_end` to its side log. Blocks on
    /// the disk, and fails at a damaged message. What was copied by then is kept.
    pub fn copy_backlog(
        &self,
        queue: &Arc<Queue>,
        from: i64,
        log_end: i64,
        is_cancelled: &dyn Fn() -> bool,
    ) -> io::Result<()> {
        let shared = &*self.shared;
        let from = from.max(self.first_in_log(queue)?);
        shared.verify_compacted(queue)?;

        // A group has moved back into a part that was passed over, so all of the log is still in the commit log.
        if let Some(log) = shared.compaction.get(queue)
            && log.manifest().backlog_from > Some(from)
        {
            shared.delete_log(&queue.topic, queue.queue_id, &log)?;
        }

        let restarts = queue.bounds().restarts;
        let log = shared.compaction.get_or_create(queue);
        let copied = shared.with_reserve(|| {
            while !is_cancelled() && self.copy_backlog_segment(queue, &log, restarts, Wanted { from, log_end })? {}
            Ok(())
        });
        if queue.is_deleted() { Ok(()) } else { copied }
    }

    /// Returns whether anything was copied.
    fn copy_backlog_segment(
        &self,
        queue: &Arc<Queue>,
        log: &CompactedLog,
        restarts: u32,
        Wanted { from, log_end }: Wanted,
    ) -> io::Result<bool> {
        let shared = &*self.shared;
        let base = log.manifest();
        let mut copy = Copy { builder: SegmentBuilder::default(), manifest: Manifest::clone(&base) };
        if base.end.offset == 0 {
            // An offset may be within a batch.
            let first = queue.offset_at(&shared.files, shared.checked_position(queue, from, ReadMode::Disk)?)?;
            copy.manifest.backlog_from = Some(first.min(from));
            copy.manifest.end = End { offset: first, log_end, last_log_offset: -1 };
        }

        let first_in_log = self.first_in_log(queue)?;
        let makes_gap = copy.manifest.end.offset < first_in_log;
        if makes_gap {
            // Another release has deleted files, or replication has skipped them.
            copy.manifest.has_gap = true;
            copy.manifest.end = End { offset: first_in_log, log_end, last_log_offset: -1 };
        }

        let start = copy.manifest.end.offset;
        self.fill_segment(queue, &mut copy, log_end, shared.backlog_segment_bytes())?;
        if copy.manifest.end.offset == start {
            // The copy ends at an entry that points beyond `log_end`, which a damaged one may do too.
            self.verify_log_offset(queue, start)?;
            return Ok(false);
        }

        // Each change of a side log costs several syncs, which thousands of queues could not pay for every file.
        let small_bytes = shared.small_segment_bytes();
        if !shared.clean.is_full() {
            let ahead_end = log_end + FILES_AHEAD_MAX * self.log_file_bytes() as i64;
            match self.fill_segment(queue, &mut copy, ahead_end.min(self.log_last_file_start()), small_bytes) {
                // Damage in a later file does not keep this one.
                Err(error) if crate::is_archive_error(&error) => {}
                filled => filled?,
            }
        }

        let Copy { mut builder, mut manifest } = copy;
        // A gap stays between two segments, so that it ends with the first of them.
        if let Some(last) = manifest.segments.last()
            && !makes_gap
            && last.bytes < small_bytes as u64
            && let Some(mut merged) = unless_corrupt(shared.reread_segment(queue, log, last))?
        {
            merged.append(builder);
            builder = merged;
            manifest.segments.pop();
        }

        let added = log.write_segment(shared, builder)?;
        manifest.segments.extend(added.as_ref().map(|segment| segment.info));
        log.commit(shared, queue, restarts, Change { base: Some(&base), manifest, added: Vec::from_iter(added) })?;
        Ok(true)
    }

    /// Adds the queue's next records before `log_end`, until the segment has `bytes_min`.
    fn fill_segment(&self, queue: &Arc<Queue>, copy: &mut Copy, log_end: i64, bytes_min: usize) -> io::Result<()> {
        let shared = &*self.shared;
        let files = &shared.files;
        let log_end = log_end.min(shared.lasting_end());

        while copy.builder.len() < bytes_min {
            let first = queue.position_of(files, copy.manifest.end.offset)?;
            let entries = self.local_entries(queue, copy.manifest.end.offset, ENTRIES)?;
            if entries.is_empty() {
                break;
            }

            for (position, entry) in (first..).zip(&entries) {
                let offset = queue.offset_at(files, position)?;
                let mut end = End { offset: queue.offset_after(files, position)?, ..copy.manifest.end };
                if offset < copy.manifest.end.offset {
                    // Recovery has made several entries for the batch that was just copied.
                    continue;
                }
                if entry.is_blank() || shared.is_entry_lost(queue, offset) {
                    copy.manifest.end = End { last_log_offset: -1, ..end };
                    continue;
                }
                if copy.builder.len() >= bytes_min || entry.log_end() > log_end {
                    return Ok(());
                }

                let record = match shared.record_to_copy(entry) {
                    Err(ReadError::Io(error)) => return Err(error),
                    read => read.unwrap_or_default(),
                };
                let Some(view) = shared.checked_view(queue, offset, entry, &record) else {
                    return Err(shared.suspect_entry(queue, offset));
                };
                if !is_void(&view) {
                    let properties = view.properties();
                    let keyed = Keyed::of(queue, &view, &properties);
                    end.offset = end.offset.max(keyed.offsets.end);
                    copy.builder.push(&view, &keyed, &record);
                }

                end.log_end = entry.log_end();
                end.last_log_offset = entry.log_offset;
                copy.manifest.end = end;
            }
        }
        Ok(())
    }

    /// Deletes the segments of a backlog that end at or before an offset, or that were stored before a time. With the last
    /// one, the side log goes too. Works on a full disk. Does nothing if a group was moved since `seeks`.
    pub fn trim_backlog(&self, queue: &Queue, from: i64, not_before_ms: i64, seeks: SeekCount) -> io::Result<()> {
        let shared = &*self.shared;
        let restarts = shared.verify_compacted(queue)?;
        let Some(log) = shared.compaction.get(queue) else { return Ok(()) };
        let base = log.manifest();
        let Some(old_from) = base.backlog_from else { return Ok(()) };

        let is_unneeded = |at: &usize| base.end_of(*at) <= from || base.segments[*at].span.stored_ms < not_before_ms;
        let count = (0..base.segments.len()).take_while(is_unneeded).count();
        let is_all = count == base.segments.len();
        if count == 0 && !(is_all && from >= base.end.offset) {
            return Ok(());
        }

        let Some(_excluding_seeks) = shared.clean.backlog.exclude_seeks_since(seeks) else { return Ok(()) };
        if is_all {
            return shared.delete_log(&queue.topic, queue.queue_id, &log);
        }

        let mut manifest = Manifest::clone(&base);
        manifest.backlog_from = Some(old_from.max(base.end_of(count - 1)));
        manifest.segments.drain(..count);
        // Replicas copy no log that has a gap, so the mark must go with the last one.
        let first = manifest.segments[0].span.first;
        if manifest.has_gap && manifest.segments.array_windows().all(|[one, next]| one.span.end == next.span.first) {
            manifest.has_gap = false;
            manifest.backlog_from = Some(first);
        }

        shared.with_reserve(|| {
            let change = Change { base: Some(&base), manifest: manifest.clone(), added: Vec::new() };
            log.commit(shared, queue, restarts, change).map(drop)
        })
    }

    /// The offset of a queue's first message that is in the commit log now. Its minimum offset follows a deletion later.
    fn first_in_log(&self, queue: &Queue) -> io::Result<i64> {
        let log_min = self.log_min_offset();
        Ok(self.offsets_in_log(queue, 0, log_min..log_min + 1)?.start)
    }
}

impl Shared {
    pub(super) fn backlog_segment_bytes(&self) -> usize {
        (self.options.segment_bytes / SEGMENT_PARTS).min(SEGMENT_BYTES_MAX) as usize
    }

    pub(super) fn small_segment_bytes(&self) -> usize {
        self.backlog_segment_bytes() / SMALL_PARTS
    }

    fn reread_segment(&self, queue: &Queue, log: &CompactedLog, info: &SegmentInfo) -> io::Result<SegmentBuilder> {
        let mut builder = SegmentBuilder::default();
        log.open_segment(&*self.disk, info)?.for_each_record(|view, record| {
            builder.push(view, &Keyed::of(queue, view, &view.properties()), record);
            Ok(())
        })?;
        Ok(builder)
    }
}
