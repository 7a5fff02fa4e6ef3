//! The `raptormq.ends` file: where queues end whose entries found no space before their log file was deleted.
//!
//! ```text
//! file    frames, zeros
//! frame   length of its ends (4), their CRC-32 (4), ends
//! end     length of the topic (1), topic, queue id (4), last offset (8), its log offset (8), its store timestamp (8)
//! ```
//!
//! Without it, a crash after the deletion would make a queue repeat offsets, and its consumers would skip messages. The
//! space is allocated beforehand and written in place. Each deletion appends a frame, so that a torn write cannot destroy
//! an earlier one. Recovery restores the ends, and the file is emptied once the queues' own files have them.
//!
//! A [converted](crate::offline::dledger) store has its expired queues here until its first start.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf as _, BufMut as _};
use parking_lot::Mutex;

use super::files::QueueFiles;
use super::{NewEntry, Queue};
use crate::base::entry::QueueEntry;
use crate::disk::Disk;

const FILE: &str = "raptormq.ends";
/// Bytes before the ends of a frame. A header of zeros follows the last frame.
const HEADER_BYTES: usize = 8;
/// Maximum length of all frames.
const FRAMES_BYTES_MAX: u64 = 1 << 30;

/// The last message that a queue has in a deleted log file.
pub(crate) struct QueueEnd {
    pub(crate) topic: String,
    pub(crate) queue_id: i32,
    queue_offset: i64,
    pub(crate) log_offset: i64,
    /// Known only of a lite topic, which expires by it.
    store_timestamp_ms: i64,
}

/// The file of a store.
pub(crate) struct EndsFile {
    disk: Arc<dyn Disk>,
    root: PathBuf,
    /// The length of its frames.
    used_bytes: Mutex<u64>,
}

impl QueueEnd {
    /// The end of a queue whose messages were all before `log_min`.
    pub(crate) fn expired(topic: &str, queue_id: i32, max_offset: i64, log_min: i64) -> QueueEnd {
        let topic = topic.to_owned();
        QueueEnd { topic, queue_id, queue_offset: max_offset - 1, log_offset: log_min - 1, store_timestamp_ms: 0 }
    }

    /// An entry that looks like that of the expired message.
    pub(crate) fn entry(&self) -> NewEntry<'static> {
        let QueueEnd { queue_offset, log_offset, store_timestamp_ms, .. } = *self;
        let entry = QueueEntry { log_offset, size: 1, tags_code: 0 };
        NewEntry { entry, queue_offset, count: 1, store_timestamp_ms, bit_map: &[] }
    }

    fn encode(&self, into: &mut Vec<u8>) {
        // A topic is a directory's name: at most 255 bytes.
        into.put_u8(self.topic.len() as u8);
        into.put_slice(self.topic.as_bytes());
        into.put_i32(self.queue_id);
        into.put_i64(self.queue_offset);
        into.put_i64(self.log_offset);
        into.put_i64(self.store_timestamp_ms);
    }

    fn decode(bytes: &mut &[u8]) -> Option<QueueEnd> {
        let len = bytes.try_get_u8().ok()?;
        Some(QueueEnd {
            topic: str::from_utf8(bytes.split_off(..len.into())?).ok()?.to_owned(),
            queue_id: bytes.try_get_i32().ok()?,
            queue_offset: bytes.try_get_i64().ok()?,
            log_offset: bytes.try_get_i64().ok()?,
            store_timestamp_ms: bytes.try_get_i64().ok()?,
        })
    }
}

impl Queue {
    /// The last message before a log offset, if its entry is not in the queue's files.
    pub(crate) fn unwritten_end(&self, files: &QueueFiles, log_end: i64) -> io::Result<Option<QueueEnd>> {
        let from = self.first().max(self.tail.lock().written);
        let is_later = |entry: &QueueEntry| Ok(!entry.is_blank() && entry.log_offset >= log_end);
        let end = self.partition_point(files, from..self.end(), is_later)?;
        let last = if end > from { self.entry(files, end - 1)? } else { None };
        let Some(last) = last.filter(|last| !last.is_blank()) else { return Ok(None) };
        Ok(Some(self.end_at(self.offset_after(files, end - 1)?, last.log_offset)))
    }

    /// The last message of a lite topic.
    pub(crate) fn lite_end(&self) -> Option<QueueEnd> {
        let head = self.head();
        (!head.last.is_blank()).then(|| self.end_at(head.max_offset, head.last.log_offset))
    }

    fn end_at(&self, end: i64, log_offset: i64) -> QueueEnd {
        let (topic, store_timestamp_ms) = (self.topic.to_string(), self.lite_last_stored_ms());
        QueueEnd { topic, queue_id: self.queue_id, queue_offset: end - 1, log_offset, store_timestamp_ms }
    }
}

impl EndsFile {
    pub(crate) fn new(disk: Arc<dyn Disk>, root: &Path) -> EndsFile {
        EndsFile { disk, root: root.to_owned(), used_bytes: Mutex::new(0) }
    }

    /// Durably writes the file of a new store, if there are any ends.
    pub(crate) fn create(disk: &dyn Disk, root: &Path, ends: &[QueueEnd]) -> io::Result<()> {
        if ends.is_empty() { Ok(()) } else { disk.replace(&root.join(FILE), &last_frame(ends)) }
    }

    fn path(&self) -> PathBuf {
        self.root.join(FILE)
    }

    /// Reads the ends, oldest first. A torn frame is ignored, because its log file was not deleted.
    pub(crate) fn load(&self) -> io::Result<Vec<QueueEnd>> {
        let file = match self.disk.open(&self.path()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            file => file?,
        };
        let (mut ends, mut at) = (Vec::new(), 0);
        while let Some(left) = file.len().min(FRAMES_BYTES_MAX).checked_sub(at + HEADER_BYTES as u64) {
            let mut header = [[0; 4]; 2];
            file.read_at(at, header.as_flattened_mut())?;
            let [len, crc] = header.map(u32::from_be_bytes);
            if !(1..=left).contains(&len.into()) {
                break;
            }
            let mut content = vec![0; len as usize];
            file.read_at(at + HEADER_BYTES as u64, &mut content)?;
            if crc32fast::hash(&content) != crc {
                break;
            }
            let mut rest = &content[..];
            ends.extend(std::iter::from_fn(|| QueueEnd::decode(&mut rest)));
            at += (HEADER_BYTES + content.len()) as u64;
        }
        *self.used_bytes.lock() = at;
        Ok(ends)
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self.used_bytes.lock() == 0
    }

    /// Makes the file this long, unless its frames need more.
    pub(crate) fn hold_space(&self, bytes: u64) -> io::Result<()> {
        self.disk.hold_space(&self.path(), bytes.max(*self.used_bytes.lock()))
    }

    /// Durably adds ends. That needs free space only if the file is too short.
    pub(crate) fn append(&self, ends: &[QueueEnd]) -> io::Result<()> {
        if ends.is_empty() {
            return Ok(());
        }
        let bytes = last_frame(ends);
        let mut used_bytes = self.used_bytes.lock();
        let (path, len) = (self.path(), *used_bytes + bytes.len() as u64);
        if len > FRAMES_BYTES_MAX {
            return Err(io::Error::other(format!("{FILE} would exceed {FRAMES_BYTES_MAX} bytes; add disk space")));
        }
        if !self.disk.list(&self.root)?.iter().any(|file| file.name == FILE && file.len >= len) {
            self.disk.hold_space(&path, len)?;
        }
        self.write_at(*used_bytes, &bytes)?;
        self.disk.sync_folder(&self.root)?;
        *used_bytes = len - HEADER_BYTES as u64;
        Ok(())
    }

    /// Durably removes all ends.
    pub(crate) fn clear(&self) -> io::Result<()> {
        let mut used_bytes = self.used_bytes.lock();
        self.write_at(0, &[0; HEADER_BYTES])?;
        *used_bytes = 0;
        Ok(())
    }

    fn write_at(&self, at: u64, bytes: &[u8]) -> io::Result<()> {
        let file = self.disk.open(&self.path())?;
        file.write_at(at, bytes)?;
        file.sync()
    }
}

/// Encodes a frame, and the header of zeros after it.
fn last_frame(ends: &[QueueEnd]) -> Vec<u8> {
    let mut content = Vec::new();
    ends.iter().for_each(|end| end.encode(&mut content));
    let header = [content.len() as u32, crc32fast::hash(&content)].map(u32::to_be_bytes);
    [header.as_flattened(), &content, &[0; HEADER_BYTES]].concat()
}
