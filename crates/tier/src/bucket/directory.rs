//! A bucket in a file system, and what `object_store` does not do for one.

use std::fs::{self, File};
use std::future::Future;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use object_store::ObjectStore;
use object_store::local::LocalFileSystem;
use parking_lot::Mutex;
use raptormq_config::private;
use tokio::runtime::Handle;

use super::failure::{Failure, is_full};
use super::{Bucket, Operation, within};

/// The age at which a temporary file has surely lost its writer, and the interval between searches for such files.
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);
/// That interval while the file system is full.
const FULL_SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// The back end for all requests but writes, for which it would create a missing root.
pub(super) fn store() -> Arc<dyn ObjectStore> {
    Arc::new(LocalFileSystem::new().with_fsync(true))
}

pub(super) struct Directory {
    /// The directory that must exist. If it does not, its file system may not be mounted.
    root: PathBuf,
    /// The directory of the objects: `root`, or one below it.
    objects: PathBuf,
    /// Whether the probe, which is never deleted, has been seen. Its absence then reveals an empty mount point.
    had_probe: AtomicBool,
    swept_at: Mutex<Instant>,
    /// Closes the objects of earlier releases to other accounts.
    closing: std::sync::Once,
}

impl Directory {
    pub(super) fn new(root: &object_store::path::Path, objects: &object_store::path::Path) -> Directory {
        let (root, objects) = (format!("/{root}").into(), format!("/{objects}").into());
        Directory {
            root,
            objects,
            had_probe: AtomicBool::new(false),
            swept_at: Mutex::new(Instant::now()),
            closing: std::sync::Once::new(),
        }
    }

    /// Runs a request, and fails it if the file system is gone. Otherwise the bucket would seem empty, and objects would
    /// be written below the mount point.
    pub(super) async fn guard<T>(
        self: &Arc<Directory>,
        runtime: &Handle,
        operation: Operation,
        request: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let result = request.await;
        if result.is_err() || !matches!(operation, Operation::Get | Operation::Head) {
            self.run(runtime, 0, Directory::check_mounted).await?;
        }
        result
    }

    /// Durably writes an object, whose name the caller has validated.
    pub(super) async fn write(
        self: &Arc<Directory>,
        runtime: &Handle,
        operation: Operation,
        name: &str,
        parts: Vec<Bytes>,
    ) -> Result<(), Failure> {
        if self.is_sweep_due(ABANDONED_AFTER) {
            let objects = self.objects.clone();
            // A failure only delays the removal until the next sweep.
            runtime.spawn_blocking(move || remove_abandoned(&objects, ABANDONED_AFTER).ok());
        }
        let (path, bytes) = (self.objects.join(name), parts.iter().map(|part| part.len() as u64).sum());
        self.run(runtime, bytes, move |directory| {
            directory.check_mounted()?;
            directory.closing.call_once(|| private::close(&directory.objects));
            let written = directory.write_file(&path, &parts, operation == Operation::Put);
            if written.as_ref().is_err_and(is_full) && directory.is_sweep_due(FULL_SWEEP_INTERVAL) {
                // The caller gets the error of the write.
                let _ = remove_abandoned(&directory.objects, ABANDONED_AFTER);
            }
            written.map_err(|error| match error.kind() {
                io::ErrorKind::AlreadyExists => Failure::AlreadyExists,
                _ => Failure::of_file(&error),
            })
        })
        .await
    }

    /// Runs blocking work that transfers this many bytes.
    async fn run(
        self: &Arc<Directory>,
        runtime: &Handle,
        bytes: u64,
        work: impl FnOnce(&Directory) -> Result<(), Failure> + Send + 'static,
    ) -> Result<(), Failure> {
        let directory = self.clone();
        let task = runtime.spawn_blocking(move || work(&directory));
        within(bytes, async { task.await.unwrap_or(Err(Failure::Closed)) }).await
    }

    /// Writes a temporary file, syncs it, renames or links it, and syncs the directory. Never creates the root.
    pub(super) fn write_file(&self, path: &Path, parts: &[Bytes], replaces: bool) -> io::Result<()> {
        // The link would find it too, but only after a write for which there may be no space.
        if !replaces && path.try_exists()? {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        self.create_parent(path)?;
        let (mut file, temporary) = create_temporary(path)?;
        let written = parts.iter().try_for_each(|part| file.write_all(part)).and_then(|()| file.sync_all());
        drop(file);
        let published = written
            .and_then(|()| if replaces { fs::rename(&temporary, path) } else { fs::hard_link(&temporary, path) });
        if published.is_err() || !replaces {
            // The sweep removes what is left.
            let _ = fs::remove_file(&temporary);
        }
        published.and_then(|()| sync_parent(path))
    }

    fn create_parent(&self, path: &Path) -> io::Result<()> {
        let Some(parent) = path.parent().filter(|parent| *parent != self.root && !parent.is_dir()) else {
            return Ok(());
        };
        self.create_parent(parent)?;
        match private::builder().create(parent) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
            _ => sync_parent(parent),
        }
    }

    fn check_mounted(&self) -> Result<(), Failure> {
        let (probe, had_probe) = (self.objects.join(Bucket::PROBE), self.had_probe.load(Relaxed));
        if probe.try_exists().map_err(|error| Failure::of_file(&error))? {
            self.had_probe.store(true, Relaxed);
            return Ok(());
        }
        self.check_root()?;
        if !had_probe {
            return Ok(());
        }
        Err(Failure::Misconfigured(format!(
            "{} has disappeared; mount its file system, or restart the broker if the file was deleted",
            probe.display()
        )))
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

    fn is_sweep_due(&self, interval: Duration) -> bool {
        let mut swept_at = self.swept_at.lock();
        let is_due = swept_at.elapsed() > interval;
        if is_due {
            *swept_at = Instant::now();
        }
        is_due
    }
}

/// Creates the file `PATH#NUMBER`, with the first number that is free.
fn create_temporary(path: &Path) -> io::Result<(File, PathBuf)> {
    let mut number = 1_u32;
    loop {
        let temporary = PathBuf::from(format!("{}#{number}", path.display()));
        match File::options().write(true).create_new(true).mode(private::FILE_MODE).open(&temporary) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => number += 1,
            file => return Ok((file?, temporary)),
        }
    }
}

fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(path.parent().unwrap_or(path))?.sync_all()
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
