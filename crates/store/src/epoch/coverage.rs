//! Which part of the group's log this store has, for comparison with the other members.
//!
//! The end of a log says nothing about its beginning: a store may have deleted unexpired files to free space, or
//! skipped damaged records during recovery.
//!
//! A file that was deleted as expired is not missing. The store records how far its log has expired, because the age of
//! the records no longer shows that once `fileReservedTime` is raised.

use std::sync::atomic::Ordering;

use super::files::Gap;
use crate::commit_log::Segment;
use crate::options::clean::CleanOptions;
use crate::store::{Shared, Store};

/// A file counts as expired this long before it expires, but at most a tenth of `fileReservedTime`. Members delete the
/// file at different moments, by their own clocks. The first member to do so must not look incomplete to the others.
const EXPIRY_MARGIN_MS: i64 = 600_000;
/// A store whose disk is at its limit is about to delete its oldest files, so it does not report them as unexpired.
/// That margin is the length of the log divided by this number. Without the margin, nearly equal disks would make all
/// members but one look incomplete.
const SPACE_MARGIN_PARTS: i64 = 10;
/// The lower bound of that margin, in files. Disks that differ by less than a file hold logs that differ by one file,
/// and by another file between the deletion rounds of two members.
const SPACE_MARGIN_FILES_MIN: i64 = 2;

/// The beginning of a log, and the state of its disk. Updated about once a second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogCoverage {
    /// Log offset of the first file.
    pub start: i64,
    /// Log offset from which no record is missing: `start`, or the end of the last damaged range.
    pub intact_from: i64,
    /// The first intact log offset that is not about to be deleted, for its age or for space; `None` in an empty log.
    pub unexpired_from: Option<i64>,
    /// Whether everything before `intact_from` has expired, or is about to under this store's `fileReservedTime`.
    pub lacks_only_expired: bool,
    /// Bytes that the log can grow before the disk is close to its limit; negative when the disk already is.
    pub spare_bytes: i64,
    /// Whether the disk is so full that unexpired files are deleted.
    pub deletes_unexpired: bool,
}

/// How far a log has expired.
#[derive(Clone, Copy, Default)]
pub(super) struct Expiry {
    /// See [`expired_before`].
    pub(super) before: i64,
    /// The offset that was last written to the disk.
    pub(super) on_disk: i64,
    /// When `before` last advanced in this run.
    pub(super) noted_at_ms: Option<i64>,
}

/// What retention has measured of the disks.
#[derive(Clone, Copy, Default)]
pub(crate) struct DiskSpace {
    /// See [`LogCoverage::spare_bytes`].
    pub(crate) spare_bytes: i64,
    /// Whether the usage is close to the limit above which unexpired files are deleted, or above that limit.
    pub(crate) is_near_limit: bool,
    /// Whether the usage is above that limit.
    pub(crate) is_scarce: bool,
}

impl Store {
    /// What the log covers; `None` without epochs. Does not wait for the disk.
    pub fn coverage(&self) -> Option<LogCoverage> {
        let measured = *self.shared.epochs.get()?.coverage.lock();

        // A file that was deleted since counts at once: an election may come before the next measurement.
        let start = measured.start.max(self.log_min_offset());
        let intact_from = measured.intact_from.max(start);
        let has_expired = intact_from > 0 && intact_from <= self.expired_before();

        Some(LogCoverage {
            start,
            intact_from,
            lacks_only_expired: measured.lacks_only_expired || has_expired,
            unexpired_from: measured.unexpired_from.map(|from| from.max(start)),
            ..measured
        })
    }

    /// The log offset before which the log has expired, under the retention that applied at the time. 0 without epochs.
    pub fn expired_before(&self) -> i64 {
        self.shared.epochs.get().map_or(0, |epochs| epochs.expiry.lock().before)
    }

    /// Records that the master's log has expired before this offset. A slave that was filled afterwards has never had those
    /// files, and must not miss them either. Does not wait for the disk.
    pub fn note_expired_at_master(&self, log_offset: i64) {
        self.shared.note_expired(log_offset.min(self.shared.intact_from()));
    }
}

fn with_expiry_margin(options: &CleanOptions, now_ms: i64) -> i64 {
    now_ms.saturating_add(EXPIRY_MARGIN_MS.min(options.reserved_ms / 10))
}

impl Shared {
    pub(crate) fn update_coverage(&self, options: &CleanOptions, space: DiskSpace, now_ms: i64) {
        let Some(epochs) = self.epochs.get() else { return };

        let DiskSpace { spare_bytes, is_near_limit, is_scarce } = space;
        let start = self.log.min_offset();
        let intact_from = self.intact_from();
        let soon_ms = with_expiry_margin(options, now_ms);

        let expired_end = self.log.end_of_files(|segment| self.is_file_expired(options, segment, soon_ms));
        let mut unexpired_from = expired_end.max(intact_from);
        if options.is_forcible && is_near_limit && spare_bytes < 0 {
            unexpired_from = unexpired_from.max(self.end_of_space_margin());
        }

        let coverage = LogCoverage {
            start,
            intact_from,
            unexpired_from: (unexpired_from < self.log.appended.value()).then_some(unexpired_from),
            lacks_only_expired: self.is_record_old(options, intact_from, soon_ms),
            spare_bytes,
            deletes_unexpired: options.is_forcible && is_scarce,
        };
        *epochs.coverage.lock() = coverage;
    }

    /// Records in memory that the log has expired before this offset.
    fn note_expired(&self, log_offset: i64) {
        let Some(epochs) = self.epochs.get() else { return };
        let mut expiry = epochs.expiry.lock();
        if log_offset > expiry.before {
            expiry.before = log_offset;
            expiry.noted_at_ms = Some(self.clock.now_ms());
        }
    }

    /// Records that the file which ends here is about to be deleted for its modification time. That time may be wrong,
    /// so the file counts as expired only if its records are old too.
    pub(crate) fn note_expired_file(&self, options: &CleanOptions, file_end: i64, now_ms: i64) {
        if self.epochs.get().is_none() {
            return;
        }

        if self.is_record_old(options, file_end, with_expiry_margin(options, now_ms)) {
            self.note_expired(file_end);
            self.persist_expired();
        }
    }

    /// Records that the files before the log have expired, if retention would delete them now. The files may have
    /// been deleted early to free space, or by a release that kept no record.
    pub(crate) fn expire_absent_files(&self, options: &CleanOptions, now_ms: i64) {
        let Some(epochs) = self.epochs.get() else { return };
        let intact_from = self.intact_from();

        let mut expiry = epochs.expiry.lock();
        let is_noted_in_future =
            expiry.noted_at_ms.is_some_and(|at_ms| at_ms > now_ms.saturating_add(EXPIRY_MARGIN_MS));
        if is_noted_in_future {
            // The clock was ahead and has been corrected, so the files are judged again.
            expiry.before = 0;
            expiry.noted_at_ms = None;
        }
        if intact_from <= expiry.before {
            return;
        }
        drop(expiry);

        if !self.clean.is_kept(intact_from) && self.is_record_old(options, intact_from, now_ms) {
            self.note_expired(intact_from);
        }
    }

    /// Writes the expired offset to the disk, if it has changed.
    pub(crate) fn persist_expired(&self) {
        let Some(epochs) = self.epochs.get() else { return };
        let Expiry { before, on_disk, .. } = *epochs.expiry.lock();
        // The file holds one offset, and a damaged range within the log matters more.
        if before == on_disk || self.damaged_until.load(Ordering::Acquire) > self.log.min_offset() {
            return;
        }

        // During a change of role, or after an error, the next step tries again.
        let Some(files) = epochs.files.try_lock() else { return };
        match files.write_gap(Gap::ExpiredBefore(before)) {
            Ok(()) => epochs.expiry.lock().on_disk = before,
            Err(error) => tracing::debug!(%error, "cannot record how far the commit log has expired; will retry"),
        }
    }

    /// See [`LogCoverage::intact_from`].
    fn intact_from(&self) -> i64 {
        self.log.min_offset().max(self.damaged_until.load(Ordering::Acquire))
    }

    /// The end of the files that a store which is short of space deletes next.
    fn end_of_space_margin(&self) -> i64 {
        let start = self.log.min_offset();
        let log_bytes = self.log.appended.value() - start;
        let bytes_min = SPACE_MARGIN_FILES_MIN * self.options.segment_bytes as i64;
        let margin_bytes = (log_bytes / SPACE_MARGIN_PARTS).max(bytes_min);
        self.log.end_of_files(|segment| segment.end <= start + margin_bytes)
    }

    fn is_file_expired(&self, options: &CleanOptions, segment: &Segment, at_ms: i64) -> bool {
        if self.clean.is_kept(segment.end) {
            return false;
        }

        // A file that was copied late has a recent modification time, so the record after the file counts too.
        self.is_record_old(options, segment.end, at_ms)
            || self.disk.modified_ms(&segment.path).is_ok_and(|modified_ms| options.is_old(modified_ms, at_ms))
    }

    fn is_record_old(&self, options: &CleanOptions, log_offset: i64, at_ms: i64) -> bool {
        match self.log.try_probe_record(log_offset, |record| record.store_timestamp_ms) {
            Ok(Some(stored_ms)) => options.is_old(stored_ms, at_ms),
            Ok(None) | Err(_) => false,
        }
    }
}
