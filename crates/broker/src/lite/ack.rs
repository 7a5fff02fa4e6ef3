//! Acks of a lite topic's messages, and changes of their invisible time. As in RocketMQ, a request for a batch that is
//! no longer in flight succeeds and changes nothing.

use std::sync::Arc;

use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::header::AckMessageRequestHeader;
use raptormq_store::Queue;

use super::group::State;
use super::{LiteTerm, validation};
use crate::base::failure::Failure;
use crate::pop::order::OrderInfo;
use crate::pop::record::{ORDER_QUEUE_ID, Receipt};

/// A delivered message of a lite topic.
pub(crate) struct Delivery<'a> {
    lite: &'a LiteTerm,
    group: &'a str,
    /// `None` if the lite topic has expired.
    queue: Option<Arc<Queue>>,
    receipt: Receipt,
    offset: i64,
}

impl<'a> Delivery<'a> {
    /// Validates a request for a message of the lite topic `name`.
    pub(crate) fn new(
        lite: &'a LiteTerm,
        header: &AckMessageRequestHeader<'a>,
        name: &str,
    ) -> Result<Delivery<'a>, Failure> {
        let AckMessageRequestHeader { consumer_group: group, topic, offset, .. } = *header;
        lite.pops.require_serving_acks()?;
        lite.core.topics.get(topic).ok_or_else(|| Failure::no_topic_to_pull(topic))?;
        if lite.core.groups.get(group).is_none_or(|config| validation::binding(&config, topic).is_err()) {
            return Err(Failure::invalid("group type or bind topic not match."));
        }
        validation::check_name(name)?;
        let queue = lite.queue(topic, name);
        if offset > queue.as_ref().map_or(0, |queue| queue.max_offset()) {
            return Err(Failure::new(ResponseCode::NO_MESSAGE, "ack offset illegal."));
        }
        let (receipt, _) = crate::pop::ack::parse(header.extra_info)?;
        if header.queue_id != 0 || receipt.revive_queue_id != ORDER_QUEUE_ID {
            return Err(Failure::invalid("ack queue illegal."));
        }
        Ok(Delivery { lite, group, queue, receipt, offset })
    }

    /// Acknowledges the message. The group's offset moves to the first unacknowledged one.
    pub(crate) fn ack(&self) -> Result<(), Failure> {
        self.update(|batch, from| {
            batch
                .ack(self.offset, from)
                .ok_or_else(|| Failure::new(ResponseCode::MESSAGE_ILLEGAL, "ack offset illegal."))
        })
    }

    /// Makes the message invisible for `invisible_ms` from now, and returns its new receipt.
    pub(crate) fn change(&self, invisible_ms: i64) -> Result<Receipt, Failure> {
        self.hide(invisible_ms, |batch, visible_ms| batch.set_visible(self.offset, visible_ms))
    }

    /// Like [`Delivery::change`], for the whole batch, whose next delivery does not count as a retry.
    pub(crate) fn suspend(&self, invisible_ms: i64) -> Result<Receipt, Failure> {
        self.hide(invisible_ms, OrderInfo::suspend)
    }

    fn hide(&self, invisible_ms: i64, set: impl FnOnce(&mut OrderInfo, i64)) -> Result<Receipt, Failure> {
        let core = &*self.lite.core;
        let visible_ms = core.now_ms() + crate::pop::ack::checked_invisible_ms(core, invisible_ms)?;
        self.update(|batch, from| {
            set(batch, visible_ms);
            Ok(from)
        })?;
        Ok(Receipt { invisible_ms: visible_ms.saturating_sub(self.receipt.pop_time_ms), ..self.receipt })
    }

    /// Changes the message's batch if it is in flight. `change` gets the group's offset, and returns the new one.
    fn update(&self, change: impl FnOnce(&mut OrderInfo, i64) -> Result<i64, Failure>) -> Result<(), Failure> {
        let lite = self.lite;
        let (Some(group), Some(queue)) = (lite.group(self.group), &self.queue) else {
            // The group's state may be gone because the role has just changed.
            return lite.pops.require_serving_acks();
        };
        let blocked_until_ms = group.with(|state| {
            lite.pops.require_serving_acks()?;
            let from = lite.committed(self.group, queue);
            let is_current = |batch: &&mut OrderInfo| batch.pop_time_ms == self.receipt.pop_time_ms;
            let Some(batch) = state.batches.get_mut(queue).filter(is_current).filter(|_| self.offset >= from) else {
                return Ok(None);
            };
            let next = change(batch, from)?;
            let visible_ms = batch.visible_ms(next);
            if next != from {
                lite.commit(self.group, queue, next);
            }
            self.reschedule(state, queue, visible_ms).map(|()| visible_ms)
        })?;
        blocked_until_ms.into_iter().for_each(|due_ms| lite.alarm.ring(due_ms));
        Ok(())
    }

    /// Blocks the lite topic until its last unacknowledged message is visible, or ends the batch if there is none.
    fn reschedule(&self, state: &mut State, queue: &Arc<Queue>, visible_ms: Option<i64>) -> Result<(), Failure> {
        match visible_ms {
            Some(visible_ms) if visible_ms > self.lite.core.now_ms() => {
                state.batches.block(self.lite.budget(), queue, visible_ms)?;
                return Ok(());
            }
            Some(_) => state.batches.unblock(queue),
            None => state.batches.remove(queue),
        }
        if self.lite.has_backlog(self.group, queue) {
            state.offer(queue);
        }
        Ok(())
    }
}
