//! Replaces a file atomically: the new content is written to a temporary file, which is then renamed.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};

/// The mode of a file that only the umask restricts.
const DEFAULT_MODE: u32 = 0o666;

/// A temporary file that is to replace another in the same directory. It is removed if it is dropped before that.
#[derive(Debug)]
pub struct Replacement {
    file: File,
    /// `None` once it has been renamed.
    temporary: Option<PathBuf>,
}

impl Replacement {
    /// Creates the temporary file. One that a crash has left is removed first, and a link is never followed.
    pub fn create(temporary: PathBuf) -> io::Result<Replacement> {
        Replacement::with_mode(temporary, DEFAULT_MODE)
    }

    /// Like [`Replacement::create`], with a Unix mode to which the umask applies.
    pub fn with_mode(temporary: PathBuf, mode: u32) -> io::Result<Replacement> {
        // If it cannot be removed, the next step reports the error.
        let _ = fs::remove_file(&temporary);
        let mut options = OpenOptions::new();
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, mode);
        #[cfg(not(unix))]
        let _ = mode;
        let file = options.write(true).create_new(true).open(&temporary)?;
        Ok(Replacement { file, temporary: Some(temporary) })
    }

    /// The temporary file, open for writing.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Replaces `path` without syncing anything. A link at `path` is replaced, not followed.
    pub fn rename_to(mut self, path: &Path) -> io::Result<()> {
        self.temporary.iter().try_for_each(|temporary| fs::rename(temporary, path))?;
        self.temporary = None;
        Ok(())
    }

    /// Writes `content` and replaces `path` durably: syncs the file, renames it, and syncs the directory.
    pub fn commit(self, path: &Path, content: &[u8]) -> io::Result<()> {
        self.file().write_all(content)?;
        self.file.sync_all()?;
        self.rename_to(path)?;
        sync_directory_of(path)
    }
}

impl Drop for Replacement {
    fn drop(&mut self) {
        if let Some(temporary) = &self.temporary {
            // The next replacement tries again.
            let _ = fs::remove_file(temporary);
        }
    }
}

/// Replaces or creates `path` durably, through `path.tmp`. Its directory must exist.
pub fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    Replacement::create(path.with_added_extension("tmp"))?.commit(path, content)
}

/// Makes the creation, renaming or removal of `path` durable.
pub fn sync_directory_of(path: &Path) -> io::Result<()> {
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    match File::open(directory)?.sync_all() {
        // Some file systems, such as those shared with virtual machines, cannot sync a directory.
        Err(error) if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported) => Ok(()),
        synced => synced,
    }
}

#[cfg(all(test, unix))]
mod tests {
    use std::os::unix::fs::{MetadataExt as _, symlink};

    use super::*;

    #[test]
    fn a_reader_sees_the_old_content_or_the_new() {
        let directory = tempfile::tempdir().unwrap();
        let (path, temporary) = (directory.path().join("a"), directory.path().join("a.tmp"));
        replace(&path, b"old").unwrap();
        let reader = File::open(&path).unwrap();
        let replacement = Replacement::with_mode(temporary.clone(), 0o600).unwrap();
        replacement.file().write_all(b"new").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"old");
        replacement.rename_to(&path).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(io::read_to_string(reader).unwrap(), "old");
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
        assert!(!temporary.exists());
    }

    #[test]
    fn a_failure_leaves_no_temporary_file() {
        let directory = tempfile::tempdir().unwrap();
        let (path, temporary) = (directory.path().join("a"), directory.path().join("a.tmp"));
        drop(Replacement::create(temporary.clone()).unwrap());
        assert!(!temporary.exists());
        fs::create_dir(&path).unwrap();
        assert_eq!(replace(&path, b"new").unwrap_err().kind(), ErrorKind::IsADirectory);
        assert!(!temporary.exists());
    }

    #[test]
    fn a_stale_temporary_file_and_links_are_replaced_and_not_followed() {
        let directory = tempfile::tempdir().unwrap();
        let [path, temporary, other] = ["a", "a.tmp", "other"].map(|name| directory.path().join(name));
        fs::write(&other, b"untouched").unwrap();
        symlink(&other, &path).unwrap();
        symlink(&other, &temporary).unwrap();
        replace(&path, b"new").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(fs::read(&other).unwrap(), b"untouched");
    }
}
