//! Stored bytes that are not what was written.
//!
//! A reader that meets them stops, and leaves a [`Suspicion`]. A background thread [examines](examine) those, and
//! [scrubs](scrub) the whole store. Either records a [`Damage`], which stays until the broker [repairs](repair) it with
//! the bytes of a replica, or an operator voids it. Until then, replicas get [placeholders](crate::base::filler).
//! What the device [cannot read](unreadable) is damage too.
//!
//! Only a check that begins at the start of a file decides that the log is damaged. An offset from a client, a slave or a
//! queue entry may point into a body, which can contain anything.

mod batch;
mod entries;
mod examine;
mod file;
mod repair;
mod scrub;
mod unreadable;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::{fmt, io};

use parking_lot::Mutex;
use smol_str::SmolStr;

pub use self::repair::{REPAIR_CONTEXT_BYTES, Voids};
use self::scrub::Scrub;
use crate::base::filler::{Content, Filler};
use crate::base::wake_hook::WakeHook;
use crate::clock::Pause;
use crate::consume_queue::Queue;
use crate::disk::unreadable::is_unreadable;
use crate::store::{Shared, Store};

/// Further suspicions are dropped. A reader that waits repeats its own.
const SUSPICIONS_MAX: usize = 256;
/// Further damage is recorded when some has been repaired. A disk with that much must be replaced.
const DAMAGE_MAX: usize = 4096;
/// The number of lost entries that are remembered. A forgotten one is examined again.
const LOST_ENTRIES_MAX: usize = 65_536;
/// The messages of a damaged range that are named.
const NAMED_MAX: usize = 1024;

/// Where a store is damaged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DamagedPlace {
    /// Whole records of one commit log file.
    Log(Range<i64>),
    /// Messages in a queue's side log.
    SideLog {
        /// The queue's topic.
        topic: SmolStr,
        /// The queue's id.
        queue_id: i32,
        /// The offsets of the block or the segment.
        offsets: Range<i64>,
    },
}

/// Damage that is not repaired yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// Where it is.
    pub place: DamagedPlace,
    /// The file or the directory that has it.
    pub path: PathBuf,
    /// When it was found, in this run.
    pub found_ms: i64,
    /// The number of messages that cannot be read.
    pub message_count: u64,
    /// The topic, queue id and offset of the first 1,024.
    pub messages: Vec<(SmolStr, i32, i64)>,
}

/// What damage has cost since the store was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DamageStatistics {
    /// Damaged places and queue entries that were restored.
    pub repaired_count: u64,
    /// Messages that readers pass: an operator has voided them, or the log does not have them.
    pub voided_count: u64,
    /// Bytes that scrubs have checked.
    pub scrubbed_bytes: u64,
}

/// What a reader has met.
#[derive(Clone)]
pub(crate) enum Suspicion {
    /// A record at this log offset, or soon after it, may be damaged.
    Record(i64),
    /// The entry at this offset does not lead to its intact record.
    Entry(Arc<Queue>, i64),
    /// The entry at this position of a batch queue has wrong offsets.
    BatchEntry(Arc<Queue>, i64),
    /// The queue's side log cannot be read.
    SideLog(Arc<Queue>),
}

/// What a store knows of its damage. Only `saving` is held during disk I/O.
#[derive(Default)]
pub(crate) struct Damages {
    suspicions: Mutex<VecDeque<Suspicion>>,
    /// By log offset.
    ranges: Mutex<BTreeMap<i64, Arc<DamagedRange>>>,
    /// Whether `ranges` has any, for the replication stream.
    has_ranges: AtomicBool,
    side_logs: Mutex<Vec<Damage>>,
    /// The entries whose messages are not in the log, by the queue's serial number and their offset.
    lost_entries: Mutex<VecDeque<(u64, i64)>>,
    scrub: Mutex<Scrub>,
    /// Delay until the ranges are checked again.
    recheck: Mutex<Pause>,
    /// Held while the file is written.
    saving: Mutex<()>,
    /// Wakes the thread that examines.
    wake: WakeHook,
    repaired_count: AtomicU64,
    voided_count: AtomicU64,
    scrubbed_bytes: AtomicU64,
}

/// A damaged range of the log, and the records that can stand in for it.
struct DamagedRange {
    log: Range<i64>,
    /// They cover the range without a gap.
    fillers: Vec<Filler>,
    /// A time that keeps the log's timestamps in order.
    store_timestamp_ms: i64,
    found_ms: i64,
    evidence: Evidence,
}

/// What has shown a range to be damaged.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Evidence {
    /// A check of its bytes.
    Bytes,
    /// A queue's entry. The bytes pass their checks.
    Entry,
}

/// A read has met damage, and succeeds again after the repair.
#[derive(Debug, thiserror::Error)]
#[error("a stored message is damaged, and is not repaired yet; see `raptormq doctor` at the broker")]
pub(crate) struct Unrepaired;

impl fmt::Display for DamagedPlace {
    /// The name by which an operator voids it.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DamagedPlace::Log(range) => write!(out, "{}", range.start),
            DamagedPlace::SideLog { topic, queue_id, offsets } => write!(out, "{topic}:{queue_id}:{}", offsets.start),
        }
    }
}

impl Store {
    /// Makes the store call `wake` when there is something to [examine](Store::examine_suspicions). Only the first call
    /// has an effect.
    pub fn on_suspicion(&self, wake: impl Fn() + Send + Sync + 'static) {
        self.shared.damages.wake.register(wake);
    }

    /// Has the records from this offset on examined, because a replica may have rejected one of them.
    pub fn suspect_log_from(&self, log_offset: i64) {
        if log_offset < self.log_max_offset() {
            self.shared.suspect(Suspicion::Record(log_offset));
        }
    }

    /// The damage that is not repaired yet. Does not read the disk.
    pub fn damage(&self) -> Vec<Damage> {
        let shared = &*self.shared;
        let ranges = Vec::from_iter(shared.damages.ranges.lock().values().cloned());

        let mut all = Vec::from_iter(ranges.iter().map(|range| range.describe(shared)));
        all.extend(shared.damages.side_logs.lock().iter().cloned());
        all
    }

    /// The length of [`Store::damage`].
    pub fn damage_count(&self) -> usize {
        let damages = &self.shared.damages;
        let range_count = damages.ranges.lock().len();
        range_count + damages.side_logs.lock().len()
    }

    /// Whether a log offset is in one of [`Store::damage`].
    pub fn is_known_damaged(&self, log_offset: i64) -> bool {
        self.shared.is_damaged_at(log_offset)
    }

    /// The statistics of damage.
    pub fn damage_statistics(&self) -> DamageStatistics {
        let damages = &self.shared.damages;
        DamageStatistics {
            repaired_count: damages.repaired_count.load(Ordering::Relaxed),
            voided_count: damages.voided_count.load(Ordering::Relaxed),
            scrubbed_bytes: damages.scrubbed_bytes.load(Ordering::Relaxed),
        }
    }
}

impl Shared {
    /// Leaves a suspicion for the background thread, and returns the error for the reader. Never blocks.
    #[cold]
    pub(crate) fn suspect(&self, suspicion: Suspicion) -> io::Error {
        let mut suspicions = self.damages.suspicions.lock();
        let is_new = suspicions.len() < SUSPICIONS_MAX && !suspicions.iter().any(|known| known.is(&suspicion));
        if is_new {
            suspicions.push_back(suspicion);
        }
        drop(suspicions);

        if is_new {
            self.damages.wake.call();
        }
        io::Error::other(Unrepaired)
    }

    /// Like [`Shared::suspect`], for the entry at an offset.
    #[cold]
    pub(crate) fn suspect_entry(&self, queue: &Queue, offset: i64) -> io::Error {
        match self.listed(queue) {
            Some(queue) => self.suspect(Suspicion::Entry(queue, offset)),
            None => io::Error::other(Unrepaired),
        }
    }

    /// Turns a side log's wrong checksum or unreadable page into a suspicion.
    pub(crate) fn suspect_if_corrupt(&self, queue: &Queue, error: io::Error) -> io::Error {
        match self.listed(queue) {
            Some(queue) if error.kind() == io::ErrorKind::InvalidData => self.suspect(Suspicion::SideLog(queue)),
            Some(queue) if is_unreadable(&error) => {
                self.suspect(Suspicion::SideLog(queue));
                error
            }
            _ => error,
        }
    }

    /// The shared handle of a queue, unless the queue was deleted.
    fn listed(&self, queue: &Queue) -> Option<Arc<Queue>> {
        self.queues.get(&queue.topic, queue.queue_id).filter(|listed| listed.serial == queue.serial)
    }

    /// Whether an examination has found that the log does not have the message of this entry.
    #[cold]
    pub(crate) fn is_entry_lost(&self, queue: &Queue, offset: i64) -> bool {
        self.damages.lost_entries.lock().contains(&(queue.serial, offset))
    }

    /// The first damaged range that ends after a log offset.
    fn damage_from(&self, log_offset: i64) -> Option<Arc<DamagedRange>> {
        if !self.damages.has_ranges.load(Ordering::Acquire) {
            return None;
        }
        self.damages.ranges.lock().values().find(|range| range.log.end > log_offset).cloned()
    }

    fn is_damaged_at(&self, log_offset: i64) -> bool {
        self.damage_from(log_offset).is_some_and(|range| range.log.contains(&log_offset))
    }

    /// Forgets the damage that a truncation has erased.
    pub(crate) fn forget_damage_from(&self, log_offset: i64) {
        self.damages.change_ranges(|ranges| ranges.retain(|_, range| range.log.end <= log_offset));
        self.damages.lost_entries.lock().clear();
    }
}

impl Damages {
    pub(crate) fn count_repair(&self) {
        self.repaired_count.fetch_add(1, Ordering::Relaxed);
    }

    fn change_ranges<T>(&self, change: impl FnOnce(&mut BTreeMap<i64, Arc<DamagedRange>>) -> T) -> T {
        let mut ranges = self.ranges.lock();
        let result = change(&mut ranges);
        self.has_ranges.store(!ranges.is_empty(), Ordering::Release);
        result
    }
}

impl Suspicion {
    fn is(&self, other: &Suspicion) -> bool {
        match (self, other) {
            (Suspicion::Record(one), Suspicion::Record(other)) => one == other,
            (Suspicion::Entry(one, at), Suspicion::Entry(other, other_at))
            | (Suspicion::BatchEntry(one, at), Suspicion::BatchEntry(other, other_at)) => {
                Arc::ptr_eq(one, other) && at == other_at
            }
            (Suspicion::SideLog(one), Suspicion::SideLog(other)) => Arc::ptr_eq(one, other),
            _ => false,
        }
    }
}

impl DamagedRange {
    fn messages(&self) -> impl Iterator<Item = (SmolStr, i32, i64)> {
        let records = self.fillers.iter().filter_map(|filler| match &filler.content {
            Content::Message { topic, queue_id, offsets, .. } => Some((topic, *queue_id, offsets.clone())),
            Content::Unqueued | Content::Blank => None,
        });
        records.flat_map(|(topic, queue_id, offsets)| offsets.map(move |offset| (topic.clone(), queue_id, offset)))
    }

    fn describe(&self, shared: &Shared) -> Damage {
        Damage {
            place: DamagedPlace::Log(self.log.clone()),
            path: shared.log.file_of(self.log.start).0.into(),
            found_ms: self.found_ms,
            message_count: self.messages().count() as u64,
            messages: self.messages().take(NAMED_MAX).collect(),
        }
    }
}
