//! The names of pop retry topics. Each group has one for each topic that it pops. Java: `common/KeyBuilder.java`.

use raptormq_protocol::names::DEAD_LETTER_PREFIX;

use super::names::RETRY_PREFIX;

/// The kinds of retry topics as receipt handles number them; 0 is the topic itself.
pub(crate) const V1: u8 = 1;

pub(crate) const V2: u8 = 2;

/// The name of the retry topic of that kind.
pub(crate) fn topic(kind: u8, group: &str, topic: &str) -> String {
    match kind {
        V1 => [RETRY_PREFIX, group, "_", topic].concat(),
        V2 => [RETRY_PREFIX, group, "+", topic].concat(),
        _ => topic.to_owned(),
    }
}

pub(crate) fn kind_of(topic: &str) -> u8 {
    topic.strip_prefix(RETRY_PREFIX).map_or(0, |rest| if rest.contains('+') { V2 } else { V1 })
}

/// The original topic if `topic` is one of the group's pop retry topics, otherwise `topic` itself.
pub(crate) fn origin<'a>(topic: &'a str, group: &str) -> &'a str {
    let rest = topic.strip_prefix(RETRY_PREFIX).and_then(|rest| rest.strip_prefix(group));
    rest.and_then(|rest| rest.strip_prefix(['_', '+'])).unwrap_or(topic)
}

/// The topic that the group's dead letter names, for a failed message that is stored in `failed_topic` and names `first_topic`.
///
/// A reader of another group's dead letters does not consume their first topic, so a resend for that would not reach it.
pub(crate) fn dead_letter_origin<'a>(failed_topic: &'a str, first_topic: &'a str, group: &str) -> &'a str {
    let consumed = origin(failed_topic, group);
    match consumed.strip_prefix(DEAD_LETTER_PREFIX) {
        Some(owner) if owner != group => consumed,
        _ => first_topic,
    }
}
