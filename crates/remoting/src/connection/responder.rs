//! Deferred responses, and the limit on how many bytes of them may be queued.

use parking_lot::MutexGuard;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::command::Command;
use raptormq_protocol::tables::returns_table;
use tokio::sync::OwnedSemaphorePermit;

use super::parts::{self, Framing};
use super::{Close, Connection, Notifier, Outbox, Peer};
use crate::timing::Deferred;
use crate::unsent::Unsent;
use crate::{Exchange, Output, Response};

/// A handle for responding to a request later, from any thread. If it is dropped unused, the requester waits until it
/// times out.
#[derive(Debug)]
pub struct Responder {
    connection: Connection,
    to: Exchange,
    has_responded: bool,
    /// `None` unless the response is a table.
    framing: Option<Framing>,
    timing: Option<Box<Deferred>>,
}

impl Connection {
    /// Like [`Connection::responder`], but a large table may be sent in parts, and is rejected if the outbox cannot hold it.
    pub fn table_responder(&self, request: &Command<'_>) -> Responder {
        let framing = if parts::accepts_parts(request) { Framing::Parts } else { Framing::OneFrame };
        let mut responder = self.responder(request);
        responder.framing = returns_table(RequestCode(request.code)).then_some(framing);
        responder
    }
}

impl Responder {
    pub(super) fn new(connection: Connection, to: Exchange) -> Responder {
        Responder { connection, to, has_responded: false, framing: None, timing: Deferred::current() }
    }

    /// Notes that the request waits for messages, so that a [`Timed`](crate::Timed) service reports it separately.
    #[inline]
    pub fn set_long_polling(&mut self) {
        if let Some(timing) = &mut self.timing {
            timing.is_long_polling = true;
        }
    }

    /// The connection that the request arrived on.
    pub fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Responds without fields or body.
    pub fn respond(self, code: ResponseCode, remark: Option<&str>) {
        self.write_response(|to, out| out.respond(to, code, remark));
    }

    /// Responds with `response`.
    pub fn respond_with(self, response: &Response) {
        self.write_response(|to, out| out.respond_with(to, response));
    }

    /// Responds with the one command that `write` puts into the output for the given exchange. `write` runs under the
    /// connection's lock and must do nothing but write. It is not called if the connection is closed.
    pub fn write_response(mut self, write: impl FnOnce(Exchange, &mut Output)) {
        self.has_responded = true;
        if self.to.oneway {
            return;
        }
        let peer = &self.connection.peer;
        let mut outbox = peer.outbox.lock();
        if outbox.end.is_some() || outbox.close.is_some() {
            return;
        }
        let is_direct = peer.is_in_process && self.to.opaque < 0;
        let output = if is_direct { outbox.direct_output() } else { &mut outbox.output };
        output.lend_buffer(|| Vec::with_capacity(512));
        let mark = output.mark();
        write(self.to, output);
        if let Some(timing) = &self.timing {
            timing.report(output, mark);
        }
        if is_direct {
            return self.connection.respond_directly(outbox, self.to.opaque);
        }
        if outbox.output.len() > peer.free_bytes {
            return self.queue_within_limits(outbox, mark);
        }
        drop(outbox);
        self.connection.notify();
    }

    /// Applies the limits to an outbox whose last response begins at `mark`, and notifies the owner.
    #[inline(never)]
    fn queue_within_limits(&self, mut outbox: MutexGuard<'_, Outbox>, mark: usize) {
        let peer = &self.connection.peer;
        outbox.charge(peer, mark);
        if let Some(framing) = self.framing
            && outbox.output.len() > peer.part_bytes
        {
            parts::fit(peer, &mut outbox, mark, self.to, framing);
        }
        if mark == 0 && self.framing.is_none() {
            // The peer cannot have fallen behind yet, and a query may return hundreds of megabytes of the commit log.
            outbox.exempt_bytes = outbox.output.len() - outbox.output.own_bytes_after(0);
        }
        if !outbox.reserve(peer) {
            let waiting = outbox.output.len();
            let reason =
                format!("the peer is not reading, and {waiting} bytes of responses are queued; see outboxBytesMax");
            outbox.close = Some(Close { reason, immediate: true });
            drop(outbox);
            // The owner was notified long ago and is waiting for the socket, so wake it explicitly.
            self.connection.notify();
            self.connection.wake_owner();
            return;
        }
        drop(outbox);
        self.connection.notify();
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        if !self.has_responded && !self.to.oneway {
            tracing::debug!(peer = %self.connection.peer_addr(), opaque = self.to.opaque, "a responder was dropped without a response");
        }
    }
}

impl Outbox {
    /// Charges the response at `mark` to the server's budget, and the earlier ones if it is the first to be charged.
    fn charge(&mut self, peer: &Peer, mark: usize) {
        let Notifier::Mailbox(mailbox) = &peer.notifier else { return };
        let from = if self.unsent.is_some() { mark } else { 0 };
        let unsent = self.unsent.get_or_insert_with(|| Unsent::new(mailbox.unsent.clone()));
        unsent.set(unsent.bytes() + self.output.own_bytes_after(from));
    }

    /// Reserves the memory for everything that is queued. Returns `false` if there is not enough.
    pub(super) fn reserve(&mut self, peer: &Peer) -> bool {
        let excess_bytes = (self.output.len() - self.exempt_bytes).saturating_sub(peer.settings.outbox_bytes_max);
        excess_bytes == 0 || overflow(peer, self, excess_bytes)
    }
}

/// Charges the bytes above an outbox's limit to the server's shared overflow budget. Returns `false` if that is
/// exhausted. The budget exists because all pulls of a consumer may complete at once, faster than it can read.
#[cold]
fn overflow(peer: &Peer, outbox: &mut Outbox, excess_bytes: usize) -> bool {
    let Notifier::Mailbox(mailbox) = &peer.notifier else { return false };
    let permits = outbox.overflow.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
    let Ok(missing) = u32::try_from(excess_bytes - permits) else { return false };
    let Ok(permit) = mailbox.overflow.clone().try_acquire_many_owned(missing) else { return false };
    match &mut outbox.overflow {
        Some(permits) => permits.merge(permit),
        None => outbox.overflow = Some(permit),
    }
    true
}
