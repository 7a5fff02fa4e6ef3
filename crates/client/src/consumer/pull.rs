//! The task that pulls from one queue.

use std::sync::Arc;
use std::time::Duration;

use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::heartbeat::SubscriptionData;
use tokio::time::Instant;

use super::calls::{self, Pull, PullOutcome, Pulled};
use super::pace::{self, EmptyPulls};
use super::process_queue::{PendingMessage, ProcessQueue};
use super::{Shared, Sink, work};
use crate::error::{Error, ErrorKind, Result};
use crate::route::MASTER_ID;
use crate::view::MessageView;

/// Pause after a pull that failed.
pub(crate) const ERROR_PAUSE: Duration = Duration::from_secs(1);
/// The backoff after flow control.
const FLOW_CONTROL_PAUSE: Duration = Duration::from_millis(20);

/// Pulls until the queue is revoked.
pub(super) async fn pull_loop(shared: Arc<Shared>, queue: Arc<ProcessQueue>, offset: i64) {
    let mut puller = Puller { shared, queue: queue.clone(), offset, broker_id: MASTER_ID, failing: None };
    tokio::select! {
        biased;
        () = queue.dropped() => {}
        () = puller.run() => {}
    }
}

/// Whether a message has one of the tags subscribed to.
pub(crate) fn has_tag(subscription: &SubscriptionData, message: &MessageView) -> bool {
    subscription.tags_set.is_empty() || message.tag().is_some_and(|tag| subscription.tags_set.contains(tag))
}

struct Puller {
    shared: Arc<Shared>,
    queue: Arc<ProcessQueue>,
    /// The offset for the next pull.
    offset: i64,
    /// Member of the broker group to pull from.
    broker_id: i64,
    /// The last failure, so that a persistent one is not logged every second.
    failing: Option<(ErrorKind, Option<ResponseCode>)>,
}

impl Puller {
    async fn run(&mut self) {
        let mut empty_pulls = EmptyPulls::default();
        loop {
            self.queue.wait_for_capacity().await;
            self.shared.wait_for_capacity().await;
            let began = Instant::now();
            match self.pull().await {
                Ok(pulled) => {
                    self.failing = None;
                    let now = Instant::now();
                    let found = pulled.count();
                    if found > 0 {
                        self.queue.counters.pulled(found, now - began);
                    }
                    let has_advanced = pulled.next_offset != self.offset;
                    let may_gather = self.shared.pace.note(found, pulled.next_offset < pulled.max_offset, now);
                    self.take(pulled).await;
                    empty_pulls.back_off(has_advanced, now - began).await;
                    let settings = &self.shared.settings;
                    if !settings.pull_interval.is_zero() {
                        tokio::time::sleep(settings.pull_interval).await;
                    } else if may_gather && !settings.pulls_at_once {
                        tokio::time::sleep(pace::PAUSE).await;
                    }
                }
                Err(error) => self.recover(error).await,
            }
        }
    }

    async fn pull(&self) -> Result<Pulled> {
        let Shared { client, settings, subscriptions, local_offsets, .. } = &*self.shared;
        let queue = &self.queue.queue;
        let no_route = || Error::new(ErrorKind::NoRoute, format!("no broker is available for {queue}"));
        let route = client.known_route(&queue.topic).ok_or_else(no_route)?;
        let (broker_id, address) = route.member_for(queue, self.broker_id).ok_or_else(no_route)?;
        // Manually assigned queues have no subscription at the broker, so each pull carries the filter.
        let (subscription, own) = match (subscriptions.get(&queue.topic), &self.shared.sink) {
            (Some(subscription), _) => (subscription, None),
            (None, Sink::PollBuffer(ready)) => (&ready.filter, Some(&*ready.filter.sub_string)),
            (None, _) => return Err(no_route()),
        };
        // Piggyback a commit only to a master, and only if the group stores its offsets on the broker.
        let handles = !matches!(self.shared.sink, Sink::PollBuffer(_));
        let commits = broker_id == MASTER_ID && local_offsets.is_none() && handles;
        // RocketMQ would store the logical offset of a static topic as a physical one.
        let commits = commits && !crate::names::is_logical_broker(&queue.broker_name);
        let commit_offset = self.queue.commit_offset().filter(|_| commits);
        let pull = Pull {
            group: &settings.group,
            queue,
            offset: self.offset,
            commit_offset,
            messages_max: settings.pull_batch.into(),
            bytes_max: settings.pull_bytes as i32,
            suspend: self.shared.suspend_time(),
            is_lite: !handles && own.is_none(),
            subscription: own,
            expression_type: &subscription.expression_type,
            sub_version: subscription.sub_version,
            adds_offset_range: true,
            restore_topic: &|message| self.shared.restore_topic(message),
        };
        let pulled = calls::pull(client, address, &pull).await.map_err(|error| error.with_broker(address))?;
        if let Some(offset) = commit_offset
            && !pulled.is_unserved
        {
            self.queue.set_committed(offset);
        }
        Ok(pulled)
    }

    /// Dispatches the pulled messages and advances the offset.
    async fn take(&mut self, pulled: Pulled) {
        let Pulled { outcome, next_offset, suggested_broker_id, .. } = pulled;
        match outcome {
            PullOutcome::Found(mut messages) => {
                self.retain_subscribed(&mut messages);
                let sizes = messages.iter().map(MessageView::queue_offset).zip(MessageView::held_bytes(&messages));
                let delivery_tags = self.queue.add(sizes, next_offset);
                self.shared.dispatch(&self.queue, delivery_tags.into_iter().zip(messages).collect());
            }
            PullOutcome::Nothing => drop(self.queue.add([], next_offset)),
            PullOutcome::OffsetIllegal => {
                // A broker also announces a reset in this way, even to a consumer that has started at the new offset.
                if next_offset != self.offset {
                    tracing::warn!(queue = %self.queue.queue, from = self.offset, to = next_offset, "offset out of range; resetting it");
                }
                self.queue.reset(next_offset);
                self.shared.auto_commit(std::slice::from_ref(&self.queue)).await;
            }
        }
        self.offset = next_offset;
        self.broker_id = suggested_broker_id;
    }

    /// Keeps the messages that have a subscribed tag. Brokers compare only the hashes.
    fn retain_subscribed(&self, messages: &mut Vec<MessageView>) {
        match (self.shared.subscriptions.get(&self.queue.queue.topic), &self.shared.sink) {
            (Some(subscription), _) => messages.retain(|message| has_tag(subscription, message)),
            (None, Sink::PollBuffer(ready)) => messages.retain(|message| has_tag(&ready.filter, message)),
            (None, _) => {}
        }
    }

    async fn recover(&mut self, error: Error) {
        let failing = Some((error.kind(), error.code()));
        if self.failing != failing {
            tracing::warn!(group = self.shared.settings.group, queue = %self.queue.queue, %error, "pull failed");
            self.failing = failing;
        }
        match error.code() {
            Some(ResponseCode::FLOW_CONTROL) => return tokio::time::sleep(FLOW_CONTROL_PAUSE).await,
            // The broker lacks the subscription: the registration expired or a heartbeat was lost.
            Some(ResponseCode::SUBSCRIPTION_NOT_EXIST | ResponseCode::SUBSCRIPTION_NOT_LATEST) => {
                if let Some(address) = error.broker() {
                    self.shared.client.heartbeat_to(address).await;
                }
            }
            // A master that has been demoted to a slave responds with SYSTEM_BUSY, and another broker at its address
            // with SERVICE_NOT_AVAILABLE.
            None
            | Some(
                ResponseCode::SYSTEM_BUSY | ResponseCode::SERVICE_NOT_AVAILABLE | ResponseCode::NOT_LEADER_FOR_QUEUE,
            ) => {
                self.shared.client.suspect_route(&self.queue.queue.topic);
                self.queue.forget_commit();
            }
            Some(_) => {}
        }
        // The failed broker may be the slave that the master suggested.
        self.broker_id = MASTER_ID;
        tokio::time::sleep(ERROR_PAUSE).await;
    }
}

impl Shared {
    /// Waits until the consumer is not suspended and its poll buffer, if any, has capacity.
    async fn wait_for_capacity(&self) {
        let mut suspended = self.suspended.subscribe();
        // The sender lives as long as `self`.
        let _ = suspended.wait_for(|suspended| !*suspended).await;
        if let Sink::PollBuffer(ready) = &self.sink {
            ready.wait_for_capacity().await;
        }
    }

    /// Passes messages to the sink.
    fn dispatch(self: &Arc<Self>, queue: &Arc<ProcessQueue>, messages: Vec<PendingMessage>) {
        if messages.is_empty() {
            return;
        }
        match &self.sink {
            Sink::Concurrent(concurrent) => work::put(self, concurrent, queue, messages),
            Sink::Ordered(_) => queue.put(messages),
            Sink::PollBuffer(ready) => ready.put(queue, messages),
        }
    }

    /// The long poll timeout.
    fn suspend_time(&self) -> Duration {
        match &self.sink {
            Sink::PollBuffer(_) => calls::LITE_PULL_SUSPEND,
            _ => calls::SUSPEND,
        }
    }
}
