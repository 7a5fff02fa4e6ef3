//! What a broker asks the tier about its place in the group: as a master, whether it may append; as a slave, whether
//! it shares its master's bucket, and whether that has its log.

use std::sync::atomic::Ordering;
use std::time::Duration;

use smol_str::SmolStr;

use super::overlap::{self, Overlap};
use super::worker::Session;
use super::{Standing, Tier, takeover};
use crate::Result;
use crate::state::ANY_CATALOG;

/// How often the first check of a term is tested for its timeout.
const SILENCE_INTERVAL: Duration = Duration::from_millis(20);

/// A queue with uploaded messages that a new master lacks.
#[derive(Clone, Debug)]
pub struct MissedQueue {
    /// The topic.
    pub topic: SmolStr,
    /// The queue.
    pub queue_id: i32,
    /// The offset after its uploaded messages.
    pub end: i64,
    /// Whether the local queue belongs to an earlier topic of that name.
    pub is_recreated: bool,
}

impl Tier {
    /// How a master's log relates to the catalog; `None` at a slave. The first check of a term ends when the bucket has
    /// been silent for a while, counted from the first call after [`Tier::start`].
    pub fn standing(&self) -> Option<Standing> {
        let shared = &*self.shared;
        let response_count = shared.bucket.counters().iter().map(|(_, counts)| counts.requests - counts.errors).sum();
        if self.worker.lock().is_none()
            && let Some(term) = shared.gate.overdue(response_count)
        {
            shared.gate.set_if(term, takeover::presumed(shared, self.host.store()), |old| *old == Standing::Checking);
        }
        shared.gate.standing()
    }

    /// Waits until the [standing](Tier::standing) differs from `known`.
    pub async fn standing_change(&self, known: Option<&Standing>) {
        loop {
            let changed = self.shared.gate.changed.notified();
            let standing = self.standing();
            if standing.as_ref() != known {
                return;
            }

            if standing == Some(Standing::Checking) {
                // Only a call of `standing` finds that the bucket has been silent for too long.
                let _ = tokio::time::timeout(SILENCE_INTERVAL, changed).await;
            } else {
                changed.await;
            }
        }
    }

    /// Returns whether a master may begin to append. From then on the tier does not extend the log.
    pub fn begin_appending(&self) -> bool {
        self.shared.gate.begin_appending()
    }

    /// Reports that a master which is [behind](Standing::Behind) has stopped appending.
    pub fn end_appending(&self) {
        self.shared.gate.end_appending();
        self.shared.wake();
    }

    /// Identifies the catalog; `None` until one has been read or created.
    pub fn catalog_id(&self) -> Option<u64> {
        self.shared.catalog_id()
    }

    /// Whether this replica has yet to read its group's catalog, without which it could not serve as master. Does not block.
    pub fn lacks_catalog(&self) -> bool {
        self.shared.lacks_catalog.load(Ordering::Relaxed)
    }

    /// The address of the last master that is known to have taken the catalog over.
    pub fn uploader_address(&self) -> Option<String> {
        self.shared.catalog.read().writer().map(|(_, address)| address.to_owned())
    }

    /// At a slave: durably records that its master has a catalog, with the id if it reports one. A bucket without that
    /// catalog is an error from then on, also after a promotion.
    pub fn expect_catalog(&self, id: Option<u64>) {
        let local = &self.shared.local;
        let id = Some(id.unwrap_or(ANY_CATALOG));
        if local.term().is_none() && local.state().master_catalog_id != id {
            // The thread repeats the write, and reports its error.
            let _ = local.update(|state| state.master_catalog_id = id);
            self.shared.wake();
        }
    }

    /// At a slave: whether the bucket has all messages of the log, which may then be dropped. The result is `None`
    /// until the thread has compared them; ask again.
    pub fn has_uploaded_log(&self) -> Option<bool> {
        let shared = &*self.shared;
        let store = self.host.store();
        let end = store.log_max_offset();
        if store.log_min_offset() == end || shared.verified_to() == end {
            return Some(true);
        }

        let mut inquiry = shared.inquiry.lock();
        if let Some(Inquiry { log_end, is_uploaded: Some(is_uploaded) }) = *inquiry
            && log_end == end
        {
            *inquiry = None;
            return Some(is_uploaded);
        }

        let earlier = inquiry.replace(Inquiry { log_end: end, is_uploaded: None });
        if earlier.is_none() {
            drop(inquiry);
            shared.request_refresh();
            shared.wake();
        }
        None
    }
}

/// A call of [`Tier::has_uploaded_log`].
#[derive(Clone, Copy)]
pub(super) struct Inquiry {
    log_end: i64,
    is_uploaded: Option<bool>,
}

/// Answers the open inquiry, if there is one. The catalog must just have been read.
pub(super) fn answer(session: &Session) -> Result<()> {
    let shared = &*session.shared;
    let store = session.host.store();
    let Some(Inquiry { log_end, is_uploaded: None }) = *shared.inquiry.lock() else { return Ok(()) };

    let state = shared.local.state();
    let catalog = shared.catalog.read().clone();
    let is_uploaded = log_end <= catalog.progress().log_offset
        && overlap::compare(shared, store, &catalog, &state, log_end)? != Overlap::Different;
    *shared.inquiry.lock() = Some(Inquiry { log_end, is_uploaded: Some(is_uploaded) });
    Ok(())
}
