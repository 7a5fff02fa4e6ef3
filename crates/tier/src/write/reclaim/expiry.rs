//! When the runs of a segment die, and when that is worth a rewrite.

use raptormq_protocol::collections::DynSort;

use super::ReclaimOptions;
use crate::catalog::{Catalog, DEFAULT_SCOPE};
use crate::segment::{Run, Segment};

/// How long the messages of all topics stay in the bucket.
pub(super) struct Retention<'a> {
    catalog: &'a Catalog,
    /// See [`ReclaimOptions::expires_before`].
    expires_before: i64,
}

/// When each run of a segment dies.
pub(super) struct Deaths {
    runs: Vec<Death>,
    /// Whether a run is kept only because an earlier segment has later timestamps.
    pub(super) depends_on_earlier_segments: bool,
    /// The lowest log offset at which a run ends that may not expire yet.
    pub(super) pinned_at: Option<i64>,
}

#[derive(Clone, Copy)]
struct Death {
    at_ms: i64,
    bytes: u64,
    /// Whether the catalog has dropped the run already, so that no clock matters.
    is_deleted: bool,
}

impl Retention<'_> {
    pub(super) fn new<'a>(catalog: &'a Catalog, options: &ReclaimOptions) -> Retention<'a> {
        Retention { catalog, expires_before: options.expires_before }
    }

    pub(super) fn shortest_ms(&self) -> i64 {
        self.catalog.reserved().map(|(_, reserved_ms)| reserved_ms).fold(self.catalog.default_reserved_ms(), i64::min)
    }

    /// When a segment has expired, whatever its topics are.
    pub(super) fn end_of_any(&self, segment: &Segment) -> i64 {
        if segment.log.end > self.expires_before {
            return i64::MAX;
        }
        let held = self.catalog.holds().map(|(_, hold)| hold.reserved_ms);
        let all = self.catalog.reserved().map(|(_, reserved_ms)| reserved_ms).chain(held);
        expiry_ms(segment.last_ms, all.fold(self.catalog.kept_ms(DEFAULT_SCOPE), i64::max))
    }

    /// When a run expires, whether the catalog has it or not.
    pub(super) fn end_of_run(&self, run: &Run) -> i64 {
        let may_expire = run.last_log_offset < self.expires_before;
        if may_expire { expiry_ms(run.last_ms, self.catalog.kept_ms(&run.topic)) } else { i64::MAX }
    }

    /// The deaths of a segment's runs. None was deleted before `intact_ms`.
    pub(super) fn deaths<'r>(&self, segment: &Segment, runs: impl Iterator<Item = &'r Run>, intact_ms: i64) -> Deaths {
        let earlier = self.catalog.segments().iter().take_while(|other| other.id != segment.id);
        let earlier_ms = earlier.map(|other| other.last_ms).max().unwrap_or(i64::MIN);
        let (mut depends_on_earlier_segments, mut pinned_at) = (false, None);
        let death = |run: &Run| {
            let queue = self.catalog.queue(&run.topic, run.queue_id).filter(|_| self.catalog.is_live(run));
            let Some(queue) = queue else { return Death { at_ms: intact_ms, bytes: run.bytes, is_deleted: true } };
            if run.last_log_offset >= self.expires_before {
                pinned_at = Some(run.last_log_offset.min(pinned_at.unwrap_or(i64::MAX)));
                return Death { at_ms: i64::MAX, bytes: run.bytes, is_deleted: false };
            }
            // Dropping a run drops all before it, which may have later timestamps if the clock was set back.
            let waits = run.offsets.start > queue.offsets.start && earlier_ms > run.last_ms;
            depends_on_earlier_segments |= waits;
            let at_ms = expiry_ms(if waits { earlier_ms } else { run.last_ms }, self.catalog.kept_ms(&run.topic));
            Death { at_ms, bytes: run.bytes, is_deleted: false }
        };
        Deaths { runs: runs.map(death).collect(), depends_on_earlier_segments, pinned_at }
    }
}

/// The first time at which a message is older than its retention.
fn expiry_ms(stored_ms: i64, reserved_ms: i64) -> i64 {
    stored_ms.saturating_add(reserved_ms).saturating_add(1)
}

impl Deaths {
    /// When to drop the dead runs: once half of the bytes are dead or one run has been for `wait_ms`. If all are dead
    /// within that time, then only at that point, since a removal copies nothing.
    pub(super) fn due_ms(&self, wait_ms: i64) -> i64 {
        let mut runs = self.runs.clone();
        runs.dyn_sort_by_key(|run| run.at_ms);
        let (Some(first), Some(last)) = (runs.first(), runs.last()) else { return i64::MIN };
        let deadline_ms = first.at_ms.saturating_add(wait_ms);
        if last.at_ms <= deadline_ms {
            return last.at_ms;
        }
        let mut to_half = runs.iter().map(|run| run.bytes).sum::<u64>().div_ceil(2);
        let half = runs.iter().find(|run| {
            to_half = to_half.saturating_sub(run.bytes);
            to_half == 0
        });
        half.map_or(deadline_ms, |run| run.at_ms.min(deadline_ms))
    }

    pub(super) fn is_dead(&self, index: usize, now_ms: i64) -> bool {
        self.runs[index].is_deleted || self.runs[index].at_ms <= now_ms
    }

    pub(super) fn has_deleted(&self) -> bool {
        self.runs.iter().any(|run| run.is_deleted)
    }

    pub(super) fn is_all_deleted(&self) -> bool {
        self.runs.iter().all(|run| run.is_deleted)
    }

    /// The times at which the live runs expire.
    pub(super) fn expiries(&self) -> impl Iterator<Item = i64> {
        self.runs.iter().filter(|run| !run.is_deleted).map(|run| run.at_ms)
    }
}
