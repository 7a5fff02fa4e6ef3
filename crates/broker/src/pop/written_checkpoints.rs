//! The unacknowledged messages of a cursor's written checkpoints. They let the broker recognize an acknowledged
//! receipt, so that it opens no new checkpoint when its invisible time is changed.
//!
//! They also serve queries, and hold back the offsets in the bucket. They are not persisted, so there is no information
//! on pops before this term's first. Of those beyond the limit, only the range of offsets is known.

use std::collections::BTreeMap;

use super::cursor::Buffer;
use super::inspect::Unacked;
use super::record::Receipt;

/// Maximum number of written checkpoints that a broker remembers.
const COUNT_MAX: usize = 65_536;
/// A checkpoint is remembered until the revive queues are settled this far beyond its due time.
const LATE_MS: i64 = 10_000;
/// Forgotten checkpoints share an entry if they are due in the same interval of this length.
const FORGOTTEN_INTERVAL_MS: i64 = 60_000;

#[derive(Default)]
pub(super) struct WrittenCheckpoints {
    known_from: Option<KnownFrom>,
    /// The greatest offset of a checkpoint that was open and is not remembered.
    forgotten_max: Option<i64>,
    /// The smallest offset of those checkpoints, by the end of the interval in which they are due.
    forgotten_min: BTreeMap<i64, i64>,
    /// By [`Receipt::key`].
    open: BTreeMap<(i64, i64), Open>,
    /// The worker must look at [`WrittenCheckpoints::first_expiry_ms`] again.
    pub(super) needs_visit: bool,
}

/// Every checkpoint from this pop time and this offset on is in memory, or is remembered, or has ended.
#[derive(Clone, Copy)]
pub(super) struct KnownFrom {
    pub(super) pop_time_ms: i64,
    pub(super) offset: i64,
}

/// What the cursors share in one round of the worker.
#[derive(Clone, Copy)]
pub(super) struct Round<'a> {
    pub(super) now_ms: i64,
    /// The due time up to which the revive queues are settled.
    pub(super) settled_ms: i64,
    /// Counts the remembered checkpoints of all cursors.
    pub(super) remembered: &'a Buffer,
}

struct Open {
    offsets: Vec<i64>,
    pop: Unacked,
    /// The end of the invisible time, or when the checkpoint was written if that is later.
    due_ms: i64,
    _counted: Buffer,
}

impl WrittenCheckpoints {
    /// Continues after an evicted cursor, whose pops since that time have ended from that offset on.
    pub(super) fn new(known_from: Option<KnownFrom>) -> WrittenCheckpoints {
        WrittenCheckpoints { known_from, ..WrittenCheckpoints::default() }
    }

    pub(super) fn note_pop(&mut self, receipt: Receipt) {
        self.known_from.get_or_insert(KnownFrom { pop_time_ms: receipt.pop_time_ms, offset: receipt.start_offset });
    }

    /// Remembers a checkpoint that is being written.
    pub(super) fn add(&mut self, round: Round<'_>, receipt: Receipt, offsets: &[i64], pop: Unacked) {
        let due_ms = pop.due_ms.max(round.now_ms);
        if round.remembered.len() < COUNT_MAX {
            let open = Open { offsets: offsets.to_vec(), pop, due_ms, _counted: round.remembered.clone() };
            self.open.insert(receipt.key(), open);
            return;
        }

        self.forget(offsets, due_ms);
        if let Some(known_from) = &mut self.known_from {
            known_from.pop_time_ms = known_from.pop_time_ms.max(receipt.pop_time_ms.saturating_add(1));
        }
    }

    /// Keeps only the range of these messages, whose checkpoint may be open until `due_ms`.
    pub(super) fn forget(&mut self, offsets: &[i64], due_ms: i64) {
        let Some(first) = offsets.iter().copied().min() else { return };
        self.needs_visit = true;

        let end_ms = (due_ms / FORGOTTEN_INTERVAL_MS + 1).saturating_mul(FORGOTTEN_INTERVAL_MS);
        self.forgotten_min.entry(end_ms).and_modify(|min| *min = first.min(*min)).or_insert(first);
        self.forgotten_max = self.forgotten_max.max(offsets.iter().copied().max());
    }

    /// The first offset from `start` on that a forgotten checkpoint may still have open.
    pub(super) fn first_forgotten(&self, start: i64) -> Option<i64> {
        let first = start.max(*self.forgotten_min.values().min()?);
        let last = self.forgotten_max?;
        (first <= last).then_some(first)
    }

    pub(super) fn ack(&mut self, receipt: Receipt, offset: i64) {
        let Some(open) = self.open.get_mut(&receipt.key()) else { return };
        open.offsets.retain(|other| *other != offset);
        if open.offsets.is_empty() {
            self.open.remove(&receipt.key());
            self.needs_visit = true;
        }
    }

    /// Whether a message whose checkpoint is not in memory is known to be acknowledged or revived.
    pub(super) fn has_ended(&self, receipt: Receipt, offset: i64) -> bool {
        if let Some(open) = self.open.get(&receipt.key()) {
            return !open.offsets.contains(&offset);
        }
        self.known_from.is_some_and(|from| receipt.pop_time_ms >= from.pop_time_ms && offset >= from.offset)
    }

    pub(super) fn unacked(&self) -> impl Iterator<Item = i64> {
        self.open.values().flat_map(|open| open.offsets.iter().copied())
    }

    pub(super) fn pop_of(&self, receipt: Receipt) -> Option<Unacked> {
        self.open.get(&receipt.key()).map(|open| open.pop)
    }

    /// The remembered pops of a message that have no ack.
    pub(super) fn pops_of(&self, offset: i64) -> impl Iterator<Item = Unacked> {
        self.open.values().filter(move |open| open.offsets.contains(&offset)).map(|open| open.pop)
    }

    /// The offset from which every open checkpoint is known to be in memory.
    pub(super) fn complete_from(&self) -> Option<i64> {
        let first = self.known_from?.offset;
        match self.forgotten_max {
            Some(forgotten) => Some(first.max(forgotten.saturating_add(1))),
            None => Some(first),
        }
    }

    /// Drops what has ended, given that the revive queues are settled up to the due time `settled_ms`.
    pub(super) fn expire(&mut self, settled_ms: i64) {
        let ended_ms = settled_ms.saturating_sub(LATE_MS);
        self.forgotten_min.retain(|end_ms, _| *end_ms > ended_ms);
        for (_, open) in self.open.extract_if(.., |_, open| open.due_ms <= ended_ms) {
            self.forgotten_max = self.forgotten_max.max(open.offsets.last().copied());
        }
    }

    /// The first `settled_ms` at which [`WrittenCheckpoints::expire`] drops something.
    pub(super) fn first_expiry_ms(&self) -> Option<i64> {
        let first_forgotten_ms = self.forgotten_min.keys().next().copied();
        let first_due_ms = self.open.values().map(|open| open.due_ms).chain(first_forgotten_ms).min()?;
        Some(first_due_ms.saturating_add(LATE_MS))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty() && self.forgotten_min.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoints_beyond_the_limit_count_until_their_due_time_is_settled() {
        let (mut written, count) = (WrittenCheckpoints::default(), Buffer::default());
        let _others = vec![count.clone(); COUNT_MAX];
        let round = Round { now_ms: 0, settled_ms: 0, remembered: &count };
        for (offsets, due_ms) in [([7, 8], 30_000), ([5, 6], 40_000), ([20, 21], 90_000)] {
            written.add(round, Receipt::default(), &offsets, Unacked { due_ms, ..Unacked::default() });
        }
        assert_eq!([0, 6, 22].map(|start| written.first_forgotten(start)), [Some(5), Some(6), None]);
        for (settled_ms, first) in [(39_000, Some(5)), (89_000, Some(20)), (130_000, None)] {
            written.expire(settled_ms);
            assert_eq!((written.first_forgotten(0), written.is_empty()), (first, first.is_none()));
        }
    }
}
