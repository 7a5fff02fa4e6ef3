//! Persists topics, groups, the consumer history and the offsets of a broker with LMQs at a cost that does not grow with
//! their number.
//!
//! A small table is rewritten for each change. The changes to a large one are appended to its [`change_log`], and its
//! JSON file is rewritten some time later, which removes the log. So the log is always relative to the file, and
//! after a clean stop there is none.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use raptormq_config::TERMINAL;
use raptormq_protocol::change_log::{self, Base, Delta, Replay};
use raptormq_protocol::json;
use raptormq_store::LayoutError;
use raptormq_store::disk::{Disk, LogFile, Space};
use serde::Serialize;

use super::files::FILE_BYTES_MAX;
use super::offset_files::LMQ_OFFSETS;
use super::{KeptError, Persister, Table};
use crate::metadata::change_feed::{Revision, Tracked};

/// A file up to this size is rewritten for each change: about 1,000 topics or 500 groups.
const SMALL_FILE_BYTES: u64 = 256 << 10;
/// A log has the size of its JSON file, but at least this. A full log causes a rewrite.
const LOG_BYTES_MIN: u64 = 4 << 20;
/// A log's blocks are written in steps of this size, so that most syncs allocate none and skip the file system's journal.
const ALLOCATION_BYTES: u64 = 256 << 10;
/// A rewrite is delayed by this multiple of the time that the last one took, within the two bounds.
const DELAY_FACTOR: u32 = 10;
const DELAY_MIN: Duration = Duration::from_secs(1);
const DELAY_MAX: Duration = Duration::from_secs(10);
/// The same for the offsets, which never stop changing.
const OFFSETS_DELAY_FACTOR: u32 = 100;
const OFFSETS_DELAY_MAX: Duration = Duration::from_secs(600);

/// How the files of the logged tables differ.
struct Policy {
    /// The JSON file that the log continues.
    file_name: &'static str,
    is_indented: bool,
    /// A seal shows whether something is missing, so a start neither reports the log nor merges it into the file.
    is_sealed: bool,
    /// The factor and the upper bound for [`ChangeLog::rewrite_delay`].
    delay: Option<(u32, Duration)>,
}

impl Policy {
    fn of(table: Table) -> Policy {
        let usual = Policy {
            file_name: table.file_name(),
            is_indented: true,
            is_sealed: false,
            delay: Some((DELAY_FACTOR, DELAY_MAX)),
        };
        match table {
            Table::Offsets => {
                Policy { file_name: LMQ_OFFSETS, delay: Some((OFFSETS_DELAY_FACTOR, OFFSETS_DELAY_MAX)), ..usual }
            }
            // RocketMQ does not read it, and earlier releases can start without it. Indentation would be most of it.
            Table::History => Policy { is_indented: false, is_sealed: true, delay: None, ..usual },
            _ => usual,
        }
    }
}

/// The files of a large table, as this run has written them.
pub(super) struct ChangeLog {
    path: PathBuf,
    base: Base,
    /// What the JSON file and the log contain together.
    revision: Revision,
    /// `None` if the file is only rewritten when the log is full, and at the stop.
    rewrite_delay: Option<Duration>,
    /// `None` until the first change after a rewrite.
    open: Option<OpenLog>,
}

struct OpenLog {
    file: Arc<dyn LogFile>,
    end: u64,
    rewrite_at: Option<Instant>,
}

impl<C> Persister<C> {
    /// Loads a table with the changes in its log. Does not modify the disk.
    pub(crate) fn load_logged<T: change_log::Table>(&self, table: Table) -> Result<T, KeptError> {
        Ok(self.load_if_present(table)?.unwrap_or_default())
    }

    /// Like [`Persister::load_logged`]; `None` if the table has no file.
    pub(super) fn load_if_present<T: change_log::Table>(&self, table: Table) -> Result<Option<T>, KeptError> {
        // The log is read first: a running broker removes it only after it has rewritten the file.
        let path = self.log_path(table);
        let log = self.files.disk.read(&path, FILE_BYTES_MAX);
        let loaded = self.files.load_with_base::<T>(Policy::of(table).file_name)?;
        let log = match log {
            Ok(log) => log,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok(loaded.map(|of| of.0));
            }
            Err(error) => return Err(LayoutError::Io { path, error }.into()),
        };
        let (mut content, base) = loaded.unwrap_or_else(|| (T::default(), Base::of(&[])));
        let replay = change_log::replay(&mut content, base, &log);
        if !Policy::of(table).is_sealed {
            self.replayed.lock().insert(table, replay);
        }
        Ok(Some(content))
    }

    /// Schedules the rewrite of each table that had a log at the start. A log that could not be applied in full is
    /// reported, and saved as `NAME.ignored-NOW`.
    pub(super) fn settle_logs(&self, now_ms: i64) {
        let replayed = std::mem::take(&mut *self.replayed.lock());
        for (table, replay) in replayed {
            self.changed(table);
            let (disk, path, name) = (&self.files.disk, self.log_path(table), Policy::of(table).file_name);
            let problem = match replay {
                Replay::Complete => continue,
                Replay::Torn(at) => {
                    format!("is applied only up to byte {at}, where it is incomplete, as after a crash during a write")
                }
                Replay::Stale => format!("is not applied, because {name} has been rewritten since"),
            };
            let copy = path.with_added_extension(format!("ignored-{now_ms}"));
            let saved = match disk.read(&path, FILE_BYTES_MAX).and_then(|log| disk.replace(&copy, without_zeros(&log)))
            {
                Ok(()) => format!("a copy is kept as {}", copy.display()),
                Err(error) => format!("cannot keep a copy: {error}"),
            };
            tracing::warn!(
                target: TERMINAL,
                "{} {problem}; check what was changed just before the broker was killed ({saved})",
                path.display()
            );
        }
    }

    /// Makes the current state of a table durable.
    pub(crate) fn write_logged(&self, table: Table, source: &impl Tracked) -> Result<(), String> {
        if self.append_logged(table, |old| source.changes_since(old)) {
            return Ok(());
        }
        let began = Instant::now();
        let (content, revision) = source.content();
        let base = self.replace_logged(table, &content)?;
        self.begin_log(table, base, revision, began.elapsed());
        Ok(())
    }

    /// Appends the changes after a revision to the table's log. Returns `false` if it must be rewritten instead.
    pub(super) fn append_logged<T: Serialize>(
        &self,
        table: Table,
        changes_since: impl FnOnce(Revision) -> Option<(Delta<T>, Revision)>,
    ) -> bool {
        // After any failure the content of the files is unknown, so the log is not put back.
        let log = self.logs.lock().remove(&table);
        let is_clean_stop = self.pending.lock().is_clean_stop();
        let Some(mut log) = log.filter(|log| !is_clean_stop && !log.is_due(Instant::now())) else { return false };
        let Some((delta, revision)) = changes_since(log.revision) else { return false };
        let is_appended = log.append(&*self.files.disk, &delta, revision).unwrap_or_else(|error| {
            tracing::warn!(path = %log.path.display(), %error, "cannot append; rewriting the table");
            false
        });
        if is_appended {
            self.logs.lock().insert(table, log);
        }
        is_appended
    }

    /// After a rewrite that `took` this long: lets the next changes of a large table go to its log.
    pub(super) fn begin_log(&self, table: Table, base: Base, revision: Revision, took: Duration) {
        let rewrite_delay = Policy::of(table).delay.map(|(factor, max)| (took * factor).clamp(DELAY_MIN, max));
        if base.file_bytes > SMALL_FILE_BYTES {
            let log = ChangeLog { path: self.log_path(table), base, revision, rewrite_delay, open: None };
            self.logs.lock().insert(table, log);
        }
    }

    /// Rewrites the JSON file of a table, and removes its log.
    pub(crate) fn replace_logged(&self, table: Table, content: &impl Serialize) -> Result<Base, String> {
        // Standard JSON is read without a conversion.
        let text = if Policy::of(table).is_indented { json::to_pretty(content) } else { json::to_vec_strict(content) };
        let text = text.map_err(|error| error.to_string())?;
        self.files.replace(Policy::of(table).file_name, &text)?;
        let (disk, path) = (&self.files.disk, self.log_path(table));
        match disk.remove(&path).and_then(|()| disk.sync_folder(&self.files.directory)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(format!("cannot remove {}: {error}", path.display()))
            }
            _ => Ok(Base::of(&text)),
        }
    }

    /// The tables whose JSON file lacks changes, and when each is rewritten.
    pub(super) fn rewrites(&self) -> Vec<(Table, Instant)> {
        self.logs.lock().iter().filter_map(|(table, log)| Some((*table, log.open.as_ref()?.rewrite_at?))).collect()
    }

    /// Whether the table's JSON file lacks changes that this run has logged.
    pub(crate) fn has_open_log(&self, table: Table) -> bool {
        self.logs.lock().get(&table).is_some_and(|log| log.open.is_some())
    }

    pub(super) fn log_path(&self, table: Table) -> PathBuf {
        self.files.directory.join(Policy::of(table).file_name).with_extension(change_log::EXTENSION)
    }
}

impl ChangeLog {
    fn is_due(&self, now: Instant) -> bool {
        self.open.as_ref().and_then(|open| open.rewrite_at).is_some_and(|due| now >= due)
    }

    /// Appends and syncs the latest changes. Returns `false` if the table must be rewritten instead.
    fn append(&mut self, disk: &dyn Disk, delta: &impl Serialize, revision: Revision) -> io::Result<bool> {
        if revision == self.revision {
            return Ok(true);
        }
        let mut frames = Vec::new();
        let open = match &mut self.open {
            Some(open) => open,
            None => {
                change_log::put_frame(&mut frames, &self.base).map_err(io::Error::other)?;
                let file =
                    disk.create(&self.path, self.base.file_bytes.clamp(LOG_BYTES_MIN, FILE_BYTES_MAX), Space::Sparse)?;
                disk.sync_folder(self.path.parent().unwrap_or(Path::new(".")))?;
                let rewrite_at = self.rewrite_delay.map(|delay| Instant::now() + delay);
                self.open.insert(OpenLog { file, end: 0, rewrite_at })
            }
        };
        change_log::put_frame(&mut frames, delta).map_err(io::Error::other)?;
        let end = open.end + frames.len() as u64;
        if end > open.file.len() {
            return Ok(false);
        }
        if end > open.end.next_multiple_of(ALLOCATION_BYTES) {
            frames.resize((end.next_multiple_of(ALLOCATION_BYTES).min(open.file.len()) - open.end) as usize, 0);
        }
        open.file.write_at(open.end, &frames)?;
        open.file.sync()?;
        (open.end, self.revision) = (end, revision);
        Ok(true)
    }
}

/// A log without its unused end.
fn without_zeros(log: &[u8]) -> &[u8] {
    &log[..log.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)]
}

#[cfg(test)]
mod tests {
    use raptormq_config::{BrokerSettings, Environment};
    use raptormq_protocol::body::{SubscriptionGroupWrapper, TopicConfig, TopicConfigSerializeWrapper};
    use raptormq_store::disk::faulty::{FaultKind, FaultPlan, FaultyDisk};
    use raptormq_store::disk::memory::MemoryDisk;

    use super::super::{Intervals, Owner, Schedule, run};
    use super::*;
    use crate::metadata::groups::Groups;
    use crate::metadata::topics::Topics;

    const FILE: &str = "/store/config/topics.json";
    const LOG: &str = "/store/config/topics.changes";

    fn persister(disk: &(impl Disk + Clone)) -> Persister<()> {
        let hour = Duration::from_secs(3600);
        let intervals = Intervals { offsets: hour, delay_offsets: hour, filters: hour };
        Persister::new(Arc::new(disk.clone()), Path::new("/store"), false, intervals)
    }

    /// A broker with one topic that makes its file large.
    struct Broker {
        persister: Persister<()>,
        topics: Topics,
    }

    impl Broker {
        fn new(disk: &(impl Disk + Clone)) -> Broker {
            let topics = Topics::new(&BrokerSettings::new(&Environment::default()), Default::default(), 1);
            let attributes = [("padding".to_owned(), "x".repeat(SMALL_FILE_BYTES as usize))].into();
            topics.put(TopicConfig { topic_name: "Large".into(), attributes, ..TopicConfig::default() }, 1);
            Broker { persister: persister(disk), topics }
        }

        fn create(&self, name: &str) -> Result<(), String> {
            self.topics.put(TopicConfig { topic_name: name.into(), ..TopicConfig::default() }, 2);
            self.write(Table::Topics)
        }
    }

    impl Owner for Broker {
        type Change = ();

        fn schedules(&self) -> Vec<Schedule> {
            vec![Schedule { table: Table::Topics, interval: None, is_written_at_stop: true }]
        }

        fn write(&self, table: Table) -> Result<(), String> {
            self.persister.write_logged(table, &self.topics)
        }

        fn take_dirty(&self, _: Table) -> bool {
            false
        }

        fn change(&self, (): ()) {}
    }

    fn load(disk: &MemoryDisk) -> TopicConfigSerializeWrapper {
        persister(disk).load_logged(Table::Topics).unwrap()
    }

    fn read(disk: &MemoryDisk, path: &str) -> Option<String> {
        disk.read(Path::new(path), FILE_BYTES_MAX).ok().map(|text| String::from_utf8_lossy(&text).into_owned())
    }

    #[test]
    fn changes_are_loaded_from_the_log_until_the_stop_rewrites_the_file() {
        let disk = MemoryDisk::default();
        let broker = Broker::new(&disk);
        broker.create("Deleted").unwrap();
        broker.topics.remove("Deleted", 2, || ());
        broker.create("Logged").unwrap();
        assert!(!read(&disk, FILE).unwrap().contains("Logged"));
        broker.create("Later").unwrap();
        assert!(load(&disk) == broker.topics.content().0);

        broker.persister.stop();
        run(&broker.persister, &broker);
        assert!(read(&disk, LOG).is_none() && load(&disk) == broker.topics.content().0);
    }

    #[test]
    fn the_file_catches_up_without_a_further_change() {
        let disk = MemoryDisk::default();
        let broker = Broker::new(&disk);
        ["First", "Logged"].into_iter().try_for_each(|name| broker.create(name)).unwrap();
        let has_log = || disk.modified_ms(Path::new(LOG)).is_ok();
        std::thread::scope(|scope| {
            scope.spawn(|| run(&broker.persister, &broker));
            let has_no_log = raptormq_testkit::try_until_blocking(raptormq_testkit::TIMEOUT, || !has_log()).is_ok();
            let is_rewritten = has_no_log && read(&disk, FILE).unwrap().contains("Logged");
            broker.persister.stop();
            assert!(is_rewritten);
        });
    }

    #[test]
    fn a_log_is_set_aside_if_someone_else_has_rewritten_the_file() {
        let disk = MemoryDisk::default();
        let broker = Broker::new(&disk);
        ["First", "Logged"].into_iter().try_for_each(|name| broker.create(name)).unwrap();
        disk.replace(Path::new(FILE), read(&disk, FILE).unwrap().replace("First", "Other").as_bytes()).unwrap();

        let restarted = persister(&disk);
        let loaded: TopicConfigSerializeWrapper = restarted.load_logged(Table::Topics).unwrap();
        assert_eq!(["Other", "Logged"].map(|name| loaded.topic_config_table.contains_key(name)), [true, false]);
        restarted.quarantine_damaged_files(7);
        assert!(read(&disk, &format!("{LOG}.ignored-7")).unwrap().contains("Logged"));
        assert_eq!(restarted.next(Instant::now()).dirty, [Table::Topics]);
    }

    #[test]
    fn a_full_disk_loses_no_acknowledged_change() {
        for first in 0.. {
            let memory = MemoryDisk::default();
            let disk =
                FaultyDisk::new(memory.clone(), Some(FaultPlan { first, goes_on: true, kind: FaultKind::Short }));
            let broker = Broker::new(&disk);
            let acknowledged = Vec::from_iter(["A", "B", "C"].into_iter().filter(|name| broker.create(name).is_ok()));
            let loaded = load(&memory).topic_config_table;
            assert!(acknowledged.iter().all(|name| loaded.contains_key(*name)), "full from call {first}");
            if disk.calls() <= first {
                return assert_eq!(acknowledged.len(), 3);
            }
            disk.heal();
            broker.create("D").unwrap();
            assert!(load(&memory) == broker.topics.content().0, "full from call {first}");
        }
    }

    #[test]
    fn groups_are_logged_with_their_forbidden_entries() {
        let disk = MemoryDisk::default();
        let groups = Groups::new(&BrokerSettings::new(&Environment::default()), Default::default(), 1);
        groups.forbid("large", &"x".repeat(SMALL_FILE_BYTES as usize), true, 1);
        let persister = persister(&disk);
        let changes: [fn(&Groups); 7] = [
            |groups| drop(groups.get_or_create("g", 2)),
            |groups| groups.forbid("g", "T", true, 2),
            |groups| assert!(groups.stop("g", 2)),
            |groups| groups.forbid("unknown", "T", true, 2),
            |groups| groups.forbid("unknown", "T", false, 2),
            |groups| assert!(groups.remove("g", 2)),
            |groups| groups.copy_from_master(SubscriptionGroupWrapper::default()),
        ];
        for (step, change) in changes.into_iter().enumerate() {
            change(&groups);
            persister.write_logged(Table::Groups, &groups).unwrap();
            let loaded: SubscriptionGroupWrapper = persister.load_logged(Table::Groups).unwrap();
            assert!(loaded == groups.content().0, "step {step}");
        }
    }
}
