//! The retry limit of Java's remoting push consumer in pop mode. Other consumers, or their proxy, make dead letters
//! themselves.
//!
//! That consumer never does. It acknowledges two kinds of messages as if they were consumed: one that is beyond its
//! [own limit](OwnLimit), and a failed one that has reached that limit and is four hours old. So the broker presents no
//! retry as either, and stores the dead letter when the last pop ends without an ack.
//! Java: `consumer/DefaultMQPushConsumerImpl.java`, `consumer/ConsumeMessagePopConcurrentlyService.java`.

use std::sync::Arc;

use raptormq_protocol::message::properties::{self, Properties, name};
use raptormq_protocol::message::record::RecordView;
use raptormq_protocol::message::sys_flag;
use raptormq_store::{NewMessage, Slot, Staging};

use super::request::Request;
use super::{PopTerm, retry, worker};
use crate::consume::clients::Member;
use crate::consume::own_limit::OwnLimit;
use crate::metadata::{names, retry_topics};

/// The greatest age of a retry as it is presented. It leaves an hour for the attempt, and for the consumer's clock.
const AGE_MS_MAX: i64 = 3 * 3_600_000;

/// The bounds within which a retry is presented, so that its consumer does not discard it.
#[derive(Clone, Copy)]
pub(super) struct Bounds {
    pub(super) birth_ms_min: i64,
    pub(super) reconsume_times_max: i32,
}

/// The bounds for the sender of a pop.
pub(super) fn bounds(pops: &PopTerm, request: &Request) -> Bounds {
    let group = &request.target.group;
    let is_remoting_push = pops.core.offsets.histories.is_remoting_push(group, &request.target.topic);
    let sender = members(pops, group).into_iter().find(|member| member.connection.peer_addr() == request.peer);
    let limit = match sender {
        Some(member) => *member.own_limit.lock(),
        // After a reconnection, a pop can precede the heartbeat.
        None if is_remoting_push => OwnLimit::Unknown,
        None => OwnLimit::Unlimited,
    };

    let may_discard = is_remoting_push || limit != OwnLimit::Unlimited;
    Bounds {
        birth_ms_min: if may_discard { pops.core.now_ms() - AGE_MS_MAX } else { i64::MIN },
        reconsume_times_max: match limit {
            OwnLimit::Unlimited => i32::MAX,
            OwnLimit::Unknown | OwnLimit::Requested => 0,
            OwnLimit::Known(limit) => limit,
        },
    }
}

/// Whether a failed message has had its last retry, and its consumers leave the dead letter to the broker. The lowest
/// limit of the group and its members applies. `popped_topic` is the topic or its retry topic.
pub(super) fn is_reached(pops: &PopTerm, group: &str, popped_topic: &str, failed: &RecordView<'_>) -> bool {
    let core = &*pops.core;
    if !core.offsets.histories.is_remoting_push(group, retry_topics::origin(popped_topic, group)) {
        return false;
    }

    let is_at_own_limit = |member: &Arc<Member>| match *member.own_limit.lock() {
        OwnLimit::Known(limit) => failed.reconsume_times >= limit,
        OwnLimit::Unlimited | OwnLimit::Unknown | OwnLimit::Requested => false,
    };
    core.groups.get(group).is_some_and(|config| failed.reconsume_times >= config.retry_max_times)
        || members(pops, group).iter().any(is_at_own_limit)
}

fn members(pops: &PopTerm, group: &str) -> Vec<Arc<Member>> {
    pops.consumers.clients.consumer_group(group).map(|group| group.members()).unwrap_or_default()
}

/// Appends the dead letter for a message of an ordered pop. Returns `false` if that is impossible, so that it must be
/// delivered again.
pub(super) fn store_dead_letter(pops: &PopTerm, group: &str, failed: &RecordView<'_>) -> bool {
    if pops.is_acting {
        return false;
    }

    let store = || {
        let mut staging = pops.core.store.staging().for_stored();
        let slot = stage_dead_letter(pops, &mut staging, group, failed)?;
        worker::append(pops, &mut staging, &[slot]).ok()
    };
    pops.term.step(store).flatten().is_some()
}

/// Stages a failed message for the group's dead-letter queue. `None` if that is impossible, so that it must stay a retry.
pub(super) fn stage_dead_letter(
    pops: &PopTerm,
    staging: &mut Staging,
    group: &str,
    failed: &RecordView<'_>,
) -> Option<Slot> {
    let core = &*pops.core;
    let dead_letters = names::dead_letter_topic(group);
    core.group_topic(&dead_letters, 1, 0).ok()?;
    let queue = core.queue_for_redelivery(&dead_letters, 0)?;

    let text = failed.properties();
    let own_id = core.message_id(failed.log_offset);
    let first_id = Properties(&text).get(name::ORIGIN_MESSAGE_ID).unwrap_or(&own_id);
    let first_topic = Properties(&text).get(name::RETRY_TOPIC).unwrap_or(retry_topics::origin(failed.topic, group));
    let first_topic = retry_topics::dead_letter_origin(failed.topic, first_topic, group);
    let mut changes = Vec::from(retry::SPENT.map(|name| (name, None)));
    changes.extend([
        (name::RETRY_TOPIC, Some(first_topic)),
        (name::ORIGIN_MESSAGE_ID, Some(first_id)),
        (name::ATTEMPTS, None),
    ]);
    let changed = properties::changed(&text, &changes);

    let pieces = [changed.as_str()];
    let message = NewMessage {
        sys_flag: failed.sys_flag & !sys_flag::INNER_BATCH,
        store_host: core.identity.store_host,
        reconsume_times: failed.reconsume_times.saturating_add(1),
        ..NewMessage::again(failed, &pieces)
    };
    let slot = staging.put(&queue, &message).ok()?;
    pops.stats.events.dead_letter(core, group, failed.topic, &text);
    Some(slot)
}
