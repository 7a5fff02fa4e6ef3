//! The cache of open queue files.
//!
//! Readers hold no lock while they open and read a file, so a removal may overtake them. The cache counts the removals.
//! The count tells a reader to read again, and keeps a removed file out of the cache, where it would receive the entries
//! that belong in the next file with its name.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::disk::LogFile;

/// Upper bound of the cache.
const OPEN_FILES_MAX: u64 = 256;
/// Lower bound of the cache.
const OPEN_FILES_MIN: u64 = 16;
/// The fraction (one in this many) of open files that is closed when the cache is full.
const CLOSED_AT_ONCE: usize = 16;

/// A queue's serial number and the start of the file in bytes.
pub(super) type FileKey = (u64, i64);

/// The files that were used last.
pub(super) struct OpenFiles {
    cache: Mutex<Cache>,
    /// Changes before and after each removal, while `cache` is locked.
    generation: AtomicU64,
}

/// At most `max` files, each with the tick of its last use.
struct Cache {
    max: usize,
    files: HashMap<FileKey, (Arc<dyn LogFile>, u64)>,
    tick: u64,
}

impl OpenFiles {
    pub(super) fn new() -> OpenFiles {
        let cache = Cache { max: open_files_max(), files: HashMap::new(), tick: 0 };
        OpenFiles { cache: Mutex::new(cache), generation: AtomicU64::new(0) }
    }

    /// A number that changes whenever a removal begins or ends.
    pub(super) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Returns a file from the cache, or else from `open`.
    pub(super) fn get_or_open(
        &self,
        key: FileKey,
        open: impl FnOnce() -> io::Result<Arc<dyn LogFile>>,
    ) -> io::Result<Arc<dyn LogFile>> {
        if let Some(file) = self.cache.lock().get(key) {
            return Ok(file);
        }

        let generation = self.generation();
        let file = open()?;

        // The file is still being created, and this handle would never learn its length.
        if file.is_empty() {
            return Ok(file);
        }

        let mut cache = self.cache.lock();
        if self.generation() == generation {
            cache.keep(key, file.clone());
        }
        Ok(file)
    }

    /// Adds a file that was just created.
    pub(super) fn keep(&self, key: FileKey, file: Arc<dyn LogFile>) {
        self.cache.lock().keep(key, file);
    }

    /// Runs `remove`, which removes files or erases entries. Closes the files that `is_removed` selects.
    pub(super) fn removing<T>(&self, is_removed: impl Fn(FileKey) -> bool, remove: impl FnOnce() -> T) -> T {
        self.close(&is_removed);
        let outcome = remove();
        // A reader may have opened one of the files in between.
        self.close(&is_removed);
        outcome
    }

    fn close(&self, is_removed: &impl Fn(FileKey) -> bool) {
        let mut cache = self.cache.lock();
        cache.files.retain(|key, _| !is_removed(*key));
        self.generation.fetch_add(1, Ordering::AcqRel);
    }
}

impl Cache {
    fn get(&mut self, key: FileKey) -> Option<Arc<dyn LogFile>> {
        self.tick += 1;
        let (file, used) = self.files.get_mut(&key)?;
        *used = self.tick;
        Some(file.clone())
    }

    fn keep(&mut self, key: FileKey, file: Arc<dyn LogFile>) {
        self.tick += 1;
        if self.files.len() >= self.max {
            // Evict several at once: scanning the cache for each eviction costs more than reopening a file.
            let mut ticks: Vec<u64> = self.files.values().map(|(_, used)| *used).collect();
            let at = ticks.len() / CLOSED_AT_ONCE;
            let (_, last, _) = ticks.select_nth_unstable(at);
            self.files.retain(|_, (_, used)| *used > *last);
        }
        self.files.insert(key, (file, self.tick));
    }
}

/// An eighth of the descriptors that the process may have: the others are for connections.
fn open_files_max() -> usize {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current.unwrap_or(u64::MAX);
    (limit / 8).clamp(OPEN_FILES_MIN, OPEN_FILES_MAX) as usize
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::disk::memory::MemoryDisk;
    use crate::disk::{Disk as _, Space};

    #[test]
    fn a_file_that_a_reader_has_opened_during_its_creation_does_not_replace_the_whole_one() {
        let disk = MemoryDisk::default();
        let unfinished = disk.create(Path::new("/unfinished"), 0, Space::Sparse).unwrap();
        let whole = disk.create(Path::new("/whole"), 400, Space::Sparse).unwrap();
        let files = OpenFiles::new();

        let open_during_creation = || {
            files.keep((1, 0), whole);
            Ok(unfinished)
        };
        files.get_or_open((1, 0), open_during_creation).unwrap();

        let cached = files.get_or_open((1, 0), || Err(io::ErrorKind::NotFound.into()));
        assert_eq!(cached.unwrap().len(), 400);
    }
}
