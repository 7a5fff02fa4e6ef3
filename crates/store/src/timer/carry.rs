//! Carrying timer messages forward, so that an old commit log file can be deleted.
//!
//! A master rolls the waiting records early, in the order of the log. So each copy can state that every record before
//! a log offset was carried, and the entries of those records are *void* at each replica that has enqueued it. Void
//! entries are cut from the start of their slot's list, so the timer log does not grow with the number of copies.

use std::io;

use foldhash::HashMap;
use raptormq_protocol::hash::java_hash;
use raptormq_protocol::message::record::RecordView;

use super::dequeue::{DueRecord, STEP_BYTES_MAX, STEP_COUNT_MAX, Stamps};
use super::format::{TimerEntry, WheelSlot};
use super::records::{Records, Timed};
use super::{Timer, least};
use crate::{PutStatus, QueueEntry, Staging, Store};

/// The timer's records that wait in the beginning of the commit log, in 32 bytes each.
#[derive(Default)]
pub struct Waiting {
    /// The last one first.
    records: Vec<WaitingRecord>,
    /// Their number, by the hash of their real topic.
    counts: HashMap<i32, u64>,
    /// The records that have no entry yet.
    unread_count: u64,
    referring_count: u64,
    /// [`State::postponements`](super::State::postponements) when they were listed.
    postponements: u64,
}

#[derive(Clone, Copy)]
struct WaitingRecord {
    log_offset: i64,
    size: i32,
    slot_ms: i64,
    /// The position of the slot's last entry, which tells it from a later slot of the same time.
    slot_last: i64,
}

/// The slot that is being delivered.
#[derive(Clone, Copy)]
pub(super) struct BegunSlot {
    pub(super) slot_ms: i64,
    /// Its records before this log offset are handled.
    pub(super) handled_to: i64,
}

impl Waiting {
    /// The number of records.
    pub fn count(&self) -> u64 {
        self.records.len() as u64 + self.unread_count
    }

    /// How many of them are known to be for this topic.
    pub fn count_of(&self, topic: &str) -> u64 {
        self.counts.get(&java_hash(topic)).copied().unwrap_or(0).min(self.count())
    }

    /// The number of later records that [refer](super::REFERENCE_PROPERTY) to this part of the log.
    pub fn referring_count(&self) -> u64 {
        self.referring_count
    }
}

/// The log offset before which this record of the timer topic makes entries void.
///
/// A copy has it, negated, in the field for a transaction's offset. Unlike a property, a producer cannot set that.
pub(super) fn carried_to(view: &RecordView<'_>) -> Option<i64> {
    view.prepared_transaction_offset.checked_neg().filter(|offset| (1..=view.log_offset).contains(offset))
}

impl Timer {
    /// Lists the records of the local log that wait before a log offset. Any thread may call this. It fails with
    /// `WouldBlock` if entries have moved meanwhile.
    pub fn waiting_before(&self, store: &Store, log_offset: i64) -> io::Result<Waiting> {
        let log = store.log_min_offset()..log_offset;
        let state = self.state.lock();
        let (next, carried_to, postponements) = (state.next, state.carried_to, state.postponements);
        let is_early = |slot: &WheelSlot| slot.reference.unwrap_or(i64::MAX).min(slot.log_offset) < log_offset;
        let slots: Vec<_> =
            state.slots.iter().filter(|(_, slot)| is_early(slot)).map(|(ms, slot)| (*ms, *slot)).collect();
        drop(state);
        let unread_count = store.offsets_in_log(&self.queue, next, log.clone())?.count() as u64;
        let mut waiting = Waiting { unread_count, postponements, ..Waiting::default() };
        for (slot_ms, slot) in slots {
            let entries = match self.entries_in(slot_ms, slot) {
                // Its part of the timer log may have been deleted with it.
                Err(_) if !self.has_entry(slot_ms, slot.last) => continue,
                entries => entries?,
            };
            self.drop_void(slot_ms, slot, &entries, carried_to);
            if entries.iter().any(|entry| entry.log_offset < carried_to) {
                // The next flush then deletes the files that are no longer needed.
                self.state.lock().version.next(store.shared.clock.now_ms());
            }
            for entry in entries.iter().filter(|entry| entry.log_offset >= carried_to) {
                if log.contains(&entry.log_offset) {
                    let TimerEntry { log_offset, size, .. } = *entry;
                    waiting.records.push(WaitingRecord { log_offset, size, slot_ms, slot_last: slot.last });
                    *waiting.counts.entry(entry.topic_hash).or_default() += 1;
                } else if entry.reference.is_some_and(|reference| log.contains(&reference)) {
                    waiting.referring_count += 1;
                }
            }
        }
        if self.state.lock().postponements != postponements {
            return Err(io::Error::new(io::ErrorKind::WouldBlock, "timer entries were moved while they were listed"));
        }
        waiting.records.sort_unstable_by_key(|record| std::cmp::Reverse(record.log_offset));
        // After being killed, RocketMQ enqueues some records a second time.
        waiting.records.dedup_by_key(|record| record.log_offset);
        Ok(waiting)
    }

    /// Lists the records that wait for a topic, without their tags codes, and returns the queue offset from which
    /// records are not listed. Some may be for another topic. Otherwise it is like [`Timer::waiting_before`].
    #[doc(hidden)]
    pub fn waiting_for(&self, topics: &[&str]) -> io::Result<(Vec<QueueEntry>, i64)> {
        let hashes: Vec<_> = topics.iter().map(|topic| java_hash(topic)).collect();
        let state = self.state.lock();
        let (next, carried_to, postponements) = (state.next, state.carried_to, state.postponements);
        let slots: Vec<_> = state.slots.iter().map(|(slot_ms, slot)| (*slot_ms, *slot)).collect();
        drop(state);
        let mut records = Vec::new();
        for (slot_ms, slot) in slots {
            let entries = match self.entries_in(slot_ms, slot) {
                Err(_) if !self.has_entry(slot_ms, slot.last) => continue,
                entries => entries?,
            };
            let own =
                entries.iter().filter(|entry| entry.log_offset >= carried_to && hashes.contains(&entry.topic_hash));
            records.extend(own.map(|entry| QueueEntry {
                log_offset: entry.log_offset,
                size: entry.size,
                tags_code: 0,
            }));
        }
        if self.state.lock().postponements != postponements {
            return Err(io::Error::new(io::ErrorKind::WouldBlock, "timer entries were moved while they were listed"));
        }
        Ok((records, next))
    }

    /// Makes [`Dequeue::step`](super::Dequeue::step) carry these records of this timer forward. After an error it drops
    /// the rest, which can be listed again.
    pub fn carry(&self, waiting: Waiting) {
        // A record without an entry would become void without a copy.
        if waiting.unread_count == 0 && !waiting.records.is_empty() {
            *self.carrying.lock() = Some(waiting);
        }
    }

    /// Whether records remain to be carried forward.
    pub fn is_carrying(&self) -> bool {
        self.carrying.lock().is_some()
    }

    /// Carries a few records forward, and returns whether there were any.
    ///
    /// Those of a begun slot get no copy: they become void once they are handled, and carrying waits for that. So a slot
    /// that is larger than the free space releases its files as it is delivered.
    pub(super) fn carry_step(
        &self,
        store: &Store,
        staging: &mut Staging,
        begun: Option<BegunSlot>,
        now_ms: i64,
    ) -> io::Result<bool> {
        let is_unhandled = |record: &WaitingRecord| {
            begun.is_some_and(|slot| record.slot_ms == slot.slot_ms && record.log_offset >= slot.handled_to)
        };
        let is_ready = |waiting: &mut Waiting| !waiting.records.last().is_some_and(is_unhandled);
        let Some(mut waiting) = self.carrying.lock().take_if(is_ready) else { return Ok(false) };
        let (mut carried_to, postponements) = {
            let state = self.state.lock();
            (state.carried_to, state.postponements)
        };
        // A postponed entry has left its slot although it still waits.
        if postponements != waiting.postponements {
            return Ok(false);
        }
        staging.clear();
        let (mut records, mut slots) = (Records::new(store), Vec::new());
        for _ in 0..STEP_COUNT_MAX {
            let has_room = staging.bytes() < STEP_BYTES_MAX;
            let Some(record) = waiting.records.pop_if(|record| has_room && !is_unhandled(record)) else { break };
            if record.log_offset < carried_to || !self.has_entry(record.slot_ms, record.slot_last) {
                continue;
            }
            carried_to = record.log_offset + 1;
            if begun.is_some_and(|slot| slot.slot_ms == record.slot_ms) {
                continue;
            }
            let later = waiting.records.iter().rev().take(STEP_COUNT_MAX);
            let ends = later.map(|later| later.log_offset + i64::from(later.size));
            let found = records.read(record.log_offset, record.size, ends)?;
            let Some((view, text, timed)) =
                found.as_ref().and_then(|(view, text)| Some((view, text, Timed::read(text)?)))
            else {
                tracing::error!(record.log_offset, "cannot carry a damaged timer message forward; skipping it");
                continue;
            };
            if !self.successors.lock().take(view, text, &timed) {
                let record = DueRecord { view: *view, text, enqueue_ms: view.store_timestamp_ms };
                let first_offset = record.first_offset(&timed);
                let stamps = Stamps { now_ms, roll_times: timed.roll_times, is_roll: true, first_offset, carried_to };
                slots.push(record.stage(staging, &self.queue, stamps).map_err(io::Error::other)?);
            }
        }
        store.append_carried(staging);
        if let Some(status) = slots.iter().map(|slot| staging.placed(*slot).status).find(|of| *of != PutStatus::PutOk) {
            return Err(io::Error::other(format!("cannot carry a message forward: {}", status.name())));
        }
        self.state.lock().carried_to = carried_to;
        if !waiting.records.is_empty() {
            self.carrying.lock().get_or_insert(waiting);
        }
        Ok(true)
    }

    /// Whether a slot still has the entry that it had at a position.
    fn has_entry(&self, slot_ms: i64, position: i64) -> bool {
        self.state.lock().slots.get(&slot_ms).is_some_and(|slot| slot.first <= position)
    }

    /// Takes the void ones among a slot's entries out of the statistics, and out of what the slot needs of both logs.
    fn drop_void(&self, slot_ms: i64, listed: WheelSlot, entries: &[TimerEntry], carried_to: i64) {
        let (mut log_offset, mut reference, mut kept_count) = (i64::MAX, None, 1);
        let mut void: HashMap<i32, (i64, u64)> = HashMap::default();
        for (count, entry) in (1..).zip(entries) {
            if entry.log_offset >= carried_to {
                (log_offset, reference) = (log_offset.min(entry.log_offset), least(reference, entry.reference));
                kept_count = count;
            } else if entry.log_offset >= listed.void_to {
                let (weight, count) = void.entry(entry.topic_hash).or_default();
                (*weight, *count) = (*weight + entry.weight(), *count + 1);
            }
        }
        let (kept, cut) = entries.split_at(kept_count);
        let cut_weight: i64 = cut.iter().map(TimerEntry::weight).sum();
        let state = &mut *self.state.lock();
        let is_same = |slot: &WheelSlot| (slot.first, slot.void_to) == (listed.first, listed.void_to);
        let Some(slot) = state.slots.get_mut(&slot_ms).filter(|slot| is_same(slot) && !slot.is_ending) else { return };
        // Each entry has the position of the one before it.
        slot.first = kept.iter().nth_back(1).map_or(listed.last, |second| second.previous);
        (slot.count, slot.void_count, slot.void_to) =
            (slot.count - cut_weight, slot.void_count - cut_weight, carried_to);
        if slot.last == listed.last {
            (slot.log_offset, slot.reference) = (log_offset, reference);
        }
        for (topic_hash, (weight, count)) in void {
            slot.void_count += weight;
            if let Some(of_topic) = state.topics.get_mut(&topic_hash) {
                of_topic.waiting_count -= weight;
                of_topic.dequeued_count += count;
            }
        }
        if slot.log_offset == i64::MAX {
            state.slots.remove(&slot_ms);
        }
    }
}
