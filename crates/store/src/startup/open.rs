//! Locking the store, loading its files and starting its threads.

use crate::base::entry::QueueType;
use crate::base::layout::{LayoutError, Leftover};
use crate::clock::Clock;
use crate::commit_log::CommitLog;
use crate::compaction::table::Compaction;
use crate::consume_queue::Queue;
use crate::consume_queue::ends::EndsFile;
use crate::consume_queue::files::QueueFiles;
use crate::consume_queue::load::{self, Loading};
use crate::consume_queue::table::QueueTable;
use crate::consume_queue::tails::{self, LastShutdown, LogEnds, TailsFile};
use crate::disk::Disk;
use crate::disk::fuse::{Fuse, FusedDisk};
use crate::index::Index;
use crate::maintenance::background::{self, Background};
use crate::maintenance::checkpoint::CheckpointFile;
use crate::maintenance::retention::Clean;
use crate::options::limits::Limits;
use crate::options::{OptionsError, StoreOptions};
use crate::startup::preflight::Preflight;
use crate::store::{Shared, Store};
use crate::timer::discard::OUTDATED_FILE;
use crate::watermark::Watermark;
use crate::write::lmqs::SKIPPED_FILE;
use parking_lot::Mutex;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};
use std::sync::{Arc, OnceLock};

/// Files of the store's root.
const FILES: [&str; 4] = ["abort", "checkpoint", "lock", "raptormq.queues"];

/// The results of loading, which recovery acts on.
#[derive(Default)]
pub(crate) struct Loaded {
    /// Whether the `abort` file exists.
    pub(crate) abort: bool,
    /// When the file `lock` was last changed, before the store was locked.
    pub(crate) lock_stamp: Option<u64>,
    /// The store's lock, until the opened store takes it over.
    lock: Option<Box<dyn Send + Sync>>,
    /// The log range of the queue snapshot, if the snapshot is trusted.
    pub(crate) tails: Option<LogEnds>,
    /// The simple queues that were loaded from their files nevertheless.
    pub(crate) reloaded: Vec<Arc<Queue>>,
    /// Unusable files, to be removed.
    pub(crate) leftovers: Vec<Leftover>,
}

/// Why a store cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another process, or another store in this process, holds the lock.
    #[error("Lock failed,MQ already started: the store {} is in use", root.display())]
    Locked {
        /// Its directory.
        root: PathBuf,
    },
    /// A setting that cannot be used.
    #[error(transparent)]
    Options(#[from] OptionsError),
    /// A file or directory does not match the settings, or cannot be accessed.
    #[error("cannot open the store: {0}")]
    Unfit(#[from] LayoutError),
    /// Recovery could not read or write.
    #[error("cannot open the store {}: {error}", root.display())]
    Io {
        /// Its directory.
        root: PathBuf,
        /// The underlying error.
        error: io::Error,
    },
}

impl Store {
    /// Opens or creates the store, and starts its background threads. After an unclean shutdown it is recovered first.
    pub fn open(options: StoreOptions, disk: Arc<dyn Disk>, clock: Arc<dyn Clock>) -> Result<Store, OpenError> {
        Store::open_if(options, disk, clock, |_| Ok(()))
    }

    /// Like [`Store::open`], but `accept` can reject the store. It is called with the lock held, before anything is
    /// changed.
    pub fn open_if(
        options: StoreOptions,
        disk: Arc<dyn Disk>,
        clock: Arc<dyn Clock>,
        accept: impl FnOnce(&Preflight<'_>) -> Result<(), LayoutError>,
    ) -> Result<Store, OpenError> {
        let store = Store::open_manual_if(options, disk, clock, accept)?;
        let io = |error| OpenError::Io { root: store.shared.options.root.clone(), error };
        let background = Background::start(&store.shared).map_err(io)?;
        *store.background.lock() = Some(background);
        Ok(store)
    }

    /// Opens the store without background threads: [`Store::step`] does their work when it is called.
    pub fn open_manual(options: StoreOptions, disk: Arc<dyn Disk>, clock: Arc<dyn Clock>) -> Result<Store, OpenError> {
        Store::open_manual_if(options, disk, clock, |_| Ok(()))
    }

    /// Like [`Store::open_manual`], with the `accept` of [`Store::open_if`].
    pub fn open_manual_if(
        options: StoreOptions,
        disk: Arc<dyn Disk>,
        clock: Arc<dyn Clock>,
        accept: impl FnOnce(&Preflight<'_>) -> Result<(), LayoutError>,
    ) -> Result<Store, OpenError> {
        let options = Arc::new(options.checked()?);
        let root = options.root.clone();
        disk.create_folder(&root).map_err(LayoutError::io(&root))?;
        let lock_stamp = tails::lock_stamp(&*disk, &root).map_err(LayoutError::io(&root))?;
        let lock = disk.lock(&root).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => OpenError::Locked { root: root.clone() },
            _ => LayoutError::io(&root.join("lock"))(error).into(),
        })?;
        let mut found = Loaded { lock_stamp, lock: Some(lock), ..Loaded::default() };
        let loaded = Shared::load(options, disk.clone(), clock, &mut found);
        let accepted = loaded.and_then(|shared| accept(&Preflight { shared: &shared, found: &found }).map(|()| shared));
        let shared = accepted.inspect_err(|_| {
            if lock_stamp.is_none() {
                // This start created the file and must leave no changes. If removal fails, the file is harmless.
                let _ = disk.remove(&root.join("lock"));
            }
        })?;
        shared.release_reserve_if_needed();
        let recovered = shared.recover(&found).map_err(|error| OpenError::Io { root: root.clone(), error })?;
        shared.add_skipped_lmqs().map_err(|error| OpenError::Io { root: root.clone(), error })?;
        shared.begin_cleaning();
        shared.log_earliest_time();
        let store = Store { shared: Arc::new(shared), background: Mutex::new(None), recovered };
        store.attach_compacted_logs().map_err(|error| OpenError::Io { root, error })?;
        Ok(store)
    }
}

impl Shared {
    /// Loads and validates the existing files. Changes nothing.
    fn load(
        options: Arc<StoreOptions>,
        disk: Arc<dyn Disk>,
        clock: Arc<dyn Clock>,
        found: &mut Loaded,
    ) -> Result<Shared, LayoutError> {
        let fuse = Arc::new(Fuse::default());
        let disk: Arc<dyn Disk> = Arc::new(FusedDisk::new(disk, fuse.clone()));
        let root = disk.list(&options.root).map_err(LayoutError::io(&options.root))?;
        found.abort = root.iter().any(|entry| entry.name == "abort");
        if let Some(entry) = root.iter().find(|entry| entry.is_folder && FILES.contains(&entry.name.as_str())) {
            let path = options.root.join(&entry.name);
            return Err(LayoutError::wrong(
                &path,
                "a file".to_owned(),
                "a directory".to_owned(),
                "move the directory away",
            ));
        }
        crate::offline::dledger::reject(&*disk, &options.root)?;
        let left = LastShutdown { has_crashed: found.abort, lock: found.lock_stamp };
        let leftovers = &mut found.leftovers;
        let log = CommitLog::load(disk.clone(), fuse.clone(), options.clone(), leftovers)?;
        let files = QueueFiles::new(disk.clone(), &options);
        let queues = QueueTable::with_ext(if options.ext_enabled { options.ext_file_bytes as i64 } else { 0 });
        queues.lmq_ends.load(&*disk, &options.root)?;
        options.batch_topics.iter().for_each(|topic| queues.set_type(topic, QueueType::Batch));
        let tails = TailsFile::new(disk.clone(), options.clone());
        let loading = Loading { disk: &*disk, files: &files, table: &queues, log_min: log.min_offset() };
        if let Some(loaded) = tails.load(&loading, left, |ends| is_same_log(&log, ends, left)) {
            found.tails = Some(loaded.log);
            found.reloaded = loaded.reloaded;
            leftovers.extend(loaded.leftovers);
        } else {
            queues.clear();
            load::load(&loading, QueueType::Simple, leftovers)?;
        }
        load::load(&loading, QueueType::Batch, leftovers)?;
        let index = Index::load(disk.clone(), options.clone(), leftovers)?;
        if !found.abort {
            // Recovery computes the slots again.
            index.read_slots_ahead();
        }
        let checkpoint = CheckpointFile::load(&*disk, &options.root)?;
        let compaction = Compaction::load(&*disk, &options.root)?;
        let opened_at_ms = clock.now_ms();
        let clean = Clean::new(options.clean.clone(), opened_at_ms);
        Ok(Shared {
            limits: Arc::new(Limits::new(&options)),
            size_observer: OnceLock::new(),
            ends: EndsFile::new(disk.clone(), &options.root),
            options,
            disk,
            fuse,
            clock,
            log,
            queues: Arc::new(queues),
            files,
            index,
            checkpoint,
            tails,
            lite: Mutex::default(),
            dispatch: Mutex::default(),
            dispatched: Watermark::default(),
            has_queue_error: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
            signals: background::Signals::default(),
            schedule: Mutex::default(),
            copying: Mutex::default(),
            maintenance: Mutex::default(),
            epochs: OnceLock::new(),
            damaged_until: AtomicI64::new(0),
            is_timer_outdated: AtomicBool::new(root.iter().any(|entry| entry.name == OUTDATED_FILE)),
            has_skipped_lmqs: AtomicBool::new(root.iter().any(|entry| entry.name == SKIPPED_FILE)),
            clean,
            compaction,
            expiry: Mutex::default(),
            hides_deleted: AtomicBool::new(false),
            appended_count: AtomicU64::new(0),
            appended_bytes: AtomicU64::new(0),
            opened_at_ms,
            earliest: Mutex::default(),
            _lock: found.lock.take(),
        })
    }
}

/// Whether the log is still the one that the file of the queues' tails was written for.
fn is_same_log(log: &CommitLog, ends: LogEnds, left: LastShutdown) -> bool {
    let has_expired_files = left.has_crashed && log.min_offset() > ends.min;
    if log.min_offset() != ends.min && !has_expired_files {
        return false;
    }
    match ends.last_record == ends.end {
        // A periodic snapshot, or the log was empty; records may have been appended since.
        true if left.has_crashed => log.probe(ends.end).is_some(),
        true => log.segment_starts_from_last().is_empty(),
        false => log.probe_record(ends.last_record, |record| record.log_offset + record.size as i64) == Some(ends.end),
    }
}
