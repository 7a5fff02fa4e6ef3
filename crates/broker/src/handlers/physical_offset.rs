//! A group's offset in a physical queue, for ordinary and static topics.

use std::io;
use std::sync::Arc;

use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::header::{QueryConsumerOffsetRequestHeader, UpdateConsumerOffsetRequestHeader};
use raptormq_protocol::heartbeat::ConsumeType;
use raptormq_store::Queue;

use super::call::{Call, Reply};
use super::store_reads::{disk_failure, find_queue};
use crate::base::failure::Failure;
use crate::base::responses;
use crate::broker::Broker;
use crate::consume::start_offsets::is_whole_and_in_memory;
use crate::consume::starting::{ClientKind, ClientQueue, LatestStart};
use crate::consume::{start_log, subscriptions};
use crate::core::Core;
use crate::group_state;
use crate::metadata::names;
use crate::metadata::offsets::{GroupQueue, Progress, QueueOffset, RELAYED_FIELD};

/// The group's offset in a physical queue.
///
/// A group without an offset starts at the start of the queue if nothing has expired and the first message is in memory.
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
    if core.deletions.was_read_by(header.topic, header.consumer_group) && core.topics.get(header.topic).is_some() {
        return Ok(find_queue(core, header.topic, header.queue_id).map_or(0, |queue| queue.min_offset().max(0)));
    }
    match find_queue(core, header.topic, header.queue_id) {
        // Only the end of a deleted topic is left.
        Some(queue) if core.is_leftover(&queue) && !names::is_lmq(header.topic) => {}
        Some(queue) if is_young(core, &queue).map_err(disk_failure)? => return Ok(young_start(&queue)),
        // The topic exists, but this queue has never been written to.
        None if core.topics.get(header.topic).is_some_and(|topic| topic.has_queue(header.queue_id)) => return Ok(0),
        _ => {}
    }
    not_found("Not found, V3_0_6_SNAPSHOT maybe this group consumer boot first")
}

/// Prepares for the [start](crate::consume::starting) of a client whose group has no offset in the queue.
pub(super) async fn expect_start(broker: &Broker, group: &str, queue: ClientQueue) {
    let core = &*broker.core;
    let starting = &broker.consumers.starting;
    let is_shared = subscriptions::is_tracked(core, group, &queue.topic) && core.topics.get(&queue.topic).is_some();
    let elsewhere_ms = if is_shared { starting.ask(group, &queue.topic).await } else { None };
    let Some(for_end_ms) = subscriptions::owed_in_cluster_ms(core, group, &queue.topic, elsewhere_ms) else { return };
    // Java's lite pull consumer always reports that it starts at the end, so any client may be about to ask for a time.
    let for_time_ms = subscriptions::active(core, group, &queue.topic).map_or(i64::MAX, |known| known.first_ms);

    let members = broker.consumers.clients.consumer_group(group);
    let is_push = members.is_some_and(|members| members.mode().consume_type != ConsumeType::ConsumeActively);
    let client = if is_push { ClientKind::Push } else { ClientKind::Other };
    starting.expect(queue, group, LatestStart { for_end_ms, for_time_ms }, client);
}

/// Whether a new group reads the whole queue.
fn is_young(core: &Core, queue: &Arc<Queue>) -> io::Result<bool> {
    let start = queue.start_offset();
    // If a purge or a deletion overtakes the lookup, the group will read a queue that has only just begun.
    let is_overtaken = || queue.start_offset() != start || queue.is_deleted();
    Ok(queue.max_offset() <= start || is_whole_and_in_memory(core, queue)? || is_overtaken())
}

/// A queue that was removed meanwhile may have a successor that restarts at 0.
fn young_start(queue: &Queue) -> i64 {
    if queue.is_deleted() { 0 } else { queue.start_offset() }
}

/// The offset to store for a commit before the queue's start. Its client still has messages that were purged or deleted.
#[cold]
pub(super) fn raise_to_start(core: &Core, queue: &Queue, progress: Option<&Progress>, offset: i64) -> i64 {
    // The offsets of a static topic are not those of its physical queues.
    if offset < 0 || core.topics.mappings.get(&queue.topic).is_some() {
        return offset;
    }

    if let Some(progress) = progress {
        progress.note_purged_commit();
    }
    queue.start_offset()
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
    if awaits_reset {
        return Ok(ignore_after_reset(call));
    }

    let queue = GroupQueue { group: header.consumer_group, topic: header.topic, queue_id };
    let believed = broker.consumers.positions.check_commit(&broker.core, queue, offset, call.peer);
    if believed != offset && is_from_program(broker, call, header.consumer_group) {
        return Err(Failure::system(format!(
            "the offset {offset} was not stored, because it may be from before this master's last failover or crash; \
             query the group's offset on this connection, and commit again"
        )));
    }

    let stored = progress.as_ref().and_then(|progress| progress.consumed());
    // Storing the same offset again would take a group that pops back there.
    if believed != offset && Some(believed) == stored {
        return Ok(call.success());
    }

    // Only a tool commits for a group that broadcasts.
    if is_first && !subscriptions::is_broadcasting(&broker.core, header.consumer_group, header.topic) {
        subscriptions::subscribe(&broker.core, header.consumer_group, header.topic);
    }

    let offset = match broker.core.store.queue(header.topic, queue_id) {
        Some(purged) if believed < purged.start_offset() => {
            raise_to_start(&broker.core, &purged, progress.as_deref(), believed)
        }
        _ => believed,
    };
    let header = UpdateConsumerOffsetRequestHeader { queue_id: Some(queue_id), commit_offset: Some(offset), ..*header };
    group_state::history::note_commit(&broker.pops, &header, call.peer);
    match progress {
        Some(progress) => group_state::reset::set(&broker.pops, queue, &progress, offset),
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

/// Whether a commit's sender relies on the response. Consumers, and brokers that relay their commits, instead commit
/// again as they advance.
#[cold]
fn is_from_program(broker: &Broker, call: &Call<'_, '_>, group: &str) -> bool {
    let is_from_broker = call.request.fields.get(RELAYED_FIELD).is_some();
    let members = broker.consumers.clients.consumer_group(group);
    let is_member = members.is_some_and(|members| members.member_at(call.peer).is_some());
    !call.request.is_oneway() && !is_from_broker && !is_member
}

/// Responds to a commit of a client that does not know of a reset yet; its next pull will tell it.
pub(super) fn ignore_after_reset(call: &mut Call<'_, '_>) -> Reply {
    call.out.respond(call.request, ResponseCode::SUCCESS, Some("Offset has been previously reset"));
    Reply::Done
}
