//! Sorted lists of the topics or groups, for clients and slaves that read them in pages.
//!
//! RocketMQ restarts at the first page when the table has changed, so a reader of a large table never finishes while
//! entries are being created. Here it continues in the list that it began with.

use std::sync::Arc;

use parking_lot::Mutex;
use raptormq_protocol::body::DataVersion;

use super::change_feed::Revision;

/// How many versions can be read at the same time. A list takes 8 bytes per entry.
const LISTINGS_MAX: usize = 8;
/// A list that was not read for this long is dropped at the next request.
const IDLE_MS_MAX: i64 = 30_000;

/// All entries of a table at one revision, sorted by name.
#[derive(Debug)]
pub(crate) struct Listing<T> {
    pub(crate) revision: Revision,
    pub(crate) entries: Vec<Arc<T>>,
}

/// The lists with the time of their last use, least recently used first.
#[derive(Debug)]
pub(super) struct Listings<T>(Mutex<Vec<(Arc<Listing<T>>, i64)>>);

impl<T> Listings<T> {
    pub(super) fn new() -> Listings<T> {
        Listings(Mutex::default())
    }

    /// The list of the version `continued` if it is still there. Otherwise that of the `current` revision, which `list`
    /// builds if necessary.
    pub(super) fn get(
        &self,
        continued: Option<DataVersion>,
        current: Revision,
        now_ms: i64,
        list: impl FnOnce() -> Listing<T>,
    ) -> Arc<Listing<T>> {
        let mut recent = self.0.lock();
        let found = recent.iter().rposition(|(listing, _)| Some(listing.revision.version) == continued);
        let found = found.or_else(|| recent.iter().position(|(listing, _)| listing.revision == current));
        let listing = found.map_or_else(|| Arc::new(list()), |index| recent.remove(index).0);
        recent.retain(|(_, used_ms)| now_ms.saturating_sub(*used_ms) < IDLE_MS_MAX);
        if recent.len() >= LISTINGS_MAX {
            recent.remove(0);
        }
        recent.push((Arc::clone(&listing), now_ms));
        listing
    }
}
