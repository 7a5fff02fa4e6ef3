//! Finding the damaged ranges of the log, and overwriting them.
//!
//! These functions read copies instead of views, because a device error in a mapping would kill the process. The
//! records in an [unreadable](crate::disk::unreadable) page count as damaged.

use std::io;
use std::ops::Range;

use memchr::memmem;
use raptormq_protocol::message::record::{self, MAGIC_BLANK, RECORD_BYTES_MIN, RecordHead, RecordView};
use raptormq_protocol::message::sys_flag;

use super::read::check_record;
use super::recover::MAGIC_FAMILY;
use super::{CommitLog, Segment};
use crate::base::layout::BLANK_BYTES_MIN;
use crate::disk::unreadable::{Salvaged, Salvager};

/// Bytes that a check reads at once.
const CHUNK_BYTES: i64 = 1 << 20;
/// Bytes that the search for the end of damage reads at once.
const SEARCH_BYTES: i64 = 64 << 10;
/// Where a record has its magic number, its own log offset and, with two IPv4 hosts, the length of its body.
const MAGIC_AT: usize = 4;
const LOG_OFFSET_AT: usize = 28;
const BODY_LEN_AT: usize = 84;
/// What a host takes more if its address is IPv6.
const IPV6_GROWTH_BYTES: usize = 12;
/// A header up to the length of the body, with any hosts.
const HEAD_BYTES: i64 = (BODY_LEN_AT + 2 * IPV6_GROWTH_BYTES + size_of::<i32>()) as i64;
/// The most that a record has besides its body: two IPv6 hosts, a long topic and its properties.
const FRAME_BYTES_MAX: i64 = 128 + 2 * i16::MAX as i64;

/// The first thing that can be read after damage.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Successor {
    pub(crate) log_offset: i64,
    /// `None` for the blank record at the end of a file.
    pub(crate) store_timestamp_ms: Option<i64>,
}

/// How far a check has come.
pub(crate) enum Checked {
    /// Everything before this record boundary is intact.
    Until(i64),
    /// Everything before this range is intact. The range ends at a record boundary.
    Damaged(Range<i64>),
}

/// Reads one place of a file by log offsets.
struct Reader<'a> {
    segment: &'a Segment,
    salvager: Salvager<'a>,
}

impl CommitLog {
    /// Whether a record has the bytes that were written, as far as its checksums tell.
    #[inline]
    pub(crate) fn is_intact(&self, view: &RecordView<'_>, bytes: &[u8]) -> bool {
        if self.options.verify_property_crc
            && let Some(is_sealed) = record::sealed(&bytes[..view.size])
        {
            return is_sealed;
        }
        view.is_intact(bytes)
    }

    /// Checks about [`CHUNK_BYTES`] of the records in a range, which starts and ends at record boundaries.
    pub(crate) fn check_chunk(&self, range: Range<i64>, visit: &mut dyn FnMut(&RecordView<'_>)) -> io::Result<Checked> {
        let segment = self.segment(range.start).ok_or(io::ErrorKind::NotFound)?;
        let end = range.end.min(segment.end);
        let mut reader = Reader::tolerant(&segment);
        let mut bytes = reader.read(range.start..end.min(range.start + CHUNK_BYTES))?.into_readable_start();
        if let RecordHead::Record(size) = RecordHead::read(&bytes)
            && size > bytes.len()
            && range.start + size as i64 <= end
            && body_end(&bytes, range.start).is_some()
        {
            bytes = reader.read(range.start..range.start + size as i64)?.into_readable_start();
        }

        let mut next = range.start;
        while next < end {
            let rest = &bytes[(next - range.start) as usize..];
            let head = RecordHead::read(rest);
            if head == RecordHead::Blank((segment.end - next) as usize) {
                // Replicas get the padding too.
                let is_readable = reader.read(next..segment.end)?.holes.is_empty();
                return Ok(if is_readable { Checked::Until(segment.end) } else { Checked::Damaged(next..segment.end) });
            }

            match check_record(rest, next) {
                Ok(view) if self.is_intact(&view, rest) && !ends_in_hole(&view, rest) => {
                    visit(&view);
                    next += view.size as i64;
                }
                // The record may only be cut by the end of the chunk, so the next chunk begins with it.
                _ if next > range.start => break,
                _ => {
                    let successor = self.successor_in(&mut reader, next, end, end)?;
                    return Ok(Checked::Damaged(next..successor.map_or(end, |successor| successor.log_offset)));
                }
            }
        }
        Ok(Checked::Until(next))
    }

    /// Searches the file for the first intact or blank record after a damaged one, and before `end`. From `written_end`
    /// on, a long run of zeros ends the search. An unreadable page is an error.
    pub(crate) fn successor(&self, damaged: i64, written_end: i64, end: i64) -> io::Result<Option<Successor>> {
        let Some(segment) = self.segment(damaged) else { return Ok(None) };
        self.successor_in(&mut Reader::strict(&segment), damaged, written_end, end.min(segment.end))
    }

    fn successor_in(
        &self,
        reader: &mut Reader<'_>,
        damaged: i64,
        written_end: i64,
        end: i64,
    ) -> io::Result<Option<Successor>> {
        let head = reader.read(damaged..end.min(damaged + HEAD_BYTES))?.into_readable_start();
        // A producer can put what looks like a record into a body.
        let mut from = body_end(&head, damaged).unwrap_or(damaged + 1);

        while from + BLANK_BYTES_MIN <= end {
            let window = reader.read(from..end.min(from + SEARCH_BYTES + BLANK_BYTES_MIN))?.bytes;
            if from >= written_end && window.iter().all(|byte| *byte == 0) {
                break;
            }

            let magics = &window[MAGIC_AT..];
            let blank = MAGIC_BLANK.to_be_bytes();
            let records = memmem::find_iter(magics, &MAGIC_FAMILY);
            let mut candidates = Vec::from_iter(records.chain(memmem::find_iter(magics, &blank)));
            candidates.sort_unstable();
            for at in candidates {
                if let Some(successor) = self.successor_at(reader, from + at as i64, end)? {
                    return Ok(Some(successor));
                }
            }
            from += SEARCH_BYTES;
        }
        Ok(None)
    }

    fn successor_at(&self, reader: &mut Reader<'_>, log_offset: i64, end: i64) -> io::Result<Option<Successor>> {
        let head = reader.read(log_offset..end.min(log_offset + HEAD_BYTES))?.into_readable_start();
        match RecordHead::read(&head) {
            RecordHead::Blank(len) if log_offset + len as i64 == reader.segment.end => {
                Ok(Some(Successor { log_offset, store_timestamp_ms: None }))
            }
            RecordHead::Record(size) if log_offset + size as i64 <= end && is_placed_at(&head, log_offset) => {
                let bytes = reader.read(log_offset..log_offset + size as i64)?.into_readable_start();
                let Ok(view) = check_record(&bytes, log_offset) else { return Ok(None) };
                let successor = Successor { log_offset, store_timestamp_ms: Some(view.store_timestamp_ms) };
                Ok(self.is_intact(&view, &bytes).then_some(successor))
            }
            _ => Ok(None),
        }
    }

    /// A copy of a range within one file, which may be beyond the end of the log.
    pub(crate) fn copy_of(&self, range: Range<i64>) -> io::Result<Vec<u8>> {
        let segment = self.segment(range.start).ok_or(io::ErrorKind::NotFound)?;
        Ok(Reader::strict(&segment).read(range)?.bytes)
    }

    /// Like [`CommitLog::copy_of`], and passes unreadable pages.
    pub(crate) fn salvage(&self, range: Range<i64>) -> io::Result<Salvaged> {
        let segment = self.segment(range.start).ok_or(io::ErrorKind::NotFound)?;
        Reader::tolerant(&segment).read(range)
    }

    /// Drops the chunk at an offset from the page cache, unless its file is the last.
    pub(crate) fn evict_chunk(&self, log_offset: i64) {
        if let Some(segment) = self.segment(log_offset)
            && segment.end <= self.appended.value()
        {
            segment.file.evict((log_offset - segment.start) as u64, CHUNK_BYTES as usize);
        }
    }

    /// Durably replaces the parts of a damaged range that begin at these log offsets, and keeps the file's age. Fails with
    /// `WouldBlock` while a reader has a view of the file. New readers then get copies, so a later attempt succeeds.
    pub(crate) fn overwrite(
        &self,
        damaged: &Range<i64>,
        parts: impl Iterator<Item = (i64, Vec<u8>)>,
    ) -> io::Result<()> {
        let segment = self.segment(damaged.start).ok_or(io::ErrorKind::NotFound)?;
        if !segment.file.set_copies_views(true) {
            return Err(io::Error::new(
                io::ErrorKind::WouldBlock,
                "a client is still receiving messages from that file",
            ));
        }

        let write = || {
            let modified_ms = self.disk.modified_ms(&segment.path)?;
            segment.clear_unreadable(damaged)?;
            for (log_offset, part) in parts {
                segment.file.write_at((log_offset - segment.start) as u64, &part)?;
            }
            segment.file.sync()?;

            // An append to the last file may have come in between.
            let is_sealed = segment.end <= self.appended.value();
            if is_sealed { segment.file.set_modified_ms(modified_ms) } else { Ok(()) }
        };
        let written = write();
        segment.file.set_copies_views(false);
        written
    }
}

impl<'a> Reader<'a> {
    fn tolerant(segment: &'a Segment) -> Reader<'a> {
        Reader { segment, salvager: Salvager::new(&*segment.file) }
    }

    fn strict(segment: &'a Segment) -> Reader<'a> {
        Reader { segment, salvager: Salvager::strict(&*segment.file) }
    }

    /// Reads a range, as far as it is within the file.
    fn read(&mut self, range: Range<i64>) -> io::Result<Salvaged> {
        let len = (range.end.min(self.segment.end) - range.start).max(0) as usize;
        self.salvager.read((range.start - self.segment.start) as u64, len)
    }
}

impl Segment {
    /// Writes zeros over the unreadable pages of a damaged range. The write of a single record would fail there, because
    /// the kernel reads the rest of its page first.
    fn clear_unreadable(&self, damaged: &Range<i64>) -> io::Result<()> {
        let mut reader = Reader::tolerant(self);
        let mut next = damaged.start;
        while next < damaged.end {
            let at = next - self.start;
            // No page is in two chunks.
            let end = damaged.end.min(next + CHUNK_BYTES - at % CHUNK_BYTES);
            let Salvaged { bytes, holes } = reader.read(next..end)?;
            for hole in holes {
                self.file.write_at(at as u64 + hole.start as u64, &bytes[hole])?;
            }
            next = end;
        }
        Ok(())
    }
}

/// Whether zeros cover the end of a record's properties, which no checksum may protect, and the head of the next record.
fn ends_in_hole(view: &RecordView<'_>, bytes: &[u8]) -> bool {
    view.properties_bytes.ends_with(&[0]) && bytes[view.size..].starts_with(&[0; BLANK_BYTES_MIN as usize])
}

/// Whether a header names this log offset as its own.
pub(crate) fn is_placed_at(head: &[u8], log_offset: i64) -> bool {
    head.get(LOG_OFFSET_AT..LOG_OFFSET_AT + size_of::<i64>()) == Some(&log_offset.to_be_bytes())
}

/// A log offset near the end of a record's body and within the record, if the header's two lengths agree.
fn body_end(head: &[u8], log_offset: i64) -> Option<i64> {
    let RecordHead::Record(size) = RecordHead::read(head) else { return None };
    let sys_flag = i32::from_be_bytes(*head.get(LOG_OFFSET_AT + size_of::<i64>()..)?.first_chunk()?);
    let ipv6_count = (sys_flag & (sys_flag::BORN_HOST_V6 | sys_flag::STORE_HOST_V6)).count_ones() as usize;
    let at = BODY_LEN_AT + ipv6_count * IPV6_GROWTH_BYTES;
    let body_len = i64::from(i32::from_be_bytes(*head.get(at..)?.first_chunk()?));

    // If the size is damaged, the body still ends here. If the body's length is, this is still within the record.
    let frame_bytes = size as i64 - body_len;
    let is_plausible = body_len >= 0 && (RECORD_BYTES_MIN as i64..=FRAME_BYTES_MAX).contains(&frame_bytes);
    is_plausible.then_some(log_offset + BODY_LEN_AT as i64 + body_len)
}
