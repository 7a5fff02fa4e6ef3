//! Queues whose first messages were deleted with their log files.

use std::io;
use std::sync::atomic::Ordering;

use super::Queue;
use super::files::QueueFiles;
use crate::base::entry::QueueEntry;

impl Queue {
    /// Trims the queue to its first message at or after `log_min`, and deletes the earlier files. Returns how many were
    /// deleted.
    ///
    /// The file with the last written entry is kept, because it records the queue's end offset. No disk read is needed
    /// if all or none of the queue's messages have expired.
    pub(crate) fn follow_log(&self, files: &QueueFiles, log_min: i64) -> io::Result<usize> {
        if self.is_deleted() {
            return Ok(0);
        }

        self.correct_min_offset(files, log_min)?;
        self.ext_follow_log(files)?;
        files.sums.trim(self, self.first());

        let last_written = self.tail.lock().written - 1;
        let entries = files.entries_per_file(self.queue_type);
        let mut end = self.first().min(last_written) / entries;
        let first = self.origin.load(Ordering::Acquire) / entries;

        let mut deleted = 0;
        for number in files.numbers(self, first..end)? {
            // Recovery may still scan the records of purged messages, and would rebuild a queue that lacks their entries.
            if self.start_offset() > 0 && self.hides_entry_from(files, (number + 1) * entries - 1, log_min)? {
                end = number;
                break;
            }

            deleted += usize::from(files.delete(self, number)?);
            self.origin.store((number + 1) * entries, Ordering::Release);
        }
        self.origin.fetch_max(end * entries, Ordering::AcqRel);
        Ok(deleted)
    }

    /// Bytes of its files.
    pub(crate) fn file_bytes(&self, files: &QueueFiles) -> u64 {
        let entries = files.entries_per_file(self.queue_type);
        let first = self.origin.load(Ordering::Acquire);
        let end = self.tail.lock().written;
        let count = (end + entries - 1) / entries - first / entries;
        count.max(0) as u64 * files.file_bytes(self.queue_type) as u64
    }

    /// Moves the local minimum offset to the first entry at or after `log_min`.
    pub(crate) fn correct_min_offset(&self, files: &QueueFiles, log_min: i64) -> io::Result<()> {
        if self.first_log_offset.load(Ordering::Acquire) >= log_min {
            return Ok(());
        }

        // Entries added after this point are at or past the current end of the log.
        let (end, last) = {
            let tail = self.tail.lock();
            (self.end(), tail.last_entry(self.queue_type))
        };

        let mut first_log_offset = log_min;
        let mut first = end;
        if last.is_none_or(|last| last.log_end() > log_min) {
            let mut is_in_log = |entry: &QueueEntry| {
                let is_there = !entry.is_blank() && entry.log_offset >= log_min;
                if is_there {
                    first_log_offset = entry.log_offset;
                }
                Ok(is_there)
            };

            // After a start, this is checked for all queues, and most of them have lost nothing.
            let old_first = self.first();
            let second = end.min(old_first + 1);
            first = self.partition_point(files, old_first..second, &mut is_in_log)?;
            if first > old_first {
                first = self.partition_point(files, second..end, &mut is_in_log)?;
            }

            // A batch queue can begin with a damaged entry only after an intact one, which tells its minimum offset.
            let found = first;
            let may_go_back = self.batch.is_none()
                || first > old_first && self.entry(files, old_first)?.is_some_and(|entry| entry.is_written());
            while may_go_back
                && let Some(doubtful) = doubtful_entry((old_first..first).rev(), log_min, |at| self.entry(files, at))?
            {
                first = self.partition_point(files, old_first..doubtful, &mut is_in_log)?;
            }
            if first < found {
                first_log_offset = log_min;
            }
        }

        self.set_first(files, first)?;
        self.first_log_offset.store(first_log_offset, Ordering::Release);
        Ok(())
    }

    /// Sets the position of the first local entry.
    pub(super) fn set_first(&self, files: &QueueFiles, first: i64) -> io::Result<()> {
        match &self.batch {
            None => self.set_local_min_offset(first),
            Some(positions) => self.set_batch_first(positions, files, first)?,
        }
        Ok(())
    }
}

/// Checks the result of a binary search, by which the entries in `earlier`, the last one first, precede a log offset. Damage
/// that the search has met would be at their end. Returns an entry there that does not show it, before which to search again.
pub(crate) fn doubtful_entry(
    earlier: impl Iterator<Item = i64>,
    log_offset: i64,
    entry_at: impl Fn(i64) -> io::Result<Option<QueueEntry>>,
) -> io::Result<Option<i64>> {
    // The last entry may point to a wrong place, which only the one before it shows.
    for position in earlier.take(2) {
        if let Some(entry) = entry_at(position)?
            && !entry.is_blank()
            && (!entry.is_written() || entry.log_offset >= log_offset)
        {
            return Ok(Some(position));
        }
    }
    Ok(None)
}
