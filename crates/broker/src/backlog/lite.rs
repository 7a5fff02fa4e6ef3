//! Frees what lite topics have consumed before the commit log, however old their first unconsumed message is.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use raptormq_store::{Queue, SeekCount};
use raptormq_tier::Tier;

use crate::core::Core;
use crate::lite::backlog::{Backlog, kept_from};
use crate::metadata::change_feed::Tracked;

/// Drops the entries of the messages that are consumed or gone. Waits for the disk.
pub(super) fn release(
    core: &Core,
    tier: Option<&Tier>,
    seeks: SeekCount,
    is_stopped: &dyn Fn() -> bool,
) -> io::Result<()> {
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

    if store.trim_lite_entries(seeks, &mut needed_from)?.is_none() {
        return Ok(());
    }
    store.free_lite_links(is_stopped)
}
