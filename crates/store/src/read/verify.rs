//! Checks for those who copy the log's bytes elsewhere, and must not preserve damage.

use std::io;

use raptormq_protocol::message::record::RecordView;

use crate::base::filler;
use crate::base::read_mode::ReadMode;
use crate::commit_log::ReadError;
use crate::consume_queue::Queue;
use crate::store::Store;

impl Store {
    /// Whether a record has the bytes that were written, as far as its checksums tell. `bytes` begin with it.
    #[inline]
    pub fn is_intact(&self, record: &RecordView<'_>, bytes: &[u8]) -> bool {
        self.shared.log.is_intact(record, bytes)
    }

    /// Whether a record stands in for a damaged message that an operator has given up.
    #[inline]
    pub fn is_void(record: &RecordView<'_>) -> bool {
        filler::is_void(record)
    }

    /// Fails if the local entry at an offset does not lead to its intact record, and has that examined. May block on the
    /// disk.
    pub fn verify_entry(&self, queue: &Queue, offset: i64) -> io::Result<()> {
        let shared = &*self.shared;
        let Some(entry) = self.local_entry(queue, offset, ReadMode::Disk)? else { return Ok(()) };

        let is_readable = match shared.log.record(entry.log_offset) {
            Ok(record) => shared.checked_view(queue, offset, &entry, &record).is_some(),
            Err(ReadError::Io(error)) => return Err(error),
            Err(ReadError::NotThere(_) | ReadError::Damaged { .. }) => false,
        };
        let has_expired = (0..self.log_min_offset()).contains(&entry.log_offset)
            && !self.is_falsely_expired(queue, offset, &entry, ReadMode::Disk)?;
        let is_gone = has_expired || shared.is_entry_lost(queue, offset);
        if is_readable || is_gone { Ok(()) } else { Err(shared.suspect_entry(queue, offset)) }
    }
}
