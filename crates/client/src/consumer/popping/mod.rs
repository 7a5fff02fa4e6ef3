//! [`PopConsumer`]: pops messages with a [`SimpleConsumer`], and passes them to a handler.
//!
//! One task receives as many messages as the [`window`] admits. Each message then has a task of its own, its [`job`],
//! which waits for a free handler, keeps the message invisible, and reports the result. Order needs no code here: the
//! broker delivers the next message of a key only after the ack of the previous one.

mod builder;
mod job;
mod window;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};

pub use self::builder::PopConsumerBuilder;
use self::builder::Settings;
use self::job::Job;
use self::window::Window;
use super::HANDLERS_TIMEOUT;
use super::handler::Handler;
use super::simple::SimpleConsumer;
use crate::client::Client;
use crate::error::ErrorKind;
use crate::shutdown::Shutdown;

/// How long one receive waits. The next one asks for a number of messages that fits the handlers' current pace.
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause after a receive that has failed without waiting, as all do during a shutdown.
const CLOSED_PAUSE: Duration = Duration::from_millis(500);

/// A consumer that pops messages from all queues, and calls a handler for each. Requires RaptorMQ or RocketMQ 5.
///
/// It acknowledges a message when its handler succeeds, and keeps it invisible to the rest of the group until then. No
/// queues are assigned, so a group can have more members than queues. Dropping it starts a shutdown without waiting
/// for it.
///
/// ```no_run
/// # async fn example() -> raptormq_client::Result<()> {
/// let client = raptormq_client::Client::connect("127.0.0.1:9876").await?;
/// let consumer = client
///     .pop_consumer("workers")
///     .subscribe("Jobs", "*")
///     .start(|message| async move {
///         println!("{}", std::str::from_utf8(message.body())?);
///         Ok(())
///     })
///     .await?;
/// // …
/// consumer.shutdown().await;
/// # Ok(())
/// # }
/// ```
#[must_use = "the consumer stops when it is dropped"]
pub struct PopConsumer {
    shared: Arc<Shared>,
}

/// State shared by the consumer and its tasks.
struct Shared {
    client: Client,
    receiver: SimpleConsumer,
    settings: Settings,
    handler: Handler,
    /// One for each handler call. Closed at shutdown, which ends the jobs that wait for one.
    permits: Semaphore,
    /// One for each ack that continues outside the window.
    late_acks: Arc<Semaphore>,
    window: Mutex<Window>,
    /// Wakes the receiving task when the window admits messages, and when it is empty.
    window_opened: Notify,
    phase: watch::Sender<Phase>,
    shutdown: Shutdown,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Running,
    /// No handler starts any more.
    Stopping,
    /// The running handlers are cancelled.
    Cancelling,
    /// All jobs have ended.
    Drained,
}

impl PopConsumer {
    /// Stops popping, returns the messages that wait for a handler, and leaves the group. Waits up to 30 s for running
    /// handlers, and then cancels them and returns their messages too. A returned message keeps its number of attempts.
    ///
    /// Idempotent. The shutdown continues if the future is dropped.
    pub async fn shutdown(&self) {
        self.begin_shutdown();
        self.shared.shutdown.ended().await;
    }

    fn begin_shutdown(&self) {
        let shared = &self.shared;
        shared.advance(Phase::Stopping);
        shared.permits.close();
        shared.shutdown.begin(shared.client.runtime(), stop(Arc::clone(shared)));
    }
}

impl Drop for PopConsumer {
    fn drop(&mut self) {
        self.begin_shutdown();
    }
}

impl Shared {
    fn advance(&self, next: Phase) {
        self.phase.send_modify(|phase| *phase = next.max(*phase));
    }

    async fn reached(&self, wanted: Phase) {
        // The sender lives as long as `self`.
        drop(self.phase.subscribe().wait_for(|phase| *phase >= wanted).await);
    }

    /// Waits until the window admits messages, and returns their number.
    async fn demand(&self) -> usize {
        loop {
            let count = self.window.lock().demand(Instant::now());
            if count > 0 {
                return count;
            }
            self.window_opened.notified().await;
        }
    }
}

/// Starts jobs until the consumer stops, and then waits for their ends.
async fn run(shared: Arc<Shared>) {
    tokio::select! {
        biased;
        () = shared.reached(Phase::Stopping) => {}
        () = receive(&shared) => {}
    }

    while !shared.window.lock().is_empty() {
        shared.window_opened.notified().await;
    }
    shared.advance(Phase::Drained);
}

/// Returns only if the client is shut down. Cancel safe.
async fn receive(shared: &Arc<Shared>) {
    while !shared.client.is_closed() {
        let count = shared.demand().await;
        match shared.receiver.receive(count, RECEIVE_TIMEOUT).await {
            Ok(deliveries) => {
                shared.window.lock().add(deliveries.iter().map(|delivery| delivery.body().len()));
                for delivery in deliveries {
                    // Boxed, because a spawn copies its future ten times.
                    tokio::spawn(Box::pin(Job::new(Arc::clone(shared), delivery).run()));
                }
            }
            Err(error) => {
                // The simple consumer has warned of each broker's first failure, and pauses only the failing ones.
                tracing::debug!(group = shared.settings.group, %error, "cannot receive; trying again");
                if error.kind() == ErrorKind::Closed {
                    sleep(CLOSED_PAUSE).await;
                }
            }
        }
    }
}

async fn stop(shared: Arc<Shared>) {
    let drain = async {
        if timeout(HANDLERS_TIMEOUT, shared.reached(Phase::Drained)).await.is_ok() {
            return;
        }

        tracing::warn!(group = shared.settings.group, "cancelling the handlers that still run 30 s after the shutdown");
        shared.advance(Phase::Cancelling);
        // A handler that blocks its thread cannot be cancelled. Its message returns after the invisible time.
        drop(timeout(HANDLERS_TIMEOUT, shared.reached(Phase::Drained)).await);
    };
    // Messages can still be acknowledged after the consumer has left its group.
    tokio::join!(drain, shared.receiver.shutdown());
}
