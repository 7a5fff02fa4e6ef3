//! Closes a server's data to the other accounts of its machine.
//!
//! The Unix group keeps its permissions, because a container may restart with another user id in the same group.

use std::path::Path;
use std::{fs, io};

/// The mode of a new file, before the umask.
pub const FILE_MODE: u32 = 0o660;

/// Creates a directory and its missing parents, all closed to other accounts.
///
/// # Errors
/// As for [`fs::create_dir_all`].
pub fn create_directory(path: &Path) -> io::Result<()> {
    builder().recursive(true).create(path)
}

/// A builder of directories that are closed to other accounts.
pub fn builder() -> fs::DirBuilder {
    #[cfg_attr(not(unix), allow(unused_mut))]
    let mut builder = fs::DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o770);
    builder
}

/// Closes an existing file or directory, unless other accounts evidently use that directory too, as they do `/tmp`.
/// Only the owner can close it, and some file systems have no permissions, so this may have no effect.
pub fn close(path: &Path) {
    #[cfg(unix)]
    let _ = try_close(path);
    #[cfg(not(unix))]
    let _ = path;
}

#[cfg(unix)]
fn try_close(path: &Path) -> io::Result<()> {
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
    const OTHERS: u32 = 0o007;
    const STICKY: u32 = 0o1000;

    let metadata = fs::metadata(path)?;
    if metadata.mode() & OTHERS == 0 || metadata.mode() & STICKY != 0 || path.canonicalize()?.parent().is_none() {
        return Ok(());
    }

    if metadata.is_dir() {
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            // Any directory may be the root of a volume.
            if entry.metadata()?.uid() != metadata.uid() && entry.file_name() != "lost+found" {
                return Ok(());
            }
        }
    }
    fs::set_permissions(path, fs::Permissions::from_mode(metadata.mode() & !OTHERS))
}

#[cfg(all(test, unix))]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_directory_is_closed_unless_it_is_shared() {
        let top = tempfile::tempdir().unwrap();
        let path = top.path().join("new/store");
        let mode = || fs::metadata(&path).unwrap().permissions().mode() & 0o7777;
        create_directory(&path).unwrap();
        assert_eq!(mode() & 0o007, 0);

        for (before, after) in [(0o755, 0o750), (0o775, 0o770), (0o1777, 0o1777)] {
            fs::set_permissions(&path, fs::Permissions::from_mode(before)).unwrap();
            close(&path);
            assert_eq!(mode(), after);
        }
    }
}
