//! Keeps the last snapshot of the tables in the log.
//!
//! Every member keeps its log from the last snapshot that is confirmed and applied. So that older files can expire, a
//! master usually writes a snapshot into each new file. If the tables are large for the files, snapshots would then
//! outweigh the messages, so the master postpones them.

use std::io;

use raptormq_store::Store;

use super::entry::{self, Extent, Kind, PART_BYTES_MAX};
use super::floor::Floor;
use crate::core::Core;
use crate::metadata::names;

/// A large snapshot is repeated when the log has grown by this multiple of its size.
const SPACING_FACTOR: i64 = 16;
/// It is also repeated when it has this age, so that its file can expire although the log grows slowly.
const AGE_MS_MAX: u64 = 60_000;

/// What is known about the journal's last snapshot.
#[derive(Default)]
pub(super) struct LastSnapshot {
    /// The snapshot for which retention was last adjusted, once it was confirmed and applied.
    settled: Option<i64>,
    found: Found,
    found_ms: i64,
}

#[derive(Clone, Copy, Default)]
enum Found {
    /// The journal has never had a snapshot, is out of date, or is unreadable.
    #[default]
    Nothing,
    Whole(Extent),
    /// The log begins after the snapshot's start.
    CutOff,
}

impl LastSnapshot {
    /// Finds the snapshot in a log that was just opened, and lets retention delete the files before it.
    pub(super) fn at_start(store: &Store, floor: &Floor) -> LastSnapshot {
        LastSnapshot { found: keep(store, floor, i64::MAX).last, ..LastSnapshot::default() }
    }

    /// Adjusts retention, unless that was done for the snapshot at this log offset. The broker has applied the journal
    /// before the queue offset `applied_end`.
    pub(super) fn update(&mut self, core: &Core, floor: &Floor, snapshot: Option<i64>, applied_end: i64) {
        if snapshot.is_some() && snapshot == self.settled {
            return;
        }

        let kept = keep(&core.store, floor, applied_end);
        let settled = if kept.is_last_pending { None } else { snapshot };
        *self = LastSnapshot { settled, found: kept.last, found_ms: core.now_ms() };
    }

    /// Whether this broker's log lacked the snapshot's start when the snapshot was looked up.
    pub(super) fn was_cut_off(&self) -> bool {
        matches!(self.found, Found::CutOff)
    }

    /// Whether a member whose log begins at this offset cannot read the snapshot.
    pub(super) fn begins_before(&self, log_start: i64) -> bool {
        match self.found {
            Found::Nothing => false,
            Found::Whole(extent) => extent.log_offset < log_start,
            Found::CutOff => true,
        }
    }

    /// Whether the snapshot is large, and can still stand in for a snapshot in the last log file.
    pub(super) fn may_postpone_next(&self, core: &Core) -> bool {
        let Found::Whole(extent) = self.found else { return false };
        let grown_bytes = core.store.log_max_offset() - extent.log_offset;
        is_large(&core.store, extent)
            && grown_bytes < extent.bytes * SPACING_FACTOR
            && core.now_ms().abs_diff(self.found_ms) < AGE_MS_MAX
            && !core.store.is_retention_blocked_by_tables()
    }
}

/// The snapshots from the last one that is confirmed and applied. Later ones may still be truncated.
#[derive(Default)]
struct Kept {
    /// The start of the first whole snapshot among them.
    from: Option<i64>,
    last: Found,
    /// Whether the last snapshot is unconfirmed or not applied.
    is_last_pending: bool,
}

/// Lets retention delete the part of the log that the journal does not need.
pub(super) fn release_unneeded(store: &Store, floor: &Floor) {
    keep(store, floor, i64::MAX);
}

/// Keeps the snapshot that is appended next, also if no earlier snapshot holds retention back.
pub(super) fn keep_next(store: &Store) {
    store.keep_tables_from(store.tables_from().min(store.log_max_offset()));
}

fn keep(store: &Store, floor: &Floor, applied_end: i64) -> Kept {
    match find(store, floor, applied_end) {
        Ok(kept) => {
            match kept.last {
                // The first parts of the next snapshot must outlast the arrival of its end.
                Found::CutOff => keep_next(store),
                Found::Nothing | Found::Whole(_) => store.keep_tables_from(kept.from.unwrap_or(i64::MAX)),
            }
            kept
        }
        Err(error) => {
            tracing::warn!(%error, "cannot find the last snapshot of the tables; keeping its log files until the next one");
            Kept::default()
        }
    }
}

fn find(store: &Store, floor: &Floor, applied_end: i64) -> io::Result<Kept> {
    let mut kept = Kept::default();
    let Some(queue) = store.queue(names::METADATA_TOPIC, names::JOURNAL_QUEUE_ID) else {
        kept.last = without_snapshot(store, floor, store.log_min_offset());
        return Ok(kept);
    };
    let settled_end = store.visible_end(&queue)?.min(applied_end);
    let mut end = queue.max_offset();
    let mut is_last = true;

    loop {
        let entries = entry::since_snapshot(store, &queue, queue.min_offset()..end)?;
        let last_log_offset = entries.last().map_or(store.log_min_offset(), |last| last.log_offset);
        let Some(snapshot) = entries.first().filter(|first| first.kind == Kind::Snapshot) else {
            if is_last {
                kept.last = without_snapshot(store, floor, last_log_offset);
            }
            return Ok(kept);
        };
        if is_last && floor.is_above(store, last_log_offset) {
            return Ok(kept);
        }

        let extent = entry::extent(store, &queue, *snapshot)?;
        let is_settled = snapshot.queue_offset < settled_end;
        if let Some(extent) = extent {
            kept.from = Some(extent.log_offset);
        }
        if is_last {
            kept.last = extent.map_or(Found::CutOff, Found::Whole);
            kept.is_last_pending = !is_settled;
        }
        if is_settled {
            return Ok(kept);
        }

        end = snapshot.queue_offset;
        is_last = false;
    }
}

/// What it means that the log has no snapshot. The journal ends at this log offset, or before it.
///
/// The journal's queue cannot tell whether a snapshot was deleted, because the queue may have been rebuilt since.
fn without_snapshot(store: &Store, floor: &Floor, journal_end: i64) -> Found {
    let has_whole_log = store.log_min_offset() == 0;
    if has_whole_log || floor.is_above(store, journal_end) { Found::Nothing } else { Found::CutOff }
}

fn is_large(store: &Store, Extent { bytes, .. }: Extent) -> bool {
    bytes > PART_BYTES_MAX.cast_signed() && bytes * SPACING_FACTOR > store.log_file_bytes().cast_signed()
}
