//! Decides where a group starts in a queue for which it has no offset.
//!
//! Only a group that is new to a topic may begin at the end, and it does so in all queues at once. Any other queue
//! without an offset was added later, and the group reads all of it. So it does with a static topic's queue that has
//! moved here, since it may have read the earlier messages at another broker. A compacted topic is a table,
//! which every group reads whole: a request for the end may be the default of a client that has no other choice.

use std::io;
use std::sync::Arc;

use raptormq_store::Queue;

use super::{Consumers, recreated_topics, start_log};
use crate::core::Core;
use crate::metadata::history::MoveKind;
use crate::metadata::retry_topics;
use crate::metadata::topics::QUEUES_MAX;

/// Sets and returns the first offset of a popping group in the queue. A group that is new to the topic gets an offset
/// in every readable queue. `from_start` is the client's request.
///
/// A purge or a deletion may overtake this function while it waits for the disk. It then stores no offset of the deleted
/// queues, because the group would skip that many messages of the new ones.
pub(crate) fn begin(consumers: &Consumers, group: &str, queue: &Arc<Queue>, from_start: bool) -> io::Result<i64> {
    let core = &*consumers.core;
    let topic = &*queue.topic;
    let known = core.topics.get(topic);
    let from_start = from_start
        || known.as_ref().is_some_and(|topic| topic.policy.is_compacted)
        || retry_topics::kind_of(topic) != 0
        || recreated_topics::was_read_by(core, topic, group);
    let moved_in = core.topics.mappings.get(topic).map(|mapping| mapping.moved_in()).unwrap_or_default();
    let queue_count = known.map_or(0, |topic| topic.config.read_queue_nums.min(QUEUES_MAX));

    let is_new_to_topic = !core.offsets.has_any(group, topic);
    if is_new_to_topic {
        let mut offsets = Vec::new();
        for queue_id in 0..queue_count {
            let offset = match core.store.queue(topic, queue_id) {
                Some(queue) if from_start || moved_in.contains(&queue_id) => queue.min_offset().max(0),
                Some(queue) => latest_start(core, &queue)?,
                None => 0,
            };
            offsets.push((queue_id, offset));
        }
        if queue.is_deleted() {
            return Ok(0);
        }

        let now_ms = core.now_ms();
        core.offsets.histories.change(group, topic, |history| {
            for &(queue_id, offset) in &offsets {
                history.add(MoveKind::Start, queue_id, 0..offset, now_ms);
            }
        });

        let begin_all = || core.offsets.begin_all(group, topic, &offsets);
        if from_start {
            // The group would start at the beginning again after a crash, so its start needs no log record.
            begin_all();
        } else {
            start_log::begin(consumers, group, topic, begin_all);
        }
    }

    if queue.is_deleted() {
        return Ok(0);
    }
    core.offsets.histories.change(group, topic, |history| history.observe(queue.queue_id, 0));
    Ok(core.offsets.begin(group, topic, queue.queue_id, queue.min_offset().max(0)))
}

/// The start offset for a group that starts at the end. It includes the last message, or the whole queue if that is
/// still in memory: clients rely on receiving what was sent just before they started.
fn latest_start(core: &Core, queue: &Arc<Queue>) -> io::Result<i64> {
    let may_be_young = core.settings().broker.init_pop_offset_by_check_msg_in_mem && queue.min_offset() <= 0;
    if may_be_young && core.store.is_in_memory(queue, 0)? {
        return Ok(0);
    }
    Ok((core.store.visible_end(queue)? - 1).max(0))
}
