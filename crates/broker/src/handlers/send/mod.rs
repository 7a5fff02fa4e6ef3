//! Sends of single messages (10, 310) and batches (320).
//!
//! A send is validated ([`validation`]) and staged on arrival, appended with the rest of its turn, and completed by
//! [`response`]. Delayed messages, timer messages ([`delivery_time`]) and half messages are first stored in their
//! system queues. [`special`] lists the further steps for topics with attributes and for
//! static topics. Java:
//! `processor/SendMessageProcessor.java`, `processor/AbstractSendMessageProcessor.java`, `util/HookUtils.java`.

mod batch_limits;
mod client_properties;
mod compacted;
mod delivery_time;
pub(crate) mod idempotent;
mod logical;
pub(crate) mod rate_limit;
pub(crate) mod response;
mod send_properties;
mod special;
mod typed;
pub(crate) mod validation;

use std::borrow::Cow;
use std::sync::Arc;

use raptormq_protocol::body::TopicFilterType;
use raptormq_protocol::header::{SendMessageRequestHeader, SendMessageRequestHeaderV2};
use raptormq_protocol::message::properties::{self, Properties, name};
use raptormq_protocol::message::sys_flag;
use raptormq_protocol::names::RETRY_PREFIX;
use raptormq_store::{NewBatch, NewMessage, Queue, Staging};

use self::send_properties::SendProperties;
use self::validation::Target;
use super::call::{Call, Reply};
use super::staged::{SendKind, StagedResponse, StagedSend};
use crate::base::failure::Failure;
use crate::broker::Broker;
use crate::core::Core;
use crate::core::replicas::{self, SyncRule};
use crate::deferred::timer;
use crate::deferred::transaction::Transactions;
use crate::stats::Unconfirmed;

/// The fields that all send requests have in common.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Send<'a> {
    pub(crate) producer_group: &'a str,
    pub(crate) topic: &'a str,
    pub(crate) default_topic: &'a str,
    pub(crate) default_topic_queue_nums: i32,
    pub(crate) queue_id: i32,
    pub(crate) sys_flag: i32,
    pub(crate) born_timestamp_ms: i64,
    pub(crate) flag: i32,
    pub(crate) properties: &'a str,
    pub(crate) reconsume_times: i32,
    pub(crate) max_reconsume_times: Option<i32>,
    pub(crate) is_unit: bool,
    pub(crate) is_batch: bool,
}

/// SEND_MESSAGE (10).
pub(crate) fn send(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    header: SendMessageRequestHeader<'_>,
) -> Result<Reply, Failure> {
    accept(broker, call, Send::from(&header))
}

/// SEND_MESSAGE_V2 (310).
pub(crate) fn send_v2(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    header: SendMessageRequestHeaderV2<'_>,
) -> Result<Reply, Failure> {
    accept(broker, call, Send::from(&header))
}

/// SEND_BATCH_MESSAGE (320).
pub(crate) fn send_batch(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    header: SendMessageRequestHeaderV2<'_>,
) -> Result<Reply, Failure> {
    accept(broker, call, Send { is_batch: true, ..Send::from(&header) })
}

impl<'a> From<&SendMessageRequestHeader<'a>> for Send<'a> {
    fn from(header: &SendMessageRequestHeader<'a>) -> Send<'a> {
        Send {
            producer_group: header.producer_group,
            topic: header.topic,
            default_topic: header.default_topic,
            default_topic_queue_nums: header.default_topic_queue_nums,
            queue_id: header.queue_id,
            sys_flag: header.sys_flag,
            born_timestamp_ms: header.born_timestamp,
            flag: header.flag,
            properties: header.properties.unwrap_or_default(),
            reconsume_times: header.reconsume_times.unwrap_or_default(),
            max_reconsume_times: header.max_reconsume_times,
            is_unit: header.unit_mode,
            is_batch: header.batch,
        }
    }
}

impl<'a> From<&SendMessageRequestHeaderV2<'a>> for Send<'a> {
    fn from(header: &SendMessageRequestHeaderV2<'a>) -> Send<'a> {
        Send {
            producer_group: header.producer_group,
            topic: header.topic,
            default_topic: header.default_topic,
            default_topic_queue_nums: header.default_topic_queue_nums,
            queue_id: header.queue_id,
            sys_flag: header.sys_flag,
            born_timestamp_ms: header.born_timestamp,
            flag: header.flag,
            properties: header.properties.unwrap_or_default(),
            reconsume_times: header.reconsume_times.unwrap_or_default(),
            max_reconsume_times: header.max_reconsume_times,
            is_unit: header.unit_mode.unwrap_or_default(),
            is_batch: header.batch.unwrap_or_default(),
        }
    }
}

/// Validates an ordinary send in RocketMQ's order, and stages its messages. Passes any other send to [`special`].
fn accept(broker: &Broker, call: &Call<'_, '_>, send: Send<'_>) -> Result<Reply, Failure> {
    let core = &*broker.core;
    let known = core.topics.get_cached(send.topic, &call.turn.last_topic);
    let parsed = SendProperties::read(send.properties);
    if known.as_ref().is_none_or(|topic| topic.has_special_sends) || has_special_properties(core, &send, &parsed, call)
    {
        return special::accept(broker, call, (&send, &parsed), known);
    }
    validation::time(core)?;
    let target = validation::target(broker, call, &send, known)?;
    if broker.consumers.flow.limits_sends()
        && let Some(rejected) = rate_limit::check(broker, call, &send)
    {
        return rejected;
    }
    let staged = admit(broker, call, Message { send: &send, parsed: &parsed, body: call.request.body }, &target)?;
    Ok(Reply::Turn(StagedResponse::Send(staged)))
}

/// Whether the properties need one of the steps in [`special`]. With LMQs, the messages of a batch could name the queues
/// of another topic's lite topics.
#[inline(always)]
fn has_special_properties(core: &Core, send: &Send<'_>, parsed: &SendProperties<'_>, call: &Call<'_, '_>) -> bool {
    parsed.is_special || (send.is_batch && batch_may_name_lmqs(core, call, send.topic))
}

/// Reading all messages would slow down every batch. So without LMQs, only the first one is looked at until the topic has
/// a lite topic.
#[inline(never)]
fn batch_may_name_lmqs(core: &Core, call: &Call<'_, '_>, topic: &str) -> bool {
    let is_directed = |text: &str| text.contains(name::LITE_TOPIC) || text.contains(name::INNER_MULTI_DISPATCH);
    let first = || raptormq_protocol::message::batch::decode_bytes(call.request.body).next()?.ok();
    // Both names have an L, unlike the usual properties. The total count takes no lock.
    core.topics.is_lmq_enabled
        || first().is_some_and(|(_, own)| own.contains(&b'L') && std::str::from_utf8(own).is_ok_and(is_directed))
        || (core.store.lite_topic_count(None) > 0 && core.store.lite_topic_count(Some(topic)) > 0)
}

/// The properties to store for a reply, after the same checks as those of a send.
pub(crate) fn reply_properties(
    core: &Core,
    call: &Call<'_, '_>,
    send: &Send<'_>,
    target: &Target,
) -> Result<String, Failure> {
    let text = client_properties::validate(core, call.incoming(), target, send.properties, None)?;
    typed::check_lmqs(core, target, &text, false)?;
    if target.topic.policy.is_compacted {
        compacted::check(&text)?;
    }
    Ok(SendProperties::read(&text).stored(&text, target.is_dead).into_owned())
}

/// What a send stores.
#[derive(Clone, Copy)]
struct Message<'a> {
    send: &'a Send<'a>,
    parsed: &'a SendProperties<'a>,
    body: &'a [u8],
}

/// Chooses the delivery mode and stages the message, once its target and its properties are final.
#[inline(always)]
fn admit(broker: &Broker, call: &Call<'_, '_>, message: Message<'_>, target: &Target) -> Result<StagedSend, Failure> {
    let Message { send, parsed, .. } = message;
    let mut mode = match send.is_batch {
        true => {
            validation::batch(send)?;
            DeliveryMode::Plain
        }
        false => DeliveryMode::of(&broker.core, send, parsed, target)?,
    };
    if parsed.wants_timer() && !target.is_dead && (mode == DeliveryMode::Half || sys_flag::is_queued(send.sys_flag)) {
        mode = delivery_time::delivery_mode(broker, call.turn, send.properties, mode)?;
    }
    stage(broker, call, message, Destination { target, mode })
}

/// When a message reaches its destination queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DeliveryMode {
    /// At once.
    Plain,
    /// After the delay of this level.
    Delayed(i32),
    /// At the end of the timer slot that starts at this time.
    Timed(i64),
    /// When its producer commits the transaction.
    Half,
}

impl DeliveryMode {
    #[inline(always)]
    fn of(core: &Core, send: &Send<'_>, parsed: &SendProperties<'_>, target: &Target) -> Result<DeliveryMode, Failure> {
        let is_half = parsed.is_half(send.reconsume_times);
        if is_half && core.settings().broker.reject_transaction_message {
            let ip = &core.settings().broker.broker_ip1;
            let remark = format!("the broker[{ip}] sending transaction message is forbidden");
            return Err(Failure::forbidden(remark));
        }
        if target.is_dead {
            return Ok(DeliveryMode::Plain);
        }
        // Prepared and rolled-back records have no consume queue entry, so they cannot be delayed.
        Ok(match is_half {
            true => DeliveryMode::Half,
            false if parsed.delay_level > 0 && sys_flag::is_queued(send.sys_flag) => {
                DeliveryMode::Delayed(parsed.delay_level)
            }
            false => DeliveryMode::Plain,
        })
    }
}

/// Where a message goes, and how it gets there.
struct Destination<'a> {
    target: &'a Target,
    mode: DeliveryMode,
}

/// Stages the message in the turn.
#[inline(always)]
fn stage(
    broker: &Broker,
    call: &Call<'_, '_>,
    Message { send, parsed, body }: Message<'_>,
    Destination { target, mode }: Destination<'_>,
) -> Result<StagedSend, Failure> {
    let core = &*broker.core;
    let identity = &core.identity;
    let mut precomputed = call.turn.precomputed.borrow_mut();
    let precomputed = precomputed.load();
    let own_properties = parsed.stored(send.properties, target.is_dead);
    let mut generated_key = String::new();
    if parsed.facts.unique_key.is_none() && !send.is_batch {
        properties::append(&mut generated_key, name::UNIQ_KEY, &identity.unique_ids.next(core.now_ms()));
    }
    let key =
        parsed.facts.unique_key.unwrap_or_else(|| Properties(&generated_key).get(name::UNIQ_KEY).unwrap_or_default());
    let (queue, routing_properties) = routing(broker, call, target, mode, key)?;
    let multi_tags = match target.topic.config.topic_filter_type {
        TopicFilterType::MultiTag => sys_flag::MULTI_TAGS,
        _ => 0,
    };
    let message = NewMessage {
        flag: send.flag,
        sys_flag: multi_tags
            | match mode {
                // A half message gets a consume queue entry like any other message.
                DeliveryMode::Half => send.sys_flag & !sys_flag::TRANSACTION_MASK,
                DeliveryMode::Plain | DeliveryMode::Delayed(_) | DeliveryMode::Timed(_) => send.sys_flag,
            },
        born_timestamp_ms: send.born_timestamp_ms,
        born_host: call.peer.client_addr(),
        store_host: identity.store_host,
        reconsume_times: send.reconsume_times,
        prepared_transaction_offset: 0,
        body,
        properties: &[&own_properties, &generated_key, &precomputed.properties, &routing_properties],
    };
    let is_unmodified =
        matches!(own_properties, Cow::Borrowed(_)) && generated_key.is_empty() && routing_properties.is_empty();
    let is_inner_batch = send.is_batch && parsed.facts.unique_key.is_some() && target.topic.is_batch();
    if send.is_batch && !is_inner_batch {
        batch_limits::check(broker, call.turn, send.topic, &message)?;
    }
    let put = |staging: &mut Staging| match (send.is_batch, is_inner_batch) {
        (_, true) => staging.put_inner_batch(&queue, &NewBatch { common: message }),
        (true, false) => staging.put_batch(&queue, &NewBatch { common: message }),
        // The broker added no property that the store reads, so it need not parse them again.
        (false, _) if is_unmodified => staging.put_known(
            &queue,
            &NewMessage { properties: &[send.properties, &precomputed.properties], ..message },
            &parsed.facts,
        ),
        (false, _) => staging.put(&queue, &message),
    };
    let count_rejection = |_: &Failure| broker.stats.counters.count_unconfirmed(Unconfirmed::InSyncReplicasNotEnough);
    let is_retry = target.is_dead || (send.reconsume_times > 0 && send.topic.starts_with(RETRY_PREFIX));
    let waits = parsed.waits || is_retry || copies_retry(send, body);
    let rule =
        if replicas::may_wait(core) { slave_rule(core, is_retry, waits).inspect_err(count_rejection)? } else { None };
    let (slot, key) = call.turn.stage(key, put).map_err(|error| validation::send_failure(broker, target, error))?;
    Ok(StagedSend {
        to: call.exchange(),
        slot,
        queue_id: target.queue_id,
        offset_delta: 0,
        kind: match mode {
            _ if send.is_batch => SendKind::Batch,
            DeliveryMode::Timed(_) => SendKind::Timed,
            _ if is_retry => SendKind::Retry,
            _ => SendKind::Single,
        },
        is_inner_batch,
        key,
        waits_for_flush: identity.is_sync_flush && waits,
        waits_for_slaves: rule,
        waits_for_topic: target.is_new,
        topic_change_count: target.topic.change_count,
    })
}

/// Whether an application sends a retry or a dead letter that it has received. The `WAIT=false` of such a message is not
/// its producer's choice: brokers add it together with `RETRY_TOPIC`. A batch takes `WAIT` from its first message.
#[inline(never)]
fn copies_retry(send: &Send<'_>, body: &[u8]) -> bool {
    let is_of_retry = |text: &str| Properties(text).get(name::RETRY_TOPIC).is_some();
    if !send.is_batch {
        return is_of_retry(send.properties);
    }

    let Some(Ok((_, first))) = raptormq_protocol::message::batch::decode_bytes(body).next() else { return false };
    std::str::from_utf8(first).is_ok_and(is_of_retry)
}

/// The slaves for which a send waits. `waits` is false if the producer has asked not to wait.
fn slave_rule(core: &Core, is_retry: bool, waits: bool) -> Result<Option<SyncRule>, Failure> {
    if is_retry {
        return replicas::retry_rule(core);
    }
    if waits || core.role.is_elected() { replicas::sync_rule(core) } else { Ok(None) }
}

/// Returns the queue that the message is stored in first, and the properties that name its final destination.
#[inline(always)]
fn routing<'a>(
    broker: &'a Broker,
    call: &Call<'_, '_>,
    target: &'a Target,
    mode: DeliveryMode,
    unique_key: &str,
) -> Result<(Cow<'a, Arc<Queue>>, String), Failure> {
    let topic = &target.topic.config.topic_name;
    let no_queue = || Failure::system("cannot open the consume queue: invalid topic name or queue id");
    if let DeliveryMode::Delayed(level) = mode
        && let Some(delay) = broker.deferred.schedule.delay(level)
    {
        call.turn.record_delayed(broker.core.now_ms().saturating_add(delay.delay_ms));
        return Ok((Cow::Borrowed(delay.queue), delay.routing(topic, target.queue_id)));
    }
    if let DeliveryMode::Timed(slot_ms) = mode {
        let (queue, routing_properties) =
            timer::routing(&broker.deferred, topic.as_str(), target.queue_id, slot_ms).ok_or_else(no_queue)?;
        return Ok((Cow::Owned(queue), routing_properties));
    }
    if mode == DeliveryMode::Half {
        let routing_properties = Transactions::routing(topic, target.queue_id, unique_key);
        return Ok((Cow::Borrowed(&broker.deferred.transactions.half), routing_properties));
    }
    let queue = target.topic.queue(&broker.core.store, target.queue_id);
    let queue = queue.ok_or_else(no_queue)?;
    Ok((Cow::Borrowed(queue), String::new()))
}
