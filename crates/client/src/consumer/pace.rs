//! Paces pulls at high message rates.
//!
//! A long poll returns as soon as one message arrives, and the next pull returns what arrived in between. Each round
//! trip then carries one or two messages, and its request, response and wakeups cost several times as much as the
//! messages do. A busy consumer therefore waits briefly after draining a queue, so that the next pull returns a batch.
//! At low rates it pulls immediately, so that a long poll is waiting for the next message. It never waits while there
//! is a backlog, so pacing does not limit throughput.
//!
//! RocketMQ gets the same effect in the broker, which wakes long polls up to a millisecond late.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Sleeping this long waits for the next millisecond tick of the runtime's timer. All queues of a consumer resume on
/// the same tick, so their pulls are written together.
pub(super) const PAUSE: Duration = Duration::from_nanos(1);

/// The rate across all queues, in messages per millisecond, at which pacing starts. Without pacing there are up to
/// about ten round trips per millisecond, and below that rate each message has its own. A 1 ms pause saves half of the
/// round trips at this threshold, and seven of eight at 8,000 messages per second.
const STREAM_PER_MS: u128 = 2;

/// The minimum measurement window. It is long enough to ignore short bursts, and short enough to follow changes in the
/// rate quickly.
const WINDOW: Duration = Duration::from_millis(50);

/// Measures a consumer's message rate.
pub(super) struct Pace {
    state: Mutex<State>,
}

struct State {
    /// The start of the current window.
    since: Instant,
    /// The messages received in the current window.
    received: u128,
    /// Whether the previous window reached the threshold.
    is_streaming: bool,
}

impl Pace {
    pub(super) fn new(now: Instant) -> Pace {
        Pace { state: Mutex::new(State { since: now, received: 0, is_streaming: false }) }
    }

    /// Records a pull response, and returns whether to pause before the next pull of that queue.
    pub(super) fn note(&self, messages: usize, has_more: bool, now: Instant) -> bool {
        let mut state = self.state.lock();
        state.received += messages as u128;
        let span = now.saturating_duration_since(state.since);
        if span >= WINDOW {
            state.is_streaming = state.received * 1000 >= STREAM_PER_MS * span.as_micros();
            (state.since, state.received) = (now, 0);
        }
        state.is_streaming && !has_more && messages > 0
    }
}

/// The shortest pause after an empty response.
const EMPTY_PAUSE_MIN: Duration = Duration::from_millis(1);
/// The longest pause after an empty response. A pull that took longer than this needs none.
const EMPTY_PAUSE_MAX: Duration = Duration::from_millis(20);

/// Prevents a busy loop if a broker neither suspends the pulls of a queue nor advances their offset.
///
/// A pause delays the next message, so a single empty response causes none.
#[derive(Default)]
pub(crate) struct EmptyPulls {
    next_pause: Duration,
}

impl EmptyPulls {
    /// Records a response, and waits if it is one of a series of immediate empty ones.
    pub(crate) async fn back_off(&mut self, has_advanced: bool, took: Duration) {
        let pause = std::mem::take(&mut self.next_pause);
        if has_advanced || took >= EMPTY_PAUSE_MAX {
            return;
        }
        self.next_pause = (pause * 2).clamp(EMPTY_PAUSE_MIN, EMPTY_PAUSE_MAX);
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The time from a request to its response, and from a message's arrival to the response of a waiting long poll.
    const ROUND_TRIP: Duration = Duration::from_micros(80);
    const TICK: Duration = Duration::from_millis(1);
    const PULL_BATCH: usize = 32;

    /// The result of a simulation.
    struct Outcome {
        messages: usize,
        pulls: usize,
        latest: Duration,
    }

    /// Simulates consuming messages that arrive at these times, distributed round-robin over `queues` queues.
    fn consume(arrivals: &[Duration], queues: usize) -> Outcome {
        let start = Instant::now();
        let pace = Pace::new(start);
        let mut outcome = Outcome { messages: arrivals.len(), pulls: 0, latest: Duration::ZERO };
        let queues: Vec<Vec<Duration>> =
            (0..queues).map(|queue| arrivals.iter().skip(queue).step_by(queues).copied().collect()).collect();
        // For each queue: the number of messages consumed, and when the next pull is sent.
        let mut cursors = vec![(0, Duration::ZERO); queues.len()];
        let reads_at = |queue: usize, (taken, leaves): (usize, Duration)| {
            // The pull is suspended until a message arrives.
            queues[queue].get(taken).map(|arrival| leaves.max(*arrival) + ROUND_TRIP / 2)
        };
        while let Some((read_at, queue)) =
            (0..cursors.len()).filter_map(|queue| Some((reads_at(queue, cursors[queue])?, queue))).min()
        {
            let (taken, _) = cursors[queue];
            let arrived = queues[queue].partition_point(|arrival| *arrival <= read_at);
            let end = arrived.min(taken + PULL_BATCH);
            let now = read_at + ROUND_TRIP / 2;
            outcome.pulls += 1;
            outcome.latest = outcome.latest.max(now - queues[queue][taken]);
            let leaves = match pace.note(end - taken, end < arrived, start + now) {
                true => TICK * (now.as_millis() as u32 + 1),
                false => now,
            };
            cursors[queue] = (end, leaves);
        }
        outcome
    }

    fn stream(per_second: u32, messages: u32) -> Vec<Duration> {
        (0..messages).map(|number| Duration::from_secs(1) * number / per_second).collect()
    }

    #[test]
    fn low_rates_are_not_paced() {
        for (per_second, queues) in [(1, 1), (1000, 1), (1900, 1), (1900, 4), (1900, 16)] {
            let outcome = consume(&stream(per_second, 5000), queues);
            assert_eq!(outcome.latest, ROUND_TRIP, "{per_second} a second of {queues} queues");
            assert_eq!(outcome.pulls, outcome.messages, "{per_second} a second of {queues} queues");
        }
    }

    #[test]
    fn high_rates_are_batched_with_about_one_tick_of_latency() {
        for (per_second, queues, least) in [
            (2_500, 1, 2),
            (10_000, 1, 7),
            (12_500, 1, 9),
            (50_000, 1, 20),
            (50_000, 4, 9),
            (50_000, 16, 2),
            (300_000, 1, 25),
            (300_000, 4, 15),
        ] {
            let outcome = consume(&stream(per_second, 100_000), queues);
            let batch = outcome.messages / outcome.pulls;
            assert!(batch >= least, "{batch} a pull, {per_second} a second of {queues} queues");
            assert!(
                outcome.latest <= TICK + ROUND_TRIP * 4,
                "{:?} late, {per_second} a second of {queues} queues",
                outcome.latest
            );
        }
    }

    #[test]
    fn short_bursts_are_not_paced() {
        // Bursts of 30 arrivals, 20 µs apart, every quarter of a second.
        let bursts = (0..100).flat_map(|burst| (0..30).map(move |number| (burst, number)));
        let arrivals: Vec<Duration> =
            bursts.map(|(burst, number)| TICK * 250 * burst + Duration::from_micros(20) * number).collect();
        assert!(consume(&arrivals, 1).latest <= ROUND_TRIP * 2);
    }

    #[test]
    fn a_backlog_is_fetched_without_a_pause() {
        let outcome = consume(&vec![Duration::ZERO; 320_000], 4);
        assert_eq!(outcome.pulls, 10_000);
        assert_eq!(outcome.latest, ROUND_TRIP * 2500);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_series_of_immediate_empty_responses_causes_pauses() {
        let mut pulls = EmptyPulls::default();
        let mut pause_ms = async |has_advanced, took| {
            let began = Instant::now();
            pulls.back_off(has_advanced, took).await;
            began.elapsed().as_millis()
        };
        for (has_advanced, took) in [(true, ROUND_TRIP), (false, EMPTY_PAUSE_MAX), (true, ROUND_TRIP)] {
            assert_eq!(pause_ms(has_advanced, took).await, 0);
            for expected in [0, 1, 2, 4, 8, 16, 20, 20] {
                assert_eq!(pause_ms(false, ROUND_TRIP).await, expected);
            }
        }
    }

    #[test]
    fn pacing_stops_when_the_rate_drops() {
        let start = Instant::now();
        let pace = Pace::new(start);
        assert!(pace.note(1000, false, start + WINDOW));
        assert!(!pace.note(32, true, start + WINDOW), "there is more");
        assert!(!pace.note(0, false, start + WINDOW), "the long poll returned nothing");
        assert!(!pace.note(1, false, start + WINDOW * 3));
    }
}
