//! Reading one queue from its compacted log and from the archive.

use std::io;
use std::ops::Range;

use bytes::Bytes;
use raptormq_protocol::message::record::{QUEUE_OFFSET_AT, RecordHead, RecordView};

use super::error::{archive_error, uncertain};
use crate::base::archive::{Archive, Wait};
use crate::base::entry::QueueEntry;
use crate::base::filler::is_void;
use crate::base::properties::DispatchProperties;
use crate::base::read_mode::ReadMode;
use crate::compaction::reader::CompactedReader;
use crate::consume_queue::Queue;
use crate::store::Shared;
use crate::write::dispatch::place;

/// The archived part of a queue. Up to the end of its compacted log, only that counts.
pub(crate) struct ArchivedQueue<'a> {
    compacted: Option<CompactedReader<'a>>,
    archive: Option<&'a dyn Archive>,
    queue: &'a Queue,
    /// Whether a message that the archive lacks may still turn up.
    is_uncertain: bool,
}

/// The records of one response of the archive, from the requested offset on.
pub(crate) struct Block<'a> {
    queue: &'a Queue,
    pub(crate) bytes: Bytes,
    /// Where the next record begins.
    at: usize,
}

/// A record of a [`Block`].
pub(crate) struct ArchivedRecord {
    /// The queue offsets of its messages.
    pub(crate) offsets: Range<i64>,
    /// The entry that it had in its queue.
    pub(crate) entry: QueueEntry,
    /// Where it is in the block.
    pub(crate) position: Range<usize>,
    pub(crate) is_void: bool,
}

impl Shared {
    /// The archived part of a queue, if it may have one. A recreated topic's messages are not the deleted queue's.
    pub(crate) fn archived<'a>(&'a self, queue: &'a Queue) -> Option<ArchivedQueue<'a>> {
        let bounds = queue.has_bounds().then(|| queue.bounds()).filter(|_| !queue.is_deleted())?;
        let compacted = bounds.compacted.and_then(|_| self.compacted_reader(queue));
        let archive = self.archive().filter(|_| bounds.is_archived());
        let is_uncertain = bounds.is_uncertain;
        (compacted.is_some() || archive.is_some()).then_some(ArchivedQueue { compacted, archive, queue, is_uncertain })
    }
}

impl<'a> ArchivedQueue<'a> {
    /// A block that begins with the message at an offset. If that is certainly gone, it begins with the next one.
    pub(crate) fn read(&self, offset: i64, not_before_ms: i64, wait: Wait) -> io::Result<Option<Block<'a>>> {
        self.read_with(offset, not_before_ms, wait, if wait == Wait::Yes { ReadMode::Disk } else { ReadMode::Memory })
    }

    /// Like `read`, where `mode` applies to the compacted log and `wait` to the archive.
    fn read_with(
        &self,
        mut offset: i64,
        not_before_ms: i64,
        wait: Wait,
        mode: ReadMode,
    ) -> io::Result<Option<Block<'a>>> {
        let queue = self.queue;
        if let Some(compacted) = self.compacted.as_ref().filter(|compacted| offset < compacted.end()) {
            if let Some(bytes) = compacted.block_from(offset, mode)? {
                let mut block = Block { queue, bytes, at: 0 };
                return block.seek(offset).map(|()| Some(block));
            } else if compacted.end() >= queue.local_min_offset() {
                return Ok(None);
            }
            offset = compacted.end();
        }
        let Some(archive) = self.archive else { return Ok(None) };
        let found = archive.read(&queue.topic, queue.queue_id, offset, not_before_ms, wait);
        let found = found.map_err(archive_error)?.filter(|_| !queue.is_deleted());
        if self.is_uncertain && found.as_ref().is_none_or(|found| found.offsets.start > offset) {
            return Err(uncertain());
        }
        let Some(found) = found else { return Ok(None) };
        let mut block = Block { queue, bytes: found.bytes, at: 0 };
        block.seek(offset)?;
        Ok(Some(block))
    }

    /// The record that holds the message at an offset, and the offset of its first message.
    pub(crate) fn record(&self, offset: i64, not_before_ms: i64, wait: Wait) -> io::Result<Option<(i64, Bytes)>> {
        let Some(mut block) = self.read_with(offset, not_before_ms, wait, ReadMode::Disk)? else { return Ok(None) };
        let record = block.next_record()?.filter(|record| record.offsets.start <= offset && !record.is_void);
        // A copy, so that it does not keep the block in memory.
        Ok(record.map(|record| (record.offsets.start, Bytes::copy_from_slice(&block.bytes[record.position]))))
    }

    pub(crate) fn compacted_end(&self) -> Option<i64> {
        self.compacted.as_ref().map(CompactedReader::end)
    }

    /// The offset of the archive's first message that was stored at or after a time.
    pub(crate) fn offset_by_time(&self, timestamp_ms: i64) -> io::Result<Option<i64>> {
        let is_covered = self.compacted_end().is_some_and(|end| end >= self.queue.local_min_offset());
        let Some(archive) = self.archive.filter(|_| !is_covered) else { return Ok(None) };
        if self.is_uncertain {
            return Err(uncertain());
        }
        archive.offset_by_time(&self.queue.topic, self.queue.queue_id, timestamp_ms).map_err(archive_error)
    }

    pub(crate) fn approximate_time(&self, offset: i64) -> Option<i64> {
        match self.compacted.as_ref().filter(|compacted| offset < compacted.end()) {
            Some(compacted) => compacted.approximate_time(offset),
            None => self.archive?.approximate_time(&self.queue.topic, self.queue.queue_id, offset),
        }
    }
}

impl Block<'_> {
    pub(crate) fn next_record(&mut self) -> io::Result<Option<ArchivedRecord>> {
        let (queue, rest) = (self.queue, self.bytes.get(self.at..).unwrap_or_default());
        if rest.is_empty() {
            return Ok(None);
        }
        let view = RecordView::parse_after(rest, &queue.topic).map_err(|error| self.invalid(error))?;
        let properties = view.properties();
        let facts = DispatchProperties::read(&[&properties]);
        let is_own = view.queue_id == queue.queue_id && view.topic == queue.topic;
        let Some((offset, count)) = place(queue, &view, &facts).filter(|_| is_own) else {
            return Err(self.invalid(format!("the record at log offset {} is not part of it", view.log_offset)));
        };
        let tags_code = facts.tags(false, &[]).code(view.store_timestamp_ms);
        let record = ArchivedRecord {
            offsets: offset..offset.saturating_add(count.into()),
            entry: QueueEntry { log_offset: view.log_offset, size: view.size as i32, tags_code },
            position: self.at..self.at + view.size,
            is_void: is_void(&view),
        };
        self.at = record.position.end;
        Ok(Some(record))
    }

    /// Moves to the first record that ends after an offset.
    fn seek(&mut self, offset: i64) -> io::Result<()> {
        // The headers suffice to find the last record that begins at or before it.
        let mut next = 0;
        while let Some((size, queue_offset)) = self.head_at(next)
            && queue_offset <= offset
        {
            (self.at, next) = (next, next + size);
        }
        while let Some(record) = self.next_record()? {
            if record.offsets.end > offset {
                self.at = record.position.start;
                return Ok(());
            }
        }
        Err(self.invalid(format!("they end before offset {offset}")))
    }

    /// The size and the queue offset of a record.
    fn head_at(&self, at: usize) -> Option<(usize, i64)> {
        let rest = self.bytes.get(at..)?;
        let RecordHead::Record(size) = RecordHead::read(rest) else { return None };
        Some((size, i64::from_be_bytes(*rest.get(QUEUE_OFFSET_AT..)?.first_chunk()?)))
    }

    #[cold]
    fn invalid(&self, reason: impl std::fmt::Display) -> io::Error {
        let Queue { topic, queue_id, .. } = self.queue;
        io::Error::new(io::ErrorKind::InvalidData, format!("invalid archived records of {topic}-{queue_id}: {reason}"))
    }
}
