//! `raptormq store import`: converts the state that RocketMQ keeps in RocksDB, and the messages in its tiered storage.
//! RocketMQ's databases are not changed.
//!
//! 1. Everything that is needed is read and verified, and the messages of the [`tier`] are uploaded.
//! 2. The ledger marks the import as unfinished, so that no broker starts, and lists the store's queues. The [`tables`]
//!    are merged into their files.
//! 3. The store is opened, which rebuilds the consume [`queues`] and the index. Deleted queues are removed again.
//! 4. A scan of the commit log finds the pending timers, the open [`transactions`], and the pop [`checkpoints`] that it
//!    lacks. The timer's files are rebuilt, and a master appends the rest.
//! 5. The ledger records the databases as imported.
//!
//! Each step derives its work from the store's current state, so the import can be repeated from any point.

mod checkpoints;
mod merge;
pub(super) mod queues;
pub(super) mod tables;
mod tier;
mod transactions;
mod writer;

use std::path::Path;
use std::sync::Arc;
use std::{fmt, io};

use raptormq_config::{BrokerRole, BrokerSettings};
use raptormq_protocol::body::TopicConfigSerializeWrapper;
use raptormq_protocol::collections::CollectTree;
use raptormq_protocol::message::record::RecordView;
use raptormq_store::disk::Disk;
use raptormq_store::timer::{PendingTimers, TimerOptions};
use raptormq_store::{Clock, LayoutError, Store, StoreOptions};

use self::checkpoints::Checkpoints;
use self::tables::Tables;
use self::transactions::OpenTransactions;
use self::writer::Writer;
use super::files::TieredStorage;
use super::inventory::Inventory;
use super::ledger::{Ledger, Outset};
use super::rocksdb::messages::{Messages, Uses};
use super::rocksdb::pop::{self, Pops};
use super::rocksdb::queues::QueueEnds;
use super::rocksdb::{self, Part, Source};
use super::skipped_delays::Handover;
use super::{Inspection, compaction, counted, lite, log_location};
use crate::error::StartError;
use crate::metadata::topics::is_batch;
use crate::options;

/// How to import.
#[derive(Clone, Copy, Debug, Default)]
pub struct ImportOptions {
    /// Verify and count, but change nothing.
    pub is_dry_run: bool,
    /// Whether the broker was the master of its group. By default `brokerRole` tells, except with elections.
    pub is_master: Option<bool>,
}

/// What an import has found and done. It is displayed as a line for each kind of state.
#[derive(Debug, Default)]
pub struct ImportReport {
    lines: Vec<(&'static str, String)>,
}

/// Why an import failed. The message says whether the store was changed, and what to do.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ImportError(String);

/// The databases' content, apart from the tables.
struct Plan<'a> {
    settings: &'a BrokerSettings,
    sources: Vec<Source>,
    outset: Outset,
    is_master: bool,
    queues: Option<QueueEnds>,
    inventory: Inventory,
    /// Whether the table has only the topics up to its own time, because a power failure can outdate its file.
    may_lack_newer_topics: bool,
    messages: Option<Messages>,
    pops: Pops,
}

/// What remains to do once the tables are written.
struct Remainder<'a> {
    plan: Plan<'a>,
    ledger: Ledger,
    options: StoreOptions,
    topics: TopicConfigSerializeWrapper,
    handover: Option<Handover>,
}

/// The result of a scan of the commit log.
struct Scan<'a> {
    timers: Option<PendingTimers>,
    transactions: Option<OpenTransactions<'a>>,
    checkpoints: Checkpoints<'a>,
}

/// Converts the RocksDB state and the tiered messages in the store of a stopped broker. If it has such messages,
/// this must not be called on a runtime's thread.
pub fn import_store(
    settings: &BrokerSettings,
    import: ImportOptions,
    disk: Arc<dyn Disk>,
    clock: Arc<dyn Clock>,
) -> Result<ImportReport, ImportError> {
    let unchanged = |error: &dyn fmt::Display| ImportError(format!("{error}; nothing was changed"));
    let unfinished =
        |error: io::Error| ImportError(format!("{error}; the import is unfinished: fix that and repeat it"));
    let options = options::store_options(settings).map_err(|error| unchanged(&error))?;
    log_location::check(&options, &*disk).map_err(|error| unchanged(&error))?;
    let (root, now_ms) = (options.root.clone(), clock.now_ms());
    let mut report = ImportReport::default();
    let mut begun = None;
    // The store is locked and inspected, but not opened yet.
    let stopped = Store::open_manual_if(options.clone(), Arc::clone(&disk), Arc::clone(&clock), |store| {
        begun = Some(Inspection::new(settings, store, &disk, &root).map_err(|error| unchanged(&error)).and_then(
            |mut inspection| {
                lite::check_exported(settings, store, &root).map_err(|error| unchanged(&error))?;
                if import.is_master == Some(true) && std::mem::take(&mut inspection.ledger.has_left_transactions) {
                    inspection.ledger.imported.remove(&Part::Messages);
                }
                let tier = find_tier(&inspection).map_err(|error| unchanged(&error))?;
                if let Some(tier) = &tier {
                    import_tier(&mut inspection, tier, import, now_ms, &mut report)
                        .map_err(|error| ImportError(format!("{error}; no message was imported")))?;
                }
                let failed =
                    |error| if tier.is_some() && !import.is_dry_run { unfinished(error) } else { unchanged(&error) };
                match prepare(&inspection, settings, import, now_ms, &mut report).map_err(failed)? {
                    Some((plan, tables)) => {
                        begin(&inspection, plan, tables, options, now_ms).map(Some).map_err(unfinished)
                    }
                    None => Ok(None),
                }
            },
        ));
        Err(LayoutError::Io { path: root.clone(), error: io::ErrorKind::Interrupted.into() })
    });
    let remainder = match begun {
        Some(begun) => begun?,
        None => stopped.map(|_| None).map_err(|error| ImportError(StartError::from(error).to_string()))?,
    };
    if let Some(remainder) = remainder {
        remainder.finish(&disk, clock, &mut report).map_err(unfinished)?;
        report.add("result", "imported; the RocksDB directories are unchanged, and no longer needed".to_owned());
    }
    if let Some(is_master) = import.is_master.filter(|_| !import.is_dry_run) {
        record_role(settings, &*disk, &root, is_master, &mut report).map_err(unfinished)?;
    }
    Ok(report)
}

/// See [`await_imported_master`](super::await_imported_master). This applies even if there was nothing to import, because
/// only the master has the popped messages.
fn record_role(
    settings: &BrokerSettings,
    disk: &dyn Disk,
    root: &Path,
    is_master: bool,
    report: &mut ImportReport,
) -> io::Result<()> {
    let is_controlled = settings.broker.enable_controller_mode
        || settings.broker.broker_config_path.is_empty() && disk.modified_ms(&root.join("brokerIdentity")).is_ok();
    let (ledger, awaits_master) = (Ledger::load(disk, root)?, is_controlled && !is_master);
    if awaits_master {
        report.add("role", "slave: this broker is not elected until it has caught up with a master".to_owned());
    }
    if ledger.awaits_master == awaits_master { Ok(()) } else { Ledger { awaits_master, ..ledger }.write(disk, root) }
}

/// The tiered messages to import, if there are any. Rejects data that cannot be imported.
fn find_tier(inspection: &Inspection<'_>) -> io::Result<Option<TieredStorage>> {
    let settings = inspection.settings;
    let mut tier = TieredStorage::find(inspection)?;
    let unsupported = tier.take_if(|_| settings.tier_url().is_none());
    // After the import, the broker would take this store for one that it has run on, and only warn.
    if let Some(unsupported) = unsupported
        && !settings.system.ignore_unsupported_store_data
        && !unsupported.is_given_up
    {
        let found = unsupported.describe(settings);
        return Err(io::Error::other(format!(
            "cannot import {found}; set ignoreUnsupportedStoreData=true to discard that data"
        )));
    }
    Ok(tier)
}

/// This comes first, because until the store has been opened, no broker starts without the tiered messages.
fn import_tier(
    inspection: &mut Inspection<'_>,
    tier: &TieredStorage,
    import: ImportOptions,
    now_ms: i64,
    report: &mut ImportReport,
) -> io::Result<()> {
    // The topics may be in RocksDB.
    let tables = Tables::plan(inspection, &rocksdb::unimported(inspection)?, now_ms, &mut ImportReport::default())?;
    tier::import(inspection, tier, &tables.files.topics.topic_config_table, import.is_dry_run, report)
}

/// Step 1. `None` if nothing is to be changed.
fn prepare<'a>(
    inspection: &Inspection<'_>,
    settings: &'a BrokerSettings,
    import: ImportOptions,
    now_ms: i64,
    report: &mut ImportReport,
) -> io::Result<Option<(Plan<'a>, Tables)>> {
    let mut sources = rocksdb::unimported(inspection)?;
    let is_idle =
        matches!(&sources[..], [only] if only.part == Part::Messages) && Uses::read(inspection)? == Uses::default();
    if is_idle && inspection.ledger.unfinished.is_none() {
        sources.clear();
    }
    if sources.is_empty() && inspection.ledger.unfinished.is_none() {
        let result = match (report.lines.is_empty(), import.is_dry_run) {
            (true, _) => "nothing to import: the store has no RocksDB state or tiered messages, or they are imported",
            (false, true) => "dry run: nothing was changed",
            (false, false) => "imported; RocketMQ's tiered files are unchanged, and no longer needed",
        };
        report.add("result", result.to_owned());
        return Ok(None);
    }
    let mut tables = Tables::plan(inspection, &sources, now_ms, report)?;
    let mut plan = Plan::read(inspection, settings, (sources, &tables), import.is_master, report)?;
    let has_revive_topic = tables.files.topics.topic_config_table.contains_key(&checkpoints::revive_topic(settings));
    if !plan.pops.is_empty() && !has_revive_topic && settings.broker.broker_config_path.is_empty() {
        return Err(io::Error::other(
            "popped messages need the broker's brokerClusterName: name its configuration file with -c",
        ));
    }
    // With `enablePopBufferMerge`, the offset also holds back pops that were only in memory.
    let is_stale = plan.sources.iter().any(|source| source.part == Part::Pop && inspection.has_run_since(source));
    if !settings.broker.enable_pop_buffer_merge && !is_stale {
        tables.skip_popped(&mut plan.pops, now_ms);
    }
    check_torn_logs(inspection, report)?;
    plan.report_queues(inspection.store.log_min_offset(), report);
    if import.is_dry_run {
        let scan = plan.scan(&**inspection.disk, inspection.root, |visit| inspection.store.read_log(visit))?;
        plan.report_scan(&scan, report);
        report.add("result", "dry run: the databases are intact, and nothing was changed".to_owned());
        return Ok(None);
    }
    Ok(Some((plan, tables)))
}

/// A kill leaves a write-ahead log or a manifest that ends within a write. After a clean stop, it has been truncated.
fn check_torn_logs(inspection: &Inspection<'_>, report: &mut ImportReport) -> io::Result<()> {
    for path in inspection.torn_logs.borrow().iter() {
        let is_known_clean = inspection.was_clean() && inspection.store.served_until().is_none();
        if is_known_clean && !inspection.settings.system.ignore_unsupported_store_data {
            return Err(io::Error::other(format!(
                "{} is truncated, although the broker was stopped cleanly; restore the file, or set \
                 ignoreUnsupportedStoreData=true to import it without its end",
                path.display()
            )));
        }
        report.add("warning", format!("{} ends within a write, which is skipped as RocketMQ would", path.display()));
    }
    Ok(())
}

/// Step 2.
fn begin<'a>(
    inspection: &Inspection<'_>,
    plan: Plan<'a>,
    tables: Tables,
    mut options: StoreOptions,
    now_ms: i64,
) -> io::Result<Remainder<'a>> {
    let (disk, root) = (&**inspection.disk, inspection.root);
    let handover = Handover::find(inspection.store, disk, root, options.index_enabled);
    let mut ledger =
        Ledger { unfinished: Some(plan.outset), inventory: Some(plan.inventory.clone()), ..inspection.ledger.clone() };
    ledger.write(disk, root)?;
    tables.write(inspection, now_ms)?;
    // Opening the store destroys the evidence of which broker ran last, so the tables must not be merged again.
    let merged = plan.sources.iter().filter(|source| matches!(source.part, Part::Metadata | Part::Users));
    ledger.imported.extend(merged.map(|source| (source.part, source.fingerprint.clone())));
    ledger.write(disk, root)?;
    // For the same reason, the next start would not look at what RocketMQ has done to the compacted topics.
    compaction::prepare(inspection.store, disk, root, &compaction::compacted_topics(&tables.files.topics))?;
    if plan.queues.is_some() || plan.rebuilds_index() {
        inspection.store.outdate_queues()?;
    }
    if plan.rebuilds_index() {
        // The files may lack any range of the log.
        for file in disk.list(&root.join("index"))?.iter().rev().filter(|entry| !entry.is_folder) {
            disk.remove(&root.join("index").join(&file.name))?;
            disk.sync_folder(&root.join("index"))?;
        }
    }
    let topics = tables.files.topics;
    let batch_topics = topics.topic_config_table.iter().filter(|(_, config)| is_batch(config));
    options.batch_topics = batch_topics.map(|(name, _)| name.clone()).collect_tree();
    // Without the configuration file, LMQs would be missing when the broker starts with it.
    options.light_enabled |= plan.inventory.has_lmqs();
    Ok(Remainder { plan, ledger, options, topics, handover })
}

impl Remainder<'_> {
    /// Steps 3 to 5.
    fn finish(mut self, disk: &Arc<dyn Disk>, clock: Arc<dyn Clock>, report: &mut ImportReport) -> io::Result<()> {
        let (plan, root) = (&self.plan, self.options.root.clone());
        let mut closed = None;
        if plan.queues.is_some() || plan.messages.is_some() || !plan.pops.is_empty() {
            // Without its threads, the store deletes no expired log files.
            let store = Store::open_manual(self.options, Arc::clone(disk), Arc::clone(&clock));
            let store = store.map_err(io::Error::other)?;
            if let Some(handover) = self.handover {
                handover.rewind(&store, &**disk, &root);
            }
            let topics = match plan.may_lack_newer_topics {
                true => queues::possible_topics(&store, &self.topics),
                false => self.topics.topic_config_table,
            };
            queues::drop_deleted(&store, &plan.inventory, &topics)?;
            plan.queues.iter().try_for_each(|ends| queues::restore_ends(&store, ends))?;
            let scan = plan.scan(&**disk, &root, |visit| store.read_log(visit))?;
            scan.timers.iter().try_for_each(|timers| timers.install(&store, clock.now_ms()))?;
            if plan.is_master {
                let mut writer = Writer::new(&store);
                scan.transactions.iter().try_for_each(|transactions| transactions.append(&mut writer))?;
                scan.checkpoints.append(&mut writer, clock.now_ms())?;
            }
            store.close()?;
            if !plan.outset.was_clean {
                // The broker corrects offsets that are beyond their queues only after a crash.
                disk.replace(&root.join("abort"), &[])?;
            }
            if scan.transactions.is_some() {
                self.ledger.has_left_transactions = !plan.is_master;
            }
            plan.report_scan(&scan, report);
            closed = Some(store);
        }
        self.ledger.imported.extend(plan.sources.iter().map(|source| (source.part, source.fingerprint.clone())));
        (self.ledger.unfinished, self.ledger.inventory) = (None, None);
        self.ledger.write(&**disk, &root)?;
        // Otherwise the start would scan the log after the last queue entry, and find the deleted topics there.
        closed.iter().try_for_each(Store::confirm_queue_snapshot)
    }
}

impl<'a> Plan<'a> {
    fn read(
        inspection: &Inspection<'_>,
        settings: &'a BrokerSettings,
        (sources, tables): (Vec<Source>, &Tables),
        is_master: Option<bool>,
        report: &mut ImportReport,
    ) -> io::Result<Plan<'a>> {
        let source = |part: Part| sources.iter().find(|source| source.part == part);
        let queues = source(Part::Queues).map(|source| read_queue_ends(inspection, source, report)).transpose()?;
        let messages = source(Part::Messages).map(|_| Messages::read(inspection)).transpose()?;
        let pops = source(Part::Pop).map(|_| pop::read(inspection)).transpose()?.unwrap_or_default();
        let was_elected =
            settings.broker.broker_config_path.is_empty() && inspection.modified_ms("brokerIdentity")?.is_some();
        let configured =
            (!settings.elects_master() && !was_elected).then(|| settings.store.broker_role != BrokerRole::Slave);
        let is_master = is_master.or(configured);
        if is_master.is_none() && (!pops.is_empty() || messages.as_ref().is_some_and(|of| of.uses.transactions)) {
            return Err(io::Error::other(
                "transactions and popped messages are appended to the commit log, which only one broker of a group may \
                 do: pass --role master for the last master, and start it first; pass --role slave for the others",
            ));
        }
        if let Some(pop) = pops.keys().next().filter(|_| is_master == Some(false)) {
            return Err(io::Error::other(format!(
                "{} has unacknowledged popped messages, for example of group {} in topic {}, which a slave cannot import \
                 and no other broker knows of: pass --role master if this was the last master; otherwise elect it again \
                 under RocketMQ, or move that directory away and reset the offsets of those groups",
                inspection.root.join(pop::DIRECTORY).display(),
                pop.group_id,
                pop.topic_id
            )));
        }
        let current = Outset { was_clean: inspection.was_clean(), had_queue_files: inspection.has_queue_files()? };
        let outset = inspection.ledger.unfinished.unwrap_or(current);
        let is_master = is_master.unwrap_or(false);
        // The topics show deletions that the queues do not. A slave may get a topic after its messages.
        let has_all_topics = is_master
            && match outset.was_clean {
                true => tables.has_only_topics_file(inspection, &sources),
                false => settings.store.real_time_persist_rocksdb_config && tables.has_all_topics,
            };
        let all_topics = has_all_topics.then_some(&tables.files.topics.topic_config_table);
        let may_lack_newer_topics = !outset.was_clean && tables.has_only_topics_file(inspection, &sources);
        // Without its configuration, a slave passes for a master.
        let is_proven_master =
            is_master && !settings.broker.broker_config_path.is_empty() && inspection.was_configured_master()?;
        let inventory = match &inspection.ledger.inventory {
            Some(inventory) => inventory.clone(),
            None if may_lack_newer_topics && is_proven_master && inspection.store.served_until().is_none() => {
                Inventory::read(inspection.store, outset, queues.as_ref(), None)?.with_all_topics()
            }
            None => Inventory::read(inspection.store, outset, queues.as_ref(), all_topics)?,
        };
        Ok(Plan { settings, sources, outset, is_master, queues, inventory, may_lack_newer_topics, messages, pops })
    }

    fn rebuilds_index(&self) -> bool {
        self.settings.store.message_index_enable && self.messages.as_ref().is_some_and(|of| of.uses.index)
    }

    fn scan(
        &self,
        disk: &dyn Disk,
        root: &Path,
        read_log: impl FnOnce(&mut dyn FnMut(&RecordView<'_>)) -> io::Result<()>,
    ) -> io::Result<Scan<'_>> {
        // After a kill, the database may be empty although it was in use.
        let messages =
            |is_used: fn(Uses) -> bool| self.messages.as_ref().filter(|of| is_used(of.uses) || !self.outset.was_clean);
        let timers = messages(|uses| uses.timers)
            .map(|of| PendingTimers::new(disk, root, timer_options(self.settings), of.timer_progress));
        let mut scan = Scan {
            timers: timers.transpose()?,
            transactions: messages(|uses| uses.transactions).map(OpenTransactions::new),
            checkpoints: Checkpoints::new(self.settings, &self.pops),
        };
        if scan.timers.is_some() || scan.transactions.is_some() || !self.pops.is_empty() {
            read_log(&mut |record| {
                scan.timers.iter_mut().for_each(|timers| timers.visit(record));
                scan.transactions.iter_mut().for_each(|transactions| transactions.visit(record));
                scan.checkpoints.visit(record);
            })?;
        }
        Ok(scan)
    }

    fn report_queues(&self, log_min: i64, report: &mut ImportReport) {
        if let Some(ends) = &self.queues {
            let expired = queues::expired(ends, log_min).count();
            report
                .add("queues", format!("to rebuild from the commit log; {expired} expired, which keep their offsets"));
        }
        if self.rebuilds_index() {
            report.add("index", "to rebuild from the commit log".to_owned());
        }
    }

    fn report_scan(&self, scan: &Scan<'_>, report: &mut ImportReport) {
        let by_whom = if self.is_master { "" } else { ", left to the master's import" };
        if let Some(timers) = &scan.timers {
            report.add("timers", format!("{} pending", timers.count()));
        }
        if let Some(count) = self.messages.as_ref().map(|of| of.expired_timer_count).filter(|count| *count > 0) {
            let messages = counted(count as u64, "timer message");
            report.add("warning", format!("the commit log no longer has {messages} that RocksDB lists as pending"));
        }
        if let Some(transactions) = &scan.transactions {
            report.add("transactions", format!("{} open{by_whom}", transactions.count()));
        }
        if !self.pops.is_empty() {
            report.add("popped", format!("{} unacknowledged", scan.checkpoints.message_count()));
        }
    }
}

/// The commit log has everything but the ends of expired queues, so a damaged database matters only if it has expired.
fn read_queue_ends(inspection: &Inspection<'_>, source: &Source, report: &mut ImportReport) -> io::Result<QueueEnds> {
    QueueEnds::read(inspection, source).or_else(|error| {
        if inspection.store.log_min_offset() > 0 && !inspection.settings.system.ignore_unsupported_store_data {
            let advice = "with ignoreUnsupportedStoreData=true, queues without messages start again at offset 0";
            return Err(io::Error::other(format!("{error}; {advice}")));
        }
        report.add(
            "warning",
            format!("{error}; the queues are rebuilt without that database, also those of deleted topics"),
        );
        Ok(QueueEnds::default())
    })
}

fn timer_options(settings: &BrokerSettings) -> TimerOptions {
    let config = &settings.store;
    TimerOptions::new(config.timer_precision_ms, config.timer_roll_window_slot, config.mapped_file_size_timer_log)
}

impl ImportReport {
    fn add(&mut self, label: &'static str, text: String) {
        self.lines.push((label, text));
    }
}

impl fmt::Display for ImportReport {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.lines.iter().try_for_each(|(label, text)| writeln!(out, "{label:<14}{text}"))
    }
}
