//! Where a queue begins for its readers, if an archive, a compacted log or a reserve time changes that.
//!
//! [`Queue::min_offset`] is a lower bound. Reads pass over what turns out to be missing or expired, so a value that is
//! too low costs a little time, while one that is too high makes consumers skip messages.

use std::sync::atomic::Ordering;

use super::{AWAITED, Queue, Tail};
use crate::base::lack::Lack;

/// The inputs of a queue's minimum offset. Other queues, and all LMQs, do without: they begin where their files do.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    /// A copy of [`Queue::start_offset`].
    start: i64,
    /// The first offset in the local files.
    pub(crate) local_from: i64,
    /// The first offset in the archive.
    pub(crate) archived_from: Option<i64>,
    /// Whether the archive may have messages that it does not know of yet.
    pub(crate) is_uncertain: bool,
    pub(crate) reserved_ms: Option<i64>,
    pub(crate) expired: Expired,
    pub(crate) compacted: Option<CompactedRange>,
    /// What the queues of its topic may lack.
    awaited: Option<Lack>,
    /// Counts how often the compacted log stopped being this queue's, so that a compaction that overlaps is discarded.
    pub(crate) restarts: u32,
}

/// The offsets of the side log. Those of a compacted topic are read from there, even if the local files or the archive
/// have them too.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CompactedRange {
    pub(crate) first: i64,
    pub(crate) end: i64,
    pub(crate) has_gap: bool,
    pub(crate) is_backlog: bool,
    /// See [`Store::thinned_before`](crate::Store::thinned_before).
    pub(crate) thinned_before: i64,
}

/// The messages that are known to have expired.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Expired {
    /// The offset after them.
    pub(crate) until: i64,
    /// A lower bound of the next local message's store timestamp.
    pub(crate) next_stored_ms: i64,
    /// Counts the resets, so that a search that overlaps one is discarded.
    pub(crate) generation: u32,
}

impl Bounds {
    fn local(local_from: i64) -> Bounds {
        let expired = Expired { until: 0, next_stored_ms: i64::MIN, generation: 0 };
        Bounds {
            start: 0,
            local_from,
            archived_from: None,
            is_uncertain: false,
            reserved_ms: None,
            expired,
            compacted: None,
            awaited: None,
            restarts: 0,
        }
    }

    /// Whether the archive may have messages of the queue.
    pub(crate) fn is_archived(&self) -> bool {
        self.archived_from.is_some() || self.is_uncertain
    }

    pub(crate) fn set_reserved_ms(&mut self, reserved_ms: Option<i64>) {
        if reserved_ms.unwrap_or(i64::MAX) > self.reserved_ms.unwrap_or(i64::MAX) {
            self.reset_expired();
        }
        self.reserved_ms = reserved_ms;
    }

    fn reset_expired(&mut self) {
        let generation = self.expired.generation.wrapping_add(1);
        self.expired = Expired { until: 0, next_stored_ms: i64::MIN, generation };
    }

    fn lacks_messages(&self) -> bool {
        self.awaited.is_some_and(|awaited| awaited != Lack::Backlog)
            && self.local_from
                > self.compacted.filter(|compacted| !compacted.has_gap).map_or(self.start, |compacted| compacted.end)
    }

    fn min_offset(&self) -> i64 {
        if self.lacks_messages() || self.awaited == Some(Lack::Backlog) {
            return self.start;
        }

        let archived_from = if self.is_uncertain { self.start } else { self.archived_from.unwrap_or(i64::MAX) };
        let first_elsewhere = self.local_from.min(archived_from);
        let first = match self.compacted {
            Some(side_log) if side_log.is_backlog => side_log.first.max(self.start).min(first_elsewhere),
            Some(side_log) => side_log.first,
            None => first_elsewhere,
        };
        first.max(self.expired.until)
    }

    /// While the queue's backlog is awaited, the offset before which another replica may have more.
    pub(crate) fn lacks_backlog_before(&self) -> Option<i64> {
        if self.awaited != Some(Lack::Backlog) {
            return None;
        }

        let side_log = self.compacted.filter(|side_log| !side_log.has_gap && side_log.end >= self.local_from);
        let whole_from = side_log.map_or(i64::MAX, |side_log| side_log.first.max(side_log.thinned_before));
        Some(whole_from.min(self.local_from))
    }
}

impl Queue {
    /// Offset of the first message in the local files, even if it is older than its topic's reserve time.
    #[inline]
    pub fn local_min_offset(&self) -> i64 {
        // In this order, because the flag is set before the minimum offset first differs.
        let min = self.min_offset();
        if self.has_bounds() { self.bounds().local_from } else { min }
    }

    #[inline]
    pub(crate) fn has_bounds(&self) -> bool {
        self.has_bounds.load(Ordering::Acquire)
    }

    #[inline(never)]
    pub(crate) fn bounds(&self) -> Bounds {
        self.bounds_in(&self.tail.lock())
    }

    pub(super) fn bounds_in(&self, tail: &Tail) -> Bounds {
        tail.bounds.as_deref().copied().unwrap_or_else(|| Bounds::local(self.min_offset()))
    }

    /// Whether the archive or a compacted log may have messages of the queue.
    pub(crate) fn is_archived(&self) -> bool {
        self.has_bounds() && self.bounds().is_archived() || self.compacted().is_some()
    }

    pub(crate) fn compacted(&self) -> Option<CompactedRange> {
        self.has_bounds().then(|| self.bounds().compacted).flatten()
    }

    /// What this replica has yet to get of a compacted queue from its group. Reads of that part fail, and so do appends
    /// while the end is unknown.
    #[inline]
    pub fn lack(&self) -> Option<Lack> {
        if !self.is_awaited() {
            return None;
        }
        let bounds = self.bounds();
        match bounds.awaited? {
            Lack::End if bounds.local_from >= self.max_offset() => Some(Lack::End),
            _ => bounds.lacks_messages().then_some(Lack::Messages),
        }
    }

    /// Whether the queue's topic is awaited, even if this queue is complete.
    #[inline]
    pub(crate) fn is_awaited(&self) -> bool {
        self.restrictions.load(Ordering::Acquire) & AWAITED != 0
    }

    pub(super) fn set_awaited(&self, awaited: Option<Lack>) {
        self.change_bounds(|bounds| bounds.awaited = awaited);
        match awaited {
            Some(_) => self.restrictions.fetch_or(AWAITED, Ordering::AcqRel),
            None => self.restrictions.fetch_and(!AWAITED, Ordering::AcqRel),
        };
    }

    /// The offset from which pulls read the local files.
    pub(crate) fn pulled_locally_from(&self) -> i64 {
        let bounds = self.bounds();
        match bounds.compacted {
            Some(side_log) if !side_log.is_backlog => bounds.local_from.max(side_log.end),
            _ => bounds.local_from,
        }
    }

    /// Called when the compacted log was deleted, or may hold the messages of a deleted topic.
    pub(crate) fn forget_compacted(&self) {
        if self.has_bounds() {
            self.change_bounds(|bounds| (bounds.compacted, bounds.restarts) = (None, bounds.restarts.wrapping_add(1)));
        }
    }

    /// Changes the bounds, which the queue has from now on, and with them the minimum offset.
    pub(crate) fn change_bounds(&self, change: impl FnOnce(&mut Bounds)) {
        debug_assert!(!self.is_lmq, "an LMQ begins where its entries do");
        let mut tail = self.tail.lock();
        let bounds = tail.bounds.get_or_insert_with(|| Box::new(Bounds::local(self.min_offset())));
        self.has_bounds.store(true, Ordering::Release);
        bounds.start = self.start_offset();
        change(bounds);
        self.min_offset.store(bounds.min_offset(), Ordering::Release);
    }

    pub(super) fn set_local_min_offset(&self, offset: i64) {
        self.set_local_min_offset_in(&mut self.tail.lock(), offset);
    }

    pub(super) fn set_local_min_offset_in(&self, tail: &mut Tail, offset: i64) {
        self.limit_start_offset(offset);
        let min = tail.bounds.as_deref_mut().map_or(offset, |bounds| {
            if offset < bounds.local_from {
                bounds.reset_expired();
            }
            bounds.start = self.start_offset();
            bounds.local_from = offset;
            bounds.min_offset()
        });
        self.min_offset.store(min, Ordering::Release);
    }

    /// Called when entries are dropped, because other messages may take their offsets.
    pub(super) fn reset_expired(&self) {
        if self.has_bounds() {
            self.change_bounds(Bounds::reset_expired);
        }
    }

    /// Called when the archive has forgotten the messages before the queue's start.
    pub(crate) fn forget_archived_before_start(&self) {
        if self.has_bounds() {
            self.change_bounds(|bounds| bounds.archived_from = bounds.archived_from.map(|from| from.max(bounds.start)));
        }
    }

    /// Called when the log shows that the topic was recreated.
    pub(super) fn forget_archived(&self) {
        if self.has_bounds() {
            self.change_bounds(|bounds| bounds.archived_from = None);
            self.forget_compacted();
        }
    }
}
