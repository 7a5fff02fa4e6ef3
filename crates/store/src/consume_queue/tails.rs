//! The `raptormq.queues` file: a snapshot of where every simple queue starts and ends, so that startup need not open
//! each queue's files. RocketMQ ignores it, and the store can open without it.
//!
//! ```text
//!  0 "RaptorQT" │ 8 version (4) │ 12 CRC-32 of everything from 40 on (4)
//! 16 stamps: root directory (8), queues directory (8), the file `lock` (8)
//! 40 log: first offset (8), last record (8), end (8) │ 64 bytes of a queue file (8) │ 72 queues (8)
//! 80 for each queue: length of its topic (2), topic, queue id (4), first offset (8), end (8), last entry (20)
//! ```
//!
//! A length of 0 repeats the previous queue's topic.
//!
//! The file is written at a clean shutdown, when it is exact, and periodically while the store runs. A periodic
//! snapshot is not atomic, but every record before its log end has a durable entry, and so does every queue end in it.
//! A queue may have further entries, which are replayed from the log.
//!
//! The stamps are change times that reveal other brokers. RocketMQ writes `lock` at startup, any broker creates and
//! removes `abort` in the root, and adding or removing topics changes the queues' directory. After a clean shutdown the
//! first two stamps must match; they are written last. The third must always match, and after a crash every topic must
//! still have its directory.
//!
//! Neither deletions nor retention invalidate the file. After a crash, the queues that were [removed](super::removed)
//! since are loaded from their own files, and all are trimmed to the start of the log.

use std::collections::HashSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use raptormq_protocol::names::is_lmq;

use super::files::QueueFiles;
use super::load::Loading;
use super::removed::{LastRecord, QueueName, RemovedQueues};
use super::{Queue, WrittenTail};
use crate::base::entry::{ENTRY_BYTES, QueueEntry, QueueType};
use crate::base::layout::Leftover;
use crate::disk::Disk;
use crate::options::StoreOptions;

const MAGIC: &[u8; 8] = b"RaptorQT";
const VERSION: u32 = 2;
/// The version of a file that is valid only together with the removed queues. Releases that know none reject it.
const AMENDED_VERSION: u32 = 3;
const VERSION_AT: u64 = 8;
/// Where the checked part begins.
const BODY_AT: usize = 40;
const STAMPS_AT: u64 = 16;
const LOCK_STAMP_AT: u64 = 32;
/// Longest file that is read: some ten million queues.
const FILE_BYTES_MAX: u64 = 1 << 30;

/// The end of the log when the file was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogEnds {
    /// Start of the first file.
    pub(crate) min: i64,
    /// Offset of the last record. Equals `end` in a periodic snapshot and in an empty log.
    pub(crate) last_record: i64,
    /// Offset after that record. In a periodic snapshot, the record boundary up to which the queues are complete.
    pub(crate) end: i64,
}

impl LogEnds {
    /// The log range of a periodic snapshot.
    pub(crate) fn at(min: i64, record: i64) -> LogEnds {
        LogEnds { min, last_record: record, end: record }
    }
}

/// How the store was last shut down.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LastShutdown {
    /// Whether it crashed.
    pub(crate) has_crashed: bool,
    /// When `lock` was last changed, before this process took it.
    pub(crate) lock: Option<u64>,
}

/// A queue's entry in the file.
struct QueueTail<'a> {
    topic: &'a str,
    queue_id: i32,
    min: i64,
    max: i64,
    last: QueueEntry,
}

/// The file of a store.
pub(crate) struct TailsFile {
    disk: Arc<dyn Disk>,
    options: Arc<StoreOptions>,
    state: Mutex<State>,
}

/// In-memory state of the file.
#[derive(Default)]
struct State {
    /// The file's first log offset, if the file would be trusted after a crash now.
    valid_min: Option<i64>,
    /// Counts changes that the log does not record.
    generation: u64,
    /// A snapshot that was started before this generation is discarded.
    generation_min: u64,
    /// How many queues were removed since the file's snapshot was started.
    outdated_count: u64,
    removed: RemovedQueues,
}

/// What a trusted file has supplied.
pub(crate) struct LoadedTails {
    /// The log range that it covers.
    pub(crate) log: LogEnds,
    /// The queues that were loaded from their own files instead, and those of the files that are unusable.
    pub(crate) reloaded: Vec<Arc<Queue>>,
    pub(crate) leftovers: Vec<Leftover>,
}

/// The change time of a store's `lock` file. Call this before locking the store.
pub(crate) fn lock_stamp(disk: &dyn Disk, root: &Path) -> io::Result<Option<u64>> {
    disk.changed_at(&root.join("lock"))
}

impl TailsFile {
    pub(crate) fn new(disk: Arc<dyn Disk>, options: Arc<StoreOptions>) -> TailsFile {
        TailsFile { disk, options, state: Mutex::default() }
    }

    fn path(&self) -> PathBuf {
        self.options.root.join("raptormq.queues")
    }

    fn queues_directory(&self) -> PathBuf {
        self.options.queues_directory(QueueType::Simple)
    }

    /// The change times of the root and queue directories; `None` if the disk does not provide them.
    fn stamps(&self) -> io::Result<Option<[u8; 16]>> {
        let root = self.disk.changed_at(&self.options.root)?;
        // Creating the queue directory changes the root.
        let queues = self.disk.changed_at(&self.queues_directory())?.unwrap_or(0);
        let joined = |root: u64| {
            let mut stamps = [0; 16];
            stamps[..8].copy_from_slice(&root.to_be_bytes());
            stamps[8..].copy_from_slice(&queues.to_be_bytes());
            stamps
        };
        Ok(root.map(joined))
    }

    /// Whether the file would be trusted as it is after a crash now, for a log that starts at `log_min`.
    pub(crate) fn is_current(&self, log_min: i64) -> bool {
        let state = self.state.lock();
        state.valid_min == Some(log_min) && state.outdated_count == 0
    }

    /// How many queues were removed since the last snapshot.
    pub(crate) fn outdated_count(&self) -> u64 {
        self.state.lock().outdated_count
    }

    /// Call this before reading the queues for [`TailsFile::write`].
    pub(crate) fn generation(&self) -> u64 {
        self.state.lock().generation
    }

    /// Writes the file, unless it was [invalidated](TailsFile::forget) since generation `seen`, and returns its length.
    /// It is trusted after a crash from now on, but after a clean shutdown only following [`TailsFile::stamp`].
    pub(crate) fn write(&self, log: LogEnds, queues: &[(WrittenTail, Arc<Queue>)], seen: u64) -> io::Result<usize> {
        let mut bytes = self.encode(log, queues)?;
        let mut state = self.state.lock();
        if seen >= state.generation_min {
            let outdated_count = state.generation - seen;
            if outdated_count > 0 {
                bytes[8..12].copy_from_slice(&AMENDED_VERSION.to_be_bytes());
            }
            // After an error, either file may be in place, so the next removal must set the version again.
            state.outdated_count = 0;
            self.disk.replace(&self.path(), &bytes)?;
            state.outdated_count = outdated_count;
            state.valid_min = Some(log.min);
        }
        Ok(bytes.len())
    }

    fn encode(&self, log: LogEnds, queues: &[(WrittenTail, Arc<Queue>)]) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; BODY_AT];
        bytes[..8].copy_from_slice(MAGIC);
        bytes[8..12].copy_from_slice(&VERSION.to_be_bytes());
        let lock = lock_stamp(&*self.disk, &self.options.root)?.unwrap_or(0);
        bytes[LOCK_STAMP_AT as usize..BODY_AT].copy_from_slice(&lock.to_be_bytes());
        for field in [log.min, log.last_record, log.end, self.options.queue_file_bytes as i64, queues.len() as i64] {
            bytes.extend_from_slice(&field.to_be_bytes());
        }
        let mut topic: &str = "";
        for (tail, queue) in queues {
            let name = if *queue.topic == *topic { "" } else { &queue.topic };
            topic = &queue.topic;
            // A topic is a directory's name: at most 255 bytes.
            bytes.extend_from_slice(&(name.len() as u16).to_be_bytes());
            bytes.extend_from_slice(name.as_bytes());
            bytes.extend_from_slice(&queue.queue_id.to_be_bytes());
            bytes.extend_from_slice(&tail.min.to_be_bytes());
            bytes.extend_from_slice(&tail.max.to_be_bytes());
            bytes.extend_from_slice(&tail.last.unwrap_or(QueueEntry::BLANK).encode());
        }
        let crc = crc32fast::hash(&bytes[BODY_AT..]);
        bytes[12..16].copy_from_slice(&crc.to_be_bytes());
        Ok(bytes)
    }

    /// Marks the file as valid for a clean shutdown. This must be the last change to the store.
    pub(crate) fn stamp(&self) -> io::Result<()> {
        if let Some(stamps) = self.stamps()? {
            let file = self.disk.open(&self.path())?;
            file.write_at(STAMPS_AT, &stamps)?;
            file.sync()?;
        }
        Ok(())
    }

    /// Durably records that queues are being removed, or restarted at offset 0. Call this before their files change, and
    /// either after removing them from the table or under the dispatch lock. `stored_ms_at` reads the store timestamp of
    /// the record at a log offset.
    #[cold]
    pub(crate) fn note_removed(
        &self,
        files: &QueueFiles,
        queues: &[Arc<Queue>],
        stored_ms_at: &dyn Fn(i64) -> Option<i64>,
    ) -> io::Result<()> {
        if queues.is_empty() {
            return Ok(());
        }
        let last_record = |queue: &Arc<Queue>| {
            let log_offset = queue.last_entry(files).ok()??.log_offset;
            Some(LastRecord { log_offset, store_timestamp_ms: stored_ms_at(log_offset)? })
        };
        let last_records: Vec<_> = queues.iter().map(last_record).collect();
        let state = &mut *self.state.lock();
        state.generation += queues.len() as u64;
        for (queue, last) in queues.iter().zip(last_records) {
            state.removed.insert((queue.topic.clone(), queue.queue_id), last, state.generation);
        }
        self.write_removed(state)?;
        if state.outdated_count == 0 {
            self.overwrite(VERSION_AT, &AMENDED_VERSION.to_be_bytes())?;
        }
        state.outdated_count += queues.len() as u64;
        Ok(())
    }

    /// The queues that were removed recently.
    pub(crate) fn removed(&self) -> RemovedQueues {
        self.state.lock().removed.clone()
    }

    /// Forgets the last records of removed queues that the log no longer has, before others take their place.
    pub(crate) fn forget_removed_records(&self, is_gone: &dyn Fn(LastRecord) -> bool) -> io::Result<()> {
        let state = &mut *self.state.lock();
        if state.removed.forget_records(is_gone) { self.write_removed(state) } else { Ok(()) }
    }

    /// Forgets the removals that recovery no longer needs. No snapshot from before generation `seen` may be in place.
    pub(crate) fn trim_removed(&self, seen: u64, may_be_scanned: &dyn Fn(LastRecord) -> bool) -> io::Result<()> {
        let state = &mut *self.state.lock();
        if state.removed.trim(seen, may_be_scanned) { self.write_removed(state) } else { Ok(()) }
    }

    /// A full disk must not prevent a deletion, so a failure only costs the snapshot.
    fn write_removed(&self, state: &mut State) -> io::Result<()> {
        state.removed.write(&*self.disk, &self.options.root).or_else(|error| {
            tracing::warn!(%error, "cannot write raptormq.removed; a start after a crash will take longer");
            self.invalidate(state)
        })
    }

    /// Invalidates the file, before queue files change in another way that the log does not record.
    pub(crate) fn forget(&self) -> io::Result<()> {
        self.invalidate(&mut self.state.lock())
    }

    fn invalidate(&self, state: &mut State) -> io::Result<()> {
        state.generation += 1;
        state.generation_min = state.generation;
        if state.valid_min.take().is_none() {
            return Ok(());
        }
        self.write_void()
    }

    /// Invalidates a file that was not trusted at startup.
    pub(crate) fn void(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        state.valid_min = None;
        self.write_void()
    }

    fn write_void(&self) -> io::Result<()> {
        self.overwrite(LOCK_STAMP_AT, &0_u64.to_be_bytes())
    }

    /// Durably changes a field that the CRC does not cover, if there is a file.
    fn overwrite(&self, at: u64, field: &[u8]) -> io::Result<()> {
        let file = match self.disk.open(&self.path()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            file => file?,
        };
        if file.len() < BODY_AT as u64 {
            return Ok(());
        }
        file.write_at(at, field)?;
        file.sync()
    }

    /// Fills the table from the file, if the file is trusted and matches the log. Changes nothing on disk.
    pub(crate) fn load(
        &self,
        loading: &Loading<'_>,
        left: LastShutdown,
        is_same_log: impl FnOnce(LogEnds) -> bool,
    ) -> Option<LoadedTails> {
        let table = loading.table;
        let removed = RemovedQueues::read(&*self.disk, &self.options.root);
        self.state.lock().removed = removed.clone().unwrap_or_default();
        // The snapshot does not cover queue extensions.
        if self.options.ext_enabled {
            return None;
        }
        // On any problem, fall back to the queues' own files.
        let bytes = self.disk.read(&self.path(), FILE_BYTES_MAX).ok()?;
        let (head, body) = bytes.split_at_checked(BODY_AT)?;
        let lock_at = LOCK_STAMP_AT as usize;
        let is_stamped = head[lock_at..] == left.lock.filter(|stamp| *stamp != 0)?.to_be_bytes()
            && (left.has_crashed || head[STAMPS_AT as usize..lock_at] == self.stamps().ok()??);
        let is_amended = left.has_crashed && head[8..12] == AMENDED_VERSION.to_be_bytes();
        let is_ours = &head[..8] == MAGIC && (is_amended || head[8..12] == VERSION.to_be_bytes());
        if !is_ours || !is_stamped || head[12..16] != crc32fast::hash(body).to_be_bytes() {
            return None;
        }
        let mut reader = Reader(body);
        let ends = LogEnds { min: reader.i64()?, last_record: reader.i64()?, end: reader.i64()? };
        if !is_same_log(ends) || reader.i64()? != self.options.queue_file_bytes as i64 {
            return None;
        }
        let count = reader.i64()?;
        let removed = if is_amended { removed? } else { RemovedQueues::default() };
        let mut outdated: Vec<QueueName> = removed.names().cloned().collect();
        let mut queues = Vec::new();
        let mut topic = "";
        for _ in 0..count {
            let queue = reader.queue(&mut topic)?;
            if is_amended && removed.contains(topic, queue.queue_id) {
                continue;
            }
            // The removal of an empty LMQ is recorded with its end.
            let may_be_removed = left.has_crashed && is_lmq(topic) && table.lmq_ends.get(topic) >= queue.max.max(1);
            if may_be_removed { outdated.push((topic.into(), queue.queue_id)) } else { queues.push(queue) }
        }
        if left.has_crashed && !self.have_directories(&queues) {
            return None;
        }
        for of_topic in queues.chunk_by(|one, other| one.topic == other.topic) {
            let tails = of_topic.iter().map(|queue| (queue.queue_id, queue.min, queue.max, queue.last));
            table.fill(of_topic[0].topic, tails).ok()?;
        }
        if ends.min < loading.log_min {
            loading.follow_log().ok()?;
        }
        let mut loaded = LoadedTails { log: ends, reloaded: Vec::new(), leftovers: Vec::new() };
        for (topic, queue_id) in outdated {
            loading.load_one(&topic, queue_id, &mut loaded.leftovers).ok()?;
            loaded.reloaded.extend(table.get(&topic, queue_id));
        }
        let mut state = self.state.lock();
        state.valid_min = Some(ends.min);
        state.outdated_count = removed.names().count() as u64;
        Some(loaded)
    }

    /// Topic and id of the queues that had messages, if the file was written when the log ended at `log_end`.
    pub(crate) fn filled_at(&self, log_end: i64) -> Option<HashSet<(String, i32)>> {
        let bytes = self.disk.read(&self.path(), FILE_BYTES_MAX).ok()?;
        let (head, body) = bytes.split_at_checked(BODY_AT)?;
        let (mut reader, mut topic) = (Reader(body), "");
        let [_, _, end, _, count] = [(); 5].map(|()| reader.i64());
        if head[12..16] != crc32fast::hash(body).to_be_bytes() || end != Some(log_end) {
            return None;
        }
        let queues: Vec<_> = (0..count?).map(|_| reader.queue(&mut topic)).collect::<Option<_>>()?;
        Some(
            queues.iter().filter(|queue| queue.max > 0).map(|queue| (queue.topic.to_owned(), queue.queue_id)).collect(),
        )
    }

    /// Where the log began when the file was written.
    pub(crate) fn log_min(&self) -> Option<i64> {
        let mut field = [0; size_of::<i64>()];
        self.disk.open_to_read(&self.path()).ok()?.read_at(BODY_AT as u64, &mut field).ok()?;
        Some(i64::from_be_bytes(field))
    }

    /// See [`Preflight::served_until`](crate::Unopened::served_until); `lock` as in [`LastShutdown`].
    pub(crate) fn served_until(&self, lock: Option<u64>) -> Option<i64> {
        let mut head = [0; BODY_AT + 3 * size_of::<i64>()];
        self.disk.open(&self.path()).ok()?.read_at(0, &mut head).ok()?;
        let mut reader = Reader(&head[STAMPS_AT as usize..]);
        let was_stopped = reader.array::<16>()? != [0; 16];
        if lock == Some(u64::from_be_bytes(reader.array()?)) {
            return Some(i64::MAX);
        }
        let ends = LogEnds { min: reader.i64()?, last_record: reader.i64()?, end: reader.i64()? };
        Some(if was_stopped { ends.end } else { ends.last_record.saturating_add(1) })
    }

    /// Whether there is a directory for every topic that has entries.
    fn have_directories(&self, queues: &[QueueTail<'_>]) -> bool {
        let Ok(listing) = self.disk.list(&self.queues_directory()) else { return false };
        let topics: HashSet<&str> =
            listing.iter().filter(|dir_entry| dir_entry.is_folder).map(|dir_entry| dir_entry.name.as_str()).collect();
        queues.iter().all(|queue| queue.max == 0 || topics.contains(queue.topic))
    }
}

/// Reads fields of the file; `None` at its end.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(taken)
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.first_chunk().copied()
    }

    fn i64(&mut self) -> Option<i64> {
        self.array().map(i64::from_be_bytes)
    }

    fn queue(&mut self, topic: &mut &'a str) -> Option<QueueTail<'a>> {
        let len = u16::from_be_bytes(self.array()?);
        if len > 0 {
            *topic = std::str::from_utf8(self.take(len.into())?).ok()?;
        }
        Some(QueueTail {
            topic,
            queue_id: i32::from_be_bytes(self.array()?),
            min: self.i64()?,
            max: self.i64()?,
            last: QueueEntry::decode(&self.array::<ENTRY_BYTES>()?),
        })
    }
}
