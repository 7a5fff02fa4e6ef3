//! The last [`Deletion`] of each topic name, from which topics get their identities.
//!
//! A topic's *identity* is the log offset at which its name was last deleted, or 0. Its records are all at or after that
//! offset, and those of earlier topics with its name are all before it. Replicas share log offsets, so they agree on
//! the identities of existing topics without exchanging anything, and creating a topic costs nothing.
//!
//! A *purge* is a deletion that leaves the topic's settings in place. After either, the queues continue at their
//! [starts](Deletion::starts), so a consumer's old position is merely too small.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use parking_lot::{Mutex, RwLock};
use raptormq_protocol::message::record::RecordView;
use raptormq_protocol::purge::Purge;
use raptormq_store::{QueueStarts, Store, is_damage_error};
use serde::{Deserialize, Serialize};

use super::names::{DELETIONS_QUEUE_ID, METADATA_TOPIC};
use super::persister::Table;
use super::restarted_topics::AwaitedReaders;
use crate::base::records;

pub(crate) const FILE: Table = Table::Named("topicDeletions.json");

/// How many deletions are kept that are older than the log, and whose topics were not created again.
const OBSOLETE_MAX: usize = 4096;

/// The record that a topic was deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Deletion {
    /// With elections: the master is about to delete the present topic. The other fields describe the deletion before.
    pub(crate) is_pending: bool,
    /// The deleted topic has no record from here on.
    pub(crate) log_offset: i64,
    /// The log offset and the store timestamp of the record that ends there. They show which log the deletion belongs
    /// to. Old stores lack them.
    #[serde(skip_serializing_if = "Option::is_none")]
    last_record: Option<(i64, i64)>,
    /// Without elections: the end of the log's queue of deletions after this one. The consumer offsets say how much of
    /// that queue they reflect.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) queue_end: Option<i64>,
    /// Present if this deletion is a purge.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) purge: Option<Purge>,
    /// The log offset of the name's last purge, which may be older than this deletion.
    #[serde(skip_serializing_if = "Option::is_none")]
    purged_before: Option<i64>,
    /// With elections: the master is about to make this purge.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) pending_purge: Option<Purge>,
    /// Where the queues continue. A replica that reads the deletion from the log finds them in its own queues. `None` if
    /// the queues restart at offset 0, as they do at RocketMQ and in release 1.0.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) starts: Option<QueueStarts>,
    /// The groups that have read a topic of this name. They are not new to the next one, and get all its messages.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) readers: BTreeSet<String>,
    /// This broker was a slave without a journal, which can miss that the topic was created again. Not replicated.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) may_miss_successor: bool,
}

impl Deletion {
    /// A deletion that follows the record at this log offset; `None` if the log has none there.
    pub(crate) fn after(store: &Store, record_offset: i64) -> io::Result<Option<Deletion>> {
        let record = records::find(store, record_offset)?.unwrap_or_default();
        Ok(RecordView::parse(&record).ok().map(|view| Deletion::after_record(&view)))
    }

    pub(crate) fn after_record(record: &RecordView<'_>) -> Deletion {
        let last_record = Some((record.log_offset, record.store_timestamp_ms));
        Deletion { log_offset: record.log_offset + record.size as i64, last_record, ..Deletion::default() }
    }

    /// A deletion at the end of the log.
    pub(crate) fn now(store: &Store) -> io::Result<Deletion> {
        let after_last = store.last_record_offset().map(|last| Deletion::after(store, last)).transpose()?.flatten();
        Ok(after_last.unwrap_or_else(|| Deletion { log_offset: store.log_max_offset(), ..Deletion::default() }))
    }

    pub(crate) fn with_queue_end(self, queue_end: i64) -> Deletion {
        Deletion { queue_end: Some(queue_end), ..self }
    }

    /// Decides whether the queues continue at their offsets.
    pub(crate) fn with_continuation(self, is_continued: bool) -> Deletion {
        Deletion { starts: is_continued.then(QueueStarts::new), ..self }
    }

    /// Whether both describe the same place in the same log.
    pub(crate) fn is_at_place_of(&self, other: &Deletion) -> bool {
        self.log_offset == other.log_offset && self.last_record == other.last_record
    }

    /// Makes this deletion a purge, or with `None` an ordinary deletion.
    pub(crate) fn with_purge(self, purge: Option<Purge>) -> Deletion {
        Deletion { purge, purged_before: purge.and(Some(self.log_offset)), ..self }
    }

    /// Keeps what must outlast the `earlier` deletion of the same name.
    pub(crate) fn following(self, earlier: Option<&Deletion>) -> Deletion {
        let purged_before = self.purged_before.max(earlier.and_then(|earlier| earlier.purged_before));
        Deletion { purged_before, ..self }
    }

    /// Whether the log has reached the deletion, and does not contradict it. In a log that was truncated or replaced,
    /// the offset proves nothing. A record that is damaged or void contradicts nothing.
    pub(crate) fn fits(&self, store: &Store) -> io::Result<bool> {
        if !(0..=store.log_max_offset()).contains(&self.log_offset) {
            return Ok(false);
        }
        let Some((record_offset, _)) = self.last_record else { return Ok(true) };

        let is_consistent = match Deletion::after(store, record_offset) {
            Ok(Some(found)) => found.is_at_place_of(self),
            Err(error) if !is_damage_error(&error) => return Err(error),
            Ok(None) | Err(_) => store.is_damaged_or_void(record_offset)?,
        };
        Ok(is_consistent || self.log_offset <= store.log_min_offset())
    }
}

/// The end of the log's queue of deletions.
pub(crate) fn queue_end(store: &Store) -> i64 {
    store.queue(METADATA_TOPIC, DELETIONS_QUEUE_ID).map_or(0, |queue| queue.max_offset())
}

/// The table's file and its rows in the journal, by topic.
pub(crate) type DeletionTable = BTreeMap<String, Deletion>;

/// The deletions that this broker has applied, and those that it is about to.
#[derive(Debug, Default)]
pub(crate) struct TopicDeletions {
    applied: Mutex<DeletionTable>,
    /// The former readers that release 1.0.0 has recorded.
    awaited_readers: AwaitedReaders,
    pending: Mutex<BTreeSet<String>>,
    /// By topic.
    pub(crate) pending_purges: Mutex<BTreeMap<String, Purge>>,
    /// Whether any topic was purged. Until then, no retry needs to be checked.
    has_purges: AtomicBool,
    /// The topic that this master is [purging](TopicDeletions::while_purging).
    purging: Mutex<Option<String>>,
    /// Shared by the threads that store waiting messages again, and exclusive while such messages are discarded.
    redelivery: RwLock<()>,
    /// The offset of the first unread entry in the log's queue of deletions. Locked while deletions are read from there.
    pub(crate) next_entry: Mutex<i64>,
    /// The end of that queue before a slave last copied the topics' settings, or at the start.
    pub(crate) copied_end: AtomicI64,
}

impl TopicDeletions {
    /// Restores the persisted table, which must be [verified](TopicDeletions::verify) before it is used.
    pub(crate) fn new(persisted: DeletionTable, awaited_readers: AwaitedReaders) -> TopicDeletions {
        let has_purges = persisted.values().any(|deletion| deletion.purged_before.is_some());
        TopicDeletions {
            applied: Mutex::new(persisted),
            awaited_readers,
            has_purges: has_purges.into(),
            ..TopicDeletions::default()
        }
    }

    /// The identity of the topic that has this name now, or that gets it next.
    pub(crate) fn identity(&self, topic: &str) -> i64 {
        self.applied.lock().get(topic).map_or(0, |deletion| deletion.log_offset)
    }

    /// Whether a log offset belongs to an earlier topic with this name.
    pub(crate) fn is_of_earlier_topic(&self, topic: &str, log_offset: i64) -> bool {
        self.is_purging(topic) || (0..self.identity(topic)).contains(&log_offset)
    }

    /// Whether the deletion at this offset of the log's queue of deletions, or a later one, was applied.
    pub(crate) fn has_applied_entry(&self, queue_offset: i64) -> bool {
        self.applied.lock().values().any(|deletion| deletion.queue_end > Some(queue_offset))
    }

    /// The last deletion of this name.
    pub(crate) fn get(&self, topic: &str) -> Option<Deletion> {
        self.applied.lock().get(topic).cloned()
    }

    /// Whether the last deletion of this name was no purge, and this broker would know of a later topic.
    pub(crate) fn is_certain(&self, topic: &str) -> bool {
        let applied = self.applied.lock();
        applied.get(topic).is_some_and(|deletion| deletion.purge.is_none() && !deletion.may_miss_successor)
    }

    /// Whether the group is among the topic's former [readers](Deletion::readers).
    pub(crate) fn was_read_by(&self, topic: &str, group: &str) -> bool {
        self.applied.lock().get(topic).is_some_and(|deletion| deletion.readers.contains(group))
            || self.awaited_readers.get(topic).is_some_and(|groups| groups.contains(group))
    }

    /// Removes the group from the former readers of the chosen topics. Returns whether it was one.
    pub(crate) fn forget_reader(&self, group: &str, is_chosen: impl Fn(&str) -> bool) -> bool {
        let mut was_reader = false;
        for (topic, deletion) in self.applied.lock().iter_mut() {
            was_reader |= is_chosen(topic) && deletion.readers.remove(group);
        }
        was_reader
    }

    /// The last deletion of this name, if that was a purge.
    pub(crate) fn last_purge(&self, topic: &str) -> Option<Purge> {
        self.applied.lock().get(topic)?.purge
    }

    #[inline]
    pub(crate) fn has_purges(&self) -> bool {
        self.has_purges.load(Ordering::Acquire)
    }

    /// Whether the topic was purged after this log offset.
    pub(crate) fn was_purged(&self, topic: &str, log_offset: i64) -> bool {
        if !self.has_purges() {
            return false;
        }
        if self.is_purging(topic) {
            return true;
        }
        let purged_before = self.applied.lock().get(topic).and_then(|deletion| deletion.purged_before);
        purged_before.is_some_and(|end| (0..end).contains(&log_offset))
    }

    /// Runs a step that checks whether waiting messages are discarded, and stores the others again.
    pub(crate) fn while_redelivering<T>(&self, step: impl FnOnce() -> T) -> T {
        let _shared = self.redelivery.read();
        step()
    }

    /// Runs a deletion, a purge or a skip between two [steps](Self::while_redelivering). They all discard the waiting
    /// messages before a log offset, and a copy that was checked earlier but appended later would escape.
    pub(crate) fn while_discarding<T>(&self, discard: impl FnOnce() -> T) -> T {
        let _exclusive = self.redelivery.write();
        discard()
    }

    /// Runs a purge, during which every waiting message and retry of the topic counts as purged. One that was stored again
    /// between the purge's record and its end would otherwise pass for a later message. The topic's sends must wait.
    pub(crate) fn while_purging<T>(&self, topic: &str, purge: impl FnOnce() -> T) -> T {
        *self.purging.lock() = Some(topic.to_owned());
        self.has_purges.store(true, Ordering::Release);
        let outcome = purge();
        *self.purging.lock() = None;
        outcome
    }

    /// Must be asked before the table, which has the purge once this is false again.
    pub(crate) fn is_purging(&self, topic: &str) -> bool {
        self.has_purges() && self.purging.lock().as_deref() == Some(topic)
    }

    /// At a slave: whether some topic may have the settings of a deleted one with its name.
    pub(crate) fn may_have_old_settings(&self, store: &Store) -> bool {
        queue_end(store) != self.copied_end.load(Ordering::Relaxed)
    }

    /// Records that a deletion was applied.
    pub(crate) fn insert(&self, topic: &str, deletion: Deletion) {
        let mut applied = self.applied.lock();
        let deletion = Deletion { is_pending: false, pending_purge: None, ..deletion.following(applied.get(topic)) };
        self.has_purges.fetch_or(deletion.purged_before.is_some(), Ordering::Release);
        applied.insert(topic.to_owned(), deletion);
    }

    pub(crate) fn applied(&self) -> DeletionTable {
        self.applied.lock().clone()
    }

    /// The applied and the pending deletions.
    pub(crate) fn snapshot(&self) -> DeletionTable {
        let mut table = self.applied();
        for deletion in table.values_mut() {
            deletion.may_miss_successor = false;
        }
        for topic in self.pending() {
            table.entry(topic).or_default().is_pending = true;
        }
        for (topic, purge) in self.pending_purges.lock().iter() {
            table.entry(topic.clone()).or_default().pending_purge = Some(*purge);
        }
        table
    }

    pub(crate) fn pending(&self) -> BTreeSet<String> {
        self.pending.lock().clone()
    }

    pub(crate) fn change_pending<T>(&self, change: impl FnOnce(&mut BTreeSet<String>) -> T) -> T {
        change(&mut self.pending.lock())
    }

    /// Forgets the deletions that are shown not to [fit](Deletion::fits) the log. Returns whether there were any.
    pub(crate) fn verify(&self, store: &Store) -> bool {
        let mut unfit = self.applied();
        unfit.retain(|_, deletion| matches!(deletion.fits(store), Ok(false)));
        for (topic, Deletion { log_offset, .. }) in &unfit {
            tracing::info!(topic, log_offset, "ignoring a topic deletion that is not part of this commit log");
            self.applied.lock().remove(topic);
            store.forget_queue_starts(topic);
        }
        !unfit.is_empty()
    }

    /// Bounds the number of deletions before `log_start` that are not needed, by dropping the oldest. Returns those.
    pub(crate) fn trim(&self, log_start: i64, is_needed: impl Fn(&str) -> bool) -> Vec<(String, Deletion)> {
        let mut applied = self.applied.lock();
        let is_obsolete = |topic: &str, deletion: &Deletion| deletion.log_offset <= log_start && !is_needed(topic);
        let obsolete = applied.iter().filter(|(topic, deletion)| is_obsolete(topic, deletion));
        let mut offsets: Vec<_> = obsolete.map(|(_, deletion)| deletion.log_offset).collect();
        let Some(index) = offsets.len().checked_sub(OBSOLETE_MAX + 1) else { return Vec::new() };

        let last = *offsets.select_nth_unstable(index).1;
        applied.extract_if(.., |topic, deletion| deletion.log_offset <= last && is_obsolete(topic, deletion)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_oldest_obsolete_deletions_are_dropped() {
        let (deletions, count) = (TopicDeletions::default(), OBSOLETE_MAX as i64 + 10);
        for log_offset in 1..=count {
            deletions.insert(&format!("T{log_offset}"), Deletion { log_offset, ..Deletion::default() });
        }
        assert_eq!(deletions.trim(count - 5, |topic| topic == "T1").len(), 4);
        assert_eq!(["T1", "T2", "T5", "T6"].map(|topic| deletions.identity(topic)), [1, 0, 0, 6]);
    }
}
