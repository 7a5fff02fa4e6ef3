//! Events that are counted only for metrics, and only while those are enabled. Plain sends, pulls and acks count
//! only in the [histograms](super::histograms).

use std::sync::Arc;
use std::time::{Duration, Instant};

use raptormq_config::BrokerConfig;
use raptormq_metrics::{Metric, Snapshot, Tally};
use raptormq_protocol::message::properties::{Properties, name};
use raptormq_store::timer::TimerOptions;

use super::histograms::{MessageSizes, RequestLatencies};
use super::labels::{STORAGE, flag, group_labels};
use super::promotion_baseline::PromotionBaseline;
use crate::core::Core;
use crate::metadata::retry_topics;
use crate::options;

const CREATE_BOUNDS: &[f64] = &[10., 100., 1000., 3000., 5000.];
const TOPIC_CREATE: Metric =
    Metric::histogram("rocketmq_topic_create_execution_time", "Time to create or update topics.", CREATE_BOUNDS)
        .unit("milliseconds");
const GROUP_CREATE: Metric = Metric::histogram(
    "rocketmq_consumer_group_create_execution_time",
    "Time to create or update groups.",
    CREATE_BOUNDS,
)
.unit("milliseconds");
const DEAD_LETTERS: Metric =
    Metric::counter("rocketmq_send_to_dlq_messages_total", "Messages sent to a dead-letter queue.");
const COMMITS: Metric = Metric::counter("rocketmq_commit_messages_total", "Transactions that were committed.");
const ROLLBACKS: Metric = Metric::counter("rocketmq_rollback_messages_total", "Transactions that were rolled back.");
const COMMIT_LATENCY: Metric = Metric::histogram(
    "rocketmq_finish_message_latency",
    "Seconds, despite the unit, from a half message to its commit.",
    &[5., 60., 600., 3600., 43_200., 86_400.],
)
.unit("ms");
const DELAY: Metric = Metric::histogram(
    "rocketmq_delay_message_latency",
    "Requested delays of timer messages.",
    &[60., 600., 3600., 43_200., 86_400., 259_200.],
)
.unit("seconds");
const POP_SCAN: Metric = Metric::histogram(
    "rocketmq_pop_buffer_scan_time_consume",
    "Time to scan the pop checkpoints in memory.",
    &[1., 10., 100., 1000., 2000., 3000.],
)
.unit("milliseconds");
const REVIVE_IN: Metric =
    Metric::counter("rocketmq_pop_revive_in_message_total", "Checkpoints and acks written to the log.");
const REVIVE_OUT: Metric =
    Metric::counter("rocketmq_pop_revive_out_message_total", "Checkpoints and acks read from the revive topic.");
const REVIVED: Metric =
    Metric::counter("rocketmq_pop_revive_retry_messages_total", "Popped messages that were not acknowledged in time.");

const PUT_OK: (&str, &str) = ("put_status", "PUT_OK");

/// A tally for each of the keys `enable…Metrics`; `None` where nothing is counted.
pub(crate) struct Events {
    requests: Option<Arc<Tally>>,
    dead_letters: Option<Tally>,
    transactions: Option<Tally>,
    timer: Option<Tally>,
    pops: Option<Tally>,
    pub(crate) latencies: Option<Arc<RequestLatencies>>,
    pub(crate) sizes: Option<Arc<MessageSizes>>,
    pub(crate) promotion_baseline: PromotionBaseline,
}

/// Times a request until it is dropped. The request counts as failed unless [`Timing::succeed`] is called.
pub(crate) struct Timing {
    tally: Option<Arc<Tally>>,
    metric: Metric,
    is_system: Option<bool>,
    status: &'static str,
    begun: Instant,
}

impl Events {
    pub(crate) fn new(config: &BrokerConfig) -> Events {
        let options = options::exporter_options(config);
        let tally = |is_enabled: bool| Tally::new(&options).filter(|_| is_enabled);
        Events {
            requests: tally(config.enable_request_metrics).map(Arc::new),
            dead_letters: tally(config.enable_lag_and_dlq_metrics),
            transactions: tally(config.enable_transaction_metrics),
            timer: tally(config.enable_message_store_metrics),
            pops: tally(config.enable_pop_metrics),
            latencies: RequestLatencies::new(config),
            sizes: MessageSizes::new(config),
            promotion_baseline: PromotionBaseline::default(),
        }
    }

    pub(crate) fn collect(&self, out: &mut Snapshot) {
        let tallies = [&self.dead_letters, &self.transactions, &self.timer, &self.pops].into_iter().flatten();
        tallies.chain(self.requests.as_deref()).for_each(|tally| tally.collect(out));
        self.latencies.iter().for_each(|latencies| latencies.collect(out));
    }

    /// Called when a slave is about to become the master.
    pub(crate) fn promoted(&self, core: &Core) {
        if self.requests.is_some() {
            self.promotion_baseline.note(core);
        }
    }

    pub(crate) fn creating_topic(&self, is_system: bool) -> Timing {
        self.time(TOPIC_CREATE, Some(is_system))
    }

    pub(crate) fn creating_group(&self) -> Timing {
        self.time(GROUP_CREATE, None)
    }

    fn time(&self, metric: Metric, is_system: Option<bool>) -> Timing {
        Timing { tally: self.requests.clone(), metric, is_system, status: "failure", begun: Instant::now() }
    }

    /// Counts a dead letter. `topic` and `properties` are the message's current ones.
    pub(crate) fn dead_letter(&self, core: &Core, group: &str, topic: &str, properties: &str) {
        let Some(tally) = &self.dead_letters else { return };
        let first_topic =
            Properties(properties).get(name::RETRY_TOPIC).filter(|first| core.topics.get(first).is_some());
        let origin = retry_topics::origin(first_topic.unwrap_or(topic), group);
        tally.add(DEAD_LETTERS, &group_labels(core, group, origin), 1.0);
    }

    pub(crate) fn committed(&self, core: &Core, topic: &str, born_ms: i64) {
        let Some(tally) = &self.transactions else { return };
        let seconds = core.now_ms().saturating_sub(born_ms).max(0) / 1000;
        tally.add(COMMITS, &[("topic", topic)], 1.0);
        tally.add(COMMIT_LATENCY, &[("topic", topic)], seconds as f64);
    }

    pub(crate) fn rolled_back(&self, half: Properties<'_>) {
        let Some(tally) = &self.transactions else { return };
        tally.add(ROLLBACKS, &[("topic", half.get(name::REAL_TOPIC).unwrap_or_default())], 1.0);
    }

    /// Counts a timer message for the slot that begins at `slot_ms`.
    pub(crate) fn timed(&self, core: &Core, timer: &TimerOptions, topic: &str, slot_ms: i64) {
        let Some(tally) = &self.timer else { return };
        let seconds = slot_ms.saturating_sub(timer.floor_ms(core.now_ms())).max(0) / 1000;
        tally.add(DELAY, &[("topic", topic), STORAGE[0], STORAGE[1]], seconds as f64);
    }

    pub(crate) fn pops_scanned(&self, took: Duration) {
        let Some(tally) = &self.pops else { return };
        tally.add(POP_SCAN, &[], took.as_millis() as f64);
    }

    pub(crate) fn pop_record_written(&self, group: &str, topic: &str, is_ack: bool) {
        let Some(tally) = &self.pops else { return };
        tally.add(REVIVE_IN, &[("consumer_group", group), ("topic", topic), record_type(is_ack), PUT_OK], 1.0);
    }

    pub(crate) fn pop_record_read(&self, group: &str, topic: &str, is_ack: bool, queue_id: i32) {
        let Some(tally) = &self.pops else { return };
        let queue_id = queue_id.to_string();
        tally.add(
            REVIVE_OUT,
            &[("consumer_group", group), ("topic", topic), record_type(is_ack), ("queue_id", &queue_id)],
            1.0,
        );
    }

    pub(crate) fn revived(&self, group: &str, topic: &str) {
        let Some(tally) = &self.pops else { return };
        tally.add(REVIVED, &[("consumer_group", group), ("topic", topic), PUT_OK], 1.0);
    }
}

fn record_type(is_ack: bool) -> (&'static str, &'static str) {
    ("revive_message_type", if is_ack { "ACK" } else { "CK" })
}

impl Timing {
    pub(crate) fn succeed(mut self) {
        self.status = "success";
    }
}

impl Drop for Timing {
    fn drop(&mut self) {
        let Some(tally) = &self.tally else { return };
        let mut labels = vec![("invocation_status", self.status)];
        labels.extend(self.is_system.map(|is_system| ("is_system", flag(is_system))));
        tally.add(self.metric, &labels, self.begun.elapsed().as_millis() as f64);
    }
}
