//! Imports the messages that exist only in RocketMQ's tiered storage into the broker's bucket.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::path::Path;

use raptormq_protocol::body::TopicConfig;
use raptormq_store::QueueType;
use raptormq_tier::offline::import::{Import, LocalQueue, Source, Totals};

use super::ImportReport;
use crate::metadata::topics::is_batch;
use crate::rocketmq_store::files::TieredStorage;
use crate::rocketmq_store::{Inspection, bucket, counted};

/// Uploads the messages of `topics`, and records that in the ledger. The rest of the store is only read.
pub(super) fn import(
    inspection: &mut Inspection<'_>,
    tier: &TieredStorage,
    topics: &BTreeMap<String, TopicConfig>,
    is_dry_run: bool,
    report: &mut ImportReport,
) -> io::Result<()> {
    let Inspection { settings, store, disk, root, .. } = *inspection;
    let mut undispatched: HashMap<(String, i32), i64> = HashMap::new();
    store.read_undispatched(|record| {
        let first = undispatched.entry((record.topic.to_owned(), record.queue_id)).or_insert(i64::MAX);
        *first = record.queue_offset.min(*first);
    })?;
    let local_queue = |topic: &str, queue_id: i32| {
        let queue_type = if is_batch(topics.get(topic)?) { QueueType::Batch } else { QueueType::Simple };
        let in_log = undispatched.get(&(topic.to_owned(), queue_id)).copied();
        let queue = store.queues_of(topic).into_iter().find(|queue| queue.queue_id == queue_id);
        let start = match queue.map(|queue| queue.min_offset()..queue.max_offset()) {
            Some(offsets) if !offsets.is_empty() => offsets.start,
            // The queue's files may be missing, or older than those in RocksDB.
            _ => in_log.unwrap_or(i64::MAX),
        };
        Some(LocalQueue { queue_type, start })
    };
    let source = Source {
        path: Path::new(&settings.tier.file_path),
        metadata: &tier.metadata,
        log_start: store.log_min_offset(),
        local_queue: &local_queue,
        skips_damage: settings.system.ignore_unsupported_store_data,
    };
    let target = bucket::target(settings, disk, root)?;
    let import = Import::plan(&source, &target)?;
    describe(import.totals, target.bucket.url(), report);
    if is_dry_run {
        return Ok(());
    }
    import.run(bucket::segment_bytes(settings))?;
    inspection.ledger.imported_tier = Some(tier.fingerprint());
    inspection.ledger.write(&**disk, root)
}

fn describe(totals: Totals, url: &str, report: &mut ImportReport) {
    let (messages, queues) = (counted(totals.record_count, "message"), counted(totals.queue_count, "queue"));
    report.add("tiered", format!("{messages} of {queues}, {} bytes, to {url}", totals.bytes));
    if totals.deleted_queue_count > 0 {
        report.add("skipped", format!("{} of deleted topics", counted(totals.deleted_queue_count, "tiered queue")));
    }
    if totals.damaged_count > 0 {
        report.add("warning", format!("skipped {} as damaged", counted(totals.damaged_count, "tiered message")));
    }
}
