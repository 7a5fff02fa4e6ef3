//! The list of the broker's tables: all state other than messages that must outlast a process or a master.
//!
//! Each table has one [`declaration`], which says how it is saved, replicated and deleted, or why it is not. The
//! persister ([`files`]), the journal, a slave's [`polling`] and the [`bucket`] iterate over [`TABLES`].
//! `docs/internals/formats.md` has a matrix that is generated from it, and `tests/broker/tables` verifies that matrix.
//!
//! Layer: above `group_state`, below `cluster`. The tables' contents are in the layers below; see [`State`].

pub(crate) mod bucket;
pub(crate) mod declaration;
pub(crate) mod files;
#[cfg(test)]
mod matrix;
pub(crate) mod peer;
pub(crate) mod polling;
pub(crate) mod rows;
mod state;

pub(crate) mod cold_reads;
mod consumers;
mod deferred;
mod deletions;
mod groups;
pub(crate) mod lite_offsets;
pub(crate) mod offset_sync;
pub(crate) mod offsets;
pub(crate) mod topics;
mod users;

use std::io;

use raptormq_protocol::attributes::LiteGroup;

use self::declaration::{Declaration, DeletedGroup, Journal};
use self::rows::RowAccess;
pub(crate) use self::state::State;
use crate::group_state::deletion;

/// All tables, in the order in which they are written, copied and applied.
pub(crate) static TABLES: &[Declaration] = &[
    // Before the topics, so that a topic's readers are recorded before it is removed.
    deletions::READERS,
    // Before the topics, so that a static topic never appears as an ordinary one.
    topics::QUEUE_MAPPINGS,
    topics::TOPICS,
    groups::GROUPS,
    groups::FORBIDDEN,
    users::USERS,
    consumers::REQUEST_MODES,
    cold_reads::THRESHOLDS,
    // Before the next three, which refer to the offsets.
    offsets::OFFSETS,
    offsets::HISTORY,
    offsets::RESETS,
    consumers::POP_ORDER,
    deferred::DELAY_OFFSETS,
    deferred::TIMER,
    // After the groups, so that no client can subscribe again while its group is being deleted.
    lite_offsets::LITE_OFFSETS,
    consumers::LOCKS,
    consumers::FILTERS,
    deletions::QUEUES,
];

/// The tables that the journal has as rows, with their names.
pub(crate) fn journaled() -> impl Iterator<Item = (&'static str, &'static RowAccess)> {
    TABLES.iter().filter(|table| matches!(table.journal, Journal::Rows(_))).map(|table| (table.name, table.rows()))
}

/// Removes a topic from all tables. The caller has removed its configuration, and deletes its queues afterwards.
#[expect(dead_code, reason = "`group_state::deletion` still removes a topic from each table itself")]
pub(crate) fn topic_deleted(state: State<'_>, topic: &str) {
    TABLES.iter().for_each(|table| table.topic_deleted.run(state, topic));
}

/// Removes a group from all tables. Returns whether retry topics were deleted with it.
pub(crate) fn delete_group(state: State<'_>, name: &str, with_offsets: bool) -> io::Result<bool> {
    let was_bound = state.core.groups.get(name).is_some_and(|config| LiteGroup::of(&config).is_some());
    // First, because they can only be found through the group's offsets.
    let had_retries = with_offsets && deletion::retry_topics_of(state.pops, state.deletions, name)?;
    let group = DeletedGroup { name: name.to_owned(), with_offsets, was_bound };
    TABLES.iter().for_each(|table| table.group_deleted.run(state, &group));
    Ok(had_retries)
}
