//! Idempotent sends in the metrics and the runtime statistics. Nothing appears until a topic uses them.

use std::sync::atomic::Ordering;

use raptormq_metrics::{Metric, Snapshot};

use crate::broker::Broker;

const ENTRIES: Metric = Metric::gauge("raptormq_dedup_entries", "Message ids that are remembered for deduplication.");
const ENTRIES_MAX: Metric = Metric::gauge("raptormq_dedup_max_entries", "dedupMaxEntries.");
const DUPLICATES: Metric =
    Metric::counter("raptormq_dedup_duplicates_total", "Messages that were sent again and not stored.");
const EVICTED: Metric = Metric::counter(
    "raptormq_dedup_evicted_early_total",
    "Message ids that were forgotten before their window ended, because of dedupMaxEntries.",
);

/// Each value with its metric and its key in `mqadmin brokerStatus`.
fn values(broker: &Broker) -> impl Iterator<Item = (Metric, &'static str, u64)> {
    let counters = &broker.dedup.counters;
    let values = [
        (ENTRIES, "dedupEntries", counters.entries.load(Ordering::Relaxed)),
        (ENTRIES_MAX, "dedupMaxEntries", broker.core.settings().broker.dedup_max_entries.into()),
        (DUPLICATES, "dedupDuplicates", counters.duplicates.load(Ordering::Relaxed)),
        (EVICTED, "dedupEvictedEarly", counters.evicted_early.load(Ordering::Relaxed)),
    ];
    counters.is_used.load(Ordering::Relaxed).then_some(values).into_iter().flatten()
}

pub(super) fn collect(broker: &Broker, out: &mut Snapshot) {
    values(broker).for_each(|(metric, _, value)| out.add(metric, &[], value as f64));
}

pub(super) fn runtime_entries(broker: &Broker) -> impl Iterator<Item = (&'static str, String)> {
    values(broker).map(|(_, key, value)| (key, value.to_string()))
}
