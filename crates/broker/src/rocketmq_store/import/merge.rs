//! Merges a table from RocksDB with its file, which either broker may have changed since the last import.

use std::collections::BTreeMap;
use std::fmt;

/// How a file relates to its database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FileAge {
    /// RocketMQ wrote it before it changed to RocksDB, and RaptorMQ has not used it.
    Obsolete,
    /// RocketMQ has used the database after the file was written.
    Older,
    Newer,
}

/// What a merge does to a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Changes {
    /// The entries of the database.
    total: usize,
    written: usize,
    removed: usize,
    /// Entries that differ from the database, and are newer.
    kept: usize,
}

impl Changes {
    pub(super) fn changes_file(self) -> bool {
        self.written + self.removed > 0
    }
}

/// Applies to `file` what has changed from `base`, the database at the last import, to `database`. If both have changed
/// an entry, the newer one wins.
pub(super) fn merge<T: Clone + PartialEq>(
    file: &mut BTreeMap<String, T>,
    database: &BTreeMap<String, T>,
    base: &BTreeMap<String, T>,
    age: FileAge,
) -> Changes {
    let mut changes = Changes { total: database.len(), ..Changes::default() };
    let is_current = |name: &str, value: Option<&T>| age == FileAge::Newer && value != base.get(name);
    let before = file.len();
    file.retain(|name, value| {
        let is_deleted = !database.contains_key(name) && (age == FileAge::Obsolete || base.contains_key(name));
        !is_deleted || is_current(name, Some(value))
    });
    changes.removed = before - file.len();
    for (name, value) in database {
        if file.get(name) == Some(value) {
            continue;
        }
        if base.get(name) == Some(value) || is_current(name, file.get(name)) {
            changes.kept += 1;
        } else {
            file.insert(name.clone(), value.clone());
            changes.written += 1;
        }
    }
    changes
}

impl fmt::Display for Changes {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} in RocksDB: {} to write", self.total, self.written)?;
        for (count, text) in [(self.removed, "deleted there"), (self.kept, "newer here and kept")] {
            if count > 0 {
                write!(out, ", {count} {text}")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::FileAge::{Newer, Obsolete, Older};
    use super::*;

    #[test]
    fn the_side_that_changed_an_entry_wins_and_in_a_conflict_the_newer_one() {
        // 0 is a missing entry.
        for (age, [base, database, file], expected) in [
            (Obsolete, [0, 0, 1], 0),
            (Obsolete, [0, 2, 1], 2),
            (Older, [0, 0, 1], 1),
            (Older, [0, 2, 1], 2),
            (Newer, [0, 2, 1], 1),
            (Newer, [0, 2, 0], 2),
            (Older, [1, 1, 3], 3),
            (Older, [1, 1, 0], 0),
            (Older, [1, 2, 3], 2),
            (Older, [1, 0, 3], 0),
            (Newer, [1, 2, 1], 2),
            (Newer, [1, 2, 3], 3),
            (Newer, [1, 2, 0], 0),
            (Newer, [1, 0, 1], 0),
            (Newer, [1, 0, 3], 3),
        ] {
            let table = |value: u8| BTreeMap::from_iter((value > 0).then(|| ("a".to_owned(), value)));
            let mut merged = table(file);
            let changes = merge(&mut merged, &table(database), &table(base), age);
            assert_eq!(merged, table(expected), "{age:?} {base} {database} {file}");
            assert_eq!(changes.changes_file(), expected != file);
            assert!(!merge(&mut merged, &table(database), &table(base), age).changes_file());
        }
    }
}
