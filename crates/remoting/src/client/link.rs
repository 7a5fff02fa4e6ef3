//! The task that reads and writes one client connection.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::command::{Command, FLAG_RESPONSE};
use raptormq_protocol::tables::FLAG_PART;
use tokio::time::{Instant, Sleep};

use super::pool::Pool;
use super::read_budget::Reservation;
use super::read_buffer::{ReadBuffer, Received};
use super::silence::Silence;
use crate::calls::{NoResponse, TIMEOUT_MAX};
use crate::connection::COLLECT_BYTES_MAX;
use crate::socket::Socket;
use crate::{Connection, Output};

/// Maximum number of reads before yielding to other tasks.
const READS_MAX: usize = 16;
/// [One of many clients](super::Client::share_read_budget) yields after a longer read, because all of them may read before
/// any response is handled.
const FRUGAL_READ_BYTES: usize = 16 << 10;

/// Drives one connection until it closes.
pub(super) async fn drive(connection: Connection, socket: Socket, address: Box<str>, pool: Arc<Pool>) {
    let idle = pool.options.idle_timeout.min(TIMEOUT_MAX);
    let reservation = pool.read_budget.get().map(|budget| budget.reservation(&address));
    // `Link::drop` cleans up in every case, including runtime shutdown.
    let mut link = Link {
        output: connection.new_output(),
        connection,
        socket,
        input: ReadBuffer::new(reservation.is_some()),
        reservation,
        address,
        pool,
        active: true,
        idle_at: Instant::now() + idle,
        silence: Silence::default(),
        blocked: false,
        is_read_paused: false,
        has_yielded: false,
        closing: None,
        end: None,
    };
    let mut timer = Box::pin(tokio::time::sleep(idle));
    let reason = poll_fn(|context| link.poll(timer.as_mut(), context)).await;
    link.end = Some(reason);
}

struct Link {
    connection: Connection,
    socket: Socket,
    input: ReadBuffer,
    /// Only for [one of many clients](super::Client::share_read_budget).
    reservation: Option<Reservation>,
    output: Output,
    address: Box<str>,
    pool: Arc<Pool>,
    /// Whether anything was read or written in the current idle period.
    active: bool,
    idle_at: Instant,
    silence: Silence,
    /// Whether the last write was only partly accepted by the socket.
    blocked: bool,
    /// Whether reading is paused until the pending output is sent.
    is_read_paused: bool,
    /// Whether the last poll let other tasks add to the outbox.
    has_yielded: bool,
    /// The reason for closing once the pending output is sent.
    closing: Option<String>,
    /// The reason why the connection was closed.
    end: Option<String>,
}

impl Drop for Link {
    fn drop(&mut self) {
        let reason = self.end.as_deref().unwrap_or("the runtime that ran the connection has shut down");
        // Remove it from the pool first, so that no caller gets a connection that rejects calls.
        self.pool.forget(&self.address, &self.connection);
        self.connection.ended(reason);
        self.pool.inbound.closed(&self.address, reason);
    }
}

impl Link {
    /// Reads, writes and checks timers once. Returns the reason when the connection closes.
    fn poll(&mut self, timer: Pin<&mut Sleep>, context: &mut Context<'_>) -> Poll<String> {
        self.connection.register_waker(context.waker());
        if let Poll::Ready(reason) = self.read(context) {
            return Poll::Ready(reason);
        }
        if !std::mem::take(&mut self.has_yielded) && self.expects_more_requests() {
            // A work-stealing runtime runs this task right after the one that woke it, which would cost a write for
            // each request. Unlike a plain wake-up, this runs it after all ready tasks, and wakes no other thread.
            self.has_yielded = true;
            return pin!(tokio::task::yield_now()).poll(context).map(|()| unreachable!("it yields before it is ready"));
        }
        let has_capacity = self.output.len() < COLLECT_BYTES_MAX;
        match self.connection.collect(&mut self.output, has_capacity) {
            Some(close) if close.immediate => return Poll::Ready(close.reason),
            Some(close) => drop(self.closing.get_or_insert(close.reason)),
            None => {}
        }
        if let Poll::Ready(reason) = self.send(context) {
            return Poll::Ready(reason);
        }
        if self.output.is_empty() && self.connection.is_notified() {
            // The outbox still has data, or has new data.
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        if self.closing.is_none() {
            self.closing = self.connection.close_if_drained();
        }
        if let Some(reason) = self.closing.take_if(|_| self.output.is_empty()) {
            // The peer may have closed already.
            let _ = self.socket.finish(context);
            return Poll::Ready(reason);
        }
        self.watch(timer, context)
    }

    fn expects_more_requests(&self) -> bool {
        self.pool.coalesces_writes.load(Ordering::Relaxed)
            && self.connection.is_notified()
            && self.connection.call_count() > 1
    }

    fn read(&mut self, context: &mut Context<'_>) -> Poll<String> {
        // This bounds the responses queued for a server that sends requests but does not read.
        self.is_read_paused = self.output.len() > self.pool.options.outbox_bytes_max;
        if self.is_read_paused {
            return Poll::Pending;
        }
        for _ in 0..READS_MAX {
            if let Some(reservation) = &mut self.reservation {
                ready!(reservation.poll(self.input.large_frame_bytes(), context));
            }

            match self.socket.poll_read(context, self.input.space()) {
                Poll::Ready(Ok(0)) => return Poll::Ready("closed by the server".to_owned()),
                Poll::Ready(Ok(count)) => {
                    self.active = true;
                    let now = Instant::now();
                    self.silence.record_activity(now);
                    self.input.advance(count, now);
                    if let Err(reason) = self.handle() {
                        tracing::warn!(address = %self.address, reason, "connection closed: the server sent an invalid frame");
                        return Poll::Ready(reason);
                    }
                    if self.input.frees_lent && count > FRUGAL_READ_BYTES {
                        break;
                    }
                }
                Poll::Ready(Err(error)) => return Poll::Ready(error.to_string()),
                Poll::Pending => return Poll::Pending,
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }

    fn handle(&mut self) -> Result<(), String> {
        let Link { connection, input, output, pool, address, .. } = self;
        let mut scratch = Vec::new();
        let max = connection.received_bytes_max().max(pool.received_bytes_max.load(Ordering::Relaxed));
        while let Some(Received { bytes, frame, owner }) = input.next_frame(max).map_err(|error| error.to_string())? {
            let mut command = Command::empty();
            command.read(bytes, &frame, &mut scratch).map_err(|error| error.to_string())?;
            if command.flag != FLAG_RESPONSE {
                if !command.is_response() {
                    pool.inbound.handle(connection, &command, output);
                    continue;
                }
                if command.flag & FLAG_PART != 0 {
                    connection.deliver_part(&command)?;
                    continue;
                }
            }
            if command.code == ResponseCode::GO_AWAY.0 {
                // Retire it before delivering the response, so that a retry uses another connection.
                pool.retire(address, connection);
            }
            if !connection.deliver_response(&command, owner) {
                tracing::debug!(server = %connection.peer_addr(), opaque = command.opaque, "received a response after its call had ended");
            }
        }
        Ok(())
    }

    fn send(&mut self, context: &mut Context<'_>) -> Poll<String> {
        while !self.output.is_empty() || self.socket.has_unsent() {
            let waiting = self.output.len();
            self.silence.record_write(Instant::now);
            match self.socket.send(&mut self.output) {
                Ok(sent) => {
                    self.active = true;
                    // A full socket accepts more only when the server reads, so the connection is slow, not dead.
                    if std::mem::replace(&mut self.blocked, !sent) && self.output.len() < waiting {
                        self.silence.record_activity(Instant::now());
                    }
                    if sent {
                        self.output.trim();
                        if self.is_read_paused {
                            context.waker().wake_by_ref();
                        }
                        break;
                    }
                }
                Err(error) => return Poll::Ready(error.to_string()),
            }
            match self.socket.poll_write_ready(context) {
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(error)) => return Poll::Ready(error.to_string()),
                Poll::Pending => return Poll::Pending,
            }
        }
        Poll::Pending
    }

    /// Fails the calls that have timed out. Returns a reason to close if they show that the connection is dead.
    fn expire(&mut self, now: Instant, context: &mut Context<'_>) -> Poll<String> {
        if self.connection.take_direct_activity() {
            self.active = true;
            self.silence.record_activity(now);
        }
        let expired = self.connection.take_expired(now);
        let written = expired.iter().filter(|call| call.was_written());
        let silence = written.filter_map(|call| self.silence.timed_out(call.timing.began, now)).max();
        if silence.is_some() {
            // Remove it before failing the calls, so that a retry uses another connection.
            self.pool.forget(&self.address, &self.connection);
        } else if !expired.is_empty() {
            // A retired connection may have been waiting only for these calls.
            context.waker().wake_by_ref();
        }
        for call in expired {
            call.complete(Err(NoResponse::Timeout));
        }
        let Some(silence) = silence else { return Poll::Pending };
        Poll::Ready(format!("a request timed out, and the server has been silent for {} ms", silence.as_millis()))
    }

    /// Enforces the call deadlines and the idle timeout.
    fn watch(&mut self, mut timer: Pin<&mut Sleep>, context: &mut Context<'_>) -> Poll<String> {
        loop {
            let next_call = self.connection.next_deadline();
            let wake_at = next_call.map_or(self.idle_at, |call| call.min(self.idle_at));
            if timer.deadline() != wake_at {
                timer.as_mut().reset(wake_at);
            }
            if timer.as_mut().poll(context).is_pending() {
                return Poll::Pending;
            }
            let now = Instant::now();
            if let Poll::Ready(reason) = self.expire(now, context) {
                return Poll::Ready(reason);
            }
            if now >= self.idle_at {
                if !std::mem::take(&mut self.active) && self.connection.call_count() == 0 {
                    return Poll::Ready(format!("idle for {} s", self.pool.options.idle_timeout.as_secs()));
                }
                self.idle_at = now + self.pool.options.idle_timeout.clamp(Duration::from_millis(1), TIMEOUT_MAX);
            }
        }
    }
}
