//! What all of RocksDB's files are made of: little-endian integers, varints, strings, keys and checksums.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use crate::error::{Error, Problem};

/// The kinds of write, in tables and in the write-ahead log.
pub(crate) mod kind {
    use super::Problem;

    pub(crate) const DELETE: u8 = 0;
    pub(crate) const PUT: u8 = 1;
    pub(crate) const DELETE_RANGE: u8 = 15;

    pub(crate) fn unsupported(kind: u8) -> Problem {
        Problem::unsupported(format!("a write of type {kind} (not a put, a deletion or a range deletion)"))
    }
}

/// The bytes that remain to be decoded.
pub(crate) struct Input<'a>(pub(crate) &'a [u8]);

impl<'a> Input<'a> {
    pub(crate) fn bytes(&mut self, count: u64) -> Result<&'a [u8], Problem> {
        let split = usize::try_from(count).ok().and_then(|count| self.0.split_at_checked(count));
        let (bytes, rest) =
            split.ok_or_else(|| Problem::expected(format!("{count} more bytes, found {}", self.0.len())))?;
        self.0 = rest;
        Ok(bytes)
    }

    /// An integer of `width` bytes.
    pub(crate) fn fixed(&mut self, width: u64) -> Result<u64, Problem> {
        Ok(self.bytes(width)?.iter().rfold(0, |number, &byte| number << 8 | u64::from(byte)))
    }

    pub(crate) fn byte(&mut self) -> Result<u8, Problem> {
        Ok(self.bytes(1)?[0])
    }

    pub(crate) fn varint(&mut self) -> Result<u64, Problem> {
        let mut number = 0;
        for shift in (0..u64::BITS).step_by(7) {
            let byte = self.byte()?;
            number |= u64::from(byte & 0x7F) << shift;
            if byte < 0x80 {
                return Ok(number);
            }
        }
        Err(Problem::expected("a varint of at most 10 bytes"))
    }

    /// A varint, and that many bytes.
    pub(crate) fn string(&mut self) -> Result<&'a [u8], Problem> {
        let length = self.varint()?;
        self.bytes(length)
    }
}

/// A key as tables store it. Of the writes to one user key, that with the highest sequence number counts.
pub(crate) struct InternalKey<'a> {
    pub(crate) user_key: &'a [u8],
    pub(crate) sequence: u64,
    pub(crate) kind: u8,
}

impl<'a> InternalKey<'a> {
    pub(crate) fn parse(key: &'a [u8]) -> Result<Self, Problem> {
        let (user_key, &suffix) =
            key.split_last_chunk().ok_or_else(|| Problem::expected("a key of at least 8 bytes"))?;
        Ok(Self { user_key, sequence: u64::from_le_bytes(suffix) >> 8, kind: suffix[0] })
    }
}

/// RocksDB rotates a CRC-32C and adds this before it stores it.
const CHECKSUM_MASK: u32 = 0xA282_EAD8;

pub(crate) fn mask(crc: u32) -> u32 {
    crc.rotate_right(15).wrapping_add(CHECKSUM_MASK)
}

#[allow(unexpected_cfgs, reason = "fuzz/run.sh sets `fuzzing`")]
pub(crate) fn verify_checksum(bytes: &[u8], stored: u32) -> Result<(), Problem> {
    let computed = mask(crc32c::crc32c(bytes));
    // A fuzzer cannot guess checksums, and would never reach the decoders.
    if computed == stored || cfg!(fuzzing) {
        return Ok(());
    }
    Err(Problem::expected(format!("the checksum {stored:#010x}, computed {computed:#010x}")))
}

/// Opens a regular file, and returns its size too. Opening a pipe would block.
pub(crate) fn open(path: &Path) -> Result<(File, u64), Error> {
    let metadata = fs::metadata(path).map_err(Error::io(path))?;
    if !metadata.is_file() {
        return Err(Error::io(path)(io::Error::other("not a regular file")));
    }
    Ok((File::open(path).map_err(Error::io(path))?, metadata.len()))
}
