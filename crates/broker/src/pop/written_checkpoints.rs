//! The unacknowledged messages of a cursor's written checkpoints. They let the broker recognize an acknowledged
//! receipt, so that it opens no new checkpoint when its invisible time is changed.
//!
//! This only prevents duplicates and serves queries. It is not persisted, and has no information on pops before this
//! term's first or beyond its limit.

use std::collections::BTreeMap;

use super::cursor::Buffer;
use super::inspect::Unacked;
use super::record::Receipt;

/// Maximum number of written checkpoints that a broker remembers.
const COUNT_MAX: usize = 65_536;
/// A checkpoint is remembered this long after its invisible time. It has been revived by then.
const LATE_MS: i64 = 10_000;

#[derive(Default)]
pub(super) struct WrittenCheckpoints {
    /// Every checkpoint from this pop time and this offset on is in memory, or here, or has ended.
    known_from: Option<(i64, i64)>,
    /// The greatest offset of a checkpoint that was open and is not remembered.
    forgotten_max: Option<i64>,
    /// By [`Receipt::key`].
    open: BTreeMap<(i64, i64), Open>,
}

struct Open {
    offsets: Vec<i64>,
    pop: Unacked,
    _counted: Buffer,
}

impl WrittenCheckpoints {
    /// Continues after an evicted cursor, whose pops since that time have ended from that offset on.
    pub(super) fn new(known_from: Option<(i64, i64)>) -> WrittenCheckpoints {
        WrittenCheckpoints { known_from, ..WrittenCheckpoints::default() }
    }

    pub(super) fn note_pop(&mut self, receipt: Receipt) {
        self.known_from.get_or_insert((receipt.pop_time_ms, receipt.start_offset));
    }

    /// Remembers a checkpoint that is being written. `count` counts the entries of all cursors.
    pub(super) fn add(&mut self, count: &Buffer, receipt: Receipt, offsets: &[i64], pop: Unacked) {
        if count.len() < COUNT_MAX {
            let open = Open { offsets: offsets.to_vec(), pop, _counted: count.clone() };
            self.open.insert(receipt.key(), open);
            return;
        }
        self.forgotten_max = self.forgotten_max.max(offsets.last().copied());
        if let Some((pop_time_ms, _)) = &mut self.known_from {
            *pop_time_ms = receipt.pop_time_ms.saturating_add(1).max(*pop_time_ms);
        }
    }

    pub(super) fn ack(&mut self, receipt: Receipt, offset: i64) {
        let Some(open) = self.open.get_mut(&receipt.key()) else { return };
        open.offsets.retain(|other| *other != offset);
        if open.offsets.is_empty() {
            self.open.remove(&receipt.key());
        }
    }

    /// Whether a message whose checkpoint is not in memory is known to be acknowledged or revived.
    pub(super) fn has_ended(&self, receipt: Receipt, offset: i64) -> bool {
        match self.open.get(&receipt.key()) {
            Some(open) => !open.offsets.contains(&offset),
            None => self.known_from.is_some_and(|(time_ms, first)| receipt.pop_time_ms >= time_ms && offset >= first),
        }
    }

    pub(super) fn unacked(&self) -> impl Iterator<Item = i64> {
        self.open.values().flat_map(|open| open.offsets.iter().copied())
    }

    /// The remembered pops of a message that have no ack.
    pub(super) fn pops_of(&self, offset: i64) -> impl Iterator<Item = Unacked> {
        self.open.values().filter(move |open| open.offsets.contains(&offset)).map(|open| open.pop)
    }

    /// The offset from which every open checkpoint is known to be in memory.
    pub(super) fn complete_from(&self) -> Option<i64> {
        let (_, first) = self.known_from?;
        Some(self.forgotten_max.map_or(first, |forgotten| first.max(forgotten.saturating_add(1))))
    }

    pub(super) fn expire(&mut self, now_ms: i64) {
        for (_, open) in self.open.extract_if(.., |_, open| now_ms >= open.pop.due_ms.saturating_add(LATE_MS)) {
            self.forgotten_max = self.forgotten_max.max(open.offsets.last().copied());
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }
}
