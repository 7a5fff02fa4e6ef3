//! Links: the entries of all lite topics in one sequence, addressed by their *position* in it. The links of one lite
//! topic form a skip list that runs backwards, so appending never reads or changes an earlier link.
//!
//! ```text
//! 0 entry (20) │ 20 queue offset (8) │ 28 previous (8) │ 36 skip (8) │ 44 up (8) │ 52 CRC-32 (4)
//! ```
//!
//! The *level* of a link is how many times [`SPAN`] divides its offset, at most [`LEVELS`]. At level n, `skip` is the
//! position of the link `SPAN`ⁿ offsets earlier, and `up` that of the last link of a higher level. Reaching any offset
//! takes at most `SPAN` steps for each level.

use std::io;

mod files;

pub(crate) use files::{LinkFiles, LinkRange};

use crate::base::entry::{ENTRY_BYTES, QueueEntry};
use crate::base::read_mode::ReadMode;

/// Bytes of a link.
const LINK_BYTES: usize = 56;
const CRC_AT: usize = LINK_BYTES - 4;
/// The ratio of the distances at two levels.
pub(crate) const SPAN: i64 = 32;
/// The highest level.
pub(crate) const LEVELS: usize = 4;
/// The position of a link that does not exist.
const NONE: i64 = -1;

/// An entry of a lite topic, with the positions of earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Link {
    pub(crate) entry: QueueEntry,
    /// The offset in the lite topic.
    pub(crate) offset: i64,
    /// Its own position, which is not stored.
    position: i64,
    previous: i64,
    skip: i64,
    up: i64,
}

/// The links of a lite topic that its next link may point to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Chain {
    /// Position of the last link.
    pub(crate) last: i64,
    /// For each level from 1 on, the position of the last link with at least that level. Short chains have none.
    pub(crate) anchors: Option<Box<[i64; LEVELS]>>,
}

/// Follows links.
pub(crate) struct Reader<'a> {
    files: &'a LinkFiles,
    mode: ReadMode,
}

fn level(offset: i64) -> usize {
    if offset == 0 { 0 } else { ((offset.trailing_zeros() / SPAN.ilog2()) as usize).min(LEVELS) }
}

/// The distance between two links of a level.
fn span(level: usize) -> i64 {
    1 << (level as u32 * SPAN.ilog2())
}

impl Chain {
    pub(crate) const EMPTY: Chain = Chain { last: NONE, anchors: None };

    /// Appends a link. Returns whether it is time to write the links out.
    pub(crate) fn push(&mut self, files: &LinkFiles, offset: i64, entry: QueueEntry) -> bool {
        let level = level(offset);
        let anchor = |level: usize| self.anchors.as_ref().and_then(|all| all.get(level.checked_sub(1)?).copied());
        let (skip, up) = (anchor(level).unwrap_or(NONE), anchor(level + 1).unwrap_or(NONE));
        let (position, is_overdue) = files.push(Link { entry, offset, position: NONE, previous: self.last, skip, up });
        self.last = position;
        if level > 0 {
            self.anchors.get_or_insert_with(|| Box::new([NONE; LEVELS]))[..level].fill(position);
        }
        is_overdue
    }

    /// Call this before a gap in the offsets, which only `previous` may cross.
    pub(crate) fn forget_anchors(&mut self) {
        self.anchors = None;
    }
}

impl Link {
    /// The positions and offsets of the links that this one points to, the farthest first. After a gap, the previous
    /// link has a lower offset than the one given.
    fn hops(&self) -> impl Iterator<Item = (i64, i64)> {
        let (offset, level) = (self.offset, level(self.offset));
        let hops = [
            (self.up, offset - offset % span(level + 1)),
            (self.skip, offset - span(level)),
            (self.previous, offset - 1),
        ];
        hops.into_iter().filter(move |(position, earlier)| *position != NONE && *earlier < offset)
    }

    fn encode(&self) -> [u8; LINK_BYTES] {
        let mut bytes = [0; LINK_BYTES];
        bytes[..ENTRY_BYTES].copy_from_slice(&self.entry.encode());
        let fields = [self.offset, self.previous, self.skip, self.up].map(i64::to_be_bytes);
        bytes[ENTRY_BYTES..CRC_AT].copy_from_slice(fields.as_flattened());
        let crc = crc32fast::hash(&bytes[..CRC_AT]);
        bytes[CRC_AT..].copy_from_slice(&crc.to_be_bytes());
        bytes
    }

    /// `None` if the link is corrupt.
    fn decode(bytes: &[u8; LINK_BYTES], position: i64) -> Option<Link> {
        let entry = QueueEntry::decode(bytes.first_chunk()?);
        let fields: &[[u8; 8]; 4] = bytes[ENTRY_BYTES..].as_chunks().0.first_chunk()?;
        let [offset, previous, skip, up] = fields.map(i64::from_be_bytes);
        let is_intact = bytes[CRC_AT..] == crc32fast::hash(&bytes[..CRC_AT]).to_be_bytes();
        (is_intact && offset >= 0).then_some(Link { entry, offset, position, previous, skip, up })
    }
}

impl Reader<'_> {
    /// The link at a position, whose offset is at most `offset_max`; `None` if there is none or it has expired.
    pub(crate) fn read(&self, position: i64, offset_max: i64) -> io::Result<Option<Link>> {
        match self.files.read(position, self.mode)? {
            Some(link) if link.offset > offset_max => Err(self.files.corrupt(position)),
            link => Ok(link),
        }
    }

    pub(crate) fn previous(&self, link: &Link) -> io::Result<Option<Link>> {
        self.read(link.previous, link.offset - 1)
    }

    /// Goes back to the link at an offset, or to the one before it if the offset is in a gap.
    pub(crate) fn seek(&self, mut from: Option<Link>, offset: i64) -> io::Result<Option<Link>> {
        while let Some(link) = from.filter(|link| link.offset > offset) {
            let Some((position, earlier)) = link.hops().find(|(_, earlier)| *earlier >= offset) else {
                return Ok(None);
            };
            from = self.read(position, earlier)?;
        }
        Ok(from)
    }

    /// Goes back to the oldest link whose message is at or after a log offset, as that of `link` is.
    pub(crate) fn oldest_from(&self, mut link: Link, log_offset: i64) -> io::Result<Link> {
        // The links up to this offset are known to be too old.
        let mut too_old = -1;
        loop {
            let Some((position, earlier)) = link.hops().find(|(_, earlier)| *earlier > too_old) else {
                return Ok(link);
            };
            match self.read(position, earlier)? {
                Some(found) if found.entry.log_offset >= log_offset => link = found,
                _ => too_old = earlier,
            }
        }
    }

    /// The chain that ends with this link.
    pub(crate) fn chain_to(&self, last: Option<Link>) -> io::Result<Chain> {
        let Some(last) = last else { return Ok(Chain::EMPTY) };
        let mut anchors = [NONE; LEVELS];
        for (anchor, level) in anchors.iter_mut().zip(1..).take_while(|(_, level)| last.offset >= span(*level)) {
            let offset = last.offset - last.offset % span(level);
            let found = self.seek(Some(last), offset)?.filter(|link| link.offset == offset);
            *anchor = found.map_or(NONE, |link| link.position);
        }
        Ok(Chain { last: last.position, anchors: (anchors != [NONE; LEVELS]).then(|| Box::new(anchors)) })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::disk::memory::MemoryDisk;

    #[test]
    fn every_level_leads_to_the_right_link_even_across_gaps() {
        let files = LinkFiles::new(Arc::new(MemoryDisk::default()), "/s".into(), 100);
        let top = span(LEVELS);
        let offsets: Vec<i64> = (0..2_100).chain(2_200..2_300).chain(top - 1_100..top + 1_100).collect();
        let mut chain = Chain::EMPTY;
        let reader = files.reader(ReadMode::Disk);
        for (number, offset) in offsets.iter().enumerate() {
            if number > 0 && offsets[number - 1] != offset - 1 {
                chain.forget_anchors();
            }
            chain.push(&files, *offset, QueueEntry { log_offset: offset * 10, size: 10, tags_code: 0 });
            if *offset < 2_100 && offset % 31 == 0 {
                assert_eq!(reader.chain_to(reader.read(chain.last, *offset).unwrap()).unwrap(), chain);
            }
        }
        let last = reader.read(chain.last, i64::MAX).unwrap();
        for offset in offsets.iter().copied().step_by(37).chain([top]) {
            assert_eq!(reader.seek(last, offset).unwrap().unwrap().offset, offset);
            assert_eq!(reader.oldest_from(last.unwrap(), offset * 10).unwrap().offset, offset);
        }
        assert_eq!(reader.seek(last, 2_150).unwrap().unwrap().offset, 2_099);
        assert_eq!(reader.oldest_from(last.unwrap(), 21_500).unwrap().offset, 2_200);
    }

    #[test]
    fn any_flipped_bit_is_detected() {
        let entry = QueueEntry { log_offset: 1, size: 2, tags_code: 3 };
        let link = Link { entry, offset: 4, position: 9, previous: 5, skip: NONE, up: 7 };
        assert_eq!(Link::decode(&link.encode(), 9), Some(link));
        for bit in 0..LINK_BYTES * 8 {
            let mut bytes = link.encode();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Link::decode(&bytes, 9), None);
        }
    }
}
