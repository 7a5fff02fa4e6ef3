//! Keeps a store with epochs from running without elections.
//!
//! Such a broker would acknowledge messages on its own. Back in its group, they would count as the unconfirmed end of its
//! last epoch, and be truncated.

use std::path::Path;

use raptormq_config::BrokerSettings;
use raptormq_store::disk::Disk;
use raptormq_store::{LayoutError, OpenError};

use crate::error::StartError;

pub(super) fn check(settings: &BrokerSettings, disk: &dyn Disk) -> Result<(), StartError> {
    let path = Path::new(&settings.store.store_path_root_dir).join("raptormq.fence");
    if settings.elects_master() || disk.modified_ms(&path).is_err() {
        return Ok(());
    }
    let error = LayoutError::Wrong {
        path,
        expected: "enableDLegerCommitLog=true or enableControllerMode=true for a store with this file".to_owned(),
        found: "neither".to_owned(),
        advice: "set the key of this broker's group. To leave that mode for good, stop the whole group, and delete those of \
                 raptormq.fence, epochFileCheckpoint, raptormq.group, raptormq.boot and brokerIdentity that the store has",
    };
    Err(OpenError::from(error).into())
}
