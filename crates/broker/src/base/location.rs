//! Where the messages of a queue are.

use std::sync::Arc;

use raptormq_protocol::message::record::RecordView;
use raptormq_store::{GetLimits, Queue, Store};

/// Where a read finds its first message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Location {
    CommitLog,
    /// The compacted log, which is on the local disk too.
    Compacted,
    /// Only in tiered storage.
    Archive,
}

/// Locates a read that begins at `offset`. If that message is gone, the read continues at the queue's minimum offset.
#[inline]
pub(crate) fn locate(store: &Store, queue: &Queue, offset: i64) -> Location {
    let offset = offset.max(queue.min_offset());
    match offset >= queue.local_min_offset() {
        true => Location::CommitLog,
        false => locate_old(store, queue, offset),
    }
}

/// Where to continue after an offset without a message. A restore leaves too many of those to try each. Does not block.
pub(crate) fn after_missing(store: &Store, queue: &Arc<Queue>, offset: i64) -> i64 {
    let limits = GetLimits { count: 1, bytes: 1 };
    let Some(read) = store.get_cached(queue, offset, &limits, &mut |_| true) else { return offset + 1 };
    let next = match read.slices.first() {
        Some(record) => RecordView::parse(record).map_or(offset, |view| view.queue_offset),
        None => read.next_offset,
    };
    next.min(queue.local_min_offset()).max(offset + 1)
}

#[cold]
fn locate_old(store: &Store, queue: &Queue, offset: i64) -> Location {
    if offset < store.compaction_status(queue).end_offset { Location::Compacted } else { Location::Archive }
}
