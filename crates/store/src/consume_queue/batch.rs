//! Batch queues (`queue.type=BatchCQ`). An entry describes a record of one or more messages and holds the offset of the
//! first. An entry's position cannot be computed from an offset, so it is found by binary search.
//!
//! Java: `store/queue/BatchConsumeQueue.java`.

use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicI64, Ordering};

use super::files::QueueFiles;
use super::{NewEntry, Queue, Tail};
use crate::base::entry::{BATCH_ENTRY_BYTES, BatchQueueEntry, QueueType};
use crate::base::read_mode::ReadMode;

/// Where a batch queue begins and ends.
#[derive(Debug, Default)]
pub(super) struct Positions {
    /// Position of the first entry that can still be read.
    pub(super) first: AtomicI64,
    /// Position after the last one.
    pub(super) end: AtomicI64,
}

impl From<&NewEntry<'_>> for BatchQueueEntry {
    fn from(new: &NewEntry<'_>) -> BatchQueueEntry {
        BatchQueueEntry {
            unit: new.entry,
            store_timestamp_ms: new.store_timestamp_ms,
            base_offset: new.queue_offset,
            count: new.count,
        }
    }
}

impl Queue {
    /// The entry at a position of a batch queue, if there is one.
    pub(crate) fn batch_entry(&self, files: &QueueFiles, position: i64) -> io::Result<Option<BatchQueueEntry>> {
        self.batch_entry_with(files, position, ReadMode::Disk)
    }

    /// Like `batch_entry`, but returns `WouldBlock` if `mode` forbids a necessary disk read.
    pub(crate) fn batch_entry_with(
        &self,
        files: &QueueFiles,
        position: i64,
        mode: ReadMode,
    ) -> io::Result<Option<BatchQueueEntry>> {
        debug_assert_eq!(self.queue_type, QueueType::Batch, "only batch queues have batch entries");
        let mut bytes = [0; BATCH_ENTRY_BYTES];
        if position < 0 {
            return Ok(None);
        }
        let count = self.read(files, position, &mut bytes, mode)?;
        Ok((count == 1).then(|| BatchQueueEntry::decode(&bytes)))
    }

    /// Like `batch_entry_with`, with the offset at which the next entry begins or the queue ends.
    pub(crate) fn batch_entry_and_next(
        &self,
        files: &QueueFiles,
        position: i64,
        mode: ReadMode,
    ) -> io::Result<Option<(BatchQueueEntry, i64)>> {
        let mut both = [[0; BATCH_ENTRY_BYTES]; 2];
        let count = if position < 0 { 0 } else { self.read(files, position, both.as_flattened_mut(), mode)? };
        let next = match count {
            0 => return Ok(None),
            1 => self.batch_entry_with(files, position + 1, mode)?,
            _ => Some(BatchQueueEntry::decode(&both[1])),
        };

        let next_offset = next.map_or_else(|| self.max_offset(), |next| next.base_offset);
        Ok(Some((BatchQueueEntry::decode(&both[0]), next_offset)))
    }

    /// Offset of the first message in the entry that holds the message at an offset. That offset itself if no entry does.
    pub(crate) fn entry_start(&self, files: &QueueFiles, offset: i64, mode: ReadMode) -> io::Result<i64> {
        if self.queue_type == QueueType::Simple {
            return Ok(offset);
        }

        let position = self.position_of_with(files, offset, mode)?;
        match self.batch_entry_with(files, position, mode) {
            // The queue was trimmed meanwhile.
            Err(_) if offset < self.local_min_offset() => Ok(offset),
            entry => Ok(entry?.map_or(offset, |entry| entry.base_offset.max(0).min(offset))),
        }
    }

    /// Position of the entry that holds the message at an offset, or of the next one when no entry does.
    pub(crate) fn position_of(&self, files: &QueueFiles, queue_offset: i64) -> io::Result<i64> {
        self.position_of_with(files, queue_offset, ReadMode::Disk)
    }

    /// Like `position_of`, but returns `WouldBlock` if `mode` forbids a necessary disk read.
    pub(crate) fn position_of_with(&self, files: &QueueFiles, queue_offset: i64, mode: ReadMode) -> io::Result<i64> {
        match self.queue_type {
            QueueType::Simple => Ok(queue_offset),
            QueueType::Batch => self.batch_partition_point(files, mode, |entry| entry.end_offset() > queue_offset),
        }
    }

    /// Offset of the first message of the entry at a position.
    pub(crate) fn offset_at(&self, files: &QueueFiles, position: i64) -> io::Result<i64> {
        match self.queue_type {
            QueueType::Simple => Ok(position),
            QueueType::Batch => Ok(self.batch_entry(files, position)?.map_or(-1, |entry| entry.base_offset)),
        }
    }

    /// Offset after the last message of the entry at a position.
    pub(crate) fn offset_after(&self, files: &QueueFiles, position: i64) -> io::Result<i64> {
        match self.queue_type {
            QueueType::Simple => Ok(position + 1),
            QueueType::Batch => Ok(self.batch_entry(files, position)?.map_or(0, |entry| entry.end_offset())),
        }
    }

    /// The first position whose entry satisfies the monotonic predicate `is_right`, or the end if none does.
    pub(crate) fn batch_partition_point(
        &self,
        files: &QueueFiles,
        mode: ReadMode,
        is_right: impl Fn(&BatchQueueEntry) -> bool,
    ) -> io::Result<i64> {
        let (mut low, mut high) = (self.first(), self.end());
        while low < high {
            let middle = low + (high - low) / 2;
            match self.batch_entry_with(files, middle, mode) {
                Ok(Some(entry)) if !is_right(&entry) => low = middle + 1,
                Ok(_) => high = middle,
                // The queue was trimmed meanwhile.
                Err(_) if middle < self.first() => low = self.first().min(high),
                Err(error) => return Err(error),
            }
        }
        Ok(low)
    }

    /// Extends the queue by one entry. Called by [`Queue::push`] under the tail's lock.
    pub(super) fn note_batch_pushed(&self, tail: &mut Tail, positions: &Positions, new: &NewEntry<'_>, end: i64) {
        if positions.first.load(Ordering::Acquire) + 1 == end {
            self.set_local_min_offset_in(tail, new.queue_offset);
        }
        positions.end.store(end, Ordering::Release);
        self.max_offset.store(BatchQueueEntry::from(new).end_offset(), Ordering::Release);
    }

    /// Sets the first position and updates the minimum offset.
    pub(super) fn set_batch_first(&self, positions: &Positions, files: &QueueFiles, first: i64) -> io::Result<()> {
        let min = self.batch_min_offset(files, first)?;
        // In this order, so that a reader whose search began at the new position sees that its offset is gone.
        self.set_local_min_offset(min);
        positions.first.store(first, Ordering::Release);
        Ok(())
    }

    /// Where the queue begins with the entry at a position. Of an entry that may be damaged, the previous one tells that.
    fn batch_min_offset(&self, files: &QueueFiles, first: i64) -> io::Result<i64> {
        let Some(entry) = self.batch_entry(files, first)? else { return Ok(self.max_offset()) };
        // Their files may be gone or unreadable.
        let neighbor = |position| self.batch_entry(files, position).ok().flatten();
        let next_offset = neighbor(first + 1).map_or_else(|| self.max_offset(), |next| next.base_offset);
        if entry.count > 0 && entry.end_offset() == next_offset {
            return Ok(entry.base_offset);
        }

        let previous = neighbor(first - 1).filter(BatchQueueEntry::is_written);
        Ok(previous.map_or(entry.base_offset, |previous| previous.end_offset()))
    }

    /// Sets the range of positions and updates the offsets. A queue without entries ends at `empty_offset`.
    pub(super) fn set_batch_range(
        &self,
        positions: &Positions,
        files: &QueueFiles,
        Range { start: first, end }: Range<i64>,
        empty_offset: i64,
    ) -> io::Result<()> {
        positions.first.store(first, Ordering::Release);
        positions.end.store(end, Ordering::Release);
        let last = if end > first { self.batch_entry(files, end - 1)? } else { None };
        let max = last.map_or(empty_offset, |entry| entry.end_offset());
        self.max_offset.store(max, Ordering::Release);
        self.next_offset.store(max, Ordering::Release);
        self.set_batch_first(positions, files, first)
    }
}
