//! Pending messages: those that the broker has yet to deliver, retry or check.
//!
//! Only the broker knows which they are, so retention opens an [`Inquiry`] about its oldest file before it deletes it.
//! A store that [keeps them](Preflight::keep_pending) waits for the answer that there are none, and meanwhile lets the
//! broker *carry them forward*: append them again. Without tiered storage, that happens only when space is needed.

use std::fmt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::base::wake_hook::WakeHook;
use crate::staging::Staging;
use crate::startup::preflight::Preflight;
use crate::store::Store;

/// How long a deletion that may lose pending messages waits for their count.
const ANSWER_WAIT_MAX: Duration = Duration::from_secs(5);
/// How long such a deletion lets the broker carry them forward, unless sends are rejected already.
const CARRY_WAIT_MAX: Duration = Duration::from_secs(2);
/// Copies are copied again once other records of this fraction of their size were appended or dropped, or any after the
/// pause. Otherwise a log with nothing but pending messages would be rewritten forever.
const LAP_GAIN_DIVISOR: u64 = 32;
const LAP_PAUSE: Duration = Duration::from_secs(600);
/// What the copies of a timer or half message take beyond their original: properties, and entries in the queues, the
/// index and the timer log.
const GROWTH_BYTES: f64 = 160.0;

/// What a pending message waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PendingKind {
    /// Its delay level. The retries of consumers that pull are among these.
    Delayed,
    /// Its delivery time.
    Timer,
    /// The end of its transaction.
    Half,
    /// The end of a pop's invisible time: it is a checkpoint or an ack.
    Pop,
    /// A consumer of its lite topic.
    Lite,
}

/// The names of the kinds, in their order.
const KIND_NAMES: [&str; 5] = ["delayed", "timer", "half", "pop", "lite"];

/// A number of pending messages of each kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PendingCounts([u64; KIND_NAMES.len()]);

/// Retention's question: which messages are pending in the oldest log file?
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inquiry {
    /// The log offset at which the file ends.
    pub file_end: i64,
    /// Whether the file's ordinary messages outlive it: the archive has them, or side logs will have those that are needed.
    pub is_archived: bool,
}

/// What pending messages have cost since the store was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PendingStatistics {
    /// Those that were deleted with their file.
    pub deleted: PendingCounts,
    /// Those that keep the oldest file from being deleted now.
    pub blocking: PendingCounts,
    /// Bytes that were appended to carry them forward.
    pub carried_bytes: u64,
}

/// Retention's side of the exchange.
pub(crate) struct PendingGuard {
    keeps: AtomicBool,
    /// Wakes the thread that answers.
    wake: WakeHook,
    state: Mutex<State>,
    /// See [`Store::carries_before`].
    carries_before: AtomicI64,
    carried_bytes: AtomicU64,
    /// Bytes of the records that ended their wait without a delivery, such as recalled timer messages.
    dropped_bytes: AtomicU64,
    /// See [`Store::set_discarded_bytes`].
    discarded_bytes: AtomicU64,
    /// Deliveries may use a full disk's reserve while the log ends before this offset.
    deliveries_until: AtomicI64,
    /// The messages of unacknowledged pops begin at this log offset.
    referenced_from: AtomicI64,
    /// The timer messages that wait; 0 in a store that does not keep them.
    timer_count: AtomicU64,
    /// The expected copies of half and delayed messages.
    copy_count: AtomicU64,
}

#[derive(Default)]
struct State {
    open: Option<Open>,
    lap: Option<Lap>,
    deleted: PendingCounts,
}

/// An inquiry, and its latest answer.
#[derive(Clone, Copy)]
struct Open {
    file_end: i64,
    since: Instant,
    answer: Option<PendingCounts>,
}

/// The start of one pass of carrying forward. It ends at the first file with its own copies.
#[derive(Clone, Copy)]
struct Lap {
    log_end: i64,
    /// Bytes that were appended or dropped.
    changed_bytes: u64,
    carried_bytes: u64,
    discarded_bytes: u64,
    since: Instant,
}

/// Whether a file may be deleted.
pub(super) enum Verdict {
    /// Yes, with these pending messages; `None` if they could not be counted in time.
    Delete(Option<PendingCounts>),
    /// Not known yet.
    Wait,
    /// No, because of these.
    Keep(PendingCounts),
}

impl PendingCounts {
    /// Adds messages of a kind.
    pub fn add(&mut self, kind: PendingKind, count: u64) {
        self.0[kind as usize] += count;
    }

    /// The number of messages of a kind.
    pub fn of(&self, kind: PendingKind) -> u64 {
        self.0[kind as usize]
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        *self == PendingCounts::default()
    }

    /// The name and the count of each kind.
    pub fn by_name(&self) -> impl Iterator<Item = (&'static str, u64)> {
        KIND_NAMES.into_iter().zip(self.0)
    }

    /// The names of the kinds that have messages.
    pub(super) fn kinds(&self) -> String {
        let names: Vec<_> = self.by_name().filter(|(_, count)| *count > 0).map(|(name, _)| name).collect();
        names.join(", ")
    }
}

impl fmt::Display for PendingCounts {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = self.by_name().filter(|(_, count)| *count > 0).map(|(name, count)| format!("{count} {name}"));
        out.write_str(&counts.collect::<Vec<_>>().join(", "))
    }
}

impl Default for PendingGuard {
    fn default() -> PendingGuard {
        PendingGuard {
            keeps: false.into(),
            wake: WakeHook::default(),
            state: Mutex::default(),
            carries_before: 0.into(),
            carried_bytes: 0.into(),
            dropped_bytes: 0.into(),
            discarded_bytes: 0.into(),
            deliveries_until: 0.into(),
            referenced_from: i64::MAX.into(),
            timer_count: 0.into(),
            copy_count: 0.into(),
        }
    }
}

impl PendingGuard {
    pub(crate) fn keeps(&self) -> bool {
        self.keeps.load(Ordering::Relaxed)
    }

    /// Opens an inquiry about the file that ends at `file_end`, unless there is one. Returns its age and its answer.
    pub(super) fn inquire(&self, file_end: i64) -> (Duration, Option<PendingCounts>) {
        let mut state = self.state.lock();
        if let Some(open) = state.open
            && open.file_end == file_end
        {
            return (open.since.elapsed(), open.answer);
        }

        state.open = Some(Open { file_end, since: Instant::now(), answer: None });
        drop(state);
        self.wake.call();
        (Duration::ZERO, None)
    }

    /// Ends the inquiry, and with it the carrying.
    pub(crate) fn withdraw(&self) {
        let mut state = self.state.lock();
        state.open = None;
        self.carries_before.store(0, Ordering::Release);
    }

    /// Decides about a file that is due. `may_lose` overrides [`PendingGuard::keeps`].
    pub(super) fn judge(&self, file_end: i64, may_lose: bool, is_full: bool) -> Verdict {
        if !self.keeps() {
            return Verdict::Delete(Some(PendingCounts::default()));
        }

        let (waited, answer) = self.inquire(file_end);
        match answer {
            Some(counts) if counts.is_empty() => Verdict::Delete(answer),
            Some(counts) if !may_lose => Verdict::Keep(counts),
            Some(_) if is_full || waited >= CARRY_WAIT_MAX => Verdict::Delete(answer),
            None if may_lose && waited >= ANSWER_WAIT_MAX => Verdict::Delete(None),
            _ => Verdict::Wait,
        }
    }

    /// Counts and reports the pending messages of a file that was deleted.
    pub(super) fn note_deleted(&self, path: &Path, lost: Option<PendingCounts>) {
        self.withdraw();
        let path = path.display();
        let Some(lost) = lost else {
            tracing::warn!(%path, "deleted a commit log file before its pending messages could be counted");
            return;
        };
        if lost.is_empty() {
            return;
        }

        for (sum, count) in self.state.lock().deleted.0.iter_mut().zip(lost.0) {
            *sum += count;
        }

        tracing::warn!(
            %path,
            pending = %lost,
            "deleted a commit log file with pending messages, because disk space is low and deleteBacklogWhenFull or \
             tieredStoreDeleteUnuploaded is true"
        );
    }

    /// Lets deliveries extend the log up to this offset, even if the disk is too full for producers.
    pub(super) fn allow_deliveries_until(&self, log_offset: i64) {
        self.deliveries_until.store(log_offset, Ordering::Relaxed);
    }

    pub(crate) fn note_dropped(&self, bytes: u64) {
        self.dropped_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn set_timer_count(&self, count: u64) {
        self.timer_count.store(count, Ordering::Relaxed);
    }

    /// The part of a disk that counts as used, because copies of the pending messages will need it.
    pub(super) fn headroom_ratio(&self, capacity_bytes: u64) -> f64 {
        let count = self.timer_count.load(Ordering::Relaxed) + self.copy_count.load(Ordering::Relaxed);
        count as f64 * GROWTH_BYTES / capacity_bytes.max(1) as f64
    }

    pub(crate) fn set_referenced_from(&self, log_offset: i64) {
        self.referenced_from.store(log_offset, Ordering::Release);
    }

    /// Whether an unacknowledged pop may have a message before this log offset.
    pub(super) fn is_referenced(&self, log_offset: i64) -> bool {
        self.referenced_from.load(Ordering::Acquire) < log_offset
    }
}

impl Preflight<'_> {
    /// Makes retention delete a file only when the [answer](Store::answer_inquiry) is that nothing in it is pending,
    /// and keep the entries of lite topics until [`Store::trim_lite_entries`] releases them.
    pub fn keep_pending(&self) {
        self.shared.clean.pending.keeps.store(true, Ordering::Relaxed);
    }
}

impl Store {
    /// Whether [`Preflight::keep_pending`] was called.
    pub fn keeps_pending(&self) -> bool {
        self.shared.clean.pending.keeps()
    }

    /// Makes retention open an inquiry before each deletion, and call `wake` then. Only the first call has an effect.
    pub fn on_inquiry(&self, wake: impl Fn() + Send + Sync + 'static) {
        self.shared.clean.pending.wake.register(wake);
    }

    /// The inquiry that needs an answer, or a better one.
    pub fn inquiry(&self) -> Option<Inquiry> {
        let shared = &*self.shared;
        let Open { file_end, answer, .. } = shared.clean.pending.state.lock().open?;
        let is_dispatched = shared.dispatched.value() >= file_end.min(self.log_max_offset());
        let needs_answer = answer.is_none_or(|counts| !counts.is_empty());
        if !is_dispatched || !needs_answer {
            return None;
        }
        Some(Inquiry { file_end, is_archived: shared.clean.limit.covers(file_end) })
    }

    /// Reports the pending messages of an inquiry's file. In a store that keeps them, "none" is final, so the records
    /// that replace them must already survive a power loss and an election.
    pub fn answer_inquiry(&self, inquiry: Inquiry, counts: PendingCounts) {
        let clean = &self.shared.clean;
        let mut state = clean.pending.state.lock();
        let Some(open) = &mut state.open else { return };
        let is_final = open.answer.is_some_and(|earlier| earlier.is_empty());
        if open.file_end != inquiry.file_end || is_final {
            return;
        }
        let earlier = open.answer.replace(counts);
        drop(state);

        if earlier.is_some() && counts.is_empty() {
            clean.is_urgent.store(true, Ordering::Release);
        }
        if earlier.is_none() || counts.is_empty() {
            self.shared.signals.maintainer.wake();
        }
    }

    /// Allows the pending messages of an inquiry's file to be carried forward, unless that would free nothing. Returns
    /// whether it does.
    pub fn begin_carrying(&self, inquiry: Inquiry) -> bool {
        let guard = &self.shared.clean.pending;
        let is_needed = self.shared.clean.limit.is_tiered() || self.disk_state().needs_space;
        let mut state = guard.state.lock();
        if !is_needed || state.open.is_none_or(|open| open.file_end != inquiry.file_end) {
            return false;
        }

        let now = Lap {
            log_end: self.log_max_offset(),
            changed_bytes: self.shared.appended_bytes.load(Ordering::Relaxed)
                + guard.dropped_bytes.load(Ordering::Relaxed),
            carried_bytes: guard.carried_bytes.load(Ordering::Relaxed),
            discarded_bytes: guard.discarded_bytes.load(Ordering::Relaxed),
            since: Instant::now(),
        };
        let lap = state.lap.get_or_insert(now);
        if inquiry.file_end > lap.log_end {
            let carried = now.carried_bytes - lap.carried_bytes;
            let changed = (now.changed_bytes - lap.changed_bytes).saturating_sub(carried);
            let others = changed + now.discarded_bytes.saturating_sub(lap.discarded_bytes);
            if others < carried / LAP_GAIN_DIVISOR && (others == 0 || lap.since.elapsed() < LAP_PAUSE) {
                return false;
            }
            *lap = now;
        }

        guard.carries_before.store(inquiry.file_end, Ordering::Release);
        true
    }

    /// The pending messages before this log offset are to be carried forward now; 0 if none are.
    pub fn carries_before(&self) -> i64 {
        self.shared.clean.pending.carries_before.load(Ordering::Acquire)
    }

    /// Appends the records that replace pending messages before [`Store::carries_before`]. They may use all of a full
    /// disk's reserve, because they free a file.
    pub fn append_carried(&self, staging: &mut Staging) {
        if !staging.is_empty() {
            self.append_to_reserve(staging);
            let bytes: usize = staging.appended().map(|put| put.bytes.len()).sum();
            self.shared.clean.pending.carried_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        }
    }

    /// Like [`Store::append`], for records that deliver stored messages. In a store that keeps pending messages, they may
    /// use half of a full disk's reserve: otherwise a disk that those have filled would stay full.
    pub fn append_due(&self, staging: &mut Staging) {
        let has_reserve = || self.due_bytes_left().is_some_and(|bytes| bytes > 0);
        if self.shared.clean.is_full() && !staging.is_empty() && has_reserve() {
            self.append_to_reserve(staging);
        } else {
            self.append(staging);
        }
    }

    /// How much the log may grow before [`Store::append_due`] fails too; `None` unless pending messages are kept.
    pub fn due_bytes_left(&self) -> Option<i64> {
        let guard = &self.shared.clean.pending;
        guard.keeps().then(|| guard.deliveries_until.load(Ordering::Relaxed).saturating_sub(self.log_max_offset()))
    }

    /// Reports how many half and delayed messages are pending, so that sends leave space for their copies.
    pub fn set_pending_counts(&self, counts: PendingCounts) {
        // A delayed message grows when it becomes a timer message, and then again as one.
        let count = counts.of(PendingKind::Half) + 2 * counts.of(PendingKind::Delayed);
        self.shared.clean.pending.copy_count.store(count, Ordering::Relaxed);
    }

    /// Reports the size of the pending messages that a purge, a deletion or a skip has ended. Carrying drops them, so
    /// their growth is worth another lap.
    pub fn set_discarded_bytes(&self, bytes: u64) {
        self.shared.clean.pending.discarded_bytes.store(bytes, Ordering::Relaxed);
    }

    /// The statistics of pending messages.
    pub fn pending_statistics(&self) -> PendingStatistics {
        let guard = &self.shared.clean.pending;
        let state = guard.state.lock();
        let blocking = state.open.and_then(|open| open.answer).unwrap_or_default();

        PendingStatistics {
            deleted: state.deleted,
            blocking,
            carried_bytes: guard.carried_bytes.load(Ordering::Relaxed),
        }
    }
}
