//! Subsets of the offsets table.

use raptormq_protocol::hash;

use super::OffsetTable;
use super::key::OwnedKey;

/// The approximate size of a [`Selection::Sessions`] as JSON. It is half a frame, because parts differ in size.
pub(super) const PART_BYTES: usize = 8 << 20;
/// The bytes of a session's row as JSON, besides its names.
pub(super) const ROW_BYTES: usize = 24;

/// Which rows a snapshot has. Those of LMQ groups are called sessions, as in the MQTT gateway. There may be more of
/// them than fit in one response.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Selection {
    All,
    WithoutSessions,
    /// One of `count` parts of the sessions. A row's part depends only on its names.
    Sessions {
        part: u32,
        count: u32,
    },
}

impl Selection {
    /// All sessions.
    pub(crate) const SESSIONS: Selection = Selection::Sessions { part: 0, count: 1 };

    /// Whether these rows are no larger than one part.
    pub(crate) fn fits_in_part(rows: &OffsetTable) -> bool {
        rows.keys().map(|key| key.len() + ROW_BYTES).sum::<usize>() <= PART_BYTES
    }

    /// Whether a row of the selected kind is in the selected part.
    pub(super) fn has_in_part(self, key: &OwnedKey) -> bool {
        let Selection::Sessions { part, count: count @ 2.. } = self else { return true };
        let hash = hash::extend(hash::java_hash(&key.topic), &key.group);
        hash::jump_hash(hash, count as usize) == part as usize
    }
}
