//! Pops (200050), peeks (200052), notifications (200054), and the number of waiting pops (200055).

use std::sync::Arc;
use std::time::Duration;

use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::header::{
    LiteNotificationHeader, NotificationResponseHeader, PollingInfoResponseHeader, PopMessageRequestHeader,
    PopMessageResponseHeader,
};
use raptormq_protocol::state::{
    CONSUMER_AGE_FIELD, LARGE_COUNT_FIELD, LARGE_COUNT_MAX, ORDERED_COUNT_FIELD, SEQUENTIAL_FIELD,
};
use raptormq_remoting::{Exchange, Output, Responder};
use tokio::time::Instant;

use super::call::{Call, Reply};
use super::waiting_pop::{self, Status, WaitingPop, exceeded_quota, left_ms, poll_key, poll_timeout, require_timely};
use crate::base::failure::Failure;
use crate::base::responses;
use crate::broker::Broker;
use crate::consume::pop_polling::{Kind, Poll, Polls, Target};
use crate::consume::reader::Reader;
use crate::consume::reader::space::Space;
use crate::consume::start_log;
use crate::consume::start_offsets::Start;
use crate::group_state::history;
use crate::metadata::retry_topics;
use crate::pop::fetch::{Batch, Popped};
use crate::pop::request::{Pop, Request};
use crate::pop::{PopTerm, not_master};

/// How long a pop without a poll time may skip filtered or expired messages to reach lower priorities.
const SKIP_TIME_MAX: Duration = Duration::from_millis(500);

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
    let mut pop = Pop::new(&pops, request, kind, expression)?;
    if pop.is_unlike_last(expression) {
        history::note_pop(&broker.pops, &pop, kind, expression);
        pop.join_as_newcomer(&pops, kind, expression);
    } else if broker.consumers.clients.has_mixed_filters() {
        pop.join_contest(&pops, kind, expression);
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
    Ok(Request {
        kind,
        target: Target {
            topic: header.topic.to_owned(),
            group: header.consumer_group.to_owned(),
            queue_id: (header.queue_id >= 0).then_some(header.queue_id),
        },
        count: count(call, header)?,
        large_count: if kind == Kind::Pop { large_count(call)? } else { None },
        invisible_ms: header.invisible_time,
        start: start(call, header)?,
        asks_for_order: header.order,
        is_sequential: header.order && call.request.fields.get(SEQUENTIAL_FIELD) == Some("true"),
        attempt_id: header.attempt_id.filter(|id| !id.is_empty()).map(str::to_owned),
        peer: call.peer.peer_addr(),
        space: Space::of(call.incoming()),
    })
}

fn start(call: &Call<'_, '_>, header: &PopMessageRequestHeader<'_>) -> Result<Start, Failure> {
    let Some(text) = call.request.fields.get(CONSUMER_AGE_FIELD) else {
        return Ok(if header.init_mode == 0 { Start::First } else { Start::Last { age_ms: None } });
    };

    let invalid = |_| Failure::system(format!("{CONSUMER_AGE_FIELD} is no duration; expected 0 or more milliseconds"));
    let age_ms: u64 = text.parse().map_err(invalid)?;
    Ok(Start::Last { age_ms: Some(age_ms) })
}

/// How many messages the request asks for.
fn count(call: &Call<'_, '_>, header: &PopMessageRequestHeader<'_>) -> Result<usize, Failure> {
    if header.order
        && let Some(text) = call.request.fields.get(ORDERED_COUNT_FIELD)
    {
        return text
            .parse()
            .map_err(|_| Failure::system(format!("{ORDERED_COUNT_FIELD} is no count; expected 1 to 32")));
    }

    let negative = |_| Failure::system(format!("maxMsgNums is {}; expected 1 to 32", header.max_msg_nums));
    usize::try_from(header.max_msg_nums).map_err(negative)
}

/// A count beyond the limit is reduced, because a client cannot know the limit of a broker's release.
fn large_count(call: &Call<'_, '_>) -> Result<Option<usize>, Failure> {
    let Some(text) = call.request.fields.get(LARGE_COUNT_FIELD) else { return Ok(None) };

    let invalid = |_| Failure::system(format!("{LARGE_COUNT_FIELD} is no count; expected 1 to {LARGE_COUNT_MAX}"));
    let count: usize = text.parse().map_err(invalid)?;
    Ok(Some(count.min(LARGE_COUNT_MAX)))
}

fn run(
    broker: &Broker,
    pops: Arc<PopTerm>,
    call: &mut Call<'_, '_>,
    mut pop: Pop,
    left_ms: i64,
) -> Result<Reply, Failure> {
    let timeout = poll_timeout(left_ms);
    let Request { kind, target: Target { topic, group, .. }, .. } = &pop.request;
    pop.reader.limit(&broker.consumers, call.incoming(), topic, group);
    let first = if exceeded_quota(&pop.reader, *kind).is_some() { None } else { pop.take_cached(&pops)? };
    if let Some(quota) = pop.reader.quota()
        && first.as_ref().is_some_and(|popped| popped.is_cold_blocked && popped.batches.is_empty())
    {
        quota.count_cold_delay();
    }
    match first {
        Some(popped)
            if pop.is_served_by(&popped) || (timeout.is_none() && !popped.awaits_archive() && !popped.is_skipping) =>
        {
            let start = start_log::pending(&broker.consumers, &pop.request.target.group, &pop.request.target.topic);
            if start.is_none() && !pop.has_holds(&popped) {
                PopResponse { pop: &pop, popped, is_full: false }.write(call.exchange(), call.out);
            } else {
                tokio::task::spawn_local(respond_when_safe(pops, pop, popped, start, call.responder()));
            }
        }
        _ => {
            pop.reader.keep_sender(&broker.core, call.incoming())?;
            let skip_deadline = if timeout.is_none() { Some(Instant::now() + SKIP_TIME_MAX) } else { None };
            return waiting_pop::spawn(broker, call, Waiting { pops, pop, skip_deadline }, timeout);
        }
    }
    Ok(Reply::Done)
}

/// Responds once the log has the group's start and the keys of the response.
async fn respond_when_safe(
    pops: Arc<PopTerm>,
    pop: Pop,
    popped: Popped,
    start: Option<impl Future<Output = ()>>,
    responder: Responder,
) {
    if pop.has_holds(&popped)
        && let Err(failure) = pop.record_holds(&pops, &popped).await
    {
        return responses::reject_pending(responder, &failure);
    }
    if let Some(start) = start {
        start.await;
    }

    waiting_pop::admit_response(responder.connection()).await;
    responder.write_response(|to, out| PopResponse { pop: &pop, popped, is_full: false }.write(to, out));
}

/// A request that has to wait.
struct Waiting {
    pops: Arc<PopTerm>,
    pop: Pop,
    /// `None` for a long poll, which skips messages until its poll time ends.
    skip_deadline: Option<Instant>,
}

impl WaitingPop for Waiting {
    type Popped = Popped;

    fn kind(&self) -> Kind {
        self.pop.request.kind
    }

    fn names(&self) -> (&str, &str) {
        (&self.pop.request.target.topic, &self.pop.request.target.group)
    }

    fn reader(&self) -> &Reader {
        &self.pop.reader
    }

    fn suspend<'a>(&self, polls: &'a Polls, timeout: Duration) -> Option<Poll<'a>> {
        self.pop.suspend(&self.pops, polls, timeout)
    }

    fn take_cached(&mut self, poll: Option<&Poll<'_>>) -> Result<Option<Popped>, Failure> {
        if let Some(poll) = poll {
            self.pop.watch(&self.pops, poll)?;
        }
        self.pop.take_cached(&self.pops)
    }

    fn take(&mut self) -> Result<Popped, Failure> {
        self.pop.take(&self.pops)
    }

    fn status(&self, popped: &Popped) -> Status {
        if self.pop.is_served_by(popped) {
            Status::Served
        } else if popped.awaits_archive() {
            Status::AwaitsArchive
        } else if popped.is_skipping && self.skip_deadline.is_some_and(|deadline| Instant::now() < deadline) {
            Status::Unfinished
        } else {
            Status::Empty
        }
    }

    async fn changed(&mut self, poll: &mut Poll<'_>, last: &Popped) {
        self.pop.changed(&self.pops, poll, last).await;
    }

    async fn record(&self, popped: &Popped) -> Result<(), Failure> {
        if !self.pop.has_holds(popped) {
            return Ok(());
        }
        // Boxed, so that the task of an unordered pop stays small.
        Box::pin(self.pop.record_holds(&self.pops, popped)).await
    }

    fn write(&self, popped: Popped, is_full: bool, to: Exchange, out: &mut Output) {
        PopResponse { pop: &self.pop, popped, is_full }.write(to, out);
    }
}

struct PopResponse<'a> {
    pop: &'a Pop,
    popped: Popped,
    /// The request did not wait because too many others are waiting.
    is_full: bool,
}

impl PopResponse<'_> {
    fn write(self, to: Exchange, out: &mut Output) {
        let PopResponse { pop, popped: Popped { receipt, batches, rest, .. }, is_full } = self;
        let request = &pop.request;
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
        let counts = pop.is_ordered().then(|| order_counts(&batches));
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
