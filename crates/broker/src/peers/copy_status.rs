//! The status of a slave's copies of its master's tables, for the health check and for the master's stop.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;

/// How long a slave's report counts. Slaves report every second.
const REPORT_LIFETIME: Duration = Duration::from_secs(3);

/// The two kinds of tables, which are copied independently.
#[derive(Default)]
pub(crate) struct TableCopies {
    /// Topics, groups, offsets and request modes. With elections also users.
    pub(crate) tables: CopyStatus,
    /// Users and policies.
    pub(crate) users: CopyStatus,
    pub(crate) at_slaves: CopiedVersions,
}

/// At a master: the [version](crate::tables::polling::version) that each slave has last reported, and when.
#[derive(Default)]
pub(crate) struct CopiedVersions(Mutex<BTreeMap<SocketAddr, (Option<i64>, Instant)>>);

impl CopiedVersions {
    pub(crate) fn record(&self, slave: SocketAddr, version: Option<i64>) {
        let mut reports = self.0.lock();
        reports.retain(|_, (_, at)| at.elapsed() < REPORT_LIFETIME);
        reports.insert(slave, (version, Instant::now()));
    }

    /// Whether a slave that is still reporting has another version.
    pub(crate) fn any_lacks(&self, version: i64) -> bool {
        self.0.lock().values().any(|(copied, at)| *copied != Some(version) && at.elapsed() < REPORT_LIFETIME)
    }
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
    /// Lag is not monitored, or the master does not report it (4.x).
    #[default]
    Unknown,
    /// No master was connected at the last check.
    NotQueried,
    Bytes(u64),
}
