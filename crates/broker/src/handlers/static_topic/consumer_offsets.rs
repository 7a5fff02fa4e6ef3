//! Consumer offsets in a logical queue (14, 15).
//!
//! An offset is stored as a physical one at the broker of the item that contains it, and the newest item that has one
//! counts. After a reset into an earlier item, the leader has the offset relative to its own start, so it is negative.
//! That offset still counts after the queue has moved on. A group that pops has a position in each item, and the oldest
//! unfinished one counts when it begins to pull.

use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::header::{
    OffsetResponseHeader, QueryConsumerOffsetRequestHeader, UpdateConsumerOffsetRequestHeader,
};
use raptormq_protocol::state::ConsumeMode;
use raptormq_remoting::Response;
use raptormq_remoting::task;

use super::Task;
use super::queue_offsets::offset_response;
use crate::base::failure::Failure;
use crate::broker::Broker;
use crate::cluster::static_topics::{NO_OFFSET, PhysicalQueue, REWOUND_FIELD};
use crate::consume::starting::ClientQueue;
use crate::handlers::call::{Call, Reply};
use crate::handlers::physical_offset;
use crate::metadata::offsets::GroupQueue;
use crate::metadata::queue_mappings::{LogicalQueue, offset_delta, to_physical};

/// QUERY_CONSUMER_OFFSET (14).
pub(in crate::handlers) fn query(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    header: &QueryConsumerOffsetRequestHeader<'_>,
    queue: LogicalQueue,
) -> Result<Reply, Failure> {
    let (group, leader) = (header.consumer_group, queue.leader());
    broker
        .consumers
        .positions
        .note_query(GroupQueue { group, topic: header.topic, queue_id: leader.queue_id }, call.peer);

    let stored = broker.core.offsets.get(group, header.topic, leader.queue_id).filter(|offset| *offset != NO_OFFSET);
    let pops = queue.items().len() > 1 && has_popped(broker, &queue, group);
    if let Some(stored) = stored.filter(|stored| leader.logic_offset >= 0 && (*stored < 0 || !pops)) {
        return Ok(call.success_with(&OffsetResponseHeader { offset: stored.saturating_add(offset_delta(leader)) }));
    }
    let (group, set_zero_if_not_found) = (group.to_owned(), header.set_zero_if_not_found);
    let asked =
        ClientQueue { connection_id: call.peer.id(), topic: header.topic.to_owned(), queue_id: header.queue_id };
    Task::spawn(broker, call, async move |task| {
        let items = queue.decided_items()?;
        if pops && let Some(offset) = first_unpopped(task, &queue, &group).await? {
            return Ok(offset_response(offset));
        }
        for item in items.iter().skip(1).rev() {
            if let Some(offset) = logical_offset(&queue, task.physical(&queue, item), &group).await? {
                return Ok(offset_response(offset));
            }
        }
        // A new group starts in the first item by the rule for ordinary queues.
        let first = task.physical(&queue, &items[0]);
        if let Some(offset) = logical_offset(&queue, first, &group).await? {
            return Ok(offset_response(offset));
        }
        let (consumer_group, topic, queue_id) = (&*group, queue.mapping.topic(), first.item.queue_id);
        let header = QueryConsumerOffsetRequestHeader { consumer_group, topic, queue_id, set_zero_if_not_found };
        let not_found =
            || Failure::new(ResponseCode::QUERY_NOT_FOUND, "Not found, maybe this group consumer boot first");
        let start = if first.is_local() {
            physical_offset::consumer_offset(&task.broker, &header)
        } else {
            first.query_remote_offset(&group, set_zero_if_not_found).await?.ok_or_else(not_found)
        };

        let is_missing = start.as_ref().is_err_and(|failure| failure.code == ResponseCode::QUERY_NOT_FOUND);
        if is_missing && set_zero_if_not_found != Some(false) {
            physical_offset::expect_start(&task.broker, &group, asked).await;
        }
        Ok(offset_response(queue.offset_in(first.item, start?)))
    })
}

/// Whether the group's offset at the leader may stem from pops.
fn has_popped(broker: &Broker, queue: &LogicalQueue, group: &str) -> bool {
    let (offsets, topic) = (&broker.core.offsets, queue.mapping.topic());
    offsets.progress(group, topic, queue.leader().queue_id).is_some_and(|progress| progress.is_popped())
        || offsets.histories.mode(group, topic) == Some(ConsumeMode::Pop)
}

/// The logical offset of the first message before the leader's item that a popping group has yet to consume.
async fn first_unpopped(task: &Task, queue: &LogicalQueue, group: &str) -> Result<Option<i64>, Failure> {
    for item in &queue.items()[..queue.items().len() - 1] {
        let physical = task.physical(queue, item);
        // Pops read all of a queue that has moved to their broker.
        let start = (item.generation > 0).then_some(item.logic_offset);
        if let Some(offset) = logical_offset(queue, physical, group).await?.or(start)
            && offset < queue.offset_in(item, physical.max_offset().await?)
        {
            return Ok(Some(offset));
        }
    }
    Ok(None)
}

/// The negative offset in a physical queue, if the group has one and a leader asks for it.
pub(in crate::handlers) fn rewound(
    broker: &Broker,
    call: &Call<'_, '_>,
    header: &QueryConsumerOffsetRequestHeader<'_>,
) -> Option<i64> {
    call.request.fields.get(REWOUND_FIELD)?;
    broker.core.offsets.get(header.consumer_group, header.topic, header.queue_id).filter(|offset| *offset < NO_OFFSET)
}

/// The logical offset that the group has committed in this item.
async fn logical_offset(logical: &LogicalQueue, queue: PhysicalQueue<'_>, group: &str) -> Result<Option<i64>, Failure> {
    let Some(offset) = queue.consumer_offset(group).await? else { return Ok(None) };
    if offset < 0 {
        return Ok(Some(offset.saturating_add(offset_delta(queue.item))));
    }
    // A RocketMQ leader stores the offset that a pull commits without converting it. Converting it as a physical one
    // would skip messages.
    if offset_delta(queue.item) != 0 && offset >= queue.item.logic_offset {
        let end = queue.max_offset().await?;
        if offset > end {
            return Ok(Some(offset.min(logical.offset_in(queue.item, end))));
        }
    }
    Ok(Some(logical.offset_in(queue.item, offset)))
}

/// UPDATE_CONSUMER_OFFSET (15) of the logical offset `offset`.
pub(in crate::handlers) fn update(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    header: &UpdateConsumerOffsetRequestHeader<'_>,
    queue: LogicalQueue,
    offset: i64,
) -> Result<Reply, Failure> {
    let (offsets, group, topic) = (&broker.core.offsets, header.consumer_group, header.topic);
    if offsets.progress(group, topic, queue.leader().queue_id).is_some_and(|progress| progress.is_reset()) {
        return Ok(physical_offset::ignore_after_reset(call));
    }
    let index = queue.index_of(offset)?;
    let item = &queue.items()[index];
    let physical_offset = to_physical(item, offset).max(item.start_offset);
    // Offsets in newer items would hide this one. A negative one stays until this commit has succeeded, because it hides
    // those at other brokers, which a reset has moved to the start of their items.
    unset_local_after(broker, &queue, index, group, |offset| offset >= 0);
    if index + 1 == queue.items().len() {
        note_commit(broker, &queue, index, group);
        return physical_offset::commit(broker, call, header, item.queue_id, physical_offset);
    }
    let group = group.to_owned();
    Task::spawn(broker, call, async move |task| {
        task.physical(&queue, &queue.items()[index]).commit(&group, physical_offset).await?;
        for newer in queue.items()[index + 1..].iter().filter(|item| !queue.mapping.is_local(item)) {
            task.physical(&queue, newer).commit(&group, NO_OFFSET).await?;
        }
        unset_local_after(&task.broker, &queue, index, &group, |offset| offset < 0);
        Ok(Response::new(ResponseCode::SUCCESS))
    })
}

/// Removes the chosen offsets of a group from the local items after `index`.
fn unset_local_after(broker: &Broker, queue: &LogicalQueue, index: usize, group: &str, is_chosen: fn(i64) -> bool) {
    let (offsets, topic) = (&broker.core.offsets, queue.mapping.topic());
    for newer in queue.items()[index + 1..].iter().filter(|item| queue.mapping.is_local(item)) {
        if offsets.get(group, topic, newer.queue_id).is_some_and(is_chosen)
            && let Some(progress) = offsets.progress(group, topic, newer.queue_id)
        {
            offsets.unset(&progress);
        }
    }
}

/// Before a group's first commit in the local item `index`: moves its offsets in the earlier items to their ends, so that
/// their brokers keep no backlog. After a failure, that happens when the item is dropped.
pub(super) fn note_commit(broker: &Broker, queue: &LogicalQueue, index: usize, group: &str) {
    let stored = || broker.core.offsets.get(group, queue.mapping.topic(), queue.items()[index].queue_id);
    if index == 0 || broker.core.is_slave() || stored().is_some_and(|offset| offset >= 0) {
        return;
    }
    let Ok(permit) = broker.cluster.static_peers.admit() else { return };
    let (cluster, queue, group) = (broker.cluster.clone(), queue.clone(), group.to_owned());
    task::spawn_local(async move {
        let physical = |item| PhysicalQueue { cluster: &cluster, mapping: &queue.mapping, item };
        for earlier in queue.items()[..index].iter().map(physical) {
            let Ok(end) = earlier.max_offset().await else { continue };
            // The group may have gone back meanwhile.
            if let Ok(Some(0..)) = physical(&queue.items()[index]).consumer_offset(&group).await {
                let _ = earlier.commit(&group, end).await;
            }
        }
        drop(permit);
    });
}
