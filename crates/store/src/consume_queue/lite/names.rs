//! Which lite topics a record belongs to. Staging and replay must agree, so both decide it here.

use raptormq_protocol::lite::{QUEUE_PREFIX, split_queue_name};
use raptormq_protocol::message::record::RecordView;
use raptormq_protocol::message::sys_flag;
use raptormq_protocol::names::{DEAD_LETTER_PREFIX, TRANS_CHECK_MAX_TIME_TOPIC};

use crate::base::properties::DispatchProperties;
use crate::consume_queue::lmq;
use crate::consume_queue::table::is_directory_name;

/// What the topics of half messages begin with.
const TRANSACTION_TOPIC_PREFIX: &str = "RMQ_SYS_";

/// Whether a topic is the LMQ of a lite topic. RocketMQ needs it to be a directory name.
pub(crate) fn is_lite(topic: &str) -> bool {
    split_queue_name(topic).is_some() && is_directory_name(topic)
}

/// Whether a list of LMQs begins with a lite topic of this parent.
pub(crate) fn begins_with_own(names: &str, parent: &str) -> bool {
    let rest = names.strip_prefix(QUEUE_PREFIX).and_then(|rest| rest.strip_prefix(parent));
    rest.is_some_and(|rest| rest.starts_with('$'))
}

/// Whether a message of `topic` that names a lite topic is added to it. Only the parent's messages are, unless LMQs are
/// enabled: then any topic can feed any LMQ. Dead letters and uncommitted transactions never do. `facts` are the
/// message's.
pub(crate) fn feeds(name: &str, topic: &str, facts: &DispatchProperties<'_>, has_lmqs: bool) -> bool {
    (has_lmqs || begins_with_own(name, topic))
        && facts.inner_base.is_none()
        && !topic.starts_with(DEAD_LETTER_PREFIX)
        && !is_uncommitted(topic)
}

/// Whether a topic holds half messages, which no reader of an LMQ may see.
#[inline]
pub(crate) fn is_uncommitted(topic: &str) -> bool {
    topic.starts_with(TRANSACTION_TOPIC_PREFIX) || topic == TRANS_CHECK_MAX_TIME_TOPIC
}

/// The lite topics of a record in the log, with its offsets there.
pub(crate) fn places<'a>(
    record: &'a RecordView<'_>,
    facts: &'a DispatchProperties<'_>,
    has_lmqs: bool,
) -> impl Iterator<Item = (&'a str, i64)> {
    let named = facts
        .multi_dispatch
        .zip(facts.multi_offsets)
        .filter(|(names, _)| sys_flag::is_queued(record.sys_flag) && lmq::is_dispatched(names, record.topic, has_lmqs));
    let places = named.into_iter().flat_map(|(names, offsets)| lmq::places(names, offsets));
    places.filter(move |(name, _)| is_lite(name) && feeds(name, record.topic, facts, has_lmqs))
}
