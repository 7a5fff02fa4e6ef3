//! Lets a test wait until a background thread has done its due work.

use std::sync::atomic::{AtomicU64, Ordering};

/// The numbers of the last request for a round, and of the last ones that the thread has seen and has served.
#[derive(Default)]
pub(crate) struct Rounds {
    requested: AtomicU64,
    begun: AtomicU64,
    finished: AtomicU64,
}

impl Rounds {
    /// The result tells whether a round that began after this call has finished. The caller must wake the thread.
    pub(crate) fn request(&self) -> impl Fn() -> bool {
        let number = self.requested.fetch_add(1, Ordering::SeqCst) + 1;
        move || self.finished.load(Ordering::SeqCst) >= number
    }

    /// Whether there is a request that the thread has not seen.
    pub(crate) fn is_requested(&self) -> bool {
        self.requested.load(Ordering::SeqCst) > self.begun.load(Ordering::SeqCst)
    }

    /// The thread calls this before it looks for work. Returns whether there is a new request.
    pub(crate) fn begin(&self) -> bool {
        let requested = self.requested.load(Ordering::SeqCst);
        self.begun.swap(requested, Ordering::SeqCst) < requested
    }

    /// The thread calls this when no more work is due.
    pub(crate) fn finish(&self) {
        self.finished.store(self.begun.load(Ordering::SeqCst), Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_that_began_before_a_request_does_not_serve_it() {
        let rounds = Rounds::default();
        assert!(!rounds.begin());
        let is_finished = rounds.request();
        rounds.finish();
        assert!(rounds.is_requested() && !is_finished());
        assert!(rounds.begin() && !is_finished());
        rounds.finish();
        assert!(is_finished());
    }
}
