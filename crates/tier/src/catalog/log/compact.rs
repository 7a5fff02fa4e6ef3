//! Replaces old entries by snapshots.
//!
//! A master that does not know that it was replaced can do no harm here. Its snapshot is a true, if old, state. Readers
//! notice a pointer to entries that are gone, and the real master then writes a new one.

use super::Log;
use super::objects::{ENTRIES, Pointer, SNAPSHOTS, entry_name, snapshot_name};
use crate::Result;
use crate::catalog::history::REQUEST_COST;

/// Entries are deleted when a snapshot after them is this old. That is far longer than a verification is valid.
pub(super) const GRACE_MS: i64 = 6 * 3_600_000;
/// A small catalog gets a snapshot after this many entries.
const ENTRIES_MIN: u64 = 64;

impl Log {
    /// Writes a snapshot and deletes old entries, if this is the writer and that is due. It is due when the entries
    /// since the last snapshot cost as much to read as that does, so the total cost is linear in the entries.
    pub fn compact(&mut self) -> Result<()> {
        if !self.is_snapshot_due() {
            return Ok(());
        }
        if !self.is_verified() {
            self.refresh()?;
            if !self.is_snapshot_due() {
                return Ok(());
            }
        }
        let snapshot_bytes = self.put(&snapshot_name(self.version()), self.history.snapshot())?;
        let pointer = Pointer { position: self.history.position.clone(), snapshot_bytes };
        self.write_pointer(&pointer)?;
        self.pointer = Some(pointer);
        if std::mem::take(&mut self.lacks_start) {
            tracing::warn!(
                target: raptormq_config::TERMINAL,
                "{} had lost the start of its catalog, which is now repaired; remove any lifecycle rule that expires \
                 objects there, and run `raptormq store check` on the bucket",
                self.bucket.url()
            );
        }
        self.delete_old()
    }

    fn is_snapshot_due(&self) -> bool {
        let (cost, bytes) =
            self.pointer.as_ref().map_or((0, 0), |pointer| (pointer.position.cost, pointer.snapshot_bytes));
        let has_grown = self.history.position.cost.saturating_sub(cost) >= bytes.max(ENTRIES_MIN * REQUEST_COST);
        self.is_writer() && (has_grown || self.lacks_start)
    }

    /// Deletes what precedes the newest snapshot that is old enough, by the server's clock. That snapshot's own entry
    /// stays, since readers verify their position by it.
    fn delete_old(&self) -> Result<()> {
        let mut snapshots = self.list(SNAPSHOTS)?;
        snapshots.retain(|snapshot| snapshot.number <= self.version());
        let now_ms = snapshots.last().map_or(0, |newest| newest.modified_ms);
        let Some(index) = snapshots.iter().rposition(|old| now_ms.saturating_sub(old.modified_ms) >= self.grace_ms)
        else {
            return Ok(());
        };
        let entries = self.list(ENTRIES)?.into_iter().filter(|entry| entry.number < snapshots[index].number);
        let old_snapshots = snapshots[..index].iter().map(|snapshot| snapshot_name(snapshot.number));
        let names = old_snapshots.chain(entries.map(|entry| entry_name(entry.number))).collect();
        self.bucket.block_on(self.bucket.delete_all(names))
    }
}
