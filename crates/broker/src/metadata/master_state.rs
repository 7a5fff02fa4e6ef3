//! `raptormq.rocksdb-master`: marks the store of a slave whose master is RocketMQ and keeps popped messages or open
//! transactions in RocksDB. Replication does not carry them, so a promotion would lose them.

use std::io;
use std::path::{Path, PathBuf};

use raptormq_config::BrokerSettings;
use raptormq_store::disk::Disk;

pub(crate) const FILE: &str = "raptormq.rocksdb-master";

/// What the mark means.
pub(crate) const FINDING: &str = "its RocketMQ master keeps popped messages or open transactions in RocksDB, which \
                                  replication does not carry";
/// What to do instead of a promotion.
pub(crate) const REMEDY: &str = "run `raptormq store import` on that master's store and start RaptorMQ there, or start \
                                 this broker as the master with ignoreUnsupportedStoreData=true to give them up";

/// Whether the store must not become a master's.
pub(crate) fn prevents_promotion(settings: &BrokerSettings, disk: &dyn Disk) -> bool {
    !(settings.elects_master() || settings.system.ignore_unsupported_store_data) && is_marked(settings, disk)
}

/// Sets or removes the mark.
pub(crate) fn mark(settings: &BrokerSettings, disk: &dyn Disk, is_set: bool) -> io::Result<()> {
    match (is_marked(settings, disk), is_set) {
        (false, true) => disk.replace(&path(settings), &[]),
        (true, false) => disk.remove(&path(settings)),
        _ => Ok(()),
    }
}

pub(crate) fn is_marked(settings: &BrokerSettings, disk: &dyn Disk) -> bool {
    disk.modified_ms(&path(settings)).is_ok()
}

fn path(settings: &BrokerSettings) -> PathBuf {
    Path::new(&settings.store.store_path_root_dir).join(FILE)
}
