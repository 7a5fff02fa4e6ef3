//! Tracks blocked I/O threads. A service may have to wait for something that is usually fast, such as a disk, and
//! stall. New connections then go to threads that are not blocked.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// A thread that has been blocked for this long is considered stalled.
const STALL_MIN: Duration = Duration::from_millis(50);

/// One of a server's I/O threads, as seen by its service.
#[derive(Clone, Debug)]
pub struct IoThread {
    /// The thread's index, starting at 0.
    pub index: usize,
    /// Whether this is the spare thread, which gets new connections only while all others are
    /// [blocked](IoThread::run_blocking). It must never block.
    pub is_spare: bool,
    blocked_since: BlockedSince,
}

impl IoThread {
    pub(super) fn new(index: usize, is_spare: bool, blocked_since: BlockedSince) -> IoThread {
        IoThread { index, is_spare, blocked_since }
    }

    /// Runs an operation that is usually fast but may block indefinitely. `now` is the current time.
    pub fn run_blocking<T>(&self, now: Instant, wait: impl FnOnce() -> T) -> T {
        let _guard = self.blocked_since.begin(now);
        wait()
    }
}

/// Records since when a thread has been blocked. Clones share the state.
#[derive(Clone, Debug)]
pub(super) struct BlockedSince {
    /// The reference point of `since`.
    origin: Instant,
    /// Milliseconds from `origin` to the start of the blocking call, plus one. 0 while the thread is not blocked.
    since: Arc<AtomicU64>,
}

/// Clears the blocked state on drop, so that a panic in the blocking call clears it too.
struct BlockedGuard<'a>(&'a AtomicU64);

impl BlockedSince {
    pub(super) fn new() -> BlockedSince {
        BlockedSince { origin: Instant::now(), since: Arc::default() }
    }

    fn begin(&self, now: Instant) -> BlockedGuard<'_> {
        self.since.store(self.ms(now) + 1, Ordering::Relaxed);
        BlockedGuard(&self.since)
    }

    /// Whether the thread has been blocked for at least [`STALL_MIN`].
    pub(super) fn is_stalled(&self, now: Instant) -> bool {
        let since = self.since.load(Ordering::Relaxed);
        since > 0 && Duration::from_millis(self.ms(now).saturating_sub(since - 1)) >= STALL_MIN
    }

    fn ms(&self, now: Instant) -> u64 {
        u64::try_from(now.saturating_duration_since(self.origin).as_millis()).unwrap_or(u64::MAX - 1)
    }
}

impl Drop for BlockedGuard<'_> {
    fn drop(&mut self) {
        self.0.store(0, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blocked_thread_counts_as_stalled_until_it_returns_or_panics() {
        let blocked_since = BlockedSince::new();
        let thread = IoThread::new(0, false, blocked_since.clone());
        let now = Instant::now();
        assert!(!blocked_since.is_stalled(now + STALL_MIN));
        thread.run_blocking(now, || {
            assert!(!blocked_since.is_stalled(now), "a short block is not a stall");
            assert!(blocked_since.is_stalled(now + STALL_MIN * 2));
        });
        assert!(!blocked_since.is_stalled(now + STALL_MIN * 2));
        let panicked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            thread.run_blocking(now, || panic!("intentional panic"))
        }));
        assert!(panicked.is_err() && !blocked_since.is_stalled(now + STALL_MIN * 2));
    }
}
