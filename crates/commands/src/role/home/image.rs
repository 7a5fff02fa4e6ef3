//! The home directory in the container image.
//!
//! As in `apache/rocketmq`, `HOME` depends on the user, so root's store is `/root/store`. The image of version 0.2.0
//! used `/home/rocketmq` for every user. Deployments that have their data or volumes there keep using it.

use std::path::{Path, PathBuf};

use crate::argv::Invocation;

/// Set by the Dockerfile to the home directory of the image's own user.
const VARIABLE: &str = "RAPTORMQ_IMAGE_HOME";
/// Where the roles keep their data in a home directory.
const DATA_DIRECTORIES: [&str; 4] = ["store", "namesrv", "DLedgerController", "jRaftController"];

/// The home directory of the image's own user, or `None` outside the image.
pub(crate) fn home() -> Option<PathBuf> {
    std::env::var_os(VARIABLE).filter(|home| !home.is_empty()).map(PathBuf::from)
}

/// Sets `user.home` to the image's home directory if the data of this container belongs there.
pub(crate) fn choose_home(invocation: &mut Invocation) {
    let Some(image_home) = home() else { return };
    let user_home = std::env::home_dir().unwrap_or_else(|| "/".into());
    if user_home != image_home && prefers_image_home(&user_home, &image_home, &volumes()) {
        let image_home = image_home.to_string_lossy().into_owned();
        invocation.system_properties.entry("user.home".to_owned()).or_insert(image_home);
    }
}

/// Returns a warning if [`choose_home`] has put `store` elsewhere than `apache/rocketmq` would.
pub(super) fn store_warning(store: &Path) -> Option<String> {
    let usual = std::env::home_dir().filter(|home| home.parent().is_some())?.join("store");
    (store == home()?.join("store") && store != usual).then(|| {
        format!(
            "using the store {} instead of {}, because the data or volumes of this container are there; set \
             storePathRootDir to choose another",
            store.display(),
            usual.display()
        )
    })
}

/// Returns a warning if a broker's `store` is the volume of `standalone`, whose own store is one level down.
pub(super) fn standalone_warning(store: &Path) -> Option<String> {
    let inner = store.join("store");
    (home().is_some() && super::has_store(&inner)).then(|| {
        let (store, inner) = (store.display(), inner.display());
        format!("{inner} holds the store of standalone, but {store} is used; to use it, set storePathRootDir={inner}")
    })
}

/// Existing data decides first, then the volumes. Of two stores, the one that was in use last wins: version 0.2.0 ignored
/// one that RocketMQ had left in `/root`.
fn prefers_image_home(user_home: &Path, image_home: &Path, volumes: &[PathBuf]) -> bool {
    // `standalone` has its store one level down.
    let modified = |home: &Path| {
        ["store", "store/store"].iter().filter_map(|store| super::store_modified(&home.join(store))).max()
    };
    let (of_user, of_image) = (modified(user_home), modified(image_home));
    if of_user.is_some() || of_image.is_some() {
        return of_image > of_user;
    }
    // The image declares volumes in its own home directory, so the user's must be looked for first.
    let has_volume = |name: &str| volumes.iter().any(|volume| user_home.join(name).starts_with(volume));
    if DATA_DIRECTORIES.into_iter().any(has_volume) || volumes.iter().any(|it| it.starts_with(user_home.join("store")))
    {
        return false;
    }
    let is_in_image_home = |volume: &PathBuf| {
        volume == image_home || volume.parent() == Some(image_home) || volume.starts_with(image_home.join("store"))
    };
    // Container engines give a user without an entry in /etc/passwd the home directory `/`.
    user_home.parent().is_none() || volumes.iter().any(is_in_image_home)
}

/// The directories that are mounted below the root. Without `/proc`, there are none.
pub(crate) fn volumes() -> Vec<PathBuf> {
    let mounts = std::fs::read("/proc/self/mounts").unwrap_or_default();
    let mounts = String::from_utf8_lossy(&mounts);
    let points = mounts.lines().filter_map(|line| line.split(' ').nth(1).map(PathBuf::from));
    points.filter(|point| point.parent().is_some() && point.is_dir()).collect()
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use super::*;

    #[test]
    fn the_image_home_is_used_if_the_data_or_the_volumes_are_there() {
        for (stores, volumes, expected) in [
            ("", "", false),
            ("", "root/store", false),
            ("", "root image/logs", false),
            ("", "image/rocketmq-5.3.3/conf", false),
            ("", "image/store", true),
            ("", "image/store root/DLedgerController", false),
            ("", "image/store root/store/commitlog", false),
            ("", "image/store/commitlog", true),
            ("", "image/namesrv root/logs", true),
            ("image/store", "root/store", true),
            ("image/store/store", "root/store", true),
            ("root/store image/store", "root/store image/store", true),
            ("image/store root/store", "image/store", false),
        ] {
            let top = tempfile::tempdir().unwrap();
            let create = |path: &str| {
                std::fs::create_dir_all(top.path().join(path)).unwrap();
                top.path().join(path)
            };
            // From the oldest to the newest.
            for (hours, store) in (1..).zip(stores.split_whitespace()) {
                let file = std::fs::File::create(create(&format!("{store}/commitlog")).join("0")).unwrap();
                file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_hours(hours)).unwrap();
            }
            let mount_points: Vec<_> = volumes.split_whitespace().map(create).collect();
            let is_preferred = prefers_image_home(&create("root"), &create("image"), &mount_points);
            assert_eq!(is_preferred, expected, "stores {stores:?}, volumes {volumes:?}");
        }
    }
}
