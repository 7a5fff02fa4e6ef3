//! Pops (200050), peeks (200052), notifications (200054), and the number of waiting pops (200055).

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::header::{
    LiteNotificationHeader, NotificationResponseHeader, PollingInfoResponseHeader, PopMessageRequestHeader,
    PopMessageResponseHeader,
};
use raptormq_remoting::{Connection, Exchange, Output, Responder};
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use super::call::{Call, Reply};
use crate::access::sender::Sender;
use crate::base::failure::Failure;
use crate::base::responses::{self, reject_pending};
use crate::broker::Broker;
use crate::consume::long_polling::SUSPEND_MAX;
use crate::consume::pop_polling::{Kind, Target};
use crate::consume::start_log;
use crate::core::Core;
use crate::flow_control::quota::Quota;
use crate::group_state::history;
use crate::metadata::retry_topics;
use crate::pop::fetch::{Batch, Popped};
use crate::pop::polling::Poll;
use crate::pop::request::{Pop, Request};
use crate::pop::{PopTerm, not_master, withdrawal};

/// A pop that is overdue by more than this is rejected, because its client has timed out. Java:
/// `PopMessageRequestHeader`.
const LATE_MS_MAX: i64 = 500;
/// A long poll is completed this long before its deadline. Java: `PopRequest`.
const EARLY_MS: i64 = 50;
/// How often a long poll checks whether its connection has closed.
const CLOSED_INTERVAL: Duration = Duration::from_secs(2);
/// Long polls end on a grid, so that the polls of idle groups share their wake-ups and writes. The grid's step, and so
/// the time by which a poll ends early, is at most this long and at most this fraction of the poll's time.
const GRID_MS_MAX: u64 = 256;
const GRID_DIVISOR: u64 = 50;
/// A pop waits at least this long for archived messages, even without a poll time. Clients allow 3 s beyond that time.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(2);
/// How often it then checks whether they have arrived.
const ARCHIVE_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// POP_MESSAGE (200050).
pub(crate) fn pop(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    header: PopMessageRequestHeader<'_>,
) -> Result<Reply, Failure> {
    let left_ms = left_ms(&broker.core, header.born_time, header.poll_time);
    require_timely(&broker.core, left_ms)?;
    let request = request(Kind::Pop, call, &header)?;
    let (kind, expression) = (header.exp_type.unwrap_or_default(), header.exp.unwrap_or_default());
    let pops = current(broker)?;
    let pop = Pop::new(&pops, request, kind, expression)?;
    if pop.is_unlike_last(expression) {
        history::note_pop(&broker.pops, &pop.request, kind, expression);
    }
    run(broker, pops, call, pop, left_ms)
}

/// PEEK_MESSAGE (200052).
pub(crate) fn peek(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    header: PopMessageRequestHeader<'_>,
) -> Result<Reply, Failure> {
    let pops = current(broker)?;
    let pop = Pop::new(&pops, request(Kind::Peek, call, &header)?, "", "")?;
    run(broker, pops, call, pop, 0)
}

/// NOTIFICATION (200054).
pub(crate) fn notification(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    header: PopMessageRequestHeader<'_>,
) -> Result<Reply, Failure> {
    if let lite @ LiteNotificationHeader { is_lite_consumer: true, .. } = call.request.header()? {
        return super::lite::notification(broker, call, &header, lite);
    }
    let request = Request { count: 0, ..request(Kind::Notification, call, &header)? };
    let expression = header.exp.filter(|_| broker.core.settings().broker.use_message_filter_for_notification);
    let pops = current(broker)?;
    let pop = Pop::new(&pops, request, header.exp_type.unwrap_or_default(), expression.unwrap_or_default())?;
    run(broker, pops, call, pop, left_ms(&broker.core, header.born_time, header.poll_time))
}

/// POLLING_INFO (200055). With `pollId`, it also withdraws the pop with that id.
pub(crate) fn polling_info(
    broker: &Broker,
    call: &mut Call<'_, '_>,
    header: PopMessageRequestHeader<'_>,
) -> Result<Reply, Failure> {
    if let Some(key) = poll_key(call) {
        broker.pops.withdrawals.end(key);
    }
    let pops = current(broker)?;
    let allowed = Pop::new(&pops, request(Kind::Peek, call, &header)?, "", "")?;
    let count = broker.consumers.pop_polls.count_of(&allowed.request.target);
    Ok(call.success_with(&PollingInfoResponseHeader { polling_num: i32::try_from(count).unwrap_or(i32::MAX) }))
}

fn current(broker: &Broker) -> Result<Arc<PopTerm>, Failure> {
    broker.pops.current.get().ok_or_else(|| not_master(&broker.core))
}

fn request(kind: Kind, call: &Call<'_, '_>, header: &PopMessageRequestHeader<'_>) -> Result<Request, Failure> {
    let negative = |_| Failure::system(format!("maxMsgNums is {}; expected 1 to 32", header.max_msg_nums));
    Ok(Request {
        kind,
        target: Target {
            topic: header.topic.to_owned(),
            group: header.consumer_group.to_owned(),
            queue_id: (header.queue_id >= 0).then_some(header.queue_id),
        },
        count: usize::try_from(header.max_msg_nums).map_err(negative)?,
        invisible_ms: header.invisible_time,
        from_start: header.init_mode == 0,
        is_order: header.order,
        attempt_id: header.attempt_id.filter(|id| !id.is_empty()).map(str::to_owned),
        peer: call.peer.peer_addr(),
    })
}

/// The key with which this pop can be withdrawn, if it has a `pollId`. Only RaptorMQ's proxy sends that field.
pub(super) fn poll_key(call: &Call<'_, '_>) -> Option<withdrawal::Key> {
    Some((call.peer.id(), call.request.fields.get("pollId")?.parse().ok()?))
}

/// The remaining poll time. Never more than `pollTime`, even if the client's clock is ahead.
pub(super) fn left_ms(core: &Core, born_time_ms: i64, poll_time_ms: i64) -> i64 {
    let age_ms = if born_time_ms == 0 { 0 } else { core.now_ms().saturating_sub(born_time_ms) };
    poll_time_ms.max(0) - age_ms.max(0)
}

/// Rejects a pop whose client has timed out.
pub(super) fn require_timely(core: &Core, left_ms: i64) -> Result<(), Failure> {
    if left_ms >= -LATE_MS_MAX {
        return Ok(());
    }
    let remark = format!("the broker[{}] pop message is timeout too much", core.settings().broker.broker_ip1);
    Err(Failure::new(ResponseCode::POLLING_TIMEOUT, remark))
}

/// How long a request may wait; `None` if it must be answered at once.
pub(super) fn poll_timeout(left_ms: i64) -> Option<Duration> {
    let timeout_ms = (left_ms > EARLY_MS).then(|| (left_ms - EARLY_MS).unsigned_abs())?;
    Some(end_on_grid(UNIX_EPOCH.elapsed().unwrap_or_default(), timeout_ms))
}

/// Shortens a timeout that begins `now`, so that it ends on the grid.
fn end_on_grid(now: Duration, timeout_ms: u64) -> Duration {
    let step = Duration::from_millis(1 << (timeout_ms / GRID_DIVISOR).clamp(1, GRID_MS_MAX).ilog2());
    let timeout = Duration::from_millis(timeout_ms);
    timeout.saturating_sub(remainder(now + timeout, step))
}

fn remainder(time: Duration, step: Duration) -> Duration {
    Duration::from_nanos((time.as_nanos() % step.as_nanos()) as u64)
}

fn run(
    broker: &Broker,
    pops: Arc<PopTerm>,
    call: &mut Call<'_, '_>,
    mut pop: Pop,
    left_ms: i64,
) -> Result<Reply, Failure> {
    let timeout = poll_timeout(left_ms);
    let mut must_wait = false;
    if broker.consumers.flow.limits_reads() {
        let Target { topic, group, .. } = &pop.request.target;
        pop.quota = Quota::of(&broker.consumers.flow, call.incoming(), topic, group);
        // A notification delivers nothing. The pop that follows it waits instead.
        must_wait = pop.request.kind != Kind::Notification && pop.quota.as_ref().is_some_and(|quota| quota.must_wait());
    }
    let first = if must_wait { None } else { pop.take_cached(&pops)? };
    if let Some(quota) = &pop.quota
        && first.as_ref().is_some_and(|popped| popped.is_cold_blocked && popped.batches.is_empty())
    {
        quota.count_cold_delay();
    }
    match first {
        Some(popped) if pop.is_served_by(&popped) || (timeout.is_none() && !popped.awaits_archive()) => {
            match start_log::pending(&broker.consumers, &pop.request.target.group, &pop.request.target.topic) {
                None => PopResponse { request: &pop.request, popped, is_full: false }.write(call.exchange(), call.out),
                Some(safe) => {
                    let responder = call.responder();
                    tokio::task::spawn_local(async move {
                        safe.await;
                        responder.write_response(|to, out| {
                            PopResponse { request: &pop.request, popped, is_full: false }.write(to, out)
                        });
                    });
                }
            }
        }
        _ => {
            let sender = broker.core.access.is_on.then(|| Sender::of(&broker.core, call.incoming())).transpose()?;
            let broker = broker.this.upgrade().ok_or_else(|| Failure::system("the broker is shutting down"))?;
            let (responder, key) = (call.responder(), poll_key(call));
            let withdrawn = key.map(|key| broker.pops.withdrawals.watch(key)).unwrap_or_default();
            tokio::task::spawn_local(async move {
                respond_later(&broker, SuspendedPop { pops, pop, sender }, responder, timeout, &withdrawn).await;
                if let Some(key) = key {
                    broker.pops.withdrawals.end(key);
                }
            });
        }
    }
    Ok(Reply::Done)
}

/// A pop that has to wait, and its sender if access control is on.
struct SuspendedPop {
    pops: Arc<PopTerm>,
    pop: Pop,
    sender: Option<Sender>,
}

/// Serves a request that has to wait for the disk, the archive or messages. Pops nothing once the client has disconnected.
async fn respond_later(
    broker: &Broker,
    SuspendedPop { pops, mut pop, sender }: SuspendedPop,
    mut responder: Responder,
    timeout: Option<Duration>,
    withdrawn: &Notify,
) {
    let mut poll = timeout.and_then(|timeout| Poll::new(&pops, &pop, timeout));
    let is_full = timeout.is_some() && poll.is_none();
    if let Some(quota) = pop.quota.as_deref().filter(|_| pop.request.kind != Kind::Notification) {
        let Target { topic, group, .. } = &pop.request.target;
        let waiter = Waiter { connection: responder.connection(), withdrawn, sender: sender.as_ref(), topic, group };
        // Boxed, so that the task of a pop without limits stays small.
        if let Err(failure) = Box::pin(waiter.wait(&broker.core, quota, timeout)).await {
            return reject_pending(responder, &failure);
        }
    }
    let mut archive_deadline = None;
    while !responder.connection().is_closed() {
        let watched = poll.as_ref().map_or(Ok(()), |poll| poll.watch(&mut pop));
        let popped;
        match watched.and_then(|()| pop.take_cached(&pops)) {
            Ok(Some(cached)) => popped = cached,
            Ok(None) => match from_disk(broker, Arc::clone(&pops), pop, responder).await {
                Some(back) => (pop, responder, popped) = back,
                None => return,
            },
            Err(failure) => return reject_pending(responder, &failure),
        }
        let waiting = poll.as_mut().filter(|poll| !poll.is_over() && !pop.is_served_by(&popped));
        if popped.awaits_archive() {
            let deadline = *archive_deadline.get_or_insert_with(|| Instant::now() + ARCHIVE_TIMEOUT);
            if waiting.is_none() && Instant::now() >= deadline {
                return reject_pending(responder, &Failure::system("cannot read from tiered storage, retry later"));
            }
        } else if waiting.is_none() {
            if let Some(safe) =
                start_log::pending(&broker.consumers, &pop.request.target.group, &pop.request.target.topic)
            {
                safe.await;
            }
            return responder
                .write_response(|to, out| PopResponse { request: &pop.request, popped, is_full }.write(to, out));
        }
        if waiting.is_some() {
            responder.set_long_polling();
        }
        let next_pass = async {
            match waiting {
                Some(waiting) => waiting.wait(&pop, &popped).await,
                None => tokio::time::sleep(ARCHIVE_POLL_INTERVAL).await,
            }
        };
        tokio::select! {
            biased;
            () = withdrawn.notified() => return responder.respond(ResponseCode::POLLING_TIMEOUT, Some("withdrawn")),
            () = next_pass => {}
            () = closed(responder.connection()) => {}
        }
        let Target { topic, group, .. } = &pop.request.target;
        if let Some(Err(failure)) = sender.as_ref().map(|sender| sender.may_still_consume(&broker.core, topic, group)) {
            return reject_pending(responder, &failure);
        }
    }
}

/// A pop that may have to wait for a rate limit.
pub(super) struct Waiter<'a> {
    pub(super) connection: &'a Connection,
    pub(super) withdrawn: &'a Notify,
    pub(super) sender: Option<&'a Sender>,
    pub(super) topic: &'a str,
    pub(super) group: &'a str,
}

impl Waiter<'_> {
    /// Waits until the pop may go on, or its client has disconnected.
    pub(super) async fn wait(self, core: &Core, quota: &Quota, timeout: Option<Duration>) -> Result<(), Failure> {
        if !quota.must_wait() {
            return Ok(());
        }
        tokio::select! {
            biased;
            () = self.withdrawn.notified() => return Err(Failure::new(ResponseCode::POLLING_TIMEOUT, "withdrawn")),
            admitted = quota.wait(timeout.unwrap_or_default().min(SUSPEND_MAX)) => admitted?,
            () = closed(self.connection) => {}
        }
        self.sender.map_or(Ok(()), |sender| sender.may_still_consume(core, self.topic, self.group))
    }
}

/// Pops on a read pool, which may wait for the disk. Returns `None` if the request was rejected.
async fn from_disk(
    broker: &Broker,
    pops: Arc<PopTerm>,
    pop: Pop,
    responder: Responder,
) -> Option<(Pop, Responder, Popped)> {
    let (done, waiting) = oneshot::channel();
    broker.consumers.read_pools.pulls.run(&broker.this, responder, move |_, responder| {
        match pop.take(&pops) {
            // If the receiver is gone, the messages are redelivered after their invisible time.
            Ok(popped) => drop(done.send((pop, responder, popped))),
            Err(failure) => reject_pending(responder, &failure),
        }
    });
    waiting.await.ok()
}

/// Completes soon after the connection has closed. All long polls check at the same times, so that they wake their
/// thread once.
pub(super) async fn closed(connection: &Connection) {
    while !connection.is_closed() {
        let since_check = remainder(UNIX_EPOCH.elapsed().unwrap_or_default(), CLOSED_INTERVAL);
        tokio::time::sleep(CLOSED_INTERVAL - since_check).await;
    }
}

struct PopResponse<'a> {
    request: &'a Request,
    popped: Popped,
    /// The request did not wait because too many others are waiting.
    is_full: bool,
}

impl PopResponse<'_> {
    fn write(self, to: Exchange, out: &mut Output) {
        let PopResponse { request, popped: Popped { receipt, batches, rest, .. }, is_full } = self;
        let code = match request.kind {
            Kind::Notification => {
                let header = NotificationResponseHeader { has_msg: rest > 0, polling_full: is_full };
                return responses::write_slices(&header, Vec::new(), to, out);
            }
            _ if !batches.is_empty() => ResponseCode::SUCCESS,
            Kind::Peek => ResponseCode::PULL_NOT_FOUND,
            Kind::Pop if is_full => ResponseCode::POLLING_FULL,
            Kind::Pop => ResponseCode::POLLING_TIMEOUT,
        };
        let is_pop = request.kind == Kind::Pop;
        let starts = is_pop.then(|| entries(&batches, |batch| std::slice::from_ref(&batch.start_offset)));
        let offsets = is_pop.then(|| entries(&batches, |batch| &batch.offsets));
        let counts = request.is_order.then(|| order_counts(&batches));
        let header = PopMessageResponseHeader {
            pop_time: receipt.pop_time_ms,
            invisible_time: receipt.invisible_ms,
            revive_qid: receipt.revive_queue_id,
            rest_num: rest,
            start_offset_info: starts.as_deref(),
            msg_offset_info: offsets.as_deref(),
            order_count_info: counts.as_deref(),
        };
        let remark = if batches.is_empty() { "NO_MESSAGE_IN_QUEUE" } else { "FOUND" };
        let Some(writer) = out.write_response(to, code, Some(remark)) else { return };
        let bytes = batches.iter().flat_map(|batch| &batch.slices).map(|slice| slice.len()).sum();
        writer.header(&header).finish_detached(bytes);
        batches.into_iter().flat_map(|batch| batch.slices).for_each(|slice| out.attach(slice));
    }
}

/// Formats `retry queueId number,number` for each batch, separated by `;`.
fn entries(batches: &[Batch], numbers: fn(&Batch) -> &[i64]) -> String {
    fn push(text: &mut String, number: impl itoa::Integer, separator: char) {
        text.push_str(itoa::Buffer::new().format(number));
        text.push(separator);
    }
    let mut text = String::new();
    for batch in batches {
        push(&mut text, retry_topics::kind_of(&batch.queue.topic), ' ');
        push(&mut text, batch.queue.queue_id, ' ');
        numbers(batch).iter().for_each(|number| push(&mut text, *number, ','));
        text.pop();
        text.push(';');
    }
    text.pop();
    text
}

/// Formats each message's redelivery count and, for older clients, the minimum per queue.
fn order_counts(batches: &[Batch]) -> String {
    let mut entries = Vec::new();
    for Batch { queue, offsets, counts, .. } in batches {
        let (kind, queue_id) = (retry_topics::kind_of(&queue.topic), queue.queue_id);
        entries.extend(counts.iter().map(|(offset, count)| format!("{kind} qo{queue_id}%{offset} {count}")));
        let least = offsets.iter().map(|offset| counts.get(offset).copied()).min().flatten();
        entries.push(format!("{kind} {queue_id} {}", least.unwrap_or(0)));
    }
    entries.join(";")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polls_that_begin_at_different_times_end_together_and_never_late() {
        let ms = Duration::from_millis;
        for (now_ms, timeout_ms, end_ms) in
            [(0, 15_000, 14_848), (100, 15_000, 14_848), (104, 15_000, 15_104), (3, 1000, 992), (3, 20, 23)]
        {
            assert_eq!(ms(now_ms) + end_on_grid(ms(now_ms), timeout_ms), ms(end_ms));
        }
        assert!(end_on_grid(ms(1 << 41), i64::MAX as u64) > ms(1 << 62));
    }
}
