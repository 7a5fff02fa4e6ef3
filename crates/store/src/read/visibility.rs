//! The end of a queue as consumers see it, which depends on the flush mode.
//!
//! Under ASYNC_FLUSH, appended messages are visible. Under SYNC_FLUSH only flushed ones are, so that a power failure
//! never loses a message that was read or reassigns its queue offset. With epochs only confirmed ones are, for the same
//! reason.

use std::io;

use bytes::Bytes;

use crate::base::entry::{ENTRY_BYTES, QueueEntry, QueueType};
use crate::base::read_mode::ReadMode;
use crate::commit_log::ReadError;
use crate::consume_queue::Queue;
use crate::store::Store;

impl Store {
    /// The offset after the last visible message of a queue. With epochs, or under SYNC_FLUSH while data is unflushed,
    /// this reads a queue entry, rarely from disk.
    pub fn visible_end(&self, queue: &Queue) -> io::Result<i64> {
        self.visible_end_with(queue, ReadMode::Disk)
    }

    /// Like `visible_end`, but returns `WouldBlock` if `mode` forbids a necessary disk read.
    pub(crate) fn visible_end_with(&self, queue: &Queue, mode: ReadMode) -> io::Result<i64> {
        if let Some(confirmed) = self.confirmed() {
            return self.end_before(queue, confirmed.value(), mode);
        }
        let end = queue.max_offset();
        if !self.shared.options.sync_flush || self.shared.options.reads_unflushed {
            return Ok(end);
        }
        // Everything in the queue was appended, so reading in this order never treats an unflushed message as flushed.
        let appended = self.shared.log.appended.value();
        let flushed = self.shared.log.flushed.value();
        if flushed >= appended {
            return Ok(end);
        }
        self.end_before(queue, flushed, mode)
    }

    /// Reads the record at a log offset. One that may still be truncated is copied out of the log's mapping.
    pub(crate) fn lasting_record(
        &self,
        log_offset: i64,
        read: impl FnOnce() -> Result<Option<Bytes>, ReadError>,
    ) -> Result<Option<Bytes>, ReadError> {
        let Some(epochs) = self.shared.epochs.get().filter(|epochs| log_offset >= epochs.confirmed.value()) else {
            return read();
        };
        let _unconfirmed = epochs.unconfirmed.try_read().ok_or(ReadError::NotThere(log_offset))?;
        Ok(read()?.map(|record| Bytes::copy_from_slice(&record)))
    }

    /// Offset after the last message of a queue that is before `log_end`.
    fn end_before(&self, queue: &Queue, log_end: i64, mode: ReadMode) -> io::Result<i64> {
        if let Some(end) = queue.end_if_before(log_end) {
            return Ok(end);
        }
        let is_within = |position: i64| {
            let mut bytes = [0; crate::BATCH_ENTRY_BYTES];
            let into = &mut bytes[..queue.queue_type.entry_bytes()];
            let count = queue.read(&self.shared.files, position, into, mode)?;
            // Both entry formats start with the same fields. An entry that was truncated meanwhile is not visible.
            let entry = bytes.first_chunk::<ENTRY_BYTES>().filter(|_| count > 0).map(QueueEntry::decode);
            Ok(entry.is_some_and(|entry| entry.is_written() && entry.log_end() <= log_end))
        };
        let first = queue.first();
        let position = end_of_run(first, queue.end(), is_within)?;
        match queue.queue_type {
            QueueType::Simple => Ok(position),
            QueueType::Batch if position <= first => Ok(queue.local_min_offset()),
            QueueType::Batch => {
                let last = queue.batch_entry_with(&self.shared.files, position - 1, mode)?;
                Ok(last.map_or_else(|| queue.local_min_offset(), |entry| entry.end_offset()))
            }
        }
    }
}

/// The position after the last one in `first..end` for which `is_within` is true. It is true for a prefix, and false
/// for only a few positions, so the search starts at the end.
fn end_of_run(first: i64, end: i64, is_within: impl Fn(i64) -> io::Result<bool>) -> io::Result<i64> {
    // Invariant: `is_within` is true below `low`, and false from `high` on.
    let (mut low, mut high, mut step) = (first, end, 1);
    while high > first {
        let probe = high.saturating_sub(step).max(first);
        if is_within(probe)? {
            low = probe + 1;
            break;
        }
        high = probe;
        step *= 2;
    }
    while low < high {
        let middle = low + (high - low) / 2;
        if is_within(middle)? {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    Ok(low)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn the_end_of_a_run_is_found_near_the_end_with_few_looks() {
        for (first, end) in [(0, 0), (0, 1), (3, 40), (7, 1_000)] {
            for right in first..=end {
                let found = end_of_run(first, end, |position| {
                    assert!((first..end).contains(&position));
                    Ok(position < right)
                });
                assert_eq!(found.unwrap(), right, "{first}..{end}");
            }
        }
        let looks = Cell::new(0);
        let far = end_of_run(0, 1 << 40, |position| {
            looks.set(looks.get() + 1);
            assert!(position > (1 << 40) - 200, "what is flushed for long may not be in memory");
            Ok(position < (1 << 40) - 100)
        });
        assert_eq!(far.unwrap(), (1 << 40) - 100);
        assert!(looks.get() < 16, "{looks:?}");
        assert!(end_of_run(0, 9, |_| Err(io::ErrorKind::WouldBlock.into())).is_err());
    }
}
