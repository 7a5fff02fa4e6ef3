//! Rejects a RocketMQ store whose commit log is elsewhere. Recovery would take the log for empty, and delete the queues.
//!
//! In older releases of RocketMQ 4, `storePathCommitLog` defaults to `~/store/commitlog` whatever `storePathRootDir` is.

use std::path::Path;

use raptormq_config::BrokerSettings;
use raptormq_store::disk::Disk;
use raptormq_store::{LayoutError, OpenError};

use crate::error::StartError;

pub(super) fn check(settings: &BrokerSettings, disk: &dyn Disk) -> Result<(), StartError> {
    if !settings.store.store_path_commit_log.is_empty() {
        return Ok(());
    }
    let root = Path::new(&settings.store.store_path_root_dir);
    // The store reports a directory that cannot be listed.
    let Ok(entries) = disk.list(root) else { return Ok(()) };
    let has_log = entries.iter().any(|entry| entry.name == "commitlog" || entry.name.starts_with("dledger-"));
    let is_own = entries.iter().any(|entry| entry.name.starts_with("raptormq."));
    let queues = root.join("consumequeue");
    let is_topic = |name: &str| disk.list(&queues.join(name)).is_ok_and(|ids| !ids.is_empty());
    let has_queues = || disk.list(&queues).is_ok_and(|topics| topics.iter().any(|topic| is_topic(&topic.name)));
    if has_log || is_own || !has_queues() {
        return Ok(());
    }
    let error = LayoutError::Wrong {
        path: root.join("commitlog"),
        expected: "the commit log of this store's consume queues".to_owned(),
        found: "no such directory".to_owned(),
        advice: "set storePathCommitLog. RocketMQ 4 may have used store/commitlog in its user's home directory, even with \
                 storePathRootDir. If the log is lost, create the empty directory",
    };
    Err(OpenError::from(error).into())
}
