//! Brings back the delayed messages and retries that RocketMQ 5 has skipped while it stopped.
//!
//! Releases before 5.3.3 close the commit log before they stop their delay levels. A level then cannot read its due
//! messages, passes them, and stores its progress. The messages are still in the log, at the end of what the level has
//! passed, and have no delivered copy.

use std::io;
use std::path::Path;
use std::sync::Arc;

use raptormq_config::TERMINAL;
use raptormq_protocol::body::DelayOffsetSerializeWrapper;
use raptormq_protocol::json;
use raptormq_protocol::message::properties::{Properties, name};
use raptormq_protocol::message::record::RecordView;
use raptormq_store::disk::Disk;
use raptormq_store::{Preflight, Queue, Store};

use crate::base::records;
use crate::metadata::names::SCHEDULE_TOPIC;

const FILE: &str = "config/delayOffset.json";
const FILE_BYTES_MAX: u64 = 1 << 20;

/// How long before the log's last record a skipped message can have been due. An older one without a copy was sent to
/// another broker, or its index file is gone.
const LAG_MAX_MS: i64 = 60_000;

/// The end of a store that RocketMQ 5 has used last.
#[derive(Clone, Copy, Debug)]
pub(super) struct Handover {
    /// See [`Preflight::served_until`].
    served_until: Option<i64>,
    has_index: bool,
}

impl Handover {
    /// `None` if RocketMQ 5 never had the store, or if RaptorMQ has run last.
    pub(super) fn find(store: &Preflight<'_>, disk: &dyn Disk, root: &Path, has_index: bool) -> Option<Handover> {
        let served_until = store.served_until();
        // Only RocketMQ 5 writes this file.
        let has_rocketmq_run = disk.modified_ms(&root.join("abort.bak")).is_ok();
        (has_rocketmq_run && served_until != Some(i64::MAX)).then_some(Handover { served_until, has_index })
    }

    /// Moves each level back to its first skipped message. Call this before anything is appended.
    pub(super) fn rewind(self, store: &Store, disk: &dyn Disk, root: &Path) {
        // A copy of a store has lost the proof that RaptorMQ has run last.
        if self.served_until >= Some(store.log_max_offset()) {
            return;
        }

        match self.rewind_file(store, disk, &root.join(FILE)) {
            Ok(0) => {}
            Ok(count) => tracing::warn!(
                target: TERMINAL,
                "RocketMQ has skipped {count} delayed messages and retries while it stopped; they will be delivered"
            ),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => tracing::warn!(
                target: TERMINAL,
                "cannot check {FILE} for delayed messages that RocketMQ has skipped while it stopped: {error}"
            ),
        }
    }

    /// Returns the number of skipped messages.
    fn rewind_file(self, store: &Store, disk: &dyn Disk, path: &Path) -> io::Result<i64> {
        let text = disk.read(path, FILE_BYTES_MAX)?;
        let mut delays: DelayOffsetSerializeWrapper = json::from_slice(&text).map_err(io::Error::other)?;
        let Some(stopped_ms) = last_stored_ms(store)? else { return Ok(0) };

        let mut count = 0;
        for (level, offset) in &mut delays.offset_table {
            let Some(queue) = store.queue(SCHEDULE_TOPIC, level.saturating_sub(1)) else { continue };
            let passed = (*offset).min(queue.max_offset());
            let mut first = passed;
            while first > queue.min_offset() && self.was_skipped(store, &queue, first - 1, stopped_ms)? {
                first -= 1;
            }
            if first < passed {
                count += passed - first;
                *offset = first;
            }
        }

        if count > 0 {
            disk.replace(path, &json::to_pretty(&delays).map_err(io::Error::other)?)?;
        }
        Ok(count)
    }

    /// Whether the message at this offset of a level has no delivered copy in a log that ends at `stopped_ms`.
    fn was_skipped(self, store: &Store, queue: &Arc<Queue>, offset: i64, stopped_ms: i64) -> io::Result<bool> {
        let Some(entry) = store.local_entries(queue, offset, 1)?.pop() else { return Ok(false) };
        let due_ms = store.extension(queue, &entry)?.map_or(entry.tags_code, |extension| extension.tags_code);
        if due_ms < stopped_ms.saturating_sub(LAG_MAX_MS) {
            return Ok(false);
        }

        let Some(record) = records::find(store, entry.log_offset)? else { return Ok(false) };
        let text = RecordView::parse(&record).map_err(io::Error::other)?.properties();
        let properties = Properties(&text);
        if self.has_index
            && let Some(topic) = properties.get(name::REAL_TOPIC)
            && let Some(key) = properties.get(name::UNIQ_KEY)
        {
            // The earlier copies of a retry have its key too.
            let newest = store.indexed_offsets(topic, key, 1, 0..=i64::MAX)?;
            return Ok(newest.iter().all(|log_offset| *log_offset < entry.log_offset));
        }

        Ok(due_ms > stopped_ms)
    }
}

fn last_stored_ms(store: &Store) -> io::Result<Option<i64>> {
    let Some(log_offset) = store.last_record_offset() else { return Ok(None) };
    let Some(record) = records::find(store, log_offset)? else { return Ok(None) };
    Ok(Some(RecordView::parse(&record).map_err(io::Error::other)?.store_timestamp_ms))
}
