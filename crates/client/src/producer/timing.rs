//! The time limits of a send.

use std::time::Duration;

use tokio::time::Instant;

use super::ProducerSettings;

/// When a send and its current attempt began, and when they time out.
#[derive(Clone, Copy)]
pub(super) struct Timing {
    pub(super) timeout: Duration,
    try_timeout: Duration,
    pub(super) began: Instant,
    pub(super) attempt_began: Instant,
    pub(super) deadline: Instant,
}

impl Timing {
    /// The timing of a send that begins now.
    pub(super) fn start(settings: &ProducerSettings, timeout: Duration) -> Timing {
        let now = Instant::now();
        Timing { timeout, try_timeout: settings.try_timeout, began: now, attempt_began: now, deadline: now + timeout }
    }

    /// Gives a waiting message its whole timeout again, counted from `start`.
    pub(super) fn restart(&mut self, start: Instant) {
        self.attempt_began = start;
        self.deadline = start + self.timeout;
    }

    pub(super) fn attempt_timeout(&self) -> Duration {
        self.deadline.saturating_duration_since(self.attempt_began).min(self.try_timeout)
    }

    /// When the current attempt times out.
    pub(super) fn expiry(&self) -> Instant {
        self.attempt_began + self.attempt_timeout()
    }
}
