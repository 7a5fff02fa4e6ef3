//! Decides when a stalled broker loses its role, in DLedger mode and in controller mode.
//!
//! A stalled master hands over to a member that can write. If all disks are slow, each member would look healthy
//! between two of its syncs, or while it has nothing to write. The master role would then move from member to member
//! forever. So after a stall, a slave counts as unable to write until it has probed its disk for a while without
//! stalling again.

use std::time::Duration;

use tokio::time::Instant;

/// Work that has waited this long is a stall. By default, sends time out then, and a silent master is replaced.
const STALL_MIN: Duration = Duration::from_secs(3);
/// How long a broker is recovering after a stall. This is longer than it takes to notice the next stall.
const RECOVERY: Duration = Duration::from_secs(6);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Health {
    Healthy,
    /// A recovering master keeps its role. A recovering slave is elected only if no healthy member can be.
    Recovering,
    Stalled,
}

/// Remembers a broker's last stall.
#[derive(Default)]
pub(crate) struct Stalls {
    recovers_until: Option<Instant>,
}

impl Stalls {
    /// `waited` is how long the broker's oldest unfinished work has waited. Call this several times a second.
    pub(crate) fn assess(&mut self, waited: Duration, now: Instant) -> Health {
        if waited >= STALL_MIN {
            self.recovers_until = Some(now + RECOVERY);
            Health::Stalled
        } else if self.recovers_until.is_some_and(|until| now < until) {
            Health::Recovering
        } else {
            Health::Healthy
        }
    }
}
