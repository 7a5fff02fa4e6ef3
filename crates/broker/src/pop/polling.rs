//! Requests that wait for messages (long polling).
//!
//! Requests with the same topic, group and queue id wait together, on all their queues including the retry queue. A
//! message wakes one pop, and a pop that leaves wakes the next. Requests that claim no messages are all woken.
//! Java: `longpolling/PopLongPollingService.java`.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::PopTerm;
use super::fetch::Popped;
use super::request::Pop;
use crate::base::budget::Reservation;
use crate::base::failure::Failure;
use crate::consume::long_polling::SUSPEND_MAX;
use crate::consume::pop_polling::{Kind, Signal, Target};

/// The memory overhead of a request and its task.
pub(crate) const POLL_BYTES: usize = 2048;
/// Maximum pause between two polls for messages that are held back. The pause starts at 1 ms and doubles.
const PAUSE_MS_MAX: i64 = 128;

/// Registers a request as suspended until it is dropped.
pub(crate) struct Poll<'a> {
    pops: &'a PopTerm,
    target: Target,
    kind: Kind,
    signal: Arc<Signal>,
    changes: watch::Receiver<()>,
    deadline: Instant,
    pause_ms: i64,
    _reservation: Reservation,
}

impl<'a> Poll<'a> {
    /// Suspends a request for at most `timeout`; `None` if too many are suspended.
    pub(crate) fn new(pops: &'a PopTerm, pop: &Pop, timeout: Duration) -> Option<Poll<'a>> {
        let (polls, config) = (&pops.consumers.pop_polls, &pops.core.settings().broker);
        let (target, kind) = (pop.request.target.clone(), pop.request.kind);
        let reservation = polls.budget.take(POLL_BYTES + pop.bytes()).ok()?;
        let (signal, changes) = polls.enter(&target, kind, config)?;
        if kind != Kind::Peek {
            pops.poppers.note(&target.group, pops.core.now_ms() + timeout.min(SUSPEND_MAX).as_millis() as i64);
        }

        let deadline = Instant::now() + timeout.min(SUSPEND_MAX);
        Some(Poll { pops, target, kind, signal, changes, deadline, pause_ms: 1, _reservation: reservation })
    }

    /// Validates the request against the current rules, and registers it with its queues. Called before each pass.
    pub(crate) fn watch(&self, pop: &mut Pop) -> Result<(), Failure> {
        pop.renew(self.pops)?;
        let allowed = &pop.allowed;
        let queues = allowed.queues.iter().chain(&allowed.retries).cloned();
        self.pops.consumers.pop_polls.watch(&self.target, allowed.rules, queues);
        Ok(())
    }

    pub(crate) fn is_over(&self) -> bool {
        Instant::now() >= self.deadline
    }

    /// Waits until another pass may find more than the `last` one, or until the timeout.
    pub(crate) async fn wait(&mut self, pop: &Pop, last: &Popped) {
        if last.again_ms == Some(0) || pop.allowed.rules != self.pops.core.persister.rules() {
            return tokio::task::yield_now().await;
        }
        let pause_ms = last.is_held_back.then_some(self.pause_ms);
        self.pause_ms = pause_ms.map_or(1, |pause_ms| (2 * pause_ms).min(PAUSE_MS_MAX));
        let again = last.again_ms.into_iter().chain(pause_ms).map(|ms| Duration::from_millis(ms.unsigned_abs()));
        let until = self.deadline.min(Instant::now() + again.fold(SUSPEND_MAX, Duration::min));
        let takes = pop.request.count > 0;
        tokio::select! {
            () = self.signal.one.notified(), if takes => {}
            _ = self.changes.changed(), if !takes => {}
            () = tokio::time::sleep_until(until) => {}
        }
    }
}

impl Drop for Poll<'_> {
    fn drop(&mut self) {
        self.pops.consumers.pop_polls.leave(&self.target, self.kind);
        // Wake the next pop: this one may have left messages, or have been the only one that knew when to poll again.
        self.signal.one.notify_one();
    }
}
