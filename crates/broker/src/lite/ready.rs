//! The lite topics that may have messages for a consumer, in the order in which they are served.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use raptormq_store::Queue;
use tokio::sync::Notify;

use super::address_of;

/// The capacity that an empty list keeps, and the number of removed entries that it tolerates.
const SPARE_ENTRIES: usize = 16;

/// A first-in, first-out list, which holds each lite topic once. An entry is only a hint: the pop that takes it checks
/// the subscription, the batch in flight and the offsets.
#[derive(Default)]
pub(super) struct ReadyList {
    /// May still have entries that were removed from `listed`.
    order: VecDeque<Arc<Queue>>,
    /// The addresses of the listed queues. Unlike a hash set, it never moves a million entries in one step.
    listed: BTreeSet<usize>,
    pub(super) signal: Arc<Signal>,
}

/// Wakes the requests that wait on a list.
#[derive(Default)]
pub(super) struct Signal {
    pub(super) pops: Arc<Notify>,
    pub(super) notifications: Arc<Notify>,
}

impl ReadyList {
    /// Appends a lite topic; returns `false` if it is already listed.
    pub(super) fn push(&mut self, queue: &Arc<Queue>) -> bool {
        let is_new = self.listed.insert(address_of(queue));
        if is_new {
            self.order.push_back(Arc::clone(queue));
        }
        is_new
    }

    /// Makes a lite topic the next one to be served.
    pub(super) fn push_front(&mut self, queue: Arc<Queue>) {
        self.listed.insert(address_of(&queue));
        self.order.push_front(queue);
        self.compact();
    }

    pub(super) fn pop(&mut self) -> Option<Arc<Queue>> {
        let queue = self.order.pop_front()?;
        self.listed.remove(&address_of(&queue));
        if self.order.is_empty() {
            self.order.shrink_to(SPARE_ENTRIES);
        }
        Some(queue)
    }

    pub(super) fn remove(&mut self, queue: &Queue) {
        self.listed.remove(&address_of(queue));
        self.compact();
    }

    /// Drops removed and duplicated entries once they are the majority, in case the consumer never pops them.
    fn compact(&mut self) {
        if self.order.len() > 2 * self.listed.len() + SPARE_ENTRIES {
            let mut unseen = self.listed.clone();
            self.order.retain(|queue| unseen.remove(&address_of(queue)));
        }
    }
}

impl Signal {
    /// Wakes one pop, or lets the next one that would wait look again. Notifications take nothing, so all are woken.
    pub(super) fn wake(&self) {
        self.pops.notify_one();
        self.notifications.notify_waiters();
    }

    pub(super) fn wake_all(&self) {
        self.pops.notify_waiters();
        self.notifications.notify_waiters();
    }
}
