//! The files of the links, `links.<position of the first link, 20 digits>`, and the links that are not written yet.
//!
//! A link may be written before its message is durable, because only a committed head makes it reachable.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use parking_lot::Mutex;

use super::{LINK_BYTES, Link, Reader};
use crate::base::entry::QueueEntry;
use crate::base::layout::{FILE_START_MAX, file_start};
use crate::base::read_mode::ReadMode;
use crate::disk::{Disk, LogFile, Space};

const PREFIX: &str = "links.";
/// Links that are read or written at once. An append writes them itself when this many are waiting.
const RUN_LINKS: usize = 4096;
/// Upper bound of the open file cache.
const OPEN_FILES_MAX: usize = 32;

/// The links that exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LinkRange {
    /// Position of the first link that has not expired; a multiple of `per_file`.
    pub(crate) first: i64,
    /// Position after the last link.
    pub(crate) end: i64,
    /// Links in a file.
    pub(crate) per_file: i64,
}

/// The links of all lite topics.
pub(crate) struct LinkFiles {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    first: AtomicI64,
    per_file: AtomicI64,
    /// Held while files are written or removed; locked before `unwritten`.
    writer: Mutex<Writer>,
    unwritten: Mutex<Unwritten>,
    /// By the position of their first link.
    open: Mutex<HashMap<i64, Arc<dyn LogFile>>>,
}

#[derive(Default)]
struct Writer {
    /// The links before this position are durable.
    synced: i64,
    has_new_file: bool,
    /// The files before this position have been removed.
    removed: i64,
    /// The messages of the links before this position have left the log.
    old_end: i64,
    /// The highest log offset in the next file, once it has been read.
    next_log_offset: Option<i64>,
}

#[derive(Default)]
struct Unwritten {
    /// Position of the first of `links`.
    from: i64,
    links: VecDeque<Link>,
}

impl LinkFiles {
    pub(crate) fn new(disk: Arc<dyn Disk>, directory: PathBuf, per_file: i64) -> LinkFiles {
        LinkFiles {
            disk,
            directory,
            first: AtomicI64::new(0),
            per_file: AtomicI64::new(per_file),
            writer: Mutex::default(),
            unwritten: Mutex::default(),
            open: Mutex::default(),
        }
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    pub(crate) fn reader(&self, mode: ReadMode) -> Reader<'_> {
        Reader { files: self, mode }
    }

    /// Appends a link. Returns its position, and whether it is time to [write](LinkFiles::write_overdue).
    pub(super) fn push(&self, link: Link) -> (i64, bool) {
        let mut unwritten = self.unwritten.lock();
        let position = unwritten.from + unwritten.links.len() as i64;
        unwritten.links.push_back(Link { position, ..link });
        (position, unwritten.links.len() >= RUN_LINKS)
    }

    /// The link at a position; `None` if it has expired.
    pub(super) fn read(&self, position: i64, mode: ReadMode) -> io::Result<Option<Link>> {
        let has_expired = || position < self.first.load(Ordering::Acquire);
        if has_expired() {
            return Ok(None);
        }
        {
            let unwritten = self.unwritten.lock();
            if let Ok(number) = usize::try_from(position - unwritten.from) {
                return unwritten.links.get(number).map(|link| Some(*link)).ok_or_else(|| self.corrupt(position));
            }
        }
        let (start, at) = self.place(position);
        let file = match self.open(start) {
            Err(_) if has_expired() => return Ok(None),
            // A reader would skip the entries of a missing file.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(self.corrupt(position)),
            file => file?,
        };
        let mut bytes = [0; LINK_BYTES];
        match mode {
            ReadMode::Disk => file.read_at(at, &mut bytes)?,
            ReadMode::Memory if file.read_cached_at(at, &mut bytes)? => {}
            ReadMode::Memory => return Err(io::ErrorKind::WouldBlock.into()),
        }
        Link::decode(&bytes, position).map(Some).ok_or_else(|| self.corrupt(position))
    }

    pub(super) fn corrupt(&self, position: i64) -> io::Error {
        let (start, at) = self.place(position);
        let reason = format!(
            "{} at {at}: corrupt or missing link; to rebuild the lite topics from the log, stop the broker and remove \
             the heads files in that directory",
            self.path(start).display()
        );
        io::Error::new(io::ErrorKind::InvalidData, reason)
    }

    /// Writes a run of links if one is waiting and no other thread is writing.
    pub(crate) fn write_overdue(&self) -> io::Result<()> {
        match self.writer.try_lock() {
            Some(mut writer) if self.unwritten.lock().links.len() >= RUN_LINKS => self.write_run(&mut writer),
            _ => Ok(()),
        }
    }

    /// Writes all links so far, and returns their range. After an error they remain in memory.
    pub(crate) fn write(&self) -> io::Result<LinkRange> {
        let mut writer = self.writer.lock();
        let range = self.range();
        while self.unwritten.lock().from < range.end {
            self.write_run(&mut writer)?;
        }
        self.unwritten.lock().links.shrink_to(2 * RUN_LINKS);
        Ok(range)
    }

    /// Makes all links so far durable, and returns their range.
    pub(crate) fn sync(&self) -> io::Result<LinkRange> {
        let range = self.write()?;
        // Appends may write meanwhile. Syncs do not overlap, because the caller holds the heads file.
        let (synced, has_new_file) = {
            let mut writer = self.writer.lock();
            (writer.synced.max(range.first), std::mem::take(&mut writer.has_new_file))
        };
        if synced < range.end {
            let mut starts = (self.place(synced).0..range.end).step_by(range.per_file as usize);
            starts.try_for_each(|start| self.open(start)?.sync()).inspect_err(|_| self.note_new_file())?;
        }
        if has_new_file {
            self.disk.sync_folder(&self.directory).inspect_err(|_| self.note_new_file())?;
        }
        self.writer.lock().synced = range.end;
        Ok(range)
    }

    fn note_new_file(&self) {
        self.writer.lock().has_new_file = true;
    }

    fn write_run(&self, writer: &mut Writer) -> io::Result<()> {
        let per_file = self.per_file();
        let (from, links): (i64, Vec<Link>) = {
            let unwritten = self.unwritten.lock();
            let count = RUN_LINKS.min((per_file - unwritten.from % per_file) as usize);
            (unwritten.from, unwritten.links.iter().take(count).copied().collect())
        };
        let (start, at) = self.place(from);
        if at == 0 {
            // A crash or a failed write may have left a file.
            self.remove(start)?;
            self.disk.create(&self.path(start), per_file as u64 * LINK_BYTES as u64, Space::Sparse)?;
            writer.has_new_file = true;
        }
        let encoded: Vec<_> = links.iter().map(Link::encode).collect();
        self.open(start)?.write_at(at, encoded.as_flattened())?;
        let mut unwritten = self.unwritten.lock();
        unwritten.links.drain(..links.len());
        unwritten.from += links.len() as i64;
        Ok(())
    }

    fn range(&self) -> LinkRange {
        let unwritten = self.unwritten.lock();
        let end = unwritten.from + unwritten.links.len() as i64;
        LinkRange { first: self.first.load(Ordering::Acquire), end, per_file: self.per_file() }
    }

    /// Whether the files of a range exist.
    pub(crate) fn has_files(&self, range: LinkRange) -> io::Result<bool> {
        let LinkRange { first, end, per_file } = range;
        if !(1..=i64::from(i32::MAX)).contains(&per_file) || !(0..=end).contains(&first) || end > FILE_START_MAX {
            return Ok(false);
        }
        let files: HashMap<i64, u64> = self.list()?.into_iter().collect();
        let is_whole = |start| files.get(&start) == Some(&(per_file as u64 * LINK_BYTES as u64));
        Ok(first % per_file == 0 && (first..end).step_by(per_file as usize).all(is_whole))
    }

    /// Continues after the links in a range, at startup. Later links are overwritten.
    pub(crate) fn resume(&self, range: LinkRange) {
        self.first.store(range.first, Ordering::Release);
        self.per_file.store(range.per_file, Ordering::Release);
        self.writer.lock().synced = range.end;
        self.unwritten.lock().from = range.end;
    }

    /// Continues after all existing files, at startup. They count as expired.
    pub(crate) fn start_over(&self) -> io::Result<()> {
        let per_file = self.per_file();
        let last = self.list()?.into_iter().map(|(start, _)| start).filter(|start| *start < FILE_START_MAX / 2).max();
        let first = last.map_or(0, |last| (last / per_file + 1) * per_file);
        self.resume(LinkRange { first, end: first, per_file });
        Ok(())
    }

    /// The position of the first link that has not expired.
    pub(crate) fn first(&self) -> i64 {
        self.first.load(Ordering::Acquire)
    }

    /// The positions of the leading full files whose messages are all before `log_min`.
    pub(crate) fn positions_before(&self, log_min: i64) -> io::Result<Range<i64>> {
        let first = self.first();
        let per_file = self.per_file();
        let mut end = self.writer.lock().old_end.max(first);
        while end + per_file <= self.unwritten.lock().from {
            let known = self.writer.lock().next_log_offset.take();
            let log_offset = known.map_or_else(|| self.highest_log_offset(end), Ok)?;
            if log_offset >= log_min {
                self.writer.lock().next_log_offset = Some(log_offset);
                break;
            }

            end += per_file;
            self.writer.lock().old_end = end;
        }
        Ok(first..end)
    }

    /// Lets the links before the end of [`LinkFiles::positions_before`] expire. No lite topic may need them.
    pub(crate) fn expire_before(&self, position: i64) {
        self.first.fetch_max(position, Ordering::AcqRel);
    }

    /// Reads a whole file, because links are not in log order after a truncation or a conversion.
    fn highest_log_offset(&self, start: i64) -> io::Result<i64> {
        let file = self.open(start)?;
        let mut buffer = vec![0; RUN_LINKS * LINK_BYTES];
        let mut highest = -1;
        for at in (0..file.len()).step_by(buffer.len()) {
            let run = &mut buffer[..(file.len() - at).min((RUN_LINKS * LINK_BYTES) as u64) as usize];
            file.read_at(at, run)?;
            let entries =
                run.as_chunks::<LINK_BYTES>().0.iter().filter_map(|link| link.first_chunk().map(QueueEntry::decode));
            highest = entries.fold(highest, |highest, entry| highest.max(entry.log_offset));
        }
        Ok(highest)
    }

    /// Removes the files before a position. The last commit must not need them.
    pub(crate) fn remove_before(&self, first: i64) -> io::Result<()> {
        if self.writer.lock().removed < first {
            self.list()?
                .into_iter()
                .filter(|(start, _)| *start < first)
                .try_for_each(|(start, _)| self.remove(start))?;
            self.writer.lock().removed = first;
        }
        Ok(())
    }

    fn remove(&self, start: i64) -> io::Result<()> {
        self.open.lock().remove(&start);
        match self.disk.remove(&self.path(start)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Bytes of the links that exist.
    pub(crate) fn bytes(&self) -> u64 {
        let range = self.range();
        (range.end - range.first) as u64 * LINK_BYTES as u64
    }

    /// The first position and the length of each file.
    fn list(&self) -> io::Result<Vec<(i64, u64)>> {
        let listing = self.disk.list(&self.directory)?;
        Ok(listing.iter().filter_map(|file| Some((file_start(file.name.strip_prefix(PREFIX)?)?, file.len))).collect())
    }

    fn per_file(&self) -> i64 {
        self.per_file.load(Ordering::Acquire)
    }

    /// The first position of a link's file, and the link's byte offset there.
    fn place(&self, position: i64) -> (i64, u64) {
        let within = position % self.per_file();
        (position - within, within as u64 * LINK_BYTES as u64)
    }

    fn path(&self, start: i64) -> PathBuf {
        self.directory.join(format!("{PREFIX}{start:020}"))
    }

    fn open(&self, start: i64) -> io::Result<Arc<dyn LogFile>> {
        if let Some(file) = self.open.lock().get(&start) {
            return Ok(file.clone());
        }
        let file = self.disk.open(&self.path(start))?;
        let mut open = self.open.lock();
        if open.len() >= OPEN_FILES_MAX {
            open.clear();
        }
        open.insert(start, file.clone());
        Ok(file)
    }
}
