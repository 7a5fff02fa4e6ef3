//! The batches that wait to be sent to one queue.

use std::collections::VecDeque;
use std::sync::Arc;

use tokio::sync::Notify;
use tokio::time::Instant;

use super::Addition;
use super::batch::{self, Batch};
use crate::producer::capacity::Permit;
use crate::producer::{Ack, Shared};
use crate::route::PublishQueue;

/// The buffer of one queue.
pub(super) struct Buffer {
    pub(super) to: Arc<PublishQueue>,
    /// Wakes the sender.
    pub(super) wakeup: Arc<Notify>,
    /// Whether a request is in flight.
    pub(super) is_sending: bool,
    /// When a request was last stored.
    pub(super) stored_at: Option<Instant>,
    /// All but the last are sealed.
    pub(super) batches: VecDeque<Batch>,
    /// No message expires before this time.
    expiry: Option<Instant>,
    /// Whether the sender has work sooner than it knows.
    needs_wakeup: bool,
}

impl Buffer {
    pub(super) fn new(to: Arc<PublishQueue>) -> Buffer {
        Buffer {
            to,
            wakeup: Arc::default(),
            is_sending: false,
            stored_at: None,
            batches: VecDeque::new(),
            expiry: None,
            needs_wakeup: false,
        }
    }

    /// The number of sealed batches that wait to be sent.
    pub(super) fn backlog(&self) -> usize {
        self.batches.len() - usize::from(self.batches.back().and_then(Batch::open_bytes).is_some())
    }

    pub(super) fn push(&mut self, batch: Batch) {
        self.seal();
        batch.expiries().for_each(|expiry| self.lower_expiry(expiry));
        self.batches.push_back(batch);
    }

    /// Appends a message to the last batch, which must accept it.
    #[inline]
    pub(super) fn append(&mut self, shared: &Shared, addition: &Addition<'_>, permit: Permit<'_>) -> Ack {
        let batch = self.batches.back_mut().expect("the caller has opened a batch");
        let due = batch.lingers_until();
        let (ack, expiry) = batch.append(shared, addition, permit);
        if !addition.terms.options.is_bound {
            // A slow broker must not attract the messages of the whole topic.
            batch.is_sticky = !(self.is_sending && batch.is_overdue());
        }
        let is_full = batch.is_full(shared.batcher.limits.bytes_max);
        if let Some(expiry) = expiry {
            self.needs_wakeup |= !self.is_sending && batch.lingers_until() < due;
            self.lower_expiry(expiry);
        }
        if is_full {
            self.seal();
        }
        ack
    }

    /// Seals the last batch. Returns its size if it was open.
    pub(super) fn seal(&mut self) -> Option<usize> {
        self.needs_wakeup |= !self.is_sending;
        let last = self.batches.back_mut()?;
        last.open_bytes().inspect(|_| last.seal())
    }

    /// What to notify after the lock is released, if the sender must be woken.
    #[inline]
    pub(super) fn take_wakeup(&mut self) -> Option<Arc<Notify>> {
        std::mem::take(&mut self.needs_wakeup).then(|| self.wakeup.clone())
    }

    /// Removes the messages of the next request.
    pub(super) fn take(&mut self, accepts_keyless: bool) -> Option<Batch> {
        let first = self.batches.front_mut()?;
        first.seal();
        let part = if accepts_keyless { None } else { first.split_to(first.keyed_count().max(1)) };
        let mut batch = part.or_else(|| self.batches.pop_front())?;
        batch.restart_timeouts(self.stored_at);
        Some(batch)
    }

    /// Splits a rejected batch in two and requeues both parts. This repeats until the invalid message is alone or the
    /// batch is small enough.
    pub(super) fn take_back(&mut self, parts: VecDeque<Batch>) {
        for mut part in parts.into_iter().rev() {
            part.expiries().for_each(|expiry| self.lower_expiry(expiry));
            let front = part.split_to(part.count() / 2);
            self.batches.push_front(part);
            if let Some(front) = front {
                self.batches.push_front(front);
            }
        }
    }

    /// Removes the messages that have timed out. Also returns when to check again.
    pub(super) fn expire(&mut self, now: Instant) -> (Vec<Batch>, Option<Instant>) {
        if self.expiry.is_none_or(|expiry| expiry > now) {
            return (Vec::new(), self.expiry);
        }
        self.batches.iter_mut().for_each(|batch| batch.restart_timeouts(self.stored_at));
        let expired = batch::extract_expired(&mut self.batches, now);
        self.expiry = self.batches.iter().flat_map(Batch::expiries).min();
        (expired, self.expiry)
    }

    fn lower_expiry(&mut self, expiry: Instant) {
        if self.expiry.is_none_or(|known| expiry < known) {
            self.expiry = Some(expiry);
            self.needs_wakeup = true;
        }
    }
}
