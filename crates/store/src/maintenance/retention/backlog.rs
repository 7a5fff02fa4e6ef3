//! Retention deletes a log file only when no consumer group needs it any more, or its backlog is in side logs.
//!
//! Only the broker knows the groups. So a store that [keeps backlogs](Preflight::keep_backlogs) offers it each
//! [`DueFile`], and waits for the decision. A release is used at once or not at all, and no seek can come between the
//! broker's look at the offsets and the deletion.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};

use crate::base::wake_hook::WakeHook;
use crate::startup::preflight::Preflight;
use crate::store::Store;

/// The oldest log file, when nothing but its backlog keeps it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DueFile {
    /// The log offset at which it ends.
    pub end: i64,
    /// When it was last written.
    pub modified_ms: i64,
}

/// What retention has last measured of the log's disks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskState {
    /// The space that is used or available.
    pub capacity_bytes: u64,
    /// The space that any program uses.
    pub used_bytes: u64,
    /// The space that the commit log and the side logs may take together before it counts as scarce.
    pub allowed_bytes: u64,
    /// The same, if the other files are a broker's that deletes them until it has half of the space.
    pub shared_allowed_bytes: u64,
    /// How much the usage may grow before the disk is about to reject all messages.
    pub margin_bytes: u64,
    /// Whether the usage is above `diskMaxUsedSpaceRatio`.
    pub needs_space: bool,
    /// Whether it is above `diskSpaceCleanForciblyRatio`.
    pub is_scarce: bool,
}

/// How many seeks had ended at some moment. What was concluded from the offsets after that holds until the next one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SeekCount(u64);

/// Keeps messages from being deleted while a group's offsets are moved; see [`Store::begin_seek`].
pub struct Seek<'a> {
    guard: &'a BacklogGuard,
    _excluding_deletions: RwLockReadGuard<'a, ()>,
}

/// Retention's side of the exchange.
#[derive(Default)]
pub(crate) struct BacklogGuard {
    keeps: AtomicBool,
    /// Wakes the thread that decides.
    wake: WakeHook,
    offer: Mutex<Option<Offer>>,
    /// Read by seeks, and written by deletions.
    seeking: RwLock<()>,
    seek_count: AtomicU64,
    pub(super) disk: Mutex<DiskState>,
}

#[derive(Clone, Copy)]
struct Offer {
    file: DueFile,
    decision: Option<Decision>,
}

#[derive(Clone, Copy)]
enum Decision {
    Release(SeekCount),
    Keep,
}

/// Whether a file may be deleted.
pub(super) enum BacklogVerdict<'a> {
    /// Yes, while this excludes seeks.
    Delete(Option<RwLockWriteGuard<'a, ()>>),
    Wait,
    Keep,
}

impl Drop for Seek<'_> {
    fn drop(&mut self) {
        self.guard.seek_count.fetch_add(1, Ordering::AcqRel);
    }
}

impl BacklogGuard {
    /// Offers a file, and takes the decision if there is one.
    pub(super) fn judge(&self, file: DueFile) -> BacklogVerdict<'_> {
        if !self.keeps.load(Ordering::Relaxed) {
            return BacklogVerdict::Delete(None);
        }

        let earlier = self.offer.lock().replace(Offer { file, decision: None });
        match earlier {
            Some(Offer { file: decided, decision: Some(decision) }) if decided.end == file.end => {
                let verdict = self.verdict(decision);
                if !matches!(verdict, BacklogVerdict::Wait) {
                    *self.offer.lock() = None;
                    return verdict;
                }
            }
            Some(Offer { file: offered, .. }) if offered.end == file.end => return BacklogVerdict::Wait,
            _ => {}
        }

        self.wake();
        BacklogVerdict::Wait
    }

    fn verdict(&self, decision: Decision) -> BacklogVerdict<'_> {
        match decision {
            Decision::Keep => BacklogVerdict::Keep,
            Decision::Release(seeks) => match self.exclude_seeks_since(seeks) {
                Some(excluding) => BacklogVerdict::Delete(Some(excluding)),
                None => BacklogVerdict::Wait,
            },
        }
    }

    /// Ends the offer, so that a later one needs a new decision.
    pub(super) fn withdraw(&self) {
        *self.offer.lock() = None;
    }

    pub(super) fn wake(&self) {
        self.wake.call();
    }

    /// See [`Store::begin_seek`].
    pub(crate) fn begin_seek(&self) -> Seek<'_> {
        Seek { guard: self, _excluding_deletions: self.seeking.read() }
    }

    /// Keeps seeks from beginning. `None` if one is running, or has ended since `seeks`.
    pub(crate) fn exclude_seeks_since(&self, seeks: SeekCount) -> Option<RwLockWriteGuard<'_, ()>> {
        let excluding = self.seeking.try_write()?;
        (self.seek_count.load(Ordering::Acquire) == seeks.0).then_some(excluding)
    }
}

impl Preflight<'_> {
    /// Makes retention delete a file only after [`Store::release_file`].
    pub fn keep_backlogs(&self) {
        self.shared.clean.backlog.keeps.store(true, Ordering::Relaxed);
    }
}

impl Store {
    /// Makes retention call `wake` when a file is due, and after it was deleted. Only the first call has an effect.
    pub fn on_due_file(&self, wake: impl Fn() + Send + Sync + 'static) {
        self.shared.clean.backlog.wake.register(wake);
    }

    /// The file that needs a decision.
    pub fn due_file(&self) -> Option<DueFile> {
        let offer = (*self.shared.clean.backlog.offer.lock())?;
        let is_dispatched = self.shared.dispatched.value() >= offer.file.end.min(self.log_max_offset());
        (offer.decision.is_none() && is_dispatched).then_some(offer.file)
    }

    /// Lets retention delete the file. `seeks` was taken before the offsets were read.
    pub fn release_file(&self, file: DueFile, seeks: SeekCount) {
        self.decide(file, Decision::Release(seeks));
    }

    /// Ends the round of deletions. The next one offers the file again.
    pub fn keep_file(&self, file: DueFile) {
        self.decide(file, Decision::Keep);
    }

    fn decide(&self, file: DueFile, decision: Decision) {
        if let Some(offer) = &mut *self.shared.clean.backlog.offer.lock()
            && offer.file.end == file.end
        {
            offer.decision = Some(decision);
        }
        self.shared.signals.maintainer.wake();
    }

    /// See [`SeekCount`].
    pub fn seek_count(&self) -> SeekCount {
        SeekCount(self.shared.clean.backlog.seek_count.load(Ordering::Acquire))
    }

    /// Called before a group is moved to messages that it may not have needed so far. Those that exist now stay until the
    /// result is dropped, and until the broker has seen the new offsets. Waits for a deletion in progress.
    pub fn begin_seek(&self) -> Seek<'_> {
        self.shared.clean.backlog.begin_seek()
    }

    /// Runs `conclude` while no seek can begin, unless one is running or has ended since `seeks`.
    pub fn unless_sought_since(&self, seeks: SeekCount, conclude: impl FnOnce()) {
        if let Some(_excluding_seeks) = self.shared.clean.backlog.exclude_seeks_since(seeks) {
            conclude();
        }
    }

    /// What retention has last measured. Does not wait for the disk.
    pub fn disk_state(&self) -> DiskState {
        *self.shared.clean.backlog.disk.lock()
    }
}
