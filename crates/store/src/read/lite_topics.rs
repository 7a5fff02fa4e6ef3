//! Listing and counting lite topics. [`Store::queue`] finds one by its LMQ's name; the lists of all queues omit them.

use std::io;
use std::sync::Arc;

use crate::consume_queue::Queue;
use crate::store::Store;

impl Queue {
    /// The log offset of the message at a lite topic's minimum offset, if it has one. Never reads the disk.
    pub fn lite_first_log_offset(&self) -> Option<i64> {
        let head = self.is_lite().then(|| self.head())?;
        (head.min_offset < head.max_offset).then_some(head.first_log_offset)
    }
}

impl Store {
    /// The lite topics of a parent, in no particular order. This visits the lite topics of all parents.
    pub fn lite_topics(&self, parent: &str) -> Vec<Arc<Queue>> {
        self.shared.queues.lite.of_parent(parent)
    }

    /// One of a few hundred parts of all lite topics, counted from 0; `None` after the last. A name is always in the
    /// same part.
    pub fn lite_topics_part(&self, part: usize) -> Option<Vec<Arc<Queue>>> {
        self.shared.queues.lite.part(part)
    }

    /// The offset of a lite topic's first message in the commit log, or else its end. Reads the disk only if the lite topic
    /// has messages both before and in the log.
    pub fn lite_offset_in_log(&self, queue: &Queue) -> io::Result<i64> {
        queue.first_offset_from(&self.shared.files.links, self.log_min_offset())
    }

    /// The number of lite topics of a parent, or of all parents.
    pub fn lite_topic_count(&self, parent: Option<&str>) -> usize {
        let table = &self.shared.queues.lite;
        parent.map_or_else(|| table.count(), |parent| table.count_of(parent))
    }

    /// The topics that have lite topics, by name, each with their number.
    pub fn lite_parents(&self) -> Vec<(String, usize)> {
        self.shared.queues.lite.parents()
    }

    /// The key and value of the limit that prevents another lite topic, if one does.
    pub fn reached_lite_quota(&self) -> Option<(&'static str, usize)> {
        self.shared.queues.reached_lite_quota(&self.shared.limits)
    }
}
