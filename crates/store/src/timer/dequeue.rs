//! Delivery: a master stores the messages of each expired slot again, in their original order.

use std::cmp::Reverse;
use std::fmt::Write as _;
use std::io;
use std::sync::Arc;

use foldhash::{HashMap, HashSet};
use raptormq_protocol::message::properties::{self, name};
use raptormq_protocol::message::record::{CRC_PROPERTY_UNSET, RecordView};

use super::carry::BegunSlot;
use super::format::TimerEntry;
use super::records::{Records, Timed};
use super::{FIRST_OFFSET_PROPERTY, Timer};
use crate::{NewMessage, PutError, PutStatus, Queue, Slot, Staging, Store, is_damage_error};

/// Maximum messages and bytes appended in one step. Sends can use the log between steps.
pub(super) const STEP_COUNT_MAX: usize = 128;
pub(super) const STEP_BYTES_MAX: usize = 256 << 10;
/// Maximum length of the properties that a copy gains.
const STAMPS_BYTES_MAX: usize = 160;

/// The destination of due messages.
pub trait Destination {
    /// The queue of that name; `None` when nothing may be delivered there.
    fn queue(&self, topic: &str, queue_id: i32) -> Option<Arc<Queue>>;

    /// Whether a topic that has no [`queue`](Destination::queue) was deleted. Its messages are then dropped.
    fn is_deleted(&self, _topic: &str) -> bool {
        false
    }

    /// Whether this record of the timer topic must be dropped, for example because it was delivered before.
    fn is_repeat(&self, _record: &RecordView<'_>) -> io::Result<bool> {
        Ok(false)
    }

    /// Whether the store may have a replica. A slot then waits for the repair of a damaged record, because a replica would
    /// take a message for delivered once its slot is passed. Otherwise that record waits in later slots, and with a
    /// recall the messages that it may be for.
    fn may_have_replica(&self) -> bool {
        true
    }

    /// Calls [`Store::append`], and wakes the consumers waiting for the messages.
    fn append(&self, staging: &mut Staging);

    /// Like [`append`](Destination::append), with [`Store::append_carried`].
    fn append_carried(&self, staging: &mut Staging) {
        self.append(staging);
    }
}

/// Delivers a [`Timer`]'s messages on a master.
pub struct Dequeue<'a> {
    /// `timerStopEnqueue`.
    pub stops_enqueue: bool,
    /// `timerStopDequeue`. A slot that is begun is finished.
    pub stops_dequeue: bool,
    timer: &'a Timer,
    store: &'a Store,
    staging: Staging,
    /// A time, and the end offset of the timer topic as read after that time. Once everything before that offset is
    /// enqueued, the slots up to that time are complete, including their recalls.
    horizon: Option<(i64, i64)>,
    due: Option<Due>,
    /// Where the timer topic ended at the first step.
    own_from: Option<i64>,
    delivered_until_ms: i64,
    /// Whether carrying forward had the last turn.
    has_carried: bool,
    /// The log offsets of the damaged recalls that were postponed.
    postponed_recalls: HashSet<i64>,
}

/// The slot that is being delivered. Nothing is enqueued meanwhile.
struct Due {
    slot_ms: i64,
    /// Where its last entry is in the timer log.
    last_position: i64,
    /// The remaining entries, in reverse order of handling. Recalls are handled first.
    entries: Vec<TimerEntry>,
    /// The [first offset](DueRecord::first_offset) of the last recall of each topic and unique key.
    recalled: HashMap<(String, String), i64>,
    /// Log offset of the record that was handled last.
    last: i64,
    /// When the delivery began. All entries that are postponed count from then, so that they stay together.
    began_ms: i64,
    /// By the hash of a topic with a damaged recall: the last slot whose messages that recall may be for.
    unknown_recalls: HashMap<i32, i64>,
}

impl Due {
    fn new(slot_ms: i64, last_position: i64, entries: Vec<TimerEntry>, now_ms: i64) -> Due {
        Due {
            slot_ms,
            last_position,
            entries,
            recalled: HashMap::default(),
            last: -1,
            began_ms: now_ms,
            unknown_recalls: HashMap::default(),
        }
    }

    fn begun(&self) -> BegunSlot {
        let next = self.entries.last().filter(|entry| !entry.is_recall);
        BegunSlot { slot_ms: self.slot_ms, handled_to: next.map_or(0, |entry| entry.log_offset) }
    }

    /// Whether a recall cancels this message. It spares one that was sent after it.
    fn is_recalled(&self, record: &DueRecord<'_>, timed: &Timed<'_>) -> bool {
        if self.recalled.is_empty() {
            return false;
        }
        let recall = self.recalled.get(&(timed.topic.into(), timed.unique_key.into()));
        recall.is_some_and(|log_offset| record.first_offset(timed) < *log_offset)
    }

    /// Notes a damaged recall. One that was postponed before is only for the messages that were postponed with it.
    fn note_unknown_recall(&mut self, recall: &TimerEntry, was_postponed: bool) {
        let until_ms = self.slot_ms - i64::from(was_postponed);
        let known_ms = self.unknown_recalls.entry(recall.topic_hash).or_insert(until_ms);
        *known_ms = until_ms.max(*known_ms);
    }

    /// Whether a damaged recall may be for this message, and no intact one is.
    fn may_be_recalled(&self, entry: &TimerEntry, record: &DueRecord<'_>) -> bool {
        let Some(until_ms) = self.unknown_recalls.get(&entry.topic_hash) else { return false };
        let Some(timed) = Timed::read(record.text) else { return false };
        timed.recalls.is_none() && timed.out_ms <= *until_ms && !self.is_recalled(record, &timed)
    }
}

/// A record of the slot that is being delivered.
pub(super) struct DueRecord<'a> {
    pub(super) view: RecordView<'a>,
    /// The record's properties.
    pub(super) text: &'a str,
    pub(super) enqueue_ms: i64,
}

/// What the copy of a record says about its way.
#[derive(Clone, Copy)]
pub(super) struct Stamps {
    pub(super) now_ms: i64,
    /// The record's rolls, and whether the copy is another one.
    pub(super) roll_times: u32,
    pub(super) is_roll: bool,
    /// See [`DueRecord::first_offset`].
    pub(super) first_offset: i64,
    /// See [`carried_to`](super::carry::carried_to); 0 unless the record is carried forward.
    pub(super) carried_to: i64,
}

impl<'a> Dequeue<'a> {
    /// Starts at the timer's current position.
    pub fn new(timer: &'a Timer, store: &'a Store) -> Dequeue<'a> {
        let (staging, delivered_until_ms) = (store.staging().for_stored(), i64::MIN);
        let (stops_enqueue, stops_dequeue) = (false, false);
        Dequeue {
            stops_enqueue,
            stops_dequeue,
            timer,
            store,
            staging,
            horizon: None,
            due: None,
            own_from: None,
            delivered_until_ms,
            has_carried: false,
            postponed_recalls: HashSet::default(),
        }
    }

    /// Every message that was due up to this time, and was in the timer topic by then, is in its real queue.
    pub fn delivered_until_ms(&self) -> i64 {
        self.delivered_until_ms
    }

    /// Whether a slot is partly delivered. After a shutdown now, that part would be delivered again.
    pub fn is_within_slot(&self) -> bool {
        self.due.is_some()
    }

    /// Enqueues or delivers a few messages. Returns whether more work is ready.
    ///
    /// An error loses nothing, and the step can be retried. After `InvalidData`, reload the timer first.
    pub fn step(&mut self, to: &dyn Destination, now_ms: i64) -> io::Result<bool> {
        let (timer, store) = (self.timer, self.store);
        if self.due.is_some() && self.carry(to, now_ms)? {
            return Ok(true);
        }
        if let Some(mut due) = self.due.take() {
            let delivered = self.deliver(&mut due, to, now_ms);
            if due.entries.is_empty() {
                let mut state = timer.state.lock();
                let last = state.wheel.last_of(due.slot_ms);
                assert_eq!(last, due.last_position, "the read time must not pass an unhandled entry");
                state.remove_slot(due.slot_ms);
                state.advance(&timer.options, now_ms);
            } else {
                self.due = Some(due);
            }
            return delivered.map(|()| true);
        }
        let (horizon_ms, end) = *self.horizon.get_or_insert_with(|| (now_ms, timer.queue.max_offset()));
        let own_from = *self.own_from.get_or_insert(end);
        if timer.apply_progress(store, now_ms)? || !self.stops_enqueue && timer.enqueue(store, end, own_from, now_ms)? {
            return Ok(true);
        }
        // After enqueuing, so that a slot gets its copies before it loses their void originals.
        if timer.trim()? {
            return Ok(true);
        }
        // Reset for each slot: a message rolled from one slot may belong in the next.
        self.horizon = None;
        if self.carry(to, now_ms)? {
            return Ok(true);
        }
        let over_ms = timer.options.floor_ms(horizon_ms.min(now_ms));
        let (first_ms, last_position) = {
            let state = timer.state.lock();
            assert_eq!(state.passed_slot(), None, "a slot that waits must not precede {:?}", state.done.current);
            let first_ms = state.wheel.first_slot_ms().unwrap_or(i64::MAX);
            (first_ms, state.wheel.last_of(first_ms))
        };
        if !self.stops_enqueue {
            self.delivered_until_ms = first_ms.min(over_ms);
        }
        if first_ms >= over_ms || self.stops_dequeue {
            return Ok(over_ms < timer.options.floor_ms(now_ms) || timer.is_carrying());
        }
        let mut entries = timer.begin_ending(first_ms)?;
        entries.sort_unstable_by_key(|entry| (entry.is_recall, Reverse(entry.log_offset)));
        self.due = Some(Due::new(first_ms, last_position, entries, now_ms));
        Ok(true)
    }

    /// Carries some records forward, if it is their turn: they alternate with deliveries, and go first on a full disk.
    fn carry(&mut self, to: &dyn Destination, now_ms: i64) -> io::Result<bool> {
        if self.stops_enqueue {
            *self.timer.carrying.lock() = None;
        }
        let has_turn = !std::mem::take(&mut self.has_carried) || !self.store.is_writeable();
        let begun = self.due.as_ref().map(Due::begun);
        self.has_carried = has_turn && self.timer.carry_step(self.store, to, begun, now_ms)?;
        Ok(self.has_carried)
    }

    /// Handles the next entries of a slot. Those whose messages the store rejects stay.
    fn deliver(&mut self, due: &mut Due, to: &dyn Destination, now_ms: i64) -> io::Result<()> {
        self.staging.clear();
        let mut records = Records::new(self.store);
        let mut handled = Vec::with_capacity(STEP_COUNT_MAX);
        let mut postponed = Vec::new();
        let (mut last, carried_to) = (due.last, self.timer.state.lock().carried_to);
        for at in (0..due.entries.len()).rev().take(STEP_COUNT_MAX) {
            let entry = due.entries[at];
            let ends = due.entries[..at].iter().rev().take(STEP_COUNT_MAX).map(TimerEntry::log_end);
            let slot = match records.read(entry.log_offset, entry.size, ends) {
                // Skip duplicates: after being killed, RocketMQ enqueues some records a second time.
                _ if entry.log_offset == last || entry.log_offset < carried_to => Ok(None),
                Ok(Some((view, _))) if to.is_repeat(&view)? => Ok(None),
                Ok(Some((view, text))) => {
                    let record = DueRecord { view, text: &text, enqueue_ms: entry.enqueue_ms };
                    if due.may_be_recalled(&entry, &record) {
                        postponed.push(entry);
                        Ok(None)
                    } else {
                        self.stage(due, to, &record, now_ms)
                    }
                }
                Ok(None) => Err("it is no longer in the commit log".to_owned()),
                Err(error) if is_damage_error(&error) && !to.may_have_replica() => {
                    // A recall that would be rolled now is for no message of this slot.
                    if entry.is_recall && !entry.is_roll {
                        let was_postponed = !self.postponed_recalls.insert(entry.log_offset);
                        due.note_unknown_recall(&entry, was_postponed);
                    }
                    postponed.push(entry);
                    Ok(None)
                }
                Err(error) => return Err(error),
            };
            let lost = |reason: String| tracing::error!(entry.log_offset, reason, "cannot deliver a timer message");
            handled.push((entry, slot.map_err(lost).unwrap_or_default()));
            last = entry.log_offset;
            if self.staging.bytes() >= STEP_BYTES_MAX {
                break;
            }
        }
        // Carrying went first and now waits for these records, so delivering them frees a file.
        match !self.store.is_writeable() && self.timer.is_carrying() {
            true => to.append_carried(&mut self.staging),
            false => to.append(&mut self.staging),
        }
        due.entries.truncate(due.entries.len() - handled.len());
        self.timer.postpone_for_damage(&postponed, due.slot_ms, due.began_ms);
        let mut rejection = None;
        let mut state = self.timer.state.lock();
        for (entry, slot) in handled.into_iter().rev() {
            match slot.map(|slot| self.staging.placed(slot).status) {
                // Messages for a topic that is being deleted are dropped.
                None | Some(PutStatus::PutOk | PutStatus::QueueDeleted) => {
                    state.uncount(&[entry]);
                    state.dequeued_count += u64::from(slot.is_some());
                    if slot.is_none() && entry.log_offset >= carried_to && !postponed.contains(&entry) {
                        self.store.shared.clean.pending.note_dropped(entry.size.unsigned_abs().into());
                    }
                }
                status => {
                    due.entries.push(entry);
                    rejection = status;
                }
            }
        }
        due.last = if rejection.is_none() { last } else { -1 };
        rejection.map_or(Ok(()), |status| {
            Err(io::Error::other(format!("the store rejected the message: {}", status.name())))
        })
    }

    /// Stages a record for its real queue, or for the timer topic if it is not due. `None` when there is nothing to
    /// store: for a recall and its message, a record that was rolled before, and a deleted topic.
    fn stage(
        &mut self,
        due: &mut Due,
        to: &dyn Destination,
        record: &DueRecord<'_>,
        now_ms: i64,
    ) -> Result<Option<Slot>, String> {
        let DueRecord { ref view, text, .. } = *record;
        let timed = Timed::read(text).ok_or("it has no valid delivery time or destination")?;
        if self.timer.successors.lock().take(view, text, &timed) {
            return Ok(None);
        }
        let is_roll = timed.out_ms > due.slot_ms;
        let queue = if is_roll {
            Arc::clone(&self.timer.queue)
        } else if let Some(key) = timed.recalls {
            let last = due.recalled.entry((timed.topic.into(), key.into())).or_default();
            *last = record.first_offset(&timed).max(*last);
            return Ok(None);
        } else if due.is_recalled(record, &timed) {
            return Ok(None);
        } else {
            match to.queue(timed.topic, timed.queue_id) {
                Some(queue) => queue,
                None if to.is_deleted(timed.topic) => return Ok(None),
                None => return Err(format!("sending to topic {} is not allowed", timed.topic)),
            }
        };
        let first_offset = record.first_offset(&timed);
        let stamps = Stamps { now_ms, roll_times: timed.roll_times, is_roll, first_offset, carried_to: 0 };
        record.stage(&mut self.staging, &queue, stamps).map(Some).map_err(|error| error.to_string())
    }
}

impl DueRecord<'_> {
    /// The log offset at which the message or the recall was stored first. RocketMQ and earlier releases roll a record
    /// without noting that. Such a message then counts as early, and such a recall as late, so that the recall holds.
    pub(super) fn first_offset(&self, timed: &Timed<'_>) -> i64 {
        let own = self.view.log_offset;
        // A copy lacks the number of rolls if its properties have no space for it.
        let may_be_copy = timed.roll_times > 0 || self.text.len() + STAMPS_BYTES_MAX > properties::BYTES_MAX;
        let noted = timed.first_offset.filter(|offset| timed.roll_times > 0 && (0..own).contains(offset));
        noted.unwrap_or(if may_be_copy && timed.recalls.is_none() { 0 } else { own })
    }

    /// Stages a copy of the record.
    pub(super) fn stage(&self, staging: &mut Staging, queue: &Arc<Queue>, stamps: Stamps) -> Result<Slot, PutError> {
        let (DueRecord { view, text, enqueue_ms }, Stamps { now_ms, is_roll, carried_to, .. }) = (self, stamps);
        let (was_rolled, roll_times) = (stamps.roll_times > 0, i64::from(stamps.roll_times) + i64::from(is_roll));
        // Carrying forward must not need much more space than it frees, so it omits the times.
        let (enqueue_ms, now_ms) = if carried_to > 0 { (0, 0) } else { (*enqueue_ms, now_ms) };
        let stamps = [
            (name::TIMER_ENQUEUE_MS, enqueue_ms),
            (name::TIMER_DEQUEUE_MS, now_ms),
            (name::TIMER_ROLL_TIMES, roll_times),
            (FIRST_OFFSET_PROPERTY, if is_roll { stamps.first_offset } else { 0 }),
        ];
        let mut added = String::with_capacity(STAMPS_BYTES_MAX);
        for (name, value) in stamps.iter().filter(|(_, value)| *value > 0) {
            // Writing to a string does not fail.
            let _ = write!(added, "{name}\u{1}{value}\u{2}");
        }

        // A CRC among the properties is right only for the record that has it.
        let may_be_sealed = carried_to > 0 || view.prepared_transaction_offset < 0;
        let unsealed = may_be_sealed.then(|| properties::changed(text, &[(name::CRC32, None)]));
        let text = unsealed.as_deref().unwrap_or(text);
        let kept = was_rolled.then(|| properties::changed(text, &stamps.map(|(name, _)| (name, None))));
        let kept = kept.as_deref().unwrap_or(text);

        let mut put = |pieces: &[&str]| {
            staging
                .put(queue, &NewMessage { prepared_transaction_offset: -carried_to, ..NewMessage::again(view, pieces) })
        };
        if carried_to > 0 {
            let staged = put(&[kept, &added, CRC_PROPERTY_UNSET]);
            if !exceeds_limit(&staged) {
                return staged;
            }
        }

        let staged = put(&[kept, &added]);
        // Without space for the added properties, the message is stored unchanged.
        if exceeds_limit(&staged) { put(&[text]) } else { staged }
    }
}

fn exceeds_limit(staged: &Result<Slot, PutError>) -> bool {
    matches!(staged, Err(PutError::PropertiesSizeExceeded(_) | PutError::MessageSizeExceeded(_)))
}
