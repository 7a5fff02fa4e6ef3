//! Timer messages wait in the queue of [`TOPIC`], and are stored again in their real queue when their slot has ended.
//!
//! That queue and a [`Progress`] determine which messages are pending. The timer log, in which each slot's entries form
//! a linked list, is only an index: missing parts are rebuilt from the queue. The slots in use are kept in memory; the
//! wheel file is written for RocketMQ and never read.
//!
//! One thread calls [`Timer::catch_up`] and, at a master, [`Dequeue::step`]. Another one may call [`Timer::flush`].

mod carry;
mod completion;
mod dequeue;
pub(crate) mod discard;
mod enqueue;
mod flush;
mod format;
mod load;
mod log;
mod pending;
mod records;
mod roll;
mod spans;
mod trim;
mod wheel;

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use foldhash::HashMap;
use parking_lot::Mutex;
use raptormq_protocol::body::{DataVersion, TimerMetric, TimerMetricsSerializeWrapper};
use raptormq_protocol::collections::CollectTree;
use raptormq_protocol::names::REVIVE_TOPIC_PREFIX;
use smol_str::SmolStr;

pub use self::carry::Waiting;
use self::completion::Done;
pub use self::dequeue::{Dequeue, Destination};
pub use self::format::TimerCheckpoint;
use self::format::{ENTRY_BYTES, Extension, TimerEntry, WHEEL_SLOTS, WheelSlot};
use self::log::TimerLog;
pub use self::pending::PendingTimers;
use self::roll::Successors;
use self::wheel::Wheel;
use crate::Queue;

/// The topic in whose queue 0 timer messages wait.
pub const TOPIC: &str = raptormq_protocol::names::TIMER_TOPIC;

/// A property by which a broker's own timer message names an earlier commit log offset that it needs when it is due, as
/// a pop checkpoint needs its messages. The commit log does not expire from there on meanwhile.
pub const REFERENCE_PROPERTY: &str = "REFERENCED_LOG_OFFSET";

/// Marks the second of two records that recall one message, so that the recall is counted once. RocketMQ's versions
/// name the message differently, and each honors only its own form.
pub const RECALL_ALIAS_PROPERTY: &str = "TIMER_DEL_ALIAS";

/// In a rolled record: the log offset of its first one, which shows whether a message was sent before or after a recall.
const FIRST_OFFSET_PROPERTY: &str = "TIMER_FIRST_OFFSET";

/// Maximum bytes of unflushed entries; beyond that, enqueuing pauses.
const UNWRITTEN_BYTES_MAX: usize = 64 << 20;
/// Entries or slots that are handled while the lock is held once.
const CHUNK_COUNT: usize = 1024;
/// How long a [`REFERENCE_PROPERTY`] stays in effect after its slot: a checkpoint is revived seconds later, or after a
/// backlog.
const REFERENCE_GRACE_MS: i64 = 600_000;

/// The sizes of a timer.
#[derive(Clone, Copy, Debug)]
pub struct TimerOptions {
    precision_ms: i64,
    roll_window_slots: i64,
    file_bytes: i64,
    wheel_slots: i64,
}

impl TimerOptions {
    /// Creates options from `timerPrecisionMs`, `timerRollWindowSlot` and `mappedFileSizeTimerLog`, adjusted to what
    /// the files support.
    pub fn new(precision_ms: u64, roll_window_slots: u32, file_bytes: u64) -> TimerOptions {
        /// RocketMQ uses half of the wheel, less these slots.
        const BLANK_SLOTS: i64 = 60;
        let window_max = WHEEL_SLOTS / 2 - BLANK_SLOTS;
        let window = i64::from(roll_window_slots);
        TimerOptions {
            precision_ms: [1000, 500, 200].into_iter().find(|ms| *ms <= precision_ms).unwrap_or(100) as i64,
            roll_window_slots: if (2..=window_max).contains(&window) { window } else { window_max },
            file_bytes: file_bytes.clamp(2 * ENTRY_BYTES as u64, i32::MAX as u64) as i64,
            wheel_slots: WHEEL_SLOTS,
        }
    }

    /// For tests on the memory disk, which has no sparse files: a short wheel, which RocketMQ would reject.
    pub fn with_wheel_slots(self, wheel_slots: i64) -> TimerOptions {
        TimerOptions { wheel_slots, ..self }
    }

    /// The length of a slot.
    pub fn precision_ms(&self) -> i64 {
        self.precision_ms
    }

    /// The start of the slot that a time is in.
    pub fn floor_ms(&self, time_ms: i64) -> i64 {
        time_ms - time_ms % self.precision_ms
    }

    /// The slot (`TIMER_OUT_MS`) of a message due at `deliver_ms`: the first one that does not end before that time.
    pub fn slot_ms(&self, deliver_ms: i64) -> i64 {
        self.floor_ms(deliver_ms.saturating_sub(1))
    }
}

/// A timer's position: a record is done if it is before `queue_offset` and its slot is before `read_ms`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Progress {
    /// An offset in the queue of [`TOPIC`].
    pub queue_offset: i64,
    /// The start of a slot.
    pub read_ms: i64,
}

/// A timer's current counts, and totals since it was loaded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TimerStatistics {
    /// The earliest slot in use.
    pub first_slot_ms: Option<i64>,
    /// Records of the queue that have no entry yet.
    pub behind_count: i64,
    /// Messages in the wheel, less the recalls.
    pub waiting_count: i64,
    /// Records that got an entry.
    pub enqueued_count: u64,
    /// Messages that were delivered or rolled.
    pub dequeued_count: u64,
}

/// A timer's counts for one real topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicStatistics {
    /// The topic.
    pub topic: SmolStr,
    /// Messages in the wheel, less the recalls.
    pub waiting_count: i64,
    /// Entries that were loaded, or added since.
    pub enqueued_count: u64,
    /// How many of those entries have been processed.
    pub dequeued_count: u64,
}

/// The timer messages of a store.
pub struct Timer {
    options: TimerOptions,
    queue: Arc<Queue>,
    /// Never held during disk I/O, because sends and admin requests read it.
    state: Mutex<State>,
    /// Used by the thread that enqueues.
    successors: Mutex<Successors>,
    /// The records that remain to be carried forward.
    carrying: Mutex<Option<Waiting>>,
}

#[derive(Default)]
struct State {
    wheel: Wheel,
    /// The slots that have unflushed entries, by their start.
    unflushed: HashMap<i64, WheelSlot>,
    /// Whether a slot's entries are being delivered or dropped. None are cut meanwhile.
    is_slot_ending: bool,
    /// Real topics by their hash.
    topics: HashMap<i32, TopicStatistics>,
    log: TimerLog,
    /// The first record of the queue that has no entry.
    next: i64,
    /// The entry of the last record before it.
    newest: Option<TimerEntry>,
    done: Done,
    /// Commit log offsets that finished slots referred to, one per flush, as (retained until, offset).
    references: VecDeque<(i64, i64)>,
    /// The least such offset since the last flush.
    new_reference: Option<i64>,
    /// The first commit log offset that was still needed at the last flush.
    needed_from: i64,
    /// The least of those that was a reference.
    referenced_from: Option<i64>,
    /// The entries of the records before this commit log offset are [void](carry).
    carried_to: i64,
    /// Counts how often entries were moved to later slots.
    postponements: u64,
    /// Changes with the progress.
    version: DataVersion,
    /// What the last flush wrote; `None` before the first.
    flushed: Option<(TimerCheckpoint, Extension)>,
    enqueued_count: u64,
    dequeued_count: u64,
}

impl Timer {
    /// The current checkpoint. All delivered messages are appended, but may not be flushed.
    pub fn checkpoint(&self) -> TimerCheckpoint {
        self.state.lock().checkpoint()
    }

    /// Adopts a master's progress, unless this timer is ahead. [`Timer::catch_up`] then drops the completed entries.
    pub fn follow(&self, master: Progress, now_ms: i64) {
        let master = Progress { queue_offset: master.queue_offset.min(self.queue.max_offset()), ..master };
        let mut state = self.state.lock();
        let has_news =
            master.queue_offset > state.next || state.wheel.first_slot_ms().is_some_and(|ms| ms < master.read_ms);
        let own = state.done.current;
        // A slot must not get pending entries while it has completed ones.
        let is_too_soon =
            master.read_ms < own.read_ms && (state.next < own.queue_offset || state.passed_slot().is_some());
        if has_news && master > own && !is_too_soon {
            state.done.set(master);
            state.version.next(now_ms);
        }
    }

    /// Whether its queue was deleted, so that it must be loaded again.
    pub fn is_stale(&self) -> bool {
        self.queue.is_deleted()
    }

    /// Whether so many entries are unflushed that the next flush should happen early.
    pub fn wants_flush(&self) -> bool {
        self.state.lock().log.tail.len() >= UNWRITTEN_BYTES_MAX / 8
    }

    /// How many messages wait in a slot.
    pub fn count_of(&self, slot_ms: i64) -> i64 {
        self.state.lock().wheel.get(slot_ms).map_or(0, |slot| slot.count)
    }

    /// How many messages wait in the slots that begin in a span of time, which must not run backwards.
    pub fn count_in(&self, mut span_ms: std::ops::Range<i64>) -> i64 {
        let mut count = 0;
        loop {
            let state = self.state.lock();
            let mut slots = state.wheel.range(span_ms.clone());
            count += slots.by_ref().take(CHUNK_COUNT).map(|(_, slot)| slot.count.max(0)).sum::<i64>();
            let Some((next_ms, _)) = slots.next() else { return count };
            span_ms.start = next_ms;
        }
    }

    /// The statistics of each topic.
    pub fn topic_statistics(&self) -> Vec<TopicStatistics> {
        self.state.lock().topics.values().cloned().collect()
    }

    /// The timer's statistics.
    pub fn statistics(&self) -> TimerStatistics {
        let state = self.state.lock();
        TimerStatistics {
            first_slot_ms: state.wheel.first_slot_ms(),
            behind_count: (self.queue.max_offset() - state.next).max(0),
            waiting_count: state.topics.values().map(|of| of.waiting_count.max(0)).sum(),
            enqueued_count: state.enqueued_count,
            dequeued_count: state.dequeued_count,
        }
    }

    /// How many messages wait for each topic.
    pub fn metrics(&self) -> TimerMetricsSerializeWrapper {
        let state = self.state.lock();
        let metric = |count: i64| TimerMetric { count: count.max(0), time_stamp: state.version.timestamp };
        let timing_count =
            state.topics.values().map(|of| (of.topic.to_string(), metric(of.waiting_count))).collect_tree();
        TimerMetricsSerializeWrapper { data_version: state.version, timing_count }
    }

    /// Returns the entries of a slot that is about to be emptied, the last one first.
    fn begin_ending(&self, slot_ms: i64) -> io::Result<Vec<TimerEntry>> {
        let state = self.state.lock();
        let Some(slot) = state.wheel.get(slot_ms) else { return Ok(Vec::new()) };
        let first = slot.first.max(state.wheel.head_position().unwrap_or(0));
        drop(state);
        let (mut entries, mut position) = (Vec::new(), slot.last);
        let (mut start, mut block) = (i64::MAX, Vec::new());
        while position >= first {
            if position < start {
                let unread = self.state.lock().log.block_up_to(position, start);
                (start, block) = unread.read()?;
            }
            let entry = TimerEntry::decode(&block[(position - start) as usize..]);
            let entry = entry.filter(|entry| entry.slot_ms == slot_ms && entry.previous < position);
            let entry = entry.ok_or_else(|| log::damaged(position))?;
            position = entry.previous;
            entries.push(entry);
        }
        // If the counts differ, a corrupt link has skipped some entries.
        if entries.iter().map(TimerEntry::weight).sum::<i64>() != slot.count {
            return Err(log::damaged(slot.last));
        }
        self.state.lock().is_slot_ending = true;
        Ok(entries)
    }

    /// Removes a slot, which consists of these entries.
    fn drop_entries(&self, slot_ms: i64, entries: &[TimerEntry]) {
        entries.chunks(CHUNK_COUNT).for_each(|entries| self.state.lock().uncount(entries));
        self.state.lock().remove_slot(slot_ms);
    }
}

impl State {
    /// The first slot, if it is before the read time. Only [`Timer::catch_up`] finds one.
    fn passed_slot(&self) -> Option<i64> {
        self.wheel.first_slot_ms().filter(|slot_ms| *slot_ms < self.done.current.read_ms)
    }

    fn require_space(&self) -> io::Result<()> {
        if self.log.tail.len() >= UNWRITTEN_BYTES_MAX {
            return Err(io::Error::new(io::ErrorKind::WouldBlock, "the timer log buffer is full until the next flush"));
        }
        Ok(())
    }

    fn checkpoint(&self) -> TimerCheckpoint {
        TimerCheckpoint {
            progress: self.done.current,
            timer_log_end: self.log.end(),
            enqueued_offset: self.next.min(self.done.current.queue_offset),
            version: self.version,
        }
    }

    /// Appends an entry to the timer log and to its slot.
    fn append(&mut self, options: &TimerOptions, mut entry: TimerEntry, topic: &str) {
        entry.previous = self.wheel.last_of(entry.slot_ms);
        let position = self.log.push(&entry, options.file_bytes);
        let slot = self.link(position, &entry, topic);
        self.unflushed.insert(entry.slot_ms, slot);
    }

    /// Appends the [marker](TimerEntry::marker) of an entry to the timer log.
    fn append_marker(&mut self, options: &TimerOptions, entry: TimerEntry, read_ms: i64) {
        let marker = entry.marker(options.free_ms(read_ms));
        let position = self.log.push(&marker, options.file_bytes);
        self.wheel.skip(position, &marker);
    }

    /// Makes the entry at a position of the timer log the last of its slot, and returns that slot.
    fn link(&mut self, position: i64, entry: &TimerEntry, topic: &str) -> WheelSlot {
        let new = || TopicStatistics { topic: topic.into(), ..TopicStatistics::default() };
        let of_topic = self.topics.entry(entry.topic_hash).or_insert_with(new);
        // After a crash, a load may meet entries whose records were carried forward and deleted.
        if of_topic.topic == TOPIC {
            of_topic.topic = topic.into();
        }
        of_topic.waiting_count += entry.weight();
        of_topic.enqueued_count += 1;
        self.wheel.link(position, entry, of_topic.topic.starts_with(REVIVE_TOPIC_PREFIX))
    }

    /// Whether the entry at a position of the timer log is still in its slot.
    fn is_in_slot(&self, position: i64, entry: &TimerEntry) -> bool {
        !entry.is_marker() && self.wheel.contains(entry.slot_ms, position)
    }

    fn remove_slot(&mut self, slot_ms: i64) {
        self.new_reference = least(self.new_reference, self.wheel.remove(slot_ms));
        self.unflushed.remove(&slot_ms);
        self.is_slot_ending = false;
    }

    fn uncount(&mut self, entries: &[TimerEntry]) {
        for entry in entries {
            if let Some(of_topic) = self.topics.get_mut(&entry.topic_hash) {
                of_topic.waiting_count -= entry.weight();
                of_topic.dequeued_count += 1;
            }
        }
    }

    /// Sets a master's progress. The read time goes back when the clock does, or a record comes after its slot.
    fn advance(&mut self, options: &TimerOptions, now_ms: i64) {
        let read_ms = options.floor_ms(self.wheel.first_slot_ms().map_or(now_ms, |first_ms| first_ms.min(now_ms)));
        self.done.set(Progress { queue_offset: self.next, read_ms });
        self.version.next(now_ms);
    }
}

fn least(one: Option<i64>, other: Option<i64>) -> Option<i64> {
    one.into_iter().chain(other).min()
}
