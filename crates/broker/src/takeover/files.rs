//! Data outside the commit log that only RocketMQ 5 can serve: compaction logs and tiered storage.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use raptormq_config::BrokerSettings;
use raptormq_protocol::json;
use raptormq_protocol::message::record::body_crc;
use raptormq_store::disk::Disk;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::{Takeover, counted};
use crate::base::import_command::import_command;

/// Maximum number of topics listed in a message.
const NAMED_MAX: usize = 5;
const TIERED_FILE: &str = "tieredStoreMetadata.json";
/// Maximum size of the tiered storage metadata that is read.
const TIERED_BYTES_MAX: u64 = 1 << 30;

/// Topics that have messages in a compaction log.
pub(super) fn compaction(takeover: &Takeover<'_>) -> io::Result<Option<String>> {
    let directory = takeover.root.join("compaction/compactionLog");
    let mut topics = Vec::new();
    for topic in takeover.disk.list(&directory)? {
        if topic.is_folder && has_records(&**takeover.disk, &directory.join(&topic.name))? {
            topics.push(topic.name);
        }
    }
    let count = counted(topics.len() as u64, "compacted topic");
    let names = topics[..topics.len().min(NAMED_MAX)].join(", ");
    let more = if topics.len() > NAMED_MAX { ", …" } else { "" };
    let text =
        format!("{count} in compaction/ ({names}{more}: keep them on RocketMQ; here their latest values would expire)");
    Ok((!topics.is_empty()).then_some(text))
}

/// Whether any queue file of a topic begins with a record. The files are preallocated, so they may be empty.
fn has_records(disk: &dyn Disk, topic: &Path) -> io::Result<bool> {
    for queue in disk.list(topic)?.iter().filter(|entry| entry.is_folder) {
        let directory = topic.join(&queue.name);
        for file in disk.list(&directory)?.iter().filter(|entry| entry.len >= size_of::<i32>() as u64) {
            let mut size = [0; size_of::<i32>()];
            disk.open_to_read(&directory.join(&file.name))?.read_at(0, &mut size)?;
            if i32::from_be_bytes(size) != 0 {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// The relevant part of `tieredStoreMetadata.json`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct TieredMetadata {
    /// The files of each queue.
    commit_log_file_segment_table: BTreeMap<String, BTreeMap<String, IgnoredAny>>,
}

/// Messages that RocketMQ has moved to its tiered storage, and that are not imported.
pub(super) struct TieredStorage {
    /// The content of the file that lists them.
    pub(super) metadata: Vec<u8>,
    /// The number of their files, in words.
    files: String,
}

impl TieredStorage {
    /// Metadata in an unknown format is assumed to list some messages.
    pub(super) fn find(takeover: &Takeover<'_>) -> io::Result<Option<TieredStorage>> {
        let metadata = takeover.config_file(TIERED_FILE, TIERED_BYTES_MAX)?;
        if metadata.trim_ascii().is_empty() {
            return Ok(None);
        }
        let count = |all: TieredMetadata| all.commit_log_file_segment_table.values().map(BTreeMap::len).sum::<usize>();
        let files = match json::from_slice(&metadata).map(count) {
            Ok(0) => return Ok(None),
            Ok(count) => counted(count as u64, "file"),
            Err(_) => "files".to_owned(),
        };
        let tier = TieredStorage { metadata, files };
        Ok((takeover.ledger.imported_tier != Some(tier.fingerprint())).then_some(tier))
    }

    /// Changes when RocketMQ uses its tier again.
    pub(super) fn fingerprint(&self) -> String {
        format!("{}:{:08x}", self.metadata.len(), body_crc(&self.metadata))
    }

    pub(super) fn describe(&self, settings: &BrokerSettings) -> String {
        let (files, command) = (&self.files, import_command(settings));
        let first = if settings.tier_url().is_some() { "" } else { "set tieredStoreUrl and " };
        format!(
            "{files} of messages in tiered storage (see config/{TIERED_FILE}; to import them, {first}run `{command}`)"
        )
    }
}
