//! The entries of the store's root: those that mark it as unfinished, and those that no known version of RocketMQ or
//! RaptorMQ writes. A later one may keep data there.

use std::io;
use std::path::Path;

use raptormq_config::TERMINAL;
use raptormq_store::LayoutError;
use raptormq_store::disk::Disk;
use raptormq_tier::offline::restore;

use super::Inspection;

/// Exists in a backup until it is verified.
pub(crate) const UNFINISHED_BACKUP_FILE: &str = "raptormq.copying";

/// Maximum number of entries that the warning names.
const NAMED_MAX: usize = 20;

/// Each also counts with a suffix after a dot, as in `abort.bak` and `timerwheel.52`.
const KNOWN: [&str; 21] = [
    "abort",
    "batchconsumequeue",
    "brokerIdentity",
    "brokerIdentity-temp",
    "checkpoint",
    "commitlog",
    "compacted",
    "compaction",
    "config",
    "consumequeue",
    "consumequeue_ext",
    "consumequeue_rocksdb",
    "epochFileCheckpoint",
    "index",
    "kvStore",
    "lock",
    "raptormq",
    "rocksdbstore",
    "tiered_index_file",
    "timerlog",
    "timerwheel",
];

/// Rejects a store that a restore or a backup has not finished writing.
pub fn check_finished(disk: &dyn Disk, root: &Path) -> Result<(), LayoutError> {
    for (name, found, advice) in [
        (restore::UNFINISHED_FILE, "an unfinished restore", "run `raptormq store restore` again"),
        (UNFINISHED_BACKUP_FILE, "an unfinished backup", "use a backup that `raptormq store backup` has verified"),
    ] {
        if disk.modified_ms(&root.join(name)).is_ok() {
            let expected = "a complete store".to_owned();
            return Err(LayoutError::Wrong { path: root.to_owned(), expected, found: found.to_owned(), advice });
        }
    }
    Ok(())
}

/// Whether a broker writes an entry of this name.
pub(crate) fn is_store_entry(name: &str) -> bool {
    KNOWN.contains(&name.split('.').next().unwrap_or_default()) || name.starts_with("dledger-")
}

pub(super) fn warn_of_unknown_entries(inspection: &Inspection<'_>) -> io::Result<()> {
    let config = &inspection.settings.store;
    let paths = [
        &config.store_path_commit_log,
        &config.read_only_commit_log_store_paths,
        &config.store_path_epoch_file,
        &config.store_path_broker_identity,
    ];
    let configured = paths.into_iter().flat_map(|paths| paths.split(',')).map(|path| Path::new(path.trim()));
    let configured: Vec<&Path> = configured.collect();
    let is_known = |name: &str| {
        let stem = name.split('.').next().unwrap_or_default();
        // Hidden files and `lost+found` belong to the volume. A DLedger log has its own check.
        matches!(stem, "" | "lost+found")
            || is_store_entry(name)
            || configured.iter().any(|path| path.starts_with(inspection.root.join(stem)))
    };
    let entries = inspection.disk.list(inspection.root)?;
    let unknown: Vec<&str> = entries.iter().map(|entry| &*entry.name).filter(|name| !is_known(name)).collect();
    if !unknown.is_empty() {
        let more = if unknown.len() > NAMED_MAX { ", …" } else { "" };
        tracing::warn!(
            target: TERMINAL,
            "{} has entries that RaptorMQ does not know and does not read: {}{more}; if RocketMQ keeps data there, it is not served",
            inspection.root.display(),
            unknown[..unknown.len().min(NAMED_MAX)].join(", ").escape_debug()
        );
    }
    Ok(())
}
