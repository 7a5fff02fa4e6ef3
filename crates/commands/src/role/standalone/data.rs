//! The data directory of `standalone`.

use std::path::{Path, PathBuf};

use raptormq_config::BrokerSettings;

use crate::role::home::{has_store, image};

/// The data directory outside a container, relative to the working directory.
const LOCAL: &str = "raptormq-data";

/// The data directory if `-d` is not given.
pub(super) fn default(in_container: bool, home: &Path) -> PathBuf {
    let usual_volume = home.join("store");
    let uses_volume = (in_container || image::home().is_some())
        && std::path::absolute(LOCAL)
            .map_or(true, |local| prefers_volume(in_container, &usual_volume, &local, &image::volumes()));
    if uses_volume { usual_volume } else { LOCAL.into() }
}

/// In a container the data belongs in `usual_volume`. But version 0.2.0 kept it in `local`, so a deployment may have its
/// data or its volume there.
fn prefers_volume(in_container: bool, usual_volume: &Path, local: &Path, volumes: &[PathBuf]) -> bool {
    if has_store(&local.join("store")) {
        return in_container && has_store(&usual_volume.join("store"));
    }
    in_container || !volumes.iter().any(|volume| local.starts_with(volume))
}

/// Returns a warning if the data directory is the store of a separate broker, such as its former volume.
pub(super) fn unused_store_warning(data: &Path, broker: &BrokerSettings) -> Option<String> {
    let (store, shown) = (&broker.store.store_path_root_dir, data.display());
    (has_store(data) && Path::new(store) != data).then(|| {
        format!("{shown} holds a broker's store, but {store} is used; to use it, set storePathRootDir={shown} with -c")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_or_a_volume_in_the_working_directory_is_used() {
        for (in_container, stores, volume, expected) in [
            (false, "", "usual", true),
            (false, "", "work", false),
            (false, "", "work/local", false),
            (false, "work/local usual", "usual", false),
            (true, "", "work", true),
            (true, "work/local", "work", false),
            (true, "work/local usual", "usual", true),
        ] {
            let top = tempfile::tempdir().unwrap();
            let at = |path: &str| top.path().join(path);
            for data in stores.split_whitespace() {
                std::fs::create_dir_all(at(data).join("store/consumequeue/Orders")).unwrap();
            }
            let is_preferred = prefers_volume(in_container, &at("usual"), &at("work/local"), &[at(volume)]);
            assert_eq!(is_preferred, expected, "{in_container}, stores {stores:?}, volume {volume}");
        }
    }
}
