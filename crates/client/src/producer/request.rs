//! Request-reply messaging.
//!
//! A request message carries the requester's client id. The consumer sends its reply to the broker, which pushes it to
//! that client. Java: `impl/producer/DefaultMQProducerImpl.java` (`request`), `producer/RequestFutureHolder.java`,
//! `client/utils/MessageUtil.java`.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use raptormq_protocol::message::MessageExt;
use raptormq_protocol::message::properties::name;
use raptormq_protocol::names::REPLY_TOPIC_SUFFIX;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::outgoing::Kind;
use super::{Producer, Send, SendReceipt};
use crate::clock::TIMEOUT_MAX;
use crate::error::{Error, ErrorKind, Result};
use crate::message::Message;
use crate::view::MessageView;

/// The maximum number of pending requests per client.
const WAITING_MAX: usize = 65_535;
/// The message type of a reply.
const REPLY: &str = "reply";

/// Pending requests, by correlation id.
#[derive(Default)]
pub(crate) struct Requests {
    waiting: Mutex<HashMap<String, oneshot::Sender<MessageView>>>,
}

impl Requests {
    /// Completes the pending request. Returns `false` if it is no longer waiting.
    pub(crate) fn complete(&self, reply: MessageExt) -> bool {
        let Some(id) = reply.property(name::CORRELATION_ID) else { return false };
        let waiting = self.waiting.lock().remove(id);
        waiting.is_some_and(|waiting| waiting.send(MessageView::new(reply)).is_ok())
    }

    fn wait(&self, id: &str) -> Result<Waiting<'_>> {
        let (sender, reply) = oneshot::channel();
        let mut waiting = self.waiting.lock();
        if waiting.len() >= WAITING_MAX {
            let text = format!("{WAITING_MAX} requests are already waiting for replies");
            return Err(Error::new(ErrorKind::Busy, text));
        }
        waiting.insert(id.to_owned(), sender);
        Ok(Waiting { requests: self, id: id.to_owned(), reply })
    }
}

/// A pending request, which is deregistered on drop.
struct Waiting<'a> {
    requests: &'a Requests,
    id: String,
    reply: oneshot::Receiver<MessageView>,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.requests.waiting.lock().remove(&self.id);
    }
}

impl Producer {
    /// Sends a message and waits for a consumer to respond with [`Producer::reply`].
    ///
    /// Fails with [`ErrorKind::Timeout`] if no reply arrives in time. The message may still be consumed.
    ///
    /// A RocketMQ broker loses track of a client as soon as any of its producer groups unregisters, and delivers no
    /// replies until the client reconnects. With such brokers, use a dedicated [`Client`] for requests.
    ///
    /// [`Client`]: crate::Client
    pub async fn request(&self, message: Message, timeout: Duration) -> Result<MessageView> {
        let timeout = timeout.min(TIMEOUT_MAX);
        let deadline = Instant::now() + timeout;
        let client = &self.shared.client;
        let topic = message.topic().to_owned();
        // The reply can arrive through any broker, so register with all of them.
        let full_topic = client.with_namespace(&topic);
        let route = client.publish_route(&full_topic, self.shared.settings.default_topic_queues);
        let timed_out = || {
            let text = format!("sending the request to topic {topic} timed out after {} ms", timeout.as_millis());
            Error::new(ErrorKind::Timeout, text)
        };
        tokio::time::timeout_at(deadline, route).await.map_err(|_| timed_out())??;
        // Reserve most of the timeout for the request, which may not involve the slow broker at all.
        client.register_with_new_brokers(deadline.saturating_duration_since(Instant::now()) / 4).await;
        let id = new_correlation_id(client.random_number());
        let message = message
            .system_property(name::CORRELATION_ID, id.as_str())
            .system_property(name::REPLY_TO_CLIENT, client.id())
            .system_property(name::TTL, timeout.as_millis().to_string());
        let mut waiting = client.registry().requests().wait(&id)?;
        let left = deadline.saturating_duration_since(Instant::now());
        Send::one(self, message).timeout(left).await?;
        match tokio::time::timeout_at(deadline, &mut waiting.reply).await {
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(_)) => Err(Error::closed("client")),
            Err(_) => {
                let text = format!(
                    "send request message to <{topic}> OK, but wait reply message timeout, {} ms: check that a \
                     consumer of the topic sends replies",
                    timeout.as_millis()
                );
                Err(Error::new(ErrorKind::Timeout, text).with_outcome_unknown())
            }
        }
    }

    /// Replies to a received request message.
    ///
    /// Fails with [`ErrorKind::InvalidArgument`] if `request` is not a request message, and with [`ErrorKind::Refused`]
    /// if the requester has disconnected.
    #[doc(alias = "MessageUtil.createReplyMessage")]
    pub async fn reply(&self, request: &MessageView, body: impl Into<Bytes>) -> Result<SendReceipt> {
        let property = |name: &str| {
            request.property(name).ok_or_else(|| {
                Error::invalid(format!(
                    "create reply message fail, requestMessage error, property[{name}] is null: this is not a request \
                     message"
                ))
            })
        };
        let topic = format!("{}{REPLY_TOPIC_SUFFIX}", property(name::CLUSTER)?);
        let mut reply = Message::new(topic, body).system_property(name::MSG_TYPE, REPLY);
        for name in [name::CORRELATION_ID, name::REPLY_TO_CLIENT, name::TTL] {
            reply = reply.system_property(name, property(name)?);
        }
        Send::one(self, reply).kind(Kind::Reply).await
    }
}

/// Formats a random number as a version 4 UUID.
fn new_correlation_id(random: u128) -> String {
    let digits = format!("{:032x}", random & !(0xF << 76) & !(0xC << 60) | 4 << 76 | 8 << 60);
    let (a, b, c, d, e) = (&digits[..8], &digits[8..12], &digits[12..16], &digits[16..20], &digits[20..]);
    format!("{a}-{b}-{c}-{d}-{e}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_correlation_id_is_a_uuid() {
        assert_eq!(new_correlation_id(0), "00000000-0000-4000-8000-000000000000");
        assert_eq!(new_correlation_id(u128::MAX), "ffffffff-ffff-4fff-bfff-ffffffffffff");
    }

    #[test]
    fn a_dropped_request_is_deregistered() {
        let requests = Requests::default();
        drop(requests.wait("a").unwrap());
        assert!(requests.waiting.lock().is_empty());
    }
}
