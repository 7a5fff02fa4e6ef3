//! Reads of records that may have expired.

use std::io;

use bytes::Bytes;
use raptormq_store::{ReadError, Store};

/// Reads a record from the local commit log. Returns `None` if the log has no valid record at that offset, and an error
/// if that cannot be determined.
pub(crate) fn find(store: &Store, log_offset: i64) -> io::Result<Option<Bytes>> {
    match store.local_record(log_offset) {
        Err(ReadError::Io(error)) => Err(error),
        found => Ok(found.ok()),
    }
}
