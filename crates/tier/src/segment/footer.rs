//! The end of a segment: its entry for the catalog, and the version of the format.
//!
//! ```text
//!  0 generation │ 8 number │ 16 log start │ 24 log end │ 32 first time │ 40 last time │ 48 table position
//! 56 directory position │ 64 log offset of the last record, or -1 │ 72 its CRC (4) │ 76 CRC of the directory (4)
//! 80 CRC of bytes 0 to 79 (4) │ 84 version (4) │ 88 magic
//! ```
//!
//! Numbers are big-endian, and have 8 bytes unless noted. Every version ends with the version and the magic.

use bytes::{Buf, BufMut};

use super::{Fingerprint, ObjectId, Segment};
use crate::{Error, ErrorKind, Result};

/// The length of the footer.
pub const FOOTER_BYTES: usize = 96;
const CHECKED_BYTES: usize = 80;
const VERSION: u32 = 1;
const MAGIC: &[u8; 8] = b"RMQTSEG\n";
const NO_RECORD: Fingerprint = Fingerprint { log_offset: -1, crc: 0 };

impl Segment {
    /// Decodes the entry of an object of `object_bytes` from its last [`FOOTER_BYTES`].
    pub fn from_footer(object_bytes: u64, footer: &[u8]) -> Result<Segment> {
        let invalid = |reason| Error::new(ErrorKind::Corrupt, format!("not a valid segment: {reason}"));
        decode(object_bytes, footer).map(|(segment, _)| segment).map_err(invalid)
    }
}

/// Appends the footer to an encoded directory.
pub(super) fn append(directory: &mut Vec<u8>, segment: &Segment) {
    let (start, directory_crc) = (directory.len(), crc32fast::hash(directory));
    let last_record = segment.last_record.unwrap_or(NO_RECORD);
    directory.put_u64(segment.id.generation);
    directory.put_u64(segment.id.number);
    directory.put_i64(segment.log.start);
    directory.put_i64(segment.log.end);
    directory.put_i64(segment.first_ms);
    directory.put_i64(segment.last_ms);
    directory.put_u64(segment.table_at);
    directory.put_u64(segment.directory_at);
    directory.put_i64(last_record.log_offset);
    directory.put_u32(last_record.crc);
    directory.put_u32(directory_crc);
    directory.put_u32(crc32fast::hash(&directory[start..]));
    directory.put_u32(VERSION);
    directory.put_slice(MAGIC);
}

/// Returns the segment and the CRC of its directory, or the reason why the footer is invalid.
pub(super) fn decode(bytes: u64, footer: &[u8]) -> std::result::Result<(Segment, u32), String> {
    if footer.len() != FOOTER_BYTES || !footer.ends_with(MAGIC) {
        return Err("it has no footer".to_owned());
    }
    let (mut fields, mut trailer) = footer.split_at(CHECKED_BYTES);
    let (crc, version) = (trailer.get_u32(), trailer.get_u32());
    if version != VERSION {
        return Err(format!("it has format {version}, and this release reads format {VERSION}; upgrade RaptorMQ"));
    }
    if crc != crc32fast::hash(fields) {
        return Err("wrong checksum of the footer".to_owned());
    }
    let segment = Segment {
        id: ObjectId { generation: fields.get_u64(), number: fields.get_u64() },
        log: fields.get_i64()..fields.get_i64(),
        first_ms: fields.get_i64(),
        last_ms: fields.get_i64(),
        bytes,
        table_at: fields.get_u64(),
        directory_at: fields.get_u64(),
        last_record: Some(Fingerprint { log_offset: fields.get_i64(), crc: fields.get_u32() })
            .filter(|last| *last != NO_RECORD),
    };
    if segment.table_at > segment.directory_at || segment.directory_at > bytes.saturating_sub(FOOTER_BYTES as u64) {
        return Err(format!("its footer does not fit its length of {bytes} bytes"));
    }
    Ok((segment, fields.get_u32()))
}
