//! Makes a reviver wait for the download of archived messages, without blocking its thread.

use std::time::{Duration, Instant};

use raptormq_store::{Store, Wait};

use crate::base::location::{Location, locate};
use crate::pop::record::PopId;

/// How long a checkpoint may hold up its revive queue. Its messages are then postponed.
const TIMEOUT: Duration = Duration::from_secs(3);
/// During an outage, a reviver waits only once in this time.
const OUTAGE_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct ArchiveWait {
    /// The start of the last wait, until a download succeeds.
    since: Option<Instant>,
}

impl ArchiveWait {
    /// Starts to download those of a pop's messages that are archived. Returns whether to try again in a moment.
    pub(super) fn waits_for(&mut self, store: &Store, id: &PopId, offsets: impl Iterator<Item = i64>) -> bool {
        let Some(queue) = store.queue(&id.topic, id.queue_id) else { return false };
        let mut archived = offsets.filter(|offset| locate(store, &queue, *offset) == Location::Archive).peekable();
        if archived.peek().is_none() {
            return false;
        }

        if archived.all(|offset| store.record_of(&queue, offset, Wait::No).is_ok()) {
            self.since = None;
            return false;
        }

        if self.since.is_some_and(|since| since.elapsed() >= OUTAGE_INTERVAL) {
            self.since = None;
        }
        let since = self.since.get_or_insert_with(Instant::now);
        since.elapsed() < TIMEOUT
    }
}
