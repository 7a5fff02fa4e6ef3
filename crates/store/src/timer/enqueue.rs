//! Into the wheel: each record of the timer topic gets a unit in its slot.

use std::io;

use raptormq_protocol::hash::java_hash;

use super::format::TimerUnit;
use super::records::{Records, Timed};
use super::{Timer, TimerOptions, UNWRITTEN_BYTES_MAX};
use crate::{Store, Unit};

/// Records that one step enqueues.
const STEP_COUNT_MAX: i64 = 1024;

impl Timer {
    /// Does some of what it takes for the wheel to agree with the progress, after a load or [`Timer::follow`]. Returns
    /// whether there was something to do. Errors are those of [`Dequeue::step`](super::Dequeue::step).
    pub fn catch_up(&self, store: &Store, now_ms: i64) -> io::Result<bool> {
        let progress = self.state.lock().progress;
        if self.enqueue(store, progress.queue_offset, now_ms)? {
            return Ok(true);
        }
        let done = self.state.lock().first_slot_ms().filter(|slot_ms| *slot_ms < progress.read_ms);
        done.map_or(Ok(false), |slot_ms| self.drop_slot(slot_ms).map(|()| true))
    }

    /// Enqueues some of the records before a queue offset. Returns whether there were any.
    pub(super) fn enqueue(&self, store: &Store, end: i64, now_ms: i64) -> io::Result<bool> {
        let from = {
            let mut state = self.state.lock();
            state.next = state.next.max(self.queue.min_offset().min(end));
            if state.next >= end {
                return Ok(false);
            }
            if state.log.tail.len() >= UNWRITTEN_BYTES_MAX {
                return Err(io::Error::new(io::ErrorKind::WouldBlock, "the timer log waits for its flush"));
            }
            state.next
        };
        let entries = store.units(&self.queue, from, (end - from).min(STEP_COUNT_MAX) as usize)?;
        if entries.is_empty() {
            return Err(io::Error::other(format!("the timer topic has no offset {from}")));
        }
        let mut records = Records::new(store);
        for (number, entry) in entries.iter().enumerate() {
            let record = records.read((entry.log_offset, entry.size), entries[number..].iter().map(Unit::log_end))?;
            let timed = record.as_ref().and_then(|(view, text)| Some((view.store_timestamp_ms, Timed::read(text)?)));
            if timed.is_none() && !entry.is_blank() {
                tracing::warn!(entry.log_offset, "a record of the timer topic is no timer message; it is skipped");
            }
            let state = &mut *self.state.lock();
            if let Some((stored_ms, timed)) = timed {
                // By the time of storing, so that every replica finds the same slot.
                let mut unit = self.options.unit_of(entry, &timed, stored_ms.clamp(0, now_ms.max(0)));
                unit.previous = state.slots.get(&unit.slot_ms).map_or(-1, |slot| slot.last);
                let position = state.log.push(&unit, self.options.file_bytes);
                state.link(position, &unit, timed.topic);
                state.enqueued_count += 1;
            }
            state.next += 1;
            if state.next > state.progress.queue_offset {
                state.advance(&self.options, now_ms);
            }
        }
        Ok(true)
    }
}

impl TimerOptions {
    /// The unit of a record that came then. One that is due beyond the roll window gets a slot at the window's end, or
    /// in its middle if less than a third of a window would be left after that.
    fn unit_of(&self, entry: &Unit, timed: &Timed<'_>, came_ms: i64) -> TimerUnit {
        let enqueue_ms = self.floor_ms(came_ms).min(timed.out_ms);
        let window = self.roll_window_slots;
        let beyond = (timed.out_ms - enqueue_ms) / self.precision_ms - window;
        let roll_slots = (beyond >= 0).then_some(if beyond < window / 3 { window / 2 } else { window });
        TimerUnit {
            previous: -1,
            is_roll: roll_slots.is_some(),
            is_recall: timed.recalls.is_some(),
            enqueue_ms,
            slot_ms: roll_slots.map_or(timed.out_ms, |slots| enqueue_ms + slots * self.precision_ms),
            log_offset: entry.log_offset,
            size: entry.size,
            topic_hash: java_hash(timed.topic),
        }
    }
}
