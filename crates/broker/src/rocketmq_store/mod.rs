//! Takes over a RocketMQ 5 store without losing data.
//!
//! Before the store is modified, it is searched for data that this broker cannot serve: the [`files`] of
//! tiered storage, and state in [`rocksdb`] that is still [`unimported`]. Such data prevents the start. It only causes a
//! warning if RaptorMQ has run on the store since, or is configured to ignore it. [`import`] converts the RocksDB
//! state and the tiered messages, and records that in the [`ledger`]. A lost store is restored from its [`bucket`],
//! which a [`rehearsal`] tests.
//! The logs of [`compaction`] are imported at the first start. Messages of [`lite`] topics that RocketMQ has started again
//! prevent the start too, and so do the [`missed_deletions`] that a replica's store in an early format may have.
//! The first start also brings back [`skipped_delays`].
//!
//! Layer: below `core`, because it runs before the store is open.

pub(crate) mod bucket;
pub(crate) mod compaction;
pub(crate) mod dledger;
mod files;
pub(crate) mod import;
mod inventory;
mod ledger;
mod lite;
pub(crate) mod log_location;
mod missed_deletions;
pub(crate) mod rehearsal;
mod rocksdb;
pub(crate) mod root;
mod skipped_delays;
mod unimported;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raptormq_config::{BrokerRole, BrokerSettings, TERMINAL};
use raptormq_protocol::body::TopicConfigSerializeWrapper;
use raptormq_store::disk::Disk;
use raptormq_store::{Clock, LayoutError, OpenError, Preflight, Store, StoreOptions};

use self::files::TieredStorage;
use self::inventory::Inventory;
use self::ledger::Ledger;
use self::rocksdb::Source;
use self::rocksdb::database::Database;
use self::skipped_delays::Handover;
use crate::metadata::master_state;

/// The store that is checked.
struct Inspection<'a> {
    settings: &'a BrokerSettings,
    store: &'a Preflight<'a>,
    disk: &'a Arc<dyn Disk>,
    root: &'a Path,
    ledger: Ledger,
    /// The write-ahead logs and manifests that were found to end within a write.
    torn_logs: RefCell<BTreeSet<PathBuf>>,
}

/// Opens the store, unless data would be lost. `topics` is the store's table.
pub(crate) fn open_store(
    settings: &BrokerSettings,
    options: StoreOptions,
    topics: &TopicConfigSerializeWrapper,
    disk: &Arc<dyn Disk>,
    clock: Arc<dyn Clock>,
) -> Result<Store, OpenError> {
    let root = options.root.clone();
    // Before the layout is checked, whose errors would advise repairing a partial copy.
    root::check_finished(&**disk, &root)?;
    let compacted = &compaction::compacted_topics(topics);
    let has_index = options.index_enabled;
    let mut inventory = None;
    let mut handover = None;
    let store = Store::open_if(options, Arc::clone(disk), clock, |store| {
        admit(settings, store, disk, compacted)?;
        // If the queues cannot be listed, all are kept.
        let listed = Inspection::new(settings, store, disk, &root).and_then(|inspection| inspection.final_inventory());
        inventory = listed.ok().flatten();
        handover = Handover::find(store, &**disk, &root, has_index);
        Ok(())
    })?;
    if let Some(handover) = handover {
        handover.rewind(&store, &**disk, &root);
    }

    let dropped = inventory.iter().try_for_each(|listed| {
        import::queues::drop_deleted(&store, listed, &import::queues::possible_topics(&store, topics))
    });
    if let Err(error) = dropped.and_then(|()| compaction::import(settings, &store, &**disk, compacted)) {
        // The first error is the one to report.
        drop(store.close());
        return Err(OpenError::Io { root, error });
    }
    Ok(store)
}

/// Keeps a store that was imported as a slave's from being elected until it has caught up. It lacks the records that the
/// master's import has appended, and as master it would have them truncated.
pub(crate) fn await_imported_master(store: &Store, disk: &dyn Disk, root: &Path) -> io::Result<()> {
    // An unreadable ledger was reported when the store was opened.
    let Some(ledger) = Ledger::load(disk, root).ok().filter(|ledger| ledger.awaits_master) else { return Ok(()) };
    store.mark_filling().map_err(io::Error::other)?;
    Ledger { awaits_master: false, ..ledger }.write(disk, root)
}

/// Checks the store, and gives it the settings that it needs before recovery.
fn admit(
    settings: &BrokerSettings,
    store: &Preflight<'_>,
    disk: &Arc<dyn Disk>,
    compacted: &[String],
) -> Result<(), LayoutError> {
    let root = Path::new(&settings.store.store_path_root_dir);
    if settings.elects_master() {
        store.keep_tables();
    }
    if settings.tier_url().is_some() {
        store.keep_until_archived();
    } else {
        store.keep_backlogs();
    }
    store.keep_pending();
    check(settings, store, disk, root)?;
    compaction::prepare(store, &**disk, root, compacted)
        .map_err(|error| LayoutError::Io { path: root.to_owned(), error })
}

/// Rejects a store in which data would be lost. Does not modify it.
pub(crate) fn check(
    settings: &BrokerSettings,
    store: &Preflight<'_>,
    disk: &Arc<dyn Disk>,
    root: &Path,
) -> Result<(), LayoutError> {
    root::check_finished(&**disk, root)?;
    lite::check_exported(settings, store, root)?;
    missed_deletions::check(settings, store, &**disk, root)?;
    if settings.store.broker_role != BrokerRole::Slave && master_state::prevents_promotion(settings, &**disk) {
        return Err(LayoutError::Wrong {
            path: root.join(master_state::FILE),
            expected: "a store that can be a master's".to_owned(),
            found: format!("that of a slave, and {}", master_state::FINDING),
            advice: master_state::REMEDY,
        });
    }
    if settings.store.timer_stop_enqueue && settings.store.timer_rocksdb_enable {
        tracing::warn!(
            target: TERMINAL,
            "timerStopEnqueue=true is ignored beside timerRocksDBEnable=true, because RaptorMQ has only the timer wheel; \
             remove both lines"
        );
    } else if settings.store.timer_stop_enqueue {
        tracing::warn!(
            target: TERMINAL,
            "with timerStopEnqueue=true, new timer messages and retries of popped messages are not delivered; remove the \
             line if it is left from RocketMQ's timers in RocksDB"
        );
    }
    let is_ignored = settings.system.ignore_unsupported_store_data;
    let has_run = store.served_until().is_some();
    let searched = Inspection::new(settings, store, disk, root).and_then(|inspection| {
        root::warn_of_unknown_entries(&inspection)?;
        Ok((TieredStorage::find(&inspection)?, unimported::search(&inspection)?))
    });
    let (tier, unimported) = match searched {
        Ok(found) => found,
        Err(error) if !is_ignored && !has_run => return Err(LayoutError::Io { path: root.to_owned(), error }),
        Err(error) => {
            tracing::warn!(target: TERMINAL, "cannot scan {} for RocketMQ 5 data: {error}", root.display());
            return Ok(());
        }
    };
    let is_accepted = is_ignored || tier.as_ref().is_none_or(|tier| tier.is_given_up) && unimported.is_none();
    let found = tier.iter().map(|tier| tier.describe(settings)).chain(unimported).collect::<Vec<_>>().join(", and ");
    if found.is_empty() {
        return Ok(());
    }
    if !is_accepted {
        return Err(rejection(root, found));
    }
    tracing::warn!(
        target: TERMINAL,
        "{} has data that only RocketMQ 5 can serve: {found}; the files are kept, but the commit log expires after \
         fileReservedTime",
        root.display()
    );
    Ok(())
}

fn rejection(root: &Path, found: String) -> LayoutError {
    LayoutError::Wrong {
        path: root.to_owned(),
        expected: "no data that only RocketMQ 5 can serve".to_owned(),
        found,
        advice: "nothing was changed: do that, go back to RocketMQ, or set ignoreUnsupportedStoreData=true to discard that data",
    }
}

impl<'a> Inspection<'a> {
    fn new(
        settings: &'a BrokerSettings,
        store: &'a Preflight<'a>,
        disk: &'a Arc<dyn Disk>,
        root: &'a Path,
    ) -> io::Result<Inspection<'a>> {
        Ok(Inspection {
            settings,
            store,
            disk,
            root,
            ledger: Ledger::load(&**disk, root)?,
            torn_logs: RefCell::default(),
        })
    }

    /// Whether the last broker was stopped cleanly.
    fn was_clean(&self) -> bool {
        self.ledger.unfinished.map_or(self.store.was_clean(), |outset| outset.was_clean)
    }

    /// Whether the last broker was RaptorMQ. A copied store has lost the proof.
    fn has_run_last(&self) -> bool {
        self.ledger.unfinished.is_none() && self.store.served_until() == Some(i64::MAX)
    }

    /// Whether RaptorMQ has run after RocketMQ last opened these databases.
    fn has_run_since(&self, source: &Source) -> bool {
        self.has_run_last() || !self.was_imported(source) && self.has_run_after(source.opened_ms)
    }

    /// Whether the times of the files show that RaptorMQ has run at or after this time.
    fn has_run_after(&self, time_ms: i64) -> bool {
        self.store.served_until().is_some() && self.modified_ms("raptormq.queues").is_ok_and(|ms| ms >= Some(time_ms))
    }

    /// Whether an earlier state of these databases was imported.
    fn was_imported(&self, source: &Source) -> bool {
        self.ledger.imported.contains_key(&source.part)
    }

    /// The queues that RocketMQ 5 has left in files, if they or its topics prove deletions. Recovery scans the end of the
    /// log, and would bring back the deleted topics that it finds there.
    fn final_inventory(&self) -> io::Result<Option<Inventory>> {
        let config = &self.settings.store;
        // Only RocketMQ 5 writes `abort.bak`. It dispatches the whole log in order, except in these modes.
        let is_in_order = self.store.served_until().is_none()
            && self.modified_ms("abort.bak")? > self.modified_ms("raptormq.fence")?
            && !(config.duplication_enable || config.enable_build_consume_queue_concurrently)
            && self.store.rocksdb_queues().is_none();
        if !is_in_order {
            return Ok(None);
        }
        // With elections, even a clean stop leaves the unconfirmed records out.
        if self.was_clean() && !self.has_elections()? {
            return Inventory::of_complete_files(self.store);
        }
        let files = Inventory::of_lagging_files(self.store)?;
        Ok(if self.was_configured_master()? { files.map(Inventory::with_all_topics) } else { files })
    }

    fn has_elections(&self) -> io::Result<bool> {
        Ok(self.settings.elects_master() || self.modified_ms("epochFileCheckpoint")?.is_some())
    }

    /// Only then does the time of its topics prove anything. A slave may get a topic after its messages, and RocketMQ
    /// renews that time at each copy and each election.
    fn was_configured_master(&self) -> io::Result<bool> {
        Ok(self.settings.store.broker_role != BrokerRole::Slave && !self.has_elections()?)
    }

    fn has_queue_files(&self) -> io::Result<bool> {
        Ok(self.disk.list(&self.root.join("consumequeue"))?.iter().any(|entry| entry.is_folder))
    }

    /// When a file of the store was last written; `None` if it does not exist.
    fn modified_ms(&self, name: &str) -> io::Result<Option<i64>> {
        match self.disk.modified_ms(&self.root.join(name)) {
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(None),
            modified => modified.map(Some),
        }
    }

    fn open(&self, directory: &str) -> io::Result<Database> {
        let database = Database::open(self.root, directory)?;
        self.torn_logs.borrow_mut().extend(database.torn_logs());
        Ok(database)
    }

    /// The content of a file in `config/`; empty when there is none.
    fn config_file(&self, name: &str, bytes_max: u64) -> io::Result<Vec<u8>> {
        match self.disk.read(&self.root.join("config").join(name), bytes_max) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            read => read.map_err(|error| io::Error::new(error.kind(), format!("config/{name}: {error}"))),
        }
    }
}

/// Formats a count with its noun: "1 topic", "2 topics".
fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
