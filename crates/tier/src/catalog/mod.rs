//! The catalog: which segments exist, what they hold of each queue, and who may write.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use parking_lot::RwLock;
use raptormq_store::QueueType;
use raptormq_store::disk::Disk;
use smol_str::SmolStr;

use crate::Result;
use crate::bucket::Bucket;
use crate::segment::{Fingerprint, ObjectId, Run, Segment};

/// The broker group to which a prefix belongs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owner {
    /// `brokerClusterName`.
    pub cluster: String,
    /// `brokerName`.
    pub broker_name: String,
}

/// How far the log is uploaded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The next segment begins at or after this log offset.
    pub log_offset: i64,
    /// The last record before it; `None` in a new catalog and after an import.
    pub last_record: Option<Fingerprint>,
    /// Every message that was confirmed before this time is uploaded.
    pub complete_ms: i64,
}

/// The deletion of a topic or of one queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deletion {
    /// The topic.
    pub topic: SmolStr,
    /// `None` for all its queues.
    pub queue_id: Option<i32>,
    /// The records before this log offset are deleted.
    pub log_end: i64,
}

/// One change. An entry of the catalog's log has several, which take effect together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A master starts the next generation, and so fences the previous one.
    TakeOver {
        /// The epoch of an elected master; 0 otherwise.
        epoch: i64,
        /// Its address, for messages.
        address: String,
    },
    /// Adds a segment after all others. A run that starts before its queue's end belongs to a recreated queue, whose
    /// earlier messages are thereby deleted.
    Add(Segment, Vec<Run>),
    /// Records the progress, with or without a segment.
    Advance(Progress),
    /// Replaces adjacent segments by at most one. The old objects become garbage.
    Replace {
        /// The segments that are removed.
        old: Vec<ObjectId>,
        /// The segment with their remaining records.
        new: Option<Segment>,
        /// The runs that were left out. If a run was live, its queue now starts after it.
        dropped: Vec<Run>,
    },
    /// Sets aside the segments after `to`, because the new master's log differs from them. Their objects are kept.
    Rewind {
        /// The last point at which both logs agree.
        to: Progress,
        /// The runs of those segments.
        dropped: Vec<Run>,
    },
    /// Deletes messages.
    Delete(Deletion),
    /// Records a topic's `reserve.time` in milliseconds, which applies even if a master does not know the topic.
    Reserve(SmolStr, Option<i64>),
    /// Names the current copy of topics, groups and offsets, and its time. The previous one becomes garbage.
    Metadata(ObjectId, i64),
    /// These garbage objects were deleted.
    Purge(Vec<String>),
}

/// The place of one message: the first of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark {
    /// Its queue offset.
    pub offset: i64,
    /// Its log offset.
    pub log_offset: i64,
}

/// What the bucket has of one queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueState {
    /// The queue's format.
    pub queue_type: QueueType,
    /// The live offsets. When all have expired the range is empty, and still says where the queue ends.
    pub offsets: Range<i64>,
    /// No live record is before this log offset. Earlier ones have expired, or belong to a deleted queue.
    pub live_from: i64,
    /// Log offset of the last record.
    pub last_log_offset: i64,
    /// The starts of its runs in order. To limit memory, only a sample is kept of a queue with very many runs.
    pub marks: Vec<Mark>,
}

/// The state after all changes. It does no I/O.
#[derive(Clone, Debug, Default)]
pub struct Catalog {}

/// The catalog's log in the bucket, and its copy on the local disk.
pub struct Log {}

impl Catalog {
    /// The number of entries applied.
    pub fn version(&self) -> u64 { todo!() }
    /// The number of takeovers.
    pub fn generation(&self) -> u64 { todo!() }
    /// The epoch and address of the last takeover.
    pub fn writer(&self) -> Option<(i64, &str)> { todo!() }
    /// How far the log is uploaded.
    pub fn progress(&self) -> Progress { todo!() }
    /// The segments in the order of the log. Their ranges do not overlap.
    pub fn segments(&self) -> &[Segment] { todo!() }
    /// One queue.
    pub fn queue(&self, _topic: &str, _queue_id: i32) -> Option<&QueueState> { todo!() }
    /// All queues.
    pub fn queues(&self) -> Box<dyn Iterator<Item = (&SmolStr, i32, &QueueState)> + '_> { todo!() }
    /// The bytes of each topic's records in the segments, including those that are not reclaimed yet.
    pub fn topic_bytes(&self) -> Box<dyn Iterator<Item = (&SmolStr, u64)> + '_> { todo!() }
    /// See [`Change::Reserve`].
    pub fn reserved_ms(&self, _topic: &str) -> Option<i64> { todo!() }
    /// The id and time of the current metadata object.
    pub fn metadata(&self) -> Option<(ObjectId, i64)> { todo!() }
    /// The names of the objects that are no longer used.
    pub fn garbage(&self) -> &[String] { todo!() }
    /// See [`Change::Rewind`].
    pub fn set_aside(&self) -> &[Segment] { todo!() }
}

/// The name of a metadata object, in the directory `metadata`.
pub fn metadata_name(_id: ObjectId) -> String { todo!() }

impl Log {
    /// Loads the local copy, if there is one. Sends no request. Without `local`, nothing is kept on disk; without
    /// `owner`, any prefix can be read and none written.
    pub fn open(_bucket: Bucket, _owner: Option<Owner>, _local: Option<(Arc<dyn Disk>, &Path)>) -> Result<Log> { todo!() }
    /// The state. Its lock is never held during I/O.
    pub fn catalog(&self) -> &Arc<RwLock<Catalog>> { todo!() }
    /// Reads and applies new entries, without a listing, and makes the local copy durable. Returns whether there were any.
    pub fn refresh(&mut self) -> Result<bool> { todo!() }
    /// Appends an entry, applies it, and makes the local copy durable. Unless it starts with [`Change::TakeOver`], this
    /// log must have written the last takeover; otherwise the error is `Fenced`. After any other error the outcome is
    /// unknown until [`Log::refresh`] succeeds, which settles it for good.
    pub fn commit(&mut self, _changes: Vec<Change>) -> Result<()> { todo!() }
    /// A new id in this writer's generation.
    pub fn next_id(&mut self) -> ObjectId { todo!() }
    /// Writes a snapshot and deletes old entries, if that is due. Only for the writer.
    pub fn compact(&mut self) -> Result<()> { todo!() }
}
