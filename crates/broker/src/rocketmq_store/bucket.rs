//! The bucket of a stopped broker, and `raptormq store restore`.

use std::io;
use std::path::Path;
use std::sync::Arc;

use raptormq_config::BrokerSettings;
use raptormq_store::disk::Disk;
use raptormq_tier::bucket::Bucket;
use raptormq_tier::catalog::Owner;
use raptormq_tier::offline::Target;
use raptormq_tier::offline::restore::{self, Restored};

use crate::options;

/// Creates a broker's store from its bucket. The store must be empty. Must not be called on a runtime's thread.
pub fn restore_store(settings: &BrokerSettings, disk: Arc<dyn Disk>) -> io::Result<Restored> {
    let options = options::store_options(settings).map_err(io::Error::other)?;
    Ok(restore::restore(&target(settings, &disk, &options.root)?, &options)?)
}

pub(super) fn target<'a>(settings: &BrokerSettings, disk: &Arc<dyn Disk>, root: &'a Path) -> io::Result<Target<'a>> {
    let url = settings.tier_url().ok_or_else(|| io::Error::other("tiered storage is off; set tieredStoreUrl"))?;
    let broker = &settings.broker;
    let owner = Owner { cluster: broker.broker_cluster_name.clone(), broker_name: broker.broker_name.clone() };
    Ok(Target { bucket: Bucket::open_configured(url, &settings.tier)?, owner, disk: Arc::clone(disk), root })
}

pub(super) fn segment_bytes(settings: &BrokerSettings) -> usize {
    (settings.tier.memory_limit_bytes / 2).min(256 << 20) as usize
}
