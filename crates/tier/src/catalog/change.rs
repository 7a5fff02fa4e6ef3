//! The changes that the catalog's entries consist of.

use smol_str::SmolStr;

use crate::segment::{Fingerprint, ObjectId, Run, Segment};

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
        /// The epoch of an elected master, which must not be lower than the previous one. 0 may follow any epoch.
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
        /// All runs that were left out. If a run was live, its queue now starts after it.
        /// If there are none and no new segment, the old segments were unreadable and are given up.
        dropped: Vec<Run>,
    },
    /// Sets aside the segments after `to`, because the new master's log differs from them. Their objects are kept.
    Rewind {
        /// The last point at which both logs agree. It must not be within a segment.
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
    /// These garbage or set-aside objects were deleted.
    Purge(Vec<String>),
}
