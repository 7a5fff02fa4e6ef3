//! Automatic batching: buffers the messages for each queue until they fill a batch or their linger time has passed.
//!
//! A queue that has buffered messages has a [`sender`] task, which keeps one request in flight. That preserves the order
//! also at RocketMQ's brokers and at proxies, which process the requests of one connection in parallel.
//!
//! A message is encoded straight into its queue's last [`batch`], and a successful response completes the whole batch in
//! one step. A message becomes a [`Delivery`] only if that [`attempt`] fails, or if hooks or traces need its receipt. It
//! is then retried and reported as it would be without batching.
//!
//! The lock of the [`Batcher`] is taken before those of a batch's results and of the latency faults.

mod attempt;
mod batch;
mod buffer;
mod packed;
mod sender;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raptormq_protocol::body::MessageQueue;
use raptormq_protocol::message::properties::name;

pub(super) use self::batch::SendOptions;
use self::batch::{Batch, Terms};
use self::buffer::Buffer;
use self::sender::Sender;
use super::capacity::Permit;
use super::dispatch::Delivery;
use super::outgoing::{self, Kind};
use super::send::Target;
use super::timing::Timing;
use super::{Ack, ProducerSettings, Shared};
use crate::clock;
use crate::error::Result;
use crate::message::Message;
use crate::names::RETRY_PREFIX;
use crate::route::{PublishQueue, Route};

/// When a batch is sent.
#[derive(Clone, Copy, Default)]
pub(super) struct BatchLimits {
    pub(super) bytes_max: usize,
    pub(super) linger: Duration,
}

/// How automatic batching treats a send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BatchMode {
    /// The producer does not batch.
    Off,
    /// The message may share a request with its neighbors.
    Batched,
    /// The send needs its own request, and keeps its place in the queue's order.
    Alone,
    /// The broker stores the message later or elsewhere, so it waits for its queue only if the application chose that.
    Redirected,
}

impl BatchMode {
    /// The mode of a message, unless it gets compressed.
    #[inline]
    pub(super) fn of(settings: &ProducerSettings, message: &Message, kind: Kind) -> BatchMode {
        // Brokers and proxies act on other reserved properties only in a request's header, or for its whole batch.
        let is_plain = |name: &str| match name {
            name::TAGS | name::KEYS | name::TRACE_CONTEXT => true,
            name::PRIORITY | name::LITE_TOPIC => false,
            _ => !name::ALL.contains(&name),
        };
        let has = |name| message.get(name).is_some();
        if settings.batch_limits.is_none() {
            BatchMode::Off
        } else if kind != Kind::Normal {
            BatchMode::Redirected
        } else if message.property_names().all(is_plain)
            && !message.topic().starts_with(RETRY_PREFIX)
            && outgoing::fits_batch_format(message)
        {
            BatchMode::Batched
        } else if message.is_delayed() || has(name::PRIORITY) || has(name::INNER_MULTI_DISPATCH) {
            BatchMode::Redirected
        } else {
            BatchMode::Alone
        }
    }

    /// Whether a send passes through its queue's buffer. `is_bound` means that its target is not round-robin.
    pub(super) fn is_buffered(self, is_bound: bool) -> bool {
        match self {
            BatchMode::Off => false,
            BatchMode::Batched | BatchMode::Alone => true,
            BatchMode::Redirected => is_bound,
        }
    }
}

/// A message to be added to a batch.
struct Addition<'a> {
    /// Includes the namespace.
    topic: &'a str,
    message: &'a Message,
    terms: Terms,
    /// Set if the message had to wait for capacity or a route. Otherwise its timeout begins in the batch.
    waited: Option<&'a Timing>,
}

impl<'a> Addition<'a> {
    #[inline]
    fn new(topic: &'a str, message: &'a Message, options: SendOptions, waited: Option<&'a Timing>) -> Addition<'a> {
        let terms =
            Terms { born_timestamp_ms: clock::now_ms(), options, is_keyless: message.get(name::KEYS).is_none() };
        Addition { topic, message, terms, waited }
    }
}

impl Shared {
    /// Adds a valid round-robin message to the current batch, if that has room and there is capacity. Most sends end here,
    /// without the cost of a future.
    #[inline]
    pub(super) fn try_add_to_batch(&self, message: &Message, options: SendOptions) -> Option<Ack> {
        if options.is_bound {
            return None;
        }
        let topic = outgoing::full_topic(&self.client, &self.settings, message.topic(), Kind::Normal);
        let permit = self.capacity.try_take(message.body().len())?;
        self.add_to_sticky(&Addition::new(&topic, message, options, None), permit).ok()
    }

    /// Adds a valid message to a batch. The waits are boxed, because they are rare and would enlarge every send's future.
    pub(super) async fn add_to_batch(
        self: &Arc<Self>,
        message: &Message,
        target: Target,
        options: SendOptions,
    ) -> Result<Ack> {
        let topic = outgoing::full_topic(&self.client, &self.settings, message.topic(), Kind::Normal);
        let start = || Timing::start(&self.settings, options.timeout);
        let mut waited = None;
        let mut permit = match self.capacity.try_take(message.body().len()) {
            Some(permit) => permit,
            None => Box::pin(self.wait_for_capacity(message.body().len(), waited.insert(start()))).await?,
        };
        if !options.is_bound {
            match self.add_to_sticky(&Addition::new(&topic, message, options, waited.as_ref()), permit) {
                Ok(ack) => return Ok(ack),
                Err(unused) => permit = unused,
            }
        }
        let to = match self.complete_route(&topic, &target) {
            Some(route) if options.is_bound => self.select_queue(&route, target)?,
            Some(route) => self.choose_by_backlog(&topic, &route).clone(),
            None => Box::pin(self.wait_for_queue(&topic, target, waited.get_or_insert_with(start))).await?,
        };
        let addition = Addition::new(&topic, message, options, waited.as_ref());
        Ok(self.fill_buffer(&topic, &to, |topic, index| topic.append(self, index, &addition, permit)))
    }

    /// Selects the next queue round-robin, but skips those with more than the average backlog. Otherwise the batches for
    /// a slow broker would use up the producer's capacity, and stop the sends to all others.
    fn choose_by_backlog<'r>(&self, topic: &str, route: &'r Route) -> &'r Arc<PublishQueue> {
        let next = self.choose(route, None);
        let state = self.batcher.state.lock();
        let Some(topic) = state.topics.get(topic).filter(|topic| topic.backlog(next) > 0) else { return next };
        let average = topic.buffers.iter().map(Buffer::backlog).sum::<usize>() / route.publish.len();
        let others = (1..route.publish.len()).map(|_| self.choose(route, None));
        std::iter::once(next).chain(others).find(|to| topic.backlog(to) <= average).unwrap_or(next)
    }

    /// Adds a message to the batch at which round-robin stays. Returns the permit if it must move on.
    #[inline(always)]
    fn add_to_sticky<'p>(&self, addition: &Addition<'_>, permit: Permit<'p>) -> Result<Ack, Permit<'p>> {
        let mut state = self.batcher.state.lock();
        let Some(topic) = state.topics.get_mut(addition.topic) else { return Err(permit) };
        let Some(buffer) = topic.buffers.get_mut(topic.sticky_index) else { return Err(permit) };
        let Some(batch) = buffer.batches.back().filter(|batch| batch.is_sticky) else { return Err(permit) };
        let added = if batch.accepts(self, addition) {
            Ok(buffer.append(self, addition, permit))
        } else {
            // In this queue, the message would linger alone behind the full batch.
            topic.expected_bytes = buffer.seal().unwrap_or(topic.expected_bytes);
            Err(permit)
        };
        let wakeup = buffer.take_wakeup();
        drop(state);
        if let Some(wakeup) = wakeup {
            wakeup.notify_one();
        }
        added
    }

    /// Buffers a delivery that has capacity and a queue, and needs its own request.
    pub(super) fn buffer_alone(self: &Arc<Self>, delivery: Box<Delivery>) {
        let topic = delivery.outgoing.topic.clone();
        let to = delivery.last_attempt().clone();
        self.fill_buffer(&topic, &to, |topic, index| topic.buffers[index].push(Batch::alone(delivery)));
    }

    /// Calls `fill` with the topic and the index of a queue's buffer, and then starts or wakes its sender.
    fn fill_buffer<T>(
        self: &Arc<Self>,
        name: &str,
        to: &Arc<PublishQueue>,
        fill: impl FnOnce(&mut Topic, usize) -> T,
    ) -> T {
        let mut state = self.batcher.state.lock();
        let topic = match state.topics.get_mut(name) {
            Some(topic) => topic,
            None => state.topics.entry(name.to_owned()).or_default(),
        };
        let mut sender = None;
        let index = topic.find(&to.queue).unwrap_or_else(|index| {
            let buffer = Buffer::new(to.clone());
            sender = Some(Sender::new(self.clone(), name, &buffer));
            topic.insert(index, buffer);
            index
        });
        let filled = fill(topic, index);
        let wakeup = topic.buffers[index].take_wakeup();
        drop(state);
        match (sender, wakeup) {
            (Some(sender), _) => sender.start(),
            (None, Some(wakeup)) => wakeup.notify_one(),
            (None, None) => {}
        }
        filled
    }
}

/// The buffers of a producer, which stay empty unless it batches. `max_in_flight` bounds their content.
pub(super) struct Batcher {
    limits: BatchLimits,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Has an entry for each topic that was sent to, like the route cache.
    topics: BTreeMap<String, Topic>,
    /// The number of [`Flushing`] guards.
    flush_count: usize,
}

#[derive(Default)]
struct Topic {
    /// The queues that have a sender, sorted by [`sort_key`].
    buffers: Vec<Buffer>,
    /// The buffer that got the last round-robin message. It gets more until its batch is full, sent or overdue.
    sticky_index: usize,
    /// The size of the batch that was sealed last. Only the next one allocates as much, which bounds the unused memory.
    expected_bytes: usize,
    /// Whether a message without a key has been stored, which shows that the topic is not compacted. Until then such
    /// messages are sent alone: in a batch for a compacted topic, RocketMQ would acknowledge and never deliver them.
    accepts_keyless: bool,
}

impl Batcher {
    pub(super) fn new(limits: BatchLimits) -> Batcher {
        Batcher { limits, state: Mutex::default() }
    }

    /// Suspends lingering for as long as the guard lives.
    pub(super) fn flush(&self) -> Flushing<'_> {
        let mut state = self.state.lock();
        state.flush_count += 1;
        let buffers = state.topics.values().flat_map(|topic| &topic.buffers);
        let wakeups: Vec<_> = buffers.filter(|buffer| !buffer.is_sending).map(|buffer| buffer.wakeup.clone()).collect();
        drop(state);
        wakeups.iter().for_each(|wakeup| wakeup.notify_one());
        Flushing(self)
    }
}

/// See [`Batcher::flush`].
pub(super) struct Flushing<'a>(&'a Batcher);

impl Drop for Flushing<'_> {
    fn drop(&mut self) {
        self.0.state.lock().flush_count -= 1;
    }
}

impl Topic {
    /// The index of a queue's buffer, or else where to insert it.
    fn find(&self, queue: &MessageQueue) -> Result<usize, usize> {
        self.buffers.binary_search_by(|buffer| sort_key(&buffer.to.queue).cmp(&sort_key(queue)))
    }

    fn backlog(&self, to: &PublishQueue) -> usize {
        self.find(&to.queue).map_or(0, |index| self.buffers[index].backlog())
    }

    fn insert(&mut self, index: usize, buffer: Buffer) {
        self.sticky_index += usize::from(index <= self.sticky_index);
        self.buffers.insert(index, buffer);
    }

    fn remove(&mut self, index: usize) -> Buffer {
        self.sticky_index -= usize::from(index < self.sticky_index);
        self.buffers.remove(index)
    }

    /// Appends a message to a buffer, in a new batch if necessary.
    fn append(&mut self, shared: &Shared, index: usize, addition: &Addition<'_>, permit: Permit<'_>) -> Ack {
        let buffer = &mut self.buffers[index];
        if !buffer.batches.back().is_some_and(|batch| batch.accepts(shared, addition)) {
            let expected_bytes = buffer.seal().unwrap_or_else(|| std::mem::take(&mut self.expected_bytes));
            buffer.push(Batch::open(shared, addition, expected_bytes));
        }
        if !addition.terms.options.is_bound {
            self.sticky_index = index;
        }
        buffer.append(shared, addition, permit)
    }
}

fn sort_key(queue: &MessageQueue) -> (i32, &str) {
    (queue.queue_id, &queue.broker_name)
}
