//! Detects the log format of RocketMQ's DLedger mode, which the store cannot open, and converts it to a commit log.
//!
//! `dledger-<id>/data` has an entry for each record: magic 1 (4), size (4), index (8), term (8), position (8), three
//! unused fields (12), length of the record (4), the record. Magic -1 ends a file. A commit log that the broker had
//! before the mode was switched on is in front of the first file. Java: `store/dledger/DLedgerCommitLog.java`.

use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Buf as _;
use raptormq_protocol::message::properties::{Properties, name};
use raptormq_protocol::message::record::{self, Placement, RecordView};
use raptormq_protocol::names::is_system_topic;

use crate::base::entry::QueueType;
use crate::base::layout::{BLANK_BYTES_MIN, LayoutError, check_file, file_start};
use crate::commit_log::recover::Step;
use crate::consume_queue::ends::{EndsFile, QueueEnd};
use crate::disk::{Disk, LogFile, Space};
use crate::offline::Offline;

const ENTRY_MAGIC: [u8; 4] = [0, 0, 0, 1];
const END_MAGIC: [u8; 4] = [0xFF; 4];
const HEADER_BYTES: usize = 48;
/// Longest `checkpoint` of DLedger, which has two lines.
const CHECKPOINT_BYTES_MAX: u64 = 4096;
/// Bytes that are written at once.
const WRITE_BYTES: usize = 1 << 20;
const OTHER_MEMBER: &str = "convert the store of another member";

/// The DLedger log of a store that no broker runs on.
pub struct DledgerLog<'a> {
    store: &'a Offline,
    /// Sorted by start offset and contiguous; never empty.
    files: Vec<(i64, PathBuf)>,
    file_bytes: u64,
    /// Entries up to this index must exist.
    committed_index: i64,
}

/// The contents of a DLedger log. In a group, the log with the greatest `last` has every acknowledged message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DledgerSummary {
    /// Number of records, including those of a preceding commit log.
    pub record_count: u64,
    /// Term and index of the last entry.
    pub last: Option<(i64, i64)>,
    /// Whether an incomplete entry follows, as a crash leaves one.
    pub is_torn: bool,
}

/// The end of a queue in the store that is converted.
pub struct SourceQueue {
    /// Its topic.
    pub topic: String,
    /// Its id.
    pub queue_id: i32,
    /// The offset of its next message.
    pub max_offset: i64,
    /// The log offset of its last message, if that is known.
    pub last_message: Option<i64>,
}

/// Rejects a store in which RocketMQ has run in DLedger mode, unless RaptorMQ has served it since.
pub(crate) fn reject(disk: &dyn Disk, root: &Path) -> Result<(), LayoutError> {
    for directory in directories(disk, root)? {
        let times = disk.modified_ms(&root.join("raptormq.queues")).ok().zip(disk.modified_ms(&directory).ok());
        if times.is_none_or(|(ours_ms, theirs_ms)| ours_ms <= theirs_ms) {
            let advice = "run `raptormq store convert STORE --to NEW_STORE`, then start the broker on the new store";
            return Err(LayoutError::wrong(&directory, "a commit log".into(), "RocketMQ's DLedger log".into(), advice));
        }
    }
    Ok(())
}

/// The directories `dledger-<id>` with a log. `storePathDLedgerCommitLog` moves `data` away, but not `index`.
fn directories(disk: &dyn Disk, root: &Path) -> Result<Vec<PathBuf>, LayoutError> {
    let list = |directory: &Path| disk.list(directory).map_err(LayoutError::io(directory));
    let mut directories = Vec::new();
    for entry in list(root)?.iter().filter(|entry| entry.is_folder && entry.name.starts_with("dledger-")) {
        let directory = root.join(&entry.name);
        if !list(&directory.join("data"))?.is_empty() || !list(&directory.join("index"))?.is_empty() {
            directories.push(directory);
        }
    }
    Ok(directories)
}

impl<'a> DledgerLog<'a> {
    /// Finds the files. `data_directories` is `storePathDLedgerCommitLog`, or empty.
    pub fn open(store: &'a Offline, data_directories: &[PathBuf]) -> Result<DledgerLog<'a>, LayoutError> {
        let (disk, root) = (&*store.disk, &store.options.root);
        let directories = directories(disk, root)?;
        let [directory] = directories.as_slice() else {
            let advice = "specify the storePathRootDir of one member; a store without DLedger needs no conversion";
            return Err(LayoutError::wrong(
                root,
                "one dledger-<id> directory".into(),
                directories.len().to_string(),
                advice,
            ));
        };
        let usual = [directory.join("data")];
        let mut found = Vec::new();
        for data in if data_directories.is_empty() { &usual[..] } else { data_directories } {
            for entry in disk.list(data).map_err(LayoutError::io(data))?.into_iter().filter(|entry| entry.len > 0) {
                found.extend(file_start(&entry.name).map(|start| (start, data.join(&entry.name), entry)));
            }
        }
        found.sort();
        let Some((mut next, file_bytes)) = found.first().map(|(start, _, entry)| (*start, entry.len)) else {
            let advice = "specify storePathDLedgerCommitLog with --dledger-data";
            return Err(LayoutError::wrong(directory, "data files".into(), "none".into(), advice));
        };
        for (start, path, entry) in &found {
            check_file(path, entry, file_bytes, "the first file")?;
            if *start != next {
                return Err(LayoutError::wrong(path, format!("the file {next:020}"), "this one".into(), OTHER_MEMBER));
            }
            next += file_bytes as i64;
        }
        // RocketMQ starts without it, too.
        let checkpoint = disk.read(&directory.join("checkpoint"), CHECKPOINT_BYTES_MAX).unwrap_or_default();
        let checkpoint = String::from_utf8_lossy(&checkpoint);
        let committed = checkpoint.lines().find_map(|line| line.strip_prefix("committedIndex=")?.parse().ok());
        let files = found.into_iter().map(|(start, path, _)| (start, path)).collect();
        Ok(DledgerLog { store, files, file_bytes, committed_index: committed.unwrap_or(-1) })
    }

    /// Reads and checks everything.
    pub fn summary(&self) -> io::Result<DledgerSummary> {
        self.walk(|_, _| Ok(()))
    }

    fn walk(&self, mut visit: impl FnMut(&RecordView<'_>, &[u8]) -> io::Result<()>) -> io::Result<DledgerSummary> {
        let mut summary = DledgerSummary { record_count: self.walk_commit_log(&mut visit)?, ..Default::default() };
        let mut end: Option<(&Path, i64)> = None;
        for (start, path) in &self.files {
            let bytes = self.store.disk.open_to_read(path)?.view_unwritten(0, self.file_bytes as usize)?;
            match end {
                Some((path, at)) if bytes.starts_with(&ENTRY_MAGIC) => return Err(damaged(path, at)),
                Some(_) => continue,
                None => {}
            }
            let mut at = 0;
            while let Some((last, body)) = entry(&bytes[at..], start + at as i64, summary.last) {
                // A new leader may begin with an empty entry.
                if !body.is_empty() {
                    let is_whole = |view: &RecordView<'_>| view.size == body.len() && view.crc_matches();
                    let Some(view) = RecordView::parse(body).ok().filter(is_whole) else { break };
                    visit(&view, body)?;
                    summary.record_count += 1;
                }
                summary.last = Some(last);
                at += HEADER_BYTES + body.len();
            }
            if !bytes[at..].starts_with(&END_MAGIC) {
                summary.is_torn = bytes[at..].iter().take(HEADER_BYTES).any(|byte| *byte != 0);
                end = Some((path, at as i64));
            }
        }
        if summary.last.map_or(-1, |(_, index)| index) < self.committed_index {
            let (path, at) = end.unwrap_or((&self.files[self.files.len() - 1].1, self.file_bytes as i64));
            return Err(damaged(path, at));
        }
        Ok(summary)
    }

    fn walk_commit_log(&self, mut visit: impl FnMut(&RecordView<'_>, &[u8]) -> io::Result<()>) -> io::Result<u64> {
        let log = &self.store.log;
        let mut count = 0;
        let walked = log.walk(log.min_offset(), |view| {
            let segment = log.segment(view.log_offset).ok_or(io::ErrorKind::NotFound)?;
            if segment.start >= self.files[0].0 {
                let (expected, found) = ("a commit log that ends before the DLedger log".into(), "this file".into());
                return Err(io::Error::other(LayoutError::wrong(&segment.path, expected, found, OTHER_MEMBER)));
            }
            visit(view, &segment.file.view((view.log_offset - segment.start) as u64, view.size)?)?;
            count += 1;
            Ok(Step::Next)
        })?;
        if walked.is_torn || log.probe(log.next_segment_start(walked.end)).is_some() {
            let (path, at) = log.file_of(walked.end);
            return Err(damaged(Path::new(&path), at));
        }
        Ok(count)
    }

    /// The directories of the commit log that the broker had before DLedger mode, if it may still have messages. RocketMQ
    /// keeps DLedger's first entry until that log has expired.
    pub fn earlier_log_directories(&self) -> io::Result<&'a [PathBuf]> {
        let store = self.store;
        let (start, path) = &self.files[0];
        let bytes = store.disk.open_to_read(path)?.view_unwritten(0, self.file_bytes as usize)?;
        let has_first_entry = matches!(entry(&bytes[..], *start, None), Some(((_, 0), _)));
        Ok(if has_first_entry && *start > 0 { store.options.commit_log_folders.as_slice() } else { &[] })
    }
}

impl DledgerLog<'_> {
    /// Writes the records as the commit log of a new store, durably, except those that are known to belong to deleted
    /// topics. Log offsets change and queue offsets do not. The first start builds queues and index, with the broker's
    /// settings. `queues` are those that the source has besides the ones in files.
    pub fn convert(&self, disk: Arc<dyn Disk>, root: &Path, queues: Vec<SourceQueue>) -> io::Result<DledgerSummary> {
        let old = self.store;
        let log_min = old.log.segment_starts_from_last().pop().unwrap_or(i64::MAX).min(self.files[0].0);
        let (directory, file_bytes) = (root.join("commitlog"), self.file_bytes as i64);
        disk.create_folder(&directory)?;
        // Clients still have offsets of the old log. A retry or a lookup by one must not find another message.
        let written = self.files[self.files.len() - 1].0 + file_bytes;
        let mut writer = Writer { disk: &*disk, directory, file_bytes, file: None, written, pending: Vec::new() };
        let deleted = DeletedRecords::of(old)?;
        let mut expired = ExpiredQueues::of(old, queues, log_min)?;
        let summary = self.walk(|view, bytes| {
            if deleted.contains(view) {
                return Ok(());
            }
            expired.exclude(view);
            writer.push(view, bytes)
        })?;
        writer.end_file()?;
        // Queue files would need `mappedFileSizeConsumeQueue`, which a store with its queues in RocksDB does not show.
        EndsFile::create(&*disk, root, &expired.ends(written))?;
        Ok(summary)
    }
}

/// Term, index and body of the entry at the start of `bytes`, if it has the expected position and follows `before`.
fn entry(bytes: &[u8], position: i64, before: Option<(i64, i64)>) -> Option<((i64, i64), &[u8])> {
    let mut header = bytes.get(..HEADER_BYTES)?.strip_prefix(&ENTRY_MAGIC)?;
    let (size, index, term) = (header.get_u32(), header.get_i64(), header.get_i64());
    let follows = before.is_none_or(|before| before.0 <= term && before.1.checked_add(1) == Some(index));
    let body = bytes.get(HEADER_BYTES..size as usize)?;
    (follows && header.get_i64() == position).then_some(((term, index), body))
}

fn damaged(path: &Path, at: i64) -> io::Error {
    io::Error::other(LayoutError::wrong(path, format!("the next message at byte {at}"), "none".into(), OTHER_MEMBER))
}

/// The records that the queue files prove to belong to deleted topics. The log records no deletions, so the new store
/// would deliver them.
#[derive(Default)]
struct DeletedRecords {
    /// Each earlier record was added to its queue.
    dispatched_until: i64,
    /// By topic and queue id: the log offset of the message at queue offset 0, or 0 if that is unknown.
    starts: HashMap<String, HashMap<i32, i64>>,
}

impl DeletedRecords {
    fn of(store: &Offline) -> io::Result<DeletedRecords> {
        let mut deleted = DeletedRecords::default();
        // A crash can lose queue files, and those beside RocksDB may be outdated.
        let has_database = |name: &str| store.disk.modified_ms(&store.options.root.join(name).join("CURRENT")).is_ok();
        if store.has_abort || has_database("consumequeue") || has_database("consumequeue_rocksdb") {
            return Ok(deleted);
        }
        for queue in store.queues.all() {
            let last = queue.last_entry(&store.files)?;
            deleted.dispatched_until = deleted.dispatched_until.max(last.map_or(0, |last| last.log_offset));
            let first = if queue.min_offset() == 0 { queue.entry(&store.files, 0)? } else { None };
            let start = first.filter(|first| !first.is_blank()).map_or(0, |first| first.log_offset);
            deleted.starts.entry(queue.topic.to_string()).or_default().insert(queue.queue_id, start);
        }
        Ok(deleted)
    }

    fn contains(&self, record: &RecordView<'_>) -> bool {
        let start = self.starts.get(record.topic).and_then(|queues| queues.get(&record.queue_id));
        record.log_offset < start.copied().unwrap_or(self.dispatched_until)
            && !is_system_topic(record.topic)
            // An LMQ outlasts the topic that has its messages.
            && Properties(&record.properties()).get(name::INNER_MULTI_DISPATCH).is_none()
    }
}

/// The next offsets of the queues whose messages have all expired, by topic and queue id. The log cannot supply them.
struct ExpiredQueues(HashMap<String, HashMap<i32, i64>>);

impl ExpiredQueues {
    fn of(store: &Offline, mut queues: Vec<SourceQueue>, log_min: i64) -> io::Result<ExpiredQueues> {
        for queue in store.queues.of_type(QueueType::Simple) {
            queues.push(SourceQueue {
                topic: queue.topic.to_string(),
                queue_id: queue.queue_id,
                max_offset: queue.max_offset(),
                last_message: queue.last_entry(&store.files)?.map(|last| last.log_offset),
            });
        }
        let mut expired = ExpiredQueues(HashMap::new());
        for queue in queues.into_iter().filter(|queue| queue.max_offset > 0 && queue.last_message < Some(log_min)) {
            let next = expired.0.entry(queue.topic).or_default().entry(queue.queue_id).or_default();
            *next = queue.max_offset.max(*next);
        }
        Ok(expired)
    }

    /// A queue with a record only looks expired, in the files or the database that RocketMQ has stopped using.
    fn exclude(&mut self, record: &RecordView<'_>) {
        if let Some(queues) = self.0.get_mut(record.topic) {
            queues.remove(&record.queue_id);
        }
    }

    fn ends(&self, log_min: i64) -> Vec<QueueEnd> {
        let mut ends = Vec::new();
        for (topic, queues) in &self.0 {
            ends.extend(queues.iter().map(|(queue_id, next)| QueueEnd::expired(topic, *queue_id, *next, log_min)));
        }
        ends
    }
}

/// Writes records as a commit log.
struct Writer<'a> {
    disk: &'a dyn Disk,
    directory: PathBuf,
    file_bytes: i64,
    file: Option<Arc<dyn LogFile>>,
    /// Log offset of the first pending byte.
    written: i64,
    pending: Vec<u8>,
}

impl Writer<'_> {
    fn push(&mut self, view: &RecordView<'_>, bytes: &[u8]) -> io::Result<()> {
        let mut log_offset = self.written + self.pending.len() as i64;
        let left = self.file_bytes - log_offset % self.file_bytes;
        if bytes.len() as i64 + BLANK_BYTES_MIN > left {
            self.pending.extend_from_slice(&record::blank(left as u32));
            self.end_file()?;
            log_offset += left;
            self.written = log_offset;
        }
        let at = self.pending.len();
        self.pending.extend_from_slice(bytes);
        let place =
            Placement { log_offset, queue_offset: view.queue_offset, store_timestamp_ms: view.store_timestamp_ms };
        record::patch(&mut self.pending[at..], &place);
        if record::sealed(bytes).is_some() {
            record::seal(&mut self.pending[at..]);
        }
        if self.pending.len() >= WRITE_BYTES { self.write() } else { Ok(()) }
    }

    fn write(&mut self) -> io::Result<()> {
        let file = match &self.file {
            Some(file) => file,
            None => {
                let path = self.directory.join(format!("{:020}", self.written));
                self.file.insert(self.disk.create(&path, self.file_bytes as u64, Space::Reserved)?)
            }
        };
        file.write_at((self.written % self.file_bytes) as u64, &self.pending)?;
        self.written += self.pending.len() as i64;
        self.pending.clear();
        Ok(())
    }

    fn end_file(&mut self) -> io::Result<()> {
        self.write()?;
        self.file.take().map_or(Ok(()), |file| file.sync())?;
        self.disk.sync_folder(&self.directory)
    }
}
