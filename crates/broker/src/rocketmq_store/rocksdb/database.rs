//! A database whose errors name the directory and the entry.

use std::io;
use std::path::{Path, PathBuf};

/// Bytes of a key that an error shows.
const SHOWN_KEY_BYTES_MAX: usize = 100;

pub(in crate::rocketmq_store) struct Database {
    inner: raptormq_rocksdb::Database,
    directory: PathBuf,
}

impl Database {
    pub(in crate::rocketmq_store) fn open(root: &Path, directory: &str) -> io::Result<Database> {
        let directory = root.join(directory);
        Ok(Database { inner: raptormq_rocksdb::Database::open(&directory).map_err(unreadable)?, directory })
    }

    /// RocketMQ creates some families only when it first writes to them, so a missing one is empty.
    pub(super) fn is_empty(&self, family: &str) -> io::Result<bool> {
        Ok(!self.has(family) || self.inner.is_empty(family).map_err(unreadable)?)
    }

    /// Visits the entries of a family in the order of their keys. `visit` returns `None` if an entry is not what is
    /// `expected`.
    pub(super) fn read(
        &self,
        family: &str,
        expected: &str,
        mut visit: impl FnMut(&[u8], &[u8]) -> Option<()>,
    ) -> io::Result<()> {
        if !self.has(family) {
            return Ok(());
        }
        for entry in self.inner.entries(family).map_err(unreadable)? {
            let (key, value) = entry.map_err(unreadable)?;
            // The value may hold a password, so only the key is shown.
            visit(&key, &value).ok_or_else(|| {
                let (directory, key) = (self.directory.display(), &key[..key.len().min(SHOWN_KEY_BYTES_MAX)]);
                let key = key.escape_ascii();
                io::Error::other(format!("{directory}: expected {expected} at the key \"{key}\" of family {family}"))
            })?;
        }
        Ok(())
    }

    /// Visits the puts of flushes that the manifest does not record, in no particular order.
    pub(super) fn read_unlisted(&self, family: &str, visit: impl FnMut(&[u8], &[u8])) -> io::Result<()> {
        self.inner.visit_unlisted(family, visit).map_err(unreadable)
    }

    /// The log and the manifest, if they end within a write.
    pub(in crate::rocketmq_store) fn torn_logs(&self) -> impl Iterator<Item = PathBuf> {
        let log = self.inner.torn_write().map(|(path, _)| path);
        log.into_iter().chain(self.inner.unfinished_manifest()).map(Path::to_owned)
    }

    fn has(&self, family: &str) -> bool {
        self.inner.families().any(|name| name == family)
    }
}

fn unreadable(error: raptormq_rocksdb::Error) -> io::Error {
    io::Error::other(format!("{error}; restore that directory from a backup, or move it away to discard its state"))
}

pub(super) fn text(bytes: &[u8]) -> Option<String> {
    String::from_utf8(bytes.to_vec()).ok()
}

pub(super) fn number(bytes: &[u8]) -> Option<i64> {
    bytes.try_into().ok().map(i64::from_be_bytes)
}

/// Takes a name of `len` bytes from the front.
pub(super) fn take_text(bytes: &mut &[u8], len: usize) -> Option<String> {
    text(bytes.split_off(..len)?)
}

/// Takes a fixed part of a key from the front.
pub(super) fn skip(bytes: &mut &[u8], expected: &[u8]) -> Option<()> {
    *bytes = bytes.strip_prefix(expected)?;
    Some(())
}
