//! `raptormq store backup`: copies a stopped store, and verifies the copy.
//!
//! A backup is an ordinary store with the default layout. Until it is verified, it has another name, and a file that
//! makes brokers and tools reject it.
//!
//! Layer: above `startup`. A running broker does not use it.

pub(crate) mod copier;
mod source;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raptormq_config::BrokerSettings;
use raptormq_store::disk::Disk as _;
use raptormq_store::disk::read_only::ReadOnlyDisk;
use raptormq_store::disk::real::RealDisk;
use raptormq_store::{Finding, Offline, StoreOptions, Summary};

use self::copier::{Copier, failed_to};
use self::source::Source;
use crate::rocketmq_store::root::UNFINISHED_BACKUP_FILE;

const INCOMPLETE: &str = "this replica has not finished copying from its master; back it up again when it is ready";
const UNINDEXED: &str = "queries by key miss some messages, which is expected if messageIndexEnable has been false";
/// The files that mark a replica which lacks something, and what follows for its backup.
const WARNINGS: [(&str, &str); 4] = [
    ("raptormq.diverged", "this slave's log has diverged from its master's; back up another replica"),
    ("raptormq.incomplete", INCOMPLETE),
    ("raptormq.rocksdb-master", "this slave lacks the state that its master has in RocksDB; back up the master"),
    ("raptormq.untiered", "this replica lacks its master's tieredStoreUrl; back up another replica"),
];

/// A complete copy of a store.
#[derive(Debug)]
pub struct Backup {
    /// Where it is. If the store has violations, the name ends with `.damaged`.
    pub path: PathBuf,
    /// The bytes that were written, without the holes of sparse files.
    pub written_bytes: u64,
    /// The entries of the store's directory that were not copied.
    pub left_out: Vec<String>,
    /// What the broker's group has, and this store lacks.
    pub warnings: Vec<&'static str>,
    /// The result of checking the copy.
    pub summary: Summary,
}

/// Copies the store of a stopped broker to the new directory `to`, and calls `report` for each finding in the copy.
pub fn back_up(settings: &BrokerSettings, to: &Path, report: &mut dyn FnMut(&Finding)) -> io::Result<Backup> {
    let source = Source::lock(settings)?;
    let destination = Destination::new(to)?;
    source.check_outside(&destination.verified)?;
    // It has passwords. Creating it also excludes a second command with the same destination.
    copier::create_private_directory(source.root(), &destination.unfinished)?;
    // If the cleanup fails, the next attempt reports the leftover directory.
    write(&source, &destination, report).inspect_err(|_| drop(destination.discard()))
}

fn write(source: &Source<'_>, destination: &Destination, report: &mut dyn FnMut(&Finding)) -> io::Result<Backup> {
    let copy = &destination.unfinished;
    RealDisk.replace(&copy.join(UNFINISHED_BACKUP_FILE), b"")?;
    let mut copier = Copier::new(copy);
    let left_out = source.copy(&mut copier)?;
    let written_bytes = copier.finish()?;

    let options = StoreOptions { index_slots: source.options.index_slots, ..StoreOptions::new(copy) };
    let store = Offline::open(options, Arc::new(ReadOnlyDisk(RealDisk))).map_err(io::Error::other)?;
    let mut warnings = warnings(&store, copy);
    // A gap in the index is only a warning, because a store does not record when its index was turned off.
    let (summary, has_index_gap) = store.check_allowing_index_gaps(report)?;
    warnings.extend(has_index_gap.then_some(UNINDEXED));
    // Some network file systems cannot rename a directory with open files.
    drop(store);
    // A damaged store may be the only one, so its copy is kept.
    let path = if summary.violation_count == 0 { &destination.verified } else { &destination.damaged };
    destination.finish(path).map_err(failed_to("create", path))?;
    Ok(Backup { path: path.clone(), written_bytes, left_out, warnings, summary })
}

fn warnings(store: &Offline, root: &Path) -> Vec<&'static str> {
    let marked = WARNINGS.into_iter().filter(|(name, _)| root.join(name).exists());
    let mut warnings: Vec<&str> = marked.map(|(_, text)| text).collect();
    match store.is_filling() {
        Ok(true) if !warnings.contains(&INCOMPLETE) => warnings.push(INCOMPLETE),
        Ok(_) => {}
        Err(_) => warnings.push("raptormq.fence is damaged, so no broker starts on this copy; back up another replica"),
    }
    if store.lacks_log_start() {
        warnings.push(
            "the oldest commit log files are missing; give -c the broker's file, and mount all directories of \
             storePathCommitLog and readOnlyCommitLogStorePaths",
        );
    }
    warnings
}

/// The paths that a backup can have.
struct Destination {
    parent: PathBuf,
    unfinished: PathBuf,
    verified: PathBuf,
    damaged: PathBuf,
}

impl Destination {
    /// The parent must exist, so that a backup does not land below a volume that is not mounted.
    fn new(to: &Path) -> io::Result<Destination> {
        let to = std::path::absolute(to)?;
        let Some((parent, name)) = to.parent().zip(to.file_name()) else {
            return Err(io::Error::other(format!("--to must name a new directory, not {}", to.display())));
        };
        let parent = parent.canonicalize().map_err(failed_to("create a backup in", parent))?;
        let verified = parent.join(name);
        let unfinished = verified.with_added_extension("unfinished");
        let damaged = verified.with_added_extension("damaged");
        for (path, advice) in [
            (&verified, "give --to a new directory"),
            (&damaged, "give --to another name"),
            (&unfinished, "it is not a backup, so delete it unless another command is still writing it"),
        ] {
            if path.symlink_metadata().is_ok() {
                return Err(io::Error::other(format!("{} already exists; {advice}", path.display())));
            }
        }
        Ok(Destination { parent, unfinished, verified, damaged })
    }

    fn finish(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(self.unfinished.join(UNFINISHED_BACKUP_FILE))?;
        RealDisk.sync_folder(&self.unfinished)?;
        fs::rename(&self.unfinished, path)?;
        RealDisk.sync_folder(&self.parent)
    }

    /// Deletes the data before the marker, because this can be interrupted too.
    fn discard(&self) -> io::Result<()> {
        for entry in RealDisk.list(&self.unfinished)?.iter().filter(|entry| entry.is_folder) {
            fs::remove_dir_all(self.unfinished.join(&entry.name))?;
        }
        fs::remove_dir_all(&self.unfinished)
    }
}
