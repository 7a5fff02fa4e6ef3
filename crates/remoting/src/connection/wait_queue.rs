//! Calls and large responses that wait in FIFO order for capacity on a connection.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use tokio::sync::{Notify, Semaphore};

use super::{Connection, EnqueueError, Limit, Notifier};
use crate::Request;
use crate::calls::{ResponseFuture, Timing};
use crate::unsent::Unsent;

/// A connection is congested once its outbox has this fraction of its limit. The rest is for the last large response,
/// and for small ones, which do not wait.
const CONGESTION_DIVISOR: usize = 4;

/// The calls of one connection that are waiting for capacity. Their total size is limited to that of an outbox.
pub(super) struct WaitQueue {
    bytes: AtomicUsize,
    /// Held by the call at the front of the queue.
    front: Semaphore,
    capacity_freed: Notify,
}

impl WaitQueue {
    pub(super) fn new() -> WaitQueue {
        WaitQueue { bytes: AtomicUsize::new(0), front: Semaphore::new(1), capacity_freed: Notify::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) == 0
    }

    /// Signals that capacity may be available. A call is counted before it locks the outbox, so whoever frees capacity
    /// afterwards sees it.
    pub(super) fn wake(&self) {
        if !self.is_empty() {
            self.capacity_freed.notify_one();
        }
    }
}

/// Counts a call's bytes as waiting until it is dropped.
struct Counted<'w>(&'w WaitQueue, usize);

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.bytes.fetch_sub(self.1, Ordering::Relaxed);
    }
}

impl Connection {
    /// Whether a large deferred response should [wait](Connection::wait_until_uncongested) for the peer to read. Otherwise
    /// a burst of them can overflow the outbox, which closes the connection.
    pub fn is_congested(&self) -> bool {
        let queued_bytes = self.peer.outbox.lock().output.len();
        let usual_bytes = self.peer.settings.outbox_bytes_max / CONGESTION_DIVISOR;
        match &self.peer.notifier {
            Notifier::Mailbox(mailbox) => queued_bytes > mailbox.unsent.limit(usual_bytes),
            Notifier::Task(_) => queued_bytes > usual_bytes,
        }
    }

    /// Whether all peers of this connection's server together have so much to read that a large request should wait.
    pub fn is_memory_scarce(&self) -> bool {
        matches!(&self.peer.notifier, Notifier::Mailbox(mailbox) if mailbox.unsent.is_scarce())
    }

    /// Whether this many more unsent bytes stay within the limit above which the server closes connections.
    pub fn has_memory_for(&self, bytes: usize) -> bool {
        match &self.peer.notifier {
            Notifier::Mailbox(mailbox) => mailbox.unsent.has_space_for(bytes),
            Notifier::Task(_) => true,
        }
    }

    /// Makes the body of a server's request count as unsent from now until it is dropped. The owner of the connection
    /// would count it only later, when the caller may have built many more.
    pub fn charged_body(&self, body: Arc<Vec<u8>>) -> Bytes {
        match &self.peer.notifier {
            Notifier::Mailbox(mailbox) => Unsent::charge(mailbox.unsent.clone(), body),
            Notifier::Task(_) => Arc::unwrap_or_clone(body).into(),
        }
    }

    /// Waits until the peer has read enough, or the connection has closed. Waiters proceed one at a time.
    pub async fn wait_until_uncongested(&self) {
        let waiting = &self.peer.waiting;
        let counted = Counted(waiting, 1);
        waiting.bytes.fetch_add(counted.1, Ordering::Relaxed);
        let _front = waiting.front.acquire().await;
        while self.is_congested() {
            waiting.capacity_freed.notified().await;
        }
    }

    /// Like [`Connection::begin`], but waits until the call's deadline while one of `limits` is reached.
    pub(crate) async fn begin_or_wait(
        &self,
        request: &Request,
        timing: Timing,
        limits: &[Limit],
    ) -> Result<ResponseFuture, EnqueueError> {
        let waiting = &self.peer.waiting;
        let mut reached = limits[0];
        let mut attempt = || match self.begin(request, timing) {
            Err(EnqueueError::Busy(limit)) if limits.contains(&limit) => {
                reached = limit;
                None
            }
            begun => Some(begun),
        };
        if waiting.is_empty()
            && let Some(begun) = attempt()
        {
            return begun;
        }
        let counted = Counted(waiting, request.size_hint());
        if waiting.bytes.fetch_add(counted.1, Ordering::Relaxed) >= self.peer.settings.outbox_bytes_max {
            return Err(EnqueueError::Busy(Limit::Bytes));
        }
        let wait = async {
            let _front = waiting.front.acquire().await;
            loop {
                if let Some(begun) = attempt() {
                    return begun;
                }
                waiting.capacity_freed.notified().await;
            }
        };
        let begun = tokio::time::timeout_at(timing.deadline, wait).await;
        begun.unwrap_or(Err(EnqueueError::Busy(reached)))
    }
}
