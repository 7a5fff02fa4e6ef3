//! Decides how many messages a consumer pops.
//!
//! Large pops are cheap, but no other member of the group can have a message that waits here. So besides a message for
//! each handler, a consumer holds only as many as it has recently finished in a second.

use std::time::Duration;

use tokio::time::Instant;

/// The period over which finished messages are counted.
pub(super) const PERIOD: Duration = Duration::from_secs(1);

/// The configured limits.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    pub(super) concurrency: usize,
    pub(super) messages_max: usize,
    pub(super) bytes_max: usize,
}

/// The messages that were popped, and whose result the broker does not have yet.
pub(super) struct Window {
    limits: Limits,
    held_count: usize,
    held_bytes: usize,
    /// The mean size of the bodies of the last pop.
    usual_bytes: usize,
    period_start: Instant,
    finished_count: usize,
    previous_finished_count: usize,
}

impl Window {
    pub(super) fn new(limits: Limits, now: Instant) -> Window {
        Window {
            limits,
            held_count: 0,
            held_bytes: 0,
            usual_bytes: 0,
            period_start: now,
            finished_count: 0,
            previous_finished_count: 0,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.held_count == 0
    }

    /// Adds the messages of a pop, by the sizes of their bodies.
    pub(super) fn add(&mut self, sizes: impl ExactSizeIterator<Item = usize>) {
        let count = sizes.len();
        let bytes: usize = sizes.sum();
        self.held_count += count;
        self.held_bytes += bytes;
        self.usual_bytes = bytes.checked_div(count).unwrap_or(self.usual_bytes);
    }

    /// Removes a message that was handled.
    pub(super) fn finish(&mut self, bytes: usize, now: Instant) {
        self.begin_period(now);
        self.remove(bytes);
        self.finished_count += 1;
    }

    /// Removes a message that does not count for the pace.
    pub(super) fn remove(&mut self, bytes: usize) {
        self.held_count -= 1;
        self.held_bytes -= bytes;
    }

    /// Whether it holds more than slow handlers would have popped: a running and a waiting message for each.
    pub(super) fn has_surplus(&self) -> bool {
        self.held_count > self.limits.concurrency.saturating_mul(2)
    }

    /// How many messages to pop now. Unless a handler is free, that is none until half of the window is.
    pub(super) fn demand(&mut self, now: Instant) -> usize {
        self.begin_period(now);
        let Limits { concurrency, messages_max, bytes_max } = self.limits;
        let recent_count = self.finished_count.max(self.previous_finished_count);
        let size = concurrency.saturating_add(recent_count).min(messages_max);
        let has_idle_handler = self.held_count < concurrency;
        if self.held_bytes >= bytes_max || (!has_idle_handler && self.held_count > size / 2) {
            return 0;
        }

        let fitting_count = (bytes_max - self.held_bytes).div_ceil(self.usual_bytes.max(1));
        size.saturating_sub(self.held_count).min(fitting_count)
    }

    /// Begins the next period if the current one has ended.
    fn begin_period(&mut self, now: Instant) {
        let age = now - self.period_start;
        if age < PERIOD {
            return;
        }

        self.previous_finished_count = if age < 2 * PERIOD { self.finished_count } else { 0 };
        self.finished_count = 0;
        self.period_start = now;
    }
}

#[cfg(test)]
mod tests {
    use std::iter::repeat_n;

    use super::*;

    const LIMITS: Limits = Limits { concurrency: 20, messages_max: 2048, bytes_max: 100 << 20 };

    /// Pops and finishes messages of this size, and returns the size of each pop.
    fn pops(window: &mut Window, count: usize, bytes: usize, now: Instant) -> Vec<usize> {
        let pop = |_| {
            let demand = window.demand(now);
            window.add(repeat_n(bytes, demand));
            assert_eq!(window.demand(now), 0);
            for _ in 0..demand {
                window.finish(bytes, now);
            }
            demand
        };
        (0..count).map(pop).collect()
    }

    #[test]
    fn pops_grow_with_the_pace_of_the_handlers_and_shrink_with_it() {
        let now = Instant::now();
        let mut window = Window::new(LIMITS, now);
        assert_eq!(pops(&mut window, 9, 100, now), [20, 40, 80, 160, 320, 640, 1280, 2048, 2048]);
        assert_eq!([1, 2].map(|seconds| window.demand(now + seconds * PERIOD)), [2048, 20]);
    }

    #[test]
    fn a_free_handler_gets_a_message_at_once() {
        let now = Instant::now();
        let mut window = Window::new(LIMITS, now);
        window.add(repeat_n(100, 20));
        window.finish(100, now);
        assert_eq!(window.demand(now + 2 * PERIOD), 1);
    }

    #[test]
    fn large_messages_make_smaller_pops() {
        let now = Instant::now();
        let mut window = Window::new(LIMITS, now);
        window.add(repeat_n(4 << 20, 1));
        window.finish(4 << 20, now);
        assert_eq!(pops(&mut window, 3, 4 << 20, now), [21, 25, 25]);
    }
}
