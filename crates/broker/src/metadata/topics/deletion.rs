//! Orders the deletion of a topic's data, which can take long, with the other changes of the table.

use std::time::Duration;

use parking_lot::MutexGuard;

use super::Topics;
use crate::metadata::change_feed::ChangeFeed;

impl Topics {
    /// Removes a topic, if it exists, and calls `delete` for its data. It cannot be recreated until that returns: it
    /// would adopt queues that are about to be deleted, and lose the messages sent to them.
    pub(crate) fn remove<T>(&self, name: &str, now_ms: i64, delete: impl FnOnce() -> T) -> T {
        let _deletion = self.deletion.lock();
        let mut feed = self.feed.lock();
        if self.remove_entry(&mut feed, name) {
            feed.version.next(now_ms);
        }
        self.mappings.set(name, None, now_ms);
        self.deleted_name.send_replace(Some(name.into()));
        drop(feed);
        let outcome = delete();
        self.deleted_name.send_replace(None);
        outcome
    }

    /// Calls `purge` for the data of a topic that stays in the table. Its sends and its updates wait until that returns.
    /// Returns `None` if the topic does not exist.
    pub(crate) fn purge<T>(&self, name: &str, purge: impl FnOnce() -> T) -> Option<T> {
        let _deletion = self.deletion.lock();
        let mut feed = self.feed.lock();
        let topic = self.table.pin().get(name).cloned()?;
        self.deleted_name.send_replace(Some(name.into()));
        // This counts as a change, so that later sends wait until a quorum knows that the purge was made.
        self.insert(&mut feed, topic.config.clone());
        drop(feed);

        let outcome = purge();
        self.deleted_name.send_replace(None);
        Some(outcome)
    }

    /// Waits for the end of the running deletion, if there is one.
    pub(crate) async fn deletion_ended(&self) {
        let mut name = self.deleted_name.subscribe();
        let is_running = name.borrow_and_update().is_some();
        if is_running {
            // It cannot fail, because `self` has the sender.
            let _ = name.changed().await;
        }
    }

    /// The blocking form of [`Topics::deletion_ended`]. Returns `false` after the timeout.
    pub(crate) fn deletion_ends_within(&self, timeout: Duration) -> bool {
        self.deletion.try_lock_for(timeout).is_some()
    }

    /// Blocks while a topic with this name is being deleted. A request that stores the topic calls this first, so that it
    /// does not wait inside [`Topics::exclusively`], which I/O threads need.
    pub(crate) fn wait_for_deletion_of(&self, name: &str) {
        drop(self.feed_for(name));
    }

    /// Whether the topic's data is being deleted or purged.
    pub(crate) fn is_being_deleted(&self, name: &str) -> bool {
        self.deleted_name.borrow().as_deref() == Some(name)
    }

    /// Locks `feed` between two deletions, so that no file or replica lacks a topic whose data is still here.
    pub(super) fn settled_feed(&self) -> MutexGuard<'_, ChangeFeed> {
        let _deletion = self.deletion.lock();
        self.feed.lock()
    }

    /// Locks `feed` for a change of one topic, which waits only for the deletion of that name.
    pub(super) fn feed_for(&self, name: &str) -> MutexGuard<'_, ChangeFeed> {
        let feed = self.feed.lock();
        if !self.is_being_deleted(name) {
            return feed;
        }
        drop(feed);
        self.settled_feed()
    }
}
