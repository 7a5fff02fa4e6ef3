//! The proxy's two ports. Each connection is dispatched to [`http2`] or to the remoting server by its first bytes.
//!
//! [`http2`] drives a gRPC connection and its [`calls`], with [`wakeups`] to decide what to poll and [`windows`] for
//! flow control. Below it, [`socket`] follows the [`frames`] and repairs an invalid [`authority`]. [`services`] routes
//! each call, and [`exchange`] runs it: [`request_body`] reads its messages for [`decode`], and [`response`] writes the
//! result.

mod authority;
mod calls;
mod decode;
mod exchange;
mod frames;
mod http2;
mod request_body;
mod response;
mod services;
mod socket;
mod streaming;
mod tonic_services;
mod wakeups;
mod windows;

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use raptormq_config::ProxySettings;
use raptormq_metrics::Connections;
use raptormq_remoting::{Accepted, Acceptor, Gate, RejectedConnections, Rejection, Server, Warnings, reject_requests};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};

pub(crate) use self::exchange::{Method, Reply};
pub(crate) use self::request_body::Payload;
pub(crate) use self::services::{Route, Services};
use crate::{Proxy, StartError};

/// The pause after the system has run out of descriptors or memory for new connections.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(200);
/// How long a stopping proxy waits for a blocked I/O thread of the broker to drop its connections.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// A port of the proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// For gRPC clients.
    Grpc,
    /// For remoting clients; it serves gRPC too.
    Remoting,
}

impl Port {
    /// The configuration key of this port.
    pub fn key(self) -> &'static str {
        match self {
            Port::Grpc => "grpcServerPort",
            Port::Remoting => "remotingListenPort",
        }
    }

    /// Listens on the configured address. Port 0 picks a free port.
    ///
    /// # Errors
    /// Fails if the address is invalid, in use, not permitted, or not an address of this machine.
    pub fn listen(self, settings: &ProxySettings) -> Result<std::net::TcpListener, StartError> {
        let port = match self {
            Port::Grpc => settings.proxy.grpc_server_port,
            Port::Remoting => settings.proxy.remoting_listen_port,
        };
        let host = &settings.server.bind_address;
        let unresolved = |error| StartError::setting("bindAddress", format!("cannot resolve {host}: {error}"));
        let address = raptormq_remoting::resolve_host(host, port).map_err(unresolved)?;
        let listen_error = |source| raptormq_remoting::StartError::Listen { address, key: self.key(), source };
        let listener = raptormq_remoting::listen(address).map_err(listen_error)?;
        if let Some(bytes) = settings.environment().memory.socket_buffer_bytes() {
            raptormq_remoting::limit_buffers(&listener, bytes).map_err(listen_error)?;
        }
        Ok(listener)
    }
}

/// How far the proxy has come in stopping.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Serving,
    /// Connections get GOAWAY, and finish their open calls.
    Draining,
    /// Connections are dropped with their calls.
    Closed,
}

impl Phase {
    async fn reached(self, current: &mut watch::Receiver<Phase>) {
        drop(current.wait_for(|current| *current >= self).await);
    }
}

/// The state that the connections of both ports share.
pub(crate) struct Ports {
    pub(crate) proxy: Arc<Proxy>,
    acceptor: Acceptor,
    /// Whom the ports serve while there is no access control.
    gate: Gate,
    outsiders: RejectedConnections,
    services: Arc<Services>,
    pub(crate) remoting: Server,
    connections_max: usize,
    connections_rejected: AtomicU64,
    /// A permit for each gRPC connection that may have an HPACK table.
    header_tables: Semaphore,
    /// Has one receiver for each connection that the remoting server has not adopted.
    phase: watch::Sender<Phase>,
    warnings: Warnings,
}

impl Ports {
    pub(crate) fn new(
        acceptor: Acceptor,
        gate: Gate,
        services: Services,
        remoting: Server,
        connections_max: usize,
    ) -> Ports {
        Ports {
            proxy: services.proxy.clone(),
            acceptor,
            gate,
            outsiders: RejectedConnections::default(),
            services: Arc::new(services),
            remoting,
            connections_max,
            connections_rejected: 0.into(),
            header_tables: Semaphore::new(http2::HEADER_TABLES_MAX),
            phase: watch::Sender::new(Phase::Serving),
            warnings: Warnings::default(),
        }
    }

    /// Accepts connections until its task is dropped.
    pub(crate) async fn accept(self: Arc<Self>, listener: TcpListener, port: Port) {
        loop {
            match listener.accept().await {
                Ok((stream, peer)) => self.admit(stream, peer, port),
                // The peer disconnected while it was in the backlog.
                Err(error) if error.kind() == ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    if let Some(suppressed) = self.warnings.allow() {
                        tracing::warn!(%error, suppressed, "cannot accept a connection; retrying shortly");
                    }
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
    }

    fn admit(self: &Arc<Self>, stream: TcpStream, peer: SocketAddr, port: Port) {
        if let Err(rejection) = self.check((peer.ip(), peer.ip())) {
            let ports = self.clone();
            self.outsiders.spawn(async move {
                if let Ok(connection) = ports.acceptor.accept(stream).await {
                    ports.reject(connection, rejection).await;
                }
            });
            return;
        }

        if self.connections() >= self.connections_max {
            self.connections_rejected.fetch_add(1, Ordering::Relaxed);
            self.log_closed(peer, "too many connections; connectionsMax sets the limit");
            return;
        }
        tokio::spawn(self.clone().dispatch(stream, peer, port, self.phase.subscribe()));
    }

    fn check(&self, from: (IpAddr, IpAddr)) -> Result<(), Rejection> {
        if self.proxy.access.has_passwords() { self.gate.check_proxy_header(from) } else { self.gate.check(from) }
    }

    /// Tells a peer in its own protocol why it is not served.
    async fn reject(self: Arc<Self>, connection: Accepted, rejection: Rejection) {
        if connection.is_http2 {
            http2::reject_calls(self, connection, rejection).await;
        } else {
            reject_requests(connection, rejection).await;
        }
    }

    /// Waits until no gRPC connection is left, but no longer than `time`.
    pub(crate) async fn wait_for_departures(&self, time: Duration) {
        tokio::time::timeout(time, self.phase.closed()).await.unwrap_or_default();
    }

    /// Sends GOAWAY to gRPC clients, and waits until their connections have closed.
    pub(crate) async fn drain(&self) {
        self.phase.send_replace(Phase::Draining);
        self.services.tonic.stop();
        self.phase.closed().await;
    }

    /// Drops the remaining gRPC connections. Those on the broker's threads would not end with the proxy's runtime.
    pub(crate) async fn close(&self) {
        self.phase.send_replace(Phase::Closed);
        self.wait_for_departures(CLOSE_TIMEOUT).await;
    }

    /// The number of connections on both ports, with its limit.
    pub(crate) fn usage(&self) -> Connections {
        Connections::new(self.connections(), self.connections_max, self.connections_rejected.load(Ordering::Relaxed))
    }

    fn connections(&self) -> usize {
        self.phase.receiver_count() + self.remoting.connections()
    }

    fn idle_time(&self) -> Duration {
        Duration::from_millis(self.proxy.config.grpc_client_idle_time_mills)
    }

    async fn dispatch(
        self: Arc<Self>,
        stream: TcpStream,
        peer: SocketAddr,
        port: Port,
        mut phase: watch::Receiver<Phase>,
    ) {
        let accepted = tokio::select! {
            accepted = self.acceptor.accept(stream) => accepted,
            () = tokio::time::sleep(self.idle_time()) => return,
            () = Phase::Draining.reached(&mut phase) => return,
        };
        let serves_grpc = port == Port::Grpc || self.proxy.config.enable_remoting_local_proxy_grpc;
        match accepted {
            Ok(connection) if let Err(rejection) = self.check((connection.peer.ip(), connection.client.ip())) => {
                self.outsiders.spawn(self.clone().reject(connection, rejection));
            }
            Ok(connection @ Accepted { is_http2: true, .. }) if serves_grpc => http2::spawn(self, connection, phase),
            Ok(Accepted { is_http2: true, .. }) => {
                self.log_closed(peer, "received gRPC on the remoting port, but enableRemotingLocalProxyGrpc=false");
            }
            // A connection that has closed in the meantime needs no handling.
            Ok(connection) if port == Port::Remoting => drop(self.remoting.adopt(connection)),
            Ok(_) => self.log_closed(
                peer,
                "expected HTTP/2 on the gRPC port; remoting clients must use remotingListenPort, and TLS requires a \
                 tls.server.mode other than disabled",
            ),
            Err(error) if error.kind() == ErrorKind::InvalidData => self.log_closed(peer, &error.to_string()),
            Err(error) => tracing::debug!(%peer, %error, "connection closed during the handshake"),
        }
    }

    fn log_closed(&self, peer: SocketAddr, reason: &str) {
        if let Some(suppressed) = self.warnings.allow() {
            tracing::warn!(%peer, reason, suppressed, "connection closed");
        }
    }
}
