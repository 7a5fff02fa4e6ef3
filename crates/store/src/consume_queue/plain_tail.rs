//! The fast path of [`Queue::replay`], for consecutive entries at the end of a [plain](Queue::is_plain) queue.

use std::sync::atomic::Ordering;

use parking_lot::MutexGuard;

use super::{Queue, Tail};
use crate::base::entry::{QueueEntry, QueueType};

/// The locked tail of a plain queue. Whoever pushes an entry must call [`PlainTail::publish`].
pub(crate) struct PlainTail<'a> {
    queue: &'a Queue,
    tail: MutexGuard<'a, Tail>,
}

impl Queue {
    /// Locks the tail, if the queue is plain and the message at these offsets directly follows its last entry.
    #[inline(always)]
    pub(crate) fn plain_tail(&self, queue_offset: i64, log_offset: i64) -> Option<PlainTail<'_>> {
        if !self.is_plain() || queue_offset == 0 || queue_offset < self.local_min_offset() {
            return None;
        }

        let tail = self.tail.lock();
        if queue_offset != self.max_offset() || tail.last_entry(QueueType::Simple)?.log_offset >= log_offset {
            return None;
        }
        Some(PlainTail { queue: self, tail })
    }
}

impl PlainTail<'_> {
    /// Adds the entry of the next message.
    #[inline(always)]
    pub(crate) fn push(&mut self, entry: QueueEntry) {
        self.tail.entries.extend_from_slice(&entry.encode());
    }

    /// Makes the new entries readable. Returns whether it is time to write the tail out.
    #[inline(always)]
    pub(crate) fn publish(self) -> bool {
        let is_overdue = self.queue.publish_plain(&self.tail);
        self.queue.next_offset.store(self.queue.max_offset(), Ordering::Release);
        is_overdue
    }
}
