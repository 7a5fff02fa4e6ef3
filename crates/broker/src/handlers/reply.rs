//! Reply messages (324, 325). A reply is pushed to the requesting client (326) and stored in the cluster's reply topic.
//! The response reports whether the client accepted it. Java: `processor/ReplyMessageProcessor.java`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::{
    Header, ReplyMessageRequestHeader, SendMessageRequestHeader, SendMessageRequestHeaderV2, SendMessageResponseHeader,
};
use raptormq_protocol::message::properties::{self, Properties, name};
use raptormq_remoting::{Connection, Request, Responder};
use raptormq_store::{NewMessage, PutStatus, Staging};

use super::call::{Awaited, Call, Reply};
use super::send::{Send, rate_limit, reply_properties, validation};
use super::send_result::write_fields;
use super::staged::{StagedReply, StagedResponse};
use crate::base::failure::Failure;
use crate::broker::Broker;
use crate::core::Core;
use crate::metadata::policy::Feature;

/// The timeout for pushing a reply to the client. Java: `Broker2Client.callClient`.
const PUSH_TIMEOUT: Duration = Duration::from_secs(10);

/// SEND_REPLY_MESSAGE (324).
pub(crate) fn reply(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    header: SendMessageRequestHeader<'_>,
) -> Result<Reply, Failure> {
    accept(broker, call, Send::from(&header))
}

/// SEND_REPLY_MESSAGE_V2 (325).
pub(crate) fn reply_v2(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    header: SendMessageRequestHeaderV2<'_>,
) -> Result<Reply, Failure> {
    accept(broker, call, Send::from(&header))
}

fn accept(broker: &Broker, call: &mut Call<'_, '_>, send: Send<'_>) -> Result<Reply, Failure> {
    let core = &*broker.core;
    validation::time(core)?;
    let known = core.topics.get_cached(send.topic, &call.turn.last_topic);
    if known.is_none() && validation::awaits_registration(broker, send.topic) {
        return Ok(Reply::Hold(Awaited::Registration));
    }
    let target = validation::target(broker, call, &send, known)?;
    target.topic.policy.check_message(send.topic, Feature::ReplyMessage)?;
    if broker.consumers.flow.limits_sends()
        && let Some(rejected) = rate_limit::check(broker, call, &Send { is_batch: false, ..send })
    {
        return rejected;
    }
    let stored_properties = reply_properties(core, call, &send, &target)?;
    let client_id = Properties(send.properties).get(name::REPLY_TO_CLIENT);
    let push = match client_id {
        None => Err(format!("reply message properties[{}] is null", name::REPLY_TO_CLIENT)),
        Some(id) => broker
            .consumers
            .clients
            .producer(id)
            .map(|connection| (connection, request(core, call, &send)))
            .ok_or_else(|| format!("push reply message fail, channel of <{id}> not found.")),
    };
    // A slave does not store the reply, but still pushes it.
    let is_wanted = core.settings().broker.store_reply_message_enable && !core.is_slave() && !core.role.awaits_term();
    let is_stored = is_wanted && !call.request.body.is_empty();
    call.turn.begin();
    let slot = match is_stored {
        true => {
            let queue = target.topic.queue(&core.store, target.queue_id);
            let queue = queue
                .ok_or_else(|| Failure::system("cannot open the consume queue: invalid topic name or queue id"))?;
            let precomputed = core.identity.precomputed.load();
            let pieces = [&stored_properties, precomputed.properties.as_str()];
            let message = NewMessage {
                flag: send.flag,
                sys_flag: send.sys_flag,
                born_timestamp_ms: send.born_timestamp_ms,
                born_host: call.peer.client_addr(),
                store_host: core.identity.store_host,
                reconsume_times: send.reconsume_times,
                prepared_transaction_offset: 0,
                body: call.request.body,
                properties: &pieces,
            };
            let put = |staging: &mut Staging| staging.put(queue, &message);
            let staged = call.turn.stage("", put).inspect_err(|error| {
                // As in RocketMQ, the reply is still pushed to the client.
                tracing::warn!(topic = send.topic, %error, "cannot store a reply message");
            });
            staged.ok().map(|(slot, _)| slot)
        }
        false => None,
    };
    let client_id = client_id.unwrap_or_default().to_owned();
    let staged_reply = StagedReply { to: call.exchange(), queue_id: target.queue_id, slot, push, client_id };
    Ok(Reply::Turn(StagedResponse::Reply(Box::new(staged_reply))))
}

/// Builds the request that pushes the reply to the client.
fn request(core: &Core, call: &Call<'_, '_>, send: &Send<'_>) -> Request {
    let now_ms = core.now_ms();
    let settings = core.settings();
    let (time, is_traced) = (now_ms.to_string(), settings.broker.trace_on.to_string());
    let changes = [
        (name::MSG_REGION, Some(settings.broker.region_id.as_str())),
        (name::TRACE_ON, Some(is_traced.as_str())),
        (name::PUSH_REPLY_TIME, Some(time.as_str())),
    ];
    let text = properties::changed(send.properties, &changes);
    let header = ReplyMessageRequestHeader {
        producer_group: send.producer_group,
        topic: send.topic,
        default_topic: send.default_topic,
        default_topic_queue_nums: send.default_topic_queue_nums,
        queue_id: send.queue_id,
        sys_flag: send.sys_flag,
        born_timestamp: send.born_timestamp_ms,
        flag: send.flag,
        properties: Some(&text),
        reconsume_times: Some(send.reconsume_times),
        unit_mode: send.is_unit,
        born_host: &call.peer.client_addr().to_string(),
        store_host: &core.identity.store_host.to_string(),
        store_timestamp: now_ms,
    };
    Request::new(RequestCode::PUSH_REPLY_MESSAGE_TO_CLIENT)
        .header(&header)
        .body(Bytes::copy_from_slice(call.request.body))
}

/// Pushes the reply and responds, after the turn's append.
pub(crate) fn finish(broker: &Arc<Broker>, peer: &Connection, staged_reply: StagedReply, staging: &Staging) {
    let StagedReply { to, queue_id, slot, push, client_id } = staged_reply;
    let placed = slot.map(|slot| *staging.placed(slot)).filter(|placed| placed.status == PutStatus::PutOk);
    let stored = placed.map(|placed| (broker.core.message_id(placed.log_offset), placed.queue_offset));
    let (broker, responder) = (Arc::clone(broker), peer.responder(to));
    let permit = broker.core.limits.replies.acquire();
    tokio::task::spawn_local(async move {
        let _permit = permit;
        let outcome = match push {
            Err(remark) => Err(remark),
            Ok((connection, request)) => match connection.call(request, PUSH_TIMEOUT).await {
                Ok(response) if response.code == ResponseCode::SUCCESS => Ok(()),
                Ok(_) | Err(_) => Err(format!("push reply message to {client_id}fail.")),
            },
        };
        respond(&broker.core, responder, outcome, queue_id, stored);
    });
}

/// Responds with the result of the push and the position of the stored reply.
fn respond(
    core: &Core,
    responder: Responder,
    outcome: Result<(), String>,
    queue_id: i32,
    stored: Option<(String, i64)>,
) {
    let (code, remark) = match &outcome {
        Ok(()) => (ResponseCode::SUCCESS, None),
        Err(remark) => (ResponseCode::SYSTEM_ERROR, Some(remark.as_str())),
    };
    let has_position = stored.is_some() || outcome.is_ok();
    // Clients require numbers in these fields even if nothing was stored.
    let (id, queue_offset) = stored.unwrap_or_else(|| ("0".to_owned(), 0));
    let header = SendMessageResponseHeader { msg_id: &id, queue_id, queue_offset, ..Default::default() };
    responder.write_response(|to, out| {
        if let Some(mut writer) = out.write_response(to, code, remark) {
            if has_position {
                header.encode(&mut writer);
            }
            write_fields(core, writer);
        }
    });
}
