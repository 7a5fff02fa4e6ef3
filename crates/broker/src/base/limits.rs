//! Limits on the number of pending responses for each class of request.
//!
//! Clients' requests are executed in the turn in which they arrive, so nothing queues in front of them. What can
//! accumulate are responses that wait for the disk, slaves, name servers or other clients, and work for the pools
//! ([`crate::consume::read_pools`]). They correspond to RocketMQ's request queues and use the same limits
//! (`sendThreadPoolQueueCapacity`, `replyThreadPoolQueueCapacity`, `adminBrokerThreadPoolQueueCapacity`). A request is
//! only ever rejected before it has had any effect. Java: `BrokerController`'s thread pool queues.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use raptormq_config::BrokerConfig;
use raptormq_protocol::command::Command;

use super::budget::{Budget, Reservation};
use super::failure::Failure;

/// The memory for copies of admin requests whose handlers have not returned.
const COPIES_BYTES_MAX: usize = 32 << 20;
/// This much of each copy is limited only by their number, so that large changes do not lock out small queries.
const COPY_FREE_BYTES: usize = 1024;

/// The limit of each class of request.
pub(crate) struct RequestLimits {
    /// Sends whose messages are stored.
    pub(crate) sends: ConcurrencyLimit,
    /// Replies that are being forwarded to their requesters.
    pub(crate) replies: ConcurrencyLimit,
    /// Admin requests that wait for a file or a client.
    pub(crate) admin: ConcurrencyLimit,
    copies: Budget,
}

impl RequestLimits {
    pub(crate) fn new(config: &BrokerConfig) -> RequestLimits {
        RequestLimits {
            sends: ConcurrencyLimit::new(config.send_thread_pool_queue_capacity),
            replies: ConcurrencyLimit::new(config.reply_thread_pool_queue_capacity),
            admin: ConcurrencyLimit::new(config.admin_broker_thread_pool_queue_capacity),
            copies: Budget::new(COPIES_BYTES_MAX as u64),
        }
    }

    /// Reserves the memory for a copy of an admin request. One that exceeds the limit by itself takes all of it.
    pub(crate) fn reserve_copy(&self, request: &Command<'_>) -> Result<Reservation, Failure> {
        let field_bytes: usize = request.fields.iter().map(|(key, value)| key.len() + value.len()).sum();
        let bytes = (field_bytes + request.body.len()).saturating_sub(COPY_FREE_BYTES);
        self.copies.take(bytes.min(COPIES_BYTES_MAX)).map_err(|_| Failure::overload())
    }
}

/// Counts the pending responses of one class.
pub(crate) struct ConcurrencyLimit {
    count: Arc<AtomicUsize>,
    max: usize,
}

/// Counts as one pending response until it is dropped.
pub(crate) struct Permit {
    count: Arc<AtomicUsize>,
}

impl ConcurrencyLimit {
    fn new(max: u32) -> ConcurrencyLimit {
        ConcurrencyLimit { count: Arc::default(), max: max.max(1) as usize }
    }

    /// Whether further requests should be rejected. The requests of a single turn may exceed the limit.
    pub(crate) fn is_full(&self) -> bool {
        self.len() >= self.max
    }

    pub(crate) fn is_half_full(&self) -> bool {
        self.len() >= self.max / 2
    }

    /// The number of pending responses.
    pub(crate) fn len(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// Counts one more pending response.
    pub(crate) fn acquire(&self) -> Permit {
        self.count.fetch_add(1, Ordering::Relaxed);
        Permit { count: Arc::clone(&self.count) }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.count.fetch_sub(1, Ordering::Relaxed);
    }
}
