//! A group's offset in a physical queue, for ordinary and static topics.

use std::io;
use std::sync::Arc;

use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::header::{QueryConsumerOffsetRequestHeader, UpdateConsumerOffsetRequestHeader};
use raptormq_store::Queue;

use super::call::{Call, Reply};
use super::store_reads::{disk_failure, find_queue};
use crate::base::failure::Failure;
use crate::base::responses;
use crate::broker::Broker;
use crate::consume::recreated_topics;
use crate::consume::start_log;
use crate::core::Core;
use crate::group_state;
use crate::metadata::offsets::{GroupQueue, QueueOffset};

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
        let offsets = &core.lite_offsets;
        let group = header.consumer_group;
        if offsets.get(group, &queue).is_some() || offsets.start_in(group, &queue).0 > 0 {
            return offsets.search(&core.store, group, &queue).map_err(disk_failure);
        }
    }
    // Only for an unknown topic, whose end is 0: 4.x clients treat any error as "no offset", and go to the end.
    if core.role.awaits_term() && core.topics.get(header.topic).is_none() {
        return Err(Failure::tables_not_copied());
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
        Some(queue) => is_young(core, &queue).map_err(disk_failure)?,
        // The topic exists, but this queue has never been written to.
        None => core.topics.get(header.topic).is_some_and(|topic| topic.has_queue(header.queue_id)),
    };
    if begins_at_0 {
        return Ok(0);
    }
    not_found("Not found, V3_0_6_SNAPSHOT maybe this group consumer boot first")
}

/// Whether a new group reads the whole queue.
fn is_young(core: &Core, queue: &Arc<Queue>) -> io::Result<bool> {
    let is_whole = queue.min_offset() <= 0;
    let is_in_memory = is_whole && (queue.max_offset() <= 0 || core.store.is_in_memory(queue, 0)?);
    // If a purge or a deletion has overtaken the lookup, the group will read a queue that has only just begun.
    Ok(is_in_memory || queue.is_deleted())
}

/// Stores the group's offset in a physical queue.
pub(super) fn commit(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    header: &UpdateConsumerOffsetRequestHeader<'_>,
    queue_id: i32,
    offset: i64,
) -> Result<Reply, Failure> {
    let progress = broker.core.offsets.progress(header.consumer_group, header.topic, queue_id);
    let is_first = progress.as_ref().is_none_or(|progress| progress.consumed().is_none());
    let awaits_reset = progress.as_ref().is_some_and(|progress| progress.is_reset())
        && broker.core.settings().broker.use_server_side_reset_offset;
    let is_old = recreated_topics::is_old_commit(&broker.core, header.topic, queue_id, offset);
    if awaits_reset || (is_old && !is_first) {
        return Ok(ignore_after_reset(call));
    }

    // Without any offset, the group would count as new after a restart, and could start at the end.
    let offset = if is_old { 0 } else { offset };
    let header = UpdateConsumerOffsetRequestHeader { queue_id: Some(queue_id), commit_offset: Some(offset), ..*header };
    group_state::history::note_commit(&broker.pops, &header, call.peer);
    match progress {
        Some(progress) => {
            let queue = GroupQueue { group: header.consumer_group, topic: header.topic, queue_id };
            broker.consumers.reused_offsets.note_commit(queue, offset, call.peer);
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
