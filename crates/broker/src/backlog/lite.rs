//! Frees what lite topics have consumed before the commit log, however old their first unconsumed message is.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::sync::Arc;

use raptormq_store::{Queue, SeekCount};
use raptormq_tier::Tier;

use super::floors::Floors;
use super::retention::knows_groups;
use crate::core::Core;
use crate::lite::backlog::{Backlog, kept_from};
use crate::metadata::change_feed::Tracked;

/// Drops the entries of the messages that are consumed or gone, and then their records and their links. Waits for the disk.
pub(super) fn release(
    core: &Core,
    tier: Option<&Tier>,
    floors: &Floors,
    seeks: SeekCount,
    is_stopped: &dyn Fn() -> bool,
) -> io::Result<()> {
    let store = &core.store;
    let Some(entry_counts) = trim_entries(core, tier, seeks)? else { return Ok(()) };

    // One parent that fails does not stop the others.
    let mut thinned = Ok(());
    if knows_groups(core) {
        let whole_from = |queue: &Queue| floors.get(queue).map_or(0, |floor| floor.whole_from);
        for (parent, entry_count) in entry_counts {
            thinned = thinned.and(store.thin_side_logs(&parent, entry_count, &whole_from, seeks));
        }
    }
    thinned.and(store.free_lite_links(is_stopped))
}

/// See [`Store::trim_lite_entries`](raptormq_store::Store::trim_lite_entries).
fn trim_entries(core: &Core, tier: Option<&Tier>, seeks: SeekCount) -> io::Result<Option<BTreeMap<String, u64>>> {
    let store = &core.store;
    let mut parent_starts = HashMap::new();
    for (parent, _) in store.lite_parents() {
        let start = kept_from(core, tier, &parent);
        parent_starts.insert(parent, start);
    }

    let mut revision = core.groups.revision();
    let mut backlog = Backlog::new(core);
    let mut needed_from = |queue: &Arc<Queue>| {
        // A group that is created meanwhile needs all that is left.
        let current = core.groups.revision();
        if current != revision {
            revision = current;
            backlog = Backlog::new(core);
        }

        let parent_start = queue.lite_topic().and_then(|(parent, _)| parent_starts.get(parent));
        Ok(backlog.consumed_before(queue)?.max(parent_start.copied().unwrap_or(0)))
    };

    store.trim_lite_entries(seeks, &mut needed_from)
}
