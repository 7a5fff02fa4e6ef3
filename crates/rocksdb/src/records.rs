//! The framing of the manifest and the write-ahead logs.
//!
//! A file consists of blocks of 32 KiB. A record is split into fragments that do not cross blocks, each with a header
//! of checksum (4 bytes), length (2) and type (1). The checksum covers type and payload.

use std::fs::File;
use std::io::Read;
use std::ops::Range;
use std::path::Path;

use crate::error::{Error, Problem};
use crate::input::{self, mask, verify_checksum};

const BLOCK_BYTES: usize = 32 << 10;
const HEADER_BYTES: usize = 7;
/// RocketMQ's largest batch holds all consumer offsets.
const RECORD_BYTES_MAX: usize = 1 << 30;

const WHOLE: u8 = 1;
const FIRST: u8 = 2;
const MIDDLE: u8 = 3;
const LAST: u8 = 4;

/// Where the complete records of a file end.
pub(crate) struct End {
    pub(crate) offset: u64,
    /// Whether the beginning of another record follows.
    pub(crate) is_torn: bool,
}

/// Calls `visit` with each complete record. Only the last record of the file may be incomplete.
pub(crate) fn read(path: &Path, mut visit: impl FnMut(&[u8]) -> Result<(), Problem>) -> Result<End, Error> {
    let (file, size) = input::open(path)?;
    let mut fragments = Fragments { path, file, block: Vec::new(), block_offset: 0, position: 0 };
    fragments.read_block()?;
    let mut record = Vec::new();
    let (mut end, mut is_inside_record) = (0, false);
    while let Some((fragment_type, payload)) = fragments.next()? {
        if is_inside_record != matches!(fragment_type, MIDDLE | LAST) {
            return Err(Error::damaged(path, end, "the fragments of a record in order"));
        }
        if record.len() + payload.len() > RECORD_BYTES_MAX {
            return Err(Problem::unsupported(format!("a record of more than {RECORD_BYTES_MAX} bytes")).at(path, end));
        }
        record.extend_from_slice(&fragments.block[payload]);
        is_inside_record = matches!(fragment_type, FIRST | MIDDLE);
        if !is_inside_record {
            visit(&record).map_err(|problem| problem.at(path, end))?;
            record.clear();
            end = fragments.offset();
        }
    }
    Ok(End { offset: end, is_torn: end < size })
}

struct Fragments<'a> {
    path: &'a Path,
    file: File,
    block: Vec<u8>,
    block_offset: u64,
    position: usize,
}

impl Fragments<'_> {
    /// The type of the next fragment, and where in the block its payload is.
    fn next(&mut self) -> Result<Option<(u8, Range<usize>)>, Error> {
        if self.block.len() == BLOCK_BYTES && BLOCK_BYTES - self.position < HEADER_BYTES {
            self.read_block()?;
        }
        let (path, offset, rest) = (self.path, self.offset(), &self.block[self.position..]);
        let Some(header) = Header::parse(rest) else { return Ok(None) };
        if header.fragment_type == 0 && self.is_zero_to_the_end()? {
            return Ok(None);
        }
        if !(WHOLE..=LAST).contains(&header.fragment_type) {
            let expected = format!("a record type from {WHOLE} to {LAST}, found {}", header.fragment_type);
            return Err(Error::damaged(path, offset, expected));
        }
        let rest = &self.block[self.position..];
        let payload = self.position + HEADER_BYTES..self.position + HEADER_BYTES + header.length;
        let Some(covered) = header.covered(rest) else {
            if payload.end > BLOCK_BYTES || has_complete_fragment(&header, rest) {
                return Err(Error::damaged(path, offset, format!("a record length below {}", header.length)));
            }
            return Ok(None);
        };
        verify_checksum(covered, header.checksum).map_err(|problem| problem.at(path, offset))?;
        self.position = payload.end;
        Ok(Some((header.fragment_type, payload)))
    }

    fn offset(&self) -> u64 {
        self.block_offset + self.position as u64
    }

    fn read_block(&mut self) -> Result<(), Error> {
        self.block_offset += self.block.len() as u64;
        self.position = 0;
        self.block.clear();
        (&self.file).take(BLOCK_BYTES as u64).read_to_end(&mut self.block).map_err(Error::io(self.path))?;
        Ok(())
    }

    /// After a power failure, a file can end with space that was never written.
    fn is_zero_to_the_end(&mut self) -> Result<bool, Error> {
        while self.block[self.position..].iter().all(|&byte| byte == 0) {
            if self.block.len() < BLOCK_BYTES {
                return Ok(true);
            }
            self.read_block()?;
        }
        Ok(false)
    }
}

struct Header {
    checksum: u32,
    length: usize,
    fragment_type: u8,
}

impl Header {
    fn parse(fragment: &[u8]) -> Option<Self> {
        let &[checksum @ .., low, high, fragment_type] = fragment.first_chunk::<HEADER_BYTES>()?;
        let length = usize::from(u16::from_le_bytes([low, high]));
        Some(Self { checksum: u32::from_le_bytes(checksum), length, fragment_type })
    }

    /// The bytes that the checksum covers, if they are all there.
    fn covered<'a>(&self, fragment: &'a [u8]) -> Option<&'a [u8]> {
        fragment.get(HEADER_BYTES - 1..HEADER_BYTES + self.length)
    }
}

/// Tells a damaged header from a torn write, as both announce more bytes than the file has. The header is damaged if
/// its checksum fits a shorter payload, or if an intact fragment follows.
fn has_complete_fragment(header: &Header, tail: &[u8]) -> bool {
    let mut crc = 0;
    let is_shorter = tail[HEADER_BYTES - 1..].iter().any(|&byte| {
        crc = crc32c::crc32c_append(crc, &[byte]);
        mask(crc) == header.checksum
    });
    let is_intact = |fragment: &[u8]| {
        Header::parse(fragment).is_some_and(|header| {
            (WHOLE..=FIRST).contains(&header.fragment_type)
                && header.covered(fragment).is_some_and(|bytes| mask(crc32c::crc32c(bytes)) == header.checksum)
        })
    };
    is_shorter || (HEADER_BYTES..tail.len()).any(|start| is_intact(&tail[start..]))
}
