//! CRCs of the entries that this process has written to the queues' files.
//!
//! A filter passes a message without opening it, so it needs another proof that the entry is right. The CRCs only save
//! work, and are therefore not stored: without a matching one, the reader compares the entry with its record.

use std::collections::HashMap;
use std::io;
use std::ops::Range;

use parking_lot::Mutex;

use super::Queue;
use super::files::QueueFiles;
use crate::base::read_mode::ReadMode;

/// The entries that one CRC covers. A million messages cost 16 KB of memory.
const BLOCK_ENTRIES: i64 = 256;

/// The CRCs of all queues, by serial number. They last as long as the entries.
#[derive(Default)]
pub(super) struct Sums(Mutex<HashMap<u64, QueueSums>>);

#[derive(Default)]
struct QueueSums {
    /// The entries that are covered. The first block begins with the first of them.
    positions: Range<i64>,
    /// One for each block. The last block may be incomplete.
    crcs: Vec<u32>,
}

/// What is known of some entries without their records.
#[derive(Default)]
pub(crate) struct CheckedEntries {
    pub(crate) positions: Range<i64>,
    /// Whether they surely have the bytes that were written.
    pub(crate) are_intact: bool,
}

impl CheckedEntries {
    #[inline(always)]
    pub(crate) fn is_intact(&self, position: i64) -> bool {
        self.are_intact && self.positions.contains(&position)
    }
}

impl Queue {
    /// Checks the entry at a position, and those around it. Fails only with `WouldBlock`.
    pub(crate) fn check_entries(
        &self,
        files: &QueueFiles,
        position: i64,
        mode: ReadMode,
    ) -> io::Result<CheckedEntries> {
        // A lite topic's entries have their own CRCs, and the others of these come from memory.
        if self.is_lite || position >= self.tail.lock().written {
            return Ok(CheckedEntries { positions: position..i64::MAX, are_intact: true });
        }
        let Some((positions, crc)) = files.sums.block_at(self, position) else {
            return Ok(CheckedEntries { positions: position..position + BLOCK_ENTRIES, are_intact: false });
        };

        let entry_bytes = self.queue_type.entry_bytes();
        let mut bytes = vec![0; (positions.end - positions.start) as usize * entry_bytes];
        let mut next = positions.start;
        while next < positions.end {
            let rest = &mut bytes[(next - positions.start) as usize * entry_bytes..];
            match self.read(files, next, rest, mode) {
                Ok(count) if count > 0 => next += count as i64,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Err(error),
                // A part of the block may have expired.
                _ => return Ok(CheckedEntries { positions, are_intact: false }),
            }
        }
        Ok(CheckedEntries { positions, are_intact: crc32fast::hash(&bytes) == crc })
    }
}

impl Sums {
    /// Adds the entries that were written from a position on. After a truncation, the earlier ones are forgotten.
    pub(super) fn add(&self, queue: &Queue, position: i64, mut entries: &[u8]) {
        // There can be millions of LMQs, and their readers rarely filter.
        if queue.is_lmq {
            return;
        }

        let mut all = self.0.lock();
        let sums = all.entry(queue.serial).or_default();
        if sums.positions.end != position {
            *sums = QueueSums { positions: position..position, crcs: Vec::new() };
        }

        let entry_bytes = queue.queue_type.entry_bytes();
        while !entries.is_empty() {
            let used = (sums.positions.end - sums.positions.start) % BLOCK_ENTRIES;
            let (run, rest) = entries.split_at(entries.len().min((BLOCK_ENTRIES - used) as usize * entry_bytes));
            let begun = if used > 0 { sums.crcs.pop() } else { None };

            let mut crc = crc32fast::Hasher::new_with_initial(begun.unwrap_or(0));
            crc.update(run);
            sums.crcs.push(crc.finalize());
            sums.positions.end += (run.len() / entry_bytes) as i64;
            entries = rest;
        }
    }

    /// Forgets the blocks that end at or before a position.
    pub(super) fn trim(&self, queue: &Queue, first: i64) {
        let mut all = self.0.lock();
        let Some(sums) = all.get_mut(&queue.serial) else { return };
        if first >= sums.positions.end {
            all.remove(&queue.serial);
            return;
        }

        let count = (first - sums.positions.start).max(0) / BLOCK_ENTRIES;
        sums.crcs.drain(..count as usize);
        sums.positions.start += count * BLOCK_ENTRIES;
    }

    pub(super) fn remove(&self, queue: &Queue) {
        self.0.lock().remove(&queue.serial);
    }

    /// The positions and the CRC of the block that has an entry.
    fn block_at(&self, queue: &Queue, position: i64) -> Option<(Range<i64>, u32)> {
        let all = self.0.lock();
        let sums = all.get(&queue.serial).filter(|sums| sums.positions.contains(&position))?;

        let number = (position - sums.positions.start) / BLOCK_ENTRIES;
        let start = sums.positions.start + number * BLOCK_ENTRIES;
        Some((start..sums.positions.end.min(start + BLOCK_ENTRIES), sums.crcs[number as usize]))
    }
}
