//! How complete a member's log is.
//!
//! A log can lack its end: the member is [filling](crate::Replica::is_filling), and `election` does not rely on that
//! log. A log can also lack older records, which this module describes. Such a member still counts in elections, but it
//! does not serve as master while another member has those records. The same holds for a member that [lacks what
//! outlasts the log](crate::Missing::limits_service).

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The value of [`Coverage::intact_from`] for a log whose earlier files have all expired. Earlier releases only compare
/// that field with offsets, so they take such a log for complete too.
pub const ONLY_EXPIRED_ABSENT: i64 = -1;

/// How long another member must have more records or more space before the master hands over. Members report a deletion
/// or a new setting at different moments, so a single report may be stale.
pub const SETTLING_DELAY: Duration = Duration::from_secs(2);

/// The beginning of a member's log, and the state of its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Coverage {
    /// Log offset of the first file.
    pub start: i64,
    /// Log offset from which no record is missing: `start`, or the end of the last damaged range. It is 0 if tiered
    /// storage has the rest, and negative if the rest has expired.
    pub intact_from: i64,
    /// The first intact log offset that is not about to be deleted, for its age or for space; `None` in an empty log.
    pub unexpired_from: Option<i64>,
    /// How full the member's disk is.
    pub space: Space,
}

/// How full a member's disk is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Space {
    /// The disk is far from its limit.
    Enough,
    /// The disk is close to its limit.
    Low,
    /// The disk is so full that the member deletes unexpired files.
    Exhausted,
}

impl Coverage {
    /// How long a master must lack records before it hands over to a member that is short of space itself. When all
    /// disks fill together, the members delete the same files within `cleanResourceInterval`, and the role should stay.
    pub const LOW_SPACE_DELAY: Duration = Duration::from_secs(30);

    /// Whether the log can be copied from its start, which a damaged range prevents.
    pub fn is_intact(&self) -> bool {
        self.intact_from <= self.start
    }

    /// Whether the other log has unexpired records that this one lacks. Never true in both directions.
    pub fn lacks_records_of(&self, other: &Coverage) -> bool {
        let Some(unexpired_from) = other.unexpired_from else { return false };
        // A member that is short of space may not report its oldest files, but they can still replace a damaged range.
        let from = if !self.is_intact() && other.space != Space::Enough { other.start } else { unexpired_from };
        from.max(other.intact_from) < self.intact_from
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_that_are_deleted_next_count_only_against_a_damaged_log() {
        let holder = Coverage { start: 0, intact_from: 0, unexpired_from: Some(200), space: Space::Low };
        assert!(!Coverage { start: 100, intact_from: 100, ..holder }.lacks_records_of(&holder));
        assert!(Coverage { intact_from: 100, ..holder }.lacks_records_of(&holder));
    }
}
