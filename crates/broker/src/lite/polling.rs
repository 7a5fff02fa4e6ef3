//! Requests of lite consumers that wait for messages. They count against the same limits as waiting pops.

use std::sync::Arc;
use std::time::Duration;

use raptormq_protocol::lite::queue_name;
use tokio::sync::futures::OwnedNotified;
use tokio::time::Instant;

use super::LiteTerm;
use super::fetch::{Popped, Request};
use super::ready::Signal;
use crate::base::budget::Reservation;
use crate::consume::long_polling::SUSPEND_MAX;
use crate::consume::pop_polling::{Kind, Target};
use crate::pop::polling::POLL_BYTES;

/// Registers a request as suspended until it is dropped.
pub(crate) struct Poll<'a> {
    lite: &'a LiteTerm,
    target: Target,
    kind: Kind,
    pub(crate) deadline: Instant,
    _reservation: Reservation,
}

impl<'a> Poll<'a> {
    /// Suspends a request for at most `timeout`; `None` if too many are suspended.
    pub(crate) fn new(lite: &'a LiteTerm, request: &Request, timeout: Duration) -> Option<Poll<'a>> {
        // `popPollingSize` applies to each client.
        let topic = queue_name(&request.parent, &request.client_id);
        let id_bytes = 2 * topic.len() + request.attempt_id.as_ref().map_or(0, String::len);
        let reservation = lite.budget().take(POLL_BYTES + id_bytes).ok()?;
        let (target, kind) = (Target { topic, group: request.group.clone(), queue_id: None }, request.kind);
        lite.pops.consumers.pop_polls.enter(&target, kind, &lite.core.settings().broker)?;
        Some(Poll {
            lite,
            target,
            kind,
            deadline: Instant::now() + timeout.min(SUSPEND_MAX),
            _reservation: reservation,
        })
    }
}

impl Drop for Poll<'_> {
    fn drop(&mut self) {
        self.lite.pops.consumers.pop_polls.leave(&self.target, self.kind);
    }
}

/// Follows the ready list of a request that needs more than one pass.
pub(crate) struct Listener {
    signal: Arc<Signal>,
    kind: Kind,
}

impl Listener {
    /// Without a `first` pass, the next one switches to the request's list.
    pub(crate) fn new(request: &Request, first: Option<&Popped>) -> Listener {
        Listener { signal: first.map(|first| Arc::clone(&first.signal)).unwrap_or_default(), kind: request.kind }
    }

    /// Resolves when the list changes after this call. Called before each pass.
    pub(crate) fn changed(&self) -> OwnedNotified {
        let Signal { pops, notifications } = &*self.signal;
        Arc::clone(if self.kind == Kind::Pop { pops } else { notifications }).notified_owned()
    }

    /// Switches to the list that the pass has read. Returns whether that is another one, whose changes were missed.
    pub(crate) fn follow(&mut self, last: &Popped) -> bool {
        let is_other = !Arc::ptr_eq(&self.signal, &last.signal);
        if is_other {
            std::mem::replace(&mut self.signal, Arc::clone(&last.signal)).pops.notify_one();
        }
        is_other
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        // Wake the next pop: this request may have been woken for a lite topic that it has left on the list.
        self.signal.pops.notify_one();
    }
}
