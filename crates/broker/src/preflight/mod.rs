//! The checks that the start and `raptormq doctor` share. They change nothing.
//!
//! [`Preflight::run`] turns the settings and the files in `config/` into the values that the start continues with. The
//! rest of the start can fail only with a [`LaunchError`], and [`dry_run`](dry_run::dry_run) tests for each of those.
//! To add a start-up check or warning, put it here; `doctor` prints all warnings with the target `TERMINAL`.
//!
//! Layer: directly below `startup`, because it validates the settings of every other layer. It does not use `Broker`.

mod disk;
pub(crate) mod dry_run;
mod elections;
mod group_access;

use std::net::IpAddr;
use std::sync::Arc;

use raptormq_config::BrokerSettings;
use raptormq_controller::Group;
use raptormq_protocol::body::{
    ConsumerFilterTable, DelayOffsetSerializeWrapper, MessageRequestModeSerializeWrapper, SubscriptionGroupWrapper,
    TopicConfigSerializeWrapper,
};
use raptormq_protocol::collections::CollectTree;
use raptormq_remoting::{Acceptor, Client, ServerOptions};
use raptormq_store::disk::Disk;
use raptormq_store::{OpenError, QueueNameError, StoreOptions};
use raptormq_tier::bucket::Bucket;

use crate::cluster::admission::Voucher;
use crate::cluster::elected::{controlled, dledger};
use crate::cluster::ha;
use crate::core::access_control::Access;
use crate::core::identity::Identity;
use crate::core::settings_change::SettingsChange;
use crate::error::StartError;
use crate::metadata::persister::{KeptError, Persister, Table};
use crate::metadata::queue_mappings::MappingFile;
use crate::metadata::restarted_topics;
use crate::metadata::topic_deletions::{self, TopicDeletions};
use crate::metadata::topics::is_batch;
use crate::peers::client;
use crate::peers::ha_tls::HaTls;
use crate::pop::order::OrderTable;
use crate::{options, rocketmq_store, tables, tiering};

/// The result of all checks that need no lock and no port.
pub(crate) struct Preflight {
    pub(crate) network: Network,
    pub(crate) state: LoadedState,
}

/// Where the broker listens, and how it connects to other servers.
pub(crate) struct Network {
    pub(crate) server: ServerOptions,
    /// The addresses of the replication port.
    pub(crate) ha_addresses: Vec<IpAddr>,
    /// Each client belongs to the thread that uses it.
    pub(crate) housekeeping_client: Client,
    pub(crate) replication_client: Client,
    pub(crate) compaction_client: Client,
}

/// The loaded state that a [`Broker`](crate::Broker) is built from, apart from the store's contents.
pub(crate) struct LoadedState {
    pub(crate) identity: Identity,
    /// `None` outside DLedger mode.
    pub(crate) group: Option<Group>,
    /// `None` with `haTlsMode=disabled`.
    pub(crate) ha_tls: Option<Arc<HaTls>>,
    pub(crate) access: Access,
    pub(crate) persister: Persister<SettingsChange>,
    pub(crate) store_options: StoreOptions,
    /// `None` without tiered storage.
    pub(crate) bucket: Option<Bucket>,
    pub(crate) topics: TopicConfigSerializeWrapper,
    pub(crate) filters: ConsumerFilterTable,
    pub(crate) groups: SubscriptionGroupWrapper,
    pub(crate) queue_mappings: MappingFile,
    pub(crate) request_modes: MessageRequestModeSerializeWrapper,
    pub(crate) deletions: TopicDeletions,
}

/// A failure after the preflight: of the store, a port or a thread.
///
/// It deliberately has no `From<StartError>`, so a check of a setting does not compile where `doctor` would miss it.
pub(crate) struct LaunchError(StartError);

impl Preflight {
    pub(crate) fn run(settings: &BrokerSettings, disk: &Arc<dyn Disk>, now_ms: i64) -> Result<Preflight, StartError> {
        let mut network = Network::new(settings)?;
        let state = LoadedState::load(settings, disk, now_ms)?;
        let voucher = Voucher(Arc::clone(&state.access.control));
        network.housekeeping_client = client::with_inbound(settings, Arc::new(voucher))?;

        group_access::check(settings)?;
        Ok(Preflight { network, state })
    }
}

impl Network {
    pub(crate) fn new(settings: &BrokerSettings) -> Result<Network, StartError> {
        let server = options::server_options(settings)?;
        // Reads the server's certificate and key.
        Acceptor::new(&settings.tls)?;
        Ok(Network {
            housekeeping_client: client::new(settings)?,
            replication_client: client::new(settings)?,
            compaction_client: client::new(settings)?,
            ha_addresses: ha::bind_addresses(settings, server.listen[0].address.ip())?,
            server,
        })
    }
}

impl LoadedState {
    /// Reads every file in `config/` before the store is opened, so that a start that rejects one has changed nothing.
    pub(crate) fn load(
        settings: &BrokerSettings,
        disk: &Arc<dyn Disk>,
        now_ms: i64,
    ) -> Result<LoadedState, StartError> {
        rocketmq_store::rehearsal::check(settings)?;
        let identity = Identity::new(settings)?;
        let group = dledger::group(settings)?;
        controlled::check(settings)?;
        elections::check(settings, &**disk)?;
        let ha_tls = HaTls::new(settings)?;
        let access = Access::open(settings, Arc::clone(disk), now_ms)?;
        let root = settings.store.store_path_root_dir.as_ref();
        let persister = Persister::new(Arc::clone(disk), root, settings.store.enable_lmq, options::intervals(settings));
        let topics: TopicConfigSerializeWrapper = persister.load_logged(Table::Topics)?;
        let mut store_options = options::store_options(settings)?;
        rocketmq_store::log_location::check(&store_options, &**disk).map_err(OpenError::from)?;
        let batch_topics = topics.topic_config_table.iter().filter(|(_, config)| is_batch(config));
        store_options.batch_topics = batch_topics.map(|(name, _)| name.clone()).collect_tree();
        let filters = persister.load(Table::Filters)?;
        let groups = persister.load_logged(Table::Groups)?;
        let queue_mappings = persister.load(Table::QueueMappings)?;
        let request_modes = persister.load(Table::RequestModes)?;
        let awaited_readers = restarted_topics::load(&persister, now_ms);
        let deletions = TopicDeletions::new(persister.load(topic_deletions::FILE)?, awaited_readers);
        // These are read again once the store is locked.
        tables::files::check(&persister)?;
        persister.load_offsets()?;
        persister.load::<DelayOffsetSerializeWrapper>(Table::DelayOffsets)?;
        persister.load::<OrderTable>(Table::OrderInfo)?;
        Ok(LoadedState {
            identity,
            group,
            ha_tls,
            access,
            persister,
            store_options,
            bucket: tiering::options::bucket(settings, &**disk)?,
            topics,
            filters,
            groups,
            queue_mappings,
            request_modes,
            deletions,
        })
    }
}

/// Repairs and completes the files in `config/` once the store is locked, and warns about them.
pub(crate) fn take_ownership(
    settings: &BrokerSettings,
    persister: &Persister<SettingsChange>,
    access: &Access,
    now_ms: i64,
) {
    persister.quarantine_damaged_files(now_ms);
    access.settle(settings);
}

impl LaunchError {
    /// Wraps the error of a step whose failures the preflight or the dry run already tests for.
    pub(crate) fn already_checked(error: StartError) -> LaunchError {
        LaunchError(error)
    }

    pub(crate) fn thread(name: &'static str, source: std::io::Error) -> LaunchError {
        LaunchError(StartError::Thread { name, source })
    }
}

macro_rules! launch_errors {
    ($($error:ty),*) => {$(
        impl From<$error> for LaunchError {
            fn from(error: $error) -> LaunchError {
                LaunchError(error.into())
            }
        }
    )*};
}

launch_errors!(OpenError, KeptError, QueueNameError, raptormq_remoting::StartError);

impl From<LaunchError> for StartError {
    fn from(error: LaunchError) -> StartError {
        error.0
    }
}
