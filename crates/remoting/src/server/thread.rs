//! One I/O thread: its connections, its turns and its shutdown.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, TcpListener};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use raptormq_protocol::command::CommandReader;
use tokio::runtime::{Builder, LocalOptions};
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_local;
use tokio::time::Instant;

use super::accept::{Assignment, Distributor, Stream};
use super::conn::{Conn, serve};
use super::direct::{DirectCalls, Entered};
use super::frame_budget::FrameBudget;
use super::{Common, Service};
use crate::calls::TIMEOUT_MAX;
use crate::connection::{Connection, Mailbox, Notifier};
use crate::socket::Socket;
use crate::unsent::Unsent;
use crate::{Rejection, proxy_protocol};

/// A control message for a thread.
pub(super) enum Control {
    /// Accept connections on these listeners.
    Accept(Vec<TcpListener>, Distributor),
    /// Serve this connection.
    Serve(Assignment),
    /// Run this, which spawns a task.
    Spawn(Box<dyn FnOnce() + Send>),
    /// Clear this flag, to show that the event loop runs.
    Ping(Arc<AtomicBool>),
    /// End the open turn, and then drop this sender.
    EndTurn(std::sync::mpsc::Sender<Infallible>),
    /// Shut down gracefully and report completion.
    Shutdown(oneshot::Sender<()>),
    /// Stop immediately.
    Stop,
}

/// The shutdown phase of a thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// Serving normally.
    Running,
    /// Clients that support GO_AWAY receive it.
    GoingAway,
    /// No more requests are read. The remaining responses are sent, then the connections close.
    Closing,
}

/// Maximum number of empty buffers pooled for responses.
const SPARE_BUFFERS_MAX: usize = 64;
/// Buffers with a larger capacity are freed instead of pooled.
const SPARE_BUFFER_BYTES_MAX: usize = 256 << 10;

/// How long a stopping thread waits for its peers to close. Closing a connection with unread bytes resets it, which may
/// destroy responses in flight.
const LINGER: Duration = Duration::from_millis(200);

/// A thread's state, shared by its tasks.
pub(super) struct Thread<S: Service> {
    pub(super) service: S,
    pub(super) common: Arc<Common>,
    pub(super) phase: Cell<Phase>,
    /// The read buffer shared by all connections. Its contents are not preserved between reads.
    pub(super) input: RefCell<Vec<u8>>,
    /// The size of one read. `input` grows to at most twice this, in order to complete a frame.
    pub(super) read_bytes: usize,
    pub(super) reader: RefCell<CommandReader>,
    pub(super) frame_budget: Rc<FrameBudget>,
    pub(super) direct: DirectCalls<S::Ticket>,
    connections: RefCell<HashMap<u64, Rc<Conn<S>>>>,
    /// Connections whose requests wait for the end of the turn.
    turn: RefCell<Vec<Rc<Conn<S>>>>,
    mailbox: Arc<Mailbox>,
    spare: RefCell<Vec<Vec<u8>>>,
    /// The number of connections that are only waiting for their peers to close.
    lingering: Cell<usize>,
    /// Notified when a connection closes or starts to linger.
    left: tokio::sync::Notify,
}

/// Runs one I/O thread until it stops.
pub(super) fn run<S: Service>(
    common: Arc<Common>,
    make_service: impl FnOnce() -> S,
    controls: mpsc::UnboundedReceiver<Control>,
    ready: &std::sync::mpsc::Sender<io::Result<()>>,
) {
    let runtime = match Builder::new_current_thread().enable_all().build_local(LocalOptions::default()) {
        Ok(runtime) => runtime,
        Err(error) => {
            // `Server::start` is waiting for this.
            let _ = ready.send(Err(error));
            return;
        }
    };
    let service = make_service();
    runtime.block_on(async {
        let thread = Thread::new(service, common).await;
        let _entered = Entered::new(thread.clone());
        // `Server::start` is waiting for this.
        let _ = ready.send(Ok(()));
        thread.serve(controls).await;
    });
}

impl<S: Service> Thread<S> {
    async fn new(service: S, common: Arc<Common>) -> Rc<Thread<S>> {
        let (thread_sender, thread_receiver) = oneshot::channel::<Rc<Thread<S>>>();
        let (waker_sender, waker_receiver) = oneshot::channel();
        // The task that ends turns. It runs after all tasks that were ready when the first of them woke it.
        spawn_local(async move {
            let waker = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
            let _ = waker_sender.send(waker);
            let Ok(thread) = thread_receiver.await else { return };
            poll_fn(|_| {
                thread.end_turn();
                Poll::<()>::Pending
            })
            .await;
        });
        let turn = waker_receiver.await.expect("the end-of-turn task sends its waker first");
        let read_bytes = common.options.turn_bytes_max.max(proxy_protocol::HEADER_BYTES_MAX);
        let frame_budget = Rc::new(FrameBudget::new(&common.options));
        let mailbox = Arc::new(Mailbox::new(turn, common.overflow.clone(), common.unsent.clone()));
        let thread = Rc::new(Thread {
            service,
            common,
            phase: Cell::new(Phase::Running),
            input: RefCell::new(vec![0; read_bytes]),
            read_bytes,
            reader: RefCell::default(),
            frame_budget,
            direct: DirectCalls::new(),
            connections: RefCell::default(),
            turn: RefCell::default(),
            mailbox,
            spare: RefCell::default(),
            lingering: Cell::new(0),
            left: tokio::sync::Notify::new(),
        });
        // The task is waiting for this, so the send cannot fail.
        let _ = thread_sender.send(thread.clone());
        thread
    }

    async fn serve(self: Rc<Self>, mut controls: mpsc::UnboundedReceiver<Control>) {
        let sweep = spawn_local(self.clone().sweep());
        let mut acceptors = Vec::new();
        while let Some(control) = controls.recv().await {
            match control {
                Control::Accept(listeners, distributor) => {
                    for (index, listener) in listeners.into_iter().enumerate() {
                        let thread = self.clone();
                        let check = move |peer| thread.check((peer, peer));
                        match tokio::net::TcpListener::from_std(listener) {
                            Ok(listener) => {
                                acceptors.push(spawn_local(distributor.clone().accept(listener, index, check)))
                            }
                            Err(error) => {
                                tracing::error!(%error, index, "cannot register the listener with the event loop")
                            }
                        }
                    }
                }
                Control::Serve(assignment) => self.admit(assignment),
                Control::Spawn(spawn) => spawn(),
                Control::Ping(is_pinged) => is_pinged.store(false, Ordering::Relaxed),
                Control::EndTurn(_until_ended) => self.end_turn(),
                Control::Shutdown(done) => {
                    acceptors.iter().for_each(|acceptor| acceptor.abort());
                    self.shutdown(&mut controls).await;
                    sweep.abort();
                    // The caller may have stopped waiting.
                    let _ = done.send(());
                    return;
                }
                Control::Stop => return,
            }
        }
    }

    fn admit(self: &Rc<Self>, assignment: Assignment) {
        let Assignment { stream, endpoints, slot } = assignment;
        let mut client = None;
        let socket = match stream {
            Stream::Tcp(stream) => tokio::net::TcpStream::from_std(stream)
                .and_then(|stream| Socket::accepted(stream, self.common.tls.clone())),
            Stream::Begun(tcp) => tcp.convert(tokio::net::TcpStream::from_std).map(Socket::Tcp),
            Stream::Pipe(pipe, other_end) => {
                client = Some(other_end);
                Ok(Socket::Pipe(pipe))
            }
        };
        let socket = match socket {
            Ok(socket) => socket,
            Err(error) => {
                tracing::debug!(peer = %endpoints.address, %error, "cannot set up an accepted connection");
                return;
            }
        };
        let notifier = Notifier::Mailbox(self.mailbox.clone());
        let public = Connection::new(endpoints, self.common.options.settings(), notifier);
        if let Some(client) = client {
            public.set_other_end(&client);
        }
        let conn = Rc::new(Conn::new(public, socket, slot, Unsent::new(self.common.unsent.clone())));
        conn.classify(self);
        self.connections.borrow_mut().insert(endpoints.id, conn.clone());
        spawn_local(serve(self.clone(), conn));
    }

    /// Decides whether a peer, and the client that it names, are served now.
    pub(super) fn check(&self, from: (IpAddr, IpAddr)) -> Result<(), Rejection> {
        let gate = &self.common.options.gate;
        if self.service.serves_outsiders() { gate.check_proxy_header(from) } else { gate.check(from) }
    }

    /// Unregisters a closed connection.
    pub(super) fn remove(&self, conn: &Conn<S>) {
        self.connections.borrow_mut().remove(&conn.public.id());
        if conn.lingers.get() {
            self.lingering.set(self.lingering.get() - 1);
        }
        self.left.notify_waiters();
    }

    /// Counts a connection that has sent all its output during shutdown.
    pub(super) fn lingers(&self, conn: &Conn<S>) {
        debug_assert!(conn.lingers.get(), "only a connection that lingers is counted");
        self.lingering.set(self.lingering.get() + 1);
        self.left.notify_waiters();
    }

    /// Schedules `conn` to be finished at the end of this turn.
    pub(super) fn join_turn(&self, conn: &Rc<Conn<S>>) {
        let mut turn = self.turn.borrow_mut();
        if turn.is_empty() {
            self.schedule_end_of_turn();
        }
        turn.push(conn.clone());
    }

    /// Ends the turn after the tasks that are ready now have run.
    #[inline]
    pub(super) fn schedule_end_of_turn(&self) {
        self.mailbox.wake();
    }

    pub(super) fn end_turn(&self) {
        let mut turn = std::mem::take(&mut *self.turn.borrow_mut());
        let has_direct_calls = self.direct.has_pending();
        if (!turn.is_empty() || has_direct_calls) && catch_unwind(AssertUnwindSafe(|| self.service.end_turn())).is_err()
        {
            tracing::error!("the service panicked at the end of a turn; closing the turn's connections");
            for conn in turn.drain(..) {
                conn.abort();
            }
            self.direct.abort();
        }
        if has_direct_calls {
            self.direct.finish_turn(&self.service);
        }
        let mut notified = Vec::new();
        self.mailbox.collect(&mut notified);
        if !notified.is_empty() {
            // Serve deferred responses first: they have waited longer than the requests of this turn that triggered
            // them.
            let connections = self.connections.borrow();
            // A connection that is already in this turn checks its outbox there.
            let notified = notified.iter().filter_map(|id| connections.get(id)).filter(|conn| !conn.in_turn()).cloned();
            turn.splice(0..0, notified);
        }
        for conn in turn.drain(..) {
            if catch_unwind(AssertUnwindSafe(|| conn.finish_turn(self))).is_err() {
                tracing::error!(peer = %conn.public.peer_addr(), "the service panicked while writing a response; closing the connection");
                conn.abort();
            }
        }
        let mut empty = self.turn.borrow_mut();
        if empty.is_empty() {
            *empty = turn;
        }
    }

    /// The unsent bytes at which a connection's requests wait.
    #[inline(always)]
    pub(super) fn output_bytes_max(&self) -> usize {
        self.common.unsent.limit(self.common.options.output_bytes_max)
    }

    /// An empty buffer to write into.
    pub(super) fn spare_buffer(&self) -> Vec<u8> {
        self.spare.borrow_mut().pop().unwrap_or_else(|| Vec::with_capacity(4096))
    }

    /// Returns an empty buffer to the pool.
    #[inline(always)]
    pub(super) fn recycle_buffer(&self, buffer: Vec<u8>) {
        let mut spare = self.spare.borrow_mut();
        if spare.len() < SPARE_BUFFERS_MAX && (1..=SPARE_BUFFER_BYTES_MAX).contains(&buffer.capacity()) {
            spare.push(buffer);
        }
    }

    /// Enforces the memory limit for partial frames by closing the connection with the oldest one.
    pub(super) fn evict_oldest_frame(&self) {
        if !self.frame_budget.is_over_limit() {
            return;
        }
        let connections = self.connections.borrow();
        let oldest = connections
            .values()
            .filter(|conn| conn.partial_frame.get().is_some())
            .min_by_key(|conn| conn.partial_frame.get());
        if let Some(conn) = oldest {
            // Its memory is freed when it checks its outbox, before any connection reads again.
            self.frame_budget.charge(conn.charged_bytes.take(), 0);
            conn.partial_frame.set(None);
            conn.public
                .close("partially received frames exceed unfinishedBytesMax, and this connection has the oldest");
        }
    }

    /// Enforces the memory limit for unsent responses by closing the connections that have read nothing for the longest
    /// time. `current` has just written, and stays.
    #[cold]
    pub(super) fn evict_slowest_readers(&self, current: &Conn<S>) {
        let connections = self.connections.borrow();
        while self.common.unsent.is_over_limit() {
            let others = connections.values().filter(|conn| conn.public != current.public);
            let blocked = others.filter_map(|conn| Some((conn.blocked_since.get()?, conn)));
            let Some((_, conn)) = blocked.min_by_key(|(since, _)| *since) else { return };
            if let Some(suppressed) = self.common.warnings.allow() {
                let reason = "unread responses exceed 16 times outboxBytesMax, and this peer has stalled the longest";
                tracing::warn!(peer = %conn.public.peer_addr(), reason, suppressed, "connection closed");
            }
            conn.evict();
        }
    }

    /// Closes idle connections. Active connections only set a flag, so that they need not read the clock.
    async fn sweep(self: Rc<Self>) {
        let idle = self.common.options.idle_timeout.min(TIMEOUT_MAX);
        if idle.is_zero() {
            return;
        }
        let mut ticks = tokio::time::interval((idle / 4).max(Duration::from_millis(10)));
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let now: Instant = ticks.tick().await;
            for conn in self.connections.borrow().values() {
                if conn.idle_since(now) + idle <= now {
                    tracing::debug!(peer = %conn.public.peer_addr(), "connection closed: idle");
                    conn.abort();
                }
            }
        }
    }

    async fn shutdown(&self, controls: &mut mpsc::UnboundedReceiver<Control>) {
        let options = &self.common.options;
        self.enter(Phase::GoingAway);
        if !options.shutdown_wait.is_zero() {
            self.wait_until(|open, _| open == 0, options.shutdown_wait).await;
        }
        self.enter(Phase::Closing);
        self.wait_until(|open, lingering| open == lingering, options.shutdown_timeout).await;
        let unflushed = self.connections.borrow().len() - self.lingering.get();
        if unflushed > 0 {
            tracing::warn!(
                connections = unflushed,
                "closing connections that did not read their responses before the shutdown timeout"
            );
        }
        self.wait_until(|open, _| open == 0, LINGER).await;
        controls.close();
    }

    fn enter(&self, phase: Phase) {
        self.phase.set(phase);
        for conn in self.connections.borrow().values() {
            conn.wake();
        }
    }

    /// Waits at most `limit` until `condition` is true of the numbers of open and of lingering connections.
    async fn wait_until(&self, condition: impl Fn(usize, usize) -> bool, limit: Duration) {
        let wait = async {
            loop {
                let left = self.left.notified();
                if condition(self.connections.borrow().len(), self.lingering.get()) {
                    return;
                }
                left.await;
            }
        };
        // Shutdown continues after a timeout too.
        let _ = tokio::time::timeout(limit, wait).await;
    }
}
