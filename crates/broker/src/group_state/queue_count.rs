//! Adjusts consumer offsets when the number of a topic's queues changes.

use raptormq_protocol::body::TopicConfig;

use crate::core::Core;
use crate::metadata::names;
use crate::metadata::offsets::QueueOffset;
use crate::metadata::persister::Table;
use crate::metadata::topics::QUEUES_MAX;
use crate::pop::Pops;

/// Prepares the groups of a topic for another number of queues. Called before the new configuration takes effect.
pub(crate) fn prepare_queue_count_change(pops: &Pops, old: &TopicConfig, new: &TopicConfig) {
    let core = &*pops.core;
    let (topic, old_count, new_count) = (&*new.topic_name, old.read_queue_nums.max(0), new.read_queue_nums.max(0));
    if old_count == new_count {
        return;
    }
    start_groups_in(core, topic, &Vec::from_iter(old_count..new_count.min(QUEUES_MAX)));
    for group in core.offsets.groups_of(topic).iter().filter(|group| !names::is_system_group(group)) {
        let unread: i64 = (new_count..old_count.min(QUEUES_MAX)).map(|id| unread(pops, group, topic, id)).sum();
        if unread > 0 {
            tracing::warn!(
                topic,
                group,
                unread,
                "queues were removed before the group had read them; set readQueueNums back to {old_count} to deliver the rest"
            );
        }
    }
}

/// Gives the groups of a topic an offset in each of these new queues. A pulling client that finds none would start at the
/// end.
pub(crate) fn start_groups_in(core: &Core, topic: &str, queue_ids: &[i32]) {
    for group in core.offsets.groups_of(topic).iter().filter(|group| !names::is_system_group(group)) {
        for &queue_id in queue_ids {
            let queue = core.store.queue(topic, queue_id);
            let (min, max) = queue.map_or((0, 0), |queue| (queue.min_offset().max(0), queue.max_offset()));
            // An offset beyond the end belongs to an earlier queue with this id, which was deleted.
            if core.offsets.get(group, topic, queue_id).is_none_or(|offset| !(0..=max).contains(&offset)) {
                core.offsets.commit(group, topic, QueueOffset::new(queue_id, min), core.now_ms());
            }
        }
    }
    core.persister.changed(Table::Offsets);
}

fn unread(pops: &Pops, group: &str, topic: &str, queue_id: i32) -> i64 {
    let Some(queue) = pops.core.store.queue(topic, queue_id) else { return 0 };
    let offset = pops.core.offsets.progress(group, topic, queue_id).and_then(|progress| pops.offset(&progress));
    (queue.max_offset() - offset.unwrap_or(0).max(queue.min_offset())).max(0)
}
