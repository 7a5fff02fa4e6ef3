//! With elections, the broker's tables are records in the log. Retention keeps the files that the broker needs to read
//! them. It gives them up only when the disk is full, because a master could then write no newer copy of the tables.

use std::sync::atomic::Ordering;

use super::Clean;
use crate::startup::preflight::Preflight;
use crate::store::Store;

impl Preflight<'_> {
    /// Makes retention delete nothing until [`keep_tables_from`] allows it.
    pub fn keep_tables(&self) {
        self.shared.clean.tables_from.store(0, Ordering::Release);
    }
}

impl Store {
    /// Makes retention keep the log from this offset on. With `i64::MAX`, it keeps only the last file.
    pub fn keep_tables_from(&self, log_offset: i64) {
        let clean = &self.shared.clean;
        if clean.tables_from.swap(log_offset, Ordering::AcqRel) != log_offset {
            clean.is_blocked_by_tables.store(false, Ordering::Release);
        }
    }

    /// Whether the disk is short of space, and retention keeps the oldest file only for the tables.
    pub fn is_retention_blocked_by_tables(&self) -> bool {
        self.shared.clean.is_blocked_by_tables.load(Ordering::Acquire)
    }

    /// The offset that [`keep_tables_from`] has set.
    pub fn tables_from(&self) -> i64 {
        self.shared.clean.tables_from.load(Ordering::Acquire)
    }
}

impl Clean {
    /// Whether the tables keep the oldest file, which ends at `file_end`. `needs_space` means that space is scarce, and
    /// that nothing else keeps the file.
    pub(super) fn keeps_for_tables(&self, file_end: i64, needs_space: bool) -> bool {
        let has_tables = self.tables_from.load(Ordering::Acquire) < file_end;
        self.is_blocked_by_tables.store(has_tables && needs_space, Ordering::Release);
        has_tables && !(needs_space && self.is_full())
    }
}
