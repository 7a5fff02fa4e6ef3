//! Deletion of a group's or a topic's state, at the master and at its slaves.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use raptormq_store::Queue;

use super::pop_retry_topics;
use super::queue_deletions::Deletions;
use crate::consume::recreated_topics;
use crate::core::Core;
use crate::metadata::offsets::QueueOffset;
use crate::metadata::{names, retry_topics};
use crate::pop::Pops;

/// Deletes a topic with the offsets, checkpoints, FIFO locks and pop retries of all its groups.
pub(crate) fn topic(pops: &Pops, deletions: Option<&Deletions>, name: &str) -> io::Result<()> {
    // Delete the retry topics first: they can only be found through the topic's offsets.
    if pops.core.settings().broker.clear_retry_topic_when_delete_topic {
        for group in pops.core.offsets.groups_of(name) {
            let retries = pop_retry_topics(&group, name);
            let mut own = retries.iter().filter(|retries| is_own(&pops.core, retries, &group));
            own.try_for_each(|retries| delete_or_announce(pops, deletions, retries))?;
        }
    }
    delete_or_announce(pops, deletions, name)
}

/// Deletes the retry topics that a group's pops read: a later group of that name would get all their messages again.
/// Returns whether there were such topics.
pub(crate) fn retry_topics_of(pops: &Pops, deletions: Option<&Deletions>, group: &str) -> io::Result<bool> {
    let core = &*pops.core;
    let topics = core.offsets.topics_of(group);
    let origins: BTreeSet<&str> = topics.iter().map(|topic| retry_topics::origin(topic, group)).collect();
    let is_deletable = |name: &String| is_own(core, name, group);
    let mut retries: Vec<String> =
        origins.iter().flat_map(|origin| pop_retry_topics(group, origin)).filter(is_deletable).collect();
    if !retries.is_empty() {
        retries.extend(Some(names::retry_topic(group)).filter(is_deletable));
    }
    retries.iter().try_for_each(|name| delete_or_announce(pops, deletions, name))?;
    Ok(!retries.is_empty())
}

/// Whether the retry topic exists and belongs to this group alone. Names can collide: the pull retry topic of group
/// `a_b` is also the pop retry topic of group `a` for topic `b`.
fn is_own(core: &Core, retry_topic: &str, group: &str) -> bool {
    let puller = names::group_of_retry_topic(retry_topic).filter(|other| *other != group);
    let pops = |other: &String| other != group && retry_topics::origin(retry_topic, other) != retry_topic;
    core.topics.get(retry_topic).is_some()
        && puller.is_none_or(|other| core.groups.get(other).is_none())
        && !core.offsets.groups_of(retry_topic).iter().any(pops)
}

/// Whether a slave should delete its offsets of this topic when the master has deleted them. A slave keeps the queues
/// of a deleted topic, and once it is promoted, a pop reads a retry queue even without its topic: only the offset stops
/// it from delivering old retries.
pub(crate) fn follows_master(core: &Core, topic: &str) -> bool {
    retry_topics::kind_of(topic) == 0 || core.topics.get(topic).is_some() || core.store.queue(topic, 0).is_none()
}

/// Deletes offsets at a slave that its master has deleted; `queues` are group, topic and queue id.
pub(crate) fn remove_offsets_deleted_at_master(pops: &Pops, queues: &[(&str, &str, i32)]) {
    let core = &*pops.core;
    for (group, topic, queue_id) in queues {
        core.offsets.remove_queue(group, topic, *queue_id);
        // The group still exists, so it is the topic that was deleted.
        if core.groups.get(group).is_some() {
            recreated_topics::note_at_slave(core, topic, group, *queue_id);
        }
    }
    pops.forget_deleted(&core.offsets);
}

/// The end offsets of a slave's queues before it copied its master's consumer offsets. When the master deletes and
/// recreates a topic, the new messages are replicated at once, but the old consumer offsets remain until the next copy.
pub(crate) struct QueueEnds {
    ends: Vec<(Arc<Queue>, i64)>,
    log_end: i64,
}

impl QueueEnds {
    /// Captures the ends of all non-empty queues.
    pub(crate) fn now(core: &Core) -> QueueEnds {
        let queues = core.store.queues().into_iter();
        let ends = queues.map(|queue| (queue.clone(), queue.max_offset())).filter(|(_, end)| *end > 0).collect();
        QueueEnds { ends, log_end: core.store.log_max_offset() }
    }

    /// Resets all groups to the start of the queues that were recreated since the capture. Reads from the disk.
    pub(crate) fn rewind_recreated(&self, core: &Core) {
        for (queue, end) in &self.ends {
            let is_replaced = || match core.store.local_log_offset_of(queue, end - 1) {
                Ok(last) => last.is_some_and(|log_offset| log_offset >= self.log_end),
                Err(error) => {
                    tracing::warn!(?queue, %error, "cannot check whether the queue was recreated; keeping its offsets");
                    false
                }
            };
            if queue.is_deleted() || (queue.max_offset() >= *end && !is_replaced()) {
                continue;
            }
            tracing::info!(?queue, "the master has recreated the queue; resetting its groups to the start");
            for group in core.offsets.groups_of(&queue.topic) {
                core.offsets.commit(
                    &group,
                    &queue.topic,
                    QueueOffset::new(queue.queue_id, queue.min_offset()),
                    core.now_ms(),
                );
            }
        }
    }
}

/// Deletes a topic at once or, with elections, queues it in `deletions` until a quorum has confirmed the deletion.
fn delete_or_announce(pops: &Pops, deletions: Option<&Deletions>, name: &str) -> io::Result<()> {
    match deletions {
        Some(deletions) => deletions.announce(name),
        None => drop(delete_topic(pops, name)?),
    }
    Ok(())
}

/// Deletes a topic with its queues and offsets, and returns the end of the commit log at that moment.
pub(super) fn delete_topic(pops: &Pops, name: &str) -> io::Result<i64> {
    let core = &*pops.core;
    let deleted = core.topics.remove(name, core.now_ms(), || {
        recreated_topics::note_readers(&pops.consumers, name);
        let has_lite_topics = core.store.lite_topic_count(Some(name)) > 0;
        core.store.delete_topic(name)?;
        if has_lite_topics {
            // This makes the replicas delete them too, and the expiry check free their offsets.
            core.lite_offsets.advance_horizon(&core.store, name, core.now_ms().saturating_add(1));
        }
        core.offsets.remove_topic(name);
        Ok(core.store.log_max_offset())
    });
    pops.forget_deleted(&core.offsets);
    core.topics_changed();
    deleted
}
