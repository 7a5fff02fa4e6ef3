//! Upper bounds for the arrival times of a delay level's messages, by the current clock.
//!
//! A delayed message is due at its store timestamp plus the delay. But store timestamps never decrease: after the clock
//! is set back they are ahead of it, even for new messages. The delay then counts from the time recorded here.

use std::collections::VecDeque;

/// Times are rounded up to this fraction of the delay, and at least to [`STEP_MS_MIN`].
const STEPS: i64 = 1024;
const STEP_MS_MIN: i64 = 100;

/// Both the ends and the times ascend, with at most one arrival for each step of the delay.
#[derive(Debug, Default)]
pub(super) struct Arrivals(VecDeque<Arrival>);

/// A queue end, and the time by which the queue had reached it.
#[derive(Debug)]
struct Arrival {
    end: i64,
    by_ms: i64,
}

impl Arrivals {
    /// Records that the messages before offset `end` have arrived.
    pub(super) fn note(&mut self, end: i64, now_ms: i64, delay_ms: i64) {
        let step_ms = (delay_ms / STEPS).max(STEP_MS_MIN);
        let by_ms = (now_ms / step_ms + 1).saturating_mul(step_ms);

        // Arrivals with later times were recorded before the clock was set back.
        let earlier_count = self.0.partition_point(|arrival| arrival.by_ms < by_ms);
        self.0.truncate(earlier_count);
        if self.0.back().is_none_or(|last| last.end < end) {
            self.0.push_back(Arrival { end, by_ms });
        }

        // Of the arrivals that are due, the last covers all.
        while self.0.get(1).is_some_and(|second| second.by_ms.saturating_add(delay_ms) <= now_ms) {
            self.0.pop_front();
        }
    }

    /// The time by which the message at `offset` had arrived; `None` if it is not recorded yet.
    pub(super) fn by_ms(&self, offset: i64) -> Option<i64> {
        let index = self.0.partition_point(|arrival| arrival.end <= offset);
        self.0.get(index).map(|arrival| arrival.by_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arrivals_keep_their_times_until_the_clock_goes_back_and_stay_few() {
        let mut arrivals = Arrivals::default();
        for (end, now_ms) in [(1, 5_010), (2, 5_250), (2, 5_900)] {
            arrivals.note(end, now_ms, 1_000);
        }
        assert_eq!([0, 1, 2].map(|offset| arrivals.by_ms(offset)), [Some(5_100), Some(5_300), None]);
        arrivals.note(2, 30, 1_000);
        assert_eq!([0, 1].map(|offset| arrivals.by_ms(offset)), [Some(100); 2]);
        (100..10_000).for_each(|number| arrivals.note(number, number, 1_000));
        assert!(arrivals.0.len() <= 12, "{arrivals:?}");
        assert_eq!(arrivals.by_ms(0), Some(8_900));
    }
}
