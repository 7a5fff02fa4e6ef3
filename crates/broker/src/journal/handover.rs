//! The journal of a group without elections, where an operator changes the roles.
//!
//! A master that is demoted appends one snapshot of its topics, groups and consumers' progress, and the next slave to be
//! promoted loads it. Each master then ends the journal with an empty snapshot.

use std::io;
use std::sync::Arc;

use raptormq_protocol::change_log::Delta;
use raptormq_store::Queue;

use super::entry::{self, Entry, Kind};
use super::{changes, lite_offsets, queue};
use crate::core::Core;
use crate::metadata::names;
use crate::tables;
use crate::tables::State;
use crate::tables::rows::{RowAccess, Rows};

fn handed_over() -> impl Iterator<Item = (&'static str, &'static RowAccess)> {
    tables::journaled().filter(|(_, table)| table.is_handed_over)
}

/// Appends the snapshot. The master must have stopped accepting writes.
pub(crate) fn write(state: State<'_>) -> io::Result<()> {
    assert!(!state.core.role.is_writable(), "a master hands its tables over only once they are final");
    lite_offsets::Writer::default().write(state.core)?;
    let mut entry = Entry::new();
    for (name, table) in handed_over() {
        entry.insert(
            name.to_owned(),
            changes(&Rows::new(), Delta { changed: (table.read)(state)?, removed: Vec::new() }),
        );
    }
    entry::append(state.core, &queue(state.core)?, Kind::Snapshot, &entry).map(drop)
}

/// Loads the snapshot if it is the last record in the log. Otherwise another master has run since. Returns whether it has
/// loaded any table.
pub(crate) fn take(state: State<'_>) -> io::Result<bool> {
    assert!(!state.core.role.is_writable(), "a master takes the tables over before it accepts changes");
    let Some((log_offset, mut entry)) = last_snapshot(state.core)? else { return Ok(false) };
    if state.core.store.last_record_offset() != Some(log_offset) {
        return Ok(false);
    }

    let has_tables = !entry.is_empty();
    lite_offsets::catch_up(state.core)?;
    for (name, table) in handed_over() {
        if let Some(rows) = entry.remove(name) {
            (table.apply)(state, &rows.into_iter().filter_map(|(key, value)| Some((key, value?))).collect())?;
        }
    }
    Ok(has_tables)
}

/// Ends the journal, if the log has one. If the broker later joins a group with elections, its files then take
/// precedence over the old journal entries.
pub(crate) fn end(core: &Core) {
    let has_ended = || matches!(last_snapshot(core), Ok(Some((_, entry))) if entry.is_empty());
    if let Some(queue) = used_queue(core)
        && !has_ended()
        && let Err(error) = entry::append(core, &queue, Kind::Snapshot, &Entry::new())
    {
        tracing::warn!(%error, "cannot close the metadata journal; its old contents apply if DLedger or controller mode is enabled again");
    }
}

fn used_queue(core: &Core) -> Option<Arc<Queue>> {
    core.store
        .queue(names::METADATA_TOPIC, names::JOURNAL_QUEUE_ID)
        .filter(|queue| queue.min_offset() < queue.max_offset())
}

/// The last entry, if it is a snapshot, with the log offset of its last record.
fn last_snapshot(core: &Core) -> io::Result<Option<(i64, Entry)>> {
    let Some(queue) = used_queue(core) else { return Ok(None) };
    let last = entry::since_snapshot(&core.store, &queue, queue.max_offset() - 1..queue.max_offset())?.pop();
    let Some(last) = last.filter(|last| last.kind == Kind::Snapshot) else { return Ok(None) };
    Ok(entry::read(&core.store, &queue, last)?.map(|entry| (last.log_offset, entry)))
}
