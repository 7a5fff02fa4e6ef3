//! The role, the state file and the pending deletions of a running broker. They change together.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use foldhash::HashMap;
use parking_lot::{Mutex, RwLock};
use raptormq_store::Store;
use raptormq_store::disk::Disk;
use smol_str::SmolStr;

use super::Election;
use crate::Result;
use crate::catalog::Deletion;
use crate::state::State;

/// Lock order: `inner`, then `hidden`. The store calls in with its own locks held, so nothing here calls the store.
pub(super) struct Local {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    /// Held while the file is written.
    inner: Mutex<Inner>,
    hidden: RwLock<Hidden>,
}

/// One period as master.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Term {
    number: u64,
    /// 0 without elections.
    pub(super) epoch: i64,
    pub(super) known: Known,
}

/// What a master knew of the catalog when its term began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Known {
    pub(super) generation: u64,
    /// Whether the bucket had been read since the start. If not, the generation is that of the local copy.
    pub(super) is_current: bool,
}

struct Inner {
    state: State,
    /// What the file has.
    saved: Option<State>,
    term: Option<Term>,
    term_count: u64,
}

/// The log ends of the deletions that the catalog may lack, by topic and queue id. Besides those in the state file it
/// has a slave's own. A slave deletes queues late, or by an outdated table of topics, so these only hide messages until
/// the catalog has caught up, and are never committed.
#[derive(Default)]
struct Hidden {
    topics: HashMap<SmolStr, HashMap<Option<i32>, i64>>,
    change_count: u64,
}

/// The deletions that a new master knows of, and that its copy of the catalog may lack.
pub(super) struct MissingDeletions {
    pub(super) uncommitted: Vec<Deletion>,
    /// Those before the start of the log. The bucket has them, so they only hide messages from an outdated copy.
    pub(super) unread: Vec<Deletion>,
}

impl Local {
    pub(super) fn load(disk: Arc<dyn Disk>, directory: &Path, store: &Store, is_master: bool) -> Result<Local> {
        let saved = State::load(&*disk, directory)?;
        let mut state = saved.clone().unwrap_or_default();
        if saved.is_none() {
            state.first_log_start = store.log_min_offset();
        }
        state.was_slave |= !is_master;
        state.master_from = is_master.then(|| state.master_from.unwrap_or(store.log_max_offset()));

        let mut hidden = Hidden::default();
        hidden.replace(&state.deletions());
        let inner = Mutex::new(Inner { state, saved, term: is_master.then(Term::default), term_count: 0 });
        Ok(Local { disk, directory: directory.to_owned(), inner, hidden: RwLock::new(hidden) })
    }

    /// `None` at a slave.
    pub(super) fn term(&self) -> Option<Term> {
        self.inner.lock().term
    }

    pub(super) fn state(&self) -> State {
        self.inner.lock().state.clone()
    }

    /// Changes the state, and writes the file if it differs. If that fails, the change is written with the next one.
    pub(super) fn update(&self, change: impl FnOnce(&mut State)) -> Result<()> {
        let mut inner = self.inner.lock();
        change(&mut inner.state);
        self.save(&mut inner)
    }

    /// Records that the master of `term` holds the catalog. The broker must be a slave again before it may replace
    /// another master.
    pub(super) fn took_over(&self, term: Term) {
        let mut inner = self.inner.lock();
        inner.state.was_slave = inner.term != Some(term);
        self.save_or_postpone(&mut inner);
    }

    pub(super) fn promote(&self, log_end: i64, known: Known, election: Option<Election>, deletions: MissingDeletions) {
        let mut inner = self.inner.lock();
        inner.term_count += 1;
        let epoch = election.as_ref().map_or(0, |election| election.epoch);
        inner.term = Some(Term { number: inner.term_count, epoch, known });
        inner.state.master_from = Some(log_end);

        // The log may have been truncated since this store's own deletions, but the election's fit it.
        if let Some(election) = election {
            inner.state.set_deletions(election.deletions);
        }
        self.add(&mut inner, deletions);
        self.save_or_postpone(&mut inner);
    }

    /// Adds deletions to those that wait to be committed.
    pub(super) fn add_deletions(&self, deletions: MissingDeletions) {
        self.add(&mut self.inner.lock(), deletions);
    }

    fn add(&self, inner: &mut Inner, missing: MissingDeletions) {
        let MissingDeletions { uncommitted: mut deletions, unread } = missing;
        let waiting = inner.state.deletions();
        let mut hidden = self.hidden.write();
        hidden.replace(&waiting);

        deletions.retain(|new| !hidden.covers(new));
        for deletion in deletions.iter().chain(&unread) {
            hidden.insert(deletion);
        }
        inner.state.set_deletions(waiting.into_iter().chain(deletions));
    }

    pub(super) fn demote(&self) {
        let mut inner = self.inner.lock();
        inner.term = None;
        inner.state.master_from = None;
        inner.state.was_slave = true;
        self.save_or_postpone(&mut inner);
    }

    /// Hides messages. At a master the deletion is durable, and waits to be committed.
    pub(super) fn forget(&self, deletion: Deletion) -> Result<()> {
        let mut inner = self.inner.lock();
        if inner.term.is_some() {
            let before = inner.state.deletions();
            let is_covered = |old: &Deletion| {
                old.topic == deletion.topic && old.queue_id == deletion.queue_id && old.log_end <= deletion.log_end
            };
            inner.state.set_deletions(before.iter().filter(|old| !is_covered(old)).chain([&deletion]).cloned());

            if let Err(error) = self.save(&mut inner) {
                inner.state.set_deletions(before);
                return Err(error);
            }
        }

        self.hidden.write().insert(&deletion);
        Ok(())
    }

    /// Drops deletions that the catalog now has.
    pub(super) fn committed(&self, deletions: &[Deletion]) {
        let mut inner = self.inner.lock();
        let ends: HashMap<_, _> = deletions.iter().map(|one| ((&one.topic, one.queue_id), one.log_end)).collect();
        self.retain(&mut inner, |one| ends.get(&(&one.topic, one.queue_id)).is_none_or(|end| *end < one.log_end));
    }

    /// At a slave, drops the deletions before `log_offset`: the master that uploaded so far has committed its own.
    pub(super) fn followed_to(&self, log_offset: i64) {
        let mut inner = self.inner.lock();
        if inner.term.is_none() {
            self.retain(&mut inner, |deletion| deletion.log_end >= log_offset);
        }
    }

    /// The queue's records before the result are deleted, although the catalog may have them. Never waits for the disk.
    pub(super) fn deleted_before(&self, topic: &str, queue_id: i32) -> i64 {
        let hidden = self.hidden.read();
        let Some(ends) = hidden.topics.get(topic) else { return i64::MIN };
        ends.get(&None).max(ends.get(&Some(queue_id))).copied().unwrap_or(i64::MIN)
    }

    /// Changes whenever [`Local::deleted_before`] may.
    pub(super) fn deletions_version(&self) -> u64 {
        self.hidden.read().change_count
    }

    fn retain(&self, inner: &mut Inner, is_kept: impl Fn(&Deletion) -> bool) {
        inner.state.set_deletions(inner.state.deletions().into_iter().filter(&is_kept));
        self.hidden.write().retain(is_kept);
        self.save_or_postpone(inner);
    }

    fn save(&self, inner: &mut Inner) -> Result<()> {
        debug_assert_eq!(
            inner.term.is_some(),
            inner.state.master_from.is_some(),
            "the state file would record another role than the broker has"
        );

        if inner.saved.as_ref() != Some(&inner.state) {
            inner.state.save(&*self.disk, &self.directory)?;
            inner.saved = Some(inner.state.clone());
        }
        Ok(())
    }

    /// A full disk must stop neither a role change nor the uploads that free it.
    fn save_or_postpone(&self, inner: &mut Inner) {
        // The follower repeats the write, and reports its error.
        let _ = self.save(inner);
    }
}

impl Hidden {
    /// Whether the same queues are already hidden up to the deletion's log end.
    fn covers(&self, deletion: &Deletion) -> bool {
        let end = self.topics.get(&deletion.topic).and_then(|ends| ends.get(&deletion.queue_id));
        end.is_some_and(|end| *end >= deletion.log_end)
    }

    fn insert(&mut self, deletion: &Deletion) {
        let end = self.topics.entry(deletion.topic.clone()).or_default().entry(deletion.queue_id).or_insert(i64::MIN);
        *end = deletion.log_end.max(*end);
        self.change_count += 1;
    }

    fn replace(&mut self, deletions: &[Deletion]) {
        self.retain(|_| false);
        for deletion in deletions {
            self.insert(deletion);
        }
    }

    fn retain(&mut self, is_kept: impl Fn(&Deletion) -> bool) {
        self.topics.retain(|topic, ends| {
            let count = ends.len();
            ends.retain(|&queue_id, &mut log_end| is_kept(&Deletion { topic: topic.clone(), queue_id, log_end }));
            self.change_count += u64::from(ends.len() < count);
            !ends.is_empty()
        });
    }
}
