//! Metrics of deferred work: timer messages, half messages and pop checkpoints.

use raptormq_metrics::{Metric, Snapshot};
use raptormq_store::Queue;

use super::store_times::age_ms;
use crate::broker::Broker;
use crate::metadata::names;
use crate::pop::revive;
use crate::stats::labels::STORAGE;

const ENQUEUE_LAG: Metric = Metric::gauge("rocketmq_timer_enqueue_lag", "Timer messages not yet in the wheel.");
const ENQUEUE_AGE: Metric =
    Metric::age("rocketmq_timer_enqueue_latency", "Age of the oldest timer message not yet in the wheel.");
const DEQUEUE_LAG: Metric = Metric::gauge("rocketmq_timer_dequeue_lag", "Timer messages in the wheel, due or not.");
const DEQUEUE_AGE: Metric = Metric::age("rocketmq_timer_dequeue_latency", "Delivery delay of due timer messages.");
const TIMING: Metric = Metric::gauge("rocketmq_timing_messages", "Pending timer messages of a topic.");
const ENQUEUED: Metric = Metric::counter("rocketmq_timer_enqueue_total", "Messages put into the timer wheel.");
const DEQUEUED: Metric = Metric::counter("rocketmq_timer_dequeue_total", "Messages taken out of the timer wheel.");
const DUE: Metric =
    Metric::gauge("rocketmq_timer_message_snapshot", "Timer messages due between the last bound and this one.");
const DUE_BOUNDS_S: [i64; 9] = [0, 5, 60, 300, 900, 3600, 14_400, 28_800, 86_400];

pub(super) fn timer(broker: &Broker, out: &mut Snapshot) {
    if !broker.core.settings().store.timer_wheel_enable {
        return;
    }
    let (wheel, options, now_ms) =
        (broker.deferred.timer.wheel.load_full(), &broker.deferred.timer.options, broker.core.now_ms());
    let statistics = broker.deferred.timer.statistics(&broker.core);
    let late_ms = statistics.first_slot_ms.map_or(0, |slot_ms| now_ms - slot_ms - options.precision_ms());
    out.add(ENQUEUE_LAG, &STORAGE, statistics.behind_count as f64);
    out.add(DEQUEUE_LAG, &STORAGE, statistics.waiting_count as f64);
    out.add(DEQUEUE_AGE, &STORAGE, late_ms.max(0) as f64);
    let queue = broker.core.store.queue(names::TIMER_TOPIC, 0);
    if let Some(age_ms) =
        queue.map_or(Some(0), |queue| age_ms(&broker.core, &queue, queue.max_offset() - statistics.behind_count))
    {
        out.add(ENQUEUE_AGE, &STORAGE, age_ms as f64);
    }
    let after = |seconds: i64| options.floor_ms(now_ms) + seconds * 1000;
    for bounds in DUE_BOUNDS_S.windows(2) {
        let count = wheel.as_ref().map_or(0, |wheel| wheel.count_in(after(bounds[0])..after(bounds[1])));
        out.add(DUE, &[("timer_bound_s", &bounds[1].to_string()), STORAGE[0], STORAGE[1]], count as f64);
    }
    for of in wheel.iter().flat_map(|wheel| wheel.topic_statistics()) {
        let labels = [("topic", of.topic.as_str()), STORAGE[0], STORAGE[1]];
        out.add(TIMING, &labels, of.waiting_count.max(0) as f64);
        out.add(ENQUEUED, &labels, of.enqueued_count as f64);
        out.add(DEQUEUED, &labels, of.dequeued_count as f64);
    }
}

const CHECKPOINTS: Metric = Metric::gauge("rocketmq_pop_checkpoint_buffer_size", "Pop checkpoints and acks in memory.");
const UNSTORED: Metric =
    Metric::gauge("rocketmq_pop_offset_buffer_size", "Popped queues with an offset not yet stored.");
const REVIVE_LAG: Metric =
    Metric::gauge("rocketmq_pop_revive_lag", "Unsettled records, despite the unit.").unit("milliseconds");
const REVIVE_AGE: Metric =
    Metric::age("rocketmq_pop_revive_latency", "Age of a revive queue's oldest unsettled record.");

pub(super) fn pops(broker: &Broker, out: &mut Snapshot) {
    let Some(pops) = broker.pops.current.get() else { return };
    out.add(CHECKPOINTS, &[], pops.buffered_count() as f64);
    out.add(UNSTORED, &[], pops.unstored_offset_count() as f64);
    for queue in broker.core.store.queues_of(&revive::topic(&broker.core.settings().broker)) {
        let next = first_unsettled(broker, &queue);
        let labels = [("queue_id", &*queue.queue_id.to_string())];
        out.add(REVIVE_LAG, &labels, (queue.max_offset() - next.max(queue.min_offset())).max(0) as f64);
        if let Some(age_ms) = age_ms(&broker.core, &queue, next) {
            out.add(REVIVE_AGE, &labels, age_ms as f64);
        }
    }
}

/// The offset after the last settled record of a revive queue.
pub(super) fn first_unsettled(broker: &Broker, queue: &Queue) -> i64 {
    broker.core.offsets.get(revive::GROUP, &queue.topic, queue.queue_id).map_or(0, |last| last.saturating_add(1))
}
