//! TLS on the ports for replication and elections (`haTlsMode`).
//!
//! A connection cannot simply begin with a ClientHello. A RocketMQ master reads any eight bytes as the offset that a
//! slave has acknowledged, and would report every synchronous send as replicated from then on. So the two sides first
//! negotiate whether to use TLS:
//!
//! ```text
//! client  OFFER (7)
//! server  ACCEPTED (1)
//! both    TLS handshake
//! server  ACCEPTED (1), encrypted
//! ```
//!
//! A peer port without TLS responds to the offer with its own greeting. A master without TLS waits for an eighth byte,
//! and closes the connection when the client closes its side. Only these two responses lead to plain text; a timeout or
//! a failed handshake never does. The last byte tells a TLS 1.3 client that its certificate was accepted.

use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use raptormq_config::{TlsConfig, TlsMode};
use rustls::AlertDescription;
use rustls::Error::AlertReceived;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;

use super::{ClientTls, PeerStream, ServerTls};
use crate::server::Watch;
use crate::{Client, StartError};

/// Shorter than a slave's report. No report, greeting or hello begins with this byte.
const OFFER: [u8; 7] = *b"\xF7RMQTLS";
/// No hello begins with this byte.
const ACCEPTED: u8 = b'T';
/// How long a client waits for the response to its offer before it closes its side. A later response only costs a
/// second connection.
const OFFER_WAIT: Duration = Duration::from_millis(200);

/// Negotiates TLS between the brokers of a replica group, as client and as server.
///
/// An error of the kind `InvalidData` needs an operator. Its text names the keys, and is the same for each attempt.
pub struct PeerTls {
    server: Arc<ServerTls>,
    connector: Connector,
    _watch: Option<Watch>,
}

/// The client's side of the negotiation.
#[derive(Clone)]
struct Connector {
    tls: ClientTls,
    is_enforcing: bool,
}

/// Finds out at `haListenPort` whether a master uses TLS. Its main port cannot tell: by default that accepts TLS, with
/// a certificate that fails verification.
pub(super) struct MasterProbe {
    connector: Connector,
    ha_address: Box<dyn Fn() -> Option<String> + Send + Sync>,
}

enum OfferResponse {
    Accepted,
    /// Accepted after the client had closed its side.
    AcceptedLate,
    Unsupported,
}

impl PeerTls {
    /// `None` if `mode` is `disabled`. `mode` replaces `tls.server.mode`. Server certificates are reloaded when their
    /// files change.
    ///
    /// # Errors
    /// Keys or certificates cannot be used.
    pub fn new(mode: TlsMode, keys: &TlsConfig) -> Result<Option<PeerTls>, StartError> {
        let Some(server) = ServerTls::new(&TlsConfig { server_mode: mode, ..keys.clone() })? else { return Ok(None) };
        let connector = Connector { tls: ClientTls::new(keys)?, is_enforcing: server.is_enforcing };
        let server = Arc::new(server);
        let watch = Watch::start(&server).transpose().map_err(StartError::Thread)?;
        Ok(Some(PeerTls { server, connector, _watch: watch }))
    }

    /// Negotiates on a new connection to `address` (`host:port`), and replaces that connection if necessary. The caller
    /// limits how long this may take.
    ///
    /// # Errors
    /// The connection or the handshake fails, or the mode is `enforcing` and the other broker does not use TLS.
    pub async fn connect(&self, stream: TcpStream, address: &str) -> io::Result<PeerStream> {
        let peer = stream.peer_addr()?;
        match self.connector.negotiate(stream, address).await? {
            Some(encrypted) => Ok(encrypted),
            None => Ok(PeerStream::new(reconnect(peer).await?, None)),
        }
    }

    /// Negotiates on an accepted connection. The caller limits how long a client may be silent; the handshake has its
    /// own limit.
    ///
    /// # Errors
    /// The connection or the handshake fails, or the mode is `enforcing` and the other broker does not use TLS.
    pub async fn accept(&self, stream: TcpStream) -> io::Result<PeerStream> {
        let mut first = [0];
        if stream.peek(&mut first).await? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        if first[0] == OFFER[0] {
            let limit = self.server.handshake_timeout;
            let timed_out = |_| {
                let ms = limit.as_millis();
                invalid(format!("the TLS handshake took more than tls.server.handshakeTimeoutMillis={ms}"))
            };
            timeout(limit, self.handshake(stream)).await.map_err(timed_out)?
        } else if self.server.is_enforcing {
            Err(invalid(
                "it sent plain text, and this broker has haTlsMode=enforcing; set haTlsMode=permissive there, or here if \
                 it is a RocketMQ broker or an earlier release",
            ))
        } else {
            Ok(PeerStream::new(stream, None))
        }
    }

    /// A client like `client` for a slave's requests to its master. Each of its connections uses TLS if replication
    /// does. `ha_address` returns the `host:port` of the current master's `haListenPort`.
    pub fn master_client(
        &self,
        client: &Client,
        ha_address: impl Fn() -> Option<String> + Send + Sync + 'static,
    ) -> Client {
        let probe = MasterProbe { connector: self.connector.clone(), ha_address: Box::new(ha_address) };
        client.or_with_tls(ClientTls { probe: Some(Arc::new(probe)), ..self.connector.tls.clone() })
    }

    /// A client like `client` that always uses TLS, for brokers whose `haListenPort` is closed or unknown.
    pub fn client(&self, client: &Client) -> Client {
        client.or_with_tls(self.connector.tls.clone())
    }

    async fn handshake(&self, mut stream: TcpStream) -> io::Result<PeerStream> {
        let mut offer = [0; OFFER.len()];
        stream.read_exact(&mut offer).await?;
        if offer != OFFER {
            return Err(invalid("it sent an invalid TLS offer; check which program connects to this port"));
        }
        stream.set_nodelay(true)?;
        stream.write_u8(ACCEPTED).await?;
        let mut session = self.server.session().map_err(io::Error::other)?;
        poll_fn(|context| session.poll_handshake(&mut stream, context)).await.map_err(server_error)?;
        let mut stream = PeerStream::new(stream, Some(session));
        stream.write_u8(ACCEPTED).await?;
        stream.flush().await?;
        Ok(stream)
    }
}

impl Connector {
    /// Returns `None` if the other broker does not use TLS and the mode allows that.
    async fn negotiate(&self, mut stream: TcpStream, address: &str) -> io::Result<Option<PeerStream>> {
        let peer = stream.peer_addr()?;
        match offer(&mut stream).await? {
            OfferResponse::Accepted => {}
            OfferResponse::AcceptedLate => {
                stream = reconnect(peer).await?;
                stream.write_all(&OFFER).await?;
                expect_accepted(stream.read_u8().await?)?;
            }
            OfferResponse::Unsupported if self.is_enforcing => {
                return Err(invalid(
                    "it does not use TLS, and this broker has haTlsMode=enforcing; set haTlsMode=permissive there, or \
                     here if it is a RocketMQ broker or an earlier release",
                ));
            }
            OfferResponse::Unsupported => return Ok(None),
        }
        let mut session = self.tls.for_server(address).session(peer.ip())?;
        poll_fn(|context| session.poll_handshake(&mut stream, context)).await.map_err(client_error)?;
        let mut stream = PeerStream::new(stream, Some(session));
        expect_accepted(stream.read_u8().await.map_err(client_error)?)?;
        Ok(Some(stream))
    }
}

impl MasterProbe {
    pub(super) async fn uses_tls(&self) -> io::Result<bool> {
        let address = (self.ha_address)().ok_or_else(|| io::Error::other("its haListenPort is not known yet"))?;
        let probe = async {
            let stream = crate::connect(&address).await?;
            self.connector.negotiate(stream, &address).await
        };
        let negotiated =
            probe.await.map_err(|error| io::Error::other(format!("at haListenPort {address}: {error}")))?;
        Ok(negotiated.is_some())
    }
}

async fn offer(stream: &mut TcpStream) -> io::Result<OfferResponse> {
    stream.set_nodelay(true)?;
    stream.write_all(&OFFER).await?;
    if let Ok(byte) = timeout(OFFER_WAIT, stream.read_u8()).await {
        return Ok(if byte? == ACCEPTED { OfferResponse::Accepted } else { OfferResponse::Unsupported });
    }
    stream.shutdown().await?;
    match stream.read_u8().await {
        Ok(ACCEPTED) => Ok(OfferResponse::AcceptedLate),
        Err(error) if error.kind() != ErrorKind::UnexpectedEof => Err(error),
        Ok(_) | Err(_) => Ok(OfferResponse::Unsupported),
    }
}

async fn reconnect(peer: SocketAddr) -> io::Result<TcpStream> {
    let socket = if peer.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // This socket may be given the peer port of a member that is down, which must still be able to bind it.
    socket.set_reuseaddr(true)?;
    let stream = socket.connect(peer).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

fn expect_accepted(byte: u8) -> io::Result<()> {
    if byte == ACCEPTED { Ok(()) } else { Err(io::Error::other("unexpected response in the TLS negotiation")) }
}

fn invalid(reason: impl Into<String>) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, reason.into())
}

fn client_error(error: io::Error) -> io::Error {
    explain(
        error,
        "its tls.server.certPath against this broker's tls.client.trustCertPath and tls.client.verifyHostname",
        "this broker's tls.client.certPath against its tls.server.trustCertPath",
    )
}

fn server_error(error: io::Error) -> io::Error {
    explain(
        error,
        "its tls.client.certPath against this broker's tls.server.trustCertPath",
        "this broker's tls.server.certPath against its tls.client.trustCertPath and tls.client.verifyHostname",
    )
}

/// Adds the configuration keys for the rejected certificate: the other broker's, or this broker's if the other sent an
/// alert.
fn explain(error: io::Error, their_keys: &str, our_keys: &str) -> io::Error {
    if error.kind() != ErrorKind::InvalidData {
        return error;
    }
    let (reason, keys) = match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(AlertReceived(AlertDescription::CertificateRequired)) => {
            ("it requires a client certificate".to_owned(), our_keys)
        }
        Some(AlertReceived(_)) => (error.to_string(), our_keys),
        _ => (error.to_string(), their_keys),
    };
    invalid(format!("the TLS handshake (haTlsMode) failed: {reason}; check {keys}"))
}
