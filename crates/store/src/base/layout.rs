//! Validation of the store's directory layout. Each error is one line with the path, the problem, and what to do.

use std::io;
use std::path::{Path, PathBuf};

use crate::disk::Entry;

/// Size of a blank record's header. At least this much remains in a log file after its last record.
pub(crate) const BLANK_BYTES_MIN: i64 = 8;

/// A file or directory of the store is invalid or inaccessible. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum LayoutError {
    /// The file or directory has the wrong type, size, name or content.
    #[error("{}: expected {expected}, found {found}; {advice}", path.display())]
    Wrong {
        /// The file or directory.
        path: PathBuf,
        /// What was expected.
        expected: String,
        /// What was found.
        found: String,
        /// What to do.
        advice: &'static str,
    },
    /// The operating system returned an error.
    #[error("cannot access {}: {error}; {}", path.display(), advice_on(error))]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        error: io::Error,
    },
}

/// An unusable file, to be removed once validation has passed.
pub(crate) struct Leftover {
    pub(crate) path: PathBuf,
    pub(crate) why: &'static str,
}

impl LayoutError {
    pub(crate) fn wrong(path: &Path, expected: String, found: String, advice: &'static str) -> LayoutError {
        LayoutError::Wrong { path: path.to_owned(), expected, found, advice }
    }

    /// Returns a function for `map_err` that adds the path to an I/O error.
    pub(crate) fn io(path: &Path) -> impl FnOnce(io::Error) -> LayoutError {
        move |error| LayoutError::Io { path: path.to_owned(), error }
    }
}

fn advice_on(error: &io::Error) -> String {
    let advice = match error.kind() {
        io::ErrorKind::PermissionDenied => {
            // In a container, the user has no name that the host knows.
            let uid = rustix::process::geteuid().as_raw();
            return format!("run as the user who owns it, or grant this user (uid {uid}) read and write permission");
        }
        io::ErrorKind::ReadOnlyFilesystem => "remount the file system read-write, or use another disk",
        io::ErrorKind::NotADirectory | io::ErrorKind::AlreadyExists => {
            "a file is in the place of a directory: move it away, or change storePathRootDir"
        }
        io::ErrorKind::IsADirectory | io::ErrorKind::NotSeekable => {
            "a regular file is expected there: move this one away"
        }
        io::ErrorKind::StorageFull => "free some disk space",
        io::ErrorKind::NotFound => "restore it, or change storePathRootDir",
        _ => "check the disk, or change storePathRootDir",
    };
    advice.to_owned()
}

/// Upper bound for the start offset of a log or queue file, so that adding a length cannot overflow. No disk is this
/// large.
pub(crate) const FILE_START_MAX: i64 = 1 << 62;

/// Parses a file name of twenty digits as a start offset.
pub(crate) fn file_start(name: &str) -> Option<i64> {
    let is_number = name.len() == 20 && name.bytes().all(|byte| byte.is_ascii_digit());
    if !is_number {
        return None;
    }

    name.parse().ok()
}

/// Checks that a file has the configured length, and that its start offset is a multiple of that length.
pub(crate) fn check_file(path: &Path, entry: &Entry, bytes: u64, key: &'static str) -> Result<(), LayoutError> {
    if entry.is_folder {
        let advice = "move the directory away";
        return Err(LayoutError::wrong(path, format!("a file of {bytes} bytes"), "a directory".to_owned(), advice));
    }

    if entry.len != bytes {
        return Err(LayoutError::wrong(
            path,
            format!("{bytes} bytes as set by {key}"),
            format!("{} bytes", entry.len),
            "set the key to the value that the store was created with, or move the file away",
        ));
    }

    let start = file_start(&entry.name).unwrap_or_default();
    if start > FILE_START_MAX {
        return Err(LayoutError::wrong(
            path,
            format!("a file name of at most {FILE_START_MAX:020}"),
            entry.name.clone(),
            "move the file away; it does not belong to a store",
        ));
    }

    if !(start as u64).is_multiple_of(bytes) {
        return Err(LayoutError::wrong(
            path,
            format!("a file name that is a multiple of {bytes}, as set by {key}"),
            entry.name.clone(),
            "set the key to the value that the store was created with, or move the file away",
        ));
    }

    Ok(())
}

/// Logs that a file in one of the store's directories is not recognized and is ignored.
pub(crate) fn warn_of_foreign(directory: &Path, entry: &Entry) {
    let path = directory.join(&entry.name);
    tracing::warn!(path = %path.display(), "ignoring a file that does not belong to the store");
}
