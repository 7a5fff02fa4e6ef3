//! How long a controller may take to respond before it counts as out of contact.
//!
//! A short timeout replaces a frozen leader soon, but on a starved machine no leader would last. So the timeout grows
//! after slow responses, and shrinks again. A crash is noticed at once in any case, because its connections close.

use std::time::Duration;

use tokio::time::Instant;

const TIMEOUT_MIN: Duration = Duration::from_millis(800);
const TIMEOUT_MAX: Duration = Duration::from_secs(8);
/// The timeout is halved after this time without a slow response, but stays twice as long as the last poll.
const QUIET_PERIOD: Duration = Duration::from_secs(30);

pub(super) struct PollTimeout {
    value: Duration,
    changed_at: Instant,
}

impl PollTimeout {
    pub(super) fn new(now: Instant) -> PollTimeout {
        PollTimeout { value: TIMEOUT_MIN, changed_at: now }
    }

    pub(super) fn get(&self) -> Duration {
        self.value
    }

    /// Records how long a slow first contact took, or a later poll with or without a response.
    pub(super) fn record(&mut self, elapsed: Duration, now: Instant) {
        let needed = (2 * elapsed.min(self.value)).min(TIMEOUT_MAX);
        if needed >= self.value {
            *self = PollTimeout { value: needed, changed_at: now };
        } else if now >= self.changed_at + QUIET_PERIOD {
            *self = PollTimeout { value: (self.value / 2).max(needed).max(TIMEOUT_MIN), changed_at: now };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_grows_with_slow_responses_and_shrinks_in_quiet_periods() {
        let start = Instant::now();
        let mut timeout = PollTimeout::new(start);
        let polls = [(200, 0), (500, 1), (60_000, 2), (9000, 3), (9000, 4), (9000, 5), (200, 34), (200, 35), (200, 65)];
        let values = polls.map(|(elapsed_ms, at_s)| {
            timeout.record(Duration::from_millis(elapsed_ms), start + Duration::from_secs(at_s));
            timeout.get().as_millis()
        });
        assert_eq!(values, [800, 1000, 2000, 4000, 8000, 8000, 8000, 4000, 2000]);
    }
}
