//! Measures the time from the start of a request's handling until its response is queued.
//!
//! [`Timed`] wraps a service, so a server without it reads no clock. A [`Responder`](crate::Responder) that is created
//! while the wrapper handles a request takes the measurement along.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::{Duration, Instant};

use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::command::Command;

use crate::{Connection, Outcome, Output, Service};

/// A request that has been served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Served {
    /// The code as the peer sent it, which may be any number.
    pub request: RequestCode,
    /// For a one-way request, the error that was found before it was deferred, or else SUCCESS.
    pub response: ResponseCode,
    /// Whether the requester expected no response.
    pub is_oneway: bool,
    /// See [`Responder::set_long_polling`](crate::Responder::set_long_polling).
    pub is_long_polling: bool,
}

/// Receives measurements, on any thread. It must not block.
type Observer = Arc<dyn Fn(Served, Duration) + Send + Sync>;

/// A service that reports the latency of each request that gets a response, and of each one-way request.
pub struct Timed<S> {
    service: S,
    observer: Observer,
}

/// The start of a measurement.
#[derive(Clone, Copy, Debug)]
pub struct Start {
    at: Instant,
    request: RequestCode,
    is_oneway: bool,
}

/// The measurement of a request whose response is deferred.
pub(crate) struct Deferred {
    start: Start,
    observer: Observer,
    pub(crate) is_long_polling: bool,
}

thread_local! {
    /// The request that a [`Timed`] is handling on this thread, unless it is one-way.
    static CURRENT: Cell<Option<Start>> = const { Cell::new(None) };
    /// The observer of this thread's [`Timed`]. It is separate so that reading `CURRENT` is a plain load.
    static OBSERVER: RefCell<Option<Observer>> = const { RefCell::new(None) };
}

impl<S: Service> Timed<S> {
    /// Wraps `service`. Call this on the I/O thread that will run it.
    pub fn new(service: S, observer: impl Fn(Served, Duration) + Send + Sync + 'static) -> Timed<S> {
        let observer: Observer = Arc::new(observer);
        OBSERVER.set(Some(observer.clone()));
        Timed { service, observer }
    }

    /// Runs a step of the service, and reports the request if the step has completed it.
    fn step<T>(&self, start: Start, out: &mut Output, step: impl FnOnce(&mut Output) -> Outcome<T>) -> Outcome<T> {
        let mark = out.mark();
        out.take_withheld_code();
        CURRENT.set((!start.is_oneway).then_some(start));
        let outcome = step(out);
        CURRENT.set(None);
        let response = match outcome {
            Outcome::Turn(_) => None,
            Outcome::Done if start.is_oneway => Some(out.take_withheld_code().unwrap_or(ResponseCode::SUCCESS)),
            Outcome::Done => out.response_code(mark),
        };
        if let Some(response) = response {
            start.report(&self.observer, response, false);
        }
        outcome
    }
}

impl<S: Service> Service for Timed<S> {
    type Ticket = (S::Ticket, Start);

    fn handle(&self, peer: &Connection, request: &Command<'_>, out: &mut Output) -> Outcome<Self::Ticket> {
        let start = Start { at: Instant::now(), request: RequestCode(request.code), is_oneway: request.is_oneway() };
        match self.step(start, out, |out| self.service.handle(peer, request, out)) {
            Outcome::Done => Outcome::Done,
            Outcome::Turn(ticket) => Outcome::Turn((ticket, start)),
        }
    }

    fn end_turn(&self) {
        self.service.end_turn();
    }

    fn is_turn_full(&self) -> bool {
        self.service.is_turn_full()
    }

    fn finish(&self, peer: &Connection, (ticket, start): Self::Ticket, out: &mut Output) {
        self.step(start, out, |out| {
            self.service.finish(peer, ticket, out);
            Outcome::<()>::Done
        });
    }

    fn opened(&self, peer: &Connection) {
        self.service.opened(peer);
    }

    fn closed(&self, peer: &Connection) {
        self.service.closed(peer);
    }
}

impl Start {
    fn report(self, observer: &Observer, response: ResponseCode, is_long_polling: bool) {
        let Start { at, request, is_oneway } = self;
        observer(Served { request, response, is_oneway, is_long_polling }, at.elapsed());
    }
}

impl Deferred {
    /// The measurement of the request that this thread is handling, if it is timed.
    #[inline]
    pub(crate) fn current() -> Option<Box<Deferred>> {
        CURRENT.get().and_then(Deferred::of)
    }

    #[cold]
    #[inline(never)]
    fn of(start: Start) -> Option<Box<Deferred>> {
        let observer = OBSERVER.with_borrow(Clone::clone)?;
        Some(Box::new(Deferred { start, observer, is_long_polling: false }))
    }

    /// Reports the response that was written to `out` after `mark`.
    #[cold]
    #[inline(never)]
    pub(crate) fn report(&self, out: &Output, mark: usize) {
        if let Some(response) = out.response_code(mark) {
            self.start.report(&self.observer, response, self.is_long_polling);
        }
    }
}

impl std::fmt::Debug for Deferred {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.start.fmt(f)
    }
}
