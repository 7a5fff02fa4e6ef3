//! The file that lists a compacted log's segments. Replacing it is the only way in which the log changes.
//!
//! Nothing else says which messages the log stands for, so a copy is kept beside it. The copy is written afterwards, and
//! is not synced. A crash, or a release that does not know it, can leave it outdated; the next start writes it again.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use bytes::{Buf, BufMut, TryGetError};

use super::segment::number_of;
use super::span::Span;
use crate::base::sealed::{corrupt, seal, unseal};
use crate::disk::{Disk, Entry};

pub(crate) const FILE: &str = "manifest";
pub(super) const COPY_FILE: &str = "manifest.copy";
const MAGIC: &[u8; 8] = b"RMQCMANI";
/// Enough for four million segments.
const BYTES_MAX: u64 = 256 << 20;

/// The bits of the first field.
const HAS_GAP: u32 = 1;
const IS_BACKLOG: u32 = 2;

/// A compacted log at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Manifest {
    pub(crate) end: End,
    /// Whether some messages before the end were never copied.
    pub(crate) has_gap: bool,
    /// In the side log of a topic that is not compacted: the first offset that it covers. Such a log holds a
    /// [backlog](super::backlog), and is never cleaned. The file has this in the place of `clean_offset`.
    pub(crate) backlog_from: Option<i64>,
    /// Before this offset, a backlog may be [thinned](super::thinning). The file has this in the place of `cleaned_ms`.
    pub(crate) thinned_before: i64,
    /// Before this offset, each key has one record at most.
    pub(crate) clean_offset: i64,
    /// When the last cleaning pass ended.
    pub(crate) cleaned_ms: i64,
    /// When the first record from `clean_offset` on was added.
    pub(crate) dirty_since_ms: i64,
    /// The tombstones before this offset have been the only records of their keys since `tombstones_since_ms`; 0 if
    /// none are waiting for their removal.
    pub(crate) tombstones_before: i64,
    pub(crate) tombstones_since_ms: i64,
    /// In the order of their offsets.
    pub(crate) segments: Vec<SegmentInfo>,
}

/// Where a compacted log ends, in its queue and in the commit log. The latter tells a recreated queue from the old one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct End {
    /// The queue offset at which copying continues.
    pub(crate) offset: i64,
    /// All messages before `offset` begin before this log offset.
    pub(crate) log_end: i64,
    /// The log offset of the last of them; -1 if it is not known.
    pub(crate) last_log_offset: i64,
}

/// A segment in the manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentInfo {
    /// Names the file. No two segments of a store have the same number.
    pub(crate) number: u64,
    pub(crate) bytes: u64,
    pub(crate) records: u32,
    pub(crate) tombstones: u32,
    pub(crate) span: Span,
}

/// Which of a manifest's two files must be written again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flaw {
    DamagedManifest,
    OutdatedCopy,
}

impl Manifest {
    /// Reads the manifest of a directory with these files, or else its copy. `None` if the log was deleted, or its first
    /// change did not finish.
    pub(super) fn load(
        disk: &dyn Disk,
        directory: &Path,
        files: &[Entry],
    ) -> io::Result<Option<(Manifest, Option<Flaw>)>> {
        let read = |name: &str| {
            let file = files.iter().find(|file| file.name == name);
            file.map(|file| Manifest::read(disk, &directory.join(&file.name))).transpose()
        };

        let copy = read(COPY_FILE).unwrap_or_default();
        match (read(FILE), copy) {
            (Ok(Some(manifest)), copy) => {
                let flaw = (copy.as_ref() != Some(&manifest)).then_some(Flaw::OutdatedCopy);
                Ok(Some((manifest, flaw)))
            }
            // With an outdated copy, the start would remove the newer segments.
            (_, Some(copy)) if copy.lists_exactly(files) => Ok(Some((copy, Some(Flaw::DamagedManifest)))),
            (Ok(None), _) => Ok(None),
            (Err(error), _) => Err(error),
        }
    }

    fn lists_exactly(&self, files: &[Entry]) -> bool {
        let found = BTreeSet::from_iter(files.iter().filter_map(|file| number_of(&file.name)));
        found == BTreeSet::from_iter(self.segments.iter().map(|segment| segment.number))
    }

    pub(crate) fn read(disk: &dyn Disk, path: &Path) -> io::Result<Manifest> {
        let bytes = disk.read(path, BYTES_MAX)?;
        let manifest = Manifest::decode(unseal(MAGIC, &bytes, path)?).map_err(|error| corrupt(path, error))?;
        if !manifest.is_ordered() {
            return Err(corrupt(path, "the offsets are out of order"));
        }
        Ok(manifest)
    }

    pub(super) fn is_ordered(&self) -> bool {
        let last_end = self.segments.last().map_or(0, |segment| segment.span.end);
        Span::are_ascending(self.segments.iter().map(|segment| segment.span))
            && last_end.max(self.clean_offset) <= self.end.offset
    }

    fn decode(mut bytes: &[u8]) -> Result<Manifest, TryGetError> {
        let flags = bytes.try_get_u32()?;
        let mut next = || bytes.try_get_i64();
        let mut manifest = Manifest {
            has_gap: flags & HAS_GAP != 0,
            backlog_from: None,
            thinned_before: 0,
            end: End { offset: next()?, log_end: next()?, last_log_offset: next()? },
            clean_offset: next()?,
            cleaned_ms: next()?,
            dirty_since_ms: next()?,
            tombstones_before: next()?,
            tombstones_since_ms: next()?,
            segments: Vec::new(),
        };
        if flags & IS_BACKLOG != 0 {
            manifest.backlog_from = Some(std::mem::take(&mut manifest.clean_offset));
            manifest.thinned_before = std::mem::take(&mut manifest.cleaned_ms);
        }

        while !bytes.is_empty() {
            manifest.segments.push(SegmentInfo {
                number: bytes.try_get_u64()?,
                bytes: bytes.try_get_u64()?,
                records: bytes.try_get_u32()?,
                tombstones: bytes.try_get_u32()?,
                span: Span::decode(&mut bytes)?,
            });
        }
        Ok(manifest)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        seal(MAGIC, |out| {
            let gap_flag = if self.has_gap { HAS_GAP } else { 0 };
            out.put_u32(gap_flag | self.backlog_from.map_or(0, |_| IS_BACKLOG));
            let End { offset, log_end, last_log_offset } = self.end;
            let cleaning = match self.backlog_from {
                Some(backlog_from) => [backlog_from, self.thinned_before, self.dirty_since_ms],
                None => [self.clean_offset, self.cleaned_ms, self.dirty_since_ms],
            };
            let tombstones = [self.tombstones_before, self.tombstones_since_ms];
            for field in [offset, log_end, last_log_offset].into_iter().chain(cleaning).chain(tombstones) {
                out.put_i64(field);
            }
            for segment in &self.segments {
                out.put_u64(segment.number);
                out.put_u64(segment.bytes);
                out.put_u32(segment.records);
                out.put_u32(segment.tombstones);
                segment.span.encode(out);
            }
        })
    }

    /// The offset at which the log begins: that of its first message, or the end if there is none.
    pub(super) fn first_offset(&self) -> i64 {
        let first = self.segments.first().map_or(self.end.offset, |segment| segment.span.first);
        self.backlog_from.unwrap_or(first)
    }

    /// The offset after a backlog's segment, including the hole that thinning has left after it.
    pub(super) fn end_of(&self, index: usize) -> i64 {
        let end = self.segments[index].span.end;
        let next = self.segments.get(index + 1).map_or(self.end.offset, |next| next.span.first);
        if end < self.thinned_before { next } else { end }
    }

    /// The segments that have messages at or after an offset.
    pub(super) fn segments_from(&self, offset: i64) -> &[SegmentInfo] {
        &self.segments[self.segments.partition_point(|segment| segment.span.end <= offset)..]
    }

    pub(super) fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.bytes).sum()
    }

    pub(super) fn dirty_bytes(&self) -> u64 {
        self.segments_from(self.clean_offset).iter().map(|segment| segment.bytes).sum()
    }

    /// Whether some bytes, and at least this share of them, have not been cleaned.
    pub(super) fn is_dirty(&self, percent: u8) -> bool {
        let dirty_bytes = self.dirty_bytes();
        dirty_bytes > 0 && u128::from(dirty_bytes) * 100 >= u128::from(self.bytes()) * u128::from(percent.min(100))
    }
}
