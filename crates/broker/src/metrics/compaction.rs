//! Compacted topics in the metrics, the health checks and the runtime statistics. Nothing appears while there are none.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use raptormq_metrics::{Health, Metric, Snapshot, Status};
use raptormq_protocol::collections::CollectTree;
use raptormq_store::Lack;

use crate::broker::Broker;
use crate::cluster::snapshot::unknown_queues;

const SIZE: Metric = Metric::gauge("raptormq_compaction_size", "Size of a topic's compacted logs.").unit("bytes");
const DIRTY: Metric =
    Metric::gauge("raptormq_compaction_dirty", "The part of the compacted logs that may supersede older messages.")
        .unit("bytes");
const RECORDS: Metric = Metric::gauge("raptormq_compaction_records", "Messages in a topic's compacted logs.");
const TOMBSTONES: Metric = Metric::gauge("raptormq_compaction_tombstones", "Tombstones in a topic's compacted logs.");
const INCOMPLETE: Metric =
    Metric::gauge("raptormq_compaction_incomplete_queues", "Queues that may lack messages from before the commit log.");
const REMOVED: Metric = Metric::counter("raptormq_compaction_removed_records_total", "Messages removed by compaction.");
const WRITTEN: Metric = Metric::counter("raptormq_compaction_written_bytes_total", "Bytes written to compacted logs.");
const AWAITED: Metric = Metric::gauge(
    "raptormq_compaction_awaited_queues",
    "Queues that keep an expired commit log file from being deleted.",
);
const ERRORS: Metric = Metric::counter("raptormq_compaction_errors_total", "Failed compactions.");

/// Sums over queues.
#[derive(Default)]
struct Totals {
    queues: u64,
    bytes: u64,
    dirty_bytes: u64,
    records: u64,
    tombstones: u64,
    incomplete_queues: u64,
    removed_records: u64,
    written_bytes: u64,
    last_cleaned_ms: i64,
}

impl Totals {
    fn of(broker: &Broker, topics: &[String]) -> Totals {
        let (store, mut totals) = (&broker.core.store, Totals::default());
        let awaited = store.awaited_topics().topics;
        for topic in topics {
            let may_lack_ends = broker.core.is_slave() || awaited.get(topic) == Some(&Lack::End);
            let unknown = if may_lack_ends { unknown_queues(&broker.cluster, topic) } else { Vec::new() };
            totals.incomplete_queues += unknown.len() as u64;
            for queue in store.queues_of(topic) {
                let status = store.compaction_status(&queue);
                totals.queues += 1;
                totals.bytes += status.bytes;
                totals.dirty_bytes += status.dirty_bytes;
                totals.records += status.records;
                totals.tombstones += status.tombstones;
                totals.incomplete_queues +=
                    u64::from(!status.is_complete && unknown.binary_search(&queue.queue_id).is_err());
                totals.removed_records += status.removed_records;
                totals.written_bytes += status.written_bytes;
                totals.last_cleaned_ms = totals.last_cleaned_ms.max(status.last_cleaned_ms);
            }
        }
        totals
    }
}

pub(super) fn collect(broker: &Broker, out: &mut Snapshot) {
    let topics = broker.compaction.topics();
    if topics.is_empty() {
        return;
    }
    for topic in &topics {
        let (totals, labels) = (Totals::of(broker, std::slice::from_ref(topic)), [("topic", topic.as_str())]);
        out.add(SIZE, &labels, totals.bytes as f64);
        out.add(DIRTY, &labels, totals.dirty_bytes as f64);
        out.add(RECORDS, &labels, totals.records as f64);
        out.add(TOMBSTONES, &labels, totals.tombstones as f64);
        out.add(INCOMPLETE, &labels, totals.incomplete_queues as f64);
        out.add(REMOVED, &labels, totals.removed_records as f64);
        out.add(WRITTEN, &labels, totals.written_bytes as f64);
    }
    out.add(AWAITED, &[], broker.core.store.queues_awaiting_compaction().len() as f64);
    out.add(ERRORS, &[], broker.compaction.error_count.load(Ordering::Relaxed) as f64);
}

pub(super) fn check(broker: &Broker, health: &mut Health) {
    // The operator may be disabling them at one broker after the other, so this must not stop a rolling restart.
    if broker.core.store.has_disabled_lmqs() {
        let detail = "the store has messages of LMQs; to serve them, set enableLmq=true and enableMultiDispatch=true";
        health.note("lmqKeys", Status::Ok, detail.to_owned());
    }
    let set_aside = broker.core.store.compacted_logs_set_aside();
    // The broker serves its present queues correctly, so this must not stop a rolling restart.
    if let Some(first) = set_aside.first() {
        let (count, first) = (set_aside.len(), first.display());
        let detail = format!(
            "compacted logs that are kept but not served: {count}; read each with mqadmin dumpCompactionLog, send what is \
             still needed again, and delete it, beginning with {first}"
        );
        health.note("leftovers", Status::Ok, detail);
    }
}

/// The lines of `mqadmin brokerStatus`.
pub(super) fn runtime_entries(broker: &Broker) -> Vec<(&'static str, String)> {
    let topics = broker.compaction.topics();
    if topics.is_empty() {
        return Vec::new();
    }
    let totals = Totals::of(broker, &topics);
    let mut entries = vec![
        ("compactionQueues", totals.queues.to_string()),
        ("compactionBytes", totals.bytes.to_string()),
        ("compactionRecords", totals.records.to_string()),
        ("compactionDirtyBytes", totals.dirty_bytes.to_string()),
        ("compactionIncompleteQueues", totals.incomplete_queues.to_string()),
        ("compactionAwaitedQueues", broker.core.store.queues_awaiting_compaction().len().to_string()),
        ("compactionErrors", broker.compaction.error_count.load(Ordering::Relaxed).to_string()),
    ];
    entries.extend(broker.compaction.failure.lock().clone().map(|failure| ("compactionFailure", failure)));
    entries
}

/// The statistics of one topic; empty unless it is compacted.
pub(crate) fn topic_table(broker: &Broker, topic: &str) -> BTreeMap<String, String> {
    if !broker.core.store.is_compacted(topic) {
        return BTreeMap::new();
    }
    let totals = Totals::of(broker, &[topic.to_owned()]);
    let entries = [
        ("compactedBytes", totals.bytes.to_string()),
        ("compactedRecords", totals.records.to_string()),
        ("compactedDirtyBytes", totals.dirty_bytes.to_string()),
        ("compactedTombstones", totals.tombstones.to_string()),
        ("compactedIncompleteQueues", totals.incomplete_queues.to_string()),
        ("compactedLastTimeStamp", totals.last_cleaned_ms.to_string()),
    ];
    entries.into_iter().map(|(key, value)| (key.to_owned(), value)).collect_tree()
}
