//! Snapshots that are too large to be repeated in every log file.
//!
//! Retention never deletes the last file, so a master usually writes a snapshot into each new file. If the tables are
//! large for the files, snapshots would then outweigh the messages. The master postpones such a snapshot, and every
//! member keeps its log from the previous snapshot on.

use std::io;

use raptormq_store::Store;
use raptormq_store::unstable::keep_tables_from;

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
pub(super) struct LargeSnapshot {
    /// The snapshot for which retention was last adjusted, once it was confirmed.
    settled: Option<i64>,
    /// `None` if the last snapshot is small.
    extent: Option<Extent>,
    found_ms: i64,
}

impl LargeSnapshot {
    /// Adjusts retention, unless that was done for the snapshot at this log offset.
    pub(super) fn update(&mut self, core: &Core, floor: &Floor, snapshot: Option<i64>) {
        if snapshot.is_some() && snapshot == self.settled {
            return;
        }

        let kept = keep(&core.store, floor);
        let settled = if kept.is_last_unconfirmed { None } else { snapshot };
        *self = LargeSnapshot { settled, extent: kept.last, found_ms: core.now_ms() };
    }

    /// Whether the last snapshot can still stand in for a snapshot in the last log file.
    pub(super) fn is_recent(&self, core: &Core) -> bool {
        let Some(extent) = self.extent else { return false };
        let grown_bytes = core.store.log_max_offset() - extent.log_offset;
        extent.log_offset >= core.store.log_min_offset()
            && grown_bytes < extent.bytes * SPACING_FACTOR
            && core.now_ms().abs_diff(self.found_ms) < AGE_MS_MAX
    }
}

/// The snapshots from the last confirmed one on. Later ones may still be truncated.
#[derive(Default)]
struct Kept {
    /// The start of the first large one.
    from: Option<i64>,
    /// The last one, if it is large.
    last: Option<Extent>,
    is_last_unconfirmed: bool,
}

/// Lets retention delete the part of the log that the journal does not need. A member starts by keeping all of it.
pub(crate) fn release_unneeded(store: &Store, floor: &Floor) {
    keep(store, floor);
}

fn keep(store: &Store, floor: &Floor) -> Kept {
    match find(store, floor) {
        Ok(kept) => {
            keep_tables_from(store, kept.from.unwrap_or(i64::MAX));
            kept
        }
        Err(error) => {
            tracing::warn!(%error, "cannot find the last snapshot of the tables; keeping its log files until the next one");
            Kept::default()
        }
    }
}

fn find(store: &Store, floor: &Floor) -> io::Result<Kept> {
    let mut kept = Kept::default();
    let Some(queue) = store.queue(names::METADATA_TOPIC, names::JOURNAL_QUEUE_ID) else { return Ok(kept) };
    let confirmed_end = store.visible_end(&queue)?;
    let mut end = queue.max_offset();
    let mut is_last = true;

    loop {
        let entries = entry::since_snapshot(store, &queue, queue.min_offset()..end)?;
        let Some(snapshot) = entries.first().filter(|first| first.kind == Kind::Snapshot) else { return Ok(kept) };
        if is_last && entries.last().is_some_and(|last| floor.is_above(store, last.log_offset)) {
            return Ok(kept);
        }

        let extent = entry::extent(store, &queue, *snapshot)?.filter(|extent| is_large(store, *extent));
        let is_confirmed = snapshot.queue_offset < confirmed_end;
        if let Some(extent) = extent {
            kept.from = Some(extent.log_offset);
        }
        if is_last {
            kept.last = extent;
            kept.is_last_unconfirmed = !is_confirmed;
        }
        if is_confirmed {
            return Ok(kept);
        }

        end = snapshot.queue_offset;
        is_last = false;
    }
}

/// All members agree on this, because they have the same records and the same size of files.
fn is_large(store: &Store, Extent { bytes, .. }: Extent) -> bool {
    bytes > PART_BYTES_MAX.cast_signed() && bytes * SPACING_FACTOR > store.log_file_bytes().cast_signed()
}
