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
type Recorder = dyn Fn(Served, Duration) + Send + Sync;

/// Sees the deferred responses, on any thread. It must not block.
pub(crate) trait Observer: Send + Sync {
    /// The response was written to `out` after `mark`.
    fn responded(&self, start: &Start, out: &Output, mark: usize, is_long_polling: bool);
}

impl<F: Fn(Served, Duration) + Send + Sync + 'static> Observer for F {
    fn responded(&self, start: &Start, out: &Output, mark: usize, is_long_polling: bool) {
        if let Some(response) = out.response_code(mark) {
            start.report(self, response, is_long_polling);
        }
    }
}

/// Replaces this thread's observer until it is dropped. The audit log follows a request in this way, so that other
/// requests pay nothing for it.
pub(crate) struct ObserverScope {
    previous_start: Option<Start>,
    previous_observer: Option<Arc<dyn Observer>>,
}

impl ObserverScope {
    /// The observer of the request that this thread is handling.
    pub(crate) fn current() -> Option<Arc<dyn Observer>> {
        CURRENT.get()?;
        OBSERVER.with_borrow(Clone::clone)
    }

    pub(crate) fn enter(request: &Command<'_>, observer: Arc<dyn Observer>) -> ObserverScope {
        let previous_start = CURRENT.get();
        CURRENT.set(Some(previous_start.unwrap_or_else(|| Start::now(request))));
        ObserverScope { previous_start, previous_observer: OBSERVER.replace(Some(observer)) }
    }
}

impl Drop for ObserverScope {
    fn drop(&mut self) {
        CURRENT.set(self.previous_start);
        OBSERVER.set(self.previous_observer.take());
    }
}

/// A service that reports the latency of each request that gets a response, and of each one-way request.
pub struct Timed<S> {
    service: S,
    recorder: Arc<Recorder>,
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
    observer: Arc<dyn Observer>,
    pub(crate) is_long_polling: bool,
}

thread_local! {
    /// The request that a [`Timed`] is handling on this thread, unless it is one-way.
    static CURRENT: Cell<Option<Start>> = const { Cell::new(None) };
    /// The observer of this thread's [`Timed`]. It is separate so that reading `CURRENT` is a plain load.
    static OBSERVER: RefCell<Option<Arc<dyn Observer>>> = const { RefCell::new(None) };
}

impl<S: Service> Timed<S> {
    /// Wraps `service`. Call this on the I/O thread that will run it.
    pub fn new(service: S, observer: impl Fn(Served, Duration) + Send + Sync + 'static) -> Timed<S> {
        let recorder = Arc::new(observer);
        let observer: Arc<dyn Observer> = recorder.clone();
        OBSERVER.set(Some(observer));
        Timed { service, recorder }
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
            start.report(&*self.recorder, response, false);
        }
        outcome
    }
}

impl<S: Service> Service for Timed<S> {
    type Ticket = (S::Ticket, Start);

    fn handle(&self, peer: &Connection, request: &Command<'_>, out: &mut Output) -> Outcome<Self::Ticket> {
        let start = Start::now(request);
        match self.step(start, out, |out| self.service.handle(peer, request, out)) {
            Outcome::Done => Outcome::Done,
            Outcome::Turn(ticket) => Outcome::Turn((ticket, start)),
        }
    }

    fn serves_outsiders(&self) -> bool {
        self.service.serves_outsiders()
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
    #[inline]
    fn now(request: &Command<'_>) -> Start {
        Start { at: Instant::now(), request: RequestCode(request.code), is_oneway: request.is_oneway() }
    }

    fn report(self, recorder: &Recorder, response: ResponseCode, is_long_polling: bool) {
        let Start { at, request, is_oneway } = self;
        recorder(Served { request, response, is_oneway, is_long_polling }, at.elapsed());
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
        self.observer.responded(&self.start, out, mark, self.is_long_polling);
    }
}

impl std::fmt::Debug for Deferred {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.start.fmt(f)
    }
}
