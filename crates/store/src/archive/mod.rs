//! Messages that have left the local disk. The store reads them through an [`Archive`], so that callers see one queue.
//!
//! [`queue`] reads a queue's archived records. A topic's reserve time limits both them and the local ones: see
//! [`expiry`].

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::base::archive::Archive;
use crate::store::{Shared, Store};

pub(crate) mod error;
pub(crate) mod expiry;
pub(crate) mod queue;

impl Store {
    /// Reads old messages through `archive` from now on. Only the first call has an effect.
    pub fn set_archive(&self, archive: Arc<dyn Archive>) {
        self.shared.queues.set_archive(archive);
    }

    /// Whether reads may have to wait for an archive.
    pub fn has_archive(&self) -> bool {
        self.shared.archive().is_some()
    }

    /// Sets whether the archive knows all of its messages up to the start of the local log, which is the default. While
    /// it does not, its queues begin at offset 0, and a read that would pass over a missing message fails instead.
    pub fn set_archive_known(&self, is_known: bool) {
        self.shared.queues.set_uncertain(!is_known);
    }

    /// Sets the first offset that the archive has of a queue, which need not exist yet; `None` if it has nothing. A
    /// queue that is deleted, or restarts because its topic was recreated, loses it.
    ///
    /// Call this before [`Store::set_archived_to`] allows the messages to be deleted locally. An offset that is too low
    /// is harmless.
    pub fn set_archived_from(&self, topic: &str, queue_id: i32, offset: Option<i64>) {
        self.shared.queues.set_archived_from(topic, queue_id, offset);
    }

    /// Makes a topic's messages unreadable once they are older than this; `None` removes the limit. Needs no archive,
    /// and deletes nothing. Has no effect on LMQs and on the topics that hold the broker's own state.
    pub fn set_reserve_time(&self, topic: &str, reserved_ms: Option<i64>) {
        if self.shared.queues.set_reserve_time(topic, reserved_ms.map(|reserved_ms| reserved_ms.max(0))) {
            self.shared.signals.maintainer.wake();
        }
    }

    /// Measures the age of messages against this time if the store's clock is later, since that clock may be wrong.
    pub fn set_expiry_limit(&self, limit_ms: i64) {
        self.shared.queues.policy.expiry_limit.set(limit_ms);
    }

    /// The time against which the age of messages is measured; see [`Store::set_expiry_limit`].
    pub fn expiry_now_ms(&self) -> i64 {
        self.shared.queues.policy.expiry_limit.apply(self.shared.clock.now_ms())
    }

    /// A topic's reserve time in milliseconds.
    pub fn reserve_time(&self, topic: &str) -> Option<i64> {
        self.shared.queues.policy.reserved_ms(topic)
    }

    /// Sets whether queries by log offset and by key omit the records of deleted topics, which RocketMQ returns as long
    /// as they are in the log. With an archive or a reserve time, they always do.
    pub fn set_hides_deleted(&self, hides_deleted: bool) {
        self.shared.hides_deleted.store(hides_deleted, Ordering::Relaxed);
    }
}

impl Shared {
    pub(crate) fn archive(&self) -> Option<&dyn Archive> {
        self.queues.policy.archive()
    }
}
