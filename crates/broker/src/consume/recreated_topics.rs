//! Redirects the consumers of a purged, or deleted and recreated, topic to the start of its queues. They are listed in
//! [`deleted_topics`](crate::metadata::deleted_topics).

use std::collections::BTreeSet;

use raptormq_protocol::collections::CollectTree;
use raptormq_protocol::heartbeat::MessageModel;
use raptormq_remoting::Connection;

use super::Consumers;
use super::pull::Pull;
use crate::core::Core;
use crate::metadata::deleted_topics::{OldQueue, Puller, Reader};
use crate::metadata::names;
use crate::metadata::persister::Table;

/// A group that reads a queue which is about to be deleted.
pub(crate) struct OldReader {
    pub(crate) group: String,
    pub(crate) queue_id: i32,
    /// Whether the broker stores an offset for the group. Members of a broadcasting group store their own.
    pub(crate) has_offset: bool,
    queue: OldQueue,
}

/// The present readers of a topic.
pub(crate) fn readers(consumers: &Consumers, topic: &str) -> Vec<OldReader> {
    let core = &*consumers.core;
    let mut offsets = Vec::new();
    core.offsets.for_each_in_topic(topic, |group, queue_id, progress| {
        // Tools pull from explicitly chosen offsets.
        if !names::is_system_group(group) {
            offsets.push((group.to_owned(), queue_id, progress.consumed()));
        }
    });

    let mut readers = Vec::new();
    for (group, queue_id, offset) in offsets {
        // The queue may be gone after a crash, and at a slave it may have restarted already.
        let queue_end = core.store.queue(topic, queue_id).map_or(0, |queue| queue.max_offset());
        let max_offset = queue_end.max(offset.unwrap_or(0));
        let queue = OldQueue::new(broadcast_members(consumers, &group), max_offset);
        readers.push(OldReader { group, queue_id, has_offset: offset.is_some(), queue });
    }
    readers
}

/// Records the [`readers`] of a topic whose offsets are about to be deleted.
pub(crate) fn note_readers(core: &Core, topic: &str, readers: &[OldReader]) {
    // Record the topic even if it has no readers: its timer and delayed messages must not recreate its queues.
    if !core.is_slave() {
        core.deleted_topics.note_topic(topic, core.now_ms());
    }

    for OldReader { group, queue_id, queue, .. } in readers {
        if queue.max_offset > 0 {
            core.deleted_topics.note(Reader { topic, group, queue_id: *queue_id }, queue.clone(), core.now_ms());
        }
    }
    core.persister.changed(Table::DeletedTopics);
}

/// Records at a slave that a group was reading a deleted topic. This only affects [`was_read_by`], because the
/// slave does not learn when its master has redirected the group.
pub(crate) fn note_at_slave(core: &Core, topic: &str, group: &str, queue_id: i32) {
    core.deleted_topics.note(Reader { topic, group, queue_id }, OldQueue::default(), core.now_ms());
    core.persister.changed(Table::DeletedTopics);
}

fn broadcast_members(consumers: &Consumers, group: &str) -> BTreeSet<String> {
    let group = consumers.clients.consumer_group(group);
    let group = group.filter(|group| group.mode().message_model == MessageModel::Broadcasting);
    group.iter().flat_map(|group| group.members()).map(|member| member.client_id.to_string()).collect_tree()
}

/// Whether a pull requests an offset of the deleted queue. After a group's first pull this costs one load.
pub(crate) fn has_old_offset(consumers: &Consumers, pull: &Pull, peer: &Connection) -> bool {
    if pull.progress.is_current() {
        return false;
    }
    let reader = Reader { topic: &pull.queue.topic, group: &pull.group.group_name, queue_id: pull.queue.queue_id };
    let deleted_topics = &consumers.core.deleted_topics;
    let Some(old_end) = deleted_topics.old_end(reader).filter(|end| *end > 0) else {
        pull.progress.note_current();
        return false;
    };
    if pull.queue_offset > pull.queue.max_offset() {
        return true;
    }

    let group = consumers.clients.consumer_group(reader.group);
    let member = group.as_ref().and_then(|group| group.member_at(peer));
    let is_broadcasting = group.is_some_and(|group| group.mode().message_model == MessageModel::Broadcasting);
    let puller = match &member {
        Some(member) if is_broadcasting => Puller::Broadcaster(&member.client_id),
        Some(_) => Puller::Group,
        None => Puller::Unknown,
    };
    if !deleted_topics.may_have_old_offset(reader, puller) {
        return false;
    }

    let is_old = (1..=old_end).contains(&pull.queue_offset);
    if !is_old && deleted_topics.note_returned(reader, puller) {
        consumers.core.persister.changed(Table::DeletedTopics);
    }
    is_old
}

/// Whether a commit is left over from a purged queue. Java's lite pull consumer keeps committing its old offset until the
/// new queue has delivered a message, and would skip that many messages after a restart.
#[inline]
pub(crate) fn is_old_commit(core: &Core, topic: &str, queue_id: i32, offset: i64) -> bool {
    let queue_end = || core.store.queue(topic, queue_id).map_or(0, |queue| queue.max_offset());
    core.deletions.has_purges() && offset > queue_end() && core.deletions.has_purged(topic)
}

/// Whether the group was reading an earlier topic of this name, so that it is not new to this one.
pub(crate) fn was_read_by(core: &Core, topic: &str, group: &str) -> bool {
    core.deleted_topics.has_group(topic, group)
}

/// Records that an administrator has reset the group's offset in the new queue, so no redirect is needed.
pub(crate) fn note_reset(core: &Core, topic: &str, group: &str, queue_id: i32) {
    if core.deleted_topics.note_returned(Reader { topic, group, queue_id }, Puller::Group) {
        core.persister.changed(Table::DeletedTopics);
    }
}
