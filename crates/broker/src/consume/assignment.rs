//! Server-side rebalancing: assigns a topic's queues to the members of a consumer group.
//! Java: `processor/QueryAssignmentProcessor.java`.

use std::borrow::Cow;
use std::collections::BTreeSet;

use raptormq_protocol::allocate::Strategy;
use raptormq_protocol::body::{
    MessageQueue, MessageQueueAssignment, MessageRequestMode, QueryAssignmentRequestBody, QueryAssignmentResponseBody,
};
use raptormq_protocol::heartbeat::MessageModel;
use raptormq_protocol::names::is_logical_broker;

use super::Consumers;
use crate::core::Core;
use crate::metadata::names;

/// The queue id for all of a topic's queues at a broker.
const ALL_QUEUES: i32 = -1;

/// The client's assignment. It is absent, rather than empty, if the client should keep its current one.
pub(crate) fn assigned(
    consumers: &Consumers,
    request: &QueryAssignmentRequestBody,
    queues: Option<&[MessageQueue]>,
) -> QueryAssignmentResponseBody {
    let pop_share = pop_share(&consumers.core, &request.topic, &request.consumer_group);
    let mode = if pop_share.is_some() { MessageRequestMode::Pop } else { MessageRequestMode::Pull };
    let queues = queues.map(|queues| queues_for(mode, queues));

    let share = queues.as_deref().and_then(|queues| match request.message_model {
        MessageModel::Clustering if consumers.core.settings().broker.server_load_balancer_enable => {
            share(consumers, request, queues, pop_share)
        }
        MessageModel::Clustering | MessageModel::Broadcasting => Some(queues.to_vec()),
        MessageModel::Unknown => None,
    });

    let assignment = |queue| MessageQueueAssignment { attachments: None, message_queue: Some(queue), mode };
    QueryAssignmentResponseBody {
        message_queue_assignments: share.map(|queues| queues.into_iter().map(assignment).collect()),
    }
}

/// A static topic is pulled from its logical queues, and popped from its physical ones.
fn queues_for(mode: MessageRequestMode, queues: &[MessageQueue]) -> Cow<'_, [MessageQueue]> {
    let is_logical = |queue: &MessageQueue| is_logical_broker(&queue.broker_name);
    if !queues.iter().any(is_logical) {
        return Cow::Borrowed(queues);
    }

    let wants_logical = mode == MessageRequestMode::Pull;
    queues.iter().filter(|queue| is_logical(queue) == wants_logical).cloned().collect()
}

/// If the group pops the topic: the number of other members whose queues each member also pops; 0 for all.
pub(super) fn pop_share(core: &Core, topic: &str, group: &str) -> Option<usize> {
    let config = &core.settings().broker;
    let pops_by_default = || {
        !topic.starts_with(names::RETRY_PREFIX)
            && config.default_message_request_mode.trim().eq_ignore_ascii_case("POP")
    };

    let count = match core.request_modes.get(topic, group) {
        Some(set) if set.mode == MessageRequestMode::Pop => set.pop_share_queue_num,
        None if pops_by_default() => config.default_pop_share_queue_num,
        _ => return None,
    };
    Some(usize::try_from(count).unwrap_or(0))
}

fn share(
    consumers: &Consumers,
    request: &QueryAssignmentRequestBody,
    queues: &[MessageQueue],
    pop_share: Option<usize>,
) -> Option<Vec<MessageQueue>> {
    let members = consumers.clients.consumer_group(&request.consumer_group)?.clients();
    let mut ids: Vec<&str> = members.iter().map(|member| &*member.client_id).collect();
    ids.sort_unstable();
    if queues.is_empty() || request.client_id.is_empty() {
        return None;
    }

    let strategy = Strategy::from_name(&request.strategy_name)?;
    Some(match pop_share {
        None => strategy.share(queues, &ids, &request.client_id),
        Some(others) => share_to_pop(strategy, queues, &ids, &request.client_id, others).into_iter().collect(),
    })
}

fn share_to_pop(
    strategy: Strategy,
    queues: &[MessageQueue],
    ids: &[&str],
    me: &str,
    others: usize,
) -> BTreeSet<MessageQueue> {
    debug_assert!(!queues.is_empty(), "a topic without queues has no assignment");

    if others == 0 || others + 1 >= ids.len() {
        return queues.iter().map(|queue| MessageQueue { queue_id: ALL_QUEUES, ..queue.clone() }).collect();
    }

    let Some(index) = ids.iter().position(|id| *id == me) else { return BTreeSet::new() };
    if ids.len() > queues.len() {
        return [queues[index % queues.len()].clone()].into();
    }
    ids.iter().cycle().skip(index).take(1 + others).flat_map(|id| strategy.share(queues, ids, id)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_that_pop_share_the_queues_of_the_next_ones() {
        let of = |count: i32, me: &str, others: usize| -> Vec<i32> {
            let queues: Vec<_> = (0..count).map(|id| names::message_queue("T", "broker-a", id)).collect();
            let share = share_to_pop(Strategy::Averagely, &queues, &["a", "b", "c", "d"], me, others);
            share.iter().map(|queue| queue.queue_id).collect()
        };
        assert_eq!([0, 3, i32::MAX as usize].map(|others| of(8, "a", others)), [[ALL_QUEUES]; 3]);
        assert_eq!(of(8, "d", 1), [0, 1, 6, 7]);
        assert_eq!(["a", "c", "d"].map(|me| of(3, me, 1)), [[0], [2], [0]]);
        assert!(of(8, "unknown", 1).is_empty());
    }
}
