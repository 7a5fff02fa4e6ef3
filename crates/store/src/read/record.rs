//! Reading a record by its log offset.
//!
//! [`Store::record`] is for requests: it reaches into compacted logs and the archive, and omits
//! what has expired or was deleted.
//! [`Store::local_record`] returns whatever the log has.

use std::io;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use raptormq_protocol::message::record::RecordView;
use raptormq_protocol::message::sys_flag;

use crate::archive::error::{archive_error, uncertain};
use crate::base::archive::Wait;
use crate::base::entry::QueueEntry;
use crate::base::filler;
use crate::base::properties::DispatchProperties;
use crate::base::read_mode::ReadMode;
use crate::clock::Pause;
use crate::commit_log::{ReadError, check_record};
use crate::consume_queue::Queue;
use crate::consume_queue::policy::is_internal;
use crate::damage::Suspicion;
use crate::store::{Shared, Store};
use crate::write::dispatch::place;

/// This many bytes at the end of the log are assumed to be in memory, if this process has just written them.
const FRESH_BYTES: u64 = 16 << 20;
/// They stop counting as that after once or twice this time. A quiet broker's last pages may come from the device again.
const FRESH_MS: i64 = 60_000;

/// What had been appended at the last step of [`Shared::age_appended_bytes`].
#[derive(Default)]
pub(crate) struct Aging {
    appended_bytes: u64,
    pause: Pause,
}

impl Store {
    /// The record at a log offset. May block on the disk or the archive.
    pub fn record(&self, log_offset: i64) -> Result<Bytes, ReadError> {
        self.record_expected_in(log_offset, &[])
    }

    /// Like [`Store::record`]. The side logs of these topics are searched first, which saves reading those of all others.
    pub fn record_expected_in(&self, log_offset: i64, topics: &[&str]) -> Result<Bytes, ReadError> {
        let local = self.local_record(log_offset);
        if matches!(local, Err(ReadError::NotThere(_)))
            && let Some(record) = self.shared.compacted_record(log_offset, topics)?
        {
            return Ok(record);
        }
        if !self.shared.hides_records() {
            return local;
        }
        self.readable_record(log_offset, local, ReadMode::Disk)
    }

    /// Like [`Store::record`], for callers to whom the reason of a failure does not matter.
    pub fn record_at(&self, log_offset: i64) -> Option<Bytes> {
        self.record(log_offset).ok()
    }

    /// Like [`Store::record`]; `None` if the record is not in memory.
    pub fn record_cached(&self, log_offset: i64) -> Result<Option<Bytes>, ReadError> {
        let local = self.local_record_cached(log_offset);
        if matches!(local, Err(ReadError::NotThere(_))) && self.shared.may_have_compacted(log_offset) {
            return Ok(None);
        }
        if !self.shared.hides_records() {
            return local;
        }
        let Some(local) = local.transpose() else { return Ok(None) };
        match self.readable_record(log_offset, local, ReadMode::Memory) {
            Err(ReadError::Io(error)) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
            record => record.map(Some),
        }
    }

    /// The record at an offset of the local log, even if it has expired or its topic was deleted. May block on the disk.
    ///
    /// A damaged body fails like the device does, because the read succeeds again after the repair.
    pub fn local_record(&self, log_offset: i64) -> Result<Bytes, ReadError> {
        let record = match self.lasting_record(log_offset, || self.shared.log.record(log_offset).map(Some)) {
            Err(ReadError::Io(error)) => return Err(self.shared.explain_failed_read(log_offset, error).into()),
            read => read?,
        };
        self.unless_damaged(log_offset, record.ok_or(ReadError::NotThere(log_offset))?)
    }

    /// Like [`Store::local_record`]; `None` if the record is not in memory.
    pub fn local_record_cached(&self, log_offset: i64) -> Result<Option<Bytes>, ReadError> {
        let log = &self.shared.log;
        let fresh_from = self.fresh_from(log.appended.value());
        let record = self.lasting_record(log_offset, || log.record_cached(log_offset, fresh_from))?;
        record.map(|record| self.unless_damaged(log_offset, record)).transpose()
    }

    /// Like [`Store::local_record`], for the entry at an offset of a queue. A record must begin there, so a damaged header
    /// fails like a damaged body.
    pub fn record_of_entry(&self, queue: &Queue, offset: i64, entry: &QueueEntry) -> Result<Bytes, ReadError> {
        let read = self.local_record(entry.log_offset);
        let is_damaged = match &read {
            Err(ReadError::Damaged { .. }) => true,
            Err(ReadError::NotThere(_)) if entry.log_offset < self.log_min_offset() => {
                self.is_falsely_expired(queue, offset, entry, ReadMode::Disk)?
            }
            // The message may only seem to be due.
            Ok(record) if queue.is_schedule && entry.has_known_tags() => {
                RecordView::parse(record).is_ok_and(|view| !self.shared.has_tags_of(queue, entry, &view))
            }
            _ => false,
        };
        if is_damaged && !entry.is_blank() && !self.shared.is_entry_lost(queue, offset) {
            return Err(self.shared.suspect_entry(queue, offset).into());
        }
        read
    }

    /// Rejects a record that is damaged or was voided.
    #[inline]
    fn unless_damaged(&self, log_offset: i64, record: Bytes) -> Result<Bytes, ReadError> {
        let shared = &*self.shared;
        if log_offset >= self.fresh_from(shared.log.appended.value()) && !filler::has_flag(&record) {
            return Ok(record);
        }

        let view = check_record(&record, log_offset)?;
        if !shared.log.is_intact(&view, &record) {
            return Err(shared.suspect(Suspicion::Record(log_offset)).into());
        }
        if filler::is_void(&view) {
            return Err(ReadError::NotThere(log_offset));
        }
        Ok(record)
    }

    /// Raw bytes of the local log, for copying elsewhere. They must be before `appended` and in one file.
    pub fn log_slice(&self, log_offset: i64, len: usize) -> Result<Bytes, ReadError> {
        self.shared.log.slice(log_offset, len)
    }

    /// Log offset from which on everything was written recently, so that reads need not check it. Nothing counts as
    /// recent while the log is known to be damaged.
    pub(crate) fn fresh_from(&self, log_end: i64) -> i64 {
        if self.shared.has_damaged_log() {
            return log_end;
        }

        let aged_bytes = self.shared.aged_bytes.load(Ordering::Relaxed);
        log_end - self.shared.appended_bytes.load(Ordering::Relaxed).saturating_sub(aged_bytes).min(FRESH_BYTES) as i64
    }

    /// Turns the result of a local read into the one for a request.
    #[inline(never)]
    fn readable_record(
        &self,
        log_offset: i64,
        local: Result<Bytes, ReadError>,
        mode: ReadMode,
    ) -> Result<Bytes, ReadError> {
        let shared = &*self.shared;
        match local.and_then(|record| self.unless_hidden(log_offset, record, mode)) {
            // Tested afterwards, because the file and its queue entries may be deleted at any moment.
            Err(ReadError::NotThere(_)) if (0..shared.log.min_offset()).contains(&log_offset) => {}
            local => return local,
        }
        let archive = shared.archive().ok_or(ReadError::NotThere(log_offset))?;
        let is_uncertain = shared.queues.policy.is_uncertain();
        let wait = if mode == ReadMode::Disk { Wait::Yes } else { Wait::No };
        match archive.record(log_offset, wait).map_err(archive_error)? {
            Some(record) if !shared.is_expired(&check_record(&record, log_offset)?) => Ok(record),
            None if is_uncertain => Err(uncertain().into()),
            _ => Err(ReadError::NotThere(log_offset)),
        }
    }

    /// Rejects a local record that has expired or was deleted.
    pub(super) fn unless_hidden(&self, log_offset: i64, record: Bytes, mode: ReadMode) -> Result<Bytes, ReadError> {
        let view = check_record(&record, log_offset)?;
        if self.shared.is_expired(&view) || self.is_deleted(&view, mode)? {
            return Err(ReadError::NotThere(log_offset));
        }
        Ok(record)
    }

    /// Whether a local record has lost its queue entry, because its topic was deleted and perhaps recreated. Half,
    /// delayed and timer messages belong to their system topics until they are delivered.
    fn is_deleted(&self, view: &RecordView<'_>, mode: ReadMode) -> io::Result<bool> {
        let is_queued = sys_flag::is_queued(view.sys_flag) && view.log_offset < self.shared.dispatched.value();
        if !is_queued || is_internal(view.topic) {
            return Ok(false);
        }
        let Some(queue) = self.queue(view.topic, view.queue_id) else { return Ok(true) };
        let properties = view.properties();
        let Some((offset, _)) = place(&queue, view, &DispatchProperties::read(&[&properties])) else {
            return Ok(false);
        };
        Ok(self.local_entry(&queue, offset, mode)?.is_none_or(|entry| entry.log_offset != view.log_offset))
    }
}

impl Shared {
    /// Ends the trust in what was appended before the previous step, once that is [`FRESH_MS`] ago.
    pub(crate) fn age_appended_bytes(&self, aging: &mut Aging, now_ms: i64) {
        if aging.pause.is_over(now_ms) {
            self.aged_bytes.store(aging.appended_bytes, Ordering::Relaxed);
            aging.appended_bytes = self.appended_bytes.load(Ordering::Relaxed);
            aging.pause = Pause::new(now_ms, FRESH_MS);
        }
    }

    /// Whether requests see other records than those of the local log.
    #[inline]
    pub(super) fn hides_records(&self) -> bool {
        self.hides_deleted.load(Ordering::Relaxed) || self.queues.policy.has_reserve_times() || self.archive().is_some()
    }

    /// The time before which a topic's messages have expired, if they do.
    pub(super) fn not_before_ms(&self, topic: &str) -> Option<i64> {
        let policy = &self.queues.policy;
        policy.reserved_ms(topic).map(|ms| policy.expiry_limit.apply(self.clock.now_ms()).saturating_sub(ms))
    }

    pub(super) fn is_expired(&self, view: &RecordView<'_>) -> bool {
        self.not_before_ms(view.topic).is_some_and(|not_before_ms| view.store_timestamp_ms < not_before_ms)
    }
}
