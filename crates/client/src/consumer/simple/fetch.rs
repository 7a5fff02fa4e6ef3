//! Pops from one source, and selects the messages that the application gets.

use std::sync::Arc;
use std::time::Duration;

use raptormq_protocol::attributes::is_consumed_in_order;
use raptormq_protocol::body::{MessageQueue, SubscriptionGroupConfig, TopicConfig};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::{
    GetSubscriptionGroupConfigRequestHeader, GetTopicConfigRequestHeader, PopMessageRequestHeader,
};
use raptormq_protocol::message::properties::name;
use raptormq_protocol::state::{CONSUMER_AGE_FIELD, LARGE_COUNT_FIELD, ORDERED_COUNT_FIELD};
use raptormq_remoting::{Request, Response};
use tokio::time::Instant;

use super::Shared;
use super::batch::{self, Popped};
use super::delivery::{Delivery, Lease};
use super::sources::{self, Outcome, Source};
use crate::clock;
use crate::consumer::ConsumeFrom;
use crate::error::{Error, ErrorKind, Result};
use crate::name_server::{CALL_TIMEOUT, read_body};
use crate::names::DEAD_LETTER_PREFIX;
use crate::view::encoded::Origin;

/// How long a group's settings are used before they are read again.
const GROUP_REFRESH: Duration = Duration::from_secs(30);
/// The maximum number of messages that RocketMQ returns for one pop, and any broker for an ordered pop.
const BATCH_MAX: usize = 32;
/// The queue id of a pop from a whole topic.
const ALL_QUEUES: i32 = -1;
/// The values of `initMode`: where a new group begins in a queue.
const FROM_FIRST: i32 = 0;
const FROM_LAST: i32 = 1;

/// What one pop from a source leaves for the next.
#[derive(Default)]
pub(super) struct Session {
    group: Option<Group>,
    /// The id of an ordered pop whose response was lost. The broker releases its messages for a pop that repeats it,
    /// instead of blocking their keys for the invisible time.
    attempt_id: Option<String>,
}

/// The group's settings for a topic on a broker, overridden by those of the consumer.
#[derive(Clone, Copy)]
struct Group {
    is_ordered: bool,
    redeliveries_max: i32,
    read_at: Instant,
}

impl Session {
    pub(super) fn is_ordered(&self) -> bool {
        self.group.is_some_and(|group| group.is_ordered)
    }

    pub(super) fn redeliveries_max(&self) -> Option<i32> {
        self.group.map(|group| group.redeliveries_max)
    }
}

/// Pops up to `count` messages into [`Shared::popped`].
pub(super) async fn pop(shared: Arc<Shared>, source: Arc<Source>, count: usize) {
    let popped = async {
        let (group, response) = request(&shared, &source, count).await?;
        if !response.is_success() {
            let unread = response.fields.get("restNum").and_then(|count| count.parse().ok());
            return Ok(Outcome::Empty { unread: unread.unwrap_or(0) });
        }

        let now = Instant::now();
        let messages = batch::decode(&response, origin(&shared, &source))?;
        let mut deliveries = Vec::with_capacity(messages.len());
        deliveries.extend(messages.into_iter().filter_map(|one| admit(&shared, &source, group, one, now)));
        shared.popped.lock().extend(deliveries);
        Ok(Outcome::Served)
    };
    let outcome = popped.await.unwrap_or_else(Outcome::Failed);
    shared.update_sources(|sources| {
        if let Some(watch) = sources.end_pop(&source, outcome) {
            shared.spawn_until_stopped(sources::watch(shared.clone(), source.clone(), watch));
        }
    });
}

/// Pops zero messages, and leaves the source ready.
pub(super) async fn probe(shared: &Shared, source: &Arc<Source>) {
    let outcome = request(shared, source, 0).await.map_or_else(Outcome::Failed, |_| Outcome::Served);
    let mut sources = shared.sources.lock();
    if sources.end_pop(source, outcome).is_some() {
        sources.end_watch(source, false);
    }
}

/// Sends a pop that does not wait. An unsuccessful response means that there are no messages.
async fn request(shared: &Shared, source: &Source, count: usize) -> Result<(Group, Response)> {
    let group = group(shared, source).await?;
    let new_id = || format!("{:032x}", shared.client.random_number());
    let attempt_id = group.is_ordered.then(|| source.session.lock().attempt_id.get_or_insert_with(new_id).clone());
    let filter = &shared.subscriptions[&source.topic];
    let wants_first = shared.settings.from == ConsumeFrom::First;
    let header = PopMessageRequestHeader {
        consumer_group: &shared.settings.group,
        topic: &source.topic,
        queue_id: ALL_QUEUES,
        max_msg_nums: if group.is_ordered { count.min(1) } else { count.min(BATCH_MAX) } as i32,
        invisible_time: shared.settings.invisible_time.as_millis() as i64,
        poll_time: 0,
        // With 0, the broker uses its own clock.
        born_time: 0,
        init_mode: if wants_first || source.is_late { FROM_FIRST } else { FROM_LAST },
        exp_type: Some(&filter.expression_type),
        exp: Some(&filter.sub_string),
        order: group.is_ordered,
        attempt_id: attempt_id.as_deref(),
    };
    let is_empty = |code| {
        matches!(
            code,
            ResponseCode::POLLING_TIMEOUT
                | ResponseCode::POLLING_FULL
                | ResponseCode::PULL_NOT_FOUND
                | ResponseCode::FLOW_CONTROL
        )
    };
    let mut request = Request::new(RequestCode::POP_MESSAGE).header(&header);
    if group.is_ordered {
        request = request.field(ORDERED_COUNT_FIELD, &count.min(BATCH_MAX).to_string());
    } else if count > BATCH_MAX {
        request = request.field(LARGE_COUNT_FIELD, &count.to_string());
    }
    if source.is_late && !wants_first {
        let age_ms = clock::now_ms().saturating_sub(shared.started_ms).max(0);
        request = request.field(CONSUMER_AGE_FIELD, &age_ms.to_string());
    }
    let response = source.master.call_accepting(request, CALL_TIMEOUT, is_empty).await.map_err(explain)?;
    source.session.lock().attempt_id = None;
    Ok((group, response))
}

fn explain(error: Error) -> Error {
    match error.code() {
        Some(ResponseCode::REQUEST_CODE_NOT_SUPPORTED) => error.with_advice(
            "a simple consumer needs RaptorMQ or RocketMQ 5; with RocketMQ 4.x, use Client::consumer or pull_consumer",
        ),
        Some(ResponseCode::SUBSCRIPTION_GROUP_NOT_EXIST) => error.with_advice("create it with raptormq group create"),
        _ => error,
    }
}

/// The group's settings, which are read from the broker if they are out of date.
async fn group(shared: &Shared, source: &Source) -> Result<Group> {
    let (settings, known) = (&shared.settings, source.session.lock().group);
    if let Some(group) = known.filter(|group| group.read_at.elapsed() < GROUP_REFRESH) {
        return Ok(group);
    }
    let header = GetSubscriptionGroupConfigRequestHeader { group: &settings.group };
    let request = Request::new(RequestCode::GET_SUBSCRIPTIONGROUP_CONFIG).header(&header);
    let config: SubscriptionGroupConfig = match source.master.call(request, CALL_TIMEOUT).await {
        Ok(response) => read_body(&response, &source.broker_name, "a group")?,
        Err(error) if error.kind() == ErrorKind::NotPermitted => {
            if known.is_none() {
                tracing::warn!(%error, "cannot read the group's settings; using the consumer's, or the defaults");
            }
            SubscriptionGroupConfig::default()
        }
        Err(error) if is_not_created_yet(&error) => SubscriptionGroupConfig::default(),
        Err(error) => return Err(explain(error)),
    };
    let is_ordered =
        settings.is_ordered || config.consume_message_orderly || is_topic_ordered(source, &config, known).await?;
    let group = Group {
        is_ordered,
        redeliveries_max: settings.redeliveries_max.map_or(config.retry_max_times, i32::from),
        read_at: Instant::now(),
    };
    source.session.lock().group = Some(group);
    Ok(group)
}

/// Whether the topic's settings ask for order. If the broker does not report them, the `known` answer stays. A current
/// broker imposes the order of a FIFO topic by itself, but RocketMQ and release 1.0.0 must be asked for it.
async fn is_topic_ordered(source: &Source, group: &SubscriptionGroupConfig, known: Option<Group>) -> Result<bool> {
    let header = GetTopicConfigRequestHeader { topic: &source.topic };
    let request = Request::new(RequestCode::GET_TOPIC_CONFIG).header(&header);
    match source.master.call(request, CALL_TIMEOUT).await {
        Ok(response) => {
            let topic: TopicConfig = read_body(&response, &source.broker_name, "a topic")?;
            Ok(is_consumed_in_order(&topic, group))
        }
        Err(error) if error.code().is_some() && !error.is_retryable() => {
            if known.is_none() && error.kind() == ErrorKind::NotPermitted {
                tracing::warn!(%error, "cannot read the topic's settings; at RocketMQ, a FIFO topic then needs orderly()");
            }
            Ok(known.is_some_and(|known| known.is_ordered))
        }
        Err(error) => Err(error),
    }
}

/// RocketMQ 5.1 does not create a group when its settings are read. The pop creates it, or reports that it is missing.
fn is_not_created_yet(error: &Error) -> bool {
    error.code() == Some(ResponseCode::SYSTEM_ERROR) && error.remark() == Some("No group in this broker")
}

/// What the messages of a source have in common. Those of a retry topic appear under their original topic.
fn origin(shared: &Shared, source: &Source) -> Origin {
    let mut topic = source.topic.clone();
    shared.client.strip_namespace(&mut topic);
    let queue = MessageQueue { topic, broker_name: source.broker_name.clone(), queue_id: ALL_QUEUES };
    Origin { queue, offset_range: None }
}

/// Returns the message as a delivery, or disposes of it if the application must not get it.
fn admit(shared: &Arc<Shared>, source: &Arc<Source>, group: Group, popped: Popped, now: Instant) -> Option<Delivery> {
    let Popped { place, receipt, repeats, message } = popped;
    let is_first_delivery = place.retry_kind == 0 && repeats == 0;
    let lease = Arc::new(Lease::new(shared.clone(), source.clone(), place, receipt, now));
    let message = match message {
        Ok(message) => message,
        Err(corrupt) => {
            let error = &corrupt.error;
            tracing::error!(topic = source.topic, %error, "moving a corrupt message to the dead-letter topic");
            dispose(shared, async move { lease.dead_letter(corrupt.message_id.as_deref(), 0).await });
            return None;
        }
    };

    // Brokers compare only the hash codes of tags.
    let tags = &shared.subscriptions[&source.topic].tags_set;
    if !tags.is_empty() && !message.tag().is_some_and(|tag| tags.contains(tag)) {
        dispose(shared, async move { lease.ack().await });
        return None;
    }

    // At RocketMQ and release 1.0.0, the retry of a dead letter continues the count of the group that gave up on it. A pop
    // consumer may have returned it unseen, so there only the handler's failure counts.
    let awaits_handler = shared.settings.has_handler && source.topic.starts_with(DEAD_LETTER_PREFIX);
    if message.reconsume_times() > group.redeliveries_max && !is_first_delivery && !awaits_handler {
        let attempts = message.reconsume_times().into();
        dispose(shared, async move { lease.dead_letter(message.property(name::UNIQ_KEY), attempts).await });
        return None;
    }
    Some(Delivery::new(message, lease, now))
}

fn dispose(shared: &Shared, work: impl Future<Output = Result<()>> + Send + 'static) {
    shared.client.runtime().spawn(async move {
        if let Err(error) = work.await {
            tracing::warn!(%error, "cannot skip or dead-letter a message; retrying after its invisible time");
        }
    });
}
