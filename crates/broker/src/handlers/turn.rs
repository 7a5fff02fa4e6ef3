//! The messages and responses that handlers stage during one turn of an I/O thread.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use arc_swap::{ArcSwap, Cache};
use raptormq_remoting::Responder;
use raptormq_store::Staging;

use super::pending_sends::PendingSends;
use crate::core::Core;
use crate::core::identity::Precomputed;
use crate::dedup::turn::Candidates;
use crate::deferred::transaction::End;
use crate::lite::change_order::ChangeOrder;
use crate::metadata::queue_mappings::WriteGuard;
use crate::metadata::topics::LastTopic;

/// The state that an I/O thread accumulates during one turn.
pub(crate) struct Turn {
    pub(crate) staging: RefCell<Staging>,
    /// The unique keys of the staged messages, which their responses include.
    pub(crate) keys: RefCell<String>,
    /// A scratch buffer.
    pub(crate) text: RefCell<String>,
    /// A cache of the broker's precomputed fields, reloaded only when they change.
    pub(crate) precomputed: RefCell<Cache<Arc<ArcSwap<Precomputed>>, Arc<Precomputed>>>,
    pub(crate) last_topic: LastTopic,
    /// The turn's messages are appended; what is staged next belongs to a new turn.
    pub(crate) is_over: Cell<bool>,
    /// At least one response waits for the flush.
    pub(crate) waits_for_flush: Cell<bool>,
    /// The turn's flush took longer than `syncFlushTimeout`.
    pub(crate) is_flushed_late: Cell<bool>,
    /// The number of staged sends.
    pub(crate) staged: Cell<usize>,
    /// The turn's sends whose responses must wait.
    pub(crate) pending_sends: PendingSends,
    /// One for each staged send to a static topic, until it is appended.
    pub(crate) write_guards: RefCell<Vec<WriteGuard>>,
    /// The staged sends to topics with a deduplication window.
    pub(crate) candidates: RefCell<Candidates>,
    /// Sends to such topics are waiting for their tables.
    pub(crate) holds_sends: Rc<Cell<bool>>,
    /// Sends are waiting for the deletion or the purge of their topic.
    pub(crate) holds_for_deletion: Rc<Cell<bool>>,
    /// Transactions that the turn ends.
    pub(crate) ends: RefCell<Vec<End>>,
    /// Staging for the op messages of those transactions.
    pub(crate) ops: RefCell<Staging>,
    /// For a handler that runs after its request has waited: the responder that measures the latency.
    pub(super) responder: Cell<Option<Box<Responder>>>,
    /// The unfinished changes of metadata on this thread's connections.
    pub(super) change_order: ChangeOrder,
    random: RefCell<fastrand::Rng>,
    /// When the first of the turn's delayed messages is due.
    pub(crate) delayed_until_ms: Cell<i64>,
}

impl Turn {
    pub(crate) fn new(core: &Core, seed: usize) -> Turn {
        Turn {
            staging: RefCell::new(core.store.staging()),
            keys: RefCell::default(),
            text: RefCell::default(),
            precomputed: RefCell::new(Cache::new(core.identity.precomputed.clone())),
            last_topic: LastTopic::default(),
            is_over: Cell::new(false),
            waits_for_flush: Cell::new(false),
            is_flushed_late: Cell::new(false),
            staged: Cell::new(0),
            pending_sends: PendingSends::default(),
            write_guards: RefCell::default(),
            candidates: RefCell::default(),
            holds_sends: Rc::default(),
            holds_for_deletion: Rc::default(),
            ends: RefCell::default(),
            ops: RefCell::new(core.store.staging()),
            responder: Cell::new(None),
            change_order: ChangeOrder::default(),
            random: RefCell::new(fastrand::Rng::with_seed(seed as u64)),
            delayed_until_ms: Cell::new(i64::MAX),
        }
    }

    /// Clears the previous turn's staging, if not done yet. Call this before responding at the end of the turn without
    /// staging anything.
    #[inline]
    pub(crate) fn begin(&self) {
        if self.is_over.replace(false) {
            self.staging.borrow_mut().clear();
            self.keys.borrow_mut().clear();
        }
    }

    /// Ends a transaction, if its message is stored.
    pub(crate) fn end(&self, end: End) {
        self.begin();
        self.ends.borrow_mut().push(end);
    }

    /// Stages a message with the unique key `key`. Returns the result of `put` and the key's position in the buffer.
    #[inline]
    pub(crate) fn stage<T, E>(
        &self,
        key: &str,
        put: impl FnOnce(&mut Staging) -> Result<T, E>,
    ) -> Result<(T, Range<usize>), E> {
        self.begin();
        let mut staging = self.staging.borrow_mut();
        let mut keys = self.keys.borrow_mut();
        let staged = put(&mut staging)?;
        self.staged.set(self.staged.get() + 1);
        let start = keys.len();
        keys.push_str(key);
        Ok((staged, start..keys.len()))
    }

    /// Records that a staged message is due at `due_ms`.
    pub(crate) fn record_delayed(&self, due_ms: i64) {
        self.delayed_until_ms.set(self.delayed_until_ms.get().min(due_ms));
    }

    /// A random number below `below`, or 0.
    pub(crate) fn random_below(&self, below: u32) -> u32 {
        self.random.borrow_mut().u32(..below.max(1))
    }
}
