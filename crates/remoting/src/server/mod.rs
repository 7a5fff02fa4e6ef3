//! The server: listeners, I/O threads and the [`Service`] that handles requests.
//!
//! [`accept`] accepts connections and distributes them among the threads. [`thread`] owns a thread's connections and
//! ends its turns. [`conn`] reads, dispatches and writes for one connection, and [`direct`] serves the calls
//! that are made on the thread itself. [`watch`] reloads certificates, [`blocking`] tracks blocked threads, and
//! [`probe`] checks that threads are alive.

mod accept;
mod blocking;
mod conn;
mod direct;
mod frame_budget;
mod listen;
mod probe;
mod thread;
mod watch;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::Mutex;
use raptormq_config::TlsConfig;
use raptormq_protocol::command::{Command, Language};
use raptormq_protocol::frame::{FRAME_BYTES_MAX, Serialization};
use tokio::sync::{Semaphore, mpsc, oneshot};

pub use self::accept::InProcess;
use self::accept::{Distributor, ThreadHandle};
use self::blocking::BlockedSince;
pub use self::blocking::IoThread;
pub use self::listen::{limit_buffers, listen};
pub use self::probe::{ConnectionUsage, ServerProbe};
use self::thread::Control;
pub use self::watch::Watch;
use crate::connection::Settings;
use crate::tls::ServerTls;
use crate::unsent::UnsentBudget;
use crate::warnings::Warnings;
use crate::{Accepted, Connection, Gate, Output, RejectedConnections, StartError};

/// Handles requests. Each I/O thread has its own instance, which need not be `Send` or `Sync`.
pub trait Service: 'static {
    /// A pending response: the state needed to respond to a request at the end of the turn.
    type Ticket: 'static;

    /// Handles one request: writes the response to `out`, returns a pending response for the end of the turn, or keeps
    /// a [`Responder`](crate::Responder) to respond later. A [one-way](Command::is_oneway) request gets no response.
    fn handle(&self, peer: &Connection, request: &Command<'_>, out: &mut Output) -> Outcome<Self::Ticket>;

    /// Called when all ready connections have been read and at least one response is pending.
    fn end_turn(&self);

    /// Whether the turn holds so much memory that it must end before the next request. Called only while a response
    /// is pending. For RaptorMQ's own crates.
    fn is_turn_full(&self) -> bool {
        false
    }

    /// Waits until more may be read from a connection, and returns the maximum size of the read. `frame_bytes` is the
    /// length of the frame that the connection has begun, or 0. For a service that keeps its requests in memory.
    #[inline(always)]
    fn poll_read_limit(&self, _peer: &Connection, _frame_bytes: usize, _context: &mut Context<'_>) -> Poll<usize> {
        Poll::Ready(usize::MAX)
    }

    /// Writes a pending response. Called once for each, after [`Service::end_turn`].
    fn finish(&self, peer: &Connection, pending: Self::Ticket, out: &mut Output);

    /// Whether peers outside the perimeter are served now, although [`ServerOptions::gate`] has no passwords. The
    /// service must then check their requests itself.
    fn serves_outsiders(&self) -> bool {
        false
    }

    /// Called when a connection opens.
    fn opened(&self, _peer: &Connection) {}

    /// Called when a connection has closed. None of its responses are pending any more, except that another
    /// thread may still be serving an [in-process](Connection::is_in_process) one.
    fn closed(&self, peer: &Connection);
}

/// The result of [`Service::handle`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome<T> {
    /// The response was written, is not needed, or will be sent through a [`Responder`](crate::Responder).
    Done,
    /// The response will be written at the end of the turn.
    Turn(T),
}

/// A port to listen on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Listen {
    /// Address and port; port 0 lets the system choose one.
    pub address: SocketAddr,
    /// The configuration key that sets it, for messages.
    pub key: &'static str,
}

/// Options of a [`Server`]. No peer can exceed these limits.
#[derive(Clone, Debug)]
pub struct ServerOptions {
    /// Where to listen. [`Connection::listener`] is an index into it.
    pub listen: Vec<Listen>,
    /// Whom the server serves. Default: private networks and this machine.
    pub gate: Gate,
    /// The number of I/O threads. Default: the number of processors.
    pub io_threads: usize,
    /// Whether to add a spare thread, which runs the accept loop and serves new connections only while all others are
    /// [blocked](IoThread::run_blocking). Default: `false`.
    pub has_spare_thread: bool,
    /// The prefix of the thread names.
    pub name: String,
    /// The serialization of outgoing headers.
    pub serialization: Serialization,
    /// The language field of requests to clients.
    pub language: Language,
    /// Maximum size of a received frame, including its length prefix. Default: 16 MiB, as in Java.
    pub frame_bytes_max: usize,
    /// Maximum bytes read from one connection per turn, and as many again to complete a large frame. Default: 256 KiB.
    pub turn_bytes_max: usize,
    /// Maximum requests handled from one connection per turn. Default: 1024.
    pub turn_frames_max: usize,
    /// Memory for partially received frames, across all connections. Default: 96 MiB. Each thread gets an equal share,
    /// but at least two maximum-size frames. Near the limit, large frames are read one at a time. Above it, the
    /// connection with the oldest partial frame is closed.
    pub unfinished_bytes_max: usize,
    /// Unsent bytes above which reading from a connection is paused. Default: 4 MiB.
    pub output_bytes_max: usize,
    /// Unsent bytes of deferred responses and of requests to a client above which further requests to it are rejected.
    /// Default: 64 MiB. Responses may exceed it using a budget of eight times this size, shared by all connections. A
    /// connection that finds the budget exhausted is closed.
    /// The budget for the unsent responses of all connections is a multiple of it too.
    pub outbox_bytes_max: usize,
    /// The [limit on the kernel's buffers](limit_buffers) for each connection. Default: none.
    pub socket_buffer_bytes: Option<usize>,
    /// Maximum open connections; further ones are closed immediately. Default: 65,536.
    pub connections_max: usize,
    /// Maximum calls in flight to one client; further calls wait. Default: 64, as in Java.
    pub calls_max: usize,
    /// A connection without reads or writes for this long is closed. Zero disables the timeout. Default: 120 s, as in
    /// Java.
    pub idle_timeout: Duration,
    /// Keys and certificates. Default: plaintext only.
    pub tls: Option<TlsConfig>,
    /// How long newer clients keep receiving GO_AWAY after a shutdown begins. Default: zero.
    pub shutdown_wait: Duration,
    /// How long peers then have to read the remaining responses. Default: 3 s.
    pub shutdown_timeout: Duration,
}

impl Default for ServerOptions {
    fn default() -> Self {
        ServerOptions {
            listen: Vec::new(),
            gate: Gate::default(),
            io_threads: std::thread::available_parallelism().map_or(1, usize::from),
            has_spare_thread: false,
            name: "io".to_owned(),
            serialization: Serialization::Json,
            language: Language::JAVA,
            frame_bytes_max: FRAME_BYTES_MAX,
            turn_bytes_max: 256 << 10,
            turn_frames_max: 1024,
            unfinished_bytes_max: 96 << 20,
            output_bytes_max: 4 << 20,
            outbox_bytes_max: 64 << 20,
            socket_buffer_bytes: None,
            connections_max: 65_536,
            calls_max: 64,
            idle_timeout: Duration::from_secs(120),
            tls: None,
            shutdown_wait: Duration::ZERO,
            shutdown_timeout: Duration::from_secs(3),
        }
    }
}

impl ServerOptions {
    fn settings(&self) -> Settings {
        Settings {
            serialization: self.serialization,
            language: self.language,
            frame_bytes_max: self.frame_bytes_max,
            outbox_bytes_max: self.outbox_bytes_max,
            calls_max: self.calls_max,
        }
    }
}

/// State shared by a server's threads.
struct Common {
    options: ServerOptions,
    /// Open connections of all threads.
    connections: AtomicUsize,
    connections_rejected: AtomicU64,
    /// The connections that the gate has rejected.
    outsiders: RejectedConnections,
    next_id: AtomicU64,
    /// One permit for each byte by which the outboxes together may exceed their limits.
    overflow: Arc<Semaphore>,
    unsent: Arc<UnsentBudget>,
    warnings: Warnings,
    tls: Option<Arc<ServerTls>>,
}

/// A running server. Dropping it stops it immediately; [`Server::shutdown`] stops it gracefully.
pub struct Server {
    threads: Vec<Thread>,
    local_addrs: Vec<SocketAddr>,
    common: Arc<Common>,
    distributor: Distributor,
    /// Reloads certificates.
    _watch: Option<Watch>,
}

struct Thread {
    control: mpsc::UnboundedSender<Control>,
    handle: Mutex<Option<std::thread::JoinHandle<()>>>,
}

/// The size of the shared overflow budget, in multiples of the outbox limit.
const OVERFLOW_OUTBOXES: usize = 8;

impl Server {
    /// Starts the server. `make_service` is called once on each thread. After an error, no port is bound and no thread
    /// is left running.
    pub fn start<S, F>(options: ServerOptions, make_service: F) -> Result<Server, StartError>
    where
        S: Service,
        F: Fn(IoThread) -> S + Send + Sync + 'static,
    {
        let mut listeners = Vec::with_capacity(options.listen.len());
        let mut local_addrs = Vec::with_capacity(options.listen.len());
        for &Listen { mut address, key } in &options.listen {
            let listen_error = move |source| StartError::Listen { address, key, source };
            let listener = listen(address).map_err(listen_error)?;
            if let Some(bytes) = options.socket_buffer_bytes {
                limit_buffers(&listener, bytes).map_err(listen_error)?;
            }
            address.set_port(listener.local_addr().map_err(listen_error)?.port());
            local_addrs.push(address);
            listeners.push(listener);
        }
        let tls = options.tls.as_ref().map(ServerTls::new).transpose()?.flatten().map(Arc::new);
        let watch = tls.as_ref().and_then(Watch::start).transpose().map_err(StartError::Thread)?;
        let overflow_bytes = options.outbox_bytes_max.saturating_mul(OVERFLOW_OUTBOXES).min(Semaphore::MAX_PERMITS);
        let common = Arc::new(Common {
            overflow: Arc::new(Semaphore::new(overflow_bytes)),
            unsent: Arc::new(UnsentBudget::new(options.outbox_bytes_max.max(options.output_bytes_max))),
            options,
            connections: AtomicUsize::new(0),
            connections_rejected: AtomicU64::new(0),
            outsiders: RejectedConnections::default(),
            next_id: AtomicU64::new(1),
            warnings: Warnings::new(),
            tls,
        });
        // If a thread fails to start, the earlier ones exit when their control channels are dropped.
        let mut threads = Vec::new();
        let make_service = Arc::new(make_service);
        let io_threads = common.options.io_threads.max(1);
        let mut handles = Vec::new();
        for index in 0..io_threads + usize::from(common.options.has_spare_thread) {
            let is_spare = index == io_threads;
            let blocked_since = BlockedSince::new();
            let (control, controls) = mpsc::unbounded_channel();
            handles.push(ThreadHandle::new(control.clone(), blocked_since.clone(), is_spare));
            let own = IoThread::new(index, is_spare, blocked_since);
            let name = if is_spare { "spare".to_owned() } else { index.to_string() };
            let (common, make_service) = (common.clone(), make_service.clone());
            let (ready, started) = std::sync::mpsc::channel();
            let handle = std::thread::Builder::new()
                .name(format!("{}-{name}", common.options.name))
                .spawn(move || thread::run(common, || make_service(own), controls, &ready))
                .map_err(StartError::Thread)?;
            threads.push(Thread { control, handle: Mutex::new(Some(handle)) });
            let started = started.recv().unwrap_or_else(|_| Err(io::Error::other("the thread exited during startup")));
            started.map_err(StartError::Thread)?;
        }
        // Accept on the spare thread if there is one, because it never blocks.
        let acceptor = if common.options.has_spare_thread { io_threads } else { 0 };
        let distributor = Distributor::new(common.clone(), handles);
        let server = Server { threads, local_addrs, common, distributor: distributor.clone(), _watch: watch };
        server.send_control(acceptor, Control::Accept(listeners, distributor));
        Ok(server)
    }

    /// The addresses listened on, in the order of [`ServerOptions::listen`].
    pub fn local_addrs(&self) -> &[SocketAddr] {
        &self.local_addrs
    }

    /// A handle for connecting to this server without a socket.
    pub fn in_process(&self) -> InProcess {
        InProcess(self.distributor.clone())
    }

    /// A view of this server for health checks.
    pub fn probe(&self) -> ServerProbe {
        ServerProbe(self.distributor.clone())
    }

    /// Serves a connection that was accepted elsewhere. The caller enforces [`ServerOptions::connections_max`].
    ///
    /// # Errors
    /// The connection has already closed.
    pub fn adopt(&self, connection: Accepted) -> io::Result<()> {
        self.distributor.adopt(connection)
    }

    /// Connections that are open now.
    pub fn connections(&self) -> usize {
        self.common.connections.load(Ordering::Relaxed)
    }

    /// Shuts down gracefully: stops accepting, responds with GO_AWAY to clients that support it for
    /// [`ServerOptions::shutdown_wait`], sends the remaining responses, closes the connections and joins the threads.
    pub async fn shutdown(&self) {
        let mut ends = Vec::with_capacity(self.threads.len());
        for index in 0..self.threads.len() {
            let (done, end) = oneshot::channel();
            self.send_control(index, Control::Shutdown(done));
            ends.push(end);
        }
        for end in ends {
            // An error means that the thread has already exited.
            let _ = end.await;
        }
        for thread in &self.threads {
            // The thread has reported that it is done, so this does not block.
            let handle = thread.handle.lock().take();
            if handle.is_some_and(|handle| handle.join().is_err()) {
                tracing::error!("an I/O thread panicked");
            }
        }
    }

    fn send_control(&self, thread: usize, control: Control) {
        // An error means that the thread has exited.
        let _ = self.threads[thread].control.send(control);
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        for index in 0..self.threads.len() {
            self.send_control(index, Control::Stop);
        }
    }
}
