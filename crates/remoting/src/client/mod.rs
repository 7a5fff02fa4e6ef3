//! The client: one connection per address, shared by all callers.
//!
//! [`pool`] opens and caches connections; [`link`] is the task that reads and writes one.

mod dial;
mod link;
mod pool;
pub(crate) mod read_budget;
mod read_buffer;
mod silence;
mod tls;
pub(crate) mod versions;

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::command::{Command, Language};
use raptormq_protocol::features::SilentServers;
use raptormq_protocol::frame::{FRAME_BYTES_MAX, Serialization};
use tokio::time::Instant;

use self::pool::Pool;
use self::read_budget::ReadBudget;
use self::versions::Attempt;
use crate::calls::{Begun, Outgoing, ResponseFuture, Timing};
use crate::connection::{EnqueueError, Limit, Settings};
use crate::tls::ClientTls;
use crate::{CallError, CallbackRequest, Connection, InProcess, Output, Request, Response};

/// Handles requests that servers send to a client, and connection events.
pub trait Inbound: Send + Sync + 'static {
    /// Handles a request from the server: writes the response to `out` or keeps a [`Responder`](crate::Responder). Must
    /// not block.
    fn handle(&self, server: &Connection, request: &Command<'_>, out: &mut Output) {
        let _ = server;
        let remark = format!(" request type {} not supported", request.code);
        out.respond(request, ResponseCode::REQUEST_CODE_NOT_SUPPORTED, Some(&remark));
    }

    /// Called when a connection to `address` opens. A returned request is sent one-way before any other. Must not
    /// block.
    fn opening(&self, address: &str) -> Option<Request> {
        let _ = address;
        None
    }

    /// Called when a connection closes. `address` is as the caller wrote it. The next call reconnects.
    fn closed(&self, address: &str, reason: &str) {
        tracing::debug!(address, reason, "connection closed");
    }
}

/// Adds authentication fields to requests.
pub trait Signer: Send + Sync + 'static {
    /// Returns the fields to add to an otherwise complete request.
    fn sign(&self, request: &Request) -> Vec<(&'static str, String)>;

    /// Like [`Signer::sign`], for a request to `address`. This is the method that a [`Client`] calls.
    fn sign_for(&self, address: &str, request: &Request) -> Vec<(&'static str, String)> {
        let _ = address;
        self.sign(request)
    }

    /// The plain body of the response to a `signed` request, if the server has encrypted it for this signer. Only
    /// [`Client::call`] uses it.
    fn unseal(&self, signed: &Request, body: &[u8]) -> Option<Vec<u8>> {
        let _ = (signed, body);
        None
    }
}

impl std::fmt::Debug for dyn Signer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Signer")
    }
}

/// Responds to every server request with REQUEST_CODE_NOT_SUPPORTED.
impl Inbound for () {}

/// Options of a [`Client`].
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// The serialization of outgoing headers.
    pub serialization: Serialization,
    /// The language field of outgoing requests.
    pub language: Language,
    /// Encrypts connections. Default: plaintext.
    pub tls: Option<ClientTls>,
    /// Signs every request. Default: none.
    pub signer: Option<Arc<dyn Signer>>,
    /// Timeout for establishing a connection. Default: 3 s, as in Java.
    pub connect_timeout: Duration,
    /// Whether the timeout of [`Client::call`] starts only when the host name is resolved. For a short-lived process,
    /// which has no later attempt that a slow lookup could serve. Default: false.
    pub awaits_lookups: bool,
    /// A connection without reads or writes for this long is closed. Default: 120 s, as in Java.
    pub idle_timeout: Duration,
    /// Backoff after a failed connection attempt. It doubles with each further failure. Default: 50 ms.
    pub retry_min: Duration,
    /// Maximum backoff. Default: 1 s.
    pub retry_max: Duration,
    /// Maximum size of a frame sent or received, including its length prefix. Default: 16 MiB, as in Java. A
    /// connection on which a whole table was requested, such as all offsets, receives up to 512 MiB.
    pub frame_bytes_max: usize,
    /// Unsent bytes per address above which [`Client::call`] waits and other requests are rejected. Default: 64 MiB.
    pub outbox_bytes_max: usize,
    /// Maximum calls in flight per address; further calls are rejected. Default: 65,535, as in Java.
    pub calls_max: usize,
}

impl Default for ClientOptions {
    fn default() -> Self {
        ClientOptions {
            serialization: Serialization::Json,
            language: Language::RUST,
            tls: None,
            signer: None,
            connect_timeout: Duration::from_secs(3),
            awaits_lookups: false,
            idle_timeout: Duration::from_secs(120),
            retry_min: Duration::from_millis(50),
            retry_max: Duration::from_secs(1),
            frame_bytes_max: FRAME_BYTES_MAX,
            outbox_bytes_max: 64 << 20,
            calls_max: 65_535,
        }
    }
}

impl ClientOptions {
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

/// Calls servers by address. Cheap to clone; dropping the last clone closes the connections. Usable from any tokio
/// runtime with I/O and time enabled; a connection runs on the runtime of the call that opened it.
///
/// A call that times out closes its connection if the server has shown no activity since the call began, and for about
/// a second at least. Other calls on that connection then fail, and the next call reconnects.
#[derive(Clone)]
pub struct Client {
    shared: Arc<Shared>,
}

struct Shared {
    pool: Arc<Pool>,
}

impl Client {
    /// Creates a client that passes server requests to `inbound`. Connections are opened on demand.
    pub fn new(options: ClientOptions, inbound: Arc<dyn Inbound>) -> Client {
        Client { shared: Arc::new(Shared { pool: Arc::new(Pool::new(options, inbound)) }) }
    }

    /// Creates a client whose connections all go to `server` through memory. An address only identifies a connection.
    pub fn in_process(server: InProcess, options: ClientOptions, inbound: Arc<dyn Inbound>) -> Client {
        Client { shared: Arc::new(Shared { pool: Arc::new(Pool::in_process(server, options, inbound)) }) }
    }

    /// A client with the same options and another signer. It has its own connections, and handles no requests of servers.
    #[must_use]
    pub fn with_signer(&self, signer: Arc<dyn Signer>) -> Client {
        Client::new(ClientOptions { signer: Some(signer), ..self.shared.pool.options.clone() }, Arc::new(()))
    }

    /// Lets the other tasks that are ready run before a connection with several calls in flight writes, so that their
    /// requests share the write. For a client that many tasks of a multi-threaded runtime use.
    pub fn coalescing_writes(self) -> Client {
        self.shared.pool.coalesces_writes.store(true, Ordering::Relaxed);
        self
    }

    /// Accepts frames of up to this size from servers, even if [`ClientOptions::frame_bytes_max`] is lower.
    pub fn receiving_up_to(self, frame_bytes: usize) -> Client {
        self.shared.pool.received_bytes_max.store(frame_bytes, Ordering::Relaxed);
        self
    }

    /// Sends a request if that needs no waiting, connecting or signing. Otherwise nothing is sent, and the caller uses
    /// [`Client::call`], which also reports any error. After GO_AWAY, the caller decides whether to retry.
    ///
    /// If an in-process client calls this on one of its server's I/O threads, it makes a *direct call*: the thread's
    /// service handles the request before this returns. That may overtake requests that were sent in another way.
    #[inline]
    pub fn try_begin(&self, address: &str, call: &Outgoing<'_>) -> Option<Begun> {
        let pool = &self.shared.pool;
        if pool.options.signer.is_some() {
            return None;
        }
        let (id, find) = (Arc::as_ptr(pool).addr(), || pool.open_link(address));
        match pool.server.as_ref().and_then(|server| server.call_directly(id, address, find, call)) {
            None => find()?.try_begin(call).map(Begun::Waiting),
            direct => direct,
        }
    }

    /// Sends a request to `address` (`host:port`) and waits for the response. `timeout` includes the time to connect.
    /// The request is retried once on a new connection if the server responds with GO_AWAY, or if the connection closed
    /// just before the request was sent.
    /// The timeout starts again with every 256 KiB of a table that arrives in parts.
    ///
    /// The response is REQUEST_CODE_NOT_SUPPORTED if the server is an old RocketMQ that would send none.
    pub async fn call(&self, address: &str, request: Request, timeout: Duration) -> Result<Response, CallError> {
        if self.awaits_lookups() && self.connection(address).is_none() {
            Box::pin(pool::addresses_of(address)).await?;
        }

        let timing = Timing::new(Instant::now(), timeout);
        match self.attempt(address, &request, timing).await {
            Ok(response) if response.code == ResponseCode::GO_AWAY => {}
            Err(CallError::Lost { sent: false, .. }) => {}
            result => return result,
        }
        self.attempt(address, &request, timing).await
    }

    async fn attempt(&self, address: &str, request: &Request, timing: Timing) -> Result<Response, CallError> {
        let link = self.link(address, request.code, timing).await?;
        let attempt = Attempt { link: &link, address, timing };
        if let Some(silent) = SilentServers::of(request.code)
            && !link.is_in_process()
            && link.server_version().is_none_or(|version| silent.include(version))
        {
            return Box::pin(self.exchange_or_probe(attempt, request, silent)).await;
        }
        self.exchange(attempt, request).await
    }

    async fn exchange(&self, attempt: Attempt<'_>, request: &Request) -> Result<Response, CallError> {
        let Attempt { link, address, timing } = attempt;
        let signed = self.shared.pool.signed(address, request);
        let begun = link.begin_or_wait(&signed, timing, &[Limit::Bytes]).await;
        let pending = begun.map_err(|error| self.explain(error, address, request.code))?;
        let mut response = pending.await.map_err(|why| why.explain(address, request.code, timing.timeout()))?;
        link.note_server_version(response.version);
        if let Some(signer) = &self.shared.pool.options.signer {
            response.set_unsealed(signer.unseal(&signed, &response.body));
        }
        Ok(response)
    }

    /// Queues a request for `address` and returns as soon as a connection is open, so that consecutive requests are
    /// pipelined. The returned call waits for the response until `timeout` has passed from now. After GO_AWAY the
    /// connection carries no further requests, and the caller decides whether to retry.
    pub async fn begin(&self, address: &str, request: &Request, timeout: Duration) -> Result<PendingCall, CallError> {
        let timing = Timing::new(Instant::now(), timeout);
        match self.begin_by(address, request, timing).await {
            Err(CallError::Lost { sent: false, .. }) => self.begin_by(address, request, timing).await,
            result => result,
        }
    }

    async fn begin_by(&self, address: &str, request: &Request, timing: Timing) -> Result<PendingCall, CallError> {
        let link = self.link(address, request.code, timing).await?;
        let pending = link
            .begin(&self.shared.pool.signed(address, request), timing)
            .map_err(|error| self.explain(error, address, request.code))?;
        Ok(PendingCall { address: address.into(), code: request.code, timeout: timing.timeout(), pending })
    }

    /// Like [`Client::begin`], but delivers the response to a callback, without a copy and without a waiting task.
    /// `timeout` counts from `began`. A request that was not sent is returned with the error.
    pub async fn begin_with_callback<T: CallbackRequest>(
        &self,
        address: &str,
        mut callback_request: Box<T>,
        began: Instant,
        timeout: Duration,
    ) -> Result<(), (CallError, Box<T>)> {
        let (code, timing) = (callback_request.code(), Timing::new(began, timeout));
        let mut is_second = false;
        loop {
            let link = match self.link(address, code, timing).await {
                Ok(link) => link,
                Err(error) => return Err((error, callback_request)),
            };
            let begun = match &self.shared.pool.options.signer {
                None => link.begin_with_callback(callback_request, timing),
                Some(signer) => {
                    let request =
                        Request::new(code).header(&callback_request.header()).body(callback_request.body().clone());
                    link.begin_signed_with_callback(callback_request, &with_signature(signer, address, request), timing)
                }
            };
            match begun {
                Ok(()) => return Ok(()),
                // The connection closed after it was taken from the pool.
                Err((EnqueueError::Ended(_), back)) if !is_second => (callback_request, is_second) = (back, true),
                Err((error, back)) => return Err((self.explain(error, address, code), back)),
            }
        }
    }

    fn explain(&self, error: EnqueueError, address: &str, code: RequestCode) -> CallError {
        error.explain(address.to_owned(), code, self.shared.pool.options.frame_bytes_max)
    }

    /// Sends a one-way request. An error means that it was not sent; success does not mean that it arrived.
    pub async fn oneway(&self, address: &str, request: &Request) -> Result<(), CallError> {
        let timeout = self.shared.pool.options.connect_timeout;
        let timing = Timing::new(Instant::now(), timeout);
        let signed = self.shared.pool.signed(address, request);
        match self.link(address, request.code, timing).await?.oneway(&signed) {
            // The connection closed after it was taken from the pool.
            Err(CallError::Lost { .. }) => self.link(address, request.code, timing).await?.oneway(&signed),
            result => result,
        }
    }

    /// Sends a one-way request on the connection that a server's request arrived on.
    pub fn oneway_on(&self, connection: &Connection, request: &Request) -> Result<(), CallError> {
        let pool = &self.shared.pool;
        let Some(signer) = &pool.options.signer else { return connection.oneway(request) };
        connection.oneway(&with_signature(signer, &pool.address_of(connection), request.clone()))
    }

    async fn link(&self, address: &str, code: RequestCode, timing: Timing) -> Result<Connection, CallError> {
        let pool = &self.shared.pool;
        if let Some(link) = pool.open_link(address) {
            return Ok(link);
        }
        let expired = |_| match crate::pending_lookup(address) {
            Some(reason) => CallError::Connect { address: address.to_owned(), reason },
            None => CallError::Timeout { address: address.to_owned(), code, timeout: timing.timeout(), sent: false },
        };
        tokio::time::timeout_at(timing.deadline, pool.connect(address, code)).await.map_err(expired)?
    }

    /// See [`ClientOptions::awaits_lookups`].
    pub fn awaits_lookups(&self) -> bool {
        self.shared.pool.options.awaits_lookups
    }

    /// The connection to `address`, if one is open.
    pub fn connection(&self, address: &str) -> Option<Connection> {
        self.shared.pool.open_link(address)
    }

    /// The local address of the connection to `address`, if one is open.
    pub fn local_addr(&self, address: &str) -> Option<SocketAddr> {
        self.connection(address).map(|link| link.local_addr())
    }

    /// Closes the connection to `address` after its queued requests are sent.
    pub fn disconnect(&self, address: &str) {
        if let Some(link) = self.connection(address) {
            self.shared.pool.retire(address, &link);
        }
    }

    /// Closes all connections after their queued requests are sent. Later calls fail.
    pub fn close(&self) {
        self.shared.pool.close();
    }

    /// For a process with many clients. The client's future connections read large responses within `budget`, and free the
    /// memory of each with that response. Otherwise every idle connection would keep megabytes for the next one.
    pub fn share_read_budget(&self, budget: &ReadBudget) {
        self.shared.pool.read_budget.get_or_init(|| budget.clone());
    }
}

/// Adds the signer's fields to the request.
fn with_signature(signer: &Arc<dyn Signer>, address: &str, request: Request) -> Request {
    let add = |request: Request, (key, value): (&str, String)| request.field(key, &value);
    signer.sign_for(address, &request).into_iter().fold(request, add)
}

/// A call in flight: a future of its response. Dropping it discards the response but does not cancel the request.
#[must_use = "the response is lost unless the call is awaited"]
pub struct PendingCall {
    address: Box<str>,
    code: RequestCode,
    timeout: Duration,
    pending: ResponseFuture,
}

impl Future for PendingCall {
    type Output = Result<Response, CallError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let response = ready!(Pin::new(&mut self.pending).poll(context));
        Poll::Ready(response.map_err(|why| why.explain(&*self.address, self.code, self.timeout)))
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.pool.close();
    }
}
