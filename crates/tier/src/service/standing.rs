//! Whether a master may append: what the tier's thread has found, and how long the broker waits for that.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::local::Term;
use crate::error::Loss;

/// How a master's log relates to the catalog. A reason names the remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Standing {
    /// The first check of this term is running. Nothing may be appended.
    Checking,
    /// The log has every uploaded message, as far as the catalog could be read.
    Agreed,
    /// The log ends before the uploaded messages do, or the queues may. Nothing may be appended, so that they can still
    /// continue after them.
    Behind(String),
    /// The log and the bucket have different messages. The broker serves its own, and must reject sends.
    Diverged(String),
    /// The catalog was first read after the election, and names a higher epoch. The broker must resign; if it is
    /// elected again, it may take over.
    Outranked,
}

/// The standing of the current term. It also keeps the broker and the tier's thread from appending at the same time.
#[derive(Default)]
pub(super) struct Gate {
    check: Mutex<Option<Check>>,
    /// Notifies its waiters when the standing may have changed.
    pub(super) changed: Notify,
}

struct Check {
    term: Term,
    standing: Standing,
    /// How long the bucket may be silent before the last known catalog decides.
    timeout: Duration,
    /// When the bucket was last heard of, and the number of its responses then. `None` until the thread runs.
    heard: Option<(Instant, u64)>,
    /// Whether the catalog has been read in this term.
    is_read: bool,
    is_broker_appending: bool,
    /// What an operator has given up for the next takeover.
    accepted: Vec<Loss>,
}

impl Gate {
    pub(super) fn begin(&self, term: Term, timeout: Duration) {
        *self.check.lock() = Some(Check {
            term,
            standing: Standing::Checking,
            timeout,
            heard: None,
            is_read: false,
            is_broker_appending: false,
            accepted: Vec::new(),
        });
        self.changed.notify_waiters();
    }

    pub(super) fn end(&self) {
        *self.check.lock() = None;
        self.changed.notify_waiters();
    }

    /// `None` at a slave.
    pub(super) fn standing(&self) -> Option<Standing> {
        self.check.lock().as_ref().map(|check| check.standing.clone())
    }

    /// The term whose first check is overdue. Reading a long catalog takes many requests, so each response of the
    /// bucket extends the wait until it is read.
    pub(super) fn overdue(&self, response_count: u64) -> Option<Term> {
        let mut check = self.check.lock();
        let check = check.as_mut()?;
        if check.standing != Standing::Checking {
            return None;
        }

        let (at, count) = check.heard.get_or_insert_with(|| (Instant::now(), response_count));
        if !check.is_read && *count != response_count {
            *at = Instant::now();
            *count = response_count;
        }
        (at.elapsed() >= check.timeout).then_some(check.term)
    }

    /// Whether the catalog has been read in the current term.
    pub(super) fn is_read(&self) -> bool {
        self.check.lock().as_ref().is_some_and(|check| check.is_read)
    }

    pub(super) fn note_read(&self, term: Term) {
        self.change(term, |check| check.is_read = true);
    }

    pub(super) fn set(&self, term: Term, standing: Standing) {
        self.set_if(term, standing, |_| true);
    }

    pub(super) fn set_if(&self, term: Term, standing: Standing, replaces: impl FnOnce(&Standing) -> bool) {
        self.change(term, |check| {
            if check.standing != standing && replaces(&check.standing) {
                check.standing = standing;
                self.changed.notify_waiters();
            }
        });
    }

    /// Records an operator's decision for the current term.
    pub(super) fn accept(&self, loss: Loss) {
        let mut check = self.check.lock();
        let Some(check) = check.as_mut() else { return };
        if !check.accepted.contains(&loss) {
            check.accepted.push(loss);
        }
        if loss == Loss::Comparison {
            check.standing = Standing::Agreed;
            self.changed.notify_waiters();
        }
    }

    pub(super) fn has_accepted(&self, term: Term, loss: Loss) -> bool {
        self.has_accepted_any(term, |accepted| *accepted == loss)
    }

    /// Whether an operator has chosen this master over the one that holds the catalog.
    pub(super) fn may_replace_writer(&self, term: Term) -> bool {
        self.has_accepted_any(term, |loss| matches!(loss, Loss::Writer | Loss::Segments { .. }))
    }

    /// A decision counts for one takeover, so that two masters cannot alternate.
    pub(super) fn forget_accepted(&self, term: Term) {
        self.change(term, |check| check.accepted.clear());
    }

    /// Lets the broker append, if the standing allows that.
    pub(super) fn begin_appending(&self) -> bool {
        let mut check = self.check.lock();
        let Some(check) = check.as_mut() else { return true };
        if matches!(check.standing, Standing::Agreed | Standing::Diverged(_)) {
            check.is_broker_appending = true;
        }
        check.is_broker_appending
    }

    pub(super) fn end_appending(&self) {
        if let Some(check) = self.check.lock().as_mut() {
            check.is_broker_appending = false;
        }
    }

    /// Runs `append` if the tier's thread may extend the log. The term cannot end meanwhile.
    pub(super) fn while_behind<T>(&self, term: Term, append: impl FnOnce() -> T) -> Option<T> {
        let locked = self.check.lock();
        let check = locked.as_ref()?;
        if check.term != term || !matches!(check.standing, Standing::Behind(_)) || check.is_broker_appending {
            return None;
        }
        Some(append())
    }

    fn has_accepted_any(&self, term: Term, is_wanted: impl Fn(&Loss) -> bool) -> bool {
        self.check.lock().as_ref().is_some_and(|check| check.term == term && check.accepted.iter().any(is_wanted))
    }

    fn change(&self, term: Term, change: impl FnOnce(&mut Check)) {
        if let Some(check) = self.check.lock().as_mut()
            && check.term == term
        {
            change(check);
        }
    }
}
