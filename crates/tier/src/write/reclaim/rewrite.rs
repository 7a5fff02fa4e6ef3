//! Replaces adjacent segments by one that has some of their runs.

use std::ops::Range;

use bytes::Bytes;
use raptormq_protocol::collections::DynSort;

use crate::Result;
use crate::bucket::Bucket;
use crate::catalog::{Change, Log};
use crate::segment::{self, Block, Builder, Built, Directory, Run, Segment};
use crate::write::{SpareMemory, put_segment};

/// An input is read in ranges of this fraction of the memory, up to a maximum.
const RANGE_FRACTION: usize = 16;
const RANGE_BYTES_MAX: usize = 8 << 20;

/// A segment to be replaced.
pub(super) struct Input<'a> {
    segment: &'a Segment,
    directory: Directory,
    /// For each run, whether it is copied.
    keeps: Vec<bool>,
}

/// Reads the blocks of one input in ascending order.
struct Cursor<'a> {
    segment: &'a Segment,
    /// Where the last block that is needed ends.
    end: u64,
    range: Range<u64>,
    bytes: Bytes,
}

impl<'a> Input<'a> {
    /// Reads the directory.
    pub(super) fn open(bucket: &Bucket, segment: &'a Segment) -> Result<Input<'a>> {
        let bytes = bucket.block_on(bucket.get_range(&segment.name(), segment.directory_at..segment.bytes))?;
        let directory = Directory::decode(segment, &bytes)?;
        Ok(Input { segment, keeps: vec![true; directory.runs().len()], directory })
    }

    pub(super) fn runs(&self) -> impl Iterator<Item = &Run> {
        self.directory.runs().iter().map(|(run, _)| run)
    }

    /// Selects the runs to copy, by their index or content.
    pub(super) fn retain(&mut self, keeps: impl Fn(usize, &Run) -> bool) {
        self.keeps = self.runs().enumerate().map(|(index, run)| keeps(index, run)).collect();
    }

    fn kept(&self) -> impl Iterator<Item = (&Run, &[Block])> {
        let kept = self.directory.runs().iter().zip(&self.keeps).filter(|(_, keeps)| **keeps);
        kept.map(|((run, numbers), _)| (run, &self.directory.blocks()[numbers.clone()]))
    }

    fn dropped(&self) -> impl Iterator<Item = &Run> {
        self.runs().zip(&self.keeps).filter(|(_, keeps)| !**keeps).map(|(run, _)| run)
    }

    fn cursor(&self) -> Cursor<'a> {
        let end = self.kept().last().and_then(|(_, blocks)| blocks.last()).map_or(0, |block| block.range.end);
        Cursor { segment: self.segment, end, range: 0..0, bytes: Bytes::new() }
    }
}

impl Cursor<'_> {
    /// The verified bytes of a block.
    fn read(&mut self, bucket: &Bucket, block: &Block, range_bytes: usize) -> Result<&[u8]> {
        let Range { start, end } = block.range;
        if end > self.range.end {
            self.bytes = Bytes::new();
            self.range = start..end.max(self.end.min(start + range_bytes as u64));
            self.bytes = bucket.block_on(bucket.get_range(&self.segment.name(), self.range.clone()))?;
        }
        let bytes = &self.bytes[(start - self.range.start) as usize..(end - self.range.start) as usize];
        self.segment.verify_block(block, bytes)?;
        Ok(bytes)
    }
}

/// Copies the selected runs into a new segment, if there are any, and commits the replacement.
pub(super) fn replace(
    log: &mut Log,
    bucket: &Bucket,
    inputs: Vec<Input<'_>>,
    memory_bytes: usize,
    spare: &mut SpareMemory,
) -> Result<()> {
    let (Some(first), Some(last)) = (inputs.first(), inputs.last()) else { return Ok(()) };
    let (first, last) = (first.segment, last.segment);
    if inputs.iter().any(|input| input.kept().next().is_some()) {
        spare.release();
    }
    let builder = copy(bucket, &inputs, (memory_bytes / RANGE_FRACTION).min(RANGE_BYTES_MAX))?;
    let old = inputs.iter().map(|input| input.segment.id).collect();
    let dropped = inputs.iter().flat_map(Input::dropped).cloned().collect();
    drop(inputs);
    let new = match builder.finish(log.next_id(), first.log.start..last.log.end, last.last_record) {
        Some(Built { segment, parts, .. }) => put_segment(bucket, &segment, parts).map(|()| Some(segment))?,
        None => None,
    };
    log.commit(vec![Change::Replace { old, new, dropped }])
}

fn copy(bucket: &Bucket, inputs: &[Input<'_>], range_bytes: usize) -> Result<Builder> {
    let mut cursors: Vec<Cursor<'_>> = inputs.iter().map(Input::cursor).collect();
    let mut runs = Vec::new();
    for (index, input) in inputs.iter().enumerate() {
        runs.extend(input.kept().map(|(run, blocks)| (run, blocks, index)));
    }
    // The sort is stable, so the runs of a queue stay in the order of the log.
    runs.dyn_sort_by_key(|(run, ..)| run.queue());
    let mut builder = Builder::new(runs.iter().map(|(run, ..)| run.bytes as usize).sum());
    for of_queue in runs.chunk_by(|one, other| one.0.queue() == other.0.queue()) {
        let run = of_queue[0].0;
        builder.begin_queue(&run.topic, run.queue_id, run.queue_type);
        for (_, blocks, index) in of_queue {
            for block in *blocks {
                let bytes = cursors[*index].read(bucket, block, range_bytes)?;
                segment::records(bytes).try_for_each(|record| builder.push(record?))?;
            }
        }
    }
    Ok(builder)
}
