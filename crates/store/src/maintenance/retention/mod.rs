//! Retention: deleting expired files, and detecting a full disk.
//!
//! [`Shared::clean_step`] checks the time and the disk usage, and deletes at most one log file, the oldest. The queues
//! and the index are then trimmed to the new start of the log. The [policy](crate::options::clean) decides what may be
//! deleted, within the limit that the [`archive`], [`compaction`], [`pending`] messages, the [`backlog`] and the
//! broker's [`tables`] set. Locks that appends need are held only to update a number or a list.

use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, Ordering};

use jiff::tz::TimeZone;
use parking_lot::Mutex;

use crate::clock::Pause;
use crate::consume_queue::Queue;
use crate::epoch::{DiskSpace, Epochs};
use crate::options::clean::{CleanOptions, Full, Need, Used};
use crate::read::record::Aging;
use crate::read::statistics::{emptiest, total_capacity_bytes, total_used_bytes};
use crate::store::{Shared, Store};

mod archive;
pub(crate) mod backlog;
mod compaction;
mod freed;
mod lmqs;
pub(crate) mod pending;
mod queues;
mod reserve;
pub(crate) mod tables;
mod topics;

use archive::DeletionLimit;
use backlog::{BacklogGuard, BacklogVerdict, DiskState, DueFile};
use compaction::AwaitedCompaction;
use freed::Freed;
use pending::{PendingCounts, PendingGuard, Verdict};
pub use queues::DoomedQueues;
use reserve::Reserve;

/// Deletion rounds that one request triggers (Java: `DefaultMessageStore.CleanCommitLogService`).
const REQUESTED_ROUNDS: u32 = 20;
/// Queues that are trimmed in one step.
const QUEUES_PER_STEP: usize = 512;
/// How long an elected master keeps its unexpired files once space is scarce, so that it can hand its role over first.
const HAND_OVER_GRACE_MS: i64 = 5_000;
/// A disk is about to be full within this many log files: one that fills up, the next, and the copy of a backlog.
const LAST_FILES: u64 = 3;
/// It is also about to be full within this part of its capacity.
const LAST_RATIO: f64 = 0.02;

/// Retention state. Only the background thread changes `state`. Requests use the other fields, so they never wait for
/// the disk.
pub(crate) struct Clean {
    options: Mutex<Arc<CleanOptions>>,
    /// Requested rounds that remain; they run regardless of the hour.
    requested: AtomicU32,
    /// Whether the next round is due immediately.
    is_urgent: AtomicBool,
    /// Set while a disk is so full that nothing is accepted.
    is_full: AtomicBool,
    /// Pending timer messages need the log from this offset on.
    retained_from: AtomicI64,
    /// See [`tables`].
    tables_from: AtomicI64,
    is_blocked_by_tables: AtomicBool,
    pub(crate) limit: DeletionLimit,
    pub(crate) compaction: AwaitedCompaction,
    pub(crate) pending: PendingGuard,
    pub(crate) backlog: BacklogGuard,
    reserve: Reserve,
    state: Mutex<State>,
}

/// Timers and pending work.
struct State {
    full: Full,
    /// Whether a round has found nothing to delete since the last measurement.
    is_exhausted: bool,
    freed: Freed,
    aging: Aging,
    /// Runs from the moment at which space became scarce; `None` while it is not.
    grace: Option<Pause>,
    /// The round in progress.
    round: Option<Round>,
    /// Whether the round waits for the answer to an inquiry, which wakes the thread.
    awaits_answer: bool,
    /// Delay until the next round.
    rounds: Pause,
    /// Delay until the next log file is deleted.
    segments: Pause,
    /// Queues that have not been trimmed to `log_min` yet.
    queues: VecDeque<Arc<Queue>>,
    /// Delay until the next batch of queues.
    following: Pause,
    log_min: i64,
    /// Size of the queue files at the last round; 0 unless the disk is shared with other brokers.
    queue_bytes: u64,
    /// The last warning, so that it is not repeated every second.
    last_warning: Option<String>,
}

/// The inputs of one step.
struct StepContext<'a> {
    now_ms: i64,
    need: Need,
    options: &'a CleanOptions,
}

/// One measurement of the disks.
struct Measurement {
    used: Used,
    /// The capacity of the log's emptiest disk.
    capacity_bytes: u64,
    /// The capacity of all the log's disks.
    total_bytes: u64,
    /// The used space of all the log's disks.
    used_bytes: u64,
}

/// One round of deleting log files.
#[derive(Clone, Copy)]
struct Round {
    /// How many more files this round may delete.
    left: u32,
    /// Whether the hour or a request started it. Otherwise it ends as soon as there is enough free space.
    is_scheduled: bool,
}

/// What a round did with the oldest log file.
enum Outcome {
    Deleted { freed_bytes: u64 },
    NotDue,
    AwaitsUpload,
    AwaitsCompaction,
    AwaitsAnswer,
    HasPending(PendingCounts),
    AwaitsBacklog,
    HasBacklog,
}

impl Clean {
    /// The first round is due one interval after the store was opened.
    pub(crate) fn new(options: CleanOptions, now_ms: i64) -> Clean {
        let state = State {
            full: Full::default(),
            is_exhausted: false,
            freed: Freed::default(),
            aging: Aging::default(),
            grace: None,
            round: None,
            awaits_answer: false,
            rounds: Pause::new(now_ms, options.interval_ms),
            segments: Pause::default(),
            queues: VecDeque::new(),
            following: Pause::default(),
            log_min: 0,
            queue_bytes: 0,
            last_warning: None,
        };
        Clean {
            options: Mutex::new(Arc::new(options)),
            requested: AtomicU32::new(0),
            is_urgent: AtomicBool::new(false),
            is_full: AtomicBool::new(false),
            retained_from: AtomicI64::new(i64::MAX),
            tables_from: AtomicI64::new(i64::MAX),
            is_blocked_by_tables: AtomicBool::new(false),
            limit: DeletionLimit::default(),
            compaction: AwaitedCompaction::default(),
            pending: PendingGuard::default(),
            backlog: BacklogGuard::default(),
            reserve: Reserve::default(),
            state: Mutex::new(state),
        }
    }

    /// Exempts the log from this offset on from expiry. It can still be deleted to free space.
    pub(crate) fn retain_from(&self, log_offset: i64) {
        self.retained_from.store(log_offset, Ordering::Release);
    }

    /// Whether pending timer messages still need a part of the log before this offset.
    pub(crate) fn is_kept(&self, log_offset: i64) -> bool {
        self.retained_from.load(Ordering::Acquire) < log_offset
    }

    /// Whether a disk is so full that nothing is accepted.
    pub(crate) fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Acquire)
    }
}

impl Store {
    /// The log offset from which waiting timer messages need the log; `i64::MAX` without any.
    pub fn retained_from(&self) -> i64 {
        self.shared.clean.retained_from.load(Ordering::Acquire)
    }

    /// Replaces the retention settings.
    pub fn set_clean_options(&self, options: CleanOptions) {
        *self.shared.clean.options.lock() = Arc::new(options);
        // The next step measures the coverage, which the other members compare with theirs.
        self.shared.signals.maintainer.wake();
    }

    /// Deletes expired files regardless of the hour, now and in the next rounds (request DELETE_EXPIRED_COMMITLOG).
    pub fn delete_expired_files(&self) {
        self.shared.clean.requested.store(REQUESTED_ROUNDS, Ordering::Release);
        self.shared.clean.is_urgent.store(true, Ordering::Release);
        self.shared.signals.maintainer.wake();
    }
}

impl Shared {
    /// Runs the work that is due. Returns the milliseconds until more is due, if known.
    pub(crate) fn clean_step(&self, now_ms: i64) -> Option<i64> {
        let options = self.clean.options.lock().clone();
        let state = &mut *self.clean.state.lock();
        let need = self.check_disks(state, &options, now_ms);
        let context = StepContext { now_ms, need, options: &options };

        self.begin_round(state, &context);
        if let Some(round) = state.round
            && state.segments.is_over(now_ms)
        {
            state.round = self.delete_segment(state, round, &context);
            if state.round.is_none() {
                self.clean.backlog.withdraw();
            }
        }

        self.age_appended_bytes(&mut state.aging, now_ms);
        self.persist_expired();
        self.settle_ends();
        self.follow_log(state, &context);
        self.keep_reserve(&options, now_ms);

        let deletes = state.round.is_some() && !state.awaits_answer;
        let deletion_ms = deletes.then(|| state.segments.left_ms(now_ms));
        let trimming_ms = (!state.queues.is_empty()).then(|| state.following.left_ms(now_ms));
        deletion_ms.into_iter().chain(trimming_ms).min()
    }

    /// Called after opening, when every queue starts where the log does. A full disk rejects messages from the start.
    pub(crate) fn begin_cleaning(&self) {
        let options = self.clean.options.lock().clone();
        let state = &mut *self.clean.state.lock();
        state.log_min = self.log.min_offset();
        self.queues.for_each(|queue| queue.begins_at(state.log_min));
        self.check_disks(state, &options, self.clock.now_ms());
    }

    /// Measures the disks and the log's coverage now, instead of at the next step.
    pub(crate) fn measure_disks(&self) {
        let options = self.clean.options.lock().clone();
        self.check_disks(&mut self.clean.state.lock(), &options, self.clock.now_ms());
    }

    /// Whether every queue begins where the log does.
    pub(crate) fn has_followed_log(&self) -> bool {
        let state = self.clean.state.lock();
        state.queues.is_empty() && state.log_min == self.log.min_offset()
    }

    /// Trims the remaining queues to the start of the log. Called before closing, because the next start trusts the
    /// snapshot written then.
    pub(crate) fn end_cleaning(&self) -> io::Result<()> {
        let log_min = self.log.min_offset();
        self.queues.all().iter().try_for_each(|queue| queue.correct_min_offset(&self.files, log_min))
    }

    fn check_disks(&self, state: &mut State, options: &CleanOptions, now_ms: i64) -> Need {
        let before = state.full;
        let Measurement { used, capacity_bytes, total_bytes, used_bytes } = match self.measure(state, options) {
            Ok(measured) => measured,
            Err(error) => {
                self.update_coverage(options, DiskSpace::default(), now_ms);
                if !self.clean.is_full() {
                    self.clean.pending.allow_deliveries_until(i64::MAX);
                }
                state.warn_once(format!("cannot determine the disk usage: {error}"));
                return Need::default();
            }
        };

        let reserve_bytes = (options.full_ratio.midpoint(1.0) - used.log.max(used.queues)) * capacity_bytes as f64;
        // Headroom must not cause the deletion of files that are not uploaded.
        let may_lose = self.clean.limit.deletes_unarchived() || options.deletes_backlog;
        let headroom = if may_lose { 0.0 } else { self.clean.pending.headroom_ratio(total_bytes) };
        let used = Used { log: used.log + headroom, ..used };
        // Backlogs may keep the space low for good, which must not stop the other topics.
        if std::mem::take(&mut state.is_exhausted) {
            state.full = Full::default();
        }
        let mut need = state.full.judge(used, options);

        let unreported_bytes = state.freed.unreported_in(used_bytes, now_ms);
        if unreported_bytes > 0 {
            let ratio = unreported_bytes as f64 / total_bytes.max(1) as f64;
            let expected = Used { log: used.log - ratio, queues: used.queues - ratio, ..used };
            need = { state.full }.judge(expected, options);
        }

        let used_bytes = used_bytes.saturating_sub(unreported_bytes);
        let disk = self.disk_space(state, options, total_bytes, used_bytes);
        *self.clean.backlog.disk.lock() = DiskState {
            margin_bytes: disk.margin_bytes.saturating_sub((headroom * total_bytes as f64) as u64),
            needs_space: need.reclaim,
            is_scarce: need.is_scarce,
            ..disk
        };
        state.grace = need.is_scarce.then(|| state.grace.unwrap_or(Pause::new(now_ms, HAND_OVER_GRACE_MS)));

        let file_bytes = self.options.segment_bytes;
        let space = DiskSpace {
            spare_bytes: options.spare_bytes(used, capacity_bytes, file_bytes),
            is_near_limit: options.is_near_limit(used, capacity_bytes, file_bytes),
            is_scarce: need.is_scarce,
        };
        self.update_coverage(options, space, now_ms);
        self.clean.pending.allow_deliveries_until(self.log.appended.value().saturating_add(reserve_bytes as i64));

        let is_full = state.full.log || state.full.queues;
        self.clean.is_full.store(is_full, Ordering::Release);
        debug_assert!(
            !is_full || need.is_scarce || unreported_bytes > 0,
            "a full disk would reject messages without freeing space"
        );
        debug_assert!(!need.is_scarce || need.reclaim, "scarce space would not start a round of deletions");

        if before != state.full {
            if is_full {
                tracing::error!(log = used.log, queues = used.queues, "the disk is full; rejecting messages");
            } else {
                tracing::info!(
                    log = used.log,
                    queues = used.queues,
                    "the disk has free space again; accepting messages"
                );
            }
        }
        need
    }

    /// The sizes of a [`DiskState`].
    fn disk_space(&self, state: &State, options: &CleanOptions, capacity_bytes: u64, used_bytes: u64) -> DiskState {
        let part = |ratio: f64| (capacity_bytes as f64 * ratio) as u64;
        let own_bytes = self.log.allocated_bytes() + self.compaction.bytes();
        let usable_bytes = part(options.forcible_ratio.min(options.full_ratio));
        let mut allowed_bytes = usable_bytes.saturating_sub(used_bytes.saturating_sub(own_bytes));
        let mut shared_allowed_bytes = allowed_bytes.max(usable_bytes / 2);

        let last_bytes = part(LAST_RATIO).max(LAST_FILES * self.options.segment_bytes);
        let mut margin_bytes = part(options.full_ratio).saturating_sub(used_bytes.saturating_add(last_bytes));

        if options.brokers_on_disk > 1 {
            let share_bytes = capacity_bytes / u64::from(options.brokers_on_disk);
            let usable_share_bytes = (share_bytes as f64 * options.share_forcible_ratio) as u64;
            let bytes_max = usable_share_bytes.saturating_sub(state.queue_bytes);
            allowed_bytes = allowed_bytes.min(bytes_max);
            shared_allowed_bytes = shared_allowed_bytes.min(bytes_max);
            margin_bytes = margin_bytes.min(share_bytes.saturating_sub(own_bytes + state.queue_bytes));
        }

        DiskState {
            capacity_bytes,
            used_bytes,
            allowed_bytes,
            shared_allowed_bytes,
            margin_bytes,
            ..DiskState::default()
        }
    }

    /// Measures the disks, and marks the log directories that are too full for new files.
    fn measure(&self, state: &State, options: &CleanOptions) -> io::Result<Measurement> {
        let root = self.disk.usage(&self.options.root)?;
        let of_log = self.log_usages()?;
        let full = of_log.iter().filter(|(_, usage)| usage.used_ratio() > options.forcible_ratio);
        self.log.set_full_directories(full.map(|(directory, _)| directory.clone()).collect());

        let log = emptiest(&of_log).unwrap_or(root);
        let share = (options.brokers_on_disk > 1).then(|| {
            let own_bytes =
                self.log.file_bytes() + self.compaction.bytes() + state.queue_bytes + self.index.file_bytes();
            own_bytes as f64 / (log.total_bytes / u64::from(options.brokers_on_disk)).max(1) as f64
        });

        let used = Used { log: log.used_ratio(), queues: root.used_ratio(), share };
        let capacity_bytes = log.capacity_bytes();
        let total_bytes = total_capacity_bytes(&of_log).max(capacity_bytes);
        Ok(Measurement { used, capacity_bytes, total_bytes, used_bytes: total_used_bytes(&of_log).max(log.used_bytes) })
    }

    /// Starts a deletion round if one is due and needed.
    fn begin_round(&self, state: &mut State, context: &StepContext<'_>) {
        let StepContext { now_ms, need, options } = *context;
        let is_urgent = self.clean.is_urgent.swap(false, Ordering::AcqRel);
        if state.round.is_some() || !(is_urgent || state.rounds.is_over(now_ms)) {
            return;
        }

        state.rounds = Pause::new(now_ms, options.interval_ms);
        self.expire_absent_files(options, now_ms);
        if options.brokers_on_disk > 1 {
            state.queue_bytes = self.queues.all().iter().map(|queue| queue.file_bytes(&self.files)).sum();
            state.queue_bytes += self.files.links.bytes();
        }

        // Only a request raises the count, and a race with one is harmless.
        let requested = self.clean.requested.load(Ordering::Acquire);
        if requested > 0 {
            self.clean.requested.store(requested - 1, Ordering::Release);
        }

        let is_scheduled = requested > 0 || options.hours.contain(now_ms, TimeZone::system());
        if is_scheduled || need.reclaim {
            state.round = Some(Round { left: options.segments_max.max(1), is_scheduled });
        } else {
            self.clean.limit.stop_waiting();
            self.clean.pending.withdraw();
        }
    }

    /// Deletes the oldest log file if allowed. Returns the remainder of the round.
    fn delete_segment(&self, state: &mut State, round: Round, context: &StepContext<'_>) -> Option<Round> {
        let StepContext { now_ms, need, options } = *context;
        if round.left == 0 || !(round.is_scheduled || need.reclaim) {
            return None;
        }
        let Some(path) = self.log.oldest_path() else {
            state.is_exhausted = true;
            state.warn_of_low_space(need);
            return None;
        };

        let may_hand_over =
            state.grace.is_some_and(|grace| !grace.is_over(now_ms)) && self.epochs.get().is_some_and(Epochs::is_master);
        let outcome = self.delete_if_allowed(&path, may_hand_over, context);

        state.is_exhausted = matches!(outcome, Ok(Outcome::NotDue | Outcome::HasBacklog));
        state.awaits_answer = matches!(outcome, Ok(Outcome::AwaitsAnswer | Outcome::AwaitsBacklog));
        if !matches!(outcome, Ok(Outcome::AwaitsBacklog)) {
            self.clean.backlog.withdraw();
        }
        match outcome {
            Ok(Outcome::Deleted { freed_bytes }) => {
                // Measuring at once leaves new files little time to hide the drop.
                state.freed.note_deleted(freed_bytes, now_ms);
                self.check_disks(state, options, now_ms);
                self.clean.backlog.wake();

                state.last_warning = None;
                state.segments = Pause::new(now_ms, options.segment_interval_ms);
                Some(Round { left: round.left - 1, ..round })
            }
            Ok(Outcome::NotDue) => {
                state.warn_of_low_space(need);
                None
            }
            Ok(Outcome::AwaitsUpload) => {
                state.warn_once(format!(
                    "{} is not deleted until it is uploaded to tiered storage; if the disk fills up first, messages are \
                     rejected, unless tieredStoreDeleteUnuploaded=true",
                    path.display()
                ));
                None
            }
            Ok(Outcome::AwaitsCompaction) => {
                if need.is_scarce {
                    state.warn_once(format!(
                        "disk space is low, but {} is not deleted until its messages of compacted topics are copied",
                        path.display()
                    ));
                }
                None
            }
            Ok(Outcome::AwaitsAnswer | Outcome::AwaitsBacklog) => Some(round),
            Ok(Outcome::HasBacklog) => {
                if need.is_scarce {
                    state.warn_once(format!(
                        "disk space is low, but {} has unconsumed messages; `raptormq topic usage` shows whose they are",
                        path.display()
                    ));
                }
                None
            }
            Ok(Outcome::HasPending(counts)) => {
                if self.clean.is_full() {
                    state.warn_once(format!(
                        "the disk is full, but {} is not deleted until its pending messages ({}) are delivered or \
                         carried forward by the master; add disk space, or set deleteBacklogWhenFull=true to lose them",
                        path.display(),
                        counts.kinds()
                    ));
                }
                None
            }
            Err(error) => {
                state.warn_once(format!("cannot delete {}: {error}", path.display()));
                state.segments = Pause::new(now_ms, options.retry_interval_ms);
                None
            }
        }
    }

    /// Deletes the oldest log file, unless it is not due or something keeps it. With `may_hand_over`, scarce space does
    /// not yet force the deletion.
    fn delete_if_allowed(&self, path: &Path, may_hand_over: bool, context: &StepContext<'_>) -> io::Result<Outcome> {
        let StepContext { now_ms, need, options } = *context;
        let pending = &self.clean.pending;
        let modified_ms = match self.disk.modified_ms(path) {
            // A file that an operator has removed is due at once. Its space is freed only when it is closed.
            Err(error) if error.kind() == io::ErrorKind::NotFound => i64::MIN,
            result => result?,
        };
        let is_old = options.is_old(modified_ms, now_ms);
        let file_end = self.log.next_segment_start(self.log.min_offset());

        let is_kept = if self.clean.limit.is_tiered() {
            // Timer messages can be carried forward, and popped ones read from the archive.
            pending.is_referenced(file_end) && !need.is_scarce
        } else {
            // Carrying costs writes, and RocketMQ would deliver both copies. So it waits until space is needed.
            self.clean.is_kept(file_end) && !(pending.keeps() && need.is_scarce)
        };
        let is_expired = is_old && !is_kept;
        let is_forced = options.is_forcible && need.is_scarce && !may_hand_over;
        let is_unneeded = is_expired || is_forced;
        let has_tables = self.clean.keeps_for_tables(file_end, is_unneeded && need.is_scarce);
        if !is_unneeded || has_tables {
            self.clean.limit.stop_waiting();
            if pending.keeps() && options.is_forcible && need.reclaim {
                // The file is due soon, here and at the slaves, so it is emptied ahead of time.
                pending.inquire(file_end);
            } else {
                pending.withdraw();
            }
            return Ok(Outcome::NotDue);
        }

        if !self.clean.limit.admit(file_end, need) {
            return Ok(Outcome::AwaitsUpload);
        }
        if !self.is_copied(file_end)? {
            return Ok(Outcome::AwaitsCompaction);
        }

        let may_lose = self.clean.limit.may_lose(need) || (options.deletes_backlog && is_forced);
        let lost = match pending.judge(file_end, may_lose, self.clean.is_full()) {
            Verdict::Delete(lost) => lost,
            Verdict::Wait => return Ok(Outcome::AwaitsAnswer),
            Verdict::Keep(counts) => {
                // Carrying the pending messages forward needs space.
                self.release_reserve_if_needed();
                return Ok(Outcome::HasPending(counts));
            }
        };
        debug_assert!(
            !pending.keeps() || may_lose || lost.is_some_and(|lost| lost.is_empty()),
            "a store that keeps pending messages would delete some without the operator's consent"
        );

        let _excluding_seeks = match self.clean.backlog.judge(DueFile { end: file_end, modified_ms }) {
            BacklogVerdict::Delete(excluding_seeks) => excluding_seeks,
            BacklogVerdict::Wait => return Ok(Outcome::AwaitsBacklog),
            BacklogVerdict::Keep => return Ok(Outcome::HasBacklog),
        };

        if is_expired {
            // The record comes first, so that the file never looks missing, even after a crash.
            self.note_expired_file(options, file_end, now_ms);
        }
        let freed_bytes = self.settle_and_delete(path, file_end)?;
        self.note_deleted_file(path, file_end, is_old, lost);
        Ok(Outcome::Deleted { freed_bytes })
    }

    /// Reports a deleted log file, and what was lost with it.
    fn note_deleted_file(&self, path: &Path, file_end: i64, is_old: bool, lost: Option<PendingCounts>) {
        self.log_earliest_time();
        tracing::info!(path = %path.display(), is_old, log_min = self.log.min_offset(), "deleted a commit log file");
        self.clean.pending.note_deleted(path, lost);

        if !self.clean.limit.covers(file_end) {
            tracing::warn!(
                path = %path.display(),
                "deleted a commit log file before its upload, because disk space is low and \
                 tieredStoreDeleteUnuploaded=true"
            );
        }
    }

    /// Trims the queues and the index to the start of the log.
    fn follow_log(&self, state: &mut State, context: &StepContext<'_>) {
        let StepContext { now_ms, options, .. } = *context;
        let log_min = self.log.min_offset();
        if state.queues.is_empty() && log_min > state.log_min {
            state.log_min = log_min;
            state.queues = self.queues.all().into();
            if let Err(error) = self.index.delete_before(log_min) {
                state.warn_once(format!("cannot delete an expired index file: {error}"));
            }
        }

        if state.queues.is_empty() || !state.following.is_over(now_ms) {
            return;
        }

        let count = state.queues.len().min(QUEUES_PER_STEP);
        let batch: Vec<_> = state.queues.drain(..count).collect();
        let mut deleted = 0;
        let mut has_failed = false;
        for queue in batch {
            match queue.follow_log(&self.files, log_min) {
                Ok(count) => deleted += count,
                Err(error) => {
                    state.warn_once(format!("cannot delete the expired entries of queue {queue:?}: {error}"));
                    state.queues.push_back(queue);
                    has_failed = true;
                }
            }
        }

        if has_failed {
            state.following = Pause::new(now_ms, options.retry_interval_ms);
        } else if deleted > 0 {
            state.following = Pause::new(now_ms, options.queues_interval_ms);
        }
    }
}

impl State {
    fn warn_of_low_space(&mut self, need: Need) {
        if need.reclaim {
            self.warn_once("disk space is low, but no commit log file is eligible for deletion".to_owned());
        }
    }

    fn warn_once(&mut self, warning: String) {
        if self.last_warning.as_ref() != Some(&warning) {
            tracing::warn!("{warning}");
            self.last_warning = Some(warning);
        }
    }
}
