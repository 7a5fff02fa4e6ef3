//! The proxy's two ports. Each connection is dispatched to [`http2`] or to the remoting server by its first bytes.
//! [`services`] routes gRPC calls, and [`request_body`] limits their request bodies.

mod http2;
mod request_body;
mod services;

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use raptormq_config::ProxySettings;
use raptormq_metrics::Connections;
use raptormq_remoting::{Accepted, Acceptor, Server, Warnings};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

pub(crate) use self::services::Services;
use crate::{Proxy, StartError};

/// The pause after the system has run out of descriptors or memory for new connections.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(200);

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
        raptormq_remoting::listen(address)
            .map_err(|source| raptormq_remoting::StartError::Listen { address, key: self.key(), source }.into())
    }
}

/// The state that the connections of both ports share.
pub(crate) struct Ports {
    pub(crate) proxy: Arc<Proxy>,
    pub(crate) acceptor: Acceptor,
    pub(crate) services: Services,
    pub(crate) remoting: Server,
    pub(crate) connections_max: usize,
    pub(crate) connections_rejected: AtomicU64,
    /// Has one receiver for each connection that the remoting server has not adopted.
    pub(crate) stopping: watch::Sender<bool>,
    pub(crate) warnings: Warnings,
}

impl Ports {
    /// Accepts connections until its task is dropped.
    pub(crate) async fn accept(self: Arc<Self>, listener: TcpListener, port: Port) {
        loop {
            match listener.accept().await {
                Ok((_, peer)) if self.connections() >= self.connections_max => {
                    self.connections_rejected.fetch_add(1, Ordering::Relaxed);
                    self.log_closed(peer, "too many connections; connectionsMax sets the limit");
                }
                Ok((stream, peer)) => {
                    drop(tokio::spawn(self.clone().dispatch(stream, peer, port, self.stopping.subscribe())))
                }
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

    /// Waits until no gRPC connection is left, but no longer than `time`.
    pub(crate) async fn wait_for_departures(&self, time: Duration) {
        tokio::time::timeout(time, self.stopping.closed()).await.unwrap_or_default();
    }

    /// Sends GOAWAY to gRPC clients, and waits until their connections have closed.
    pub(crate) async fn drain(&self) {
        self.stopping.send_replace(true);
        self.stopping.closed().await;
    }

    /// The number of connections on both ports, with its limit.
    pub(crate) fn usage(&self) -> Connections {
        Connections::new(self.connections(), self.connections_max, self.connections_rejected.load(Ordering::Relaxed))
    }

    fn connections(&self) -> usize {
        self.stopping.receiver_count() + self.remoting.connections()
    }

    fn idle_time(&self) -> Duration {
        Duration::from_millis(self.proxy.config.grpc_client_idle_time_mills)
    }

    async fn dispatch(
        self: Arc<Self>,
        stream: TcpStream,
        peer: SocketAddr,
        port: Port,
        mut stopping: watch::Receiver<bool>,
    ) {
        let accepted = tokio::select! {
            accepted = self.acceptor.accept(stream) => accepted,
            () = tokio::time::sleep(self.idle_time()) => return,
            _ = stopping.wait_for(|is_stopping| *is_stopping) => return,
        };
        let serves_grpc = port == Port::Grpc || self.proxy.config.enable_remoting_local_proxy_grpc;
        match accepted {
            Ok(connection @ Accepted { is_http2: true, .. }) if serves_grpc => http2::spawn(self, connection, stopping),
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
