//! Deleting unused queues.

use std::io;
use std::sync::Arc;

use crate::consume_queue::Queue;
use crate::store::{Shared, Store};

/// Recording a removal takes a sync for each topic. Beyond this many queues, empty ones invalidate the snapshot instead.
const NOTED_EMPTY_MAX: usize = 4096;

/// Queues selected for deletion. Selecting needs no disk I/O; deleting may be slow.
pub struct DoomedQueues {
    shared: Arc<Shared>,
    queues: Vec<Arc<Queue>>,
}

impl Store {
    /// Selects the queues for which `is_doomed` returns true.
    pub fn doomed_queues(&self, is_doomed: impl Fn(&Queue) -> bool) -> DoomedQueues {
        let mut queues = self.shared.queues.all();
        queues.retain(|queue| is_doomed(queue));
        DoomedQueues { shared: self.shared.clone(), queues }
    }
}

impl DoomedQueues {
    /// Removes the queues and their files, and returns how many were removed. Stops at the first error, leaving the
    /// remaining topics unchanged. If a removed queue's files remain, the next queue with its name removes them.
    pub fn delete(self) -> io::Result<usize> {
        self.remove_all().inspect_err(|_| self.shared.files.note_failed_deletion())
    }

    fn remove_all(&self) -> io::Result<usize> {
        let mut count = 0;
        for of_topic in self.queues.chunk_by(|one, other| one.topic == other.topic) {
            count += self.remove_of_topic(of_topic)?;
        }
        Ok(count)
    }

    /// Removes the selected queues of one topic, and the rest of the topic's data if it has no other queue.
    fn remove_of_topic(&self, of_topic: &[Arc<Queue>]) -> io::Result<usize> {
        let shared = &*self.shared;
        let Shared { queues, files, tails, .. } = shared;
        let topic = &of_topic[0].topic;

        for queue in of_topic {
            // A queue that was replaced is skipped, because its topic may have been recreated meanwhile.
            if queue.is_deleted() {
                continue;
            }
            shared.forget_archived(topic, Some(queue.queue_id), std::slice::from_ref(queue), i64::MAX)?;
            shared.delete_compacted(topic, Some(queue.queue_id))?;
        }

        let mut removed = Vec::new();
        for queue in of_topic {
            if queues.remove_queue(queue) {
                removed.push(Arc::clone(queue));
            }
        }

        let has_records = removed.iter().any(|queue| queue.first() < queue.end());
        if has_records || self.queues.len() <= NOTED_EMPTY_MAX {
            shared.note_removed_queues(&removed)?;
        } else {
            tails.forget()?;
        }

        for queue in &removed {
            shared.delete_compacted(topic, Some(queue.queue_id))?;
            tracing::info!(?queue, "deleted a queue");
            files.remove(queue)?;
        }

        if queues.of_topic(topic).is_empty() {
            files.remove_topic(topic)?;
            shared.remove_compacted_directory(topic)?;
            shared.delete_lite_topics_of(topic, i64::MAX)?;
        }
        Ok(removed.len())
    }
}

impl Shared {
    /// Tells the archive that `queues`, which are one or all of a topic's, are about to be deleted. Records from
    /// `log_end_max` on belong to a later topic.
    pub(super) fn forget_archived(
        &self,
        topic: &str,
        queue_id: Option<i32>,
        queues: &[Arc<Queue>],
        log_end_max: i64,
    ) -> io::Result<()> {
        let Some(archive) = self.queues.policy.archive_of(topic) else { return Ok(()) };

        // The end is as low as possible, because unconfirmed records may be replaced by those of a recreated topic.
        let mut log_end = self.epochs.get().map_or(&self.log.appended, |epochs| &epochs.confirmed).value();
        for queue in queues {
            log_end = log_end.max(queue.last_entry(&self.files)?.map_or(0, |last| last.log_end()));
        }
        archive.forget(topic, queue_id, log_end.max(self.log.min_offset()).min(log_end_max))
    }
}
