//! Keeps a master with a configured role from appending sends after a pause, until it has looked for a successor.
//!
//! When the process resumes, its I/O threads read buffered sends before any other thread can notice the pause. So they
//! compare the time with a lease, which the thread `broker-ha` renews.

use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

/// A pause of the process that is this long may have led to the promotion of a slave.
const DURATION: Duration = Duration::from_secs(2);
/// How long I/O threads wait for a renewal. Then they continue without a lease, because `broker-ha` may hang.
const WAIT_MAX: Duration = Duration::from_millis(2500);

/// The time until which this master cannot have been replaced because of a pause.
#[derive(Default)]
pub(crate) struct Lease {
    /// `None` at a slave and with elections.
    end: Mutex<Option<Instant>>,
    changed: Condvar,
}

impl Lease {
    /// Blocks while the lease has expired. Returns when to call this again.
    pub(crate) fn wait(&self) -> Instant {
        let (mut end, now) = (self.end.lock(), Instant::now());
        if self.changed.wait_while_for(&mut end, |end| end.is_some_and(|end| end <= now), WAIT_MAX).timed_out() {
            *end = None;
        }
        end.unwrap_or(now + DURATION / 2)
    }

    fn set(&self, end: Option<Instant>) {
        *self.end.lock() = end;
        self.changed.notify_all();
    }
}

/// Renews a lease. Once this is dropped, none is needed.
pub(crate) struct Renewer<'a>(pub(crate) &'a Lease);

impl Renewer<'_> {
    /// Renews the lease periodically, and returns when it has expired nevertheless.
    pub(crate) async fn until_expired(&self) {
        let mut now = Instant::now();
        loop {
            let end = now + DURATION;
            self.0.set(Some(end));
            tokio::time::sleep(DURATION / 8).await;
            now = Instant::now();
            if now >= end {
                return;
            }
        }
    }
}

impl Drop for Renewer<'_> {
    fn drop(&mut self) {
        self.0.set(None);
    }
}
