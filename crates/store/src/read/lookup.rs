//! Looking up the entries and records at given offsets of a queue.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use raptormq_protocol::message::record::RecordView;

use super::pull::CHUNK_ENTRIES;
use crate::base::archive::Wait;
use crate::base::entry::{BATCH_ENTRY_BYTES, ENTRY_BYTES, QueueEntry, QueueType};
use crate::base::read_mode::ReadMode;
use crate::commit_log::ReadError;
use crate::consume_queue::Queue;
use crate::consume_queue::clean::doubtful_entry;
use crate::consume_queue::ext::Extension;
use crate::store::Store;

impl Store {
    /// Up to `count` consecutive entries of a queue, from an offset on; none if that message is gone. May block on the
    /// disk or the archive.
    pub fn entries(&self, queue: &Arc<Queue>, from: i64, count: usize) -> io::Result<Vec<QueueEntry>> {
        if !self.is_bounded(queue) {
            return self.local_entries(queue, from, count);
        }
        queue.check_copied(from)?;
        let (mut entries, mut next) = (Vec::new(), from);
        if from < queue.min_offset()
            || self.not_before_ms(queue).is_some() && self.log_offset_of(queue, from)?.is_none()
        {
            return Ok(entries);
        }
        while entries.len() < count {
            let local = self.local_entries(queue, next, count - entries.len());
            if next >= queue.local_min_offset() {
                entries.extend(local?);
                break;
            }
            let Some(archived) = self.shared.archived(queue) else { break };
            let Some(mut block) = archived.read(next, i64::MIN, Wait::Yes)? else { break };
            while let Some(record) = block.next_record()? {
                if record.offsets.start > next || next >= queue.max_offset() || entries.len() == count {
                    return Ok(entries);
                }
                entries.push(record.entry);
                next = record.offsets.end;
            }
        }
        Ok(entries)
    }

    /// Like [`Store::entries`], from the local files only and regardless of the topic's reserve time.
    pub fn local_entries(&self, queue: &Arc<Queue>, from: i64, count: usize) -> io::Result<Vec<QueueEntry>> {
        match self.read_local_entries(queue, from, count) {
            // The queue was trimmed meanwhile.
            Err(_) if from < queue.local_min_offset() => Ok(Vec::new()),
            read => read,
        }
    }

    fn read_local_entries(&self, queue: &Queue, from: i64, count: usize) -> io::Result<Vec<QueueEntry>> {
        let mut entries = Vec::new();
        if queue.queue_type == QueueType::Batch {
            let mut position = self.shared.checked_position(queue, from, ReadMode::Disk)?;
            while from >= queue.local_min_offset() && position < queue.end() && entries.len() < count {
                let Some(entry) = self.shared.checked_batch_entry(queue, position, ReadMode::Disk)? else { break };
                entries.push(entry.unit);
                position += 1;
            }
            return Ok(entries);
        }
        let mut buffer = [0; CHUNK_ENTRIES * ENTRY_BYTES];
        let mut next = from;
        while from >= queue.local_min_offset() && next < queue.max_offset() && entries.len() < count {
            let wanted = (count - entries.len()).min(CHUNK_ENTRIES);
            let found = queue.read(&self.shared.files, next, &mut buffer[..wanted * ENTRY_BYTES], ReadMode::Disk)?;
            if found == 0 {
                break;
            }
            entries.extend(QueueEntry::decode_all(&buffer[..found * ENTRY_BYTES]));
            next += found as i64;
        }
        Ok(entries)
    }

    /// The extension of a queue entry; `None` if it has none, or if its queue was deleted. May block on the disk.
    pub fn extension(&self, queue: &Arc<Queue>, entry: &QueueEntry) -> io::Result<Option<Extension>> {
        let extension = queue.extension(&self.shared.files, entry.tags_code, ReadMode::Disk);
        // The file may be gone, or belong to the next queue with this name.
        if queue.is_deleted() {
            return Ok(None);
        }
        extension
    }

    /// The record that holds the message at an offset; `None` if that is gone, voided or past the end. May block on
    /// the disk, and on the archive if `wait` allows it.
    pub fn record_of(&self, queue: &Arc<Queue>, offset: i64, wait: Wait) -> io::Result<Option<Bytes>> {
        queue.check_copied(offset)?;
        if offset < queue.min_offset() || offset >= queue.max_offset() {
            return Ok(None);
        }
        let entry = self.local_entry(queue, offset, ReadMode::Disk)?;
        let local = entry.map(|entry| self.record_of_entry(queue, offset, &entry));
        let is_gone = match local {
            Some(Ok(record)) => return Ok(self.unless_expired(record)),
            Some(Err(ReadError::Io(error))) => return Err(error),
            Some(Err(ReadError::NotThere(log_offset))) if queue.is_lite() && log_offset < self.log_min_offset() => {
                return self.archived_lite_record(queue, log_offset, wait, ReadMode::Disk);
            }
            Some(Err(ReadError::NotThere(log_offset))) => log_offset < self.log_min_offset(),
            Some(Err(ReadError::Damaged { .. })) => false,
            None => offset < queue.local_min_offset(),
        };
        let Some(archived) = self.shared.archived(queue).filter(|_| is_gone) else { return Ok(None) };
        let found = archived.record(offset, self.not_before_ms(queue).unwrap_or(i64::MIN), wait)?;
        Ok(found.and_then(|(_, record)| self.unless_expired(record)))
    }

    /// Log offset of the message at an offset of a queue, if there is one. May block on the disk or the archive.
    pub fn log_offset_of(&self, queue: &Arc<Queue>, offset: i64) -> io::Result<Option<i64>> {
        let local = self.local_log_offset_of(queue, offset)?;
        if !self.is_bounded(queue) || local.is_some() && self.not_before_ms(queue).is_none() {
            return Ok(local);
        }
        let record = self.record_of(queue, offset, Wait::Yes)?;
        Ok(record.and_then(|record| Some(RecordView::parse(&record).ok()?.log_offset)))
    }

    /// Like [`Store::log_offset_of`], from the local files only and regardless of the topic's reserve time.
    pub fn local_log_offset_of(&self, queue: &Arc<Queue>, offset: i64) -> io::Result<Option<i64>> {
        Ok(self.local_entry(queue, offset, ReadMode::Disk)?.map(|entry| entry.log_offset))
    }

    /// The offsets of a queue from `from` on whose local entries point into a range of the log. It includes
    /// damaged entries at its edges, so that those who copy the range examine them. May block on the disk.
    pub fn offsets_in_log(&self, queue: &Queue, from: i64, log: Range<i64>) -> io::Result<Range<i64>> {
        let (from, max) = (from.max(queue.local_min_offset()), queue.max_offset());
        if from >= max || log.is_empty() || queue.is_lite_from(log.end) {
            return Ok(from..from);
        }
        let first_from = |offsets: Range<i64>, log_offset: i64| {
            let mut low = offsets.start;
            let mut high = offsets.end;
            // Most often it is the first.
            let mut probe = low;
            while low < high {
                match self.local_entry(queue, probe, ReadMode::Disk)? {
                    Some(entry) if entry.log_offset >= log_offset => high = probe,
                    _ => low = probe + 1,
                }
                probe = low.midpoint(high);
            }
            io::Result::Ok(low)
        };

        let entry_at = |offset: i64| self.local_entry(queue, offset, ReadMode::Disk);
        // An offset of each of the last two entries.
        let last_two = |offsets: Range<i64>| {
            let last = offsets.end - 1;
            let start =
                if offsets.is_empty() { last } else { queue.entry_start(&self.shared.files, last, ReadMode::Disk)? };
            io::Result::Ok([last, start - 1].into_iter().filter(move |offset| offsets.contains(offset)))
        };
        let surely_first_from = |low: i64, log_offset: i64| {
            let mut first = first_from(low..max, log_offset)?;
            while let Some(doubtful) = doubtful_entry(last_two(low..first)?, log_offset, entry_at)? {
                first = first_from(low..doubtful, log_offset)?;
            }
            io::Result::Ok(first)
        };

        let mut start = surely_first_from(from, log.start)?;
        if start > from
            && log.start <= self.log_min_offset()
            && let Some(entry) = entry_at(start - 1)?
            && self.is_falsely_expired(queue, start - 1, &entry, ReadMode::Disk)?
            && !self.shared.is_entry_lost(queue, start - 1)
        {
            start -= 1;
        }

        let mut end = surely_first_from(start, log.end)?;
        while end < max && entry_at(end)?.is_some_and(|entry| !entry.is_written()) {
            end += 1;
        }
        Ok(start..end)
    }

    /// Whether the message at an offset is close enough to the end of the log to be assumed in memory.
    pub fn is_in_memory(&self, queue: &Arc<Queue>, offset: i64) -> io::Result<bool> {
        let distance = |log_offset| self.shared.log.appended.value() - log_offset;
        let log_offset = self.local_log_offset_of(queue, offset)?.filter(|_| offset >= queue.min_offset());
        Ok(log_offset.is_some_and(|log_offset| distance(log_offset) <= self.shared.limits.in_memory_bytes.get() as i64))
    }

    /// The entry of the message at an offset, if the local files have one.
    pub(crate) fn local_entry(&self, queue: &Queue, offset: i64, mode: ReadMode) -> io::Result<Option<QueueEntry>> {
        if offset < queue.local_min_offset().max(0) {
            return Ok(None);
        }
        let (files, mut bytes) = (&self.shared.files, [0; BATCH_ENTRY_BYTES]);
        let into = &mut bytes[..queue.queue_type.entry_bytes()];
        let count = self.shared.checked_position(queue, offset, mode).and_then(|at| queue.read(files, at, into, mode));
        // The queue may have been trimmed meanwhile.
        if offset < queue.local_min_offset() || count? == 0 {
            return Ok(None);
        }
        // Both entry formats start with the same fields.
        Ok(bytes.first_chunk().map(QueueEntry::decode).filter(|entry| !entry.is_blank()))
    }

    #[inline(never)]
    pub(super) fn unless_expired<R: AsRef<[u8]>>(&self, record: R) -> Option<R> {
        RecordView::parse(record.as_ref()).is_ok_and(|view| !self.shared.is_expired(&view)).then_some(record)
    }
}
