//! RocketMQ's files of a compacted queue (`docs/internals/formats.md`).
//!
//! `compaction/compactionLog/TOPIC/QUEUE` has records as in the commit log. For each of its files,
//! `compaction/compactionCq/TOPIC/QUEUE` has one with the same name, with a batch queue entry per record.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raptormq_config::StoreConfig;
use raptormq_protocol::collections::DynSort;
use raptormq_protocol::hash::java_hash;
use raptormq_protocol::message::properties::{Properties, name};
use raptormq_protocol::message::record::{self, Placement, RecordHead, RecordView};
use raptormq_store::disk::{Disk, LogFile, Space};
use raptormq_store::{BATCH_ENTRY_BYTES, BatchQueueEntry, QueueEntry};

pub(super) const LOG_DIRECTORY: &str = "compaction/compactionLog";
const QUEUE_DIRECTORY: &str = "compaction/compactionCq";
/// Where RocketMQ writes the files that will replace those of the queue.
const SUBDIRECTORIES: [&str; 2] = ["compacting", "replicating"];
/// Size of a record's length and magic number, and of the marker at the end of a full file.
const HEAD_BYTES: usize = 8;
/// Bytes that are read at once.
const READ_BYTES: usize = 1 << 20;
/// Size of the largest record that is read. By default, brokers accept messages of up to 4 MiB.
const RECORD_BYTES_MAX: usize = 256 << 20;
/// A log file is at least this many times as large as a queue file.
const SIZE_RATIO_MIN: u64 = 5;

/// Reads the records of one log file in order.
pub(super) struct LogReader {
    pub(super) path: PathBuf,
    file: Arc<dyn LogFile>,
    /// The position in the file of the next record.
    position: u64,
    buffer: Vec<u8>,
    buffer_position: u64,
}

/// The log files of a queue, by their first queue offset.
///
/// After a crash during a compaction, the old and the new files may both exist, some under other names. Each has every
/// live record of its range, so reading them in this order and skipping repeated offsets misses none.
pub(super) fn log_files(disk: &dyn Disk, directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for directory in [directory.to_owned()].into_iter().chain(SUBDIRECTORIES.map(|name| directory.join(name))) {
        for entry in disk.list(&directory)? {
            let stem = entry.name.split('.').next().unwrap_or_default();
            if entry.is_folder || entry.len == 0 || stem.parse::<u64>().is_err() {
                continue;
            }
            let path = directory.join(entry.name);
            match LogReader::open(disk, &path)?.next() {
                Ok(None) => {}
                Ok(Some((view, _))) => files.push((view.queue_offset, path)),
                // It comes last, and is reported if its records turn out to be needed.
                Err(error) if error.kind() == io::ErrorKind::InvalidData => files.push((i64::MAX, path)),
                Err(error) => return Err(error),
            }
        }
    }
    files.dyn_sort();
    Ok(files.into_iter().map(|(_, path)| path).collect())
}

impl LogReader {
    pub(super) fn open(disk: &dyn Disk, path: &Path) -> io::Result<LogReader> {
        let file = disk.open_to_read(path)?;
        Ok(LogReader { path: path.to_owned(), file, position: 0, buffer: Vec::new(), buffer_position: 0 })
    }

    /// The next record, or `None` at the end of what was written. A damaged record is `InvalidData`.
    pub(super) fn next(&mut self) -> io::Result<Option<(RecordView<'_>, &[u8])>> {
        let position = self.position;
        let head = self.fill(HEAD_BYTES)?;
        let size = match RecordHead::read(&self.buffer[head.clone()]) {
            RecordHead::Record(size) if size <= RECORD_BYTES_MAX => size,
            RecordHead::Blank(_) => return Ok(None),
            _ if self.buffer[head].iter().all(|byte| *byte == 0) => return Ok(None),
            _ => return Err(self.damaged(position, "invalid record header")),
        };
        let range = self.fill(size)?;
        self.position += size as u64;
        let bytes = &self.buffer[range];
        match RecordView::parse(bytes) {
            Ok(view) if view.crc_matches() => Ok(Some((view, bytes))),
            Ok(_) => Err(self.damaged(position, "the body does not match its checksum")),
            Err(error) => Err(self.damaged(position, &error.to_string())),
        }
    }

    /// Buffers `len` bytes from the position, or as many as the file has, and returns their place in the buffer.
    fn fill(&mut self, len: usize) -> io::Result<std::ops::Range<usize>> {
        let left = usize::try_from(self.file.len().saturating_sub(self.position)).unwrap_or(usize::MAX);
        let len = len.min(left);
        if self.position + len as u64 > self.buffer_position + self.buffer.len() as u64 {
            self.buffer.resize(len.max(READ_BYTES).min(left), 0);
            self.file.read_at(self.position, &mut self.buffer)?;
            self.buffer_position = self.position;
        }
        let start = (self.position - self.buffer_position) as usize;
        Ok(start..start + len)
    }

    fn damaged(&self, position: u64, reason: &str) -> io::Error {
        io::Error::new(
            io::ErrorKind::InvalidData,
            format!("{} is damaged at byte {position}: {reason}", self.path.display()),
        )
    }
}

/// The sizes that RocketMQ derives from its settings. It does not load files of another size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FileSizes {
    log_bytes: u64,
    queue_bytes: u64,
}

impl FileSizes {
    pub(super) fn new(log_bytes: u64, queue_bytes: u64) -> Option<FileSizes> {
        let entry_bytes = BATCH_ENTRY_BYTES as u64;
        let queue_bytes = Some(queue_bytes - queue_bytes % entry_bytes).filter(|bytes| *bytes >= 2 * entry_bytes)?;
        let (ratio, rest) = (log_bytes / queue_bytes, log_bytes % queue_bytes);
        // A log file is a multiple of a queue file. RocketMQ also rounds an exact multiple up.
        let rounded = ratio + u64::from(!(1..queue_bytes / 2).contains(&rest));
        let log_bytes = queue_bytes.checked_mul(if ratio < SIZE_RATIO_MIN { SIZE_RATIO_MIN } else { rounded })?;
        i32::try_from(log_bytes).is_ok().then_some(FileSizes { log_bytes, queue_bytes })
    }

    pub(super) fn of(config: &StoreConfig) -> io::Result<FileSizes> {
        let (log_bytes, queue_bytes) = (config.compaction_mapped_file_size, config.compaction_cq_mapped_file_size);
        FileSizes::new(log_bytes, queue_bytes).ok_or_else(|| {
            io::Error::other(format!(
                "compactionMappedFileSize={log_bytes} and compactionCqMappedFileSize={queue_bytes}: expected queue \
                 files of at least {} bytes, and log files below 2 GiB",
                2 * BATCH_ENTRY_BYTES
            ))
        })
    }
}

/// Writes the files of one queue.
pub(super) struct QueueWriter<'a> {
    disk: &'a dyn Disk,
    sizes: FileSizes,
    /// Of the log, and of the queue.
    directories: [PathBuf; 2],
    current: Option<FilePair>,
}

/// A log file and its queue file.
struct FilePair {
    start: u64,
    log: Arc<dyn LogFile>,
    queue: Arc<dyn LogFile>,
    log_position: u64,
    queue_position: u64,
}

/// Removes the files of all queues.
pub(super) fn remove_all(disk: &dyn Disk, root: &Path) -> io::Result<()> {
    for name in [LOG_DIRECTORY, QUEUE_DIRECTORY] {
        match disk.remove_folder(&root.join(name)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => disk.create_folder(&root.join(name))?,
        }
    }
    Ok(())
}

impl<'a> QueueWriter<'a> {
    pub(super) fn new(
        disk: &'a dyn Disk,
        root: &Path,
        sizes: FileSizes,
        topic: &str,
        queue_id: i32,
    ) -> QueueWriter<'a> {
        let directories =
            [LOG_DIRECTORY, QUEUE_DIRECTORY].map(|name| root.join(name).join(topic).join(queue_id.to_string()));
        QueueWriter { disk, sizes, directories, current: None }
    }

    pub(super) fn append(&mut self, view: &RecordView<'_>, bytes: &[u8]) -> io::Result<()> {
        let FileSizes { log_bytes, queue_bytes } = self.sizes;
        let needed_bytes = (bytes.len() + HEAD_BYTES) as u64;
        if needed_bytes > log_bytes {
            return Err(io::Error::other(format!(
                "the message at offset {} has {} bytes and does not fit into a file; raise compactionMappedFileSize",
                view.queue_offset,
                bytes.len()
            )));
        }
        // The last entry of a queue file is reserved for its end marker.
        let fits = |pair: &FilePair| {
            pair.log_position + needed_bytes <= log_bytes
                && pair.queue_position + (BATCH_ENTRY_BYTES as u64) < queue_bytes
        };
        let pair = match self.current.take() {
            Some(pair) if fits(&pair) => pair,
            Some(full) => {
                full.seal()?;
                self.create(full.start + log_bytes)?
            }
            None => self.create(0)?,
        };
        self.current.insert(pair).append(view, bytes)
    }

    /// Makes the files durable.
    pub(super) fn finish(self) -> io::Result<()> {
        let Some(pair) = &self.current else { return Ok(()) };
        pair.sync()?;
        self.directories.iter().try_for_each(|directory| self.disk.sync_folder(directory))
    }

    fn create(&self, start: u64) -> io::Result<FilePair> {
        let create = |directory: &Path, len| {
            self.disk.create_folder(directory)?;
            self.disk.create(&directory.join(format!("{start:020}")), len, Space::Sparse)
        };
        let [log, queue] = &self.directories;
        let (log, queue) = (create(log, self.sizes.log_bytes)?, create(queue, self.sizes.queue_bytes)?);
        Ok(FilePair { start, log, queue, log_position: 0, queue_position: 0 })
    }
}

impl FilePair {
    fn append(&mut self, view: &RecordView<'_>, bytes: &[u8]) -> io::Result<()> {
        let RecordView { queue_offset, store_timestamp_ms, .. } = *view;
        let (mut bytes, log_offset) = (bytes.to_vec(), (self.start + self.log_position) as i64);
        record::patch(&mut bytes, &Placement { queue_offset, log_offset, store_timestamp_ms });
        let tags_code = Properties(&view.properties()).get(name::TAGS).map_or(0, java_hash).into();
        let unit = QueueEntry { log_offset, size: bytes.len() as i32, tags_code };
        let entry = BatchQueueEntry { unit, store_timestamp_ms, base_offset: queue_offset, count: 1 };
        self.log.write_at(self.log_position, &bytes)?;
        self.queue.write_at(self.queue_position, &entry.encode())?;
        self.log_position += bytes.len() as u64;
        self.queue_position += BATCH_ENTRY_BYTES as u64;
        Ok(())
    }

    /// Marks both files as full.
    fn seal(&self) -> io::Result<()> {
        let unit = QueueEntry { log_offset: -1, size: 0, tags_code: 0 };
        let end = BatchQueueEntry { unit, store_timestamp_ms: 0, base_offset: 0, count: 0 };
        self.queue.write_at(self.queue_position, &end.encode())?;
        self.log.write_at(self.log_position, &record::blank((self.log.len() - self.log_position) as u32))?;
        self.sync()
    }

    fn sync(&self) -> io::Result<()> {
        self.log.sync()?;
        self.queue.sync()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_sizes_are_rounded_as_in_rocketmq() {
        let sizes =
            |log_bytes, queue_bytes| FileSizes::new(log_bytes, queue_bytes).map(|of| (of.log_bytes, of.queue_bytes));
        assert_eq!(sizes(100 << 20, 10 << 20), Some((104_857_460, 10_485_746)));
        assert_eq!(sizes(1000, 470), Some((2300, 460)));
        assert_eq!(
            [sizes(2760, 460), sizes(2761, 460), sizes(2990, 460)],
            [3220, 2760, 3220].map(|log| Some((log, 460)))
        );
        assert_eq!([sizes(1000, 91), sizes(1 << 31, 460), sizes(1, u64::MAX)], [None; 3]);
    }
}
