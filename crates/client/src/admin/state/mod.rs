//! Where a message is, and what each consumer group has done with it. This needs no message trace.
//!
//! ```no_run
//! # use raptormq_client::{Admin, Result, state::MessageSearch};
//! # async fn example(admin: Admin) -> Result<()> {
//! for found in admin.find_messages(&MessageSearch::new("order-42")).await?.messages {
//!     for group in admin.message_state(&found.message, None).await?.groups {
//!         println!("{} in {}: {:?}", found.id, group.group, group.state);
//!     }
//! }
//! # Ok(())
//! # }
//! ```
//!
//! In the source, `search` collects the stored copies of messages from all brokers, `fallback` does so for brokers
//! without RaptorMQ's requests, and `verdict` derives the result from them. `queues` has the requests about a group.
//! All times are in milliseconds since the Unix epoch.

mod fallback;
mod queues;
mod search;
mod verdict;

use raptormq_protocol::message::MessageExt;
pub use raptormq_protocol::state::{
    ConsumeMode, DeliveryState, GroupState, MemberFilter, QueueState, Reason, SkipOutcome, WaitingRetries,
};
use serde::{Serialize, Serializer};

use crate::error::Error;

/// The parameters of [`Admin::find_messages`](crate::Admin::find_messages).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct MessageSearch {
    /// A key, the id that the producer assigned, or an offset message id.
    pub text: String,
    /// The topics to search, with their waiting messages, retries and dead letters. If this is empty, all topics that
    /// the account may read are searched.
    pub topics: Vec<String>,
    /// The first and the last store timestamp.
    pub stored_ms: (i64, i64),
    /// The maximum number of messages, up to 256.
    pub limit: usize,
}

impl MessageSearch {
    /// A search for the newest 32 messages in all topics.
    pub fn new(text: impl Into<String>) -> MessageSearch {
        MessageSearch { text: text.into(), topics: Vec::new(), stored_ms: (0, i64::MAX), limit: 32 }
    }
}

/// The result of a search.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct SearchResult {
    /// The messages, newest first.
    pub messages: Vec<FoundMessage>,
    /// Whether there may be more, because a limit was reached.
    pub is_truncated: bool,
    /// The brokers that could not be searched completely.
    pub failures: Vec<BrokerFailure>,
}

/// A broker whose part of a result is missing.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct BrokerFailure {
    /// The broker's name.
    pub broker: String,
    /// What went wrong.
    #[serde(serialize_with = "as_text")]
    pub error: Error,
}

/// A message, however many times it is stored.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct FoundMessage {
    /// The topic that it was sent to.
    pub topic: String,
    /// The id that the producer assigned, or else the offset message id.
    pub id: String,
    /// Whether it has reached its topic.
    pub status: MessageStatus,
    /// When its oldest remaining copy was stored.
    pub sent_ms: i64,
    /// When a timer or delayed message is or was due.
    pub due_ms: Option<i64>,
    /// Where `message` is stored.
    pub location: Location,
    /// The copy in the topic, or else the waiting copy, or else a retry or dead letter. Its body is empty;
    /// [`Admin::message_in`](crate::Admin::message_in) reads it.
    #[serde(skip)]
    pub message: MessageExt,
}

/// Where a copy of a message is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Location {
    /// The broker's name.
    pub broker: String,
    /// The address of the member that reported the copy.
    pub address: String,
    /// The topic that stores the copy, which may be a system, retry or dead-letter topic.
    pub topic: String,
    /// The queue.
    pub queue_id: i32,
    /// The offset in the queue.
    pub queue_offset: i64,
    /// The offset in the commit log.
    pub log_offset: i64,
    /// The offset message id.
    pub offset_id: String,
}

/// Whether a message has reached its topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub enum MessageStatus {
    /// It is in its topic.
    Stored,
    /// It waits for a timer or a delay level.
    Scheduled,
    /// It is a timer message that was recalled.
    Recalled,
    /// It is a half message whose transaction is open.
    Open,
    /// It is a half message whose transaction was rolled back.
    RolledBack,
    /// It is a half message that the broker gave up after too many checks.
    Abandoned,
    /// It is a half message that is open or rolled back; the broker cannot tell which.
    Undecided,
    /// Only retries or dead letters were found.
    Expired,
}

/// A message and its state in each group.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct MessageState {
    /// The message.
    pub message: FoundMessage,
    /// What happened to it before it reached any group, oldest first.
    pub events: Vec<Event>,
    /// The groups that the account may see, by name. Empty until the message reaches its topic.
    pub groups: Vec<GroupDelivery>,
    /// The brokers that did not respond.
    pub failures: Vec<BrokerFailure>,
}

/// The state of a message in one consumer group.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct GroupDelivery {
    /// The group.
    pub group: String,
    /// The state.
    pub state: DeliveryState,
    /// Always set for `Skipped` and `Unknown`.
    pub reason: Option<Reason>,
    /// How the group reads the topic, if that is known.
    pub mode: Option<ConsumeMode>,
    /// Whether the group has members.
    pub is_online: bool,
    /// The attempt that is running, comes next or succeeded, starting at 1. Ordered consumers retry without telling the
    /// broker, so those attempts are not counted.
    pub attempt: Option<i32>,
    /// When a retry is due, or the invisible time of a popped message ends.
    pub next_ms: Option<i64>,
    /// The expression that filters the message out.
    pub subscription: Option<String>,
    /// The copy that the state refers to.
    pub location: Option<Location>,
    /// What happened to the message in this group, oldest first. Brokers do not record when it was consumed.
    pub events: Vec<Event>,
}

/// A step in a message's timeline.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Event {
    /// What happened.
    pub kind: EventKind,
    /// When it happened.
    pub time_ms: i64,
    /// For a retry, the attempt that it is for.
    pub attempt: Option<i32>,
    /// When the copy is due, if it has to wait.
    pub due_ms: Option<i64>,
    /// The copy that this step stored.
    pub location: Option<Location>,
}

/// The kind of an [`Event`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub enum EventKind {
    /// A broker accepted the message.
    Sent,
    /// Its timer or delay ended, and it was stored in its topic.
    Due,
    /// Its transaction was committed.
    Committed,
    /// It was recalled.
    Recalled,
    /// The broker stopped checking its transaction.
    Abandoned,
    /// An attempt failed, and a retry was stored.
    Retry,
    /// It was moved to the dead-letter queue.
    DeadLettered,
    /// It was sent again with the same id, by an operator or by its producer.
    Resent,
    /// The group's offset was moved past it.
    Skipped,
    /// The group's offset was moved back before it.
    Rewound,
}

fn as_text<S: Serializer>(error: &Error, to: S) -> Result<S::Ok, S::Error> {
    to.collect_str(error)
}
