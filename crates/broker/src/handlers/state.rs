//! RaptorMQ's own requests: finding messages in all topics (29001), the state of a message (29002) and of a group
//! (29003), and skipping one message (29004).

use std::net::SocketAddr;

use raptormq_protocol::attributes::LiteGroup;
use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::collections::DynSort;
use raptormq_protocol::dead_letters::{GroupMarks, MARKS_FIELD};
use raptormq_protocol::header::{GroupStateRequestHeader, MessageStateRequestHeader, SkipMessageRequestHeader};
use raptormq_protocol::lite::split_queue_name;
use raptormq_protocol::state::{ConsumeMode, FindRequest, QueueState, RETRIES_FIELD, SkipOutcome};
use raptormq_remoting::Response;
use serde::Serialize;

use super::call::{Call, Reply};
use super::pooled::{PoolCall, success};
use super::store_reads::disk_failure;
use super::{reset, send_back};
use crate::access::sender::Sender;
use crate::base::failure::{Failure, not_master};
use crate::broker::Broker;
use crate::core::copy_requests::Changed;
use crate::group_state::{blocking, lite_group, retries};
use crate::lite::lag::Position;
use crate::message_state;

/// The maximum size of a search: 30,000 topics with long names.
const SEARCH_BYTES_MAX: usize = 4 << 20;
/// The maximum length of a key, which is hashed once for each topic.
const KEY_BYTES_MAX: usize = 1024;

/// FIND_MESSAGES (29001).
pub(crate) fn find(broker: &Broker, call: &PoolCall<'_, '_>) -> Result<Response, Failure> {
    if call.request.body.len() > SEARCH_BYTES_MAX {
        return Err(Failure::invalid(format!("the search is larger than {SEARCH_BYTES_MAX} bytes; name fewer topics")));
    }
    let mut request: FindRequest = serde_json::from_slice(call.request.body).map_err(Failure::body)?;
    check_key(&request.key)?;
    request.topics.dyn_sort();
    let sender = Sender::of(&broker.core, call.incoming())?;
    standard_json(&message_state::find(&broker.pops, &sender, &request).map_err(disk_failure)?)
}

/// QUERY_MESSAGE_STATE (29002).
pub(crate) fn of_message(
    broker: &Broker,
    call: &PoolCall<'_, '_>,
    header: MessageStateRequestHeader<'_>,
) -> Result<Response, Failure> {
    header.unique_key.map_or(Ok(()), check_key)?;
    let sender = Sender::of(&broker.core, call.incoming())?;
    standard_json(&message_state::report(&broker.lite, &sender, &header).map_err(disk_failure)?)
}

/// QUERY_GROUP_STATE (29003).
pub(crate) fn of_group(
    broker: &Broker,
    call: &PoolCall<'_, '_>,
    header: GroupStateRequestHeader<'_>,
) -> Result<Response, Failure> {
    let group = header.group;
    if call.request.fields.get(MARKS_FIELD) == Some("true") {
        let marks = broker.core.claims.dead_letters.get(group).unwrap_or_default();
        return standard_json(&GroupMarks { dead_letter_marks: Some(marks) });
    }

    let sender = Sender::of(&broker.core, call.incoming())?;
    let is_visible = |topic: &str| sender.can_read(&broker.core, topic);

    // Before the queues, so that a retry which becomes due meanwhile is not missed.
    let mut waiting_retries = None;
    if call.request.fields.get(RETRIES_FIELD) == Some("true") {
        waiting_retries = retries::waiting(&broker.pops, group, is_visible).map_err(disk_failure)?;
    }

    let mut state = blocking::of_group(&broker.pops, group, is_visible).map_err(disk_failure)?;
    state.waiting_retries = waiting_retries;
    if parent_of(broker, group).is_some_and(|parent| is_visible(&parent)) {
        state.queues.extend(lite_group::unacknowledged(&broker.lite, group).map_err(disk_failure)?);
    }
    standard_json(&state)
}

/// SKIP_MESSAGE (29004).
pub(crate) fn skip(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    header: SkipMessageRequestHeader<'_>,
) -> Result<Reply, Failure> {
    let (Some(queue_id), Some(offset)) = (header.queue_id, header.offset) else {
        return Err(Failure::invalid("queueId or offset is missing or not a number"));
    };
    let (group, topic, is_dead_lettered) = (header.group.to_owned(), header.topic.to_owned(), header.dead_letter);
    let by = call.peer.peer_addr();
    let skip = move |broker: &Broker, sender: &Sender| {
        let (core, pops) = (&*broker.core, &*broker.pops);
        core.require_master("skip a message")?;
        if split_queue_name(&topic).is_some_and(|(parent, _)| parent_of(broker, &group).as_deref() == Some(parent)) {
            let header = SkipMessageRequestHeader {
                group: &group,
                topic: &topic,
                queue_id: Some(queue_id),
                offset: Some(offset),
                dead_letter: is_dead_lettered,
            };
            return skip_in_lite_topic(broker, sender, &header, by);
        }
        reset::check_queue(&*reset::find_topic(core, &topic, &group)?, queue_id)?;
        let skipping = pops.skipping.lock();
        let queue = blocking::of_queue(pops, &group, &topic, queue_id).map_err(disk_failure)?;
        check_mode(queue.mode, &group)?;
        if !blocking::is_blocking(pops, &group, &queue, offset) {
            return Ok(SkipOutcome::MovedOn { oldest: queue.oldest });
        }
        if is_dead_lettered {
            dead_letter(broker, sender, &group, &queue, offset)?;
        }
        tracing::info!(topic, group, queue_id, offset, is_dead_lettered, %by, "skipping a message");
        if !blocking::skip(pops, &group, &queue, offset).map_err(disk_failure)? {
            reset::notify_clients(broker, &group, &topic, queue_id, offset + 1)?;
        }
        drop(skipping);
        Ok(SkipOutcome::Skipped)
    };
    let sender = Sender::of(&broker.core, call.incoming())?;
    Ok(call.change_later(broker, &broker.consumers.read_pools.admin, Changed::Offsets, move |broker| {
        serde_json::to_vec(&skip(broker, &sender)?).map_err(Failure::encoding)
    }))
}

/// The header's topic is the queue of a lite topic of the group's parent.
fn skip_in_lite_topic(
    broker: &Broker,
    sender: &Sender,
    header: &SkipMessageRequestHeader<'_>,
    by: SocketAddr,
) -> Result<SkipOutcome, Failure> {
    let SkipMessageRequestHeader { group, topic, queue_id, offset, dead_letter: is_dead_lettered } = *header;
    let lite = &*broker.lite;
    let master = lite.current.get().ok_or_else(not_master)?;
    let missing = || Failure::new(ResponseCode::TOPIC_NOT_EXIST, format!("lite topic {topic} does not exist"));
    if queue_id != Some(0) {
        return Err(Failure::invalid(format!("queueId must be 0, the only queue of the lite topic {topic}")));
    }
    let queue = broker.core.store.queue(topic, 0).ok_or_else(missing)?;
    let skipping = broker.pops.skipping.lock();
    let position = Position::of_group(lite, group, &queue).map_err(disk_failure)?;
    if offset != Some(position.offset) || position.messages() == 0 {
        return Ok(SkipOutcome::MovedOn { oldest: position.offset });
    }
    if is_dead_lettered {
        dead_letter(broker, sender, group, &lite_group::state_at(lite, group, &position), position.offset)?;
    }
    tracing::info!(topic, group, offset, is_dead_lettered, %by, "skipping a message");
    lite_group::skip(lite, &master, group, &queue, position.offset);
    drop(skipping);
    master.check_not_over()?;
    Ok(SkipOutcome::Skipped)
}

/// Copies a message of the queue to the group's dead letters.
fn dead_letter(broker: &Broker, sender: &Sender, group: &str, queue: &QueueState, offset: i64) -> Result<(), Failure> {
    let record = blocking::record(&broker.core, queue, offset).map_err(disk_failure)?;
    sender.may_read(&broker.core, &record)?;
    send_back::dead_letter(broker, group, &record)
}

/// The topic that a lite group is bound to.
fn parent_of(broker: &Broker, group: &str) -> Option<String> {
    Some(LiteGroup::of(&*broker.core.groups.get(group)?)?.parent.to_owned())
}

fn check_mode(mode: Option<ConsumeMode>, group: &str) -> Result<(), Failure> {
    let reason = match mode {
        Some(ConsumeMode::Pop) => {
            "pops without order, so no message blocks its queues; a failing one becomes a dead letter"
        }
        Some(ConsumeMode::Broadcast) => "broadcasts, so each member keeps its own offsets",
        _ => return Ok(()),
    };
    Err(Failure::new(ResponseCode::ILLEGAL_OPERATION, format!("cannot skip a message: group {group} {reason}")))
}

fn check_key(key: &str) -> Result<(), Failure> {
    match key.len() {
        1..=KEY_BYTES_MAX => Ok(()),
        length => Err(Failure::invalid(format!("the key has {length} bytes; expected 1 to {KEY_BYTES_MAX}"))),
    }
}

fn standard_json(body: &impl Serialize) -> Result<Response, Failure> {
    Ok(success().body(serde_json::to_vec(body).map_err(Failure::encoding)?))
}
