//! The controller's files: `state.0` and `state.1`, two copies of its state, each after its length and CRC-32.
//!
//! One copy is written and synced, then the other, so a torn write or a flipped bit leaves one that has every promise.
//! They are written in place and have spare capacity, so a disk that a broker has filled does not stop elections.

use std::fs::{self, File, TryLockError};
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use raptormq_config::TERMINAL;
use raptormq_controller::checksummed;

use crate::consensus::REMEDY;

const NAMES: [&str; 2] = ["state.0", "state.1"];
const LOCK_NAME: &str = "lock";
/// A file grows by multiples of this, and before it is full.
const GROWTH_BYTES: usize = 256 << 10;
/// Far above the largest state that the limits allow.
const FILE_BYTES_MAX: u64 = 256 << 20;

pub(super) struct Files {
    directory: PathBuf,
    /// The copy to write first: the one that may be damaged.
    first: usize,
    _lock: File,
}

impl Files {
    /// Creates and locks the directory, and returns the stored content, if there is any.
    pub(super) fn open(directory: &Path) -> Result<(Files, Option<Vec<u8>>), String> {
        let advice = |error| format!("{error}; check controllerStorePath and its permissions");
        raptormq_config::private::create_directory(directory).map_err(advice)?;
        raptormq_config::private::close(directory);
        let lock = File::create(directory.join(LOCK_NAME)).map_err(advice)?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => {
                "another controller with this id is using it; stop that one, or set controllerStorePath".to_owned()
            }
            TryLockError::Error(error) => advice(error),
        })?;
        let copies =
            [read(&directory.join(NAMES[0])).map_err(advice)?, read(&directory.join(NAMES[1])).map_err(advice)?];
        let valid =
            copies.iter().enumerate().find_map(|(index, copy)| Some((index, checksummed::decode(copy.as_ref()?)?)));
        if valid.is_none() && copies.iter().any(Option::is_some) {
            return Err(format!("both copies of the state are corrupt; {REMEDY}"));
        }
        if let Some(store_path) = directory.parent().filter(|parent| valid.is_none() && has_java_data(parent)) {
            tracing::warn!(
                target: TERMINAL,
                "{} has the data of a RocketMQ controller, which is neither read nor changed; to take over its broker \
                 groups, use `raptormq controllers import`",
                store_path.display()
            );
        }
        let files =
            Files { directory: directory.to_owned(), first: valid.map_or(0, |(index, _)| 1 - index), _lock: lock };
        Ok((files, valid.map(|(_, content)| content.to_vec())))
    }

    /// Replaces the content durably.
    pub(super) fn write(&mut self, content: &[u8]) -> io::Result<()> {
        let copy = checksummed::encode(content);
        for index in [self.first, 1 - self.first] {
            self.first = index;
            let path = self.directory.join(NAMES[index]);
            let named = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
            write_copy(&path, &copy).map_err(named)?;
        }
        Ok(())
    }
}

/// The size of the files in `directory`.
pub(super) fn usage_bytes(directory: &Path) -> u64 {
    NAMES.iter().filter_map(|name| fs::metadata(directory.join(name)).ok()).map(|file| file.len()).sum()
}

fn read(path: &Path) -> io::Result<Option<Vec<u8>>> {
    let mut bytes = Vec::new();
    match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        file => file?.take(FILE_BYTES_MAX).read_to_end(&mut bytes).map(|_| Some(bytes)),
    }
}

fn write_copy(path: &Path, copy: &[u8]) -> io::Result<()> {
    let padded =
        || [copy, &vec![0; (copy.len() + GROWTH_BYTES / 2).next_multiple_of(GROWTH_BYTES) - copy.len()]].concat();
    match File::options().write(true).open(path) {
        // A file appears only when it is complete, so that a crash at the first start is not taken for corruption.
        Err(error) if error.kind() == io::ErrorKind::NotFound => raptormq_config::file::rewrite(path, &padded()),
        Err(error) => Err(error),
        Ok(file) => {
            let is_tight = file.metadata()?.len() < (copy.len() + GROWTH_BYTES / 4) as u64;
            // If the file cannot grow, the copy may still fit.
            if !is_tight || file.write_all_at(&padded(), 0).is_err() {
                file.write_all_at(copy, 0)?;
            }
            file.sync_data()
        }
    }
}

/// DLedger writes `dledger-<id>`, and jRaft `raft_meta`.
fn has_java_data(directory: &Path) -> bool {
    let names = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.file_name());
    names.into_iter().any(|name| name == "raft_meta" || name.to_string_lossy().starts_with("dledger-"))
}
