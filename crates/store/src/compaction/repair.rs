//! Finding and replacing the damaged parts of a side log.

use std::io;
use std::ops::Range;
use std::path::PathBuf;

use raptormq_protocol::message::record::RecordView;

use super::log::Change;
use super::manifest::{Manifest, SegmentInfo};
use super::segment::{Keyed, SegmentBuilder};
use crate::base::read_mode::ReadMode;
use crate::consume_queue::Queue;
use crate::disk::unreadable::is_unreadable;
use crate::store::Shared;

/// The result of checking one segment.
pub(crate) struct CheckedSegment {
    pub(crate) path: PathBuf,
    /// The offset after its last message.
    pub(crate) end: i64,
    pub(crate) bytes: u64,
    /// The offsets of each damaged block, or of the whole segment if its index is damaged.
    pub(crate) damaged: Vec<Range<i64>>,
}

impl Shared {
    /// Reads the first segment that has messages from an offset on, from the device.
    pub(crate) fn check_segment(&self, queue: &Queue, offset: i64) -> io::Result<Option<CheckedSegment>> {
        let Some(log) = self.compaction.get(queue) else { return Ok(None) };
        let manifest = log.manifest();
        let Some(info) = manifest.segments_from(offset).first() else { return Ok(None) };

        let mut damaged = Vec::new();
        match unless_corrupt(log.open_segment(&*self.disk, info))? {
            None => damaged.push(info.span.first..info.span.end),
            Some(segment) => {
                segment.evict();
                for block in &segment.blocks {
                    if unless_corrupt(segment.read(block, ReadMode::Disk))?.is_none() {
                        damaged.push(block.span.first..block.span.end);
                    }
                }
                segment.evict();
            }
        }
        Ok(Some(CheckedSegment { path: log.path_of(info), end: info.span.end, bytes: info.bytes, damaged }))
    }

    /// Rewrites the segment that has these damaged offsets. They get a replica's records, or else keep those whose
    /// bodies are intact. Returns the number of messages that are lost; `None` if the replica's records
    /// are of no use. Changes nothing if the damage is no longer this one.
    pub(crate) fn replace_in_side_log(
        &self,
        queue: &Queue,
        offsets: &Range<i64>,
        of_replica: Option<&[u8]>,
    ) -> io::Result<Option<u64>> {
        let restarts = self.verify_compacted(queue)?;
        let Some(log) = self.compaction.get(queue) else { return Ok(None) };
        let base = log.manifest();
        let at = base.segments.partition_point(|segment| segment.span.end <= offsets.start);
        let Some(info) = base.segments.get(at) else { return Ok(None) };

        // The log may have been copied again since the examination, or its damage may have grown.
        let damaged = self.check_segment(queue, offsets.start)?.map_or_else(Vec::new, |checked| checked.damaged);
        if !damaged.contains(offsets) {
            return Ok(Some(0));
        }

        let mut builder = SegmentBuilder::default();
        let mut kept_count = 0;
        let mut replace = |builder: &mut SegmentBuilder, damaged: &[u8]| {
            kept_count = push_intact(builder, queue, info, offsets, of_replica.unwrap_or(damaged));
        };
        match unless_corrupt(log.open_segment(&*self.disk, info))? {
            // The index has only just failed, so the other blocks must not be dropped.
            None if *offsets != (info.span.first..info.span.end) => return Ok(None),
            None => replace(&mut builder, &log.raw_segment(&*self.disk, info)?),
            Some(segment) => {
                for block in &segment.blocks {
                    if offsets.contains(&block.span.first) {
                        replace(&mut builder, &segment.salvage(block)?);
                    } else if damaged.contains(&(block.span.first..block.span.end)) {
                        // Another damaged block keeps its checksum, and so waits for its own repair.
                        builder.push_block(block, &segment.salvage(block)?, queue);
                    } else {
                        builder.push_block(block, &segment.read(block, ReadMode::Disk)?, queue);
                    }
                }
            }
        }
        if of_replica.is_some() && kept_count == 0 {
            return Ok(None);
        }

        let added = log.write_segment(self, builder)?;
        let lost_count = if offsets.start < base.thinned_before {
            u64::from(info.records.saturating_sub(added.as_ref().map_or(0, |segment| segment.info.records)))
        } else {
            (offsets.end - offsets.start - kept_count).unsigned_abs()
        };

        let mut manifest = Manifest::clone(&base);
        manifest.segments.splice(at..=at, added.as_ref().map(|segment| segment.info));
        log.commit(self, queue, restarts, Change { base: Some(&base), manifest, added: Vec::from_iter(added) })?;
        Ok(Some(lost_count))
    }
}

/// Adds the intact records of some offsets that are found anywhere in `bytes`. Returns the number of their messages.
fn push_intact(
    builder: &mut SegmentBuilder,
    queue: &Queue,
    info: &SegmentInfo,
    offsets: &Range<i64>,
    mut bytes: &[u8],
) -> i64 {
    let mut next = offsets.start;
    let mut count = 0;
    while !bytes.is_empty() {
        let Ok(view) = RecordView::parse(bytes) else {
            bytes = &bytes[1..];
            continue;
        };

        let properties = view.properties();
        let keyed = Keyed::of(queue, &view, &properties);
        let is_own =
            view.topic == queue.topic && view.queue_id == queue.queue_id && info.span.may_hold(view.log_offset);
        let is_next = keyed.offsets.start >= next && keyed.offsets.end <= offsets.end && !keyed.offsets.is_empty();
        if is_own && is_next && view.is_intact(bytes) {
            builder.push(&view, &keyed, &bytes[..view.size]);
            next = keyed.offsets.end;
            count += keyed.offsets.end - keyed.offsets.start;
        }
        bytes = &bytes[view.size..];
    }
    count
}

/// `None` if a checksum or a length is wrong, or the device cannot read the bytes.
pub(super) fn unless_corrupt<T>(read: io::Result<T>) -> io::Result<Option<T>> {
    match read {
        Err(error) if error.kind() == io::ErrorKind::InvalidData || is_unreadable(&error) => Ok(None),
        read => read.map(Some),
    }
}
