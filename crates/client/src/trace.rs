//! Message traces: records of when each message was sent and consumed, published to a trace topic.
//!
//! A record is text whose fields are separated by 0x01 and which ends with 0x02. Records wait in a bounded queue, and
//! an internal producer sends them in batches. When the queue is full, traces are dropped and counted; the messages
//! themselves are unaffected. Java: `client/trace/TraceDataEncoder.java`, `AsyncTraceDispatcher.java`.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use raptormq_protocol::message::properties::name;
use raptormq_remoting::task;
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;
use tokio::time::Instant;

use crate::client::Client;
use crate::error::Result;
use crate::message::Message;
use crate::names;
use crate::producer::{Producer, ProducerBuilder, SendReceipt, SendStatus};

/// The region of a broker that reports none.
const DEFAULT_REGION: &str = "DefaultRegion";
/// How Java prints a missing value.
const NULL: &str = "null";

pub(crate) const FIELD_END: char = '\u{1}';
pub(crate) const RECORD_END: char = '\u{2}';

/// The capacity of the record queue. Further records are dropped.
const WAITING_MAX: usize = 2048;
/// The maximum number of records per trace message.
const RECORDS_MAX: usize = 100;
/// The size limits for a trace message's body and keys (Java: `maxMsgSize` minus 10 KB).
const BODY_BYTES_MAX: usize = 118_000;
const KEYS_BYTES_MAX: usize = 16_000;
/// How long to wait for more records before sending a batch.
const GATHER: Duration = Duration::from_millis(100);
/// The timeout for sending a trace message.
const SEND_TIMEOUT: Duration = Duration::from_secs(5);
/// The total time that a shutdown waits for pending traces.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// The group name is truncated to this length, so that the trace producer's group name stays within the limit.
const GROUP_PART_MAX: usize = 200;

/// Ordinals of Java's `MessageType`.
mod message_type {
    pub(super) const NORMAL: u8 = 0;
    pub(super) const HALF: u8 = 1;
    pub(super) const COMMIT: u8 = 2;
    pub(super) const DELAY: u8 = 3;
}

/// The message attributes that a trace records.
#[derive(Clone, Debug)]
pub(crate) struct TraceAttributes {
    tags: String,
    keys: String,
    body_bytes: usize,
    message_type: u8,
    /// The region from the broker's last response.
    region: Option<String>,
    /// Whether the broker has tracing enabled.
    is_wanted: bool,
}

impl TraceAttributes {
    pub(crate) fn of(message: &Message, is_half: bool) -> TraceAttributes {
        let message_type = match (is_half, message.is_delayed()) {
            (true, _) => message_type::HALF,
            (false, true) => message_type::DELAY,
            (false, false) => message_type::NORMAL,
        };
        let text = |name| message.get(name).unwrap_or(NULL).to_owned();
        let (tags, keys) = (text(name::TAGS), text(name::KEYS));
        TraceAttributes { tags, keys, body_bytes: message.body().len(), message_type, region: None, is_wanted: true }
    }

    /// The attributes of a batch with the given size.
    pub(crate) fn batch(body_bytes: usize) -> TraceAttributes {
        let (tags, keys) = (NULL.to_owned(), NULL.to_owned());
        TraceAttributes { tags, keys, body_bytes, message_type: message_type::NORMAL, region: None, is_wanted: true }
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

/// A record and the keys by which it can be queried.
struct Record {
    text: String,
    keys: Vec<String>,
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
        let inner = inner.max_message_bytes(BODY_BYTES_MAX * 2);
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
        let is_success = sent.receipt.is_some_and(|receipt| receipt.status == SendStatus::SendOk);
        let offset_id = sent.receipt.map_or(NULL, |receipt| receipt.offset_message_id.as_str());
        let text = record(&[
            &"Pub",
            &sent.born_timestamp_ms,
            &traced.region.as_deref().unwrap_or(DEFAULT_REGION),
            &self.group,
            &sent.topic,
            &sent.message_id,
            &traced.tags,
            &traced.keys,
            &sent.broker_address,
            &traced.body_bytes,
            &sent.elapsed_ms,
            &traced.message_type,
            &offset_id,
            &is_success,
        ]);
        self.put(text, sent.message_id, Some(traced.keys.as_str()).filter(|keys| *keys != NULL));
    }

    /// Records a commit or rollback.
    pub(crate) fn ended(&self, ended: &TransactionEvent<'_>) {
        let text = record(&[
            &"EndTransaction",
            &crate::clock::now_ms(),
            &DEFAULT_REGION,
            &self.group,
            &ended.topic,
            &ended.message_id,
            &ended.tags.unwrap_or(NULL),
            &ended.keys.unwrap_or(NULL),
            &ended.broker_address,
            &message_type::COMMIT,
            &ended.transaction_id,
            &ended.state,
            &ended.from_check,
        ]);
        self.put(text, ended.message_id, ended.keys);
    }

    /// Records the start of a handler call. `request_id` links it to [`Tracer::consumed`].
    pub(crate) fn consuming(&self, request_id: &str, region: Option<&str>, messages: &[ConsumeEvent<'_>]) {
        for message in messages {
            let text = record(&[
                &"SubBefore",
                &crate::clock::now_ms(),
                &region.unwrap_or(DEFAULT_REGION),
                &self.group,
                &request_id,
                &message.message_id,
                &message.reconsume_times,
                &message.keys.unwrap_or(NULL),
            ]);
            self.put(text, message.message_id, message.keys);
        }
    }

    /// Records the end of a handler call. `code` is Java's `ConsumeReturnType`: 0 success, 1 timeout, 2 exception, 3
    /// null, 4 failed.
    pub(crate) fn consumed(&self, request_id: &str, elapsed_ms: i64, code: u8, messages: &[ConsumeEvent<'_>]) {
        for message in messages {
            let text = record(&[
                &"SubAfter",
                &request_id,
                &message.message_id,
                &elapsed_ms,
                &(code == 0),
                &message.keys.unwrap_or(NULL),
                &code,
                &crate::clock::now_ms(),
                &self.group,
            ]);
            self.put(text, message.message_id, message.keys);
        }
    }

    fn put(&self, text: String, message_id: &str, user_keys: Option<&str>) {
        let ids = message_id.split(',');
        let keys = ids.chain(user_keys.into_iter().flat_map(|keys| keys.split(' ')));
        let keys = keys.filter(|key| !key.is_empty()).map(str::to_owned).collect();
        if self.items.try_send(Item::Record(Record { text, keys })).is_err() {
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

/// Encodes a record. No escaping is needed, because the separators are also illegal in message properties.
fn record(fields: &[&dyn std::fmt::Display]) -> String {
    let mut text = String::with_capacity(256);
    for (at, field) in fields.iter().enumerate() {
        if at > 0 {
            text.push(FIELD_END);
        }
        // Writing to a String cannot fail.
        let _ = write!(text, "{field}");
    }
    text.push(RECORD_END);
    text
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
    let (mut body, mut keys, mut keys_bytes) = (String::new(), BTreeSet::new(), 0);
    let mut next = Some(first);
    let mut stopped = None;
    let mut count = 0;
    while let Some(item) = next {
        match item {
            Item::Record(record) => {
                body.push_str(&record.text);
                keys_bytes += record.keys.iter().map(|key| key.len() + 1).sum::<usize>();
                keys.extend(record.keys);
                count += 1;
            }
            Item::Stop(done) => {
                stopped = Some(done);
                break;
            }
        }
        if count >= RECORDS_MAX || body.len() >= BODY_BYTES_MAX || keys_bytes >= KEYS_BYTES_MAX {
            break;
        }
        next = tokio::time::timeout_at(until, items.recv()).await.ok().flatten();
    }
    if count > 0 {
        let message = keys.into_iter().fold(Message::new(topic, body), Message::key);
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
    fn a_record_is_separated_as_java_separates_it() {
        assert_eq!(record(&[&"Pub", &5, &true, &NULL]), "Pub\u{1}5\u{1}true\u{1}null\u{2}");
    }

    #[test]
    fn message_types_are_javas_ordinals() {
        let message = Message::new("T", "x");
        assert_eq!(TraceAttributes::of(&message, false).message_type, 0);
        assert_eq!(TraceAttributes::of(&message, true).message_type, 1);
        assert_eq!(TraceAttributes::of(&message.delay_level(1), false).message_type, 3);
    }
}
