//! Message traces: records of when each message was sent and consumed, published to a trace topic.
//!
//! Records wait in a bounded queue, and an internal producer sends them in batches. When the queue is full, traces are
//! dropped and counted; the messages themselves are unaffected. Java: `client/trace/AsyncTraceDispatcher.java`.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use raptormq_protocol::message::properties::{Properties, name};
use raptormq_protocol::trace::{Batch, Event, MessageType, Record, Subject};
use raptormq_remoting::task;
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;
use tokio::time::Instant;

use crate::client::Client;
use crate::error::Result;
use crate::message::Message;
use crate::names;
use crate::producer::{Producer, ProducerBuilder, SendReceipt, SendStatus};

/// The capacity of the record queue. Further records are dropped.
const WAITING_MAX: usize = 2048;
/// The maximum number of records per trace message.
const RECORDS_MAX: usize = 100;
/// The size limit for a trace message: a full batch, and a large last record.
const MESSAGE_BYTES_MAX: usize = 236_000;
/// How long to wait for more records before sending a batch.
const GATHER: Duration = Duration::from_millis(100);
/// The timeout for sending a trace message.
const SEND_TIMEOUT: Duration = Duration::from_secs(5);
/// The total time that a shutdown waits for pending traces.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// The group name is truncated to this length, so that the trace producer's group name stays within the limit.
const GROUP_PART_MAX: usize = 200;

/// The message attributes that a trace records.
#[derive(Clone, Debug)]
pub(crate) struct TraceAttributes {
    tags: Option<String>,
    keys: Option<String>,
    body_bytes: usize,
    message_type: MessageType,
    /// The region from the broker's last response.
    region: Option<String>,
    /// Whether the broker has tracing enabled.
    is_wanted: bool,
}

impl TraceAttributes {
    pub(crate) fn of(message: &Message, is_half: bool) -> TraceAttributes {
        let message_type = match (is_half, message.is_delayed()) {
            (true, _) => MessageType::Half,
            (false, true) => MessageType::Delay,
            (false, false) => MessageType::Normal,
        };
        let text = |name| message.get(name).map(str::to_owned);
        let (tags, keys) = (text(name::TAGS), text(name::KEYS));
        TraceAttributes { tags, keys, body_bytes: message.body().len(), message_type, region: None, is_wanted: true }
    }

    /// The attributes of a batch, or of a message in one.
    pub(crate) fn normal(properties: Properties<'_>, body_bytes: usize) -> TraceAttributes {
        let [tags, keys] = [name::TAGS, name::KEYS].map(|name| properties.get(name).map(str::to_owned));
        TraceAttributes { tags, keys, body_bytes, message_type: MessageType::Normal, region: None, is_wanted: true }
    }

    /// Records the region and the trace switch from the fields of a broker's response.
    pub(crate) fn record_response<'r>(&mut self, field: impl Fn(&str) -> Option<&'r str>) {
        self.region = field(name::MSG_REGION).map(str::to_owned);
        self.is_wanted = field(name::TRACE_ON) != Some("false");
    }
}

/// The trace data of a send.
pub(crate) struct SendEvent<'a> {
    pub(crate) topic: &'a str,
    pub(crate) message_id: &'a str,
    pub(crate) born_timestamp_ms: i64,
    pub(crate) broker_address: &'a str,
    pub(crate) elapsed_ms: i64,
    /// `None` if the send failed.
    pub(crate) receipt: Option<&'a SendReceipt>,
}

/// The trace data of a commit or rollback.
pub(crate) struct TransactionEvent<'a> {
    pub(crate) topic: &'a str,
    pub(crate) message_id: &'a str,
    pub(crate) tags: Option<&'a str>,
    pub(crate) keys: Option<&'a str>,
    pub(crate) broker_address: &'a str,
    pub(crate) transaction_id: &'a str,
    /// Java's name of the state.
    pub(crate) state: &'a str,
    pub(crate) from_check: bool,
}

enum Item {
    Record(Record),
    /// Flush the pending records, stop, and signal completion.
    Stop(oneshot::Sender<()>),
}

/// Records the traces of one producer or consumer group.
#[derive(Debug)]
pub(crate) struct Tracer {
    group: String,
    items: mpsc::Sender<Item>,
    lost: AtomicU64,
    task: AbortHandle,
}

/// Makes the group names of a process's trace producers unique.
static NUMBER: AtomicU64 = AtomicU64::new(0);

impl Tracer {
    /// Starts tracing `group` to `topic`. `side` is `PRODUCE` or `CONSUME`.
    pub(crate) fn start(client: &Client, group: &str, side: &str, topic: &str) -> Result<Tracer> {
        names::check_topic(topic)?;
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let inner_group = format!("_INNER_TRACE_PRODUCER-{group:.GROUP_PART_MAX$}-{side}-{number}");
        let (items, waiting) = mpsc::channel(WAITING_MAX);
        let inner = ProducerBuilder::inner(client.clone(), inner_group).timeout(SEND_TIMEOUT).accept_weak_ack();
        let inner = inner.max_message_bytes(MESSAGE_BYTES_MAX);
        let task = task::spawn_on(client.runtime(), run(inner, topic.to_owned(), waiting)).abort_handle();
        Ok(Tracer { group: group.to_owned(), items, lost: AtomicU64::new(0), task })
    }

    /// Flushes pending records for up to [`SHUTDOWN_TIMEOUT`], then stops.
    pub(crate) async fn shutdown(&self) {
        let (done, ended) = oneshot::channel();
        let stop = async {
            if self.items.send(Item::Stop(done)).await.is_ok() {
                // If the task has already ended, there is nothing to wait for.
                let _ = ended.await;
            }
        };
        if tokio::time::timeout(SHUTDOWN_TIMEOUT, stop).await.is_err() {
            self.task.abort();
            tracing::warn!(group = self.group, "timed out flushing traces at shutdown; dropping the rest");
        }
    }

    /// Records a successful or failed send.
    pub(crate) fn sent(&self, traced: &TraceAttributes, sent: &SendEvent<'_>) {
        if !traced.is_wanted {
            return;
        }
        let event = Event::Pub {
            topic: sent.topic,
            tags: traced.tags.as_deref(),
            store_host: sent.broker_address,
            body_bytes: traced.body_bytes,
            elapsed_ms: sent.elapsed_ms,
            message_type: traced.message_type,
            offset_id: sent.receipt.map(|receipt| receipt.offset_message_id.as_str()),
            is_success: sent.receipt.is_some_and(|receipt| receipt.status == SendStatus::SendOk),
        };
        let subject = self.subject(sent.message_id, traced.keys.as_deref());
        self.put(&Subject { time_ms: sent.born_timestamp_ms, region: traced.region.as_deref(), ..subject }, &event);
    }

    /// Records a commit or rollback.
    pub(crate) fn ended(&self, ended: &TransactionEvent<'_>) {
        let event = Event::EndTransaction {
            topic: ended.topic,
            tags: ended.tags,
            store_host: ended.broker_address,
            transaction_id: ended.transaction_id,
            state: ended.state,
            is_from_check: ended.from_check,
        };
        self.put(&self.subject(ended.message_id, ended.keys), &event);
    }

    /// Records the start of a handler call. `request_id` links it to [`Tracer::consumed`].
    pub(crate) fn consuming(&self, request_id: &str, region: Option<&str>, messages: &[ConsumeEvent<'_>]) {
        for message in messages {
            let subject = Subject { region, ..self.subject(message.message_id, message.keys) };
            self.put(&subject, &Event::SubBefore { request_id, retries: message.reconsume_times });
        }
    }

    /// Records the end of a handler call. `code` is Java's `ConsumeReturnType`: 0 success, 1 timeout, 2 exception, 3
    /// null, 4 failed.
    pub(crate) fn consumed(&self, request_id: &str, elapsed_ms: i64, code: u8, messages: &[ConsumeEvent<'_>]) {
        for message in messages {
            let subject = self.subject(message.message_id, message.keys);
            self.put(&subject, &Event::SubAfter { request_id, elapsed_ms, code });
        }
    }

    fn subject<'a>(&'a self, message_id: &'a str, keys: Option<&'a str>) -> Subject<'a> {
        Subject { time_ms: crate::clock::now_ms(), group: &self.group, message_id, keys, ..Subject::default() }
    }

    fn put(&self, subject: &Subject<'_>, event: &Event<'_>) {
        if self.items.try_send(Item::Record(Record::new(subject, event))).is_err() {
            let lost = self.lost.fetch_add(1, Ordering::Relaxed) + 1;
            if lost.is_power_of_two() {
                tracing::warn!(
                    group = self.group,
                    lost,
                    "the trace queue is full; dropping traces (messages are not affected)"
                );
            }
        }
    }
}

/// The trace data of a consumed message.
pub(crate) struct ConsumeEvent<'a> {
    pub(crate) message_id: &'a str,
    pub(crate) reconsume_times: i32,
    pub(crate) keys: Option<&'a str>,
}

/// Sends records until the tracer is stopped or dropped.
async fn run(inner: ProducerBuilder, topic: String, mut items: mpsc::Receiver<Item>) {
    let producer = match inner.start().await {
        Ok(producer) => producer,
        Err(error) => return tracing::warn!(%error, "cannot start the trace producer"),
    };
    let mut stopped = None;
    while stopped.is_none() {
        let Some(first) = items.recv().await else { break };
        stopped = gather_and_send(&producer, &topic, first, &mut items).await;
    }
    producer.shutdown().await;
    if let Some(stopped) = stopped {
        // The caller may have stopped waiting.
        let _ = stopped.send(());
    }
}

/// Sends an item together with those that follow shortly after. Returns the completion signal of a stop request, if one
/// arrived.
async fn gather_and_send(
    producer: &Producer,
    topic: &str,
    first: Item,
    items: &mut mpsc::Receiver<Item>,
) -> Option<oneshot::Sender<()>> {
    let until = Instant::now() + GATHER;
    let mut batch = Batch::default();
    let mut next = Some(first);
    let mut stopped = None;
    while let Some(item) = next {
        match item {
            Item::Record(record) => batch.push(&record),
            Item::Stop(done) => {
                stopped = Some(done);
                break;
            }
        }
        if batch.record_count() >= RECORDS_MAX || batch.is_full() {
            break;
        }
        next = tokio::time::timeout_at(until, items.recv()).await.ok().flatten();
    }
    let count = batch.record_count();
    if count > 0 {
        let message = batch.keys().into_iter().fold(Message::new(topic, batch.body().to_owned()), Message::key);
        if let Err(error) = producer.send(message).await {
            tracing::warn!(topic, %error, count, "cannot send traces");
        }
    }
    stopped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_types_are_javas_ordinals() {
        let message = Message::new("T", "x");
        assert_eq!(TraceAttributes::of(&message, false).message_type as u8, 0);
        assert_eq!(TraceAttributes::of(&message, true).message_type as u8, 1);
        assert_eq!(TraceAttributes::of(&message.delay_level(1), false).message_type as u8, 3);
    }
}
