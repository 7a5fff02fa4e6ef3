//! Limits how long the broker's threads wait for the bucket.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::fetch::{self, Fetcher};
use crate::{Error, ErrorKind, Result};

/// The longest wait. Clients give up on most requests after 3 s or more, and should get the reason before that.
const WAIT_MAX: Duration = Duration::from_millis(2500);
/// While the bucket is failing, only one caller in this interval waits for it.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// The most lookups that run at once, including those whose callers have given up.
const LOOKUPS_MAX: usize = 256;
/// The same for callers that never wait.
const POLLED_LOOKUPS_MAX: usize = 16;

pub(super) struct Waiting {
    fetcher: Arc<Fetcher>,
    permits: Arc<Semaphore>,
    polled_permits: Arc<Semaphore>,
    /// When the last caller began to wait.
    last_wait: Mutex<Option<Instant>>,
}

impl Waiting {
    pub(super) fn new(fetcher: Arc<Fetcher>) -> Waiting {
        Waiting {
            fetcher,
            permits: Arc::new(Semaphore::new(LOOKUPS_MAX)),
            polled_permits: Arc::new(Semaphore::new(POLLED_LOOKUPS_MAX)),
            last_wait: Mutex::new(None),
        }
    }

    /// Runs a lookup on the bucket's runtime. It continues after a timeout, so that a retry finds the cache filled.
    pub(super) fn wait_for<T: Send + 'static>(
        &self,
        lookup: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        let fetcher = &self.fetcher;
        if !self.may_wait() {
            return Err(self.error("is not responding"));
        }
        let permit =
            self.permits.clone().try_acquire_owned().map_err(|_| self.error("has too many reads in progress"))?;
        let (fetch_count, (sender, receiver)) = (fetcher.fetch_count.load(Relaxed), mpsc::sync_channel(1));
        fetcher.bucket.spawn(async move {
            // This fails if the caller has given up.
            let _ = sender.send(lookup.await);
            drop(permit);
        });
        match receiver.recv_timeout(WAIT_MAX) {
            Ok(result) => result,
            Err(RecvTimeoutError::Disconnected) => Err(fetch::stopped()),
            Err(RecvTimeoutError::Timeout) => {
                fetcher.is_failing.fetch_or(fetcher.fetch_count.load(Relaxed) == fetch_count, Relaxed);
                Err(self.error(&format!("did not return the messages within {} ms", WAIT_MAX.as_millis())))
            }
        }
    }

    /// Runs a lookup whose caller polls, unless many are running. Polling alone takes one step at a time, and would
    /// never end a search that reads more directories than the cache holds.
    pub(super) fn continue_alone(&self, lookup: impl Future + Send + 'static) {
        if let Ok(permit) = self.polled_permits.clone().try_acquire_owned() {
            self.fetcher.bucket.spawn(async move {
                lookup.await;
                drop(permit);
            });
        }
    }

    /// A caller that may not wait has still started a request, whose success ends the failure. One waits now and then
    /// so that a single read, long after an outage, does not fail.
    fn may_wait(&self) -> bool {
        let mut last_wait = self.last_wait.lock();
        if self.fetcher.is_failing.load(Relaxed) && last_wait.is_some_and(|at| at.elapsed() < PROBE_INTERVAL) {
            return false;
        }
        *last_wait = Some(Instant::now());
        true
    }

    fn error(&self, problem: &str) -> Error {
        Error::new(ErrorKind::Unavailable, format!("{} {problem}; try again later", self.fetcher.bucket.url()))
    }
}
