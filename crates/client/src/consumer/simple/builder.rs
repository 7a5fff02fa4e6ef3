//! Configuration and startup of a [`SimpleConsumer`].

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raptormq_protocol::heartbeat::{ConsumeType, ConsumerData, MessageModel};
use tokio::sync::{Notify, watch};

use super::{Shared, SimpleConsumer, fetch, upkeep};
use crate::client::Client;
use crate::clock::{self, TIMEOUT_MAX};
use crate::consumer::builder::Subscriptions;
use crate::consumer::{ConsumeFrom, JoinGuard, check_filter, commands};
use crate::error::{Error, Result};
use crate::join::join_all;
use crate::names;
use crate::shutdown::Shutdown;

const INVISIBLE_TIME: Duration = Duration::from_secs(30);
/// Brokers check for expired messages about once a second.
const INVISIBLE_TIME_MIN: Duration = Duration::from_secs(1);

/// The settings of a simple consumer.
pub(super) struct Settings {
    pub(super) group: String,
    pub(super) from: ConsumeFrom,
    pub(super) invisible_time: Duration,
    /// Whether to pop in order even if the group is not configured to.
    pub(super) is_ordered: bool,
    /// Overrides the group's `retryMaxTimes`.
    pub(super) redeliveries_max: Option<u16>,
    /// Whether the receiver is a [`PopConsumer`](crate::PopConsumer), which learns of each failed attempt.
    pub(super) has_handler: bool,
}

/// Configures a [`SimpleConsumer`]. Created by [`Client::simple_consumer`].
#[must_use = "call start() to start the consumer"]
pub struct SimpleConsumerBuilder {
    client: Client,
    settings: Settings,
    subscriptions: Subscriptions,
}

impl SimpleConsumerBuilder {
    pub(crate) fn new(client: Client, group: &str) -> SimpleConsumerBuilder {
        let settings = Settings {
            group: client.with_namespace(group).into_owned(),
            from: ConsumeFrom::Last,
            invisible_time: INVISIBLE_TIME,
            is_ordered: false,
            redeliveries_max: None,
            has_handler: false,
        };
        SimpleConsumerBuilder { client, settings, subscriptions: Subscriptions::default() }
    }

    pub(in crate::consumer) fn with_handler(mut self) -> SimpleConsumerBuilder {
        self.settings.has_handler = true;
        self
    }

    /// Subscribes to a topic with a tag filter, such as `"TagA || TagB"`, or `"*"` for all messages. All members of a
    /// group must use the same filter, because a message that one member filters out is skipped for all.
    pub fn subscribe(mut self, topic: impl Into<String>, tags: impl Into<String>) -> SimpleConsumerBuilder {
        self.subscriptions.tags(topic.into(), tags.into());
        self
    }

    /// Subscribes to a topic with an SQL92 filter on message properties, which the broker evaluates.
    pub fn subscribe_sql(mut self, topic: impl Into<String>, condition: impl Into<String>) -> SimpleConsumerBuilder {
        self.subscriptions.sql(topic.into(), condition.into());
        self
    }

    /// Sets where a new group starts: [`ConsumeFrom::First`], or by default [`ConsumeFrom::Last`]. With the latter,
    /// brokers start at the first message of a queue if it is still in memory, and otherwise at its last message.
    pub fn from(mut self, from: ConsumeFrom) -> SimpleConsumerBuilder {
        self.settings.from = from;
        self
    }

    /// Sets how long a received message stays invisible to the group before it is delivered again. Defaults to 30 s;
    /// the minimum is 1 s. [`Delivery::change_invisible_time`](crate::Delivery::change_invisible_time) changes it for
    /// one message.
    #[doc(alias = "invisibleDuration")]
    pub fn invisible_time(mut self, time: Duration) -> SimpleConsumerBuilder {
        self.settings.invisible_time = time.clamp(INVISIBLE_TIME_MIN, TIMEOUT_MAX);
        self
    }

    /// Receives each message group in order: the group gets a message once the earlier ones of its message group are
    /// acknowledged. Messages without a message group keep the order of their queue. This is the default for a FIFO
    /// topic, and for a group with `consumeMessageOrderly`.
    ///
    /// Reading a group's settings needs the `Get` permission under access control 2.0. Without it, the consumer logs a
    /// warning and assumes a group with default settings.
    pub fn orderly(mut self) -> SimpleConsumerBuilder {
        self.settings.is_ordered = true;
        self
    }

    /// Sets how often a message is redelivered before it moves to the dead-letter topic, `%DLQ%<group>`. Defaults to
    /// the group's `retryMaxTimes`.
    pub fn max_redeliveries(mut self, times: u16) -> SimpleConsumerBuilder {
        self.settings.redeliveries_max = Some(times);
        self
    }

    /// Joins the group. No message is taken before the first [`receive`](SimpleConsumer::receive). A topic that does
    /// not exist yet is read from its first message once it does.
    ///
    /// Cancel safe: if the future is dropped, the consumer leaves the group and can be started again.
    ///
    /// # Errors
    /// [`InvalidArgument`](crate::ErrorKind::InvalidArgument) if a name or filter is invalid, there is no subscription,
    /// or this client already has a consumer in the group. Also fails if no name server responds, or if all brokers of
    /// a topic reject the consumer, as those of RocketMQ 4.x do.
    pub async fn start(self) -> Result<SimpleConsumer> {
        let SimpleConsumerBuilder { client, settings, subscriptions } = self;
        names::check_group(&settings.group)?;
        if subscriptions.is_empty() {
            return Err(Error::invalid("the consumer has no subscription: call subscribe()"));
        }
        if matches!(settings.from, ConsumeFrom::Time(_)) {
            return Err(Error::invalid(
                "a simple consumer cannot start at a time: use ConsumeFrom::First, or mqadmin resetOffsetByTime",
            ));
        }
        let shared = Arc::new(Shared {
            subscriptions: subscriptions.parse(&client, None)?,
            client,
            settings,
            started_ms: clock::now_ms(),
            sources: Mutex::default(),
            popped: Mutex::default(),
            changed: Notify::new(),
            stopped: watch::channel(false).0,
            shutdown: Shutdown::default(),
        });
        // Before the first heartbeat, which RocketMQ 4.x could not decode.
        Box::pin(check_brokers(&shared)).await?;
        let (client, route_changed) = (&shared.client, Arc::new(Notify::new()));
        let (calls, called) = commands::channel();
        client.registry().add_consumer(shared.consumer_data(), route_changed.clone(), calls)?;
        JoinGuard { client, group: &shared.settings.group }.register().await;
        shared.spawn_until_stopped(upkeep::run(shared.clone(), route_changed, called));
        Ok(SimpleConsumer { shared })
    }
}

/// Finds the sources and pops no messages from each, which checks the request and sets a new group's offsets.
async fn check_brokers(shared: &Arc<Shared>) -> Result<()> {
    let Shared { client, settings, .. } = &**shared;
    for (topic, filter) in &shared.subscriptions {
        if let Some(route) = client.subscribe_route(topic).await? {
            check_filter(client, &route, &settings.group, filter).await?;
            shared.sources.lock().follow(client, topic, &route, false);
        }
    }
    let sources: Vec<_> = std::iter::from_fn(|| shared.sources.lock().begin_pop()).collect();
    join_all(sources.iter().map(|source| fetch::probe(shared, source))).await;
    shared.sources.lock().take_rejection()
}

impl Shared {
    /// The consumer's entry in a heartbeat.
    fn consumer_data(&self) -> ConsumerData {
        ConsumerData {
            consume_from_where: self.settings.from.on_wire(),
            consume_type: ConsumeType::ConsumePop,
            group_name: self.settings.group.clone(),
            message_model: MessageModel::Clustering,
            subscription_data_set: self.subscriptions.values().cloned().collect(),
            unit_mode: false,
        }
    }
}
