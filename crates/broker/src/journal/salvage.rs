//! What a new master does if its log lacks the last snapshot, and no member with the snapshot has taken over.
//!
//! The master's own tables are as recent as the last entry that it has applied. The log may still have later changes.

use std::io;
use std::sync::Arc;

use raptormq_store::Queue;

use super::entry::{self, Entry};
use super::users;
use crate::tables::{self, State};

/// Applies the changes that the log still has to this broker's own tables.
pub(super) fn apply_remaining_changes(state: State<'_>, queue: &Arc<Queue>) -> io::Result<()> {
    let mut remaining = remaining_changes(state, queue)?;

    for (name, table) in tables::journaled() {
        let Some(changes) = remaining.remove(name) else { continue };
        let mut rows = (table.read)(state)?;
        entry::apply_changes(&mut rows, changes);
        (table.apply)(state, &rows)?;
    }
    Ok(())
}

/// The last change of each row.
fn remaining_changes(state: State<'_>, queue: &Arc<Queue>) -> io::Result<Entry> {
    let store = &state.core.store;
    let mut remaining = Entry::new();

    for last in entry::since_snapshot(store, queue, queue.min_offset()..queue.max_offset())? {
        let Some(mut entry) = entry::read(store, queue, last)? else { continue };
        users::decode(&mut entry)?;
        for (name, changes) in entry {
            remaining.entry(name).or_default().extend(changes);
        }
    }
    Ok(remaining)
}
