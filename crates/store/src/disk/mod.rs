//! The disk abstraction. All of the store's file access goes through [`Disk`] and [`LogFile`].
//!
//! [`real`] uses the file system. [`memory`] keeps everything in memory and tracks unsynced operations, so that a test
//! can reopen the store on any image that a crash could leave.
//!
//! Guarantees:
//! * A completed write is visible to all later reads, and survives a process crash.
//! * It survives a machine crash once a later [`LogFile::sync`] of that file, or [`Disk::sync_all`], has returned.
//!   Until then, any part of it may be lost.
//! * A file survives a crash once it was synced and its directory was synced with [`Disk::sync_folder`]. The same
//!   applies to the directory itself, unless [`Disk::create_folder`] created it.
//! * [`Disk::replace`] leaves either the old or the new content, and the new content once it has returned.
//! * After a failed `sync`, the state of everything written since the last successful one is unknown.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

pub mod faulty;
pub(crate) mod fuse;
pub mod memory;
pub(crate) mod os;
pub mod read_only;
pub mod real;
pub(crate) mod syncs;
pub(crate) mod unreadable;

/// Bytes that [`LogFile::load`] reads at once.
const LOAD_BYTES: usize = 16 << 10;

/// A real file's creation time since 1970, if the system reports it. Unlike `Metadata::created`, this works with musl.
pub fn creation_time(path: &Path) -> Option<Duration> {
    os::creation_time(path)
}

/// The files and directories under the store's root. Paths consist only of names that the store controls.
pub trait Disk: Send + Sync + 'static {
    /// Creates a zero-filled file of `len` bytes, and its directories. Fails with `AlreadyExists` if the file exists.
    fn create(&self, path: &Path, len: u64, space: Space) -> io::Result<Arc<dyn LogFile>>;

    /// Opens a file for reading and writing. Its length is taken now and does not change.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn LogFile>>;

    /// Opens a file for reading only.
    fn open_to_read(&self, path: &Path) -> io::Result<Arc<dyn LogFile>> {
        self.open(path)
    }

    /// The content of a small file; `InvalidData` when it is longer than `bytes_max`.
    fn read(&self, path: &Path, bytes_max: u64) -> io::Result<Vec<u8>>;

    /// Replaces a file's content atomically: writes a temporary file, syncs it, renames it, and syncs the directory.
    fn replace(&self, path: &Path, content: &[u8]) -> io::Result<()>;

    /// As [`Disk::replace`], and only the file's owner can read it.
    fn replace_private(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        self.replace(path, content)
    }

    /// As [`Disk::replace`], on a full disk: the content goes into the file `reserve`, which has
    /// [space](Disk::hold_space) for it. The replaced file becomes the next reserve.
    fn replace_from_reserve(&self, path: &Path, _reserve: &Path, content: &[u8]) -> io::Result<()> {
        self.replace(path, content)
    }

    /// Removes access for users outside the owner and group from a file, or from a directory and its files. New
    /// files and directories never grant it.
    fn restrict(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }

    /// Lists a directory, sorted by name. A missing directory is empty.
    fn list(&self, directory: &Path) -> io::Result<Vec<Entry>>;

    /// Gives a synced file that no longer changes a second name, which is durable once its directory is synced. The
    /// default copies the file.
    fn link(&self, path: &Path, new_path: &Path) -> io::Result<()> {
        self.replace(new_path, &self.read(path, u32::MAX.into())?)
    }

    /// Removes a file. Handles and views of it stay valid.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Removes a directory and everything in it.
    fn remove_folder(&self, directory: &Path) -> io::Result<()>;

    /// Creates a directory and its parents durably.
    fn create_folder(&self, directory: &Path) -> io::Result<()>;

    /// Makes a directory's entries durable.
    fn sync_folder(&self, directory: &Path) -> io::Result<()>;

    /// Makes all writes to the file system of `directory` durable.
    fn sync_all(&self, directory: &Path) -> io::Result<()>;

    /// Whether [`Disk::sync_all`] is known to write everything and to report failures there. If not, the store syncs
    /// each file individually.
    fn can_sync_all(&self, _directory: &Path) -> bool {
        false
    }

    /// Locks the store under `root` until the guard is dropped, using the `lock` file as RocketMQ does. Returns
    /// `WouldBlock` if it is already locked.
    fn lock(&self, root: &Path) -> io::Result<Box<dyn Send + Sync>>;

    /// A value that changes when a directory's entries change or a file is written. `None` if the disk does not provide
    /// one or the path does not exist.
    fn changed_at(&self, _path: &Path) -> io::Result<Option<u64>> {
        Ok(None)
    }

    /// A text that differs after each start of the machine, which empties the page cache. `None` if that is unknown.
    fn boot_id(&self) -> Option<String> {
        None
    }

    /// A number that tells a file from its copies, and survives writes in place, a rename and a remount. `None` if that
    /// is unknown.
    fn file_id(&self, _path: &Path) -> Option<u64> {
        None
    }

    /// Usage of the file system that contains `directory`, or will contain it.
    fn usage(&self, directory: &Path) -> io::Result<Usage>;

    /// Makes the file at `path` occupy this much space, so that nothing else can use it. With 0 the file is removed. The
    /// default occupies nothing.
    fn hold_space(&self, _path: &Path, _bytes: u64) -> io::Result<()> {
        Ok(())
    }

    /// When a file was last written, in milliseconds since 1970.
    fn modified_ms(&self, path: &Path) -> io::Result<i64>;
}

/// A file of fixed length. `fuse.rs` must also forward the methods that have defaults.
pub trait LogFile: Send + Sync {
    /// Its length in bytes.
    fn len(&self) -> u64;

    /// Whether it has no bytes.
    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Writes all of `bytes` at `at`; `InvalidInput` when that is not within the file.
    fn write_at(&self, at: u64, bytes: &[u8]) -> io::Result<()>;

    /// Fills `into` from `at`.
    fn read_at(&self, at: u64, into: &mut [u8]) -> io::Result<()>;

    /// Fills `into` from `at` if that needs no device I/O, and returns whether it did.
    fn read_cached_at(&self, at: u64, into: &mut [u8]) -> io::Result<bool> {
        self.read_at(at, into).map(|()| true)
    }

    /// Whether the whole range is in memory, so that reading a view of it does not block.
    fn is_cached(&self, at: u64, len: usize) -> io::Result<bool> {
        let _range = checked_range(at, len as u64, self.len())?;
        Ok(true)
    }

    /// Loads the range into memory, blocking until done. A device error is returned here, whereas the same error while
    /// reading a view kills the process.
    fn load(&self, at: u64, len: usize) -> io::Result<()> {
        let mut into = [0; LOAD_BYTES];
        let range = checked_range(at, len as u64, self.len())?;
        let mut at = range.start;
        while at < range.end {
            let count = (range.end - at).min(LOAD_BYTES);
            self.read_at(at as u64, &mut into[..count])?;
            at += count;
        }
        Ok(())
    }

    /// Starts reading the range in the background, as far as it is within the file.
    fn read_ahead(&self, _at: u64, _len: usize) {}

    /// Drops the range from memory unless it is in use, so that the next read comes from the device.
    fn evict(&self, _at: u64, _len: usize) {}

    /// Sets the time that [`Disk::modified_ms`] returns.
    fn set_modified_ms(&self, _modified_ms: i64) -> io::Result<()> {
        Ok(())
    }

    /// The bytes from `at`, without a copy if possible. The caller must only view ranges that will not be written
    /// again.
    fn view(&self, at: u64, len: usize) -> io::Result<Bytes>;

    /// Like [`LogFile::view`], for a range of which a part may never have been written.
    fn view_unwritten(&self, at: u64, len: usize) -> io::Result<Bytes> {
        self.view(at, len)
    }

    /// Releases the memory that serves views, if at least this many bytes were viewed since the last release. Existing
    /// views stay valid.
    fn release_views(&self, _bytes_min: u64) {}

    /// Sets whether new views are copies. Returns whether all existing views are, so that a range which was viewed may
    /// be written again.
    fn set_copies_views(&self, _copies_views: bool) -> bool {
        true
    }

    /// Preallocates page cache for a range that will be written soon, in one step instead of page by page. The range's
    /// content is destroyed. Errors are reported by the later write.
    fn make_room(&self, _at: u64, _len: usize) {}

    /// Makes the range read as zeros.
    fn zero(&self, at: u64, len: u64) -> io::Result<()>;

    /// Makes all writes to the file durable.
    fn sync(&self) -> io::Result<()>;
}

/// Whether a new file's space is allocated immediately.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Space {
    /// Allocated, so that a full disk is detected at creation instead of at a write.
    Reserved,
    /// Not allocated: most of the file may never be written.
    Sparse,
}

/// A file or directory in a directory.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entry {
    /// The name. Files whose names are not UTF-8 do not belong to the store and are omitted.
    pub name: String,
    /// Whether it is a directory.
    pub is_folder: bool,
    /// Bytes of a file, 0 of a directory.
    pub len: u64,
}

/// Space on a file system, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    /// Total capacity.
    pub total_bytes: u64,
    /// Space in use.
    pub used_bytes: u64,
    /// Space available for writing, excluding what the system reserves.
    pub free_bytes: u64,
}

impl Usage {
    /// The space that is used or available. It excludes what the file system reserves.
    pub(crate) fn capacity_bytes(self) -> u64 {
        self.used_bytes.saturating_add(self.free_bytes)
    }

    /// The used fraction, from 0 to 1, rounded up to a whole percent as `df` does. RocketMQ compares and reports this
    /// value (Java: `UtilAll.getDiskPartitionSpaceUsedPercent`).
    pub fn used_ratio(&self) -> f64 {
        let room = self.capacity_bytes().max(1);
        let percent = (u128::from(self.used_bytes) * 100).div_ceil(room.into());
        percent as f64 / 100.0
    }
}

/// Whether an error means that the disk is full.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Ignores a full disk: the data stays in memory and is written later.
pub(crate) fn unless_full(written: io::Result<()>) -> io::Result<()> {
    match written {
        Err(error) if is_full(&error) => Ok(()),
        written => written,
    }
}

/// The range as positions in a slice; `InvalidInput` when it is not within `len` bytes.
fn checked_range(at: u64, count: u64, len: u64) -> io::Result<std::ops::Range<usize>> {
    match at.checked_add(count) {
        // A file of more than usize bytes is rejected when it is opened.
        Some(end) if end <= len => Ok(at as usize..end as usize),
        _ => Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("{count} bytes at offset {at} exceed the file length of {len} bytes"),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_is_rounded_like_df() {
        let ratio = |used_bytes, free_bytes| Usage { total_bytes: 1000, used_bytes, free_bytes }.used_ratio();
        // 100 of the 1000 bytes are reserved for the system.
        assert_eq!((ratio(0, 900), ratio(450, 450), ratio(451, 449), ratio(900, 0)), (0.0, 0.5, 0.51, 1.0));
        assert_eq!((ratio(0, 0), ratio(u64::MAX, u64::MAX)), (0.0, 1.0));
    }
}
