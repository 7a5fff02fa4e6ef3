//! Consumers that still have offsets of a deleted topic, persisted in `config/deletedTopics.json`.
//!
//! A recreated topic starts at offset 0, while running consumers continue to request their old offsets. From the offset
//! alone this looks the same as a restored broker that lags behind its groups, so a deletion records who was reading.
//! Those consumers are redirected to the start of each queue until they have requested it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

/// How long a deletion is remembered: the default message retention.
const RETENTION_MS: i64 = 72 * 3_600_000;
/// Maximum number of remembered topics; the oldest is evicted first.
const TOPICS_MAX: usize = 4096;
/// A queue is no longer listed for a broadcasting group once this many members have returned.
const RETURNED_MAX: usize = 16_384;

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
}

/// A queue of a deleted topic, as one group read it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct OldQueue {
    /// The members of a broadcasting group that were connected, and have not returned; empty for other groups.
    client_ids: BTreeSet<String>,
    /// The members of a broadcasting group that have an offset of the new queue. Any other one may have been stopped
    /// during the deletion, so the queue stays listed until the deletion expires.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    returned_ids: BTreeSet<String>,
    /// The end of the queue; 0 if a slave has only inferred the deletion.
    pub(crate) max_offset: i64,
}

impl OldQueue {
    pub(crate) fn new(client_ids: BTreeSet<String>, max_offset: i64) -> OldQueue {
        OldQueue { client_ids, max_offset, ..OldQueue::default() }
    }

    fn is_broadcast(&self) -> bool {
        !self.client_ids.is_empty() || !self.returned_ids.is_empty()
    }
}

/// Whose offset a pull has.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Puller<'a> {
    /// That of the whole group.
    Group,
    /// That of the member of a broadcasting group with this client id.
    Broadcaster(&'a str),
    /// The connection has sent no heartbeat, so it can be either.
    Unknown,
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
}

impl DeletedTopics {
    /// Restores the persisted table.
    pub(crate) fn new(persisted: ReaderTable) -> DeletedTopics {
        DeletedTopics { table: Mutex::new(persisted), version: AtomicU64::new(0) }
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

    /// Whether a master is known to have deleted the topic. It may have been created again.
    pub(crate) fn contains(&self, topic: &str) -> bool {
        self.table.lock().get(topic).is_some_and(|deletion| deletion.is_certain)
    }

    /// Records that the reader's queue is being deleted, possibly not for the first time.
    pub(crate) fn note(&self, reader: Reader<'_>, old: OldQueue, now_ms: i64) {
        let mut topics = self.lock_to_change();
        let deletion = entry(&mut topics, reader.topic, now_ms);
        let known = deletion.groups.entry(reader.group.to_owned()).or_default().entry(reader.queue_id).or_default();
        *known = OldQueue { max_offset: known.max_offset.max(old.max_offset), ..old };
    }

    /// The end of the deleted queue that the reader's offsets may still refer to.
    pub(crate) fn old_end(&self, reader: Reader<'_>) -> Option<i64> {
        self.inspect(reader, |old| old.max_offset)
    }

    /// Whether the puller has yet to return to the start of the queue.
    pub(crate) fn may_have_old_offset(&self, reader: Reader<'_>, puller: Puller<'_>) -> bool {
        let is_awaited = self.inspect(reader, |old| match puller {
            Puller::Group => true,
            Puller::Broadcaster(client_id) => !old.returned_ids.contains(client_id),
            // A member that has reconnected gets messages twice rather than not at all, but not for three days.
            Puller::Unknown => !old.client_ids.is_empty() || old.returned_ids.is_empty(),
        });
        is_awaited.unwrap_or(false)
    }

    fn inspect<T>(&self, reader: Reader<'_>, look: impl FnOnce(&OldQueue) -> T) -> Option<T> {
        self.table.lock().get(reader.topic)?.groups.get(reader.group)?.get(&reader.queue_id).map(look)
    }

    /// Records that the puller has an offset of the new queue. Returns whether the table has changed.
    pub(crate) fn note_returned(&self, reader: Reader<'_>, puller: Puller<'_>) -> bool {
        let mut topics = self.lock_to_change();
        let Some(deletion) = topics.get_mut(reader.topic) else { return false };
        let Some(queues) = deletion.groups.get_mut(reader.group) else { return false };
        let Some(old) = queues.get_mut(&reader.queue_id) else { return false };

        match puller {
            Puller::Unknown if old.is_broadcast() => return false,
            Puller::Broadcaster(client_id) => {
                old.client_ids.remove(client_id);
                old.returned_ids.insert(client_id.to_owned());
                if old.returned_ids.len() < RETURNED_MAX {
                    return true;
                }
            }
            Puller::Group | Puller::Unknown => {}
        }

        queues.remove(&reader.queue_id);
        if queues.is_empty() {
            deletion.groups.remove(reader.group);
        }
        if deletion.groups.is_empty() {
            topics.remove(reader.topic);
        }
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
            deletion.is_certain || !deletion.groups.is_empty()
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
