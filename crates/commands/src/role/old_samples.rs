//! The sample files keep their data in `~/rmqstore`. Those of RocketMQ and of RaptorMQ 1.0.0 used `/tmp/rmqstore`, and
//! an upgrade replaces them, so a server would otherwise start empty beside its data.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use raptormq_config::Environment;

const DIRECTORY: &str = "rmqstore";
const OLD_PARENT: &str = "/tmp";

/// Changes `path`, the value of `key`, to the old place if only that exists. Returns a warning in that case.
pub(super) fn keep_data(key: &str, path: &mut String, environment: &Environment) -> Option<String> {
    let old = old_place(Path::new(path), Path::new(&environment.home), Path::new(OLD_PARENT))?;
    let old = old.to_string_lossy().into_owned();
    let warning = format!(
        "{key}={path} does not exist, so the data in {old} is used, which the system may delete at boot; stop the \
         server, and move that directory to {path}"
    );
    *path = old;
    Some(warning)
}

fn old_place(path: &Path, home: &Path, old_parent: &Path) -> Option<PathBuf> {
    let name = path.strip_prefix(home.join(DIRECTORY)).ok()?;
    if path.exists() {
        return None;
    }

    // Every account can create these directories.
    let old = old_parent.join(DIRECTORY).join(name);
    let is_own = |directory: &Path| {
        directory.symlink_metadata().is_ok_and(|metadata| metadata.uid() == rustix::process::geteuid().as_raw())
    };
    (is_own(&old_parent.join(DIRECTORY)) && is_own(&old)).then_some(old)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_old_place_is_used_only_until_the_new_one_exists() {
        let home = tempfile::tempdir().unwrap();
        let temporary = tempfile::tempdir().unwrap();
        let place = |path: &str| old_place(&home.path().join(path), home.path(), temporary.path());
        assert_eq!(place("rmqstore/node00"), None);

        let old = temporary.path().join("rmqstore/node00");
        std::fs::create_dir_all(&old).unwrap();
        assert_eq!(place("rmqstore/node00"), Some(old));
        assert_eq!(place("rmqstore/node01"), None);
        assert_eq!(place("other/node00"), None);

        std::fs::create_dir_all(home.path().join("rmqstore/node00")).unwrap();
        assert_eq!(place("rmqstore/node00"), None);
    }
}
