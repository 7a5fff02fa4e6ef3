//! The facts that say which messages the groups are owed. `consume::subscriptions`, `consume::filter::mixed_groups`,
//! `consume::dead_letters`, `group_state::queue_count` and `backlog::expired` have the rules that change them.

use std::collections::{BTreeMap, BTreeSet};

use raptormq_protocol::dead_letters::QueueMarks;
use serde::{Deserialize, Serialize};

use super::persister::Table;
use super::row_table::RowTable;
use super::topics::QUEUES_MAX;

pub(crate) const CREATIONS_FILE: Table = Table::Named("groupCreations.json");
pub(crate) const SUBSCRIPTIONS_FILE: Table = Table::Named("groupSubscriptions.json");
pub(crate) const DRAINING_FILE: Table = Table::Named("drainingQueues.json");
pub(crate) const MEMBER_FILTERS_FILE: Table = Table::Named("memberFilters.json");
pub(crate) const EXPIRED_FILE: Table = Table::Named("expiredMessages.json");
pub(crate) const DEAD_LETTERS_FILE: Table = Table::Named("deadLetterMarks.json");

pub(crate) struct Claims {
    /// By group: the first millisecond of its life at this broker. Groups that RocketMQ or release 1.0.0 has created
    /// have no row.
    pub(crate) creations: RowTable<i64>,
    /// By [topic and group](super::row_table::pair_key).
    pub(crate) subscriptions: RowTable<Subscription>,
    /// By topic, from a reduction of its read queues until the removed queues have no messages.
    pub(crate) draining: RowTable<Draining>,
    /// By group, while its members have different filters.
    pub(crate) member_filters: RowTable<Vec<AlikeMembers>>,
    /// By topic and group, once messages were deleted before the group had consumed them.
    pub(crate) expired: RowTable<Expired>,
    /// By group: the dead letters that operators have resent or dismissed.
    pub(crate) dead_letters: RowTable<Vec<QueueMarks>>,
}

/// The messages of a topic that a group has missed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Expired {
    pub(crate) count: u64,
    pub(crate) last_ms: i64,
    /// By queue id: the offset before which they are counted.
    pub(crate) counted_to: BTreeMap<i32, i64>,
}

/// A group's subscription to a topic. It lasts until the group, the topic or the group's offsets in it are deleted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Subscription {
    /// When the group first subscribed, as far as that is known.
    pub(crate) first_ms: i64,
    /// The group is owed the messages that were stored at this time or later.
    pub(crate) since_ms: i64,
    /// `since_ms` is the time at which the offsets were deleted here, so no other broker can move it back.
    #[serde(default)]
    pub(crate) follows_deletion: bool,
    /// The reporting broker has no record of a consumer's subscription, so the group may be one that broadcasts.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_assumed: bool,
    pub(crate) source: Source,
}

/// How a broker knows of a subscription. It is stored as text, because the tables' JSON has no variants with data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(crate) enum Source {
    /// A consumer has subscribed here.
    Consumer,
    /// The master of the broker group with this name has reported it.
    Broker(String),
    /// An administrator has deleted the offsets, which has ended the subscription just before `since_ms`.
    Ended,
}

/// A reduction of a topic's read queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Draining {
    /// The number of queues before it.
    pub(crate) previous_count: i32,
    /// The requested `readQueueNums`.
    pub(crate) requested_count: i32,
    /// When a queue was last taken away. Groups that were created later are owed nothing in the removed queues.
    pub(crate) removed_ms: i64,
}

/// The members of a group that consume in the same way.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct AlikeMembers {
    pub(crate) client_ids: BTreeSet<String>,
    pub(crate) is_broadcasting: bool,
    /// By topic.
    pub(crate) filters: BTreeMap<String, RecordedFilter>,
}

/// The type and the expression of a subscription.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecordedFilter {
    pub(crate) kind: String,
    pub(crate) expression: String,
}

impl Claims {
    /// The number of queues that the topic had before its reductions; 0 once the removed queues have no messages.
    pub(crate) fn previous_queue_count(&self, topic: &str) -> i32 {
        self.draining.get(topic).map_or(0, |draining| draining.previous_count.min(QUEUES_MAX))
    }
}

impl Default for Claims {
    fn default() -> Claims {
        Claims {
            creations: RowTable::new(CREATIONS_FILE),
            subscriptions: RowTable::new(SUBSCRIPTIONS_FILE),
            draining: RowTable::new(DRAINING_FILE),
            member_filters: RowTable::new(MEMBER_FILTERS_FILE),
            expired: RowTable::new(EXPIRED_FILE),
            dead_letters: RowTable::new(DEAD_LETTERS_FILE),
        }
    }
}

impl Subscription {
    pub(crate) fn is_active(&self) -> bool {
        self.source != Source::Ended
    }
}

impl From<Source> for String {
    fn from(source: Source) -> String {
        match source {
            Source::Consumer => "consumer".to_owned(),
            Source::Broker(name) => format!("broker:{name}"),
            Source::Ended => "ended".to_owned(),
        }
    }
}

impl TryFrom<String> for Source {
    type Error = String;

    fn try_from(text: String) -> Result<Source, String> {
        if let Some(name) = text.strip_prefix("broker:") {
            return Ok(Source::Broker(name.to_owned()));
        }

        match text.as_str() {
            "consumer" => Ok(Source::Consumer),
            "ended" => Ok(Source::Ended),
            _ => Err(format!("the source of a subscription is {text:?}; expected consumer, ended or broker:NAME")),
        }
    }
}
