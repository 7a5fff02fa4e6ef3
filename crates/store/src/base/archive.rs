//! The interface to messages that have left the local disk.

use std::io;
use std::ops::{Range, RangeInclusive};
use std::sync::atomic::{AtomicI64, Ordering};

use bytes::Bytes;

/// Whether a call may wait for the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// Use only what is in memory, and fail with [`io::ErrorKind::WouldBlock`] otherwise.
    No,
    /// Wait for a few seconds at most, and fail with another kind of error after that.
    Yes,
}

/// Consecutive records of one queue, exactly as they were in the log.
#[derive(Clone, Debug)]
pub struct ArchivedRecords {
    /// The queue offsets of their messages.
    pub offsets: Range<i64>,
    /// The records, back to back. Their checksum was verified.
    pub bytes: Bytes,
}

/// Keeps messages after their log files are deleted. `None` always means that there is no such message. If that is not
/// known, the result is an error.
#[allow(clippy::too_many_arguments, reason = "a queue or a key is named by two of them")]
pub trait Archive: Send + Sync {
    /// Whether a topic's messages are archived. Depends only on the name, and takes no lock.
    fn keeps(&self, topic: &str) -> bool;

    /// The records around `offset`, or the first ones after it. Records stored before `not_before_ms` may be left out.
    fn read(
        &self,
        topic: &str,
        queue_id: i32,
        offset: i64,
        not_before_ms: i64,
        wait: Wait,
    ) -> io::Result<Option<ArchivedRecords>>;

    /// The offset of the queue's first message that was stored at or after a time.
    fn offset_by_time(&self, topic: &str, queue_id: i32, timestamp_ms: i64) -> io::Result<Option<i64>>;

    /// Roughly when the message at an offset was stored, as far as that is known without a request.
    fn approximate_time(&self, _topic: &str, _queue_id: i32, _offset: i64) -> Option<i64> {
        None
    }

    /// The record at a log offset, unless it has expired or its topic was deleted.
    fn record(&self, log_offset: i64, wait: Wait) -> io::Result<Option<Bytes>>;

    /// The last `count_max` records before `log_end` that may have this topic and index key, in the order of the log.
    fn query(
        &self,
        topic: &str,
        key: &str,
        count_max: usize,
        stored_ms: RangeInclusive<i64>,
        log_end: i64,
    ) -> io::Result<Vec<Bytes>>;

    /// Like [`Archive::query`], but a search that cannot finish returns what it has found, along with its error.
    fn query_partly(
        &self,
        topic: &str,
        key: &str,
        count_max: usize,
        stored_ms: RangeInclusive<i64>,
        log_end: i64,
        _wait: Wait,
    ) -> (Vec<Bytes>, Option<io::Error>) {
        match self.query(topic, key, count_max, stored_ms, log_end) {
            Ok(records) => (records, None),
            Err(error) => (Vec::new(), Some(error)),
        }
    }

    /// Called before a topic or one of its queues is deleted. Its records before `log_end` must never be returned
    /// again, even after a crash. Waits only for the local disk.
    fn forget(&self, topic: &str, queue_id: Option<i32>, log_end: i64) -> io::Result<()>;
}

/// The latest time with which the age of messages is measured, whatever the store's clock says.
pub(crate) struct ExpiryLimit(AtomicI64);

impl Default for ExpiryLimit {
    fn default() -> ExpiryLimit {
        ExpiryLimit(AtomicI64::new(i64::MAX))
    }
}

impl ExpiryLimit {
    pub(crate) fn set(&self, limit_ms: i64) {
        self.0.store(limit_ms, Ordering::Relaxed);
    }

    pub(crate) fn apply(&self, now_ms: i64) -> i64 {
        now_ms.min(self.0.load(Ordering::Relaxed))
    }
}
