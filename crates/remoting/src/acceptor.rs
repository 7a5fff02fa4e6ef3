//! For ports that serve both HTTP/2 and remoting: detects the protocol after any PROXY header and TLS handshake.

use std::future::poll_fn;
use std::io::{self, ErrorKind, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use raptormq_config::TlsConfig;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use crate::StartError;
use crate::proxy_protocol::HEADER_BYTES_MAX;
use crate::resolve::canonical;
use crate::server::Watch;
use crate::socket::{Tcp, keep_alive};
use crate::tls::ServerTls;

/// The start of the HTTP/2 connection preface. Read as a frame length, it exceeds every limit.
pub(crate) const HTTP2_PREFACE_START: [u8; 4] = *b"PRI ";

/// Handles new connections as a [`Server`](crate::Server) does, up to their first plaintext bytes.
pub struct Acceptor {
    tls: Option<Arc<ServerTls>>,
    timeout: Duration,
    _watch: Option<Watch>,
}

/// A connection's plaintext stream, from its first byte. It can be passed to [`Server::adopt`](crate::Server::adopt).
pub struct Accepted {
    /// The remote address of the socket.
    pub peer: SocketAddr,
    /// The client address from the PROXY header, or else `peer`. It is only a claim until a [`Gate`](crate::Gate) has checked it.
    pub client: SocketAddr,
    /// Whether the stream starts with the HTTP/2 preface.
    pub is_http2: bool,
    pub(crate) tcp: Tcp,
}

impl Acceptor {
    /// Offers `h2` in TLS handshakes, and reloads certificates when their files change.
    ///
    /// # Errors
    /// Keys or certificates cannot be used.
    pub fn new(keys: &TlsConfig) -> Result<Acceptor, StartError> {
        let tls = ServerTls::offering(keys, &["h2"])?.map(Arc::new);
        let watch = tls.as_ref().and_then(Watch::start).transpose().map_err(StartError::Thread)?;
        Ok(Acceptor { tls, timeout: Duration::from_millis(keys.server_handshake_timeout_millis), _watch: watch })
    }

    /// For a server that reloads these certificates itself.
    pub(crate) fn sharing(tls: Option<Arc<ServerTls>>) -> Acceptor {
        let timeout = tls.as_ref().map(|tls| tls.handshake_timeout).unwrap_or_default();
        Acceptor { tls, timeout, _watch: None }
    }

    /// Waits for the first plaintext bytes. The caller limits how long a client may be idle; a TLS handshake has its
    /// own timeout.
    ///
    /// # Errors
    /// The connection was closed, or the peer sent invalid data (kind `InvalidData`).
    pub async fn accept(&self, stream: TcpStream) -> io::Result<Accepted> {
        let peer = canonical(stream.peer_addr()?);
        if let Err(error) = keep_alive(&stream) {
            tracing::debug!(%error, "cannot enable TCP keep-alive");
        }
        let mut tcp = Tcp::accepted(stream, self.tls.clone())?;
        let (mut first, mut handshake_end) = (Vec::new(), None);
        poll_fn(|context| {
            let mut buffer = [0; HEADER_BYTES_MAX];
            while first.len() < HTTP2_PREFACE_START.len() {
                match tcp.poll_read(context, &mut buffer)? {
                    Poll::Ready(0) => return Poll::Ready(Err(io::Error::from(ErrorKind::UnexpectedEof))),
                    Poll::Ready(count) => first.extend_from_slice(&buffer[..count]),
                    Poll::Pending if tcp.is_handshaking() => {
                        // If the socket is full, it wakes this task when it becomes writable.
                        let _ = tcp.poll_flush(context)?;
                        let end = handshake_end.get_or_insert_with(|| Box::pin(tokio::time::sleep(self.timeout)));
                        return end.as_mut().poll(context).map(|()| Err(ErrorKind::TimedOut.into()));
                    }
                    Poll::Pending => return Poll::Pending,
                }
            }
            Poll::Ready(Ok(()))
        })
        .await?;
        let is_http2 = first.starts_with(&HTTP2_PREFACE_START);
        tcp.unread = first;
        Ok(Accepted { peer, client: tcp.proxied.unwrap_or(peer), is_http2, tcp })
    }
}

impl Accepted {
    /// Moves it to the caller's runtime.
    ///
    /// # Errors
    /// The runtime cannot register the socket.
    pub fn adopt(self) -> io::Result<Accepted> {
        Ok(Accepted { tcp: self.tcp.convert(TcpStream::into_std)?.convert(TcpStream::from_std)?, ..self })
    }
}

impl AsyncRead for Accepted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(stream) = self.tcp.bare() {
            return Pin::new(stream).poll_read(context, buffer);
        }
        self.tcp.poll_read_buf(context, buffer)
    }
}

impl AsyncWrite for Accepted {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.tcp.poll_write(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.tcp.poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.tcp.poll_flush(context))?;
        self.tcp.finish(context)
    }
}
