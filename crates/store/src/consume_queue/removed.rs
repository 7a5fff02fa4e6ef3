//! The `raptormq.removed` file: the queues that were removed recently, which the log does not record.
//!
//! ```text
//! file    "RaptorRQ", version (4), queues, CRC-32 (4)
//! queue   length of the topic (1), topic, queue id (4), last record: log offset or -1 (8), store timestamp (8)
//! ```
//!
//! It tells recovery which rows of the [snapshot](super::tails) are outdated, and which records have no entry because
//! their queue was removed rather than lost. Without the file, recovery only takes longer.

use std::collections::HashMap;
use std::io;
use std::path::Path;

use bytes::{Buf as _, BufMut as _};
use smol_str::SmolStr;

use super::Queue;
use crate::base::sealed::{seal, unseal};
use crate::disk::Disk;

const FILE: &str = "raptormq.removed";
const MAGIC: &[u8; 8] = b"RaptorRQ";
/// Longest file that is read.
const FILE_BYTES_MAX: u64 = 1 << 28;

/// A topic and a queue id.
pub(crate) type QueueName = (SmolStr, i32);

/// The last removal of each queue.
#[derive(Clone, Default)]
pub(crate) struct RemovedQueues(HashMap<QueueName, Removal>);

#[derive(Clone, Copy)]
struct Removal {
    last: Option<LastRecord>,
    /// A snapshot that is begun in this generation or later reflects the removal.
    generation: u64,
}

/// The last record of a removed queue. Its timestamp shows whether the log still has that record at the offset.
#[derive(Clone, Copy)]
pub(crate) struct LastRecord {
    pub(crate) log_offset: i64,
    pub(crate) store_timestamp_ms: i64,
}

impl RemovedQueues {
    /// `None` if the file is missing or damaged.
    pub(super) fn read(disk: &dyn Disk, root: &Path) -> Option<RemovedQueues> {
        let path = root.join(FILE);
        let bytes = disk.read(&path, FILE_BYTES_MAX).ok()?;
        let mut rest = unseal(MAGIC, &bytes, &path).ok()?;
        let mut all = RemovedQueues::default();
        while let Ok(len) = rest.try_get_u8() {
            let topic = str::from_utf8(rest.split_off(..len.into())?).ok()?;
            let queue_id = rest.try_get_i32().ok()?;
            let log_offset = rest.try_get_i64().ok()?;
            let store_timestamp_ms = rest.try_get_i64().ok()?;
            let last = (log_offset >= 0).then_some(LastRecord { log_offset, store_timestamp_ms });
            all.insert((topic.into(), queue_id), last, 0);
        }
        Some(all)
    }

    /// Replaces the file, or removes it if no queue is listed.
    pub(super) fn write(&self, disk: &dyn Disk, root: &Path) -> io::Result<()> {
        let path = root.join(FILE);
        if self.0.is_empty() {
            return match disk.remove(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                removed => removed,
            };
        }
        let bytes = seal(MAGIC, |bytes| {
            for ((topic, queue_id), Removal { last, .. }) in &self.0 {
                // A topic is a directory's name: at most 255 bytes.
                bytes.put_u8(topic.len() as u8);
                bytes.put_slice(topic.as_bytes());
                bytes.put_i32(*queue_id);
                bytes.put_i64(last.map_or(-1, |last| last.log_offset));
                bytes.put_i64(last.map_or(0, |last| last.store_timestamp_ms));
            }
        });
        disk.replace(&path, &bytes)
    }

    pub(super) fn insert(&mut self, name: QueueName, last: Option<LastRecord>, generation: u64) {
        let last = last.or_else(|| self.0.get(&name)?.last);
        self.0.insert(name, Removal { last, generation });
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &QueueName> {
        self.0.keys()
    }

    pub(crate) fn contains(&self, topic: &str, queue_id: i32) -> bool {
        self.0.contains_key(&(topic.into(), queue_id))
    }

    /// Whether a record that names this queue belongs to a removed one.
    pub(crate) fn has_record(&self, queue: &Queue, log_offset: i64) -> bool {
        let removal = self.0.get(&(queue.topic.clone(), queue.queue_id));
        removal.and_then(|removal| removal.last).is_some_and(|last| log_offset <= last.log_offset)
    }

    /// Forgets the last records that `is_gone` selects. Returns whether there were any.
    pub(super) fn forget_records(&mut self, is_gone: &dyn Fn(LastRecord) -> bool) -> bool {
        self.0.values_mut().filter_map(|removal| removal.last.take_if(|last| is_gone(*last))).count() > 0
    }

    /// Forgets the removals up to a generation, unless a scan may meet their records. Returns whether there were any.
    pub(super) fn trim(&mut self, generation: u64, may_be_scanned: &dyn Fn(LastRecord) -> bool) -> bool {
        let count = self.0.len();
        self.0.retain(|_, removal| removal.generation > generation || removal.last.is_some_and(may_be_scanned));
        self.0.len() < count
    }
}
