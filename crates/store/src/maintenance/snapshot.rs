//! What a store needs in place of the commit log before an offset.

use std::io::{self, ErrorKind};

use raptormq_protocol::names::is_lmq;

use crate::base::entry::QueueType;
use crate::consume_queue::lmq;
use crate::store::Store;

/// Where the queues ended at one log offset. A store whose log begins there would otherwise use their offsets again.
#[derive(Debug)]
pub struct Snapshot {
    log_offset: i64,
    queues: Vec<QueueEnd>,
    lmqs: Vec<(u64, i64)>,
}

#[derive(Debug)]
struct QueueEnd {
    topic: String,
    queue_id: i32,
    queue_type: QueueType,
    end: i64,
}

impl Snapshot {
    /// One without queues.
    pub fn at(log_offset: i64) -> Snapshot {
        Snapshot { log_offset, queues: Vec::new(), lmqs: Vec::new() }
    }

    /// Adds a queue, whose next message has the offset `end`.
    pub fn add_queue(&mut self, topic: &str, queue_id: i32, queue_type: QueueType, end: i64) {
        if is_lmq(topic) {
            self.lmqs.push((lmq::hash(topic), end));
        } else {
            self.queues.push(QueueEnd { topic: topic.to_owned(), queue_id, queue_type, end });
        }
    }

    /// Adds the result of [`Store::lmq_ends`].
    pub fn add_lmqs(&mut self, ends: Vec<(u64, i64)>) {
        self.lmqs.extend(ends);
    }

    /// Adds one end for every LMQ, including those that do not exist yet.
    pub fn add_all_lmqs(&mut self, end: i64) {
        self.lmqs.push((lmq::ALL, end));
    }

    /// Durably continues the queues that have no local message. No queue moves back, so this can be repeated, also while
    /// the log grows.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`] means that the store has rejected a queue's name, type or end, and has the others.
    pub fn install(self, store: &Store) -> io::Result<()> {
        if store.log_min_offset() < self.log_offset {
            return Err(io::Error::other(format!("the commit log begins before offset {}", self.log_offset)));
        }
        let mut result = Ok(());
        for QueueEnd { topic, queue_id, queue_type, end } in self.queues {
            match store.continue_queue_at(&topic, queue_id, queue_type, end) {
                Err(error) if error.kind() == ErrorKind::InvalidInput => result = Err(error),
                other => other?,
            }
        }
        if !self.lmqs.is_empty() {
            store.continue_lmqs(self.lmqs)?;
        }
        store.sync_queues().and(result)
    }
}
