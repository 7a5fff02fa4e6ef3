//! Data outside the commit log that only RocketMQ 5 can serve: its tiered storage.

use std::collections::BTreeMap;
use std::io;

use raptormq_config::BrokerSettings;
use raptormq_protocol::json;
use raptormq_protocol::message::record::body_crc;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::{Inspection, counted};
use crate::base::import_command::import_command;

const TIERED_FILE: &str = "tieredStoreMetadata.json";
/// Maximum size of the tiered storage metadata that is read.
const TIERED_BYTES_MAX: u64 = 1 << 30;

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
    /// Whether RaptorMQ has run without them, and RocketMQ has not used its tier since.
    pub(super) is_given_up: bool,
}

impl TieredStorage {
    /// Metadata in an unknown format is assumed to list some messages.
    pub(super) fn find(inspection: &Inspection<'_>) -> io::Result<Option<TieredStorage>> {
        let metadata = inspection.config_file(TIERED_FILE, TIERED_BYTES_MAX)?;
        if metadata.trim_ascii().is_empty() {
            return Ok(None);
        }
        let count = |all: TieredMetadata| all.commit_log_file_segment_table.values().map(BTreeMap::len).sum::<usize>();
        let files = match json::from_slice(&metadata).map(count) {
            Ok(0) => return Ok(None),
            Ok(count) => counted(count as u64, "file"),
            Err(_) => "files".to_owned(),
        };
        let used_ms = inspection.modified_ms(&format!("config/{TIERED_FILE}"))?.unwrap_or(0);
        let is_given_up = inspection.has_run_last() || inspection.has_run_after(used_ms);
        let tier = TieredStorage { metadata, files, is_given_up };
        Ok((inspection.ledger.imported_tier != Some(tier.fingerprint())).then_some(tier))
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
