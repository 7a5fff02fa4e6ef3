//! What manifests and segment headers share: a magic number, a version, big-endian fields and a checksum.

use std::fmt::Display;
use std::io;
use std::path::Path;

use bytes::{Buf, BufMut, TryGetError};

const VERSION: u32 = 1;
/// Bytes of the magic number and the version.
pub(super) const PREFIX_BYTES: usize = 12;
pub(super) const CRC_BYTES: usize = 4;

/// The ranges that a block's or a segment's records lie in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    /// Queue offset of the first message.
    pub(crate) first: i64,
    /// Queue offset after the last message.
    pub(crate) end: i64,
    /// The latest store timestamp.
    pub(crate) stored_ms: i64,
    /// The lowest and the highest log offset.
    pub(crate) log_offsets: (i64, i64),
}

impl Span {
    pub(super) const BYTES: usize = 40;

    /// The span of these records followed by `next`.
    pub(super) fn join(self, next: Span) -> Span {
        Span {
            first: self.first,
            end: next.end,
            stored_ms: self.stored_ms.max(next.stored_ms),
            log_offsets: (self.log_offsets.0.min(next.log_offsets.0), self.log_offsets.1.max(next.log_offsets.1)),
        }
    }

    pub(super) fn may_hold(&self, log_offset: i64) -> bool {
        (self.log_offsets.0..=self.log_offsets.1).contains(&log_offset)
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        for field in [self.first, self.end, self.stored_ms, self.log_offsets.0, self.log_offsets.1] {
            out.put_i64(field);
        }
    }

    pub(super) fn decode(bytes: &mut &[u8]) -> Result<Span, TryGetError> {
        let mut next = || bytes.try_get_i64();
        Ok(Span { first: next()?, end: next()?, stored_ms: next()?, log_offsets: (next()?, next()?) })
    }

    /// Whether the spans are not empty, and follow each other without overlapping.
    pub(super) fn are_ascending(mut spans: impl Iterator<Item = Span>) -> bool {
        spans.try_fold(0, |end, span| (end <= span.first && span.first < span.end).then_some(span.end)).is_some()
    }
}

/// Surrounds the fields that `encode` writes with a magic number, the version and a checksum.
pub(crate) fn seal(magic: &[u8; 8], encode: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut out = magic.to_vec();
    out.put_u32(VERSION);
    encode(&mut out);
    out.put_u32(crc32fast::hash(&out));
    out
}

/// Checks the magic number and the version, and returns what follows them.
pub(super) fn check_prefix<'a>(magic: &[u8; 8], bytes: &'a [u8], path: &Path) -> io::Result<&'a [u8]> {
    let mut rest = bytes.strip_prefix(magic).ok_or_else(|| corrupt(path, "wrong magic number"))?;
    match rest.try_get_u32().map_err(|error| corrupt(path, error))? {
        VERSION => Ok(rest),
        version => Err(corrupt(path, format!("format version {version}, but this release reads version {VERSION}"))),
    }
}

/// The fields of what [`seal`] returned.
pub(crate) fn unseal<'a>(magic: &[u8; 8], bytes: &'a [u8], path: &Path) -> io::Result<&'a [u8]> {
    match check_prefix(magic, bytes, path)?.split_last_chunk() {
        Some((fields, crc)) if u32::from_be_bytes(*crc) == crc32fast::hash(&bytes[..bytes.len() - CRC_BYTES]) => {
            Ok(fields)
        }
        _ => Err(corrupt(path, "checksum mismatch")),
    }
}

pub(super) fn corrupt(path: &Path, reason: impl Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("invalid compacted log file {}: {reason}", path.display()))
}
