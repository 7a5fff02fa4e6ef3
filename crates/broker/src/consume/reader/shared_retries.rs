//! Tells apart the retries of groups that share a retry topic. The name `%RETRY%a_b_c` belongs to the group `a` of the
//! topic `b_c`, to `a_b` of `c`, and to the pulling group `a_b_c`.

use raptormq_protocol::message::properties::{Properties, name};
use raptormq_protocol::message::record::RecordView;

use crate::core::Core;
use crate::metadata::{names, retry_topics};

/// Whether `topic` is a retry topic of the group whose name another group may use too.
#[inline(always)]
pub(crate) fn may_be_shared(topic: &str, group: &str) -> bool {
    names::group_of_retry_topic(topic)
        .is_some_and(|rest| rest.contains('_') && (rest == group || retry_topics::origin(topic, group) != topic))
}

/// Whether a record of any topic is another group's retry in a retry topic of `group`.
pub(crate) fn is_foreign(core: &Core, group: &str, record: &RecordView<'_>) -> bool {
    may_be_shared(record.topic, group) && is_of_other_group(core, group, record.topic, Properties(&record.properties()))
}

/// Whether a message in a retry topic of `group` is proven to be another group's retry.
pub(crate) fn is_of_other_group(core: &Core, group: &str, retry_topic: &str, message: Properties<'_>) -> bool {
    let (topic, first_topic) = (retry_topics::origin(retry_topic, group), message.get(name::RETRY_TOPIC));
    let is_pull_retry_topic = topic == retry_topic;
    let puller = || names::group_of_retry_topic(retry_topic).filter(|puller| core.groups.stored(puller).is_some());
    // A message that was sent back retains the topic for which it has last waited.
    let was_sent_back_by = |group| message.get(name::REAL_TOPIC).and_then(names::group_of_retry_topic) == Some(group);
    if let Some(owner) = message.get(name::ORIGIN_GROUP) {
        let owners_topic = retry_topics::origin(retry_topic, owner);
        if owners_topic == retry_topic {
            // No pop of that group has stored it here, so the pulling group has got it after an earlier pop.
            return !is_pull_retry_topic && first_topic.is_some() && puller().is_some();
        }
        // The owner has switched from pull to pop. A later send-back would have set the delay again.
        if was_sent_back_by(owner) && message.get(name::DELAY).is_none() {
            return owner != group;
        }
        // An application may have forwarded a retry with its properties, which a send-back keeps.
        let may_be_sent_back = |first| {
            retry_topics::origin(first, owner) != owners_topic
                || (first == owners_topic && core.offsets.has_any(group, first))
        };
        return owner != group && !(is_pull_retry_topic && first_topic.is_some_and(may_be_sent_back));
    }
    if is_pull_retry_topic {
        // RocketMQ 5.3.3 names no group in the retry of a pop, but a message that was sent back always names its topic.
        return first_topic.is_none()
            && message.get(name::FIRST_POP_TIME).is_some()
            && group.match_indices('_').any(|(end, _)| core.offsets.has_any(&group[..end], retry_topic));
    }
    // Only the retries of a pulling group name their topic and were never popped.
    let Some(first) = first_topic.filter(|_| message.get(name::FIRST_POP_TIME).is_none()) else { return false };
    puller().is_some_and(|puller| {
        was_sent_back_by(puller) || retry_topics::origin(first, group) != topic || core.offsets.has_any(puller, first)
    })
}
