//! The point in the log before which the journal is out of date, stored in `raptormq.journal`.
//!
//! RocketMQ changes the tables without writing the journal. The floor is raised when this broker follows such a master,
//! or takes over a store from one, and the journal applies again once it has an entry above the floor.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use raptormq_controller::{Epoch, Position};
use raptormq_store::disk::Disk;
use raptormq_store::{LayoutError, Store};

const FILE: &str = "raptormq.journal";
const FILE_BYTES_MAX: u64 = 64;

pub(crate) struct Floor {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    /// An epoch orders the records of a log that may be truncated.
    position: Mutex<Position>,
}

impl Floor {
    /// Reads the file, if there is one. The store must have epochs.
    pub(crate) fn open(disk: Arc<dyn Disk>, root: &Path, store: &Store) -> Result<Floor, LayoutError> {
        let path = root.join(FILE);
        let failed = |error| LayoutError::Io { path: path.clone(), error };
        let mut position = match disk.read(&path, FILE_BYTES_MAX) {
            Ok(bytes) => decode(&bytes).ok_or_else(|| {
                failed(io::Error::other(
                    "expected an epoch and a log offset; delete the file, and start this broker while its master runs",
                ))
            })?,
            Err(error) if error.kind() == ErrorKind::NotFound => Position::default(),
            Err(error) => return Err(failed(error)),
        };
        // The epoch files were deleted in order to start a new group, whose journal would stay below the floor.
        if position.epoch > store.fenced_epoch().max(store.position().epoch) {
            disk.remove(&path).and_then(|()| disk.sync_folder(root)).map_err(failed)?;
            position = Position::default();
        }
        let floor = Floor { disk, path: path.clone(), position: Mutex::new(position) };
        // Any journal is that of an earlier group, and RocketMQ may have run since without ending it.
        if store.epochs().is_empty() {
            floor.raise_to_log_end(store).map_err(failed)?;
        }
        Ok(floor)
    }

    /// Marks everything in the log as out of date.
    pub(crate) fn raise_to_log_end(&self, store: &Store) -> io::Result<()> {
        let log = store.position();
        self.raise(Position { epoch: log.epoch, end: log.end }).map(drop)
    }

    /// Marks this epoch and all earlier ones as out of date. Returns whether that is new.
    pub(super) fn raise_above(&self, epoch: Epoch) -> io::Result<bool> {
        self.raise(Position { epoch, end: i64::MAX })
    }

    fn raise(&self, to: Position) -> io::Result<bool> {
        let mut position = self.position.lock();
        let is_higher = to > *position;
        if is_higher {
            self.disk.replace(&self.path, format!("{} {}\n", to.epoch, to.end).as_bytes())?;
            *position = to;
        }
        Ok(is_higher)
    }

    /// Whether the record at this log offset is out of date.
    pub(super) fn is_above(&self, store: &Store, log_offset: i64) -> bool {
        let floor = *self.position.lock();
        let epoch = || store.epochs().iter().rfind(|entry| entry.start <= log_offset).map_or(0, |entry| entry.epoch);
        floor != Position::default() && Position { epoch: epoch(), end: log_offset } < floor
    }
}

fn decode(bytes: &[u8]) -> Option<Position> {
    let (epoch, end) = std::str::from_utf8(bytes).ok()?.strip_suffix('\n')?.split_once(' ')?;
    Some(Position { epoch: epoch.parse().ok()?, end: end.parse().ok()? })
}
