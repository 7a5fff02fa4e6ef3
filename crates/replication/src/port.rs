//! The port that slaves connect to. It accepts connections up to a limit, negotiates TLS, and checks `haSharedSecret`.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raptormq_controller::Listener;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::TcpListener;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;

use crate::Host;
use crate::master::Disconnect;
use crate::rejections::Rejection;
use crate::secret::{AuthError, Secret};
use crate::slaves::Slaves;
use crate::transport::Transport;

/// Connections that may wait to be accepted.
const BACKLOG: i32 = 128;
/// How long to wait when `accept` fails, as it does without free file descriptors or memory.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(200);

/// Opens the port that slaves connect to.
///
/// # Errors
/// The port is in use, or the address is not local.
pub fn listen(address: SocketAddr) -> io::Result<std::net::TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// A source of connections.
pub(crate) enum Port {
    Tcp(TcpListener),
    Simulated(Box<dyn Listener>),
}

impl Port {
    pub(crate) fn tcp(listener: std::net::TcpListener) -> io::Result<Port> {
        TcpListener::from_std(listener).map(Port::Tcp)
    }

    async fn accept(&mut self) -> io::Result<(Transport, SocketAddr)> {
        match self {
            Port::Tcp(listener) => {
                let (stream, address) = TcpListener::accept(listener).await?;
                // An IPv6 socket reports an IPv4 peer as `::ffff:1.2.3.4`.
                Ok((Transport::Plain(stream), SocketAddr::new(address.ip().to_canonical(), address.port())))
            }
            Port::Simulated(listener) => {
                let connection = listener.accept().await;
                let address = connection.address()?;
                Ok((Transport::Boxed(connection), address))
            }
        }
    }
}

/// Runs `serve_connection` in a task for each connection. Dropping the future aborts the tasks.
pub(crate) async fn serve<H: Host, F: Future<Output = ()> + Send + 'static>(
    host: Arc<H>,
    ports: Vec<Port>,
    serve_connection: impl Fn(Slot, Transport) -> F + Clone + Send + 'static,
) {
    let connections = Arc::default();
    let mut accepting = JoinSet::new();
    for port in ports {
        accepting.spawn(accept(host.clone(), port, Arc::clone(&connections), serve_connection.clone()));
    }
    while accepting.join_next().await.is_some() {}
}

async fn accept<H: Host, F: Future<Output = ()> + Send + 'static>(
    host: Arc<H>,
    mut port: Port,
    connections: Arc<Mutex<Connections>>,
    serve_connection: impl Fn(Slot, Transport) -> F,
) {
    let mut tasks = JoinSet::new();
    loop {
        // Free the tasks of connections that have ended.
        while tasks.try_join_next().is_some() {}
        match port.accept().await {
            Ok((transport, address)) => {
                if !host.admits(address.ip()) || !make_room(host.slaves(), &connections, address).await {
                    continue;
                }
                let slot = Slot::new(&connections, address);
                let number = slot.number;
                let abort = tasks.spawn(serve_connection(slot, transport));
                connections.lock().pending.push_back(Pending { number, address, abort });
            }
            // The peer disconnected while it was in the backlog.
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection from a slave; retrying");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

/// The connections that are open, on all ports.
#[derive(Default)]
struct Connections {
    open: usize,
    /// Numbers the connections.
    next_number: u64,
    /// Connections that have not sent their first report or hello, oldest first.
    pending: VecDeque<Pending>,
}

struct Pending {
    number: u64,
    address: SocketAddr,
    abort: AbortHandle,
}

/// Returns whether another connection can be accepted. At the limit, this closes the oldest pending connection. Real
/// slaves report at once, so idle connections cannot lock them out.
async fn make_room(slaves: &Slaves, connections: &Mutex<Connections>, address: SocketAddr) -> bool {
    let max = slaves.options.connections_max;
    let displaced = {
        let mut connections = connections.lock();
        if connections.open < max {
            return true;
        }
        connections.pending.pop_front()
    };

    let Some(displaced) = displaced else {
        slaves.rejections.log(address, &Rejection::Full(max));
        return false;
    };

    slaves.rejections.log(displaced.address, &Rejection::Displaced(max));
    displaced.abort.abort();
    // Lets the aborted task release its slot first.
    tokio::task::yield_now().await;
    true
}

/// Counts a connection as open until it is dropped.
pub(crate) struct Slot {
    connections: Arc<Mutex<Connections>>,
    /// A later connection has a higher number.
    pub(crate) number: u64,
    pub(crate) address: SocketAddr,
}

impl Slot {
    fn new(shared: &Arc<Mutex<Connections>>, address: SocketAddr) -> Slot {
        let mut connections = shared.lock();
        connections.open += 1;
        connections.next_number += 1;
        Slot { connections: Arc::clone(shared), number: connections.next_number, address }
    }

    /// Records that the peer is a slave, so that a new connection can no longer displace this connection.
    pub(crate) fn mark_active(&self) {
        self.connections.lock().pending.retain(|pending| pending.number != self.number);
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.mark_active();
        self.connections.lock().open -= 1;
    }
}

/// Negotiates TLS, and checks `haSharedSecret` or the [inner credentials](crate::proof). Also returns the first eight
/// bytes of the stream, if that check has read them.
pub(crate) async fn admit(
    host: &impl Host,
    slot: &Slot,
    transport: Transport,
) -> Result<(Transport, Option<i64>), Disconnect> {
    let options = &host.slaves().options;
    let timed_out = |_| Disconnect::TimedOut(options.housekeeping_interval);
    if let Transport::Plain(stream) = &transport {
        stream.set_nodelay(true)?;
    }

    let mut transport = match (transport, host.tls()) {
        (Transport::Plain(stream), Some(tls)) => {
            match timeout(options.housekeeping_interval, tls.accept(stream)).await.map_err(timed_out)? {
                Ok(connection) => Transport::of(connection)?,
                Err(error) if error.kind() == io::ErrorKind::InvalidData => return Err(Rejection::Tls(error).into()),
                Err(error) => return Err(error.into()),
            }
        }
        (transport, _) => transport,
    };

    if let Some(secret) = Secret::new(&options.shared_secret) {
        let proof = timeout(options.housekeeping_interval, secret.authenticate_slave(transport.stream())).await;
        match proof.map_err(timed_out)? {
            Ok(()) => {}
            Err(AuthError::Wrong) => return Err(Rejection::Unauthenticated.into()),
            Err(AuthError::Io(error)) => return Err(error.into()),
        }
    } else if let Some(passwords) = host.passwords().filter(|passwords| passwords.are_required()) {
        let admitting = crate::proof::admit(host, passwords, transport.stream(), slot.address.ip());
        let head = timeout(options.housekeeping_interval, admitting).await.map_err(timed_out)??;
        return Ok((transport, Some(head)));
    }
    Ok((transport, None))
}
