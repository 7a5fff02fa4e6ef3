//! Rejects a RocketMQ store whose commit log is not where the settings say. Recovery would take the log for empty, and
//! delete the queues.
//!
//! In older releases of RocketMQ 4, `storePathCommitLog` defaults to `~/store/commitlog` whatever `storePathRootDir` is.
//! RocketMQ's DLedger mode writes nothing there, and `store convert` writes the log to the default directory.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use raptormq_store::disk::{Disk, Entry};
use raptormq_store::{LayoutError, StoreOptions};

use super::rocksdb::queues;

/// Bytes that are compared at once.
const CHUNK_BYTES: usize = 1 << 20;

/// Paths by start offset.
type LogFiles = BTreeMap<i64, PathBuf>;

pub(crate) fn check(options: &StoreOptions, disk: &dyn Disk) -> Result<(), LayoutError> {
    // The store reports a directory that cannot be listed.
    find_mismatch(options, disk).ok().flatten().map_or(Ok(()), Err)
}

fn find_mismatch(options: &StoreOptions, disk: &dyn Disk) -> io::Result<Option<LayoutError>> {
    let entries = disk.list(&options.root)?;
    // A conversion writes that file before any broker has run.
    let is_from_start = |name: &str| name.starts_with("raptormq.") && name != "raptormq.ends";
    // A DLedger log has its own check.
    if entries.iter().any(|entry| is_from_start(&entry.name) || entry.name.starts_with("dledger-")) {
        return Ok(None);
    }
    let mut configured = BTreeMap::new();
    let mut has_directory = false;
    for directory in options.commit_log_folders.iter().chain(&options.read_only_log_folders) {
        configured.append(&mut log_files(disk, directory)?);
        has_directory |= disk.changed_at(directory)?.is_some();
    }
    let default = options.root.join("commitlog");
    // Otherwise the files may be left from before the log was moved.
    let needs_default = configured.is_empty() || !entries.iter().any(|entry| entry.name == "checkpoint");
    if needs_default && !is_part_of(disk, &log_files(disk, &default)?, &configured)? {
        return Ok(Some(LayoutError::Wrong {
            path: default,
            expected: "the commit log in the directory of storePathCommitLog".to_owned(),
            found: "its files here".to_owned(),
            advice: "correct storePathCommitLog, or empty that directory and move these files there",
        }));
    }
    let is_missing = configured.is_empty() && !has_directory && has_queues(disk, &options.root);
    Ok(is_missing.then(|| LayoutError::Wrong {
        path: options.commit_log_folders.first().cloned().unwrap_or(default),
        expected: "the commit log of this store's consume queues".to_owned(),
        found: "no such directory".to_owned(),
        advice: "set storePathCommitLog to the directory in use. RocketMQ 4 may have used store/commitlog in its user's \
                 home directory, even with storePathRootDir. If the log is lost, create the empty directory",
    }))
}

fn log_files(disk: &dyn Disk, directory: &Path) -> io::Result<LogFiles> {
    let file = |entry: &Entry| Some((entry.name.parse::<i64>().ok()?, directory.join(&entry.name)));
    Ok(disk.list(directory)?.iter().filter_map(file).collect())
}

/// Names do not suffice: a converted log may differ from the one before DLedger mode only at the end of its last file.
fn is_part_of(disk: &dyn Disk, part: &LogFiles, whole: &LogFiles) -> io::Result<bool> {
    let Some((last, path)) = part.last_key_value() else { return Ok(true) };
    let has_names = part.keys().all(|start| whole.contains_key(start));
    Ok(has_names && (*path == whole[last] || is_prefix_of(disk, path, &whole[last])?))
}

/// Whether the file `whole` has all that was written to `part`. Unwritten bytes are zero.
fn is_prefix_of(disk: &dyn Disk, part: &Path, whole: &Path) -> io::Result<bool> {
    let part = disk.open_to_read(part)?;
    let whole = disk.open_to_read(whole)?;
    if whole.len() < part.len() {
        return Ok(false);
    }
    let mut expected = vec![0_u8; CHUNK_BYTES];
    let mut found = vec![0_u8; CHUNK_BYTES];
    for at in (0..part.len()).step_by(CHUNK_BYTES) {
        expected.truncate((part.len() - at) as usize);
        found.truncate(expected.len());
        part.read_at(at, &mut expected)?;
        whole.read_at(at, &mut found)?;
        if expected != found && expected.iter().zip(&found).any(|(byte, other)| *byte != 0 && byte != other) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Whether the store has queues in files or in RocksDB.
fn has_queues(disk: &dyn Disk, root: &Path) -> bool {
    queues::DIRECTORIES.iter().map(|name| root.join(name)).any(|directory| {
        let is_topic = |entry: &Entry| disk.list(&directory.join(&entry.name)).is_ok_and(|ids| !ids.is_empty());
        let entries = disk.list(&directory).unwrap_or_default();
        entries.iter().any(|entry| entry.name.starts_with("MANIFEST-") || is_topic(entry))
    })
}
