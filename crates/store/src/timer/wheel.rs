//! The slots in use, and what they need of the timer log and the commit log.
//!
//! The timer log is in the order of the commit log, apart from postponed entries. So its oldest entry that is still in a
//! slot, the *head*, tells from where both logs are needed, and nothing has to visit all slots.

use std::collections::BTreeSet;
use std::ops::Range;

use foldhash::HashMap;

use super::format::{ENTRY_BYTES, TimerEntry, WheelSlot};
use super::spans::{Span, Spans};

#[derive(Default)]
pub(super) struct Wheel {
    /// By their start; the roll window bounds them.
    slots: HashMap<i64, WheelSlot>,
    starts: BTreeSet<i64>,
    /// `None` without slots.
    head: Option<Head>,
    /// They cover the timer log from the head on.
    spans: Spans,
    /// The greatest log offset of an entry so far.
    log_offset_max: i64,
    /// The log offsets of the entries that follow one of a later record.
    postponed: Minima,
    references: Minima,
}

/// No slot has an entry before it. A slot's list may still lead there, if void entries were cut from it.
#[derive(Clone, Copy)]
struct Head {
    position: i64,
    /// Of the entries from here on, only postponed ones have an earlier record.
    log_offset: i64,
    /// The slot of the entry at that position; `None` if it is finished, or was not read yet.
    slot_ms: Option<i64>,
}

/// The least log offset of each slot that has one.
#[derive(Default)]
struct Minima {
    by_slot: HashMap<i64, i64>,
    /// As (log offset, slot).
    ordered: BTreeSet<(i64, i64)>,
}

impl Wheel {
    pub(super) fn get(&self, slot_ms: i64) -> Option<WheelSlot> {
        self.slots.get(&slot_ms).copied()
    }

    pub(super) fn slots(&self) -> &HashMap<i64, WheelSlot> {
        &self.slots
    }

    /// The slots that begin in a span of time, in order.
    pub(super) fn range(&self, span_ms: Range<i64>) -> impl Iterator<Item = (i64, WheelSlot)> {
        self.starts.range(span_ms).map(|slot_ms| (*slot_ms, self.slots[slot_ms]))
    }

    pub(super) fn first_slot_ms(&self) -> Option<i64> {
        self.starts.first().copied()
    }

    /// The position of a slot's last entry; -1 if it has none.
    pub(super) fn last_of(&self, slot_ms: i64) -> i64 {
        self.get(slot_ms).map_or(-1, |slot| slot.last)
    }

    /// Whether the entry at a position, which names this slot, is in it.
    pub(super) fn contains(&self, slot_ms: i64, position: i64) -> bool {
        self.needs(position) && self.get(slot_ms).is_some_and(|slot| (slot.first..=slot.last).contains(&position))
    }

    /// Whether a position of the timer log is not before the head.
    pub(super) fn needs(&self, position: i64) -> bool {
        self.head.is_some_and(|head| head.position <= position)
    }

    pub(super) fn head_position(&self) -> Option<i64> {
        self.head.map(|head| head.position)
    }

    /// No entry has its record before this log offset.
    pub(super) fn log_offset_min(&self) -> Option<i64> {
        super::least(self.head.map(|head| head.log_offset), self.postponed.min())
    }

    /// No entry refers to an earlier log offset.
    pub(super) fn reference_min(&self) -> Option<i64> {
        self.references.min()
    }

    pub(super) fn spans(&self) -> impl Iterator<Item = &Span> {
        self.spans.iter()
    }

    /// Makes the next entry of the timer log the last of its slot, and returns that slot.
    pub(super) fn link(&mut self, position: i64, entry: &TimerEntry, is_of_pop: bool) -> WheelSlot {
        self.head.get_or_insert(Head::at(position, entry));
        self.spans.add(position, entry, is_of_pop);
        if entry.log_offset < self.log_offset_max {
            self.postponed.include(entry.slot_ms, entry.log_offset);
        }
        self.log_offset_max = self.log_offset_max.max(entry.log_offset);
        if let Some(reference) = entry.reference {
            self.references.include(entry.slot_ms, reference);
        }
        let slot = self.slots.entry(entry.slot_ms).or_insert_with(|| {
            self.starts.insert(entry.slot_ms);
            WheelSlot { first: position, last: position, count: 0 }
        });
        slot.last = position;
        slot.count += entry.weight();
        *slot
    }

    /// Takes the next entry of the timer log, which belongs to no slot.
    pub(super) fn skip(&mut self, position: i64, entry: &TimerEntry) {
        if self.head.is_some() {
            self.spans.extend(position, entry);
        }
    }

    /// Removes a slot, and returns the least log offset that it referred to.
    pub(super) fn remove(&mut self, slot_ms: i64) -> Option<i64> {
        self.slots.remove(&slot_ms);
        self.starts.remove(&slot_ms);
        self.postponed.remove(slot_ms);
        let reference = self.references.remove(slot_ms);
        if self.slots.is_empty() {
            *self = Wheel::default();
        } else if let Some(head) = &mut self.head {
            head.slot_ms.take_if(|own_ms| *own_ms == slot_ms);
        }
        reference
    }

    /// The span in which the search for a new head continues; `None` if the head's entry still waits.
    pub(super) fn span_to_trim(&mut self, carried_to: i64) -> Option<Span> {
        let head = self.head.filter(|head| head.slot_ms.is_none() || head.log_offset < carried_to)?;
        self.spans.drop_before(head.position, self.first_slot_ms()?);
        self.spans.iter().next().cloned()
    }

    /// Makes an entry the head. All before it must be finished or cut.
    pub(super) fn set_head(&mut self, position: i64, entry: &TimerEntry) {
        self.head = Some(Head::at(position, entry));
    }

    /// Moves the head past the entry at a position.
    pub(super) fn pass(&mut self, position: i64) {
        if let Some(head) = self.head.as_mut().filter(|head| head.position <= position) {
            head.position = position + ENTRY_BYTES as i64;
            head.slot_ms = None;
        }
    }

    /// Takes an entry that the head has passed out of its slot's count.
    pub(super) fn cut(&mut self, entry: &TimerEntry) {
        self.slots.entry(entry.slot_ms).and_modify(|slot| slot.count -= entry.weight());
    }
}

impl Head {
    fn at(position: i64, entry: &TimerEntry) -> Head {
        Head { position, log_offset: entry.log_offset, slot_ms: Some(entry.slot_ms) }
    }
}

impl Minima {
    fn min(&self) -> Option<i64> {
        self.ordered.first().map(|(log_offset, _)| *log_offset)
    }

    fn include(&mut self, slot_ms: i64, log_offset: i64) {
        if self.by_slot.get(&slot_ms).is_none_or(|min| log_offset < *min) {
            self.remove(slot_ms);
            self.by_slot.insert(slot_ms, log_offset);
            self.ordered.insert((log_offset, slot_ms));
        }
    }

    fn remove(&mut self, slot_ms: i64) -> Option<i64> {
        let log_offset = self.by_slot.remove(&slot_ms)?;
        self.ordered.remove(&(log_offset, slot_ms));
        Some(log_offset)
    }
}
