//! Delivers stored messages again: to one group, to a topic, or directly to a consumer.

mod filters;
mod retry_route;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use futures_util::{FutureExt, future};
use raptormq_client::state::GroupState;
use raptormq_client::unstable::ordering::{KeyHash, OrderingKey};
use raptormq_client::{ErrorKind, Message, MessageExt, MessageQueue, ResponseCode, SendReceipt, SendStatus};
use raptormq_protocol::body::CMResult;
use raptormq_protocol::heartbeat::ConsumeType;
use raptormq_protocol::lite::split_queue_name;
use raptormq_protocol::message::properties::name;
use raptormq_protocol::{attributes, names};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use self::filters::Filters;
use self::retry_route::{RetryRoutes, Route};
use super::MessageLocation;
use super::content::Content;
use super::reader::Reader;
use super::send::{SendOptions, Sender, consume_directly};
use crate::cluster::{Focus, Server, topics};
use crate::failure::{Code, Failure, Result, expected, missing};
use crate::{Context, to_json};

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ResendRoute {
    /// Sends a copy to the group's retry topic. The group may be offline.
    Retry,
    /// Sends a copy to the original topic or to a chosen one, so all groups of that topic receive it.
    Topic,
    /// Has a connected consumer process the stored message now, and reports its result as `detail`.
    Direct,
}

/// Who receives the messages.
pub enum Target {
    Retry {
        group: String,
    },
    /// The group only helps to find the original topic of a retry.
    Topic {
        group: Option<String>,
    },
    /// A topic that the user has named, which may also be the messages' own.
    ChosenTopic {
        topic: String,
    },
    Direct {
        group: String,
        client_id: Option<String>,
    },
}

impl Target {
    pub fn new(via: ResendRoute, group: Option<String>, client_id: Option<String>) -> Result<Target> {
        Ok(match (via, group) {
            (ResendRoute::Topic, group) => Target::Topic { group },
            (_, None) => return Err(missing("group")),
            (ResendRoute::Retry, Some(group)) => Target::Retry { group },
            (ResendRoute::Direct, Some(group)) => Target::Direct { group, client_id },
        })
    }

    /// Fails unless the user may send to the topic.
    pub async fn chosen_topic(context: &Context, topic: String) -> Result<Target> {
        check_topic(context, &topic).await?;
        if context.cluster.snapshot_of(Focus::topic(&topic)).await.topic(&topic).is_internal() {
            return Err(expected("topic", "a topic of an application, not a retry, dead-letter or system topic"));
        }
        Ok(Target::ChosenTopic { topic })
    }

    fn only_group(&self) -> Option<&str> {
        match self {
            Target::Retry { group } | Target::Direct { group, .. } => Some(group),
            Target::Topic { .. } | Target::ChosenTopic { .. } => None,
        }
    }
}

/// Why a message was not resent.
#[derive(Clone)]
pub struct Rejection {
    pub reason: Option<Reason>,
    pub failure: Failure,
}

#[derive(Clone, Copy, Serialize, JsonSchema)]
#[schemars(rename = "ResendReason")]
#[serde(rename_all = "camelCase")]
pub enum Reason {
    AlreadyResent,
    /// The broker has not confirmed the message, but may deliver it.
    Unconfirmed,
    /// The group does not consume the message's topic.
    NotConsumed,
    /// The group's consumers read no retry topic.
    RetriesNotRead,
    /// The broker turns a copy for an orderly consumer into a dead letter.
    OrderlyConsumer,
    /// The group consumes LMQs, to which a copy is not added.
    LmqConsumer,
    /// No filter of the group, by tag or by SQL92, matches the copy.
    Filtered,
}

impl Reason {
    pub fn with(self, failure: Failure) -> Rejection {
        Rejection { reason: Some(self), failure }
    }
}

impl From<Failure> for Rejection {
    fn from(failure: Failure) -> Rejection {
        Rejection { reason: None, failure }
    }
}

/// Classifies the failure of the request that delivers a message.
fn undelivered(failure: Failure) -> Rejection {
    match failure.cause.as_ref().map(|error| (error.kind(), error.code())) {
        Some(
            (ErrorKind::Timeout | ErrorKind::Unreachable | ErrorKind::Protocol, _)
            | (_, Some(ResponseCode::CONSUME_MSG_TIMEOUT)),
        ) => Reason::Unconfirmed.with(failure),
        _ => failure.into(),
    }
}

/// The status of a copy that its broker has acknowledged. Any other copy can still be lost, so it settles nothing.
fn confirmed(receipt: &SendReceipt) -> Result<String, Rejection> {
    if receipt.status == SendStatus::SendOk {
        return Ok(receipt.status.to_string());
    }
    Err(Reason::Unconfirmed.with(Code::Cluster.because(format!(
        "{} has stored the copy with the status {}, so a crash of that broker can lose it; check its slaves and disk",
        receipt.queue.broker_name, receipt.status
    ))))
}

/// The routes on which a group can receive a stored message now. One stays listed if a broker cannot tell.
pub async fn routes(context: &Context, group: &str, stored: &MessageExt) -> Vec<ResendRoute> {
    let (broker, topic) = (&stored.broker_name, super::view::original_topic(stored, Some(group)));
    let (retry, topic_rejection, has_listener) = tokio::join!(
        retry_route::find(context, group, broker, topic),
        topic_rejection(context, group, stored, topic),
        has_listener(context, group, stored)
    );
    let is_unread = matches!(
        retry.err().and_then(|rejection| rejection.reason),
        Some(Reason::RetriesNotRead | Reason::NotConsumed | Reason::OrderlyConsumer | Reason::LmqConsumer)
    );
    let routes = [
        (ResendRoute::Retry, !is_unread),
        (ResendRoute::Topic, topic_rejection.is_none()),
        (ResendRoute::Direct, has_listener.unwrap_or(true)),
    ];
    routes.into_iter().filter_map(|(route, works)| works.then_some(route)).collect()
}

/// Why no copy for the group must be sent to `topic`, if a reason is known.
async fn topic_rejection(context: &Context, group: &str, stored: &MessageExt, topic: &str) -> Option<Rejection> {
    if names::is_lmq(topic) {
        return Some(lmq_reader(group, topic));
    }
    if let Some(owner) = topic.strip_prefix(names::DEAD_LETTER_PREFIX)
        && owner != group
    {
        let problem = format!("a copy in {topic} would be a new dead letter of {owner}; resend it only to {group}");
        return Some(Code::Invalid.because(problem).into());
    }

    let state =
        context.cluster.fail_fast_admin().group_state(&address_of(context, stored).await?, group).await.ok()??;
    reader_of_other_source(&state, group, topic)
}

/// The rejection for a group that does not consume `topic`, and has had the message from an LMQ or as another group's dead letter.
fn reader_of_other_source(state: &GroupState, group: &str, topic: &str) -> Option<Rejection> {
    let topics = || state.queues.iter().map(|queue| queue.topic.as_str());
    if topics().any(|own| own == topic) {
        return None;
    }

    // A copy keeps its lite topic, but not its LMQs.
    if topics().any(|own| names::is_lmq(own) && split_queue_name(own).is_none()) {
        return Some(lmq_reader(group, topic));
    }

    let owner = topics().filter_map(|own| own.strip_prefix(names::DEAD_LETTER_PREFIX)).find(|owner| *owner != group)?;
    Some(Reason::NotConsumed.with(Code::Unsupported.because(format!(
        "{group} consumes the dead letters of {owner}, so it would not get a copy for {topic}; seek it back to that dead letter"
    ))))
}

fn lmq_reader(group: &str, topic: &str) -> Rejection {
    Reason::LmqConsumer.with(Code::Unsupported.because(format!(
        "{group} consumes LMQs, so it would not get a copy for {topic}; have the producer send the message again"
    )))
}

async fn address_of(context: &Context, stored: &MessageExt) -> Option<String> {
    let servers = context.cluster.brokers_of(&stored.topic).await.ok()?;
    Some(servers.into_iter().find(|server| server.name == stored.broker_name)?.address)
}

/// Whether a push consumer of the group is connected to the message's broker. Other consumers cannot be called.
async fn has_listener(context: &Context, group: &str, stored: &MessageExt) -> Option<bool> {
    match context.cluster.fail_fast_admin().consumer_connections(&address_of(context, stored).await?, group).await {
        Ok(members) => Some(members.consume_type != Some(ConsumeType::ConsumeActively)),
        Err(error) => (error.code() == Some(ResponseCode::CONSUMER_NOT_ONLINE)).then_some(false),
    }
}

#[derive(Clone, Copy)]
struct TopicKind {
    may_be_compacted: bool,
    is_fifo: bool,
}

/// Resends the messages of one call.
pub struct Resender<'c> {
    pub started_ms: i64,
    context: &'c Context,
    target: Target,
    edit: Option<Content>,
    /// Started for the first copy to a topic.
    sender: Option<Sender>,
    reader: Reader<'c>,
    routes: RetryRoutes,
    filters: Filters,
    /// The settings of the topics that copies were sent to.
    topics: BTreeMap<String, TopicKind>,
    /// Why a group gets no copy through the original topic, by the group, the broker of its dead letter and that topic.
    topic_rejections: BTreeMap<[String; 3], Option<Rejection>>,
    /// The brokers for one of whose messages there was no response, so that their other messages do not each wait.
    stalled: BTreeMap<String, Failure>,
}

impl<'c> Resender<'c> {
    pub fn new(context: &'c Context, target: Target, edit: Option<Content>) -> Result<Resender<'c>> {
        target.only_group().map_or(Ok(()), |group| context.permit(group))?;
        if edit.is_some() && matches!(target, Target::Direct { .. }) {
            return Err(Code::Invalid.because("edit: via direct delivers the stored message unchanged; use via retry"));
        }
        let (started_ms, edit) = (crate::now_ms(), edit.map(Content::without_system_properties));
        Ok(Resender {
            started_ms,
            context,
            target,
            edit,
            sender: None,
            reader: Reader::new(context),
            routes: RetryRoutes::default(),
            filters: Filters::default(),
            topics: BTreeMap::new(),
            topic_rejections: BTreeMap::new(),
            stalled: BTreeMap::new(),
        })
    }

    pub fn via(&self) -> ResendRoute {
        match self.target {
            Target::Retry { .. } => ResendRoute::Retry,
            Target::Topic { .. } | Target::ChosenTopic { .. } => ResendRoute::Topic,
            Target::Direct { .. } => ResendRoute::Direct,
        }
    }

    pub fn edits(&self) -> bool {
        self.edit.is_some()
    }

    /// Whether this group is known to be among the recipients.
    pub fn reaches(&self, group: &str) -> bool {
        if matches!(self.target, Target::ChosenTopic { .. }) {
            return false;
        }

        self.target.only_group().is_none_or(|only| only == group)
    }

    /// Identifies the recipients, for the record of recent resends.
    pub(crate) fn recipients(&self) -> String {
        match &self.target {
            Target::Retry { group } | Target::Direct { group, .. } => format!("group {group}"),
            Target::Topic { .. } => "original topic".to_owned(),
            Target::ChosenTopic { topic } => format!("topic {topic}"),
        }
    }

    /// Resends messages in their order. Returns for each the status of the send, or the consumer's result.
    pub async fn resend(&mut self, locations: &[MessageLocation]) -> Vec<Result<String, Rejection>> {
        let mut outcomes = Vec::new();
        while let rest @ [first, ..] = &locations[outcomes.len()..] {
            if let Some(skipped) = self.skip_stalled(&first.broker) {
                outcomes.push(skipped);
                continue;
            }

            let messages = self.reader.read_some(rest).await;
            match &self.target {
                Target::Retry { group } => {
                    outcomes.extend(self.retry_all(&group.clone(), &first.broker, messages).await)
                }
                _ => outcomes.extend(self.deliver_each(&first.broker, messages).await),
            }
        }
        outcomes
    }

    fn skip_stalled(&self, broker: &str) -> Option<Result<String, Rejection>> {
        let failure = self.stalled.get(broker)?;
        Some(Err(Code::Cluster.because(format!("not attempted after an earlier failure: {failure}")).into()))
    }

    fn note_stall(&mut self, broker: &str, outcome: &Result<String, Rejection>) {
        if let Err(Rejection { reason, failure }) = outcome
            && (matches!(reason, Some(Reason::Unconfirmed))
                || failure.cause.as_ref().is_some_and(|error| error.kind() == ErrorKind::Timeout))
        {
            self.stalled.insert(broker.to_owned(), failure.clone());
        }
    }

    /// Sends the copies without waiting for each other, once a route has shown that it works.
    async fn retry_all(
        &mut self,
        group: &str,
        broker: &str,
        messages: Vec<Result<MessageExt>>,
    ) -> Vec<Result<String, Rejection>> {
        let mut outcomes = Vec::new();
        let mut pending = Vec::new();
        for stored in messages {
            if let Some(skipped) = self.skip_stalled(broker) {
                pending.push(future::ready(skipped).boxed());
                continue;
            }

            match self.retry_copy(group, stored).await {
                Ok((route, copy)) if route.is_proven => pending.push(route.send(self.context, group, copy).boxed()),
                Ok((route, copy)) => {
                    outcomes.extend(future::join_all(std::mem::take(&mut pending)).await);
                    let topic = copy.topic().to_owned();
                    let outcome = route.send(self.context, group, copy).await;
                    self.routes.note(group, broker, &topic, &outcome);
                    self.note_stall(broker, &outcome);
                    outcomes.push(outcome);
                }
                Err(rejection) => pending.push(future::ready(Err(rejection)).boxed()),
            }
        }

        outcomes.extend(future::join_all(pending).await);
        outcomes.iter().for_each(|outcome| self.note_stall(broker, outcome));
        outcomes
    }

    async fn retry_copy(&mut self, group: &str, stored: Result<MessageExt>) -> Result<(Route, Message), Rejection> {
        let stored = stored?;
        let copy = self.edit.as_ref().unwrap_or(&Content::default()).edited(&stored, Some(group))?;
        let route = self.routes.get(self.context, group, &stored.broker_name, copy.topic()).await?;
        if route.is_filtered {
            self.filters.check(self.context, group, &stored, &copy).await?;
        }
        Ok((route, copy))
    }

    async fn deliver_each(
        &mut self,
        broker: &str,
        messages: Vec<Result<MessageExt>>,
    ) -> Vec<Result<String, Rejection>> {
        let mut outcomes = Vec::new();
        for stored in messages {
            let outcome = match self.skip_stalled(broker) {
                Some(skipped) => skipped,
                None => self.deliver(stored).await,
            };
            self.note_stall(broker, &outcome);
            outcomes.push(outcome);
        }
        outcomes
    }

    async fn deliver(&mut self, stored: Result<MessageExt>) -> Result<String, Rejection> {
        let stored = stored?;
        let unchanged = Content::default();
        let edit = self.edit.as_ref().unwrap_or(&unchanged);
        match &self.target {
            Target::Direct { group, client_id } => {
                consume_now(self.context, &stored, group, client_id.as_deref()).await
            }
            Target::ChosenTopic { topic } => {
                let copy = edit.edited_for(&stored, topic)?;
                self.send_to_chosen_topic(&stored, copy).await
            }
            Target::Topic { group } => {
                let copy = edit.edited(&stored, group.as_deref())?;
                self.check_reaches_owner(&stored, &copy).await?;
                self.send_to_original_topic(&stored, copy).await
            }
            Target::Retry { .. } => unreachable!("retries are sent together"),
        }
    }

    /// Checks a topic, and reads its settings, only once.
    async fn kind_of(&mut self, topic: &str) -> Result<TopicKind> {
        if let Some(known) = self.topics.get(topic) {
            return Ok(*known);
        }

        let mut kind = TopicKind { may_be_compacted: false, is_fifo: false };
        for server in check_topic(self.context, topic).await? {
            let config = self.context.cluster.fail_fast_admin().topic_config(&server.address, topic).await;
            kind.may_be_compacted |= config.as_ref().map_or(true, attributes::is_compacted);
            kind.is_fifo |= config.is_ok_and(|config| topics::message_type(&config) == "FIFO");
        }
        self.topics.insert(topic.to_owned(), kind);
        Ok(kind)
    }

    async fn key_queue(&mut self, copy: &Message, order_key: Option<OrderingKey<'_>>) -> Result<Option<MessageQueue>> {
        if !self.kind_of(copy.topic()).await?.may_be_compacted {
            return Ok(None);
        }
        super::send::key_queue(&self.context.cluster, copy, order_key).await
    }

    /// A resend settles a dead letter, so its group must get the copy.
    async fn check_reaches_owner(&mut self, stored: &MessageExt, copy: &Message) -> Result<(), Rejection> {
        let Some(group) = stored.topic.strip_prefix(names::DEAD_LETTER_PREFIX) else { return Ok(()) };
        let topic = copy.topic();
        let rejection = match self.topic_rejections.entry([group, &stored.broker_name, topic].map(str::to_owned)) {
            Entry::Occupied(known) => known.get().clone(),
            Entry::Vacant(new) => new.insert(topic_rejection(self.context, group, stored, topic).await).clone(),
        };
        if let Some(rejection) = rejection {
            return Err(rejection);
        }
        self.filters.check(self.context, group, stored, copy).await
    }

    async fn send_to_original_topic(&mut self, stored: &MessageExt, copy: Message) -> Result<String, Rejection> {
        let order_key = if copy.topic().starts_with(names::RETRY_PREFIX) { None } else { message_group(stored) };
        let queue = match self.key_queue(&copy, order_key).await? {
            None if order_key.is_some() => original_queue(self.context, stored, copy.topic()).await?,
            queue => queue,
        };
        self.send(copy, queue, order_key).await
    }

    /// A copy for the message's own topic joins the original's queue, because the producer may have chosen that queue.
    async fn send_to_chosen_topic(&mut self, stored: &MessageExt, copy: Message) -> Result<String, Rejection> {
        let order_key = message_group(stored);
        let topic = copy.topic();
        if order_key.is_none() && stored.topic != topic && self.kind_of(topic).await?.is_fifo {
            let problem =
                format!("{topic} is a FIFO topic, and this message has no message group; choose another topic");
            return Err(Code::Invalid.because(problem).into());
        }

        let queue = match self.key_queue(&copy, order_key).await? {
            None if stored.topic == copy.topic() => original_queue(self.context, stored, copy.topic()).await?,
            queue => queue,
        };
        self.send(copy, queue, order_key).await
    }

    async fn send(
        &mut self,
        copy: Message,
        queue: Option<MessageQueue>,
        order_key: Option<OrderingKey<'_>>,
    ) -> Result<String, Rejection> {
        let sender = match &mut self.sender {
            Some(sender) => sender,
            none => none.insert(Sender::start(self.context, SendOptions::default()).await?),
        };
        confirmed(&sender.send(copy, queue, order_key).await.map_err(undelivered)?)
    }
}

impl Drop for Resender<'_> {
    fn drop(&mut self) {
        if let Some(sender) = self.sender.take() {
            sender.close();
        }
    }
}

/// The topic must exist: a broker might create it automatically, and only admins may create topics.
async fn check_topic(context: &Context, topic: &str) -> Result<Vec<Server>> {
    context.permit(topic)?;
    context.cluster.brokers_of(topic).await
}

/// gRPC producers store the message group with the message, so their hash finds the group's queue.
fn message_group(stored: &MessageExt) -> Option<OrderingKey<'_>> {
    stored.property(name::SHARDING_KEY).map(|key| OrderingKey { key, hash: Some(KeyHash::Grpc) })
}

/// The queue that the producer chose for a message, if that is known and still writable. Clients differ in how they
/// hash a message group.
async fn original_queue(context: &Context, stored: &MessageExt, topic: &str) -> Result<Option<MessageQueue>> {
    let original = match stored.topic == topic {
        true => Ok(stored.clone()),
        false => super::by_id(context, topic, super::id_of(stored)).await,
    };
    // A dead letter can outlive its original.
    let Ok(original) = original else { return Ok(None) };
    let queue = MessageQueue { topic: original.topic, broker_name: original.broker_name, queue_id: original.queue_id };
    let writable = context.cluster.admin.publish_queues(topic).await?;
    Ok(writable.iter().any(|(other, _)| *other == queue).then_some(queue))
}

async fn consume_now(
    context: &Context,
    message: &MessageExt,
    group: &str,
    client_id: Option<&str>,
) -> Result<String, Rejection> {
    let result = consume_directly(&context.cluster, message, group, client_id).await.map_err(undelivered)?;
    let outcome = to_json(&result.consume_result);
    let detail = [outcome.as_str(), result.remark.as_deref()].into_iter().flatten().collect::<Vec<_>>().join(": ");
    match result.consume_result {
        Some(CMResult::CrSuccess | CMResult::CrCommit) => Ok(detail),
        _ => Err(Code::Cluster.because(detail).into()),
    }
}
