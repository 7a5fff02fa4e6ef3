//! Accepts connections and distributes them among the I/O threads.

use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use tokio::net::TcpListener;
use tokio::sync::mpsc;

use super::Common;
use super::blocking::BlockedSince;
use super::thread::Control;
use crate::connection::Endpoints;
use crate::pipe::Pipe;
use crate::resolve::canonical;
use crate::socket::Tcp;
use crate::{Accepted, Acceptor, Connection, Rejection, reject_requests};

/// Backoff when the system has no file descriptor or memory for another connection.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(200);

/// Assigns each connection to the thread that has the fewest.
#[derive(Clone)]
pub(super) struct Distributor {
    pub(super) common: Arc<Common>,
    pub(super) threads: Arc<[ThreadHandle]>,
}

/// A thread that connections can be assigned to.
pub(super) struct ThreadHandle {
    control: mpsc::UnboundedSender<Control>,
    /// Its number of connections.
    load: Arc<AtomicUsize>,
    blocked_since: BlockedSince,
    is_spare: bool,
    /// Whether a ping is queued in its control channel.
    is_pinged: Arc<AtomicBool>,
}

impl ThreadHandle {
    pub(super) fn new(
        control: mpsc::UnboundedSender<Control>,
        blocked_since: BlockedSince,
        is_spare: bool,
    ) -> ThreadHandle {
        ThreadHandle { control, load: Arc::default(), blocked_since, is_spare, is_pinged: Arc::default() }
    }

    /// Pings the thread if it has handled the previous ping, and returns whether it has.
    pub(super) fn ping(&self) -> bool {
        !self.is_pinged.swap(true, Ordering::Relaxed)
            && self.control.send(Control::Ping(self.is_pinged.clone())).is_ok()
    }

    /// Has the thread end its open turn, and then drop `until_ended`.
    pub(super) fn end_turn(&self, until_ended: std::sync::mpsc::Sender<Infallible>) {
        // A thread that has stopped has no open turn.
        let _ = self.control.send(Control::EndTurn(until_ended));
    }
}

/// A connection being handed to its thread.
pub(super) struct Assignment {
    pub(super) stream: Stream,
    pub(super) endpoints: Endpoints,
    pub(super) slot: ConnectionSlot,
}

/// The transport of a connection that is not registered with a runtime yet.
pub(super) enum Stream {
    Tcp(TcpStream),
    /// A socket whose first bytes have already been inspected.
    Begun(Tcp<TcpStream>),
    /// The server's end of a pipe, and the client's connection.
    Pipe(Pipe, Connection),
}

/// A handle through which an [in-process client](crate::Client::in_process) connects to a server. Does not keep the
/// server running.
#[derive(Clone)]
pub struct InProcess(pub(super) Distributor);

impl InProcess {
    /// Runs the future that `start` returns on the I/O thread that would get a new connection. It counts as a
    /// connection of that thread until it ends, and is dropped when the server stops. Returns `false` if the server has
    /// already stopped.
    ///
    /// The future can make [direct calls](crate::Client::try_begin). It must not block.
    pub fn spawn<F, T>(&self, start: F) -> bool
    where
        F: FnOnce() -> T + Send + 'static,
        T: Future<Output = ()> + 'static,
    {
        let Some(thread) = self.0.least_busy() else { return false };
        let load = Load::add_to(thread);
        let spawn = move || {
            tokio::task::spawn_local(async move {
                let _load = load;
                start().await;
            });
        };
        thread.control.send(Control::Spawn(Box::new(spawn))).is_ok()
    }

    /// Returns the pipe for `client`, a new connection, or `None` if the server has stopped. The connection limit does
    /// not apply, so network clients cannot crowd it out.
    pub(crate) fn connect(&self, client: Connection) -> Option<Pipe> {
        let (near, far) = Pipe::pair(self.0.common.options.socket_buffer_bytes);
        self.0.assign(Stream::Pipe(far, client), Endpoints::in_process(self.0.next_id())).then_some(near)
    }
}

/// Counts toward a thread's load until it is dropped.
struct Load(Arc<AtomicUsize>);

impl Load {
    fn add_to(thread: &ThreadHandle) -> Load {
        thread.load.fetch_add(1, Ordering::Relaxed);
        Load(thread.load.clone())
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Counts a connection as open until it is dropped.
pub(super) struct ConnectionSlot {
    common: Arc<Common>,
    _load: Load,
}

impl ConnectionSlot {
    fn take(common: &Arc<Common>, thread: &ThreadHandle) -> ConnectionSlot {
        common.connections.fetch_add(1, Ordering::Relaxed);
        ConnectionSlot { common: common.clone(), _load: Load::add_to(thread) }
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.common.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Distributor {
    pub(super) fn new(common: Arc<Common>, threads: Vec<ThreadHandle>) -> Distributor {
        Distributor { common, threads: threads.into() }
    }

    /// Accepts on one listener until its task is dropped. `check` decides whether a peer is served.
    pub(super) async fn accept(
        self,
        listener: TcpListener,
        index: usize,
        check: impl Fn(IpAddr) -> Result<(), Rejection>,
    ) {
        loop {
            match listener.accept().await {
                Ok((stream, address)) => match check(address.ip()) {
                    Ok(()) => self.distribute(stream, canonical(address), index),
                    Err(rejection) => self.reject(stream, rejection),
                },
                // The peer disconnected while in the backlog.
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    if let Some(suppressed) = self.common.warnings.allow() {
                        tracing::warn!(%error, suppressed, "cannot accept a connection; retrying");
                    }
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
    }

    fn reject(&self, stream: tokio::net::TcpStream, rejection: Rejection) {
        let acceptor = Acceptor::sharing(self.common.tls.clone());
        self.common.outsiders.spawn(async move {
            if let Ok(connection) = acceptor.accept(stream).await {
                reject_requests(connection, rejection).await;
            }
        });
    }

    fn distribute(&self, stream: tokio::net::TcpStream, address: SocketAddr, listener: usize) {
        let max = self.common.options.connections_max;
        if self.common.connections.load(Ordering::Relaxed) >= max {
            self.common.connections_rejected.fetch_add(1, Ordering::Relaxed);
            if let Some(suppressed) = self.common.warnings.allow() {
                tracing::warn!(peer = %address, connections_max = max, suppressed, "connection rejected: too many open connections");
            }
            return;
        }
        // These fail only if the connection has already closed.
        let Ok(local) = stream.local_addr().map(canonical) else { return };
        let Ok(stream) = stream.into_std() else { return };
        self.assign(
            Stream::Tcp(stream),
            Endpoints { id: self.next_id(), address, local, listener, is_in_process: false },
        );
    }

    pub(super) fn adopt(&self, Accepted { peer, tcp, .. }: Accepted) -> io::Result<()> {
        let local = canonical(tcp.stream.local_addr()?);
        let endpoints = Endpoints { id: self.next_id(), address: peer, local, listener: 0, is_in_process: false };
        self.assign(Stream::Begun(tcp.convert(tokio::net::TcpStream::into_std)?), endpoints);
        Ok(())
    }

    fn next_id(&self) -> u64 {
        self.common.next_id.fetch_add(1, Ordering::Relaxed)
    }

    /// Assigns a connection to a thread. Returns `false` if that thread has stopped.
    fn assign(&self, stream: Stream, endpoints: Endpoints) -> bool {
        let Some(thread) = self.least_busy() else { return false };
        let slot = ConnectionSlot::take(&self.common, thread);
        // The control channel is bounded by connections_max.
        thread.control.send(Control::Serve(Assignment { stream, endpoints, slot })).is_ok()
    }

    /// Prefers a thread that is not stalled, then one that is not the spare thread, then the one with the least load.
    fn least_busy(&self) -> Option<&ThreadHandle> {
        let now = Instant::now();
        self.threads.iter().min_by_key(|thread| {
            (thread.blocked_since.is_stalled(now), thread.is_spare, thread.load.load(Ordering::Relaxed))
        })
    }
}
