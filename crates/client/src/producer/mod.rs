//! [`Producer`] and the send path.
//!
//! `send` holds the options of a send, and [`outgoing`] validates and encodes the message once. `dispatch` selects a
//! queue, writes the request to the broker's connection, and retries on another broker if that may help. `fault` and
//! `detect` track which brokers to avoid, `key_queue` keeps keys in their queues during an outage, and `topic_configs`
//! caches the attributes that affect a send. `transaction` and `request` implement transactions and request-reply,
//! `recall` cancels timer messages, and `hook` defines the application's hooks. `batching` combines the first attempts
//! of messages for the same queue. `capacity` and `timing` limit a send, and `ack` delivers its result.

mod ack;
mod batching;
mod builder;
mod capacity;
mod detect;
mod dispatch;
mod fault;
mod hook;
mod key_queue;
mod outgoing;
mod recall;
mod receipt;
mod request;
mod send;
mod timing;
mod topic_configs;
mod transaction;

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use raptormq_protocol::body::MessageQueue;
use raptormq_remoting::task;

pub use self::ack::Ack;
use self::batching::Batcher;
pub use self::builder::ProducerBuilder;
pub(crate) use self::builder::{DEFAULT_TOPIC_QUEUES, ProducerSettings};
use self::capacity::Capacity;
use self::fault::Faults;
pub use self::hook::{EndedContext, ProducerHook, SentContext};
pub(crate) use self::outgoing::Outgoing;
pub use self::receipt::{SendReceipt, SendStatus};
pub(crate) use self::request::Requests;
pub use self::send::Send;
use self::topic_configs::TopicConfigs;
pub(crate) use self::transaction::{CheckRequest, TransactionChecker};
pub use self::transaction::{Transaction, TransactionProducer, TransactionState};
use crate::client::Client;
use crate::error::{Error, Result};
use crate::message::Message;
use crate::shutdown::Shutdown;
use crate::trace::Tracer;

/// Sends messages. Cheap to clone.
///
/// ```no_run
/// # async fn example() -> raptormq_client::Result<()> {
/// use raptormq_client::{Client, Message};
///
/// let client = Client::connect("127.0.0.1:9876").await?;
/// let producer = client.producer("orders").start().await?;
/// let receipt = producer.send(Message::new("TopicTest", "hello").tag("TagA")).await?;
/// println!("{receipt}");
///
/// // Pipelining: enqueue all messages first, then await the acknowledgements.
/// let mut acks = Vec::new();
/// for number in 0..100 {
///     acks.push(producer.enqueue(Message::new("TopicTest", format!("message {number}"))).await?);
/// }
/// for ack in acks {
///     ack.await?;
/// }
/// producer.shutdown().await;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Producer {
    shared: Arc<Shared>,
}

struct Shared {
    client: Client,
    settings: ProducerSettings,
    /// The round-robin counter, shared by all topics.
    next_queue: AtomicUsize,
    capacity: Arc<Capacity>,
    batcher: Batcher,
    shutdown: Shutdown,
    /// The brokers to avoid, if latency faults are enabled.
    faults: Option<Faults>,
    /// Whether unreachable brokers are probed.
    detects: bool,
    topic_configs: TopicConfigs,
    tracer: Option<Tracer>,
}

impl Producer {
    /// Sends a message. Await the result to get the receipt.
    ///
    /// Nothing is sent before the first poll. If the future is dropped after that, the message may still be sent.
    ///
    /// If the broker is unreachable, busy or lacks the topic, the send is retried on another broker. A lost response
    /// can therefore cause a duplicate. If the topic has the attribute `dedup.window.seconds`, such a retry goes to the
    /// same broker group as long as that is reachable, and the message is stored once.
    #[inline]
    pub fn send(&self, message: Message) -> Send<'_> {
        Send::one(self, message)
    }

    /// Starts sending a message and returns once it is in flight. Await the [`Ack`] to get the receipt.
    ///
    /// This waits only for in-flight capacity, the route of a new topic and a connection. Consecutive messages are
    /// written together, which is many times faster than awaiting each receipt.
    #[inline]
    pub fn enqueue(&self, message: Message) -> impl Future<Output = Result<Ack>> {
        // An `async fn` would copy the message into a second future.
        self.send(message).enqueue()
    }

    /// Sends a message without waiting for a response. If the broker rejects it, the message is lost without notice.
    #[doc(alias = "sendOneway")]
    pub async fn send_oneway(&self, message: Message) -> Result<()> {
        self.send(message).oneway().await
    }

    /// Sends messages of one topic as an atomic batch, which is stored consecutively in one queue.
    ///
    /// The batch is limited to 4 MiB by default (see [`ProducerBuilder::max_message_bytes`]) and cannot contain delayed
    /// messages.
    pub fn send_batch(&self, messages: impl IntoIterator<Item = Message>) -> Send<'_> {
        Send::batch(self, messages.into_iter().collect())
    }

    /// Splits messages of one topic into batches of at most `bytes_max` bytes, and sends them sequentially.
    ///
    /// Stops at the first batch that fails. The error reports how many messages were sent before it.
    pub async fn send_batches(
        &self,
        messages: impl IntoIterator<Item = Message>,
        bytes_max: usize,
    ) -> Result<Vec<SendReceipt>> {
        let mut receipts = Vec::new();
        let mut sent = 0;
        for batch in outgoing::split(messages, bytes_max.min(self.shared.settings.body_bytes_max)) {
            let count = batch.len();
            let receipt = self.send_batch(batch).await;
            receipts.push(
                receipt
                    .map_err(|error| error.during(format_args!("a batch failed after {sent} messages were sent")))?,
            );
            sent += count;
        }
        Ok(receipts)
    }

    /// The writable queues of a topic.
    #[doc(alias = "fetchPublishMessageQueues")]
    pub async fn queues(&self, topic: &str) -> Result<Vec<MessageQueue>> {
        let Shared { client, settings, .. } = &*self.shared;
        let route = client.publish_route(&client.with_namespace(topic), settings.default_topic_queues).await?;
        Ok(route.publish.iter().map(|to| client.queue_without_namespace(&to.queue)).collect())
    }

    /// Waits until every message currently in flight has been acknowledged or has failed. Messages that are waiting
    /// for a [batch](ProducerBuilder::auto_batch) are sent at once.
    pub async fn flush(&self) {
        let _flushing = self.shared.batcher.flush();
        self.shared.capacity.drained().await;
    }

    /// Rejects new sends, waits for the messages in flight, and unregisters the producer from the brokers. Waits up to
    /// 5 s for pending traces.
    ///
    /// Idempotent. The shutdown continues if the future is dropped.
    pub async fn shutdown(&self) {
        self.shared.shutdown.begin(self.shared.client.runtime(), self.clone().leave());
        self.shared.shutdown.ended().await;
    }

    async fn leave(self) {
        self.flush().await;
        let Shared { client, settings, tracer, .. } = &*self.shared;
        if let Some(tracer) = tracer {
            tracer.shutdown().await;
        }
        if client.registry().remove_producer(&settings.group) {
            client.unregister(Some(&settings.group), None).await;
        }
    }

    #[inline]
    fn check_open(&self) -> Result<()> {
        if self.shared.shutdown.has_begun() { Err(Error::closed("producer")) } else { Ok(()) }
    }
}

impl Shared {
    /// Runs the hooks on a message.
    #[inline]
    fn before_send(&self, message: &mut Message) -> Result<()> {
        self.settings.hooks.iter().try_for_each(|hook| hook.before_send(&self.settings.group, message))
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        if !self.shutdown.has_begun() && self.client.registry().remove_producer(&self.settings.group) {
            let (client, group) = (self.client.clone(), std::mem::take(&mut self.settings.group));
            task::spawn_on(self.client.runtime(), async move { client.unregister(Some(&group), None).await });
        }
    }
}
