//! Carrying timer messages forward, so that an old commit log file can be deleted.
//!
//! A master rolls the waiting records early, in the order of the log. So each copy can state that every record before
//! a log offset was carried, and the entries of those records are *void* at each replica that has enqueued it. Void
//! entries are [trimmed](super::trim), so the timer log does not grow with the number of copies.
//!
//! A message that would be dropped when it is due gets no copy, because a copy would look as if it was sent after the
//! purge or the deletion of its topic.

use std::io;

use foldhash::HashMap;
use raptormq_protocol::hash::java_hash;
use raptormq_protocol::message::properties::{self, name};
use raptormq_protocol::message::record::{CRC_PROPERTY_UNSET, RecordView};
use raptormq_protocol::names::{REVIVE_TOPIC_PREFIX, SELF_TEST_TOPIC};

use super::dequeue::{Destination, DueRecord, STEP_BYTES_MAX, STEP_COUNT_MAX, Stamps};
use super::format::TimerEntry;
use super::records::{Records, Timed};
use super::spans::Span;
use super::{RECALL_ALIAS_PROPERTY, Timer};
use crate::{NewMessage, PutError, PutStatus, QueueEntry, Slot, Staging, Store};

/// The unique key that a [notice](Timer::stage_notice) recalls. No client generates it.
const NOBODYS_KEY: &str = "CARRIED";
/// RocketMQ delivers an overdue recall like a message, so a notice names a system topic that nobody reads.
const NOBODYS_TOPIC: &str = SELF_TEST_TOPIC;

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
    /// Where its entry is in the timer log.
    position: i64,
}

/// A search for waiting entries, with the timer's state when it began.
struct Search {
    spans: Vec<Span>,
    /// The first record of the queue that had no entry.
    next: i64,
    carried_to: i64,
    postponements: u64,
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
/// The field then has no space for a checksum, so the copy ends with [`CRC_PROPERTY_UNSET`].
pub(super) fn carried_to(view: &RecordView<'_>) -> Option<i64> {
    view.prepared_transaction_offset.checked_neg().filter(|offset| (1..=view.log_offset).contains(offset))
}

impl Timer {
    /// Lists the records of the local log that wait before a log offset. Any thread may call this. It fails with
    /// `WouldBlock` if entries have moved meanwhile.
    pub fn waiting_before(&self, store: &Store, log_offset: i64) -> io::Result<Waiting> {
        let log = store.log_min_offset()..log_offset;
        let uncarried = log.start.max(self.state.lock().carried_to)..log.end;
        let search = self.begin_search(&|span, first_slot_ms| {
            let may_wait = span.slot_ms_max >= first_slot_ms && span.log_offsets.overlaps(&uncarried);
            let may_refer = span.pop_slot_ms_max >= first_slot_ms && span.references.overlaps(&log);
            may_wait || may_refer
        });
        let unread_count = store.offsets_in_log(&self.queue, search.next, log.clone())?.count() as u64;
        let mut waiting = Waiting { unread_count, postponements: search.postponements, ..Waiting::default() };
        self.for_each_waiting(&search, &mut |position, entry| {
            let TimerEntry { log_offset, size, slot_ms, .. } = *entry;
            if log.contains(&log_offset) {
                waiting.records.push(WaitingRecord { log_offset, size, slot_ms, position });
                *waiting.counts.entry(entry.topic_hash).or_default() += 1;
            } else if entry.reference.is_some_and(|reference| log.contains(&reference)) {
                waiting.referring_count += 1;
            }
        })?;
        // A record that is being postponed has two entries, of which the later one remains.
        waiting.records.sort_unstable_by_key(|record| std::cmp::Reverse((record.log_offset, record.position)));
        // After being killed, RocketMQ enqueues some records a second time.
        waiting.records.dedup_by_key(|record| record.log_offset);
        Ok(waiting)
    }

    /// Lists the records that wait for a topic, without their tags codes, and returns the queue offset from which
    /// records are not listed. Some may be for another topic. Otherwise it is like [`Timer::waiting_before`].
    pub fn waiting_for(&self, topics: &[&str]) -> io::Result<(Vec<QueueEntry>, i64)> {
        let hashes: Vec<_> = topics.iter().map(|topic| java_hash(topic)).collect();
        let wants_only_pops = topics.iter().all(|topic| topic.starts_with(REVIVE_TOPIC_PREFIX));
        let search = self.begin_search(&|span, first_slot_ms| {
            first_slot_ms <= if wants_only_pops { span.pop_slot_ms_max } else { span.slot_ms_max }
        });
        let mut records = Vec::new();
        self.for_each_waiting(&search, &mut |_, entry| {
            if hashes.contains(&entry.topic_hash) {
                records.push(QueueEntry { log_offset: entry.log_offset, size: entry.size, tags_code: 0 });
            }
        })?;
        Ok((records, search.next))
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
        to: &dyn Destination,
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

        let staging = &mut store.staging().for_stored();
        let mut records = Records::new(store);
        let mut slots = Vec::new();
        let mut dropped_bytes = 0;
        // The last dropped message, unless a later copy tells the replicas that it is void.
        let mut untold = None;
        for _ in 0..STEP_COUNT_MAX {
            let has_room = staging.bytes() < STEP_BYTES_MAX;
            let Some(record) = waiting.records.pop_if(|record| has_room && !is_unhandled(record)) else { break };
            if record.log_offset < carried_to || !self.state.lock().wheel.contains(record.slot_ms, record.position) {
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
            if to.is_repeat(view)? || to.is_deleted(timed.topic) {
                dropped_bytes += u64::from(record.size.unsigned_abs());
                untold = Some(NewMessage { sys_flag: 0, body: &[], properties: &[], ..NewMessage::again(view, &[]) });
            } else if !self.successors.lock().take(view, text, &timed) {
                untold = None;
                let record = DueRecord { view: *view, text, enqueue_ms: view.store_timestamp_ms };
                let first_offset = record.first_offset(&timed);
                let stamps = Stamps { now_ms, roll_times: timed.roll_times, is_roll: true, first_offset, carried_to };
                slots.push(record.stage(staging, &self.queue, stamps).map_err(io::Error::other)?);
            }
        }
        if let Some(message) = untold {
            let message = NewMessage { prepared_transaction_offset: -carried_to, ..message };
            slots.push(self.stage_notice(staging, message, now_ms).map_err(io::Error::other)?);
        }

        store.append_carried(staging);
        if let Some(status) = slots.iter().map(|slot| staging.placed(*slot).status).find(|of| *of != PutStatus::PutOk) {
            return Err(io::Error::other(format!("cannot carry a message forward: {}", status.name())));
        }
        store.shared.clean.pending.note_dropped(dropped_bytes);
        self.state.lock().carried_to = carried_to;
        if !waiting.records.is_empty() {
            self.carrying.lock().get_or_insert(waiting);
        }
        Ok(true)
    }

    /// Stages a record that only makes entries void. It is a recall of no message, and due at once.
    fn stage_notice(&self, staging: &mut Staging, message: NewMessage<'_>, now_ms: i64) -> Result<Slot, PutError> {
        let out_ms = self.options.floor_ms(now_ms).to_string();
        let pairs = [
            (name::TIMER_OUT_MS, out_ms.as_str()),
            (name::REAL_TOPIC, NOBODYS_TOPIC),
            (name::REAL_QID, "0"),
            (name::TIMER_DEL_UNIQKEY, NOBODYS_KEY),
            (RECALL_ALIAS_PROPERTY, "true"),
        ];
        let text = properties::changed("", &pairs.map(|(name, value)| (name, Some(value))));
        staging.put(&self.queue, &NewMessage { properties: &[&text, CRC_PROPERTY_UNSET], ..message })
    }

    /// Whether a record of the timer topic is neither due nor replaced by a copy.
    pub fn is_waiting(&self, record: &RecordView<'_>) -> bool {
        let text = record.properties();
        let Some(timed) = Timed::read(&text) else { return false };
        let (slot_ms, _) = self.options.first_slot_ms(record.store_timestamp_ms, timed.out_ms);

        let state = self.state.lock();
        let done = state.done.current;
        let is_done = record.queue_offset < done.queue_offset && slot_ms < done.read_ms;
        !is_done && record.log_offset >= state.carried_to
    }

    /// Selects the spans to read. `is_wanted` also gets the start of the first slot in use.
    fn begin_search(&self, is_wanted: &dyn Fn(&Span, i64) -> bool) -> Search {
        let state = self.state.lock();
        let first_slot_ms = state.wheel.first_slot_ms().unwrap_or(i64::MAX);
        let spans = state.wheel.spans().filter(|span| is_wanted(span, first_slot_ms)).cloned().collect();
        Search { spans, next: state.next, carried_to: state.carried_to, postponements: state.postponements }
    }

    /// Visits the waiting entries of a search's spans, with their positions.
    fn for_each_waiting(&self, search: &Search, visit: &mut dyn FnMut(i64, &TimerEntry)) -> io::Result<()> {
        for span in &search.spans {
            let block = self.state.lock().log.block(span.positions.clone());
            let read = span.read(block);
            let state = self.state.lock();
            // Its file may have been deleted meanwhile.
            if !state.wheel.needs(span.positions.end - 1) {
                continue;
            }
            let mut entries = read?;
            entries.retain(|(position, entry)| {
                entry.log_offset >= search.carried_to && state.is_in_slot(*position, entry)
            });
            drop(state);
            entries.iter().for_each(|(position, entry)| visit(*position, entry));
        }
        if self.state.lock().postponements != search.postponements {
            return Err(io::Error::new(io::ErrorKind::WouldBlock, "timer entries were moved while they were listed"));
        }
        Ok(())
    }
}
