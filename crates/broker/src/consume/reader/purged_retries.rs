//! Recognizes the retries of a purged topic.
//!
//! A group's pull retries share one topic, whatever topic they are from, so a purge cannot delete them. They are left
//! out instead, wherever a retry is delivered or stored again.

use raptormq_protocol::message::properties::{Properties, name};
use raptormq_protocol::message::record::RecordView;

use crate::core::Core;
use crate::metadata::{names, retry_topics};

/// Whether `topic` is a retry topic that may have such retries.
#[inline(always)]
pub(crate) fn may_be_in(core: &Core, topic: &str) -> bool {
    core.deletions.has_purges() && topic.starts_with(names::RETRY_PREFIX)
}

/// Whether a record of any topic is a retry of `group` whose topic was purged after the record was stored.
pub(crate) fn is_purged(core: &Core, group: &str, record: &RecordView<'_>) -> bool {
    is_purged_in(core, group, record.topic, record)
}

/// Like [`is_purged`], for a record that is in `retry_topic` or waits to be stored there.
pub(crate) fn is_purged_in(core: &Core, group: &str, retry_topic: &str, record: &RecordView<'_>) -> bool {
    if !may_be_in(core, retry_topic) {
        return false;
    }
    let was_purged = |topic: &str| core.deletions.was_purged(topic, record.log_offset);
    if was_purged(retry_topic) {
        return true;
    }

    let popped_topic = retry_topics::origin(retry_topic, group);
    if popped_topic != retry_topic {
        return was_purged(popped_topic);
    }

    // A resent dead letter of a pop names the pop retry topic instead of the original topic.
    let text = record.properties();
    Properties(&text).get(name::RETRY_TOPIC).is_some_and(|first| was_purged(retry_topics::origin(first, group)))
}
