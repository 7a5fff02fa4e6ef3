//! [`SimpleConsumer`]: receives messages by pop, and acknowledges them one by one.
//!
//! A pop that waited at each broker could return more messages than the application asked for, or return them when it
//! has stopped asking. So pops never wait. Instead, [`sources`] has each idle broker report when it has messages, and
//! [`fetch`] pops from one broker at a time. [`batch`] decodes the response, [`delivery`] acknowledges its messages,
//! and [`upkeep`] follows the routes and serves tools. All requests go to a [`master`].

mod batch;
mod builder;
mod delivery;
mod fetch;
mod master;
mod sources;
mod upkeep;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raptormq_protocol::heartbeat::SubscriptionData;
use raptormq_protocol::state::LARGE_COUNT_MAX;
use raptormq_remoting::task;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use self::builder::Settings;
pub use self::builder::SimpleConsumerBuilder;
pub use self::delivery::Delivery;
use self::sources::Sources;
use crate::client::Client;
use crate::clock::TIMEOUT_MAX;
use crate::error::{Error, Result};
use crate::shutdown::Shutdown;

/// A consumer that receives messages from all queues and acknowledges each one. Requires RaptorMQ or RocketMQ 5.
///
/// A received message is invisible to the rest of its group for a while, and is delivered again unless it is
/// acknowledged by then. No queues are assigned, so a group can have more members than queues, and a slow member holds
/// up only the messages that it has. Share the consumer between tasks with an `Arc`.
///
/// ```no_run
/// # async fn example() -> raptormq_client::Result<()> {
/// use std::time::Duration;
///
/// let client = raptormq_client::Client::connect("127.0.0.1:9876").await?;
/// let consumer = client.simple_consumer("workers").subscribe("Jobs", "*").start().await?;
/// for delivery in consumer.receive(16, Duration::from_secs(20)).await? {
///     println!("{:?}, attempt {}", delivery.body(), delivery.attempt());
///     delivery.ack().await?;
/// }
/// consumer.shutdown().await;
/// # Ok(())
/// # }
/// ```
#[must_use = "the consumer stops when it is dropped"]
pub struct SimpleConsumer {
    shared: Arc<Shared>,
}

/// State shared by the consumer, its tasks and its deliveries.
struct Shared {
    client: Client,
    settings: Settings,
    /// By broker-side topic name.
    subscriptions: BTreeMap<String, SubscriptionData>,
    started_ms: i64,
    sources: Mutex<Sources>,
    /// Popped messages that no `receive` has returned yet. Lock it after `sources`.
    popped: Mutex<Vec<Delivery>>,
    /// Notifies all waiters after a change of `sources`, `popped` or `stopped`.
    changed: Notify,
    /// Becomes true when shutdown begins. No pop starts after that.
    stopped: watch::Sender<bool>,
    shutdown: Shutdown,
}

impl SimpleConsumer {
    /// Returns up to `messages_max` messages as soon as any broker has one, or none after `timeout`. A
    /// request to a broker that is in flight at the timeout is awaited, so a timeout of zero returns what is there.
    ///
    /// A call returns at most 1,024 messages. The limit is 32 for ordered messages, and at RocketMQ and RaptorMQ 1.0.0.
    ///
    /// Cancel safe: messages that arrive for a cancelled call go to the next one, or back to the broker after a second.
    ///
    /// # Errors
    /// Brokers that fail are skipped until they recover. If all brokers are unavailable at the timeout, the error
    /// [is retryable](Error::is_retryable). If all brokers of a topic reject the consumer, for example because it lacks
    /// permission, the error is returned at once. [`Closed`](crate::ErrorKind::Closed) after
    /// [`shutdown`](SimpleConsumer::shutdown).
    pub async fn receive(&self, messages_max: usize, timeout: Duration) -> Result<Vec<Delivery>> {
        if messages_max == 0 {
            return Err(Error::invalid(format!("cannot receive 0 messages: ask for 1 to {LARGE_COUNT_MAX}")));
        }
        let (shared, count) = (&self.shared, messages_max.min(LARGE_COUNT_MAX));
        let deadline = Instant::now() + timeout.min(TIMEOUT_MAX);
        // Each broker gets its turn, however short the timeout is.
        let mut turns = shared.sources.lock().len();
        loop {
            let changed = shared.changed.notified();
            let is_over = Instant::now() >= deadline;
            let source = {
                let mut sources = shared.sources.lock();
                if shared.is_stopped() {
                    return Err(Error::closed("consumer"));
                }
                let deliveries = shared.take_popped(count);
                if !deliveries.is_empty() {
                    return Ok(deliveries);
                }
                sources.take_rejection()?;
                match (!is_over || turns > 0).then(|| sources.begin_pop()).flatten() {
                    None if is_over => return sources.check_any_available().map(|()| Vec::new()),
                    source => source,
                }
            };
            match source {
                Some(source) => {
                    turns = turns.saturating_sub(1);
                    // In a task, so that the response is not lost if this call is cancelled.
                    let popping = shared.client.runtime().spawn(fetch::pop(shared.clone(), source, count));
                    popping.await.map_err(|error| Error::closed("client's runtime").with_source(error))?;
                }
                None => drop(tokio::time::timeout_at(deadline, changed).await),
            }
        }
    }

    /// Ends waiting calls of [`receive`](SimpleConsumer::receive) and leaves the group. Messages that were already
    /// received can still be acknowledged.
    ///
    /// Idempotent. The shutdown continues if the future is dropped.
    pub async fn shutdown(&self) {
        self.begin_shutdown();
        self.shared.shutdown.ended().await;
    }

    fn begin_shutdown(&self) {
        let shared = &self.shared;
        shared.stopped.send_replace(true);
        shared.changed.notify_waiters();
        shared.shutdown.begin(shared.client.runtime(), upkeep::leave(shared.clone()));
    }
}

impl Drop for SimpleConsumer {
    fn drop(&mut self) {
        self.begin_shutdown();
    }
}

impl Shared {
    fn take_popped(&self, count: usize) -> Vec<Delivery> {
        let mut popped = self.popped.lock();
        let now = Instant::now();
        popped.retain(|delivery| delivery.age(now) < self.settings.invisible_time);
        let count = count.min(popped.len());
        popped.drain(..count).collect()
    }

    /// Changes the sources, and lets waiting calls see the result.
    fn update_sources(&self, update: impl FnOnce(&mut Sources)) {
        update(&mut self.sources.lock());
        self.changed.notify_waiters();
    }

    fn is_stopped(&self) -> bool {
        *self.stopped.borrow()
    }

    /// Runs `work` in a task until the consumer stops.
    fn spawn_until_stopped(&self, work: impl Future<Output = ()> + Send + 'static) {
        let mut stopped = self.stopped.subscribe();
        task::spawn_on(self.client.runtime(), async move {
            tokio::select! {
                _ = stopped.wait_for(|stopped| *stopped) => {}
                () = work => {}
            }
        });
    }
}
