//! Requests that brokers send to the client: group changes, transaction checks and replies.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::command::Command;
use raptormq_protocol::header::{
    CheckTransactionStateRequestHeader, NotifyConsumerIdsChangedRequestHeader, ReplyMessageRequestHeader,
};
use raptormq_protocol::message::compress::{self, CompressError, Compression};
use raptormq_protocol::message::properties::name;
use raptormq_protocol::message::{MessageExt, PropertyList, sys_flag};
use raptormq_remoting::{Connection, Inbound, Output};

use super::Wakeups;
use super::heartbeat::Registrations;
use crate::clock;
use crate::consumer::commands;
use crate::error::{Error, Result};
use crate::producer::CheckRequest;
use crate::registry::Registry;

/// The maximum decompressed body size of a message that a broker pushes.
const PUSHED_BODY_BYTES_MAX: usize = 64 << 20;

/// Dispatches broker requests to producers and consumers.
pub(super) struct Notices {
    pub(super) registry: Arc<Registry>,
    pub(super) registrations: Arc<Registrations>,
    pub(super) wakeups: Arc<Wakeups>,
}

impl Inbound for Notices {
    fn handle(&self, server: &Connection, request: &Command<'_>, out: &mut Output) {
        match RequestCode(request.code) {
            // One-way: no response.
            RequestCode::NOTIFY_CONSUMER_IDS_CHANGED => {
                if let Ok(header) = request.header::<NotifyConsumerIdsChangedRequestHeader<'_>>() {
                    self.registry.wake(header.consumer_group);
                }
            }
            RequestCode::CHECK_TRANSACTION_STATE => self.check_transaction(server, request),
            RequestCode::PUSH_REPLY_MESSAGE_TO_CLIENT => {
                let code = match self.take_reply(request) {
                    Ok(()) => ResponseCode::SUCCESS,
                    Err(error) => {
                        tracing::warn!(%error, "cannot decode a reply message");
                        ResponseCode::SYSTEM_ERROR
                    }
                };
                out.respond(request, code, None);
            }
            _ if commands::receive(&self.registry, server, request, out) => {}
            code => {
                let remark = format!(" request type {} not supported", code.0);
                out.respond(request, ResponseCode::REQUEST_CODE_NOT_SUPPORTED, Some(&remark));
            }
        }
    }

    /// A broker drops a client's registration when the connection closes, so register again.
    fn closed(&self, address: &str, reason: &str) {
        tracing::debug!(address, reason, "connection closed");
        self.registrations.note_disconnect();
        if self.registrations.forget(address) {
            self.wakeups.register.notify_one();
        }
    }
}

impl Notices {
    /// Handles a transaction check. It is one-way: the result is sent as a separate request.
    fn check_transaction(&self, server: &Connection, request: &Command<'_>) {
        let header = request.header::<CheckTransactionStateRequestHeader<'_>>();
        let message = MessageExt::decode(request.body, PUSHED_BODY_BYTES_MAX);
        let (Ok(header), Ok((message, _))) = (header, message) else {
            return tracing::warn!(broker = %server.peer_addr(), "cannot decode a transaction check");
        };
        let Some((group, check)) = CheckRequest::of(server, &header, message) else { return };
        match self.registry.checks(&group) {
            Some(checks) => checks.submit(check),
            None => tracing::debug!(group, "ignoring a transaction check: the group has no transactional producer"),
        }
    }

    /// Handles the reply to a request message.
    fn take_reply(&self, request: &Command<'_>) -> Result<()> {
        let unreadable = |error: &dyn std::fmt::Display| Error::protocol(format!("invalid reply message: {error}"));
        let header: ReplyMessageRequestHeader<'_> = request.header().map_err(|error| unreadable(&error))?;
        let mut reply = pushed_message(&header, request.body).map_err(|error| unreadable(&error))?;
        reply.set_property(name::ARRIVE_TIME, clock::now_ms().to_string());
        if !self.registry.requests().complete(reply) {
            tracing::debug!(topic = header.topic, "ignoring a reply without a pending request");
        }
        Ok(())
    }
}

/// Decodes a pushed message.
fn pushed_message(
    header: &ReplyMessageRequestHeader<'_>,
    body: &[u8],
) -> std::result::Result<MessageExt, CompressError> {
    let address = |text: &str| {
        let text = text.trim_start_matches('/');
        text.parse().unwrap_or(SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), 0))
    };
    let body = match Compression::of(header.sys_flag)? {
        Some(compression) => compress::decompress(compression, body, PUSHED_BODY_BYTES_MAX)?.into(),
        None => bytes::Bytes::copy_from_slice(body),
    };
    let properties = PropertyList::of(header.properties.unwrap_or_default());
    Ok(MessageExt {
        broker_name: String::new(),
        queue_id: header.queue_id,
        store_size: 0,
        queue_offset: 0,
        sys_flag: header.sys_flag & !sys_flag::COMPRESSED,
        born_timestamp_ms: header.born_timestamp,
        born_host: address(header.born_host),
        store_timestamp_ms: header.store_timestamp,
        store_host: address(header.store_host),
        msg_id: properties.get(name::UNIQ_KEY).unwrap_or_default().to_owned(),
        commit_log_offset: 0,
        body_crc: 0,
        reconsume_times: header.reconsume_times.unwrap_or(0),
        prepared_transaction_offset: 0,
        topic: header.topic.to_owned(),
        flag: header.flag,
        properties,
        body,
        transaction_id: None,
    })
}
