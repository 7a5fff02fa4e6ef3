//! Consumers that still have offsets of a deleted topic, persisted in `config/deletedTopics.json`.
//!
//! A recreated topic starts at offset 0, while running consumers continue to request their old offsets. From the offset
//! alone this looks the same as a restored broker that lags behind its groups, so a deletion records who was reading.
//! Those consumers are redirected to the start of each queue until they have requested it.

mod old_queue;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use self::old_queue::Return;
pub(crate) use self::old_queue::{Broadcaster, OldQueue, Puller};

/// How long a deletion is remembered: the default message retention.
const RETENTION_MS: i64 = 72 * 3_600_000;
/// Maximum number of remembered topics; the oldest is evicted first.
const TOPICS_MAX: usize = 4096;
/// The most offsets that are remembered as [reported](DeletedTopics::note_reported), for all topics together.
const REPORTED_MAX: usize = 65_536;

/// The file's content, by topic.
pub(crate) type ReaderTable = BTreeMap<String, OldReaders>;

/// The consumers that have not returned to the start since a topic was deleted.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct OldReaders {
    timestamp: i64,
    /// A master deleted the topic. A slave may have missed that it was recreated.
    pub(crate) is_certain: bool,
    /// By group and queue id.
    groups: BTreeMap<String, BTreeMap<i32, OldQueue>>,
    /// The ends of the deleted queues, by id. A broker does not know a broadcasting group that has not pulled since the
    /// broker's start, so such a group is listed at its next pull.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    queue_ends: BTreeMap<i32, i64>,
}

/// A group and the queue that it pulls from.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reader<'a> {
    pub(crate) topic: &'a str,
    pub(crate) group: &'a str,
    pub(crate) queue_id: i32,
}

/// The readers of all topics that were deleted recently.
#[derive(Debug)]
pub(crate) struct DeletedTopics {
    table: Mutex<ReaderTable>,
    version: AtomicU64,
    /// The offset that a connection was last told, by connection id, topic and queue id.
    reported: Mutex<BTreeMap<(u64, String, i32), i64>>,
}

impl DeletedTopics {
    /// Restores the persisted table.
    pub(crate) fn new(persisted: ReaderTable) -> DeletedTopics {
        DeletedTopics { table: Mutex::new(persisted), version: AtomicU64::new(0), reported: Mutex::default() }
    }

    /// A number that changes whenever the table does.
    pub(crate) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    fn lock_to_change(&self) -> MutexGuard<'_, ReaderTable> {
        let table = self.table.lock();
        self.version.fetch_add(1, Ordering::Release);
        table
    }

    /// Records at a master that a topic is being deleted, whether or not it has readers.
    pub(crate) fn note_topic(&self, topic: &str, now_ms: i64) {
        entry(&mut self.lock_to_change(), topic, now_ms).is_certain = true;
    }

    /// Records the ends of the queues of a topic that is being deleted. The members of broadcasting groups that have
    /// returned after an earlier deletion must return again, and so must those that were told an offset since then.
    pub(crate) fn note_queue_ends(&self, topic: &str, ends: &BTreeMap<i32, i64>, now_ms: i64) {
        self.reported.lock().retain(|(_, reported_topic, _), _| reported_topic != topic);

        let mut topics = self.lock_to_change();
        let deletion = entry(&mut topics, topic, now_ms);
        for (queue_id, end) in ends {
            let known = deletion.queue_ends.entry(*queue_id).or_default();
            *known = (*known).max(*end);
        }

        deletion.groups.retain(|_, queues| {
            queues.retain(|queue_id, old| !(old.is_broadcast() && ends.contains_key(queue_id)));
            !queues.is_empty()
        });
    }

    /// Lists a broadcasting group for a deleted queue, unless it is listed. Returns whether the table has changed.
    pub(crate) fn list_broadcasters(&self, reader: Reader<'_>) -> bool {
        if self.old_end(reader).is_some() {
            return false;
        }

        let mut topics = self.table.lock();
        let Some(deletion) = topics.get_mut(reader.topic) else { return false };
        let Some(&end) = deletion.queue_ends.get(&reader.queue_id) else { return false };
        let queues = deletion.groups.entry(reader.group.to_owned()).or_default();
        queues.entry(reader.queue_id).or_insert(OldQueue::listed_late(end));
        self.version.fetch_add(1, Ordering::Release);
        true
    }

    /// Records that a connection has been told an offset of a queue, as a new member is before its first pull.
    pub(crate) fn note_reported(&self, connection_id: u64, topic: &str, queue_id: i32, offset: i64) {
        if !self.has_topic(topic) {
            return;
        }

        let mut reported = self.reported.lock();
        reported.insert((connection_id, topic.to_owned(), queue_id), offset);
        if reported.len() > REPORTED_MAX {
            // This is an entry of the oldest connection.
            reported.pop_first();
        }
    }

    fn was_reported(&self, connection_id: u64, reader: Reader<'_>, offset: i64) -> bool {
        self.reported.lock().get(&(connection_id, reader.topic.to_owned(), reader.queue_id)) == Some(&offset)
    }

    /// Whether a topic of this name was deleted or purged recently.
    pub(crate) fn has_topic(&self, topic: &str) -> bool {
        self.table.lock().contains_key(topic)
    }

    /// Whether a master is known to have deleted the topic. It may have been created again.
    pub(crate) fn contains(&self, topic: &str) -> bool {
        self.table.lock().get(topic).is_some_and(|deletion| deletion.is_certain)
    }

    /// Records that the reader's queue is being deleted, possibly not for the first time.
    pub(crate) fn note(&self, reader: Reader<'_>, old: OldQueue, now_ms: i64) {
        let mut topics = self.lock_to_change();
        let deletion = entry(&mut topics, reader.topic, now_ms);
        let known = deletion.groups.entry(reader.group.to_owned()).or_default().entry(reader.queue_id).or_default();
        *known = old.replacing(known);
    }

    /// The end of the deleted queue that the reader's offsets may still refer to.
    pub(crate) fn old_end(&self, reader: Reader<'_>) -> Option<i64> {
        self.inspect(reader, |old| old.max_offset)
    }

    /// Whether an offset that both the deleted and the new queue have may be left over from the deleted queue.
    pub(crate) fn may_be_old_offset(&self, reader: Reader<'_>, puller: Puller<'_>, offset: i64) -> bool {
        let is_suspect = self.inspect(reader, |old| old.may_be_old_offset(puller, offset));
        if is_suspect != Some(true) {
            return false;
        }

        match puller {
            Puller::Broadcaster(Broadcaster { connection_id, .. }) | Puller::UnknownLitePull { connection_id } => {
                !self.was_reported(connection_id, reader, offset)
            }
            Puller::Group | Puller::Unknown { .. } => true,
        }
    }

    fn inspect<T>(&self, reader: Reader<'_>, look: impl FnOnce(&OldQueue) -> T) -> Option<T> {
        self.table.lock().get(reader.topic)?.groups.get(reader.group)?.get(&reader.queue_id).map(look)
    }

    /// Records that a member is sent to the start from this offset. The offset is persisted with the member's return.
    pub(crate) fn note_redirected(&self, reader: Reader<'_>, member: Broadcaster<'_>, offset: i64) {
        let mut topics = self.table.lock();
        let queues = topics.get_mut(reader.topic).and_then(|deletion| deletion.groups.get_mut(reader.group));
        if let Some(old) = queues.and_then(|queues| queues.get_mut(&reader.queue_id)) {
            old.note_redirected(member, offset);
        }
    }

    /// Records that the puller has this offset of the new queue. Returns whether the table has changed.
    pub(crate) fn note_returned(&self, reader: Reader<'_>, puller: Puller<'_>, offset: i64) -> bool {
        self.apply_return(reader, |old| old.note_returned(puller, offset))
    }

    /// Records that the whole group was moved to an offset of the new queue. Returns whether the table has changed.
    pub(crate) fn note_reset(&self, reader: Reader<'_>) -> bool {
        self.apply_return(reader, OldQueue::note_group_returned)
    }

    fn apply_return(&self, reader: Reader<'_>, note: impl FnOnce(&mut OldQueue) -> Return) -> bool {
        let mut topics = self.table.lock();
        let Some(deletion) = topics.get_mut(reader.topic) else { return false };
        let Some(queues) = deletion.groups.get_mut(reader.group) else { return false };
        let Some(old) = queues.get_mut(&reader.queue_id) else { return false };

        match note(old) {
            Return::Unchanged => return false,
            Return::Changed => {}
            Return::Complete => {
                queues.remove(&reader.queue_id);
                if queues.is_empty() {
                    deletion.groups.remove(reader.group);
                }
            }
        }

        self.version.fetch_add(1, Ordering::Release);
        true
    }

    /// Whether the group is still listed for any queue of the deleted topic.
    pub(crate) fn has_group(&self, topic: &str, group: &str) -> bool {
        self.table.lock().get(topic).is_some_and(|deletion| deletion.groups.contains_key(group))
    }

    /// Removes a group from all topics, but remembers that a master deleted them. Returns whether the group was listed.
    pub(crate) fn forget_group(&self, group: &str) -> bool {
        let mut was_noted = false;
        self.lock_to_change().retain(|_, deletion| {
            was_noted |= deletion.groups.remove(group).is_some();
            deletion.is_certain || !deletion.groups.is_empty() || !deletion.queue_ends.is_empty()
        });
        was_noted
    }

    /// Removes expired deletions; returns whether there were any.
    pub(crate) fn expire(&self, now_ms: i64) -> bool {
        let is_expired = |deletion: &OldReaders| now_ms.saturating_sub(deletion.timestamp) >= RETENTION_MS;
        let has_expired = self.table.lock().values().any(is_expired);
        if has_expired {
            self.lock_to_change().retain(|_, deletion| !is_expired(deletion));
        }
        has_expired
    }

    /// Replaces the table; returns whether it may have changed.
    pub(crate) fn replace(&self, all: ReaderTable) -> bool {
        let is_any = !all.is_empty();
        !std::mem::replace(&mut *self.lock_to_change(), all).is_empty() || is_any
    }

    /// The whole table. It is copied topic by topic, because first pulls wait for the lock.
    pub(crate) fn snapshot(&self) -> ReaderTable {
        let topics: Vec<String> = self.table.lock().keys().cloned().collect();
        let copy = |topic: String| self.table.lock().get(&topic).cloned().map(|readers| (topic, readers));
        topics.into_iter().filter_map(copy).collect()
    }
}

/// Returns the entry for a topic that is being deleted, creating it if necessary.
fn entry<'a>(topics: &'a mut ReaderTable, topic: &str, now_ms: i64) -> &'a mut OldReaders {
    if topics.len() >= TOPICS_MAX
        && !topics.contains_key(topic)
        && let Some(oldest) = topics.iter().min_by_key(|(_, deletion)| deletion.timestamp).map(|(name, _)| name.clone())
    {
        topics.remove(&oldest);
    }
    let deletion = topics.entry(topic.to_owned()).or_default();
    deletion.timestamp = now_ms;
    deletion
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deletions_are_bounded_in_number_and_age() {
        let deleted = DeletedTopics::new(ReaderTable::new());
        for number in 0..=TOPICS_MAX as i64 {
            deleted.note(Reader { topic: &number.to_string(), group: "g", queue_id: 0 }, OldQueue::default(), number);
        }
        let known = || ["0", "1", "2"].map(|topic| deleted.snapshot().contains_key(topic));
        assert_eq!(known(), [false, true, true]);
        assert!(!deleted.expire(RETENTION_MS) && deleted.expire(RETENTION_MS + 1));
        assert_eq!(known(), [false, false, true]);
    }
}
