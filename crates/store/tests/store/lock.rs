//! The file `lock`, which keeps a second process out of a store.

use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use raptormq_store::disk::memory::MemoryDisk;
use raptormq_store::disk::{Disk, Entry, LogFile, Space, Usage};
use raptormq_store::{LayoutError, Store};

use crate::common::*;

const LOCK: &str = "/store/lock";

/// A disk on which another process tries to lock the store just before `lock` is removed.
#[derive(Default)]
struct ContestedDisk {
    memory: MemoryDisk,
    has_rival_locked: OnceLock<bool>,
}

/// The rival's lock would be on a removed file, so a third process could lock the store too.
#[test]
fn a_rejected_start_holds_the_lock_until_it_has_removed_the_file() {
    let disk = Arc::new(ContestedDisk::default());
    let reject = || LayoutError::Io { path: "/store".into(), error: io::Error::other("rejected") };

    let opened = Store::open_manual_if(small_options(), disk.clone(), clock(), |_| Err(reject()));

    assert!(opened.is_err());
    assert_eq!(disk.has_rival_locked.get(), Some(&false));
    assert!(!disk.memory.files().contains_key(Path::new(LOCK)));
    open(&disk.memory, &clock());
}

impl Disk for ContestedDisk {
    fn remove(&self, path: &Path) -> io::Result<()> {
        if path == Path::new(LOCK) {
            self.has_rival_locked.get_or_init(|| self.memory.lock(Path::new("/store")).is_ok());
        }
        self.memory.remove(path)
    }

    fn create(&self, path: &Path, len: u64, space: Space) -> io::Result<Arc<dyn LogFile>> {
        self.memory.create(path, len, space)
    }
    fn open(&self, path: &Path) -> io::Result<Arc<dyn LogFile>> {
        self.memory.open(path)
    }
    fn read(&self, path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
        self.memory.read(path, bytes_max)
    }
    fn replace(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        self.memory.replace(path, content)
    }
    fn list(&self, directory: &Path) -> io::Result<Vec<Entry>> {
        self.memory.list(directory)
    }
    fn remove_folder(&self, directory: &Path) -> io::Result<()> {
        self.memory.remove_folder(directory)
    }
    fn create_folder(&self, directory: &Path) -> io::Result<()> {
        self.memory.create_folder(directory)
    }
    fn sync_folder(&self, directory: &Path) -> io::Result<()> {
        self.memory.sync_folder(directory)
    }
    fn sync_all(&self, directory: &Path) -> io::Result<()> {
        self.memory.sync_all(directory)
    }
    fn lock(&self, root: &Path) -> io::Result<Box<dyn Send + Sync>> {
        self.memory.lock(root)
    }
    fn changed_at(&self, path: &Path) -> io::Result<Option<u64>> {
        self.memory.changed_at(path)
    }
    fn usage(&self, directory: &Path) -> io::Result<Usage> {
        self.memory.usage(directory)
    }
    fn modified_ms(&self, path: &Path) -> io::Result<i64> {
        self.memory.modified_ms(path)
    }
}
