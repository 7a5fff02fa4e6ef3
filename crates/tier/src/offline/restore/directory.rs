//! Protects existing stores from a restore, and brokers from an unfinished one.

use std::io;
use std::path::{Path, PathBuf};

use raptormq_store::StoreOptions;
use raptormq_store::disk::Disk;

use crate::metadata::is_table;
use crate::state;

/// The file in the store's root that marks a restore as unfinished.
pub const UNFINISHED_FILE: &str = "raptormq.restoring";

/// What a restore writes to the root, besides the commit log and the files in `config`.
const DIRECTORIES: [&str; 5] = ["consumequeue", "batchconsumequeue", "compacted", "index", state::DIRECTORY];
const FILES: [&str; 4] = ["abort", "checkpoint", "raptormq.queues", "raptormq.lmqs"];

/// Rejects a store that has data of its own. Users may be there already, since they are not restored.
pub(super) fn check(disk: &dyn Disk, options: &StoreOptions) -> io::Result<()> {
    let entries = |directory: &Path| -> io::Result<Vec<PathBuf>> {
        let listing = disk.list(directory)?.into_iter();
        let own = listing.filter(|entry| !entry.name.starts_with('.') && entry.name != "lost+found");
        Ok(own.map(|entry| directory.join(entry.name)).collect())
    };
    // A restore never writes there, but would run recovery on the files, which may be those of a running broker.
    for directory in &options.read_only_log_folders {
        if let Some(path) = entries(directory)?.first() {
            let advice = "remove readOnlyCommitLogStorePaths from the configuration";
            return Err(io::Error::other(format!("{} exists, but the store must be empty; {advice}", path.display())));
        }
    }
    let root = &options.root;
    if entries(root)?.contains(&root.join(UNFINISHED_FILE)) {
        return check_unused(disk, options);
    }
    let mut found = entries(&root.join("config"))?;
    found.retain(|path| !path.ends_with("auth.json"));
    for directory in directories(options) {
        found.extend(entries(&directory)?);
    }
    found.extend(entries(root)?.into_iter().filter(|path| FILES.iter().any(|name| path.ends_with(name))));
    match found.first() {
        Some(path) => Err(io::Error::other(format!(
            "{} exists, but the store must be empty; move the store away, or change storePathRootDir",
            path.display()
        ))),
        None => Ok(()),
    }
}

/// RocketMQ and earlier releases ignore the mark, and may have stored messages since.
fn check_unused(disk: &dyn Disk, options: &StoreOptions) -> io::Result<()> {
    /// A restore writes only one short record.
    const USED_AT: u64 = 128;
    for directory in &options.commit_log_folders {
        for entry in disk.list(directory)?.iter().filter(|entry| !entry.is_folder && entry.len >= 2 * USED_AT) {
            let (path, mut bytes) = (directory.join(&entry.name), [0; USED_AT as usize]);
            disk.open_to_read(&path)?.read_at(USED_AT, &mut bytes)?;
            if bytes.iter().any(|byte| *byte != 0) {
                let path = path.display();
                return Err(io::Error::other(format!("{path} has new messages; move the store away")));
            }
        }
    }
    Ok(())
}

/// Locks the store, marks it as unfinished, and removes what an earlier attempt has left.
pub(super) fn begin(disk: &dyn Disk, options: &StoreOptions) -> io::Result<Box<dyn Send + Sync>> {
    let root = &options.root;
    disk.create_folder(root)?;
    let lock = disk.lock(root).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => io::Error::other("it is in use; stop its broker first"),
        _ => error,
    })?;
    check(disk, options)?;
    disk.replace(&root.join(UNFINISHED_FILE), &[])?;
    for directory in directories(options) {
        // The directory itself may be a mount point.
        for entry in disk.list(&directory)?.iter().filter(|entry| entry.name != "lost+found") {
            let path = directory.join(&entry.name);
            if entry.is_folder { disk.remove_folder(&path) } else { disk.remove(&path) }?;
        }
    }
    let config = root.join("config");
    let tables = disk.list(&config)?.into_iter().filter(|entry| is_table(&entry.name));
    let tables = Vec::from_iter(tables.map(|entry| config.join(entry.name)));
    for path in FILES.map(|name| root.join(name)).iter().chain(&tables) {
        match disk.remove(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(lock)
}

/// Lets a broker start.
pub(super) fn finish(disk: &dyn Disk, root: &Path) -> io::Result<()> {
    disk.remove(&root.join(UNFINISHED_FILE))?;
    disk.sync_folder(root)
}

fn directories(options: &StoreOptions) -> impl Iterator<Item = PathBuf> {
    options.commit_log_folders.iter().cloned().chain(DIRECTORIES.map(|name| options.root.join(name)))
}
