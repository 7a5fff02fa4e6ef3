//! Lite topics that RocketMQ has started again at offset 0, because it ran on RaptorMQ's store without an export.

use std::path::Path;

use raptormq_config::BrokerSettings;
use raptormq_store::{LayoutError, Preflight};

use super::counted;

/// Maximum number of lite topics that the error names.
const NAMED_MAX: usize = 5;

/// Rejects a store in which recovery would drop the earlier messages of such lite topics.
pub(super) fn check_exported(settings: &BrokerSettings, store: &Preflight<'_>, root: &Path) -> Result<(), LayoutError> {
    if settings.system.ignore_unsupported_store_data {
        return Ok(());
    }
    let restarted = store.restarted_lite_topics().map_err(|error| LayoutError::Io { path: root.to_owned(), error })?;
    if restarted.is_empty() {
        return Ok(());
    }
    let message_count: i64 = restarted.iter().map(|queue| queue.max_offset() - queue.min_offset()).sum();
    let names: Vec<&str> = restarted.iter().take(NAMED_MAX).map(|queue| &*queue.topic).collect();
    Err(LayoutError::Wrong {
        path: root.to_owned(),
        expected: "that `raptormq store export-lite-topics` had run before RocketMQ".to_owned(),
        found: format!(
            "that RocketMQ has started {} again at offset 0 ({}{}), in place of {} that may be unconsumed",
            counted(restarted.len() as u64, "lite topic"),
            names.join(", "),
            if restarted.len() > NAMED_MAX { ", …" } else { "" },
            counted(message_count as u64, "message"),
        ),
        advice: "the parent topics still have those messages: set ignoreUnsupportedStoreData=true for one start, which \
                 logs each lite topic, then read them with `mqadmin printMsg -t PARENT` and send them again",
    })
}
