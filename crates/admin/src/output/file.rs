//! Files that commands write.

use std::fs::{self, DirBuilder, Metadata};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _, fchown};
use std::path::Path;

use raptormq_config::replacement::Replacement;

use crate::failure::{Failure, Result};

/// Writes a file and creates its directories, with permissions from the umask. An existing file keeps its mode and
/// owner.
pub(crate) fn write(path: &str, bytes: &[u8]) -> Result<()> {
    let old = fs::symlink_metadata(path).ok().filter(Metadata::is_file);
    put(Path::new(path), bytes, 0o777, old).map_err(|error| Failure::File { path: path.to_owned(), error })
}

/// Writes a file and creates its directory, both accessible only to their owner.
pub(crate) fn write_private(path: &str, bytes: &[u8]) -> Result<()> {
    put(Path::new(path), bytes, 0o700, None).map_err(|error| Failure::File { path: path.to_owned(), error })
}

/// Writes a temporary file and renames it, so that a symbolic link planted at `path` is replaced rather than followed.
fn put(path: &Path, bytes: &[u8], directory_mode: u32, old: Option<Metadata>) -> io::Result<()> {
    if let Some(directory) = path.parent() {
        directory.parent().map_or(Ok(()), fs::create_dir_all)?;
        DirBuilder::new().recursive(true).mode(directory_mode).create(directory)?;
    }
    let temporary = path.with_added_extension(std::process::id().to_string());
    let new = Replacement::with_mode(temporary, directory_mode & 0o666)?;
    let mut file = new.file();
    if let Some(old) = old {
        // Only root can change the owner.
        let _ = fchown(file, Some(old.uid()), Some(old.gid()));
        file.set_permissions(fs::Permissions::from_mode(old.mode() & 0o666))?;
    }
    file.write_all(bytes)?;
    new.rename_to(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_existing_link_is_replaced_and_not_followed() {
        let directory = std::env::temp_dir().join(format!("raptormq-file-{}", std::process::id()));
        let path = directory.join("a/b.json");
        let (other, path) = (directory.join("other"), path.to_str().unwrap());
        write_private(path, b"first").unwrap();
        std::fs::remove_file(path).unwrap();
        std::fs::write(&other, b"untouched").unwrap();
        std::os::unix::fs::symlink(&other, path).unwrap();
        write_private(path, b"second").unwrap();
        assert_eq!(std::fs::read(path).unwrap(), b"second");
        assert_eq!(std::fs::read(&other).unwrap(), b"untouched");
        std::fs::remove_dir_all(&directory).unwrap();
    }

    #[test]
    fn an_export_is_readable_as_any_file_and_keeps_its_mode() {
        let directory = tempfile::tempdir().unwrap();
        let mode = |name: &str| fs::metadata(directory.path().join(name)).unwrap().mode() & 0o777;
        fs::create_dir(directory.path().join("any")).unwrap();
        let path = directory.path().join("new/metrics.json");
        write(path.to_str().unwrap(), b"1").unwrap();
        assert_eq!((mode("new"), mode("new/metrics.json")), (mode("any"), mode("any") & 0o666));
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        write(path.to_str().unwrap(), b"2").unwrap();
        assert_eq!(mode("new/metrics.json"), 0o640);
    }
}
