//! With elections, the broker's tables are records in the log. Retention keeps the files that the broker needs to read
//! them, even if the disk is full.

use std::sync::atomic::Ordering;

use crate::startup::preflight::Preflight;
use crate::store::Store;

/// Makes retention delete nothing until [`keep_tables_from`] allows it.
pub fn keep_tables(store: &Preflight<'_>) {
    store.shared.clean.tables_from.store(0, Ordering::Release);
}

/// Makes retention keep the log from this offset on. With `i64::MAX`, it keeps only the last file.
pub fn keep_tables_from(store: &Store, log_offset: i64) {
    store.shared.clean.tables_from.store(log_offset, Ordering::Release);
}

/// The offset that [`keep_tables_from`] has set.
pub fn tables_from(store: &Store) -> i64 {
    store.shared.clean.tables_from.load(Ordering::Acquire)
}
