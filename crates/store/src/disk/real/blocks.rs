//! Tracks which blocks of a file were viewed, or found in memory.

use std::ops::Range;
use std::time::{Duration, Instant};

/// The granularity at which viewed and resident ranges are tracked.
pub(super) const BLOCK_BYTES: u64 = 64 << 10;

/// How long a block found in memory is assumed to stay there. A consumer returns at once for the next messages in the
/// same blocks, and the kernel does not evict recently read pages first.
const RESIDENT_FOR: Duration = Duration::from_millis(500);

/// A set of a file's blocks.
#[derive(Default)]
pub(super) struct Blocks {
    /// One bit per block.
    bits: Vec<u64>,
    pub(super) count: u64,
}

impl Blocks {
    /// The blocks that hold those bytes.
    pub(super) fn of(at: u64, len: u64) -> Range<u64> {
        at / BLOCK_BYTES..(at + len).div_ceil(BLOCK_BYTES)
    }

    fn has(&self, block: u64) -> bool {
        self.bits.get((block / 64) as usize).is_some_and(|bits| bits >> (block % 64) & 1 == 1)
    }

    pub(super) fn add(&mut self, blocks: Range<u64>) {
        for block in blocks {
            if !self.has(block) {
                let word = (block / 64) as usize;
                self.bits.resize(self.bits.len().max(word + 1), 0);
                self.bits[word] |= 1 << (block % 64);
                self.count += 1;
            }
        }
    }

    pub(super) fn clear(&mut self) {
        self.bits.clear();
        self.count = 0;
    }
}

/// Blocks of a file that were in memory a moment ago.
#[derive(Default)]
pub(super) struct ResidentBlocks {
    blocks: Blocks,
    /// When the first of these blocks was found in memory.
    since: Option<Instant>,
}

impl ResidentBlocks {
    /// Trims known resident blocks from both ends of the range. The result is empty if all are resident.
    pub(super) fn missing(&mut self, mut blocks: Range<u64>) -> Range<u64> {
        if self.since.is_none_or(|since| since.elapsed() >= RESIDENT_FOR) {
            self.blocks.clear();
            self.since = None;
        }
        while !blocks.is_empty() && self.blocks.has(blocks.start) {
            blocks.start += 1;
        }
        while !blocks.is_empty() && self.blocks.has(blocks.end - 1) {
            blocks.end -= 1;
        }
        blocks
    }

    pub(super) fn add(&mut self, blocks: Range<u64>) {
        self.since.get_or_insert_with(Instant::now);
        self.blocks.add(blocks);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resident_blocks_are_remembered_for_a_while() {
        let mut found = ResidentBlocks::default();
        let missing = |found: &mut ResidentBlocks, blocks| found.missing(blocks).collect::<Vec<_>>();
        assert_eq!(missing(&mut found, 0..1), [0]);
        found.add(3..5);
        found.add(63..65);
        assert_eq!((missing(&mut found, 3..5), missing(&mut found, 64..65)), (vec![], vec![]));
        assert_eq!((missing(&mut found, 2..4), missing(&mut found, 64..66)), (vec![2], vec![65]));
        assert_eq!(missing(&mut found, 2..6), [2, 3, 4, 5]);
        assert_eq!(missing(&mut found, 200..201), [200]);
        found.since = found.since.and_then(|since| since.checked_sub(RESIDENT_FOR));
        assert_eq!(missing(&mut found, 3..5), [3, 4], "too long ago");
        found.add(7..8);
        assert_eq!((missing(&mut found, 7..8), missing(&mut found, 3..5)), (vec![], vec![3, 4]));
    }
}
