//! Queue offsets (29, 30, 31, 32) and consumer offsets (14, 15), and the offsets of the delay levels (45). Java:
//! `processor/ConsumerManageProcessor.java`, `processor/AdminBrokerProcessor.java`.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::command::Version;
use raptormq_protocol::header::{
    GetEarliestMsgStoretimeRequestHeader, GetEarliestMsgStoretimeResponseHeader, GetMaxOffsetRequestHeader,
    GetMinOffsetRequestHeader, OffsetResponseHeader, QueryConsumerOffsetRequestHeader, SearchOffsetRequestHeader,
    UpdateConsumerOffsetRequestHeader,
};
use raptormq_protocol::lite;
use raptormq_remoting::Output;
use raptormq_store::{Boundary, Queue, ReadError, is_archive_error};

use super::call::{Call, Reply};
use super::static_topic::{self, consumer_offsets, queue_offsets};
use crate::base::failure::Failure;
use crate::base::responses;
use crate::broker::Broker;
use crate::cluster::static_topics::{FINAL_FIELD, UNEXPIRED_FIELD};
use crate::consume::recreated_topics;
use crate::consume::start_log;
use crate::core::Core;
use crate::group_state;
use crate::metadata::names;
use crate::metadata::offsets::{self, GroupQueue, QueueOffset};

/// QUERY_CONSUMER_OFFSET (14).
pub(crate) fn query_consumer_offset(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    header: QueryConsumerOffsetRequestHeader<'_>,
) -> Result<Reply, Failure> {
    match static_topic::queue_of(broker, call, header.topic, header.queue_id)? {
        Some(queue) => consumer_offsets::query(broker, call, &header, queue),
        None => {
            if call.request.fields.get(FINAL_FIELD).is_some() {
                queue_offsets::require_final_state(broker, header.topic)?;
            }
            let rewound = consumer_offsets::rewound(broker, call, &header);
            let offset = rewound.map_or_else(|| consumer_offset(broker, &header), Ok)?;
            Ok(call.success_with(&OffsetResponseHeader { offset }))
        }
    }
}

/// The group's offset in a physical queue.
///
/// A group without an offset starts at 0 if nothing has been deleted from the queue and its first message is in memory.
/// The same holds for an empty queue, so that a message that arrives before the client's next request is not skipped.
/// A group that was reading a deleted topic of this name is not new, and starts at the first message in any case.
pub(super) fn consumer_offset(broker: &Broker, header: &QueryConsumerOffsetRequestHeader<'_>) -> Result<i64, Failure> {
    let core = &*broker.core;
    let known = core.offsets.progress(header.consumer_group, header.topic, header.queue_id);
    group_state::history::note_query(
        &broker.pops,
        header.consumer_group,
        header.topic,
        header.queue_id,
        known.as_deref(),
    );
    let committed = known.and_then(|progress| broker.pops.offset(&progress)).filter(|offset| *offset >= 0);
    if let Some(offset) = committed {
        return Ok(offset);
    }
    // Startup moves the offsets in the LMQs of lite topics to their own table, also those of groups that pull.
    if let Some(queue) = find_queue(core, header.topic, header.queue_id).filter(|queue| queue.is_lite()) {
        let (offsets, group) = (&core.lite_offsets, header.consumer_group);
        if offsets.get(group, &queue).is_some() || offsets.start_in(group, &queue).0 > 0 {
            return offsets.search(&core.store, group, &queue).map_err(disk_failure);
        }
    }
    let not_found = |remark| Err(Failure::new(ResponseCode::QUERY_NOT_FOUND, remark));
    if header.set_zero_if_not_found == Some(false) {
        return not_found("Not found, do not set to zero, maybe this group boot first");
    }
    if recreated_topics::was_read_by(core, header.topic, header.consumer_group)
        && core.topics.get(header.topic).is_some()
    {
        return Ok(find_queue(core, header.topic, header.queue_id).map_or(0, |queue| queue.min_offset().max(0)));
    }
    let begins_at_0 = match find_queue(core, header.topic, header.queue_id) {
        Some(queue) if queue.min_offset() <= 0 => {
            queue.max_offset() <= 0 || core.store.is_in_memory(&queue, 0).map_err(disk_failure)?
        }
        Some(_) => false,
        // The topic exists, but this queue has never been written to.
        None => core.topics.get(header.topic).is_some_and(|topic| topic.has_queue(header.queue_id)),
    };
    if begins_at_0 {
        return Ok(0);
    }
    not_found("Not found, V3_0_6_SNAPSHOT maybe this group consumer boot first")
}

/// UPDATE_CONSUMER_OFFSET (15).
pub(crate) fn update_consumer_offset(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    header: UpdateConsumerOffsetRequestHeader<'_>,
) -> Result<Reply, Failure> {
    // RocketMQ 4 stores the offsets of any group. Later tools, and slaves, rely on the rejection.
    let is_old_client = call.request.version < Version::V5_0_0;
    let is_created = || is_old_client && broker.core.group_or_create(header.consumer_group).is_some();
    if broker.core.groups.get(header.consumer_group).is_none() && !is_created() {
        let remark = format!("Group {} not exist!", header.consumer_group);
        return Err(Failure::new(ResponseCode::SUBSCRIPTION_GROUP_NOT_EXIST, remark));
    }
    if broker.core.topics.get(header.topic).is_none() {
        return Err(Failure::new(ResponseCode::TOPIC_NOT_EXIST, format!("Topic {} not exist!", header.topic)));
    }
    if names::is_lmq(header.topic) && !offsets::is_key_topic(header.topic) {
        let remark = format!("cannot store an offset in {}: rename the LMQ so that it has no @%LMQ%", header.topic);
        return Err(Failure::invalid(remark));
    }
    let missing = |what: &str| Failure::invalid(format!("{what} is null, topic is {}", header.topic));
    let queue_id = header.queue_id.ok_or_else(|| missing("QueueId"))?;
    let offset = header.commit_offset.ok_or_else(|| missing("Offset"))?;
    match static_topic::queue_of(broker, call, header.topic, queue_id)? {
        Some(queue) => consumer_offsets::update(broker, call, &header, queue, offset),
        None => commit(broker, call, &header, queue_id, offset),
    }
}

/// Stores the group's offset in a physical queue.
pub(super) fn commit(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    header: &UpdateConsumerOffsetRequestHeader<'_>,
    queue_id: i32,
    offset: i64,
) -> Result<Reply, Failure> {
    let header = UpdateConsumerOffsetRequestHeader { queue_id: Some(queue_id), commit_offset: Some(offset), ..*header };
    let progress = broker.core.offsets.progress(header.consumer_group, header.topic, queue_id);
    let is_first = progress.as_ref().is_none_or(|progress| progress.consumed().is_none());
    if progress.as_ref().is_some_and(|progress| progress.is_reset())
        && broker.core.settings().broker.use_server_side_reset_offset
    {
        return Ok(ignore_after_reset(call));
    }
    group_state::history::note_commit(&broker.pops, &header, call.peer);
    match progress {
        Some(progress) => {
            let queue = GroupQueue { group: header.consumer_group, topic: header.topic, queue_id };
            group_state::reset::set(&broker.pops, queue, &progress, offset);
        }
        None => {
            let position = QueueOffset::new(queue_id, offset);
            broker.core.offsets.commit(header.consumer_group, header.topic, position, broker.core.now_ms());
        }
    }
    if !is_first {
        return Ok(call.success());
    }
    start_log::note_commit(&broker.consumers, header.consumer_group, header.topic, queue_id);
    let Some(safe) = start_log::pending(&broker.consumers, header.consumer_group, header.topic) else {
        return Ok(call.success());
    };
    let responder = call.responder();
    tokio::task::spawn_local(async move {
        safe.await;
        responder.write_response(responses::write_success);
    });
    Ok(Reply::Done)
}

/// Responds to a commit of a client that does not know of a reset yet; its next pull will tell it.
pub(super) fn ignore_after_reset(call: &mut Call<'_, '_>) -> Reply {
    call.out.respond(call.request, ResponseCode::SUCCESS, Some("Offset has been previously reset"));
    Reply::Done
}

/// SEARCH_OFFSET_BY_TIMESTAMP (29).
pub(crate) fn search_offset(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    header: SearchOffsetRequestHeader<'_>,
) -> Result<Reply, Failure> {
    let boundary = match header.boundary_type {
        Some(upper) if upper.eq_ignore_ascii_case("UPPER") => Boundary::Upper,
        _ => Boundary::Lower,
    };
    if let Some(queue) = static_topic::queue_of(broker, call, header.topic, header.queue_id)? {
        return queue_offsets::search(broker, call, queue, header.timestamp, boundary);
    }
    let queue = match super::lite::named_in(call) {
        Some(name) => {
            crate::lite::validation::check_name(name)?;
            find_queue(&broker.core, &lite::queue_name(header.topic, name), 0)
        }
        None => find_queue(&broker.core, header.topic, header.queue_id),
    };
    let Some(queue) = queue else { return Ok(call.success_with(&OffsetResponseHeader { offset: 0 })) };
    let timestamp_ms = header.timestamp;
    let pool = broker.consumers.read_pools.for_time(&broker.core.store, timestamp_ms);
    Ok(call.respond_later(broker, pool, move |broker| {
        let offset = broker.core.store.offset_by_time(&queue, timestamp_ms, boundary).map_err(disk_failure)?;
        let response = OffsetResponseHeader { offset };
        Ok(move |to, out: &mut Output| responses::write_slices(&response, Vec::new(), to, out))
    }))
}

/// GET_MAX_OFFSET (30).
pub(crate) fn max_offset(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    header: GetMaxOffsetRequestHeader<'_>,
) -> Result<Reply, Failure> {
    if let Some(queue) = static_topic::queue_of(broker, call, header.topic, header.queue_id)? {
        return queue_offsets::max(broker, call, queue);
    }
    if call.request.fields.get(FINAL_FIELD).is_some() {
        queue_offsets::require_final_state(broker, header.topic)?;
        let offset = find_queue(&broker.core, header.topic, header.queue_id).map_or(0, |queue| queue.max_offset());
        return Ok(call.success_with(&OffsetResponseHeader { offset }));
    }
    super::compaction::require_same_topic(&broker.core, call, header.topic, header.queue_id)?;
    super::compaction::require_end(&broker.core, header.topic, header.queue_id)?;
    let offset =
        find_queue(&broker.core, header.topic, header.queue_id).map_or(Ok(0), |queue| end_of(&broker.core, &queue))?;
    Ok(call.success_with(&OffsetResponseHeader { offset }))
}

/// GET_MIN_OFFSET (31).
pub(crate) fn min_offset(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    header: GetMinOffsetRequestHeader<'_>,
) -> Result<Reply, Failure> {
    if let Some(queue) = static_topic::queue_of(broker, call, header.topic, header.queue_id)? {
        return queue_offsets::min(broker, call, queue);
    }
    if call.request.fields.get(UNEXPIRED_FIELD).is_some() {
        return queue_offsets::first_unexpired(broker, call, header.topic, header.queue_id);
    }
    super::compaction::require_whole(&broker.core, header.topic, header.queue_id)?;
    let offset = find_queue(&broker.core, header.topic, header.queue_id).map_or(0, |queue| queue.min_offset());
    Ok(call.success_with(&OffsetResponseHeader { offset }))
}

/// GET_EARLIEST_MSG_STORETIME (32).
pub(crate) fn earliest_time(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    header: GetEarliestMsgStoretimeRequestHeader<'_>,
) -> Result<Reply, Failure> {
    if let Some(queue) = static_topic::queue_of(broker, call, header.topic, header.queue_id)? {
        return queue_offsets::earliest_time(broker, call, queue);
    }
    let Some(queue) = find_queue(&broker.core, header.topic, header.queue_id) else {
        return Ok(call.success_with(&GetEarliestMsgStoretimeResponseHeader { timestamp: -1 }));
    };
    Ok(call.respond_later(broker, broker.consumers.read_pools.for_time(&broker.core.store, 0), move |broker| {
        let timestamp = broker.core.store.earliest_time(&queue).map_err(disk_failure)?;
        let response = GetEarliestMsgStoretimeResponseHeader { timestamp };
        Ok(move |to, out: &mut Output| responses::write_slices(&response, Vec::new(), to, out))
    }))
}

/// GET_ALL_DELAY_OFFSET (45).
pub(crate) fn all_delay_offsets(broker: &Broker, call: &mut Call<'_, '_>) -> Result<Reply, Failure> {
    call.success_json(&broker.deferred.delay_offsets())
}

/// Returns the queue if it exists in the store. Queries never create queues.
pub(crate) fn find_queue(core: &Core, topic: &str, queue_id: i32) -> Option<Arc<Queue>> {
    core.store.queue(topic, queue_id)
}

/// The end of the queue as visible to readers.
pub(crate) fn end_of(core: &Core, queue: &Queue) -> Result<i64, Failure> {
    core.store.visible_end(queue).map_err(disk_failure)
}

/// The record at a log offset, if there is one. May wait for the disk or the archive.
pub(crate) fn record_at(core: &Core, log_offset: i64) -> Result<Option<Bytes>, Failure> {
    match core.store.record(log_offset) {
        Err(ReadError::Io(error)) if is_archive_error(&error) => Err(Failure::archive(error)),
        found => Ok(found.ok()),
    }
}

/// Converts a read error into a response, and logs it unless it is the archive's, which reports its own state.
pub(crate) fn disk_failure(error: io::Error) -> Failure {
    if error.get_ref().is_some_and(|inner| inner.is::<raptormq_store::Lack>()) {
        return Failure::system(error.to_string());
    }
    if is_archive_error(&error) {
        return Failure::archive(error);
    }
    tracing::error!(%error, "cannot read the store");
    Failure::system(format!("cannot read the store: {error}"))
}
