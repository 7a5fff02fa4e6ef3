//! Validation of topic and group names, with RocketMQ's error texts, and the names that RocketMQ reserves.
//!
//! Java: `common/topic/TopicValidator.java`, `client/Validators.java`.

use std::borrow::Cow;

use raptormq_protocol::names::{self, GROUP_BYTES_MAX, LEGAL_PATTERN, SYSTEM_GROUP_PREFIX, SYSTEM_TOPIC_PREFIX};
pub(crate) use raptormq_protocol::names::{AUTO_CREATE_TOPIC, is_logical_broker, logical_broker_name};
#[doc(inline)]
pub use raptormq_protocol::names::{DEAD_LETTER_PREFIX, RETRY_PREFIX, TOOLS_GROUP, TRACE_TOPIC, retry_topic};

use crate::error::{Error, Result};

/// Groups reserved for brokers and tools. Java: `MixAll.PREDEFINE_GROUP_SET`.
const SYSTEM_GROUPS: [&str; 14] = [
    "DEFAULT_CONSUMER",
    "DEFAULT_PRODUCER",
    TOOLS_GROUP,
    "SCHEDULE_CONSUMER",
    "FILTERSRV_CONSUMER",
    "__MONITOR_CONSUMER",
    "CLIENT_INNER_PRODUCER",
    "SELF_TEST_P_GROUP",
    "SELF_TEST_C_GROUP",
    "CID_ONS-HTTP-PROXY",
    "CID_ONSAPI_PERMISSION",
    "CID_ONSAPI_OWNER",
    "CID_ONSAPI_PULL",
    names::TRANSACTION_GROUP,
];

/// Whether the group is reserved for brokers or tools.
pub fn is_system_group(group: &str) -> bool {
    group.starts_with(SYSTEM_GROUP_PREFIX) || SYSTEM_GROUPS.contains(&group)
}

/// Checks the name of a topic to subscribe to.
pub fn check_topic(topic: &str) -> Result<()> {
    check("topic", topic, names::topic_bytes_max(topic))
}

/// Checks the name of a topic to send to.
#[inline]
pub(crate) fn check_send_topic(topic: &str) -> Result<()> {
    check_topic(topic)?;
    if names::is_send_forbidden(topic) {
        return Err(Error::invalid(format!("Sending message to topic[{topic}] is forbidden.")));
    }
    Ok(())
}

/// Checks the name of a group.
pub fn check_group(group: &str) -> Result<()> {
    check("group", group, GROUP_BYTES_MAX)
}

fn check(what: &str, name: &str, length_max: usize) -> Result<()> {
    if name.is_empty() {
        return Err(Error::invalid(format!("The specified {what} is blank.")));
    }
    if !names::has_legal_characters(name) {
        return Err(Error::invalid(format!(
            "The specified {what}: {name}, contains illegal characters, allowing only {LEGAL_PATTERN}"
        )));
    }
    if name.len() > length_max {
        return Err(Error::invalid(format!(
            "The specified {what}: {name}, is longer than {what} max length: {length_max}"
        )));
    }
    Ok(())
}

/// Separates the namespace from the name.
const NAMESPACE_SEPARATOR: char = '%';

/// System topics and groups, which never get a namespace (Java: `TopicValidator.isSystemTopic`,
/// `MixAll.isSysConsumerGroup`).
const NAMESPACE_EXEMPT: [&str; 16] = [
    AUTO_CREATE_TOPIC,
    names::SCHEDULE_TOPIC,
    names::BENCHMARK_TOPIC,
    names::TRANS_HALF_TOPIC,
    TRACE_TOPIC,
    names::TRANS_OP_HALF_TOPIC,
    names::TRANS_CHECK_MAX_TIME_TOPIC,
    names::SELF_TEST_TOPIC,
    names::OFFSET_MOVED_TOPIC,
    "DEFAULT_PRODUCER",
    "DEFAULT_CONSUMER",
    TOOLS_GROUP,
    "SCHEDULE_CONSUMER",
    "FILTERSRV_CONSUMER",
    "__MONITOR_CONSUMER",
    "SELF_TEST_C_GROUP",
];

/// The prefixes of system topics and groups.
const SYSTEM_PREFIXES: [&str; 2] = [SYSTEM_TOPIC_PREFIX, SYSTEM_GROUP_PREFIX];

/// Splits a name into its `%RETRY%` or `%DLQ%` prefix, if any, and the rest.
fn split_prefix(name: &str) -> (&str, &str) {
    for prefix in [RETRY_PREFIX, DEAD_LETTER_PREFIX] {
        if let Some(rest) = name.strip_prefix(prefix) {
            return (prefix, rest);
        }
    }
    ("", name)
}

/// The broker-side name of a topic or group: `namespace%name`, after any `%RETRY%` or `%DLQ%` prefix.
///
/// Java: `remoting/protocol/NamespaceUtil.java` (`wrapNamespace`).
pub(crate) fn with_namespace<'a>(namespace: &str, name: &'a str) -> Cow<'a, str> {
    let (prefix, rest) = split_prefix(name);
    let is_system = NAMESPACE_EXEMPT.contains(&name) || SYSTEM_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
    let is_in_it = rest.strip_prefix(namespace).is_some_and(|rest| rest.starts_with(NAMESPACE_SEPARATOR));
    match namespace.is_empty() || name.is_empty() || is_system || is_in_it {
        true => Cow::Borrowed(name),
        false => Cow::Owned(format!("{prefix}{namespace}{NAMESPACE_SEPARATOR}{rest}")),
    }
}

/// The application-side name, without the namespace.
///
/// Java: `remoting/protocol/NamespaceUtil.java` (`withoutNamespace`).
pub(crate) fn without_namespace<'a>(namespace: &str, name: &'a str) -> Cow<'a, str> {
    let (prefix, rest) = split_prefix(name);
    match rest.strip_prefix(namespace).and_then(|rest| rest.strip_prefix(NAMESPACE_SEPARATOR)) {
        Some(bare) if !namespace.is_empty() && prefix.is_empty() => Cow::Borrowed(bare),
        Some(bare) if !namespace.is_empty() => Cow::Owned(format!("{prefix}{bare}")),
        _ => Cow::Borrowed(name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn namespaces_are_added_and_removed() {
        for (bare, full) in [
            ("T", "NS%T"),
            ("%RETRY%G", "%RETRY%NS%G"),
            ("%DLQ%G", "%DLQ%NS%G"),
            ("RMQ_SYS_TRACE_TOPIC", "RMQ_SYS_TRACE_TOPIC"),
            ("rmq_sys_x", "rmq_sys_x"),
            ("", ""),
        ] {
            assert_eq!(with_namespace("NS", bare), full);
            assert_eq!(with_namespace("NS", full), full, "once only");
            assert_eq!(without_namespace("NS", full), bare);
            assert_eq!((with_namespace("", bare), without_namespace("", full)), (bare.into(), full.into()));
        }
        assert_eq!(without_namespace("NS", "Other%T"), "Other%T");
    }

    #[test]
    fn names_are_checked_as_java_checks_them() {
        assert!(check_send_topic("Topic_1-%|").is_ok());
        assert_eq!(check_topic("").unwrap_err().to_string(), "The specified topic is blank.");
        assert_eq!(
            check_group("a.b").unwrap_err().to_string(),
            "The specified group: a.b, contains illegal characters, allowing only ^[%|a-zA-Z0-9_-]+$"
        );
        assert!(check_topic(&"t".repeat(128)).unwrap_err().to_string().ends_with("max length: 127"));
        assert!(check_topic(&format!("%RETRY%{}", "t".repeat(200))).is_ok());
        assert!(check_send_topic("SCHEDULE_TOPIC_XXXX").is_err());
    }
}
