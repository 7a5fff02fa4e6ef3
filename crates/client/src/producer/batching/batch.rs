//! The messages of one request, and when they are due or time out.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use raptormq_protocol::message::properties::name;
use tokio::time::Instant;

use super::Addition;
use super::packed::Packed;
use crate::producer::Shared;
use crate::producer::ack::{Ack, Receiver};
use crate::producer::capacity::Permit;
use crate::producer::dispatch::Delivery;
use crate::producer::outgoing::{Outgoing, inner_bytes};
use crate::producer::timing::Timing;

/// The most messages in a batch. The response lists their ids in its header, which is limited to 1 MiB.
const MESSAGES_MAX: usize = 4096;

/// Messages that are sent in one request.
pub(super) struct Batch {
    pub(super) content: Content,
    /// Covers the messages in their order.
    pub(super) runs: Vec<Run>,
    /// When the batch stops waiting for further messages.
    due: Instant,
    /// Whether round-robin stays with this batch.
    pub(super) is_sticky: bool,
}

pub(super) enum Content {
    Packed(Box<Packed>),
    /// A send that cannot share its request. It counts as one message.
    Alone(Box<Delivery>),
}

/// Consecutive messages with equal terms. They were enqueued in the same millisecond, so they share their timing.
#[derive(Clone, Copy)]
pub(super) struct Run {
    pub(super) count: usize,
    terms: Terms,
    pub(super) timing: Timing,
    has_waited: bool,
}

/// What a batch must know about a message besides its encoding.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Terms {
    pub(super) born_timestamp_ms: i64,
    pub(super) options: SendOptions,
    pub(super) is_keyless: bool,
}

/// The options of a send that decide whether it is retried.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::producer) struct SendOptions {
    pub(in crate::producer) timeout: Duration,
    pub(in crate::producer) is_bound: bool,
    pub(in crate::producer) is_oneway: bool,
}

impl Run {
    /// A delivery on the terms of this run.
    pub(super) fn delivery(&self, shared: &Arc<Shared>, mut outgoing: Outgoing) -> (Delivery, Receiver) {
        outgoing.born_timestamp_ms = self.terms.born_timestamp_ms;
        outgoing.is_oneway = self.terms.options.is_oneway;
        Delivery::new(shared, outgoing, self.timing, self.terms.options.is_bound)
    }
}

impl Batch {
    /// Creates a batch to which `first` must be appended next.
    pub(super) fn open(shared: &Shared, first: &Addition<'_>, expected_bytes: usize) -> Batch {
        let content = Content::Packed(Box::new(Packed::new(shared, first, expected_bytes)));
        Batch { content, runs: Vec::new(), due: Instant::now() + first.terms.options.timeout, is_sticky: false }
    }

    pub(super) fn alone(delivery: Box<Delivery>) -> Batch {
        let timing = delivery.timing;
        let runs = vec![Run { count: 1, terms: Terms::default(), timing, has_waited: false }];
        Batch { content: Content::Alone(delivery), runs, due: timing.attempt_began, is_sticky: false }
    }

    pub(super) fn count(&self) -> usize {
        self.runs.iter().map(|run| run.count).sum()
    }

    /// The index of the first message in the batch that this one was split from.
    pub(super) fn first_index(&self) -> usize {
        self.packed().map_or(0, |packed| packed.indexes.start)
    }

    fn packed(&self) -> Option<&Packed> {
        match &self.content {
            Content::Packed(packed) => Some(packed),
            Content::Alone(_) => None,
        }
    }

    /// The size so far, or `None` if the batch is sealed.
    pub(super) fn open_bytes(&self) -> Option<usize> {
        self.packed()?.open_bytes()
    }

    /// Until when the batch waits for further messages, or `None` if it is sealed.
    pub(super) fn lingers_until(&self) -> Option<Instant> {
        self.open_bytes().map(|_| self.due)
    }

    /// Whether the last message was appended after the batch was due.
    pub(super) fn is_overdue(&self) -> bool {
        self.runs.last().is_some_and(|run| run.timing.attempt_began >= self.due)
    }

    #[inline]
    pub(super) fn is_full(&self, bytes_max: usize) -> bool {
        self.packed().is_none_or(|packed| packed.indexes.end >= MESSAGES_MAX || packed.open_bytes() >= Some(bytes_max))
    }

    #[inline]
    pub(super) fn accepts(&self, shared: &Shared, addition: &Addition<'_>) -> bool {
        let Some(packed) = self.packed() else { return false };
        let message = addition.message;
        // An inner batch is filtered and retried as a whole.
        let is_alike = || {
            packed.header.tag.as_deref() == message.get(name::TAGS)
                && self.runs[0].terms.options == addition.terms.options
        };
        packed.open_bytes().is_some_and(|bytes| bytes + inner_bytes(message) <= shared.batcher.limits.bytes_max)
            && packed.header.waits_for_store == message.waits_for_store()
            && (!shared.settings.inner_batches || is_alike())
    }

    /// Appends a message. Also returns its expiry, unless it shares that with the previous one.
    #[inline]
    pub(super) fn append(
        &mut self,
        shared: &Shared,
        addition: &Addition<'_>,
        permit: Permit<'_>,
    ) -> (Ack, Option<Instant>) {
        let Content::Packed(packed) = &mut self.content else { unreachable!("only a packed batch accepts messages") };
        let ack = packed.append(shared, addition, permit);
        let Addition { terms, waited, .. } = *addition;
        // A message that has waited has less time left than its neighbors.
        let is_shared = |run: &&mut Run| run.terms == terms && waited.is_none() && !run.has_waited;
        if let Some(run) = self.runs.last_mut().filter(is_shared) {
            run.count += 1;
            return (ack, None);
        }
        let timing = waited.copied().unwrap_or_else(|| Timing::start(&shared.settings, terms.options.timeout));
        let linger = shared.batcher.limits.linger.min(timing.attempt_timeout() / 2);
        self.due = self.due.min(timing.attempt_began + linger);
        self.runs.push(Run { count: 1, terms, timing, has_waited: waited.is_some() });
        (ack, Some(timing.expiry()))
    }

    /// Ends the appending, and with it the linger time.
    pub(super) fn seal(&mut self) {
        if let Content::Packed(packed) = &mut self.content {
            packed.seal();
        }
    }

    /// Removes the first `count` messages, unless that would leave either part empty. Both parts are sealed.
    pub(super) fn split_to(&mut self, count: usize) -> Option<Batch> {
        let Content::Packed(packed) = &mut self.content else { return None };
        if count == 0 || count >= packed.indexes.len() {
            return None;
        }
        packed.seal();
        let mut runs = Vec::new();
        let mut missing = count;
        self.runs.retain_mut(|run| {
            let moved = run.count.min(missing);
            runs.extend((moved > 0).then_some(Run { count: moved, ..*run }));
            missing -= moved;
            run.count -= moved;
            run.count > 0
        });
        Some(Batch { content: Content::Packed(Box::new(packed.split_to(count))), runs, ..*self })
    }

    /// The number of messages before the first one without a key.
    pub(super) fn keyed_count(&self) -> usize {
        self.count_while(|run| !run.terms.is_keyless)
    }

    fn count_while(&self, condition: impl Fn(&Run) -> bool) -> usize {
        self.runs.iter().take_while(|run| condition(run)).map(|run| run.count).sum()
    }

    pub(super) fn expiries(&self) -> impl Iterator<Item = Instant> {
        self.runs.iter().map(|run| run.timing.expiry())
    }

    /// Restarts the timeouts that began before the queue last stored a request. Otherwise the messages of a long backlog
    /// would all be sent with no time left, and fail at a healthy broker.
    pub(super) fn restart_timeouts(&mut self, stored_at: Option<Instant>) {
        let Some(stored_at) = stored_at else { return };
        let earlier = self.runs.iter_mut().filter(|run| run.timing.attempt_began < stored_at);
        earlier.for_each(|run| run.timing.restart(stored_at));
    }

    /// Makes all messages time out with the first.
    pub(super) fn share_timing(&mut self) {
        let first = self.runs[0].timing;
        self.runs.iter_mut().for_each(|run| run.timing = first);
    }

    /// The content of the request, once the batch is sealed.
    pub(super) fn outgoing(&self, shared: &Shared) -> Outgoing {
        match &self.content {
            Content::Packed(packed) => packed.outgoing(shared),
            Content::Alone(delivery) => delivery.outgoing.clone(),
        }
    }

    /// A delivery for each message, once the batch is sealed.
    pub(super) fn unpack(self, shared: &Arc<Shared>) -> Vec<Delivery> {
        match self.content {
            Content::Packed(packed) => packed.unpack(shared, &self.runs),
            Content::Alone(mut delivery) => {
                delivery.timing = self.runs[0].timing;
                vec![*delivery]
            }
        }
    }
}

/// Removes the messages that have timed out, as sealed batches. The others keep their order.
pub(super) fn extract_expired(batches: &mut VecDeque<Batch>, now: Instant) -> Vec<Batch> {
    let has_expired = |run: &Run| run.timing.expiry() <= now;
    let mut expired = Vec::new();
    let mut unsorted = std::mem::take(batches);
    while let Some(first) = unsorted.front_mut() {
        let is_expired = has_expired(&first.runs[0]);
        let count = first.count_while(|run| has_expired(run) == is_expired);
        let part = first.split_to(count).or_else(|| unsorted.pop_front());
        if is_expired { expired.extend(part) } else { batches.extend(part) }
    }
    expired.iter_mut().for_each(Batch::seal);
    expired
}
