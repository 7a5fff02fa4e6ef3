//! The bucket's clock. A message expires only when it is old enough by both this clock and the broker's.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::Host;
use super::shared::Shared;
use crate::Result;
use crate::bucket::Bucket;

/// Clocks that differ by less than this agree.
const TOLERANCE_MS: i64 = 60_000;
/// How often the clock is read, and its time persisted.
const INTERVAL: Duration = Duration::from_secs(600);
/// The shortest time between two attempts to read it.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The same for a broker that may not write, while it has no reading.
const OBSERVE_INTERVAL_MIN: Duration = Duration::from_secs(5);

/// Between two readings, this clock advances with the monotonic clock, which cannot be set.
pub(super) struct BucketClock {
    state: Mutex<State>,
    /// Expiry goes no further than this time. Until the first reading, it is the persisted one.
    limit_ms: AtomicI64,
}

#[derive(Default)]
struct State {
    reading: Option<Reading>,
    attempted: Option<Instant>,
    disagrees: bool,
}

#[derive(Clone, Copy)]
struct Reading {
    bucket_ms: i64,
    at: Instant,
    /// How far the broker's clock was ahead; `None` if `bucket_ms` is only a lower bound.
    skew_ms: Option<i64>,
}

impl Reading {
    fn now_ms(self) -> i64 {
        self.bucket_ms.saturating_add(self.at.elapsed().as_millis() as i64)
    }

    /// Whether the reading is exact and recent. It ages sooner if the broker's clock has jumped since.
    fn is_valid(self, host: &dyn Host) -> bool {
        let skew_now_ms = host.now_ms().saturating_sub(self.now_ms());
        let Some(skew_ms) = self.skew_ms else { return false };

        let has_jumped = skew_ms.abs_diff(skew_now_ms) > TOLERANCE_MS as u64;
        let valid_for = if has_jumped { INTERVAL_MIN } else { INTERVAL };
        self.at.elapsed() < valid_for
    }
}

impl BucketClock {
    pub(super) fn new(persisted_ms: i64) -> BucketClock {
        BucketClock { state: Mutex::default(), limit_ms: AtomicI64::new(persisted_ms) }
    }

    /// A time that the bucket has reached, if its clock was read since the start.
    pub(super) fn reached_ms(&self) -> Option<i64> {
        self.state.lock().reading.map(Reading::now_ms)
    }

    /// The later of the two clocks' times. A delay counts from it, so that a clock that is behind does not cut it short.
    pub(super) fn latest_ms(&self, host: &dyn Host) -> i64 {
        self.reached_ms().unwrap_or(i64::MIN).max(host.now_ms())
    }

    /// The time with which reads compare the age of messages.
    pub(super) fn expiry_now_ms(&self, host: &dyn Host) -> i64 {
        host.now_ms().min(self.limit_ms.load(Ordering::Relaxed))
    }
}

/// Lets expiry advance, in the store too. Uses only the local disk.
pub(super) fn advance(shared: &Shared, host: &dyn Host) {
    let clock = &shared.clock;
    if let Some(reached_ms) = clock.reached_ms() {
        clock.limit_ms.store(reached_ms.saturating_add(TOLERANCE_MS), Ordering::Relaxed);
        // The follower repeats the write, and reports its error.
        let _ = shared.local.update(|state| {
            if u128::from(state.bucket_time_ms.abs_diff(reached_ms)) >= INTERVAL.as_millis() {
                state.bucket_time_ms = reached_ms;
            }
        });
    }
    host.store().set_expiry_limit(clock.limit_ms.load(Ordering::Relaxed));
}

/// Reads the clock by writing the probe, at intervals and after a jump of the broker's clock.
pub(super) fn measure(shared: &Shared, host: &dyn Host) -> Result<()> {
    if shared.clock.state.lock().reading.is_some_and(|reading| reading.is_valid(host)) {
        return Ok(());
    }

    // A full bucket rejects the write, and still needs expiry.
    let bucket_ms = shared.bucket.block_on(shared.bucket.server_time_ms()).inspect_err(|_| observe(shared, host))?;
    let skew_ms = host.now_ms().saturating_sub(bucket_ms);
    let disagrees = skew_ms.unsigned_abs() > TOLERANCE_MS as u64;

    let mut state = shared.clock.state.lock();
    state.reading = Some(Reading { bucket_ms, at: Instant::now(), skew_ms: Some(skew_ms) });
    let disagreed = std::mem::replace(&mut state.disagrees, disagrees);
    if disagrees && !disagreed {
        tracing::warn!(
            "the clock of this machine is {} s {} that of {}; messages expire only when they are old enough by both. \
             Correct the wrong clock",
            skew_ms.unsigned_abs() / 1000,
            if skew_ms > 0 { "ahead of" } else { "behind" },
            shared.bucket.url(),
        );
    } else if disagreed && !disagrees {
        tracing::info!("the clock of this machine agrees with that of the bucket again");
    }
    drop(state);

    advance(shared, host);
    Ok(())
}

/// Takes the time at which a master last wrote the probe for a lower bound. This needs no permission to write.
pub(super) fn observe(shared: &Shared, host: &dyn Host) {
    {
        let mut state = shared.clock.state.lock();
        let interval = if state.reading.is_some() { INTERVAL } else { OBSERVE_INTERVAL_MIN };
        if state.attempted.is_some_and(|at| at.elapsed() < interval) {
            return;
        }
        state.attempted = Some(Instant::now());
    }

    // Without a reading expiry only waits, and the requests for the catalog report what is wrong.
    let Ok(probe) = shared.bucket.block_on(shared.bucket.head(Bucket::PROBE)) else { return };
    if shared.clock.reached_ms() < Some(probe.modified_ms) {
        shared.clock.state.lock().reading =
            Some(Reading { bucket_ms: probe.modified_ms, at: Instant::now(), skew_ms: None });
    }
    advance(shared, host);
}
