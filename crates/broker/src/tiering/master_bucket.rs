//! A replica without a bucket remembers that its master has one, because it may be restarted to replace that master.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use raptormq_config::TieredStorageLevel;
use raptormq_store::disk::Disk;
use raptormq_store::{LayoutError, OpenError};

use super::LACKS_BUCKET;
use crate::core::Core;

/// The empty file in the store's root.
const FILE: &str = "raptormq.untiered";

/// Whether the last master had a bucket that this broker lacks.
pub(super) struct MasterBucket {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    is_missed: AtomicBool,
}

impl MasterBucket {
    /// Fails at a configured master that would pass over the messages in that bucket.
    pub(super) fn load(core: &Core, disk: Arc<dyn Disk>) -> Result<MasterBucket, OpenError> {
        let settings = core.settings();
        let path = Path::new(&settings.store.store_path_root_dir).join(FILE);
        let bucket = MasterBucket { is_missed: disk.modified_ms(&path).is_ok().into(), disk, path };
        if settings.tier_url().is_some() || settings.tier.storage_level == TieredStorageLevel::Disable {
            bucket.replace(false);
        }
        if bucket.is_needed(core) && !core.is_slave() {
            let (expected, found) = ("the bucket of this store's last master".to_owned(), "none".to_owned());
            return Err(LayoutError::Wrong { path: bucket.path, expected, found, advice: LACKS_BUCKET }.into());
        }
        Ok(bucket)
    }

    /// Returns the previous value. A change waits for the disk.
    pub(super) fn replace(&self, is_missed: bool) -> bool {
        let was_missed = self.is_missed.swap(is_missed, Ordering::Relaxed);
        if was_missed != is_missed
            && let Err(error) =
                if is_missed { self.disk.replace(&self.path, &[]) } else { self.disk.remove(&self.path) }
        {
            tracing::warn!(path = %self.path.display(), %error, "cannot record whether the master has a bucket");
        }
        was_missed
    }

    /// Whether that bucket may have messages that the log lacks. Does not block.
    pub(super) fn is_needed(&self, core: &Core) -> bool {
        self.is_missed.load(Ordering::Relaxed) && core.store.log_min_offset() > 0
    }
}
