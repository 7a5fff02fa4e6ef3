//! The files of all consume queues: `consumequeue/<topic>/<queue id>/<start in bytes, 20 digits>`, and the same under
//! `batchconsumequeue` for batch queues. Entries are named by their position.
//!
//! A queue keeps no descriptor and no mapping. A small [cache](super::open_files) holds the files that were used last,
//! so that 50,000 queues cost no more descriptors than one.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use smol_str::SmolStr;

use super::Queue;
use super::changes::Changes;
use super::lite::{self, links::LinkFiles};
use super::open_files::{FileKey, OpenFiles};
use super::sums::Sums;
use crate::base::entry::{QueueEntry, QueueType};
use crate::base::layout::file_start;
use crate::base::read_mode::ReadMode;
use crate::disk::unreadable::{Salvager, is_unreadable};
use crate::disk::{Disk, LogFile, Space};
use crate::options::StoreOptions;

/// Up to this many file names are probed; for more, the directory is listed.
const PROBED_MAX: i64 = 64;
/// Up to this many written files are synced one by one. For more, one sync of the file system is cheaper.
const SYNC_SINGLY_MAX: usize = 16;
/// Further files that cannot be read are not examined. A reader that waits repeats its read.
const FAILED_READS_MAX: usize = 64;

/// The files of all queues.
pub(crate) struct QueueFiles {
    disk: Arc<dyn Disk>,
    simple: Location,
    batch: Location,
    /// Extensions of simple queues. Their files are keyed by the queue's serial number with the [`EXT`] bit set.
    ext: Location,
    /// The entries of all lite topics.
    pub(crate) links: LinkFiles,
    pub(super) sums: Sums,
    open: OpenFiles,
    unsynced: Mutex<Unsynced>,
    /// Whether one sync of the file system can replace the syncs of many files.
    can_sync_all: bool,
    has_failed_deletion: AtomicBool,
    /// The topic, the queue id and the first position of each file that the device has failed to read.
    failed_reads: Mutex<BTreeSet<(SmolStr, i32, i64)>>,
}

/// The directory and file size of one type of queue.
struct Location {
    directory: PathBuf,
    /// Bytes of a file, whole entries.
    file_bytes: i64,
}

/// Distinguishes a queue's extension files from its entry files.
const EXT: u64 = 1 << 63;

/// The writes since the last sync.
#[derive(Default)]
struct Unsynced {
    /// At most [`SYNC_SINGLY_MAX`] files; when there are more, or one is new, `everything` is set instead.
    files: HashMap<FileKey, Arc<dyn LogFile>>,
    /// Used instead of `files`, without a limit, if the file system cannot be synced as a whole.
    changes: Changes,
    everything: bool,
    bytes: u64,
}

impl QueueFiles {
    pub(crate) fn new(disk: Arc<dyn Disk>, options: &StoreOptions) -> QueueFiles {
        let location = |queue_type: QueueType, file_bytes: u64| {
            assert!(file_bytes.is_multiple_of(queue_type.entry_bytes() as u64), "an entry must not span two files");
            Location { directory: options.queues_directory(queue_type), file_bytes: file_bytes as i64 }
        };
        let directories = [QueueType::Simple, QueueType::Batch].map(|queue_type| options.queues_directory(queue_type));
        let lite_directory = options.queues_directory(QueueType::Simple).join(lite::DIRECTORY);
        let links_per_file = options.queue_file_bytes / QueueType::Simple.entry_bytes() as u64;
        QueueFiles {
            links: LinkFiles::new(disk.clone(), lite_directory, links_per_file as i64),
            can_sync_all: directories.iter().all(|directory| disk.can_sync_all(directory)),
            disk,
            simple: location(QueueType::Simple, options.queue_file_bytes),
            batch: location(QueueType::Batch, options.batch_queue_file_bytes),
            ext: Location {
                directory: options.root.join("consumequeue_ext"),
                file_bytes: options.ext_file_bytes as i64,
            },
            sums: Sums::default(),
            open: OpenFiles::new(),
            unsynced: Mutex::default(),
            has_failed_deletion: AtomicBool::new(false),
            failed_reads: Mutex::default(),
        }
    }

    fn location(&self, queue_type: QueueType) -> &Location {
        match queue_type {
            QueueType::Simple => &self.simple,
            QueueType::Batch => &self.batch,
        }
    }

    /// Directory of all queues of a type.
    pub(crate) fn directory(&self, queue_type: QueueType) -> &Path {
        &self.location(queue_type).directory
    }

    /// Entries of a file.
    pub(crate) fn entries_per_file(&self, queue_type: QueueType) -> i64 {
        self.location(queue_type).file_bytes / queue_type.entry_bytes() as i64
    }

    /// Bytes of a file.
    pub(crate) fn file_bytes(&self, queue_type: QueueType) -> i64 {
        self.location(queue_type).file_bytes
    }

    /// Directory of a queue.
    pub(crate) fn queue_directory(&self, queue: &Queue) -> PathBuf {
        self.directory(queue.queue_type).join(&*queue.topic).join(queue.queue_id.to_string())
    }

    fn path(&self, queue: &Queue, file_start: i64) -> PathBuf {
        self.queue_directory(queue).join(format!("{file_start:020}"))
    }

    /// Start of the file that holds the entry, in bytes.
    fn file_start(&self, queue: &Queue, position: i64) -> i64 {
        position / self.entries_per_file(queue.queue_type) * self.file_bytes(queue.queue_type)
    }

    /// The entry's byte offset in its file, and the number of entries from it to the end of the file.
    fn within_file(&self, queue: &Queue, position: i64) -> (u64, usize) {
        let entries = self.entries_per_file(queue.queue_type);
        let within = position % entries;
        (within as u64 * queue.queue_type.entry_bytes() as u64, (entries - within) as usize)
    }

    /// The file and byte offset of an entry, for error messages.
    pub(crate) fn place_of(&self, queue: &Queue, position: i64) -> (PathBuf, u64) {
        (self.path(queue, self.file_start(queue, position)), self.within_file(queue, position).0)
    }

    /// Position of the first entry that has a file; `None` when there is no file.
    pub(crate) fn first_position(&self, queue: &Queue) -> io::Result<Option<i64>> {
        let listing = self.disk.list(&self.queue_directory(queue))?;
        let first = listing.iter().filter_map(|dir_entry| file_start(&dir_entry.name)).min();
        Ok(first.map(|start| start / queue.queue_type.entry_bytes() as i64))
    }

    /// Reads as many entries as fit into `into` and remain in the file, and returns their number. Returns `WouldBlock`
    /// if `mode` forbids a necessary disk read.
    pub(crate) fn read(&self, queue: &Queue, position: i64, into: &mut [u8], mode: ReadMode) -> io::Result<usize> {
        if queue.is_lite {
            return queue.read_links(&self.links, position, into, mode);
        }
        let entry_bytes = queue.queue_type.entry_bytes();
        let (at, entries_left) = self.within_file(queue, position);
        let count = entries_left.min(into.len() / entry_bytes);
        let file = self.open(queue, self.file_start(queue, position))?;
        let into = &mut into[..count * entry_bytes];
        match mode {
            ReadMode::Disk => {
                file.read_at(at, into).inspect_err(|error| self.note_failed_read(queue, position, error))?
            }
            ReadMode::Memory if file.read_cached_at(at, into)? => {}
            ReadMode::Memory => return Err(io::ErrorKind::WouldBlock.into()),
        }
        Ok(count)
    }

    #[cold]
    fn note_failed_read(&self, queue: &Queue, position: i64, error: &io::Error) {
        let first = position - position % self.entries_per_file(queue.queue_type);
        let mut failed_reads = self.failed_reads.lock();
        if is_unreadable(error) && failed_reads.len() < FAILED_READS_MAX {
            failed_reads.insert((queue.topic.clone(), queue.queue_id, first));
        }
    }

    /// The files that the device has failed to read since the last call, by topic, queue id and first position.
    pub(crate) fn take_failed_reads(&self) -> BTreeSet<(SmolStr, i32, i64)> {
        std::mem::take(&mut *self.failed_reads.lock())
    }

    /// The entries that touch unreadable pages, in the file that begins at a position.
    pub(crate) fn unreadable_entries(&self, queue: &Queue, first: i64) -> io::Result<Vec<Range<i64>>> {
        let file = self.open(queue, self.file_start(queue, first))?;
        let holes = Salvager::new(&*file).read(0, file.len() as usize)?.holes;

        let entry_bytes = queue.queue_type.entry_bytes();
        let positions = |hole: Range<usize>| {
            first + (hole.start / entry_bytes) as i64..first + hole.end.div_ceil(entry_bytes) as i64
        };
        Ok(holes.into_iter().map(positions).collect())
    }

    /// A number that changes when files are removed or entries are erased. What was read meanwhile must be read again.
    pub(super) fn generation(&self) -> u64 {
        self.open.generation()
    }

    /// Whether the file of a written entry exists.
    pub(crate) fn has_file(&self, queue: &Queue, position: i64) -> io::Result<bool> {
        match self.open(queue, self.file_start(queue, position)) {
            Ok(file) => Ok(!file.is_empty()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Writes a run of entries, in one write for each file it touches.
    pub(crate) fn write(&self, queue: &Queue, mut position: i64, mut entries: &[u8]) -> io::Result<()> {
        let entry_bytes = queue.queue_type.entry_bytes();
        while !entries.is_empty() {
            let (at, entries_left) = self.within_file(queue, position);
            let (run, rest) = entries.split_at(entries.len().min(entries_left * entry_bytes));
            let file = self.open_or_create(queue, position)?;
            // The write of a part of a page reads that page first.
            file.write_at(at, run).inspect_err(|error| self.note_failed_read(queue, position, error))?;
            self.note_written(queue, (queue.serial, self.file_start(queue, position)), file, run.len());
            position += (run.len() / entry_bytes) as i64;
            entries = rest;
        }
        Ok(())
    }

    /// Rewrites the blank entries before a queue's first entry, if its file exists. A crash may have lost them, and the
    /// queue would then appear to end at the start of the file.
    pub(crate) fn restore_blanks(&self, queue: &Queue, first: i64) -> io::Result<()> {
        let count = first % self.entries_per_file(queue.queue_type);
        if count == 0 || !self.has_file(queue, first)? {
            return Ok(());
        }
        self.write(queue, first - count, &QueueEntry::BLANK.encode().repeat(count as usize))
    }

    /// Erases the entries in `from..end`, and removes the files after the one that contains `from`.
    pub(crate) fn cut(&self, queue: &Queue, from: i64, end: i64) -> io::Result<()> {
        let (entry_bytes, file_bytes) = (queue.queue_type.entry_bytes(), self.file_bytes(queue.queue_type));
        let (at, _) = self.within_file(queue, from);
        let mut file_start = self.file_start(queue, from);
        if at > 0 {
            let in_file = ((end - from) as u64 * entry_bytes as u64).min(file_bytes as u64 - at);
            let file = self.open(queue, file_start)?;
            self.open.removing(|_| false, || file.zero(at, in_file))?;
            self.note_written(queue, (queue.serial, file_start), file, in_file as usize);
            file_start += file_bytes;
        }
        while file_start < end * entry_bytes as i64 {
            self.delete(queue, file_start / file_bytes)?;
            self.note_name(&self.path(queue, file_start));
            file_start += file_bytes;
        }
        Ok(())
    }

    /// The numbers of a queue's files in a range. A short range is returned whole. A corrupt offset can produce a range
    /// too long to iterate.
    pub(crate) fn numbers(&self, queue: &Queue, range: Range<i64>) -> io::Result<Vec<i64>> {
        self.numbers_in(&self.queue_directory(queue), self.file_bytes(queue.queue_type), range)
    }

    /// Like `numbers`, for the extension files.
    pub(crate) fn ext_numbers(&self, queue: &Queue, range: Range<i64>) -> io::Result<Vec<i64>> {
        self.numbers_in(&self.ext_directory(queue), self.ext.file_bytes, range)
    }

    fn numbers_in(&self, directory: &Path, file_bytes: i64, range: Range<i64>) -> io::Result<Vec<i64>> {
        if range.end.saturating_sub(range.start) <= PROBED_MAX {
            return Ok(range.collect());
        }
        let listing = self.disk.list(directory)?;
        let numbers =
            listing.iter().filter_map(|dir_entry| file_start(&dir_entry.name)).map(|start| start / file_bytes);
        Ok(numbers.filter(|number| range.contains(number)).collect())
    }

    /// Removes a queue file by its number, counted from position 0. Returns whether it existed.
    pub(crate) fn delete(&self, queue: &Queue, number: i64) -> io::Result<bool> {
        let file_start = number * self.file_bytes(queue.queue_type);
        self.delete_file(queue, (queue.serial, file_start))
    }

    /// Returns whether the file existed.
    fn delete_file(&self, queue: &Queue, key: FileKey) -> io::Result<bool> {
        self.unsynced.lock().files.remove(&key);

        let path = self.path_of(queue, key);
        match self.open.removing(|open| open == key, || self.disk.remove(&path)) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// The size of an extension file in bytes.
    pub(crate) fn ext_file_bytes(&self) -> i64 {
        self.ext.file_bytes
    }

    fn ext_directory(&self, queue: &Queue) -> PathBuf {
        self.ext.directory.join(&*queue.topic).join(queue.queue_id.to_string())
    }

    fn ext_path(&self, queue: &Queue, file_start: i64) -> PathBuf {
        self.ext_directory(queue).join(format!("{file_start:020}"))
    }

    /// Fills `into` from one file of a queue's extension. `WouldBlock` as in [`QueueFiles::read`].
    pub(crate) fn read_ext(&self, queue: &Queue, at: i64, into: &mut [u8], mode: ReadMode) -> io::Result<()> {
        let within = at.rem_euclid(self.ext.file_bytes);
        let file_start = at - within;
        let file = self.open_at((queue.serial | EXT, file_start), || self.ext_path(queue, file_start))?;
        match mode {
            ReadMode::Disk => file.read_at(within as u64, into),
            ReadMode::Memory if file.read_cached_at(within as u64, into)? => Ok(()),
            ReadMode::Memory => Err(io::ErrorKind::WouldBlock.into()),
        }
    }

    /// Writes a run of bytes of a queue's extension.
    pub(crate) fn write_ext(&self, queue: &Queue, mut at: i64, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let within = at % self.ext.file_bytes;
            let file_start = at - within;
            let (run, rest) = bytes.split_at(bytes.len().min((self.ext.file_bytes - within) as usize));
            let key = (queue.serial | EXT, file_start);
            let file = match self.open_at(key, || self.ext_path(queue, file_start)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    let path = self.ext_path(queue, file_start);
                    let file = self.disk.create(&path, self.ext.file_bytes as u64, Space::Sparse)?;
                    self.keep_new(queue, key, &file);
                    file
                }
                result => result?,
            };
            file.write_at(within as u64, run)?;
            self.note_written(queue, key, file, run.len());
            at += run.len() as i64;
            bytes = rest;
        }
        Ok(())
    }

    /// Removes the queue's extension file with this number.
    pub(crate) fn delete_ext(&self, queue: &Queue, number: i64) -> io::Result<()> {
        let file_start = number * self.ext.file_bytes;
        self.delete_file(queue, (queue.serial | EXT, file_start)).map(drop)
    }

    /// Removes all files of a queue and closes their handles.
    pub(crate) fn remove(&self, queue: &Queue) -> io::Result<()> {
        if queue.is_deleted() {
            queue.give_up_files();
        }
        self.sums.remove(queue);

        let is_of_queue = |(serial, _): FileKey| serial & !EXT == queue.serial;
        self.unsynced.lock().files.retain(|key, _| !is_of_queue(*key));
        let removed = self.open.removing(is_of_queue, || self.disk.remove_folder(&self.queue_directory(queue)));
        self.note_name(&self.path(queue, 0));
        removed
    }

    pub(crate) fn note_failed_deletion(&self) {
        self.has_failed_deletion.store(true, Ordering::Release);
    }

    /// Before a queue's first write: removes the files that the failed deletion of an earlier queue with its name has
    /// left. A start would take their entries for this queue's. Those that recovery finds are the queue's own, and stay.
    #[cold]
    pub(super) fn remove_leftovers(&self, queue: &Queue) -> io::Result<()> {
        let has_leftovers = self.has_failed_deletion.load(Ordering::Acquire) && self.first_position(queue)?.is_some();
        if has_leftovers { self.remove(queue) } else { Ok(()) }
    }

    /// Removes the directory of a topic whose queues were removed.
    pub(crate) fn remove_topic(&self, topic: &str) -> io::Result<()> {
        if !super::table::is_directory_name(topic) || topic == lite::DIRECTORY {
            return Ok(());
        }
        self.disk.remove_folder(&self.simple.directory.join(topic))?;
        // An emptied queue continues with its serial number, so none of these files may stay open. A key names no topic.
        let is_extension = |(serial, _): FileKey| serial & EXT != 0;
        self.open.removing(is_extension, || self.disk.remove_folder(&self.ext.directory.join(topic)))?;
        self.disk.remove_folder(&self.batch.directory.join(topic))
    }

    /// Makes the next sync cover everything, because an earlier process may have died with unsynced writes.
    pub(crate) fn assume_unsynced(&self) {
        self.unsynced.lock().everything = true;
    }

    /// Bytes written since the last sync; the average per file if files are synced individually.
    pub(crate) fn unsynced_bytes(&self) -> u64 {
        let unsynced = self.unsynced.lock();
        unsynced.bytes / unsynced.changes.file_count().max(1)
    }

    /// Makes all earlier writes durable. After an error, the next call syncs everything.
    pub(crate) fn sync(&self) -> io::Result<()> {
        let unsynced = std::mem::take(&mut *self.unsynced.lock());
        let synced = if !self.can_sync_all {
            self.sync_changes(unsynced.changes, unsynced.everything)
        } else if unsynced.everything {
            self.sync_locations()
        } else {
            unsynced.files.values().try_for_each(|file| file.sync())
        };
        if synced.is_err() {
            let mut now = self.unsynced.lock();
            now.everything = true;
            now.bytes += unsynced.bytes;
        }
        synced
    }

    /// Syncs the file systems that hold the queues.
    fn sync_locations(&self) -> io::Result<()> {
        for location in [&self.simple, &self.batch] {
            match self.disk.sync_all(&location.directory) {
                // There may be queues of the other type only.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                synced => synced?,
            }
        }
        Ok(())
    }

    /// Syncs the changed files and directories individually, or all of them if `everything` is set.
    fn sync_changes(&self, mut changes: Changes, everything: bool) -> io::Result<()> {
        if everything {
            for location in [&self.simple, &self.batch, &self.ext] {
                changes.note_all(&*self.disk, &location.directory)?;
            }
        }
        changes.sync(&*self.disk)
    }

    fn path_of(&self, queue: &Queue, (serial, file_start): FileKey) -> PathBuf {
        if serial & EXT == 0 { self.path(queue, file_start) } else { self.ext_path(queue, file_start) }
    }

    /// Records that a file was created or removed, which is durable only together with its directories.
    fn note_name(&self, file: &Path) {
        let mut unsynced = self.unsynced.lock();
        if !self.can_sync_all {
            return unsynced.changes.note_name(file);
        }
        unsynced.everything = true;
        unsynced.files.clear();
    }

    fn note_written(&self, queue: &Queue, key: FileKey, file: Arc<dyn LogFile>, bytes: usize) {
        let mut unsynced = self.unsynced.lock();
        unsynced.bytes += bytes as u64;
        if unsynced.everything {
            return;
        }
        if !self.can_sync_all {
            return unsynced.changes.note_written(self.path_of(queue, key));
        }
        unsynced.files.insert(key, file);
        if unsynced.files.len() > SYNC_SINGLY_MAX {
            unsynced.everything = true;
            unsynced.files.clear();
        }
    }

    fn open(&self, queue: &Queue, file_start: i64) -> io::Result<Arc<dyn LogFile>> {
        self.open_at((queue.serial, file_start), || self.path(queue, file_start))
    }

    fn open_at(&self, key: FileKey, path: impl FnOnce() -> PathBuf) -> io::Result<Arc<dyn LogFile>> {
        self.open.get_or_open(key, || self.disk.open(&path()))
    }

    fn keep_new(&self, queue: &Queue, key: FileKey, file: &Arc<dyn LogFile>) {
        self.note_name(&self.path_of(queue, key));
        self.open.keep(key, file.clone());
    }

    /// The file of an entry that is to be written. A new file whose first entry is not this one is filled with blanks
    /// up to it, as RocketMQ does.
    fn open_or_create(&self, queue: &Queue, position: i64) -> io::Result<Arc<dyn LogFile>> {
        let file_start = self.file_start(queue, position);
        match self.open(queue, file_start) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            // A power failure interrupted the file's creation.
            Ok(file) if file.is_empty() => drop(self.delete(queue, file_start / self.file_bytes(queue.queue_type))?),
            result => return result,
        }
        let file_bytes = self.file_bytes(queue.queue_type) as u64;
        let file = self.disk.create(&self.path(queue, file_start), file_bytes, Space::Sparse)?;
        let (at, _) = self.within_file(queue, position);
        // Batch queue positions are not offsets, so a batch queue always starts at a file boundary.
        debug_assert!(at == 0 || queue.queue_type == QueueType::Simple, "a batch queue has no blanks");
        if at > 0 {
            file.write_at(0, &QueueEntry::BLANK.encode().repeat(at as usize / queue.queue_type.entry_bytes()))?;
        }
        self.keep_new(queue, (queue.serial, file_start), &file);
        Ok(file)
    }
}
