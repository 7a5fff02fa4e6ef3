//! Runs the pops of one receive, and selects the messages that the client gets.
//!
//! A pop that may wait reserves no memory, and accepts only a small response. If the broker has larger messages, it takes
//! none and names their size. The receive then reserves that, and pops again without waiting.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::{join_all, select_all};
use raptormq_grpc::{self as pb, Code};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::PopMessageResponseHeader;
use raptormq_protocol::message::properties::{Properties, name};
use raptormq_protocol::message::record::RecordView;
use raptormq_protocol::names::DEAD_LETTER_PREFIX;
use raptormq_protocol::pop_entries::{self, PopEntry};
use raptormq_remoting::{Request, Response};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};

use super::delivery::{Delivery, Popped, SharedRecord};
use super::lease::{Holder, Lease};
use super::lite::{self, LiteConsumer};
use super::receipt::{Location, Receipt, Source};
use super::{arrival, leftovers};
use crate::Proxy;
use crate::brokers::fields::{needed_bytes, with_reservation};
use crate::brokers::{Attributed, BrokerError, Route, TIMEOUT, is_master_failure, success, with_poll_time};
use crate::connection::{Charge, Connection};
use crate::status::{RpcError, require};

/// Receives the result of a pop. Closed when the client has cancelled the call.
type DeliverySender = oneshot::Sender<Result<Delivery, RpcError>>;

pub(super) struct Pop {
    pub(super) proxy: Arc<Proxy>,
    pub(super) holder: Holder,
    pub(super) connection: Arc<Connection>,
    pub(super) source: Arc<Source>,
    /// The topics with [`leftovers`] of the source, which are popped first.
    pub(super) retry_topics: Vec<String>,
    /// Set if the receive waits on all readable brokers of this route. In that case `request` is not a long poll.
    pub(super) route: Option<Arc<Route>>,
    pub(super) request: Attributed,
    /// Set if `request` is a lite pop.
    pub(super) lite: Option<Arc<LiteConsumer>>,
    pub(super) is_ordered: bool,
    /// How long the next pop may wait.
    pub(super) polling: Duration,
    pub(super) window: PollWindow,
    /// Empty to accept all tags. Checked here because the broker compares only their hash codes.
    pub(super) tags: BTreeSet<String>,
    pub(super) retries_max: i32,
    /// For the copies of a long filter. Here, because a pop may outlive its call.
    pub(super) _charge: Option<Charge>,
}

/// How long a receive may wait.
pub(super) struct PollWindow {
    /// For memory. A client that has made it wait needs the rest of the time to read the messages.
    pub(super) space_deadline: Instant,
    /// For messages.
    pub(super) deadline: Instant,
}

/// A popped message that is not delivered to the client.
enum Undeliverable {
    OtherTag(Arc<Lease>),
    /// With the number of its deliveries.
    OutOfAttempts(Arc<Lease>, i32),
}

impl Pop {
    /// Must run to completion, since messages may still arrive after the client has cancelled the call.
    pub(super) async fn run(mut self, mut client: DeliverySender) {
        let _task = self.proxy.consumers.tasks.subscribe();
        let result = self.deliver(&mut client).await;
        // If the client is no longer waiting, dropping the delivery releases its messages.
        drop(client.send(result));
    }

    async fn deliver(&mut self, client: &mut DeliverySender) -> Result<Delivery, RpcError> {
        let permit = self.proxy.consumers.admit()?;
        let mut is_overrun = false;
        let response = loop {
            if let Some(topic) = self.retry_topics.pop() {
                let Some(response) = Box::pin(self.pop_leftover(client, &topic)).await else { continue };
                break response;
            }
            let response = match &self.route {
                None => {
                    let response = self.pop(client, &self.source, &self.request, self.polling).await;
                    response.map_err(|error| self.error(error))?
                }
                Some(route) => {
                    let (source, response) = Box::pin(self.pop_anywhere(client, route)).await?;
                    self.source = source;
                    response
                }
            };
            let Some(bytes) = needed_bytes(&response) else {
                // Only a broker that knows no reservations returns that much.
                is_overrun = response.body.len() > self.proxy.memory.unreserved_bytes && self.connection.is_overrun();
                break response;
            };
            drop(response);
            let response = Box::pin(self.pop_reserved(client, bytes)).await?;
            self.polling = self.window.deadline - Instant::now();
            if !may_repeat(&response) || self.polling.is_zero() || client.is_closed() {
                break response;
            }
            // Another consumer was faster.
            if self.route.is_none() {
                self.request = with_poll_time(&self.request, self.polling);
            }
        };
        drop(permit);
        let (messages, undeliverable) = match response.code {
            _ if is_empty(&response) => return Err(no_new_message()),
            ResponseCode::POLLING_FULL => return Err(polling_full()),
            ResponseCode::SUBSCRIPTION_PARSE_FAILED => {
                return Err(RpcError::new(Code::IllegalFilterExpression, response.remark.unwrap_or_default()));
            }
            _ => self.partition(&success(response).map_err(|error| self.error(error))?)?,
        };
        let is_empty = messages.is_empty();
        let delivery = Delivery::new(self.proxy.clone(), self.holder.clone(), pb::Status::ok(), messages);
        // The permissions may have ended while the pop was waiting. Dropping the delivery releases its messages.
        self.holder.caller.may_consume(&self.source.group, &self.source.topic)?;
        require!(
            !is_overrun,
            Code::TooManyRequests,
            "the unread messages of this connection exceed twice outboxBytesMax; receive fewer at a time"
        );
        if !undeliverable.is_empty() {
            // Must precede the response, or a pop with the same attempt id would return them again.
            join_all(undeliverable.into_iter().map(|message| message.dispose(&self.proxy))).await;
        }
        if is_empty { Err(RpcError::new(Code::MessageNotFound, "no match message")) } else { Ok(delivery) }
    }

    /// Returns a response only if it has a message. The ordinary pop reports any failure of the broker.
    async fn pop_leftover(&self, client: &mut DeliverySender, retry_topic: &str) -> Option<Response> {
        let request = leftovers::request(&self.request, retry_topic);
        let response = self.pop(client, &self.source, &request, Duration::ZERO).await.and_then(success).ok()?;
        self.proxy.consumers.leftovers.check_again(&self.source);
        Some(response)
    }

    /// Reserves the space that the broker has asked for, and pops what is there.
    async fn pop_reserved(&self, client: &mut DeliverySender, mut bytes: usize) -> Result<Response, RpcError> {
        loop {
            let _space = tokio::select! {
                biased;
                () = self.cancelled(client) => return Err(no_new_message()),
                space = self.connection.reserve_delivery(bytes) => space,
                () = sleep_until(self.window.space_deadline) => return Err(no_new_message()),
            };
            let request = with_reservation(&self.request, bytes);
            // A slow link from the broker gets all the time that is left.
            let response = self.pop(client, &self.source, &request, self.window.deadline - Instant::now()).await;
            let response = response.map_err(|error| self.error(error))?;
            match needed_bytes(&response) {
                Some(needed) if needed > bytes => bytes = needed,
                _ => return Ok(response),
            }
        }
    }

    /// Pops from the chosen broker, and then from each one that reports a message, until one has messages or the
    /// poll times out.
    async fn pop_anywhere(
        &self,
        client: &mut DeliverySender,
        route: &Route,
    ) -> Result<(Arc<Source>, Response), RpcError> {
        const POP: RequestCode = RequestCode::POP_MESSAGE;
        let mut last = self.pop(client, &self.source, &self.request, Duration::ZERO).await;
        if !last.as_ref().is_ok_and(may_repeat) && !is_master_failure(POP, &last) {
            return Ok((self.source.clone(), last.map_err(|error| self.error(error))?));
        }
        let Source { group, topic, .. } = &*self.source;
        let at = |broker: &Arc<str>| Source { group: group.clone(), topic: topic.clone(), broker: broker.clone() };
        let mut sources: Vec<_> = route.readable.iter().map(at).map(Arc::new).collect();
        let filter = if self.lite.is_some() { None } else { arrival::Filter::of(&self.request) };
        while !sources.is_empty() {
            let wait = |source| {
                Box::pin(arrival::wait(&self.proxy, source, self.is_ordered, filter.as_ref(), self.lite.as_ref()))
            };
            let waits = sources.iter().cloned().map(wait);
            let arrival = tokio::select! {
                biased;
                () = self.cancelled(client) => break,
                () = sleep_until(self.window.deadline) => break,
                (arrival, ..) = select_all(waits) => arrival,
            };
            let request = with_poll_time(&self.request, arrival.poll_time);
            last = self.pop(client, &arrival.source, &request, Duration::ZERO).await;
            match last {
                Ok(response) if response.is_success() || needed_bytes(&response).is_some() => {
                    return Ok((arrival.source, response));
                }
                Ok(ref response) if may_repeat(response) => {}
                _ if is_master_failure(POP, &last) => {}
                // The client sees this error when it names that broker.
                _ => sources.retain(|source| *source != arrival.source),
            }
        }
        let is_limited = last.as_ref().is_ok_and(|response| response.code == ResponseCode::FLOW_CONTROL);
        if is_limited || sources.iter().all(|source| self.proxy.brokers.is_failing(&source.broker)) {
            return Ok((self.source.clone(), last?));
        }
        Err(no_new_message())
    }

    /// Sends one pop, which is suspended for up to `polling` while its broker has no master.
    async fn pop(
        &self,
        client: &mut DeliverySender,
        source: &Source,
        request: &Attributed,
        polling: Duration,
    ) -> Result<Response, BrokerError> {
        let (brokers, began, is_cancelled) = (&self.proxy.brokers, Instant::now(), AtomicBool::new(false));
        let gives_up = || is_cancelled.load(Relaxed) || began.elapsed() >= polling;
        let mut response = pin!(async {
            match &self.lite {
                None => brokers.call_unless(&source.broker, request, polling + TIMEOUT, gives_up).await,
                Some(lite) => Box::pin(lite.pop(&source.broker, request, polling, gives_up)).await,
            }
        });
        tokio::select! {
            biased;
            response = &mut response => return response,
            () = self.cancelled(client) => {}
        }
        is_cancelled.store(true, Relaxed);
        // RaptorMQ brokers cancel the pop with this `pollId`. On Java brokers, or if this request is lost, the pop
        // keeps waiting. It is sent with the proxy's identity, because it needs a permission that consumers lack.
        let keys = ["consumerGroup", "topic", "pollId", "clientId"];
        let fields = self.request.fields.iter().filter(|(key, _)| keys.contains(key)).chain([("queueId", "-1")]);
        let withdrawal =
            fields.fold(Request::new(RequestCode::POLLING_INFO), |request, (key, value)| request.field(key, value));
        let withdrawal = Attributed::to_proxy(withdrawal);
        tokio::join!(response, Box::pin(brokers.oneway(&source.broker, &withdrawal))).0
    }

    /// Waits until the client cancels its call or the proxy stops.
    async fn cancelled(&self, client: &mut DeliverySender) {
        tokio::select! {
            () = client.closed() => {}
            () = self.proxy.consumers.closed() => {}
        }
    }

    fn error(&self, error: BrokerError) -> RpcError {
        if self.lite.is_some() { crate::lite::broker_error(&self.source.broker, error) } else { error.into() }
    }

    /// Splits a response into deliverable and undeliverable messages. The header lists them in the order of the body.
    /// Their POP_CK property is not used, because a producer can set it.
    fn partition(&self, response: &Response) -> Result<(Vec<Popped>, Vec<Undeliverable>), BrokerError> {
        let header: PopMessageResponseHeader<'_> = response.header().map_err(BrokerError::malformed)?;
        let listed = if self.lite.is_some() {
            lite_entries(&header, &response.body)
        } else {
            pop_entries::parse(&header).map(|entries| (Vec::new(), entries))
        };
        let (lite_topics, entries) =
            listed.ok_or_else(|| BrokerError::malformed("missing or invalid offsets in the pop response"))?;
        let mut lite_topics = lite_topics.into_iter();
        let PopMessageResponseHeader { pop_time: pop_time_ms, invisible_time: invisible_ms, revive_qid, .. } = header;
        self.proxy.consumers.clocks.record(&self.source.broker, pop_time_ms);
        let (mut messages, mut undeliverable) = (Vec::with_capacity(entries.len()), Vec::new());
        let body = self.connection.popped(response.body.clone());
        let mut rest = &body[..];
        for PopEntry { retry_kind: retry, queue_id, start_offset, queue_offset, repeats } in entries {
            let lite_topic = lite_topics.next();
            let view = RecordView::parse_after(rest, &self.source.topic).map_err(BrokerError::malformed)?;
            // A dead letter has the count of the group that gave up on it. Its reader has retries of its own.
            let is_dead_letter = retry == 0 && self.source.topic.starts_with(DEAD_LETTER_PREFIX);
            let retries = if repeats > 0 || is_dead_letter { repeats } else { view.reconsume_times };
            let (source, log_offset) = (self.source.clone(), view.log_offset);
            let popped = Popped {
                location: Location { source, retry, lite_topic, queue_id, queue_offset, log_offset },
                receipt: Receipt { start_offset, pop_time_ms, invisible_ms, revive_queue_id: revive_qid },
                record: SharedRecord::new(&view, &body),
                attempt: retries.saturating_add(1),
            };
            rest = &rest[view.size..];
            // A message may have been sent with a retry count. The group must still get it once.
            let is_first = retry == 0 && repeats == 0;
            let has_tag = || self.tags.contains(Properties(&view.properties()).get(name::TAGS).unwrap_or_default());
            if !self.tags.is_empty() && !has_tag() {
                undeliverable.push(Undeliverable::OtherTag(popped.lease(&self.holder)));
            } else if retries > self.retries_max && !is_first {
                undeliverable.push(Undeliverable::OutOfAttempts(popped.lease(&self.holder), retries));
            } else {
                messages.push(popped);
            }
        }
        Ok((messages, undeliverable))
    }
}

impl Undeliverable {
    async fn dispose(self, proxy: &Proxy) {
        let (result, lease) = match &self {
            Undeliverable::OtherTag(lease) => (lease.ack(lease.as_holder(proxy)).await, lease),
            Undeliverable::OutOfAttempts(lease, attempts) => {
                (lease.dead_letter(lease.as_holder(proxy), *attempts).await, lease)
            }
        };
        if let Err(error) = result {
            let (group, message_id) = (&lease.location.source.group, &lease.message_id);
            tracing::warn!(group, message_id, %error, "cannot dead-letter a message or skip one with another tag; retrying at its next pop");
        }
    }
}

fn is_empty(response: &Response) -> bool {
    matches!(response.code, ResponseCode::POLLING_TIMEOUT | ResponseCode::PULL_NOT_FOUND)
}

/// Whether a receive that has time left should pop again. A broker delays a pop before it rejects it for a rate limit.
fn may_repeat(response: &Response) -> bool {
    (is_empty(response) && needed_bytes(response).is_none()) || response.code == ResponseCode::FLOW_CONTROL
}

pub(super) fn no_new_message() -> RpcError {
    RpcError::new(Code::MessageNotFound, "no new message")
}

pub(super) fn polling_full() -> RpcError {
    RpcError::new(Code::TooManyRequests, "polling full")
}

/// Returns the lite topic and the entry of each message. The header of a lite pop has no offsets. They are in properties,
/// which the broker sets over those of the producer.
fn lite_entries(header: &PopMessageResponseHeader<'_>, mut body: &[u8]) -> Option<(Vec<Box<str>>, Vec<PopEntry>)> {
    let mut lite_topics = Vec::new();
    let mut offsets = Vec::new();
    while !body.is_empty() {
        let view = RecordView::parse(body).ok()?;
        let properties = view.properties();
        let (lite_topic, offset) = lite::position(&properties)?;
        lite_topics.push(lite_topic.into());
        offsets.push(offset);
        body = &body[view.size..];
    }

    let repeats = lite::repeats(header.order_count_info.unwrap_or_default(), &offsets);
    let entry =
        |(queue_offset, repeats)| PopEntry { retry_kind: 0, queue_id: 0, start_offset: 0, queue_offset, repeats };
    Some((lite_topics, offsets.into_iter().zip(repeats).map(entry).collect()))
}
