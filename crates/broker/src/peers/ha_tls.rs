//! Adapts the TLS of `raptormq_remoting` for replication and elections (`haTlsMode`).

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use raptormq_config::{BrokerSettings, TlsMode};
use raptormq_controller::{BoxFuture, Connection, Tls};
use raptormq_remoting::{PeerStream, PeerTls, TlsError};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use crate::error::StartError;

/// TLS for the connections to the other brokers of the group.
pub(crate) struct HaTls(pub(crate) PeerTls);

impl HaTls {
    /// Reads keys and certificates; `None` if `haTlsMode` is `disabled`.
    pub(crate) fn new(settings: &BrokerSettings) -> Result<Option<Arc<HaTls>>, StartError> {
        let (store, keys) = (&settings.store, &settings.tls);
        let is_enabled = store.ha_tls_mode != TlsMode::Disabled;
        if is_enabled && keys.server_mode == TlsMode::Disabled && !settings.elects_master() {
            let why =
                "to permissive or enforcing when haTlsMode is set: slaves copy users and topics through listenPort";
            return Err(raptormq_remoting::StartError::Tls(TlsError::Missing { key: "tls.server.mode", why }).into());
        }
        Ok(PeerTls::new(store.ha_tls_mode, keys)?.map(|tls| Arc::new(HaTls(tls))))
    }
}

impl Tls for HaTls {
    fn connect<'a>(&'a self, stream: TcpStream, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>> {
        Box::pin(async move { self.0.connect(stream, address).await.map(connection) })
    }

    fn accept(&self, stream: TcpStream) -> BoxFuture<'_, io::Result<Box<dyn Connection>>> {
        Box::pin(async move { self.0.accept(stream).await.map(connection) })
    }
}

fn connection(stream: PeerStream) -> Box<dyn Connection> {
    if stream.is_encrypted() { Box::new(Encrypted(stream)) } else { Box::new(stream.into_socket()) }
}

struct Encrypted(PeerStream);

impl Connection for Encrypted {
    fn address(&self) -> io::Result<SocketAddr> {
        self.0.peer_addr()
    }

    fn adopt(self: Box<Self>) -> io::Result<Box<dyn Connection>> {
        Ok(Box::new(Encrypted(self.0.adopt()?)))
    }

    fn is_encrypted(&self) -> bool {
        true
    }

    fn into_socket(self: Box<Self>) -> io::Result<TcpStream> {
        Ok(self.0.into_socket())
    }
}

impl AsyncRead for Encrypted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl AsyncWrite for Encrypted {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
