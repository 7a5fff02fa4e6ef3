//! The topics and groups, which can be too many to compare for each entry. The master finds their changed rows in the
//! [change feed](crate::metadata::change_feed), and a slave applies only those. The entries are the same either way.

use std::collections::{BTreeMap, BTreeSet};

use raptormq_protocol::change_log::Delta;
use serde::de::DeserializeOwned;
use serde_json::Result;

use super::tables::{GROUPS, Rows, TOPICS, encode};
use crate::core::Core;
use crate::metadata::change_feed::{Revision, Tracked};
use crate::metadata::persister;

pub(super) struct LargeTable {
    name: &'static str,
    pub(super) revision: fn(&Core) -> Revision,
    /// The rows that may have changed after a revision; `None` if they are no longer known.
    pub(super) read: fn(&Core, Revision) -> Option<Result<Delta<Rows>>>,
    /// Applies the rows with these keys.
    pub(super) take: fn(&Core, &Rows, &BTreeSet<String>) -> Result<()>,
}

const LARGE_TABLES: &[LargeTable] = &[
    LargeTable {
        name: TOPICS,
        revision: |core| core.topics.revision(),
        read: |core, old| {
            let (Delta { changed, removed }, _) = core.topics.changes_since(old)?;
            Some(encode(changed.topic_config_table).map(|changed| Delta { changed, removed }))
        },
        take: |core, rows, keys| {
            core.topics.apply(&core.settings(), decode(rows, keys)?, core.now_ms());
            core.topics_changed();
            Ok(())
        },
    },
    LargeTable {
        name: GROUPS,
        revision: |core| core.groups.revision(),
        read: |core, old| {
            let (Delta { changed, removed }, _) = core.groups.changes_since(old)?;
            Some(encode(changed.subscription_group_table).map(|changed| Delta { changed, removed }))
        },
        take: |core, rows, keys| {
            core.groups.apply(decode(rows, keys)?, core.now_ms());
            core.persister.changed(persister::Table::Groups);
            Ok(())
        },
    },
];

pub(super) fn find(name: &str) -> Option<&'static LargeTable> {
    LARGE_TABLES.iter().find(|table| table.name == name)
}

fn decode<T: DeserializeOwned>(rows: &Rows, keys: &BTreeSet<String>) -> Result<Delta<BTreeMap<String, T>>> {
    let (mut changed, mut removed) = (BTreeMap::new(), Vec::new());
    for key in keys {
        match rows.get(key) {
            Some(value) => drop(changed.insert(key.clone(), serde_json::from_str(value.get())?)),
            None => removed.push(key.clone()),
        }
    }
    Ok(Delta { changed, removed })
}
