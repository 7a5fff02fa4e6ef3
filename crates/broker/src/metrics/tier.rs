//! Tiered storage in the metrics, the health checks and the runtime statistics. Nothing appears while it is off.

use std::collections::BTreeMap;

use raptormq_metrics::{Health, Metric, Snapshot, Status};
use raptormq_protocol::collections::CollectTree;
use raptormq_tier::Tier;

use super::server::USED;
use crate::broker::Broker;
use crate::tiering::{CATALOG_ID_FIELD, LACKS_BUCKET, UPLOADED_OFFSET_FIELD, UPLOADER_FIELD};

const UP: Metric = Metric::gauge("raptormq_tiered_store_up", "1 if the last use of the bucket succeeded, else 0.");
const UPLOADER: Metric = Metric::gauge("raptormq_tiered_store_uploader", "1 at the master that uploads, else 0.");
const LAG_BYTES: Metric =
    Metric::gauge("raptormq_tiered_store_lag", "Confirmed commit log bytes that are not uploaded.").unit("bytes");
const LAG_TIME: Metric =
    Metric::gauge("raptormq_tiered_store_lag_age", "Age of the oldest record that is not uploaded.").unit("seconds");
const INTERVAL: Metric =
    Metric::gauge("raptormq_tiered_store_upload_interval", "tieredStoreUploadInterval.").unit("seconds");
const SIZE: Metric = Metric::gauge("raptormq_tiered_store_size", "Size of all segments in the bucket.").unit("bytes");
const SEGMENTS: Metric = Metric::gauge("raptormq_tiered_store_segments", "Segments in the bucket.");
const REQUESTS: Metric = Metric::counter("raptormq_tiered_store_requests_total", "Requests to the bucket.");
const ERRORS: Metric =
    Metric::counter("raptormq_tiered_store_request_errors_total", "Requests that failed despite their retries.");
const TRANSFERRED: Metric =
    Metric::counter("raptormq_tiered_store_transferred_bytes_total", "Bytes read from or written to the bucket.");
const READ_ERRORS: Metric =
    Metric::counter("raptormq_tiered_store_read_errors_total", "Failed reads of messages in the bucket.");
const CACHE_SIZE: Metric =
    Metric::gauge("rocketmq_tiered_store_read_ahead_cache_bytes", "Size of the read cache.").unit("bytes");
const CACHE_ACCESSES: Metric =
    Metric::counter("rocketmq_tiered_store_read_ahead_cache_access_total", "Lookups in the read cache.");
const CACHE_HITS: Metric =
    Metric::counter("rocketmq_tiered_store_read_ahead_cache_hit_total", "Successful lookups in the read cache.");

pub(super) fn collect(broker: &Broker, out: &mut Snapshot) {
    let Some(tier) = broker.tiering.tier() else { return };
    let status = tier.status();
    out.add(UP, &[], status.error.is_none().into());
    out.add(UPLOADER, &[], status.is_uploader.into());
    out.add(LAG_BYTES, &[], status.lag_bytes as f64);
    out.add(LAG_TIME, &[], status.lag_ms as f64 / 1000.0);
    out.add(INTERVAL, &[], broker.core.settings().tier.upload_interval_ms as f64 / 1000.0);
    out.add(SIZE, &[], status.bytes as f64);
    out.add(SEGMENTS, &[], status.segment_count as f64);
    for (operation, counts) in tier.bucket().counters() {
        let labels = [("operation", operation.name())];
        out.add(REQUESTS, &labels, counts.requests as f64);
        out.add(ERRORS, &labels, counts.errors as f64);
        out.add(TRANSFERRED, &labels, counts.bytes as f64);
    }
    let [kind, medium] = storage_labels(tier);
    let reads = status.reads;
    out.add(READ_ERRORS, &[], reads.error_count as f64);
    out.add(CACHE_SIZE, &[kind, medium], reads.cache_bytes as f64);
    out.add(CACHE_ACCESSES, &[kind, medium], (reads.hit_count + reads.miss_count) as f64);
    out.add(CACHE_HITS, &[kind, medium], reads.hit_count as f64);
    // Slaves share the bucket, so it would be counted twice in sums across brokers.
    if !broker.core.is_slave() {
        for (topic, bytes) in tier.topic_bytes() {
            out.add(USED, &[kind, medium, ("topic", &topic)], bytes as f64);
        }
    }
}

fn storage_labels(tier: &Tier) -> [(&'static str, &'static str); 2] {
    let medium = if tier.bucket().url().starts_with("s3:") { "s3" } else { "posix" };
    [("storage_type", "tiered"), ("storage_medium", medium)]
}

/// An outage passes the check, because the broker still serves and a load balancer must keep sending to it.
pub(super) fn check(broker: &Broker, health: &mut Health) {
    let Some(status) = broker.tiering.tier().map(Tier::status) else {
        // It must not stop the rolling restart that turns tiered storage on or off.
        if broker.core.is_slave() && broker.tiering.lacks_bucket() {
            health.note("tier", Status::Ok, LACKS_BUCKET.to_owned());
        }
        return;
    };
    let lag = format!("{} bytes are not uploaded to {} yet", status.lag_bytes, status.url);
    match &status.error {
        Some(error) if !status.is_healthy() => health.note("tier", Status::NotReady, error.to_string()),
        Some(error) => health.note("tier", Status::Ok, format!("{lag}; {error}")),
        None => health.note("tier", Status::Ok, lag),
    }
}

/// The lines of `mqadmin brokerStatus`.
pub(super) fn runtime_entries(broker: &Broker) -> Vec<(&'static str, String)> {
    let Some(tier) = broker.tiering.tier() else { return Vec::new() };
    let (status, reserved_ms) = (tier.status(), tier.default_reserve_time());
    let error_key = if status.is_healthy() { "tieredStoreOutage" } else { "tieredStoreFailure" };
    let mut entries = vec![
        ("tieredStoreUrl", status.url),
        (UPLOADER_FIELD, status.is_uploader.to_string()),
        (UPLOADED_OFFSET_FIELD, status.uploaded_to.to_string()),
        ("tieredStoreCompleteTimeStamp", status.complete_ms.to_string()),
        ("tieredStoreLagBytes", status.lag_bytes.to_string()),
        ("tieredStoreLagMillis", status.lag_ms.to_string()),
        ("tieredStoreUploadIntervalMillis", broker.core.settings().tier.upload_interval_ms.to_string()),
        ("tieredStoreReservedMillis", if reserved_ms == i64::MAX { -1 } else { reserved_ms }.to_string()),
        ("tieredStoreBytes", status.bytes.to_string()),
        ("tieredStoreSegments", status.segment_count.to_string()),
        ("tieredStoreErrors", (status.error_count + status.reads.error_count).to_string()),
    ];
    entries.extend(broker.tiering.tier().and_then(Tier::catalog_id).map(|id| (CATALOG_ID_FIELD, id.to_string())));
    entries.extend(status.error.map(|error| (error_key, error.to_string())));
    entries
}

/// A topic's bytes and retention in the bucket, and its `reserve.time`, each only if it is in effect.
pub(crate) fn topic_table(broker: &Broker, topic: &str) -> BTreeMap<String, String> {
    let bytes_in =
        |tier: &Tier| tier.topic_bytes().iter().find(|(name, _)| name == topic).map_or(0, |(_, bytes)| *bytes);
    let bytes = broker.tiering.tier().map(|tier| ("tieredStoreTopicBytes", bytes_in(tier).to_string()));
    let reserved = broker.core.store.reserve_time(topic).filter(|ms| *ms < i64::MAX);
    let reserved = reserved.map(|ms| ("reserveTimeMillis", ms.to_string()));
    let retention = broker.tiering.tier().map(|tier| {
        let ms = if Tier::uploads(topic) { tier.reserve_time(topic).unwrap_or(tier.default_reserve_time()) } else { 0 };
        ("tieredStoreTopicReservedMillis", if ms == i64::MAX { -1 } else { ms }.to_string())
    });
    bytes.into_iter().chain(reserved).chain(retention).map(|(key, value)| (key.to_owned(), value)).collect_tree()
}
