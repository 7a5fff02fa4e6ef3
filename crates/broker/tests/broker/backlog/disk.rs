//! A real directory that reports the usage of a small disk.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use raptormq_store::disk::real::RealDisk;
use raptormq_store::disk::{Disk, Entry, LogFile, Space, Usage};

/// On a disk of this size, only other programs' files matter.
const LARGE_BYTES: u64 = 100 << 30;

/// Only the commit log, the side logs and other programs' files count as used.
pub(crate) struct SizedDisk {
    capacity_bytes: AtomicU64,
    foreign_percent: AtomicU64,
    /// The usage up to which another broker fills the disk with files that it can delete.
    neighbor_percent: AtomicU64,
    /// The store's directory, once it was opened.
    root: Mutex<PathBuf>,
    side_log_write_count: AtomicU64,
}

impl SizedDisk {
    pub(super) fn large() -> Arc<SizedDisk> {
        Arc::new(SizedDisk {
            capacity_bytes: AtomicU64::new(LARGE_BYTES),
            foreign_percent: AtomicU64::new(0),
            neighbor_percent: AtomicU64::new(0),
            root: Mutex::default(),
            side_log_write_count: AtomicU64::new(0),
        })
    }

    pub(super) fn set_capacity(&self, bytes: u64) {
        self.capacity_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Lets other programs use this share of the disk.
    pub(crate) fn set_foreign(&self, percent: u64) {
        self.foreign_percent.store(percent, Ordering::Relaxed);
    }

    /// Lets another broker keep the disk at this usage, for as long as it has files to delete.
    pub(super) fn set_neighbor(&self, percent: u64) {
        self.neighbor_percent.store(percent, Ordering::Relaxed);
    }

    /// Lets other programs use what is missing to this usage.
    pub(super) fn fill_to(&self, percent: u64) {
        self.foreign_percent.fetch_add(percent.saturating_sub(self.used_percent()), Ordering::Relaxed);
    }

    pub(super) fn used_percent(&self) -> u64 {
        self.used_bytes() * 100 / self.capacity_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn side_log_bytes(&self) -> u64 {
        bytes_in(&self.root.lock().join("compacted"))
    }

    /// How many files of side logs were ever written.
    pub(super) fn side_log_write_count(&self) -> u64 {
        self.side_log_write_count.load(Ordering::Relaxed)
    }

    fn used_bytes(&self) -> u64 {
        let part =
            |percent: &AtomicU64| self.capacity_bytes.load(Ordering::Relaxed) * percent.load(Ordering::Relaxed) / 100;
        let log_bytes = bytes_in(&self.root.lock().join("commitlog"));
        (part(&self.foreign_percent) + log_bytes + self.side_log_bytes()).max(part(&self.neighbor_percent))
    }

    fn note_write(&self, path: &Path) {
        if path.starts_with(self.root.lock().join("compacted")) {
            self.side_log_write_count.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Files may disappear meanwhile.
fn bytes_in(directory: &Path) -> u64 {
    let mut bytes = 0;
    for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        let Ok(metadata) = entry.metadata() else { continue };
        bytes += if metadata.is_dir() { bytes_in(&entry.path()) } else { metadata.len() };
    }
    bytes
}

/// Directories are not synced, because no test here cuts the power.
impl Disk for SizedDisk {
    fn usage(&self, _directory: &Path) -> io::Result<Usage> {
        let total_bytes = self.capacity_bytes.load(Ordering::Relaxed);
        let used_bytes = self.used_bytes().min(total_bytes);
        Ok(Usage { total_bytes, used_bytes, free_bytes: total_bytes - used_bytes })
    }

    fn lock(&self, root: &Path) -> io::Result<Box<dyn Send + Sync>> {
        root.clone_into(&mut self.root.lock());
        RealDisk.lock(root)
    }

    fn create(&self, path: &Path, len: u64, space: Space) -> io::Result<Arc<dyn LogFile>> {
        self.note_write(path);
        RealDisk.create(path, len, space)
    }

    fn replace(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        self.note_write(path);
        RealDisk.replace(path, content)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn LogFile>> {
        RealDisk.open(path)
    }

    fn read(&self, path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
        RealDisk.read(path, bytes_max)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<Entry>> {
        RealDisk.list(directory)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        RealDisk.remove(path)
    }

    fn remove_folder(&self, directory: &Path) -> io::Result<()> {
        RealDisk.remove_folder(directory)
    }

    fn create_folder(&self, directory: &Path) -> io::Result<()> {
        RealDisk.create_folder(directory)
    }

    fn sync_folder(&self, _directory: &Path) -> io::Result<()> {
        Ok(())
    }

    fn sync_all(&self, _directory: &Path) -> io::Result<()> {
        Ok(())
    }

    fn modified_ms(&self, path: &Path) -> io::Result<i64> {
        RealDisk.modified_ms(path)
    }

    fn changed_at(&self, path: &Path) -> io::Result<Option<u64>> {
        RealDisk.changed_at(path)
    }
}
