//! One group's offsets in lite topics.

use std::collections::hash_map::Entry;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use foldhash::fast::FixedState;
use foldhash::{HashMap, HashSet};
use parking_lot::Mutex;
use raptormq_store::{Queue, Store};
use smol_str::SmolStr;

use super::start::{self, Start};
use super::{LiteTopics, Shared, Source, Version};

/// Growing or visiting a shard blocks its commits, so each must stay small. With this number, a million offsets fill
/// three quarters of the hash tables, and take 64 bytes each.
pub(crate) const SHARDS: usize = 80;

/// A group's offsets, by the name of the lite topic's queue, and its starts. The names share their memory with the
/// store's.
pub(crate) struct GroupOffsets {
    shards: Box<[Mutex<Shard>]>,
    shared: Arc<Shared>,
    /// Whether a shard has changes or discarded rows.
    has_changes: AtomicBool,
}

#[derive(Default)]
struct Shard {
    rows: HashMap<SmolStr, Row>,
    /// The rows that are not in the feed yet.
    changed: HashSet<SmolStr>,
    /// The rows of a removed group, which take too long to free on an I/O thread.
    discarded: Vec<HashMap<SmolStr, Row>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Row {
    pub(super) offset: i64,
    pub(super) version: Version,
}

impl Row {
    /// The offset, unless it was committed before this generation of the lite topic began.
    pub(super) fn offset_in(&self, queue: &Queue) -> Option<i64> {
        match queue.lite_generation() {
            began @ 0.. => (self.version.log_end > began).then_some(self.offset),
            // This store never had its beginning, so the first message that is left must decide. A commit before that
            // has consumed none of them, whatever its generation.
            _ if queue.lite_first_log_offset().is_some_and(|first| first < self.version.log_end) => Some(self.offset),
            _ => Some(queue.min_offset()),
        }
    }

    fn is_obsolete(&self, store: &Store, queue_name: &str) -> bool {
        match start::parent_in(queue_name) {
            Some(parent) => store.lite_topic_count(Some(parent)) == 0,
            None => store.find(queue_name).is_none_or(|queue| self.offset_in(&queue).is_none()),
        }
    }
}

impl GroupOffsets {
    pub(super) fn new(shared: Arc<Shared>) -> GroupOffsets {
        let shards = (0..SHARDS).map(|_| Mutex::default()).collect();
        GroupOffsets { shards, shared, has_changes: AtomicBool::new(false) }
    }

    /// The first offset that the group has not consumed, if it has committed one in this generation of the lite topic.
    /// It may be before the first message that still exists.
    pub(crate) fn get(&self, queue: &Queue) -> Option<i64> {
        // Read first: an empty queue has no generation yet.
        let end = queue.max_offset();
        let row = *self.shard(&queue.topic).lock().rows.get(&queue.topic)?;
        row.offset_in(queue).filter(|_| end > 0).map(|offset| offset.min(queue.max_offset()))
    }

    /// Whether the stored offset is at or after the first message that this store has.
    pub(crate) fn has_reached_start(&self, queue: &Queue) -> bool {
        self.shard(&queue.topic).lock().rows.get(&queue.topic).is_some_and(|row| row.offset >= queue.min_offset())
    }

    /// Stores an offset, which may move backwards but not beyond what consumers can see. Does nothing if the lite topic
    /// was deleted.
    pub(crate) fn commit(&self, store: &Store, queue: &Queue, offset: i64) {
        let offset = offset.min(queue.max_offset()).max(0);
        let mut shard = self.shard(&queue.topic).lock();
        // In this order: if the queue still exists, its next generation begins after the version.
        let version = self.shared.next_version(store);
        if queue.is_deleted() {
            return;
        }
        self.replace(&mut shard, &queue.topic, Row { offset, version });
    }

    /// Stores the start in the lite topics of a parent, but none in a part of the log that may be truncated.
    pub(crate) fn set_start(&self, store: &Store, parent: &str, start: Start) {
        let key = SmolStr::from(start::key(parent));
        let mut shard = self.shard(&key).lock();
        let version = self.shared.next_version(store);
        self.replace(&mut shard, &key, Row { offset: start.0.min(version.log_end), version });
    }

    pub(super) fn start(&self, key: &str) -> Start {
        Start(self.shard(key).lock().rows.get(key).map_or(0, |row| row.offset))
    }

    /// The starts, by parent. Visits all offsets.
    pub(super) fn starts(&self) -> impl Iterator<Item = (String, Start)> {
        let rows = (0..SHARDS).flat_map(|shard| self.rows(shard));
        rows.filter_map(|(key, row)| Some((start::parent_in(&key)?.to_owned(), Start(row.offset))))
    }

    /// The number of offsets and starts.
    pub(crate) fn count(&self) -> usize {
        self.shards.iter().map(|shard| shard.lock().rows.len()).sum()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.shards.iter().all(|shard| shard.lock().rows.is_empty())
    }

    /// The lite topics in which the group has an offset, with that offset. The iterator holds no lock.
    pub(crate) fn iter(&self, store: &Store) -> impl Iterator<Item = (Arc<Queue>, i64)> {
        self.iter_in(store)
    }

    pub(super) fn iter_in(&self, store: &impl LiteTopics) -> impl Iterator<Item = (Arc<Queue>, i64)> {
        (0..SHARDS).flat_map(|shard| self.rows(shard)).filter_map(|(queue_name, row)| {
            let queue = store.find(&queue_name).filter(|_| start::parent_in(&queue_name).is_none())?;
            row.offset_in(&queue).map(|offset| (queue, offset))
        })
    }

    /// A copy of one shard.
    pub(super) fn rows(&self, shard: usize) -> Vec<(SmolStr, Row)> {
        self.shards[shard].lock().rows.iter().map(|(queue_name, row)| (queue_name.clone(), *row)).collect()
    }

    /// The total length of the queue names.
    pub(super) fn name_bytes(&self) -> usize {
        self.shards.iter().map(|shard| shard.lock().rows.keys().map(SmolStr::len).sum::<usize>()).sum()
    }

    /// Stores a row from elsewhere, if it is newer. An offset must belong to the current generation of a lite topic.
    pub(super) fn merge(&self, store: &impl LiteTopics, queue_name: &str, row: Row, source: Source) {
        let (key, offset) = if start::parent_in(queue_name).is_some() {
            (queue_name.into(), row.offset.min(row.version.log_end))
        } else {
            let Some(queue) = store.find(queue_name) else { return };
            let Some(offset) = row.offset_in(&queue) else { return };
            // Never raised to this store's first message: a returning master, which has earlier ones, would adopt that.
            (queue.topic.clone(), offset.min(row.offset).min(queue.max_offset()))
        };
        let row = Row { offset: offset.max(0), ..row };
        let mut shard = self.shard(queue_name).lock();
        match shard.rows.entry(key.clone()) {
            Entry::Occupied(known) if (known.get().version, known.get().offset) >= (row.version, row.offset) => return,
            entry => drop(entry.insert_entry(row)),
        }
        if source == Source::Replica {
            self.note_change(&mut shard, &key);
        }
    }

    /// Calls `each` with the rows that have changed since the last call.
    pub(super) fn take_changes(&self, mut each: impl FnMut(&str, Row)) {
        if !self.has_changes.swap(false, Ordering::AcqRel) {
            return;
        }
        for shard in &self.shards {
            let mut shard = shard.lock();
            let (changed, discarded) = (std::mem::take(&mut shard.changed), std::mem::take(&mut shard.discarded));
            let rows: Vec<_> = changed.iter().filter_map(|name| Some((name, *shard.rows.get(name)?))).collect();
            drop(shard);
            drop(discarded);
            rows.into_iter().for_each(|(queue_name, row)| each(queue_name, row));
        }
    }

    pub(super) fn clear(&self) {
        for shard in &self.shards {
            let mut shard = shard.lock();
            let rows = std::mem::take(&mut shard.rows);
            shard.discarded.push(rows);
        }
        self.has_changes.store(true, Ordering::Release);
    }

    pub(super) fn remove_before(&self, version: Version) {
        self.shards.iter().for_each(|shard| shard.lock().retain(|row| row.version > version));
    }

    /// Removes the offset unless the lite topic exists again and the group has committed since.
    pub(super) fn remove_if_obsolete(&self, store: &Store, queue_name: &str) {
        let mut shard = self.shard(queue_name).lock();
        if shard.rows.get(queue_name).is_some_and(|row| row.is_obsolete(store, queue_name)) {
            shard.rows.remove(queue_name);
            shard.shrink();
        }
    }

    pub(super) fn remove_obsolete(&self, store: &Store, shard: usize) {
        self.rows(shard).iter().for_each(|(queue_name, _)| self.remove_if_obsolete(store, queue_name));
    }

    pub(super) fn clamp_to_log(&self, store: &Store) {
        let log_end = store.log_max_offset();
        for shard in &self.shards {
            let mut shard = shard.lock();
            let ahead: Vec<_> = shard.rows.extract_if(|_, row| row.version.log_end > log_end).collect();
            drop(shard);
            for (queue_name, row) in ahead {
                let row = Row { version: Version { log_end, ..row.version }, ..row };
                self.merge(store, &queue_name, row, Source::Replica);
            }
        }
    }

    fn replace(&self, shard: &mut Shard, key: &SmolStr, new: Row) {
        let row = shard.rows.entry(key.clone()).or_insert(new);
        *row = Row { version: Version { log_end: new.version.log_end.max(row.version.log_end), ..new.version }, ..new };
        self.note_change(shard, key);
    }

    fn note_change(&self, shard: &mut Shard, queue_name: &SmolStr) {
        if shard.changed.is_empty() {
            self.has_changes.store(true, Ordering::Release);
            self.shared.has_changes.store(true, Ordering::Release);
        }
        shard.changed.insert(queue_name.clone());
    }

    /// The seed is fixed, so that loading a snapshot fills one shard after the other.
    fn shard(&self, queue_name: &str) -> &Mutex<Shard> {
        &self.shards[(FixedState::default().hash_one(queue_name) % SHARDS as u64) as usize]
    }
}

impl Shard {
    fn retain(&mut self, is_kept: impl Fn(&Row) -> bool) {
        self.rows.retain(|_, row| is_kept(row));
        self.shrink();
    }

    fn shrink(&mut self) {
        if self.rows.len() < self.rows.capacity() / 8 {
            self.rows.shrink_to_fit();
        }
    }
}
