//! Delayed messages. Each level of `messageDelayLevel` has a queue in SCHEDULE_TOPIC_XXXX. All messages of a level wait
//! equally long, so the queue is ordered by due time. A due message is stored again in its destination queue.
//! One that must leave its commit log file earlier becomes a timer message, because a copy would wait again.
//!
//! A level that is no longer configured, or only at another replica, gets no new messages but delivers those that it has.
//!
//! The progress of each level is persisted in `config/delayOffset.json`. Java: `schedule/ScheduleMessageService.java`.

use std::collections::BTreeMap;
use std::iter::successors;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;
use raptormq_config::BrokerSettings;
use raptormq_protocol::body::{DataVersion, DelayOffsetSerializeWrapper};
use raptormq_protocol::collections::CollectTree;
use raptormq_protocol::message::properties::{self, Properties, name};
use raptormq_protocol::message::record::RecordView;
use raptormq_store::{NewMessage, PutStatus, Queue, QueueEntry, ReadError, Slot, Staging, Store, parse_delay_levels};

use super::arrivals::Arrivals;
use super::damaged_delays::DamagedDelay;
use super::repeats::{self, EarlierDeliveries};
use super::{Deferred, redelivery, timer};
use crate::core::Core;
use crate::error::StartError;
use crate::metadata::names;

/// Maximum number of messages that a level delivers in one step, before the other levels run.
const STEP_COUNT_MAX: usize = 64;
/// A level ends its step after this many bytes.
const STEP_BYTES_MAX: usize = 256 << 10;
/// The delay before a retry.
const RETRY_MS: i64 = 1_000;
/// Stands for the delay of a level that is not configured. It is so long that only the times in the queue entries count.
const UNKNOWN_DELAY_MS: i64 = 365 * 86_400_000;

/// The levels and their progress.
#[derive(Debug)]
pub(crate) struct Schedule {
    levels: Vec<Level>,
    /// The first of the levels that have messages but are not configured.
    unconfigured: OnceLock<Box<Level>>,
    version: Mutex<DataVersion>,
    /// Offset updates since the start. As in RocketMQ, the version advances every `version_step` updates.
    moves: AtomicU64,
    version_step: u64,
    /// Something changed since the table was last written.
    dirty: AtomicBool,
    /// Persisted levels that are no longer configured; they stay in the file.
    others: Vec<(i32, i64)>,
    /// At a lagging slave: the master's offsets, and the commit log offset from which they are valid here.
    pending: Mutex<Option<(DelayOffsetSerializeWrapper, i64)>>,
}

#[derive(Debug)]
struct Level {
    /// Starts at 1.
    number: i32,
    delay_ms: i64,
    queue: Arc<Queue>,
    /// The first message that is not delivered.
    offset: AtomicI64,
    durable: Mutex<DurableOffset>,
    arrivals: Mutex<Arrivals>,
    /// Whether the level is in the file. RocketMQ writes a level from its first message on.
    is_persisted: AtomicBool,
    /// Continues the list of [`Schedule::unconfigured`], which only grows, so that readers need no lock.
    next: OnceLock<Box<Level>>,
}

impl Level {
    /// A level at its persisted offset, as far as that is within the queue.
    fn new(queue: Arc<Queue>, delay_ms: i64, persisted: Option<i64>) -> Level {
        let offset = persisted.unwrap_or_default().clamp(queue.min_offset(), queue.max_offset());
        Level {
            number: queue.queue_id.saturating_add(1),
            delay_ms,
            queue,
            offset: offset.into(),
            durable: Mutex::new(DurableOffset::new(offset)),
            arrivals: Mutex::default(),
            is_persisted: persisted.is_some().into(),
            next: OnceLock::new(),
        }
    }

    /// When the message at `offset` is due; `None` if it already is. That is the time in its queue entry, or its
    /// arrival plus the delay if that is earlier.
    fn waits_until(&self, store: &Store, offset: i64, entry: &QueueEntry, now_ms: i64) -> Option<i64> {
        let queued_ms = match store.extension(&self.queue, entry) {
            Ok(extension) => extension.map_or(entry.tags_code, |extension| extension.tags_code),
            // The same time can be derived from the record.
            Err(_) => store.timestamp_at(&self.queue, offset).unwrap_or(i64::MAX).saturating_add(self.delay_ms),
        };
        if queued_ms <= now_ms {
            return None;
        }

        let arrived_ms = self.arrivals.lock().by_ms(offset).unwrap_or(now_ms);
        let due_ms = queued_ms.min(arrived_ms.saturating_add(self.delay_ms));
        (due_ms > now_ms).then_some(due_ms)
    }
}

/// A message that is due.
pub(crate) struct Due {
    pub(crate) level: i32,
    offset: i64,
    /// `None` when there is nothing to deliver.
    pub(crate) record: Option<Bytes>,
}

/// The offset that a level may persist. It only covers deliveries that are on disk, or a power loss would lose them.
#[derive(Clone, Copy, Debug)]
struct DurableOffset {
    offset: i64,
    /// The offset that becomes durable next. It is kept while newer ones arrive, so that a busy level makes progress.
    next: Option<UnflushedOffset>,
    /// The newest offset.
    last: Option<UnflushedOffset>,
}

/// An offset of a level that becomes durable when the log is flushed up to `log_end`.
#[derive(Clone, Copy, Debug)]
struct UnflushedOffset {
    offset: i64,
    log_end: i64,
}

impl DurableOffset {
    fn new(offset: i64) -> DurableOffset {
        DurableOffset { offset, next: None, last: None }
    }

    fn advance(&mut self, flushed: i64) {
        debug_assert_eq!(
            self.next.is_some(),
            self.last.is_some(),
            "a level with unflushed offsets has a next and a last"
        );
        if let Some(last) = self.last
            && last.log_end <= flushed
        {
            *self = DurableOffset::new(last.offset);
        } else if let Some(next) = self.next
            && next.log_end <= flushed
        {
            self.offset = next.offset;
            self.next = self.last;
        }
    }

    fn note(&mut self, offset: i64, log_end: i64) {
        self.last = Some(UnflushedOffset { offset, log_end });
        self.next = self.next.or(self.last);
    }
}

/// The level that a message waits in.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Delay<'a> {
    pub(crate) delay_ms: i64,
    pub(crate) queue: &'a Arc<Queue>,
    level: i32,
    /// The requested level does not exist, so the message must name the one that it gets.
    is_other: bool,
}

impl Delay<'_> {
    /// The properties that name the message's destination.
    pub(crate) fn routing(&self, topic: &str, queue_id: i32) -> String {
        let mut text = String::new();
        if self.is_other {
            properties::append(&mut text, name::DELAY, &self.level.to_string());
        }
        properties::append(&mut text, name::REAL_TOPIC, topic);
        properties::append(&mut text, name::REAL_QID, &queue_id.to_string());
        text
    }
}

impl Schedule {
    /// Creates the configured levels at their persisted offsets.
    pub(crate) fn new(
        settings: &BrokerSettings,
        store: &Store,
        persisted: DelayOffsetSerializeWrapper,
        now_ms: i64,
    ) -> Result<Schedule, StartError> {
        let delays = parse_delay_levels(&settings.store.message_delay_level)?;
        let mut was_corrected = false;
        let mut levels = Vec::new();
        for (number, delay_ms) in (1..).zip(delays) {
            let queue = store.queue_or_create(names::SCHEDULE_TOPIC, number - 1)?;
            let offset = persisted.offset_table.get(&number).copied();
            let level = Level::new(queue, delay_ms, offset);

            let corrected = level.offset.load(Ordering::Relaxed);
            if let Some(offset) = offset
                && offset != corrected
            {
                tracing::error!(
                    level = number,
                    offset,
                    corrected,
                    "the offset in delayOffset.json is outside the queue; correcting it"
                );
                was_corrected = true;
            }
            levels.push(level);
        }

        let mut version = persisted.data_version.unwrap_or_default();
        if version.timestamp == 0 {
            version.timestamp = now_ms;
        }

        let count = levels.len();
        let is_other = |number: i32| usize::try_from(number).is_ok_and(|number| number > count);
        let schedule = Schedule {
            levels,
            unconfigured: OnceLock::new(),
            version: Mutex::new(version),
            moves: AtomicU64::new(0),
            version_step: settings.broker.delay_offset_update_version_step,
            dirty: was_corrected.into(),
            others: persisted.offset_table.into_iter().filter(|(number, _)| is_other(*number)).collect(),
            pending: Mutex::default(),
        };
        schedule.add_unconfigured(store);
        Ok(schedule)
    }

    /// Adds the levels that have messages in the store but are not configured. A slave gets them from a master with a
    /// longer `messageDelayLevel`, so it calls this before it adopts offsets, and when it is promoted.
    pub(crate) fn add_unconfigured(&self, store: &Store) {
        let is_unconfigured =
            |queue: &Arc<Queue>| queue.queue_id as usize >= self.levels.len() && queue.max_offset() > 0;
        for queue in store.queues_of(names::SCHEDULE_TOPIC).into_iter().filter(is_unconfigured) {
            let new = || {
                self.dirty.store(true, Ordering::Release);
                let persisted = self.others.iter().find(|(number, _)| number - 1 == queue.queue_id);
                Box::new(Level::new(Arc::clone(&queue), UNKNOWN_DELAY_MS, persisted.map(|(_, offset)| *offset)))
            };

            // The walk along the list appends the level if the list lacks it.
            let mut level = self.unconfigured.get_or_init(new);
            while level.queue.queue_id != queue.queue_id {
                level = level.next.get_or_init(new);
            }
        }
    }

    /// All levels that may have messages.
    fn all(&self) -> impl Iterator<Item = &Level> {
        let unconfigured = successors(self.unconfigured.get(), |level| level.next.get());
        self.levels.iter().chain(unconfigured.map(|level| &**level))
    }

    fn level(&self, number: i32) -> Option<&Level> {
        self.all().find(|level| level.number == number)
    }

    /// The level with that number, capped at the highest one; `None` for no delay.
    pub(crate) fn delay(&self, wanted: i32) -> Option<Delay<'_>> {
        let number = usize::try_from(wanted).ok()?.min(self.levels.len());
        let level = &self.levels[number.checked_sub(1)?];
        let is_other = level.number != wanted;
        Some(Delay { delay_ms: level.delay_ms, queue: &level.queue, level: level.number, is_other })
    }

    /// Whether something changed since the last call. The caller writes a [`snapshot`](Schedule::snapshot) then.
    pub(crate) fn take_dirty(&self) -> bool {
        self.dirty.swap(false, Ordering::AcqRel)
    }

    /// For each level that has had messages: its number, its first undelivered offset, and the end of its queue.
    pub(crate) fn status(&self) -> impl Iterator<Item = (i32, i64, i64)> {
        let used =
            self.all().filter(|level| level.is_persisted.load(Ordering::Relaxed) || level.queue.max_offset() > 0);
        used.map(|level| (level.number, level.offset.load(Ordering::Relaxed), level.queue.max_offset()))
    }

    /// The number and the first undelivered offset of each persisted level.
    pub(crate) fn progress(&self) -> impl Iterator<Item = (i32, i64)> {
        let persisted = self.all().filter(|level| level.is_persisted.load(Ordering::Relaxed));
        persisted.map(|level| (level.number, level.offset.load(Ordering::Relaxed)))
    }

    /// The queue of each level, and its first undelivered offset.
    pub(crate) fn undelivered(&self) -> impl Iterator<Item = (&Arc<Queue>, i64)> {
        self.all().map(|level| (&level.queue, level.offset.load(Ordering::Acquire)))
    }

    /// The progress of the levels, as far as it is durable with the log flushed up to `flushed`.
    pub(crate) fn snapshot(&self, flushed: i64) -> DelayOffsetSerializeWrapper {
        let data_version = Some(*self.version.lock());
        let mut offset_table: BTreeMap<i32, i64> = self.others.iter().copied().collect_tree();
        for level in self.all().filter(|level| level.is_persisted.load(Ordering::Relaxed)) {
            let mut durable = level.durable.lock();
            durable.advance(flushed);
            if durable.last.is_some() {
                self.dirty.store(true, Ordering::Release);
            }
            offset_table.insert(level.number, durable.offset);
        }
        DelayOffsetSerializeWrapper { data_version, offset_table }
    }

    /// Applies the offsets that the master had when its log ended at `master_end`, once the local log has reached that
    /// point. Until then the oldest such report is retained, so that a slave that always lags still makes progress.
    pub(crate) fn follow_master(&self, master: DelayOffsetSerializeWrapper, master_end: i64, log_end: i64) {
        let mut pending = self.pending.lock();
        let reached = if master_end <= log_end {
            *pending = None;
            Some(master)
        } else {
            let reached = pending.take_if(|(_, end)| *end <= log_end);
            pending.get_or_insert((master, master_end));
            reached.map(|(offsets, _)| offsets)
        };
        drop(pending);

        if let Some(offsets) = reached {
            self.copy_from_master(&offsets);
        }
    }

    fn copy_from_master(&self, master: &DelayOffsetSerializeWrapper) {
        for level in self.all() {
            let Some(offset) = master.offset_table.get(&level.number) else { continue };
            let is_moved = level.offset.swap(*offset, Ordering::AcqRel) != *offset;
            *level.durable.lock() = DurableOffset::new(*offset);
            let was_persisted = level.is_persisted.swap(true, Ordering::Relaxed);
            if is_moved || !was_persisted {
                self.dirty.store(true, Ordering::Release);
            }
        }

        if let Some(version) = master.data_version {
            *self.version.lock() = version;
        }
    }

    /// Sets each level to the offset that `offset_of` returns for its number, or to 0 for `None`.
    pub(crate) fn replace(&self, offset_of: impl Fn(i32) -> Option<i64>) {
        for level in self.all() {
            let known = offset_of(level.number);
            let offset = known.unwrap_or_default();
            level.offset.store(offset, Ordering::Release);
            level.is_persisted.store(known.is_some(), Ordering::Relaxed);
            *level.durable.lock() = DurableOffset::new(offset);
        }
        self.dirty.store(true, Ordering::Release);
    }

    /// Clamps the levels to the ends of their queues: a slave may have offsets of messages that it lacks.
    pub(crate) fn clamp_to_queues(&self) {
        for level in self.all() {
            let offset = level.queue.max_offset();
            let old_offset = level.offset.fetch_min(offset, Ordering::AcqRel);
            if old_offset > offset {
                *level.durable.lock() = DurableOffset::new(offset);
                self.dirty.store(true, Ordering::Release);
            }
            *level.arrivals.lock() = Arrivals::default();
        }
    }

    /// Merges a slave's deliveries from while the master was down. Offsets never move backwards.
    pub(crate) fn merge_from_slave(&self, slave: &DelayOffsetSerializeWrapper) {
        for level in self.all() {
            let Some(offset) = slave.offset_table.get(&level.number).copied() else { continue };
            let offset = offset.min(level.queue.max_offset());
            let old_offset = level.offset.fetch_max(offset, Ordering::AcqRel);
            if old_offset < offset {
                *level.durable.lock() = DurableOffset::new(offset);
                level.is_persisted.store(true, Ordering::Relaxed);
                self.dirty.store(true, Ordering::Release);
            }
        }
    }

    /// Returns a batch of due messages from each level, for other brokers. A level stops at a message for a compacted
    /// topic, whose key must stay in its queue. Waits for the disk.
    pub(crate) fn due(&self, core: &Core) -> Vec<Due> {
        let store = &core.store;
        let now_ms = core.now_ms();
        let must_stay =
            |record: &[u8]| RecordView::parse(record).is_ok_and(|view| repeats::is_for_compacted_topic(core, &view));
        let is_discarded =
            |record: &[u8]| RecordView::parse(record).is_ok_and(|view| redelivery::is_discarded(core, &view));

        let mut due = Vec::new();
        for level in self.all() {
            let from = level.offset.load(Ordering::Acquire).max(level.queue.min_offset());
            level.arrivals.lock().note(level.queue.max_offset(), now_ms, level.delay_ms);
            let entries = match store.entries(&level.queue, from, STEP_COUNT_MAX) {
                Ok(entries) => entries,
                Err(error) => {
                    tracing::error!(level = level.number, %error, "cannot read the queue of a delay level");
                    continue;
                }
            };

            for (offset, entry) in (from..).zip(entries) {
                if level.waits_until(store, offset, &entry, now_ms).is_some() {
                    break;
                }
                let record = match store.record_of_entry(&level.queue, offset, &entry) {
                    _ if entry.is_blank() => None,
                    Ok(record) if is_discarded(&record) => None,
                    Ok(record) if must_stay(&record) => break,
                    Ok(record) => Some(record),
                    Err(ReadError::Io(_)) => break,
                    // The record is no longer in the commit log.
                    Err(_) => None,
                };
                due.push(Due { level: level.number, offset, record });
            }
        }
        due
    }

    /// Records that a due message was sent to another broker, so its delivery does not depend on the local log.
    pub(crate) fn sent(&self, due: &Due, now_ms: i64) {
        if let Some(level) = self.level(due.level) {
            self.move_to(level, due.offset + 1, 0, now_ms);
        }
    }

    /// Records that a level has delivered everything before `offset`, with the log ending at `log_end`.
    fn move_to(&self, level: &Level, offset: i64, log_end: i64, now_ms: i64) {
        let is_moved = level.offset.swap(offset, Ordering::AcqRel) != offset;
        let was_persisted = level.is_persisted.swap(true, Ordering::Relaxed);
        if was_persisted && !is_moved {
            return;
        }

        level.durable.lock().note(offset, log_end);
        let moves = self.moves.fetch_add(1, Ordering::Relaxed) + 1;
        if moves.is_multiple_of(self.version_step) {
            self.version.lock().next(now_ms);
        }
        self.dirty.store(true, Ordering::Release);
    }
}

/// Delivers due messages. A broker has one.
pub(crate) struct Deliverer {
    staging: Staging,
    /// The queue id and destination of the step's last message. The next one probably has the same.
    last: Option<(i32, Arc<Queue>)>,
    earlier: EarlierDeliveries,
    /// When the damaged messages that the levels have passed were last tried.
    retried_ms: i64,
}

/// The result of staging an entry.
enum Step {
    Staged(Slot),
    /// There is no message to deliver.
    Skipped,
    /// The read failed and will be retried.
    Failed,
    /// The read fails until a repair or a void.
    Damaged,
}

impl Deliverer {
    pub(crate) fn new(core: &Core) -> Deliverer {
        Deliverer {
            staging: core.store.staging().for_stored(),
            last: None,
            earlier: EarlierDeliveries::new(core),
            retried_ms: 0,
        }
    }

    /// Delivers a batch of due messages from each level. Returns when to call again, which is `now_ms` if more are due.
    pub(crate) fn step(&mut self, deferred: &Deferred, now_ms: i64) -> i64 {
        let mut next_ms = i64::MAX;
        for level in deferred.schedule.all() {
            next_ms = next_ms.min(self.step_level(deferred, level, now_ms));
        }
        next_ms.min(self.retry_damaged(deferred, now_ms))
    }

    /// Delivers the damaged messages that can be read again. Returns when to call again.
    fn retry_damaged(&mut self, deferred: &Deferred, now_ms: i64) -> i64 {
        let mut messages = deferred.damaged_delays.list();
        if messages.is_empty() {
            return i64::MAX;
        }

        // The clock may have been set back.
        if !(self.retried_ms..self.retried_ms + RETRY_MS).contains(&now_ms) {
            self.retried_ms = now_ms;
            messages.retain(|message| self.finish_damaged(deferred, *message));
            if !messages.is_empty() {
                deferred.damaged_delays.remove(&deferred.core, &messages);
            }
        }
        self.retried_ms + RETRY_MS
    }

    /// Returns whether the message is delivered now, or gone.
    fn finish_damaged(&mut self, deferred: &Deferred, DamagedDelay { level, offset }: DamagedDelay) -> bool {
        let store = &deferred.core.store;
        let Some(level) = deferred.schedule.level(level) else { return true };
        if offset < level.queue.min_offset() {
            return true;
        }
        // After a crash, the level meets the message again first.
        if offset >= level.offset.load(Ordering::Acquire) {
            return false;
        }

        let Ok(entries) = store.entries(&level.queue, offset, 1) else { return false };
        let Some(entry) = entries.first() else { return true };
        // A disk may take seconds to fail a read.
        if store.is_known_damaged(entry.log_offset) {
            return false;
        }
        // The message may have seemed due only because its entry was damaged.
        if level.waits_until(store, offset, entry, deferred.core.now_ms()).is_some() {
            return false;
        }

        self.staging.clear();
        self.last = None;
        match self.stage(deferred, (&level.queue, offset), entry, None) {
            Step::Staged(slot) => {
                redelivery::append(deferred, &mut self.staging);
                self.first_rejected(&[(offset, slot)]).is_none()
            }
            Step::Skipped => true,
            Step::Failed | Step::Damaged => false,
        }
    }

    fn step_level(&mut self, deferred: &Deferred, level: &Level, now_ms: i64) -> i64 {
        let core = &*deferred.core;
        let from = level.offset.load(Ordering::Acquire).max(level.queue.min_offset());
        if from >= level.queue.max_offset() {
            return i64::MAX;
        }

        // Read the clock after the queue's end offset, so that no message counts as older than it is.
        level.arrivals.lock().note(level.queue.max_offset(), core.now_ms(), level.delay_ms);
        let entries = match core.store.entries(&level.queue, from, STEP_COUNT_MAX) {
            Ok(entries) => entries,
            Err(error) => {
                tracing::error!(level = level.number, %error, "cannot read the queue of a delay level");
                return now_ms + RETRY_MS;
            }
        };

        self.staging.clear();
        self.last = None;
        let mut staged: Vec<(i64, Slot)> = Vec::with_capacity(entries.len());
        let mut end = from;
        let mut next_ms = now_ms;
        let carries_before = core.store.carries_before();
        let is_carried = |entry: &QueueEntry| entry.log_offset < carries_before;
        for entry in &entries {
            let due_ms = level.waits_until(&core.store, end, entry, now_ms);
            if let Some(due_ms) = due_ms {
                let moves_to_timer = is_carried(entry) && timer::is_running(core);
                if !moves_to_timer {
                    next_ms = due_ms;
                    break;
                }
            }

            match self.stage(deferred, (&level.queue, end), entry, due_ms) {
                Step::Staged(slot) => staged.push((end, slot)),
                Step::Skipped => {}
                Step::Damaged if due_ms.is_none() && set_aside(deferred, level, end) => {}
                Step::Failed | Step::Damaged => {
                    next_ms = now_ms + RETRY_MS;
                    break;
                }
            }
            end += 1;
            if self.staging.bytes() >= STEP_BYTES_MAX {
                break;
            }
        }

        if !staged.is_empty() {
            if entries.first().is_some_and(is_carried) {
                redelivery::append_carried(deferred, &mut self.staging);
            } else {
                redelivery::append(deferred, &mut self.staging);
            }
        }
        if let Some(offset) = self.first_rejected(&staged) {
            if !core.is_fenced() {
                tracing::error!(level = level.number, offset, "cannot store a due delayed message; will retry");
            }
            end = offset;
            next_ms = now_ms + RETRY_MS;
        }

        let watermarks = core.store.watermarks();
        deferred.schedule.move_to(level, end, watermarks.appended.value(), now_ms);
        level.durable.lock().advance(watermarks.flushed.value());
        next_ms
    }

    /// The offset in its level of the first staged message that the store has rejected.
    fn first_rejected(&self, staged: &[(i64, Slot)]) -> Option<i64> {
        for &(offset, slot) in staged {
            // Messages for a topic that is being deleted are dropped with it.
            let is_done = matches!(self.staging.placed(slot).status, PutStatus::PutOk | PutStatus::QueueDeleted);
            if !is_done {
                return Some(offset);
            }
        }
        None
    }

    /// Stages the message of an entry for its destination queue, or for the timer if it waits until `due_ms`.
    fn stage(
        &mut self,
        deferred: &Deferred,
        (queue, offset): (&Queue, i64),
        entry: &QueueEntry,
        due_ms: Option<i64>,
    ) -> Step {
        let core = &*deferred.core;
        if entry.is_blank() {
            return Step::Skipped;
        }

        let log_offset = entry.log_offset;
        let record = match core.store.record_of_entry(queue, offset, entry) {
            Ok(record) => record,
            // The store has reported these.
            Err(ReadError::Io(error)) if raptormq_store::is_damage_error(&error) => return Step::Damaged,
            Err(ReadError::Io(error)) if raptormq_store::is_archive_error(&error) => return Step::Failed,
            Err(error @ ReadError::Io(_)) => {
                tracing::error!(log_offset, %error, "cannot read a delayed message; will retry");
                return Step::Failed;
            }
            Err(error) => {
                tracing::error!(log_offset, %error, "delayed message is no longer in the commit log");
                return Step::Skipped;
            }
        };

        match self.stage_record(deferred, &record, log_offset, due_ms) {
            Ok(step) => step,
            Err(reason) => {
                tracing::error!(log_offset, reason, "cannot deliver a delayed message; skipping it");
                Step::Skipped
            }
        }
    }

    /// Like [`Deliverer::stage`], once the record is read. An error gives the reason why the message is skipped.
    fn stage_record(
        &mut self,
        deferred: &Deferred,
        record: &[u8],
        log_offset: i64,
        due_ms: Option<i64>,
    ) -> Result<Step, String> {
        let core = &*deferred.core;
        let view = RecordView::parse(record).map_err(|error| error.to_string())?;
        if redelivery::is_discarded(core, &view) {
            return Ok(Step::Skipped);
        }

        let is_delivered = match self.earlier.contains(core, &view, None) {
            Ok(is_delivered) => is_delivered,
            Err(error) => {
                tracing::error!(log_offset, %error, "cannot search for a delayed message's delivery; will retry");
                return Ok(Step::Failed);
            }
        };
        if is_delivered {
            return Ok(Step::Skipped);
        }

        if let Some(due_ms) = due_ms {
            if redelivery::is_unwanted(core, &view) {
                return Ok(Step::Skipped);
            }
            return match timer::stage_delayed(deferred, &mut self.staging, &view, due_ms) {
                Ok(slot) => Ok(Step::Staged(slot)),
                // A message that is too long for the timer keeps its file until it is due.
                Err(_) => Ok(Step::Failed),
            };
        }

        let text = view.properties();
        let Some(queue) = self.queue(core, Properties(&text))? else { return Ok(Step::Skipped) };
        let slot = self.staging.put(&queue, &NewMessage::again(&view, &[&text])).map_err(|error| error.to_string())?;
        Ok(Step::Staged(slot))
    }

    /// The message's destination queue; `None` if its topic was deleted.
    fn queue(&mut self, core: &Core, properties: Properties<'_>) -> Result<Option<Arc<Queue>>, String> {
        let topic = properties.get(name::REAL_TOPIC).ok_or("the property REAL_TOPIC is missing")?;
        let queue_id = properties.get(name::REAL_QID).and_then(|text| text.parse().ok());
        let queue_id: i32 = queue_id.ok_or("the property REAL_QID is missing or invalid")?;
        if matches!(topic, names::TRANS_HALF_TOPIC | names::SCHEDULE_TOPIC) {
            return Err(format!("sending to its destination {topic} is forbidden"));
        }

        if let Some((last_id, queue)) = &self.last
            && *last_id == queue_id
            && *queue.topic == *topic
        {
            return Ok(Some(Arc::clone(queue)));
        }

        let queue = redelivery::destination(core, topic, queue_id);
        if queue.is_none() && !redelivery::is_deleted(core, topic) {
            return Err("cannot create its destination queue".to_owned());
        }
        self.last = queue.clone().map(|queue| (queue_id, queue));
        Ok(queue)
    }
}

/// Returns whether a level may pass its damaged message at an offset, which is then retried on its own.
fn set_aside(deferred: &Deferred, level: &Level, offset: i64) -> bool {
    let message = DamagedDelay { level: level.number, offset };
    !deferred.may_have_replica() && deferred.damaged_delays.add(&deferred.core, message)
}
