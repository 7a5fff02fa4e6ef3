//! Answers that are given later, and what may wait of them.

use raptormq_protocol::code::ResponseCode;
use tokio::sync::OwnedSemaphorePermit;

use super::{Close, Connection, Doorbell, Outbox, Peer};
use crate::{Exchange, Output, Response};

/// The duty to answer a request, to be met later and from any thread. When it is dropped instead, the requester waits
/// until its own time is up.
#[derive(Debug)]
pub struct Responder {
    connection: Connection,
    to: Exchange,
    answered: bool,
}

impl Responder {
    pub(super) fn new(connection: Connection, to: Exchange) -> Responder {
        Responder { connection, to, answered: false }
    }

    /// The connection that the request came in by.
    pub fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Answers without fields or body.
    pub fn respond(self, code: ResponseCode, remark: Option<&str>) {
        self.answer(|to, out| out.respond(to, code, remark));
    }

    /// Answers with `response`.
    pub fn respond_with(self, response: &Response) {
        self.answer(|to, out| out.respond_with(to, response));
    }

    /// Answers with what `write` puts into the output: one command for the exchange given. `write` runs under the
    /// connection's lock: it writes and does nothing else. After the connection's end it is not called at all.
    pub fn answer(mut self, write: impl FnOnce(Exchange, &mut Output)) {
        self.answered = true;
        if self.to.oneway {
            return;
        }
        let peer = &self.connection.peer;
        let mut outbox = peer.outbox.lock();
        if outbox.end.is_some() || outbox.close.is_some() {
            return;
        }
        outbox.output.lend_buffer(|| Vec::with_capacity(512));
        write(self.to, &mut outbox.output);
        let waiting = outbox.output.len();
        if waiting > peer.settings.outbox_bytes_max && !overflow(peer, &mut outbox) {
            let reason = format!("{waiting} bytes of answers wait, and the peer does not read; see outboxBytesMax");
            outbox.close = Some(Close { reason, at_once: true });
            drop(outbox);
            // The owner was rung long ago and waits for the socket.
            self.connection.ring();
            self.connection.wake_owner();
            return;
        }
        drop(outbox);
        self.connection.ring();
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        if !self.answered && !self.to.oneway {
            tracing::debug!(peer = %self.connection.peer_addr(), opaque = self.to.opaque, "a request is left unanswered");
        }
    }
}

/// Takes what an outbox holds beyond its limit from what the server's connections share; `false` when that is used up.
/// All pulls of a consumer may be answered at one moment, with more than it can read in that moment.
#[cold]
fn overflow(peer: &Peer, outbox: &mut Outbox) -> bool {
    let Doorbell::Mailbox(mailbox) = &peer.doorbell else { return false };
    let held = outbox.overflow.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
    let Ok(lacking) = u32::try_from(outbox.output.len() - peer.settings.outbox_bytes_max - held) else { return false };
    let Ok(permit) = mailbox.overflow.clone().try_acquire_many_owned(lacking) else { return false };
    match &mut outbox.overflow {
        Some(held) => held.merge(permit),
        None => outbox.overflow = Some(permit),
    }
    true
}
