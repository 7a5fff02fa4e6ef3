//! Limits the messages and bytes that a producer has in flight.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

use super::timing::Timing;
use super::{ProducerSettings, Shared};
use crate::clock;
use crate::error::{Error, ErrorKind, Result};

/// The in-flight limits of a producer. The builder keeps both within a `u32`.
pub(super) struct Capacity {
    messages: Semaphore,
    bytes: Semaphore,
    messages_max: usize,
    bytes_max: usize,
    /// Changes with each success, so that waiting sends can detect progress.
    progress: AtomicUsize,
}

/// The capacity for one message, until it is added to a [`Reservation`].
pub(super) struct Permit<'a> {
    message: SemaphorePermit<'a>,
    bytes: SemaphorePermit<'a>,
}

impl Capacity {
    pub(super) fn new(settings: &ProducerSettings) -> Capacity {
        Capacity {
            messages: Semaphore::new(settings.in_flight_max),
            bytes: Semaphore::new(settings.in_flight_bytes_max),
            messages_max: settings.in_flight_max,
            bytes_max: settings.in_flight_bytes_max,
            progress: AtomicUsize::new(0),
        }
    }

    /// Takes the capacity for a message, unless it would have to wait.
    #[inline]
    pub(super) fn try_take(&self, body_bytes: usize) -> Option<Permit<'_>> {
        let message = self.messages.try_acquire().ok()?;
        Some(Permit { message, bytes: self.bytes.try_acquire_many(self.charge(body_bytes) as u32).ok()? })
    }

    async fn take(&self, body_bytes: usize) -> Result<Permit<'_>> {
        let closed = |_| Error::closed("producer");
        let message = self.messages.acquire().await.map_err(closed)?;
        Ok(Permit { message, bytes: self.bytes.acquire_many(self.charge(body_bytes) as u32).await.map_err(closed)? })
    }

    /// Clamps a size, so that an oversized message can still be sent.
    fn charge(&self, body_bytes: usize) -> usize {
        body_bytes.min(self.bytes_max)
    }

    pub(super) fn record_progress(&self) {
        self.progress.fetch_add(1, Ordering::Relaxed);
    }

    /// Waits until every message that is in flight now has its result.
    pub(super) async fn drained(&self) {
        // This fails only for a closed semaphore, and this one is never closed.
        drop(self.messages.acquire_many(self.messages_max as u32).await);
    }
}

impl Shared {
    /// Waits for capacity. As long as earlier messages are being stored, the wait is back pressure and the timeout
    /// restarts.
    pub(super) async fn wait_for_capacity(&self, body_bytes: usize, timing: &mut Timing) -> Result<Permit<'_>> {
        // Lingering messages would wait in vain for this one.
        let _flushing = self.settings.batch_limits.is_some().then(|| self.batcher.flush());
        let mut taking = pin!(self.capacity.take(body_bytes));
        loop {
            let progress = self.capacity.progress.load(Ordering::Relaxed);
            let permit = clock::before(timing.deadline, taking.as_mut()).await;
            let now = Instant::now();
            timing.attempt_began = now;
            if self.capacity.progress.load(Ordering::Relaxed) != progress {
                timing.restart(now);
            }
            match permit {
                _ if now >= timing.deadline => break,
                Some(permit) => return permit,
                None => {}
            }
        }
        let text = format!("not sent within {} ms: too many messages are in flight", timing.timeout.as_millis());
        Err(Error::new(ErrorKind::Timeout, text)
            .with_advice("check the brokers' load, or increase timeout() or max_in_flight()"))
    }
}

/// The capacity that a message or a batch holds. It is released in one step when this is dropped.
pub(super) struct Reservation {
    capacity: Arc<Capacity>,
    messages: usize,
    bytes: usize,
}

impl Reservation {
    pub(super) fn empty(capacity: &Arc<Capacity>) -> Reservation {
        Reservation { capacity: capacity.clone(), messages: 0, bytes: 0 }
    }

    #[inline]
    pub(super) fn add(&mut self, permit: Permit<'_>) {
        self.messages += 1;
        self.bytes += permit.bytes.num_permits();
        permit.message.forget();
        permit.bytes.forget();
    }

    /// Moves the share of one message to `other`.
    pub(super) fn transfer(&mut self, other: &mut Reservation, body_bytes: usize) {
        let bytes = self.capacity.charge(body_bytes);
        self.messages -= 1;
        self.bytes -= bytes;
        other.messages += 1;
        other.bytes += bytes;
    }

    /// Removes the share of the messages with these body sizes.
    pub(super) fn split(&mut self, body_sizes: impl Iterator<Item = usize>) -> Reservation {
        let mut part = Reservation::empty(&self.capacity);
        body_sizes.for_each(|body_bytes| self.transfer(&mut part, body_bytes));
        part
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.capacity.bytes.add_permits(self.bytes);
        self.capacity.messages.add_permits(self.messages);
    }
}
