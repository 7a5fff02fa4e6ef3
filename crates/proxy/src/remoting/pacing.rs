//! Stops reading large requests while the brokers have yet to respond to earlier ones. TCP then slows their senders
//! down, where the [limits](super::limits) would reject them.

use std::cell::{Cell, RefCell};
use std::collections::HashSet;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use raptormq_config::ServerConfig;

/// A request up to this size never waits, and is not counted.
const SMALL_BYTES_MAX: usize = 8 << 10;
/// A request counts for no longer than this, so that a hung broker does not stop the requests for the others.
const COUNTED_TIME: Duration = Duration::from_secs(2);

/// The large requests in flight of one I/O thread.
pub(super) struct Pacer {
    bytes: Cell<usize>,
    bytes_max: usize,
    /// The connections that wait, in order and by id.
    waiting: RefCell<Vec<Waker>>,
    waiting_ids: RefCell<HashSet<u64>>,
}

/// Counts a request until it is dropped.
pub(super) struct Paced {
    pacer: Rc<Pacer>,
    bytes: usize,
}

impl Pacer {
    /// The threads share half of `unfinishedBytesMax`. The rest is for the last request of each, and for small ones.
    pub(super) fn new(config: &ServerConfig) -> Pacer {
        let bytes_max = config.unfinished_bytes_max / 2 / u64::from(config.io_threads);
        Pacer {
            bytes: Cell::new(0),
            bytes_max: usize::try_from(bytes_max).unwrap_or(usize::MAX),
            waiting: RefCell::default(),
            waiting_ids: RefCell::default(),
        }
    }

    /// Counts a request, unless it is small.
    #[inline]
    pub(super) fn count(self: &Rc<Self>, bytes: usize) -> Option<Paced> {
        if bytes <= SMALL_BYTES_MAX {
            return None;
        }

        self.bytes.set(self.bytes.get() + bytes);
        Some(Paced { pacer: self.clone(), bytes })
    }

    /// See [`Service::poll_read_limit`](raptormq_remoting::Service::poll_read_limit).
    #[inline]
    pub(super) fn poll_read_limit(&self, id: u64, frame_bytes: usize, context: &Context<'_>) -> Poll<usize> {
        if !self.is_full() {
            return Poll::Ready(usize::MAX);
        }
        if frame_bytes <= SMALL_BYTES_MAX {
            return Poll::Ready(SMALL_BYTES_MAX);
        }

        if self.waiting_ids.borrow_mut().insert(id) {
            self.waiting.borrow_mut().push(context.waker().clone());
        }
        Poll::Pending
    }

    fn is_full(&self) -> bool {
        self.bytes.get() >= self.bytes_max
    }
}

impl Paced {
    /// Counts the request while `serving` runs.
    pub(super) async fn during<T>(self, serving: impl Future<Output = T>) -> T {
        let mut serving = pin!(serving);
        if let Ok(result) = tokio::time::timeout(COUNTED_TIME, &mut serving).await {
            return result;
        }

        drop(self);
        serving.await
    }
}

impl Drop for Paced {
    fn drop(&mut self) {
        let pacer = &self.pacer;
        pacer.bytes.set(pacer.bytes.get() - self.bytes);
        if pacer.is_full() {
            return;
        }

        pacer.waiting_ids.borrow_mut().clear();
        for waker in pacer.waiting.take() {
            waker.wake();
        }
    }
}
