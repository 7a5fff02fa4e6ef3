//! Reading the messages of a lite topic that have left the local log. Its entries are
//! [kept](Store::trim_lite_entries), and the parent topic's side logs or the archive have the records.

use std::io;

use bytes::Bytes;
use raptormq_protocol::message::record::RecordView;

use super::pull::{CHUNK_ENTRIES, Filter};
use super::scan::Read;
use crate::archive::error::{archive_error, uncertain};
use crate::base::archive::Wait;
use crate::base::lack::Lack;
use crate::base::read_mode::ReadMode;
use crate::consume_queue::Queue;
use crate::store::Store;

impl Store {
    /// Whether this is a lite topic whose messages may be in a side log or the archive.
    pub(super) fn is_archived_lite(&self, queue: &Queue) -> bool {
        let Some((parent, _)) = queue.lite_topic() else { return false };
        self.has_archive()
            || self.log_min_offset() > 0 && (self.shared.compaction.has_logs() || self.lacks_backlog_of(parent))
    }

    /// A lite topic's record at a log offset; `None` if it is known to have expired. `mode` applies to the side logs, and
    /// `wait` to the archive.
    pub(super) fn archived_lite_record(
        &self,
        queue: &Queue,
        log_offset: i64,
        wait: Wait,
        mode: ReadMode,
    ) -> io::Result<Option<Bytes>> {
        let Some((parent, _)) = queue.lite_topic() else { return Ok(None) };
        if let Some(record) = self.shared.compacted_record_of(parent, log_offset, mode)? {
            return Ok(self.unless_expired(record));
        }
        if self.lacks_backlog_of(parent) {
            return Err(io::Error::other(Lack::Backlog));
        }

        let Some(archive) = self.shared.archive() else { return Ok(None) };
        let is_uncertain = self.shared.queues.policy.is_uncertain();
        match archive.record(log_offset, wait).map_err(archive_error)? {
            None if is_uncertain => Err(uncertain()),
            found => Ok(found.and_then(|record| self.unless_expired(record))),
        }
    }

    /// The offset of a lite topic's first archived message before `end` that was stored at or after a time, or `end`.
    pub(super) fn first_archived_lite_from(&self, queue: &Queue, timestamp_ms: i64, end: i64) -> io::Result<i64> {
        queue.partition_point(&self.shared.files, queue.first()..end, |entry| {
            if entry.is_blank() || entry.log_offset >= self.log_min_offset() {
                return Ok(false);
            }
            let record = self.archived_lite_record(queue, entry.log_offset, Wait::Yes, ReadMode::Disk)?;
            let is_later = |view: RecordView<'_>| view.store_timestamp_ms >= timestamp_ms;
            Ok(record.is_some_and(|record| RecordView::parse(&record).is_ok_and(is_later)))
        })
    }
}

impl Read<'_> {
    /// Scans from the next offset on, up to the first local message. Waits for one record at most.
    pub(super) fn run_archived_lite(&mut self, filter: &mut Filter<'_>) {
        let mut wait = if self.mode == ReadMode::Disk { Wait::Yes } else { Wait::No };
        let end = self.end.min(self.result.next_offset + CHUNK_ENTRIES as i64);
        while self.result.next_offset < end {
            let entry = match self.store.local_entry(self.queue, self.result.next_offset, self.mode) {
                Ok(entry) => entry,
                Err(error) => return self.stop_at(&error),
            };
            if entry.is_some_and(|entry| entry.log_offset >= self.store.log_min_offset() || self.is_full(&entry, 1)) {
                return;
            }
            if let Some(entry) = entry.filter(|entry| (filter.by_tags)(entry.tags_code)) {
                self.last_log_offset = entry.log_offset;
                let wait = std::mem::replace(&mut wait, Wait::No);
                match self.store.archived_lite_record(self.queue, entry.log_offset, wait, self.mode) {
                    Ok(Some(record)) => {
                        let position = 0..record.len();
                        self.set_window(record);
                        self.add_if_wanted(position, 1, filter);
                    }
                    Ok(None) => {}
                    Err(error) => return self.stop_at(&error),
                }
            }
            self.result.next_offset += 1;
        }
    }
}
