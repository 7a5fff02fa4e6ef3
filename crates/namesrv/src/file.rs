//! Reads and replaces the KV configuration file and its backup.

use std::path::{Path, PathBuf};
use std::{fs, io};

use raptormq_config::file::rewrite_secret;

/// Replaces the contents of `path`, saves the previous version as `path.bak`, and creates missing directories. The new
/// file and its directory entry are durable when this returns.
///
/// # Errors
/// An I/O error, such as a full disk or missing permissions. `path` is unchanged.
pub(crate) fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    if let Some(before) = read(path)?
        && let Err(error) = rewrite_secret(&sibling(path, ".bak"), &before)
    {
        // A bind-mounted file may be in a read-only directory.
        tracing::warn!(path = %path.display(), %error, "cannot write the backup file");
    }
    rewrite_secret(path, content)
}

/// Returns the contents of `path`, or `None` if the file does not exist.
///
/// # Errors
/// The file exists but cannot be read.
pub(crate) fn read(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match fs::read(path) {
        Ok(content) => Ok(Some(content)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Closes the files that RocketMQ or an earlier release has left open to other accounts. Their directory may be shared.
pub(crate) fn close_all(kv_config_path: &Path) {
    for ending in ["", ".bak", ".drained", ".roster"] {
        raptormq_config::private::close(&sibling(kv_config_path, ending));
    }
}

/// Appends `ending` to the file name of `path`.
pub(crate) fn sibling(path: &Path, ending: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(ending);
    name.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replacing_a_file_saves_a_backup() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("made/as needed/kv.json");
        assert_eq!(read(&path).unwrap(), None);
        replace(&path, b"1").unwrap();
        assert_eq!(read(&sibling(&path, ".bak")).unwrap(), None);
        replace(&path, b"2").unwrap();
        assert_eq!(read(&path).unwrap().unwrap(), b"2");
        assert_eq!(read(&sibling(&path, ".bak")).unwrap().unwrap(), b"1");
        assert_eq!(fs::read_dir(path.parent().unwrap()).unwrap().count(), 2, "no temporary file remains");
    }

    #[test]
    fn a_failed_write_leaves_the_old_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("kv.json");
        replace(&path, b"1").unwrap();
        fs::create_dir(sibling(&path, ".tmp")).unwrap();
        assert!(replace(&path, b"2").is_err());
        assert_eq!(read(&path).unwrap().unwrap(), b"1");
    }
}
