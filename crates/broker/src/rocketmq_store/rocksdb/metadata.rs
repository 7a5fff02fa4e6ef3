//! Topics, groups and offsets, in RocketMQ's three layouts. Java: `broker/config/v1/`, `broker/config/v2/`.

use std::collections::BTreeMap;
use std::io;

use bytes::Buf as _;
use raptormq_protocol::body::{DataVersion, SubscriptionGroupConfig, TopicConfig};
use raptormq_protocol::json;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::Source;
use super::database::{Database, number, skip, take_text, text};
use crate::rocketmq_store::Inspection;

/// `storeType=defaultRocksDB`: a database for each table.
const SEPARATE: [&str; 3] = ["config/topics", "config/subscriptionGroups", "config/consumerOffsets"];
/// With `useSingleRocksDBForAllConfigs`: a family for each table.
const SINGLE: &str = "config/metadata";
/// `configManagerVersion=v2`: a key prefix for each table.
const V2: &str = "config/rdb";

pub(super) const DIRECTORIES: [&str; 5] = [SEPARATE[0], SEPARATE[1], SEPARATE[2], SINGLE, V2];

/// Table ids of [`V2`].
const V2_OFFSETS: i16 = 1;
const V2_TOPICS: i16 = 3;
const V2_GROUPS: i16 = 4;
/// Kinds of record of [`V2`].
const V2_VERSION: u8 = 1;
const V2_DATA: u8 = 2;

/// The entries of a table by name.
pub(in crate::rocketmq_store) struct Table<T> {
    pub(in crate::rocketmq_store) version: Option<DataVersion>,
    pub(in crate::rocketmq_store) entries: BTreeMap<String, T>,
}

#[derive(Default)]
pub(in crate::rocketmq_store) struct Metadata {
    /// The directories that it was read from.
    pub(in crate::rocketmq_store) directories: Vec<&'static str>,
    /// When RocketMQ last opened one of them.
    pub(in crate::rocketmq_store) opened_ms: i64,
    pub(in crate::rocketmq_store) topics: Table<TopicConfig>,
    pub(in crate::rocketmq_store) groups: Table<SubscriptionGroupConfig>,
    /// By group and topic.
    pub(in crate::rocketmq_store) forbidden: Table<BTreeMap<String, i32>>,
    /// By `topic@group` and queue id.
    pub(in crate::rocketmq_store) offsets: Table<BTreeMap<i32, i64>>,
}

/// The value of a key `topic@group`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct QueueOffsets {
    #[serde(default)]
    offset_table: BTreeMap<i32, i64>,
}

impl<T> Default for Table<T> {
    fn default() -> Table<T> {
        Table { version: None, entries: BTreeMap::new() }
    }
}

impl Metadata {
    /// Reads the layout that RocketMQ used last. It leaves the old databases when the layout is changed.
    pub(in crate::rocketmq_store) fn read(inspection: &Inspection<'_>, source: &Source) -> io::Result<Metadata> {
        let mut layouts = Vec::new();
        for layout in [&SEPARATE[..], &[SINGLE], &[V2]] {
            let mut metadata = Metadata::default();
            for directory in layout.iter().filter(|directory| source.directories.contains(directory)) {
                metadata.add(&inspection.open(directory)?, directory)?;
                metadata.directories.push(directory);
                let opened_ms = inspection.modified_ms(&format!("{directory}/CURRENT"))?;
                metadata.opened_ms = metadata.opened_ms.max(opened_ms.unwrap_or(0));
            }
            layouts.push(metadata);
        }
        let age = |of: &Metadata| {
            let versions = [of.topics.version, of.groups.version, of.offsets.version];
            (versions.into_iter().flatten().map(|version| version.timestamp).max(), of.opened_ms)
        };
        Ok(layouts.into_iter().max_by_key(age).unwrap_or_default())
    }

    /// Whether a topic that is missing does not exist. [`V2`] lacks the topics that the broker has created by itself,
    /// such as dead-letter topics. Java: `TopicConfigManagerV2` stores nothing in `putTopicConfig`.
    pub(in crate::rocketmq_store) fn has_all_topics(&self) -> bool {
        !self.topics.entries.is_empty() && self.directories != [V2]
    }

    fn add(&mut self, database: &Database, directory: &str) -> io::Result<()> {
        if directory == V2 {
            return database.read("default", "a topic, group or offset", |key, value| self.add_v2(key, value));
        }
        let families = |table: usize, single: [&'static str; 2]| match directory {
            SINGLE => Some(single),
            _ => (directory == SEPARATE[table]).then_some(["default", "kvDataVersion"]),
        };
        if let Some(families) = families(0, ["topic", "topicVersion"]) {
            self.topics = read_table(database, families, |topic| topic)?;
        }
        if let Some(families @ [_, version]) = families(1, ["subscriptionGroup", "subscriptionGroupVersion"]) {
            self.groups = read_table(database, families, |group| group)?;
            self.forbidden = read_table(database, ["forbidden", version], |topics| topics)?;
        }
        if let Some(families) = families(2, ["consumerOffset", "consumerOffsetVersion"]) {
            self.offsets = read_table(database, families, |queues: QueueOffsets| queues.offset_table)?;
        }
        Ok(())
    }

    fn add_v2(&mut self, mut key: &[u8], mut value: &[u8]) -> Option<()> {
        skip(&mut key, &[1])?;
        let (table, kind) = (key.try_get_i16().ok()?, key.try_get_u8().ok()?);
        let version = match table {
            V2_OFFSETS => &mut self.offsets.version,
            V2_TOPICS => &mut self.topics.version,
            V2_GROUPS => &mut self.groups.version,
            // Pull offsets, which only measure the messages in flight.
            _ => return Some(()),
        };
        let name = |key: &mut &[u8]| key.try_get_u16().ok().and_then(|len| take_text(key, len.into()));
        match (kind, table) {
            (V2_VERSION, _) => {
                let mut next = || value.try_get_i64().ok();
                *version = Some(DataVersion { state_version: next()?, timestamp: next()?, counter: next()? });
            }
            (V2_DATA, V2_OFFSETS) => {
                let group = name(&mut key)?;
                skip(&mut key, &[1])?;
                let topic = name(&mut key)?;
                skip(&mut key, &[1])?;
                let queues = self.offsets.entries.entry(format!("{topic}@{group}")).or_default();
                queues.insert(key.try_get_i32().ok()?, number(value)?);
            }
            (V2_DATA, V2_TOPICS) => _ = self.topics.entries.insert(name(&mut key)?, v2_value(value)?),
            (V2_DATA, _) => _ = self.groups.entries.insert(name(&mut key)?, v2_value(value)?),
            _ => return None,
        }
        Some(())
    }
}

/// Reads a family of JSON values, and the family with their version.
fn read_table<J: DeserializeOwned, T>(
    database: &Database,
    [entries, version]: [&str; 2],
    convert: impl Fn(J) -> T,
) -> io::Result<Table<T>> {
    let mut table = Table::default();
    database.read(entries, "a name with a JSON object", |key, value| {
        table.entries.insert(text(key)?, convert(json::from_slice(value).ok()?));
        Some(())
    })?;
    database.read(version, "a data version", |_, value| {
        table.version = Some(json::from_slice(value).ok()?);
        Some(())
    })?;
    Ok(table)
}

/// The first byte names the serialization, which is always JSON.
fn v2_value<T: DeserializeOwned>(value: &[u8]) -> Option<T> {
    json::from_slice(value.strip_prefix(&[1])?).ok()
}
