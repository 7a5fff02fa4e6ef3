//! The directory of a segment: its runs and their blocks.
//!
//! ```text
//! directory = run count, block count, run...
//! run       = topic length, topic, queue id, queue type, first offset, first log offset, distance to the last log
//!             offset, block count, block...
//! block     = offsets missing before it, offset count, bytes, last time after the segment's first, CRC
//! ```
//!
//! A CRC has 4 big-endian bytes; the other numbers are unsigned LEB128. An empty topic is that of the previous run.

use std::ops::Range;

use bytes::BufMut;
use raptormq_protocol::message::record::RECORD_BYTES_MIN;
use raptormq_store::QueueType;
use smol_str::SmolStr;

use super::{Block, FOOTER_BYTES, Run, Segment, footer};
use crate::Result;

/// The shortest encodings, which limit the counts that a directory may claim.
const RUN_BYTES_MIN: usize = 7 + BLOCK_BYTES_MIN;
const BLOCK_BYTES_MIN: usize = 8;

/// The blocks of a segment, by queue.
#[derive(Debug, Default)]
pub struct Directory {
    pub(super) runs: Vec<(Run, Range<usize>)>,
    pub(super) blocks: Vec<Block>,
}

impl Directory {
    /// Verifies and decodes the bytes from `segment.directory_at` on.
    pub fn decode(segment: &Segment, bytes: &[u8]) -> Result<Directory> {
        let (encoded, footer) = bytes.split_at(bytes.len().saturating_sub(FOOTER_BYTES));
        let (described, crc) = footer::decode(segment.bytes, footer).map_err(|reason| segment.corrupt(reason))?;
        if described != *segment {
            return Err(segment.corrupt("its footer differs from its entry in the catalog"));
        }
        if crc32fast::hash(encoded) != crc {
            return Err(segment.corrupt("wrong checksum of the directory"));
        }
        Decoder { segment, rest: encoded }.directory().ok_or_else(|| segment.corrupt("invalid directory"))
    }

    /// All blocks, by number.
    pub fn blocks(&self) -> &[Block] {
        &self.blocks
    }

    /// Each run with the numbers of its blocks, by topic and queue.
    pub fn runs(&self) -> &[(Run, Range<usize>)] {
        &self.runs
    }

    /// The run of a queue, with the numbers of its blocks.
    pub fn run(&self, topic: &str, queue_id: i32) -> Option<&(Run, Range<usize>)> {
        let found = self.runs.binary_search_by(|(run, _)| run.queue().cmp(&(topic, queue_id)));
        found.ok().map(|index| &self.runs[index])
    }

    /// The memory that it uses.
    pub fn memory_bytes(&self) -> usize {
        let topics = self.runs.chunk_by(|one, other| one.0.topic == other.0.topic).map(|runs| &runs[0].0.topic);
        let names: usize = topics.filter(|topic| topic.is_heap_allocated()).map(|topic| topic.len() + 16).sum();
        size_of::<Directory>() + size_of_val(&*self.runs) + size_of_val(&*self.blocks) + names
    }

    /// Encodes the directory of a segment whose lowest store timestamp is `first_ms`.
    pub(super) fn encode(&self, first_ms: i64) -> Vec<u8> {
        let mut out = Vec::new();
        put(&mut out, [self.runs.len() as u64, self.blocks.len() as u64]);
        let mut last_topic = "";
        for (run, numbers) in &self.runs {
            let topic = if std::mem::replace(&mut last_topic, &run.topic) == run.topic { "" } else { &run.topic };
            put(&mut out, [topic.len() as u64]);
            out.put_slice(topic.as_bytes());
            put(&mut out, [run.queue_id.cast_unsigned().into(), (run.queue_type == QueueType::Batch).into()]);
            let log_distance = run.last_log_offset.wrapping_sub(run.first_log_offset);
            put(&mut out, [run.offsets.start, run.first_log_offset, log_distance].map(i64::cast_unsigned));
            put(&mut out, [numbers.len() as u64]);
            let mut end = run.offsets.start;
            for block in &self.blocks[numbers.clone()] {
                let Range { start, end: next } = block.offsets;
                put(&mut out, [start.abs_diff(end), next.abs_diff(start), block.range.end - block.range.start]);
                put(&mut out, [block.last_ms.abs_diff(first_ms)]);
                out.put_u32(block.crc);
                end = next;
            }
        }
        out
    }
}

impl Run {
    /// Its topic and queue id, by which runs are sorted.
    pub fn queue(&self) -> (&str, i32) {
        (&self.topic, self.queue_id)
    }
}

fn put<const N: usize>(out: &mut Vec<u8>, numbers: [u64; N]) {
    for number in numbers {
        out.put_slice(unsigned_varint::encode::u64(number, &mut unsigned_varint::encode::u64_buffer()));
    }
}

/// Each method returns `None` if the bytes are invalid.
struct Decoder<'a> {
    segment: &'a Segment,
    rest: &'a [u8],
}

impl Decoder<'_> {
    fn directory(mut self) -> Option<Directory> {
        let run_count = self.number().filter(|count| *count <= self.rest.len() / RUN_BYTES_MIN)?;
        let block_count = self.number().filter(|count| *count <= self.rest.len() / BLOCK_BYTES_MIN)?;
        let (mut runs, mut blocks) = (Vec::with_capacity(run_count), Vec::with_capacity(block_count));
        for _ in 0..run_count {
            let (previous, first) = (runs.last().map(|(run, _)| run), blocks.len());
            let run = self.run(previous, &mut blocks)?;
            runs.push((run, first..blocks.len()));
        }
        let is_whole = blocks.len() == block_count && blocks.last()?.range.end == self.segment.table_at;
        (is_whole && self.rest.is_empty()).then_some(Directory { runs, blocks })
    }

    fn run(&mut self, previous: Option<&Run>, blocks: &mut Vec<Block>) -> Option<Run> {
        let topic = match self.number::<usize>()? {
            0 => previous?.topic.clone(),
            len => SmolStr::new(str::from_utf8(self.rest.split_off(..len)?).ok()?),
        };
        let queue_id = self.number::<u32>()?.cast_signed();
        let queue_type = *[QueueType::Simple, QueueType::Batch].get(self.number::<usize>()?)?;
        let start = self.number()?;
        let first_log_offset = self.number::<u64>()?.cast_signed();
        let last_log_offset = first_log_offset.wrapping_add_unsigned(self.number()?);
        let offsets = start..start;
        let mut run = Run {
            topic,
            queue_id,
            queue_type,
            offsets,
            first_log_offset,
            last_log_offset,
            last_ms: i64::MIN,
            bytes: 0,
        };
        for _ in 0..self.number::<usize>()? {
            let block = self.block(run.offsets.end, blocks.last().map_or(0, |block| block.range.end))?;
            run.offsets.end = block.offsets.end;
            run.last_ms = run.last_ms.max(block.last_ms);
            run.bytes += block.range.end - block.range.start;
            blocks.push(block);
        }
        (run.bytes > 0 && previous.is_none_or(|previous| previous.queue() < run.queue())).then_some(run)
    }

    fn block(&mut self, previous_end: i64, position: u64) -> Option<Block> {
        let start = previous_end.checked_add_unsigned(self.number()?)?;
        let end = start.checked_add_unsigned(self.number().filter(|count| *count > 0)?)?;
        let bytes = self.number().filter(|bytes| *bytes >= RECORD_BYTES_MIN as u64)?;
        let last_ms = self.segment.first_ms.checked_add_unsigned(self.number()?)?;
        let crc = u32::from_be_bytes(self.rest.split_off(..4)?.try_into().ok()?);
        Some(Block { offsets: start..end, last_ms, range: position..position.checked_add(bytes)?, crc })
    }

    fn number<T: TryFrom<u64>>(&mut self) -> Option<T> {
        let (number, rest) = unsigned_varint::decode::u64(self.rest).ok()?;
        self.rest = rest;
        number.try_into().ok()
    }
}
