//! A disk that lets a test observe single calls, and interfere with them.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use parking_lot::Mutex;
use raptormq_store::disk::memory::MemoryDisk;
use raptormq_store::disk::{Disk, Entry, LogFile, Space, Usage};

/// An action that waits for a call.
pub(crate) type Hook = Arc<Mutex<Option<Box<dyn FnOnce() + Send>>>>;

fn run_once(hook: &Hook) {
    let action = hook.lock().take();
    if let Some(action) = action {
        action();
    }
}

/// Counts how often files are opened, fails to remove or create some, and holds space in files.
#[derive(Clone, Default)]
pub(crate) struct Watched {
    pub(crate) disk: MemoryDisk,
    pub(crate) opened: Arc<Mutex<BTreeMap<PathBuf, usize>>>,
    pub(crate) removals_to_fail: Arc<AtomicUsize>,
    pub(crate) is_creation_failing: Arc<AtomicBool>,
    /// Runs once, before the next file is opened.
    pub(crate) before_open: Hook,
    /// Runs once, after the next file is opened and before the caller gets that file.
    pub(crate) after_open: Hook,
    /// Runs once, before a file or directory in `removed_directory` is removed.
    pub(crate) before_removal: Hook,
    pub(crate) removed_directory: Option<PathBuf>,
}

impl Watched {
    /// A disk that runs `before_removal` for the contents of this directory.
    pub(crate) fn for_removals_in(directory: &str) -> Watched {
        Watched { removed_directory: Some(directory.into()), ..Watched::default() }
    }

    fn note_removal(&self, path: &Path) {
        if self.removed_directory.as_ref().is_some_and(|directory| path.starts_with(directory)) {
            run_once(&self.before_removal);
        }
    }
}

impl Disk for Watched {
    fn create(&self, path: &Path, len: u64, space: Space) -> io::Result<Arc<dyn LogFile>> {
        if self.is_creation_failing.load(Ordering::SeqCst) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.disk.create(path, len, space)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn LogFile>> {
        *self.opened.lock().entry(path.to_owned()).or_default() += 1;

        run_once(&self.before_open);
        let file = self.disk.open(path);
        run_once(&self.after_open);
        file
    }

    fn read(&self, path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
        self.disk.read(path, bytes_max)
    }

    fn replace(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        self.disk.replace(path, content)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<Entry>> {
        self.disk.list(directory)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.note_removal(path);

        let failing = self.removals_to_fail.load(Ordering::SeqCst);
        if failing > 0 {
            self.removals_to_fail.store(failing - 1, Ordering::SeqCst);
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        self.disk.remove(path)
    }

    fn remove_folder(&self, directory: &Path) -> io::Result<()> {
        self.note_removal(directory);
        self.disk.remove_folder(directory)
    }

    fn create_folder(&self, directory: &Path) -> io::Result<()> {
        self.disk.create_folder(directory)
    }

    fn sync_folder(&self, directory: &Path) -> io::Result<()> {
        self.disk.sync_folder(directory)
    }

    fn can_sync_all(&self, directory: &Path) -> bool {
        self.disk.can_sync_all(directory)
    }

    fn sync_all(&self, directory: &Path) -> io::Result<()> {
        self.disk.sync_all(directory)
    }

    fn lock(&self, root: &Path) -> io::Result<Box<dyn Send + Sync>> {
        self.disk.lock(root)
    }

    fn usage(&self, directory: &Path) -> io::Result<Usage> {
        self.disk.usage(directory)
    }

    fn hold_space(&self, path: &Path, bytes: u64) -> io::Result<()> {
        if bytes == 0 { self.disk.remove(path) } else { self.disk.replace(path, &vec![0; bytes as usize]) }
    }

    fn modified_ms(&self, path: &Path) -> io::Result<i64> {
        self.disk.modified_ms(path)
    }
}
