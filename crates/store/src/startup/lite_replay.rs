//! Fills lite topics from what is already stored: their own files, RocketMQ's directories, and records in the log. For
//! startup, replication and the offline tools.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use raptormq_protocol::message::record::RecordView;

use crate::base::entry::{ENTRY_BYTES, QueueEntry};
use crate::base::properties::DispatchProperties;
use crate::base::read_mode::ReadMode;
use crate::commit_log::CommitLog;
use crate::consume_queue::files::QueueFiles;
use crate::consume_queue::lite::heads::{Commit, HeadsFile};
use crate::consume_queue::lite::{Change, Changes, Head, OFFSET_MAX, names};
use crate::consume_queue::table::QueueTable;
use crate::consume_queue::{NewEntry, Queue};
use crate::disk::Disk;

/// Entries of an ordinary queue that are read at once.
const RUN_ENTRIES: usize = 256;

/// The context for filling lite topics.
pub(crate) struct Replay<'a> {
    pub(crate) disk: &'a dyn Disk,
    pub(crate) log: &'a CommitLog,
    pub(crate) queues: &'a QueueTable,
    pub(crate) files: &'a QueueFiles,
    /// Whether LMQs are enabled; see [`names::feeds`].
    pub(crate) has_lmqs: bool,
}

/// The state of the shared files.
pub(crate) enum Found {
    /// The lite topics were loaded. The log must be replayed from the commit on.
    Loaded(HeadsFile, Commit),
    /// There is no commit.
    Nothing,
    /// The files cannot be used, for this reason.
    Unusable(&'static str),
}

impl Replay<'_> {
    /// Loads the lite topics from the shared files, if the files match the log. Changes nothing on disk.
    pub(crate) fn load(&self, log_end: i64) -> io::Result<Found> {
        let table = &self.queues.lite;
        let links = &self.files.links;
        let Some((mut heads, commit)) = HeadsFile::open(self.disk, links.directory())? else {
            return Ok(Found::Nothing);
        };

        let has_last_record = commit.last_record < self.log.min_offset()
            || self.log.try_probe_record(commit.last_record, |record| record.store_timestamp_ms)?
                == Some(commit.last_stored_ms);
        if !has_last_record || commit.replay_from > log_end {
            return Ok(Found::Unusable("the commit log has changed since the files were written"));
        }
        if !links.has_files(commit.links)? {
            return Ok(Found::Unusable("a links file is missing or has the wrong size"));
        }

        if !heads.load(table)? {
            for queue in table.iter() {
                table.remove(&queue);
            }
            return Ok(Found::Unusable("the heads file has an invalid record"));
        }

        links.resume(commit.links);
        Ok(Found::Loaded(heads, commit))
    }

    /// Replays the records from a log offset on. `after_each` is called after each entry that was added.
    pub(crate) fn log_from(
        &self,
        from: i64,
        changes: &mut Changes,
        mut after_each: impl FnMut() -> io::Result<()>,
    ) -> io::Result<()> {
        self.log.for_each_from(from.max(self.log.min_offset()), |record| {
            let properties = record.properties();
            let mut is_added = false;
            self.record(record, &DispatchProperties::read(&[&properties]), changes, |_, _| is_added = true);
            if is_added { after_each() } else { Ok(()) }
        })
    }

    /// Adds a record to each of its lite topics that lacks the record, and calls `added` for that lite topic.
    pub(crate) fn record(
        &self,
        record: &RecordView<'_>,
        facts: &DispatchProperties<'_>,
        changes: &mut Changes,
        mut added: impl FnMut(Arc<Queue>, &NewEntry<'_>),
    ) {
        for (name, queue_offset) in names::places(record, facts, self.has_lmqs) {
            let store_timestamp_ms = record.store_timestamp_ms;
            let tags_code = facts.tags(false, &[]).code(store_timestamp_ms);
            // A record's size is read from an i32.
            let entry = QueueEntry { log_offset: record.log_offset, size: record.size as i32, tags_code };
            let new = NewEntry { entry, queue_offset, count: 1, store_timestamp_ms, bit_map: &[] };

            if let Some(queue) = self.add(name, &new, changes) {
                added(queue, &new);
            }
        }
    }

    /// Adds an entry to a lite topic, and returns the lite topic. Returns `None` if the lite topic already has the
    /// entry, or the offset is invalid.
    pub(crate) fn add(&self, name: &str, new: &NewEntry<'_>, changes: &mut Changes) -> Option<Arc<Queue>> {
        let queue = self.queue_for(name, new, changes)?;
        queue.push_link(&self.files.links, new.queue_offset, new.entry, new.store_timestamp_ms);
        queue.next_offset.store(new.queue_offset + 1, Ordering::Release);
        changes.note_updated(&queue);
        Some(queue)
    }

    /// The lite topics that a replay from the log offset `from` on has started again, although the log still has their
    /// earlier messages. RocketMQ restarts lite topics if it runs without an export. Each record contains its queue
    /// offset, so the earlier messages cannot stay in the same lite topic.
    pub(crate) fn restarted<'c>(&self, changes: &'c Changes, from: i64) -> impl Iterator<Item = &'c Arc<Queue>> {
        let earlier = self.log.min_offset()..from;
        changes.0.iter().filter_map(move |change| match change {
            Change::Deleted(queue) if earlier.contains(&queue.lite_last_log_offset()?) => Some(queue),
            _ => None,
        })
    }

    /// The lite topic that an entry must be added to. Returns `None` if the lite topic already has the entry, or the
    /// offset is invalid.
    fn queue_for(&self, name: &str, new: &NewEntry<'_>, changes: &mut Changes) -> Option<Arc<Queue>> {
        let table = &self.queues.lite;
        let log_offset = new.entry.log_offset;
        let queue_offset = new.queue_offset;

        let queue = table.get_or_create(name);
        let last = queue.cached_last_entry();
        if last.is_some_and(|last| last.log_offset >= log_offset) {
            return None;
        }

        let end = queue.max_offset();
        let is_valid_offset =
            queue_offset == end || ((0..OFFSET_MAX).contains(&queue_offset) && queue.has_space(new, last));
        if !is_valid_offset {
            tracing::error!(?queue, log_offset, queue_offset, "skipping a record with an invalid queue offset");
            return None;
        }

        if queue_offset < end {
            changes.delete(table, &queue);
            return Some(table.get_or_create(name));
        }
        if queue_offset > end && queue.min_offset() < end {
            tracing::warn!(?queue, queue_offset, "messages of a queue are missing from the commit log");
        }
        Some(queue)
    }

    /// Makes a lite topic of a queue that has ordinary files, with the entries of the messages before `log_end`.
    pub(crate) fn convert(&self, old: &Queue, log_end: i64, changes: &mut Changes) -> io::Result<()> {
        let files = self.files;
        let is_cut = |entry: &QueueEntry| Ok(!entry.is_blank() && entry.log_offset >= log_end);
        let min = old.min_offset();
        let max = old.partition_point(files, old.min_offset()..old.max_offset(), is_cut)?;
        if max == 0 {
            return Ok(());
        }

        // Expired entries may still be in the files.
        let first_in_files = old.origin.load(Ordering::Acquire);
        let entry_at = |offset| if offset < first_in_files { Ok(None) } else { old.entry(files, offset) };
        let last = entry_at(max - 1)?.unwrap_or(QueueEntry::BLANK);
        let generation = entry_at(0)?.filter(|first| !first.is_blank()).map_or(-1, |first| first.log_offset);
        // An expired message is no newer than the first message in the log.
        let stored_ms = self.log.probe(last.log_offset.max(self.log.min_offset())).unwrap_or(0);

        let queue = self.queues.lite.get_or_insert(&old.topic);
        queue.set_head(Head { min_offset: min, max_offset: min, generation, ..queue.head() });
        self.copy_entries(old, &queue, min..max, stored_ms)?;
        queue.set_head(Head { max_offset: max, last, last_stored_ms: stored_ms, ..queue.head() });
        changes.note_updated(&queue);
        Ok(())
    }

    /// Adds the entries of `old` at `offsets` to the lite topic `queue`. Blank entries are skipped.
    fn copy_entries(&self, old: &Queue, queue: &Arc<Queue>, offsets: Range<i64>, stored_ms: i64) -> io::Result<()> {
        let files = self.files;
        let mut offset = offsets.start;
        let mut buffer = [0; RUN_ENTRIES * ENTRY_BYTES];
        while offset < offsets.end {
            let wanted = ((offsets.end - offset) as usize).min(RUN_ENTRIES);
            let count = old.read(files, offset, &mut buffer[..wanted * ENTRY_BYTES], ReadMode::Disk)?;
            for (entry, entry_offset) in QueueEntry::decode_all(&buffer[..count * ENTRY_BYTES]).zip(offset..) {
                if !entry.is_blank() && queue.push_link(&files.links, entry_offset, entry, stored_ms) {
                    crate::disk::unless_full(files.links.write_overdue())?;
                }
            }
            offset += count.max(1) as i64;
        }
        Ok(())
    }
}
