//! Acks, and changes of the invisible time. As in RocketMQ, a request that matches no pop succeeds and changes nothing.
//! Unlike there, an offset below the queue's minimum is accepted: a message may expire or be compacted away in flight.
//! Java: `processor/AckMessageProcessor.java`, `processor/ChangeInvisibleTimeProcessor.java`.

use std::net::SocketAddr;
use std::sync::Arc;

use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::message::record::RecordView;
use raptormq_store::{Queue, QueueType, Wait};

use super::cursor::{ACKS_MAX, Cursor};
use super::order::Order;
use super::record::{KEYED_QUEUE_ID, Receipt};
use super::{PopTerm, request};
use crate::base::failure::Failure;
use crate::core::Core;

/// The maximum lead of a pop time over the clock, which repeated changes of the invisible time can build up.
const AHEAD_MS_MAX: i64 = 10_000;

/// Why the invisible time of a message changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// The consumer needs more time, or wants a retry.
    Postponement,
    /// The consumer wants the message again later, without that counting as a retry.
    Suspension,
    /// A proxy's consumer still has the message.
    Renewal,
}

/// A group and the queue whose messages it acknowledges.
pub(crate) struct Acker<'a> {
    pops: &'a PopTerm,
    group: &'a str,
    queue: Arc<Queue>,
}

impl<'a> Acker<'a> {
    pub(crate) fn new(
        pops: &'a PopTerm,
        group: &'a str,
        name: &str,
        queue_id: i32,
        peer: SocketAddr,
    ) -> Result<Acker<'a>, Failure> {
        pops.require_serving_acks()?;
        let topic = pops.core.topics.get(name).ok_or_else(|| Failure::no_topic_to_pull(name))?;
        if let Some(queue) = topic.queue(&pops.core.store, queue_id)
            && queue_id < topic.config.read_queue_nums
        {
            return Ok(Acker { pops, group, queue: Arc::clone(queue) });
        }

        // Messages that were popped before their queue was removed can still be acknowledged.
        let has_offset = pops.core.offsets.progress(group, name, queue_id).is_some();
        if has_offset && let Some(queue) = pops.core.store.queue(name, queue_id) {
            return Ok(Acker { pops, group, queue });
        }
        Err(Failure::new(ResponseCode::MESSAGE_ILLEGAL, request::no_queue(&topic, queue_id, peer)))
    }

    /// Whether an ack may name this offset.
    pub(crate) fn is_possible(&self, offset: i64) -> bool {
        (0..=self.queue.max_offset()).contains(&offset)
    }

    /// Acknowledges one message.
    pub(crate) fn ack(&self, handle: &str, offset: i64) -> Result<(), Failure> {
        if !self.is_possible(offset) {
            let queue = &self.queue;
            let min = queue.min_offset();
            let max = queue.max_offset();
            let remark = format!(
                "offset is illegal, key:{}@{}, commit:{offset}, store:{min}~{max}",
                queue.topic, queue.queue_id
            );
            return Err(Failure::new(ResponseCode::NO_MESSAGE, remark));
        }

        let (receipt, broker_name) = parse(handle)?;
        self.ack_all(receipt, broker_name, [offset].into_iter())
    }

    /// Acknowledges messages of one pop. A rejected offset does not prevent the others.
    pub(crate) fn ack_all(
        &self,
        receipt: Receipt,
        broker_name: &str,
        offsets: impl Iterator<Item = i64>,
    ) -> Result<(), Failure> {
        let Some(cursor) = self.cursor(receipt, broker_name) else { return Ok(()) };
        let offsets = offsets.take(ACKS_MAX).filter(|offset| self.is_possible(*offset));

        if receipt.is_ordered() {
            return self.ack_in_order(&cursor, receipt, offsets);
        }

        cursor.with(|state| {
            self.pops.require_serving_acks()?;
            if !state.checkpoints.contains_key(&receipt.key()) {
                super::require_capacity(self.pops)?;
            }
            for offset in offsets {
                state.ack(&self.pops.buffer, receipt, offset);
            }
            Ok(())
        })
    }

    fn ack_in_order(
        &self,
        cursor: &Arc<Cursor>,
        receipt: Receipt,
        offsets: impl Iterator<Item = i64>,
    ) -> Result<(), Failure> {
        let ack_all = |order: &mut Order| {
            for offset in offsets {
                order.window.ack(receipt.pop_time_ms, offset);
            }
            order.window.totals().free_count > 0 || order.window.scanned() < self.queue.max_offset()
        };
        let has_waiting_messages = cursor.with(|state| {
            self.pops.require_serving_acks()?;
            Ok::<_, Failure>(state.change_order(ack_all))
        })?;

        if has_waiting_messages == Some(true) {
            self.pops.consumers.pop_polls.wake_group(&cursor.group, &self.queue);
        }
        Ok(())
    }

    /// Makes a message invisible for `invisible_ms` from now, and returns its new receipt. An acknowledged message is
    /// not redelivered. For an ordered pop, the response must wait for the [log](super::order::log::record).
    pub(crate) fn change(
        &self,
        handle: &str,
        offset: i64,
        invisible_ms: i64,
        change: Change,
    ) -> Result<Receipt, Failure> {
        let pops = self.pops;
        let now_ms = pops.core.now_ms();
        if !(0..self.queue.max_offset()).contains(&offset) {
            return Err(Failure::new(ResponseCode::NO_MESSAGE, ""));
        }
        let (old, broker_name) = parse(handle)?;
        let invisible_ms = checked_invisible_ms(&pops.core, invisible_ms)?;

        let mut new = Receipt { start_offset: offset, pop_time_ms: now_ms, invisible_ms, ..old };
        let Some(cursor) = self.cursor(old, broker_name) else { return Ok(new) };
        if old.is_ordered() {
            return self.change_in_order(&cursor, old, new, change);
        }

        if old.pop_time_ms < pops.since_ms && self.is_stored_after(offset, old.pop_time_ms) {
            // The receipt is for a lost message. With its pop time kept, no later request touches this one either.
            let invisible_ms = new.due_ms().saturating_sub(old.pop_time_ms);
            return Ok(Receipt { start_offset: offset, invisible_ms, ..old });
        }

        super::require_capacity(pops)?;
        new.revive_queue_id = super::revive_queue_id(&pops.core, old.revive_queue_id.unsigned_abs());
        // With the same pop time, the ack of an earlier checkpoint of this message would count for the new one.
        if (now_ms..now_ms + AHEAD_MS_MAX).contains(&old.pop_time_ms) {
            new.pop_time_ms = old.pop_time_ms + 1;
        }

        cursor.with(|state| {
            pops.require_serving_acks()?;
            if state.has_ended(old, offset) {
                return Ok(new);
            }

            let may_be_packed = self.queue.queue_type == QueueType::Batch && state.may_be_packed(old);
            let held_since_ms = state.ack(&pops.buffer, old, offset);

            while state.checkpoints.contains_key(&new.key()) || state.acks.contains_key(&new.key()) {
                new.pop_time_ms += 1;
            }
            state.open(&pops.buffer, new, vec![offset], held_since_ms);
            // A skipped message is never revived, so it would count as lag for ever.
            if offset < cursor.progress.skipped() {
                state.in_flight -= 1;
            }
            if let Some(checkpoint) = state.checkpoints.get_mut(&new.key()) {
                checkpoint.is_postponed = change != Change::Renewal;
                checkpoint.is_suspended = change == Change::Suspension;
                checkpoint.may_be_packed = may_be_packed;
            }
            Ok(new)
        })
    }

    /// Whether the message at `offset` is known to be younger than a pop. Such a message is recent, so this does not
    /// read the disk.
    #[cold]
    fn is_stored_after(&self, offset: i64, pop_time_ms: i64) -> bool {
        let store = &self.pops.core.store;
        if !store.is_in_memory(&self.queue, offset).unwrap_or(false) {
            return false;
        }

        let Ok(Some(record)) = store.record_of(&self.queue, offset, Wait::No) else { return false };
        RecordView::parse(&record).is_ok_and(|view| view.store_timestamp_ms > pop_time_ms)
    }

    /// `wanted` is the receipt that an unordered pop would get. An ordered one keeps its pop time.
    fn change_in_order(
        &self,
        cursor: &Arc<Cursor>,
        old: Receipt,
        wanted: Receipt,
        change: Change,
    ) -> Result<Receipt, Failure> {
        let offset = wanted.start_offset;
        let visible_ms = wanted.due_ms();
        let is_suspension = change == Change::Suspension;
        let is_acked = cursor.with(|state| {
            self.pops.require_serving_acks()?;
            state.change_order(|order| order.window.hide(old.pop_time_ms, offset, visible_ms, is_suspension));
            Ok::<_, Failure>(Some(offset) < state.next)
        })?;
        // A waiting pop must learn the new time.
        self.pops.consumers.pop_polls.wake_group(&cursor.group, &self.queue);

        if is_acked {
            return Ok(Receipt::default());
        }
        Ok(Receipt { start_offset: offset, invisible_ms: visible_ms.saturating_sub(old.pop_time_ms), ..old })
    }

    /// The group's cursor; `None` if this broker cannot have issued the receipt.
    fn cursor(&self, receipt: Receipt, broker_name: &str) -> Option<Arc<Cursor>> {
        let core = &*self.pops.core;
        let settings = core.settings();
        let is_own = broker_name == settings.broker.broker_name
            && settings.store.timer_wheel_enable
            && (0..=KEYED_QUEUE_ID).contains(&receipt.revive_queue_id)
            && (1..=super::latest_visible_ms(core, &settings.store)).contains(&receipt.due_ms());
        if !is_own {
            return None;
        }

        // A group that was deleted without its offsets may be recreated.
        let is_known_group =
            core.groups.get(self.group).is_some() || core.offsets.has_any(self.group, &self.queue.topic);
        if !is_known_group {
            return None;
        }
        Some(self.pops.cursor(&core.offsets, self.group, &self.queue.topic, self.queue.queue_id))
    }
}

/// Validates the invisible time of a change.
pub(crate) fn checked_invisible_ms(core: &Core, invisible_ms: i64) -> Result<i64, Failure> {
    let max = super::invisible_ms_max(core);
    if invisible_ms > max {
        return Err(Failure::system(format!("invisibleTime is {invisible_ms} ms; timerMaxDelaySec allows {max} ms")));
    }
    Ok(invisible_ms.max(0))
}

pub(crate) fn parse(handle: &str) -> Result<(Receipt, &str), Failure> {
    Receipt::parse(handle).ok_or_else(|| {
        Failure::system(
            "extraInfo is not a receipt handle (startOffset popTime invisibleTime reviveQid retry brokerName queueId offset); \
             send the message's property POP_CK unchanged",
        )
    })
}
