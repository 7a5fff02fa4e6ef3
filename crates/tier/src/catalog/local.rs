//! The catalog's copy on the broker's disk: a snapshot followed by entries, in one of two files.
//!
//! The space of both files is reserved, and a new snapshot overwrites the one that is not in use. So the copy can be
//! updated on a full disk, which has to happen before the log files that fill it may be deleted. A crash can damage only
//! the end of the active file, or the spare one.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use raptormq_protocol::collections::DynSort;
use raptormq_store::disk::{Disk, LogFile, Space};

use super::frame::{Frame, Kind, PREFIX_BYTES};

/// The files are named this, with a number.
const NAME_PREFIX: &str = "catalog.";
/// A new snapshot is written when the entries exceed the last one by this much.
const ENTRY_BYTES_MIN: u64 = 1 << 20;
/// How much the state can grow at once on a full disk. That is enough for 50,000 new queues.
const GROWTH_BYTES: u64 = 2 << 20;

pub(super) struct LocalCopy {
    disk: Arc<dyn Disk>,
    pub(super) directory: PathBuf,
    active: Option<File>,
    spare: Option<File>,
    next_number: u64,
    /// Where the next entry goes in the active file.
    end: u64,
    /// Entries must end before this.
    limit: u64,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Durable,
    Unsynced,
    /// The active file lacks something, so only a new snapshot helps.
    Outdated,
}

struct File {
    path: PathBuf,
    content: Arc<dyn LogFile>,
}

impl LocalCopy {
    /// Opens the files, and returns the newest intact snapshot. Changes nothing.
    pub(super) fn open(disk: Arc<dyn Disk>, directory: &Path) -> io::Result<(LocalCopy, Option<Frame>)> {
        let (mut files, mut next_number) = (Vec::new(), 0);
        for (number, path) in list(&*disk, directory)? {
            let file = File { content: disk.open(&path)?, path };
            let snapshot = file.read(Kind::Snapshot, 0)?;
            files.push((file.rank(snapshot.as_ref())?, snapshot, file));
            next_number = next_number.max(number.saturating_add(1));
        }
        files.dyn_sort_by_key(|(rank, ..)| *rank);
        let newest = files.pop_if(|(rank, ..)| rank.is_some());
        let (snapshot, active) = newest.map_or((None, None), |(_, snapshot, file)| (snapshot, Some(file)));
        let spare = files.into_iter().map(|(.., file)| file).max_by_key(|file| file.content.len());
        // The previous process may have been killed before a sync.
        let state = if active.is_some() { State::Unsynced } else { State::Durable };
        let mut copy =
            LocalCopy { disk, directory: directory.to_owned(), active, spare, next_number, end: 0, limit: 0, state };
        copy.start_after(snapshot.as_ref().map_or(0, |snapshot| snapshot.bytes.len() as u64));
        Ok((copy, snapshot))
    }

    /// Passes the entries after the snapshot to `apply`, until it rejects one. Older ones may follow the last.
    pub(super) fn replay(&mut self, mut apply: impl FnMut(&Frame) -> bool) -> io::Result<()> {
        while let Some(file) = &self.active
            && let Some(entry) = file.read(Kind::Entry, self.end)?.filter(&mut apply)
        {
            self.end += entry.bytes.len() as u64;
        }
        Ok(())
    }

    pub(super) fn is_durable(&self) -> bool {
        self.state == State::Durable
    }

    /// Adds the next entry. If that fails, [`LocalCopy::flush`] writes a snapshot instead, and reports any error.
    pub(super) fn append(&mut self, entry: &[u8]) {
        let end = self.end + entry.len() as u64;
        match &self.active {
            Some(file)
                if self.state != State::Outdated
                    && end <= self.limit
                    && file.content.write_at(self.end, entry).is_ok() =>
            {
                (self.end, self.state) = (end, State::Unsynced);
            }
            _ => self.invalidate(),
        }
    }

    /// Makes the next flush write a snapshot.
    pub(super) fn invalidate(&mut self) {
        self.state = State::Outdated;
    }

    /// Makes the copy durable.
    pub(super) fn flush(&mut self, snapshot: impl FnOnce() -> io::Result<Bytes>) -> io::Result<()> {
        if self.state == State::Unsynced {
            // After a failed sync, another one would prove nothing.
            let is_synced = self.active.as_ref().is_some_and(|file| file.content.sync().is_ok());
            self.state = if is_synced { State::Durable } else { State::Outdated };
        }
        if self.state == State::Outdated {
            self.switch_to(&snapshot()?)?;
            self.state = State::Durable;
        }
        Ok(())
    }

    fn switch_to(&mut self, snapshot: &[u8]) -> io::Result<()> {
        let len = snapshot.len() as u64;
        let capacity = (2 * len + ENTRY_BYTES_MIN + GROWTH_BYTES).next_power_of_two();
        let grown = self.grow_spare(capacity);
        let Some(spare) = self.spare.as_ref().filter(|spare| spare.content.len() >= len) else { return grown };
        // The previous process may have been killed just after it had created the file.
        self.disk.sync_folder(&self.directory)?;
        spare.content.write_at(0, snapshot)?;
        spare.content.sync()?;
        std::mem::swap(&mut self.active, &mut self.spare);
        self.start_after(len);
        // The next switch tries again, and fails only if it needs the space.
        let _ = self.grow_spare(capacity);
        Ok(())
    }

    fn start_after(&mut self, snapshot_bytes: u64) {
        let capacity = self.active.as_ref().map_or(0, |file| file.content.len());
        (self.end, self.limit) = (snapshot_bytes, capacity.min(2 * snapshot_bytes + ENTRY_BYTES_MIN));
    }

    /// Replaces a spare file that is too small. The old one stays until the new one has its space.
    fn grow_spare(&mut self, capacity: u64) -> io::Result<()> {
        if self.spare.as_ref().is_some_and(|spare| spare.content.len() >= capacity) {
            return Ok(());
        }
        let path = self.directory.join(format!("{NAME_PREFIX}{}", self.next_number));
        self.next_number = self.next_number.wrapping_add(1);
        self.disk.create_folder(&self.directory)?;
        let content = self.disk.create(&path, capacity, Space::Reserved)?;
        if let Err(error) = content.sync().and_then(|()| self.disk.sync_folder(&self.directory)) {
            // Its name or length may never become durable. If this fails too, the next attempt removes it.
            let _ = self.disk.remove(&path);
            return Err(error);
        }
        self.spare = Some(File { content, path });
        let is_used = |path: &Path| self.active.iter().chain(&self.spare).any(|file| file.path == path);
        let mut unused = list(&*self.disk, &self.directory)?.into_iter().filter(|(_, path)| !is_used(path));
        unused.try_for_each(|(_, path)| self.disk.remove(&path))
    }
}

impl File {
    /// Orders the files by age. After a failed sync both have the same snapshot, and only one has entries after it.
    fn rank(&self, snapshot: Option<&Frame>) -> io::Result<Option<(u64, bool)>> {
        let Some(snapshot) = snapshot else { return Ok(None) };
        let next = self.read(Kind::Entry, snapshot.bytes.len() as u64)?;
        Ok(Some((snapshot.position.version, next.is_some_and(|entry| entry.position == snapshot.position))))
    }

    /// The frame at a position, if it is intact.
    fn read(&self, kind: Kind, at: u64) -> io::Result<Option<Frame>> {
        let fits = |len: usize| at + len as u64 <= self.content.len();
        if !fits(PREFIX_BYTES) {
            return Ok(None);
        }
        let mut prefix = [0; PREFIX_BYTES];
        self.content.read_at(at, &mut prefix)?;
        let Some(len) = Frame::len_of(kind, &prefix).filter(|len| fits(*len)) else { return Ok(None) };
        let mut bytes = vec![0; len];
        self.content.read_at(at, &mut bytes)?;
        Ok(Frame::decode(kind, bytes.into()).ok())
    }
}

fn list(disk: &dyn Disk, directory: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let numbered = |name: String| Some((name.strip_prefix(NAME_PREFIX)?.parse().ok()?, directory.join(name)));
    Ok(disk.list(directory)?.into_iter().filter_map(|entry| numbered(entry.name)).collect())
}
