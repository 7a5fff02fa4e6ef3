//! Gives a returning master the tables of a later term, without undoing its own changes that were never copied.
//!
//! A promoted broker records its [`Base`]. A row that differs from the base was changed, and a row that only the base
//! has was deleted. So if the later term began from the returning master's tables, the result is the later tables.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::declaration::{Declaration, Journal};
use super::offsets::OFFSETS;
use super::rows::{self, Rows};
use super::topics::TOPICS;
use super::users::{self, USERS};
use super::{State, TABLES, definitions, deletions};
use crate::core::Core;
use crate::metadata::history_files::stable_hash;
use crate::metadata::offsets::Selection;

const BASE_FILE: &str = "config/termBase.json";
const BASE_BYTES_MAX: u64 = 1 << 30;

/// Rows by table. The users have one row each.
pub(crate) type Tables = BTreeMap<&'static str, Rows>;

/// The tables with which this broker's last promotion began.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Base {
    /// A hash of each row, by `table/key`.
    pub(crate) digests: BTreeMap<String, i64>,
}

impl Base {
    pub(crate) fn save(state: State<'_>) -> io::Result<()> {
        let mut base = Base::default();
        for (table, rows) in administered(state)? {
            for (key, value) in &rows {
                base.digests.insert(format!("{table}/{key}"), digest(value));
            }
        }

        state.core.persister.disk().replace_private(&base_path(state.core), &serde_json::to_vec(&base)?)
    }

    pub(crate) fn load(core: &Core) -> io::Result<Base> {
        let text = core.persister.disk().read(&base_path(core), BASE_BYTES_MAX)?;
        Ok(serde_json::from_slice(&text)?)
    }
}

fn base_path(core: &Core) -> PathBuf {
    Path::new(&core.settings().store.store_path_root_dir).join(BASE_FILE)
}

fn digest(value: &RawValue) -> i64 {
    stable_hash(value.get().bytes())
}

/// The rows that an administrator can change.
pub(crate) fn administered(state: State<'_>) -> serde_json::Result<Tables> {
    let offsets = rows::encode(state.core.offsets.snapshot_of(Selection::WithoutSessions).offset_table)?;
    let mut tables = Tables::from([(OFFSETS.name, offsets)]);
    for table in definitions() {
        tables.insert(table.name, read(state, table)?);
    }
    Ok(tables)
}

fn read(state: State<'_>, table: &Declaration) -> serde_json::Result<Rows> {
    if table.name == USERS.name {
        return users::split(&state.core.access.control.users().unwrap_or_default());
    }
    (table.rows().read)(state)
}

/// Another broker's tables, combined with this broker's changes.
#[derive(Default)]
pub(crate) struct Merged {
    pub(crate) tables: Tables,
    /// This broker's changes that stay, as `table/key`.
    pub(crate) kept: Vec<String>,
    /// This broker's changes that a later change replaces, as `table/key`.
    pub(crate) overruled: Vec<String>,
    has_changes: bool,
}

impl Merged {
    /// Merges this broker's changes into `theirs`. Without a `base`, this broker's tables must be the older tables.
    /// `has_changes` is whether this broker has recorded an administrative change that the other broker lacks.
    pub(crate) fn new(
        state: State<'_>,
        mut theirs: Tables,
        base: Option<&Base>,
        has_changes: bool,
    ) -> serde_json::Result<Merged> {
        let mut merged = Merged { has_changes, ..Merged::default() };
        for (table, own) in administered(state)? {
            let Some(rows) = theirs.get_mut(table) else { continue };
            let mut all_topics = Rows::new();
            if table == TOPICS.name {
                all_topics.extend(own.clone());
                all_topics.extend(rows.clone());
            }

            if let Some(base) = base {
                merged.keep_changes(table, base, &own, rows);
            }

            // A topic that still has messages must stay readable. A recorded deletion would have removed its messages.
            for (topic, row) in all_topics {
                if deletions::has_messages(state.core, &topic) {
                    rows.entry(topic).or_insert(row);
                }
            }
        }
        Ok(Merged { tables: theirs, ..merged })
    }

    /// Applies to `theirs` each change since the base that only this broker has made.
    fn keep_changes(&mut self, table: &str, base: &Base, own: &Rows, theirs: &mut Rows) {
        for key in BTreeSet::from_iter(own.keys().chain(theirs.keys()).cloned()) {
            let name = format!("{table}/{key}");
            let mine = own.get(&key).map(|value| digest(value));
            let other = theirs.get(&key).map(|value| digest(value));
            let before = base.digests.get(&name).copied();
            if mine == other || mine == before {
                continue;
            }

            // A slave creates groups, and receives commits and changes of users. So this broker's row may differ from
            // the base only because the base is newer.
            let may_be_older = table == USERS.name || (before.is_some() && (mine.is_none() || table == OFFSETS.name));
            if may_be_older && !self.has_changes {
                continue;
            }
            if other != before {
                self.overruled.push(name);
                continue;
            }

            match own.get(&key) {
                Some(row) => theirs.insert(key, row.clone()),
                None => theirs.remove(&key),
            };
            self.kept.push(name);
        }
    }

    /// Replaces this broker's tables.
    pub(crate) fn apply(&self, state: State<'_>) -> serde_json::Result<()> {
        for table in TABLES {
            let Some(rows) = self.tables.get(table.name) else { continue };
            if table.name == USERS.name {
                users::replace(state.core, rows)?;
            } else if let Journal::Rows(access) = &table.journal {
                (access.apply)(state, rows)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_has_the_value_of_the_side_that_changed_it() {
        let table = |value: Option<u8>| rows::encode(value.map(|value| ("k".to_owned(), value))).unwrap();
        let values = [None, Some(1), Some(2), Some(3)];
        for [before, own, other] in (0..64).map(|bits| [0, 2, 4].map(|shift| values[bits >> shift & 3])) {
            let digests = table(before).values().map(|value| ("t/k".to_owned(), digest(value))).collect();
            let mut merged = Merged { has_changes: true, ..Merged::default() };
            let mut result = table(other);
            merged.keep_changes("t", &Base { digests }, &table(own), &mut result);

            let result = rows::decode::<u8>(&result).unwrap().remove("k");
            assert_eq!(result, if other == before { own } else { other });
            assert_eq!(!merged.overruled.is_empty(), own != before && own != result);
            assert_eq!(!merged.kept.is_empty(), other != result);
        }
    }
}
