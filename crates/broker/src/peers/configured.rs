//! The broker as a member of a group with configured roles. A slave of an elected master records its divergence here too.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::callbacks::Callbacks;
use super::other_masters::OtherMasters;
use crate::core::obstacle::{Loss, Obstacle};

#[derive(Default)]
pub(crate) struct Configured {
    wait: Mutex<Option<Wait>>,
    /// The end of this slave's log when it last found a gap before its master's log that it could not skip.
    gap_start: Mutex<Option<i64>>,
    /// At its last promotion, this broker had all of a demoted master's log, which ended here.
    pub(crate) handed_over_end: Mutex<Option<i64>>,
    /// A slave has told this master that the slave has more.
    pub(crate) is_outdone: AtomicBool,
    /// An operator has told this master to do without what only a slave has.
    pub(crate) has_given_up_copying: AtomicBool,
    /// An operator has promoted this broker since the process started.
    pub(crate) was_promoted: AtomicBool,
    /// An operator has accepted in advance each loss that this rejoining standby saves.
    pub(crate) consents_to_saving: AtomicBool,
    /// The directory of saved tails and tables is not empty.
    pub(crate) has_saved_data: AtomicBool,
    /// Tells the process to restart this slave, and to save its whole store there.
    pub(crate) start_over: Notify,
    pub(crate) other_masters: OtherMasters,
    pub(crate) callbacks: Callbacks,
}

/// An obstacle at which a task waits.
struct Wait {
    obstacle: Obstacle,
    /// An operator has accepted the obstacle's loss.
    is_forced: bool,
}

impl Configured {
    /// Why this master does not lead, or this slave does not follow.
    pub(crate) fn wait(&self) -> Option<Obstacle> {
        self.wait.lock().as_ref().map(|wait| wait.obstacle.clone())
    }

    /// Records a wait. Returns `false` if an operator has accepted its loss.
    pub(crate) fn must_wait(&self, obstacle: Obstacle) -> bool {
        let mut wait = self.wait.lock();
        let was_forced =
            wait.as_ref().is_some_and(|wait| wait.is_forced && wait.obstacle.remedy() == obstacle.remedy());
        let is_saved = obstacle.remedy().loss().is_some_and(|loss| loss.is_saved());
        let is_forced = was_forced || (is_saved && self.consents_to_saving.load(Ordering::Relaxed));

        *wait = Some(Wait { obstacle, is_forced });
        !is_forced
    }

    /// Accepts the loss of the present wait, if that is still the loss which the operator was shown.
    pub(crate) fn accept(&self, loss: &Loss) {
        if let Some(wait) = &mut *self.wait.lock() {
            wait.is_forced = wait.obstacle.remedy().loss().as_ref() == Some(loss);
        }
    }

    /// Ends the wait, and returns whether an operator had accepted its loss.
    pub(crate) fn end_wait(&self) -> bool {
        self.wait.lock().take().is_some_and(|wait| wait.is_forced)
    }

    /// Records that the slave cannot continue after `log_end`. Returns whether this gap is new.
    pub(crate) fn note_gap_after(&self, log_end: i64) -> bool {
        self.gap_start.lock().replace(log_end) != Some(log_end)
    }

    pub(crate) fn has_gap_after(&self, log_end: i64) -> bool {
        *self.gap_start.lock() == Some(log_end)
    }
}
