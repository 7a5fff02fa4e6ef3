//! For RaptorMQ's own crates and tests. Any release may change this module.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::consume_queue::tails::TailsFile;
pub use crate::epoch::{
    acknowledged_max, continue_empty_queues, empty_queues, expired_before, is_filling, note_expired_at_master,
};
pub use crate::maintenance::retention::tables::{
    is_retention_blocked_by_tables, keep_tables, keep_tables_from, tables_from,
};
pub use crate::maintenance::snapshot::Snapshot;
pub use crate::offline::check::check_allowing_index_gaps;
pub use crate::offline::dledger::{SourceQueue, convert_with_queues, earlier_log_directories};
pub use crate::write::queue_type::retype_unused_queues;
pub use crate::write::saved_tail::{read_saved_tail, record_before, save_tail};
use crate::{Arrival, Offline, Queue, Staging, Store};

/// Stops the background flushes, so that dropping the store flushes nothing.
pub fn stop_flushing(store: &Store) {
    store.shared.signals.is_flusher_stopped.store(true, Ordering::Release);
}

/// Like [`Store::queues`], for the topics that `is_chosen` selects. The other topics' queues are not visited.
pub fn queues_of_topics(store: &Store, is_chosen: &dyn Fn(&str) -> bool) -> Vec<Arc<Queue>> {
    store.shared.queues.of_topics(is_chosen)
}

/// Whether a batch queue has no message, but has passed over the offsets of records that are not batches.
pub fn has_only_passed_over(queue: &Queue) -> bool {
    queue.max_offset() == 0 && !queue.is_unused()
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

/// The [arrivals](Staging::arrivals) that a request may be waiting for. The iterator is lazy: it skips the rest of a
/// batch as soon as the last request of its queue has been woken.
pub fn awaited_arrivals(staging: &Staging) -> impl Iterator<Item = Arrival<'_>> {
    // A record with an offset property may also be in LMQs, which have requests of their own.
    staging.arrivals_while(move |queue| staging.has_offset_property || queue.holds.load(Ordering::SeqCst) != 0)
}

/// Allocates the memory for a large batch at once.
pub fn reserve(staging: &mut Staging, record_count: usize, bytes: usize) {
    staging.records.reserve(record_count);
    staging.buffer.reserve(bytes);
}
