//! Runs the handler of an ordered consumer: one batch at a time per queue, retrying a batch until it succeeds.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::handler::{Failure, Handler, Retry};
use super::process_queue::{PendingMessage, ProcessQueue};
use super::work::{TimeSlice, prepare};
use super::{Shared, Sink};

/// The minimum and maximum suspension of a queue (Java: `ConsumeMessageOrderlyService.submitConsumeRequestLater`).
pub(super) const SUSPEND_MIN: Duration = Duration::from_millis(10);
/// See [`SUSPEND_MIN`].
pub(super) const SUSPEND_MAX: Duration = Duration::from_secs(30);
/// How often a queue with an expired lock checks whether it was renewed.
const LOCK_PAUSE: Duration = Duration::from_millis(100);

/// Handles a queue's messages until it is revoked or the consumer stops. A running handler call is allowed to finish.
pub(super) async fn handle_loop(shared: Arc<Shared>, queue: Arc<ProcessQueue>) {
    let Sink::Ordered(handler) = &shared.sink else { return };
    let mut slice = TimeSlice::default();
    loop {
        let batch = tokio::select! {
            biased;
            () = queue.dropped() => return,
            () = shared.stopped() => return,
            batch = queue.take(shared.settings.batch) => batch,
        };
        let mut left = batch;
        while !left.is_empty() {
            let pause = match handle(&shared, handler, &queue, &mut left, &mut slice).await {
                Some(pause) => pause,
                None => return,
            };
            if pause.is_zero() {
                slice.end_batch().await;
                continue;
            }
            tokio::select! {
                () = queue.dropped() => return,
                () = shared.stopped() => return,
                () = tokio::time::sleep(pause) => {}
            }
        }
    }
}

/// Calls the handler once and removes the finished messages from the batch. Returns the delay before retrying the rest,
/// or `None` if the queue was revoked.
async fn handle(
    shared: &Shared,
    handler: &Handler,
    queue: &ProcessQueue,
    batch: &mut Vec<PendingMessage>,
    slice: &mut TimeSlice,
) -> Option<Duration> {
    let permit = tokio::select! {
        biased;
        () = queue.dropped() => return None,
        () = shared.stopped() => return None,
        permit = shared.permits.acquire() => permit.ok()?,
    };
    let _consuming = queue.consuming.lock().await;
    // The queue may have been revoked or reset in the meantime.
    if shared.is_stopped() || batch.iter().any(|(delivery_tag, _)| !queue.is_wanted(*delivery_tag)) {
        batch.clear();
        return if queue.is_dropped() || shared.is_stopped() { None } else { Some(Duration::ZERO) };
    }
    if shared.needs_locks() && !queue.is_locked() {
        return Some(LOCK_PAUSE);
    }
    let began = Instant::now();
    let outcome = shared.run(handler, prepare(batch)).await;
    let done = outcome.as_ref().map_or_else(Failure::done, |()| batch.len()).min(batch.len());
    let ended = Instant::now();
    let took = ended - began;
    slice.used += took;
    queue.counters.handled(done, batch.len() - done, took);
    queue.finish_all(batch.drain(..done).map(|(delivery_tag, _)| delivery_tag), ended);
    let Err(failure) = outcome else { return Some(Duration::ZERO) };
    settle(shared, queue, batch, &failure).await;
    drop(permit);
    Some(shared.pause_after(&failure))
}

/// Discards or dead-letters the messages that have no retries left, and increments the redelivery count of the others.
async fn settle(shared: &Shared, queue: &ProcessQueue, batch: &mut Vec<PendingMessage>, failure: &Failure) {
    let group = &shared.settings.group;
    let is_dead = matches!(failure, Failure::Returned(Retry::DeadLetter));
    let mut left = Vec::with_capacity(batch.len());
    for (delivery_tag, mut message) in batch.drain(..) {
        let id = message.message_id().to_owned();
        let times = message.reconsume_times();
        if is_dead || shared.settings.deliveries_max.is_some_and(|max| times >= i32::from(max)) {
            if shared.settings.broadcast {
                tracing::warn!(group, id, ?failure, "skipping a failed message in broadcast mode");
                queue.finish(delivery_tag);
                continue;
            }
            match shared.send_to_dead_letters(message.ext()).await {
                Ok(()) => {
                    tracing::warn!(group, id, ?failure, "moved a message to the dead-letter topic");
                    queue.finish(delivery_tag);
                    continue;
                }
                Err(error) => tracing::warn!(group, id, %error, "cannot move a message to the dead-letter topic"),
            }
        }
        tracing::warn!(group, id, ?failure, queue = %queue.queue, "the handler failed; suspending the queue");
        message.count_redelivery();
        left.push((delivery_tag, message));
    }
    *batch = left;
}

impl Shared {
    /// How long to suspend a queue after a failure.
    fn pause_after(&self, failure: &Failure) -> Duration {
        let pause = match failure {
            Failure::Returned(Retry::After(pause)) => *pause,
            _ => self.settings.suspend,
        };
        pause.clamp(SUSPEND_MIN, SUSPEND_MAX)
    }
}
