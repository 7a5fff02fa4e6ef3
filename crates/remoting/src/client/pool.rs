//! Opens connections on demand and caches one per address.

use std::borrow::Cow;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use foldhash::HashMap;
use parking_lot::Mutex;
use raptormq_config::backoff::Backoff;
use raptormq_protocol::code::RequestCode;
use tokio::net::TcpStream;
use tokio::time::Instant;

use super::read_budget::ReadBudget;
use super::{ClientOptions, Inbound, with_signature};
use super::{dial, link};
use crate::calls::TIMEOUT_MAX;
use crate::connection::{Endpoints, Notifier};
use crate::socket::Socket;
use crate::{CallError, ClientTls, Connection, InProcess, Request};

/// Above this many cached addresses, those without a connection are evicted.
const ADDRESSES_MAX: usize = 1024;

pub(super) struct Pool {
    pub(super) options: ClientOptions,
    pub(super) inbound: Arc<dyn Inbound>,
    /// The target of all connections, for an in-process client.
    pub(super) server: Option<InProcess>,
    /// See [`Client::coalescing_writes`](super::Client::coalescing_writes).
    pub(super) coalesces_writes: AtomicBool,
    /// See [`Client::share_read_budget`](super::Client::share_read_budget).
    pub(super) read_budget: OnceLock<ReadBudget>,
    /// See [`Client::receiving_up_to`](super::Client::receiving_up_to). Zero unless that was called.
    pub(super) received_bytes_max: AtomicUsize,
    next_id: AtomicU64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    closed: bool,
    slots: HashMap<Box<str>, Arc<Slot>>,
}

/// The state of one address.
#[derive(Default)]
struct Slot {
    /// Held by the caller that is connecting; the others wait for its result.
    connecting: tokio::sync::Mutex<Reconnect>,
    link: Mutex<Option<Connection>>,
}

/// The backoff state after failed connection attempts.
#[derive(Default)]
struct Reconnect {
    /// Consecutive failed attempts.
    attempts: u32,
    retry_at: Option<Instant>,
    reason: String,
}

impl Pool {
    pub(super) fn new(options: ClientOptions, inbound: Arc<dyn Inbound>) -> Pool {
        Pool {
            options,
            inbound,
            server: None,
            coalesces_writes: false.into(),
            read_budget: OnceLock::new(),
            received_bytes_max: 0.into(),
            next_id: AtomicU64::new(1),
            state: Mutex::default(),
        }
    }

    pub(super) fn in_process(server: InProcess, options: ClientOptions, inbound: Arc<dyn Inbound>) -> Pool {
        Pool { server: Some(server), ..Pool::new(options, inbound) }
    }

    /// The connection to `address`, if it is open.
    pub(super) fn open_link(&self, address: &str) -> Option<Connection> {
        let state = self.state.lock();
        let link = state.slots.get(address)?.link.lock();
        link.clone()
    }

    /// Returns the connection to `address`, opening it if necessary.
    pub(super) async fn connect(self: &Arc<Self>, address: &str, code: RequestCode) -> Result<Connection, CallError> {
        let closed = || CallError::Closed { address: address.to_owned(), code };
        let slot = self.slot(address).ok_or_else(closed)?;
        let mut reconnect = slot.connecting.lock().await;
        if let Some(link) = slot.link.lock().clone() {
            return Ok(link);
        }
        let connect_error = |reason: String| CallError::Connect { address: address.to_owned(), reason };
        if let Some(wait) = reconnect.retry_at.and_then(|at| at.checked_duration_since(Instant::now())) {
            return Err(connect_error(format!("{}; next attempt in {} ms", reconnect.reason, wait.as_millis())));
        }
        let (socket, link) = match self.open(address).await {
            Ok(opened) => opened,
            Err(error) => {
                if let CallError::Connect { reason, .. } = &error {
                    reconnect.record_failure(reason, &self.options);
                }
                return Err(error);
            }
        };
        *reconnect = Reconnect::default();
        self.start(address, socket, &link);
        *slot.link.lock() = Some(link.clone());
        if self.state.lock().closed {
            link.close("the client is closed");
            return Err(closed());
        }
        Ok(link)
    }

    /// Signs the request if the client has a signer.
    pub(super) fn signed<'r>(&self, address: &str, request: &'r Request) -> Cow<'r, Request> {
        let Some(signer) = &self.options.signer else { return Cow::Borrowed(request) };
        Cow::Owned(with_signature(signer, address, request.clone()))
    }

    /// The address that `link` was opened with, or its socket address if it is no longer in the pool.
    pub(super) fn address_of(&self, link: &Connection) -> String {
        let state = self.state.lock();
        let slot = state.slots.iter().find(|(_, slot)| slot.link.lock().as_ref() == Some(link));
        slot.map_or_else(|| link.peer_addr().to_string(), |(address, _)| address.to_string())
    }

    fn slot(&self, address: &str) -> Option<Arc<Slot>> {
        let mut state = self.state.lock();
        if state.closed {
            return None;
        }
        if let Some(slot) = state.slots.get(address) {
            return Some(slot.clone());
        }
        if state.slots.len() >= ADDRESSES_MAX {
            state.slots.retain(|_, slot| Arc::strong_count(slot) > 1 || slot.link.lock().is_some());
        }
        let slot = Arc::<Slot>::default();
        state.slots.insert(address.into(), slot.clone());
        Some(slot)
    }

    async fn open(&self, address: &str) -> Result<(Socket, Connection), CallError> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let new_link =
            |endpoints| Connection::new(endpoints, self.options.settings(), Notifier::Task(Mutex::default()));
        if let Some(server) = &self.server {
            let ended =
                || CallError::Connect { address: address.to_owned(), reason: "the server has stopped".to_owned() };
            let link = new_link(Endpoints::in_process(id));
            return Ok((Socket::Pipe(server.connect(link.clone()).ok_or_else(ended)?), link));
        }
        let candidates = addresses_of(address).await?;
        let tls = self.options.tls.as_ref().map(|tls| tls.for_server(address));
        let attempts = candidates.into_iter().map(|candidate| socket(id, candidate, tls.clone()));
        let opened = dial::first(attempts, self.options.connect_timeout).await;
        let (socket, endpoints) =
            opened.map_err(|reason| CallError::Connect { address: address.to_owned(), reason })?;
        Ok((socket, new_link(endpoints)))
    }

    fn start(self: &Arc<Self>, address: &str, socket: Socket, link: &Connection) {
        if let Some(first) = self.inbound.opening(address) {
            // A direct call could overtake it.
            link.bar_direct_calls();
            if let Err(error) = link.oneway(&self.signed(address, &first)) {
                tracing::warn!(address, %error, "cannot send the first request of a connection");
            }
        }
        tokio::spawn(link::drive(link.clone(), socket, address.into(), self.clone()));
    }

    /// Removes `link` from the pool, so that the next call opens another connection. It closes once the calls in flight
    /// have completed.
    pub(super) fn retire(&self, address: &str, link: &Connection) {
        self.forget(address, link);
        link.close_when_drained();
    }

    /// Removes `link` from the pool.
    pub(super) fn forget(&self, address: &str, link: &Connection) {
        link.bar_direct_calls();
        let state = self.state.lock();
        if let Some(slot) = state.slots.get(address) {
            slot.link.lock().take_if(|known| known == link);
        }
    }

    pub(super) fn close(&self) {
        let slots = {
            let mut state = self.state.lock();
            state.closed = true;
            std::mem::take(&mut state.slots)
        };
        for slot in slots.into_values() {
            if let Some(link) = slot.link.lock().take() {
                link.close("the client is closed");
            }
        }
    }
}

pub(super) async fn addresses_of(address: &str) -> Result<Vec<SocketAddr>, CallError> {
    let unknown = |error: io::Error| CallError::Address { address: address.to_owned(), reason: error.to_string() };
    crate::resolve(address).await.map_err(unknown)
}

/// Connects to one address and completes the TLS handshake, if any.
async fn socket(id: u64, address: SocketAddr, tls: Option<ClientTls>) -> io::Result<(Socket, Endpoints)> {
    let stream = TcpStream::connect(address).await?;
    let endpoints =
        Endpoints { id, address: stream.peer_addr()?, local: stream.local_addr()?, listener: 0, is_in_process: false };
    Ok((Socket::connected(stream, tls.as_ref()).await?, endpoints))
}

impl Reconnect {
    fn record_failure(&mut self, reason: &str, options: &ClientOptions) {
        let wait = Backoff { min: options.retry_min, max: options.retry_max }.nth(self.attempts);
        self.attempts += 1;
        self.retry_at = Some(Instant::now() + wait.clamp(Duration::from_millis(1), TIMEOUT_MAX));
        self.reason = reason.to_owned();
    }
}
