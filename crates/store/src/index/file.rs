//! One index file, and the unwritten data of the file being filled.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::format::{ENTRY_BYTES, Entry, HEADER_BYTES, Header, Layout, SLOT_BYTES, index_hash};
use super::page::{HEADER_SLOTS, PAGE_BYTES, PAGE_SLOTS, Page, extent, locate};
use crate::disk::{Disk, LogFile, Space, unless_full};

/// Pages of slots that are written at once.
const PAGES_AT_ONCE: usize = 16;

/// One index file. Entries that are already on disk can be read without a lock.
pub(crate) struct IndexFile {
    pub(crate) path: PathBuf,
    pub(crate) layout: Layout,
    /// `None` until the file is created for its first entries.
    pub(crate) file: Option<Arc<dyn LogFile>>,
    pub(crate) header: Header,
    /// Entries that are not on disk, encoded; the last is number `header.next_entry - 1`.
    unwritten: Vec<u8>,
    /// Slots of the file being filled. A page is allocated when a key first touches it, so an idle store has none.
    pages: Vec<Option<Page>>,
    dirty_pages: Vec<bool>,
    /// Whether the file existed at startup, so that untouched pages may have slots on disk.
    has_old_slots: bool,
    /// Whether the file has a header, possibly a stale one.
    pub(crate) has_header: bool,
    /// Whether nothing was put since header and slots were written.
    pub(crate) is_header_written: bool,
}

/// A copy of changed slots or of the header, which is written without the index's lock.
pub(super) struct Change {
    file: Arc<dyn LogFile>,
    at: u64,
    bytes: Vec<u8>,
    /// `None` for the header.
    pages: Option<Range<usize>>,
}

impl Change {
    pub(super) fn write(&self) -> io::Result<()> {
        self.file.write_at(self.at, &self.bytes)
    }
}

impl IndexFile {
    /// A file that is not on disk yet.
    pub(crate) fn new(path: PathBuf, layout: Layout) -> IndexFile {
        let pages = (HEADER_SLOTS + layout.slots as usize).div_ceil(PAGE_SLOTS);
        IndexFile {
            path,
            layout,
            file: None,
            header: Header::EMPTY,
            unwritten: Vec::new(),
            pages: (0..pages).map(|_| None).collect(),
            dirty_pages: vec![false; pages],
            has_old_slots: false,
            has_header: false,
            is_header_written: true,
        }
    }

    /// Opens an existing file, trusting its header.
    pub(crate) fn open(path: PathBuf, layout: Layout, file: Arc<dyn LogFile>) -> io::Result<IndexFile> {
        let mut header = [0; HEADER_BYTES];
        file.read_at(0, &mut header)?;
        let mut header = Header::decode(&header);
        header.next_entry = header.next_entry.min(layout.entries);
        let file = Some(file);
        Ok(IndexFile { header, file, has_old_slots: true, has_header: true, ..IndexFile::new(path, layout) })
    }

    /// Whether the file is full.
    pub(crate) fn is_full(&self) -> bool {
        self.header.next_entry >= self.layout.entries
    }

    /// Number of the first entry that is not on disk.
    pub(crate) fn first_unwritten(&self) -> u32 {
        self.header.next_entry - (self.unwritten.len() / ENTRY_BYTES) as u32
    }

    /// Bytes of entries that are not on disk.
    pub(crate) fn unwritten_bytes(&self) -> usize {
        self.unwritten.len()
    }

    /// Adds an entry; the file must not be full. The only I/O is the first read of a slot page in a file that existed
    /// at startup.
    #[inline(always)]
    pub(crate) fn put(&mut self, key_hash: i32, log_offset: i64, store_timestamp_ms: i64) -> io::Result<()> {
        assert!(!self.is_full(), "a full index file must not get more entries");
        let (page, place) = locate(self.layout.slot_of(key_hash));
        let number = self.header.next_entry;
        let previous = match &mut self.pages[page] {
            Some(Page::Whole(slots)) => std::mem::replace(&mut slots[place], number),
            _ => self.page(page)?.replace(place, number),
        };
        let previous = self.known(previous);
        self.dirty_pages[page] = true;
        if number == 1 {
            self.header.begin_ms = store_timestamp_ms;
            self.header.begin_offset = log_offset;
        }
        let seconds = ((store_timestamp_ms - self.header.begin_ms) / 1000).clamp(0, i32::MAX.into()) as i32;
        self.unwritten.extend_from_slice(&Entry { key_hash, log_offset, seconds, previous }.encode());
        self.header.slots_used += u32::from(previous == 0);
        self.is_header_written = false;
        self.header.next_entry += 1;
        self.header.end_ms = store_timestamp_ms;
        self.header.end_offset = log_offset;
        Ok(())
    }

    /// Reads a value near a key's slot, to prefetch it; 0 if its page is not loaded.
    pub(crate) fn near(&self, key_hash: i32) -> u32 {
        let (page, place) = locate(self.layout.slot_of(key_hash));
        self.pages[page].as_ref().map_or(0, |page| page.near(place))
    }

    /// Number of the newest entry of a slot, 0 without. A number that no entry has reads as 0, as in Java.
    pub(crate) fn slot(&mut self, slot: u32) -> io::Result<u32> {
        let (page, place) = locate(slot);
        let number = self.page(page)?.get(place);
        Ok(self.known(number))
    }

    /// Returns `number` if such an entry exists, otherwise 0.
    fn known(&self, number: u32) -> u32 {
        if number < self.header.next_entry { number } else { 0 }
    }

    /// The page, read from disk on first access.
    #[inline]
    fn page(&mut self, number: usize) -> io::Result<&mut Page> {
        if self.pages[number].is_none() {
            self.pages[number] = Some(self.read_page(number)?);
        }
        Ok(self.pages[number].as_mut().expect("the page was just set"))
    }

    #[cold]
    fn read_page(&self, number: usize) -> io::Result<Page> {
        let Some(file) = self.file.as_ref().filter(|_| self.has_old_slots) else { return Ok(Page::decode(&[])) };
        let mut bytes = [0; PAGE_BYTES];
        let (at, slots) = extent(self.layout, number..number + 1);
        file.read_at(at, &mut bytes[slots])?;
        Ok(Page::decode(&bytes))
    }

    /// An entry that is still in memory.
    pub(crate) fn unwritten_entry(&self, number: u32) -> Option<Entry> {
        let position = number.checked_sub(self.first_unwritten())? as usize;
        self.unwritten.as_chunks().0.get(position).map(Entry::decode)
    }

    /// An entry of the file, wherever it is.
    pub(crate) fn read_entry(&self, number: u32) -> io::Result<Entry> {
        if let Some(entry) = self.unwritten_entry(number) {
            return Ok(entry);
        }
        match &self.file {
            Some(file) => read_entry(&**file, self.layout, number),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }

    /// Creates the file and makes its name durable. Any existing index, however small, tells recovery where to resume
    /// indexing. Without one, recovery would go back only as far as the queues require.
    pub(crate) fn make(disk: &dyn Disk, path: &Path, layout: Layout) -> io::Result<Arc<dyn LogFile>> {
        let file = disk.create(path, layout.file_bytes(), Space::Sparse)?;
        file.sync()?;
        if let Err(error) = path.ancestors().skip(1).take(2).try_for_each(|directory| disk.sync_folder(directory)) {
            // Remove the file, or the next attempt could not create it.
            disk.remove(path)?;
            return Err(error);
        }
        Ok(file)
    }

    /// Writes the unwritten entries if the file exists. Returns whether none remain in memory.
    pub(crate) fn write_entries(&mut self) -> io::Result<bool> {
        if let Some(file) = self.file.as_ref().filter(|_| !self.unwritten.is_empty()) {
            file.write_at(self.layout.entry_at(self.first_unwritten()), &self.unwritten)?;
            self.unwritten.clear();
        }
        Ok(self.unwritten.is_empty())
    }

    /// Takes the first run of changed slot pages from page `from` on, or the header if none remain. Returns `None` if
    /// the file is up to date. Slots and header can be derived from the entries, so a delay is harmless. The entries
    /// must already be written.
    pub(super) fn take_change(&mut self, from: usize) -> Option<Change> {
        let file = self.file.clone().filter(|_| !self.is_header_written)?;
        assert!(self.unwritten.is_empty(), "entries must be written before the slots that point to them");
        let Some(first) = (from..self.pages.len()).find(|number| self.dirty_pages[*number]) else {
            // Keys may have been added since the first call.
            self.is_header_written = !self.dirty_pages.contains(&true);
            return Some(Change { file, at: 0, bytes: self.header.encode().to_vec(), pages: None });
        };
        let mut bytes = Vec::with_capacity(PAGES_AT_ONCE * PAGE_BYTES);
        let mut next = first;
        while next < self.pages.len().min(first + PAGES_AT_ONCE)
            && let Some(page) = self.pages[next].as_ref().filter(|_| self.dirty_pages[next])
        {
            bytes.extend_from_slice(&page.encode());
            next += 1;
        }
        let (at, slots) = extent(self.layout, first..next);
        bytes.truncate(slots.end);
        bytes.drain(..slots.start);
        self.dirty_pages[first..next].fill(false);
        Some(Change { file, at, bytes, pages: Some(first..next) })
    }

    /// Records the outcome of writing a change; after an error it is due again. Returns the page after it, or `None`
    /// after the header.
    pub(super) fn note_written(&mut self, change: Change, outcome: io::Result<()>) -> io::Result<Option<usize>> {
        if let Err(error) = outcome {
            self.dirty_pages[change.pages.unwrap_or_default()].fill(true);
            self.is_header_written = false;
            return Err(error);
        }
        self.has_header |= change.pages.is_none();
        Ok(change.pages.map(|pages| pages.end))
    }

    /// Frees the memory of a file that is full and written.
    pub(crate) fn release(&mut self) {
        assert!(self.unwritten.is_empty(), "unwritten entries would be lost");
        self.unwritten = Vec::new();
        self.pages.iter_mut().for_each(|page| *page = None);
    }

    /// Removes the entries of records from a log offset on, newest first. The file's first entry must be before that
    /// offset.
    pub(super) fn truncate(&mut self, log_end: i64, log: &dyn Records) -> io::Result<()> {
        // A file that was full has released its pages.
        self.has_old_slots = true;
        self.is_header_written = false;
        let written = self.first_unwritten();
        let mut last = self.read_entry(self.header.next_entry - 1)?;
        while last.log_offset >= log_end && self.header.next_entry > 2 {
            let (page, place) = locate(self.layout.slot_of(last.key_hash));
            self.page(page)?.replace(place, last.previous);
            self.dirty_pages[page] = true;
            self.header.slots_used = self.header.slots_used.saturating_sub(u32::from(last.previous == 0));
            self.header.next_entry -= 1;
            self.unwritten.truncate(self.unwritten.len().saturating_sub(ENTRY_BYTES));
            last = self.read_entry(self.header.next_entry - 1)?;
        }
        self.header.end_offset = last.log_offset;
        self.header.end_ms = log.keys_at(last.log_offset).timestamp_ms().unwrap_or(self.header.begin_ms);
        let Some(file) = self.file.as_ref().filter(|_| self.header.next_entry < written) else { return Ok(()) };
        let at = self.layout.entry_at(self.header.next_entry);
        file.zero(at, self.layout.entry_at(written) - at)
    }

    /// Rereads the entries and keeps the consistent prefix: each entry is in log order, is before `log_end`, and links
    /// to its slot's previous entry. The last one may be torn, so it must match a key of its record. The slots are
    /// recomputed and the rest of the file is zeroed.
    ///
    /// The entries that `synced` counts are not read, so their slots come from the file. Returns `false`, and changes
    /// nothing, if those do not fit the later entries, as after some power failures. [`Header::EMPTY`] always succeeds.
    pub(super) fn verify_after(&mut self, synced: &Header, log_end: i64, log: &dyn Records) -> io::Result<bool> {
        let Some(file) = self.file.clone() else { return Ok(true) };
        let last_synced = synced.next_entry - 1;
        if last_synced > 0 && read_entry(&*file, self.layout, last_synced)?.log_offset != synced.end_offset {
            return Ok(false);
        }
        let mut links = Links::read(&*file, self.layout, synced)?;
        let mut next = self.count_linked(&*file, log_end, log, &mut links)?;
        if !links.are_complete() {
            return Ok(false);
        }
        let mut slots = links.slots;
        let last = loop {
            if next < synced.next_entry {
                return Ok(false);
            } else if next == 1 {
                break None;
            }
            let entry = read_entry(&*file, self.layout, next - 1)?;
            match log.keys_at(entry.log_offset) {
                Keys::Known { java_hashes, .. }
                    if !java_hashes.iter().any(|java_hash| index_hash(*java_hash) == entry.key_hash) => {}
                Keys::Nothing => {}
                keys => break Some((entry, keys)),
            }
            next -= 1;
            slots[self.layout.slot_of(entry.key_hash) as usize] = entry.previous;
        };
        let header = match last {
            None => Header::EMPTY,
            Some((last, keys)) => {
                let first = read_entry(&*file, self.layout, 1)?;
                Header {
                    // The header may be stale; use it only for what the log no longer has.
                    begin_ms: log.keys_at(first.log_offset).timestamp_ms().unwrap_or(self.header.begin_ms),
                    end_ms: keys.timestamp_ms().unwrap_or(self.header.end_ms),
                    begin_offset: first.log_offset,
                    end_offset: last.log_offset,
                    slots_used: slots.iter().filter(|number| **number > 0).count() as u32,
                    next_entry: next,
                }
            }
        };
        // On a full disk, the slots stay in memory until they can be written.
        unless_full(self.adopt(header, &slots))?;
        let at = self.layout.entry_at(next);
        file.zero(at, self.layout.file_bytes() - at).map(|()| true)
    }

    /// The number of the first inconsistent entry. The entries before it are added to `links`.
    fn count_linked(&self, file: &dyn LogFile, log_end: i64, log: &dyn Records, links: &mut Links) -> io::Result<u32> {
        const UNWRITTEN: Entry = Entry { key_hash: 0, log_offset: 0, seconds: 0, previous: 0 };
        let mut next = links.synced.next_entry;
        let mut log_offset = links.synced.end_offset;
        while next < self.layout.entries {
            let count = ((self.layout.entries - next) as usize).min(VERIFY_ENTRIES);
            let mut bytes = vec![0; count * ENTRY_BYTES];
            file.read_at(self.layout.entry_at(next), &mut bytes)?;
            for entry in bytes.as_chunks().0.iter().map(Entry::decode) {
                let in_order = (log_offset..log_end).contains(&entry.log_offset);
                if entry == UNWRITTEN || !in_order || entry.key_hash < 0 || entry.seconds < 0 {
                    return Ok(next);
                }
                let slot = &mut links.slots[self.layout.slot_of(entry.key_hash) as usize];
                let is_linked = match *slot {
                    OVERWRITTEN => entry.previous < links.synced.next_entry,
                    newest => entry.previous == newest,
                };
                if !is_linked {
                    return Ok(next);
                }
                if may_miss_a_part(&entry, self.layout.entry_at(next)) && !self.is_of_its_record(file, &entry, log)? {
                    return Ok(next);
                }
                *slot = next;
                links.used_count += usize::from(entry.previous == 0);
                log_offset = entry.log_offset;
                next += 1;
            }
        }
        Ok(next)
    }

    /// Whether an entry matches its record. Entries of deleted records are accepted.
    fn is_of_its_record(&self, file: &dyn LogFile, entry: &Entry, log: &dyn Records) -> io::Result<bool> {
        let begin_offset = read_entry(file, self.layout, 1)?.log_offset;
        let begin_ms = log.keys_at(begin_offset).timestamp_ms().unwrap_or(self.header.begin_ms);
        Ok(match log.keys_at(entry.log_offset) {
            Keys::Known { store_timestamp_ms, java_hashes } => {
                let seconds = ((store_timestamp_ms - begin_ms) / 1000).clamp(0, i32::MAX.into());
                seconds == i64::from(entry.seconds)
                    && java_hashes.iter().any(|java_hash| index_hash(*java_hash) == entry.key_hash)
            }
            Keys::Deleted => true,
            Keys::Nothing => false,
        })
    }

    /// Installs and writes a recomputed header and slots.
    fn adopt(&mut self, header: Header, slots: &[u32]) -> io::Result<()> {
        self.header = header;
        self.is_header_written = false;
        self.unwritten.clear();
        let used = header.next_entry > 1;
        let mut numbers = [0; HEADER_SLOTS].iter().chain(if used { slots } else { &[] }).copied();
        for page in &mut self.pages {
            *page = Some(Page::new(numbers.by_ref().take(PAGE_SLOTS)));
        }
        self.dirty_pages.fill(true);
        let mut next = Some(0);
        while let Some(change) = next.and_then(|from| self.take_change(from)) {
            let outcome = change.write();
            next = self.note_written(change, outcome)?;
        }
        Ok(())
    }
}

/// The slots of a file that is being verified.
struct Links {
    /// The header up to which the file is trusted.
    synced: Header,
    slots: Vec<u32>,
    /// How many slots are in use, according to that header and the entries after it.
    used_count: usize,
}

/// In place of a slot whose synced value was overwritten on disk. The slot's next entry links to that value.
const OVERWRITTEN: u32 = u32::MAX;

impl Links {
    fn read(file: &dyn LogFile, layout: Layout, synced: &Header) -> io::Result<Links> {
        let mut slots = vec![0; layout.slots as usize];
        if synced.next_entry > 1 {
            let run_len = PAGES_AT_ONCE * PAGE_SLOTS;
            let mut encoded = vec![[0; SLOT_BYTES as usize]; run_len.min(slots.len())];
            for (number, run) in slots.chunks_mut(run_len).enumerate() {
                file.read_at(layout.slot_at((number * run_len) as u32), encoded[..run.len()].as_flattened_mut())?;
                for (slot, bytes) in run.iter_mut().zip(&encoded) {
                    let newest = u32::from_be_bytes(*bytes);
                    *slot = if newest < synced.next_entry { newest } else { OVERWRITTEN };
                }
            }
        }
        Ok(Links { synced: *synced, slots, used_count: synced.slots_used as usize })
    }

    /// False if a slot has reached the disk without its entries. The count also reveals a link that a torn write has
    /// left 0, which an overwritten slot cannot.
    fn are_complete(&self) -> bool {
        !self.slots.contains(&OVERWRITTEN) && self.slots.iter().filter(|newest| **newest > 0).count() == self.used_count
    }
}

/// Whether the entry at `at` may be torn: it spans two sectors and one part is all zeros. If only the link to the
/// previous entry were lost, the chain check would detect it.
fn may_miss_a_part(entry: &Entry, at: u64) -> bool {
    let split = (SECTOR_BYTES - at % SECTOR_BYTES) as usize;
    let encoded = entry.encode();
    let is_zero = |part: &[u8]| part.iter().all(|byte| *byte == 0);
    split < ENTRY_BYTES
        && (is_zero(&encoded[..split]) || split < ENTRY_BYTES - SLOT_BYTES as usize && is_zero(&encoded[split..]))
}

/// The size of an atomic disk write.
const SECTOR_BYTES: u64 = 512;

/// An entry that is on disk.
pub(super) fn read_entry(file: &dyn LogFile, layout: Layout, number: u32) -> io::Result<Entry> {
    let mut bytes = [0; ENTRY_BYTES];
    file.read_at(layout.entry_at(number), &mut bytes)?;
    Ok(Entry::decode(&bytes))
}

/// Looks up the records that index entries point to.
pub(crate) trait Records {
    /// The keys of the record there.
    fn keys_at(&self, log_offset: i64) -> Keys;
}

/// See [`Records`].
pub(crate) enum Keys {
    /// A valid record.
    Known {
        /// When it was stored, in milliseconds.
        store_timestamp_ms: i64,
        /// Java's hashes of `topic#key` for each of its keys.
        java_hashes: Vec<i32>,
    },
    /// That part of the log was deleted.
    Deleted,
    /// There is no record at the offset.
    Nothing,
}

impl Keys {
    pub(super) fn timestamp_ms(&self) -> Option<i64> {
        match self {
            Keys::Known { store_timestamp_ms, .. } => Some(*store_timestamp_ms),
            Keys::Deleted | Keys::Nothing => None,
        }
    }
}

/// Entries that are read at once when a file is verified.
const VERIFY_ENTRIES: usize = 8192;
