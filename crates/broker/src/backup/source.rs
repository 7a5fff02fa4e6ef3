//! Which files of a store belong in its backup.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use raptormq_config::BrokerSettings;
use raptormq_store::disk::Disk as _;
use raptormq_store::disk::real::RealDisk;
use raptormq_store::{StoreOptions, disk};
use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::io::Errno;

use super::copier::{Copier, failed_to};
use crate::cluster::configured::saved;
use crate::cluster::elected::controlled;
use crate::metadata::standby;
use crate::options::store_options;
use crate::rocketmq_store::root::{check_finished, is_store_entry};
use crate::startup::saved_store::{BROKER_FILES, LOG, UNFINISHED};

const EPOCH_FILE: &str = "epochFileCheckpoint";
/// A DLedger member's votes. As with a broker's identity, a copy that has them could be elected in its place.
const GROUP_FILE: &str = "raptormq.group";

/// A store on which no broker can start.
pub(super) struct Source<'a> {
    settings: &'a BrokerSettings,
    /// Its log directories are canonical, exist, and include the read-only ones.
    pub(super) options: StoreOptions,
    _lock: Vec<File>,
}

impl<'a> Source<'a> {
    pub(super) fn lock(settings: &'a BrokerSettings) -> io::Result<Source<'a>> {
        let mut options = store_options(settings).map_err(io::Error::other)?;
        options.commit_log_folders = log_directories(&options)?;
        let root = &options.root;
        check_finished(&RealDisk, root).map_err(io::Error::other)?;
        if !list(root)?.iter().any(|entry| [LOG, "checkpoint"].contains(&entry.name.as_str())) {
            return Err(unusable(root, "is not a store: it has no commitlog or checkpoint; specify storePathRootDir"));
        }
        let lock = lock(root).map_err(|error| match error.kind() {
            ErrorKind::WouldBlock => unusable(root, "is in use: stop its broker first"),
            _ => failed_to("lock", root)(error),
        })?;
        let saved = list(&root.join(saved::DIRECTORY))?;
        if saved.iter().any(|entry| entry.name.ends_with(UNFINISHED)) {
            return Err(unusable(root, "is partly moved to raptormq.saved; start its broker, and let it catch up"));
        }
        Ok(Source { settings, options, _lock: lock })
    }

    pub(super) fn root(&self) -> &Path {
        &self.options.root
    }

    /// Rejects a canonical path among the store's own files.
    pub(super) fn check_outside(&self, path: &Path) -> io::Result<()> {
        let is_in_log = self.options.commit_log_folders.iter().any(|directory| path.starts_with(directory));
        if is_in_log || path.starts_with(self.root().canonicalize()?) {
            return Err(unusable(path, "is inside the store; give --to a directory outside it"));
        }
        Ok(())
    }

    /// Returns the entries of the root that are left out.
    pub(super) fn copy(&self, copier: &mut Copier) -> io::Result<Vec<String>> {
        let epoch_file = self.epoch_file()?;
        self.copy_log(copier)?;
        for suffix in ["", "bak"] {
            let path = epoch_file.with_added_extension(suffix);
            if path.exists() {
                copier.copy(&path, &Path::new(EPOCH_FILE).with_added_extension(suffix))?;
            }
        }
        self.exclude_configured_paths(copier);
        let mut left_out = Vec::new();
        for disk::Entry { name, .. } in list(self.root())? {
            let path = self.root().join(&name);
            if name == LOG || name.starts_with(EPOCH_FILE) {
                continue;
            }
            if is_restorable(&name) {
                copier.copy(&path, Path::new(&name))?;
            } else if path != epoch_file && !self.has_log_in(&path) {
                left_out.push(name);
            }
        }
        Ok(left_out)
    }

    /// Gathers the files of all log directories in one.
    fn copy_log(&self, copier: &mut Copier) -> io::Result<()> {
        let mut file_count = 0;
        if let Some(first) = self.options.commit_log_folders.first() {
            copier.create_directory(first, Path::new(LOG))?;
        }
        for directory in &self.options.commit_log_folders {
            for file in list(directory)?.iter().filter(|entry| is_log_file(entry)) {
                copier.copy(&directory.join(&file.name), &Path::new(LOG).join(&file.name))?;
                file_count += 1;
            }
        }
        if file_count == 0 && !list(&self.root().join("consumequeue"))?.is_empty() {
            return Err(unusable(self.root(), "has no commit log; give -c the file that sets storePathCommitLog"));
        }
        Ok(())
    }

    fn has_log_in(&self, path: &Path) -> bool {
        let directories = &self.options.commit_log_folders;
        path.canonicalize().is_ok_and(|path| directories.iter().any(|directory| directory.starts_with(&path)))
    }

    /// The epoch file that the broker would read. It does not exist in a store without elections.
    fn epoch_file(&self) -> io::Result<PathBuf> {
        let exists = |path: &PathBuf| path.exists() || path.with_added_extension("bak").exists();
        let path = controlled::epoch_file(self.settings)
            .filter(|_| self.settings.broker.enable_controller_mode)
            .map(|path| if path.is_dir() { path.join(EPOCH_FILE) } else { path.to_owned() })
            .filter(exists)
            .unwrap_or_else(|| self.root().join(EPOCH_FILE));
        if !exists(&path) && self.root().join("raptormq.fence").exists() {
            return Err(unusable(self.root(), "has no epoch file; give -c the file that sets storePathEpochFile"));
        }
        Ok(path)
    }

    /// An operator may have put these anywhere among the store's files.
    fn exclude_configured_paths(&self, copier: &mut Copier) {
        let identity = self.settings.store.store_path_broker_identity.trim();
        for path in [PathBuf::from(identity), PathBuf::from(format!("{identity}-temp"))] {
            if path.is_file() {
                copier.exclude(&path);
            }
        }
        if let Some(bucket) = self.settings.tier_url().as_deref().and_then(|url| url.strip_prefix("file://")) {
            copier.exclude(Path::new(bucket));
        }
        self.options.commit_log_folders.iter().for_each(|directory| copier.exclude(directory));
    }
}

/// Whether an entry of the root is copied. `lock` must not even be read, because closing it would release the lock.
fn is_restorable(name: &str) -> bool {
    let mut excluded = BROKER_FILES.into_iter().chain([GROUP_FILE, saved::DIRECTORY]);
    // Without its state, the copy of a standby would start as a second active broker.
    name == standby::FILE || (is_store_entry(name) && !excluded.any(|prefix| name.starts_with(prefix)))
}

fn is_log_file(entry: &disk::Entry) -> bool {
    !entry.is_folder && entry.name.bytes().all(|byte| byte.is_ascii_digit())
}

fn log_directories(options: &StoreOptions) -> io::Result<Vec<PathBuf>> {
    let mut directories = Vec::new();
    for directory in options.commit_log_folders.iter().chain(&options.read_only_log_folders) {
        match directory.canonicalize() {
            Ok(path) if !directories.contains(&path) => directories.push(path),
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(failed_to("read", directory)(error)),
            // As at a broker's start, a missing directory is empty.
            _ => {}
        }
    }
    Ok(directories)
}

/// Takes a broker's two locks as a reader. That writes nothing, so the store may be a read-only snapshot, or a backup
/// from which several brokers are restored at once.
fn lock(root: &Path) -> io::Result<Vec<File>> {
    // The directory comes first: closing the file would release the lock of a broker in this process.
    let directory = File::open(root)?;
    directory.try_lock_shared()?;
    let path = root.join("lock");
    if !path.is_file() {
        return Ok(vec![directory]);
    }
    let file = File::open(path)?;
    match fcntl_lock(&file, FlockOperation::NonBlockingLockShared) {
        Ok(()) => Ok(vec![file, directory]),
        Err(Errno::ACCESS) => Err(ErrorKind::WouldBlock.into()),
        Err(error) => Err(error.into()),
    }
}

fn list(directory: &Path) -> io::Result<Vec<disk::Entry>> {
    RealDisk.list(directory).map_err(failed_to("read", directory))
}

fn unusable(path: &Path, reason: &str) -> io::Error {
    io::Error::other(format!("{} {reason}", path.display()))
}
