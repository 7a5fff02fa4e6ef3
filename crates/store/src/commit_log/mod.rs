//! The commit log: the messages of all topics in sequence, in files of fixed length.
//!
//! [`append`] adds a turn's records, [`copy`] adds replicated ones, [`flush`] makes them durable, [`prepare`] creates
//! the next file in advance, [`read`] returns slices, [`recover`] scans the log at startup, and [`verify`] finds
//! damage. A record never spans two files; a blank record pads the rest of a file.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::{Mutex, RwLock};

use crate::disk::fuse::Fuse;
use crate::disk::{Disk, LogFile};
use crate::options::StoreOptions;
use crate::watermark::Watermark;

mod append;
mod clean;
pub(crate) mod copy;
mod flush;
mod prepare;
mod read;
pub(crate) mod recover;
mod truncate;
pub(crate) mod verify;

pub use read::ReadError;
pub(crate) use read::{check_parsed, check_record, is_record_of};

/// The next file is prepared when this percentage of the last one is used.
const PREPARE_AT_PERCENT: i64 = 50;

/// A file of the log.
pub(crate) struct Segment {
    /// Log offset of its first byte, which is its name.
    pub(crate) start: i64,
    /// Log offset after its last byte.
    pub(crate) end: i64,
    pub(crate) path: PathBuf,
    pub(crate) file: Arc<dyn LogFile>,
}

/// The commit log. Lock order: `flushing` or `filler`, then `tail`, then `prepared` or `writing_zeros`, then
/// `segments`.
pub(crate) struct CommitLog {
    disk: Arc<dyn Disk>,
    options: Arc<StoreOptions>,
    /// In their order, without a gap; empty until the first append. Grows at the back, shrinks at the front.
    segments: RwLock<VecDeque<Arc<Segment>>>,
    /// The next file, created in advance.
    prepared: Mutex<Option<Arc<Segment>>>,
    tail: Mutex<Tail>,
    /// Everything before it can be read.
    pub(crate) appended: Watermark,
    /// Everything before it is on disk.
    pub(crate) flushed: Watermark,
    /// Blown when a sync or the cleanup of a failed write fails. The disk's content is then unknown, so nothing is
    /// appended until the store is reopened.
    fuse: Arc<Fuse>,
    flushing: flush::Flushing,
    filler: Mutex<prepare::Filler>,
    /// Held while zeros are written over the range that the tail calls `filling`.
    writing_zeros: Mutex<()>,
    /// Set when the last file is full enough that the next one should be prepared.
    wants_segment: AtomicBool,
    /// Set while the next file is needed but the disk has no space for it.
    lacks_space: AtomicBool,
    /// Whether to read ahead after a read that had to wait for the disk.
    reads_ahead: AtomicBool,
    /// Directories that are too full for new files, as long as others have more space.
    full_directories: Mutex<BTreeSet<PathBuf>>,
    /// The ranges that the device has failed to read, until they are examined.
    failed_reads: Mutex<Vec<Range<i64>>>,
}

/// The append position.
#[derive(Default)]
struct Tail {
    segment: Option<Arc<Segment>>,
    offset: i64,
    /// Where the last record begins; -1 when there is none.
    last_record: i64,
    /// Store timestamp of the last record; the next one is not smaller.
    store_timestamp_ms: i64,
    /// Whether the background thread was signalled to prepare the file after `segment`.
    has_requested_next: bool,
    /// Where the log ended when the store was opened.
    opened_at: i64,
    /// Bytes past the end that a failed write may have left, and that could not be erased yet.
    unwiped: u64,
    /// The last write failed, which was logged.
    is_failing: bool,
    /// Log offsets over which the background thread writes zeros, or has written them.
    filling: Range<i64>,
}

/// The end of the log at some moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogEnd {
    pub(crate) offset: i64,
    /// Where the last record begins; -1 when there is none.
    pub(crate) last_record: i64,
    /// Store timestamp of the last record, 0 when there is none.
    pub(crate) store_timestamp_ms: i64,
}

impl CommitLog {
    /// Creates a log from these files. It is not fully initialized until [`recover`] has found its end.
    fn new(
        disk: Arc<dyn Disk>,
        fuse: Arc<Fuse>,
        options: Arc<StoreOptions>,
        segments: VecDeque<Arc<Segment>>,
    ) -> CommitLog {
        let start = segments.front().map_or(0, |segment| segment.start);
        CommitLog {
            disk,
            reads_ahead: AtomicBool::new(options.reads_ahead),
            options,
            segments: RwLock::new(segments),
            prepared: Mutex::new(None),
            tail: Mutex::new(Tail { offset: start, last_record: -1, ..Tail::default() }),
            appended: Watermark::new(start),
            flushed: Watermark::new(start),
            fuse,
            flushing: flush::Flushing::default(),
            filler: Mutex::default(),
            writing_zeros: Mutex::new(()),
            wants_segment: AtomicBool::new(true),
            lacks_space: AtomicBool::new(false),
            full_directories: Mutex::default(),
            failed_reads: Mutex::default(),
        }
    }

    /// Offset of the oldest record.
    pub(crate) fn min_offset(&self) -> i64 {
        self.segments.read().front().map_or_else(|| self.appended.value(), |segment| segment.start)
    }

    /// Where the log ends now.
    pub(crate) fn end(&self) -> LogEnd {
        let tail = self.tail.lock();
        LogEnd { offset: tail.offset, last_record: tail.last_record, store_timestamp_ms: tail.store_timestamp_ms }
    }

    /// Runs `work` with the offset of the log's end, while nothing is appended. Once `work` has the dispatch lock,
    /// every record is in its queues.
    pub(crate) fn between_appends<T>(&self, work: impl FnOnce(i64) -> T) -> T {
        let tail = self.tail.lock();
        work(tail.offset)
    }

    /// Sets the directories that get no new files as long as others have more space.
    pub(crate) fn set_full_directories(&self, directories: BTreeSet<PathBuf>) {
        let mut full = self.full_directories.lock();
        if *full != directories {
            tracing::info!(?directories, "commit log directories with too little free space for new files");
            *full = directories;
        }
    }

    /// Bytes of all files.
    pub(crate) fn file_bytes(&self) -> u64 {
        self.segments.read().len() as u64 * self.options.segment_bytes
    }

    /// Whether the disk failed so that nothing can be acknowledged any more.
    pub(crate) fn has_failed(&self) -> bool {
        self.fuse.is_blown()
    }

    /// Whether a thread holds the append position.
    pub(crate) fn is_writing(&self) -> bool {
        self.tail.is_locked()
    }
}
