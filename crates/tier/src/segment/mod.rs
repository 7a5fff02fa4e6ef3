//! A segment is an immutable object with the records of one range of the commit log, sorted by topic, queue and offset.
//!
//! It has three parts: blocks of records, a lookup table from keys and log offsets to blocks, and a directory of the
//! blocks. Each block, each page of the table and the directory has its own checksum. The directory ends with a footer
//! that repeats the catalog's entry, so that an object can be read without the catalog.

mod builder;
mod directory;
mod footer;
mod table;
#[cfg(test)]
mod tests;

use std::fmt;
use std::ops::Range;

use raptormq_protocol::message::record::RecordHead;
use raptormq_store::QueueType;
use smol_str::SmolStr;

pub use builder::{Builder, Built};
pub use directory::Directory;
pub use footer::FOOTER_BYTES;
pub use table::Key;

use crate::{Error, ErrorKind, Result};

/// The directory of the segments in the bucket.
pub const DIRECTORY: &str = "segments";

/// Identifies an object. Only the writer of a generation creates objects with it, so ids are never reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectId {
    /// The catalog's generation when the object was written.
    pub generation: u64,
    /// Counts the objects of that generation.
    pub number: u64,
}

/// Identifies a record by its content, so that two logs can be compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint {
    /// Where the record is.
    pub log_offset: i64,
    /// CRC-32 of all its bytes.
    pub crc: u32,
}

/// The catalog's entry for a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Segment {
    /// Names the object.
    pub id: ObjectId,
    /// The range of the log that it covers.
    pub log: Range<i64>,
    /// The lowest store timestamp of its records. Timestamps need not increase with log offsets.
    pub first_ms: i64,
    /// The highest one.
    pub last_ms: i64,
    /// The length of the object.
    pub bytes: u64,
    /// Where the lookup table begins; it ends at `directory_at`.
    pub table_at: u64,
    /// Where the directory begins; it ends with the object.
    pub directory_at: u64,
    /// The last record in `log` when it was uploaded, whether the segment has it or not; `None` if it was imported.
    pub last_record: Option<Fingerprint>,
}

/// What one segment has of one queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Run {
    /// The topic.
    pub topic: SmolStr,
    /// The queue.
    pub queue_id: i32,
    /// The queue's format.
    pub queue_type: QueueType,
    /// The queue offsets. Some may be missing.
    pub offsets: Range<i64>,
    /// Log offset of the first record.
    pub first_log_offset: i64,
    /// Log offset of the last record.
    pub last_log_offset: i64,
    /// The highest store timestamp.
    pub last_ms: i64,
    /// Bytes of the records.
    pub bytes: u64,
}

/// Records of one queue with consecutive offsets: up to 256 KiB, or one larger record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Block {
    /// The queue offsets.
    pub offsets: Range<i64>,
    /// The highest store timestamp.
    pub last_ms: i64,
    /// Where it is in the object. Each block begins where the previous one ends.
    pub range: Range<u64>,
    /// CRC-32 of its bytes.
    pub crc: u32,
}

impl ObjectId {
    /// The id in the name of an object, whatever its directory and extension.
    pub fn in_name(name: &str) -> Option<ObjectId> {
        let (generation, number) = name.rsplit('/').next()?.split('.').next()?.split_once('-')?;
        Some(ObjectId { generation: generation.parse().ok()?, number: number.parse().ok()? })
    }

    /// The name of the segment with this id.
    pub fn segment_name(self) -> String {
        format!("{DIRECTORY}/{self}")
    }
}

impl fmt::Display for ObjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:010}-{:010}", self.generation, self.number)
    }
}

impl Fingerprint {
    /// The fingerprint of the record at a log offset.
    pub fn of(log_offset: i64, record: &[u8]) -> Fingerprint {
        Fingerprint { log_offset, crc: crc32fast::hash(record) }
    }
}

impl Segment {
    /// The name of the object.
    pub fn name(&self) -> String {
        self.id.segment_name()
    }

    /// Verifies the checksum of a block.
    pub fn verify_block(&self, block: &Block, bytes: &[u8]) -> Result<()> {
        if bytes.len() as u64 == block.range.end - block.range.start && crc32fast::hash(bytes) == block.crc {
            return Ok(());
        }
        Err(self.corrupt(format_args!("wrong checksum of the block at byte {}", block.range.start)))
    }

    fn corrupt(&self, reason: impl fmt::Display) -> Error {
        Error::new(ErrorKind::Corrupt, format!("the object {} is corrupt: {reason}", self.name()))
    }
}

/// Splits a block into its records. The iterator ends after an error.
pub fn records(mut block: &[u8]) -> impl Iterator<Item = Result<&[u8]>> {
    std::iter::from_fn(move || {
        let rest = Some(std::mem::take(&mut block)).filter(|rest| !rest.is_empty())?;
        Some(match RecordHead::read(rest) {
            RecordHead::Record(size) if size <= rest.len() => {
                block = &rest[size..];
                Ok(&rest[..size])
            }
            _ => Err(Error::new(ErrorKind::Corrupt, "a block of a segment has an invalid record header")),
        })
    })
}
