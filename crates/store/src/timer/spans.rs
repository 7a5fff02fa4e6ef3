//! Summaries of the timer log, with which a search reads only the parts that may have its entries.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;

use super::format::{ENTRY_BYTES, TimerEntry};
use super::log::{Block, damaged};

/// The most bytes of a span. A million entries need 140 KiB of summaries.
const SPAN_BYTES_MAX: i64 = 512 * ENTRY_BYTES as i64;

/// The spans of the timer log, in its order.
#[derive(Default)]
pub(super) struct Spans(VecDeque<Span>);

/// Consecutive entries of one file. The summary covers those that were put into a slot, and may have left it since.
#[derive(Clone)]
pub(super) struct Span {
    pub(super) positions: Range<i64>,
    /// Where their records are in the commit log.
    pub(super) log_offsets: Bounds,
    /// The commit log offsets that they refer to.
    pub(super) references: Bounds,
    /// The latest of their slots.
    pub(super) slot_ms_max: i64,
    /// The latest slot of a pop checkpoint or ack.
    pub(super) pop_slot_ms_max: i64,
    /// Of all its entries. The file has none, and a corrupt entry must not pass for a finished one.
    checksum: i64,
}

/// The least and the greatest of some log offsets.
#[derive(Clone, Copy)]
pub(super) struct Bounds {
    min: i64,
    max: i64,
}

impl Spans {
    /// Adds the next entry of the timer log, which is in a slot.
    pub(super) fn add(&mut self, position: i64, entry: &TimerEntry, is_of_pop: bool) {
        let span = self.extend(position, entry);
        span.log_offsets.include(entry.log_offset);
        span.slot_ms_max = span.slot_ms_max.max(entry.slot_ms);
        if let Some(reference) = entry.reference {
            span.references.include(reference);
        }
        if is_of_pop || entry.reference.is_some() {
            span.pop_slot_ms_max = span.pop_slot_ms_max.max(entry.slot_ms);
        }
    }

    /// Adds the next entry of the timer log without summarizing it, and returns its span.
    pub(super) fn extend(&mut self, position: i64, entry: &TimerEntry) -> &mut Span {
        // A blank separates the entries of two files.
        let fits = |span: &Span| span.positions.end == position && position - span.positions.start < SPAN_BYTES_MAX;
        if !self.0.back().is_some_and(fits) {
            self.0.push_back(Span::empty(position));
        }
        let span = self.0.back_mut().expect("a span was just added");
        span.positions.end += ENTRY_BYTES as i64;
        span.checksum = checksum_with(span.checksum, entry);
        span
    }

    /// Drops the leading spans that have no entry from this position on, or none from this slot on.
    pub(super) fn drop_before(&mut self, position: i64, slot_ms: i64) {
        while self.0.pop_front_if(|span| span.positions.end <= position || span.slot_ms_max < slot_ms).is_some() {}
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Span> {
        self.0.iter()
    }
}

impl Span {
    fn empty(position: i64) -> Span {
        Span {
            positions: position..position,
            log_offsets: Bounds::EMPTY,
            references: Bounds::EMPTY,
            slot_ms_max: i64::MIN,
            pop_slot_ms_max: i64::MIN,
            checksum: 0,
        }
    }

    /// Reads its entries from the block that has exactly these, and returns them with their positions.
    pub(super) fn read(&self, block: Block) -> io::Result<Vec<(i64, TimerEntry)>> {
        let (start, bytes) = block.read()?;
        let mut entries = Vec::with_capacity(bytes.len() / ENTRY_BYTES);
        let mut checksum = 0;
        for (position, bytes) in (start..).step_by(ENTRY_BYTES).zip(bytes.chunks(ENTRY_BYTES)) {
            let entry = TimerEntry::decode(bytes).ok_or_else(|| damaged(position))?;
            checksum = checksum_with(checksum, &entry);
            entries.push((position, entry));
        }
        if checksum != self.checksum {
            let text = format!("timerlog has a corrupt entry among the positions {:?}", self.positions);
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        Ok(entries)
    }
}

impl Bounds {
    const EMPTY: Bounds = Bounds { min: i64::MAX, max: i64::MIN };

    pub(super) fn overlaps(self, log: &Range<i64>) -> bool {
        self.min.max(log.start) < log.end && log.start <= self.max
    }

    fn include(&mut self, log_offset: i64) {
        self.min = self.min.min(log_offset);
        self.max = self.max.max(log_offset);
    }
}

/// Covers the fields that decide whether a record waits.
fn checksum_with(checksum: i64, entry: &TimerEntry) -> i64 {
    checksum.wrapping_mul(31).wrapping_add(entry.slot_ms).wrapping_mul(31).wrapping_add(entry.log_offset)
}
