//! A segment file: an index, followed by blocks of records as they were in the commit log. It never changes.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, TryGetError};
use raptormq_protocol::message::properties::{Properties, name};
use raptormq_protocol::message::record::RecordView;

use super::TOMBSTONE_PROPERTY;
use super::manifest::SegmentInfo;
use super::span::Span;
use crate::base::entry::QueueType;
use crate::base::properties::DispatchProperties;
use crate::base::read_mode::ReadMode;
use crate::base::sealed::{CRC_BYTES, PREFIX_BYTES, check_prefix, corrupt, seal, unseal};
use crate::consume_queue::Queue;
use crate::disk::LogFile;
use crate::disk::unreadable::Salvager;
use crate::write::dispatch::place;

const MAGIC: &[u8; 8] = b"RMQCSEGM";
const EXTENSION: &str = ".seg";
/// A block ends with the record that reaches this size. Blocks are read and verified as a whole.
const BLOCK_BYTES: usize = 32 << 10;
/// Bytes before the index: the prefix and the number of blocks.
const HEAD_BYTES: usize = PREFIX_BYTES + 4;
const INDEX_ENTRY_BYTES: usize = Span::BYTES + 8;

pub(crate) fn file_name(number: u64) -> String {
    format!("{number:020}{EXTENSION}")
}

pub(super) fn number_of(file_name: &str) -> Option<u64> {
    file_name.strip_suffix(EXTENSION)?.parse().ok()
}

/// An open segment file.
pub(crate) struct Segment {
    file: Arc<dyn LogFile>,
    path: PathBuf,
    pub(super) blocks: Vec<BlockInfo>,
}

/// A block in the index.
pub(super) struct BlockInfo {
    pub(super) span: Span,
    at: u64,
    len: u32,
    crc: u32,
}

impl Segment {
    /// Reads and verifies the index.
    pub(crate) fn open(file: Arc<dyn LogFile>, path: &Path) -> io::Result<Segment> {
        let read = |len: u64| {
            if len > file.len() {
                return Err(corrupt(path, "the file ends within its index"));
            }
            let mut bytes = vec![0; len as usize];
            file.read_at(0, &mut bytes).map(|()| bytes)
        };

        let count = check_prefix(MAGIC, &read(HEAD_BYTES as u64)?, path)?.get_u32();
        let mut at = (HEAD_BYTES + CRC_BYTES) as u64 + u64::from(count) * INDEX_ENTRY_BYTES as u64;
        let header = read(at)?;
        let mut index = &unseal(MAGIC, &header, path)?[HEAD_BYTES - PREFIX_BYTES..];

        let decode = |_| {
            let span = Span::decode(&mut index)?;
            let block = BlockInfo { span, at, len: index.try_get_u32()?, crc: index.try_get_u32()? };
            at += u64::from(block.len);
            Ok(block)
        };
        let blocks: Result<Vec<_>, TryGetError> = (0..count).map(decode).collect();
        let blocks = blocks.map_err(|error| corrupt(path, error))?;

        if at != file.len() || !Span::are_ascending(blocks.iter().map(|block| block.span)) {
            return Err(corrupt(path, "the index does not match the file"));
        }
        Ok(Segment { file, path: path.to_owned(), blocks })
    }

    /// Fails unless this is the segment that a manifest describes.
    pub(crate) fn check_against(&self, info: &SegmentInfo) -> io::Result<()> {
        let span = self.blocks.iter().map(|block| block.span).reduce(Span::join);
        let is_same = span == Some(info.span) && self.file.len() == info.bytes;
        if !is_same {
            return Err(corrupt(&self.path, "the file does not match the manifest"));
        }
        Ok(())
    }

    /// Reads and verifies a block.
    pub(super) fn read(&self, block: &BlockInfo, mode: ReadMode) -> io::Result<Bytes> {
        let mut bytes = vec![0; block.len as usize];
        match mode {
            ReadMode::Disk => self.file.read_at(block.at, &mut bytes)?,
            ReadMode::Memory if self.file.read_cached_at(block.at, &mut bytes)? => {}
            ReadMode::Memory => return Err(io::ErrorKind::WouldBlock.into()),
        }
        if crc32fast::hash(&bytes) != block.crc {
            return Err(corrupt(&self.path, format!("checksum mismatch in the block at byte {}", block.at)));
        }
        Ok(bytes.into())
    }

    /// Reads what is left of a damaged block.
    pub(super) fn salvage(&self, block: &BlockInfo) -> io::Result<Vec<u8>> {
        Ok(Salvager::new(&*self.file).read(block.at, block.len as usize)?.bytes)
    }

    /// Drops the file from the page cache.
    pub(super) fn evict(&self) {
        self.file.evict(0, self.file.len() as usize);
    }

    /// Visits the records of a block, parsed and as bytes.
    pub(super) fn for_each_in(
        &self,
        block: &BlockInfo,
        mut visit: impl FnMut(&RecordView<'_>, &[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let bytes = self.read(block, ReadMode::Disk)?;
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            let view = RecordView::parse(rest).map_err(|error| corrupt(&self.path, error))?;
            visit(&view, &rest[..view.size])?;
            rest = &rest[view.size..];
        }
        Ok(())
    }

    pub(crate) fn for_each_record(
        &self,
        mut visit: impl FnMut(&RecordView<'_>, &[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        self.blocks.iter().try_for_each(|block| self.for_each_in(block, &mut visit))
    }
}

/// What compaction needs to know of a record.
pub(super) struct Keyed<'a> {
    pub(super) offsets: Range<i64>,
    /// The whole text of `KEYS`. A record without one, or with several messages, is never removed.
    pub(super) key: Option<&'a str>,
    pub(super) is_tombstone: bool,
}

impl<'a> Keyed<'a> {
    pub(super) fn of(queue: &Queue, view: &RecordView<'_>, properties: &'a str) -> Keyed<'a> {
        let mut key = None;
        let mut is_tombstone = false;
        for (property, value) in Properties(properties).iter() {
            match property {
                name::KEYS => key = Some(value),
                TOMBSTONE_PROPERTY => is_tombstone = value.eq_ignore_ascii_case("true"),
                _ => {}
            }
        }

        let batch_place = match queue.queue_type {
            QueueType::Simple => None,
            QueueType::Batch => place(queue, view, &DispatchProperties::read(&[properties])),
        };
        let (first, count) = batch_place.unwrap_or((view.queue_offset, 1));

        // Different keys that are not UTF-8 may have the same text.
        let is_exact = properties.as_bytes() == view.properties_bytes;
        let key = key.filter(|key| !key.is_empty() && count == 1 && (is_exact || !key.contains('\u{fffd}')));
        Keyed { offsets: first..first.saturating_add(count.into()), key, is_tombstone: is_tombstone && key.is_some() }
    }
}

/// A segment that is being built in memory.
#[derive(Default)]
pub(super) struct SegmentBuilder {
    records: Vec<u8>,
    blocks: Vec<NewBlock>,
    record_count: u32,
    tombstones: u32,
}

/// A block of a [`SegmentBuilder`].
struct NewBlock {
    span: Span,
    len: usize,
    /// The checksum of a block that was taken whole from another segment.
    crc: Option<u32>,
}

impl SegmentBuilder {
    /// Bytes of the records.
    pub(super) fn len(&self) -> usize {
        self.records.len()
    }

    /// Adds a record that follows all earlier ones.
    pub(super) fn push(&mut self, view: &RecordView<'_>, keyed: &Keyed<'_>, record: &[u8]) {
        let span = Span {
            first: keyed.offsets.start,
            end: keyed.offsets.end,
            stored_ms: view.store_timestamp_ms,
            log_offsets: (view.log_offset, view.log_offset),
        };
        match self.blocks.last_mut() {
            Some(last) if last.len < BLOCK_BYTES && last.crc.is_none() => {
                last.span = last.span.join(span);
                last.len += record.len();
            }
            _ => self.blocks.push(NewBlock { span, len: record.len(), crc: None }),
        }

        self.records.extend_from_slice(record);
        self.record_count += 1;
        self.tombstones += u32::from(keyed.is_tombstone);
    }

    /// Adds a block of another segment with its checksum, so that a damaged one stays recognizable.
    pub(super) fn push_block(&mut self, block: &BlockInfo, bytes: &[u8], queue: &Queue) {
        self.blocks.push(NewBlock { span: block.span, len: bytes.len(), crc: Some(block.crc) });
        self.records.extend_from_slice(bytes);

        let mut rest = bytes;
        while let Ok(view) = RecordView::parse(rest) {
            self.record_count += 1;
            self.tombstones += u32::from(Keyed::of(queue, &view, &view.properties()).is_tombstone);
            rest = &rest[view.size..];
        }
    }

    pub(super) fn append(&mut self, next: SegmentBuilder) {
        if self.records.is_empty() {
            *self = next;
            return;
        }
        self.records.extend_from_slice(&next.records);
        self.blocks.extend(next.blocks);
        self.record_count += next.record_count;
        self.tombstones += next.tombstones;
    }

    /// The manifest's entry, and the two parts of the file; `None` without records.
    pub(super) fn finish(self, number: u64) -> Option<(SegmentInfo, [Vec<u8>; 2])> {
        let span = self.blocks.iter().map(|block| block.span).reduce(Span::join)?;
        let header = seal(MAGIC, |out| {
            out.put_u32(self.blocks.len() as u32);
            let mut at = 0;
            for NewBlock { span, len, crc } in &self.blocks {
                span.encode(out);
                out.put_u32(*len as u32);
                out.put_u32(crc.unwrap_or_else(|| crc32fast::hash(&self.records[at..at + len])));
                at += len;
            }
            assert_eq!(at, self.records.len(), "a segment has records that no block of its index covers");
        });
        let bytes = (header.len() + self.records.len()) as u64;
        let info = SegmentInfo { number, bytes, records: self.record_count, tombstones: self.tombstones, span };
        Some((info, [header, self.records]))
    }
}
