//! For RaptorMQ's own crates and tests. Any release may change this module.

use std::sync::atomic::Ordering;

use crate::consume_queue::tails::TailsFile;
pub use crate::epoch::is_filling;
pub use crate::maintenance::snapshot::Snapshot;
pub use crate::write::saved_tail::{read_saved_tail, record_before, save_tail};
use crate::{Offline, Store};

/// Stops the background flushes, so that dropping the store flushes nothing.
pub fn stop_flushing(store: &Store) {
    store.shared.signals.is_flusher_stopped.store(true, Ordering::Release);
}

/// How often replication has restarted the log since the store was opened, in order to skip a part or to refill it.
pub fn log_restart_count(store: &Store) -> u64 {
    store.shared.compaction.log_restart_count.load(Ordering::Acquire)
}

/// Whether the log had older files when the store was stopped. After a crash, that is unknown.
pub fn lacks_log_start(store: &Offline) -> bool {
    let tails = TailsFile::new(store.disk.clone(), store.options.clone());
    !store.has_abort && tails.log_min().is_some_and(|min| min < store.log_min_offset())
}

/// Allocates the memory for a large batch at once.
pub fn reserve(staging: &mut crate::Staging, record_count: usize, bytes: usize) {
    staging.records.reserve(record_count);
    staging.buffer.reserve(bytes);
}
