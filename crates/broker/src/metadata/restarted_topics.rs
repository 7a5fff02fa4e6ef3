//! `deletedTopics.json`, in which release 1.0.0 has listed the readers of each topic that it purged or deleted.
//!
//! That release removes their offsets, and restarts the queues at offset 0. A group that is stopped from then until after
//! the upgrade would seem new to the topic, and start at its end. The file is only read. Its readers do not join those
//! of a [`Deletion`](super::topic_deletions::Deletion), which a slave replaces with those of its old master.

use std::collections::{BTreeMap, BTreeSet};

use raptormq_config::TERMINAL;
use raptormq_protocol::HOUR_MS;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::persister::{Persister, Table};

const FILE: Table = Table::Named("deletedTopics.json");

/// How long release 1.0.0 keeps an entry.
const RETENTION_MS: i64 = 72 * HOUR_MS;

/// By topic, the groups that have not read it since its queues were restarted.
pub(crate) type AwaitedReaders = BTreeMap<String, BTreeSet<String>>;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Restart {
    timestamp: i64,
    groups: BTreeMap<String, IgnoredAny>,
    /// Empty if the topic had no messages.
    queue_ends: BTreeMap<i32, i64>,
}

/// Reads the file, and warns of the topics in which a consumer's own offsets may be too great.
pub(crate) fn load<C>(persister: &Persister<C>, now_ms: i64) -> AwaitedReaders {
    let mut restarts: BTreeMap<String, Restart> = persister.load(FILE).unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read the former readers of recreated topics");
        BTreeMap::new()
    });
    restarts.retain(|_, restart| now_ms.saturating_sub(restart.timestamp) < RETENTION_MS);

    let mut readers = AwaitedReaders::new();
    let mut emptied = Vec::new();
    for (topic, restart) in restarts {
        if !restart.queue_ends.is_empty() {
            emptied.push(topic.clone());
        }
        readers.entry(topic).or_default().extend(restart.groups.into_keys());
    }

    if !emptied.is_empty() {
        tracing::warn!(
            target: TERMINAL,
            "these topics were purged or deleted less than three days ago, under release 1.0.0: {}; a broadcasting \
             consumer that has received none of their new messages yet would skip some, so delete its offsets.json",
            emptied.join(", ")
        );
    }
    readers
}
