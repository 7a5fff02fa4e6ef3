//! Collects the events of a server's audit log: administrative changes with their results, and denials.
//!
//! A server wraps the handler of a change in a [`Recording`]. Its [`RejectionLog`](crate::RejectionLog) reports the
//! denials. Both pass an [`Event`] to the sink of the process, which formats and writes it on another thread.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use parking_lot::Mutex;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::command::Command;

use crate::timing::{Observer, ObserverScope, Start};
use crate::{Connection, Output};

/// A larger request body is not copied.
const BODY_BYTES_MAX: usize = 1 << 20;
/// Longer header fields and remarks are truncated.
const TEXT_BYTES_MAX: usize = 1024;

type Sink = Box<dyn Fn(Event) + Send + Sync>;

/// Like the subscriber of the ordinary log, the sink belongs to the process. Without a sink, nothing is recorded.
static SINK: OnceLock<Sink> = OnceLock::new();

/// One line of the audit log. The type has no `Debug`, because it still contains the request's secrets.
pub struct Event {
    /// When the request arrived.
    pub time: SystemTime,
    /// The kind of server, such as `broker`.
    pub server: &'static str,
    /// For a change, the authenticated user. For a denial, the name that the request claims.
    pub user: Option<String>,
    /// The other end of the socket.
    pub peer: IpAddr,
    /// The address that a load balancer names, else `peer` again.
    pub client: IpAddr,
    /// What happened.
    pub action: Action,
}

/// What an [`Event`] is about.
pub enum Action {
    /// An administrative request was admitted.
    Change(Change),
    /// Access control rejected a request.
    Denial {
        /// The type of the request.
        request: String,
        /// Why the request was rejected.
        reason: String,
        /// How many denials the rate limit has omitted since the previous denial.
        suppressed: u64,
    },
}

/// An administrative request and its result.
pub struct Change {
    /// The type of the request.
    pub code: RequestCode,
    /// The header fields.
    pub fields: Vec<(String, String)>,
    /// The body, or nothing if the body is too large.
    pub body: Vec<u8>,
    /// The size of the body in the request.
    pub body_bytes: usize,
    /// `None` if no response was sent, because the request was one-way or its connection had closed.
    pub response: Option<ResponseCode>,
    /// The remark of the response.
    pub remark: String,
}

/// Sets the receiver of all events. `sink` is called on I/O threads, and must not block. Only the first call has an
/// effect.
pub fn set_sink(sink: impl Fn(Event) + Send + Sync + 'static) {
    SINK.get_or_init(|| Box::new(sink));
}

pub(crate) fn emit(event: Event) {
    if let Some(sink) = SINK.get() {
        sink(event);
    }
}

/// Follows a request to its response, and emits exactly one event.
///
/// A [`Responder`](crate::Responder) that this thread creates while the recording exists reports its response later.
pub struct Recording {
    pending: Arc<PendingEvent>,
    /// Where an immediate response begins in the connection's output.
    mark: usize,
    _scope: ObserverScope,
}

impl Recording {
    /// Call this before the request's handler. Returns `None` if the process keeps no audit log.
    pub fn begin(
        server: &'static str,
        user: Option<&str>,
        peer: &Connection,
        request: &Command<'_>,
        out: &Output,
    ) -> Option<Recording> {
        SINK.get()?;

        let change = Change {
            code: RequestCode(request.code),
            fields: request.fields.iter().map(|(key, value)| (truncated(key), truncated(value))).collect(),
            body: if request.body.len() <= BODY_BYTES_MAX { request.body.to_vec() } else { Vec::new() },
            body_bytes: request.body.len(),
            response: None,
            remark: String::new(),
        };
        let event = Event {
            time: SystemTime::now(),
            server,
            user: user.map(truncated),
            peer: peer.peer_addr().ip(),
            client: peer.client_addr().ip(),
            action: Action::Change(change),
        };

        let pending = Arc::new(PendingEvent { event: Mutex::new(Some(event)), next: ObserverScope::current() });
        let scope = ObserverScope::enter(request, pending.clone());
        Some(Recording { pending, mark: out.mark(), _scope: scope })
    }

    /// Ends the recording after a handler that has responded to `out`, or has taken a responder.
    pub fn end(self, out: &Output) {
        self.pending.read_response(out, self.mark);
    }

    /// Ends the recording after a handler that has returned an error.
    pub fn fail(self, code: ResponseCode, remark: &str) {
        self.pending.complete(Some(code), remark);
    }
}

/// The event of a request that has no response yet.
struct PendingEvent {
    event: Mutex<Option<Event>>,
    /// The observer that measures the request's latency.
    next: Option<Arc<dyn Observer>>,
}

impl PendingEvent {
    fn read_response(&self, out: &Output, mark: usize) {
        if let Some(code) = out.response_code(mark) {
            self.complete(Some(code), &out.response_remark(mark).unwrap_or_default());
        }
    }

    fn complete(&self, response: Option<ResponseCode>, remark: &str) {
        let Some(mut event) = self.event.lock().take() else { return };
        if let Action::Change(change) = &mut event.action {
            change.response = response;
            change.remark = truncated(remark);
        }
        emit(event);
    }
}

impl Observer for PendingEvent {
    fn responded(&self, start: &Start, out: &Output, mark: usize, is_long_polling: bool) {
        self.read_response(out, mark);
        if let Some(next) = &self.next {
            next.responded(start, out, mark, is_long_polling);
        }
    }
}

impl Drop for PendingEvent {
    fn drop(&mut self) {
        self.complete(None, "");
    }
}

fn truncated(text: &str) -> String {
    text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned()
}
