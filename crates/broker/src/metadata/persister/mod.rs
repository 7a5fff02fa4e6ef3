//! Persists topics, groups and offsets in RocketMQ's files and formats: `config/*.json` in the store directory.
//!
//! One thread writes them ([`run`]), so that no I/O thread waits for the disk. A request that must not respond before
//! its change is durable waits for [`Persister::persist`]. Changes that arrive during a write are batched into the next
//! one. Large tables have [`change_logs`].
//! Java: `common/ConfigManager.java`.

mod change_logs;
mod checksums;
mod files;
pub(crate) mod offset_files;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use raptormq_protocol::body::{ConsumerOffsetSerializeWrapper, DelayOffsetSerializeWrapper};
use raptormq_protocol::change_log::Replay;
use raptormq_protocol::collections::DynSort;
use raptormq_protocol::json;
use raptormq_store::disk::Disk;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::oneshot;

use self::change_logs::ChangeLog;
use self::files::Files;
pub use self::files::KeptError;
use crate::base::failure::Failure;
use crate::base::rounds::Rounds;

/// Upper bound for a configured interval, so that adding it to an `Instant` cannot overflow.
const INTERVAL_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

/// Maximum number of queued settings changes. Each takes a few milliseconds of disk time.
const CHANGES_MAX: usize = 1024;

/// The file of a table, by which the layers below `tables` load it and report its changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Table {
    QueueMappings,
    Topics,
    Groups,
    Offsets,
    History,
    DelayOffsets,
    RequestModes,
    Filters,
    OrderInfo,
    /// Any other file in `config/`.
    Named(&'static str),
}

impl Table {
    pub(crate) const RESETS: Table = Table::Named("pendingResets.json");

    pub(crate) const fn file_name(self) -> &'static str {
        match self {
            Table::QueueMappings => "topicQueueMapping.json",
            Table::Topics => "topics.json",
            Table::Groups => "subscriptionGroup.json",
            Table::Offsets => "consumerOffset.json",
            Table::History => "consumerHistory.json",
            Table::DelayOffsets => "delayOffset.json",
            Table::RequestModes => "messageRequestMode.json",
            Table::Filters => "consumerFilter.json",
            Table::OrderInfo => "consumerOrderInfo.json",
            Table::Named(name) => name,
        }
    }
}

/// The write intervals of the periodic tables.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Intervals {
    pub(crate) offsets: Duration,
    pub(crate) delay_offsets: Duration,
    pub(crate) filters: Duration,
}

/// When a file is written, apart from the changes that are reported.
pub(crate) struct Schedule {
    pub(crate) table: Table,
    /// For a table that changes continuously, and is therefore written periodically.
    pub(crate) interval: Option<fn(&Intervals) -> Duration>,
    /// Whether it is written at shutdown, changed or not.
    pub(crate) is_written_at_stop: bool,
}

/// When a periodic table is written next.
struct NextWrite {
    interval: fn(&Intervals) -> Duration,
    table: Table,
    due: Instant,
}

/// Owns the tables that the persister writes, and the settings that are changed on its thread.
pub(crate) trait Owner {
    /// A settings change with its pending response.
    type Change;

    /// All files, in the order in which they are written.
    fn schedules(&self) -> Vec<Schedule>;

    /// Passes the current content of a table to [`Persister::replace`] or [`Persister::write_logged`].
    fn write(&self, table: Table) -> Result<(), String>;

    /// Whether a periodic table has changed since the last call.
    fn take_dirty(&self, table: Table) -> bool;

    /// Applies the change and responds.
    fn change(&self, change: Self::Change);
}

/// The files and the pending writes. `C` is the [`Owner::Change`].
pub(crate) struct Persister<C> {
    files: Files,
    /// Held from the snapshot of a table to the end of its write, so that no older snapshot replaces a newer one. It is
    /// taken before any other lock.
    writer: Mutex<()>,
    /// The tables whose next change can be appended to a log.
    logs: Mutex<BTreeMap<Table, ChangeLog>>,
    /// The logs that were found at the start, until they are reported.
    replayed: Mutex<BTreeMap<Table, Replay>>,
    /// `enableLmq`; see [`offset_files`].
    is_lmq_enabled: bool,
    writes_both_offset_files: AtomicBool,
    intervals: Mutex<Intervals>,
    pending: Mutex<Pending<C>>,
    wake: Condvar,
    /// Counts the changes to topics, groups and settings, after which a suspended pull must be validated again.
    rules: AtomicU64,
    rounds: Rounds,
}

/// A request that waits for a table to be on disk.
struct Waiter {
    table: Table,
    sender: oneshot::Sender<Result<(), String>>,
}

struct Pending<C> {
    /// The tables that have changed since their last write began.
    dirty: Vec<Table>,
    /// The waiters for `dirty`.
    waiting: Vec<Waiter>,
    /// The tables that are being written.
    writing: Vec<Table>,
    /// The waiters for `writing`.
    joined: Vec<Waiter>,
    /// Why the last write of a table failed, if it did.
    failures: Failures,
    /// Queued settings changes.
    changes: Vec<C>,
    is_stopped: bool,
    is_killed: bool,
}

/// Tables that could not be written, and why.
type Failures = Vec<(Table, String)>;

/// The work for one iteration of the thread.
struct Work<C> {
    dirty: Vec<Table>,
    waiting: Vec<Waiter>,
    changes: Vec<C>,
    is_stopped: bool,
    is_clean_stop: bool,
    /// Whether the periodic writes are due ahead of their time.
    is_requested: bool,
}

impl<C> Persister<C> {
    /// `store_root` is the store directory; `is_lmq_enabled` is `enableLmq`.
    pub(crate) fn new(disk: Arc<dyn Disk>, store_root: &Path, is_lmq_enabled: bool, intervals: Intervals) -> Self {
        Persister {
            files: Files::new(disk, store_root.join("config")),
            writer: Mutex::default(),
            logs: Mutex::default(),
            replayed: Mutex::default(),
            is_lmq_enabled,
            writes_both_offset_files: AtomicBool::new(false),
            intervals: Mutex::new(intervals),
            pending: Mutex::new(Pending::new()),
            wake: Condvar::new(),
            rules: AtomicU64::default(),
            rounds: Rounds::default(),
        }
    }

    /// The disk that the store is on.
    pub(crate) fn disk(&self) -> &dyn Disk {
        &*self.files.disk
    }

    /// Changes the write intervals.
    pub(crate) fn set_intervals(&self, intervals: Intervals) {
        *self.intervals.lock() = intervals;
    }

    /// When a periodic table is written next.
    fn due(&self, interval: fn(&Intervals) -> Duration) -> Instant {
        Instant::now() + interval(&self.intervals.lock()).min(INTERVAL_MAX)
    }

    /// Queues a settings change, or passes it to `reject`.
    pub(crate) fn configure(&self, change: C, reject: impl FnOnce(C, &Failure)) {
        let mut pending = self.pending.lock();
        if pending.is_stopped {
            drop(pending);
            return reject(change, &Failure::system("the broker is shutting down"));
        }
        if pending.changes.len() >= CHANGES_MAX {
            drop(pending);
            return reject(change, &Failure::overload());
        }
        pending.changes.push(change);
        drop(pending);
        self.wake.notify_one();
    }

    /// Loads a table other than the topics, groups and offsets; the default if it has no file.
    pub(crate) fn load<T: DeserializeOwned + Default>(&self, table: Table) -> Result<T, KeptError> {
        Ok(self.files.load(table.file_name())?.unwrap_or_default())
    }

    /// Reports the files that were loaded from backups, and saves the damaged ones. Called once the store is locked.
    pub(crate) fn quarantine_damaged_files(&self, now_ms: i64) {
        self.files.quarantine_damaged_files(now_ms);
        self.settle_logs(now_ms);
    }

    /// A version that changes whenever topics, groups or settings do.
    pub(crate) fn rules(&self) -> u64 {
        self.rules.load(Ordering::Acquire)
    }

    /// Records that the rules for validating requests have changed.
    pub(crate) fn rules_changed(&self) {
        self.rules.fetch_add(1, Ordering::Release);
    }

    /// Marks a table as changed; it is written soon.
    pub(crate) fn changed(&self, table: Table) {
        if matches!(table, Table::Topics | Table::Groups) {
            self.rules_changed();
        }
        let mut pending = self.pending.lock();
        pending.mark(table);
        drop(pending);
        self.wake.notify_one();
    }

    /// Marks a table as changed, and returns a receiver for the result of the write.
    pub(crate) fn persist(&self, table: Table) -> oneshot::Receiver<Result<(), String>> {
        self.changed(table);
        self.persisted(table)
    }

    /// Returns a receiver that resolves when all earlier changes to the table are on disk, or the write has failed.
    pub(crate) fn persisted(&self, table: Table) -> oneshot::Receiver<Result<(), String>> {
        let (sender, waiting) = oneshot::channel();
        let waiter = Waiter { table, sender };
        let mut pending = self.pending.lock();
        if pending.dirty.contains(&table) && !pending.is_stopped {
            pending.waiting.push(waiter);
        } else if pending.writing.contains(&table) {
            pending.joined.push(waiter);
        } else {
            waiter.notify(&pending.failures, pending.is_stopped);
        }
        waiting
    }

    /// Makes [`run`] finish the remaining writes and return.
    pub(crate) fn stop(&self) {
        self.pending.lock().is_stopped = true;
        self.wake.notify_one();
    }

    /// Like [`Persister::stop`], but only the changes that were reported are still written.
    pub(crate) fn kill(&self) {
        self.pending.lock().is_killed = true;
        self.stop();
    }

    /// Makes the periodic writes due. The result tells whether they have ended.
    pub(crate) fn request_round(&self) -> impl Fn() -> bool {
        let pending = self.pending.lock();
        let is_finished = self.rounds.request();
        drop(pending);
        self.wake.notify_one();
        is_finished
    }

    /// Waits for changes, or for the next periodic write.
    fn next(&self, until: Instant) -> Work<C> {
        let mut pending = self.pending.lock();
        while pending.dirty.is_empty() && pending.changes.is_empty() && !pending.is_stopped {
            if self.rounds.is_requested() || self.wake.wait_until(&mut pending, until).timed_out() {
                break;
            }
        }
        let work = Work {
            dirty: std::mem::take(&mut pending.dirty),
            waiting: std::mem::take(&mut pending.waiting),
            changes: std::mem::take(&mut pending.changes),
            is_stopped: pending.is_stopped,
            is_clean_stop: pending.is_clean_stop(),
            is_requested: self.rounds.begin(),
        };
        pending.writing.clone_from(&work.dirty);
        work
    }

    /// Notifies the waiters of the result of writing `written`.
    fn done(&self, written: &[Table], waiting: Vec<Waiter>, failures: &Failures) {
        let mut pending = self.pending.lock();
        pending.writing.clear();
        pending.failures.retain(|(table, _)| !written.contains(table));
        pending.failures.extend_from_slice(failures);
        let joined = std::mem::take(&mut pending.joined);
        drop(pending);
        waiting.into_iter().chain(joined).for_each(|waiter| waiter.notify(failures, false));
    }

    /// Writes the offsets during startup. A failed write is retried by [`run`].
    pub(crate) fn persist_offsets_now(&self, offsets: ConsumerOffsetSerializeWrapper) {
        self.retry_if_failed(Table::Offsets, self.replace_offsets(offsets));
    }

    /// Like [`Persister::persist_offsets_now`], for the offsets of the delay levels.
    pub(crate) fn persist_delays_now(&self, delays: &DelayOffsetSerializeWrapper) {
        self.retry_if_failed(Table::DelayOffsets, self.replace(Table::DelayOffsets, delays));
    }

    /// Does what [`Owner::write`] does, on the calling thread. A failed write is retried by [`run`].
    pub(crate) fn write_now(&self, table: Table, write: impl FnOnce() -> Result<(), String>) {
        self.retry_if_failed(table, self.write_alone(write));
    }

    fn write_alone(&self, write: impl FnOnce() -> Result<(), String>) -> Result<(), String> {
        let _writer = self.writer.lock();
        write()
    }

    fn retry_if_failed(&self, table: Table, replaced: Result<(), String>) {
        if let Err(reason) = replaced {
            tracing::error!(reason, "cannot persist metadata; will retry");
            self.changed(table);
        }
    }

    /// Writes a JSON object unless the file already has it. An empty one creates no file.
    pub(crate) fn replace_if_changed(&self, table: Table, text: &[u8]) -> Result<(), String> {
        if self.files.has(table.file_name(), text) { Ok(()) } else { self.files.replace(table.file_name(), text) }
    }

    /// The error for a file that is valid JSON, but not this table.
    pub(crate) fn damaged(&self, table: Table, error: &serde_json::Error) -> KeptError {
        KeptError::Damaged { path: self.files.directory.join(table.file_name()), reason: error.to_string() }
    }

    /// Writes a table.
    pub(crate) fn replace(&self, table: Table, value: &impl Serialize) -> Result<(), String> {
        let text = json::to_pretty(value).map_err(|error| error.to_string())?;
        self.files.replace(table.file_name(), &text)
    }
}

impl Waiter {
    fn notify(self, failures: &Failures, is_stopped: bool) {
        let failure = failures.iter().find(|(table, _)| *table == self.table).map(|(_, reason)| reason.clone());
        let result = match is_stopped {
            true => Err("the broker is shutting down".to_owned()),
            false => failure.map_or(Ok(()), Err),
        };
        // The receiver may have been dropped.
        let _ = self.sender.send(result);
    }
}

impl<C> Pending<C> {
    fn new() -> Self {
        Pending {
            dirty: Vec::new(),
            waiting: Vec::new(),
            writing: Vec::new(),
            joined: Vec::new(),
            failures: Vec::new(),
            changes: Vec::new(),
            is_stopped: false,
            is_killed: false,
        }
    }

    fn is_clean_stop(&self) -> bool {
        self.is_stopped && !self.is_killed
    }

    fn mark(&mut self, table: Table) {
        if !self.dirty.contains(&table) {
            self.dirty.push(table);
        }
    }
}

/// The persister thread: writes changed tables until the broker stops, and then everything once more. Failed writes are
/// retried with the next periodic write.
pub(crate) fn run<O: Owner>(persister: &Persister<O::Change>, owner: &O) {
    let schedules = owner.schedules();
    let periodic = schedules.iter().filter_map(|file| Some((file.table, file.interval?)));
    let mut next_writes =
        Vec::from_iter(periodic.map(|(table, interval)| NextWrite { table, interval, due: persister.due(interval) }));
    let mut failures = Failures::new();
    loop {
        let rewrites = persister.rewrites();
        let times = next_writes.iter().map(|next_write| next_write.due).chain(rewrites.iter().map(|(_, due)| *due));
        let mut work = persister.next(times.min().unwrap_or_else(|| Instant::now() + INTERVAL_MAX));
        for change in std::mem::take(&mut work.changes) {
            owner.change(change);
            next_writes
                .iter_mut()
                .for_each(|next_write| next_write.due = next_write.due.min(persister.due(next_write.interval)));
        }
        if work.is_clean_stop {
            work.dirty.extend(failures.iter().map(|(table, _)| *table));
            work.dirty.extend(schedules.iter().filter(|file| file.is_written_at_stop).map(|file| file.table));
            work.dirty.extend(next_writes.iter().map(|next| next.table).filter(|table| owner.take_dirty(*table)));
        } else if !work.is_stopped {
            let now = Instant::now();
            work.dirty.extend(rewrites.iter().filter(|(_, due)| now >= *due).map(|(table, _)| *table));
            for next_write in next_writes.iter_mut().filter(|next_write| work.is_requested || now >= next_write.due) {
                next_write.due = persister.due(next_write.interval);
                work.dirty.extend(failures.iter().map(|(table, _)| *table));
                if owner.take_dirty(next_write.table) {
                    work.dirty.push(next_write.table);
                }
            }
        }
        work.dirty.dyn_sort_by_key(|table| schedules.iter().position(|file| file.table == *table));
        work.dirty.dedup();
        failures.retain(|(table, _)| !work.dirty.contains(table));
        for table in &work.dirty {
            if let Err(reason) = persister.write_alone(|| owner.write(*table)) {
                tracing::error!(reason, "cannot persist metadata; will retry");
                failures.push((*table, reason));
            }
        }
        persister.done(&work.dirty, work.waiting, &failures);
        persister.rounds.finish();
        if work.is_stopped {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raptormq_protocol::body::{TopicConfig, TopicConfigSerializeWrapper};
    use raptormq_store::disk::real::RealDisk;

    fn persister(directory: &Path) -> Persister<()> {
        let interval = Duration::from_secs(5);
        Persister::new(
            Arc::new(RealDisk),
            directory,
            false,
            Intervals { offsets: interval, delay_offsets: interval, filters: interval },
        )
    }

    fn table(topic: &str) -> TopicConfigSerializeWrapper {
        let config = TopicConfig { topic_name: topic.into(), ..TopicConfig::default() };
        TopicConfigSerializeWrapper { topic_config_table: [(topic.to_owned(), config)].into(), ..Default::default() }
    }

    #[test]
    fn a_table_is_loaded_from_its_file_or_backup() {
        let directory = tempfile::tempdir().unwrap();
        let persister = persister(directory.path());
        let load = || persister.load::<TopicConfigSerializeWrapper>(Table::Topics);
        assert_eq!(load().unwrap(), TopicConfigSerializeWrapper::default());
        persister.replace(Table::Topics, &table("old")).unwrap();
        persister.replace(Table::Topics, &table("new")).unwrap();
        assert_eq!(load().unwrap(), table("new"));

        let path = directory.path().join("config/topics.json");
        for damage in ["", "{\"topicConfigTable\":{"] {
            std::fs::write(&path, damage).unwrap();
            assert_eq!(load().unwrap(), table("old"), "{damage:?}");
        }
        std::fs::remove_file(&path).unwrap();
        assert_eq!(load().unwrap(), table("old"));
    }

    #[test]
    fn waiters_are_notified_once_earlier_changes_are_written() {
        let directory = tempfile::tempdir().unwrap();
        let persister = persister(directory.path());
        assert_eq!(persister.persisted(Table::Topics).try_recv().unwrap(), Ok(()), "nothing is to be written");
        let mut first = persister.persist(Table::Topics);
        let work = persister.next(Instant::now());
        let mut during = persister.persisted(Table::Topics);
        let mut next = persister.persist(Table::Topics);
        assert!(first.try_recv().is_err() && during.try_recv().is_err());
        assert_eq!(persister.persisted(Table::Groups).try_recv().unwrap(), Ok(()), "another table");
        persister.done(&work.dirty, work.waiting, &vec![(Table::Topics, "disk full".into())]);
        for sender in [&mut first, &mut during] {
            assert_eq!(sender.try_recv().unwrap(), Err("disk full".to_owned()));
        }
        assert!(next.try_recv().is_err(), "it came after the writing had begun");
        let work = persister.next(Instant::now());
        persister.done(&work.dirty, work.waiting, &Failures::new());
        assert_eq!(next.try_recv().unwrap(), Ok(()));
        persister.stop();
        assert!(persister.persist(Table::Topics).try_recv().unwrap().is_err());
    }

    #[test]
    fn with_lmq_the_offsets_use_another_file() {
        let directory = tempfile::tempdir().unwrap();
        let offsets = |offset| ConsumerOffsetSerializeWrapper {
            offset_table: [("%LMQ%a@%LMQ%a", offset), ("T@g", 3)]
                .map(|(key, at)| (key.to_owned(), [(0, at)].into()))
                .into(),
            ..ConsumerOffsetSerializeWrapper::default()
        };
        let plain = persister(directory.path());
        plain.replace_offsets(offsets(1)).unwrap();
        let light = Persister { is_lmq_enabled: true, ..persister(directory.path()) };
        assert_eq!(light.load_offsets().unwrap(), offsets(1), "it has none of its own yet");
        light.replace_offsets(offsets(7)).unwrap();
        assert_eq!((light.load_offsets().unwrap(), plain.load_offsets().unwrap()), (offsets(7), offsets(7)));
        let text = std::fs::read_to_string(directory.path().join("config/lmqConsumerOffset.json")).unwrap();
        let form = "{\n\t\"lmqOffsetTable\":{\n\t\t\"%LMQ%a@%LMQ%a\":7\n\t},\n\t\"offsetTable\":{\n\t\t\"T@g\":{0:3";
        assert!(text.starts_with(form), "{text}");
    }

    #[test]
    fn a_damaged_table_without_backup_is_rejected() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::create_dir(directory.path().join("config")).unwrap();
        std::fs::write(directory.path().join("config/topics.json"), "{").unwrap();
        let error = persister(directory.path()).load::<TopicConfigSerializeWrapper>(Table::Topics).unwrap_err();
        assert!(error.to_string().contains("topics.json is damaged"), "{error}");
    }

    #[test]
    fn the_file_has_rocketmqs_format() {
        let directory = tempfile::tempdir().unwrap();
        persister(directory.path()).replace(Table::Topics, &table("T")).unwrap();
        let text = std::fs::read_to_string(directory.path().join("config/topics.json")).unwrap();
        assert!(text.starts_with("{\n\t\"dataVersion\":{\n\t\t\"counter\":0,"), "{text}");
        assert!(text.contains("\n\t\"topicConfigTable\":{\n\t\t\"T\":{\n"), "{text}");
    }
}
