//! The index, which finds messages by topic and key.
//!
//! A turn's keys are added in memory to the file being filled. The background thread writes entries in runs, and slots
//! periodically. [`format`] defines the layout, [`file`] handles one file, and [`load`] handles startup. Only hashes
//! are compared here; the caller compares the actual keys.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use crate::disk::{Disk, LogFile};
use crate::options::StoreOptions;

mod clean;
mod file;
pub(crate) mod format;
mod load;
mod page;
mod sync_point;
mod truncate;

use file::{IndexFile, read_entry};
pub(crate) use file::{Keys, Records};
use format::{Entry, Header, Layout, index_hash};
use sync_point::SyncPoint;

/// When this many bytes of entries are unwritten, the appending thread writes them out itself.
const UNWRITTEN_BYTES_MAX: usize = 256 << 10;
/// Maximum entries that a query examines, each of which is a read. A chain has about four entries if keys differ, but
/// can span the whole file if they do not.
const QUERY_ENTRIES_MAX: usize = 200_000;
/// Entries have their time in whole seconds, rounded down.
const TIME_UNIT_MS: i64 = 1000;

/// All index files of a store.
pub(crate) struct Index {
    disk: Arc<dyn Disk>,
    options: Arc<StoreOptions>,
    layout: Layout,
    state: Mutex<State>,
    /// Held while a file is created or its slots are written, which happens without `state`. Taken before `state`.
    writing: Mutex<()>,
}

#[derive(Default)]
struct State {
    /// Oldest first. The last one is being filled, unless it is full; those before it are only read.
    files: Vec<IndexFile>,
    /// How many of the first files are full, written and released.
    finished: usize,
    /// How many of the first files are durable.
    synced: usize,
    /// Number of files deleted since the store was opened.
    deleted: usize,
    /// The keys that recovery must not add again.
    resume: Resume,
    /// The last file, once its name was created durable.
    settled: Option<PathBuf>,
    sync_point: Option<SyncPoint>,
}

impl State {
    /// Writes the next change of the first unfinished file, and releases the lock meanwhile. Returns the page from
    /// which to continue, if any.
    fn write_change(state: &mut MutexGuard<'_, State>, from: usize) -> io::Result<Option<usize>> {
        let Some(change) = state.first_unfinished().take_change(from) else { return Ok(None) };
        let outcome = MutexGuard::unlocked_fair(state, || change.write());
        state.first_unfinished().note_written(change, outcome)
    }

    /// The file must exist. It stays the same for the holder of `writing`, though files before it may be deleted.
    fn first_unfinished(&mut self) -> &mut IndexFile {
        &mut self.files[self.finished]
    }
}

/// Where indexing resumes when records are replayed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Resume {
    /// Log offset of the last indexed record. All earlier records are completely indexed.
    pub(crate) log_offset: i64,
    /// How many of that record's keys have an entry.
    pub(crate) keys: usize,
}

/// The locked index, for adding a turn's keys.
pub(crate) struct IndexWriter<'a> {
    index: &'a Index,
    state: MutexGuard<'a, State>,
}

/// The result of a query.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyMatches {
    /// Log offsets of the records with a matching key hash, newest first.
    pub(crate) log_offsets: Vec<i64>,
    /// Store timestamp of the newest entry of the index.
    pub(crate) last_timestamp_ms: i64,
    /// Log offset of the newest entry of the index.
    pub(crate) last_log_offset: i64,
}

/// A query: a hash of `topic#key`, and a range of store timestamps.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyQuery {
    pub(crate) java_hash: i32,
    pub(crate) begin_ms: i64,
    pub(crate) end_ms: i64,
    pub(crate) count_max: usize,
}

impl Index {
    /// Takes the lock for a turn.
    pub(crate) fn writer(&self) -> IndexWriter<'_> {
        IndexWriter { index: self, state: self.state.lock() }
    }

    /// Writes the unwritten entries, creating files as needed. `slots` selects whether to write the changed slots of
    /// the file being filled too. Those of full files are always written, and their memory is freed.
    pub(crate) fn write(&self, slots: bool) -> io::Result<()> {
        let _writing = self.writing.lock();
        while !self.write_entries()? {
            self.make_file()?;
        }
        self.write_slots(slots)
    }

    /// Writes the unwritten entries of existing files. Returns whether none remain.
    fn write_entries(&self) -> io::Result<bool> {
        let state = &mut *self.state.lock();
        for file in &mut state.files[state.finished..] {
            if !file.write_entries()? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Writes slots and headers; see [`write`](Index::write). A write may wait for a busy disk, so it does not hold
    /// the lock that appends need.
    fn write_slots(&self, slots: bool) -> io::Result<()> {
        let mut state = self.state.lock();
        let mut from = 0;
        loop {
            let finished = state.finished;
            let Some(file) = state.files.get_mut(finished) else { return Ok(()) };
            let is_due = slots || file.is_full() || !file.has_header;
            // Keys may have been added meanwhile, possibly to a file that does not exist yet.
            if !is_due || !file.write_entries()? {
                return Ok(());
            }
            let next = State::write_change(&mut state, from)?;
            let file = state.first_unfinished();
            match next {
                Some(next) => from = next,
                None if !file.is_full() => return Ok(()),
                None => {
                    // Earlier pages may have changed before the file became full. If so, scan all pages again.
                    if file.is_header_written {
                        file.release();
                        state.finished += 1;
                    }
                    from = 0;
                }
            }
        }
    }

    /// Creates the first file that does not exist yet. The lock that I/O threads take is not held during disk I/O.
    fn make_file(&self) -> io::Result<()> {
        let query = self.state.lock().files.iter().find(|file| file.file.is_none()).map(|file| file.path.clone());
        if let Some(path) = query {
            let made = IndexFile::make(&*self.disk, &path, self.layout)?;
            // Unwritten files are never deleted, so it is still in the list.
            if let Some(file) = self.state.lock().files.iter_mut().find(|file| file.path == path) {
                file.file = Some(made);
            }
        }
        Ok(())
    }

    /// Writes the unwritten entries if there are many, creating files as needed.
    pub(crate) fn write_if_overdue(&self) -> io::Result<()> {
        let is_overdue = self.writer().is_overdue();
        if is_overdue { self.write(false) } else { Ok(()) }
    }

    /// The variant for I/O threads, which leaves creating files to the background thread.
    pub(crate) fn write_entries_if_overdue(&self) -> io::Result<()> {
        let is_overdue = self.writer().is_overdue();
        if is_overdue { self.write_entries().map(drop) } else { Ok(()) }
    }

    /// Syncs files that became full. Returns the store timestamp of the last full file's last entry, if there is one.
    pub(crate) fn sync_full(&self) -> io::Result<Option<i64>> {
        let (due, full_until) = {
            let state = self.state.lock();
            let full = &state.files[..state.finished];
            let due: Vec<_> = full.iter().skip(state.synced).filter_map(|file| file.file.clone()).collect();
            (due, (state.finished, full.last().map(|file| file.header.end_ms)))
        };
        self.sync_files(&due)?;
        self.state.lock().synced = full_until.0;
        Ok(full_until.1)
    }

    /// Ensures that every key is in a file whose name is durable, so that crash recovery finds the index and knows
    /// where to resume it.
    pub(crate) fn settle(&self) -> io::Result<()> {
        self.write(false)?;
        let (path, file) = {
            let state = self.state.lock();
            let Some(last) = state.files.last().filter(|last| state.settled.as_ref() != Some(&last.path)) else {
                return Ok(());
            };
            (last.path.clone(), last.file.clone())
        };
        self.sync_files(&file.into_iter().collect::<Vec<_>>())?;
        self.state.lock().settled = Some(path);
        Ok(())
    }

    /// Writes and syncs everything.
    pub(crate) fn close(&self) -> io::Result<()> {
        self.write(true)?;
        let current = self.state.lock().files.last().and_then(|file| file.file.clone());
        self.sync_files(&current.into_iter().collect::<Vec<_>>())
    }

    fn sync_files(&self, files: &[Arc<dyn LogFile>]) -> io::Result<()> {
        if files.is_empty() {
            return Ok(());
        }
        files.iter().try_for_each(|file| file.sync())?;
        self.disk.sync_folder(&self.directory())
    }

    /// Looks for a key in the files whose time overlaps, newest first.
    pub(crate) fn query(&self, query: &KeyQuery) -> io::Result<KeyMatches> {
        let mut found = KeyMatches::default();
        let key_hash = index_hash(query.java_hash);
        let mut budget = QUERY_ENTRIES_MAX;
        let numbers = {
            let state = self.state.lock();
            if let Some(last) = state.files.iter().rev().find(|file| file.header.next_entry > 1) {
                found.last_timestamp_ms = last.header.end_ms;
                found.last_log_offset = last.header.end_offset;
            }
            state.deleted..state.deleted + state.files.len()
        };
        for number in numbers.rev() {
            let Some(chain) = self.chain(number, key_hash)? else { break };
            let header = chain.header;
            if header.next_entry > 1 && header.begin_ms <= query.end_ms && header.end_ms >= query.begin_ms {
                chain.collect(query, key_hash, &mut budget, &mut found.log_offsets)?;
            }
            let is_enough = found.log_offsets.len() >= query.count_max || budget == 0;
            if is_enough || (header.next_entry > 1 && header.begin_ms < query.begin_ms) {
                break;
            }
        }
        Ok(found)
    }

    /// Collects the in-memory head of a slot's chain under the lock; the rest is read without it. Files are numbered
    /// from the first one at startup.
    fn chain(&self, number: usize, key_hash: i32) -> io::Result<Option<Chain>> {
        let mut state = self.state.lock();
        let Some(number) = number.checked_sub(state.deleted) else { return Ok(None) };
        let finished = number < state.finished;
        let Some(file) = state.files.get_mut(number) else { return Ok(None) };
        let slot = file.layout.slot_of(key_hash);
        let mut next = if finished { read_slot(file, slot)? } else { file.slot(slot)? };
        let mut in_memory = Vec::new();
        while let Some(entry) = file.unwritten_entry(next).filter(|_| next > 0) {
            in_memory.push(entry);
            next = if entry.previous < next { entry.previous } else { 0 };
        }
        Ok(Some(Chain { layout: file.layout, header: file.header, file: file.file.clone(), in_memory, next }))
    }

    fn directory(&self) -> PathBuf {
        self.options.root.join("index")
    }
}

/// The slot of a file whose pages are not kept in memory.
fn read_slot(file: &IndexFile, slot: u32) -> io::Result<u32> {
    let mut bytes = [0; 4];
    match &file.file {
        Some(on_disk) => on_disk.read_at(file.layout.slot_at(slot), &mut bytes)?,
        None => return Ok(0),
    }
    let number = u32::from_be_bytes(bytes);
    Ok(if number < file.header.next_entry { number } else { 0 })
}

/// The entries of a slot, newest first.
struct Chain {
    layout: Layout,
    header: Header,
    file: Option<Arc<dyn LogFile>>,
    in_memory: Vec<Entry>,
    /// Number of the first entry after those in memory, 0 when there is none.
    next: u32,
}

impl Chain {
    /// Adds the log offsets of the entries that match the query.
    fn collect(self, query: &KeyQuery, key_hash: i32, budget: &mut usize, into: &mut Vec<i64>) -> io::Result<()> {
        let in_memory = self.in_memory.len().min(*budget);
        for entry in &self.in_memory[..in_memory] {
            if into.len() >= query.count_max || !self.visit(entry, query, key_hash, into) {
                return Ok(());
            }
        }
        *budget -= in_memory;
        let Some(file) = &self.file else { return Ok(()) };
        let mut number = self.next;
        while number > 0 && into.len() < query.count_max && *budget > 0 {
            let entry = read_entry(&**file, self.layout, number)?;
            if !self.visit(&entry, query, key_hash, into) {
                return Ok(());
            }
            // A chain leads to older entries only; one that does not is damaged.
            number = if entry.previous < number { entry.previous } else { 0 };
            *budget -= 1;
        }
        Ok(())
    }

    /// Adds the entry's log offset if it matches. Returns whether older entries can still match.
    fn visit(&self, entry: &Entry, query: &KeyQuery, key_hash: i32, into: &mut Vec<i64>) -> bool {
        if entry.seconds < 0 {
            return false;
        }
        let from_ms = self.header.begin_ms + i64::from(entry.seconds) * TIME_UNIT_MS;
        // The entry's time is rounded down, so the message may have been stored at any time in that second.
        let is_in_time = from_ms <= query.end_ms && from_ms + TIME_UNIT_MS > query.begin_ms;
        if entry.key_hash == key_hash && is_in_time {
            into.push(entry.log_offset);
        }
        from_ms + TIME_UNIT_MS > query.begin_ms
    }
}

impl IndexWriter<'_> {
    /// Prefetches the slots of a turn's keys. They are scattered in memory, and serial cache misses would cost more
    /// than the rest of the insertion.
    pub(crate) fn fetch(&self, java_hashes: &[i32]) {
        let Some(file) = self.state.files.last().filter(|_| java_hashes.len() > 1) else { return };
        let near = java_hashes.iter().map(|java_hash| file.near(index_hash(*java_hash)));
        std::hint::black_box(near.fold(0, std::ops::BitXor::bitxor));
    }

    /// Adds a record's keys, given as Java's hashes of `topic#key`. A failure is only logged: the message is already in
    /// the log and can no longer be rejected.
    #[inline(always)]
    pub(crate) fn put(&mut self, java_hashes: &[i32], log_offset: i64, store_timestamp_ms: i64) {
        for java_hash in java_hashes {
            if self.state.files.last().is_none_or(IndexFile::is_full) {
                self.begin_file(store_timestamp_ms);
            }
            let Some(file) = self.state.files.last_mut() else { return };
            if let Err(error) = file.put(index_hash(*java_hash), log_offset, store_timestamp_ms) {
                not_indexed(file, log_offset, &error);
            }
        }
    }

    /// Adds the keys of a replayed record that the index does not have yet.
    pub(crate) fn replay(&mut self, java_hashes: &[i32], log_offset: i64, store_timestamp_ms: i64) {
        let Resume { log_offset: known, keys } = self.state.resume;
        let missing = match log_offset.cmp(&known) {
            std::cmp::Ordering::Less => &[],
            std::cmp::Ordering::Equal => java_hashes.get(keys..).unwrap_or_default(),
            std::cmp::Ordering::Greater => java_hashes,
        };
        self.put(missing, log_offset, store_timestamp_ms);
        if log_offset >= known {
            self.state.resume = Resume { log_offset, keys: java_hashes.len() };
        }
    }

    /// Whether so many entries are unwritten that the appending thread must write them.
    pub(crate) fn is_overdue(&self) -> bool {
        let unfilled = &self.state.files[self.state.finished..];
        unfilled.iter().map(IndexFile::unwritten_bytes).sum::<usize>() >= UNWRITTEN_BYTES_MAX
    }

    /// Starts a new file. It is created on disk when its first entries are written.
    #[cold]
    fn begin_file(&mut self, now_ms: i64) {
        let last = self.state.files.last().and_then(|file| file.path.file_name()).and_then(|name| name.to_str());
        let name = load::file_name(now_ms, last);
        self.state.files.push(IndexFile::new(self.index.directory().join(name), self.index.layout));
    }
}

#[cold]
fn not_indexed(file: &IndexFile, log_offset: i64, error: &io::Error) {
    tracing::error!(path = %file.path.display(), log_offset, %error, "cannot index a message key");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::faulty::{FaultKind, FaultPlan, FaultyDisk};
    use crate::disk::memory::MemoryDisk;

    #[test]
    fn keys_are_put_in_while_the_disk_hangs_in_making_a_file() {
        let disk = FaultyDisk::new(MemoryDisk::default(), None);
        let index = Index::load(Arc::new(disk.clone()), Arc::new(StoreOptions::new("/s")), &mut Vec::new()).unwrap();
        index.writer().put(&[1], 0, 0);
        disk.hang(true);
        std::thread::scope(|scope| {
            let writing = scope.spawn(|| index.write(false).unwrap());
            while disk.hanging().is_empty() {
                std::thread::yield_now();
            }
            // These puts would block if the creating thread held the lock.
            for number in 1..=(UNWRITTEN_BYTES_MAX / format::ENTRY_BYTES) as i64 {
                index.writer().put(&[1], number, 0);
            }
            index.write_entries_if_overdue().unwrap();
            assert!(!writing.is_finished());
            disk.hang(false);
        });
        assert_eq!(index.state.lock().files[0].unwritten_bytes(), 0);
    }

    #[test]
    fn keys_that_come_while_slots_are_written_are_found_in_the_files() {
        let disk = MemoryDisk::default();
        let options = StoreOptions { index_slots: 64 << 10, index_entries: 20_000, ..StoreOptions::new("/s") };
        let load = || Index::load(Arc::new(disk.clone()), Arc::new(options.clone()), &mut Vec::new()).unwrap();
        let index = load();
        // Spread over all pages like hashes, with a separate slot for each key.
        let hash = |number: i64| (number * 40_503 % i64::from(options.index_slots)) as i32;
        let numbers = 1..50_000;
        std::thread::scope(|scope| {
            let putting =
                scope.spawn(|| numbers.clone().for_each(|number| index.writer().put(&[hash(number)], number, 0)));
            while !putting.is_finished() {
                index.write(true).unwrap();
            }
        });
        index.close().unwrap();
        let read = load();
        assert_eq!(read.state.lock().files.len(), 3);
        for number in numbers {
            let query = KeyQuery { java_hash: hash(number), begin_ms: 0, end_ms: 0, count_max: 1 };
            assert_eq!(read.query(&query).unwrap().log_offsets, [number]);
        }
    }

    #[test]
    fn slots_and_header_are_written_again_after_any_failed_write() {
        let options = Arc::new(StoreOptions { index_slots: 4096, index_entries: 8, ..StoreOptions::new("/s") });
        let hashes = [1, 2500, 4095];
        let prepare = |plan| {
            let disk = FaultyDisk::new(MemoryDisk::default(), plan);
            let index = Index::load(Arc::new(disk.clone()), options.clone(), &mut Vec::new()).unwrap();
            index.writer().put(&[2], 1, 0);
            index.write(true).unwrap();
            index.writer().put(&hashes, 7, 0);
            (disk, index)
        };
        let calls = prepare(None).0.calls();
        // The entries, three pages and the header.
        for first in calls..calls + 5 {
            let (disk, index) = prepare(Some(FaultPlan { first, goes_on: false, kind: FaultKind::Full }));
            index.write(true).unwrap_err();
            index.close().unwrap();
            let read = Index::load(Arc::new(disk), options.clone(), &mut Vec::new()).unwrap();
            for java_hash in hashes {
                let query = KeyQuery { java_hash, begin_ms: 0, end_ms: 0, count_max: 1 };
                assert_eq!(read.query(&query).unwrap().log_offsets, [7], "after call {first} failed");
            }
        }
    }

    /// A file that runs `action` at the start of the first write at `at`.
    struct Interrupted<F> {
        file: Arc<dyn LogFile>,
        at: u64,
        action: Mutex<Option<F>>,
    }

    impl<F: FnOnce() + Send> LogFile for Interrupted<F> {
        fn len(&self) -> u64 {
            self.file.len()
        }

        fn write_at(&self, at: u64, bytes: &[u8]) -> io::Result<()> {
            let action = self.action.lock().take_if(|_| at == self.at);
            if let Some(action) = action {
                action();
            }
            self.file.write_at(at, bytes)
        }

        fn read_at(&self, at: u64, into: &mut [u8]) -> io::Result<()> {
            self.file.read_at(at, into)
        }

        fn view(&self, at: u64, len: usize) -> io::Result<bytes::Bytes> {
            self.file.view(at, len)
        }

        fn zero(&self, at: u64, len: u64) -> io::Result<()> {
            self.file.zero(at, len)
        }

        fn sync(&self) -> io::Result<()> {
            self.file.sync()
        }
    }

    #[test]
    fn files_are_filled_and_deleted_during_a_write_of_slots_or_header() {
        let options = Arc::new(StoreOptions { index_slots: 4096, index_entries: 4, ..StoreOptions::new("/s") });
        // The header, and the page of slots 2500 and 2501.
        for at in [0, 8192] {
            let disk = MemoryDisk::default();
            let load = || Index::load(Arc::new(disk.clone()), options.clone(), &mut Vec::new()).unwrap();
            let index = Arc::new(load());
            // The fourth key starts the second file.
            index.writer().put(&[1, 2, 3, 4], 1, 0);
            index.write(true).unwrap();
            index.sync_full().unwrap();
            index.writer().put(&[2500], 7, 0);
            let shared = index.clone();
            let action = Mutex::new(Some(move || {
                assert!(!shared.state.is_locked(), "appends would wait for the write at {at}");
                shared.writer().put(&[2501, 5], 7, 0);
                shared.delete_before(7).unwrap();
            }));
            let file = index.state.lock().files[1].file.clone().unwrap();
            index.state.lock().files[1].file = Some(Arc::new(Interrupted { file, at, action }));
            index.write(true).unwrap();
            index.close().unwrap();
            let read = load();
            assert_eq!(read.state.lock().files.len(), 2);
            for java_hash in [2500, 2501, 5] {
                let query = KeyQuery { java_hash, begin_ms: 0, end_ms: 0, count_max: 1 };
                assert_eq!(read.query(&query).unwrap().log_offsets, [7], "key {java_hash}, write at {at}");
            }
        }
    }

    #[test]
    fn files_that_are_only_in_memory_yet_can_be_cut_off() {
        struct ShorterLog;
        impl Records for ShorterLog {
            fn keys_at(&self, _log_offset: i64) -> Keys {
                Keys::Nothing
            }
        }
        let options = StoreOptions { index_slots: 8, index_entries: 4, ..StoreOptions::new("/s") };
        let index = Index::load(Arc::new(MemoryDisk::default()), Arc::new(options), &mut Vec::new()).unwrap();
        index.writer().put(&[1], 0, 1);
        index.write(true).unwrap();
        (1..5).for_each(|number| index.writer().put(&[1], number, 1));
        assert_eq!(index.state.lock().files.len(), 2);
        index.cut(1, &ShorterLog).unwrap();
        assert_eq!(index.state.lock().files.len(), 1);
    }
}
