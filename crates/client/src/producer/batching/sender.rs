//! The task that sends the batches of one queue.

use std::collections::VecDeque;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;

use raptormq_protocol::code::ResponseCode;
use raptormq_remoting::{CallError, Response};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::Topic;
use super::attempt::Attempt;
use super::batch::{self, Batch};
use super::buffer::Buffer;
use crate::clock;
use crate::error::{Error, ErrorKind, Result};
use crate::producer::receipt::BatchReceipt;
use crate::producer::{SendReceipt, Shared};
use crate::route::PublishQueue;

/// Parts of the remarks with which RocketMQ reports, as SYSTEM_ERROR, that a batch exceeds `maxMessageSize`.
const TOO_LARGE_REMARKS: [&str; 2] = ["size exceeded", "exceeds maxCapacity"];

/// Owns one queue's [`Buffer`], and ends when that is empty.
pub(super) struct Sender {
    shared: Arc<Shared>,
    topic: String,
    to: Arc<PublishQueue>,
    wakeup: Arc<Notify>,
}

/// What the sender does next.
enum Next {
    Send(Batch),
    LingerUntil(Instant),
    Stop,
}

impl Sender {
    pub(super) fn new(shared: Arc<Shared>, topic: &str, buffer: &Buffer) -> Sender {
        Sender { shared, topic: topic.to_owned(), to: buffer.to.clone(), wakeup: buffer.wakeup.clone() }
    }

    pub(super) fn start(self) {
        self.shared.client.runtime().clone().spawn(self.run());
    }

    async fn run(mut self) {
        loop {
            let now = Instant::now();
            self.expire_buffered(now);
            match self.next(now) {
                Next::Send(batch) => self.send(batch).await,
                Next::LingerUntil(due) => drop(clock::before(due, self.wakeup.notified()).await),
                Next::Stop => return,
            }
        }
    }

    /// Calls `change` with the topic, the index of this sender's buffer, and whether a flush is in progress. Returns
    /// `None` if the buffer has been removed.
    fn with_buffer<T>(&self, change: impl FnOnce(&mut Topic, usize, bool) -> T) -> Option<T> {
        let mut state = self.shared.batcher.state.lock();
        let is_flushing = state.flush_count > 0;
        let topic = state.topics.get_mut(&self.topic)?;
        let index = topic.find(&self.to.queue).ok()?;
        Arc::ptr_eq(&topic.buffers[index].wakeup, &self.wakeup).then(|| change(topic, index, is_flushing))
    }

    fn next(&self, now: Instant) -> Next {
        let next = self.with_buffer(|topic, index, is_flushing| {
            let buffer = &mut topic.buffers[index];
            let Some(first) = buffer.batches.front() else {
                topic.remove(index);
                return Next::Stop;
            };
            let due = first.lingers_until().filter(|due| *due > now && !is_flushing);
            buffer.is_sending = due.is_none();
            if let Some(due) = due {
                return Next::LingerUntil(due);
            }
            topic.expected_bytes = first.open_bytes().unwrap_or(topic.expected_bytes);
            // A topic with batch queues cannot be compacted.
            buffer.take(topic.accepts_keyless || self.shared.settings.inner_batches).map_or(Next::Stop, Next::Send)
        });
        next.unwrap_or(Next::Stop)
    }

    /// Sends one request and ends the attempt of its messages, or returns them to the buffer.
    async fn send(&mut self, mut batch: Batch) {
        // The queue may have a new master by now.
        let route = self.shared.client.known_route(&self.topic);
        if let Some(to) = route.and_then(|route| self.shared.named(&route, self.to.queue.clone()).ok()) {
            self.to = to;
        }
        if self.shared.settings.inner_batches {
            batch.share_timing();
        }
        let attempt = self.attempt(&batch);
        let indexes = batch.first_index()..batch.first_index() + batch.count();
        let has_keyless = batch.keyed_count() < indexes.len();
        let mut parts = VecDeque::from([batch]);
        let response = self.call(&attempt, &mut parts).await;
        let outcome = response.as_ref().map_err(Error::clone).and_then(|response| self.receipt(response, &indexes));
        let is_rejected = outcome.as_ref().is_err_and(rejects_content);
        if is_rejected && indexes.len() > 1 {
            self.with_buffer(|topic, index, _| topic.buffers[index].take_back(parts));
            return;
        }
        self.with_buffer(|topic, index, _| {
            if outcome.is_ok() {
                topic.buffers[index].stored_at = Some(Instant::now());
            }
            if has_keyless {
                topic.accepts_keyless = outcome.is_ok();
            }
        });
        parts.into_iter().for_each(|part| attempt.end(part, &outcome, response.as_ref().ok()));
    }

    fn attempt(&self, batch: &Batch) -> Attempt<'_> {
        Attempt { shared: &self.shared, to: &self.to, outgoing: batch.outgoing(&self.shared), began: Instant::now() }
    }

    /// Waits for the response. Meanwhile messages time out, both in the buffer and in the batch, of which `parts` remain.
    async fn call(&self, attempt: &Attempt<'_>, parts: &mut VecDeque<Batch>) -> Result<Response> {
        let last_expiry = parts.iter().flat_map(Batch::expiries).max().unwrap_or(attempt.began);
        let address = &self.to.address;
        let request = attempt.outgoing.request(&self.shared.settings, &self.to.queue);
        let timeout = last_expiry.saturating_duration_since(attempt.began);
        let mut call = pin!(self.shared.client.remoting().call(address, request, timeout));
        loop {
            let expiries = parts.iter().flat_map(Batch::expiries).chain(self.expire_buffered(Instant::now()));
            // The call has its own timeout, which also detects a dead connection.
            let check_at = expiries.filter(|expiry| *expiry != last_expiry).min();
            tokio::select! {
                biased;
                response = &mut call => return Ok(response?),
                () = self.wakeup.notified() => {}
                () = tokio::time::sleep_until(check_at.unwrap_or(attempt.began)), if check_at.is_some() => {}
            }
            for part in batch::extract_expired(parts, Instant::now()) {
                let timeout = part.runs[0].timing.attempt_timeout();
                let error =
                    CallError::Timeout { address: address.clone(), code: attempt.outgoing.code(), timeout, sent: true };
                attempt.end(part, &Err(error.into()), None);
            }
        }
    }

    /// Parses the response to a request with these messages.
    fn receipt(&self, response: &Response, indexes: &Range<usize>) -> Result<Arc<BatchReceipt>> {
        let mut whole = SendReceipt::of(response, "", &self.to.queue, &self.to.address)?;
        self.shared.client.strip_namespace(&mut whole.queue.topic);
        BatchReceipt::new(whole, indexes, self.shared.settings.inner_batches).map(Arc::new)
    }

    /// Fails the attempts that have timed out in the buffer. Returns when to check again.
    fn expire_buffered(&self, now: Instant) -> Option<Instant> {
        let (expired, check_at) = self.with_buffer(|topic, index, _| topic.buffers[index].expire(now))?;
        let address = &self.to.address;
        for batch in expired {
            let timeout_ms = batch.runs[0].timing.attempt_timeout().as_millis();
            let text = format!("not sent within {timeout_ms} ms: the message was waiting in the buffer for {address}");
            let error = Error::new(ErrorKind::Timeout, text).with_broker(address);
            let error = error.with_advice("check the broker's load, or increase timeout()");
            self.attempt(&batch).end(batch, &Err(error), None);
        }
        check_at
    }
}

impl Drop for Sender {
    /// If the runtime shuts down, this drops the buffered messages, which completes their `Ack`s.
    fn drop(&mut self) {
        drop(self.with_buffer(|topic, index, _| topic.remove(index)));
    }
}

/// Whether a batch was rejected for its size or for one of its messages, so that nothing of it was stored.
fn rejects_content(error: &Error) -> bool {
    match error.code() {
        Some(ResponseCode::MESSAGE_ILLEGAL) => true,
        Some(ResponseCode::SYSTEM_ERROR) => {
            error.remark().is_some_and(|remark| TOO_LARGE_REMARKS.iter().any(|part| remark.contains(part)))
        }
        Some(_) => false,
        None => error.kind() == ErrorKind::TooLarge,
    }
}
