//! Sends the buffered records to the trace topic. It uses the proxy's permissions, because a batch has the records of
//! many clients. Only one batch is in flight, so that traces cannot crowd out the requests of clients.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use raptormq_grpc::unstable::Code;
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::header::SendMessageRequestHeaderV2;
use raptormq_protocol::message::properties::{self, name};
use raptormq_protocol::names::AUTO_CREATE_TOPIC;
use raptormq_protocol::unstable::trace::Batch;
use raptormq_remoting::Request;
use tokio::time::{Instant, sleep, timeout};

use crate::brokers::{Attributed, Brokers, Queue, Route, TIMEOUT, success};
use crate::context::now_ms;
use crate::status::{RpcError, require};
use crate::{Proxy, produce};

const PRODUCER_GROUP: &str = "_INNER_TRACE_PRODUCER-proxy";
const FLUSH_INTERVAL: Duration = Duration::from_millis(100);
/// Long, because a timeout makes the broker count as failing for all clients.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Writer {
    warned_at: Option<Instant>,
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
    if timeout(proxy.brokers.extended_timeout(TIMEOUT), flush(proxy)).await.is_err() {
        tracing::warn!("timed out writing message traces at shutdown; dropping the rest");
    }
}

/// Sends the batches that exist now. Later ones are left to fill up.
async fn flush(proxy: &Proxy) {
    let Proxy { tracer, brokers, config, .. } = proxy;
    let topic = &config.grpc_msg_trace_topic_name;
    let mut writer = tracer.writer.lock().await;
    let batch_count = tracer.batches.lock().len();
    for _ in 0..batch_count {
        let Some(batch) = tracer.batches.lock().pop_front() else { return };
        let counter = match send(brokers, topic, &batch).await {
            Ok(()) => &tracer.written_count,
            Err(error) => {
                writer.warn(topic, &error);
                &tracer.send_failed_count
            }
        };
        counter.fetch_add(batch.record_count() as u64, Relaxed);
    }
}

async fn send(brokers: &Brokers, topic: &str, batch: &Batch) -> Result<(), RpcError> {
    let queue = match brokers.route(topic).await {
        // As with remoting clients, the first trace creates the topic at a broker with autoCreateTopicEnable.
        Err(missing) if missing.is_missing() => {
            let template = brokers.route(AUTO_CREATE_TOPIC).await.map_err(|_| missing)?;
            Queue { id: 0, ..choose_queue(brokers, &template)? }
        }
        route => choose_queue(brokers, route?.as_ref())?,
    };
    success(brokers.call(&queue.broker, request(topic, queue.id, batch), SEND_TIMEOUT).await?)?;
    Ok(())
}

fn choose_queue(brokers: &Brokers, route: &Route) -> Result<Queue, RpcError> {
    require!(!route.writable.is_empty(), Code::Forbidden, "no writable queue");
    Ok(produce::choose_queue(brokers, route, None).clone())
}

fn request(topic: &str, queue_id: i32, batch: &Batch) -> Attributed {
    let id = format!("{:032X}", fastrand::u128(..));
    let keys = batch.keys().join(" ");
    // A trace is not worth waiting for a sync or a slave.
    let text = properties::encode([(name::UNIQ_KEY, id.as_str()), (name::KEYS, keys.as_str()), (name::WAIT, "false")]);
    let header = SendMessageRequestHeaderV2 {
        producer_group: PRODUCER_GROUP,
        topic,
        default_topic: AUTO_CREATE_TOPIC,
        default_topic_queue_nums: 1,
        queue_id,
        born_timestamp: now_ms(),
        properties: Some(&text),
        ..Default::default()
    };
    Attributed::to_proxy(Request::new(RequestCode::SEND_MESSAGE_V2).header(&header).body(batch.body().to_owned()))
}

impl Writer {
    fn warn(&mut self, topic: &str, error: &RpcError) {
        if self.warned_at.is_none_or(|time| time.elapsed() >= WARNING_INTERVAL) {
            self.warned_at = Some(Instant::now());
            tracing::warn!(
                topic,
                %error,
                "dropping message traces; check that a running broker has the topic (traceTopicEnable=true), and that \
                 the user of innerClientAuthenticationCredentials may send to it"
            );
        }
    }
}
