//! Queues that continue after messages which this store never had.
//!
//! Such a queue ends with a placeholder, which looks like the entry of an expired message. A blank entry would not do:
//! batch queues have none, and RocketMQ would take its size for the position of the queue in the log.

use std::io;
use std::sync::atomic::Ordering;

use super::files::QueueFiles;
use super::{NewEntry, Queue};
use crate::base::entry::{BatchQueueEntry, QueueEntry, QueueType};

/// Before the start of any log that has lost a file.
const PLACEHOLDER: QueueEntry = QueueEntry { log_offset: 0, size: 1, tags_code: 0 };

impl BatchQueueEntry {
    /// A placeholder for one message that is not in the log.
    pub(crate) fn expired(offset: i64) -> BatchQueueEntry {
        BatchQueueEntry { unit: PLACEHOLDER, store_timestamp_ms: 0, base_offset: offset, count: 1 }
    }
}

impl Queue {
    /// Whether the queue has no local message, and ends before an offset.
    pub(crate) fn can_continue_at(&self, end: i64) -> bool {
        self.first() == self.end() && self.next_offset.load(Ordering::Acquire) < end && !self.is_lmq
    }

    /// Whether the queue ends with a placeholder.
    pub(crate) fn is_continued(&self) -> bool {
        self.cached_last_entry() == Some(PLACEHOLDER)
    }

    /// Replaces the files by one that ends at an offset. The caller excludes appends and retention.
    pub(crate) fn continue_at(&self, files: &QueueFiles, end: i64) -> io::Result<()> {
        files.remove(self)?;
        let position = match self.queue_type {
            QueueType::Simple => files.write(self, end - 1, &PLACEHOLDER.encode()).map(|()| end)?,
            QueueType::Batch => files.write(self, 0, &BatchQueueEntry::expired(end - 1).encode()).map(|()| 1)?,
        };
        self.set_empty(position, end, Some(PLACEHOLDER));
        Ok(())
    }

    /// Skips the offsets up to `end`. The caller excludes appends.
    pub(crate) fn pad_to(&self, files: &QueueFiles, end: i64, flushed: i64) -> io::Result<()> {
        let blank =
            NewEntry { entry: QueueEntry::BLANK, queue_offset: 0, count: 1, store_timestamp_ms: 0, bit_map: &[] };
        while self.queue_type == QueueType::Simple && self.max_offset() < end {
            let is_overdue = self.push(&blank);
            self.next_offset.store(self.max_offset(), Ordering::Release);
            if is_overdue {
                self.write_behind(files, flushed)?;
            }
        }
        self.next_offset.fetch_max(end, Ordering::AcqRel);
        self.write_behind(files, flushed)
    }

    /// Repeats an entry for one message each, until the queue ends at the entry's offset.
    pub(crate) fn push_until(&self, new: &NewEntry<'_>) {
        for queue_offset in self.max_offset()..new.queue_offset {
            self.push(&NewEntry { queue_offset, count: 1, ..*new });
        }
        self.next_offset.fetch_max(new.queue_offset, Ordering::AcqRel);
    }

    /// Whether an entry that does not follow the last one begins the queue again, so that no message is missing.
    ///
    /// That holds for the first entry of a continued queue, because a slave's copy of the log may begin after further
    /// messages, or before some that are archived. It also holds for the first entry of a recreated topic.
    pub(crate) fn restarts_with(&self, new: &NewEntry<'_>) -> bool {
        let last = self.cached_last_entry();
        last == Some(PLACEHOLDER)
            || new.queue_offset == 0 && last.is_none_or(|last| last.log_offset < new.entry.log_offset)
    }

    /// Replaces all entries by this one. The expired ones go too, or recovery would find them after the new ones.
    #[cold]
    pub(crate) fn restart_with(&self, files: &QueueFiles, new: &NewEntry<'_>) -> io::Result<()> {
        self.cut(files, self.first())?;
        files.remove(self)?;
        if new.queue_offset == 0 {
            self.forget_archived();
        }
        self.set_empty(if self.batch.is_some() { 0 } else { new.queue_offset }, new.queue_offset, None);
        self.replay(files, new, false).map(drop)
    }

    /// Declares that the queue begins and ends at this entry position and queue offset.
    pub(super) fn set_empty(&self, position: i64, offset: i64, last: Option<QueueEntry>) {
        // The start moves first, so that no reader finds entries between the old and the new end.
        self.set_local_min_offset(offset);
        self.set_written(position, last);
        if let Some(positions) = &self.batch {
            positions.first.store(position, Ordering::Release);
            positions.end.store(position, Ordering::Release);
        }
        self.max_offset.store(offset, Ordering::Release);
        self.next_offset.store(offset, Ordering::Release);
    }
}
