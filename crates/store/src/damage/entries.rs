//! Checking queue entries that look valid, where believing them would pass a message unseen.

use std::io;

use raptormq_protocol::message::record::{QUEUE_OFFSET_AT, RECORD_BYTES_MIN, RecordHead, RecordView};

use crate::base::entry::{QueueEntry, QueueType};
use crate::base::filler::is_void;
use crate::base::properties::DispatchProperties;
use crate::base::read_mode::ReadMode;
use crate::commit_log::verify::is_placed_at;
use crate::consume_queue::Queue;
use crate::consume_queue::ext::address_of;
use crate::store::{Shared, Store};

/// Delay levels are whole seconds.
const DELAY_UNIT_MS: i64 = 1000;

impl Store {
    /// Fails if an entry from an offset on only seems to be the first after `log_end`, and has that examined. Its message
    /// may be before `log_end`, where it would be deleted. May block on the disk.
    pub fn verify_backlog_end(&self, queue: &Queue, from: i64, log_end: i64) -> io::Result<()> {
        let before = self.offsets_in_log(queue, from, 0..log_end)?;
        self.verify_log_offset(queue, before.end)
    }

    /// Fails if the header of its record is not where the entry at an offset points, and has that examined. Other damage
    /// of that record does not matter here.
    pub(crate) fn verify_log_offset(&self, queue: &Queue, offset: i64) -> io::Result<()> {
        let shared = &*self.shared;
        let Some(entry) = self.local_entry(queue, offset, ReadMode::Disk)? else { return Ok(()) };
        // An offset may be within a batch.
        let offset = queue.offset_at(&shared.files, queue.position_of(&shared.files, offset)?)?;

        let is_before_log = (0..self.log_min_offset()).contains(&entry.log_offset);
        let is_examined = shared.is_entry_lost(queue, offset) || shared.is_damaged_at(entry.log_offset);
        // The records of an LMQ have the offsets of other queues.
        if is_before_log || is_examined || queue.is_lmq {
            return Ok(());
        }

        let head = match shared.log.copy_of(entry.log_offset..entry.log_offset.saturating_add(RECORD_BYTES_MIN as i64))
        {
            Ok(head) => head,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            // An unreadable sector says nothing about the entry, and must not keep an earlier file.
            Err(_) => return Ok(()),
        };
        let is_right = RecordHead::read(&head) == RecordHead::Record(entry.size as usize)
            && is_placed_at(&head, entry.log_offset)
            && head[QUEUE_OFFSET_AT..].starts_with(&offset.to_be_bytes());
        if is_right { Ok(()) } else { Err(shared.suspect_entry(queue, offset)) }
    }

    /// Whether the entry at an offset, which points before the log, is damaged instead of expired: the queue's previous
    /// message is in the log, or the queue was known to begin later.
    #[cold]
    pub(crate) fn is_falsely_expired(
        &self,
        queue: &Queue,
        offset: i64,
        entry: &QueueEntry,
        mode: ReadMode,
    ) -> io::Result<bool> {
        // Those entries have CRCs.
        if queue.is_lite() {
            return Ok(false);
        }

        let offset = queue.entry_start(&self.shared.files, offset, mode)?;
        if queue.is_first_but_before(offset, entry.log_offset) {
            return Ok(true);
        }

        let previous = self.local_entry(queue, offset - 1, mode)?;
        Ok(previous.is_some_and(|previous| previous.log_offset >= self.log_min_offset()))
    }
}

impl Shared {
    /// Whether an entry has the tags code of its record, as far as the record tells.
    pub(crate) fn has_tags_of(&self, queue: &Queue, entry: &QueueEntry, view: &RecordView<'_>) -> bool {
        let has_extension = queue.queue_type == QueueType::Simple && address_of(entry.tags_code).is_some();
        if has_extension || is_void(view) {
            return true;
        }

        // The levels may have changed since. No flipped bit leaves whole seconds.
        let delay_ms = entry.tags_code.wrapping_sub(view.store_timestamp_ms);
        if queue.is_schedule && delay_ms >= 0 && delay_ms % DELAY_UNIT_MS == 0 {
            return true;
        }

        let properties = view.properties();
        entry.tags_code == self.entry_for(queue, view, &DispatchProperties::read(&[&properties])).tags_code
    }
}
