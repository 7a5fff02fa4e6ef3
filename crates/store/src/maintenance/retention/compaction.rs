//! Retention deletes a log file only when the records of compacted topics in it were copied, even if the disk is full.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;

use crate::consume_queue::Queue;
use crate::store::{Shared, Store};

/// The copies that retention waits for.
#[derive(Default)]
pub(crate) struct AwaitedCompaction(Mutex<Awaited>);

#[derive(Default)]
struct Awaited {
    /// The end of the log file that retention last wanted to delete.
    file_end: i64,
    /// The queues that have uncopied records before that end.
    queues: Vec<Arc<Queue>>,
}

impl AwaitedCompaction {
    /// The log offset up to which retention needs a queue to be copied, if it waits for it.
    pub(crate) fn awaited_from(&self, queue: &Arc<Queue>) -> Option<i64> {
        let awaited = self.0.lock();
        let is_awaited = awaited.queues.iter().any(|other| Arc::ptr_eq(other, queue));
        is_awaited.then_some(awaited.file_end)
    }
}

impl Store {
    /// The queues that must be [compacted](Store::compact) before retention can continue. Does not read the disk.
    pub fn queues_awaiting_compaction(&self) -> Vec<Arc<Queue>> {
        let mut queues = self.shared.clean.compaction.0.lock().queues.clone();
        queues.retain(|queue| self.shared.is_compacted(queue));
        queues
    }
}

impl Shared {
    /// Whether the file that ends at `file_end` may be deleted. If not, deletion now waits for compaction.
    pub(super) fn is_copied(&self, file_end: i64) -> io::Result<bool> {
        let mut queues = Vec::new();
        for queue in self.compacted_queues() {
            let has_uncopied = self.verify_compacted(&queue).and_then(|_| self.has_uncopied(&queue, file_end));
            // The queue may have been deleted meanwhile, and then an error does not matter.
            if queue.is_deleted() {
                continue;
            }
            if has_uncopied? {
                queues.push(queue);
            }
        }

        let is_copied = queues.is_empty();
        *self.clean.compaction.0.lock() = Awaited { file_end, queues };
        Ok(is_copied)
    }

    /// Resumes retention if this was the last queue that it waited for. Returns whether it waits for others.
    pub(crate) fn note_copied(&self, queue: &Arc<Queue>) -> io::Result<bool> {
        let Some(file_end) = self.clean.compaction.awaited_from(queue) else { return Ok(false) };
        if self.has_uncopied(queue, file_end)? {
            return Ok(false);
        }

        let mut awaited = self.clean.compaction.0.lock();
        awaited.queues.retain(|other| !Arc::ptr_eq(other, queue) && self.is_compacted(other));
        let awaits_others = !awaited.queues.is_empty();
        drop(awaited);

        if !awaits_others {
            self.clean.is_urgent.store(true, Ordering::Release);
            self.signals.maintainer.wake();
        }
        Ok(awaits_others)
    }

    fn is_compacted(&self, queue: &Queue) -> bool {
        !queue.is_deleted() && self.compaction.is_marked(&queue.topic)
    }
}
