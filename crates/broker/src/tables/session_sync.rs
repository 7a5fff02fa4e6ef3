//! Copies the offsets of LMQ groups, or sessions, from the master to a slave.
//!
//! A few of them come with the other offsets. Of many, a slave copies one part at a time, and from then on only the
//! changes. It sends none to the master: the MQTT gateway commits only at the broker with the id 0.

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
    /// A deleted row is empty. `None` if the changes are not known, or do not fit in a response.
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
    /// `included` came with the other offsets, unless the master has divided its sessions into `part_count` parts.
    pub(super) async fn copy(
        &mut self,
        master: Master<'_>,
        included: OffsetTable,
        part_count: u32,
    ) -> Result<(), CopyError> {
        let (core, revisions) = (master.state.core, self.revisions.take());
        if part_count == 0 {
            adopt(master, Some(Selection::SESSIONS), included).await;
            return Ok(());
        }
        // Only a complete copy undoes what has changed here.
        let is_unchanged = |own| changed_sessions(core, own).is_some_and(|(rows, _)| rows.is_empty());
        let since = revisions.filter(|(_, own)| is_unchanged(*own)).map(|(theirs, _)| theirs);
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
        self.revisions = revision.filter(|_| is_equal).map(|theirs| (theirs, core.offsets.revision()));
        Ok(())
    }
}

fn changed_sessions(core: &Core, old: Revision) -> Option<(OffsetTable, Revision)> {
    let (Delta { mut changed, removed }, revision) = core.offsets.changes_since(old)?;
    changed.extend(removed.into_iter().map(|key| (key, [].into())));
    changed.retain(|key, _| is_session_key(key));
    Some((changed, revision))
}

/// Replaces the selected sessions, or else those in the table, with the master's. Returns `false` if it has kept any: a
/// master that has lost its store has not deleted them.
async fn adopt(master: Master<'_>, selection: Option<Selection>, offset_table: OffsetTable) -> bool {
    let offsets = &master.state.core.offsets;
    let mut deleted = offsets.absent_from(selection, &offset_table);
    deleted.retain(|(_, topic, _)| deletion::follows_master(master.state.core, topic));
    offsets.copy_from_master(ConsumerOffsetSerializeWrapper { data_version: None, offset_table });
    if deleted.is_empty() {
        return true;
    }
    let is_proven = master.link.has_same_log().await;
    if is_proven {
        let deleted = deleted.iter().map(|(group, topic, queue_id)| (&**group, &**topic, *queue_id));
        deletion::remove_offsets_deleted_at_master(master.state.pops, &Vec::from_iter(deleted));
    }
    is_proven
}
