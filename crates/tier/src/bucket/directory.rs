//! A bucket in a file system, and what `object_store` does not do for one.

use std::future::Future;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};

use object_store::ObjectStore;
use object_store::local::LocalFileSystem;
use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::failure::Failure;
use super::{Operation, within};

/// The age at which a temporary file has surely lost its writer, and the interval between searches for such files.
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);

/// The back end. It writes a temporary file, syncs it, links or renames it, and syncs the directory.
pub(super) fn store() -> Arc<dyn ObjectStore> {
    Arc::new(LocalFileSystem::new().with_fsync(true))
}

pub(super) struct Directory {
    /// The directory that must exist. If it does not, its file system may not be mounted.
    root: PathBuf,
    /// The directory of the objects: `root`, or one below it.
    objects: PathBuf,
    swept_at: Mutex<Instant>,
}

impl Directory {
    pub(super) fn new(root: &object_store::path::Path, objects: &object_store::path::Path) -> Directory {
        let (root, objects) = (format!("/{root}").into(), format!("/{objects}").into());
        Directory { root, objects, swept_at: Mutex::new(Instant::now()) }
    }

    /// Runs a request if the root exists. Otherwise a write would create it, and a read would find the bucket empty.
    pub(super) async fn guard<T>(
        self: &Arc<Directory>,
        runtime: &Handle,
        operation: Operation,
        request: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let directory = self.clone();
        let check = runtime.spawn_blocking(move || directory.check_root());
        within(0, async { check.await.unwrap_or(Err(Failure::Closed)) }).await?;
        if matches!(operation, Operation::Put | Operation::Create) && self.is_sweep_due() {
            let objects = self.objects.clone();
            // A failure only delays the removal until the next sweep.
            runtime.spawn_blocking(move || remove_abandoned(&objects, ABANDONED_AFTER).ok());
        }
        request.await
    }

    fn check_root(&self) -> Result<(), Failure> {
        let reason = match fs::metadata(&self.root) {
            Ok(metadata) if metadata.is_dir() => return Ok(()),
            Ok(_) => "is not a directory",
            Err(error) if error.kind() == io::ErrorKind::NotFound => "does not exist",
            Err(error) => return Err(Failure::of_file(&error)),
        };
        Err(Failure::Misconfigured(format!(
            "{} {reason}; mount its file system, create it, or correct tieredStoreUrl or tieredStoreFilePath",
            self.root.display()
        )))
    }

    fn is_sweep_due(&self) -> bool {
        let mut swept_at = self.swept_at.lock();
        let is_due = swept_at.elapsed() > ABANDONED_AFTER;
        if is_due {
            *swept_at = Instant::now();
        }
        is_due
    }
}

/// Removes the files `NAME#NUMBER` that a killed writer leaves. `object_store` neither lists nor deletes them.
pub(super) fn remove_abandoned(directory: &Path, age_min: Duration) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let is_temporary = entry.file_name().to_str().and_then(|name| name.rsplit_once('#')?.1.parse::<u32>().ok());
        if entry.file_type()?.is_dir() {
            remove_abandoned(&entry.path(), age_min)?;
        } else if is_temporary.is_some() && entry.metadata()?.modified()?.elapsed().is_ok_and(|age| age >= age_min) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}
