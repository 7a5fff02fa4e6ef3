//! Changing the queue type of a topic that has no message in this store.
//!
//! A replica gets a topic's records before its settings. Until the first record, the topic may have empty queues of
//! another type: a truncation or a refill has emptied them, or a read has opened them for a deleted topic with the same
//! name. Such queues must not decide the type. Queues with messages are [rebuilt](crate::Store::rebuild_queues) instead.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use raptormq_protocol::names::is_lmq;

use crate::base::entry::QueueType;
use crate::consume_queue::Queue;
use crate::store::{Shared, Store};

impl Store {
    /// Replaces a topic's queues of the other type, unless one of them has had a message. Returns whether the topic is now
    /// without such queues. Waits for the disk only if it had some.
    pub fn retype_unused_queues(&self, topic: &str, queue_type: QueueType) -> io::Result<bool> {
        let shared = &*self.shared;
        if shared.queues.stored_type(topic).is_none_or(|stored| stored == queue_type) {
            return Ok(true);
        }
        if !are_replaceable(&shared.queues.of_topic(topic)) {
            return Ok(false);
        }

        let _copying = shared.copying.lock();
        shared.log.between_appends(|_| {
            let _dispatch = shared.dispatch.lock();
            shared.retype_unused_queues(topic, queue_type)
        })
    }
}

impl Shared {
    /// See [`retype_unused_queues`]. The caller excludes appends.
    #[cold]
    pub(crate) fn retype_unused_queues(&self, topic: &str, queue_type: QueueType) -> io::Result<bool> {
        let old = self.queues.of_topic(topic);
        if old.iter().all(|queue| queue.queue_type == queue_type) {
            return Ok(true);
        }
        if !are_replaceable(&old) {
            return Ok(false);
        }

        self.note_removed_queues(&old)?;
        self.remove_queue_files(topic, &old)?;
        self.queues.replace_queues(topic, queue_type);
        Ok(true)
    }

    /// Durably removes the files of a topic's queues, because a store with both types for one topic does not open.
    pub(crate) fn remove_queue_files(&self, topic: &str, queues: &[Arc<Queue>]) -> io::Result<()> {
        for queue in queues {
            self.files.remove(queue)?;
        }
        self.files.remove_topic(topic)?;

        for queue_type in [QueueType::Simple, QueueType::Batch] {
            match self.disk.sync_folder(self.files.directory(queue_type)) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                synced => synced?,
            }
        }
        Ok(())
    }
}

fn are_replaceable(queues: &[Arc<Queue>]) -> bool {
    queues.iter().all(|queue| queue.is_unused() && !is_lmq(&queue.topic))
}
