//! The part of `raptormq store convert` that depends on the state that a DLedger member keeps outside its log.

use std::io;
use std::path::Path;
use std::sync::Arc;

use raptormq_protocol::lite::split_queue_name;
use raptormq_store::disk::real::RealDisk;
use raptormq_store::{DledgerLog, DledgerSummary, SourceQueue};

use super::rocksdb::database::Database;
use super::rocksdb::messages::HALF_TOPIC;
use super::rocksdb::queues::{DIRECTORIES, QueueEnds};

/// [Converts](DledgerLog::convert) the log of the store in `root` into a store in `to`.
pub fn convert_dledger_log(log: &DledgerLog<'_>, root: &Path, to: &Path) -> io::Result<DledgerSummary> {
    // Its messages would pass for expired ones.
    if let Some(missing) = log.earlier_log_directories()?.iter().find(|directory| !directory.exists()) {
        return Err(io::Error::other(format!(
            "this broker had a commit log before DLedger mode, but {} does not exist; specify its storePathCommitLog with \
             --commitlog. If that log is lost, create the empty directory",
            missing.display()
        )));
    }
    let queues = rocksdb_queues(root)?;
    let has_transactions =
        root.join("consumequeue").join(HALF_TOPIC).exists() || queues.iter().any(|queue| queue.topic == HALF_TOPIC);
    // The new store does not show the kill, so the import would take an empty database for an unused one.
    if has_transactions && root.join("abort").exists() {
        return Err(io::Error::other(
            "this member was killed, so its RocksDB may lack open transactions; start RocketMQ's group again, and stop it \
             cleanly",
        ));
    }
    log.convert(Arc::new(RealDisk), to, queues)
}

/// Leaves out lite topics, which end with their last message.
fn rocksdb_queues(root: &Path) -> io::Result<Vec<SourceQueue>> {
    let directories = DIRECTORIES.into_iter().filter(|name| root.join(name).join("CURRENT").exists());
    let ends = QueueEnds::of_databases(directories.map(|name| Database::open(root, name)))?;
    let queues = ends.queues.into_iter().map(|((topic, queue_id), last)| SourceQueue {
        topic,
        queue_id,
        max_offset: last.queue_offset.saturating_add(1),
        last_message: Some(last.log_offset),
    });
    Ok(queues.filter(|queue| split_queue_name(&queue.topic).is_none()).collect())
}
