//! SendMessage. Nothing is stored unless every message passes the checks.

use std::sync::Arc;

use raptormq_grpc::{self as pb, Code};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::hash::java_hash;
use raptormq_protocol::header::{SendMessageRequestHeaderV2, SendMessageResponseHeader};
use raptormq_protocol::message::batch::{self, InnerMessage};
use raptormq_protocol::message::id::OffsetMessageId;
use raptormq_protocol::message::properties::{Properties, name};
use raptormq_protocol::names;
use raptormq_remoting::{Request, Response};

use super::trace::{self, SendAttempt};
use super::{TIMEOUT, TransactionId, check_lite_parent, check_type, confined, queue, static_topic};
use crate::access::Want;
use crate::brokers::{BrokerError, FixedKeys, Queue, Route, TopicType, is_backlog_full, is_master_failure, success};
use crate::call::Call;
use crate::context::now_ms;
use crate::message::{self, PreparedMessage};
use crate::status::{RpcError, require};
use crate::{Proxy, auto_create, validate};

/// Well below a broker's `maxMessageSize`, which applies to a batch as a whole.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// The approximate overhead that a broker adds to each message of a batch.
const RECORD_BYTES: usize = 400;

/// Responds with one entry for each message.
pub(crate) async fn send(
    proxy: &Arc<Proxy>,
    call: &Call,
    request: pb::SendMessageRequest,
) -> Result<pb::SendMessageResponse, RpcError> {
    require!(!request.messages.is_empty(), Code::MessageCorrupted, "no message to send");
    let topic = validate::topic(&request.messages[0].topic)?;
    call.caller.may(Want::publish(topic))?;
    let mut messages = message::from_client(&proxy.config, call, &request.messages)?;
    let _recompressed = match messages.iter().any(PreparedMessage::is_gzip) {
        true => Some(Box::pin(message::recompress(&proxy.config, call, &mut messages)).await?),
        false => None,
    };
    match store(proxy, call, topic, &mut messages).await {
        Err(error) if error.code == Code::TopicNotFound && auto_create::applies_to(proxy, topic) => {
            // Boxed, so that the future of an ordinary send stays small.
            Box::pin(create_and_store(proxy, call, topic, &mut messages)).await
        }
        result => result,
    }
}

async fn create_and_store(
    proxy: &Arc<Proxy>,
    call: &Call,
    topic: &str,
    messages: &mut [PreparedMessage<'_>],
) -> Result<pb::SendMessageResponse, RpcError> {
    let kind = messages[0].kind;
    require!(
        kind == TopicType::Lite || !messages.iter().any(|message| message.has_lite_topic),
        Code::MessagePropertyConflictWithType,
        "topic {topic} does not exist, and as a {kind} topic it would have no lite topics"
    );
    require!(
        !proxy.config.enable_topic_message_type_check || messages.iter().all(|message| message.kind == kind),
        Code::MessagePropertyConflictWithType,
        "topic {topic} does not exist, and the messages that would create it have different types"
    );
    auto_create::create(proxy, call, topic, kind).await?;
    store(proxy, call, topic, messages).await
}

/// Returns an error only if no message was acknowledged.
async fn store(
    proxy: &Proxy,
    call: &Call,
    topic: &str,
    messages: &mut [PreparedMessage<'_>],
) -> Result<pb::SendMessageResponse, RpcError> {
    let mut route = auto_create::route(proxy, topic).await?;
    let mut traits = None;
    for same_kind in messages.chunk_by(|one, next| one.kind == next.kind) {
        traits = check_type(proxy, topic, same_kind[0].kind).await?;
    }
    if traits.is_none() && (route.slots.len() > 1 || !route.key_queues.is_empty()) && !names::is_group_topic(topic) {
        // Even without the check of types, the attributes decide on the queue.
        traits = proxy.brokers.optional_topic_traits(topic).await?;
    }
    if traits.is_some_and(|traits| traits.kind.has_ordered_keys()) && route.is_outdated() {
        route = Box::pin(proxy.brokers.refreshed_route(topic, route)).await?;
    }

    // A single broker gets every retry anyway.
    let places_by_id = route.data.broker_datas.len() > 1 && traits.is_some_and(|traits| traits.has_dedup_window);
    let is_compacted = traits.is_some_and(|traits| traits.is_compacted);
    if is_compacted {
        group_by_key(messages);
    }
    let fixed_keys = traits.and_then(|traits| FixedKeys::of(&route, traits));
    if messages.iter().any(|message| message.has_lite_topic) {
        check_lite_parent(proxy, topic).await?;
        if route.data.broker_datas.len() > 1 && !route.writable.is_empty() {
            for message in messages.iter().filter(|message| message.has_lite_topic) {
                let queue = match fixed_keys.zip(message.group_hash) {
                    Some((keys, hash)) => keys.queue_of(hash),
                    None => queue::choose(&proxy.brokers, &route, message.group_hash),
                };
                // The send itself reports a broker that accepts no messages.
                if fixed_keys.is_some_and(|keys| keys.check(topic, queue).is_err()) {
                    continue;
                }
                // Boxed, so that the future of an ordinary send stays small.
                Box::pin(check_lite_parent_at(proxy, &queue.broker, topic)).await?;
            }
        }
    }
    require!(!route.writable.is_empty(), Code::Forbidden, "no writable queue");
    let own_queues = proxy.brokers.confined_to().map(|broker| confined::OwnQueues::find(&route, broker)).transpose()?;
    if messages.iter().any(|message| message.kind == TopicType::Transaction) {
        // Transaction checks must find this producer, even if its settings do not list the topic.
        proxy.sessions.record_publish(call, topic)?;
    }

    let (mut entries, mut advice) = (Vec::with_capacity(messages.len()), None);
    while entries.len() < messages.len() {
        let batch = next_batch(topic, &messages[entries.len()..]);
        let traced_since_ms = proxy.config.grpc_msg_trace_enable.then(now_ms);
        let (queue, mut response) = match batch[0].group_hash {
            // Boxed, so that the future of an ordinary send stays small.
            None if places_by_id => Box::pin(send_by_id(proxy, call, topic, &route, batch)).await,
            _ if let Some(own_queues) = &own_queues
                && !is_compacted
                && confined::client_chooses_broker(&route, &batch[0]) =>
            {
                let queue = own_queues.choose(batch[0].group_hash);
                (queue, Box::pin(send_to(proxy, call, topic, queue, batch)).await)
            }
            Some(hash) if let Some(keys) = fixed_keys => {
                let queue = keys.queue_of(hash);
                (queue, Box::pin(send_to_fixed(proxy, call, topic, (keys, queue), batch)).await)
            }
            _ => send_batch(proxy, call, topic, &route, batch).await,
        };
        if static_topic::has_moved(&response) {
            let (place, request) =
                ((queue.id, batch[0].group_hash.is_some()), |to: &Queue| send_request(topic, to, batch));
            response = Box::pin(static_topic::resend(proxy, call, topic, place, request)).await;
        }
        if let Some(began_ms) = traced_since_ms {
            let attempt = SendAttempt { topic, broker: &queue.broker, began_ms, response: response.as_ref().ok() };
            trace::sent(proxy, call, &attempt, batch);
        }
        match response.and_then(|response| add_entries(response, queue, batch, &mut entries)).map_err(RpcError::from) {
            Ok(remark) => advice = advice.or(remark),
            Err(error) if entries.is_empty() => return Err(error),
            // No later message may overtake the one that failed.
            Err(error) => {
                entries.extend(messages[entries.len()..].iter().map(|message| entry(message, error.clone().into())));
            }
        }
    }
    let status = pb::Status::total(entries.iter().flat_map(|entry| &entry.status).map(pb::Status::code));
    // Clients report only this status, not those of the entries.
    let status = with_remark(status, advice.as_deref());
    Ok(pb::SendMessageResponse { status: Some(status), entries })
}

/// Lets the key of a compacted topic stand for the message group of each message that has none.
#[cold]
fn group_by_key(messages: &mut [PreparedMessage<'_>]) {
    for message in messages.iter_mut().filter(|message| message.group_hash.is_none()) {
        message.group_hash = Some(java_hash(Properties(&message.properties).get(name::KEYS).unwrap_or_default()));
    }
}

/// A broker at which the topic was created without its type would acknowledge the message, and put it in no lite topic.
async fn check_lite_parent_at(proxy: &Proxy, broker: &str, topic: &str) -> Result<(), RpcError> {
    require!(
        proxy.brokers.is_lite_parent_at(broker, topic).await?,
        Code::MessagePropertyConflictWithType,
        "topic {topic} has no lite topics at {broker}, unlike at other brokers; run mqadmin updateTopic there with \
         -a +message.type=LITE"
    );
    Ok(())
}

/// If the broker has no working master or no space for the topic, and the client is still waiting, messages without a
/// message group are immediately sent to another broker.
async fn send_batch<'r>(
    proxy: &Proxy,
    call: &Call,
    topic: &str,
    route: &'r Route,
    batch: &[PreparedMessage<'_>],
) -> (&'r Queue, Result<Response, BrokerError>) {
    let (brokers, mut is_first) = (&proxy.brokers, true);
    let mut queue = queue::choose(brokers, route, batch[0].group_hash);
    loop {
        let is_alternative = |other: &Queue| other.broker != queue.broker && !brokers.is_failing(&other.broker);
        let may_move = || is_first && batch[0].group_hash.is_none() && route.writable.iter().any(is_alternative);
        let request = call.on_behalf(send_request(topic, queue, batch));
        let response = brokers.call_unless(&queue.broker, &request, call.timeout(TIMEOUT), may_move).await;
        if response.as_ref().is_ok_and(|response| !response.is_success() && lacks_durability(response)) {
            // Otherwise the client's immediate retries would reach the next queues of the same broker.
            brokers.record_degraded(&queue.broker);
        }
        let is_full = response.as_ref().is_ok_and(is_backlog_full);
        if !((is_full || is_master_failure(request.code, &response)) && call.has_time_left() && may_move()) {
            return (queue, response);
        }

        is_first = false;
        queue = if is_full { queue::elsewhere(brokers, route, queue) } else { queue::choose(brokers, route, None) };
    }
}

async fn send_to(
    proxy: &Proxy,
    call: &Call,
    topic: &str,
    queue: &Queue,
    batch: &[PreparedMessage<'_>],
) -> Result<Response, BrokerError> {
    let request = call.on_behalf(send_request(topic, queue, batch));
    proxy.brokers.call(&queue.broker, &request, call.timeout(TIMEOUT)).await
}

/// Sends to the queue of a key that must not move, while some queue of the topic is unavailable.
async fn send_to_fixed(
    proxy: &Proxy,
    call: &Call,
    topic: &str,
    (keys, queue): (FixedKeys<'_>, &Queue),
    batch: &[PreparedMessage<'_>],
) -> Result<Response, BrokerError> {
    if let Err(error) = keys.check(topic, queue) {
        // The client's retry must notice that the broker is back.
        proxy.brokers.expire_topic(topic);
        return Err(error);
    }
    send_to(proxy, call, topic, queue, batch).await
}

/// Sends to a topic with a deduplication window. The message id selects the queue, so that a client's retry reaches
/// the broker of its first attempt, through any proxy and whichever queue the client names.
async fn send_by_id<'r>(
    proxy: &Proxy,
    call: &Call,
    topic: &str,
    route: &'r Route,
    batch: &[PreparedMessage<'_>],
) -> (&'r Queue, Result<Response, BrokerError>) {
    let (brokers, hash) = (&proxy.brokers, java_hash(batch[0].message_id));
    let own = queue::by_hash(route, &route.slots, hash);
    let request = call.on_behalf(send_request(topic, own, batch));
    if let Some(response) = brokers.call_while_reachable(&own.broker, &request, call.timeout(TIMEOUT)).await {
        return (own, response);
    }
    let others: Vec<_> = route.writable.iter().filter(|queue| queue.broker != own.broker).collect();
    let working: Vec<_> = others.iter().copied().filter(|queue| !brokers.is_failing(&queue.broker)).collect();
    let choices = if working.is_empty() { others } else { working };
    let queue = (hash.unsigned_abs() as usize).checked_rem(choices.len()).map_or(own, |index| choices[index]);
    (queue, send_to(proxy, call, topic, queue, batch).await)
}

/// The leading messages that fit into one request, at least one. A batch has one queue, no system flag and no delay.
/// Brokers ignore priorities and lite topics in it.
fn next_batch<'m>(topic: &str, messages: &'m [PreparedMessage<'_>]) -> &'m [PreparedMessage<'m>] {
    let mut bytes = 0;
    let fits = |message: &&PreparedMessage<'_>| {
        bytes += RECORD_BYTES + message.properties.len() + message.body.len();
        let needs_own_request =
            matches!(message.kind, TopicType::Delay | TopicType::Priority) || message.has_lite_topic;
        let is_plain = message.sys_flag == 0 && !needs_own_request && !names::is_group_topic(topic);
        is_plain && message.group_hash == messages[0].group_hash && bytes <= BATCH_BYTES_MAX
    };
    &messages[..messages.iter().take_while(fits).count().max(1)]
}

fn send_request(topic: &str, queue: &Queue, messages: &[PreparedMessage<'_>]) -> Request {
    let mut header = SendMessageRequestHeaderV2 {
        producer_group: topic,
        topic,
        // Not TBW102: a cached route must not bring a deleted topic back.
        default_topic: topic,
        queue_id: queue.id,
        sys_flag: messages[0].sys_flag,
        born_timestamp: messages[0].born_timestamp_ms,
        ..Default::default()
    };
    if let [message] = messages {
        header.properties = Some(&message.properties);
        return Request::new(RequestCode::SEND_MESSAGE_V2).header(&header).body(message.body.clone());
    }
    let mut encoded = Vec::new();
    for PreparedMessage { body, properties, .. } in messages {
        batch::encode(&InnerMessage { flag: 0, body, properties }, &mut encoded).expect("both lengths were checked");
    }
    header.batch = Some(true);
    Request::new(RequestCode::SEND_BATCH_MESSAGE).header(&header).body(encoded)
}

/// Returns the broker's remark on a durability failure, which tells the operator what to do.
fn add_entries(
    response: Response,
    queue: &Queue,
    messages: &[PreparedMessage<'_>],
    entries: &mut Vec<pb::SendResultEntry>,
) -> Result<Option<String>, BrokerError> {
    if let Some(status) = durability_failure(response.code) {
        let remark = response.remark.filter(|remark| !remark.is_empty());
        let status = with_remark(status, remark.as_deref());
        entries.extend(messages.iter().map(|message| entry(message, status.clone())));
        return Ok(remark);
    }
    let response = success(response)?;
    let header: SendMessageResponseHeader<'_> = response.header().map_err(BrokerError::malformed)?;
    for (index, message) in (0..).zip(messages) {
        let mut entry = entry(message, pb::Status::ok());
        entry.offset = header.queue_offset.saturating_add(index);
        entry.recall_handle = header.recall_handle.unwrap_or_default().to_owned();
        if message.kind == TopicType::Transaction {
            let OffsetMessageId { log_offset, .. } = header.msg_id.parse().map_err(BrokerError::malformed)?;
            entry.transaction_id =
                TransactionId { log_offset, queue_offset: entry.offset, broker: &queue.broker }.to_string();
        }
        entries.push(entry);
    }
    Ok(None)
}

/// The status of a message that was stored, but not flushed or replicated as the broker is configured to.
fn durability_failure(code: ResponseCode) -> Option<pb::Status> {
    let (code, status) = match code {
        ResponseCode::FLUSH_DISK_TIMEOUT => (Code::MasterPersistenceTimeout, "FLUSH_DISK_TIMEOUT"),
        ResponseCode::FLUSH_SLAVE_TIMEOUT => (Code::SlavePersistenceTimeout, "FLUSH_SLAVE_TIMEOUT"),
        ResponseCode::SLAVE_NOT_AVAILABLE => (Code::HaNotAvailable, "SLAVE_NOT_AVAILABLE"),
        _ => return None,
    };
    Some(pb::Status::new(code, format!("send message failed, sendStatus={status}")))
}

/// Whether the broker cannot flush or replicate sends at the moment. The remark is RocketMQ's.
#[cold]
fn lacks_durability(response: &Response) -> bool {
    durability_failure(response.code).is_some()
        || response.remark.as_deref().is_some_and(|remark| remark.starts_with("in-sync replicas not enough"))
}

fn with_remark(status: pb::Status, remark: Option<&str>) -> pb::Status {
    match remark {
        Some(remark) => pb::Status { message: format!("{}: {remark}", status.message), ..status },
        None => status,
    }
}

fn entry(message: &PreparedMessage<'_>, status: pb::Status) -> pb::SendResultEntry {
    pb::SendResultEntry { status: Some(status), message_id: message.message_id.to_owned(), ..Default::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flush_or_replication_timeout_is_not_a_success() {
        let codes = [0, 10, 11, 12].map(|code| durability_failure(ResponseCode(code)).map(|status| status.code));
        assert_eq!(codes, [None, Some(50401), Some(50002), Some(50402)]);
    }
}
