//! Connects the broker to tiered storage (crate `tier`), and applies the topics' [`reserve_times`], which also work
//! without a bucket.
//!
//! Layer: above `core`. Its state is [`Tiering`].

mod host;
pub(crate) mod options;
mod reserve_times;

use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use raptormq_config::BrokerSettings;
use raptormq_store::disk::Disk;
use raptormq_tier::bucket::Bucket;
use raptormq_tier::catalog::Owner;
use raptormq_tier::{Election, Host, Location, Tier, state};

use self::host::BrokerHost;
pub(crate) use self::host::MetadataSource;
use self::reserve_times::ReserveTimes;
use crate::core::Core;
use crate::error::StartError;

/// The broker's tiered storage and retention per topic.
pub(crate) struct Tiering {
    host: Arc<BrokerHost>,
    /// `None` without a bucket.
    tier: Option<Tier>,
    reserve_times: Mutex<ReserveTimes>,
}

impl Tiering {
    /// Makes the store serve archived messages and hide expired ones. Uses only the local disk.
    pub(crate) fn open(
        core: &Arc<Core>,
        bucket: Option<Bucket>,
        disk: Arc<dyn Disk>,
        address: String,
        metadata: MetadataSource,
    ) -> Result<Tiering, StartError> {
        let (settings, host) = (core.settings(), Arc::new(BrokerHost { core: Arc::clone(core), address, metadata }));
        let root = Path::new(&settings.store.store_path_root_dir);
        let failed = |error| options::start_error(&settings, error);
        if bucket.is_none() {
            state::remove_unused(&*disk, &root.join(state::DIRECTORY)).map_err(failed)?;
        }
        let open = |bucket| {
            let broker = &settings.broker;
            let owner = Owner { cluster: broker.broker_cluster_name.clone(), broker_name: broker.broker_name.clone() };
            let location = Location { bucket, owner, disk, root };
            Tier::open(location, options::tier_options(&settings.tier), Arc::clone(&host) as _, !core.is_slave())
        };
        let tier = bucket.map(open).transpose().map_err(failed)?;
        let tiering = Tiering { host, tier, reserve_times: Mutex::default() };
        tiering.apply_settings(&settings);
        Ok(tiering)
    }

    /// `None` without a bucket.
    pub(crate) fn tier(&self) -> Option<&Tier> {
        self.tier.as_ref()
    }

    /// Applies changed, validated settings.
    pub(crate) fn apply_settings(&self, settings: &BrokerSettings) {
        let core = &*self.host.core;
        if let Some(tier) = &self.tier {
            tier.set_options(options::tier_options(&settings.tier));
        }
        core.store.set_hides_deleted(settings.tier.enable_topic_reserve_time);
        self.reserve_times.lock().set_enabled(core, self.tier.is_some() || settings.tier.enable_topic_reserve_time);
    }

    /// Passes changed reserve times on to the store, until the future is dropped.
    pub(crate) async fn follow_topics(self: Arc<Tiering>) {
        let mut changes = self.host.core.topic_changes.subscribe();
        loop {
            self.reserve_times.lock().update(&self.host.core);
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Prepares a term as master.
    pub(crate) fn promote(&self) {
        let Core { store, role, .. } = &*self.host.core;
        let Some(tier) = &self.tier else { return };
        let epoch = || store.term().map_or_else(|| store.fenced_epoch(), |term| term.epoch).into();
        // The tier asks its host for the deletions.
        tier.promote(role.is_elected().then(|| Election { epoch: epoch(), deletions: Vec::new() }));
    }

    /// The log offset up to which a stopping master may upload, while its slaves are still connected.
    pub(crate) fn last_upload_end(&self) -> i64 {
        self.host.replicated_to().unwrap_or(i64::MAX)
    }
}
