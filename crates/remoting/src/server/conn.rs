//! One server connection: reads requests, dispatches them and writes the responses.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::net::IpAddr;
use std::rc::Rc;
use std::task::{Context, Poll, Waker, ready};

use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::command::{Command, CommandError, Version};
use raptormq_protocol::frame::{Frame, FrameError};
use tokio::task::spawn_local;
use tokio::time::Instant;

use super::accept::ConnectionSlot;
use super::frame_budget::Reservation;
use super::thread::{Phase, Thread};
use super::{Outcome, Service};
use crate::acceptor::HTTP2_PREFACE_START;
use crate::connection::{COLLECT_BYTES_MAX, Connection};
use crate::gate::REJECTION_TIMEOUT;
use crate::inbox::{Flow, Inbox};
use crate::socket::Socket;
use crate::tls::{self, Session};
use crate::unsent::Unsent;
use crate::{Output, task};

/// The state of a connection that only its I/O thread uses.
pub(super) struct Conn<S: Service> {
    pub(super) public: Connection,
    /// The sequence number of the partially received frame, if there is one.
    pub(super) partial_frame: Cell<Option<u64>>,
    /// Bytes of partial frames charged to the thread's budget.
    pub(super) charged_bytes: Cell<usize>,
    /// While its output is charged to the server's budget: when the peer last read some of it.
    pub(super) blocked_since: Cell<Option<Instant>>,
    /// Whether it is waiting for the end of the turn.
    in_turn: Cell<bool>,
    /// Whether the thread is shutting down and only waits for the peer to close.
    pub(super) lingers: Cell<bool>,
    /// Whether the TLS handshake timer has been started.
    is_timed: Cell<bool>,
    /// Whether the gate rejects its addresses, so that each request is checked again.
    is_outsider: Cell<bool>,
    /// Whether a request was rejected for its addresses, which has started the timer that closes the connection.
    is_rejected: Cell<bool>,
    /// Whether anything was read or written since the last idle check.
    active: Cell<bool>,
    idle_since: Cell<Instant>,
    state: RefCell<State<S::Ticket>>,
    _slot: ConnectionSlot,
}

struct State<T> {
    socket: Socket,
    inbox: Inbox,
    reservation: Reservation,
    output: Output,
    /// The memory of the output that the socket has not taken.
    unsent: Unsent,
    pending_responses: Vec<T>,
    waker: Option<Waker>,
    /// Whether reading stopped early, so that the inbox may still contain complete frames.
    has_backlog: bool,
    /// Whether the output has been small enough to take the outbox since the last attempt, however large it is now.
    is_outbox_due: bool,
    end: Option<End>,
    /// Whether the final read before shutdown has been done.
    last_pass: bool,
}

/// Why a connection is closing.
#[derive(Clone, Debug, PartialEq, Eq)]
enum End {
    /// The peer has closed its side.
    Closed,
    /// This side is closing it gracefully.
    Requested(String),
    /// The socket failed, or the peer violated the protocol.
    Broken,
}

/// Serves a connection until it closes.
pub(super) async fn serve<S: Service>(thread: Rc<Thread<S>>, conn: Rc<Conn<S>>) {
    // The guard cleans up in every case, including a panic in the service and thread exit.
    let guard = CloseGuard { thread, conn };
    let CloseGuard { thread, conn } = &guard;
    thread.service.opened(&conn.public);
    if let Some(client) = conn.public.other_end() {
        // Direct calls are possible from now on.
        client.set_other_end(&conn.public);
    }
    poll_fn(|context| conn.poll(thread, context)).await;
}

struct CloseGuard<S: Service> {
    thread: Rc<Thread<S>>,
    conn: Rc<Conn<S>>,
}

impl<S: Service> Drop for CloseGuard<S> {
    fn drop(&mut self) {
        let CloseGuard { thread, conn } = self;
        let reason = conn.release(thread);
        conn.public.ended(&reason);
        thread.remove(conn);
        thread.service.closed(&conn.public);
    }
}

impl<S: Service> Conn<S> {
    pub(super) fn new(public: Connection, socket: Socket, slot: ConnectionSlot, unsent: Unsent) -> Conn<S> {
        let state = State {
            socket,
            inbox: Inbox::default(),
            reservation: Reservation::None,
            output: public.new_output(),
            unsent,
            pending_responses: Vec::new(),
            waker: None,
            has_backlog: false,
            is_outbox_due: false,
            end: None,
            last_pass: false,
        };
        Conn {
            public,
            partial_frame: Cell::new(None),
            charged_bytes: Cell::new(0),
            blocked_since: Cell::new(None),
            in_turn: Cell::new(false),
            lingers: Cell::new(false),
            is_timed: Cell::new(false),
            is_outsider: Cell::new(false),
            is_rejected: Cell::new(false),
            active: Cell::new(false),
            idle_since: Cell::new(Instant::now()),
            state: RefCell::new(state),
            _slot: slot,
        }
    }

    /// Asks the gate about the addresses that are known so far.
    #[cold]
    pub(super) fn classify(&self, thread: &Thread<S>) {
        self.is_outsider.set(thread.common.options.gate.check(self.addresses()).is_err());
    }

    fn addresses(&self) -> (IpAddr, IpAddr) {
        (self.public.peer_addr().ip(), self.public.client_addr().ip())
    }

    /// The time of the last activity, as precise as the idle check interval.
    pub(super) fn idle_since(&self, now: Instant) -> Instant {
        if self.active.take() | self.public.take_direct_activity() {
            self.idle_since.set(now);
        }
        self.idle_since.get()
    }

    pub(super) fn in_turn(&self) -> bool {
        self.in_turn.get()
    }

    pub(super) fn wake(&self) {
        self.state.borrow().wake();
    }

    /// Closes the connection immediately and discards pending output.
    pub(super) fn abort(&self) {
        self.in_turn.set(false);
        let mut state = self.state.borrow_mut();
        state.pending_responses.clear();
        state.end = Some(End::Broken);
        state.wake();
    }

    /// Like [`Conn::abort`], and frees the output at once.
    pub(super) fn evict(&self) {
        self.abort();
        self.public.ended("it did not read its responses");

        let mut state = self.state.borrow_mut();
        state.output = self.public.new_output();
        self.unblock(&mut state);
    }

    /// Writes the pending responses of this turn and sends everything with one write.
    #[inline(always)]
    pub(super) fn finish_turn(&self, thread: &Thread<S>) {
        self.in_turn.set(false);
        let mut state = self.state.borrow_mut();
        let state = &mut *state;
        if !state.pending_responses.is_empty() {
            state.output.lend_buffer(|| thread.spare_buffer());
        }
        for pending in state.pending_responses.drain(..) {
            thread.service.finish(&self.public, pending, &mut state.output);
        }
        if self.public.is_notified() {
            self.collect(thread, state);
        }
        let sent = self.send(thread, state);
        let running = state.end.is_none() && thread.phase.get() == Phase::Running;
        if !sent || state.has_backlog || !running || self.public.is_notified() {
            state.wake();
        }
    }

    /// Reads the available data, handles it and sends the output that is ready.
    fn poll(self: &Rc<Self>, thread: &Thread<S>, context: &mut Context<'_>) -> Poll<()> {
        let mut borrowed = self.state.borrow_mut();
        let state = &mut *borrowed;
        if state.waker.is_none() {
            state.waker = Some(context.waker().clone());
        }
        if state.end.is_none() && !state.last_pass {
            // Requests and the outbox get their turns together. Otherwise immediate responses could keep the output
            // full, and deferred ones would wait until the outbox overflows.
            let is_low = self.has_space_for_outbox(thread, state);
            state.is_outbox_due |= is_low;
            if state.output.len() < thread.output_bytes_max() && (is_low || !self.public.is_notified()) {
                self.read(thread, state, context);
                state.last_pass = thread.phase.get() == Phase::Closing;
            } else {
                state.has_backlog = true;
            }
            if !state.pending_responses.is_empty() && !self.in_turn.replace(true) {
                thread.join_turn(self);
            }
        }
        if self.in_turn.get() {
            if state.has_backlog && thread.service.is_turn_full() {
                // The other ready connections are read in the next turn, before this one continues.
                drop(borrowed);
                thread.end_turn();
            }
            // The end of the turn sends the output, and wakes this task if there is more to do.
            return Poll::Pending;
        }
        self.collect(thread, state);
        while !self.send(thread, state) {
            match state.socket.poll_write_ready(context) {
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(_)) => state.end = Some(End::Broken),
                Poll::Pending => return Poll::Pending,
            }
        }
        if self.public.is_notified() && state.end != Some(End::Broken) {
            // The outbox still has data, or has new data.
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        self.poll_drained(thread, state, context)
    }

    /// Reads and handles the available data, up to the limits of one turn.
    fn read(self: &Rc<Self>, thread: &Thread<S>, state: &mut State<S::Ticket>, context: &mut Context<'_>) {
        let mut input = thread.input.borrow_mut();
        let mut pass = Pass { frames: thread.common.options.turn_frames_max, bytes: thread.read_bytes };
        let mut flow = Flow::Continue;
        if std::mem::take(&mut state.has_backlog) {
            flow = self.handle(thread, state, &[], &mut pass);
        }
        while flow == Flow::Continue && state.end.is_none() && pass.bytes > 0 {
            let read = match self.poll_read_limit(thread, state, context) {
                Poll::Ready(limit) => state.socket.poll_read(context, &mut input[..limit]),
                Poll::Pending => Poll::Pending,
            };
            match read {
                Poll::Ready(Ok(0)) => state.end = Some(End::Closed),
                Poll::Ready(Ok(mut count)) => {
                    if count == thread.read_bytes {
                        count += self.complete_frame(thread, state, &mut input, context);
                    }
                    self.active.set(true);
                    if let Some(client) = state.socket.take_proxied() {
                        self.public.set_client_addr(client);
                        self.classify(thread);
                    }
                    thread.frame_budget.arrived(&state.reservation, count);
                    pass.bytes = pass.bytes.saturating_sub(count);
                    flow = self.handle(thread, state, &input[..count], &mut pass);
                }
                Poll::Ready(Err(error)) => {
                    self.log_invalid_data(thread, &error);
                    state.end = Some(End::Broken);
                }
                Poll::Pending if state.socket.tls().is_none() => return,
                Poll::Pending => return self.track_session(thread, state),
            }
        }
        self.track_session(thread, state);
        state.has_backlog = true;
    }

    /// Waits until the service and the memory allow a read, and returns its maximum size.
    #[inline(always)]
    fn poll_read_limit(
        &self,
        thread: &Thread<S>,
        state: &mut State<S::Ticket>,
        context: &mut Context<'_>,
    ) -> Poll<usize> {
        let frame_bytes = state.inbox.announced_len().unwrap_or(0);
        let for_service = ready!(thread.service.poll_read_limit(&self.public, frame_bytes, context));
        let for_memory = ready!(thread.frame_budget.poll_read_limit(&mut state.reservation, &state.inbox, context));
        Poll::Ready(thread.read_bytes.min(for_service).min(for_memory))
    }

    /// After a full read, reads the rest of the large frame that it has cut, and returns the number of bytes added to
    /// `input`. Otherwise most of a producer's pipelined batches would be copied through the inbox.
    #[cold]
    fn complete_frame(
        &self,
        thread: &Thread<S>,
        state: &mut State<S::Ticket>,
        input: &mut Vec<u8>,
        context: &mut Context<'_>,
    ) -> usize {
        let start = thread.read_bytes;
        let Some(end) = state.inbox.end_of_cut_frame(&input[..start]).filter(|end| *end <= 2 * start) else { return 0 };
        input.resize(end.max(input.len()), 0);
        match state.socket.poll_read(context, &mut input[start..end]) {
            Poll::Ready(Ok(count)) => count,
            Poll::Ready(Err(error)) => {
                self.log_invalid_data(thread, &error);
                state.end = Some(End::Broken);
                0
            }
            Poll::Pending => 0,
        }
    }

    /// Handles the frames that `data` completes.
    fn handle(&self, thread: &Thread<S>, state: &mut State<S::Ticket>, data: &[u8], pass: &mut Pass) -> Flow {
        let State { socket, inbox, reservation, output, pending_responses, .. } = state;
        let options = &thread.common.options;
        output.lend_buffer(|| thread.spare_buffer());
        let output_bytes_max = thread.output_bytes_max();
        let frames_before = pass.frames;
        let mut decode_error: Option<CommandError> = None;
        let mut reader = thread.reader.borrow_mut();
        let drained = inbox.drain(data, options.frame_bytes_max, &mut |bytes: &[u8], frame: &Frame| {
            let mut command = Command::empty();
            if let Err(error) = reader.read(&mut command, bytes, frame) {
                decode_error = Some(error);
                return Flow::Stop;
            }
            if command.is_response() {
                self.deliver_response(&command);
            } else if let Outcome::Turn(pending) = self.request(thread, &command, output) {
                pending_responses.push(pending);
                if thread.service.is_turn_full() {
                    pass.frames = 0;
                    return Flow::Stop;
                }
            }
            pass.frames = pass.frames.saturating_sub(1);
            if pass.frames == 0 || output.len() >= output_bytes_max { Flow::Stop } else { Flow::Continue }
        });
        reader.trim();
        let buffered_bytes = inbox.capacity() + socket.tls().map_or(0, Session::buffered_bytes);
        let completed = pass.frames < frames_before;
        if completed {
            *reservation = Reservation::None;
        }
        if buffered_bytes > 0 || self.charged_bytes.get() > 0 {
            self.account(thread, buffered_bytes, completed);
        }
        let reason = match (drained, decode_error) {
            (Ok(flow), None) => return flow,
            (Ok(_), Some(error)) => error.to_string(),
            (Err(FrameError::Length { total, .. }), _) if total.to_be_bytes() == HTTP2_PREFACE_START => {
                "this is a gRPC client (rocketmq-client-java and the other SDKs of 5.x), which needs a proxy (port 8081); name servers \
                 and brokers serve remoting clients, such as rocketmq-client".to_owned()
            }
            (Err(error @ FrameError::Length { .. }), _) => format!("{error}; frameBytesMax sets the limit"),
            (Err(error), _) => error.to_string(),
        };
        if let Some(suppressed) = thread.common.warnings.allow() {
            tracing::warn!(peer = %self.public.peer_addr(), reason, suppressed, "connection closed: the peer sent an invalid frame");
        }
        state.end = Some(End::Requested(reason));
        (state.inbox, state.reservation) = (Inbox::default(), Reservation::None);
        self.account(thread, 0, false);
        Flow::Stop
    }

    /// Logs a warning if the peer sent invalid data. Ordinary I/O errors are not logged.
    fn log_invalid_data(&self, thread: &Thread<S>, error: &io::Error) {
        if error.kind() == io::ErrorKind::InvalidData
            && let Some(suppressed) = thread.common.warnings.allow()
        {
            tracing::warn!(peer = %self.public.peer_addr(), reason = %error, suppressed, "connection closed");
        }
    }

    /// Charges a TLS session's buffers to the budget, and starts the handshake timer if needed.
    fn track_session(self: &Rc<Self>, thread: &Thread<S>, state: &State<S::Ticket>) {
        let Some(session) = state.socket.tls() else { return };
        self.account(thread, state.inbox.capacity() + session.buffered_bytes(), false);
        let Some(tls) = thread.common.tls.as_ref().filter(|_| session.is_handshaking()) else { return };
        if !self.is_timed.replace(true) {
            let (conn, timeout) = (Rc::downgrade(self), tls.handshake_timeout);
            spawn_local(async move {
                tokio::time::sleep(timeout).await;
                if let Some(conn) = conn.upgrade()
                    && conn.state.borrow().socket.tls().is_some_and(Session::is_handshaking)
                {
                    tracing::debug!(peer = %conn.public.peer_addr(), "connection closed: the TLS handshake timed out");
                    conn.abort();
                }
            });
        }
    }

    fn request(&self, thread: &Thread<S>, request: &Command<'_>, output: &mut Output) -> Outcome<S::Ticket> {
        if self.is_outsider.get() && self.reject_outsider(thread, request, output) {
            return Outcome::Done;
        }
        if thread.phase.get() != Phase::Running && request.version > Version::V5_3_1 {
            output.respond(request, ResponseCode::GO_AWAY, Some("please go away"));
            return Outcome::Done;
        }
        thread.service.handle(&self.public, request, output)
    }

    /// Responds with an error unless the service serves this peer now. Returns whether it has responded.
    #[cold]
    fn reject_outsider(&self, thread: &Thread<S>, request: &Command<'_>, output: &mut Output) -> bool {
        let Err(rejection) = thread.check(self.addresses()) else { return false };
        output.respond(request, ResponseCode::NO_PERMISSION, Some(&rejection.report()));

        if !self.is_rejected.replace(true) {
            let connection = self.public.clone();
            task::spawn_local(async move {
                tokio::time::sleep(REJECTION_TIMEOUT).await;
                connection.close("its address was rejected");
            });
        }
        true
    }

    fn deliver_response(&self, command: &Command<'_>) {
        if !self.public.deliver_response(command, None) {
            tracing::debug!(peer = %self.public.peer_addr(), opaque = command.opaque, "received a response that matches no call in flight");
        }
    }

    /// Updates this connection's share of the memory budget for partial frames.
    fn account(&self, thread: &Thread<S>, now: usize, completed: bool) {
        let budget = &thread.frame_budget;
        let before = self.charged_bytes.replace(now);
        budget.charge(before, now);
        if now == 0 {
            self.partial_frame.set(None);
        } else if completed || before == 0 {
            self.partial_frame.set(Some(budget.next_number()));
        }
        if now > before {
            thread.evict_oldest_frame();
        }
    }

    #[inline(always)]
    fn has_space_for_outbox(&self, thread: &Thread<S>, state: &State<S::Ticket>) -> bool {
        state.output.is_empty() || state.output.len() < thread.common.unsent.limit(COLLECT_BYTES_MAX)
    }

    /// Moves the outbox into the output and applies any close request.
    fn collect(&self, thread: &Thread<S>, state: &mut State<S::Ticket>) {
        let has_space = std::mem::take(&mut state.is_outbox_due) || self.has_space_for_outbox(thread, state);
        if let Some(close) = self.public.collect(&mut state.output, has_space) {
            if close.immediate {
                tracing::warn!(peer = %self.public.peer_addr(), reason = close.reason, "connection closed");
                state.end = Some(End::Broken);
            } else {
                state.end.get_or_insert(End::Requested(close.reason));
            }
            (state.inbox, state.reservation) = (Inbox::default(), Reservation::None);
            self.account(thread, 0, false);
        }
    }

    /// Sends as much as possible. Returns `true` when nothing is left.
    #[inline(always)]
    fn send(&self, thread: &Thread<S>, state: &mut State<S::Ticket>) -> bool {
        let has_unsent = state.socket.has_unsent();
        if state.output.is_unallocated() && !has_unsent {
            return true;
        }
        let waiting = state.output.len();
        if (waiting > 0 || has_unsent) && state.end != Some(End::Broken) {
            match state.socket.send(&mut state.output) {
                Ok(true) => {}
                Ok(false) => {
                    self.block(thread, state, waiting - state.output.len());
                    return false;
                }
                Err(_) => state.end = Some(End::Broken),
            }
            self.active.set(true);
        }
        if state.unsent.bytes() > 0 {
            self.unblock(state);
        }
        thread.recycle_buffer(state.output.take_buffer());
        true
    }

    /// Charges the output that is left after the socket has taken `sent_bytes`.
    #[cold]
    fn block(&self, thread: &Thread<S>, state: &mut State<S::Ticket>, sent_bytes: usize) {
        if sent_bytes > 0 {
            self.active.set(true);
            self.public.note_partly_sent(sent_bytes);
        }
        if sent_bytes > 0 || self.blocked_since.get().is_none() {
            self.blocked_since.set(Some(Instant::now()));
        }

        state.output.discard_sent();
        let encrypted_bytes = if state.socket.has_unsent() { tls::UNSENT_BYTES_MAX } else { 0 };
        // At least one byte, because the charge also says that the connection is blocked.
        state.unsent.set((state.output.own_bytes_after(0) + encrypted_bytes).max(1));
        if thread.common.unsent.is_over_limit() {
            thread.evict_slowest_readers(self);
        }
    }

    #[cold]
    fn unblock(&self, state: &mut State<S::Ticket>) {
        state.unsent.set(0);
        self.blocked_since.set(None);
    }

    /// Decides whether to close, linger or wait, once all output is sent.
    fn poll_drained(&self, thread: &Thread<S>, state: &mut State<S::Ticket>, context: &mut Context<'_>) -> Poll<()> {
        match &state.end {
            Some(End::Broken | End::Closed) => Poll::Ready(()),
            // The connection is done whether or not the shutdown succeeds.
            Some(End::Requested(_)) => state.socket.finish(context).map(drop),
            None if state.last_pass => {
                if !self.lingers.replace(true) {
                    thread.lingers(self);
                }
                // Closing with unread bytes would reset the connection and could destroy responses in flight, so the
                // peer must close first. The thread bounds the wait.
                let _ = state.socket.finish(context);
                let mut input = thread.input.borrow_mut();
                loop {
                    match state.socket.poll_read(context, &mut input) {
                        Poll::Ready(Ok(1..)) => {}
                        Poll::Ready(_) => return Poll::Ready(()),
                        Poll::Pending => return Poll::Pending,
                    }
                }
            }
            None => {
                if state.has_backlog {
                    context.waker().wake_by_ref();
                }
                Poll::Pending
            }
        }
    }

    /// Releases the connection's memory and returns the reason for closing.
    fn release(&self, thread: &Thread<S>) -> String {
        let mut state = self.state.borrow_mut();
        (state.inbox, state.reservation) = (Inbox::default(), Reservation::None);
        self.account(thread, 0, false);
        state.pending_responses.clear();
        match state.end.replace(End::Broken) {
            Some(End::Closed) => "closed by the peer".to_owned(),
            Some(End::Requested(reason)) => reason,
            Some(End::Broken) => "the connection failed or was aborted".to_owned(),
            None => "the server has stopped".to_owned(),
        }
    }
}

impl<T> State<T> {
    fn wake(&self) {
        if let Some(waker) = &self.waker {
            waker.wake_by_ref();
        }
    }
}

/// The remaining read budget of a connection in this turn.
struct Pass {
    frames: usize,
    bytes: usize,
}
