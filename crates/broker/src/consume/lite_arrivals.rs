//! Passes the lite topics that get messages outside of a turn, such as delayed ones, up to the layer `lite`.

use std::sync::Arc;

use parking_lot::Mutex;
use raptormq_store::{Queue, Staging};
use tokio::sync::Notify;

/// Holds the lite topics of the few appends since `lite::arrivals` has last run.
#[derive(Default)]
pub(crate) struct LiteArrivals {
    queues: Mutex<Vec<Arc<Queue>>>,
    added: Notify,
}

impl LiteArrivals {
    /// Records the lite topics of messages that were appended.
    pub(super) fn add(&self, staging: &Staging) {
        if staging.has_lite_topics() {
            self.queues.lock().extend(staging.lite_topics().cloned());
            self.added.notify_one();
        }
    }

    /// Waits for lite topics and removes them. Nothing is lost if the wait is cancelled.
    pub(crate) async fn take(&self) -> Vec<Arc<Queue>> {
        self.added.notified().await;
        std::mem::take(&mut *self.queues.lock())
    }
}
