//! Sends to a logical queue of a static topic.
//!
//! A send holds a guard on the mapping from its validation to its append. A change of the mapping is acknowledged when
//! no guard on an earlier one is left, and the log up to there is visible to consumers. So the end of a queue that has
//! moved away is final when the tool reads it.

use super::Send;
use super::send_properties::SendProperties;
use crate::base::failure::Failure;
use crate::core::Core;
use crate::handlers::staged::StagedSend;
use crate::handlers::turn::Turn;
use crate::metadata::policy::Feature;
use crate::metadata::queue_mappings::{WriteGuard, offset_delta, to_logical};
use crate::metadata::topics::Topic;

/// The offset delta of a leader that has no logical offsets yet. Its sends report the offset -1.
const UNDECIDED_DELTA: i64 = i64::MIN / 2;

/// A send to a logical queue that this broker leads.
pub(super) struct LogicalSend {
    pub(super) physical_id: i32,
    logical_id: i32,
    offset_delta: i64,
    guard: WriteGuard,
}

impl LogicalSend {
    /// Finds the physical queue. A change of the mapping waits until the send is appended or rejected.
    #[inline(never)]
    pub(super) fn begin(
        core: &Core,
        turn: &Turn,
        topic: &Topic,
        (send, parsed): (&Send<'_>, &SendProperties<'_>),
    ) -> Result<LogicalSend, Failure> {
        let mut mapping = topic.mapping.clone().ok_or_else(Failure::topic_deleted)?;
        let guard = loop {
            match mapping.begin_write() {
                Some(guard) => break guard,
                None => mapping = core.topics.mappings.get(send.topic).ok_or_else(Failure::topic_deleted)?,
            }
        };
        let any_id = || mapping.led_ids.get(turn.random_below(mapping.led_ids.len() as u32) as usize).copied();
        let queue = mapping.queue(if send.queue_id < 0 { any_id().unwrap_or(send.queue_id) } else { send.queue_id })?;
        // A message that has been delayed before is stored at once.
        if parsed.is_transactional || parsed.delay_level > 0 || parsed.wants_timer() {
            topic.policy.check_message(send.topic, Feature::DeferredMessage)?;
        }
        let leader = queue.leader();
        let offset_delta = if leader.logic_offset < 0 { UNDECIDED_DELTA } else { offset_delta(leader) };
        Ok(LogicalSend { physical_id: leader.queue_id, logical_id: queue.id, offset_delta, guard })
    }

    /// Makes the response report the logical queue and offset.
    pub(super) fn complete(self, turn: &Turn, staged: &mut StagedSend) {
        turn.write_guards.borrow_mut().push(self.guard);
        (staged.queue_id, staged.offset_delta) = (self.logical_id, self.offset_delta);
    }
}

/// The queue id and offset that a send reports for a position in one of the topic's physical queues.
pub(super) fn position(topic: &Topic, (queue_id, offset): (i32, i64)) -> (i32, i64) {
    let Some(mapping) = &topic.mapping else { return (queue_id, offset) };
    let logical = |(id, items): (&i32, &Vec<_>)| {
        let mut local = items.iter().filter(|item| mapping.is_local(item));
        let item = local.find(|item| item.queue_id == queue_id)?;
        Some((*id, if item.logic_offset < 0 { -1 } else { to_logical(item, offset) }))
    };
    mapping.detail.hosted_queues.iter().find_map(logical).unwrap_or((queue_id, -1))
}
