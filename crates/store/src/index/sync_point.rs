//! The `raptormq.index` file: how far the index file that is being filled is durable. After a crash, only later entries
//! are verified, and only later records are indexed again. Without the file, recovery only takes longer.
//!
//! ```text
//! "RaptorIX", version (4), the index file's header (40), a record's log offset (8) and store timestamp (8),
//! the index file's name, CRC-32 (4)
//! ```

use std::io;
use std::path::PathBuf;

use bytes::{Buf as _, BufMut as _};

use super::format::Header;
use super::{Index, Keys, Records, State};
use crate::base::sealed::{seal, unseal};

const FILE: &str = "raptormq.index";
const MAGIC: &[u8; 8] = b"RaptorIX";
const FILE_BYTES_MAX: u64 = 4096;
/// A file is synced this many times while it is filled. Each time may write all of its slots.
const SYNCS_PER_FILE: u32 = 8;
/// It is also synced when the records after the last key have this fraction of its size.
const KEYLESS_PART: u64 = 4;

/// A durable state of an index file. Its slots on disk are as they were then, or newer.
#[derive(Clone)]
pub(super) struct SyncPoint {
    pub(super) path: PathBuf,
    pub(super) header: Header,
    /// A record before which all keys had an entry. It need not have keys itself.
    pub(super) log_offset: i64,
    store_timestamp_ms: i64,
}

impl Index {
    /// Syncs the file that is being filled, if recovery would have much to do. The records up to the one at `log_offset`
    /// must have been indexed. The caller excludes truncation.
    pub(crate) fn sync_if_due(&self, log_offset: i64, log: &dyn Records) -> io::Result<()> {
        let (path, header, file) = {
            let state = self.state.lock();
            let [filled] = &state.files[state.synced..] else { return Ok(()) };
            let last = state.sync_point.as_ref().filter(|point| point.path == filled.path);
            let new_count = filled.header.next_entry.saturating_sub(last.map_or(1, |point| point.header.next_entry));
            let keyless_bytes = log_offset - last.map_or(0, |point| point.log_offset).max(filled.header.end_offset);
            let is_due = new_count > self.layout.entries / SYNCS_PER_FILE
                || keyless_bytes > (self.layout.file_bytes() / KEYLESS_PART) as i64;
            let Some(file) = filled.file.clone().filter(|_| is_due) else { return Ok(()) };
            (filled.path.clone(), filled.header, file)
        };
        let Some(store_timestamp_ms) = log.keys_at(log_offset).timestamp_ms() else { return Ok(()) };
        self.write(true)?;
        self.sync_files(&[file])?;
        let point = SyncPoint { path, header, log_offset, store_timestamp_ms };
        if let Err(error) = self.disk.replace(&self.options.root.join(FILE), &point.encode()) {
            tracing::warn!(%error, "cannot write {FILE}; a start after a crash will take longer");
        }
        self.state.lock().sync_point = Some(point);
        Ok(())
    }

    /// Reads the file, or removes it if the log or the index has been replaced since.
    pub(crate) fn load_sync_point(&self, log: &dyn Records) -> io::Result<()> {
        let state = &mut *self.state.lock();
        let has_file = |point: &SyncPoint| state.files.iter().any(|file| file.path == point.path);
        state.sync_point = self.read_sync_point().filter(|point| has_file(point) && point.fits(log));
        if state.sync_point.is_some() { Ok(()) } else { self.remove_sync_point(state) }
    }

    /// Called before the log is truncated at an offset.
    pub(super) fn truncate_sync_point(&self, state: &mut State, log_end: i64) -> io::Result<()> {
        let is_cut = |point: &SyncPoint| point.log_offset.max(point.header.end_offset) >= log_end;
        if state.sync_point.as_ref().is_some_and(is_cut) { self.remove_sync_point(state) } else { Ok(()) }
    }

    /// Durably removes the file. Called before entries that it covers may change.
    pub(super) fn remove_sync_point(&self, state: &mut State) -> io::Result<()> {
        state.sync_point = None;
        match self.disk.remove(&self.options.root.join(FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.and_then(|()| self.disk.sync_folder(&self.options.root)),
        }
    }

    fn read_sync_point(&self) -> Option<SyncPoint> {
        let path = self.options.root.join(FILE);
        let bytes = self.disk.read(&path, FILE_BYTES_MAX).ok()?;
        let (header, mut rest) = unseal(MAGIC, &bytes, &path).ok()?.split_first_chunk()?;
        Some(SyncPoint {
            header: Some(Header::decode(header)).filter(|header| header.next_entry <= self.layout.entries)?,
            log_offset: rest.try_get_i64().ok()?,
            store_timestamp_ms: rest.try_get_i64().ok()?,
            path: self.directory().join(str::from_utf8(rest).ok()?),
        })
    }
}

impl SyncPoint {
    /// Whether the log is still the one that was indexed.
    fn fits(&self, log: &dyn Records) -> bool {
        let has_record = |log_offset, stored_ms| match log.keys_at(log_offset) {
            Keys::Deleted => true,
            keys => keys.timestamp_ms() == Some(stored_ms),
        };
        let has_last_key = self.header.next_entry == 1 || has_record(self.header.end_offset, self.header.end_ms);
        has_last_key && has_record(self.log_offset, self.store_timestamp_ms)
    }

    fn encode(&self) -> Vec<u8> {
        seal(MAGIC, |bytes| {
            bytes.put_slice(&self.header.encode());
            bytes.put_i64(self.log_offset);
            bytes.put_i64(self.store_timestamp_ms);
            bytes.put_slice(self.path.file_name().unwrap_or_default().as_encoded_bytes());
        })
    }
}
