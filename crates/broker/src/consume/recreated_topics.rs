//! Redirects the consumers of a purged, or deleted and recreated, topic to the start of its queues. They are listed in
//! [`deleted_topics`](crate::metadata::deleted_topics).

use std::collections::{BTreeMap, BTreeSet};

use raptormq_protocol::collections::CollectTree;
use raptormq_protocol::heartbeat::MessageModel;
use raptormq_remoting::Connection;

use super::Consumers;
use super::pull::Pull;
use crate::core::Core;
use crate::metadata::deleted_topics::{Broadcaster, OldQueue, Puller, Reader};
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

/// A topic that is about to be deleted or purged.
pub(crate) struct OldTopic {
    pub(crate) readers: Vec<OldReader>,
    /// The ends of the queues that have had messages, by id.
    queue_ends: BTreeMap<i32, i64>,
}

/// The present readers and queues of a topic.
pub(crate) fn survey(consumers: &Consumers, topic: &str) -> OldTopic {
    let queues = consumers.core.store.queues_of(topic);
    let used_queues = queues.iter().filter(|queue| queue.max_offset() > 0);
    let queue_ends = used_queues.map(|queue| (queue.queue_id, queue.max_offset())).collect_tree();
    OldTopic { readers: readers(consumers, topic), queue_ends }
}

fn readers(consumers: &Consumers, topic: &str) -> Vec<OldReader> {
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

/// Records the [`survey`] of a topic whose offsets are about to be deleted.
pub(crate) fn note_deletion(core: &Core, topic: &str, old: &OldTopic) {
    // Record the topic even if it has no readers: its timer and delayed messages must not recreate its queues.
    if !core.is_slave() {
        core.deleted_topics.note_topic(topic, core.now_ms());
    }

    if !old.queue_ends.is_empty() {
        core.deleted_topics.note_queue_ends(topic, &old.queue_ends, core.now_ms());
    }
    for OldReader { group, queue_id, queue, .. } in &old.readers {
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

/// The client ids of a group's members, if the group broadcasts.
fn broadcast_members(consumers: &Consumers, group: &str) -> BTreeSet<String> {
    let Some(group) = consumers.clients.consumer_group(group) else { return BTreeSet::new() };
    if group.mode().message_model != MessageModel::Broadcasting {
        return BTreeSet::new();
    }
    group.members().iter().map(|member| member.client_id.to_string()).collect_tree()
}

/// Whether a pull requests an offset of the deleted queue. After a group's first pull this costs one load.
pub(crate) fn has_old_offset(consumers: &Consumers, pull: &Pull, peer: &Connection) -> bool {
    if pull.progress.is_current() {
        return false;
    }

    let reader = Reader { topic: &pull.queue.topic, group: &pull.group.group_name, queue_id: pull.queue.queue_id };
    let group = consumers.clients.consumer_group(reader.group);
    let member = group.as_ref().and_then(|group| group.member_at(peer));
    let is_broadcasting = group.is_some_and(|group| group.mode().message_model == MessageModel::Broadcasting);
    let connection_id = peer.id();
    let is_lite_pull = pull.is_from_lite_consumer;
    let puller = match &member {
        Some(member) if is_broadcasting => {
            Puller::Broadcaster(Broadcaster { client_id: &member.client_id, connection_id, is_lite_pull })
        }
        Some(_) => Puller::Group,
        None if is_lite_pull && pull.progress.consumed().is_none() => Puller::UnknownLitePull { connection_id },
        None => Puller::Unknown { connection_id },
    };

    let Core { deleted_topics, persister, .. } = &*consumers.core;
    if is_broadcasting && !names::is_system_group(reader.group) && deleted_topics.list_broadcasters(reader) {
        persister.changed(Table::DeletedTopics);
    }
    let Some(old_end) = deleted_topics.old_end(reader).filter(|end| *end > 0) else {
        pull.progress.note_current();
        return false;
    };

    let offset = pull.queue_offset;
    let is_old = offset > pull.queue.max_offset()
        || ((1..=old_end).contains(&offset) && deleted_topics.may_be_old_offset(reader, puller, offset));
    if is_old {
        if let Puller::Broadcaster(member) = puller {
            deleted_topics.note_redirected(reader, member, offset);
        }
        return true;
    }

    if deleted_topics.note_returned(reader, puller, offset) {
        persister.changed(Table::DeletedTopics);
    }
    false
}

/// Whether a commit is left over from a purged or deleted queue. Java's lite pull consumer keeps committing its old offset
/// until the new queue has delivered a message, and would skip that many messages after a restart.
pub(crate) fn is_old_commit(core: &Core, topic: &str, queue_id: i32, offset: i64) -> bool {
    if offset <= core.store.max_possible_offset(topic, queue_id) {
        return false;
    }

    let has_restarted = core.deletions.has_purged(topic) || core.deleted_topics.has_topic(topic);
    // The offsets of a static topic are not those of its physical queues.
    has_restarted && core.topics.mappings.get(topic).is_none()
}

/// Whether the group was reading an earlier topic of this name, so that it is not new to this one.
pub(crate) fn was_read_by(core: &Core, topic: &str, group: &str) -> bool {
    core.deleted_topics.has_group(topic, group)
}

/// Records that an administrator has reset the group's offset in the new queue, so no redirect is needed.
pub(crate) fn note_reset(core: &Core, topic: &str, group: &str, queue_id: i32) {
    if core.deleted_topics.note_reset(Reader { topic, group, queue_id }) {
        core.persister.changed(Table::DeletedTopics);
    }
}
