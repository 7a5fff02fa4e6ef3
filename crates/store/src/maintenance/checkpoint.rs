//! The `checkpoint` file: the store timestamps up to which everything is durable, which bounds recovery.
//!
//! 4096 bytes; i64 at 0 the log's timestamp, at 8 the queues', at 16 the index's, at 24 the flushed offset of the
//! master, at 32 the confirmed log offset (Java: `store/StoreCheckpoint.java`).
//!
//! At 40 is the offset of a record before which the queues are durable, or 0. Only RocketMQ 5.5 reads it: after a crash
//! it resumes there, so it must never be ahead of the queues or point into a record.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

use crate::base::layout::LayoutError;
use crate::disk::{Disk, LogFile, Space};

/// Bytes of the file.
const FILE_BYTES: u64 = 4096;
/// RocketMQ's safety margin before the timestamps: records of the same millisecond may be on both sides.
const MARGIN_MS: i64 = 3_000;

/// The five fields that every version of the file has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Checkpoint {
    /// Store timestamp of the last record on disk.
    pub log_timestamp_ms: i64,
    /// Store timestamp of the last record whose queue entry is on disk.
    pub queues_timestamp_ms: i64,
    /// Store timestamp of the last entry of the last full index file; 0 until a file is full.
    pub index_timestamp_ms: i64,
    /// In controller mode, the master's flushed offset.
    pub master_flushed_offset: i64,
    /// In controller mode, the confirm offset. Otherwise the start of the last valid record when RocketMQ last
    /// recovered the log.
    pub confirm_offset: i64,
}

impl Checkpoint {
    /// Records stored before this time are durable in both the log and their queues.
    pub fn min_timestamp_ms(&self) -> i64 {
        (self.log_timestamp_ms.min(self.queues_timestamp_ms) - MARGIN_MS).max(0)
    }

    /// Records stored before this time are durable in the log; their queue entries may be missing.
    pub(crate) fn log_until_ms(&self) -> i64 {
        (self.log_timestamp_ms - MARGIN_MS).max(0)
    }

    /// Records stored before this time have durable queue entries.
    pub(crate) fn queues_until_ms(&self) -> i64 {
        (self.queues_timestamp_ms - MARGIN_MS).max(0)
    }

    fn encode(&self) -> [u8; 40] {
        let fields = [
            self.log_timestamp_ms,
            self.queues_timestamp_ms,
            self.index_timestamp_ms,
            self.master_flushed_offset,
            self.confirm_offset,
        ];
        let mut bytes = [0; 40];
        for (chunk, field) in bytes.as_chunks_mut::<8>().0.iter_mut().zip(fields) {
            *chunk = field.to_be_bytes();
        }
        bytes
    }

    pub(crate) fn decode(bytes: &[u8; 40]) -> Checkpoint {
        let (fields, _) = bytes.as_chunks::<8>();
        let field = |number: usize| i64::from_be_bytes(fields[number]);
        Checkpoint {
            log_timestamp_ms: field(0),
            queues_timestamp_ms: field(1),
            index_timestamp_ms: field(2),
            master_flushed_offset: field(3),
            confirm_offset: field(4),
        }
    }
}

/// The checkpoint and its file.
pub(crate) struct CheckpointFile {
    path: PathBuf,
    /// The open file, once [`CheckpointFile::prepare`] was called.
    file: OnceLock<Arc<dyn LogFile>>,
    /// The file's content. The lock is not held during disk I/O, because I/O threads read the value.
    written: Mutex<Checkpoint>,
    /// The offset at 40. The lock serializes updates.
    queues_offset: Mutex<i64>,
}

impl CheckpointFile {
    /// Reads the file without changing it. A file of the wrong length is ignored.
    pub(crate) fn load(disk: &dyn Disk, root: &Path) -> Result<CheckpointFile, LayoutError> {
        let path = root.join("checkpoint");
        let bytes = match disk.read(&path, FILE_BYTES) {
            Ok(bytes) => bytes,
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidData) => Vec::new(),
            Err(error) => return Err(LayoutError::io(&path)(error)),
        };
        let fields = bytes.split_first_chunk().filter(|_| bytes.len() as u64 == FILE_BYTES);
        let written = Mutex::new(fields.map(|(fields, _)| Checkpoint::decode(fields)).unwrap_or_default());
        let queues_offset = fields.and_then(|(_, rest)| rest.first_chunk().copied()).map_or(0, i64::from_be_bytes);
        Ok(CheckpointFile { path, file: OnceLock::new(), written, queues_offset: Mutex::new(queues_offset) })
    }

    /// Opens the file for writing. Creates it if it is missing or has the wrong length.
    pub(crate) fn prepare(&self, disk: &dyn Disk) -> io::Result<()> {
        let path = &self.path;
        let file = match disk.open(path) {
            Ok(file) if file.len() == FILE_BYTES => file,
            Ok(file) => {
                tracing::warn!(path = %path.display(), bytes = file.len(), "replacing a checkpoint file of the wrong length");
                disk.remove(path)?;
                disk.create(path, FILE_BYTES, Space::Sparse)?
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => disk.create(path, FILE_BYTES, Space::Sparse)?,
            Err(error) => return Err(error),
        };
        // An earlier call opened the same file.
        let _ = self.file.set(file);
        Ok(())
    }

    /// The value in the file.
    pub(crate) fn value(&self) -> Checkpoint {
        *self.written.lock()
    }

    /// The log offset before which the queues are durable. Waits for an update that is in progress.
    pub(crate) fn queues_offset(&self) -> i64 {
        *self.queues_offset.lock()
    }

    /// Applies `change`, and writes the checkpoint if it changed.
    pub(crate) fn update(&self, change: impl FnOnce(&mut Checkpoint)) -> io::Result<()> {
        self.update_with_offset(|checkpoint, _| change(checkpoint))
    }

    /// Like [`CheckpointFile::update`]. `change` also gets the log offset before which the queues are durable.
    pub(crate) fn update_with_offset(&self, change: impl FnOnce(&mut Checkpoint, &mut i64)) -> io::Result<()> {
        let mut queues_offset = self.queues_offset.lock();
        let written = self.value();
        let (mut next, mut next_offset) = (written, *queues_offset);
        change(&mut next, &mut next_offset);
        if next.queues_timestamp_ms == 0 {
            // No queue entry is known to be durable.
            next_offset = 0;
        }
        if (next, next_offset) == (written, *queues_offset) {
            return Ok(());
        }
        // All fields are in one sector, so a crash leaves either the old or the new values.
        let file = self.file.get().ok_or(io::ErrorKind::NotFound)?;
        file.write_at(0, &[&next.encode()[..], &next_offset.to_be_bytes()].concat())?;
        file.sync()?;
        *queues_offset = next_offset;
        *self.written.lock() = next;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::memory::MemoryDisk;

    #[test]
    fn the_layout_is_javas() {
        let disk = MemoryDisk::default();
        let file = CheckpointFile::load(&disk, Path::new("/s")).unwrap();
        file.prepare(&disk).unwrap();
        let value = Checkpoint {
            log_timestamp_ms: 1,
            queues_timestamp_ms: 2,
            index_timestamp_ms: 3,
            master_flushed_offset: 4,
            confirm_offset: 5,
        };
        file.update_with_offset(|checkpoint, queues_offset| (*checkpoint, *queues_offset) = (value, 6)).unwrap();
        let bytes = disk.read(Path::new("/s/checkpoint"), 5000).unwrap();
        assert_eq!(bytes.len(), 4096);
        for number in 0..6 {
            assert_eq!(bytes[number * 8..number * 8 + 8], (number as i64 + 1).to_be_bytes());
        }
        assert_eq!(CheckpointFile::load(&disk, Path::new("/s")).unwrap().value(), value);
    }

    #[test]
    fn the_offset_of_the_queues_is_kept_until_they_are_rebuilt() {
        let disk = MemoryDisk::default();
        let offset_after = |change: fn(&mut Checkpoint, &mut i64)| {
            let file = CheckpointFile::load(&disk, Path::new("/s")).unwrap();
            file.prepare(&disk).unwrap();
            file.update_with_offset(change).unwrap();
            disk.read(Path::new("/s/checkpoint"), 5000).unwrap()[47]
        };
        assert_eq!(offset_after(|checkpoint, offset| (checkpoint.queues_timestamp_ms, *offset) = (1, 9)), 9);
        assert_eq!(offset_after(|checkpoint, _| checkpoint.confirm_offset = 3), 9);
        assert_eq!(offset_after(|checkpoint, _| checkpoint.queues_timestamp_ms = 0), 0);
    }

    #[test]
    fn the_margin_is_taken_from_the_older_of_log_and_queues() {
        let checkpoint = Checkpoint { log_timestamp_ms: 10_000, queues_timestamp_ms: 9_000, ..Checkpoint::default() };
        assert_eq!(checkpoint.min_timestamp_ms(), 6_000);
        assert_eq!(Checkpoint::default().min_timestamp_ms(), 0);
    }
}
