//! Keeps a restored store from taking the catalog from a master that still runs. The two may share nothing but the
//! bucket, so the restored store writes an object there, and a running master deletes it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::oneshot;

use super::local::Term;
use super::shared::Shared;
use super::worker::Session;
use super::{Standing, restored};
use crate::bucket::Bucket;
use crate::error::Loss;
use crate::{Error, ErrorKind, Result};

/// The bounds of the time between two polls of a master, which is a quarter of the upload interval.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(250);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// A master that misses this many polls counts as stopped.
const MISSED_POLL_COUNT: u32 = 3;

const CONTENT: &[u8] = b"A restored RaptorMQ broker takes this prefix over, unless its master deletes this object.\n";

/// A new master's question whether the catalog's writer still runs.
#[derive(Default)]
pub(super) struct Challenge {
    is_written: bool,
    is_passed: bool,
    /// Since when the object has been seen without a failure in between.
    seen_since: Option<Instant>,
}

impl Challenge {
    /// Whether the takeover may begin. Once a master has responded, this fails for the rest of the term, so that
    /// restarting that master does not hand the catalog to its copy.
    pub(super) fn has_passed(&mut self, session: &Session, term: Term) -> Result<bool> {
        let shared = &*session.shared;
        let bucket = &shared.bucket;
        let url = bucket.url();
        let writer = shared.catalog.read().writer().map(|(_, address)| address.to_owned());
        let must_test = !self.is_passed && restored::is_new(session) && !shared.gate.may_replace_writer(term);
        let writer = match writer {
            Some(writer) if must_test => writer,
            _ => {
                shared.has_running_original.store(false, Ordering::Release);
                return Ok(true);
            }
        };

        if !shared.has_running_original.load(Ordering::Acquire) {
            let timeout = MISSED_POLL_COUNT * poll_interval(shared);
            let reason = format!(
                "this store was restored, and waits {timeout:?} to see whether the master {writer} still uses {url}; if \
                 that takes longer, see the health check tier"
            );
            shared.gate.set(term, Standing::Behind(reason));

            if let Some(silence) = self.silence(bucket).map_err(|error| error.with_loss(Loss::Writer))? {
                self.is_passed = silence >= timeout;
                return Ok(self.is_passed);
            }
        }

        let reason = format!(
            "this store was restored from {url}, which the master {writer} was still using at this broker's start; stop \
             that master and restore again, or set tieredStoreReadOnly=true for a rehearsal"
        );
        shared.has_running_original.store(true, Ordering::Release);
        shared.gate.set(term, Standing::Behind(reason.clone()));
        Err(Error::new(ErrorKind::Fenced, reason).with_loss(Loss::Writer))
    }

    /// Begins the wait again, because the bucket may have failed for the master too.
    pub(super) fn note_failure(&mut self) {
        self.seen_since = None;
    }

    /// For how long no master has responded; `None` if one has.
    fn silence(&mut self, bucket: &Bucket) -> Result<Option<Duration>> {
        if !self.is_written {
            bucket.block_on(bucket.put(Bucket::CLAIM, vec![Bytes::from_static(CONTENT)]))?;
            self.is_written = true;
        }

        let silence = self.seen_since.get_or_insert_with(Instant::now).elapsed();
        let is_unanswered = bucket.block_on(is_claimed(bucket))?;
        Ok(is_unanswered.then_some(silence))
    }
}

/// Responds to challenges until it is dropped. It runs in the background, because one step of a master can take long.
pub(super) struct Presence {
    _alive: oneshot::Receiver<()>,
}

impl Presence {
    pub(super) fn start(shared: &Arc<Shared>) -> Presence {
        let (sender, receiver) = oneshot::channel();
        let weak = Arc::downgrade(shared);
        shared.bucket.spawn(async move {
            while !sender.is_closed()
                && let Some((bucket, interval)) = weak.upgrade().map(|it| (it.bucket.clone(), poll_interval(&it)))
            {
                // The master's other requests report what is wrong with the bucket.
                if is_claimed(&bucket).await.unwrap_or(false) {
                    let _ = bucket.delete(Bucket::CLAIM).await;
                }
                drop(bucket);
                tokio::time::sleep(interval).await;
            }
        });
        Presence { _alive: receiver }
    }
}

async fn is_claimed(bucket: &Bucket) -> Result<bool> {
    match bucket.head(Bucket::CLAIM).await {
        Err(error) if error.kind == ErrorKind::NotFound => Ok(false),
        found => found.map(|_| true),
    }
}

fn poll_interval(shared: &Shared) -> Duration {
    (shared.options.load().upload_interval / 4).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)
}
