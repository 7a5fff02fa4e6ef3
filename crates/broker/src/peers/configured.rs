//! The broker as a member of a group with configured roles. A slave of an elected master records its divergence here too.

use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use tokio::sync::Notify;

#[derive(Default)]
pub(crate) struct Configured {
    wait: Mutex<Option<Wait>>,
    /// A slave has told this master that it has more.
    pub(crate) is_outdone: AtomicBool,
    /// An operator has told this master to do without that.
    pub(crate) has_given_up_copying: AtomicBool,
    /// The directory of saved tails and tables is not empty.
    pub(crate) has_saved_data: AtomicBool,
    /// Tells the process to restart this slave, and to save its whole store there.
    pub(crate) start_over: Notify,
}

/// Why a master does not lead, or a slave does not follow.
#[derive(Clone)]
pub(crate) struct Wait {
    pub(crate) reason: String,
    /// What is given up if an operator ends the wait; `None` if nobody can.
    pub(crate) loss: Option<&'static str>,
    is_forced: bool,
}

impl Configured {
    pub(crate) fn wait(&self) -> Option<Wait> {
        self.wait.lock().clone()
    }

    /// Records a wait. Returns `false` if an operator has accepted its loss.
    pub(crate) fn must_wait(&self, reason: &str, loss: Option<&'static str>) -> bool {
        let mut wait = self.wait.lock();
        let is_forced = wait.as_ref().is_some_and(|wait| wait.is_forced && wait.loss == loss);
        *wait = Some(Wait { reason: reason.to_owned(), loss, is_forced });
        !is_forced
    }

    /// Accepts the loss of the present wait.
    pub(crate) fn force(&self) {
        self.wait.lock().iter_mut().for_each(|wait| wait.is_forced = wait.loss.is_some());
    }

    /// Returns whether an operator has ended it.
    pub(crate) fn end_wait(&self) -> bool {
        self.wait.lock().take().is_some_and(|wait| wait.is_forced)
    }
}
