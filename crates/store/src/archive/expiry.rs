//! Raising the minimum offsets of queues whose local messages are older than their topic's reserve time.
//!
//! Reads compare store timestamps themselves, so this only has to follow. Each queue remembers when its first message
//! was stored, and costs no disk read until that expires. The archive is never read.

use std::io;
use std::sync::Arc;

use crate::base::entry::QueueEntry;
use crate::clock::Pause;
use crate::commit_log::ReadError;
use crate::consume_queue::Queue;
use crate::consume_queue::bounds::{Bounds, Expired};
use crate::store::Shared;

/// The pause between two rounds. It grows by a millisecond for each queue that was searched, which limits the disk
/// reads when thousands of queues have expiring messages all the time.
const ROUND_INTERVAL_MS: i64 = 500;
/// Queues that are searched in one step.
const QUEUES_PER_STEP: usize = 256;
/// Delay before a queue is searched again after an error.
const RETRY_MS: i64 = 60_000;

/// The progress of the current round.
#[derive(Default)]
pub(crate) struct Expiry {
    /// Queues whose first message may have expired.
    due: Vec<Arc<Queue>>,
    searched_count: i64,
    pause: Pause,
}

impl Shared {
    /// Searches some of the queues that are due. Returns the milliseconds until more is due, if anything can be.
    pub(crate) fn expiry_step(&self, now_ms: i64) -> Option<i64> {
        let (expiry, limited_ms) = (&mut *self.expiry.lock(), self.queues.policy.expiry_limit.apply(now_ms));
        if expiry.due.is_empty() {
            if !self.queues.policy.has_reserve_times() {
                return None;
            } else if !expiry.pause.is_over(now_ms) {
                return Some(expiry.pause.left_ms(now_ms));
            }
            let queues =
                self.queues.policy.reserved_topics().into_iter().flat_map(|topic| self.queues.of_topic(&topic));
            expiry.due.extend(queues.filter(|queue| due_before_ms(queue, &queue.bounds(), limited_ms).is_some()));
            expiry.searched_count = expiry.due.len() as i64;
        }
        let rest = expiry.due.len().saturating_sub(QUEUES_PER_STEP);
        expiry.due.drain(rest..).for_each(|queue| self.expire(&queue, limited_ms));
        expiry.pause = Pause::new(now_ms, ROUND_INTERVAL_MS + expiry.searched_count);
        Some(if rest > 0 { 0 } else { expiry.pause.left_ms(now_ms) })
    }

    fn expire(&self, queue: &Queue, now_ms: i64) {
        let seen = queue.bounds();
        let Some(not_before_ms) = due_before_ms(queue, &seen, now_ms) else { return };
        let expired = self.find_expired(queue, &seen, not_before_ms).unwrap_or_else(|error| {
            if !queue.is_deleted() {
                tracing::warn!(?queue, %error, "cannot find the first unexpired message of a queue");
            }
            Expired { next_stored_ms: not_before_ms.saturating_add(RETRY_MS), ..seen.expired }
        });
        queue.change_bounds(|bounds| {
            if bounds.expired.generation == expired.generation {
                bounds.expired = expired;
            }
        });
    }

    /// Extends the expired messages up to the last one that is known to be stored before a time.
    fn find_expired(&self, queue: &Queue, seen: &Bounds, not_before_ms: i64) -> io::Result<Expired> {
        let files = &self.files;
        let stored_ms_at = |position| queue.entry(files, position)?.map_or(Ok(None), |entry| self.lasting_time(&entry));
        let (first, end) = (queue.position_of(files, seen.local_from.max(seen.expired.until))?, queue.end());
        // Few messages have expired since the last round, so the search starts at the front.
        let (mut low, mut probe, mut step) = (first, first, 1);
        while probe < end {
            match stored_ms_at(probe)? {
                Some(stored_ms) if stored_ms >= not_before_ms => break,
                Some(_) => low = probe + 1,
                None => {}
            }
            (probe, step) = (probe + step, step * 2);
        }
        let live = queue.partition_point(files, low..probe.min(end), |entry| {
            Ok(self.lasting_time(entry)?.is_none_or(|stored_ms| stored_ms >= not_before_ms))
        })?;
        let until = if live > first { queue.offset_after(files, live - 1)? } else { seen.expired.until };
        Ok(Expired { until, next_stored_ms: stored_ms_at(live)?.unwrap_or(i64::MIN), ..seen.expired })
    }

    /// The store timestamp of an entry's message, unless it is unreadable or not yet visible under every flush mode.
    fn lasting_time(&self, entry: &QueueEntry) -> io::Result<Option<i64>> {
        let confirmed = self.epochs.get().map_or(i64::MAX, |epochs| epochs.confirmed.value());
        if entry.is_blank() || entry.log_end() > self.log.flushed.value().min(confirmed) {
            return Ok(None);
        }
        match self.log.store_timestamp_ms(entry.log_offset, entry.size) {
            Ok(stored_ms) => Ok(Some(stored_ms)),
            Err(ReadError::Io(error)) => Err(error),
            Err(ReadError::NotThere(_) | ReadError::Damaged { .. }) => Ok(None),
        }
    }
}

/// The time before which a queue's messages have expired, if its first local one may be among them.
fn due_before_ms(queue: &Queue, bounds: &Bounds, now_ms: i64) -> Option<i64> {
    let not_before_ms = now_ms.saturating_sub(bounds.reserved_ms?);
    let has_messages = bounds.local_from.max(bounds.expired.until) < queue.max_offset();
    (has_messages && bounds.expired.next_stored_ms < not_before_ms).then_some(not_before_ms)
}
