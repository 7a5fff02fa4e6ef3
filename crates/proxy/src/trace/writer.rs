//! Sends the buffered records to the trace topic. It uses the proxy's permissions, because a batch has the records of
//! many clients.
//!
//! Clients must not notice it: it has its own connections, only one batch is in flight, and its failures change nothing
//! in the failover of their calls.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use raptormq_grpc::Code;
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::command::Language;
use raptormq_protocol::header::SendMessageRequestHeaderV2;
use raptormq_protocol::message::properties::{self, name};
use raptormq_protocol::names::{AUTO_CREATE_TOPIC, TRACE_TOPIC};
use raptormq_protocol::trace::Batch;
use raptormq_remoting::Request;
use tokio::time::{Instant, sleep, timeout};

use crate::Proxy;
use crate::brokers::{Attributed, Brokers, Queue, Route, TIMEOUT, is_safe_to_resend, success};
use crate::context::now_ms;
use crate::status::RpcError;

const PRODUCER_GROUP: &str = "_INNER_TRACE_PRODUCER-proxy";
const SEND: RequestCode = RequestCode::SEND_MESSAGE_V2;
const FLUSH_INTERVAL: Duration = Duration::from_millis(100);
const SEND_TIMEOUT: Duration = Duration::from_secs(10);
/// How long other brokers are preferred after a failure.
const AVOID_TIME: Duration = Duration::from_secs(120);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct Writer {
    brokers: Brokers,
    /// The brokers to avoid, and when they last failed.
    failures: BTreeMap<Arc<str>, Instant>,
    warned_at: Option<Instant>,
}

enum Outcome {
    Stored,
    /// The batch was not stored, and can be sent again.
    Postponed,
    Dropped,
}

/// Never returns.
pub(crate) async fn run(proxy: Arc<Proxy>) {
    loop {
        sleep(FLUSH_INTERVAL).await;
        flush(&proxy).await;
    }
}

/// Called at shutdown, after the last call.
pub(crate) async fn finish(proxy: &Proxy) {
    let flushed = timeout(proxy.brokers.extended_timeout(TIMEOUT), flush(proxy)).await;
    if flushed.is_err() || !proxy.tracer.batches.lock().is_empty() {
        tracing::warn!("cannot write all message traces at shutdown; dropping the rest");
    }
}

/// Sends the batches that exist now. Later ones are left to fill up.
async fn flush(proxy: &Proxy) {
    let Proxy { tracer, brokers, .. } = proxy;
    let mut writer = tracer.writer.lock().await;
    let batch_count = tracer.batches.lock().len();
    for _ in 0..batch_count {
        let Some(batch) = tracer.batches.lock().pop_front() else { return };
        let outcome = writer.get_or_insert_with(|| Writer::new(brokers)).send(&batch).await;
        let counter = match outcome {
            Outcome::Stored => &tracer.written_count,
            Outcome::Dropped => &tracer.send_failed_count,
            Outcome::Postponed => {
                tracer.batches.lock().push_front(batch);
                return;
            }
        };
        counter.fetch_add(batch.record_count() as u64, Relaxed);
    }
}

impl Writer {
    fn new(brokers: &Brokers) -> Writer {
        let brokers = brokers.with_own_connections(Language::JAVA, Arc::new(()));
        Writer { brokers, failures: BTreeMap::new(), warned_at: None }
    }

    async fn send(&mut self, batch: &Batch) -> Outcome {
        self.failures.retain(|_, time| time.elapsed() < AVOID_TIME);
        let queue = match self.next_queue().await {
            Ok(queue) => queue,
            Err(error) => {
                self.warn(&error);
                return Outcome::Dropped;
            }
        };
        let result = self.brokers.call_once(&queue.broker, request(queue.id, batch), SEND_TIMEOUT).await;
        let can_resend = is_safe_to_resend(SEND, &result);
        let Err(error) = result.and_then(success) else { return Outcome::Stored };
        self.warn(&RpcError::from(error));
        self.failures.insert(queue.broker, Instant::now());
        if can_resend { Outcome::Postponed } else { Outcome::Dropped }
    }

    async fn next_queue(&self) -> Result<Queue, RpcError> {
        match self.brokers.route(TRACE_TOPIC).await {
            Ok(route) => self.choose(&route),
            // As with remoting clients, the first trace creates the topic at a broker with autoCreateTopicEnable.
            Err(missing) if missing.is_missing() => {
                let template = self.brokers.route(AUTO_CREATE_TOPIC).await.map_err(|_| missing)?;
                Ok(Queue { id: 0, ..self.choose(&template)? })
            }
            Err(error) => Err(error.into()),
        }
    }

    /// A random queue of the brokers that have worked the longest.
    fn choose(&self, route: &Route) -> Result<Queue, RpcError> {
        let usable = route.writable.iter().filter(|queue| self.brokers.may_use(&queue.broker));
        let best = usable.min_by_key(|queue| {
            (self.failures.get(&queue.broker).copied(), self.brokers.is_failing(&queue.broker), fastrand::u32(..))
        });
        best.cloned().ok_or_else(|| RpcError::new(Code::Forbidden, "no writable queue"))
    }

    fn warn(&mut self, error: &RpcError) {
        if self.warned_at.is_none_or(|time| time.elapsed() >= WARNING_INTERVAL) {
            self.warned_at = Some(Instant::now());
            tracing::warn!(
                topic = TRACE_TOPIC,
                %error,
                "cannot write message traces; check that a running broker has the topic (traceTopicEnable=true), and \
                 that the user of innerClientAuthenticationCredentials may send to it"
            );
        }
    }
}

fn request(queue_id: i32, batch: &Batch) -> Attributed {
    let id = format!("{:032X}", fastrand::u128(..));
    let keys = batch.keys().join(" ");
    // A trace is not worth waiting for a sync or a slave.
    let text = properties::encode([(name::UNIQ_KEY, id.as_str()), (name::KEYS, keys.as_str()), (name::WAIT, "false")]);
    let header = SendMessageRequestHeaderV2 {
        producer_group: PRODUCER_GROUP,
        topic: TRACE_TOPIC,
        default_topic: AUTO_CREATE_TOPIC,
        default_topic_queue_nums: 1,
        queue_id,
        born_timestamp: now_ms(),
        properties: Some(&text),
        ..Default::default()
    };
    Attributed::to_proxy(Request::new(SEND).header(&header).body(batch.body().to_owned()))
}
