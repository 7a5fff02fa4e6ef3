//! One period as master, and the slots through which a layer finds its state for that period.
//!
//! The log may be truncated and extended between two terms, so nothing that a master derives from it outlives its term.
//! A request may still hold the state of a term that is over. That term never serves again, whatever the broker's role.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::{ArcSwapOption, Guard};
use parking_lot::RwLock;
use tokio::sync::watch;

/// One period as master or acting master. It begins paused.
#[derive(Default)]
pub(crate) struct MasterTerm {
    is_serving: AtomicBool,
    has_served: AtomicBool,
    is_over: watch::Sender<bool>,
    /// Each [step](MasterTerm::step) holds the read lock.
    steps: RwLock<()>,
}

impl MasterTerm {
    /// Whether the term is neither paused nor over.
    pub(crate) fn is_serving(&self) -> bool {
        self.is_serving.load(Ordering::Acquire)
    }

    /// Whether the pause with which the term began is over.
    pub(crate) fn has_served(&self) -> bool {
        self.has_served.load(Ordering::Acquire)
    }

    pub(crate) fn is_over(&self) -> bool {
        *self.is_over.borrow()
    }

    /// Runs a short piece of work, during which the term cannot end; `None` unless it is serving. A step must not be
    /// nested, or wait for replication.
    pub(crate) fn step<T>(&self, work: impl FnOnce() -> T) -> Option<T> {
        // The write lock is only requested during a pause.
        let _running = self.steps.try_read()?;
        self.is_serving().then(work)
    }

    /// Runs a task until it or the term ends.
    pub(crate) async fn until_over(&self, task: impl Future<Output = ()>) {
        let mut is_over = self.is_over.subscribe();
        let term_end = async { drop(is_over.wait_for(|is_over| *is_over).await) };
        tokio::select! {
            biased;
            () = term_end => {}
            () = task => {}
        }
    }

    pub(crate) fn set_serving(&self, is_serving: bool) {
        assert!(!self.is_over(), "a term that is over cannot be paused or resumed");
        self.is_serving.store(is_serving, Ordering::Release);
        self.has_served.fetch_or(is_serving, Ordering::AcqRel);
    }

    /// Waits for the steps that began before the pause.
    pub(crate) fn wait_for_steps(&self) {
        assert!(!self.is_serving(), "a term must be paused before its steps are awaited");
        drop(self.steps.write());
    }

    /// Ends a paused term.
    pub(crate) fn end(&self) {
        self.wait_for_steps();
        assert!(!self.is_over.send_replace(true), "a term ends only once");
    }
}

/// Has a layer's state for the current term, and is empty between terms.
pub(crate) struct TermSlot<T>(Arc<Shared<T>>);

struct Shared<T> {
    /// For requests, which must not contend for the lock of `changes`.
    current: ArcSwapOption<T>,
    changes: watch::Sender<Option<Arc<T>>>,
}

/// Owns the content of a [`TermSlot`], which is emptied when this is dropped.
pub(crate) struct Published<T> {
    pub(crate) state: Arc<T>,
    slot: Arc<Shared<T>>,
}

impl<T> Default for TermSlot<T> {
    fn default() -> TermSlot<T> {
        TermSlot(Arc::new(Shared { current: ArcSwapOption::empty(), changes: watch::Sender::new(None) }))
    }
}

impl<T> TermSlot<T> {
    pub(crate) fn get(&self) -> Option<Arc<T>> {
        self.0.current.load_full()
    }

    /// Like [`TermSlot::get`], for brief use. It writes to no memory that threads share.
    #[inline]
    pub(crate) fn load(&self) -> Guard<Option<Arc<T>>> {
        self.0.current.load()
    }

    /// Subscribes to the start and end of terms.
    pub(crate) fn changes(&self) -> watch::Receiver<Option<Arc<T>>> {
        self.0.changes.subscribe()
    }

    /// Runs `task` once in each term. It must return soon after its term has ended.
    pub(crate) async fn in_each_term<F: Future<Output = ()>>(&self, task: impl Fn(Arc<T>) -> F) {
        let mut changes = self.changes();
        changes.mark_changed();
        while changes.changed().await.is_ok() {
            let current = changes.borrow_and_update().clone();
            if let Some(state) = current {
                task(state).await;
            }
        }
    }

    pub(crate) fn publish(&self, state: Arc<T>) -> Published<T> {
        let previous = self.0.current.swap(Some(Arc::clone(&state)));
        assert!(previous.is_none(), "a term must end before the next one begins");
        self.0.changes.send_replace(Some(Arc::clone(&state)));
        Published { state, slot: Arc::clone(&self.0) }
    }
}

impl<T> Drop for Published<T> {
    fn drop(&mut self) {
        self.slot.current.store(None);
        self.slot.changes.send_replace(None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_from_an_earlier_term_does_nothing_in_the_next() {
        let slot = TermSlot::<MasterTerm>::default();
        let first = slot.publish(Arc::default());
        let held = slot.get().unwrap();
        held.set_serving(true);
        assert_eq!(held.step(|| 1), Some(1));
        held.set_serving(false);
        held.end();
        drop(first);
        assert!(slot.get().is_none());
        let second = slot.publish(Arc::default());
        second.state.set_serving(true);
        assert_eq!([held.step(|| 2), second.state.step(|| 2)], [None, Some(2)]);
    }

    #[test]
    #[should_panic(expected = "a term must end before the next one begins")]
    fn terms_cannot_overlap() {
        let slot = TermSlot::<MasterTerm>::default();
        let _first = slot.publish(Arc::default());
        slot.publish(Arc::default());
    }
}
