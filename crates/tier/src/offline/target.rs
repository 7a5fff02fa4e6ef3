//! What the tools that change a store work on.

use std::path::Path;
use std::sync::Arc;

use raptormq_store::disk::Disk;

use crate::Result;
use crate::bucket::Bucket;
use crate::catalog::{Log, Owner};
use crate::state::{self, State};

/// A stopped broker's store and bucket.
pub struct Target<'a> {
    /// The broker's bucket.
    pub bucket: Bucket,
    /// Its cluster and name.
    pub owner: Owner,
    /// The disk with its store.
    pub disk: Arc<dyn Disk>,
    /// `storePathRootDir`.
    pub root: &'a Path,
}

impl Target<'_> {
    /// Reads the catalog, and changes nothing.
    pub(super) fn read_catalog(&self) -> Result<Log> {
        let mut log = Log::open(self.bucket.clone(), Some(self.owner.clone()), None)?;
        log.refresh_offline().map(|()| log)
    }

    /// Reads the catalog, and keeps a copy in the store.
    pub(super) fn copy_catalog(&self) -> Result<Log> {
        let directory = self.root.join(state::DIRECTORY);
        let local = Some((self.disk.clone(), directory.as_path()));
        let mut log = Log::open(self.bucket.clone(), Some(self.owner.clone()), local)?;
        log.refresh_offline().map(|()| log)
    }

    /// Records that the store's log, which begins at `log_start`, continues the catalog, and that nothing is missing
    /// between them.
    pub(super) fn trust(&self, log: &Log, log_start: i64) -> Result<()> {
        let (disk, directory) = (&*self.disk, self.root.join(state::DIRECTORY));
        state::trust(disk, &directory, &log.catalog().read())?;
        let mut state = State::load(disk, &directory)?.unwrap_or_default();
        (state.first_log_start, state.restored_at) = (log_start, Some(state.verified.log_offset));
        state.save(disk, &directory)
    }
}
