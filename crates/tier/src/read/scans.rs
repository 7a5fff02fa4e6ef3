//! Remembers how far the scans for a queue's next run have come. A scan may outlast its caller's wait, and read more
//! directories than the cache holds. If each retry began again, none would ever succeed.

use std::ops::Range;

use foldhash::HashMap;
use parking_lot::Mutex;

use super::locate::QueueName;
use crate::catalog::Catalog;
use crate::segment::{ObjectId, Segment};

/// At this number all scans are forgotten. Those that are running record their progress again with their next step.
const SCANS_MAX: usize = 16_384;

/// The search for a queue's first run within a span of the log, from one segment on.
#[derive(PartialEq, Eq, Hash)]
pub(super) struct Scan {
    pub(super) queue: QueueName,
    pub(super) span: Range<i64>,
    pub(super) first: ObjectId,
}

/// The id and the log end of the last segment that each scan has passed.
#[derive(Default)]
pub(super) struct Scans(Mutex<HashMap<Scan, (ObjectId, i64)>>);

impl Scans {
    /// Records that a scan has found nothing up to the end of `passed`. Returns the log offset at which it continues.
    pub(super) fn advance(&self, catalog: &Catalog, scan: Scan, passed: &Segment) -> i64 {
        let mut scans = self.0.lock();
        // Only a rewind lets other runs appear before a segment, and it removes that segment.
        if let Some(&(id, log_end)) = scans.get(&scan)
            && log_end > passed.log.end
            && catalog.segment_at(log_end - 1).is_some_and(|segment| segment.id == id)
        {
            return log_end;
        }
        if scans.len() >= SCANS_MAX {
            scans.clear();
        }
        scans.insert(scan, (passed.id, passed.log.end));
        passed.log.end
    }
}
