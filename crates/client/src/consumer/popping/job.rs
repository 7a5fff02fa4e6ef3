//! The life of one popped message: it waits for a handler, is handled, and its result goes to the broker.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, timeout};

use super::{Phase, Shared, window};
use crate::consumer::handler::{Failure, Retry};
use crate::consumer::simple::Delivery;
use crate::error::{Error, Result};
use crate::view::MessageView;

/// A message waits at least this long for a handler, because a healthy consumer holds the work of one period.
const WAIT_MIN: Duration = window::PERIOD.saturating_mul(3);

/// A message in the window, which it leaves when this is dropped.
pub(super) struct Job {
    shared: Arc<Shared>,
    delivery: Delivery,
    /// Whether a handler has finished with the message, which then counts for the consumer's pace.
    is_handled: bool,
}

enum Outcome {
    Handled,
    Failed(Failure),
    /// The consumer is shutting down, or holds more messages than its handlers get to.
    Returned,
    /// The invisible time has ended, because no renewal succeeded.
    Lost(Error),
}

impl Job {
    /// The message must have been added to the window.
    pub(super) fn new(shared: Arc<Shared>, delivery: Delivery) -> Job {
        Job { shared, delivery, is_handled: false }
    }

    pub(super) async fn run(mut self) {
        let outcome = self.handle().await;
        self.is_handled = matches!(outcome, Outcome::Handled | Outcome::Failed(_));

        let result = match outcome {
            Outcome::Handled => self.ack().await,
            // Boxed, so that the task of an ordinary message stays small.
            Outcome::Failed(failure) => Box::pin(self.retry(failure)).await,
            Outcome::Returned => Box::pin(self.delivery.suspend(Duration::ZERO)).await,
            Outcome::Lost(error) => Err(error),
        };
        if let Err(error) = result {
            warn_unreported(&self.shared.settings.group, self.delivery.message_id(), &error);
        }
    }

    /// Waits for a free handler and runs it, while the message is kept invisible.
    async fn handle(&self) -> Outcome {
        let Job { shared, delivery, .. } = self;
        // Allocated only if the job has to wait.
        let mut lost = pin!(async { Box::pin(delivery.keep_invisible()).await });

        let permit = tokio::select! {
            biased;
            permit = self.free_handler() => permit,
            error = &mut lost => return Outcome::Lost(error),
        };
        let Some(_permit) = permit else { return Outcome::Returned };
        // Another handler may have blocked the thread, and with it the renewal.
        if let Err(error) = delivery.check_invisible() {
            return Outcome::Lost(error);
        }

        // The broker may have given the key to another member. An unordered handler may as well finish its work.
        let key_lost = async {
            let error = lost.await;
            if !delivery.is_ordered() {
                std::future::pending::<()>().await;
            }
            error
        };
        let handling = shared.handler.run(vec![MessageView::clone(delivery)], shared.settings.consume_timeout);
        tokio::select! {
            biased;
            result = handling => match result {
                Ok(()) => Outcome::Handled,
                Err(failure) if failure.done() > 0 => Outcome::Handled,
                Err(failure) => Outcome::Failed(failure),
            },
            () = shared.reached(Phase::Cancelling) => Outcome::Returned,
            error = key_lost => Outcome::Lost(error),
        }
    }

    /// Waits for a handler. Returns `None` at shutdown, and if the handlers have become so slow since the pop that
    /// another member should get the message.
    async fn free_handler(&self) -> Option<SemaphorePermit<'_>> {
        let permits = &self.shared.permits;
        if let Ok(permit) = permits.try_acquire() {
            return Some(permit);
        }

        let period = self.delivery.invisible_time().max(WAIT_MIN);
        // One wait for all periods keeps the message's place in line.
        let mut acquiring = pin!(permits.acquire());
        loop {
            if let Ok(acquired) = Box::pin(timeout(period, &mut acquiring)).await {
                return acquired.ok();
            }
            // Older RocketMQ counts the return as an attempt, which would make a dead letter of the last one.
            if !self.delivery.is_last_attempt() && self.shared.window.lock().has_surplus() {
                return None;
            }
        }
    }

    /// While the broker is unavailable, the ack continues outside the window, which the other brokers need.
    async fn ack(&self) -> Result<()> {
        let result = self.delivery.ack().await;
        if !result.as_ref().is_err_and(Error::is_retryable) {
            return result;
        }

        let Ok(permit) = Arc::clone(&self.shared.late_acks).try_acquire_owned() else { return result };
        let acking = self.delivery.ack_until_expired();
        let group = self.shared.settings.group.clone();
        let id = self.delivery.message_id().to_owned();
        tokio::spawn(async move {
            if let Err(error) = acking.await {
                warn_unreported(&group, &id, &error);
            }
            drop(permit);
        });
        Ok(())
    }

    /// Has the message delivered again after a delay, or makes it a dead letter.
    async fn retry(&self, failure: Failure) -> Result<()> {
        let Job { shared, delivery, .. } = self;
        let group = &shared.settings.group;
        let id = delivery.message_id();
        if matches!(failure, Failure::Returned(Retry::DeadLetter)) || delivery.is_last_attempt() {
            tracing::warn!(group, id, ?failure, "the handler failed; moving the message to the dead-letter topic");
            return delivery.dead_letter().await;
        }

        let delay = match failure {
            Failure::Returned(Retry::After(delay)) => delay.min(Failure::DELAY_MAX),
            _ if delivery.is_ordered() => shared.settings.suspend_time,
            _ => Failure::backoff(delivery.attempt()),
        };
        tracing::warn!(group, id, ?failure, ?delay, "the handler failed; the message will be redelivered");
        delivery.change_invisible_time(delay).await
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        let now = Instant::now();
        let mut window = self.shared.window.lock();
        let bytes = self.delivery.body().len();
        if self.is_handled {
            window.finish(bytes, now);
        } else {
            window.remove(bytes);
        }
        let is_open = window.demand(now) > 0;
        drop(window);

        if is_open {
            self.shared.window_opened.notify_one();
        }
    }
}

fn warn_unreported(group: &str, id: &str, error: &Error) {
    tracing::warn!(group, id, %error, "cannot report a message's result; it is redelivered after its invisible time");
}
