//! The bodies of RaptorMQ's own requests about the state of messages and groups. They are standard JSON.
//!
//! A broker stores a message several times: while it waits, in its topic, and for each retry. It reports each of these
//! copies and what each group has done with it. The client combines the reports of all brokers.

mod copy;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use self::copy::*;

/// The header field by which a proxy marks a change of the invisible time as its own renewal, not a consumer's request
/// for a retry.
pub const RENEWAL_FIELD: &str = "renewal";

/// The header field that replaces `maxMsgNums` in an ordered pop. RocketMQ and release 1.0.0 ignore it. They may return
/// several messages of one key, so a consumer that needs at most one also sets `maxMsgNums` to 1.
pub const ORDERED_COUNT_FIELD: &str = "orderedMsgNums";

/// The header field that replaces `maxMsgNums` in a pop without order, for more than RocketMQ's 32 messages. RocketMQ
/// and release 1.0.0 ignore it. The response may list a queue several times, each with its own start offset.
pub const LARGE_COUNT_FIELD: &str = "largeMsgNums";

/// The maximum number of messages that a broker returns for a pop with [`LARGE_COUNT_FIELD`].
pub const LARGE_COUNT_MAX: usize = 1024;

/// The header field of a pop whose consumer starts at the end, but has found this broker only later: the milliseconds since
/// the consumer's start. It replaces `initMode`, and a group without an offset gets at least the messages of that time.
/// RocketMQ and release 1.0.0 ignore it, so the consumer also asks for the first message.
pub const CONSUMER_AGE_FIELD: &str = "consumerAgeMillis";

/// The header field in which a consumer or a proxy that dead-letters a popped message says how often the application
/// received it. The reconsume times cannot tell: they include the pop that found the limit exceeded, and no ordered pop.
pub const ATTEMPTS_FIELD: &str = "attempts";

/// The header field of an ordered pop whose consumer processes a response in sequence, and stops at a failure. With the
/// value `true`, the response has several messages of one key. Otherwise it has one message each of several keys.
pub const SEQUENTIAL_FIELD: &str = "sequential";

/// The header field of QUERY_GROUP_STATE that asks for [`GroupState::waiting_retries`], which take a search.
pub const RETRIES_FIELD: &str = "withRetries";

/// The state of a message in a consumer group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub enum DeliveryState {
    /// No consumer has received it yet.
    Waiting,
    /// A consumer has received it, and has not reported a result.
    InFlight,
    /// An attempt failed, and it will be delivered again.
    Retrying,
    /// It is in the group's dead-letter queue.
    DeadLettered,
    /// The group's subscription excludes it.
    Filtered,
    /// The group's offset passed it without a delivery.
    Skipped,
    /// A consumer has finished it.
    Consumed,
    /// The brokers cannot tell.
    #[default]
    #[serde(other)]
    Unknown,
}

/// Why a [`DeliveryState`] is `Skipped` or `Unknown`, or a note on another state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub enum Reason {
    /// Skipped: the group started after the message.
    StartedLater,
    /// Skipped: a reset moved the group past it.
    OffsetReset,
    /// Skipped: an operator skipped this message alone.
    SkippedByOperator,
    /// In flight: it was pulled, and the committed offset has not passed it. It may be finished already.
    Uncommitted,
    /// Waiting: its queue id is not below the topic's `readQueueNums`.
    QueueNotReadable,
    /// Filtered: judged by the current subscription, because the broker keeps no earlier ones.
    CurrentSubscription,
    /// Unknown: the offset passed it before the broker kept a history of the group.
    NoHistory,
    /// Unknown: the offset was moved past it while it was in flight, or without a delivery by this broker.
    OffsetJumped,
    /// Unknown: the group has had several subscriptions, and only some of them match.
    SubscriptionChanged,
    /// Unknown: the group broadcasts, so each member keeps its own offsets.
    Broadcast,
    /// Unknown: the group does not consume the topic at the message's broker.
    NotSubscribed,
    /// Unknown: only a slave responded, and its view may be out of date.
    NoMaster,
    /// Unknown: a broker that may have a copy did not respond.
    BrokerUnavailable,
    /// Unknown: retries cannot be found, because the message has no unique key or a broker has no index.
    NotIndexed,
    /// Unknown: there are too many copies or pop checkpoints to examine.
    SearchLimit,
    /// Unknown: the offset has passed it in a lite topic or an LMQ, or in a group of LMQs. Those have no history.
    Untracked = 16,
    /// Unknown: its lite topic or LMQ no longer has it, although its topic does.
    QueueExpired,
    /// Unknown: a retry was acknowledged by a Java push consumer in pop mode, which also does that to discard a message
    /// after its last attempt.
    MayBeDiscarded,
    /// Skipped, or unknown if the offset has passed it: a later message with its key has replaced it.
    Compacted,
    /// Unknown: it has outlived the commit log in a compacted topic, and a dead letter of it would have expired.
    RetriesExpired,
    /// Unknown: its queue of a static topic has moved, and the group's offset may be at the new broker.
    QueueMoved,
    /// Unknown: the offset has passed it and no retry was found, but the broker does not record whether it was consumed,
    /// skipped or never acknowledged. Also stands for any reason that this version does not know.
    #[serde(other)]
    UnsupportedBroker = 15,
}

/// How a group reads a topic. gRPC consumers pop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub enum ConsumeMode {
    /// The members share the queues, pull from them and commit offsets.
    Pull,
    /// Like `Pull`, while holding a lock on each queue.
    Orderly,
    /// Each member pulls all messages and keeps its own offsets.
    Broadcast,
    /// The members pop messages and acknowledge each one.
    Pop,
    /// Like `Pop`, but an unacknowledged message blocks the later messages of its key.
    PopOrderly,
}

/// A consumer group at one broker: the response to QUERY_GROUP_STATE (29003).
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct GroupState {
    /// Each queue of the topics that the group consumes, including its retry topics.
    pub queues: Vec<QueueState>,
    /// `None` unless the request has asked for them, and the broker is a master that counts them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waiting_retries: Option<WaitingRetries>,
    /// By topic, the different filters of the members, or of the last members of a stopped group. Release 1.0.0 reports
    /// none.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub filters: BTreeMap<String, Vec<MemberFilter>>,
}

/// The filter of a group's member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberFilter {
    /// `TAG` or `SQL92`. Empty if the broker has not recorded the filter, because it is too long or one of too many.
    pub kind: String,
    /// The tags, `*`, or the condition.
    pub expression: String,
}

/// The retries that are not part of a group's lag yet: messages that were sent back and wait for their delay, and
/// unacknowledged messages that were popped before the broker's last restart or change of master.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct WaitingRetries {
    /// Their number, by the topic of the original messages.
    pub by_topic: BTreeMap<String, i64>,
    /// If not, the broker has stopped counting, and there may be more.
    pub is_complete: bool,
}

impl WaitingRetries {
    /// Their number in all topics.
    pub fn total(&self) -> i64 {
        self.by_topic.values().fold(0, |sum, count| sum.saturating_add(*count))
    }
}

/// A group's position in one queue.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct QueueState {
    /// The topic.
    pub topic: String,
    /// The queue.
    pub queue_id: i32,
    /// `None` if the group has never read the topic.
    pub mode: Option<ConsumeMode>,
    /// The offset after the last message.
    pub end: i64,
    /// `end` minus the number of unfinished messages.
    pub consumed: i64,
    /// The first offset that was not delivered.
    pub delivered: i64,
    /// The offset of the oldest unfinished message that the group subscribes to, or `end`.
    pub oldest: i64,
    /// For ordered pops, how often `oldest` was delivered. Otherwise 0.
    pub attempts: i32,
    /// When `oldest` was last popped, in milliseconds since the Unix epoch.
    pub delivered_ms: Option<i64>,
    /// The oldest of the keys that are blocked in an ordered pop.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub blocked_keys: Vec<BlockedKey>,
    /// The number of all blocked keys.
    pub blocked_key_count: i64,
    /// The queue has as many unfinished keys as the broker tracks, so the messages of further keys wait.
    pub is_at_key_limit: bool,
}

/// A key whose first unacknowledged message was delivered more than once, or several seconds ago.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct BlockedKey {
    /// The message group. `None` if the message has none, or cannot be read.
    pub key: Option<String>,
    /// The message blocks all later messages of its queue, as in a topic with a single queue.
    pub is_whole_queue: bool,
    /// The id of the message. Empty if it cannot be read.
    pub message_id: String,
    /// Its offset in the queue.
    pub offset: i64,
    /// How often the broker has delivered it. A client's own retries do not count.
    pub attempts: i32,
    /// How many messages wait behind it.
    pub waiting: i64,
    /// When it was last delivered, in milliseconds since the Unix epoch.
    pub delivered_ms: i64,
    /// When its invisible time ends, in the same unit.
    pub visible_ms: i64,
}

/// The result of skipping a message: the response to SKIP_MESSAGE (29004).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub enum SkipOutcome {
    /// The group continues after the message.
    Skipped,
    /// Nothing was changed, because the message is neither the group's oldest unfinished one, nor that of a key.
    MovedOn {
        /// The offset of the group's oldest unfinished message.
        oldest: i64,
    },
    /// Nothing was changed, because the broker does not know the request.
    Unsupported,
}
