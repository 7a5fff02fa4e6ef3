//! Reading the log.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use raptormq_protocol::message::record::{MAGIC_V1, MAGIC_V2, RECORD_BYTES_MIN, RecordError, RecordHead, RecordView};

use super::{CommitLog, Segment};
use crate::base::filler;
use crate::disk::unreadable::is_unreadable;

/// Further failed reads are not examined. A reader that waits repeats its own.
const FAILED_READS_MAX: usize = 64;

/// Why there is no record at an offset.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The offset is before the first file or past the end.
    #[error("log offset {0} is out of range: it was deleted or has not been written yet")]
    NotThere(i64),
    /// The data at the offset is not the expected record.
    #[error("log offset {log_offset}: {reason}")]
    Damaged {
        /// The offset that was read.
        log_offset: i64,
        /// What is wrong with it.
        reason: String,
    },
    /// The device failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl ReadError {
    fn damaged(log_offset: i64, reason: impl ToString) -> ReadError {
        ReadError::Damaged { log_offset, reason: reason.to_string() }
    }
}

impl CommitLog {
    /// The file that holds an offset.
    pub(crate) fn segment(&self, log_offset: i64) -> Option<Arc<Segment>> {
        let segments = self.segments.read();
        let first = segments.front()?;
        let distance = log_offset.checked_sub(first.start)?;
        let number = usize::try_from(distance / (first.end - first.start)).ok().filter(|_| distance >= 0)?;
        segments.get(number).cloned()
    }

    /// Returns bytes of the log. They must have been appended and be in one file; their content is not validated.
    pub(crate) fn slice(&self, log_offset: i64, len: usize) -> Result<Bytes, ReadError> {
        let end = log_offset.checked_add(len as i64).filter(|end| *end <= self.appended.value());
        let segment = self.segment(log_offset).filter(|segment| end.is_some_and(|end| end <= segment.end));
        let segment = segment.ok_or(ReadError::NotThere(log_offset))?;
        Ok(segment.file.view((log_offset - segment.start) as u64, len)?)
    }

    /// Returns at least `len_min` bytes from an offset, and up to `len_max` as far as the file and the log extend.
    pub(crate) fn window(&self, log_offset: i64, len_min: usize, len_max: usize) -> Result<Bytes, ReadError> {
        let segment = self.segment(log_offset).ok_or(ReadError::NotThere(log_offset))?;
        let end = segment.end.min(self.appended.value()).min(log_offset.saturating_add(len_max.max(len_min) as i64));
        let len = usize::try_from(end - log_offset).ok().filter(|len| *len >= len_min);
        let len = len.ok_or(ReadError::NotThere(log_offset))?;
        Ok(segment.file.view((log_offset - segment.start) as u64, len)?)
    }

    /// Whether a range within one file is in the page cache.
    pub(crate) fn is_cached(&self, log_offset: i64, len: usize) -> Result<bool, ReadError> {
        let segment = self.segment(log_offset).ok_or(ReadError::NotThere(log_offset))?;
        Ok(segment.file.is_cached((log_offset - segment.start) as u64, len)?)
    }

    /// Loads a range within one file into memory, and starts reading ahead after it.
    pub(crate) fn fetch(&self, log_offset: i64, len: usize, ahead: usize) -> Result<(), ReadError> {
        let segment = self.segment(log_offset).ok_or(ReadError::NotThere(log_offset))?;
        let at = (log_offset - segment.start) as u64;
        if self.reads_ahead.load(Ordering::Relaxed) {
            segment.file.read_ahead(at, len + ahead);
        }
        Ok(segment.file.load(at, len).inspect_err(|error| self.note_failed_read(log_offset, len, error))?)
    }

    /// Has a range examined if the device could not read it.
    #[cold]
    pub(crate) fn note_failed_read(&self, log_offset: i64, len: usize, error: &io::Error) {
        let range = log_offset..log_offset + len as i64;
        let mut failed_reads = self.failed_reads.lock();
        if is_unreadable(error) && failed_reads.len() < FAILED_READS_MAX && !failed_reads.contains(&range) {
            failed_reads.push(range);
        }
    }

    /// The ranges that the device has failed to read since the last call.
    pub(crate) fn take_failed_reads(&self) -> Vec<Range<i64>> {
        std::mem::take(&mut *self.failed_reads.lock())
    }

    /// Releases the mappings that have served at least `bytes_min`.
    pub(crate) fn release_views(&self, bytes_min: u64) {
        // Unmapping many files is slow, and an append that begins a new file needs the lock.
        let segments = self.segments.read().clone();
        segments.iter().for_each(|segment| segment.file.release_views(bytes_min));
    }

    /// Enables or disables read-ahead.
    pub(crate) fn set_reads_ahead(&self, reads_ahead: bool) {
        self.reads_ahead.store(reads_ahead, Ordering::Relaxed);
    }

    /// The record at an offset.
    pub(crate) fn record(&self, log_offset: i64) -> Result<Bytes, ReadError> {
        let head = self.slice(log_offset, 8)?;
        self.fetch(log_offset, 8, 0)?;
        match RecordHead::read(&head) {
            RecordHead::Record(size) => {
                let bytes = self.slice(log_offset, size)?;
                self.fetch(log_offset, size, 0)?;
                check_record(&bytes, log_offset)?;
                Ok(bytes)
            }
            _ => Err(ReadError::damaged(log_offset, "no record starts here")),
        }
    }

    /// The record at an offset, or `None` if it is not in memory. Everything from `fresh_from` on is assumed to be.
    pub(crate) fn record_cached(&self, log_offset: i64, fresh_from: i64) -> Result<Option<Bytes>, ReadError> {
        let is_fresh = log_offset >= fresh_from;
        if !is_fresh && !self.is_cached(log_offset, 8)? {
            return Ok(None);
        }
        let head = self.slice(log_offset, 8)?;
        match RecordHead::read(&head) {
            RecordHead::Record(size) if is_fresh => {
                let bytes = self.slice(log_offset, size)?;
                check_record(&bytes, log_offset)?;
                Ok(Some(bytes))
            }
            RecordHead::Record(size) if !self.is_cached(log_offset, size)? => Ok(None),
            _ => self.record(log_offset).map(Some),
        }
    }

    /// When the record at an offset was stored, in milliseconds.
    pub(crate) fn store_timestamp_ms(&self, log_offset: i64, size: i32) -> Result<i64, ReadError> {
        let bytes = self.slice(log_offset, size.max(0) as usize)?;
        // A device error while reading a mapping would kill the process.
        if !self.is_cached(log_offset, bytes.len())? {
            self.fetch(log_offset, bytes.len(), 0)?;
        }
        check_record(&bytes, log_offset).map(|view| view.store_timestamp_ms)
    }

    /// The start of the file after the one that contains `log_offset`.
    pub(crate) fn next_segment_start(&self, log_offset: i64) -> i64 {
        let bytes = self.options.segment_bytes as i64;
        log_offset - log_offset.rem_euclid(bytes) + bytes
    }
}

/// Parses a record and checks that its stored offset matches its position.
#[inline]
pub(crate) fn check_record(bytes: &[u8], log_offset: i64) -> Result<RecordView<'_>, ReadError> {
    check_parsed(RecordView::parse(bytes), log_offset)
}

/// Like `check_record`, for a record that is already parsed.
#[inline(always)]
pub(crate) fn check_parsed(
    parsed: Result<RecordView<'_>, RecordError>,
    log_offset: i64,
) -> Result<RecordView<'_>, ReadError> {
    let view = parsed.map_err(|error| ReadError::damaged(log_offset, error))?;
    if view.log_offset != log_offset {
        let stored = view.log_offset;
        return Err(ReadError::damaged(log_offset, format!("the record belongs at log offset {stored}")));
    }
    Ok(view)
}

/// Whether the header of `record` matches the message that a queue entry points to. This touches one cache line that is
/// about to be sent anyway, and keeps a corrupt queue from delivering the wrong message. It is false for a record that
/// may be a [filler].
#[inline]
pub(crate) fn is_record_of(record: &[u8], queue_id: i32, queue_offset: i64, log_offset: i64) -> bool {
    let Some(head) = record.first_chunk::<RECORD_BYTES_MIN>() else { return false };
    head[..4] == (record.len() as i32).to_be_bytes()
        && (head[4..8] == MAGIC_V1.to_be_bytes() || head[4..8] == MAGIC_V2.to_be_bytes())
        && head[12..16] == queue_id.to_be_bytes()
        && head[16..20] != filler::FLAG
        && head[20..28] == queue_offset.to_be_bytes()
        && head[28..36] == log_offset.to_be_bytes()
}
