//! The attributes of topics and groups.
//!
//! Java: `common/TopicAttributes.java`, `common/SubscriptionGroupAttributes.java`.

use std::collections::BTreeMap;

use crate::body::{SubscriptionGroupConfig, TopicConfig};

/// Topic attribute: the type of the topic's messages.
pub const MESSAGE_TYPE: &str = "message.type";
/// The message type of a topic that promises the order of each message group.
pub const FIFO: &str = "FIFO";
/// The message type of a topic whose queues are priority levels.
pub const PRIORITY: &str = "PRIORITY";
/// The message type of a parent of lite topics.
pub const LITE: &str = "LITE";
/// Topic attribute: `SimpleCQ` or [`BATCH_QUEUES`].
pub const QUEUE_TYPE: &str = "queue.type";
/// The queue type of a topic that stores a batch as one record.
pub const BATCH_QUEUES: &str = "BatchCQ";
/// Topic attribute: `DELETE` or [`COMPACTION`].
pub const CLEANUP_POLICY: &str = "cleanup.policy";
/// The cleanup policy of a topic that retains the last message of each key.
pub const COMPACTION: &str = "COMPACTION";
/// Topic attribute: hours for which messages are kept.
pub const RESERVE_TIME: &str = "reserve.time";
/// Topic attribute: minutes after its last message at which a lite topic is deleted.
pub const LITE_EXPIRATION: &str = "lite.topic.expiration";
/// The largest value of [`LITE_EXPIRATION`]: 30 days.
pub const LITE_EXPIRATION_MINUTES_MAX: i64 = 43_200;
/// Topic attribute: seconds for which a repeated send of a message is stored only once.
pub const DEDUP_WINDOW: &str = "dedup.window.seconds";
/// The largest value of [`DEDUP_WINDOW`]: one day.
pub const DEDUP_WINDOW_SECONDS_MAX: i64 = 86_400;

/// Group attribute: with the value `false`, the group pops FIFO topics without order.
pub const IN_ORDER: &str = "consume.in.order";
/// Group attribute: the end of a [`Pause`] in milliseconds since 1970, or -1 for none. A request that omits an attribute
/// keeps it, so unlike `consumeEnable=false`, a pause outlasts the other changes of its group.
pub const PAUSED_UNTIL: &str = "consume.paused.until";
/// Group attribute: the percentage of pops that read by priority.
pub const PRIORITY_FACTOR: &str = "priority.factor";
/// Group attribute: the parent topic of a lite group.
pub const LITE_BIND_TOPIC: &str = "lite.bind.topic";
/// Group attribute: `Shared` or `Exclusive`.
pub const LITE_MODEL: &str = "lite.sub.model";
/// Group attribute: if present with any value, the group reads all lite topics of its parent.
pub const LITE_WILDCARD: &str = "lite.sub.wildcard";
/// Group attribute: the number of lite topics that one client may subscribe to.
pub const LITE_CLIENT_QUOTA: &str = "lite.sub.client.quota";
/// Group attribute without effect: the length of a client's event queue in RocketMQ.
pub const LITE_CLIENT_EVENTS_MAX: &str = "lite.sub.client.max.event.cnt";
/// Group attribute: a lite topic is read from its start again when another client takes it over.
pub const LITE_RESET_ON_EXCLUSIVE: &str = "lite.sub.reset.offset.exclusive";
/// Group attribute: a lite topic is read from its start again after a client unsubscribes.
pub const LITE_RESET_ON_UNSUBSCRIBE: &str = "lite.sub.reset.offset.unsubscribe";

const DEFAULT_CLIENT_QUOTA: i64 = 2000;

/// Whether the topic promises the order of each message group.
pub fn is_fifo_topic(topic: &TopicConfig) -> bool {
    topic.attributes.get(MESSAGE_TYPE).is_some_and(|value| value == FIFO)
}

/// Whether the topic's queues are priority levels.
pub fn is_priority_topic(topic: &TopicConfig) -> bool {
    topic.attributes.get(MESSAGE_TYPE).is_some_and(|value| value == PRIORITY)
}

/// Whether the topic is a parent of lite topics.
pub fn is_lite_parent(topic: &TopicConfig) -> bool {
    topic.attributes.get(MESSAGE_TYPE).is_some_and(|value| value == LITE)
}

/// Whether the topic promises an order for each key, so that no key may move to another broker. The keys of a parent are
/// its lite topics.
pub fn has_ordered_keys(topic: &TopicConfig) -> bool {
    is_fifo_topic(topic) || is_lite_parent(topic)
}

/// Whether the topic's queues are batch queues.
pub fn has_batch_queues(topic: &TopicConfig) -> bool {
    topic.attributes.get(QUEUE_TYPE).is_some_and(|value| value == BATCH_QUEUES)
}

/// Whether the topic retains the last message of each key.
pub fn is_compacted(topic: &TopicConfig) -> bool {
    topic.attributes.get(CLEANUP_POLICY).is_some_and(|value| value.eq_ignore_ascii_case(COMPACTION))
}

/// The minutes after which the lite topics of this parent expire; `None` if they never do.
pub fn lite_expiration_minutes(topic: &TopicConfig) -> Option<i64> {
    number(&topic.attributes, LITE_EXPIRATION).filter(|minutes| *minutes > 0)
}

/// The topic's deduplication window in seconds; `None` if its sends are not deduplicated.
pub fn dedup_window_seconds(topic: &TopicConfig) -> Option<i64> {
    number(&topic.attributes, DEDUP_WINDOW).filter(|seconds| (1..=DEDUP_WINDOW_SECONDS_MAX).contains(seconds))
}

/// Whether the group has declined the order of FIFO topics. Its `consumeMessageOrderly=false` does not say that,
/// because RocketMQ's tools write it for every group.
pub fn declines_order(group: &SubscriptionGroupConfig) -> bool {
    group.attributes.get(IN_ORDER).is_some_and(|value| value.eq_ignore_ascii_case("false"))
}

/// Whether the group's pops of this topic are ordered, even if they do not ask for that.
pub fn is_consumed_in_order(topic: &TopicConfig, group: &SubscriptionGroupConfig) -> bool {
    is_fifo_topic(topic) && !declines_order(group)
}

/// The percentage of the group's pops that read a priority topic by priority.
pub fn priority_factor(group: &SubscriptionGroupConfig) -> u32 {
    number(&group.attributes, PRIORITY_FACTOR).map_or(100, |factor| factor.clamp(0, 100) as u32)
}

/// The time during which a group gets no messages. A longer pause is greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pause {
    /// It ends at this time, in milliseconds since 1970.
    Until(i64),
    /// It lasts until the attribute is removed.
    UntilResumed,
}

impl Pause {
    /// The group's pause, unless that has ended. The clock is read only for a pause that has an end.
    #[inline]
    pub fn of(group: &SubscriptionGroupConfig, now_ms: impl FnOnce() -> i64) -> Option<Pause> {
        match group.attributes.get(PAUSED_UNTIL)?.parse() {
            Ok(end_ms @ 0..) => (now_ms() < end_ms).then_some(Pause::Until(end_ms)),
            _ => Some(Pause::UntilResumed),
        }
    }

    /// In milliseconds since 1970.
    pub fn end_ms(self) -> Option<i64> {
        match self {
            Pause::Until(end_ms) => Some(end_ms),
            Pause::UntilResumed => None,
        }
    }

    /// The value of [`PAUSED_UNTIL`].
    pub fn value(self) -> String {
        self.end_ms().unwrap_or(-1).to_string()
    }
}

/// The settings of a group that consumes lite topics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LiteGroup<'a> {
    /// See [`LITE_BIND_TOPIC`].
    pub parent: &'a str,
    /// Whether a lite topic has at most one subscriber in the group.
    pub is_exclusive: bool,
    /// See [`LITE_WILDCARD`].
    pub is_wildcard: bool,
    /// See [`LITE_CLIENT_QUOTA`].
    pub client_quota: i64,
    /// See [`LITE_RESET_ON_EXCLUSIVE`].
    pub resets_on_takeover: bool,
    /// See [`LITE_RESET_ON_UNSUBSCRIBE`].
    pub resets_on_unsubscribe: bool,
}

impl<'a> LiteGroup<'a> {
    /// Returns `None` for an ordinary group.
    pub fn of(group: &'a SubscriptionGroupConfig) -> Option<LiteGroup<'a>> {
        let attributes = &group.attributes;
        let is = |name: &str, word: &str| attributes.get(name).is_some_and(|value| value.eq_ignore_ascii_case(word));
        Some(LiteGroup {
            parent: attributes.get(LITE_BIND_TOPIC).filter(|parent| !parent.is_empty())?,
            is_exclusive: is(LITE_MODEL, "Exclusive"),
            is_wildcard: attributes.contains_key(LITE_WILDCARD),
            client_quota: number(attributes, LITE_CLIENT_QUOTA).unwrap_or(DEFAULT_CLIENT_QUOTA),
            resets_on_takeover: is(LITE_RESET_ON_EXCLUSIVE, "true"),
            resets_on_unsubscribe: is(LITE_RESET_ON_UNSUBSCRIBE, "true"),
        })
    }
}

fn number(attributes: &BTreeMap<String, String>, name: &str) -> Option<i64> {
    attributes.get(name)?.parse().ok()
}
