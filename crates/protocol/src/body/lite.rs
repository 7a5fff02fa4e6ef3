//! Subscriptions to lite topics, and what tools learn about them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{OffsetWrapper, TopicOffset};

/// LITE_SUBSCRIPTION_CTL (200071).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct LiteSubscriptionCtlRequestBody {
    /// The changes.
    pub subscription_set: Vec<LiteSubscriptionChange>,
}

/// A change of one client's subscriptions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct LiteSubscriptionChange {
    /// What to do with the names.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub action: Option<LiteSubscriptionAction>,
    /// The client.
    pub client_id: String,
    /// Its group.
    pub group: String,
    /// Names of lite topics.
    pub lite_topic_set: Vec<String>,
    /// Where the group starts in the lite topics of a partial add.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offset_option: Option<OffsetOption>,
    /// The parent topic.
    pub topic: String,
    /// Ignored by brokers.
    pub version: i64,
}

/// How a client's set of lite topics changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum LiteSubscriptionAction {
    /// Adds the names.
    PartialAdd,
    /// Removes the names.
    PartialRemove,
    /// Replaces the set.
    CompleteAdd,
    /// Removes the client.
    CompleteRemove,
}

/// Where a group starts in a lite topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct OffsetOption {
    /// What `value` means.
    #[serde(rename = "type")]
    pub kind: OffsetOptionType,
    /// A policy, an offset, a count or a time.
    pub value: i64,
}

/// The meaning of an [`OffsetOption`]'s value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum OffsetOptionType {
    /// 0 for the group's offset, 1 for the first message, 2 for the end.
    #[default]
    Policy,
    /// An offset.
    Offset,
    /// A number of recent messages.
    TailN,
    /// Milliseconds since 1970.
    Timestamp,
}

/// The response to GET_BROKER_LITE_INFO (200074).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct BrokerLiteInfo {
    /// Topics and LMQs that have queues.
    pub cq_table_size: i32,
    /// LMQs, including lite topics.
    pub current_lmq_num: i32,
    /// Clients that are notified of messages.
    pub event_map_size: i32,
    /// The groups of each parent topic.
    pub group_meta: BTreeMap<String, BTreeSet<String>>,
    /// Pairs of client and lite topic.
    pub lite_subscription_count: i32,
    /// The limit on LMQs.
    pub max_lmq_num: i32,
    /// Pairs of topic and group that have offsets.
    pub offset_table_size: i32,
    /// Pairs of group and lite topic with messages in flight.
    pub order_info_count: i32,
    /// The broker's `storeType`.
    pub store_type: String,
    /// The expiration of each parent topic in minutes.
    pub topic_meta: BTreeMap<String, i32>,
}

/// The response to GET_PARENT_TOPIC_INFO (200075).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ParentTopicInfo {
    /// The groups that are bound to it.
    pub groups: BTreeSet<String>,
    /// Its lite topics on this broker.
    pub lite_topic_count: i32,
    /// All LMQs of the broker.
    pub lmq_num: i32,
    /// The parent topic.
    pub topic: String,
    /// Its expiration in minutes; -1 for none.
    pub ttl: i32,
}

/// The response to GET_LITE_TOPIC_INFO (200076).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct LiteTopicInfo {
    /// The name.
    pub lite_topic: String,
    /// Its parent topic.
    pub parent_topic: String,
    /// Whether proxies send its messages to this broker.
    pub sharding_to_broker: bool,
    /// Its subscribers.
    pub subscriber: Vec<LiteSubscriber>,
    /// Its offsets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic_offset: Option<TopicOffset>,
}

/// A client that subscribes to a lite topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct LiteSubscriber {
    /// The client; `*` for a wildcard group.
    pub client_id: String,
    /// Its group.
    pub group: String,
}

/// The response to GET_LITE_CLIENT_INFO (200077).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct LiteClientInfo {
    /// The client.
    pub client_id: String,
    /// Its group.
    pub group: String,
    /// When it last asked for messages, in ms since 1970.
    pub last_access_time: i64,
    /// When it last received messages, in ms since 1970.
    pub last_consume_time: i64,
    /// The number of its subscriptions; -1 for an unknown client.
    pub lite_topic_count: i32,
    /// The queue names of some of them.
    pub lite_topic_set: Vec<String>,
    /// The parent topic.
    pub parent_topic: String,
}

/// The response to GET_LITE_GROUP_INFO (200078).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct LiteGroupInfo {
    /// When the oldest unconsumed message was stored; -1 if there is none.
    pub earliest_unconsumed_timestamp: i64,
    /// The group.
    pub group: String,
    /// The lite topics with the most unconsumed messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lag_count_top_k: Option<Vec<LiteLag>>,
    /// The lite topics with the oldest unconsumed messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lag_timestamp_top_k: Option<Vec<LiteLag>>,
    /// The lite topic, if the request named one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lite_topic: Option<String>,
    /// The group's position in that lite topic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lite_topic_offset_wrapper: Option<OffsetWrapper>,
    /// The topic that the group is bound to.
    pub parent_topic: String,
    /// Unconsumed messages.
    pub total_lag_count: i64,
}

/// A group's backlog in one lite topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct LiteLag {
    /// When the oldest unconsumed message was stored; -1 if unknown.
    pub earliest_unconsumed_timestamp: i64,
    /// Unconsumed messages.
    pub lag_count: i64,
    /// The name.
    pub lite_topic: String,
}
