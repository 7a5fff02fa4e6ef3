//! Delivers stored messages again: to one group, to a topic, or directly to a consumer.

mod retry_route;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use raptormq_client::state::GroupState;
use raptormq_client::unstable::ordering::{KeyHash, OrderingKey};
use raptormq_client::{ErrorKind, Message, MessageExt, MessageQueue, ResponseCode, SendReceipt, SendStatus};
use raptormq_protocol::body::CMResult;
use raptormq_protocol::heartbeat::ConsumeType;
use raptormq_protocol::lite::split_queue_name;
use raptormq_protocol::message::properties::name;
use raptormq_protocol::names;
use serde::{Deserialize, Serialize};

use self::retry_route::RetryRoutes;
use super::MessageLocation;
use super::content::Content;
use super::send::{SendOptions, Sender, consume_directly};
use crate::failure::{Code, Failure, Result};
use crate::http::call::{Call, missing};
use crate::http::reply::to_json;

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub(crate) enum ResendRoute {
    /// Sends a copy to the group's retry topic. The group may be offline.
    Retry,
    /// Sends a copy to the original topic or to a chosen one, so all groups of that topic receive it.
    Topic,
    /// Has a connected consumer process the stored message now, and reports its result as `detail`.
    Direct,
}

/// Who receives the messages.
pub(crate) enum Target {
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
    pub(crate) fn new(via: ResendRoute, group: Option<String>, client_id: Option<String>) -> Result<Target> {
        Ok(match (via, group) {
            (ResendRoute::Topic, group) => Target::Topic { group },
            (_, None) => return Err(missing("group")),
            (ResendRoute::Retry, Some(group)) => Target::Retry { group },
            (ResendRoute::Direct, Some(group)) => Target::Direct { group, client_id },
        })
    }

    /// Fails unless the user may send to the topic.
    pub(crate) async fn chosen_topic(call: &Call, topic: String) -> Result<Target> {
        check_topic(call, &topic).await?;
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
pub(crate) struct Rejection {
    pub(crate) reason: Option<Reason>,
    pub(crate) failure: Failure,
}

#[derive(Clone, Copy, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "ResendReason"))]
#[serde(rename_all = "camelCase")]
pub(crate) enum Reason {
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
}

impl Reason {
    pub(crate) fn with(self, failure: Failure) -> Rejection {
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
pub(crate) async fn routes(call: &Call, group: &str, stored: &MessageExt) -> Vec<ResendRoute> {
    let (broker, topic) = (&stored.broker_name, super::view::original_topic(stored, Some(group)));
    let (retry, misses_topic, has_listener) = tokio::join!(
        retry_route::find(call, group, broker, topic),
        misses_topic(call, group, stored, topic),
        has_listener(call, group, stored)
    );
    let is_unread = matches!(
        retry.err().and_then(|rejection| rejection.reason),
        Some(Reason::RetriesNotRead | Reason::NotConsumed | Reason::OrderlyConsumer | Reason::LmqConsumer)
    );
    let routes = [
        (ResendRoute::Retry, !is_unread),
        (ResendRoute::Topic, !misses_topic.unwrap_or(false)),
        (ResendRoute::Direct, has_listener.unwrap_or(true)),
    ];
    routes.into_iter().filter_map(|(route, works)| works.then_some(route)).collect()
}

/// Whether the group would not get a copy that is sent to `topic`, because it had the message from an LMQ.
async fn misses_topic(call: &Call, group: &str, stored: &MessageExt, topic: &str) -> Option<bool> {
    if names::is_lmq(topic) {
        return Some(true);
    }
    let state = call.cluster.fail_fast_admin().group_state(&address_of(call, stored).await?, group).await.ok()??;
    Some(reads_lmqs_instead(&state, topic))
}

/// A copy keeps its lite topic, but not its LMQs.
fn reads_lmqs_instead(state: &GroupState, topic: &str) -> bool {
    let topics = || state.queues.iter().map(|queue| queue.topic.as_str());
    topics().any(|own| names::is_lmq(own) && split_queue_name(own).is_none()) && !topics().any(|own| own == topic)
}

fn lmq_reader(group: &str, topic: &str) -> Rejection {
    Reason::LmqConsumer.with(Code::Unsupported.because(format!(
        "{group} consumes LMQs, so it would not get a copy for {topic}; have the producer send the message again"
    )))
}

async fn address_of(call: &Call, stored: &MessageExt) -> Option<String> {
    let servers = call.cluster.brokers_of(&stored.topic).await.ok()?;
    Some(servers.into_iter().find(|server| server.name == stored.broker_name)?.address)
}

/// Whether a push consumer of the group is connected to the message's broker. Other consumers cannot be called.
async fn has_listener(call: &Call, group: &str, stored: &MessageExt) -> Option<bool> {
    match call.cluster.fail_fast_admin().consumer_connections(&address_of(call, stored).await?, group).await {
        Ok(members) => Some(members.consume_type != Some(ConsumeType::ConsumeActively)),
        Err(error) => (error.code() == Some(ResponseCode::CONSUMER_NOT_ONLINE)).then_some(false),
    }
}

/// Resends the messages of one call.
pub(crate) struct Resender<'c> {
    pub(crate) started_ms: i64,
    call: &'c Call,
    target: Target,
    edit: Option<Content>,
    /// Started for the first copy to a topic.
    sender: Option<Sender>,
    routes: RetryRoutes,
    /// Whether a group would not get a copy, by the group, the broker of its dead letter and the original topic.
    missed_topics: BTreeMap<[String; 3], bool>,
    /// The brokers for one of whose messages there was no response, so that their other messages do not each wait.
    stalled: BTreeMap<String, Failure>,
}

impl<'c> Resender<'c> {
    pub(crate) fn new(call: &'c Call, target: Target, edit: Option<Content>) -> Result<Resender<'c>> {
        target.only_group().map_or(Ok(()), |group| call.permit(group))?;
        if edit.is_some() && matches!(target, Target::Direct { .. }) {
            return Err(Code::Invalid.because("edit: via direct delivers the stored message unchanged; use via retry"));
        }
        let (started_ms, edit) = (crate::now_ms(), edit.map(Content::without_system_properties));
        Ok(Resender {
            started_ms,
            call,
            target,
            edit,
            sender: None,
            routes: RetryRoutes::default(),
            missed_topics: BTreeMap::new(),
            stalled: BTreeMap::new(),
        })
    }

    pub(crate) fn via(&self) -> ResendRoute {
        match self.target {
            Target::Retry { .. } => ResendRoute::Retry,
            Target::Topic { .. } | Target::ChosenTopic { .. } => ResendRoute::Topic,
            Target::Direct { .. } => ResendRoute::Direct,
        }
    }

    pub(crate) fn edits(&self) -> bool {
        self.edit.is_some()
    }

    /// Whether this group is known to be among the recipients.
    pub(crate) fn reaches(&self, group: &str) -> bool {
        if matches!(self.target, Target::ChosenTopic { .. }) {
            return false;
        }

        self.target.only_group().is_none_or(|only| only == group)
    }

    /// Returns the status of the send, or the consumer's result.
    pub(crate) async fn resend(&mut self, location: &MessageLocation) -> Result<String, Rejection> {
        if let Some(failure) = self.stalled.get(&location.broker) {
            return Err(Code::Cluster.because(format!("not attempted after an earlier failure: {failure}")).into());
        }
        let outcome = self.deliver(location).await;
        if let Err(Rejection { reason, failure }) = &outcome
            && (matches!(reason, Some(Reason::Unconfirmed))
                || failure.cause.as_ref().is_some_and(|error| error.kind() == ErrorKind::Timeout))
        {
            self.stalled.insert(location.broker.clone(), failure.clone());
        }
        outcome
    }

    async fn deliver(&mut self, location: &MessageLocation) -> Result<String, Rejection> {
        let (call, unchanged) = (self.call, Content::default());
        let (stored, edit) = (super::at(call, location).await?, self.edit.as_ref().unwrap_or(&unchanged));
        match &self.target {
            Target::Direct { group, client_id } => consume_now(call, &stored, group, client_id.as_deref()).await,
            Target::Retry { group } => {
                let copy = edit.edited(&stored, Some(group))?;
                self.routes.send(call, group, &stored.broker_name, copy).await
            }
            Target::Topic { group } => {
                let copy = edit.edited(&stored, group.as_deref())?;
                self.check_reaches_owner(&stored, copy.topic()).await?;
                self.send_to_original_topic(&stored, copy).await
            }
            Target::ChosenTopic { topic } => {
                let copy = edit.edited_for(&stored, topic)?;
                self.send_to_chosen_topic(&stored, copy).await
            }
        }
    }

    /// A resend settles a dead letter, so its group must get the copy.
    async fn check_reaches_owner(&mut self, stored: &MessageExt, topic: &str) -> Result<(), Rejection> {
        let Some(group) = stored.topic.strip_prefix(names::DEAD_LETTER_PREFIX) else { return Ok(()) };
        let is_missed = match self.missed_topics.entry([group, &stored.broker_name, topic].map(str::to_owned)) {
            Entry::Occupied(known) => *known.get(),
            Entry::Vacant(new) => *new.insert(misses_topic(self.call, group, stored, topic).await.unwrap_or(false)),
        };
        if is_missed { Err(lmq_reader(group, topic)) } else { Ok(()) }
    }

    async fn send_to_original_topic(&mut self, stored: &MessageExt, copy: Message) -> Result<String, Rejection> {
        check_topic(self.call, copy.topic()).await?;

        let order_key = stored.property(name::SHARDING_KEY).filter(|_| !copy.topic().starts_with(names::RETRY_PREFIX));
        let order_key = order_key.map(|key| OrderingKey { key, hash: None });
        let queue = match super::send::key_queue(&self.call.cluster, &copy, order_key).await? {
            None if order_key.is_some() => original_queue(self.call, stored, copy.topic()).await?,
            queue => queue,
        };
        self.send(copy, queue, order_key).await
    }

    /// A copy for the message's own topic joins the original's queue, because the producer may have chosen that queue.
    async fn send_to_chosen_topic(&mut self, stored: &MessageExt, copy: Message) -> Result<String, Rejection> {
        // gRPC producers store the message group in this property, so their hash finds the group's queue.
        let order_key = stored.property(name::SHARDING_KEY).map(|key| OrderingKey { key, hash: Some(KeyHash::Grpc) });
        let queue = match super::send::key_queue(&self.call.cluster, &copy, order_key).await? {
            None if stored.topic == copy.topic() => original_queue(self.call, stored, copy.topic()).await?,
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
            none => none.insert(Sender::start(self.call, SendOptions::default()).await?),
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
async fn check_topic(call: &Call, topic: &str) -> Result<()> {
    call.permit(topic)?;
    call.cluster.brokers_of(topic).await?;
    Ok(())
}

/// The queue that the producer chose for a message, if that is known and still writable. Clients differ in how they
/// hash a message group.
async fn original_queue(call: &Call, stored: &MessageExt, topic: &str) -> Result<Option<MessageQueue>> {
    let original = match stored.topic == topic {
        true => Ok(stored.clone()),
        false => super::by_id(call, topic, super::id_of(stored)).await,
    };
    // A dead letter can outlive its original.
    let Ok(original) = original else { return Ok(None) };
    let queue = MessageQueue { topic: original.topic, broker_name: original.broker_name, queue_id: original.queue_id };
    let writable = call.cluster.admin.publish_queues(topic).await?;
    Ok(writable.iter().any(|(other, _)| *other == queue).then_some(queue))
}

async fn consume_now(
    call: &Call,
    message: &MessageExt,
    group: &str,
    client_id: Option<&str>,
) -> Result<String, Rejection> {
    let result = consume_directly(&call.cluster, message, group, client_id).await.map_err(undelivered)?;
    let outcome = to_json(&result.consume_result);
    let detail = [outcome.as_str(), result.remark.as_deref()].into_iter().flatten().collect::<Vec<_>>().join(": ");
    match result.consume_result {
        Some(CMResult::CrSuccess | CMResult::CrCommit) => Ok(detail),
        _ => Err(Code::Cluster.because(detail).into()),
    }
}
