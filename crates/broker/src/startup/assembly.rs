//! Builds a [`Broker`] from the result of the preflight, one layer after the other.

use std::net::SocketAddr;
use std::sync::Arc;

use arc_swap::ArcSwap;
use raptormq_config::BrokerSettings;
use raptormq_controller::PeerPort;
use raptormq_protocol::body::DelayOffsetSerializeWrapper;
use raptormq_protocol::message::record::RecordView;
use raptormq_replication::Slaves;
use raptormq_store::disk::Disk;
use raptormq_store::{BitMaps, Clock, OpenError, Store, StoreOptions};
use tokio::sync::watch;

use crate::base::budget::Budget;
use crate::base::limits::RequestLimits;
use crate::broker::Broker;
use crate::cluster::elected::opening::{Candidacy, Opening};
use crate::cluster::elected::{controlled, dledger};
use crate::cluster::owner;
use crate::cluster::{Cluster, ha};
use crate::compaction::Compaction;
use crate::consume::Consumers;
use crate::consume::filter::registry::ConsumerFilters;
use crate::core::members::{MASTER_ID, Members};
use crate::core::role::Role;
use crate::core::term::TermSlot;
use crate::core::{Core, SharedSettings};
use crate::deferred::Deferred;
use crate::deferred::alarm::Alarm;
use crate::deferred::damaged_delays::{self, DamagedDelays};
use crate::deferred::schedule::Schedule;
use crate::deferred::timer::Timer;
use crate::deferred::transaction::Transactions;
use crate::deferred::waiting_retries::search::RetryIndex;
use crate::error::StartError;
use crate::lite::Lite;
use crate::metadata::groups::Groups;
use crate::metadata::history_files;
use crate::metadata::lineage::{Lineage, Seal, copies_lost_end};
use crate::metadata::lite_offsets::LiteOffsets;
use crate::metadata::offsets::Offsets;
use crate::metadata::persister::Table;
use crate::metadata::request_modes::RequestModes;
use crate::metadata::standby::StandbyFile;
use crate::metadata::topics::Topics;
use crate::options;
use crate::peers::registrar::Registrar;
use crate::pop::{Pops, revive};
use crate::preflight::{self, LaunchError, LoadedState};
use crate::rocketmq_store;
use crate::stats::Stats;
use crate::tables::{self, State};
use crate::tiering::Tiering;

const HISTORY_THREAD: &str = "broker-history";

impl Broker {
    /// Opens the store and loads the persisted metadata. No port is open yet, and only the store's own threads run.
    pub fn new(
        mut settings: BrokerSettings,
        disk: Arc<dyn Disk>,
        clock: Arc<dyn Clock>,
    ) -> Result<Arc<Broker>, StartError> {
        let standby = open_standby_file(&mut settings, &disk)?;
        let state = LoadedState::load(&settings, &disk, clock.now_ms())?;
        let (broker, _) = Broker::open(settings, state, standby, disk, clock)?;
        // No thread will read the bucket or query the group.
        owner::skip_examination(&broker.cluster);
        Ok(broker)
    }

    /// Like [`Broker::new`], after the preflight. With elections it also returns what the thread `broker-ha` needs for
    /// them.
    pub(crate) fn open(
        settings: BrokerSettings,
        state: LoadedState,
        standby: StandbyFile,
        disk: Arc<dyn Disk>,
        clock: Arc<dyn Clock>,
    ) -> Result<(Arc<Broker>, Option<Candidacy>), LaunchError> {
        let LoadedState {
            identity,
            group,
            ha_tls,
            access,
            persister,
            store_options,
            bucket,
            topics,
            filters,
            groups,
            queue_mappings,
            request_modes,
            deletions,
        } = state;
        let early_port = group.as_ref().and_then(PeerPort::try_open);
        let budget = Budget::new(settings.broker.client_bytes_max);
        let filters = Arc::new(ConsumerFilters::new(&settings.broker, filters, budget.clone(), clock.now_ms()));
        let options = StoreOptions {
            bit_maps: Some(Arc::clone(&filters) as Arc<dyn BitMaps>),
            keeps_damaged_end: !copies_lost_end(&settings, &*disk),
            ..store_options
        };
        let (store, mut offsets, history) = std::thread::scope(|scope| {
            // The largest table can take as long as recovery.
            let reader = std::thread::Builder::new().name(HISTORY_THREAD.to_owned());
            let reader = reader.spawn_scoped(scope, || history_files::read(&persister));
            let reader = reader.map_err(|source| LaunchError::thread(HISTORY_THREAD, source))?;
            let store = rocketmq_store::open_store(&settings, options.clone(), &topics, &disk, Arc::clone(&clock))?;
            crate::metadata::file_modes::restrict(&*disk, &options);
            // Read the progress again: another broker may have held the store and written it since the preflight.
            let offsets = persister.load_offsets()?;
            let history = reader.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            Ok::<_, LaunchError>((store, offsets, history))
        })?;
        let now_ms = clock.now_ms();
        let delays: DelayOffsetSerializeWrapper = persister.load(Table::DelayOffsets)?;
        let damaged_delays = DamagedDelays::new(persister.load(damaged_delays::FILE)?);
        let order = persister.load(Table::OrderInfo)?;
        preflight::take_ownership(&settings, &persister, &access, now_ms);
        let lite_offsets = LiteOffsets::open(&settings, &store, Arc::clone(&disk), &persister, &mut offsets, now_ms)?;
        let schedule = Schedule::new(&settings, &store, delays, now_ms).map_err(LaunchError::already_checked)?;
        let fingerprints = history_files::fingerprints(&offsets);
        let consumer_offsets = Offsets::new(offsets, settings.broker.consumer_offset_update_version_step, now_ms);
        history_files::load(&persister, &consumer_offsets.histories, history, fingerprints, now_ms);
        let was_clean = store.recovered().was_clean;
        // A slave copies offsets that its log may not have reached. Queues may also continue in a bucket, so with one
        // they are not judged after a clean stop. An offset in a removed LMQ becomes 0, which skips nothing.
        let is_promoted =
            settings.broker.broker_id == MASTER_ID && bucket.is_none() && ends_with_copy(&store, identity.store_host);
        let end_of = |topic: &str, id| store.max_possible_offset(topic, id);
        if (!was_clean || is_promoted) && consumer_offsets.clamp_to(end_of) {
            // New messages may soon have these offsets, so the file must no longer contain them.
            persister.persist_offsets_now(consumer_offsets.snapshot());
        }
        if schedule.take_dirty() {
            persister.persist_delays_now(&schedule.snapshot(store.watermarks().flushed.value()));
        }
        revive::clamp_offsets(&settings.broker, &store, &consumer_offsets, now_ms);
        let transactions = Transactions::new(&store)?;
        let topic_changes = watch::Sender::new(0);
        let registrar = Registrar::new(&settings, topic_changes.clone());
        let opening = Opening {
            settings: &settings,
            store: &store,
            standby: &standby,
            disk: Arc::clone(&disk),
            broker_address: registrar.broker_addr(),
        };
        let member = match group {
            Some(group) => Some(dledger::open(opening, group, early_port)),
            None => settings.broker.enable_controller_mode.then(|| controlled::open(opening)),
        };
        let member = member.transpose().map_err(LaunchError::already_checked);
        let (elected, candidacy) = member.inspect_err(|_| drop(store.close()))?.unzip();
        if let Some(elected) = &elected {
            elected.open_journal(&store);
        }

        let stats = Arc::new(Stats::new(&settings.broker));
        let timer = Timer::new(&settings.store);
        let found = Seal { log_end: store.log_max_offset(), topics: topics.data_version, groups: groups.data_version };
        let lineage = Lineage::open(&settings, Arc::clone(&disk), &store, found);
        let core = Arc::new(Core {
            clock,
            identity,
            access,
            limits: RequestLimits::new(&settings.broker),
            store,
            topics: Topics::new(&settings, topics, now_ms).with_mappings(queue_mappings),
            deletions,
            groups: Groups::new(&settings, groups, now_ms),
            claims: Default::default(),
            backlogs: Default::default(),
            offsets: consumer_offsets,
            lite_offsets,
            request_modes: RequestModes::new(request_modes),
            lineage,
            standby,
            persister,
            topic_changes,
            role: Role::new(&settings),
            members: Members::new(&settings),
            slaves: Slaves::new(ha::options(&settings)),
            quorum: TermSlot::default(),
            server: Default::default(),
            settings: SharedSettings::new(settings),
        });
        begin_as_slave(&core);
        let consumers = Consumers::new(Arc::clone(&core), Arc::clone(&stats), filters, budget);
        let deferred = Arc::new(Deferred {
            core: Arc::clone(&core),
            stats: Arc::clone(&stats),
            consumers: Arc::clone(&consumers),
            schedule,
            damaged_delays,
            retry_index: RetryIndex::default(),
            timer,
            transactions,
            alarm: Alarm::default(),
            has_own_offsets: core.role.is_elected().into(),
        });
        if !core.role.is_elected() {
            // The store may have an epoch from earlier elections, by which name servers recognize an elected master.
            core.topics.set_state_version(0);
        }
        let pops = Arc::new(Pops::new(Arc::clone(&deferred), order));
        let lite = Arc::new(Lite::new(Arc::clone(&pops)));
        tables::files::load(State::new(&lite)).inspect_err(|_| drop(core.store.close()))?;
        if let Err(error) = tables::deletions::recover(State::new(&lite)) {
            tracing::error!(%error, "cannot remove the files of a deleted topic; its messages may be delivered again");
        }
        let uploaded = tables::bucket::source(Arc::clone(&lite));
        let tiering =
            Tiering::open(&core, bucket, disk, registrar.broker_addr(), uploaded).map_err(LaunchError::already_checked);
        let tiering = Arc::new(tiering.inspect_err(|_| drop(core.store.close()))?);
        let cluster = Cluster::new(lite, Arc::clone(&tiering), registrar, elected, ha_tls);
        let cluster =
            Arc::new(cluster.map_err(LaunchError::already_checked).inspect_err(|_| drop(core.store.close()))?);
        if !core.is_slave() {
            owner::start_as_master(&cluster);
        }
        let broker = Arc::new_cyclic(|this| Broker {
            compaction: Arc::new(Compaction::new(Arc::clone(&core))),
            core,
            tiering,
            stats,
            consumers,
            dedup: Arc::clone(&cluster.terms.dedup),
            deferred,
            pops,
            lite: Arc::clone(&cluster.lite),
            cluster,
            watchdog_sample: ArcSwap::default(),
            this: this.clone(),
        });
        Ok((broker, candidacy))
    }
}

/// Reads whether this broker is a standby, and adjusts the settings to that.
pub(super) fn open_standby_file(
    settings: &mut BrokerSettings,
    disk: &Arc<dyn Disk>,
) -> Result<StandbyFile, StartError> {
    let options = options::store_options(settings)?;
    Ok(StandbyFile::open(settings, &options, Arc::clone(disk)).map_err(OpenError::from)?)
}

/// Gives the standby's id to a standby that no election gives one. A standby that was just promoted keeps that id until
/// the thread `broker-ha` promotes it like any slave.
fn begin_as_slave(core: &Core) {
    let record = core.standby.record();
    if core.role.is_elected() && !record.state.is_member() {
        core.role.set_broker_id(core.standby.standby_id);
        core.members.set_online();
    } else if !core.is_slave() && record.first_term.is_some() {
        core.role.set_broker_id(core.standby.standby_id);
        core.members.set_own_id(core.standby.standby_id);
    }
}

/// Whether another broker has stored the last record, so that this is the store of a slave.
fn ends_with_copy(store: &Store, own_host: SocketAddr) -> bool {
    let last = store.last_record_offset().and_then(|log_offset| store.local_record(log_offset).ok());
    last.is_some_and(|record| RecordView::parse(&record).is_ok_and(|view| view.store_host != own_host))
}
