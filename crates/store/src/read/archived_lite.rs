//! Reading the messages of a lite topic that have left the local log. Its entries are
//! [kept](Store::keep_lite_entries_from), and the archive has the records as part of the parent topic.

use std::io;

use bytes::Bytes;
use raptormq_protocol::message::record::RecordView;

use super::pull::{CHUNK_ENTRIES, Filter};
use super::scan::Read;
use crate::archive::error::{archive_error, uncertain};
use crate::base::archive::Wait;
use crate::base::read_mode::ReadMode;
use crate::consume_queue::Queue;
use crate::store::Store;

impl Store {
    /// Whether this is a lite topic whose messages may be in the archive.
    pub(super) fn is_archived_lite(&self, queue: &Queue) -> bool {
        queue.is_lite() && self.has_archive()
    }

    /// The archive's record at a log offset; `None` if it is known to have expired.
    pub(super) fn archived_lite_record(&self, log_offset: i64, wait: Wait) -> io::Result<Option<Bytes>> {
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
            let record = self.archived_lite_record(entry.log_offset, Wait::Yes)?;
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
                match self.store.archived_lite_record(entry.log_offset, std::mem::replace(&mut wait, Wait::No)) {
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
