//! The status of what a slave copies from its master besides the log.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwapOption;
use raptormq_remoting::Connection;

/// The two kinds of tables, which are copied independently.
#[derive(Default)]
pub(crate) struct TableCopies {
    /// Topics, groups, offsets and request modes. With elections also users.
    pub(crate) tables: CopyStatus,
    /// Users and policies.
    pub(crate) users: CopyStatus,
}

/// The results of repeated attempts. Reading never blocks.
#[derive(Default)]
pub(crate) struct CopyStatus {
    success_count: AtomicU64,
    failure: ArcSwapOption<String>,
}

impl CopyStatus {
    /// Records the result of an attempt. The error is shown without authentication, so it must contain no secret.
    pub(crate) fn record<T, E: ToString>(&self, result: &Result<T, E>) {
        self.failure.store(result.as_ref().err().map(|error| Arc::new(error.to_string())));
        self.success_count.fetch_add(result.is_ok().into(), Ordering::Relaxed);
    }

    pub(crate) fn success_count(&self) -> u64 {
        self.success_count.load(Ordering::Relaxed)
    }

    /// Why the last attempt failed, if it did.
    pub(crate) fn failure(&self) -> Option<Arc<String>> {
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
    /// It has become the master without them.
    Missing,
    /// When the log had restarted this often.
    Installed(u64),
    /// The same, but only for the compacted queues. Once this connection closes, the master may have been upgraded.
    FromOlderMaster(u64, Option<Connection>),
}

impl QueueEndsCopy {
    pub(crate) fn is_installed(&self, restart_count: u64) -> bool {
        matches!(self, Self::Installed(count) | Self::FromOlderMaster(count, _) if *count == restart_count)
    }

    pub(crate) fn may_get_more(&self) -> bool {
        matches!(self, Self::FromOlderMaster(_, connection) if connection.as_ref().is_none_or(Connection::is_closed))
    }
}
