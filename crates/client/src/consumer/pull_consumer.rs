//! [`PullConsumer`]: a polled consumer, whose queues are assigned by the group or by the application.
//!
//! Java: `DefaultLitePullConsumer`.

use std::collections::{BTreeSet, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use raptormq_protocol::body::MessageQueue;
use raptormq_protocol::heartbeat::{ConsumeType, EXPRESSION_TAG, SUBSCRIBE_ALL, SubscriptionData};
use raptormq_remoting::task;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::allocate::Allocation;
use super::builder::{Settings, Subscriptions};
use super::process_queue::{DeliveryTag, PendingMessage, ProcessQueue};
use super::{ConsumeFrom, Shared, Sink, abandon, calls, shut_down};
use crate::client::Client;
use crate::clock;
use crate::error::{Error, ErrorKind, Result};
use crate::names;
use crate::view::MessageView;

/// The default limit for buffered messages across all queues (Java: `pullThresholdForAll`).
const WAITING_MAX: usize = 10_000;

/// Configures a [`PullConsumer`]. Created by [`Client::pull_consumer`].
#[must_use = "call start() to start the consumer"]
pub struct PullConsumerBuilder {
    client: Client,
    settings: Settings,
    subscriptions: Subscriptions,
    offsets_home: Option<PathBuf>,
    /// The tag filter for manually assigned queues.
    assigned_tags: String,
    waiting_max: usize,
}

impl PullConsumerBuilder {
    pub(crate) fn new(client: Client, group: String) -> PullConsumerBuilder {
        let settings = Settings { pull_batch: 10, consume_type: ConsumeType::ConsumeActively, ..Settings::new(group) };
        PullConsumerBuilder {
            client,
            settings,
            subscriptions: Subscriptions::default(),
            offsets_home: None,
            assigned_tags: SUBSCRIBE_ALL.to_owned(),
            waiting_max: WAITING_MAX,
        }
    }

    /// Subscribes to a topic with a tag filter, such as `"TagA || TagB"`, or `"*"` for all messages. The members of the
    /// group share its queues. Without a subscription, choose the queues with [`PullConsumer::assign`].
    pub fn subscribe(mut self, topic: impl Into<String>, tags: impl Into<String>) -> PullConsumerBuilder {
        self.subscriptions.tags(topic.into(), tags.into());
        self
    }

    /// Subscribes to a topic with an SQL92 filter on message properties, which the broker evaluates.
    pub fn subscribe_sql(mut self, topic: impl Into<String>, condition: impl Into<String>) -> PullConsumerBuilder {
        self.subscriptions.sql(topic.into(), condition.into());
        self
    }

    /// Sets the tag filter for queues chosen with [`PullConsumer::assign`]. Defaults to all messages.
    #[doc(alias = "setSubExpressionForAssign")]
    pub fn assigned_tags(mut self, tags: impl Into<String>) -> PullConsumerBuilder {
        self.assigned_tags = tags.into();
        self
    }

    /// Delivers every message to every member of the group. Offsets are stored locally.
    pub fn broadcast(mut self) -> PullConsumerBuilder {
        self.settings.broadcast = true;
        self
    }

    /// Sets the directory in which a broadcasting group stores its offsets, under `.rocketmq_offsets`. Defaults to the
    /// home directory.
    pub fn offsets_home(mut self, directory: impl Into<PathBuf>) -> PullConsumerBuilder {
        self.offsets_home = Some(directory.into());
        self
    }

    /// Sets where the group starts in a queue without a committed offset. Defaults to [`ConsumeFrom::Last`].
    pub fn from(mut self, from: ConsumeFrom) -> PullConsumerBuilder {
        self.settings.from = from;
        self
    }

    /// Sets how queues are assigned to the members of the group. Defaults to [`Allocation::Averagely`].
    pub fn allocation(mut self, allocation: Allocation) -> PullConsumerBuilder {
        self.settings.allocation = allocation;
        self
    }

    /// Sets the maximum number of messages per pull, and therefore per poll, from 1 to 1024. Defaults to 10.
    #[doc(alias = "setPullBatchSize")]
    pub fn pull_batch(mut self, messages: u16) -> PullConsumerBuilder {
        self.settings.pull_batch = messages.clamp(1, 1024);
        self
    }

    /// See [`ConsumerBuilder::pull_at_once`](crate::ConsumerBuilder::pull_at_once).
    pub fn pull_at_once(mut self) -> PullConsumerBuilder {
        self.settings.pulls_at_once = true;
        self
    }

    /// Limits the number and total size of buffered messages per queue. Defaults to 1000 messages and 100 MiB.
    pub fn max_cached(mut self, messages: usize, bytes: usize) -> PullConsumerBuilder {
        (self.settings.limits.messages_max, self.settings.limits.bytes_max) = (messages, bytes);
        self
    }

    /// Limits the number of buffered messages across all queues. Defaults to 10,000.
    #[doc(alias = "setPullThresholdForAll")]
    pub fn max_cached_of_all(mut self, messages: usize) -> PullConsumerBuilder {
        self.waiting_max = messages.max(1);
        self
    }

    /// Commits only when [`PullConsumer::commit`] is called. By default, offsets are committed every 5 s, and a batch
    /// is included once the next poll has started.
    ///
    /// If a queue moves to another member, that member resumes at the last commit. A new group that starts at the end
    /// of a queue commits that offset immediately, so that no later message is skipped.
    #[doc(alias = "setAutoCommit")]
    pub fn manual_commit(mut self) -> PullConsumerBuilder {
        self.settings.auto_commit = false;
        self
    }

    /// Sets the interval between automatic commits. Defaults to 5 s; the minimum is 10 ms.
    #[doc(alias = "setAutoCommitIntervalMillis")]
    pub fn commit_interval(mut self, interval: Duration) -> PullConsumerBuilder {
        self.settings.commit_interval = interval.max(Duration::from_millis(10));
        self
    }

    /// Starts the consumer, which then prefetches messages in the background.
    ///
    /// # Errors
    /// See [`ConsumerBuilder::start`](crate::ConsumerBuilder::start).
    pub async fn start(mut self) -> Result<PullConsumer> {
        self.settings.enter_namespace(&self.client);
        names::check_group(&self.settings.group)?;
        let subscriptions = self.subscriptions.parse(&self.client, None)?;
        let filter = SubscriptionData::build("", &self.assigned_tags, EXPRESSION_TAG)
            .map_err(|error| Error::invalid(format!("invalid filter {:?}: {error}", self.assigned_tags)))?;
        let ready = PollBuffer {
            filter: SubscriptionData { sub_version: clock::now_ms(), ..filter },
            assigned: Mutex::new(self.subscriptions.is_empty().then(BTreeSet::new)),
            waiting_max: self.waiting_max,
            state: Mutex::default(),
            arrived: Notify::new(),
            capacity: Notify::new(),
        };
        let sink = Sink::PollBuffer(Box::new(ready));
        let shared = Shared::start(self.client, self.settings, subscriptions, sink, self.offsets_home).await?;
        Ok(PullConsumer { shared })
    }
}

/// The messages that are ready to be polled.
pub(super) struct PollBuffer {
    /// The filter for manually assigned queues.
    pub(super) filter: SubscriptionData,
    /// The manually assigned queues, or `None` if the group assigns them.
    assigned: Mutex<Option<BTreeSet<MessageQueue>>>,
    waiting_max: usize,
    state: Mutex<State>,
    /// Notified when messages arrive or become available to poll.
    arrived: Notify,
    /// Notified when messages are polled.
    capacity: Notify,
}

#[derive(Default)]
struct State {
    batches: VecDeque<Batch>,
    /// The number of messages in `batches`.
    waiting: usize,
    /// The messages returned by the last poll.
    polled: Option<(Arc<ProcessQueue>, Vec<DeliveryTag>)>,
}

struct Batch {
    queue: Arc<ProcessQueue>,
    messages: Vec<PendingMessage>,
}

impl PollBuffer {
    pub(super) fn assigned(&self) -> Option<BTreeSet<MessageQueue>> {
        self.assigned.lock().clone()
    }

    /// Waits until the buffer has capacity.
    pub(super) async fn wait_for_capacity(&self) {
        loop {
            // Many pull tasks wait here, and all of them may proceed.
            let capacity = self.capacity.notified();
            tokio::pin!(capacity);
            capacity.as_mut().enable();
            if self.state.lock().waiting < self.waiting_max {
                return;
            }
            capacity.await;
        }
    }

    pub(super) fn put(&self, queue: &Arc<ProcessQueue>, messages: Vec<PendingMessage>) {
        {
            let mut state = self.state.lock();
            state.waiting += messages.len();
            state.batches.push_back(Batch { queue: queue.clone(), messages });
        }
        self.arrived.notify_one();
    }

    /// Marks the messages of the last poll as done.
    fn finish_polled(&self) {
        let polled = self.state.lock().polled.take();
        if let Some((queue, delivery_tags)) = polled {
            queue.finish_all(delivery_tags, Instant::now());
        }
    }

    /// Takes the next batch from a queue that is not paused.
    fn take(&self) -> Option<Vec<MessageView>> {
        let taken = {
            let mut state = self.state.lock();
            let dropped = state.batches.iter().filter(|batch| batch.queue.is_dropped());
            let discarded: usize = dropped.map(|batch| batch.messages.len()).sum();
            state.batches.retain(|batch| !batch.queue.is_dropped());
            state.waiting -= discarded;
            let at = state.batches.iter().position(|batch| !batch.queue.is_paused());
            let batch = at.and_then(|at| state.batches.remove(at));
            state.waiting -= batch.as_ref().map_or(0, |batch| batch.messages.len());
            batch
        };
        self.capacity.notify_waiters();
        let Batch { queue, mut messages } = taken?;
        messages.retain(|(delivery_tag, _)| queue.is_wanted(*delivery_tag));
        let (delivery_tags, messages) = messages.into_iter().unzip();
        self.state.lock().polled = Some((queue, delivery_tags));
        Some(messages)
    }
}

/// A consumer that the application polls. It prefetches in the background and commits offsets for its group.
///
/// The messages of one poll count as consumed when the next poll starts, so poll from one task at a time.
/// [`commit`](PullConsumer::commit), [`seek`](PullConsumer::seek) and [`shutdown`](PullConsumer::shutdown) also mark
/// the last batch as consumed. It is redelivered after [`abort`](PullConsumer::abort), a drop or a crash.
///
/// ```no_run
/// # async fn example() -> raptormq_client::Result<()> {
/// use std::time::Duration;
///
/// use raptormq_client::{Client, ConsumeFrom};
///
/// let client = Client::connect("127.0.0.1:9876").await?;
/// let consumer = client.pull_consumer("etl").subscribe("TopicTest", "*").from(ConsumeFrom::First).start().await?;
/// loop {
///     let messages = consumer.poll(Duration::from_secs(5)).await?;
///     if messages.is_empty() {
///         break;
///     }
///     println!("{} messages", messages.len());
/// }
/// consumer.shutdown().await;
/// # Ok(())
/// # }
/// ```
#[must_use = "the consumer stops when it is dropped"]
#[doc(alias = "DefaultLitePullConsumer")]
#[doc(alias = "DefaultMQPullConsumer")]
pub struct PullConsumer {
    shared: Arc<Shared>,
}

impl PullConsumer {
    fn ready(&self) -> &PollBuffer {
        match &self.shared.sink {
            Sink::PollBuffer(ready) => ready,
            Sink::Concurrent(_) | Sink::Ordered(_) => unreachable!("a pull consumer has no handler"),
        }
    }

    /// Returns the next batch of messages, all from one queue, or an empty list on timeout. Marks the previous batch as
    /// consumed. Cancel safe.
    ///
    /// # Errors
    /// [`ErrorKind::Closed`] after [`shutdown`](PullConsumer::shutdown).
    pub async fn poll(&self, timeout: Duration) -> Result<Vec<MessageView>> {
        let ready = self.ready();
        ready.finish_polled();
        let deadline = Instant::now() + timeout.min(clock::TIMEOUT_MAX);
        loop {
            if self.shared.is_stopped() {
                return Err(Error::closed("consumer"));
            }
            if let Some(messages) = ready.take() {
                if messages.is_empty() {
                    continue;
                }
                return Ok(messages);
            }
            tokio::select! {
                () = ready.arrived.notified() => {}
                () = self.shared.stopped() => {}
                () = tokio::time::sleep_until(deadline) => return Ok(Vec::new()),
            }
        }
    }

    /// The queues currently assigned to this consumer.
    pub fn assignment(&self) -> Vec<MessageQueue> {
        self.shared.assigned_queues()
    }

    /// Adds the namespace to a queue's topic.
    fn inner(&self, queue: &MessageQueue) -> MessageQueue {
        MessageQueue { topic: self.shared.client.with_namespace(&queue.topic).into_owned(), ..queue.clone() }
    }

    /// All queues of a topic.
    ///
    /// # Errors
    /// [`ErrorKind::TopicNotExist`] if the topic does not exist. Also fails if the name server request fails.
    #[doc(alias = "fetchMessageQueues")]
    pub async fn queues(&self, topic: &str) -> Result<Vec<MessageQueue>> {
        let client = &self.shared.client;
        let route = client.subscribe_route(&client.with_namespace(topic)).await?;
        let no_route = || Error::new(ErrorKind::TopicNotExist, format!("topic {topic} does not exist"));
        Ok(route.ok_or_else(no_route)?.subscribe.iter().map(|queue| client.queue_without_namespace(queue)).collect())
    }

    /// Consumes exactly these queues, regardless of the other members of the group. Replaces the previous assignment.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidArgument`] for a consumer with a subscription.
    pub async fn assign(&self, queues: impl IntoIterator<Item = MessageQueue>) -> Result<()> {
        {
            let mut assigned = self.ready().assigned.lock();
            let Some(assigned) = assigned.as_mut() else {
                return Err(Error::invalid("Subscribe and assign are mutually exclusive."));
            };
            *assigned = queues.into_iter().map(|queue| self.inner(&queue)).collect();
        }
        // Run in a task: if it were cancelled midway, it would revoke queues without committing them.
        let shared = self.shared.clone();
        let assigning = task::spawn_on(self.shared.client.runtime(), async move {
            // On failure, the rebalance task retries.
            if !shared.rebalance_all().await {
                shared.rebalance.notify_one();
            }
        });
        assigning.await.map_err(|error| Error::closed("client's runtime").with_source(error))
    }

    /// Moves to an offset in a queue, regardless of what was polled or committed.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidArgument`] if the queue is not assigned to this consumer or the offset is out of range. Also
    /// fails if the queue's offset range cannot be fetched.
    pub async fn seek(&self, queue: &MessageQueue, offset: i64) -> Result<()> {
        let (min, max) = (self.min_offset(queue).await?, self.max_offset(queue).await?);
        if !(min..=max).contains(&offset) {
            return Err(Error::invalid(format!(
                "Seek offset illegal, seek offset = {offset}, min offset = {min}, max offset = {max}"
            )));
        }
        self.ready().finish_polled();
        self.shared.restart(&self.inner(queue), offset).await?;
        self.ready().arrived.notify_one();
        Ok(())
    }

    /// Moves to the first message of a queue.
    ///
    /// # Errors
    /// See [`seek`](PullConsumer::seek).
    pub async fn seek_to_begin(&self, queue: &MessageQueue) -> Result<()> {
        self.seek(queue, self.min_offset(queue).await?).await
    }

    /// Moves past the last message of a queue.
    ///
    /// # Errors
    /// See [`seek`](PullConsumer::seek).
    pub async fn seek_to_end(&self, queue: &MessageQueue) -> Result<()> {
        self.seek(queue, self.max_offset(queue).await?).await
    }

    /// Stops pulling and polling these queues until [`resume`](PullConsumer::resume) is called. Unassigned queues are
    /// ignored.
    pub fn pause<'q>(&self, queues: impl IntoIterator<Item = &'q MessageQueue>) {
        self.set_paused(queues, true);
    }

    /// Resumes paused queues.
    pub fn resume<'q>(&self, queues: impl IntoIterator<Item = &'q MessageQueue>) {
        self.set_paused(queues, false);
        self.ready().arrived.notify_one();
    }

    fn set_paused<'q>(&self, queues: impl IntoIterator<Item = &'q MessageQueue>, is_paused: bool) {
        let owned = self.shared.queues.lock();
        let owned = queues.into_iter().filter_map(|queue| owned.get(&self.inner(queue)));
        owned.for_each(|queue| queue.set_paused(is_paused));
    }

    /// Commits all polled messages, including the last batch.
    ///
    /// # Errors
    /// The first error from a broker or, for a broadcasting group, from the offset file. The affected offsets are not
    /// committed.
    pub async fn commit(&self) -> Result<()> {
        self.ready().finish_polled();
        let queues: Vec<Arc<ProcessQueue>> = self.shared.queues.lock().values().cloned().collect();
        self.shared.try_commit(&queues).await.into_iter().next().map_or(Ok(()), Err)
    }

    /// Commits the given offsets for the group. This does not change the consumer's position.
    ///
    /// # Errors
    /// The first error from a broker or, for a broadcasting group, from the offset file.
    pub async fn commit_offsets(&self, offsets: impl IntoIterator<Item = (MessageQueue, i64)>) -> Result<()> {
        let offsets = offsets.into_iter().map(|(queue, offset)| (self.inner(&queue), offset)).collect();
        self.shared.commit_offsets(offsets).await
    }

    /// The group's committed offset for a queue, or `None` if it has none.
    ///
    /// # Errors
    /// Fails if the broker request fails.
    pub async fn committed(&self, queue: &MessageQueue) -> Result<Option<i64>> {
        if let Some(local) = &self.shared.local_offsets {
            return Ok(local.get(&self.inner(queue)));
        }
        let (address, queue) = self.find(queue).await?;
        calls::committed_offset(&self.shared.client, &address, &self.shared.settings.group, &queue).await
    }

    /// The offset after the messages that count as consumed. `None` if the queue is not assigned or has not been pulled
    /// yet.
    pub fn position(&self, queue: &MessageQueue) -> Option<i64> {
        self.shared.queues.lock().get(&self.inner(queue)).and_then(|queue| queue.commit_offset())
    }

    /// The offset of the first message in a queue that was stored at or after this time.
    ///
    /// # Errors
    /// Fails if the broker request fails.
    #[doc(alias = "offsetForTimestamp")]
    pub async fn offset_for_time(&self, queue: &MessageQueue, time: SystemTime) -> Result<i64> {
        let time_ms = time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as i64);
        let (address, queue) = self.find(queue).await?;
        calls::offset_by_time(&self.shared.client, &address, &queue, time_ms).await
    }

    async fn min_offset(&self, queue: &MessageQueue) -> Result<i64> {
        let (address, queue) = self.find(queue).await?;
        calls::min_offset(&self.shared.client, &address, &queue).await
    }

    async fn max_offset(&self, queue: &MessageQueue) -> Result<i64> {
        let (address, queue) = self.find(queue).await?;
        calls::max_offset(&self.shared.client, &address, &queue).await
    }

    /// Returns the address of a queue's master (or of a slave if there is none) and the queue with its namespace.
    async fn find(&self, queue: &MessageQueue) -> Result<(String, MessageQueue)> {
        self.queues(&queue.topic).await?;
        let queue = self.inner(queue);
        Ok((self.shared.master_or_slave(&queue)?.1, queue))
    }

    /// Stops pulling and leaves the group. Commits all polled messages, including the last batch, unless commits are
    /// [manual](PullConsumerBuilder::manual_commit).
    ///
    /// Idempotent. The shutdown continues if the future is dropped.
    pub async fn shutdown(&self) {
        self.ready().finish_polled();
        shut_down(&self.shared).await;
    }

    /// Like [`shutdown`](PullConsumer::shutdown), but leaves the last batch uncommitted, so that it is redelivered. Use
    /// this if processing it failed.
    pub async fn abort(&self) {
        self.ready().state.lock().polled = None;
        shut_down(&self.shared).await;
    }
}

impl Drop for PullConsumer {
    fn drop(&mut self) {
        abandon(&self.shared);
    }
}
