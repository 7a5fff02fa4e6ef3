//! Exponential backoff, for every retry loop of the servers and the client.

use std::time::Duration;

/// Delays that double from `min` to `max`, without jitter. The caller keeps the last delay or the number of failures,
/// so the bounds may change between two attempts. If `min` exceeds `max`, every delay is `max`.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    /// The first delay.
    pub min: Duration,
    /// The longest delay.
    pub max: Duration,
}

impl Backoff {
    /// The delay that follows `previous`. The one that follows zero is `min`.
    #[inline]
    pub fn after(self, previous: Duration) -> Duration {
        previous.saturating_mul(2).max(self.min).min(self.max)
    }

    /// The delay after `doublings` earlier ones, so `nth(0)` is `min`.
    #[inline]
    pub fn nth(self, doublings: u32) -> Duration {
        self.min.saturating_mul(2_u32.saturating_pow(doublings)).min(self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    const BACKOFF: Backoff = Backoff { min: ms(50), max: ms(300) };

    #[test]
    fn delays_double_up_to_the_maximum() {
        let mut delay = Duration::ZERO;
        for (doublings, expected) in (0..).zip([50, 100, 200, 300, 300].map(ms)) {
            delay = BACKOFF.after(delay);
            assert_eq!((delay, BACKOFF.nth(doublings)), (expected, expected));
        }
    }

    #[test]
    fn changed_bounds_apply_to_the_next_delay() {
        assert_eq!((BACKOFF.after(ms(1)), BACKOFF.after(ms(5_000))), (ms(50), ms(300)));
        let crossed = Backoff { max: ms(10), ..BACKOFF };
        assert_eq!((crossed.after(Duration::ZERO), crossed.nth(0)), (ms(10), ms(10)));
    }

    #[test]
    fn a_long_outage_does_not_overflow() {
        assert_eq!((BACKOFF.after(Duration::MAX), BACKOFF.nth(u32::MAX)), (ms(300), ms(300)));
        assert_eq!(Backoff { min: Duration::MAX, max: Duration::MAX }.nth(9), Duration::MAX);
    }
}
