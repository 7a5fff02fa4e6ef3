//! Connections between the brokers of a group, as traits, so that a simulation can replace TCP.

use std::io;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use crate::BoxFuture;

/// A connection between two brokers.
pub trait Connection: AsyncRead + AsyncWrite + Send + Unpin {
    /// The remote address.
    fn address(&self) -> io::Result<std::net::SocketAddr>;

    /// Moves the connection to the caller's runtime, so that its traffic wakes no other thread.
    fn adopt(self: Box<Self>) -> io::Result<Box<dyn Connection>>;

    /// Whether the connection uses TLS.
    fn is_encrypted(&self) -> bool {
        false
    }

    /// Returns the TCP socket, and discards the TLS session if there is one.
    fn into_socket(self: Box<Self>) -> io::Result<TcpStream> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// Proves and verifies inner credentials between the brokers of a group that has no `haSharedSecret`.
pub trait Passwords: Send + Sync + 'static {
    /// Whether this broker has access control, and so serves only its own group.
    fn are_required(&self) -> bool;

    /// This broker's response to a challenge.
    fn prove(&self, challenge: &[u8]) -> Vec<u8>;

    /// Whether another broker's response is valid.
    fn accepts(&self, challenge: &[u8], proof: &[u8]) -> bool;
}

/// Negotiates TLS on new connections, before anything else is read or written. The caller applies the timeout.
///
/// The resulting connection may be plain. It needs no flush, provided that a write is followed by a read or another
/// write. An error of the kind `InvalidData` is for the operator, and has the same text at each attempt.
pub trait Tls: Send + Sync + 'static {
    /// Negotiates on an outgoing connection to this `host:port`.
    fn connect<'a>(&'a self, stream: TcpStream, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>>;

    /// Negotiates on an accepted connection.
    fn accept(&self, stream: TcpStream) -> BoxFuture<'_, io::Result<Box<dyn Connection>>>;
}

/// Opens connections.
pub trait Network: Send + Sync + 'static {
    /// Connects to a `host:port`. `ConnectionRefused` is taken to mean that the broker is down.
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>>;
}

/// A port for the other brokers.
pub trait Listener: Send + 'static {
    /// Accepts the next connection. The future is cancel-safe.
    fn accept(&mut self) -> BoxFuture<'_, Box<dyn Connection>>;
}

impl Connection for TcpStream {
    fn address(&self) -> io::Result<std::net::SocketAddr> {
        self.peer_addr()
    }

    fn adopt(self: Box<Self>) -> io::Result<Box<dyn Connection>> {
        Ok(Box::new(TcpStream::from_std(self.into_std()?)?))
    }

    fn into_socket(self: Box<Self>) -> io::Result<TcpStream> {
        Ok(*self)
    }
}
