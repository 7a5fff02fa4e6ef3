//! Pops (200070) and notifications (200054) of lite consumers.

use std::sync::Arc;
use std::time::Duration;

use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::header::{
    LiteNotificationHeader, NotificationResponseHeader, PopLiteMessageRequestHeader, PopMessageRequestHeader,
    PopMessageResponseHeader,
};
use raptormq_remoting::{Exchange, Output, Responder};
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use crate::access::sender::Sender;
use crate::base::failure::Failure;
use crate::base::responses::{self, reject_pending};
use crate::broker::Broker;
use crate::consume::pop_polling::Kind;
use crate::flow_control::quota::Quota;
use crate::handlers::call::{Call, Reply};
use crate::handlers::pop::{Waiter, closed, left_ms, poll_key, poll_timeout, require_timely};
use crate::lite::LiteTerm;
use crate::lite::fetch::{Outcome, Popped, Request};
use crate::lite::polling::{Listener, Poll};
use crate::pop::not_master;

/// POP_LITE_MESSAGE (200070).
pub(crate) fn pop(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    header: PopLiteMessageRequestHeader<'_>,
) -> Result<Reply, Failure> {
    let left_ms = left_ms(&broker.core, header.born_time, header.poll_time);
    require_timely(&broker.core, left_ms)?;
    let count = usize::try_from(header.max_msg_num).ok().filter(|count| *count > 0);
    let request = Request {
        kind: Kind::Pop,
        parent: header.topic.to_owned(),
        group: header.consumer_group.to_owned(),
        client_id: header.client_id.to_owned(),
        count: count
            .ok_or_else(|| Failure::invalid(format!("maxMsgNum is {}; expected 1 to 32", header.max_msg_num)))?,
        invisible_ms: header.invisible_time,
        attempt_id: header.attempt_id.filter(|id| !id.is_empty()).map(str::to_owned),
        requires_subscription: requires_subscription(call),
        quota: quota(broker, call, header.topic, header.consumer_group),
    };
    run(broker, call, request, poll_timeout(left_ms))
}

/// NOTIFICATION (200054) with `isLiteConsumer`.
pub(crate) fn notification(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    header: &PopMessageRequestHeader<'_>,
    LiteNotificationHeader { client_id, .. }: LiteNotificationHeader<'_>,
) -> Result<Reply, Failure> {
    let missing = || Failure::invalid("clientId is missing; isLiteConsumer=true needs it");
    let request = Request {
        kind: Kind::Notification,
        parent: header.topic.to_owned(),
        group: header.consumer_group.to_owned(),
        client_id: client_id.ok_or_else(missing)?.to_owned(),
        count: 1,
        invisible_ms: 0,
        attempt_id: None,
        requires_subscription: requires_subscription(call),
        quota: quota(broker, call, header.topic, header.consumer_group),
    };
    run(broker, call, request, poll_timeout(left_ms(&broker.core, header.born_time, header.poll_time)))
}

/// Whether the request must fail with SUBSCRIPTION_NOT_EXIST unless the broker has the client's complete set.
/// RaptorMQ's proxy then repeats that set, so that a client need not wait for its own next repetition after a failover.
fn requires_subscription(call: &Call<'_, '_>) -> bool {
    call.request.fields.get("requireSubscription") == Some("true")
}

fn quota(broker: &Broker, call: &Call<'_, '_>, parent: &str, group: &str) -> Option<Box<Quota>> {
    let (core, flow) = (&broker.core, &broker.consumers.flow);
    // The request is not validated yet, and unknown names must not get meters.
    let is_limited = flow.limits_reads() && core.topics.get(parent).is_some() && core.groups.get(group).is_some();
    is_limited.then(|| Quota::of(flow, call.incoming(), parent, group)).flatten()
}

fn run(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    request: Request,
    timeout: Option<Duration>,
) -> Result<Reply, Failure> {
    let current = broker.lite.current.load();
    let lite = current.as_ref().ok_or_else(|| not_master(&broker.core))?;
    let must_wait = request.kind == Kind::Pop && request.quota.as_ref().is_some_and(|quota| quota.must_wait());
    let listener = match (!must_wait).then(|| request.take_cached(lite)).transpose()? {
        Some(first) if first.outcome == Outcome::Found || (first.outcome == Outcome::Empty && timeout.is_none()) => {
            PopResponse { kind: request.kind, popped: first, is_full: false }.write(call.exchange(), call.out);
            return Ok(Reply::Done);
        }
        first => Listener::new(&request, first.as_ref()),
    };
    let sender = broker.core.access.is_on.then(|| Sender::of(&broker.core, call.incoming())).transpose()?;
    let broker = broker.this.upgrade().ok_or_else(|| Failure::system("the broker is shutting down"))?;
    let (responder, key) = (call.responder(), poll_key(call));
    let withdrawn = key.map(|key| broker.pops.withdrawals.watch(key)).unwrap_or_default();
    let lite = Arc::clone(lite);
    tokio::task::spawn_local(async move {
        respond_later(&broker, SuspendedPop { lite, request, listener, sender }, responder, timeout, &withdrawn).await;
        if let Some(key) = key {
            broker.pops.withdrawals.end(key);
        }
    });
    Ok(Reply::Done)
}

/// A request that has to wait, and its sender if access control is on.
struct SuspendedPop {
    lite: Arc<LiteTerm>,
    request: Request,
    listener: Listener,
    sender: Option<Sender>,
}

/// Serves a request that has to wait for the disk or for messages. Pops nothing once the client has disconnected.
async fn respond_later(
    broker: &Broker,
    SuspendedPop { lite, mut request, mut listener, sender }: SuspendedPop,
    mut responder: Responder,
    timeout: Option<Duration>,
    withdrawn: &Notify,
) {
    let poll = timeout.and_then(|timeout| Poll::new(&lite, &request, timeout));
    let is_full = timeout.is_some() && poll.is_none();
    let deadline = poll.as_ref().map_or_else(Instant::now, |poll| poll.deadline);
    if let Some(quota) = request.quota.as_deref().filter(|_| request.kind == Kind::Pop) {
        let Request { parent: topic, group, .. } = &request;
        let waiter = Waiter { connection: responder.connection(), withdrawn, sender: sender.as_ref(), topic, group };
        if let Err(failure) = Box::pin(waiter.wait(&broker.core, quota, timeout)).await {
            return reject_pending(responder, &failure);
        }
    }
    while !responder.connection().is_closed() {
        let changed = listener.changed();
        let mut popped = match request.take_cached(&lite) {
            Ok(popped) => popped,
            Err(failure) => return reject_pending(responder, &failure),
        };
        let mut has_switched = listener.follow(&popped);
        if popped.outcome == Outcome::NeedsDisk {
            let Some(back) = from_disk(broker, Arc::clone(&lite), request, responder).await else { return };
            (request, responder, popped) = back;
            has_switched |= listener.follow(&popped);
        }
        let goes_on = has_switched || popped.outcome != Outcome::Empty;
        if popped.outcome == Outcome::Found || (popped.outcome == Outcome::Empty && Instant::now() >= deadline) {
            let response = PopResponse { kind: request.kind, popped, is_full };
            return responder.write_response(|to, out| response.write(to, out));
        }
        if !goes_on {
            responder.set_long_polling();
        }
        tokio::select! {
            biased;
            () = withdrawn.notified() => return responder.respond(ResponseCode::POLLING_TIMEOUT, Some("withdrawn")),
            () = tokio::task::yield_now(), if goes_on => {}
            () = changed => {}
            () = tokio::time::sleep_until(deadline), if !goes_on => {}
            () = closed(responder.connection()) => {}
        }
        let Request { parent, group, .. } = &request;
        if let Some(Err(failure)) = sender.as_ref().map(|sender| sender.may_still_consume(&broker.core, parent, group))
        {
            return reject_pending(responder, &failure);
        }
    }
}

/// Pops on a read pool, which may wait for the disk. Returns `None` if the request was rejected.
async fn from_disk(
    broker: &Broker,
    lite: Arc<LiteTerm>,
    request: Request,
    responder: Responder,
) -> Option<(Request, Responder, Popped)> {
    let (done, waiting) = oneshot::channel();
    broker.consumers.read_pools.pulls.run(&broker.this, responder, move |_, responder| {
        match request.take(&lite) {
            // If the receiver is gone, the messages are redelivered after their invisible time.
            Ok(popped) => drop(done.send((request, responder, popped))),
            Err(failure) => reject_pending(responder, &failure),
        }
    });
    waiting.await.ok()
}

struct PopResponse {
    kind: Kind,
    popped: Popped,
    /// The request did not wait because too many others are waiting.
    is_full: bool,
}

impl PopResponse {
    fn write(self, to: Exchange, out: &mut Output) {
        let PopResponse { kind, popped: Popped { receipt, slices, counts, outcome, .. }, is_full } = self;
        let is_found = outcome == Outcome::Found;
        if kind == Kind::Notification {
            let header = NotificationResponseHeader { has_msg: is_found, polling_full: is_full };
            return responses::write_slices(&header, Vec::new(), to, out);
        }
        let (code, remark) = match (is_found, is_full) {
            (true, _) => (ResponseCode::SUCCESS, "FOUND"),
            (false, true) => (ResponseCode::POLLING_FULL, "NO_MESSAGE_IN_QUEUE"),
            (false, false) => (ResponseCode::POLLING_TIMEOUT, "NO_MESSAGE_IN_QUEUE"),
        };
        let counts = counts.iter().map(i32::to_string).collect::<Vec<_>>().join(";");
        let header = PopMessageResponseHeader {
            pop_time: receipt.pop_time_ms,
            invisible_time: receipt.invisible_ms,
            revive_qid: receipt.revive_queue_id,
            order_count_info: Some(&counts),
            ..PopMessageResponseHeader::default()
        };
        let Some(writer) = out.write_response(to, code, Some(remark)) else { return };
        writer.header(&header).finish_detached(slices.iter().map(|slice| slice.len()).sum());
        slices.into_iter().for_each(|slice| out.attach(slice));
    }
}
