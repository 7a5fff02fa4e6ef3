//! Reconciles the uploaded topics and offsets with the uploaded messages, which may be older or newer.

use std::io;
use std::path::Path;

use raptormq_protocol::body::{
    ConsumerOffsetSerializeWrapper, SubscriptionGroupWrapper, TopicConfig, TopicConfigSerializeWrapper,
};
use raptormq_protocol::json;
use raptormq_store::QueueType;
use raptormq_store::disk::Disk;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Restored;
use crate::catalog::Catalog;
use crate::metadata::Metadata;
use crate::{Error, ErrorKind, Result};

const TOPICS: &str = "topics.json";
const GROUPS: &str = "subscriptionGroup.json";
const OFFSETS: &str = "consumerOffset.json";
const QUEUE_TYPE: &str = "queue.type";
const HOUR_MS: u64 = 3_600_000;

/// The files for the directory `config`.
pub(super) struct Tables(Metadata);

impl Tables {
    /// Adapts the files to the catalog, and counts their entries in `restored`.
    pub(super) fn new(metadata: Metadata, catalog: &Catalog, restored: &mut Restored) -> Result<Tables> {
        let mut tables = Tables(metadata);
        let (mut topics, mut offsets) = (tables.parse(TOPICS)?, tables.parse(OFFSETS)?);
        complete_topics(&mut topics, catalog, restored);
        clamp_offsets(&mut offsets, catalog, restored);
        restored.group_count = tables.parse::<SubscriptionGroupWrapper>(GROUPS)?.subscription_group_table.len();
        tables.replace(TOPICS, &topics)?;
        tables.replace(OFFSETS, &offsets)?;
        Ok(tables)
    }

    pub(super) fn write(&self, disk: &dyn Disk, root: &Path) -> io::Result<()> {
        let directory = root.join("config");
        disk.create_folder(&directory)?;
        self.0.files.iter().try_for_each(|(name, content)| disk.replace(&directory.join(name), content))
    }

    fn parse<T: DeserializeOwned + Default>(&self, name: &str) -> Result<T> {
        let parsed = self.0.files.get(name).map(|text| json::from_slice(text)).transpose();
        Ok(parsed.map_err(|error| invalid(name, &error))?.unwrap_or_default())
    }

    fn replace(&mut self, name: &str, table: &impl Serialize) -> Result<()> {
        let text = json::to_pretty(table).map_err(|error| invalid(name, &error))?;
        self.0.files.insert(name.to_owned(), text.into());
        Ok(())
    }
}

/// Creates the topics that have only messages, and takes the attributes that the catalog knows from there.
fn complete_topics(topics: &mut TopicConfigSerializeWrapper, catalog: &Catalog, restored: &mut Restored) {
    let table = &mut topics.topic_config_table;
    for (topic, _, queue) in catalog.queues() {
        let config = table.entry(topic.to_string()).or_insert_with(|| {
            restored.created_topics.push(topic.to_string());
            let count = catalog.queues_of(topic).map(|(queue_id, _)| queue_id.saturating_add(1)).fold(1, i32::max);
            let topic_name = topic.to_string();
            TopicConfig { topic_name, read_queue_nums: count, write_queue_nums: count, ..TopicConfig::default() }
        });
        match queue.queue_type {
            QueueType::Simple => config.attributes.retain(|name, value| name != QUEUE_TYPE || value != "BatchCQ"),
            QueueType::Batch => drop(config.attributes.insert(QUEUE_TYPE.to_owned(), "BatchCQ".to_owned())),
        }
    }
    for (topic, reserved_ms) in catalog.reserved() {
        if let Some((config, reserved_ms)) = table.get_mut(topic.as_str()).zip(u64::try_from(reserved_ms).ok()) {
            config.attributes.insert("reserve.time".to_owned(), reserved_ms.div_ceil(HOUR_MS).to_string());
        }
    }
    restored.created_topics.sort();
    restored.topic_count = table.len();
}

/// New messages get the offsets of those that were not uploaded, and no group may skip them.
fn clamp_offsets(offsets: &mut ConsumerOffsetSerializeWrapper, catalog: &Catalog, restored: &mut Restored) {
    for (key, queues) in &mut offsets.offset_table {
        let topic = key.split('@').next().unwrap_or_default();
        for (queue_id, offset) in queues {
            let end = catalog.queue(topic, *queue_id).map_or(0, |queue| queue.offsets.end);
            restored.offset_count += 1;
            restored.clamped_count += usize::from(*offset > end);
            *offset = end.min(*offset);
        }
    }
}

fn invalid(name: &str, error: &json::JsonError) -> Error {
    Error::new(ErrorKind::Corrupt, format!("the uploaded copy of {name} is invalid: {error}"))
}
