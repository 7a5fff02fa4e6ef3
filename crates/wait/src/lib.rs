//! Polls a condition until it holds, for state whose changes are not signalled, and sizes expensive tests. It is for
//! RaptorMQ's tests only.
//!
//! `raptormq-testkit` re-exports all of it. The crates that the test kit is built on use it directly.
#![forbid(unsafe_code)]

use std::fmt::Display;
use std::time::{Duration, Instant};

/// The timeout of every wait in a test. It is generous because the machine may be heavily loaded.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// The size of an expensive test: `usual` in a plain `cargo test`, and `full` if `RAPTORMQ_FULL` is set, as it is by
/// `.ci/run --full`.
pub fn usual_or_full<T>(usual: T, full: T) -> T {
    if std::env::var_os("RAPTORMQ_FULL").is_some() { full } else { usual }
}

/// The result of checking a condition once: a `bool`, an `Option`, or a `Result` whose error describes the current state.
pub trait Readiness {
    /// What the wait returns when the condition holds.
    type Value;

    /// The value, or the reason why the condition does not hold yet.
    ///
    /// # Errors
    /// The condition does not hold.
    fn into_result(self) -> Result<Self::Value, String>;
}

impl Readiness for bool {
    type Value = ();

    fn into_result(self) -> Result<(), String> {
        self.then_some(()).into_result()
    }
}

impl<T> Readiness for Option<T> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.ok_or_else(String::new)
    }
}

impl<T, E: Display> Readiness for Result<T, E> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.map_err(|state| state.to_string())
    }
}

/// Calls `check` until it returns `true`, `Some` or `Ok`, and returns the value.
///
/// # Panics
/// After [`TIMEOUT`], also if `check` itself hangs. The message contains `what` and the last `Err`.
#[cfg(feature = "tokio")]
pub async fn until<R: Readiness>(what: &str, check: impl AsyncFnMut() -> R) -> R::Value {
    poll(what, interval, check).await
}

/// Like [`until`], but does not slow down. It is for a `check` that causes the progress itself, for example by advancing
/// a clock or by sending a message, and for measuring simulated time.
///
/// # Panics
/// After [`TIMEOUT`].
#[cfg(feature = "tokio")]
pub async fn repeat_until<R: Readiness>(what: &str, check: impl AsyncFnMut() -> R) -> R::Value {
    poll(what, |_| Duration::from_millis(2), check).await
}

#[cfg(feature = "tokio")]
async fn poll<R: Readiness>(
    what: &str,
    interval: fn(Duration) -> Duration,
    mut check: impl AsyncFnMut() -> R,
) -> R::Value {
    let (started, mut last_state) = (tokio::time::Instant::now(), String::new());
    let polling = async {
        loop {
            match check().await.into_result() {
                Ok(value) => return value,
                Err(state) => last_state = state,
            }
            tokio::time::sleep(interval(started.elapsed())).await;
        }
    };
    let result = tokio::time::timeout(TIMEOUT, polling).await;
    result.unwrap_or_else(|_| time_out(what, &last_state))
}

/// The blocking form of `until`.
///
/// # Panics
/// After [`TIMEOUT`].
#[track_caller]
pub fn until_blocking<R: Readiness>(what: &str, check: impl FnMut() -> R) -> R::Value {
    match try_until_blocking(TIMEOUT, check) {
        Ok(value) => value,
        Err(last_state) => time_out(what, &last_state),
    }
}

/// Like [`until_blocking`], for callers that handle a timeout themselves.
///
/// # Errors
/// The condition did not hold within `timeout`. The error is the text of the last `Err`, or empty.
pub fn try_until_blocking<R: Readiness>(timeout: Duration, mut check: impl FnMut() -> R) -> Result<R::Value, String> {
    let started = Instant::now();
    loop {
        let result = check().into_result();
        if result.is_ok() || started.elapsed() >= timeout {
            return result;
        }
        std::thread::sleep(interval(started.elapsed()));
    }
}

/// The interval grows with the time waited, so that short waits end promptly and long waits use little CPU.
fn interval(waited: Duration) -> Duration {
    (waited / 8).clamp(Duration::from_millis(1), Duration::from_millis(200))
}

#[track_caller]
fn time_out(what: &str, last_state: &str) -> ! {
    let separator = if last_state.is_empty() { "" } else { "; last state: " };
    panic!("timed out after {TIMEOUT:?} waiting for: {what}{separator}{last_state}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(feature = "tokio")]
    #[tokio::test]
    async fn both_forms_return_the_first_value() {
        let mut results = [None, None, Some(1), None, Some(2)].into_iter();
        assert_eq!(until("a value", async || results.next().unwrap()).await, 1);
        assert_eq!(until_blocking("a value", || results.next().unwrap()), 2);
    }

    #[cfg(feature = "tokio")]
    #[tokio::test(start_paused = true)]
    #[should_panic(expected = "waiting for: a master; last state: 1000 checks")]
    async fn a_check_that_hangs_times_out_and_repeating_does_not_slow_down() {
        let mut count = 0;
        repeat_until("a master", async || {
            if count == 1000 {
                std::future::pending::<()>().await;
            }
            count += 1;
            Err::<(), _>(format!("{count} checks"))
        })
        .await;
    }

    #[test]
    fn a_timeout_reports_the_last_state() {
        let result = try_until_blocking(Duration::from_millis(10), || Err::<(), _>("2 of 3 replicas"));
        assert_eq!(result.unwrap_err(), "2 of 3 replicas");
    }
}
