//! Reading the records of the timer topic.

use std::borrow::Cow;
use std::io;

use bytes::Bytes;
use raptormq_protocol::message::properties::{Properties, name};
use raptormq_protocol::message::record::RecordView;

use super::{FIRST_OFFSET_PROPERTY, RECALL_ALIAS_PROPERTY, REFERENCE_PROPERTY, TOPIC};
use crate::base::filler;
use crate::commit_log::check_record;
use crate::damage::Suspicion;
use crate::{ReadError, Store};

/// Records that are within this many bytes are brought into memory together.
const WINDOW_BYTES: i64 = 256 << 10;

/// Reads records that mostly follow each other, without a system call for each.
pub(super) struct Records<'a> {
    store: &'a Store,
    start: i64,
    window: Bytes,
}

impl<'a> Records<'a> {
    pub(super) fn new(store: &'a Store) -> Records<'a> {
        Records { store, start: 0, window: Bytes::new() }
    }

    /// Reads the timer record of the given size at a log offset, with its properties, if it exists. `ends` gives the
    /// end offsets of the records that will be read next.
    pub(super) fn read(
        &mut self,
        log_offset: i64,
        size: i32,
        ends: impl IntoIterator<Item = i64>,
    ) -> io::Result<Option<(RecordView<'_>, Cow<'_, str>)>> {
        let size = size.max(0) as usize;
        if log_offset < self.start || (log_offset - self.start) as usize + size > self.window.len() {
            let near = ends.into_iter().map(|end| end - log_offset).take_while(|len| (0..=WINDOW_BYTES).contains(len));
            match self.load(log_offset, size, near.last().unwrap_or(0) as usize) {
                Ok(window) => (self.start, self.window) = (log_offset, window),
                Err(ReadError::Io(error)) => return Err(self.store.shared.explain_failed_read(log_offset, error)),
                Err(_) => return Ok(None),
            }
        }
        let view = check_record(&self.window[(log_offset - self.start) as usize..][..size], log_offset).ok();
        let Some(view) = view.filter(|view| view.topic == TOPIC) else {
            return self.require_no_entry(log_offset).map(|()| None);
        };

        let shared = &self.store.shared;
        let is_fresh = log_offset >= self.store.fresh_from(shared.log.appended.value());
        let record = &self.window[(log_offset - self.start) as usize..][..size];
        if (!is_fresh || filler::has_flag(record)) && !shared.log.is_intact(&view, record) {
            return Err(shared.suspect(Suspicion::Record(log_offset)));
        }
        Ok(Some((view, view.properties())))
    }

    /// Fails if the timer's queue has an entry for a record that cannot be parsed. The record is then damaged, whereas
    /// the timer's own entries may be older than a truncation.
    #[cold]
    fn require_no_entry(&self, log_offset: i64) -> io::Result<()> {
        let Some(queue) = self.store.queue(TOPIC, 0) else { return Ok(()) };
        let Some(offset) = self.store.offsets_in_log(&queue, 0, log_offset..log_offset + 1)?.next() else {
            return Ok(());
        };

        let shared = &self.store.shared;
        if shared.is_entry_lost(&queue, offset) { Ok(()) } else { Err(shared.suspect_entry(&queue, offset)) }
    }

    fn load(&self, log_offset: i64, len_min: usize, len_max: usize) -> Result<Bytes, ReadError> {
        let log = &self.store.shared.log;
        let is_old = log_offset < self.store.fresh_from(log.appended.value());
        if is_old && len_max <= len_min {
            return self.copy(log_offset, len_min);
        }

        let window = log.window(log_offset, len_min, len_max)?;
        // A device error while reading a mapping would kill the process.
        if is_old && !log.is_cached(log_offset, window.len())? && log.fetch(log_offset, window.len(), 0).is_err() {
            // Only a later record may be unreadable.
            return self.copy(log_offset, len_min);
        }
        Ok(window)
    }

    /// Reads a record that has no neighbor. Through a mapping, it would cost a query, a page fault and the unmapping.
    fn copy(&self, log_offset: i64, len: usize) -> Result<Bytes, ReadError> {
        let log = &self.store.shared.log;
        let segment = log.segment(log_offset).ok_or(ReadError::NotThere(log_offset))?;
        if log_offset + len as i64 > segment.end.min(log.appended.value()) {
            return Err(ReadError::NotThere(log_offset));
        }

        let mut bytes = vec![0; len];
        let read = segment.file.read_at((log_offset - segment.start) as u64, &mut bytes);
        read.inspect_err(|error| log.note_failed_read(log_offset, len, error))?;
        Ok(bytes.into())
    }
}

/// A record's timer properties.
pub(super) struct Timed<'a> {
    /// The slot after which it is delivered.
    pub(super) out_ms: i64,
    pub(super) topic: &'a str,
    pub(super) queue_id: i32,
    pub(super) unique_key: &'a str,
    /// The unique key of the message that it recalls.
    pub(super) recalls: Option<&'a str>,
    /// See [`RECALL_ALIAS_PROPERTY`].
    pub(super) is_alias: bool,
    pub(super) roll_times: u32,
    /// See [`FIRST_OFFSET_PROPERTY`].
    pub(super) first_offset: Option<i64>,
    /// See [`REFERENCE_PROPERTY`].
    pub(super) reference: Option<i64>,
}

impl<'a> Timed<'a> {
    /// Returns `None` if the delivery time or the destination is missing or invalid.
    pub(super) fn read(text: &'a str) -> Option<Timed<'a>> {
        let mut timed = Timed {
            out_ms: -1,
            topic: "",
            queue_id: -1,
            unique_key: "",
            recalls: None,
            is_alias: false,
            roll_times: 0,
            first_offset: None,
            reference: None,
        };
        for (name, value) in Properties(text).iter() {
            match name {
                name::TIMER_OUT_MS => timed.out_ms = value.parse().unwrap_or(-1),
                name::REAL_TOPIC => timed.topic = value,
                name::REAL_QID => timed.queue_id = value.parse().unwrap_or(-1),
                name::UNIQ_KEY => timed.unique_key = value,
                name::TIMER_DEL_UNIQKEY => timed.recalls = Some(value),
                RECALL_ALIAS_PROPERTY => timed.is_alias = true,
                name::TIMER_ROLL_TIMES => timed.roll_times = value.parse().unwrap_or(0),
                FIRST_OFFSET_PROPERTY => timed.first_offset = value.parse().ok(),
                REFERENCE_PROPERTY => timed.reference = value.parse().ok(),
                _ => {}
            }
        }
        // Sent messages have the CLUSTER property. A producer must not be able to keep old files from expiring.
        timed.reference = timed.reference.filter(|_| Properties(text).get(name::CLUSTER).is_none());
        // RocketMQ 5.3.3 writes `topic+key`, later releases the key alone.
        let bare = |key: &'a str| key.strip_prefix(timed.topic).and_then(|rest| rest.strip_prefix('+')).unwrap_or(key);
        timed.recalls = timed.recalls.map(bare);
        (timed.out_ms >= 0 && timed.queue_id >= 0 && !matches!(timed.topic, "" | TOPIC)).then_some(timed)
    }
}
