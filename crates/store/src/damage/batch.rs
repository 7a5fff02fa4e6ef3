//! The offsets in the entries of batch queues. A search follows them, so a wrong one would pass messages unseen.
//!
//! An entry is believed if it ends where the next one begins. Otherwise its record decides, because a queue may have gaps.
//! A wrong entry cannot be found by an offset, so it is examined by its position.

use std::io;
use std::ops::Range;

use raptormq_protocol::message::record::RecordView;
use raptormq_protocol::message::sys_flag;

use super::{Suspicion, Unrepaired};
use crate::base::entry::{BatchQueueEntry, QueueEntry, QueueType};
use crate::base::properties::DispatchProperties;
use crate::base::read_mode::ReadMode;
use crate::consume_queue::Queue;
use crate::store::{Shared, Store};
use crate::write::dispatch::place;

impl Shared {
    /// Like [`Queue::position_of_with`], but fails if a damaged entry has misled the search, and has that examined.
    #[inline]
    pub(crate) fn checked_position(&self, queue: &Queue, offset: i64, mode: ReadMode) -> io::Result<i64> {
        match queue.queue_type {
            QueueType::Simple => Ok(offset),
            QueueType::Batch => self.checked_batch_position(queue, offset, mode),
        }
    }

    /// A search that is misled ends at the damaged entry, or just after it.
    fn checked_batch_position(&self, queue: &Queue, offset: i64, mode: ReadMode) -> io::Result<i64> {
        let is_past_end = offset >= queue.max_offset();
        let position = queue.position_of_with(&self.files, offset, mode)?;
        if is_past_end {
            return Ok(position);
        }

        let entry = self.checked_batch_entry(queue, position, mode)?;
        let follows_gap = entry.is_none_or(|entry| entry.base_offset > offset) && position > queue.first();
        let previous = if follows_gap { self.checked_batch_entry(queue, position - 1, mode)? } else { None };

        // The damaged entry may have been rebuilt since the search.
        let is_misled = entry.is_some_and(|entry| entry.end_offset() <= offset)
            || previous.is_some_and(|previous| previous.end_offset() > offset);
        if is_misled { Err(io::Error::other(Unrepaired)) } else { Ok(position) }
    }

    /// Like [`Queue::batch_entry_with`], but fails if the entry's offsets are wrong, and has that examined.
    pub(crate) fn checked_batch_entry(
        &self,
        queue: &Queue,
        position: i64,
        mode: ReadMode,
    ) -> io::Result<Option<BatchQueueEntry>> {
        let Some((entry, next_offset)) = queue.batch_entry_and_next(&self.files, position, mode)? else {
            return Ok(None);
        };
        if self.has_right_offsets(queue, &entry, next_offset, mode)? {
            return Ok(Some(entry));
        }

        match self.listed(queue) {
            Some(queue) => Err(self.suspect(Suspicion::BatchEntry(queue, position))),
            None => Err(io::Error::other(Unrepaired)),
        }
    }

    fn has_right_offsets(
        &self,
        queue: &Queue,
        entry: &BatchQueueEntry,
        next_offset: i64,
        mode: ReadMode,
    ) -> io::Result<bool> {
        if entry.count > 0 && entry.end_offset() == next_offset {
            return Ok(true);
        }
        if !entry.is_written() {
            return Ok(false);
        }
        if mode == ReadMode::Memory {
            return Err(io::ErrorKind::WouldBlock.into());
        }

        Ok(match self.batch_entry_in_log(queue, &entry.unit)? {
            Some(right) => right.offsets() == entry.offsets(),
            // The reader deals with a record that is damaged or gone, as it does without a gap.
            None => entry.end_offset() <= next_offset.min(queue.max_offset()),
        })
    }

    /// The entry of the record to which `unit` points, if that record is intact and of this queue.
    fn batch_entry_in_log(&self, queue: &Queue, unit: &QueueEntry) -> io::Result<Option<BatchQueueEntry>> {
        let record = match self.salvage_record(unit) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            record => record?,
        };
        let Ok(view) = RecordView::parse(&record) else { return Ok(None) };

        let view = self.checked_view(queue, view.queue_offset, unit, &record);
        Ok(view.and_then(|view| self.batch_entry_for(queue, &view)))
    }

    /// `None` if this queue has no entry for the record.
    fn batch_entry_for(&self, queue: &Queue, view: &RecordView<'_>) -> Option<BatchQueueEntry> {
        if view.queue_id != queue.queue_id || view.topic != queue.topic || !sys_flag::is_queued(view.sys_flag) {
            return None;
        }

        let properties = view.properties();
        let facts = DispatchProperties::read(&[&properties]);
        let (base_offset, count) = place(queue, view, &facts)?;
        let unit = self.entry_for(queue, view, &facts);
        Some(BatchQueueEntry { unit, store_timestamp_ms: view.store_timestamp_ms, base_offset, count })
    }

    /// The first of some entries that its record confirms, with its position.
    fn first_confirmed(
        &self,
        queue: &Queue,
        positions: impl Iterator<Item = i64>,
    ) -> io::Result<Option<(i64, BatchQueueEntry)>> {
        for position in positions {
            if let Some(entry) = queue.batch_entry(&self.files, position)?
                && self.batch_entry_in_log(queue, &entry.unit)?.is_some_and(|right| right.offsets() == entry.offsets())
            {
                return Ok(Some((position, entry)));
            }
        }
        Ok(None)
    }
}

impl Store {
    pub(super) fn examine_batch_entry(&self, queue: &Queue, position: i64) -> io::Result<()> {
        let shared = &*self.shared;
        if position < queue.first() || queue.is_deleted() {
            return Ok(());
        }

        let Some((entry, next_offset)) = queue.batch_entry_and_next(&shared.files, position, ReadMode::Disk)? else {
            return Ok(());
        };
        if shared.has_right_offsets(queue, &entry, next_offset, ReadMode::Disk)? {
            return Ok(());
        }
        self.rebuild_batch_entries(queue, position..position + 1)
    }

    /// Rebuilds all entries between the confirmed ones around some positions. A record does not name its entry's position,
    /// so the records between those two are counted.
    pub(super) fn rebuild_batch_entries(&self, queue: &Queue, damaged: Range<i64>) -> io::Result<()> {
        let shared = &*self.shared;
        let first = queue.first();
        let (queue_end, max_offset) = queue.end_and_max_offset();
        let previous = shared.first_confirmed(queue, (first..damaged.start.min(queue_end)).rev())?;
        let following = shared.first_confirmed(queue, damaged.end..queue_end)?;

        let start = previous.map_or(first.min(damaged.start), |(position, _)| position + 1);
        let end = following.map_or(queue_end, |(position, _)| position);
        let end_offset = following.map_or(max_offset, |(_, entry)| entry.base_offset);
        let from = previous.map_or_else(|| self.log_min_offset(), |(_, entry)| entry.unit.log_end());
        let until = following.map_or_else(|| self.log_max_offset(), |(_, entry)| entry.unit.log_offset);

        let mut found = Vec::new();
        self.walk_checking(from..until, &mut |view| {
            if view.log_offset < until
                && let Some(entry) = shared.batch_entry_for(queue, view)
                && entry.base_offset < end_offset
            {
                found.push(entry);
            }
        })?;

        // At the front of a queue, an intact log lacks only the records that have expired.
        let is_complete = match previous {
            Some(_) => found.len() as i64 == end - start,
            None => shared.damage_from(from).is_none_or(|damage| damage.log.start >= until),
        };
        let found_at = end - found.len() as i64;
        let found_offset = found.first().map_or(end_offset, |entry| entry.base_offset);
        let entry_at = |position: i64| match usize::try_from(position - found_at) {
            Ok(index) => found.get(index).map(BatchQueueEntry::encode),
            Err(_) => Some(BatchQueueEntry::expired(found_offset.saturating_sub(found_at - position)).encode()),
        };

        let positions = start..end.max(damaged.end);
        let _maintenance = shared.maintenance.lock();
        if !is_complete || !queue.rewrite_entries(&shared.files, positions.clone(), entry_at)? {
            return Err(io::Error::other(format!("cannot rebuild the entries {positions:?} of {queue:?}")));
        }
        shared.files.sync()?;
        shared.damages.count_repair();
        tracing::warn!(?queue, ?positions, "rebuilt damaged batch queue entries from the commit log; check the disk");
        Ok(())
    }
}
