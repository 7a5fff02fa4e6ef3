//! Idempotent sends: a topic with a deduplication window stores a repeated send only once.
//!
//! Each such topic has a [`table`] of its recent sends. An I/O thread stages these sends like any other, and looks them
//! up when its [`turn`] ends. It holds the tables' lock until the append has returned, so no other thread sees a send
//! whose outcome is unknown. The tables belong to one term, since the log may be truncated between terms, and are
//! [`load`]ed from the log when a term begins.
//!
//! Ages are counted in ticks of the monotonic clock, so setting the system's clock has no effect.
//!
//! Layer: above `deferred`.

mod identity;
mod load;
mod table;
pub(crate) mod turn;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use foldhash::HashMap;
use foldhash::quality::RandomState;
use parking_lot::Mutex;
use tokio::sync::watch;

use self::table::Table;
pub(crate) use self::table::{Placement, RecordKind};
use crate::core::Core;
use crate::deferred::Deferred;
use crate::metadata::topics::Topic;

const TICK: Duration = Duration::from_secs(1);
/// How long a tick waits for the tables. An append that holds them may hang on the disk.
const LOCK_WAIT_MAX: Duration = Duration::from_millis(50);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// At the limit, this fraction of it is evicted at once, so that the largest table is rarely searched for.
const EVICTED_PART: usize = 256;

/// The recent sends of all topics with a window.
pub(crate) struct Dedup {
    core: Arc<Core>,
    deferred: Arc<Deferred>,
    hasher: RandomState,
    /// Locked before the commit log and the transactions.
    state: Mutex<State>,
    /// The term for which the tables are loaded; 0 before the first.
    loaded_term: watch::Sender<u64>,
    pub(crate) counters: Counters,
}

/// What the metrics report.
#[derive(Default)]
pub(crate) struct Counters {
    /// Whether a topic has had a window since the start.
    pub(crate) is_used: AtomicBool,
    pub(crate) entries: AtomicU64,
    pub(crate) duplicates: AtomicU64,
    pub(crate) evicted_early: AtomicU64,
}

#[derive(Default)]
struct State {
    /// The term whose log the tables describe.
    term: Option<u64>,
    /// By [`DedupWindow::generation`](crate::metadata::topics::DedupWindow).
    tables: HashMap<u64, TopicTable>,
    entry_count: usize,
    entries_max: usize,
    tick: u32,
    /// The topic that lost entries to the limit last, until that is logged.
    evicted_from: Option<String>,
}

struct TopicTable {
    topic: String,
    table: Table,
}

impl Dedup {
    pub(crate) fn new(deferred: Arc<Deferred>) -> Dedup {
        Dedup {
            core: Arc::clone(&deferred.core),
            deferred,
            hasher: RandomState::default(),
            state: Mutex::default(),
            loaded_term: watch::Sender::new(0),
            counters: Counters::default(),
        }
    }

    /// Whether this is a master whose tables are not loaded yet.
    pub(crate) fn is_loading(&self) -> bool {
        self.core.role.as_master(|term| term).is_some_and(|term| term != *self.loaded_term.borrow())
    }

    /// Waits until the tables are loaded, or the broker is no longer a master.
    pub(crate) async fn loaded(&self) {
        let (mut loaded, mut roles) = (self.loaded_term.subscribe(), self.core.role.changes());
        while self.is_loading() {
            tokio::select! {
                _ = loaded.changed() => {}
                _ = roles.changed() => {}
            }
        }
    }

    /// Loads the tables in each term, and expires their entries. Never returns.
    pub(crate) async fn run(self: Arc<Dedup>) {
        let (mut roles, mut warned_at) = (self.core.role.changes(), None);
        loop {
            let term = *roles.borrow_and_update();
            if let Some(term) = term.filter(|term| *term != *self.loaded_term.borrow()) {
                load::run(&self, term).await;
            }
            tokio::select! {
                _ = roles.changed() => {}
                () = tokio::time::sleep(TICK) => self.tick(&mut warned_at),
            }
        }
    }

    fn tick(&self, warned_at: &mut Option<Instant>) {
        let Some(mut state) = self.state.try_lock_for(LOCK_WAIT_MAX) else { return };
        let (tick, is_current) = (state.tick.wrapping_add(1), state.term == self.core.role.term());
        state.tables.retain(|generation, TopicTable { topic, table }| {
            let window = self.core.topics.get(topic).and_then(|topic| topic.dedup);
            let Some(window) = window.filter(|window| is_current && window.generation == *generation) else {
                return false;
            };
            table.expire(tick, window.seconds);
            table.len() > 0
        });
        state.tick = tick;
        state.entry_count = state.tables.values().map(|one| one.table.len()).sum();
        state.entries_max = self.core.settings().broker.dedup_max_entries as usize;
        self.enforce_limit(&mut state);
        let (evicted_from, limit) = (state.evicted_from.take(), state.entries_max);
        drop(state);
        if let Some(topic) = evicted_from.filter(|_| warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL)) {
            *warned_at = Some(Instant::now());
            tracing::warn!(
                topic,
                "dedupMaxEntries={limit} is reached, so message ids are forgotten before their window ends and a late \
                 retry is stored again; raise that key, or lower the topic's dedup.window.seconds"
            );
        }
    }

    #[inline]
    fn enforce_limit(&self, state: &mut State) {
        if state.entry_count > state.entries_max {
            self.counters.evicted_early.fetch_add(state.evict() as u64, Ordering::Relaxed);
        }
        self.counters.entries.store(state.entry_count as u64, Ordering::Relaxed);
    }
}

impl State {
    /// The table of a topic that has a window.
    #[inline]
    fn table(&mut self, topic: &Topic, counters: &Counters) -> &mut Table {
        let create = || {
            counters.is_used.store(true, Ordering::Relaxed);
            TopicTable { topic: topic.config.topic_name.clone(), table: Table::new(VecDeque::new()) }
        };
        &mut self.tables.entry(topic.dedup.map_or(0, |window| window.generation)).or_insert_with(create).table
    }

    /// Evicts from the largest tables, so that a busy topic does not shorten a quiet one's window. Returns how many.
    #[cold]
    fn evict(&mut self) -> usize {
        let before = self.entry_count;
        while self.entry_count > self.entries_max {
            let Some(largest) = self.tables.values_mut().max_by_key(|one| one.table.len()) else { break };
            let count = (self.entries_max / EVICTED_PART).max(1).min(largest.table.len());
            largest.table.remove_oldest(count);
            self.entry_count -= count;
            self.evicted_from.get_or_insert_with(|| largest.topic.clone());
        }
        before - self.entry_count
    }
}
