//! Messages that have left the local disk. The store reads them through an [`Archive`], so that callers see one queue.

use std::io;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use bytes::Bytes;

use crate::store::Store;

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
pub trait Archive: Send + Sync {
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

    /// The record at a log offset, unless it has expired or its topic was deleted.
    fn record(&self, log_offset: i64, wait: Wait) -> io::Result<Option<Bytes>>;

    /// Up to `count_max` records before `log_end` that may have this topic and index key, in the order of the log.
    fn query(
        &self,
        topic: &str,
        key: &str,
        count_max: usize,
        stored_ms: RangeInclusive<i64>,
        log_end: i64,
    ) -> io::Result<Vec<Bytes>>;

    /// Called before a topic or one of its queues is deleted. Its records before `log_end` must never be returned
    /// again, even after a crash. Waits only for the local disk.
    fn forget(&self, topic: &str, queue_id: Option<i32>, log_end: i64) -> io::Result<()>;
}

impl Store {
    /// Reads old messages through `archive` from now on.
    pub fn set_archive(&self, _archive: Arc<dyn Archive>) {
        todo!()
    }

    /// Allows retention to delete the log before this offset.
    pub fn set_archived_to(&self, _log_offset: i64) {
        todo!()
    }

    /// Sets the first offset that the archive has of a queue; `None` if it has nothing. Does not wait for the disk.
    pub fn set_archived_from(&self, _topic: &str, _queue_id: i32, _offset: Option<i64>) {
        todo!()
    }

    /// Makes a queue without local messages continue at `end`, where its archived messages end. Creates the queue if
    /// necessary, and survives a restart. Does nothing to a queue that has local messages or has reached `end`.
    pub fn continue_queue_at(&self, _topic: &str, _queue_id: i32, _queue_type: crate::QueueType, _end: i64) -> io::Result<()> {
        todo!()
    }

    /// Makes a topic's messages unreadable once they are this old; `None` removes the limit. Needs no archive.
    pub fn set_reserve_time(&self, _topic: &str, _reserved_ms: Option<i64>) {
        todo!()
    }
}
