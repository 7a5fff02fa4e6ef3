//! What the two ends of an in-process connection share for [direct calls](crate::server::direct).
//!
//! A direct call has a negative opaque, which no other call of a [`Client`](crate::Client) has. The client's end learns
//! of it only if the response is deferred; from then on it is a call in flight like any other.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI32};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::MutexGuard;
use tokio::time::Instant;

use super::{Connection, Outbox, Peer};
use crate::Output;
use crate::calls::{NoResponse, Recipient, ResponseSender, Timing, Waiter};

/// How long a deferred response that finds no call is kept. Either the thread that made the call is about to register
/// it, or the call has ended.
const UNCLAIMED_TIME: Duration = Duration::from_secs(5);

/// One end's state for direct calls.
#[derive(Default)]
pub(super) struct DirectEnd {
    other: OnceLock<Weak<Peer>>,
    /// Whether this end accepts no more direct calls.
    is_barred: AtomicBool,
    /// Whether a direct call was made since the last idle check.
    is_used: AtomicBool,
    /// Whether the limit of calls in flight may have been reached.
    is_crowded: AtomicBool,
    calls_made: AtomicI32,
}

impl Connection {
    /// Tells this end of an in-process connection its other end.
    pub(crate) fn set_other_end(&self, other: &Connection) {
        self.peer.direct.other.get_or_init(|| Arc::downgrade(&other.peer));
    }

    /// The other end of an in-process connection.
    pub(crate) fn other_end(&self) -> Option<Connection> {
        self.peer.direct.other.get()?.upgrade().map(|peer| Connection { peer })
    }

    /// Makes all further calls use the pipe.
    pub(crate) fn bar_direct_calls(&self) {
        self.peer.direct.is_barred.store(true, Relaxed);
    }

    #[inline]
    pub(crate) fn allows_direct_calls(&self) -> bool {
        !self.peer.direct.is_barred.load(Relaxed)
    }

    /// Whether the client's end has capacity for another call, with a request of about `bytes` bytes.
    #[inline]
    pub(crate) fn has_capacity_for(&self, bytes: usize) -> bool {
        let Peer { direct, settings, outbox, .. } = &*self.peer;
        if direct.is_crowded.load(Relaxed) {
            if outbox.lock().calls.len() >= settings.calls_max {
                return false;
            }
            direct.is_crowded.store(false, Relaxed);
        }
        bytes <= settings.frame_bytes_max
    }

    #[inline]
    pub(crate) fn next_direct_opaque(&self) -> i32 {
        self.peer.direct.calls_made.fetch_add(1, Relaxed) | i32::MIN
    }

    /// Keeps this end from being closed as idle.
    #[inline]
    pub(crate) fn record_direct_call(&self) {
        self.peer.direct.is_used.store(true, Relaxed);
    }

    /// Whether a direct call was made since the last time that this was asked.
    pub(crate) fn take_direct_activity(&self) -> bool {
        self.peer.direct.is_used.swap(false, Relaxed)
    }

    /// Registers a direct call whose response is deferred, at the client's end.
    pub(crate) fn await_deferred(&self, opaque: i32, timing: Timing, sender: ResponseSender) {
        let mut outbox = self.peer.outbox.lock();
        let result = match (outbox.calls.remove(opaque), &outbox.end) {
            (Some(Waiter { recipient: Recipient::Unclaimed(response), .. }), _) => Ok(*response),
            (_, Some(reason)) => Err(NoResponse::Lost(reason.clone())),
            _ => return self.register_direct(outbox, opaque, Waiter { timing, recipient: Recipient::Direct(sender) }),
        };
        drop(outbox);
        // The caller may have stopped waiting.
        drop(sender.send(result));
    }

    /// Passes the deferred response in [`Outbox::direct_output`] from the server's end to the client's.
    #[inline(never)]
    pub(super) fn respond_directly(&self, mut outbox: MutexGuard<'_, Outbox>, opaque: i32) {
        let response = outbox.direct_output.as_deref_mut().and_then(Output::take_response);
        drop(outbox);
        let (Some(response), Some(client)) = (response, self.other_end()) else { return };
        let mut outbox = client.peer.outbox.lock();
        match outbox.calls.remove(opaque) {
            Some(Waiter { recipient: Recipient::Direct(sender), .. }) => {
                let is_retired = outbox.retired;
                drop(outbox);
                client.peer.waiting.wake();
                if is_retired {
                    client.notify();
                }
                // The caller may have stopped waiting.
                drop(sender.send(Ok(response)));
            }
            _ if outbox.end.is_some() => {}
            _ => {
                let timing = Timing::new(Instant::now(), UNCLAIMED_TIME);
                let recipient = Recipient::Unclaimed(Box::new(response));
                client.register_direct(outbox, opaque, Waiter { timing, recipient });
            }
        }
    }

    /// Wakes the owner only if its timer must be set to an earlier time.
    fn register_direct(&self, mut outbox: MutexGuard<'_, Outbox>, opaque: i32, waiter: Waiter) {
        let deadline = outbox.calls.next_deadline();
        outbox.calls.insert(opaque, waiter);
        if outbox.calls.len() >= self.peer.settings.calls_max {
            self.peer.direct.is_crowded.store(true, Relaxed);
        }
        let is_earlier = outbox.calls.next_deadline() != deadline;
        drop(outbox);
        if is_earlier {
            self.notify();
        }
    }
}

impl Outbox {
    /// An empty output for the deferred response to a direct call.
    #[inline(never)]
    pub(super) fn direct_output(&mut self) -> &mut Output {
        let output = self.direct_output.get_or_insert_with(|| Box::new(Output::for_direct_calls()));
        output.discard_response();
        output
    }
}
