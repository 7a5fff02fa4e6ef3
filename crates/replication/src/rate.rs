//! Measures and limits the bytes transferred per second.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

const WINDOW: Duration = Duration::from_secs(1);

/// Byte counts of the current and the previous second.
#[derive(Debug, Default)]
pub(crate) struct Rate(Mutex<Windows>);

#[derive(Debug, Default)]
struct Windows {
    started_at: Option<Instant>,
    bytes: u64,
    previous_bytes: u64,
}

impl Rate {
    /// Counts transferred bytes.
    pub(crate) fn add(&self, bytes: u64) {
        let mut windows = self.0.lock();
        windows.advance(Instant::now());
        windows.bytes += bytes;
    }

    /// Bytes of the last whole second.
    pub(crate) fn per_second(&self) -> u64 {
        let mut windows = self.0.lock();
        windows.advance(Instant::now());
        windows.previous_bytes
    }

    /// How long to wait in order to stay within `max` bytes per second.
    pub(crate) fn pause(&self, max: u64) -> Option<Duration> {
        let mut windows = self.0.lock();
        let now = Instant::now();
        windows.advance(now);
        if windows.bytes < max {
            return None;
        }

        let window_end = windows.started_at? + WINDOW;
        Some(window_end.saturating_duration_since(now))
    }
}

impl Windows {
    fn advance(&mut self, now: Instant) {
        let started_at = *self.started_at.get_or_insert(now);
        let passed = now.saturating_duration_since(started_at);
        if passed >= WINDOW {
            // A window that ended more than a second ago is stale.
            self.previous_bytes = if passed < 2 * WINDOW { self.bytes } else { 0 };
            self.bytes = 0;
            self.started_at = Some(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn traffic_over_the_limit_waits_for_the_next_second() {
        let rate = Rate::default();
        rate.add(10);
        assert_eq!(rate.pause(11), None);
        rate.add(1);
        assert!(rate.pause(11).is_some_and(|pause| pause <= WINDOW));
        assert_eq!(rate.per_second(), 0, "the second is not over");
    }
}
