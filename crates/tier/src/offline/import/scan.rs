//! Reads and verifies the records of one queue in RocketMQ's tier.
//!
//! The entries decide which records count: after a kill, the log may have a torn record, or the same one twice.

use std::io;
use std::path::Path;

use raptormq_protocol::message::record::RecordView;
use raptormq_store::disk::Disk;
use raptormq_store::{ENTRY_BYTES, QueueEntry, QueueType};

use super::LocalQueue;
use super::files::JavaQueue;
use crate::{Error, ErrorKind, Result};

/// The largest record that is accepted, as by a slave.
const RECORD_BYTES_MAX: usize = 128 << 20;

/// How queues are read.
pub(super) struct Scanner<'a> {
    pub(super) disk: &'a dyn Disk,
    /// The directory with the broker's topics.
    pub(super) directory: &'a Path,
    pub(super) skips_damage: bool,
}

impl Scanner<'_> {
    /// Visits the records before the local queue's start, in order. Returns how many were skipped as damaged.
    pub(super) fn scan(
        &self,
        queue: &JavaQueue,
        local: LocalQueue,
        mut visit: impl FnMut(&RecordView<'_>, &[u8]) -> Result<()>,
    ) -> Result<u64> {
        let (mut entries, mut records) = queue.open(self.disk, self.directory).map_err(unreadable)?;
        let first_record = records.ranges().first().map_or(0, |range| range.start);
        let (mut damaged_count, mut next) = (0, 0);
        let mut damaged = |directory: &Path, offset: i64, count: i64| {
            damaged_count += count.unsigned_abs();
            if self.skips_damage { Ok(()) } else { Err(damage(directory, offset)) }
        };
        for file in entries.ranges() {
            let [start, end] = [file.start, file.end].map(|position| (position / ENTRY_BYTES as u64) as i64);
            let end = end.min(local.start);
            for offset in start.max(next)..end {
                let entry = entries.read(offset as u64 * ENTRY_BYTES as u64, ENTRY_BYTES).map_err(unreadable)?;
                let Some(entry) = entry.and_then(<[u8]>::first_chunk).map(QueueEntry::decode) else {
                    damaged(&entries.directory, offset, end - offset)?;
                    break;
                };
                let bytes = match (u64::try_from(entry.log_offset), usize::try_from(entry.size)) {
                    // The two kinds of files expire independently.
                    (Ok(position), Ok(1..)) if position < first_record => continue,
                    (Ok(position), Ok(size @ ..=RECORD_BYTES_MAX)) => {
                        records.read(position, size).map_err(unreadable)?
                    }
                    _ => None,
                };
                match bytes.and_then(|bytes| Some((verified(bytes, queue)?, bytes))) {
                    Some((record, bytes)) if record.queue_offset == offset => visit(&record, bytes)?,
                    // A batch is there once for each of its messages.
                    Some((record, _)) if local.queue_type == QueueType::Batch && record.queue_offset < offset => {}
                    _ => damaged(&records.directory, offset, 1)?,
                }
            }
            next = next.max(end);
        }
        Ok(damaged_count)
    }
}

fn verified<'a>(bytes: &'a [u8], queue: &JavaQueue) -> Option<RecordView<'a>> {
    let record = RecordView::parse(bytes).ok()?;
    let is_expected = (record.size, record.topic, record.queue_id) == (bytes.len(), &queue.topic, queue.queue_id);
    (is_expected && record.crc_matches()).then_some(record)
}

fn damage(directory: &Path, offset: i64) -> Error {
    let advice = "restore the files, or set ignoreUnsupportedStoreData=true to import the other messages";
    let message = format!("the message at queue offset {offset} is missing or damaged in {}", directory.display());
    Error::new(ErrorKind::Corrupt, format!("{message}; {advice}"))
}

pub(super) fn unreadable(error: io::Error) -> Error {
    Error::new(ErrorKind::Local, format!("cannot read RocketMQ's tiered storage: {error}"))
}
