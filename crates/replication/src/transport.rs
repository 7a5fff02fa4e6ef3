//! A connection between a master and a slave, with or without TLS.

use std::io;
use std::time::Duration;

use raptormq_controller::Connection;
use socket2::SockRef;
use tokio::net::TcpStream;

/// Callers match on this once for each connection, so that a plain connection needs no dynamic dispatch.
pub(crate) enum Transport {
    Plain(TcpStream),
    /// With TLS, or on a simulated network.
    Boxed(Box<dyn Connection>),
}

impl Transport {
    /// Wraps the result of a TLS negotiation, which may be a plain connection.
    pub(crate) fn of(connection: Box<dyn Connection>) -> io::Result<Transport> {
        if connection.is_encrypted() {
            Ok(Transport::Boxed(connection))
        } else {
            connection.into_socket().map(Transport::Plain)
        }
    }

    pub(crate) fn stream(&mut self) -> &mut dyn Connection {
        match self {
            Transport::Plain(stream) => stream,
            Transport::Boxed(connection) => &mut **connection,
        }
    }

    /// Closes the connection with a TCP reset, which frees its kernel buffers at once.
    pub(crate) fn reset(self) {
        let socket = match self {
            Transport::Plain(stream) => Ok(stream),
            Transport::Boxed(connection) => connection.into_socket(),
        };
        // If this fails, the kernel frees the buffers after a timeout.
        let _ = socket.and_then(|socket| SockRef::from(&socket).set_linger(Some(Duration::ZERO)));
    }
}
