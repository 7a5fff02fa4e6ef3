//! Where the current topics begin in the log.
//!
//! The scan may meet the records of a deleted topic that had the same name and the other `queue.type`. If the current
//! topic's queues were emptied for the scan, those records would replace them with queues of the wrong type.

use std::cell::OnceCell;
use std::collections::HashMap;
use std::sync::Arc;

use raptormq_protocol::message::record::RecordView;
use smol_str::SmolStr;

use crate::base::entry::QueueType;
use crate::base::properties::DispatchProperties;
use crate::commit_log::CommitLog;
use crate::consume_queue::Queue;
use crate::consume_queue::table::QueueTable;
use crate::write::dispatch::written_type;

/// The first record of each topic, according to the queue files before recovery has truncated them.
#[derive(Default)]
pub(super) struct TopicStarts(HashMap<SmolStr, TopicStart>);

struct TopicStart {
    log_offset: i64,
    queue_type: QueueType,
    /// Whether the log has a record of that topic and type there. The log is read only when a record needs the result.
    is_in_log: OnceCell<bool>,
}

impl TopicStarts {
    /// Adds the topics of queues that were just loaded from their files. A topic keeps the start that it has.
    pub(super) fn add(&mut self, table: &QueueTable, loaded: &[Arc<Queue>]) {
        for of_topic in loaded.chunk_by(|one, other| one.topic == other.topic) {
            let queue = &of_topic[0];
            if queue.is_lmq {
                continue;
            }
            let Some(log_offset) = first_record(&table.of_topic(&queue.topic)) else { continue };

            let start = TopicStart { log_offset, queue_type: queue.queue_type, is_in_log: OnceCell::new() };
            self.0.entry(queue.topic.clone()).or_insert(start);
        }
    }

    /// Whether a record precedes the first record of the current topic with its name.
    pub(super) fn is_before_start(&self, log: &CommitLog, record: &RecordView<'_>) -> bool {
        let Some(start) = self.0.get(record.topic) else { return false };
        if record.log_offset >= start.log_offset {
            return false;
        }

        // A log that has lost the first record may have lost the deletion too.
        let is_first_record = |first: &RecordView<'_>| {
            let properties = first.properties();
            first.topic == record.topic && written_type(&DispatchProperties::read(&[&properties])) == start.queue_type
        };
        *start.is_in_log.get_or_init(|| log.probe_record(start.log_offset, is_first_record) == Some(true))
    }
}

/// The log offset of the first message in a topic's queues. `None` if there is no message, or a queue's is unknown.
fn first_record(queues: &[Arc<Queue>]) -> Option<i64> {
    let mut log_offsets = Vec::new();
    for queue in queues.iter().filter(|queue| !queue.is_unused()) {
        log_offsets.push(queue.log_offset_of_message_zero()?);
    }
    log_offsets.into_iter().min()
}
