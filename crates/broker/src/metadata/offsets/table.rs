//! The rows of offsets, and the feed of those that have changed.
//!
//! A commit only stores a number, so changes are found afterwards, by comparing each row with its digest. There may be
//! millions of sessions, so they have a map of their own, and only those are compared that a request has used.
//! Nothing is compared while no offset changes.

use std::collections::HashSet;
use std::hash::BuildHasher;
use std::iter::successors;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicUsize, Ordering};

use foldhash::quality::RandomState;
use parking_lot::Mutex;

use super::key::{Key, OwnedKey};
use super::progress::known;
use super::row::Row;
use super::selection::{ROW_BYTES, Selection};
use crate::base::io_thread::assert_off_io_thread;
use crate::metadata::change_feed::{ChangeFeed, Revision};
use crate::metadata::names::is_lmq;
use crate::metadata::pair_index::PairIndex;

/// The feed keeps at most this many keys, in about 20 MiB.
const FEED_KEYS_MAX: usize = 1 << 18;

/// Bit of [`Table::changes`]: something has changed since the file was last written.
const UNSAVED: u8 = 1;
/// Bit of [`Table::changes`]: something has changed since the rows were last compared.
const UNCOMPARED: u8 = 2;

type Rows = papaya::HashMap<OwnedKey, Arc<Row>, RandomState>;

/// The keys of all rows except those of sessions in LMQs, which would take too much memory.
#[derive(Debug, Default)]
struct Index {
    by_topic: PairIndex,
    by_group: PairIndex,
}

#[derive(Debug)]
pub(super) struct Table {
    ordinary: Rows,
    sessions: Rows,
    /// The approximate size of the sessions as JSON.
    session_bytes: AtomicUsize,
    /// Locked while a row is added or removed.
    index: Mutex<Index>,
    /// Both bits are in one value, so that a commit sets them with one store.
    changes: AtomicU8,
    /// The sessions that were used since they were last compared, or are still in use.
    active: Mutex<HashSet<OwnedKey>>,
    /// Held while rows are compared. Locked before everything else.
    comparing: Mutex<()>,
    feed: Mutex<ChangeFeed>,
    hasher: RandomState,
    /// The rows that walks have visited.
    #[cfg(test)]
    pub(super) visited_count: AtomicUsize,
}

impl Table {
    pub(super) fn new() -> Table {
        Table {
            ordinary: Rows::default(),
            sessions: Rows::default(),
            session_bytes: AtomicUsize::new(0),
            index: Mutex::default(),
            changes: AtomicU8::new(0),
            active: Mutex::default(),
            comparing: Mutex::default(),
            feed: Mutex::new(ChangeFeed::of_this_run()),
            hasher: RandomState::default(),
            #[cfg(test)]
            visited_count: AtomicUsize::new(0),
        }
    }

    pub(super) fn row_count(&self) -> usize {
        self.ordinary.len() + self.sessions.len()
    }

    pub(super) fn session_bytes(&self) -> usize {
        self.session_bytes.load(Ordering::Relaxed)
    }

    /// Must follow each change of an offset.
    #[inline]
    pub(super) fn note_change(&self) {
        self.changes.store(UNSAVED | UNCOMPARED, Ordering::Release);
    }

    /// Whether something has changed since the last call.
    pub(super) fn take_unsaved(&self) -> bool {
        self.take_change(UNSAVED)
    }

    fn take_change(&self, bit: u8) -> bool {
        self.changes.fetch_and(!bit, Ordering::AcqRel) & bit != 0
    }

    /// Passes a row to `work`. A caller that changes its offsets must then [compare](Table::compare) it.
    #[inline]
    pub(super) fn read<T>(&self, key: Key<'_>, work: impl FnOnce(&OwnedKey, &Row) -> T) -> Option<T> {
        let pin = self.ordinary.pin();
        match pin.get_key_value(&key) {
            Some((key, row)) => Some(work(key, row)),
            None if is_lmq(key.group) => self.read_session(key, |key, row| work(key, row)),
            None => None,
        }
    }

    /// Passes a row to `work`, which may change it, or return a reference through which it is changed later.
    #[inline]
    pub(super) fn get<T>(&self, key: Key<'_>, work: impl FnOnce(&Arc<Row>) -> T) -> Option<T> {
        let pin = self.ordinary.pin();
        match pin.get(&key) {
            Some(row) => Some(work(row)),
            None if is_lmq(key.group) => self.read_session(key, |key, row| self.activate(key, work(row))),
            None => None,
        }
    }

    /// Like [`Table::get`], and creates the row if necessary.
    #[inline]
    pub(super) fn get_or_new<T>(&self, key: Key<'_>, work: impl FnOnce(&Arc<Row>) -> T) -> T {
        let pin = self.ordinary.pin();
        match pin.get(&key) {
            Some(row) => work(row),
            None => self.insert(key, |key, row| self.activate(key, work(row))),
        }
    }

    /// Changes a row, which is created if necessary, without making it active.
    pub(super) fn update(&self, key: Key<'_>, change: impl FnOnce(&Row)) {
        self.insert(key, |key, row| {
            change(row);
            self.compare(key, row);
        });
    }

    #[cold]
    fn read_session<T>(&self, key: Key<'_>, work: impl FnOnce(&OwnedKey, &Arc<Row>) -> T) -> Option<T> {
        let pin = self.sessions.pin();
        pin.get_key_value(&key).map(|(key, row)| work(key, row))
    }

    #[cold]
    fn insert<T>(&self, key: Key<'_>, work: impl FnOnce(&OwnedKey, &Arc<Row>) -> T) -> T {
        let pin = self.rows_of(key).pin();
        if let Some((key, row)) = pin.get_key_value(&key) {
            return work(key, row);
        }
        let (owned, row) = self.add(key);
        work(&owned, &row)
    }

    /// Adds a row, unless another thread just has.
    fn add(&self, key: Key<'_>) -> (OwnedKey, Arc<Row>) {
        let owned = OwnedKey { group: key.group.into(), topic: key.topic.into() };
        let pin = self.rows_of(key).pin();
        let mut index = self.index.lock();
        if let Some(row) = pin.get(&key) {
            return (owned, Arc::clone(row));
        }
        let row = Arc::<Row>::default();
        pin.insert(owned.clone(), Arc::clone(&row));
        self.session_bytes.fetch_add(session_bytes(key), Ordering::Relaxed);
        if !is_lmq(key.group) || !is_lmq(key.topic) {
            index.by_topic.insert(owned.topic.clone(), owned.group.clone());
            index.by_group.insert(owned.group.clone(), owned.topic.clone());
        }
        (owned, row)
    }

    /// Takes the result of using the row, because a comparison that misses this call must see that reference or change.
    fn activate<T>(&self, key: &OwnedKey, result: T) -> T {
        if is_lmq(&key.group) {
            self.active.lock().insert(key.clone());
        }
        result
    }

    fn rows_of(&self, key: Key<'_>) -> &Rows {
        if is_lmq(key.group) { &self.sessions } else { &self.ordinary }
    }

    /// Like [`Table::read`], for each selected row.
    pub(super) fn for_each(&self, selection: Selection, mut each: impl FnMut(&OwnedKey, &Row)) {
        assert_off_io_thread();
        let maps: &[&Rows] = match selection {
            Selection::All => &[&self.ordinary, &self.sessions],
            Selection::WithoutSessions => &[&self.ordinary],
            Selection::Sessions { .. } => &[&self.sessions],
        };
        for rows in maps {
            #[cfg(test)]
            self.visited_count.fetch_add(rows.len(), Ordering::Relaxed);
            rows.pin().iter().filter(|(key, _)| selection.has_in_part(key)).for_each(|(key, row)| each(key, row));
        }
    }

    /// Like [`Table::for_each`], for the rows of a topic.
    pub(super) fn for_each_in_topic(&self, topic: &str, each: &mut dyn FnMut(&OwnedKey, &Row)) {
        let next = |previous| self.index.lock().by_topic.next(topic, previous);
        for group in successors(next(None), |group| next(Some(Arc::clone(group)))) {
            self.read(Key { group: &group, topic }, &mut *each);
        }
        if is_lmq(topic) {
            self.for_each(Selection::SESSIONS, |key, row| {
                if *key.topic == *topic {
                    each(key, row);
                }
            });
        }
    }

    /// Like [`Table::for_each`], for the rows of a group.
    pub(super) fn for_each_of_group(&self, group: &str, each: &mut dyn FnMut(&OwnedKey, &Row)) {
        if is_lmq(group) {
            return self.for_each(Selection::SESSIONS, |key, row| {
                if *key.group == *group {
                    each(key, row);
                }
            });
        }
        let next = |previous| self.index.lock().by_group.next(group, previous);
        for topic in successors(next(None), |topic| next(Some(Arc::clone(topic)))) {
            self.read(Key { group, topic: &topic }, &mut *each);
        }
    }

    pub(super) fn remove(&self, key: Key<'_>) {
        let pin = self.rows_of(key).pin();
        let mut index = self.index.lock();
        let Some((owned, row)) = pin.remove_entry(&key) else { return };
        self.session_bytes.fetch_sub(session_bytes(key), Ordering::Relaxed);
        index.by_topic.remove(owned.topic.clone(), owned.group.clone());
        index.by_group.remove(owned.group.clone(), owned.topic.clone());
        drop(index);
        self.note_digest(owned, row, 0);
    }

    pub(super) fn remove_if(&self, selection: Selection, is_chosen: impl Fn(&OwnedKey, &Row) -> bool) {
        self.for_each(selection, |key, row| {
            if is_chosen(key, row) {
                self.remove(key.borrowed());
            }
        });
    }

    /// Calls `each` with the queue id, offset and skipped offset of each queue that has an offset. Whatever is passed on
    /// must be read like this, or a row that then returns to its digest would count as unchanged.
    pub(super) fn offsets_of(&self, key: &OwnedKey, row: &Row, mut each: impl FnMut(i32, i64, Option<i64>)) {
        let mut digest = 0_u64;
        row.for_each(|queue_id, progress| {
            if let Some(offset) = progress.consumed() {
                let skipped = known(progress.skipped.load(Ordering::Relaxed));
                digest = digest.wrapping_add(self.hasher.hash_one((queue_id, offset, skipped)));
                each(queue_id, offset, skipped);
            }
        });
        self.note_digest(key, row, digest);
    }

    /// Adds the row to the feed if it has changed.
    pub(super) fn compare(&self, key: &OwnedKey, row: &Row) {
        self.offsets_of(key, row, |_, _, _| {});
    }

    fn note_digest(&self, key: &OwnedKey, row: &Row, digest: u64) {
        if row.digest.load(Ordering::Acquire) != digest {
            // Under the lock, so that whoever sees the new digest gets a revision with the key.
            let mut feed = self.feed.lock();
            row.digest.store(digest, Ordering::Release);
            feed.record(&key.joined(), self.row_count().min(FEED_KEYS_MAX));
        }
    }

    /// Compares and packs the active sessions.
    pub(super) fn compare_sessions(&self) {
        let _comparing = self.comparing.lock();
        let mut active = std::mem::take(&mut *self.active.lock());
        active.retain(|key| {
            let compare = |key: &OwnedKey, row: &Arc<Row>| {
                // First, because the last reference may be dropped right after a change.
                let is_active = row.is_in_use();
                self.compare(key, row);
                row.pack();
                is_active
            };
            self.read_session(key.borrowed(), compare).unwrap_or(false)
        });
        self.active.lock().extend(active);
    }

    /// A revision that includes all earlier changes.
    pub(super) fn revision(&self) -> Revision {
        let comparing = self.comparing.lock();
        if self.take_change(UNCOMPARED) {
            self.for_each(Selection::WithoutSessions, |key, row| self.compare(key, row));
        }
        drop(comparing);
        self.compare_sessions();
        self.feed.lock().revision()
    }

    /// The keys of the rows that were found changed after `old`; `None` if they are no longer known.
    pub(super) fn keys_since(&self, old: Revision) -> Option<(Vec<String>, Revision)> {
        self.feed.lock().keys_in_this_run(old)
    }
}

fn session_bytes(key: Key<'_>) -> usize {
    if is_lmq(key.group) { key.topic.len() + key.group.len() + ROW_BYTES } else { 0 }
}
