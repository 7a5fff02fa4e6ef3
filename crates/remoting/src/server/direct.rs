//! Direct calls: those that an in-process client makes on one of the server's own I/O threads.
//!
//! The thread's [`Service`] handles such a request at once, borrowing its fields and body, as if it had arrived on the
//! client's connection. A pending response joins the thread's turn. Only a deferred one takes the connection's lock
//! and has a deadline. Whatever cannot be done here is left to the pipe, which has the waiting and the errors.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use raptormq_protocol::command::{Command, Version};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::thread::{Phase, Thread};
use super::{Common, InProcess, Outcome, Service};
use crate::calls::{Begun, Outgoing, ResponseFuture, ResponseSender, Timing};
use crate::{Connection, Output};

thread_local! {
    /// Set while this thread is a server's I/O thread.
    static CURRENT: RefCell<Option<Current>> = const { RefCell::new(None) };
}

struct Current {
    thread: Rc<dyn Callee>,
    server: Arc<Common>,
    /// The connection of the last call, which saves looking it up in the client's pool.
    last: Option<Rc<Ends>>,
}

/// Both ends of an in-process connection.
struct Ends {
    /// Identifies the client. A later client can have the same number, but only after this connection is closed.
    client_id: usize,
    address: Box<str>,
    client: Connection,
    server: Connection,
}

/// A [`Thread`] of any service.
trait Callee {
    fn call(&self, ends: &Rc<Ends>, call: &Outgoing<'_>) -> Option<Begun>;
}

/// A thread's state for direct calls.
pub(super) struct DirectCalls<T> {
    /// The service spawns its tasks here, whichever runtime the caller has entered.
    runtime: Handle,
    /// Receives one response at a time.
    output: RefCell<Output>,
    /// The calls whose responses wait for the end of the turn.
    pending: RefCell<Vec<PendingResponse<T>>>,
}

struct PendingResponse<T> {
    ticket: T,
    ends: Rc<Ends>,
    opaque: i32,
    began: Instant,
    timeout: Duration,
    sender: ResponseSender,
}

/// Allows direct calls on the current thread until it is dropped.
pub(super) struct Entered(());

impl Entered {
    pub(super) fn new<S: Service>(thread: Rc<Thread<S>>) -> Entered {
        CURRENT.set(Some(Current { server: thread.common.clone(), thread, last: None }));
        Entered(())
    }
}

impl Drop for Entered {
    fn drop(&mut self) {
        CURRENT.take();
    }
}

impl InProcess {
    /// Makes a direct call, if this is one of the server's I/O threads. `find` returns the client's open connection to
    /// `address`.
    #[inline]
    pub(crate) fn call_directly(
        &self,
        client_id: usize,
        address: &str,
        find: impl FnOnce() -> Option<Connection>,
        call: &Outgoing<'_>,
    ) -> Option<Begun> {
        CURRENT.with(|current| {
            // It is already borrowed if the service itself is the caller.
            let mut current = current.try_borrow_mut().ok()?;
            let current = current.as_mut().filter(|current| Arc::ptr_eq(&current.server, &self.0.common))?;
            let is_usable =
                |ends: &Rc<Ends>| ends.client_id == client_id && *ends.address == *address && ends.is_open();
            if !current.last.as_ref().is_some_and(is_usable) {
                current.last = Ends::of(client_id, address, find()?);
            }
            current.thread.call(current.last.as_ref()?, call)
        })
    }
}

impl Ends {
    #[cold]
    fn of(client_id: usize, address: &str, client: Connection) -> Option<Rc<Ends>> {
        let ends = Ends { client_id, address: address.into(), server: client.other_end()?, client };
        ends.is_open().then(|| Rc::new(ends))
    }

    #[inline]
    fn is_open(&self) -> bool {
        self.client.allows_direct_calls() && self.server.allows_direct_calls()
    }
}

impl<S: Service> Callee for Thread<S> {
    fn call(&self, ends: &Rc<Ends>, call: &Outgoing<'_>) -> Option<Begun> {
        let (Outgoing { request, began, timeout, .. }, options) = (*call, &self.common.options);
        let mut output = self.direct.output.try_borrow_mut().ok()?;
        let mut pending = self.direct.pending.try_borrow_mut().ok()?;
        let bytes = request.size_hint();
        let has_capacity = pending.len() < options.turn_frames_max
            && (pending.is_empty() || !self.service.is_turn_full())
            && bytes <= options.frame_bytes_max
            && ends.client.has_capacity_for(bytes);
        if !has_capacity || self.phase.get() != Phase::Running {
            return None;
        }
        let opaque = ends.client.next_direct_opaque();
        let mut command = Command::empty();
        (command.code, command.opaque, command.body) = (request.code.0, opaque, &request.body);
        (command.language, command.version) = (ends.client.language(), Version::CURRENT);
        for (key, value) in request.fields.iter() {
            command.fields.push(key, value).ok()?;
        }
        ends.client.record_direct_call();
        ends.server.record_direct_call();
        output.discard_response();
        let outcome = {
            let _runtime = self.direct.runtime.enter();
            self.service.handle(&ends.server, &command, &mut output)
        };
        if let Some(response) = output.take_response() {
            return Some(Begun::Ready(response));
        }
        let (sender, receiver) = oneshot::channel();
        match outcome {
            Outcome::Done => ends.client.await_deferred(opaque, Timing::new(began, timeout), sender),
            Outcome::Turn(ticket) => {
                if pending.is_empty() {
                    self.schedule_end_of_turn();
                }
                pending.push(PendingResponse { ticket, ends: ends.clone(), opaque, began, timeout, sender });
            }
        }
        Some(Begun::Waiting(ResponseFuture::new(ends.client.clone(), opaque, receiver)))
    }
}

impl<T> DirectCalls<T> {
    pub(super) fn new() -> DirectCalls<T> {
        let output = RefCell::new(Output::for_direct_calls());
        DirectCalls { runtime: Handle::current(), output, pending: RefCell::default() }
    }

    /// Whether any response waits for the end of the turn.
    #[inline]
    pub(super) fn has_pending(&self) -> bool {
        !self.pending.borrow().is_empty()
    }

    /// Fails the calls of this turn.
    pub(super) fn abort(&self) {
        self.pending.take();
    }

    /// Completes the calls of this turn, or registers them if the service defers their responses.
    #[inline(never)]
    pub(super) fn finish_turn(&self, service: &impl Service<Ticket = T>) {
        let (mut output, mut pending) = (self.output.borrow_mut(), self.pending.borrow_mut());
        output.discard_response();
        let finish_all = || {
            for PendingResponse { ticket, ends, opaque, began, timeout, sender } in pending.drain(..) {
                service.finish(&ends.server, ticket, &mut output);
                match output.take_response() {
                    // The caller may have stopped waiting.
                    Some(response) => drop(sender.send(Ok(response))),
                    None => ends.client.await_deferred(opaque, Timing::new(began, timeout), sender),
                }
            }
        };
        if catch_unwind(AssertUnwindSafe(finish_all)).is_err() {
            tracing::error!("the service panicked while writing a response; failing the turn's in-process calls");
        }
    }
}
