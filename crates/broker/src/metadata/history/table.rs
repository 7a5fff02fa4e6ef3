//! The table of histories. Heartbeats and first reads wait for its lock on I/O threads, so whatever concerns many rows
//! releases it between them.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::successors;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use parking_lot::{Mutex, MutexGuard};
use raptormq_protocol::change_log::Delta;
use raptormq_protocol::state::ConsumeMode;
use serde_json::value::RawValue;

use super::{Filter, History, HistoryTable, RetrySkip};
use crate::base::io_thread::assert_off_io_thread;
use crate::metadata::change_feed::{ChangeFeed, Revision};
use crate::metadata::names;
use crate::metadata::offsets::GroupQueue;
use crate::metadata::pair_index::PairIndex;

/// The pairs of a group and a topic that have a history. The messages of further ones are reported as unknown.
const HISTORIES_MAX: usize = 100_000;
/// The rows that a walk visits before it releases the lock.
const STEP_COUNT: usize = 256;

/// The histories of all groups. There is at most one for each existing group and topic.
#[derive(Debug, Default)]
pub(crate) struct Histories {
    table: Mutex<Table>,
    /// The [version](Histories::version) before the first change of this run.
    first_version: AtomicI64,
    pub(in crate::metadata) written: Written,
}

/// What the [files](crate::metadata::history_files) contain.
#[derive(Debug, Default)]
pub(in crate::metadata) struct Written {
    pub(in crate::metadata) version: AtomicI64,
    /// The fingerprint of the offsets.
    pub(in crate::metadata) offsets: AtomicI64,
}

#[derive(Debug)]
struct Table {
    rows: HistoryTable,
    by_group: PairIndex,
    feed: ChangeFeed,
}

impl Histories {
    /// Runs `change` on a history, which is created if necessary. It must not use this table.
    ///
    /// Tools have none, because they read wherever they like. Neither have LMQs and their groups, of which there can be
    /// millions.
    pub(crate) fn change(&self, group: &str, topic: &str, change: impl FnOnce(&mut History)) {
        if names::is_system_group(group) || names::is_lmq(topic) || names::is_lmq(group) {
            return;
        }
        let key = key(group, topic);
        let mut table = self.table.lock();
        let Some(history) = table.get_or_new(&key) else { return };
        let flags = |history: &History| {
            (history.mode, history.has_popped, history.has_locked, history.is_push, history.is_remoting_push)
        };
        let before = flags(history);
        change(history);
        if std::mem::take(&mut history.is_changed) || flags(history) != before {
            table.record(&key);
        }
    }

    /// A group's history in a topic; an empty one if it has none.
    pub(crate) fn get(&self, group: &str, topic: &str) -> History {
        self.table.lock().rows.get(&key(group, topic)).map(History::persisted).unwrap_or_default()
    }

    /// See [`History::mode`].
    pub(crate) fn mode(&self, group: &str, topic: &str) -> Option<ConsumeMode> {
        self.table.lock().rows.get(&key(group, topic))?.mode
    }

    /// See [`History::is_remoting_push`].
    pub(crate) fn is_remoting_push(&self, group: &str, topic: &str) -> bool {
        self.table.lock().rows.get(&key(group, topic)).is_some_and(|history| history.is_remoting_push)
    }

    /// Whether an operator has skipped this message.
    pub(crate) fn is_skipped(&self, queue: GroupQueue<'_>, offset: i64) -> bool {
        let table = self.table.lock();
        table.rows.get(&key(queue.group, queue.topic)).is_some_and(|history| history.is_skipped(queue.queue_id, offset))
    }

    /// The filter with which a group of pull consumers reads a queue, unless its members have reported different ones.
    pub(crate) fn pull_filter(&self, queue: GroupQueue<'_>) -> Option<Filter> {
        let table = self.table.lock();
        let history = table.rows.get(&key(queue.group, queue.topic))?;
        let [of_group] = history.filters() else { return None };
        if history.is_push || history.mode != Some(ConsumeMode::Pull) {
            return None;
        }

        // Consumers that are assigned their queues report no filters, and the group's is then merely the latest pull's.
        let of_queue = history.queue_filters.get(queue.queue_id).and_then(Option::as_ref);
        Some(of_queue.unwrap_or(of_group).clone())
    }

    /// The first offset from `offset` on that is not [unwanted](History::note_unwanted).
    pub(crate) fn after_unwanted(&self, queue: GroupQueue<'_>, offset: i64) -> i64 {
        let table = self.table.lock();
        let Some(history) = table.rows.get(&key(queue.group, queue.topic)) else { return offset };
        match history.unwanted.get(queue.queue_id) {
            Some(unwanted) if unwanted.contains(&offset) => unwanted.end,
            _ => offset,
        }
    }

    /// The group's last skip of all queues of the topic.
    pub(crate) fn retry_skip(&self, group: &str, topic: &str) -> Option<RetrySkip> {
        self.table.lock().rows.get(&key(group, topic))?.retry_skip
    }

    /// Whether the group's offsets in the topic were [deleted](History::note_deletion), and it has not returned.
    pub(crate) fn is_deleted(&self, group: &str, topic: &str) -> bool {
        self.table.lock().rows.get(&key(group, topic)).is_some_and(|history| history.is_deleted)
    }

    /// The groups that read the topic in order or broadcast, so that other queues would reorder or skip their messages.
    pub(crate) fn queue_readers(&self, topic: &str) -> BTreeMap<String, ConsumeMode> {
        let prefix = key("", topic);
        let mut readers = BTreeMap::new();
        self.walk(&prefix, &mut |key, history| {
            let mode = match history.mode {
                Some(mode @ (ConsumeMode::Broadcast | ConsumeMode::PopOrderly)) => mode,
                None | Some(ConsumeMode::Pull) if history.has_locked => ConsumeMode::Orderly,
                _ => return,
            };
            readers.insert(key[prefix.len()..].to_owned(), mode);
        });
        readers
    }

    /// The groups that have read the topic, including those that broadcast and so have no offsets.
    pub(crate) fn groups_of(&self, topic: &str) -> Vec<String> {
        let prefix = key("", topic);
        let mut groups = Vec::new();
        self.walk(&prefix, &mut |key, history| groups.extend(history.mode.map(|_| key[prefix.len()..].to_owned())));
        groups
    }

    pub(in crate::metadata) fn remove_topic(&self, topic: &str) {
        let mut removed = Vec::new();
        self.walk(&key("", topic), &mut |key, _| removed.push(key.to_owned()));
        self.apply(Delta { changed: HistoryTable::new(), removed });
    }

    pub(in crate::metadata) fn remove_group(&self, group: &str) {
        let next = |previous| self.table.lock().by_group.next(group, previous);
        for topic in successors(next(None), |topic| next(Some(Arc::clone(topic)))) {
            self.table.lock().remove(&key(group, &topic));
        }
    }

    /// The whole table.
    pub(crate) fn snapshot(&self) -> HistoryTable {
        assert_off_io_thread();
        let mut copy = HistoryTable::new();
        self.walk("", &mut |key, history| drop(copy.insert(key.to_owned(), history.persisted())));
        copy
    }

    /// Visits the rows whose keys begin with `prefix`. `each` must not use this table.
    fn walk(&self, prefix: &str, each: &mut dyn FnMut(&str, &History)) {
        let mut next = Some(prefix.to_owned());
        while let Some(from) = next {
            let table = self.table.lock();
            let rows = table.rows.range::<str, _>((Bound::Included(from.as_str()), Bound::Unbounded));
            let mut rows = rows.take_while(|(key, _)| key.starts_with(prefix));
            rows.by_ref().take(STEP_COUNT).for_each(|(key, history)| each(key, history));
            next = rows.next().map(|(key, _)| key.clone());
            MutexGuard::unlock_fair(table);
        }
    }

    pub(in crate::metadata) fn is_empty(&self) -> bool {
        self.table.lock().rows.is_empty()
    }

    /// Installs the persisted table.
    pub(in crate::metadata) fn load(&self, rows: HistoryTable, version: i64) {
        let mut table = Table::default();
        rows.keys().for_each(|key| table.index(key));
        *self.table.lock() = Table { rows, ..table };
        self.first_version.store(version, Ordering::Relaxed);
    }

    /// Installs a master's table.
    pub(crate) fn replace(&self, rows: HistoryTable) {
        let mut removed = Vec::new();
        self.walk("", &mut |key, _| removed.extend((!rows.contains_key(key)).then(|| key.to_owned())));
        self.apply(Delta { changed: rows, removed });
    }

    /// The keys in which a table of JSON rows may differ from this one. Comparing a row is cheaper than decoding it.
    pub(crate) fn differing_keys(&self, rows: &BTreeMap<String, Box<RawValue>>) -> BTreeSet<String> {
        let mut differing = BTreeSet::new();
        let mut theirs = rows.iter().peekable();
        let mut text = Vec::new();
        self.walk("", &mut |key, history| {
            while let Some((missing, _)) = theirs.next_if(|(other, _)| other.as_str() < key) {
                differing.insert(missing.clone());
            }
            text.clear();
            let is_all_persisted =
                history.subscribers.is_empty() && history.queue_filters.is_empty() && history.unstarted.is_empty();
            let is_encoded = is_all_persisted && serde_json::to_writer(&mut text, history).is_ok();
            let row = theirs.next_if(|(other, _)| other.as_str() == key);
            if !row.is_some_and(|(_, row)| is_encoded && row.get().as_bytes() == text) {
                differing.insert(key.to_owned());
            }
        });
        differing.extend(theirs.map(|(missing, _)| missing.clone()));
        differing
    }

    /// Like [`Histories::replace`], for some rows.
    pub(crate) fn apply(&self, Delta { changed, removed }: Delta<HistoryTable>) {
        removed.iter().for_each(|key| self.table.lock().remove(key));
        for (key, new) in changed {
            let mut table = self.table.lock();
            if let Some(history) = table.get_or_new(&key).filter(|history| **history != new) {
                *history = new;
                table.record(&key);
            }
        }
    }

    pub(crate) fn revision(&self) -> Revision {
        self.table.lock().feed.revision()
    }

    /// The rows that have changed after `old`; `None` if they are no longer known.
    pub(crate) fn changes_since(&self, old: Revision) -> Option<(Delta<HistoryTable>, Revision)> {
        let (keys, revision) = self.table.lock().feed.keys_in_this_run(old)?;
        let mut delta = Delta::<HistoryTable>::default();
        for key in keys {
            let history = self.table.lock().rows.get(&key).map(History::persisted);
            match history {
                Some(history) => drop(delta.changed.insert(key, history)),
                None => delta.removed.push(key),
            }
        }
        Some((delta, revision))
    }

    /// A number that grows with each change, and from one run to the next.
    pub(crate) fn version(&self) -> i64 {
        self.version_at(self.revision())
    }

    pub(crate) fn version_at(&self, revision: Revision) -> i64 {
        self.first_version.load(Ordering::Relaxed).wrapping_add_unsigned(revision.change_count)
    }

    /// Whether the table has changed since it was written.
    pub(crate) fn is_dirty(&self) -> bool {
        self.written.version.load(Ordering::Relaxed) != self.version()
    }
}

impl Default for Table {
    fn default() -> Table {
        Table { rows: HistoryTable::new(), by_group: PairIndex::default(), feed: ChangeFeed::of_this_run() }
    }
}

impl Table {
    /// `None` if the table is full.
    fn get_or_new(&mut self, key: &str) -> Option<&mut History> {
        if self.rows.len() < HISTORIES_MAX && !self.rows.contains_key(key) {
            self.rows.insert(key.to_owned(), History::default());
            self.index(key);
        }
        self.rows.get_mut(key)
    }

    fn index(&mut self, key: &str) {
        if let Some((topic, group)) = key.split_once('@') {
            self.by_group.insert(group.into(), topic.into());
        }
    }

    fn remove(&mut self, key: &str) {
        if self.rows.remove(key).is_some() {
            self.record(key);
        }
        if let Some((topic, group)) = key.split_once('@') {
            self.by_group.remove(group.into(), topic.into());
        }
    }

    fn record(&mut self, key: &str) {
        self.feed.record(key, self.rows.len());
    }
}

fn key(group: &str, topic: &str) -> String {
    format!("{topic}@{group}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_has_every_history_and_none_of_tools_or_lmqs() {
        let histories = Histories::default();
        let observe = |group: &str, topic: &str| histories.change(group, topic, |history| history.observe(0, 0));
        (0..2 * STEP_COUNT + 1).for_each(|number| observe("g", &number.to_string()));
        observe("g", "%LMQ%a");
        observe("TOOLS_CONSUMER", "T");
        assert_eq!(histories.snapshot().len(), 2 * STEP_COUNT + 1);
    }

    #[test]
    fn only_rows_that_differ_need_to_be_decoded() {
        let histories = Histories::default();
        for topic in ["changed", "equal", "removed", "unstarted"] {
            histories.change("g", topic, |_| ());
        }
        histories.change("g", "changed", |history| history.observe(0, 0));
        histories.change("g", "unstarted", |history| history.unstarted.push(0));
        let row = |topic| (key("g", topic), serde_json::value::to_raw_value(&History::default()).unwrap());
        let rows = ["a", "changed", "equal", "unstarted", "z"].map(row).into();
        let differing = Vec::from_iter(histories.differing_keys(&rows));
        assert_eq!(differing, ["a@g", "changed@g", "removed@g", "unstarted@g", "z@g"]);
    }

    #[test]
    fn deletions_and_a_masters_table_change_only_their_rows() {
        let histories = Histories::default();
        let rows = ["T@g", "T@g1", "T1@g", "T1@g1", "U@h"].map(|key| (key.to_owned(), History::default()));
        histories.load(rows.into(), 1);
        let start = histories.revision();
        histories.remove_topic("T");
        histories.remove_group("g");
        let (delta, revision) = histories.changes_since(start).unwrap();
        assert_eq!(delta.removed, ["T1@g", "T@g", "T@g1"]);

        let changed = HistoryTable::from([("V@h".to_owned(), History { is_push: true, ..History::default() })]);
        let mut of_master = changed.clone();
        of_master.insert("T1@g1".to_owned(), History::default());
        histories.replace(of_master);
        assert_eq!(histories.changes_since(revision).unwrap().0, Delta { changed, removed: vec!["U@h".to_owned()] });
        assert!(Histories::default().changes_since(start).is_none(), "the revision is another broker's");
    }
}
