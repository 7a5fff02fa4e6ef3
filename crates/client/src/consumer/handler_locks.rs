//! The local locks that keep an ordered consumer from running two handler calls for one queue.
//!
//! A queue can be dropped and assigned again while a call is still running, so its lock has to outlive the assignment.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use raptormq_protocol::body::MessageQueue;

/// Held while a handler call runs.
pub(crate) type HandlerLock = Arc<tokio::sync::Mutex<()>>;

/// The lock of each queue that is assigned, or that has a running call.
#[derive(Default)]
pub(super) struct HandlerLocks(Mutex<BTreeMap<MessageQueue, HandlerLock>>);

impl HandlerLocks {
    pub(super) fn of(&self, queue: &MessageQueue) -> HandlerLock {
        Arc::clone(self.0.lock().entry(queue.clone()).or_default())
    }

    pub(super) fn remove_unused(&self) {
        self.0.lock().retain(|_, lock| Arc::strong_count(lock) > 1);
    }
}
