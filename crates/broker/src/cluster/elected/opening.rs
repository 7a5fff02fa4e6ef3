//! What both modes need to open a store for elections.

use std::io;
use std::sync::Arc;

use raptormq_config::BrokerSettings;
use raptormq_controller::Bound;
use raptormq_controller::agent::BoundAgent;
use raptormq_store::disk::Disk;
use raptormq_store::{OpenError, Store};

use crate::cluster::standby::SourceElector;
use crate::error::StartError;
use crate::metadata::standby::StandbyFile;

/// A broker that has opened its store and does not run yet.
pub(crate) struct Opening<'a> {
    pub(crate) settings: &'a BrokerSettings,
    pub(crate) store: &'a Store,
    pub(crate) standby: &'a StandbyFile,
    pub(crate) disk: Arc<dyn Disk>,
    /// The address that clients use.
    pub(crate) broker_address: String,
}

/// What the thread `broker-ha` needs to take part in elections.
pub(crate) enum Candidacy {
    Dledger(Bound),
    Controlled(BoundAgent),
    Standby(Arc<SourceElector>),
}

/// Wraps an error that prevents opening the store as a member. [`StartError`] prints only the reason.
pub(super) fn start_error(settings: &BrokerSettings, error: raptormq_controller::Error) -> StartError {
    OpenError::Io { root: settings.store.store_path_root_dir.clone().into(), error: io::Error::other(error) }.into()
}
