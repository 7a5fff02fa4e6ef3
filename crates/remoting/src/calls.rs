//! Calls in flight: who receives each response, and when each call times out.

use std::collections::HashMap;
use std::future::Future;
use std::hash::{BuildHasherDefault, Hasher};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::command::Command;
use raptormq_protocol::header::Header;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::{CallError, Connection, Request, Response};

/// The arguments of [`Client::try_begin`](crate::Client::try_begin).
#[derive(Clone, Copy, Debug)]
pub struct Outgoing<'a> {
    /// The request, which the caller keeps in order to repeat it.
    pub request: &'a Request,
    /// A field that names the server. It is added unless the request has it already, or the call is direct. The key
    /// must need no escaping in JSON.
    pub receiver: Option<(&'static str, &'a str)>,
    /// When the call began.
    pub began: Instant,
    /// How long after that the response may arrive.
    pub timeout: Duration,
}

/// A call whose request has been sent.
#[must_use = "the response is lost unless it is used"]
pub enum Begun {
    /// A server in this process has already responded.
    Ready(Response),
    /// The response comes later.
    Waiting(ResponseFuture),
}

/// A request with a callback for its response. See [`Client::begin_with_callback`](crate::Client::begin_with_callback).
pub trait CallbackRequest: Send + Sized + 'static {
    /// The request code.
    fn code(&self) -> RequestCode;

    /// The header. Called under the connection's lock, because it is encoded straight into the outbox.
    fn header(&self) -> impl Header<'_>;

    /// The body.
    fn body(&self) -> &Bytes;

    /// Receives the response in the read buffer, before anything else is read from the connection. It must not block. A
    /// panic closes the connection.
    fn answered(self: Box<Self>, response: Result<&Command<'_>, NoResponse>);
}

/// Why a request that was sent received no response.
#[derive(Debug)]
pub enum NoResponse {
    /// The call timed out.
    Timeout,
    /// The connection was closed for this reason.
    Lost(String),
}

impl NoResponse {
    /// Converts this into the error of a call to `address` with the given `timeout`.
    pub fn explain(self, address: impl Into<String>, code: RequestCode, timeout: Duration) -> CallError {
        let address = address.into();
        match self {
            NoResponse::Timeout => CallError::Timeout { address, code, timeout, sent: true },
            NoResponse::Lost(reason) => CallError::Lost { address, code, reason, sent: true },
        }
    }
}

/// Completes a [`ResponseFuture`].
pub(crate) type ResponseSender = oneshot::Sender<Result<Response, NoResponse>>;

/// The recipient of a response.
pub(crate) enum Recipient {
    /// A future, which needs an owned copy of the response.
    Future(ResponseSender),
    /// The future of a table, and the parts of its body that have arrived.
    Table(Box<(ResponseSender, Vec<u8>)>),
    /// A callback, which borrows the response from the read buffer.
    Callback(Box<dyn Callback>),
    /// The future of a direct call, whose request and response bypass the connection's task.
    Direct(ResponseSender),
    /// Nobody yet: this response to a direct call has come before the call was registered.
    Unclaimed(Box<Response>),
}

/// The object-safe part of [`CallbackRequest`] that remains after the request is sent.
pub(crate) trait Callback: Send {
    fn complete(self: Box<Self>, response: Result<&Command<'_>, NoResponse>);
}

impl<T: CallbackRequest> Callback for T {
    fn complete(self: Box<Self>, response: Result<&Command<'_>, NoResponse>) {
        self.answered(response);
    }
}

/// Longer timeouts are capped at thirty years, so that adding them to an `Instant` cannot overflow.
pub(crate) const TIMEOUT_MAX: Duration = Duration::from_secs(30 * 365 * 86_400);

/// The start time and deadline of a call.
#[derive(Clone, Copy)]
pub(crate) struct Timing {
    pub(crate) began: Instant,
    pub(crate) deadline: Instant,
}

impl Timing {
    pub(crate) fn new(began: Instant, timeout: Duration) -> Timing {
        Timing { began, deadline: began + timeout.min(TIMEOUT_MAX) }
    }

    pub(crate) fn timeout(self) -> Duration {
        self.deadline - self.began
    }
}

/// A call that is waiting for its response.
pub(crate) struct Waiter {
    pub(crate) timing: Timing,
    pub(crate) recipient: Recipient,
}

impl Waiter {
    /// Completes the call with a response. A future shares the body with `owner`, the buffer that contains it, if given.
    #[inline]
    pub(crate) fn respond(self, response: &Command<'_>, owner: Option<&Bytes>) {
        match (owner, self) {
            (Some(owner), Waiter { recipient: Recipient::Future(sender), .. }) => {
                drop(sender.send(Ok(Response::with_body(response, owner.slice_ref(response.body)))));
            }
            (_, waiter) => waiter.complete(Ok(response)),
        }
    }

    /// Delivers the result. The connection's lock must not be held, because the recipient may use the connection.
    pub(crate) fn complete(self, response: Result<&Command<'_>, NoResponse>) {
        match self.recipient {
            // The caller may have stopped waiting.
            Recipient::Future(sender) | Recipient::Direct(sender) => drop(sender.send(response.map(Response::of))),
            Recipient::Callback(callback_request) => callback_request.complete(response),
            Recipient::Table(table) => {
                let (sender, parts) = *table;
                drop(sender.send(response.map(|last| Response::of(last).after_parts(parts))));
            }
            Recipient::Unclaimed(_) => {}
        }
    }

    /// Whether the request was written to the connection, so that a timeout may mean that the connection is dead.
    pub(crate) fn was_written(&self) -> bool {
        matches!(self.recipient, Recipient::Future(_) | Recipient::Table(_) | Recipient::Callback(_))
    }
}

/// The calls in flight on one connection.
#[derive(Default)]
pub(crate) struct Calls {
    waiters: HashMap<i32, Waiter, BuildHasherDefault<OpaqueHasher>>,
    /// A lower bound of the deadlines in `waiters`.
    next_deadline: Option<Instant>,
    next_opaque: i32,
}

impl Calls {
    /// The number of calls in flight.
    pub(crate) fn len(&self) -> usize {
        self.waiters.len()
    }

    /// A lower bound of the calls' deadlines.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.next_deadline
    }

    /// Returns the opaque for the next request. Opaques wrap after 2³¹ requests; those still in flight are skipped.
    /// The negative ones are left to direct calls.
    pub(crate) fn free_opaque(&mut self) -> i32 {
        loop {
            let opaque = self.next_opaque;
            self.next_opaque = opaque.wrapping_add(1) & i32::MAX;
            if !self.waiters.contains_key(&opaque) {
                return opaque;
            }
        }
    }

    /// Registers a call under its opaque.
    pub(crate) fn insert(&mut self, opaque: i32, waiter: Waiter) {
        if self.next_deadline.is_none_or(|next| waiter.timing.deadline < next) {
            self.next_deadline = Some(waiter.timing.deadline);
        }
        self.waiters.insert(opaque, waiter);
    }

    /// The call with this opaque. Its deadline may only be postponed.
    pub(crate) fn get_mut(&mut self, opaque: i32) -> Option<&mut Waiter> {
        self.waiters.get_mut(&opaque)
    }

    /// Removes the call with this opaque.
    pub(crate) fn remove(&mut self, opaque: i32) -> Option<Waiter> {
        self.waiters.remove(&opaque)
    }

    /// Removes and returns the calls that have timed out.
    pub(crate) fn expired(&mut self, now: Instant) -> Vec<Waiter> {
        if self.next_deadline.is_none_or(|next| next > now) {
            return Vec::new();
        }
        let mut next: Option<Instant> = None;
        let expired = self.waiters.extract_if(|_, waiter| {
            let expired = waiter.timing.deadline <= now;
            if !expired && next.is_none_or(|next| waiter.timing.deadline < next) {
                next = Some(waiter.timing.deadline);
            }
            expired
        });
        let expired = expired.map(|(_, waiter)| waiter).collect();
        self.next_deadline = next;
        expired
    }

    /// Removes and returns all calls.
    pub(crate) fn take_all(&mut self) -> impl Iterator<Item = Waiter> + use<> {
        std::mem::take(&mut self.waiters).into_values()
    }
}

/// A cheap hasher for sequential opaques. They are assigned locally, so a peer cannot provoke collisions.
#[derive(Default)]
struct OpaqueHasher(u64);

impl Hasher for OpaqueHasher {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_i32((*byte).into());
        }
    }

    fn write_i32(&mut self, number: i32) {
        /// 2⁶⁴ divided by the golden ratio: spreads consecutive numbers in both the high and the low bits.
        const SPREAD: u64 = 0x9E37_79B9_7F4A_7C15;
        self.0 = (self.0 ^ u64::from(number as u32)).wrapping_mul(SPREAD);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// The future response of a call that was sent. Dropping it unregisters the call.
pub struct ResponseFuture {
    connection: Connection,
    opaque: i32,
    receiver: oneshot::Receiver<Result<Response, NoResponse>>,
}

impl ResponseFuture {
    pub(crate) fn new(
        connection: Connection,
        opaque: i32,
        receiver: oneshot::Receiver<Result<Response, NoResponse>>,
    ) -> ResponseFuture {
        ResponseFuture { connection, opaque, receiver }
    }
}

impl Future for ResponseFuture {
    type Output = Result<Response, NoResponse>;

    #[inline]
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        // The sender is dropped unused only when the connection itself is dropped.
        let lost = |_| NoResponse::Lost("the connection was dropped".to_owned());
        Pin::new(&mut self.receiver).poll(context).map(|response| response.map_err(lost).flatten())
    }
}

impl Drop for ResponseFuture {
    #[inline]
    fn drop(&mut self) {
        if !self.receiver.is_terminated() {
            self.connection.forget_call(self.opaque);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn waiter(deadline: Instant) -> Waiter {
        Waiter { timing: Timing::new(deadline, Duration::ZERO), recipient: Recipient::Future(oneshot::channel().0) }
    }

    #[test]
    fn opaques_in_use_are_skipped_and_expired_calls_are_removed() {
        let now = Instant::now();
        let mut calls = Calls { next_opaque: i32::MAX, ..Calls::default() };
        calls.insert(0, waiter(now + Duration::from_secs(2)));
        assert_eq!([calls.free_opaque(), calls.free_opaque()], [i32::MAX, 1]);
        calls.insert(1, waiter(now + Duration::from_secs(1)));
        assert_eq!(calls.expired(now).len(), 0);
        assert_eq!(calls.expired(now + Duration::from_secs(1)).len(), 1);
        assert_eq!((calls.len(), calls.next_deadline()), (1, Some(now + Duration::from_secs(2))));
        assert!(calls.remove(1).is_none() && calls.remove(0).is_some());
        assert_eq!(calls.take_all().count(), 0);
    }

    #[test]
    fn consecutive_opaques_hash_far_apart() {
        let hash = |number: i32| {
            let mut hasher = OpaqueHasher::default();
            hasher.write_i32(number);
            hasher.finish()
        };
        for shift in [0, 57] {
            let parts: std::collections::HashSet<u64> = (-64..64).map(|number| hash(number) >> shift & 0x7F).collect();
            assert!(parts.len() > 64, "{} of 128 at bit {shift}", parts.len());
        }
    }
}
