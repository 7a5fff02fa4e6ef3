//! The status of what a slave copies from its master besides the log.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwapOption;
use raptormq_remoting::Connection;

use crate::tables::CopyError;
use crate::tables::peer::PeerError;
use crate::tables::users::{UnreadableUsers, UsersError};

/// The two kinds of tables, which are copied independently.
#[derive(Default)]
pub(crate) struct TableCopies {
    /// Topics, groups, offsets and request modes. With elections also users.
    pub(crate) tables: CopyStatus,
    /// Users and policies.
    pub(crate) users: CopyStatus,
}

impl TableCopies {
    /// Records the result of a read of the journal, and passes the result on.
    pub(crate) fn record_journal<T>(&self, result: io::Result<T>) -> io::Result<T> {
        match result {
            Ok(value) => {
                self.tables.record_success();
                Ok(value)
            }
            Err(error) => {
                let kind = error.kind();
                let failure = self.tables.record_failure(CopyFailure::Journal(error));
                Err(io::Error::new(kind, failure))
            }
        }
    }

    /// Whether the last read of the journal found users that this member cannot decrypt.
    pub(crate) fn has_unreadable_users(&self) -> bool {
        let failure = self.tables.failure();
        let Some(CopyFailure::Journal(error)) = failure.as_deref() else { return false };
        matches!(UnreadableUsers::cause_of(error), Some(UnreadableUsers::CannotDecrypt))
    }
}

/// Why an attempt to copy tables failed. The text is shown without authentication, so it must contain no secret.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CopyFailure {
    #[error("no name server has reported a master yet")]
    NoMaster,
    #[error("the master's store is empty, but this slave has messages; promote this slave")]
    MasterIsEmpty,
    #[error("the connection to the master has closed")]
    ConnectionClosed,
    #[error(transparent)]
    Peer(#[from] PeerError),
    /// This slave's log or history does not fit the master's. The cause is a type of `cluster`, which is a higher layer.
    #[error(transparent)]
    Log(Box<dyn std::error::Error + Send + Sync>),
    #[error(transparent)]
    Tables(#[from] CopyError),
    #[error(transparent)]
    Users(UsersError),
    #[error(transparent)]
    Journal(io::Error),
}

/// The results of repeated attempts. Reading never blocks.
#[derive(Default)]
pub(crate) struct CopyStatus {
    success_count: AtomicU64,
    failure: ArcSwapOption<CopyFailure>,
}

impl CopyStatus {
    pub(crate) fn record_success(&self) {
        self.failure.store(None);
        self.success_count.fetch_add(1, Ordering::Relaxed);
    }

    /// Records a failed attempt, and returns the failure so that the caller can report it too.
    pub(crate) fn record_failure(&self, failure: CopyFailure) -> Arc<CopyFailure> {
        let failure = Arc::new(failure);
        self.failure.store(Some(Arc::clone(&failure)));
        failure
    }

    pub(crate) fn success_count(&self) -> u64 {
        self.success_count.load(Ordering::Relaxed)
    }

    /// Why the last attempt failed, if it did.
    pub(crate) fn failure(&self) -> Option<Arc<CopyFailure>> {
        self.failure.load_full()
    }
}

/// How far a slave's log is behind its master's.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum SlaveLag {
    /// Lag is not monitored, or the master has not reported it.
    #[default]
    Unknown,
    /// No master was connected at the last check.
    NotQueried,
    Bytes(u64),
}

/// Whether this process has copied where the queues ended at the start of its log.
#[derive(Default, PartialEq)]
pub(crate) enum QueueEndsCopy {
    #[default]
    Unchecked,
    /// This broker has become the master without the ends.
    Missing,
    /// The ends were copied when the log had restarted this many times.
    Installed(u64),
    /// Like `Installed`, but the master offered only the ends of the compacted queues. Once this connection closes,
    /// the master may have been upgraded.
    FromOlderMaster(u64, Option<Connection>),
}

impl QueueEndsCopy {
    pub(crate) fn is_installed(&self, restart_count: u64) -> bool {
        matches!(self, Self::Installed(count) | Self::FromOlderMaster(count, _) if *count == restart_count)
    }

    /// Whether the master offered only some of the ends, and may have been upgraded since.
    pub(crate) fn may_get_more(&self) -> bool {
        matches!(self, Self::FromOlderMaster(_, connection) if connection.as_ref().is_none_or(Connection::is_closed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::obstacle::CANNOT_DECRYPT;

    #[test]
    fn unreadable_users_are_recognized_by_type_and_not_by_text_or_kind() {
        let copies = TableCopies::default();
        let lookalike = io::Error::new(io::ErrorKind::PermissionDenied, CANNOT_DECRYPT);
        assert!(UnreadableUsers::cause_of(&lookalike).is_none());
        copies.record_journal::<()>(Err(lookalike)).unwrap_err();
        assert!(!copies.has_unreadable_users());

        let error = copies.record_journal::<()>(Err(io::Error::other(UnreadableUsers::CannotDecrypt))).unwrap_err();
        assert_eq!(error.to_string(), CANNOT_DECRYPT);
        assert!(copies.has_unreadable_users());

        copies.record_journal(Ok(())).unwrap();
        assert!(!copies.has_unreadable_users());
        assert_eq!(copies.tables.success_count(), 1);
    }
}
