//! The trace records of producers.

use raptormq_grpc::{self as pb, TransactionResolution};
use raptormq_protocol::header::SendMessageResponseHeader;
use raptormq_protocol::message::id::OffsetMessageId;
use raptormq_protocol::message::properties::{Properties, name};
use raptormq_protocol::trace::{Event, MessageType, Subject};
use raptormq_remoting::Response;

use crate::Proxy;
use crate::brokers::TopicType;
use crate::call::Call;
use crate::context::now_ms;
use crate::message::PreparedMessage;
use crate::trace::subject;

/// A request that was to store messages.
pub(super) struct SendAttempt<'a> {
    pub(super) topic: &'a str,
    pub(super) broker: &'a str,
    pub(super) began_ms: i64,
    pub(super) response: Option<&'a Response>,
}

/// Records a successful or failed send for each message.
#[inline(never)]
pub(super) fn sent(proxy: &Proxy, call: &Call, attempt: &SendAttempt<'_>, messages: &[PreparedMessage<'_>]) {
    let SendAttempt { topic, broker, began_ms, response } = *attempt;
    let header = response.and_then(|response| response.header::<SendMessageResponseHeader<'_>>().ok());
    let mut offset_ids = header.map_or("", |header| header.msg_id).split(',').peekable();
    // The queue of a static topic may have moved away from `broker`.
    let stored = offset_ids.peek().and_then(|id| id.parse::<OffsetMessageId>().ok());
    let store_host = stored.map_or_else(|| address_of(proxy, broker), |id| id.store_host.to_string());
    let elapsed_ms = now_ms() - began_ms;
    for message in messages {
        let event = Event::Pub {
            topic,
            tags: Properties(&message.properties).get(name::TAGS),
            store_host: &store_host,
            body_bytes: message.body.len(),
            elapsed_ms,
            message_type: match message.kind {
                TopicType::Transaction => MessageType::Half,
                TopicType::Delay => MessageType::Delay,
                _ => MessageType::Normal,
            },
            offset_id: offset_ids.next(),
            is_success: response.is_some_and(Response::is_success),
        };
        let keys = Properties(&message.properties).get(name::KEYS);
        let subject = Subject { time_ms: began_ms, keys, ..subject(proxy, call, topic, message.message_id) };
        proxy.tracer.record(&subject, &event);
    }
}

/// Records a producer's resolution of a half message at `broker`.
#[inline(never)]
pub(super) fn resolved(proxy: &Proxy, call: &Call, request: &pb::EndTransactionRequest, broker: &str) {
    let topic = pb::name(&request.topic);
    let event = Event::EndTransaction {
        topic,
        tags: None,
        store_host: &address_of(proxy, broker),
        // As in the request to the broker.
        transaction_id: &request.message_id,
        state: match request.resolution() {
            TransactionResolution::Commit => "COMMIT_MESSAGE",
            TransactionResolution::Rollback => "ROLLBACK_MESSAGE",
            TransactionResolution::Unspecified => "UNKNOW",
        },
        is_from_check: request.source() == pb::TransactionSource::SourceServerCheck,
    };
    proxy.tracer.record(&subject(proxy, call, topic, &request.message_id), &event);
}

fn address_of(proxy: &Proxy, broker: &str) -> String {
    proxy.brokers.known_master(broker).as_deref().unwrap_or_default().to_owned()
}
