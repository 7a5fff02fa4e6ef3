//! The version of a table, and the names of the entries that changed last.
//!
//! The persister, each registration and the journal remember the [`Revision`] that they have passed on, and continue
//! from there, so a change costs them the same whatever the size of the table.

use std::collections::{BTreeSet, VecDeque};
use std::hash::{BuildHasher, RandomState};

use raptormq_protocol::body::DataVersion;
use raptormq_protocol::change_log::{self, Delta};
use serde::{Deserialize, Serialize};
use smol_str::SmolStr;

/// The feed keeps as many names as the table has entries, but at least this many. A reader that is further behind reads
/// the whole table, which then costs no more.
const NAMES_MIN: usize = 1024;

/// A table with a [`ChangeFeed`].
pub(crate) trait Tracked {
    /// The table as its file has it.
    type Content: change_log::Table;

    fn revision(&self) -> Revision;

    /// The whole table.
    fn content(&self) -> (Self::Content, Revision);

    /// The changes after `old`; `None` if they are no longer known.
    fn changes_since(&self, old: Revision) -> Option<(Delta<Self::Content>, Revision)>;
}

/// One state of a table. The version alone is not enough, because a slave takes its master's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Revision {
    pub(crate) version: DataVersion,
    /// The number of changes since the start.
    pub(crate) change_count: u64,
}

#[derive(Debug)]
pub(super) struct ChangeFeed {
    pub(super) version: DataVersion,
    change_count: u64,
    /// Oldest first.
    names: VecDeque<SmolStr>,
}

impl ChangeFeed {
    /// Continues a persisted version.
    pub(super) fn new(mut version: DataVersion, now_ms: i64) -> ChangeFeed {
        if version.timestamp == 0 {
            version.timestamp = now_ms;
        }
        ChangeFeed { version, change_count: 0, names: VecDeque::new() }
    }

    /// A feed whose version is random and constant, so that a revision of another run or broker is recognized.
    pub(super) fn of_this_run() -> ChangeFeed {
        let run_id = RandomState::new().hash_one(0_u8) >> 1;
        ChangeFeed::new(DataVersion::default(), run_id.cast_signed())
    }

    /// Like [`ChangeFeed::names_since`], for a feed [of this run](ChangeFeed::of_this_run).
    pub(super) fn keys_in_this_run(&self, old: Revision) -> Option<(Vec<String>, Revision)> {
        if old.version != self.version {
            return None;
        }
        Some((self.names_since(old)?.into_iter().map(str::to_owned).collect(), self.revision()))
    }

    pub(super) fn revision(&self) -> Revision {
        Revision { version: self.version, change_count: self.change_count }
    }

    /// Records that an entry was created, replaced or removed, in a table of `table_len` entries.
    pub(super) fn record(&mut self, name: &str, table_len: usize) {
        self.change_count += 1;
        self.names.push_back(name.into());
        self.names.drain(..self.names.len().saturating_sub(table_len.max(NAMES_MIN)));
    }

    /// Makes every reader read the whole table.
    pub(super) fn record_all(&mut self) {
        self.change_count += 1;
        self.names = VecDeque::new();
    }

    /// The entries that have changed after `old`; `None` if they are no longer known.
    pub(super) fn names_since(&self, old: Revision) -> Option<BTreeSet<&str>> {
        let count = usize::try_from(self.change_count.checked_sub(old.change_count)?).ok()?;
        Some(self.names.range(self.names.len().checked_sub(count)?..).map(SmolStr::as_str).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_gets_each_changed_name_once_unless_it_is_too_far_behind() {
        let mut feed = ChangeFeed::new(DataVersion::default(), 1);
        let start = feed.revision();
        (0..NAMES_MIN).for_each(|number| feed.record(["A", "B"][number % 2], 2));
        assert_eq!(feed.names_since(start), Some(["A", "B"].into()));
        let later = feed.revision();
        feed.record("C", 3);
        assert_eq!((feed.names_since(start), feed.names_since(later)), (None, Some(["C"].into())));
        let last = feed.revision();
        feed.record_all();
        assert_eq!((feed.names_since(last), feed.names_since(feed.revision())), (None, Some([].into())));
    }
}
