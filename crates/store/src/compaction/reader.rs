//! Finding records in compacted logs by queue offset, time and log offset.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::log::CompactedLog;
use super::manifest::{Manifest, SegmentInfo};
use super::segment::Segment;
use super::span::Span;
use crate::archive::error::archive_error;
use crate::base::read_mode::ReadMode;
use crate::consume_queue::Queue;
use crate::store::Shared;

/// Segment files that the whole store keeps open for readers.
const OPEN_SEGMENTS: usize = 128;

/// The segments that were read last, by number; the most recent one is at the front.
#[derive(Default)]
pub(super) struct SegmentCache(Mutex<VecDeque<(u64, Arc<Segment>)>>);

impl SegmentCache {
    fn get(&self, number: u64) -> Option<Arc<Segment>> {
        let mut open = self.0.lock();
        let at = open.iter().position(|(known, _)| *known == number)?;
        let (_, segment) = open.remove(at)?;
        open.push_front((number, segment.clone()));
        Some(segment)
    }

    fn insert(&self, number: u64, segment: Arc<Segment>) {
        let mut open = self.0.lock();
        if open.iter().all(|(known, _)| *known != number) {
            open.push_front((number, segment));
        }
        let oldest = if open.len() > OPEN_SEGMENTS { open.pop_back() } else { None };
        // Closing a file may block, so the lock is released first.
        drop(open);
        drop(oldest);
    }

    pub(super) fn evict(&self, number: u64) {
        let mut open = self.0.lock();
        let evicted = open.iter().position(|(known, _)| *known == number).and_then(|at| open.remove(at));
        drop(open);
        drop(evicted);
    }
}

/// Reads one compacted log.
pub(crate) struct CompactedReader<'a> {
    shared: &'a Shared,
    log: Arc<CompactedLog>,
    manifest: Arc<Manifest>,
}

impl Shared {
    /// The compacted log of a queue, if its readers see one.
    pub(crate) fn compacted_reader(&self, queue: &Queue) -> Option<CompactedReader<'_>> {
        queue.compacted()?;
        let log = self.compaction.get(queue)?;
        Some(CompactedReader { shared: self, manifest: log.manifest(), log })
    }

    /// Whether [`Shared::compacted_record`] has to read the disk.
    #[cold]
    pub(crate) fn may_have_compacted(&self, log_offset: i64) -> bool {
        (0..self.log.min_offset()).contains(&log_offset) && self.compaction.has_logs()
    }

    /// The compacted record that had this offset in a deleted part of the commit log. It may be in any queue, so this
    /// reads a block of each queue that has records from both before and after it.
    #[cold]
    pub(crate) fn compacted_record(&self, log_offset: i64) -> io::Result<Option<Bytes>> {
        if !self.may_have_compacted(log_offset) {
            return Ok(None);
        }

        for ((topic, queue_id), _) in self.compaction.logs() {
            let Some(queue) = self.queues.get(&topic, queue_id) else { continue };
            let Some(reader) = self.compacted_reader(&queue) else { continue };
            if let Some(record) = reader.record_at(log_offset)? {
                return Ok(Some(record));
            }
        }
        Ok(None)
    }
}

impl CompactedReader<'_> {
    /// Offsets before this one are in the compacted log, or gone.
    pub(crate) fn end(&self) -> i64 {
        self.manifest.end.offset
    }

    /// The first block that has a message at or after an offset.
    pub(crate) fn block_from(&self, offset: i64, mode: ReadMode) -> io::Result<Option<Bytes>> {
        self.retrying(|manifest| {
            let Some(info) = manifest.segments_from(offset).first() else { return Ok(None) };
            let segment = self.segment(info, mode)?;
            let block = segment.blocks.get(segment.blocks.partition_point(|block| block.span.end <= offset));
            block.map(|block| segment.read(block, mode)).transpose()
        })
    }

    /// The offset of the first message that was stored at or after a time.
    pub(crate) fn offset_by_time(&self, timestamp_ms: i64) -> io::Result<Option<i64>> {
        let is_late = |span: &Span| span.stored_ms >= timestamp_ms;
        self.retrying(|manifest| {
            let Some(info) = manifest.segments.iter().find(|info| is_late(&info.span)) else { return Ok(None) };
            let segment = self.segment(info, ReadMode::Disk)?;
            let Some(block) = segment.blocks.iter().find(|block| is_late(&block.span)) else { return Ok(None) };

            let mut found = None;
            segment.for_each_in(block, |view, _| {
                if found.is_none() && view.store_timestamp_ms >= timestamp_ms {
                    found = Some(view.queue_offset);
                }
                Ok(())
            })?;
            Ok(found)
        })
    }

    /// The offset of the last record that begins before an offset.
    pub(crate) fn offset_before(&self, offset: i64) -> io::Result<Option<i64>> {
        let is_early = |span: &Span| span.first < offset;
        self.retrying(|manifest| {
            let Some(info) = manifest.segments.iter().rfind(|info| is_early(&info.span)) else { return Ok(None) };
            let segment = self.segment(info, ReadMode::Disk)?;
            let Some(block) = segment.blocks.iter().rfind(|block| is_early(&block.span)) else { return Ok(None) };

            let mut found = None;
            segment.for_each_in(block, |view, _| {
                if view.queue_offset < offset {
                    found = Some(view.queue_offset);
                }
                Ok(())
            })?;
            Ok(found)
        })
    }

    /// Roughly when the message at or after an offset was stored. Does not read the disk.
    pub(crate) fn approximate_time(&self, offset: i64) -> Option<i64> {
        let info = self.manifest.segments_from(offset).first()?;
        let segment = self.shared.compaction.segments.get(info.number);
        let block = segment.as_ref().and_then(|segment| segment.blocks.iter().find(|block| block.span.end > offset));
        Some(block.map_or(info.span, |block| block.span).stored_ms)
    }

    fn record_at(&self, log_offset: i64) -> io::Result<Option<Bytes>> {
        self.retrying(|manifest| {
            let mut found = None;
            for info in manifest.segments.iter().filter(|info| info.span.may_hold(log_offset)) {
                let segment = self.segment(info, ReadMode::Disk)?;
                for block in segment.blocks.iter().filter(|block| block.span.may_hold(log_offset)) {
                    segment.for_each_in(block, |view, record| {
                        if view.log_offset == log_offset {
                            found = Some(Bytes::copy_from_slice(record));
                        }
                        Ok(())
                    })?;
                }
            }
            Ok(found)
        })
    }

    /// Runs `read`, again with the new manifest if a compaction has removed a segment under it.
    fn retrying<T>(&self, read: impl Fn(&Manifest) -> io::Result<T>) -> io::Result<T> {
        let mut manifest = self.manifest.clone();
        loop {
            let result = read(&manifest);
            if !result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
                return result;
            }

            let current = self.log.manifest();
            if Arc::ptr_eq(&current, &manifest) {
                return result;
            }
            if current.end.offset < self.end() {
                return Err(archive_error(io::Error::other("the compacted log was replaced; retry later")));
            }
            manifest = current;
        }
    }

    fn segment(&self, info: &SegmentInfo, mode: ReadMode) -> io::Result<Arc<Segment>> {
        let cache = &self.shared.compaction.segments;
        if let Some(segment) = cache.get(info.number) {
            return Ok(segment);
        }
        if mode == ReadMode::Memory {
            return Err(io::ErrorKind::WouldBlock.into());
        }

        let segment = Arc::new(self.log.open_segment(&*self.shared.disk, info)?);
        cache.insert(info.number, segment.clone());
        // An open file keeps its disk space, so one that was replaced meanwhile must not stay in the cache.
        if self.log.manifest().segments_from(info.span.first).first() != Some(info) {
            cache.evict(info.number);
        }
        Ok(segment)
    }
}
