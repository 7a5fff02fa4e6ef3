//! Background work: flushing the log, writing out the queues and the index, advancing the checkpoint, preparing the
//! next log file, and retention.
//!
//! [`Shared::flush_step`] and [`Shared::maintenance_step`] each do what is due and return. One thread calls each in a
//! loop; tests call [`Store::step`]. A third thread watches for syncs that hang.

use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use crate::clock::Pause;
use crate::commit_log::LogEnd;
use crate::consume_queue::tails::LogEnds;
use crate::disk::syncs;
use crate::store::{Shared, Store};
use crate::write::dispatch::DirtyQueue;

/// Delay before retrying after the next log file could not be created.
const SEGMENT_RETRY_MS: i64 = 1_000;
/// Bytes that the configuration counts as a page.
const PAGE_BYTES: u64 = 4096;
/// Maximum number of queues written in one step. Unwritten entries can be rebuilt from the log, so a delay only costs
/// recovery time.
const QUEUES_PER_STEP: usize = 4096;
/// Minimum and maximum number of intervals for which a queue collects entries before it is written. Writing one entry
/// costs as much as writing a hundred, and as much as accepting a message.
const QUEUE_WAITS_INTERVALS: RangeInclusive<i64> = 5..=60;
/// Within those bounds, the delay is chosen so that this many queues are written per interval.
const QUEUES_PER_INTERVAL: i64 = 500;
/// How far the log may grow meanwhile: a base amount, plus an amount per waiting queue. Crash recovery has to scan this
/// much, which takes less CPU time than writing the queues.
const QUEUE_WAITS_BYTES: i64 = 64 << 20;
const QUEUE_WAITS_BYTES_EACH: i64 = 2 << 10;

/// Minimum time between two snapshots of the queue ends, and its minimum multiple of the last snapshot's duration.
const TAILS_INTERVAL_MS: i64 = 10_000;
const TAILS_COST: i64 = 500;
/// Log growth that triggers a snapshot regardless of time, so that crash recovery stays short: at least this many
/// bytes, and at least this multiple of the last snapshot's size.
const TAILS_LOG_BYTES: i64 = 128 << 20;
const TAILS_TIMES: i64 = 32;
/// A snapshot is only taken once the log has grown by this fraction of the snapshot's size.
const TAILS_PART: i64 = 4;
/// A snapshot is also taken after the removal of this many queues, because each removal rewrites their list.
const TAILS_REMOVED_MAX: u64 = 4096;

/// Interval for writing changed index slots. They can be derived from the entries, so a delay is harmless, and a page
/// costs the same to write however many of its slots changed.
const SLOTS_INTERVAL_MS: i64 = 10_000;

/// How much of a log file may stay mapped: enough for consumers at the end of the log. Mapped pages count as the
/// broker's resident memory, although they belong to the page cache.
const VIEWED_BYTES_MAX: u64 = 1 << 20;

/// Wakes a thread early.
#[derive(Default)]
pub(crate) struct Signal {
    is_set: Mutex<bool>,
    changed: Condvar,
}

impl Signal {
    pub(crate) fn wake(&self) {
        let mut is_set = self.is_set.lock();
        if !*is_set {
            *is_set = true;
            self.changed.notify_one();
        }
    }

    /// Waits for a wake-up or the timeout.
    fn wait(&self, timeout: Duration) {
        let mut is_set = self.is_set.lock();
        if !*is_set {
            self.changed.wait_for(&mut is_set, timeout);
        }
        *is_set = false;
    }
}

/// One for each thread.
#[derive(Default)]
pub(crate) struct Signals {
    pub(crate) flusher: Signal,
    pub(crate) maintainer: Signal,
    watcher: Signal,
    /// See [`crate::stop_flushing`].
    pub(crate) is_flusher_stopped: AtomicBool,
}

/// The threads.
pub(crate) struct Background {
    threads: Vec<JoinHandle<()>>,
}

/// Timers and progress of the background steps.
#[derive(Default)]
pub(crate) struct Schedule {
    /// Delays until the next queue write, the next forced queue sync, and the next write of index slots.
    writing: Pause,
    syncing: Pause,
    slots: Pause,
    /// Store timestamp of the last record that is on disk.
    log_timestamp_ms: i64,
    /// Offset of the last record known to be flushed; -1 if there is none.
    log_last_record: i64,
    tails: TailsSchedule,
    /// When to retry creating the next log file after a failure.
    segment_retry: Option<Pause>,
}

/// Determines when the next snapshot of the queue ends is due.
#[derive(Default)]
struct TailsSchedule {
    pause: Pause,
    /// The log offset from which recovery would scan with the last snapshot.
    log_end: i64,
    /// Size of the last snapshot.
    bytes: i64,
}

impl Background {
    pub(crate) fn start(shared: &Arc<Shared>) -> io::Result<Background> {
        let spawn = |name: &str, run: fn(&Shared)| {
            let shared = shared.clone();
            std::thread::Builder::new().name(name.to_owned()).spawn(move || {
                while !shared.is_closed.load(Ordering::Acquire) {
                    run(&shared);
                }
            })
        };
        let flusher = spawn("store-flush", |shared| {
            // A thorough flush also flushes everything, so the shorter of the two intervals applies.
            let options = &shared.options;
            let interval = options.flush_log_interval_ms.min(options.flush_log_thorough_interval_ms).max(1);
            shared.signals.flusher.wait(Duration::from_millis(interval as u64));
            if !shared.signals.is_flusher_stopped.load(Ordering::Acquire) {
                shared.flush_step();
            }
        })?;
        let maintainer = spawn("store-keep", |shared| {
            let wait_ms = shared.maintenance_step(shared.clock.now_ms());
            let interval = shared.options.flush_queues_interval_ms.min(wait_ms.unwrap_or(i64::MAX)).max(1);
            shared.signals.maintainer.wait(Duration::from_millis(interval as u64));
        })?;
        // A separate thread, because both of the others may be blocked in the sync that hangs.
        let watcher = spawn("store-watch", |shared| {
            shared.signals.watcher.wait(syncs::LONG);
            shared.fuse.syncs.watch(Instant::now());
        })?;
        Ok(Background { threads: vec![flusher, maintainer, watcher] })
    }

    /// Ends the threads; the caller has set `is_closed`.
    pub(crate) fn stop(self, signals: &Signals) {
        signals.flusher.wake();
        signals.maintainer.wake();
        signals.watcher.wake();
        for thread in self.threads {
            if thread.join().is_err() {
                tracing::error!("a store background thread panicked");
            }
        }
    }
}

/// The result of [`Shared::write_queues`].
pub(crate) struct Written {
    /// Every record stored before this time has its entry in the files.
    until_ms: i64,
    /// Every record before this log offset has its entry in the files.
    from_offset: i64,
}

impl Store {
    /// Runs the background work that is due, once. For stores opened with [`Store::open_manual`].
    pub fn step(&self, now_ms: i64) {
        self.shared.flush_step();
        self.shared.maintenance_step(now_ms);
    }
}

impl Shared {
    /// Flushes everything that was appended, as one commit.
    pub(crate) fn flush_step(&self) {
        if self.log.appended.value() == self.log.flushed.value() || self.log.has_failed() {
            return;
        }
        // A failure is logged where it occurs, and stops all further flushes.
        if let Ok(end) = self.log.flush() {
            self.note_flushed(end);
        }
    }

    pub(crate) fn note_flushed(&self, end: LogEnd) {
        self.confirm_flushed();
        let mut schedule = self.schedule.lock();
        if end.offset > self.log.flushed.value() {
            // The log has been truncated since the flush.
            return;
        }
        schedule.log_timestamp_ms = schedule.log_timestamp_ms.max(end.store_timestamp_ms);
        schedule.log_last_record = schedule.log_last_record.max(end.last_record);
    }

    pub(crate) fn note_truncated(&self, end: LogEnd) {
        let mut schedule = self.schedule.lock();
        (schedule.log_timestamp_ms, schedule.log_last_record) = (end.store_timestamp_ms, end.last_record);
        schedule.tails = TailsSchedule::default();
    }

    /// Records the end of the log that recovery found, all of which is durable. `tails` is the range of the last
    /// snapshot of the queue ends, if it was trusted.
    pub(crate) fn note_recovered(&self, end: LogEnd, tails: Option<LogEnds>) {
        self.note_flushed(end);
        if let Some(tails) = tails {
            self.schedule.lock().tails.log_end = tails.end;
        }
    }

    /// Prepares the next log file, writes out queues and index, advances the checkpoint and applies retention, each if
    /// due. Returns the milliseconds until more work is due, if known.
    pub(crate) fn maintenance_step(&self, now_ms: i64) -> Option<i64> {
        let _maintenance = self.maintenance.lock();
        self.log.stop_if_failed();
        self.make_segment(now_ms);
        let fill_ms = self.log.fill_step();
        if self.schedule.lock().writing.is_over(now_ms) {
            self.schedule.lock().writing = Pause::new(now_ms, self.options.flush_queues_interval_ms);
            self.assert_watermark_order();
            if let Some(epochs) = self.epochs.get() {
                epochs.persist_confirmed(self.flushed_as_promised());
            }
            self.persist_queues(now_ms);
            self.log.release_views(VIEWED_BYTES_MAX);
        }
        let clean_ms = self.clean_step(now_ms);
        let trim_ms = self.trim_lite_topics().then_some(0);
        fill_ms.into_iter().chain(clean_ms).chain(trim_ms).chain(self.expiry_step(now_ms)).min()
    }

    /// Nothing is flushed, dispatched or confirmed that was not appended. The caller holds `maintenance`, so no
    /// watermark moves back; a truncation that failed halfway has blown the fuse.
    fn assert_watermark_order(&self) {
        let (flushed, dispatched) = (self.log.flushed.value(), self.dispatched.value());
        let confirmed = self.epochs.get().map_or(0, |epochs| epochs.confirmed.value());
        // Read last, because all four may advance meanwhile.
        let appended = self.log.appended.value();
        assert!(
            flushed.max(dispatched).max(confirmed) <= appended || self.log.has_failed(),
            "a watermark is past the log's end {appended}: flushed {flushed}, dispatched {dispatched}, confirmed {confirmed}"
        );
    }

    /// Creates the next log file if it is due.
    fn make_segment(&self, now_ms: i64) {
        if self.schedule.lock().segment_retry.take_if(|pause| pause.is_over(now_ms)).is_some() {
            self.log.want_segment();
        }
        if let Err(error) = self.log.prepare_segment() {
            tracing::error!(%error, "cannot create the next commit log file; appends continue until the current file is full");
            self.schedule.lock().segment_retry = Some(Pause::new(now_ms, SEGMENT_RETRY_MS));
        }
    }

    /// Writes queues and index out, and moves the checkpoint.
    fn persist_queues(&self, now_ms: i64) {
        let kept = self
            .write_queues(self.queues_due(now_ms))
            .and_then(|written| {
                self.persist_lite_topics(now_ms)?;
                self.sync_queues(now_ms, &written)?;
                self.persist_tails(now_ms, written.from_offset)
            })
            .and_then(|()| self.persist_index(now_ms));
        let had_error = self.has_queue_error.swap(kept.is_err(), Ordering::AcqRel);
        match kept {
            Err(error) if !had_error && !self.log.has_failed() => {
                tracing::error!(%error, "cannot write the consume queues or the index; rejecting messages until they can be written");
            }
            Ok(()) if had_error => tracing::info!("the consume queues and the index are writable again"),
            _ => {}
        }
    }

    /// How many dirty queues have waited long enough to be written.
    fn queues_due(&self, now_ms: i64) -> usize {
        let appended = self.log.appended.value();
        let dispatch = self.dispatch.lock();
        let waiting = dispatch.dirty.len() as i64;
        let (least, most) = QUEUE_WAITS_INTERVALS.into_inner();
        let waits_ms = self.options.flush_queues_interval_ms * (waiting / QUEUES_PER_INTERVAL).clamp(least, most);
        let waits_bytes = QUEUE_WAITS_BYTES + QUEUE_WAITS_BYTES_EACH * waiting;
        // Timestamps may be out of range: on a slave, after the clock was set back, or in a corrupt record.
        let is_due = |dirty: &&DirtyQueue| {
            let waited_ms = now_ms.saturating_sub(dirty.since_ms);
            appended - dirty.since_offset >= waits_bytes || !(0..waits_ms).contains(&waited_ms)
        };
        dispatch.dirty.iter().take(QUEUES_PER_STEP).take_while(is_due).count()
    }

    /// Writes the tails of up to `count` queues, as far as their messages are on disk.
    pub(crate) fn write_queues(&self, count: usize) -> io::Result<Written> {
        // Read in this order: records that are flushed later are never older.
        let flushed_ms = self.schedule.lock().log_timestamp_ms;
        let flushed = self.log.flushed.value();
        let due: Vec<DirtyQueue> = {
            let mut dispatch = self.dispatch.lock();
            let count = count.min(dispatch.dirty.len());
            dispatch.dirty.drain(..count).collect()
        };
        let write = |dirty: &DirtyQueue| dirty.queue.write_behind(&self.files, flushed).err();
        let failed = due.iter().enumerate().find_map(|(position, dirty)| Some((position, write(dirty)?)));
        let done = failed.as_ref().map_or(due.len(), |(position, _)| *position);
        let mut dispatch = self.dispatch.lock();
        let waiting = dispatch.dirty.len();
        for (position, mut dirty) in due.into_iter().enumerate() {
            if position < done && (!dirty.queue.has_unwritten() || dirty.queue.is_deleted()) {
                dirty.queue.is_dirty.store(false, Ordering::Release);
                continue;
            }
            if position < done {
                dirty.since_ms = dirty.since_ms.max(flushed_ms);
                dirty.since_offset = dirty.since_offset.max(flushed);
            }
            dispatch.dirty.push_back(dirty);
        }
        if dispatch.dirty.len() > waiting {
            // The list consists of two sorted runs, and the second is usually short.
            dispatch.dirty.make_contiguous().sort_by_key(|dirty| dirty.since_offset);
        }
        let first = dispatch.dirty.front();
        let written = Written {
            until_ms: first.map_or(dispatch.store_timestamp_ms, |dirty| dirty.since_ms),
            from_offset: first.map_or_else(|| self.dispatched.value(), |dirty| dirty.since_offset),
        };
        failed.map_or(Ok(written), |(_, error)| Err(error))
    }

    /// Syncs the queue files when enough was written to them or it is time, and moves the checkpoint.
    fn sync_queues(&self, now_ms: i64, written: &Written) -> io::Result<()> {
        let options = &self.options;
        let bytes = self.files.unsynced_bytes();
        let thorough = self.schedule.lock().syncing.is_over(now_ms);
        if bytes < options.flush_queues_pages_min * PAGE_BYTES && !thorough {
            return Ok(());
        }
        self.schedule.lock().syncing = Pause::new(now_ms, options.flush_queues_thorough_interval_ms);
        self.files.sync()?;
        // Without an index file, recovery would only reindex records after the checkpoint.
        self.index.write(false)?;
        self.move_checkpoint(written)
    }

    /// Takes a snapshot of the queue ends if one is due; see [`crate::consume_queue::tails`]. Every record before
    /// `from_offset` has its entry in the files.
    fn persist_tails(&self, now_ms: i64, from_offset: i64) -> io::Result<()> {
        if self.options.ext_enabled {
            return self.trim_removed_queues(self.tails.generation(), i64::MAX);
        }
        let log = LogEnds::at(self.log.min_offset(), from_offset.min(self.schedule.lock().log_last_record));
        let is_due = {
            let TailsSchedule { pause, log_end, bytes } = self.schedule.lock().tails;
            // This also grows while no message arrives, as the waiting queues are written.
            let grown = log.end - log_end;
            let is_worth_it = grown > bytes / TAILS_PART || !self.tails.is_current(log.min);
            let is_urgent =
                grown >= TAILS_LOG_BYTES.max(bytes * TAILS_TIMES) || self.tails.outdated_count() > TAILS_REMOVED_MAX;
            is_urgent || pause.is_over(now_ms) && is_worth_it
        };
        // While retention is still trimming the queues, some of them start before the log does.
        if !is_due || log.end < log.min || !self.has_followed_log() {
            return Ok(());
        }
        let begun = Instant::now();
        let seen = self.tails.generation();
        // Waits for a queue that replication is restarting.
        drop(self.dispatch.lock());
        let queues = self.queues.written_tails();
        // The entries that the snapshot covers must be durable, and so must the existence of the index.
        self.index.settle()?;
        self.files.sync()?;
        let written = self.tails.write(log, &queues, seen);
        if written.is_ok() {
            self.trim_removed_queues(seen, log.end)?;
        }
        let mut schedule = self.schedule.lock();
        let took_ms = i64::try_from(begun.elapsed().as_millis()).unwrap_or(i64::MAX);
        schedule.tails.pause = Pause::new(now_ms, took_ms.saturating_mul(TAILS_COST).max(TAILS_INTERVAL_MS));
        schedule.tails.log_end = log.end;
        match written {
            Ok(bytes) => schedule.tails.bytes = bytes as i64,
            // The snapshot only speeds up the next start.
            Err(error) => tracing::warn!(%error, "cannot write raptormq.queues; will retry"),
        }
        Ok(())
    }

    /// Forgets the removed queues whose records precede both the end of the last snapshot and the checkpoint.
    fn trim_removed_queues(&self, seen: u64, snapshot_end: i64) -> io::Result<()> {
        let checkpoint_ms = self.checkpoint.value().min_timestamp_ms();
        self.tails
            .trim_removed(seen, &|last| last.log_offset >= snapshot_end || last.store_timestamp_ms > checkpoint_ms)
    }

    /// Makes the queue entries of all messages so far durable.
    pub(crate) fn settle_queues(&self) -> io::Result<()> {
        let end = self.log.flush()?;
        self.note_flushed(end);
        self.write_queues(usize::MAX)?;
        self.files.sync()
    }

    /// Writes the index out; files that became full are synced, and then count for the checkpoint.
    fn persist_index(&self, now_ms: i64) -> io::Result<()> {
        let slots = self.schedule.lock().slots.is_over(now_ms);
        if slots {
            self.schedule.lock().slots = Pause::new(now_ms, SLOTS_INTERVAL_MS);
        }
        self.index.write(slots)?;
        self.note_full_index()?;
        let last_record = self.dispatch.lock().last_record;
        self.index.sync_if_due(last_record, self)
    }

    fn note_full_index(&self) -> io::Result<()> {
        match self.index.sync_full()? {
            Some(until_ms) => self.checkpoint.update(|checkpoint| checkpoint.index_timestamp_ms = until_ms),
            None => Ok(()),
        }
    }

    fn move_checkpoint(&self, written: &Written) -> io::Result<()> {
        let log_timestamp_ms = self.schedule.lock().log_timestamp_ms;
        let confirm_offset = self.confirm_offset_for_rocketmq();
        self.checkpoint.update_with_offset(|checkpoint, queues_offset| {
            checkpoint.confirm_offset = confirm_offset.unwrap_or(checkpoint.confirm_offset);
            checkpoint.log_timestamp_ms = checkpoint.log_timestamp_ms.max(log_timestamp_ms);
            checkpoint.queues_timestamp_ms = checkpoint.queues_timestamp_ms.max(written.until_ms);
            *queues_offset = written.from_offset.min(self.log.flushed.value());
        })
    }

    /// Writes and syncs everything. Called when the store closes.
    pub(crate) fn write_everything(&self) -> io::Result<()> {
        let end = self.log.flush()?;
        self.note_flushed(end);
        let written = self.write_queues(usize::MAX)?;
        self.close_lite_topics()?;
        self.files.sync()?;
        self.index.close()?;
        self.note_full_index()?;
        self.move_checkpoint(&written)
    }
}
