//! The message store: the commit log, consume queues and index on one disk, with crash recovery. This crate is an
//! internal part of the RaptorMQ server and is not meant for applications.
//!
//! * **Write path** (`write`). An I/O thread encodes messages into its [`Staging`]. At the end of its turn,
//!   [`Store::append`] writes them to the commit log in one write, and adds them to the consume queues and the index.
//! * **Read path** (`read`). [`Store::get`] reads queue entries, filters them by tags code, and returns slices of
//!   the log.
//! * **Startup** (`startup`). [`Store::open`] validates the files, finds the end of the log, and rebuilds what
//!   was lost.
//! * **Maintenance** (`maintenance`). Background threads flush, advance the checkpoint, and delete expired files.
//! * **Offline tools** (`offline`). [`Offline`] reads and checks a stopped store.
//!
//! `epoch` adds master changes, [`timer`] adds timer messages, `compaction` adds the side logs of compacted topics and
//! backlogs, `archive` adds messages that have left the disk, and `damage` finds and repairs damaged ones. All of these
//! modules implement [`Store`], and may use each other.
//!
//! Progress is a few offsets on one log, each a [`Watermark`]: appended, flushed and dispatched. The files match
//! RocketMQ's byte for byte (`docs/internals/formats.md`).
//!
//! # Layers
//!
//! The modules below them know nothing of [`Store`]. Each may use only those that are listed after it, which
//! `tests/broker/layers.rs` of the broker enforces.
//!
//! | Module | Job |
//! |---|---|
//! | `commit_log` | the records of all topics, in sequence |
//! | `staging` | the encoded records of a turn, with their queues |
//! | `index` | log offsets by key |
//! | `consume_queue` | log offsets by queue and queue offset |
//! | `options` | the settings, and the limits that can change at run time |
//! | `base` | the types and formats that the layers share |
//! | `watermark` | log offsets that tasks can wait for |
//! | [`disk`], [`clock`] | all file access, and the time |

mod archive;
mod base;
pub mod clock;
mod commit_log;
mod compaction;
mod consume_queue;
mod damage;
pub mod disk;
mod epoch;
mod index;
mod maintenance;
mod offline;
mod options;
mod read;
mod staging;
mod startup;
mod store;
pub mod timer;
mod watermark;
mod write;

pub use archive::error::{is_archive_error, is_damage_error};
pub use base::archive::{Archive, ArchivedRecords, Wait};
pub use base::entry::QueueType;
pub use base::entry::{BATCH_ENTRY_BYTES, BatchQueueEntry, ENTRY_BYTES, QueueEntry};
pub use base::lack::{AwaitedTopics, Lack};
pub use base::layout::LayoutError;
pub use base::properties::DispatchProperties;
pub use base::term::Term;
pub use clock::{Clock, SystemClock};
pub use commit_log::ReadError;
pub use compaction::backlog::{BacklogLog, BacklogSegment};
pub use compaction::import::CompactedImport;
pub use compaction::inspection::CompactedQueueEnd;
pub use compaction::size::Extent;
pub use compaction::thinning::BacklogFill;
pub use compaction::{CompactionOptions, CompactionStatus, TOMBSTONE_PROPERTY};
pub use consume_queue::ext::Extension;
pub use consume_queue::lmq::may_have_lmqs;
pub use consume_queue::start::QueueStarts;
pub use consume_queue::table::QueueNameError;
pub use consume_queue::{Puts, Queue};
pub use damage::{Damage, DamageStatistics, DamagedPlace, REPAIR_CONTEXT_BYTES, Voids};
pub use epoch::{
    Comparison, DivergedTail, EmptyQueue, EpochEntry, EpochError, LogCoverage, LogPosition, MasterLog, Resumption,
};
pub use maintenance::checkpoint::Checkpoint;
pub use maintenance::retention::DoomedQueues;
pub use maintenance::retention::backlog::{DiskState, DueFile, Seek, SeekCount};
pub use maintenance::retention::pending::{Inquiry, PendingCounts, PendingKind, PendingStatistics};
pub use maintenance::snapshot::Snapshot;
pub use offline::Offline;
pub use offline::check::{Finding, Summary};
pub use offline::dledger::SourceQueue;
pub use offline::dledger::{DledgerLog, DledgerSummary};
pub use options::bit_maps::BitMaps;
pub use options::clean::{CleanOptions, Hours, HoursError};
pub use options::{
    DELAY_LEVELS, OptionsError, StoreOptions, TransferLimits, in_memory_bytes, memory_bytes, parse_delay_levels,
};
pub use read::key_query::{IndexKey, QueryResult};
pub use read::pull::{Filter, GetLimits, GetResult, GetStatus, WantsExtended, WantsRecord};
pub use read::statistics::Statistics;
pub use read::time_query::Boundary;
pub use staging::{Arrival, NewBatch, NewMessage, PutError, PutResult, PutStatus, Slot, Staging};
pub use startup::open::OpenError;
pub use startup::preflight::Preflight;
pub use startup::recovery::Recovered;
pub use store::{Store, Watermarks};
pub use watermark::{Reached, Stopped, Watermark};
pub use write::replication::{CopyError, LogCopy};
pub use write::saved_tail::read_saved_tail;
