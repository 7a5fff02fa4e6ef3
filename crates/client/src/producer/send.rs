//! The options of a send, and the choice of its path.

use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use raptormq_protocol::body::MessageQueue;
use raptormq_protocol::hash::java_hash;
use raptormq_protocol::message::properties::name;
use tokio::task::coop;

use super::batching::{BatchMode, SendOptions};
use super::outgoing::{self, Kind, Outgoing};
use super::{Ack, Producer, SendReceipt, Shared};
use crate::clock::TIMEOUT_MAX;
use crate::error::{Error, Result};
use crate::message::Message;

/// The content of a send.
enum Payload {
    One(Message),
    Batch(Vec<Message>),
}

impl Payload {
    /// Encodes a prepared payload for a request of its own.
    fn encode(self, shared: &Shared, kind: Kind, compressed: Option<Bytes>) -> Result<Outgoing> {
        match self {
            Payload::One(message) => Outgoing::of_valid(&shared.client, &shared.settings, message, kind, compressed),
            Payload::Batch(messages) => Outgoing::batch(&shared.client, &shared.settings, &messages),
        }
    }
}

/// How the queue is selected.
pub(super) enum Target {
    /// Round-robin, with failover to another broker.
    RoundRobin,
    /// A specific queue.
    Queue(MessageQueue),
    /// By the hash of a key.
    Key(i32),
    /// By the hash of a lite topic's name.
    LiteTopic(i32),
    /// By the hash of a message group, over the queues in the proxy's order.
    MessageGroup(i32),
    /// By a function of the application.
    Choice(Box<Choose>),
}

impl Target {
    /// Whether the queue is fixed, which rules out retries.
    pub(super) fn is_bound(&self) -> bool {
        !matches!(self, Target::RoundRobin)
    }
}

/// Chooses one of a topic's queues by its index.
type Choose = dyn FnOnce(&[MessageQueue]) -> usize + std::marker::Send;

/// A send that has not started yet, returned by [`Producer::send`]. Await it to send and get the receipt, or use
/// [`Send::enqueue`] or [`Send::oneway`] to return sooner.
#[must_use = "nothing is sent until this is awaited"]
pub struct Send<'a> {
    producer: &'a Producer,
    payload: Payload,
    target: Target,
    kind: Kind,
    timeout: Duration,
}

impl<'a> Send<'a> {
    #[inline]
    pub(super) fn one(producer: &'a Producer, message: Message) -> Send<'a> {
        Send::new(producer, Payload::One(message))
    }

    pub(super) fn batch(producer: &'a Producer, messages: Vec<Message>) -> Send<'a> {
        Send::new(producer, Payload::Batch(messages))
    }

    #[inline]
    fn new(producer: &'a Producer, payload: Payload) -> Send<'a> {
        let timeout = producer.shared.settings.timeout;
        Send { producer, payload, target: Target::RoundRobin, kind: Kind::Normal, timeout }
    }

    pub(super) fn kind(mut self, kind: Kind) -> Send<'a> {
        self.kind = kind;
        self
    }

    /// Sets the total timeout of this send, including retries.
    pub fn timeout(mut self, timeout: Duration) -> Send<'a> {
        self.timeout = timeout;
        self
    }

    /// Sends to a specific queue. As in the Java client, the send is not retried.
    pub fn to_queue(mut self, queue: MessageQueue) -> Send<'a> {
        self.target = Target::Queue(queue);
        self
    }

    /// Selects the queue by the hash of a key, so that an ordered consumer receives the messages of each key in order.
    ///
    /// A key maps to the same queue as long as the topic's queues do not change, and to the same queue as with Java's
    /// `SelectMessageQueueByHash`. To preserve the order, the send is not retried.
    ///
    /// If the key's broker group loses its master, the key stays in its queue for 10 s. A send waits for the new master
    /// within its timeout, or fails. After those 10 s, keys are hashed over the remaining queues.
    ///
    /// If the topic is compacted or has an order configuration, a key never moves: while its queue is unavailable, the
    /// send fails with [`ErrorKind::NoRoute`](crate::ErrorKind::NoRoute). The proxy hashes message groups differently.
    #[doc(alias = "SelectMessageQueueByHash")]
    pub fn ordering_key(mut self, key: impl AsRef<str>) -> Send<'a> {
        self.target = Target::Key(java_hash(key.as_ref()));
        self
    }

    /// Selects the queue with a function. The returned index is taken modulo the number of queues. The send is not
    /// retried.
    #[doc(alias = "MessageQueueSelector")]
    pub fn select(mut self, choose: impl FnOnce(&[MessageQueue]) -> usize + std::marker::Send + 'static) -> Send<'a> {
        self.target = Target::Choice(Box::new(choose));
        self
    }

    /// Starts the send and returns once the message is in flight. See [`Producer::enqueue`].
    pub async fn enqueue(mut self) -> Result<Ack> {
        // Nothing else need wait, and a loop of sends must not starve the tasks that write them.
        coop::consume_budget().await;
        let shared = &self.producer.shared;
        let (mode, compressed) = self.prepare()?;
        let options = self.options(false);
        if let (BatchMode::Batched, Payload::One(message)) = (mode, &self.payload) {
            if let Some(ack) = shared.try_add_to_batch(message, options) {
                return Ok(ack);
            }
            let added = shared.add_to_batch(message, self.target, options).await;
            return added.inspect_err(|error| shared.report_unsent(message, error));
        }
        let outgoing = self.payload.encode(shared, self.kind, compressed)?;
        self.producer.dispatch(outgoing, self.target, options.timeout, mode).await
    }

    /// Sends without waiting for a response. See [`Producer::send_oneway`].
    pub async fn oneway(mut self) -> Result<()> {
        coop::consume_budget().await;
        let shared = &self.producer.shared;
        let (mode, compressed) = self.prepare()?;
        let options = self.options(true);
        if let (BatchMode::Batched, Payload::One(message)) = (mode, &self.payload) {
            return shared.add_to_batch(message, self.target, options).await.map(drop);
        }
        let mut outgoing = self.payload.encode(shared, self.kind, compressed)?;
        if mode.is_buffered(options.is_bound) {
            outgoing.is_oneway = true;
            // Boxed, so that the future of an unbuffered send stays small.
            return Box::pin(self.producer.dispatch(outgoing, self.target, options.timeout, mode)).await.map(drop);
        }
        self.producer.dispatch_oneway(outgoing, self.target, options.timeout).await
    }

    #[inline]
    fn options(&self, is_oneway: bool) -> SendOptions {
        SendOptions { timeout: self.timeout.min(TIMEOUT_MAX), is_bound: self.target.is_bound(), is_oneway }
    }

    /// Runs the hooks and validates a single message. Returns the send's mode, and the compressed body if there is one.
    #[inline]
    fn prepare(&mut self) -> Result<(BatchMode, Option<Bytes>)> {
        self.producer.check_open()?;
        let shared = &self.producer.shared;
        let settings = &shared.settings;
        let message = match &mut self.payload {
            Payload::One(message) => message,
            Payload::Batch(messages) => {
                messages.iter_mut().try_for_each(|message| shared.before_send(message))?;
                return Ok((if settings.batch_limits.is_some() { BatchMode::Alone } else { BatchMode::Off }, None));
            }
        };
        shared.before_send(message)?;
        message.check(settings.body_bytes_max)?;
        if let (Target::RoundRobin, Some(lite_topic)) = (&self.target, message.get(name::LITE_TOPIC)) {
            self.target = Target::LiteTopic(java_hash(lite_topic));
        }
        let compressed = outgoing::compressed(message.body(), settings)?;
        match BatchMode::of(settings, message, self.kind) {
            BatchMode::Batched if compressed.is_some() => Ok((BatchMode::Alone, compressed)),
            // RocketMQ would acknowledge the message and never deliver it.
            BatchMode::Alone | BatchMode::Redirected if settings.inner_batches => Err(Error::invalid(
                "with inner_batches(), a message can have only a tag, keys and user properties, in less than 32 KiB: \
                 send delayed, transactional and other special messages with another producer",
            )),
            mode => Ok((mode, compressed)),
        }
    }
}

impl<'a> IntoFuture for Send<'a> {
    type Output = Result<SendReceipt>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + std::marker::Send + 'a>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.enqueue().await?.await })
    }
}
