//! Pop retry topics, one for each group and topic. A message that is not acknowledged in time is stored there and
//! popped again.
//! Java: `common/KeyBuilder.java`, `processor/PopReviveService.java`.

use std::sync::Arc;

use bytes::Bytes;
use raptormq_config::BrokerConfig;
use raptormq_protocol::message::properties::{self, Properties, name};
use raptormq_protocol::message::record::{self, Placement, RecordParts, RecordView};
use raptormq_protocol::message::sys_flag;
use raptormq_protocol::names::DEAD_LETTER_PREFIX;
use raptormq_store::{NewMessage, Queue, Slot, Staging};

use super::PopTerm;
use super::record::PopId;
use super::retry_limit::Bounds;
use crate::metadata::retry_topics::{V1, V2, kind_of, topic};
use crate::metadata::topics::{QUEUES_MAX, Topic};

/// Properties that have already taken effect when a message is popped, and must not do so again.
pub(super) const SPENT: [&str; 5] =
    [name::DELAY, name::ORIGIN_GROUP, name::INNER_MULTI_DISPATCH, name::INNER_MULTI_QUEUE_OFFSET, name::INNER_NUM];

/// Whether pops read the retry topics with V1 names.
pub(super) fn reads_v1(config: &BrokerConfig) -> bool {
    !config.enable_retry_topic_v2 || config.retrieve_message_from_pop_retry_topic_v1
}

/// The existing retry queues of a group for a topic.
pub(super) fn queues(pops: &PopTerm, group: &str, origin: &str) -> Vec<Arc<Queue>> {
    let core = &*pops.core;
    let config = &core.settings().broker;
    let kinds: &[_] = if reads_v1(config) { &[V1, V2] } else { &[V2] };

    let mut queues = Vec::new();
    for &kind in kinds {
        let name = topic(kind, group, origin);
        // A crash may have left the messages without their topic.
        let exists =
            core.store.queue(&name, 0).is_some_and(|queue| !queue.is_emptied()) || core.topics.get(&name).is_some();
        if !exists {
            continue;
        }

        // A crash may also have left them in queues that the topic does not have yet.
        let last_queue = if config.use_separate_retry_queue { core.store.queues_of(&name).pop() } else { None };
        let last_id = last_queue.map_or(0, |queue| queue.queue_id);
        let Some(topic) = topic_with_queue(pops, group, &name, last_id) else { continue };
        let ids = 0..topic.readable_count() as i32;
        queues.extend(ids.filter_map(|id| topic.queue(&core.store, id).cloned()));
    }
    queues
}

/// Returns the retry topic, after creating it or adding queues to it if it lacks this one.
fn topic_with_queue(pops: &PopTerm, group: &str, name: &str, queue_id: i32) -> Option<Arc<Topic>> {
    let core = &*pops.core;
    let known = core.topics.get(name);
    let known_count = known.as_ref().map_or(0, |topic| topic.config.read_queue_nums.max(0));
    if queue_id < known_count {
        return known;
    }

    let count = queue_id.saturating_add(1).min(QUEUES_MAX);
    // With an offset, the group also finds these retries if it switches to pull.
    for id in known_count..count {
        begin_at_start(pops, group, name, id);
    }

    core.topics.create_for_group(name, count, 0, core.now_ms())?;
    let topic = core.topics.grow(name, count, core.now_ms());
    core.topics_changed();
    topic
}

/// Gives the group its first offset in a retry queue, which may continue the offsets of a deleted one.
fn begin_at_start(pops: &PopTerm, group: &str, topic: &str, queue_id: i32) {
    let core = &*pops.core;
    let start = core.store.queue_start(topic, queue_id);
    pops.cursor(&core.offsets, group, topic, queue_id).begin(&core.offsets, start, core.now_ms());
}

/// Stages a copy of the message `view` for the retry topic of the group and topic in `id`. `is_failure` increments its
/// reconsume count.
pub(super) fn stage(
    pops: &PopTerm,
    staging: &mut Staging,
    id: &PopId,
    view: &RecordView<'_>,
    is_failure: bool,
) -> Result<Slot, String> {
    let config = &pops.core.settings().broker;
    let kind = match kind_of(&id.topic) {
        0 if config.enable_retry_topic_v2 => V2,
        0 => V1,
        // A retry stays in its retry topic.
        _ => 0,
    };
    let queue_id = if config.use_separate_retry_queue { id.queue_id.min(QUEUES_MAX - 1) } else { 0 };
    let name = topic(kind, &id.group, &id.topic);
    let queue = topic_with_queue(pops, &id.group, &name, queue_id)
        .and_then(|_| pops.core.queue_for_redelivery(&name, queue_id))
        .ok_or("cannot create the retry topic")?;
    // Another group may have created a topic of this name. The offset keeps it from being deleted with that group.
    if !pops.core.offsets.has_any(&id.group, &name) {
        begin_at_start(pops, &id.group, &name, queue_id);
    }

    let retained = properties::changed(&view.properties(), &SPENT.map(|name| (name, None)));
    let mut added = properties::encode([(name::ORIGIN_GROUP, &*id.group)]);
    if Properties(&retained).get(name::FIRST_POP_TIME).is_none() {
        properties::append(&mut added, name::FIRST_POP_TIME, &id.pop_time_ms.to_string());
    }

    // A dead letter has the count of the group that gave up on it. Its reader has retries of its own.
    let earlier_count = if view.topic.starts_with(DEAD_LETTER_PREFIX) { 0 } else { view.reconsume_times };
    let mut put = |pieces: &[&str]| {
        let message = NewMessage {
            sys_flag: view.sys_flag & !sys_flag::INNER_BATCH,
            born_host: pops.core.identity.store_host,
            store_host: pops.core.identity.store_host,
            reconsume_times: earlier_count.saturating_add(is_failure.into()),
            ..NewMessage::again(view, pieces)
        };
        staging.put(&queue, &message).map_err(|error| error.to_string())
    };
    // If the added properties make the properties too long, store the message without them.
    put(&[&retained, &added]).or_else(|_| put(&[&retained]))
}

/// A record of a retry topic as consumers receive it: under the requested topic, and with its receipt handle, which
/// they can then no longer derive. `None` if the properties would be too long. The second of its three parts is the
/// body, which stays in the `stored` slice, so that all consumers share it.
///
/// If the `bounds` change the time of birth, a property has the real one.
pub(super) fn under_origin(
    stored: &Bytes,
    view: &RecordView<'_>,
    origin: &str,
    handle: &str,
    bounds: Bounds,
) -> Option<[Bytes; 3]> {
    let mut text = properties::changed(&view.properties(), &[(name::POP_CK, Some(handle))]);
    if view.born_timestamp_ms < bounds.birth_ms_min && Properties(&text).get(name::BORN_TIMESTAMP).is_none() {
        properties::append(&mut text, name::BORN_TIMESTAMP, &view.born_timestamp_ms.to_string());
    }

    let parts = RecordParts {
        topic: origin,
        queue_id: view.queue_id,
        flag: view.flag,
        sys_flag: view.sys_flag,
        born_timestamp_ms: view.born_timestamp_ms.max(bounds.birth_ms_min),
        born_host: view.born_host,
        store_host: view.store_host,
        reconsume_times: view.reconsume_times.min(bounds.reconsume_times_max),
        prepared_transaction_offset: view.prepared_transaction_offset,
        body: &[],
        properties: &[&text],
    };

    let mut bytes = Vec::new();
    record::encode(&parts, &mut bytes).ok()?;
    let RecordView { queue_offset, log_offset, store_timestamp_ms, .. } = *view;
    record::patch(&mut bytes, &Placement { queue_offset, log_offset, store_timestamp_ms });
    let body_at = record::detach_body(&mut bytes, view);

    let bytes = Bytes::from(bytes);
    Some([bytes.slice(..body_at), stored.slice_ref(view.body), bytes.slice(body_at..)])
}
