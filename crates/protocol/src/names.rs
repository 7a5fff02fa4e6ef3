//! Names of topics and consumer groups: which are valid, and which RocketMQ reserves.
//!
//! Brokers, clients and the proxy apply the same rules but word their errors differently, as RocketMQ's do. So this
//! module has the rules, and each caller writes its own message.
//!
//! Java: `common/topic/TopicValidator.java`, `common/MixAll.java`, `client/Validators.java`.

use crate::route::MAPPING_SCOPE_GLOBAL;

/// Prefix of the broker name under which clients see the logical queues of a static topic.
const LOGICAL_BROKER_PREFIX: &str = "__syslo__";
/// Prefix of the topic that holds a group's retries.
pub const RETRY_PREFIX: &str = "%RETRY%";
/// Prefix of the topic that holds a group's dead letters.
pub const DEAD_LETTER_PREFIX: &str = "%DLQ%";
/// Prefix of light message queues (LMQ).
pub const LMQ_PREFIX: &str = "%LMQ%";
/// Prefix of the system topics that RocketMQ 5 added.
pub const SYSTEM_TOPIC_PREFIX: &str = "rmq_sys_";
/// Prefix of the groups that brokers use themselves.
pub const SYSTEM_GROUP_PREFIX: &str = "CID_RMQ_SYS_";
/// Prefix of the topic whose route lists the members of one broker group. The broker name follows.
pub const BROKER_MEMBERS_PREFIX: &str = "rmq_sys_SYNC_BROKER_MEMBER_";
/// Prefix of the topic that holds pop checkpoints and acks. The cluster name follows.
pub const REVIVE_TOPIC_PREFIX: &str = "rmq_sys_REVIVE_LOG_";
/// Suffix of the topic that carries replies. The cluster name precedes it.
pub const REPLY_TOPIC_SUFFIX: &str = "_REPLY_TOPIC";

/// The template for topics that a send creates.
pub const AUTO_CREATE_TOPIC: &str = "TBW102";
/// Holds messages with a delay level, one queue for each level.
pub const SCHEDULE_TOPIC: &str = "SCHEDULE_TOPIC_XXXX";
/// Holds timer messages until they are due.
pub const TIMER_TOPIC: &str = "rmq_sys_wheel_timer";
/// Holds the half messages of transactions.
pub const TRANS_HALF_TOPIC: &str = "RMQ_SYS_TRANS_HALF_TOPIC";
/// Holds op messages, which record the half messages that were committed or rolled back.
pub const TRANS_OP_HALF_TOPIC: &str = "RMQ_SYS_TRANS_OP_HALF_TOPIC";
/// Holds half messages that were checked too often.
pub const TRANS_CHECK_MAX_TIME_TOPIC: &str = "TRANS_CHECK_MAX_TIME_TOPIC";
/// The default topic for message traces.
pub const TRACE_TOPIC: &str = "RMQ_SYS_TRACE_TOPIC";
/// The default topic of the benchmark tools.
pub const BENCHMARK_TOPIC: &str = "BenchmarkTest";
/// Reserved for a broker's self-test.
pub const SELF_TEST_TOPIC: &str = "SELF_TEST_TOPIC";
/// Receives an event when a consumer's offset is outside its queue.
pub const OFFSET_MOVED_TOPIC: &str = "OFFSET_MOVED_EVENT";
/// Reserved for checkpoints of RocketMQ's RocksDB store.
pub const CHECKPOINT_TOPIC: &str = "CHECKPOINT_TOPIC";
/// Where a RaptorMQ master in DLedger mode writes topics, groups, users and offsets for its slaves.
pub const METADATA_TOPIC: &str = "rmq_sys_GROUP_METADATA";

/// The group that administration tools read as.
pub const TOOLS_GROUP: &str = "TOOLS_CONSUMER";
/// The group whose offsets record how far half messages have been checked.
pub const TRANSACTION_GROUP: &str = "CID_RMQ_SYS_TRANS";
/// The group whose offsets record how far pop checkpoints have been revived.
pub const REVIVE_GROUP: &str = "CID_RMQ_SYS_REVIVE_GROUP";

/// System topics without the [`SYSTEM_TOPIC_PREFIX`].
pub const SYSTEM_TOPICS: [&str; 10] = [
    AUTO_CREATE_TOPIC,
    SCHEDULE_TOPIC,
    BENCHMARK_TOPIC,
    TRANS_HALF_TOPIC,
    TRACE_TOPIC,
    TRANS_OP_HALF_TOPIC,
    TRANS_CHECK_MAX_TIME_TOPIC,
    SELF_TEST_TOPIC,
    OFFSET_MOVED_TOPIC,
    CHECKPOINT_TOPIC,
];

/// The longest name of an ordinary topic.
pub const TOPIC_BYTES_MAX: usize = 127;
/// The longest name of a retry or dead-letter topic.
pub const GROUP_TOPIC_BYTES_MAX: usize = 255;
/// The longest group name. A group with more than 248 bytes cannot have a retry topic.
pub const GROUP_BYTES_MAX: usize = 255;
/// The rule of [`has_legal_characters`], as RocketMQ's error messages print it.
pub const LEGAL_PATTERN: &str = "^[%|a-zA-Z0-9_-]+$";

/// Whether the name consists only of characters that topics and groups may have.
#[inline]
pub fn has_legal_characters(name: &str) -> bool {
    // A table, because the proxy checks the names in every call.
    static IS_LEGAL: [bool; 256] = {
        let (mut table, mut byte) = ([false; 256], 0u8);
        while byte.is_ascii() {
            table[byte as usize] = byte.is_ascii_alphanumeric() || matches!(byte, b'%' | b'|' | b'_' | b'-');
            byte += 1;
        }
        table
    };
    name.bytes().all(|byte| IS_LEGAL[usize::from(byte)])
}

/// The length limit that applies to this topic.
#[inline]
pub fn topic_bytes_max(topic: &str) -> usize {
    if is_group_topic(topic) { GROUP_TOPIC_BYTES_MAX } else { TOPIC_BYTES_MAX }
}

/// The retry topic of a group.
pub fn retry_topic(group: &str) -> String {
    format!("{RETRY_PREFIX}{group}")
}

/// The dead-letter topic of a group.
pub fn dead_letter_topic(group: &str) -> String {
    format!("{DEAD_LETTER_PREFIX}{group}")
}

/// The group that a retry topic belongs to, or `None` for any other topic.
#[inline]
pub fn group_of_retry_topic(topic: &str) -> Option<&str> {
    topic.strip_prefix(RETRY_PREFIX)
}

/// Whether the topic holds a group's retries or dead letters.
#[inline]
pub fn is_group_topic(topic: &str) -> bool {
    topic.starts_with(RETRY_PREFIX) || topic.starts_with(DEAD_LETTER_PREFIX)
}

/// Whether the topic is an LMQ.
#[inline]
pub fn is_lmq(topic: &str) -> bool {
    topic.starts_with(LMQ_PREFIX)
}

/// Whether the topic is a system topic on every broker. A broker adds its own name and its cluster's at startup.
#[inline]
pub fn is_system_topic(topic: &str) -> bool {
    SYSTEM_TOPICS.contains(&topic) || topic.starts_with(SYSTEM_TOPIC_PREFIX)
}

/// Whether RocketMQ forbids clients to send to the topic.
#[inline]
pub fn is_send_forbidden(topic: &str) -> bool {
    matches!(
        topic,
        SCHEDULE_TOPIC
            | TRANS_HALF_TOPIC
            | TRANS_OP_HALF_TOPIC
            | TRANS_CHECK_MAX_TIME_TOPIC
            | SELF_TEST_TOPIC
            | OFFSET_MOVED_TOPIC
    )
}

/// The broker name of the logical queues of a static topic with this mapping scope.
pub fn logical_broker_name(scope: &str) -> String {
    format!("{LOGICAL_BROKER_PREFIX}{}", if scope == MAPPING_SCOPE_GLOBAL { "global__" } else { scope })
}

/// Whether a queue with this broker name is a logical queue of a static topic.
pub fn is_logical_broker(broker_name: &str) -> bool {
    broker_name.starts_with(LOGICAL_BROKER_PREFIX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_characters_of_the_pattern_are_legal() {
        assert!(has_legal_characters("a|b%c-D_9"));
        for name in ["a b", "a/../b", "a.b", "a+b", "订单"] {
            assert!(!has_legal_characters(name), "{name}");
        }
    }

    #[test]
    fn a_groups_topics_may_be_longer_than_others() {
        assert_eq!(topic_bytes_max("Orders"), 127);
        assert_eq!(topic_bytes_max(&retry_topic("g")), 255);
        assert_eq!(topic_bytes_max(&dead_letter_topic("g")), 255);
        assert_eq!(group_of_retry_topic(&retry_topic("g")), Some("g"));
        assert_eq!(group_of_retry_topic(&dead_letter_topic("g")), None);
    }

    #[test]
    fn clients_may_send_to_some_system_topics() {
        for topic in [TRACE_TOPIC, BENCHMARK_TOPIC, AUTO_CREATE_TOPIC] {
            assert!(is_system_topic(topic) && !is_send_forbidden(topic), "{topic}");
        }
        assert!(is_system_topic(SCHEDULE_TOPIC) && is_send_forbidden(SCHEDULE_TOPIC));
        assert!(is_system_topic(TIMER_TOPIC) && !is_system_topic("Orders"));
    }
}
