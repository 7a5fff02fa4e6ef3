//! Configuration and startup of a [`PopConsumer`].

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raptormq_protocol::state::LARGE_COUNT_MAX;
use raptormq_remoting::task;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::Instant;

use super::window::{Limits, Window};
use super::{Phase, PopConsumer, Shared};
use crate::client::Client;
use crate::consumer::ConsumeFrom;
use crate::consumer::handler::{Handler, Retry};
use crate::consumer::ordered::{SUSPEND_MAX, SUSPEND_MIN};
use crate::consumer::simple::SimpleConsumerBuilder;
use crate::error::Result;
use crate::shutdown::Shutdown;
use crate::view::MessageView;

/// The settings that a simple consumer lacks.
pub(super) struct Settings {
    pub(super) group: String,
    pub(super) consume_timeout: Duration,
    /// The delay of an ordered message after a failure.
    pub(super) suspend_time: Duration,
}

/// Configures a [`PopConsumer`]. Created by [`Client::pop_consumer`].
#[must_use = "call start() to start the consumer"]
pub struct PopConsumerBuilder {
    client: Client,
    receiver: SimpleConsumerBuilder,
    settings: Settings,
    limits: Limits,
}

impl PopConsumerBuilder {
    pub(crate) fn new(client: Client, group: String) -> PopConsumerBuilder {
        let receiver = SimpleConsumerBuilder::new(client.clone(), &group).with_handler();
        let settings =
            Settings { group, consume_timeout: Duration::from_mins(15), suspend_time: Duration::from_secs(1) };
        // One full pop is handled while the next is in flight.
        let limits = Limits { concurrency: 20, messages_max: 2 * LARGE_COUNT_MAX, bytes_max: 100 << 20 };
        PopConsumerBuilder { client, receiver, settings, limits }
    }

    /// Subscribes to a topic with a tag filter, such as `"TagA || TagB"`, or `"*"` for all messages. All members of a
    /// group must use the same filter.
    pub fn subscribe(mut self, topic: impl Into<String>, tags: impl Into<String>) -> PopConsumerBuilder {
        self.receiver = self.receiver.subscribe(topic, tags);
        self
    }

    /// Subscribes to a topic with an SQL92 filter on message properties, which the broker evaluates.
    pub fn subscribe_sql(mut self, topic: impl Into<String>, condition: impl Into<String>) -> PopConsumerBuilder {
        self.receiver = self.receiver.subscribe_sql(topic, condition);
        self
    }

    /// Sets where a new group starts. See [`SimpleConsumerBuilder::from`].
    pub fn from(mut self, from: ConsumeFrom) -> PopConsumerBuilder {
        self.receiver = self.receiver.from(from);
        self
    }

    /// Sets how long the messages of a consumer that has died stay invisible to its group. Defaults to 30 s; the minimum
    /// is 1 s. A running consumer renews this time whenever half of it has passed, so a handler may take longer.
    #[doc(alias = "setPopInvisibleTime")]
    pub fn invisible_time(mut self, time: Duration) -> PopConsumerBuilder {
        self.receiver = self.receiver.invisible_time(time);
        self
    }

    /// Handles the messages of each message group one after another, and different message groups concurrently. This is
    /// the default for a FIFO topic. See [`SimpleConsumerBuilder::orderly`].
    ///
    /// A failed message blocks its message group until it succeeds or becomes a dead letter. A handler is cancelled if
    /// its message's invisible time ends because the broker is unreachable.
    pub fn orderly(mut self) -> PopConsumerBuilder {
        self.receiver = self.receiver.orderly();
        self
    }

    /// Sets how often a message is redelivered before it moves to the dead-letter topic, `%DLQ%<group>`. Defaults to
    /// the group's `retryMaxTimes`.
    pub fn max_redeliveries(mut self, times: u16) -> PopConsumerBuilder {
        self.receiver = self.receiver.max_redeliveries(times);
        self
    }

    /// Sets the maximum number of concurrent handler calls. Defaults to 20.
    pub fn concurrency(mut self, handlers: usize) -> PopConsumerBuilder {
        self.limits.concurrency = handlers.clamp(1, Semaphore::MAX_PERMITS);
        self
    }

    /// Limits the number and total size of the messages that the consumer holds, including those being handled. Defaults
    /// to 2,048 messages and 100 MiB. One pop can exceed the size.
    ///
    /// Within these limits, it holds a message for each handler, and as many as it has recently finished in a second.
    pub fn max_cached(mut self, messages: usize, bytes: usize) -> PopConsumerBuilder {
        self.limits.messages_max = messages.max(1);
        self.limits.bytes_max = bytes.max(1);
        self
    }

    /// Sets the timeout of a handler call. Defaults to 15 minutes; the minimum is 1 ms. A handler that times out is
    /// cancelled at its current await point, and has failed.
    pub fn consume_timeout(mut self, timeout: Duration) -> PopConsumerBuilder {
        self.settings.consume_timeout = timeout.max(Duration::from_millis(1));
        self
    }

    /// Sets when an ordered message is delivered again after a failure that specifies no delay, from 10 ms to 30 s.
    /// Defaults to 1 s.
    pub fn suspend_time(mut self, pause: Duration) -> PopConsumerBuilder {
        self.settings.suspend_time = pause.clamp(SUSPEND_MIN, SUSPEND_MAX);
        self
    }

    /// Starts consuming, and calls the handler for each message.
    ///
    /// The message is acknowledged if the handler succeeds. It is redelivered later if the handler returns an error (`?`
    /// converts any error into a [`Retry`]), panics, or exceeds the [`consume_timeout`](Self::consume_timeout). Failures
    /// are logged through `tracing`. Delivery is at least once; see [`Once`](crate::Once).
    ///
    /// A handler that blocks its thread also blocks the renewal of its message, so move such work to `spawn_blocking`.
    ///
    /// Cancel safe: if the future is dropped, the consumer leaves the group and can be started again.
    ///
    /// # Errors
    /// See [`SimpleConsumerBuilder::start`].
    pub async fn start<H, F>(self, handler: H) -> Result<PopConsumer>
    where
        H: Fn(MessageView) -> F + Send + Sync + 'static,
        F: Future<Output = Result<(), Retry>> + Send + 'static,
    {
        self.start_fallible(handler).await
    }

    /// Like [`start`](Self::start), for a handler with its own error type, such as `anyhow::Result<()>`.
    ///
    /// # Errors
    /// See [`SimpleConsumerBuilder::start`].
    pub async fn start_fallible<H, F, E>(self, handler: H) -> Result<PopConsumer>
    where
        H: Fn(MessageView) -> F + Send + Sync + 'static,
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Into<Retry>,
    {
        self.start_handler(Handler::each(handler)).await
    }

    async fn start_handler(self, handler: Handler) -> Result<PopConsumer> {
        let PopConsumerBuilder { client, receiver, settings, limits } = self;
        let shared = Arc::new(Shared {
            receiver: receiver.start().await?,
            client,
            settings,
            handler,
            permits: Semaphore::new(limits.concurrency),
            late_acks: Arc::new(Semaphore::new(limits.messages_max.min(Semaphore::MAX_PERMITS))),
            window: Mutex::new(Window::new(limits, Instant::now())),
            window_opened: Notify::new(),
            phase: watch::Sender::new(Phase::Running),
            shutdown: Shutdown::default(),
        });

        task::spawn_on(shared.client.runtime(), super::run(Arc::clone(&shared)));
        Ok(PopConsumer { shared })
    }
}
