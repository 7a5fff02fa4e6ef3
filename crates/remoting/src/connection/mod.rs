//! The shared handle of a connection: its addresses, and an outbox that any thread can write to.
//!
//! The *owner* of a connection is the task that does its I/O.

mod direct;
pub(crate) mod parts;
pub(crate) mod responder;
mod wait_queue;

use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::command::{Command, Head, Language, Version};
use raptormq_protocol::features::Feature;
use raptormq_protocol::frame::Serialization;
use raptormq_protocol::tables::returns_table;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::Instant;

use self::direct::DirectEnd;
pub use self::responder::Responder;
use self::wait_queue::WaitQueue;
use crate::calls::{Calls, NoResponse, Outgoing, Recipient, ResponseFuture, Timing, Waiter};
use crate::message::{self, ExtraField};
use crate::unsent::{SCARCE_OUTPUT_BYTES, Unsent, UnsentBudget};
use crate::{CallError, CallbackRequest, Exchange, Output, Request, Response};

/// A connection to a peer, on the client or the server side. Cheap to clone; does not keep the socket open.
#[derive(Clone)]
pub struct Connection {
    peer: Arc<Peer>,
}

pub(crate) struct Peer {
    id: u64,
    address: SocketAddr,
    local: SocketAddr,
    listener: usize,
    is_in_process: bool,
    settings: Settings,
    /// The largest frame of a [part](parts).
    part_bytes: usize,
    /// An outbox with no more than this is within all limits, and is not charged.
    free_bytes: usize,
    received_bytes_max: AtomicUsize,
    partly_sent_bytes: AtomicU64,
    notifier: Notifier,
    /// Whether the owner has been notified and has not checked the outbox yet.
    notified: AtomicBool,
    outbox: Mutex<Outbox>,
    waiting: WaitQueue,
    /// The client address from a PROXY header.
    proxied: OnceLock<SocketAddr>,
    direct: DirectEnd,
    /// The highest version in the responses to a client's calls; negative before the first. A proxy's own version thus
    /// prevails over those of the brokers whose responses it relays.
    server_version: AtomicI32,
    /// The language of the settings, or a substitute if the server does not know that.
    language: AtomicU8,
}

/// Settings shared by all connections of one server or client.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    pub(crate) serialization: Serialization,
    pub(crate) language: Language,
    pub(crate) frame_bytes_max: usize,
    /// Maximum bytes queued in an outbox.
    pub(crate) outbox_bytes_max: usize,
    /// Maximum calls in flight.
    pub(crate) calls_max: usize,
}

/// The identity and addresses of a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Endpoints {
    pub(crate) id: u64,
    pub(crate) address: SocketAddr,
    pub(crate) local: SocketAddr,
    /// On a server, the index of the listener.
    pub(crate) listener: usize,
    pub(crate) is_in_process: bool,
}

impl Endpoints {
    /// The endpoints of an in-process connection.
    pub(crate) fn in_process(id: u64) -> Endpoints {
        let address = SocketAddr::from(([127, 0, 0, 1], 0));
        Endpoints { id, address, local: address, listener: 0, is_in_process: true }
    }
}

/// How the owner of a connection is notified of data in its outbox.
pub(crate) enum Notifier {
    /// A server's I/O thread owns many connections, so the connection ID is put in its mailbox.
    Mailbox(Arc<Mailbox>),
    /// A client connection has a dedicated task.
    Task(Mutex<Option<Waker>>),
}

/// IDs of an I/O thread's connections whose outboxes have new data.
#[derive(Debug)]
pub(crate) struct Mailbox {
    notified: Mutex<Vec<u64>>,
    turn: Waker,
    /// One permit for each byte by which the server's outboxes together may exceed their limits.
    overflow: Arc<Semaphore>,
    unsent: Arc<UnsentBudget>,
}

impl Mailbox {
    /// `turn` wakes the task that ends the thread's turn.
    pub(crate) fn new(turn: Waker, overflow: Arc<Semaphore>, unsent: Arc<UnsentBudget>) -> Mailbox {
        Mailbox { notified: Mutex::new(Vec::new()), turn, overflow, unsent }
    }

    /// Wakes the task that ends the thread's turn.
    pub(crate) fn wake(&self) {
        self.turn.wake_by_ref();
    }

    /// Swaps the collected IDs into `ids`, which must be empty.
    pub(crate) fn collect(&self, ids: &mut Vec<u64>) {
        debug_assert!(ids.is_empty(), "the previously collected IDs have been handled");
        std::mem::swap(&mut *self.notified.lock(), ids);
    }
}

struct Outbox {
    output: Output,
    /// On a server: the memory of `output`, once that is large.
    unsent: Option<Unsent>,
    /// The bytes of the first response in `output` that are mapped or shared. They do not count against the limit.
    exempt_bytes: usize,
    /// Permits for the bytes of `output` that exceed the limit.
    overflow: Option<OwnedSemaphorePermit>,
    /// Permits for excess bytes that the owner has collected and is sending.
    overflow_collected: Option<OwnedSemaphorePermit>,
    /// Where the deferred response to a direct call is written.
    direct_output: Option<Box<Output>>,
    calls: Calls,
    /// Why the connection was closed. Nothing more is accepted once this is set.
    end: Option<String>,
    /// Tells the owner to close the connection.
    close: Option<Close>,
    /// Tells the owner to close the connection once no call is in flight.
    retired: bool,
}

/// A request to close a connection.
#[derive(Clone, Debug)]
pub(crate) struct Close {
    pub(crate) reason: String,
    /// Whether to discard pending output.
    pub(crate) immediate: bool,
}

/// While this much output is pending, the outbox is not collected, so that its limit takes effect.
pub(crate) const COLLECT_BYTES_MAX: usize = 1 << 20;

/// A per-connection limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Limit {
    Calls,
    Bytes,
}

/// Why a request could not be queued.
#[derive(Debug)]
pub(crate) enum EnqueueError {
    Busy(Limit),
    TooLong(usize),
    Ended(String),
}

impl Connection {
    pub(crate) fn new(endpoints: Endpoints, settings: Settings, notifier: Notifier) -> Connection {
        let outbox = Outbox {
            output: Output::new(settings.serialization),
            unsent: None,
            exempt_bytes: 0,
            overflow: None,
            overflow_collected: None,
            direct_output: None,
            calls: Calls::default(),
            end: None,
            close: None,
            retired: false,
        };
        let Endpoints { id, address, local, listener, is_in_process } = endpoints;
        let part_bytes = parts::PART_BYTES.min(settings.frame_bytes_max).min(settings.outbox_bytes_max);
        let peer = Peer {
            id,
            address,
            local,
            listener,
            is_in_process,
            settings,
            part_bytes,
            free_bytes: part_bytes.min(SCARCE_OUTPUT_BYTES),
            received_bytes_max: settings.frame_bytes_max.into(),
            partly_sent_bytes: 0.into(),
            notifier,
            notified: false.into(),
            outbox: Mutex::new(outbox),
            waiting: WaitQueue::new(),
            proxied: OnceLock::new(),
            direct: DirectEnd::default(),
            server_version: AtomicI32::new(-1),
            language: settings.language.0.into(),
        };
        Connection { peer: Arc::new(peer) }
    }

    /// Creates an empty output with this connection's serialization.
    pub(crate) fn new_output(&self) -> Output {
        Output::new(self.peer.settings.serialization)
    }

    /// An ID that is unique within this server or client and never reused.
    pub fn id(&self) -> u64 {
        self.peer.id
    }

    /// The remote address of the socket.
    pub fn peer_addr(&self) -> SocketAddr {
        self.peer.address
    }

    /// The client address from a load balancer's PROXY header, or else the remote address. Any peer in a private
    /// network can claim any address, so do not authorize by this alone.
    pub fn client_addr(&self) -> SocketAddr {
        *self.peer.proxied.get().unwrap_or(&self.peer.address)
    }

    pub(crate) fn set_client_addr(&self, address: SocketAddr) {
        self.peer.proxied.get_or_init(|| address);
    }

    /// The local address of the socket.
    pub fn local_addr(&self) -> SocketAddr {
        self.peer.local
    }

    /// On a server, the index in [`ServerOptions::listen`](crate::ServerOptions::listen) of the port that the peer
    /// connected to.
    pub fn listener(&self) -> usize {
        self.peer.listener
    }

    /// Whether it was opened through an [`InProcess`](crate::InProcess). No peer on a socket can make this true.
    pub fn is_in_process(&self) -> bool {
        self.peer.is_in_process
    }

    /// Whether the connection is closed. It may close at any time after this returns `false`.
    pub fn is_closed(&self) -> bool {
        self.peer.outbox.lock().end.is_some()
    }

    /// On a server, the bytes of all writes that left some output behind. It grows while a slow peer reads.
    pub fn partly_sent_bytes(&self) -> u64 {
        self.peer.partly_sent_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn note_partly_sent(&self, bytes: usize) {
        self.peer.partly_sent_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Creates a handle for responding later, from any thread.
    pub fn responder(&self, to: impl Into<Exchange>) -> Responder {
        Responder::new(self.clone(), to.into())
    }

    /// Queues a one-way request. Success does not mean that it arrived.
    pub fn oneway(&self, request: &Request) -> Result<(), CallError> {
        let sent = self.admit(request.size_hint(), false).map(|outbox| self.put_request(outbox, request, None, None));
        sent.map(drop).map_err(|error| self.call_error(error, request))
    }

    /// Sends a request and waits for its response. `timeout` includes any wait for capacity while too much is in
    /// flight.
    pub async fn call(&self, request: Request, timeout: Duration) -> Result<Response, CallError> {
        let timing = Timing::new(Instant::now(), timeout);
        let begun = self.begin_or_wait(&request, timing, &[Limit::Calls, Limit::Bytes]).await;
        let pending = begun.map_err(|error| self.call_error(error, &request))?;
        let response = tokio::time::timeout_at(timing.deadline, pending).await.unwrap_or(Err(NoResponse::Timeout));
        response.map_err(|why| why.explain(self.peer.address.to_string(), request.code, timeout))
    }

    /// Closes the connection as soon as no call is in flight.
    pub(crate) fn close_when_drained(&self) {
        self.bar_direct_calls();
        self.peer.outbox.lock().retired = true;
        self.notify();
    }

    /// Returns a reason to close once the connection is retired and no call is in flight.
    pub(crate) fn close_if_drained(&self) -> Option<String> {
        let outbox = self.peer.outbox.lock();
        (outbox.retired && outbox.calls.len() == 0 && outbox.output.is_empty()).then(|| "no longer needed".to_owned())
    }

    /// Closes the connection after its queued output is sent. `reason` is for the log.
    pub fn close(&self, reason: &str) {
        self.bar_direct_calls();
        let mut outbox = self.peer.outbox.lock();
        if outbox.end.is_none() && outbox.close.is_none() {
            outbox.close = Some(Close { reason: reason.to_owned(), immediate: false });
            drop(outbox);
            self.notify();
        }
    }

    /// Closes the connection without sending its queued output.
    pub fn abort(&self, reason: &str) {
        self.bar_direct_calls();
        self.peer.outbox.lock().close = Some(Close { reason: reason.to_owned(), immediate: true });
        self.notify();
        // It may be waiting for the socket.
        self.wake_owner();
    }

    /// Sends a request and returns a future of its response. The future has no timer: the deadline is enforced by
    /// whoever calls [`Connection::take_expired`], or by the caller.
    pub(crate) fn begin(&self, request: &Request, timing: Timing) -> Result<ResponseFuture, EnqueueError> {
        if returns_table(request.code) && matches!(self.peer.notifier, Notifier::Task(_)) {
            return self.begin_table(request, timing);
        }
        self.admit(request.size_hint(), true).map(|outbox| self.put_call(outbox, request, None, timing))
    }

    /// Like [`Connection::begin`], but does not overtake calls that are waiting for capacity.
    pub(crate) fn try_begin(&self, call: &Outgoing<'_>) -> Option<ResponseFuture> {
        let field = call.receiver.filter(|(key, _)| call.request.fields.get(key).is_none());
        let outbox =
            self.admit(call.request.size_hint_with(field), true).ok().filter(|_| self.peer.waiting.is_empty())?;
        Some(self.put_call(outbox, call.request, field, Timing::new(call.began, call.timeout)))
    }

    /// Sends a request whose response goes to a callback. A rejected request is returned with the error.
    pub(crate) fn begin_with_callback<T: CallbackRequest>(
        &self,
        callback_request: Box<T>,
        timing: Timing,
    ) -> Result<(), (EnqueueError, Box<T>)> {
        let header = callback_request.header();
        let bytes = message::size_hint(&header, callback_request.body());
        let mut outbox = match self.admit(bytes, true) {
            Ok(outbox) => outbox,
            Err(error) => {
                drop(header);
                return Err((error, callback_request));
            }
        };
        let opaque = outbox.calls.free_opaque();
        let head = self.head(Head::request(callback_request.code().0, opaque));
        message::write_header(&mut outbox.output, head, &header, callback_request.body());
        drop(header);
        self.put(outbox, opaque, Some(Waiter { timing, recipient: Recipient::Callback(callback_request) }));
        Ok(())
    }

    /// Like [`Connection::begin_with_callback`], for a signed request.
    pub(crate) fn begin_signed_with_callback<T: CallbackRequest>(
        &self,
        callback_request: Box<T>,
        signed: &Request,
        timing: Timing,
    ) -> Result<(), (EnqueueError, Box<T>)> {
        match self.admit(signed.size_hint(), true) {
            Ok(outbox) => {
                self.put_request(
                    outbox,
                    signed,
                    None,
                    Some(Waiter { timing, recipient: Recipient::Callback(callback_request) }),
                );
                Ok(())
            }
            Err(error) => Err((error, callback_request)),
        }
    }

    /// Locks the outbox if it can accept a request of about `bytes` bytes.
    fn admit(&self, bytes: usize, is_call: bool) -> Result<MutexGuard<'_, Outbox>, EnqueueError> {
        let settings = &self.peer.settings;
        if bytes > settings.frame_bytes_max {
            return Err(EnqueueError::TooLong(bytes));
        }
        let outbox = self.peer.outbox.lock();
        if let Some(reason) = outbox.end.as_ref().or(outbox.close.as_ref().map(|close| &close.reason)) {
            return Err(EnqueueError::Ended(reason.clone()));
        }
        if is_call && outbox.calls.len() >= settings.calls_max {
            return Err(EnqueueError::Busy(Limit::Calls));
        }
        // An empty outbox accepts one request of any size.
        if !outbox.output.is_empty() && outbox.output.len() + bytes > settings.outbox_bytes_max {
            return Err(EnqueueError::Busy(Limit::Bytes));
        }
        Ok(outbox)
    }

    /// The language field of this end's requests.
    #[inline]
    pub(crate) fn language(&self) -> Language {
        Language(self.peer.language.load(Ordering::Relaxed))
    }

    pub(crate) fn server_version(&self) -> Option<Version> {
        let number = self.peer.server_version.load(Ordering::Acquire);
        (number >= 0).then_some(Version(number))
    }

    pub(crate) fn note_server_version(&self, version: Version) {
        if version.0 <= self.peer.server_version.load(Ordering::Relaxed) {
            return;
        }
        let own = self.peer.settings.language;
        let is_unknown = own == Language::RUST && !Feature::RustLanguage.is_in(version);
        let language = if is_unknown { Language::OTHER } else { own };
        self.peer.language.store(language.0, Ordering::Relaxed);
        self.peer.server_version.fetch_max(version.0, Ordering::Release);
    }

    fn head<'h>(&self, head: Head<'h>) -> Head<'h> {
        Head { language: self.language(), ..head }
    }

    fn put_call(
        &self,
        outbox: MutexGuard<'_, Outbox>,
        request: &Request,
        field: ExtraField<'_>,
        timing: Timing,
    ) -> ResponseFuture {
        let (sender, receiver) = oneshot::channel();
        let waiter = Waiter { timing, recipient: Recipient::Future(sender) };
        ResponseFuture::new(self.clone(), self.put_request(outbox, request, field, Some(waiter)), receiver)
    }

    /// Writes a request to the outbox and returns its opaque. Without a `waiter`, the request is one-way.
    fn put_request(
        &self,
        mut outbox: MutexGuard<'_, Outbox>,
        request: &Request,
        field: ExtraField<'_>,
        waiter: Option<Waiter>,
    ) -> i32 {
        let opaque = outbox.calls.free_opaque();
        let head = match waiter {
            Some(_) => Head::request(request.code.0, opaque),
            None => Head::oneway(request.code.0, opaque),
        };
        message::write(&mut outbox.output, self.head(head), &request.fields, field, &request.body);
        self.put(outbox, opaque, waiter);
        opaque
    }

    /// Registers the call, if any, and notifies the owner of the new data.
    fn put(&self, mut outbox: MutexGuard<'_, Outbox>, opaque: i32, waiter: Option<Waiter>) {
        if let Some(waiter) = waiter {
            outbox.calls.insert(opaque, waiter);
        }
        drop(outbox);
        self.notify();
    }

    /// Unregisters a call whose response is no longer needed.
    pub(crate) fn forget_call(&self, opaque: i32) {
        let forgotten = self.peer.outbox.lock().calls.remove(opaque);
        drop(forgotten);
        self.peer.waiting.wake();
    }

    fn call_error(&self, error: EnqueueError, request: &Request) -> CallError {
        error.explain(self.peer.address.to_string(), request.code, self.peer.settings.frame_bytes_max)
    }

    /// Notifies the owner to check the outbox, unless a notification is already pending.
    fn notify(&self) {
        if !self.peer.notified.swap(true, Ordering::AcqRel) {
            self.wake_owner();
        }
    }

    fn wake_owner(&self) {
        match &self.peer.notifier {
            Notifier::Mailbox(mailbox) => {
                mailbox.notified.lock().push(self.peer.id);
                mailbox.turn.wake_by_ref();
            }
            Notifier::Task(waker) => {
                if let Some(waker) = &*waker.lock() {
                    waker.wake_by_ref();
                }
            }
        }
    }

    /// Registers the owner's task, to be woken when the outbox has data.
    pub(crate) fn register_waker(&self, waker: &Waker) {
        if let Notifier::Task(slot) = &self.peer.notifier {
            let mut slot = slot.lock();
            if !slot.as_ref().is_some_and(|known| known.will_wake(waker)) {
                *slot = Some(waker.clone());
            }
        }
    }

    /// Appends the outbox to `output`, if that `has_capacity`. Returns the close request, if there is one.
    pub(crate) fn collect(&self, output: &mut Output, has_capacity: bool) -> Option<Close> {
        if !self.is_notified() {
            return None;
        }
        if has_capacity {
            self.peer.notified.swap(false, Ordering::AcqRel);
        }
        let mut outbox = self.peer.outbox.lock();
        let close = outbox.close.clone();
        if has_capacity {
            if !outbox.output.is_empty() {
                output.append(&mut outbox.output);
            }
            outbox.unsent = None;
            outbox.exempt_bytes = 0;
            outbox.overflow_collected = outbox.overflow.take();
            if outbox.overflow_collected.is_some() {
                // Make the owner collect again once this is sent, which releases the permits.
                self.peer.notified.store(true, Ordering::Release);
            }
            drop(outbox);
            self.peer.waiting.wake();
        }
        close
    }

    /// Whether the owner has a pending notification.
    pub(crate) fn is_notified(&self) -> bool {
        self.peer.notified.load(Ordering::Acquire)
    }

    /// Delivers a response to its call, as [`Waiter::respond`] does. Returns `false` if no call is waiting for it.
    pub(crate) fn deliver_response(&self, response: &Command<'_>, owner: Option<&Bytes>) -> bool {
        let waiter = self.peer.outbox.lock().calls.remove(response.opaque);
        self.peer.waiting.wake();
        waiter.map(|waiter| waiter.respond(response, owner)).is_some()
    }

    /// Removes the calls that have timed out. The caller must fail them.
    pub(crate) fn take_expired(&self, now: Instant) -> Vec<Waiter> {
        let expired = self.peer.outbox.lock().calls.expired(now);
        self.peer.waiting.wake();
        expired
    }

    /// A lower bound of the calls' deadlines.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.peer.outbox.lock().calls.next_deadline()
    }

    /// The number of calls in flight.
    pub(crate) fn call_count(&self) -> usize {
        self.peer.outbox.lock().calls.len()
    }

    /// Marks the connection as closed: rejects further output and fails the calls in flight.
    pub(crate) fn ended(&self, reason: &str) {
        self.bar_direct_calls();
        let mut outbox = self.peer.outbox.lock();
        outbox.end.get_or_insert_with(|| reason.to_owned());
        outbox.output = Output::new(self.peer.settings.serialization);
        outbox.unsent = None;
        let calls = outbox.calls.take_all();
        (outbox.overflow, outbox.overflow_collected) = (None, None);
        drop(outbox);
        self.peer.waiting.wake();
        for waiter in calls {
            waiter.complete(Err(NoResponse::Lost(reason.to_owned())));
        }
    }

    /// Sends a server's request to a client, without a runtime. The response has no timeout; drop it to give up.
    pub fn begin_call(&self, request: &Request) -> Result<ResponseFuture, CallError> {
        let timing = Timing::new(Instant::now(), Duration::MAX);
        self.begin(request, timing).map_err(|error| self.call_error(error, request))
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").field("id", &self.peer.id).field("peer", &self.peer.address).finish()
    }
}

impl PartialEq for Connection {
    /// Whether both are the same connection.
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.peer, &other.peer)
    }
}

impl Eq for Connection {}

impl EnqueueError {
    pub(crate) fn explain(self, address: String, code: RequestCode, max: usize) -> CallError {
        match self {
            EnqueueError::Busy(Limit::Calls) => CallError::Busy { address, what: "calls in flight" },
            EnqueueError::Busy(Limit::Bytes) => CallError::Busy { address, what: "bytes waiting to be sent" },
            EnqueueError::TooLong(bytes) => CallError::TooLong { address, code, bytes, max },
            EnqueueError::Ended(reason) => CallError::Lost { address, code, reason, sent: false },
        }
    }
}
