//! Enqueuing: each record of the timer topic gets an entry in its slot of the wheel.

use std::io;

use raptormq_protocol::hash::java_hash;

use super::format::TimerEntry;
use super::records::{Records, Timed};
use super::{Timer, TimerOptions, carry};
use crate::{QueueEntry, Store};

/// Records that one step enqueues.
const STEP_COUNT_MAX: i64 = 1024;

impl Timer {
    /// Performs one step of reconciling the wheel with the progress, after a load or [`Timer::follow`]. Returns whether
    /// there was work to do. Errors are those of [`Dequeue::step`](super::Dequeue::step).
    pub fn catch_up(&self, store: &Store, now_ms: i64) -> io::Result<bool> {
        Ok(self.apply_progress(store, now_ms)? || self.trim()?)
    }

    /// Enqueues some records or retires a slot that the progress has passed. Returns whether there were any.
    pub(super) fn apply_progress(&self, store: &Store, now_ms: i64) -> io::Result<bool> {
        let progress = self.state.lock().done.current;
        if self.enqueue(store, progress.queue_offset, i64::MAX, now_ms)? {
            return Ok(true);
        }
        let Some(slot_ms) = self.state.lock().passed_slot() else {
            self.successors.lock().forget_before(progress.read_ms);
            return Ok(false);
        };
        self.retire_slot(store, slot_ms, progress.read_ms).map(|()| true)
    }

    /// Enqueues some of the records before the queue offset `end`. Returns whether there were any. Rolls from the
    /// offset `own_from` on are this timer's, and have no predecessor left.
    pub(super) fn enqueue(&self, store: &Store, end: i64, own_from: i64, now_ms: i64) -> io::Result<bool> {
        let from = {
            let mut state = self.state.lock();
            state.next = state.next.max(self.queue.min_offset().min(end));
            if state.next >= end {
                return Ok(false);
            }
            state.require_space()?;
            state.next
        };
        let queue_entries = store.entries(&self.queue, from, (end - from).min(STEP_COUNT_MAX) as usize)?;
        if queue_entries.is_empty() {
            return Err(io::Error::other(format!("the timer topic has no offset {from}")));
        }
        let mut records = Records::new(store);
        for (number, queued) in queue_entries.iter().enumerate() {
            let record = records.read(
                queued.log_offset,
                queued.size,
                queue_entries[number..].iter().map(QueueEntry::log_end),
            )?;
            let timed = record.as_ref().and_then(|(view, text)| Some((view, text, Timed::read(text)?)));
            if timed.is_none() && !queued.is_blank() {
                tracing::warn!(queued.log_offset, "skipping a record in the timer topic that is not a timer message");
            }
            let (mut state, mut is_successor) = (self.state.lock(), false);
            let carried_to = timed.as_ref().and_then(|(view, _, _)| carry::carried_to(view));
            state.carried_to = state.carried_to.max(carried_to.unwrap_or(0));
            // Only when the timer log is rebuilt after the clock was set back has an earlier progress passed the
            // record.
            let passed_ms = state.done.earlier_read_ms(state.next);
            let timed = timed.filter(|(_, _, timed)| timed.out_ms >= passed_ms);
            if let Some((view, _, timed)) = &timed {
                let mut entry = self.options.entry_of(queued, timed, view.store_timestamp_ms);
                if entry.slot_ms < passed_ms {
                    entry = self.options.postponed(&entry, view.store_timestamp_ms, timed.out_ms, passed_ms);
                }
                state.append(&self.options, entry, timed.topic);
                state.newest = Some(entry);
                state.enqueued_count += 1;
                is_successor = timed.roll_times > 0
                    && carried_to.is_none()
                    && state.next < own_from
                    && timed.out_ms >= state.done.current.read_ms;
            }
            state.next += 1;
            if state.next > state.done.current.queue_offset {
                state.advance(&self.options, now_ms);
            }
            drop(state);
            if let Some((view, text, timed)) = timed.filter(|_| is_successor) {
                self.successors.lock().add(view, text, &timed);
            }
        }
        assert_eq!(self.state.lock().next, from + queue_entries.len() as i64, "the timer must not skip a record");
        Ok(true)
    }
}

impl TimerOptions {
    /// The timer entry for a record with this store timestamp.
    pub(super) fn entry_of(&self, queued: &QueueEntry, timed: &Timed<'_>, stored_ms: i64) -> TimerEntry {
        let (slot_ms, enqueue_ms) = self.first_slot_ms(stored_ms, timed.out_ms);
        TimerEntry {
            previous: -1,
            is_roll: slot_ms < timed.out_ms,
            is_recall: timed.recalls.is_some(),
            is_alias: timed.recalls.is_some() && timed.is_alias,
            enqueue_ms,
            slot_ms,
            log_offset: queued.log_offset,
            size: queued.size,
            topic_hash: java_hash(timed.topic),
            reference: timed.reference.filter(|reference| (0..queued.log_offset).contains(reference)),
        }
    }
}
