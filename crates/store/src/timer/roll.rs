//! Handles messages that were rolled by another broker, or by this one before a restart.
//!
//! Brokers do not always roll a message in the same slot: RocketMQ counts from its clock, and roll windows may differ.
//! So a read time proves nothing about a message that is due later. Its entry is dropped only when the record that
//! continues it, its successor, is in the timer topic. Until then the entry is postponed, at most to the slot in which
//! it is due.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::hash::BuildHasher;
use std::io;

use foldhash::quality::RandomState;
use raptormq_protocol::message::properties::{Properties, name};
use raptormq_protocol::message::record::RecordView;

use super::format::TimerEntry;
use super::records::{Records, Timed};
use super::{CHUNK_COUNT, Timer, TimerOptions};
use crate::Store;

/// Maximum number of successors that are remembered, in about 40 bytes each. A message beyond that may be delivered
/// twice.
const SUCCESSORS_MAX: usize = 2 << 20;
/// How long a damaged record waits before it is read again.
const DAMAGED_PAUSE_MS: i64 = 10_000;

/// The successors whose predecessors were not dropped yet. They are not persisted.
#[derive(Default)]
pub(super) struct Successors {
    /// The number of successors, keyed by the slot in which the message is due and the hash of the predecessor.
    counts: BTreeMap<(i64, u64), u32>,
    hasher: RandomState,
}

impl Successors {
    /// Records a record that was rolled at least once.
    pub(super) fn add(&mut self, view: &RecordView<'_>, text: &str, timed: &Timed<'_>) {
        if self.counts.len() < SUCCESSORS_MAX {
            let key = self.key(view, text, timed, timed.roll_times - 1);
            *self.counts.entry(key).or_default() += 1;
        }
    }

    /// Whether a record has a successor. Each successor matches one record.
    pub(super) fn take(&mut self, view: &RecordView<'_>, text: &str, timed: &Timed<'_>) -> bool {
        if self.counts.range((timed.out_ms, 0)..=(timed.out_ms, u64::MAX)).next().is_none() {
            return false;
        }
        let Entry::Occupied(mut entry) = self.counts.entry(self.key(view, text, timed, timed.roll_times)) else {
            return false;
        };
        *entry.get_mut() -= 1;
        if *entry.get() == 0 {
            entry.remove();
        }
        true
    }

    /// Forgets the messages that were due before a time.
    pub(super) fn forget_before(&mut self, time_ms: i64) {
        if self.counts.first_key_value().is_some_and(|((out_ms, _), _)| *out_ms < time_ms) {
            self.counts = self.counts.split_off(&(time_ms, 0));
        }
    }

    /// Identifies a message by the fields that a roll preserves, both here and in RocketMQ, and by its roll count.
    fn key(&self, view: &RecordView<'_>, text: &str, timed: &Timed<'_>, roll_times: u32) -> (i64, u64) {
        let labels = [name::TAGS, name::KEYS].map(|name| Properties(text).get(name));
        let target = (timed.topic, timed.queue_id, timed.unique_key, timed.recalls);
        let origin = (view.born_timestamp_ms, view.born_host, view.flag, view.body);
        (timed.out_ms, self.hasher.hash_one((target, origin, labels, roll_times)))
    }
}

impl Timer {
    /// Empties a slot that a master has passed on its way to `read_ms`: drops what it has delivered or rolled, and
    /// postpones the rest.
    pub(super) fn retire_slot(&self, store: &Store, slot_ms: i64, read_ms: i64) -> io::Result<()> {
        self.state.lock().require_space()?;
        let entries = self.begin_ending(slot_ms)?;
        let carried_to = self.state.lock().carried_to;
        let rolls: Vec<&TimerEntry> =
            entries.iter().rev().filter(|entry| entry.is_roll && entry.log_offset >= carried_to).collect();
        let (mut records, mut postponed) = (Records::new(store), Vec::new());
        for (number, entry) in rolls.iter().enumerate() {
            let ends = rolls[number..].iter().take(CHUNK_COUNT).map(|entry| entry.log_end());
            let Some((view, text)) = records.read(entry.log_offset, entry.size, ends)? else { continue };
            let Some(timed) = Timed::read(&text) else { continue };
            if !self.successors.lock().take(&view, &text, &timed) && timed.out_ms >= read_ms {
                postponed.push(self.options.postponed(entry, view.store_timestamp_ms, timed.out_ms, read_ms));
            }
        }
        assert!(
            postponed.iter().all(|entry| entry.slot_ms >= read_ms),
            "a pending entry must not precede the read time"
        );
        self.postpone(&postponed, read_ms);
        self.drop_entries(slot_ms, &entries);
        Ok(())
    }

    /// Gives some records of the slot that is being delivered entries in a later slot.
    pub(super) fn postpone_for_damage(&self, entries: &[TimerEntry], due_slot_ms: i64, now_ms: i64) {
        // The clock may have been set back.
        let enqueue_ms = self.options.floor_ms(now_ms).max(due_slot_ms);
        let slot_ms = enqueue_ms + DAMAGED_PAUSE_MS;
        let postponed = Vec::from_iter(entries.iter().map(|entry| TimerEntry { enqueue_ms, slot_ms, ..*entry }));
        self.postpone(&postponed, due_slot_ms);
    }

    /// Appends the entries of records that leave an earlier slot. The slot before `read_ms` must be empty.
    fn postpone(&self, postponed: &[TimerEntry], read_ms: i64) {
        for entries in postponed.chunks(CHUNK_COUNT) {
            let state = &mut *self.state.lock();
            state.postponements += 1;
            for entry in entries {
                // The real topic is already registered under the entry's hash, so the name passed here is not used.
                state.append(&self.options, *entry, super::TOPIC);
            }
            // RocketMQ and earlier releases resume after the record of the last entry.
            if let Some(newest) = state.newest {
                state.append_marker(&self.options, newest, read_ms);
            }
        }
    }
}

impl TimerEntry {
    /// Whether this may be what [`Timer::postpone_for_damage`] has made for a record that was due after `out_ms`.
    pub(super) fn is_postponed_from(&self, out_ms: i64) -> bool {
        out_ms <= self.enqueue_ms && self.slot_ms - self.enqueue_ms == DAMAGED_PAUSE_MS
    }
}

impl TimerOptions {
    /// The time in the wheel's first rotation that maps to the same position as the empty slot before `read_ms`.
    pub(super) fn free_ms(&self, read_ms: i64) -> i64 {
        (read_ms / self.precision_ms - 1).rem_euclid(self.wheel_slots) * self.precision_ms
    }

    /// The slot in which a record stored at `stored_ms` is rolled or delivered. A record due beyond the roll window
    /// gets the slot at the window's end, or at its middle if less than a third of a window would remain.
    ///
    /// Also returns the enqueue time that this is relative to. The result does not depend on a clock, so replicas
    /// agree.
    pub(super) fn first_slot_ms(&self, stored_ms: i64, out_ms: i64) -> (i64, i64) {
        let enqueue_ms = self.floor_ms(stored_ms.max(0)).min(out_ms);
        let window = self.roll_window_slots;
        let beyond = (out_ms - enqueue_ms) / self.precision_ms - window;
        let roll_slots = (beyond >= 0).then_some(if beyond < window / 3 { window / 2 } else { window });
        (roll_slots.map_or(out_ms, |slots| enqueue_ms + slots * self.precision_ms), enqueue_ms)
    }

    /// The entry in a slot from `read_ms` on. The distance doubles each time, so that few entries are written for a
    /// message that the master rolls much later, or not at all.
    pub(super) fn postponed(&self, entry: &TimerEntry, stored_ms: i64, out_ms: i64, read_ms: i64) -> TimerEntry {
        let window_ms = self.roll_window_slots * self.precision_ms;
        let overdue_ms = read_ms.saturating_sub(self.first_slot_ms(stored_ms, out_ms).0);
        let slot_ms = read_ms.saturating_add(overdue_ms.clamp(self.precision_ms, window_ms / 2));
        let slot_ms = self.floor_ms(slot_ms).max(read_ms).min(out_ms);
        let enqueue_ms = entry.enqueue_ms.clamp(slot_ms - window_ms, slot_ms);
        TimerEntry { is_roll: slot_ms < out_ms, enqueue_ms, slot_ms, ..*entry }
    }
}
