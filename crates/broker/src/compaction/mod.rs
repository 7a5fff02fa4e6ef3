//! Compacted topics (`cleanup.policy=COMPACTION`), whose last message of each key outlives the commit log.
//!
//! The store keeps the compacted logs. This module tells it which topics are compacted ([`marks`]), and decides when a
//! queue is compacted ([`schedule`]). Every broker of a group compacts its own copy, whatever its role.
//!
//! Layer: above `core`. Its state is [`Compaction`].

mod marks;
pub(crate) mod schedule;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use self::marks::Marks;
use crate::base::rounds::Rounds;
use crate::core::Core;

/// The broker's compacted topics, and the state of the thread `broker-compact`.
pub(crate) struct Compaction {
    pub(crate) core: Arc<Core>,
    marks: Marks,
    is_stopped: watch::Sender<bool>,
    rounds: Rounds,
    /// Ends the pause between two steps.
    pub(crate) wake: Notify,
    /// Failed compactions since the start.
    pub(crate) error_count: AtomicU64,
    /// The last error, while some queue cannot be compacted.
    pub(crate) failure: Mutex<Option<String>>,
}

impl Compaction {
    pub(crate) fn new(core: Arc<Core>) -> Compaction {
        core.store.await_topics_after_skips();
        Compaction {
            marks: Marks::new(&core),
            core,
            is_stopped: watch::Sender::new(false),
            rounds: Rounds::default(),
            wake: Notify::new(),
            error_count: AtomicU64::new(0),
            failure: Mutex::default(),
        }
    }

    /// Passes new and deleted compacted topics on to the store, until the future is dropped.
    pub(crate) async fn follow_topics(self: Arc<Compaction>) {
        let mut changes = self.core.topic_changes.subscribe();
        loop {
            self.update_marks();
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    fn update_marks(&self) {
        self.marks.update(&self.core);
    }

    /// The names of the compacted topics, sorted.
    pub(crate) fn topics(&self) -> Vec<String> {
        self.marks.topics.lock().iter().cloned().collect()
    }

    /// Makes a round over all queues due. The result tells whether it has ended.
    pub(crate) fn request_round(&self) -> impl Fn() -> bool {
        self.update_marks();
        let is_finished = self.rounds.request();
        self.wake.notify_one();
        is_finished
    }

    /// Cancels the running compaction, and ends the thread.
    pub(crate) fn stop(&self) {
        self.is_stopped.send_replace(true);
    }

    pub(crate) fn is_stopped(&self) -> bool {
        *self.is_stopped.borrow()
    }

    /// Waits until [`Compaction::stop`] is called.
    pub(crate) async fn stopped(&self) {
        // The sender lives as long as `self`.
        drop(self.is_stopped.subscribe().wait_for(|is_stopped| *is_stopped).await);
    }

    /// Records a failed compaction, and logs it unless it is the same as the last one.
    fn note_failure(&self, failure: String) {
        self.error_count.fetch_add(1, Ordering::Relaxed);
        if self.failure.lock().replace(failure.clone()).is_none_or(|last| last != failure) {
            tracing::warn!("{failure}; the commit log files with its messages are retained until that succeeds");
        }
    }
}
