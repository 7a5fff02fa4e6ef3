//! A table as rows of JSON. The journal has all tables in this form, and it gives a table a file, a slave request and a
//! copy in the bucket without further code.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use raptormq_protocol::change_log::Delta;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Result;
use serde_json::value::{RawValue, to_raw_value};

use super::State;
use crate::core::Core;
use crate::metadata::change_feed::Revision;

/// A page gets no further row once it has this size, which is far below the size of a frame.
pub(super) const PAGE_BYTES: usize = 4 << 20;

/// The values of a table as JSON, by key.
pub(crate) type Rows = BTreeMap<String, Box<RawValue>>;

/// How a table is read and replaced as rows.
pub(crate) struct RowAccess {
    pub(crate) read: fn(State<'_>) -> Result<Rows>,
    /// Replaces the whole table.
    pub(crate) apply: fn(State<'_>, &Rows) -> Result<()>,
    /// A number that changes whenever the table does. Without one, the rows are compared for each journal entry.
    pub(crate) version: Option<fn(State<'_>) -> u64>,
    /// For a table with too many rows to compare after each change.
    pub(crate) feed: Option<Feed>,
    /// Whether a master that an operator demotes leaves the table in the log, because polled copies lag.
    pub(crate) is_handed_over: bool,
    /// Whether a member empties the table when it follows a master without a journal, because stale rows would do harm.
    pub(crate) is_perishable: bool,
}

/// Access to single rows, through a [change feed](crate::metadata::change_feed).
pub(crate) struct Feed {
    pub(crate) revision: fn(&Core) -> Revision,
    /// The rows that may have changed after a revision, at least up to the last call of `revision`; `None` if they are
    /// no longer known.
    pub(crate) read: fn(&Core, Revision) -> Option<Result<Delta<Rows>>>,
    /// Applies the rows with these keys.
    pub(crate) apply: fn(&Core, &Rows, &BTreeSet<String>) -> Result<()>,
}

/// The [`RowAccess::version`] of the tables against which requests are validated.
pub(super) fn rules(state: State<'_>) -> u64 {
    state.core.persister.rules()
}

pub(crate) fn encode<T: Serialize>(table: impl IntoIterator<Item = (String, T)>) -> Result<Rows> {
    // Through a `Vec`, all tables share the code that builds the map.
    let rows: Result<Vec<_>> = table.into_iter().map(|(key, value)| Ok((key, to_raw_value(&value)?))).collect();
    rows.map(Rows::from_iter)
}

pub(crate) fn decode<T: DeserializeOwned>(rows: &Rows) -> Result<BTreeMap<String, T>> {
    rows.iter().map(|(key, value)| Ok((key.clone(), serde_json::from_str(value.get())?))).collect()
}

/// The rows with these keys. A key without a row counts as removed.
pub(super) fn decode_keys<T: DeserializeOwned>(
    rows: &Rows,
    keys: &BTreeSet<String>,
) -> Result<Delta<BTreeMap<String, T>>> {
    let mut changed = BTreeMap::new();
    let mut removed = Vec::new();
    for key in keys {
        if let Some(value) = rows.get(key) {
            changed.insert(key.clone(), serde_json::from_str(value.get())?);
        } else {
            removed.push(key.clone());
        }
    }
    Ok(Delta { changed, removed })
}

/// The next rows after a key, and whether they are the last.
pub(crate) fn page(rows: &Rows, after: Option<&str>) -> (Rows, bool) {
    let start = after.map_or(Bound::Unbounded, Bound::Excluded);
    let mut page = Rows::new();
    let mut bytes = 0;

    for (key, value) in rows.range::<str, _>((start, Bound::Unbounded)) {
        if bytes >= PAGE_BYTES {
            return (page, false);
        }
        bytes += key.len() + value.get().len();
        page.insert(key.clone(), value.clone());
    }
    (page, true)
}

/// A hash of the rows, which must be the same in every release.
pub(super) fn fingerprint(rows: &Rows) -> i64 {
    let texts = rows.iter().flat_map(|(key, value)| [key, "\0", value.get(), "\0"]);
    crate::metadata::history_files::stable_hash(texts.flat_map(str::bytes))
}
