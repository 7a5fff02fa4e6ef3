//! Hooks for RaptorMQ's own tests. Any release may change them.

use std::sync::atomic::Ordering;

use crate::Store;

/// Stops the background flushes, so that dropping the store flushes nothing.
pub fn stop_flushing(store: &Store) {
    store.shared.signals.is_flusher_stopped.store(true, Ordering::Release);
}
