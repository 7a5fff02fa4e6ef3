//! Recall of a timer message (370): a marker is added to the message's slot, where it cancels the message.
//!
//! RocketMQ 5.3.3 honors only a marker that names the message as `topic+key`, and 5.5 by default only one with the key
//! alone. Either may be a slave or take over the store, so both are stored.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use raptormq_protocol::body::PERM_WRITE;
use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::header::RecallMessageRequestHeader;
use raptormq_protocol::message::properties::{self, name};
use raptormq_store::timer::RECALL_ALIAS_PROPERTY;
use raptormq_store::{NewMessage, Staging};

use super::call::{Awaited, Call, Reply};
use super::recall_result::{failed, not_stored};
use super::send::idempotent;
use super::staged::{SendKind, StagedResponse, StagedSend};
use crate::base::failure::Failure;
use crate::broker::Broker;
use crate::core::{Core, replicas};
use crate::deferred::timer;

const MARKER_TAG: &str = "_RECALL_TAG_";
/// Every `timerPrecisionMs` is a multiple of this.
const PRECISION_MS_MIN: i64 = 100;
const NOT_AVAILABLE: &str = "broker service not available";

/// RECALL_MESSAGE (370). Success means that the marker is stored, not that the message exists.
pub(crate) fn recall(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    header: RecallMessageRequestHeader<'_>,
) -> Result<Reply, Failure> {
    let now_ms = broker.core.now_ms();
    admit(&broker.core, header.topic, now_ms)?;
    let (deliver_ms, key) = read_handle(&broker.core, &header, now_ms)?;
    let deduplicated = broker.core.topics.get(header.topic).filter(|topic| topic.dedup.is_some());
    if deduplicated.as_ref().is_some_and(|topic| idempotent::must_wait(broker, call.turn, topic)) {
        return Ok(Reply::Hold(Awaited::DedupTables));
    }
    // A handle names its message's slot, which may stem from a finer `timerPrecisionMs` than the present one.
    let named_ms = Some(deliver_ms - 1).filter(|slot_ms| slot_ms % PRECISION_MS_MIN == 0);
    let slot_ms = named_ms.unwrap_or_else(|| broker.deferred.timer.options.slot_ms(deliver_ms));
    let routing = timer::routing(&broker.deferred, header.topic, 0, slot_ms);
    let (queue, routing) =
        routing.filter(|_| broker.core.settings().store.timer_wheel_enable).ok_or_else(not_stored)?;
    let has_topic = broker.core.settings().store.append_topic_for_timer_delete_key;
    let recalled = if has_topic { format!("{}+{key}", header.topic) } else { key.clone() };
    let text = properties::encode([
        (name::PGROUP, header.producer_group.filter(|group| is_value(group)).unwrap_or_default()),
        (name::TAGS, MARKER_TAG),
        (name::UNIQ_KEY, key.as_str()),
        (name::TIMER_DEL_UNIQKEY, recalled.as_str()),
        (name::TIMER_DELIVER_MS, deliver_ms.to_string().as_str()),
        (name::BORN_TIMESTAMP, now_ms.to_string().as_str()),
        (name::TRACE_CONTEXT, ""),
    ]);
    let pieces = [text.as_str(), routing.as_str()];
    let marker = NewMessage {
        born_timestamp_ms: now_ms,
        born_host: call.peer.client_addr(),
        ..broker.core.system_message(b"0", &pieces)
    };
    let rule = replicas::sync_rule(&broker.core).map_err(|_| not_stored())?;
    // Without a unique key, a search for the message finds one recall.
    let alias = properties::encode([(name::TIMER_DEL_UNIQKEY, key.as_str()), (RECALL_ALIAS_PROPERTY, "1")]);
    let put = |staging: &mut Staging| match staging.put(&queue, &marker) {
        Ok(_) if has_topic => staging.put(&queue, &NewMessage { properties: &[&alias, &routing], ..marker }),
        staged => staged,
    };
    let (slot, staged_key) = call.turn.stage(&key, put).map_err(|_| not_stored())?;
    if let Some(topic) = &deduplicated {
        idempotent::add_recall(broker, call.turn, topic, (slot, &key));
    }
    Ok(Reply::Turn(StagedResponse::Send(StagedSend {
        to: call.exchange(),
        slot,
        queue_id: 0,
        offset_delta: 0,
        kind: SendKind::Recall,
        is_inner_batch: false,
        key: staged_key,
        waits_for_flush: broker.core.identity.is_sync_flush,
        waits_for_slaves: rule,
        waits_for_topic: false,
        // The recalled message has already waited for its topic.
        topic_change_count: 0,
    })))
}

/// The checks that do not depend on the handle, in RocketMQ's order.
fn admit(core: &Core, topic: &str, now_ms: i64) -> Result<(), Failure> {
    let config = &core.settings().broker;
    let is_writable =
        config.broker_permission & PERM_WRITE as u32 != 0 || config.allow_recall_when_broker_not_writeable;
    if !config.recall_message_enable {
        Err(failed(ResponseCode::NO_PERMISSION, "operation is forbidden"))
    } else if core.is_slave() || core.role.awaits_term() {
        Err(failed(ResponseCode::SLAVE_NOT_AVAILABLE, NOT_AVAILABLE))
    } else if now_ms < config.start_accept_send_request_time_stamp || !is_writable {
        Err(failed(ResponseCode::SERVICE_NOT_AVAILABLE, NOT_AVAILABLE))
    } else if core.topics.get(topic).is_none() {
        Err(failed(ResponseCode::TOPIC_NOT_EXIST, &format!("the topic[{topic}] not exist")))
    } else if core.limits.sends.is_full() {
        Err(Failure::overload())
    } else {
        Ok(())
    }
}

/// Extracts the delivery time and the unique key from a handle.
fn read_handle(core: &Core, header: &RecallMessageRequestHeader<'_>, now_ms: i64) -> Result<(i64, String), Failure> {
    let bytes = URL_SAFE_NO_PAD.decode(header.recall_handle.trim_end_matches('=')).unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    let invalid = || Failure::new(ResponseCode::ILLEGAL_OPERATION, "recall handle is invalid");
    let illegal = |reason| Err(failed(ResponseCode::ILLEGAL_OPERATION, reason));
    let fields: Vec<&str> = text.splitn(5, ' ').collect();
    let ["v1", topic, broker_name, time, key] = fields[..] else { return Err(invalid()) };
    let deliver_ms: i64 = time.parse().unwrap_or(-1);
    if !is_value(key) {
        Err(invalid())
    } else if topic != header.topic {
        illegal("topic not match")
    } else if broker_name != core.settings().broker.broker_name {
        illegal(NOT_AVAILABLE)
    } else if !(1..timer::delay_ms_max(core)).contains(&deliver_ms.saturating_sub(now_ms)) {
        illegal("timestamp invalid")
    } else {
        Ok((deliver_ms, key.to_owned()))
    }
}

/// Whether `text` is a valid property value.
fn is_value(text: &str) -> bool {
    !text.is_empty() && !text.contains(properties::PROPERTY_SEPARATOR)
}
