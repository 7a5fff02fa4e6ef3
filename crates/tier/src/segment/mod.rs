//! A segment is an immutable object with the records of one range of the commit log, sorted by topic, queue and offset.
//!
//! It has three parts: blocks of records, a lookup table from keys and log offsets to blocks, and a directory of the
//! blocks. Each block, each page of the table and the directory has its own checksum.

use std::ops::Range;

use bytes::Bytes;
use raptormq_store::QueueType;
use smol_str::SmolStr;

use crate::Result;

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

/// The blocks of a segment, by queue.
#[derive(Debug)]
pub struct Directory {}

/// What the lookup table can find.
#[derive(Clone, Copy, Debug)]
pub enum Key<'a> {
    /// The record at this log offset.
    LogOffset(i64),
    /// The records with a key, a unique key or an indexed tag, as the store's index has them.
    Index {
        /// The topic.
        topic: &'a str,
        /// The key.
        key: &'a str,
    },
}

/// Builds a segment in memory.
pub struct Builder {}

/// A segment that is ready for upload.
pub struct Built {
    /// Its entry for the catalog.
    pub segment: Segment,
    /// Its runs, by topic and queue.
    pub runs: Vec<Run>,
    /// The bytes of the object.
    pub parts: Vec<Bytes>,
}

impl Segment {
    /// The name of the object, in the directory `segments`.
    pub fn name(&self) -> String { todo!() }
    /// The range of the object with the page of the lookup table for a key.
    pub fn page_of(&self, _key: Key<'_>) -> Range<u64> { todo!() }
    /// Verifies that page, and returns the numbers of the blocks that may have the key.
    pub fn find_in_page(&self, _page: &[u8], _key: Key<'_>) -> Result<Vec<usize>> { todo!() }
    /// Verifies the checksum of a block.
    pub fn verify_block(&self, _block: &Block, _bytes: &[u8]) -> Result<()> { todo!() }
}

impl Directory {
    /// Verifies and decodes the bytes from `segment.directory_at` on.
    pub fn decode(_segment: &Segment, _bytes: &[u8]) -> Result<Directory> { todo!() }
    /// All blocks, by number.
    pub fn blocks(&self) -> &[Block] { todo!() }
    /// Each run with the numbers of its blocks, by topic and queue.
    pub fn runs(&self) -> &[(Run, Range<usize>)] { todo!() }
    /// The run of a queue, with the numbers of its blocks.
    pub fn run(&self, _topic: &str, _queue_id: i32) -> Option<&(Run, Range<usize>)> { todo!() }
    /// The memory that it uses.
    pub fn memory_bytes(&self) -> usize { todo!() }
}

impl Builder {
    /// Starts a segment that will have about this many bytes.
    pub fn new(_capacity: usize) -> Builder { todo!() }
    /// Starts the next queue. Queues must be added by topic and id.
    pub fn begin_queue(&mut self, _topic: &str, _queue_id: i32, _queue_type: QueueType) { todo!() }
    /// Adds the queue's next record.
    pub fn push(&mut self, _record: &[u8]) -> Result<()> { todo!() }
    /// Completes the segment; `None` if it has no record.
    pub fn finish(self, _id: ObjectId, _log: Range<i64>, _last_record: Option<Fingerprint>) -> Option<Built> { todo!() }
}
