//! Appending replicated data: the same bytes at the same offsets as on the master.

use std::io;
use std::sync::atomic::Ordering;

use super::{CommitLog, PREPARE_AT_PERCENT};
use crate::staging::PutStatus;

/// Whole records that follow the end of the log, within one file.
pub(crate) struct CopiedRun<'a> {
    /// The log offset that the records were checked against.
    pub(crate) start: i64,
    pub(crate) bytes: &'a [u8],
    /// Where the last record begins, if there is one.
    pub(crate) last_record: Option<i64>,
    /// Store timestamp of that record, 0 without one.
    pub(crate) store_timestamp_ms: i64,
    /// Whether the run ends with a blank record's header, so that the log continues in the next file.
    pub(crate) ends_file: bool,
}

impl CommitLog {
    /// Starts an empty log at a non-zero offset. Returns `false` if the log has begun or the offset is not a file
    /// boundary.
    pub(crate) fn begin_at(&self, log_offset: i64) -> io::Result<bool> {
        // A crash leaves the file that was prepared for offset 0.
        if self.appended.value() == 0 && !self.segments.read().is_empty() {
            self.start_again_at(0)?;
        }
        let mut tail = self.tail.lock();
        if !self.options.is_segment_start(log_offset) || !self.segments.read().is_empty() || tail.offset != 0 {
            return Ok(false);
        }
        tail.offset = log_offset;
        self.appended.advance(log_offset);
        self.flushed.advance(log_offset);
        // The background thread may have prepared a file for offset 0.
        self.discard_prepared()?;
        self.want_segment();
        Ok(true)
    }

    /// Creates the file of an empty log, so that its start survives a restart.
    pub(crate) fn add_first_file(&self) -> io::Result<()> {
        self.roll(&mut self.tail.lock()).map_err(|status| io::Error::other(status.name()))
    }

    /// Writes a run of records at the end of the log. As in [`append`](CommitLog::append), `hand_over` is called just
    /// before the lock is released. After an error the log is unchanged.
    pub(crate) fn append_copy<G>(&self, run: &CopiedRun<'_>, hand_over: impl FnOnce() -> G) -> io::Result<G> {
        let mut tail = self.tail.lock();
        if self.has_failed() || (tail.unwiped > 0 && !self.wipe(&mut tail)) {
            return Err(io::Error::other("the commit log is not writable after an earlier disk error"));
        }
        if tail.offset != run.start {
            return Err(io::Error::other("a message was appended meanwhile"));
        }
        if tail.segment.as_ref().is_none_or(|segment| segment.end <= tail.offset) {
            self.roll(&mut tail).map_err(|status: PutStatus| io::Error::other(status.name()))?;
        }
        self.write_end(&mut tail, run.bytes)?;
        if run.ends_file {
            tail.offset = tail.segment.as_ref().map_or(tail.offset, |segment| segment.end);
        }
        tail.last_record = run.last_record.unwrap_or(tail.last_record);
        tail.store_timestamp_ms = tail.store_timestamp_ms.max(run.store_timestamp_ms);
        self.appended.advance(tail.offset);
        if !tail.has_requested_next && tail.is_used(PREPARE_AT_PERCENT) {
            tail.has_requested_next = true;
            self.wants_segment.store(true, Ordering::Release);
        }
        Ok(hand_over())
    }

    /// Writes the padding that follows the header of a file's final blank record.
    pub(crate) fn fill_blank(&self, log_offset: i64, bytes: &[u8]) -> io::Result<()> {
        match self.segment(log_offset) {
            // A new file has zeros there already.
            Some(segment) if bytes.iter().any(|byte| *byte != 0) => {
                segment.file.write_at((log_offset - segment.start) as u64, bytes)
            }
            _ => Ok(()),
        }
    }
}
