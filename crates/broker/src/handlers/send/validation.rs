//! Validates a send, with RocketMQ's order of checks and remarks, and resolves its topic and queue.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use raptormq_protocol::body::{PERM_WRITE, TopicConfig};
use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::command::Version;
use raptormq_protocol::message::properties::{Properties, name};
use raptormq_store::PutError;

use super::Send;
use crate::access::sender::Sender;
use crate::base::failure::Failure;
use crate::broker::Broker;
use crate::core::Core;
use crate::handlers::call::Call;
use crate::metadata::names;
use crate::metadata::policy::TopicKind;
use crate::metadata::topics::{NotCreated, Topic, TopicRequest, UNIT, UNIT_SUB};

/// The topic and queue of a send.
pub(crate) struct Target {
    pub(crate) topic: Arc<Topic>,
    pub(crate) queue_id: i32,
    /// The topic was created for this send.
    pub(crate) is_new: bool,
    /// The message has exhausted its retries. It goes to the dead-letter queue, and its delay is ignored.
    pub(crate) is_dead: bool,
}

/// Rejects sends before `startAcceptSendRequestTimeStamp`, and all with `tieredStoreReadOnly`.
#[inline]
pub(crate) fn time(core: &Core) -> Result<(), Failure> {
    let from_ms = core.identity.accepts_from_ms.load(Ordering::Relaxed);
    if from_ms == 0 || core.now_ms() >= from_ms { Ok(()) } else { Err(too_early(core, from_ms)) }
}

#[cold]
fn too_early(core: &Core, from_ms: i64) -> Failure {
    if from_ms == i64::MAX && core.settings().tier.read_only {
        return Failure::forbidden("this broker accepts no messages, because it has tieredStoreReadOnly=true");
    }
    let text = jiff::Timestamp::from_millisecond(from_ms)
        .map(|time| time.to_zoned_datetime(jiff::tz::TimeZone::system()).strftime("%Y-%m-%d %H:%M:%S,%3f").to_string())
        .unwrap_or_else(|_| from_ms.to_string());
    Failure::system(format!("broker unable to service, until {text}"))
}

/// Resolves the message's topic and queue, creating the topic if it is not `known` and that is allowed.
#[inline(always)]
pub(crate) fn target(
    broker: &Broker,
    call: &Call<'_, '_>,
    send: &Send<'_>,
    known: Option<Arc<Topic>>,
) -> Result<Target, Failure> {
    let core = &*broker.core;
    let is_writable = || core.settings().broker.broker_permission & PERM_WRITE as u32 != 0;
    if known.as_ref().is_some_and(|topic| topic.config.order) && !is_writable() {
        let ip = &core.settings().broker.broker_ip1;
        return Err(Failure::forbidden(format!("the broker[{ip}] sending message is forbidden")));
    }
    if !known.as_ref().is_some_and(|topic| topic.accepts_sends) {
        names::check_topic_to_send(send.topic)?;
        if known.as_deref().is_some_and(Topic::is_paused) {
            return Err(paused(send.topic));
        }
        // Otherwise the sender could name any real topic, bypassing its permissions.
        if send.topic == names::TIMER_TOPIC && !Sender::of(&broker.core, call.incoming())?.is_admin() {
            return Err(Failure::forbidden(format!(
                "Sending message to topic[{}] needs an admin account.",
                send.topic
            )));
        }
    }
    let (topic, is_new) = match known {
        Some(topic) => (topic, false),
        None => (create_topic(broker, call, send)?, true),
    };
    if send.queue_id >= topic.queue_count() {
        return Err(Failure::invalid(format!(
            "request queueId[{}] is illegal, {} Producer: {}",
            send.queue_id,
            JavaTopicConfig(&topic.config),
            call.peer.peer_addr()
        )));
    }
    // Batches to retry topics are rejected later, regardless of the group.
    if let Some(group) = names::group_of_retry_topic(send.topic)
        && !send.is_batch
        && has_exhausted_retries(broker, call.request.version, send, group)?
    {
        let target = dead_letters(core, group)?;
        broker.stats.events.dead_letter(core, group, send.topic, send.properties);
        return Ok(target);
    }
    let queue_id = match send.queue_id {
        // A deferred message would be acknowledged, and later stored where nobody reads it.
        any if any < 0 && topic.queue_count() == 0 => return Err(without_queues(send.topic)),
        // The result is below the topic's queue count, so it fits an `i32`.
        any if any < 0 => call.turn.random_below(topic.config.write_queue_nums.max(1) as u32) as i32,
        chosen => chosen,
    };
    Ok(Target { topic, queue_id, is_new, is_dead: false })
}

#[cold]
fn paused(topic: &str) -> Failure {
    Failure::forbidden(format!(
        "the topic {topic} is read-only at this broker; send the message again when the topic is writable"
    ))
}

#[cold]
fn without_queues(topic: &str) -> Failure {
    Failure::system(format!("the topic {topic} has no queues at this broker; refresh its route, or add queues"))
}

/// Whether a send to an unknown topic is to be held until the name servers have reported the lost topics.
#[cold]
pub(crate) fn awaits_registration(broker: &Broker, topic: &str) -> bool {
    !names::is_group_topic(topic) && broker.cluster.registrar.delays_creation()
}

#[cold]
fn create_topic(broker: &Broker, call: &Call<'_, '_>, send: &Send<'_>) -> Result<Arc<Topic>, Failure> {
    let (core, registrar) = (&*broker.core, &broker.cluster.registrar);
    if registrar.lost_topics.contains(send.topic) {
        let remark = format!(
            "topic[{}] not exist at this broker, and a send cannot create it because the name servers know it as FIFO, \
             lite, compacted or static; start the broker with the right store, or create the topic there or delete it with mqadmin",
            send.topic
        );
        return Err(Failure::new(ResponseCode::TOPIC_NOT_EXIST, remark));
    }
    // The deletion may have just ended, and this send must not overtake those that have waited for it.
    if call.turn.holds_for_deletion.get() {
        return Err(Failure::topic_being_deleted());
    }
    let is_retry = names::group_of_retry_topic(send.topic).is_some();
    let sys_flag = match (send.is_unit, is_retry) {
        (true, true) => UNIT_SUB,
        (true, false) => UNIT,
        (false, _) => 0,
    };
    let now_ms = core.now_ms();
    let wanted = TopicRequest {
        topic: send.topic,
        template: send.default_topic,
        queue_count: send.default_topic_queue_nums,
        sys_flag,
    };
    let created = match core.topics.create_like(wanted, now_ms) {
        Err(NotCreated::NotAllowed) if is_retry => core.topics.try_create_for_group(send.topic, 1, sys_flag, now_ms),
        created => created,
    };
    let topic = created.map_err(|reason| match reason {
        NotCreated::NotAllowed => Failure::no_topic_to_send(send.topic),
        NotCreated::BeingDeleted => Failure::topic_being_deleted(),
    })?;
    tracing::info!(topic = send.topic, queues = topic.config.write_queue_nums, "auto-created topic");
    core.topics_changed();
    Ok(topic)
}

/// Whether a message that a consumer sends to its group's retry topic has exhausted its retries.
fn has_exhausted_retries(broker: &Broker, version: Version, send: &Send<'_>, group: &str) -> Result<bool, Failure> {
    let config = broker.core.group_or_create(group).ok_or_else(|| Failure::no_group_to_retry(group))?;
    let max = match send.max_reconsume_times {
        Some(max) if version >= Version::V3_4_9 => max,
        _ => config.retry_max_times,
    };
    // An orderly consumer sends a message back only to dead-letter it, and states its limit. A message that names its
    // original topic but has neither a limit nor a failed attempt comes from a tool that resends a dead letter.
    let is_resent = version >= Version::V3_4_9
        && send.max_reconsume_times.is_none()
        && send.reconsume_times == 0
        && Properties(send.properties).get(name::RETRY_TOPIC).is_some();
    Ok(send.reconsume_times > max || (!is_resent && broker.consumers.locks.has_any(group, broker.core.now_ms())))
}

fn dead_letters(core: &Core, group: &str) -> Result<Target, Failure> {
    let (topic, is_new) = core.group_topic(&names::dead_letter_topic(group), 1, 0)?;
    Ok(Target { topic, queue_id: 0, is_new, is_dead: true })
}

pub(super) fn batch(send: &Send<'_>) -> Result<(), Failure> {
    let rejected = |remark| Err(Failure::new(ResponseCode::MESSAGE_ILLEGAL, remark));
    if send.topic.len() > names::TOPIC_BYTES_MAX {
        return rejected(format!("message topic length too long {}", send.topic.len()));
    }
    if names::group_of_retry_topic(send.topic).is_some() {
        return rejected(format!("batch request does not support retry group {}", send.topic));
    }
    Ok(())
}

/// MESSAGE_ILLEGAL (13).
pub(crate) fn illegal(core: &Core) -> Failure {
    let max = core.settings().store.max_message_size;
    let remark = format!(
        "the message is illegal, maybe msg body or properties length not matched. \
         msg body length limit {max}B, msg properties length limit 32KB."
    );
    Failure::new(ResponseCode::MESSAGE_ILLEGAL, remark)
}

/// The response for a message that could not be staged.
pub(crate) fn put_failure(broker: &Broker, error: PutError) -> Failure {
    broker.stats.counters.count_rejected(&error);
    match error {
        PutError::TopicTooLong(_)
        | PutError::MessageSizeExceeded(_)
        | PutError::PropertiesSizeExceeded(_)
        | PutError::MessageIllegal => illegal(&broker.core),
        PutError::LmqsDisabled => lmqs_disabled(&broker.core),
        PutError::LightQueuesExceeded => Failure::system(
            "[LMQ_CONSUME_QUEUE_NUM_EXCEEDED]broker config enableLmq and enableMultiDispatch, lmq consumeQueue num \
             exceed maxLmqConsumeQueueNum config num, default limit 2w.",
        ),
    }
}

/// The response to a message for LMQs at a broker that lacks one of their keys.
#[cold]
pub(super) fn lmqs_disabled(core: &Core) -> Failure {
    if core.store.has_disabled_lmqs() {
        return Failure::system(
            "the message names LMQs, which are disabled at this broker although its store has messages of some; set \
             enableLmq=true and enableMultiDispatch=true, and restart the broker",
        );
    }
    Failure::system(
        "the message names LMQs, which need both enableLmq=true and enableMultiDispatch=true at this broker; set both \
         and restart it, or send the message without the property INNER_MULTI_DISPATCH",
    )
}

/// Like [`put_failure`], for a producer's message.
#[cold]
pub(super) fn send_failure(broker: &Broker, target: &Target, error: PutError) -> Failure {
    let failure = put_failure(broker, error);
    let is_of_lite_topic = error == PutError::LightQueuesExceeded && target.topic.policy.kind == TopicKind::Lite;
    is_of_lite_topic.then(|| lite_quota_failure(&broker.core)).flatten().unwrap_or(failure)
}

/// LMQ_QUOTA_EXCEEDED (2017), if no further lite topic may be created.
pub(super) fn lite_quota_failure(core: &Core) -> Option<Failure> {
    let remark = match core.store.reached_lite_quota()? {
        ("maxLmqConsumeQueueNum", _) => "[LMQ_CONSUME_QUEUE_NUM_EXCEEDED]lmq consume queue num exceeded.".to_owned(),
        (key, limit) => format!(
            "[LMQ_CONSUME_QUEUE_NUM_EXCEEDED]this broker has reached {key}={limit} and creates no more lite topics; raise \
             that key, or lower the parent's lite.topic.expiration"
        ),
    };
    Some(Failure::new(ResponseCode::LMQ_QUOTA_EXCEEDED, remark))
}

/// Formats a topic like RocketMQ's `TopicConfig.toString`.
struct JavaTopicConfig<'a>(&'a TopicConfig);

impl std::fmt::Display for JavaTopicConfig<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let TopicConfig { topic_name, read_queue_nums, write_queue_nums, .. } = self.0;
        let bit = |bit: i32, letter: char| if self.0.perm & bit != 0 { letter } else { '-' };
        write!(
            f,
            "TopicConfig [topicName={topic_name}, readQueueNums={read_queue_nums}, writeQueueNums={write_queue_nums}, \
             perm={}{}{}, topicFilterType={}, topicSysFlag={}, order={}, attributes={{",
            bit(4, 'R'),
            bit(2, 'W'),
            bit(1, 'X'),
            self.0.topic_filter_type.name(),
            self.0.topic_sys_flag,
            self.0.order,
        )?;
        for (number, (key, value)) in self.0.attributes.iter().enumerate() {
            write!(f, "{}{key}={value}", if number > 0 { ", " } else { "" })?;
        }
        f.write_str("}]")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_is_described_as_java_does() {
        let config = TopicConfig { topic_name: "T".into(), ..TopicConfig::default() };
        assert_eq!(
            JavaTopicConfig(&config).to_string(),
            "TopicConfig [topicName=T, readQueueNums=16, writeQueueNums=16, perm=RW-, topicFilterType=SINGLE_TAG, \
             topicSysFlag=0, order=false, attributes={}]"
        );
    }
}
