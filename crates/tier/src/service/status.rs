//! The state of a tier as operators see it: in metrics, health checks and the log.

use raptormq_config::TERMINAL;
use raptormq_protocol::message::record::RecordView;
use raptormq_store::Store;

use super::Host;
use super::shared::Shared;
use crate::Error;
use crate::read::ReadCounters;

/// The state, for metrics and health checks.
#[derive(Clone, Debug)]
pub struct Status {
    /// The URL of the bucket.
    pub url: String,
    /// Whether this broker is the master that holds the catalog.
    pub is_uploader: bool,
    /// The current problem; `None` while no task is failing.
    pub error: Option<Error>,
    /// The steps that have failed since the start.
    pub error_count: u64,
    /// The log offset up to which the bucket is known to have this store's log.
    pub uploaded_to: i64,
    /// The confirmed bytes of the log after it.
    pub lag_bytes: u64,
    /// The age of the first record after it; 0 if there is none.
    pub lag_ms: i64,
    /// Every message that was confirmed before this time is uploaded.
    pub complete_ms: i64,
    /// The number of segments in the bucket.
    pub segment_count: usize,
    /// Their bytes.
    pub bytes: u64,
    /// The bytes of the new segments that this broker has uploaded since its start.
    pub uploaded_bytes: u64,
    /// The statistics of reads.
    pub reads: ReadCounters,
}

/// The part of the status that the tier's thread maintains.
#[derive(Default)]
pub(super) struct Report {
    pub(super) is_uploader: bool,
    /// Whether a last upload is likely to succeed.
    pub(super) can_upload: bool,
    pub(super) error: Option<Error>,
    pub(super) error_count: u64,
    pub(super) uploaded_bytes: u64,
    /// The log offset and store time of the first record that is not uploaded.
    oldest: Option<(i64, i64)>,
    has_reported_unsaved: bool,
    /// The most important error of a master's tasks, and whether its uploads are failing.
    task_error: Option<Error>,
    are_uploads_failing: bool,
}

impl Status {
    /// False if an operator must act. An outage of the bucket ends by itself, and does not count.
    pub fn is_healthy(&self) -> bool {
        self.error.as_ref().is_none_or(|error| !error.needs_operator())
    }

    pub(super) fn collect(shared: &Shared, host: &dyn Host, reads: ReadCounters) -> Status {
        let catalog = shared.catalog.read();
        let complete_ms = catalog.progress().complete_ms;
        let segment_count = catalog.segments().len();
        let bytes = catalog.segments().iter().map(|segment| segment.bytes).sum();
        drop(catalog);

        let store = host.store();
        let uploaded_to = shared.verified_to();
        let lag_bytes = (confirmed_end(store) - uploaded_to.max(store.log_min_offset())).max(0) as u64;

        let report = shared.report.lock();
        let lag_ms = match report.oldest {
            Some((_, stored_ms)) if lag_bytes > 0 => host.now_ms().saturating_sub(stored_ms).max(0),
            _ => 0,
        };
        Status {
            url: shared.bucket.url().to_owned(),
            is_uploader: report.is_uploader,
            error: report.error.clone(),
            error_count: report.error_count,
            uploaded_to,
            lag_bytes,
            lag_ms,
            complete_ms,
            segment_count,
            bytes,
            uploaded_bytes: report.uploaded_bytes,
            reads,
        }
    }
}

impl super::Tier {
    /// Whether this broker cannot use its bucket until an operator acts. Does not block. Being fenced does not count,
    /// because it happens to each deposed master.
    pub fn is_unusable(&self) -> bool {
        let report = self.shared.report.lock();
        report.error.as_ref().is_some_and(|error| error.needs_operator() && error.kind != crate::ErrorKind::Fenced)
    }
}

impl Report {
    /// Records the outcome of a step, and logs it if the kind of problem has changed.
    pub(super) fn note(&mut self, mut error: Option<Error>) {
        self.error_count += u64::from(error.is_some());
        self.can_upload = self.is_uploader && error.is_none() && !self.are_uploads_failing;
        if error.is_none() && self.is_uploader {
            error = self.task_error.clone();
        }

        match (&error, &self.error) {
            (Some(new), Some(old)) if new.kind == old.kind => {}
            (Some(new), _) if new.needs_operator() => {
                tracing::warn!(target: TERMINAL, "tiered storage has stopped: {new}")
            }
            (Some(new), _) => tracing::warn!(error = %new, "tiered storage is interrupted; retrying"),
            (None, Some(_)) => tracing::info!("tiered storage has resumed"),
            (None, None) => {}
        }
        self.error = error;
    }

    pub(super) fn set_task_error(&mut self, error: Option<Error>, are_uploads_failing: bool) {
        self.task_error = error;
        self.are_uploads_failing = are_uploads_failing;
    }

    /// Logs the first failure to write the state file.
    pub(super) fn note_unsaved(&mut self, error: &Error) {
        if !std::mem::replace(&mut self.has_reported_unsaved, true) {
            tracing::warn!(%error, "cannot persist the state of tiered storage; retrying");
        }
    }
}

/// Looks up the time of the first record that is not uploaded. May read from the disk.
pub(super) fn measure_lag(shared: &Shared, host: &dyn Host) {
    let store = host.store();
    let first = shared.verified_to().max(store.log_min_offset());
    if shared.report.lock().oldest.is_some_and(|(log_offset, _)| log_offset == first) {
        return;
    }

    let mut oldest = None;
    if first < confirmed_end(store) {
        let first_ms = stored_ms(store, first).unwrap_or_else(|| host.now_ms());
        oldest = Some((first, first_ms));
    }
    shared.report.lock().oldest = oldest;
}

/// The store time of the local record at a log offset, if one starts there.
pub(super) fn stored_ms(store: &Store, log_offset: i64) -> Option<i64> {
    let record = store.local_record(log_offset).ok()?;
    let view = RecordView::parse(&record).ok()?;
    Some(view.store_timestamp_ms)
}

/// The end of the part of the log that is never truncated.
pub(super) fn confirmed_end(store: &Store) -> i64 {
    store.confirmed().map_or(i64::MAX, |confirmed| confirmed.value()).min(store.log_max_offset())
}
