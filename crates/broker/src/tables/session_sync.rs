//! Copies the offsets of LMQ groups, or sessions, from the master to a slave.
//!
//! If the master has few sessions, they come with the other offsets. If it has many, a slave copies them one part at a
//! time, and from then on only the changes. A slave sends no sessions to the master, because the MQTT gateway commits
//! only at the broker with the id 0.

use raptormq_protocol::body::ConsumerOffsetSerializeWrapper;
use raptormq_protocol::change_log::Delta;
use serde::{Deserialize, Serialize};

use super::CopyError;
use super::offset_sync::session_part;
use super::peer::{Master, SCAN_TIMEOUT};
use super::polling::{Page, Query};
use crate::core::Core;
use crate::group_state::deletion;
use crate::metadata::change_feed::Revision;
use crate::metadata::offsets::{OffsetTable, Selection, is_session_key};

/// The state that a slave keeps between two copies.
#[derive(Default)]
pub(super) struct SessionSync {
    /// The master's revision and this broker's, at which their sessions were equal.
    revisions: Option<(Revision, Revision)>,
}

/// A master's response to a request for changed sessions.
#[derive(Serialize, Deserialize)]
pub(crate) struct SessionChanges {
    revision: Revision,
    /// The changed rows; a deleted row is empty. `None` if the changes are not known, or do not fit in a response.
    rows: Option<OffsetTable>,
}

impl SessionChanges {
    pub(super) fn since(core: &Core, old: Option<Revision>) -> SessionChanges {
        match old.and_then(|old| changed_sessions(core, old)) {
            Some((rows, revision)) => SessionChanges { revision, rows: Some(rows).filter(Selection::fits_in_part) },
            None => SessionChanges { revision: core.offsets.revision(), rows: None },
        }
    }
}

impl SessionSync {
    /// Copies the sessions once. If `part_count` is 0, they came with the other offsets, and are `included`. Otherwise
    /// the master has divided them into that many parts.
    pub(super) async fn copy(
        &mut self,
        master: Master<'_>,
        included: OffsetTable,
        part_count: u32,
    ) -> Result<(), CopyError> {
        let core = master.state.core;
        let revisions = self.revisions.take();
        if part_count == 0 {
            adopt(master, Some(Selection::SESSIONS), included).await;
            return Ok(());
        }

        // If sessions have changed at this slave, only a complete copy undoes those changes.
        let since = match revisions {
            Some((theirs, own)) if is_unchanged_since(core, own) => Some(theirs),
            _ => None,
        };
        let (revision, rows) = match Query::sessions(since).send(master.client, master.address, SCAN_TIMEOUT).await? {
            Some(Page::Sessions(SessionChanges { revision, rows })) => (Some(revision), rows),
            _ => (None, None),
        };

        let mut is_equal = true;
        if let Some(rows) = rows {
            is_equal = adopt(master, None, rows).await;
        } else {
            for part in 0..part_count {
                let rows = session_part(master.client, master.address, part, part_count).await?;
                is_equal &= adopt(master, Some(Selection::Sessions { part, count: part_count }), rows).await;
            }
        }

        if is_equal && let Some(theirs) = revision {
            self.revisions = Some((theirs, core.offsets.revision()));
        }
        Ok(())
    }
}

fn is_unchanged_since(core: &Core, old: Revision) -> bool {
    changed_sessions(core, old).is_some_and(|(rows, _)| rows.is_empty())
}

fn changed_sessions(core: &Core, old: Revision) -> Option<(OffsetTable, Revision)> {
    let (Delta { mut changed, removed }, revision) = core.offsets.changes_since(old)?;
    changed.extend(removed.into_iter().map(|key| (key, [].into())));
    changed.retain(|key, _| is_session_key(key));
    Some((changed, revision))
}

/// Replaces the selected sessions with the master's. Without a selection, only the sessions in `offset_table` are
/// replaced. Returns `false` if this slave has kept sessions that the master lacks.
async fn adopt(master: Master<'_>, selection: Option<Selection>, offset_table: OffsetTable) -> bool {
    let offsets = &master.state.core.offsets;
    let mut deleted = offsets.absent_from(selection, &offset_table);
    deleted.retain(|(_, topic, _)| deletion::follows_master(master.state.core, topic));
    offsets.copy_from_master(ConsumerOffsetSerializeWrapper { data_version: None, offset_table });
    if deleted.is_empty() {
        return true;
    }

    // Compare the logs first: a master that has lost its store has not deleted these sessions.
    if !master.link.has_same_log().await {
        return false;
    }

    let deleted = deleted.iter().map(|(group, topic, queue_id)| (&**group, &**topic, *queue_id));
    deletion::remove_offsets_deleted_at_master(master.state.pops, &Vec::from_iter(deleted));
    true
}
