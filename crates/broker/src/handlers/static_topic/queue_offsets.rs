//! The offsets and times of a logical queue (29 to 32).

use std::collections::BTreeMap;
use std::sync::Arc;

use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::{
    GetEarliestMsgStoretimeResponseHeader, OffsetResponseHeader, SearchOffsetRequestHeader,
};
use raptormq_protocol::route::LogicQueueMappingItem as Item;
use raptormq_remoting::{Request, Response};
use raptormq_store::Boundary;

use super::Task;
use crate::base::failure::Failure;
use crate::broker::Broker;
use crate::handlers::call::{Call, Reply};
use crate::handlers::store_reads::{disk_failure, find_queue};
use crate::metadata::queue_mappings::{LogicalQueue, Mapping, offset_delta};

/// GET_MAX_OFFSET (30).
pub(in crate::handlers) fn max(broker: &Broker, call: &Call<'_, '_>, queue: LogicalQueue) -> Result<Reply, Failure> {
    Task::spawn(broker, call, async move |task| {
        let last = &queue.items()[queue.index_of(i64::MAX)?];
        Ok(offset_response(queue.offset_in(last, task.physical(&queue, last).max_offset().await?)))
    })
}

/// Fails unless this broker has the final state of the topic's physical queues, for a leader that relies on it. The name
/// alone proves nothing: a send creates an ordinary topic at a broker that has started without its store.
pub(in crate::handlers) fn require_final_state(broker: &Broker, topic: &str) -> Result<(), Failure> {
    match broker.core.is_slave() || broker.core.topics.get(topic).is_none_or(|topic| topic.mapping.is_none()) {
        true => Err(Failure::system(format!("only a master that has the topic {topic} and its mapping can respond"))),
        false => Ok(()),
    }
}

/// GET_MIN_OFFSET (31).
pub(in crate::handlers) fn min(broker: &Broker, call: &Call<'_, '_>, queue: LogicalQueue) -> Result<Reply, Failure> {
    Task::spawn(broker, call, async move |task| {
        let first = &queue.decided_items()?[0];
        Ok(offset_response(queue.offset_in(first, task.physical(&queue, first).min_offset().await?)))
    })
}

/// GET_MIN_OFFSET (31) of a physical queue, for a leader that drops expired items: the offset of the first message that is
/// within the retention of the disk or of the bucket.
pub(in crate::handlers) fn first_unexpired(
    broker: &Broker,
    call: &Call<'_, '_>,
    topic: &str,
    queue_id: i32,
) -> Result<Reply, Failure> {
    let core = &*broker.core;
    let local_ms = i64::from(core.settings().store.file_reserved_time) * 3_600_000;
    let tiered_ms = broker.tiering.tier().map(|tier| tier.reserve_time(topic).unwrap_or(tier.default_reserve_time()));
    let since_ms = core.store.expiry_now_ms().saturating_sub(local_ms.max(tiered_ms.unwrap_or(0))).max(0);
    let queue = find_queue(core, topic, queue_id);
    Task::spawn(broker, call, async move |task| {
        let Some(queue) = queue else { return Ok(offset_response(0)) };
        let search = move |broker: &Broker| broker.core.store.offset_by_time(&queue, since_ms, Boundary::Lower);
        task.search(since_ms, move |broker| search(broker).map_err(disk_failure)).await.map(offset_response)
    })
}

/// GET_EARLIEST_MSG_STORETIME (32).
pub(in crate::handlers) fn earliest_time(
    broker: &Broker,
    call: &Call<'_, '_>,
    queue: LogicalQueue,
) -> Result<Reply, Failure> {
    Task::spawn(broker, call, async move |task| {
        let mut timestamp = -1;
        for item in queue.items() {
            timestamp = earliest_time_in(task, &queue, item).await?;
            if timestamp >= 0 {
                break;
            }
        }
        Ok(Response::new(ResponseCode::SUCCESS).with_header(&GetEarliestMsgStoretimeResponseHeader { timestamp }))
    })
}

/// SEARCH_OFFSET_BY_TIMESTAMP (29).
pub(in crate::handlers) fn search(
    broker: &Broker,
    call: &Call<'_, '_>,
    queue: LogicalQueue,
    timestamp_ms: i64,
    boundary: Boundary,
) -> Result<Reply, Failure> {
    Task::spawn(broker, call, async move |task| {
        let offset = match boundary {
            Boundary::Lower | Boundary::Nearest => first_since(task, &queue, timestamp_ms).await?,
            Boundary::Upper => last_until(task, &queue, timestamp_ms).await?,
        };
        Ok(offset_response(offset))
    })
}

/// For a reset to a time: the leaders' physical queues whose logical queue has that time in an earlier item, each with
/// the negative offset that stands for that position.
pub(in crate::handlers) async fn rewinds(
    task: &mut Task,
    mapping: &Arc<Mapping>,
    timestamp_ms: i64,
) -> Result<BTreeMap<i32, i64>, Failure> {
    let mut offsets = BTreeMap::new();
    for queue in mapping.led_queues().filter(|queue| queue.items().len() > 1) {
        let leader = Some(queue.leader()).filter(|leader| leader.logic_offset >= 0).ok_or_else(|| queue.undecided())?;
        let offset = first_since(task, &queue, timestamp_ms).await?;
        if offset < leader.logic_offset {
            offsets.insert(leader.queue_id, offset.saturating_sub(offset_delta(leader)));
        }
    }
    Ok(offsets)
}

pub(super) fn offset_response(offset: i64) -> Response {
    Response::new(ResponseCode::SUCCESS).with_header(&OffsetResponseHeader { offset })
}

/// The offset of the first message that was stored at that time or later, or else the end of the queue.
async fn first_since(task: &mut Task, queue: &LogicalQueue, timestamp_ms: i64) -> Result<i64, Failure> {
    let (earlier, last) = queue.decided_items()?.split_at(queue.index_of(i64::MAX)?);
    for item in earlier {
        let physical = task.physical(queue, item);
        let stored = physical.min_offset().await?..physical.max_offset().await?;
        let offset = search_in(task, queue, item, timestamp_ms, Boundary::Lower).await?.max(stored.start);
        if stored.contains(&offset) {
            return Ok(queue.offset_in(item, offset));
        }
    }
    Ok(queue.offset_in(&last[0], search_in(task, queue, &last[0], timestamp_ms, Boundary::Lower).await?))
}

/// The offset of the last message that was stored at that time or earlier, or else the start of the queue.
async fn last_until(task: &mut Task, queue: &LogicalQueue, timestamp_ms: i64) -> Result<i64, Failure> {
    let items = queue.decided_items()?;
    let mut found = &items[0];
    for item in items[1..].iter().rev() {
        if (0..=timestamp_ms).contains(&earliest_time_in(task, queue, item).await?) {
            found = item;
            break;
        }
    }
    Ok(queue.offset_in(found, search_in(task, queue, found, timestamp_ms, Boundary::Upper).await?))
}

async fn search_in(
    task: &mut Task,
    queue: &LogicalQueue,
    item: &Item,
    timestamp: i64,
    boundary: Boundary,
) -> Result<i64, Failure> {
    let (topic, queue_id) = (queue.mapping.topic(), item.queue_id);
    if queue.mapping.is_local(item) {
        let Some(local) = find_queue(&task.broker.core, topic, queue_id) else { return Ok(0) };
        let search = move |broker: &Broker| broker.core.store.offset_by_time(&local, timestamp, boundary);
        return task.search(timestamp, move |broker| search(broker).map_err(disk_failure)).await;
    }
    let boundary_type = Some(if boundary == Boundary::Upper { "UPPER" } else { "LOWER" });
    let header = SearchOffsetRequestHeader { topic, queue_id, timestamp, boundary_type };
    task.physical(queue, item).offset_from(Request::new(RequestCode::SEARCH_OFFSET_BY_TIMESTAMP).header(&header)).await
}

/// The store time of the item's first message; -1 if it has none.
async fn earliest_time_in(task: &mut Task, queue: &LogicalQueue, item: &Item) -> Result<i64, Failure> {
    if queue.mapping.is_local(item) {
        let Some(local) = find_queue(&task.broker.core, queue.mapping.topic(), item.queue_id) else { return Ok(-1) };
        return task.search(0, move |broker| broker.core.store.earliest_time(&local).map_err(disk_failure)).await;
    }
    let remote = task.physical(queue, item);
    let response = remote.call(remote.request(RequestCode::GET_EARLIEST_MSG_STORETIME), |_| false).await?;
    Ok(remote.header_of::<GetEarliestMsgStoretimeResponseHeader>(&response)?.timestamp)
}
