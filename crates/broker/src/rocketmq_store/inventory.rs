//! Which consume queues a store has before an import. The commit log records no deletions, so a rebuild brings back
//! deleted topics and expired lite topics, and the import must remove them again.
//!
//! The queues may be in files, in RocksDB, or in both. RocketMQ leaves one copy as it is when it changes to the other,
//! so an abandoned copy does not count. That is decided separately for LMQs, which can be in RocksDB alone.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use raptormq_protocol::body::TopicConfig;
use raptormq_protocol::lite::split_queue_name;
use raptormq_protocol::names::{is_lmq, is_system_topic};
use raptormq_store::Preflight;
use serde::{Deserialize, Serialize};

use super::ledger::Outset;
use super::rocksdb::queues::QueueEnds;

pub(super) type Topics = BTreeMap<String, TopicConfig>;

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Inventory {
    ordinary: Listing,
    lmqs: Listing,
    /// Whether lite topics are in RaptorMQ's own files, which a rebuild leaves as they are.
    keeps_lite_topics: bool,
    /// Whether a topic that the table of topics lacks was deleted.
    has_all_topics: bool,
}

/// The queues of one kind.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Listing {
    /// Topics and queue ids.
    queues: BTreeSet<(String, i32)>,
    /// The log offset of the last message in any of them.
    last_message: Option<i64>,
    /// A queue that is not listed was deleted if all its messages are before this log offset.
    complete_until: i64,
}

impl Inventory {
    /// `all_topics` is the table of topics, if it is known to be complete.
    pub(super) fn read(
        store: &Preflight<'_>,
        outset: Outset,
        database: Option<&QueueEnds>,
        all_topics: Option<&Topics>,
    ) -> io::Result<Inventory> {
        let mut files = Inventory::default();
        if outset.had_queue_files {
            files = Inventory::complete_until(store.dispatched_until()?);
            store.visit_queues(&mut |queue, last| files.add(&queue.topic, queue.queue_id, last))?;
        }
        (files.keeps_lite_topics, files.has_all_topics) = (store.has_shared_lite_files()?, all_topics.is_some());
        let Some(ends) = database else { return Ok(files) };

        // A later message alone does not prove it: double write begins without the existing queues, and RocketMQ 5.3.3
        // deletes a topic only from the files at first. After a power failure, either copy can be ahead.
        let is_abandoned = |files: &Listing| outset.was_clean && files.is_behind(ends);
        // A database that alone has the queues lists no deleted one after a clean stop, whereas the table may be outdated.
        let is_exact = outset.was_clean && files.ordinary.queues.is_empty() || is_abandoned(&files.ordinary);
        let all_topics = all_topics.filter(|_| !is_exact);
        let mut database = Inventory::complete_until(ends.dispatched);
        for ((topic, queue_id), last) in &ends.queues {
            // The database has no write-ahead log, so a kill undoes deletions. RocketMQ repeats them after its start.
            // Double write gives an empty queue the offset -1.
            if last.queue_offset >= 0 && !all_topics.is_some_and(|topics| lacks(topics, topic)) {
                database.add(topic, *queue_id, Some(last.log_offset));
            }
        }
        if store.served_until().is_some() {
            // A start without an import can miss LMQs.
            files.lmqs.queues.extend(database.lmqs.queues);
            files.lmqs.complete_until = database.lmqs.complete_until;
        } else {
            // After their last LMQ entry, the files may have left LMQs to the database.
            files.lmqs.complete_until = files.lmqs.complete_until.min(files.lmqs.last_message.unwrap_or(0));
            files.lmqs.update(database.lmqs, is_abandoned(&files.lmqs));
        }
        // RaptorMQ, if it ran last, has built its queues from the log and may have deleted some since.
        if store.queues_at_shutdown().is_none() {
            files.ordinary.update(database.ordinary, is_abandoned(&files.ordinary));
        }
        Ok(files)
    }

    /// The inventory of queue files that cover the whole log. `None` if there are none, as before a rebuild.
    pub(super) fn of_complete_files(store: &Preflight<'_>) -> io::Result<Option<Inventory>> {
        let mut files = Inventory::complete_until(i64::MAX);
        store.visit_queues(&mut |queue, last| files.add(&queue.topic, queue.queue_id, last))?;
        files.keeps_lite_topics = store.has_shared_lite_files()?;
        Ok((!files.ordinary.queues.is_empty()).then_some(files))
    }

    /// The same if the last queues may have no files yet, as after a kill.
    pub(super) fn of_lagging_files(store: &Preflight<'_>) -> io::Result<Option<Inventory>> {
        let mut files = Inventory::of_complete_files(store)?;
        if let Some(files) = &mut files {
            let until = store.dispatched_until()?;
            (files.ordinary.complete_until, files.lmqs.complete_until) = (until, until);
        }
        Ok(files)
    }

    /// Lets the topics decide about the queues that are too recent to be listed.
    pub(super) fn with_all_topics(self) -> Inventory {
        Inventory { has_all_topics: true, ..self }
    }

    /// Whether a queue that was rebuilt, with its last message at this log offset, had been deleted.
    pub(super) fn was_deleted(&self, topics: &Topics, topic: &str, queue_id: i32, last_message: i64) -> bool {
        let listing = if is_lmq(topic) { &self.lmqs } else { &self.ordinary };
        let is_kept = self.keeps_lite_topics && split_queue_name(topic).is_some();
        let would_be_listed = last_message < listing.complete_until || self.has_all_topics && lacks(topics, topic);
        would_be_listed && !is_kept && !listing.queues.contains(&(topic.to_owned(), queue_id))
    }

    pub(super) fn has_lmqs(&self) -> bool {
        !self.lmqs.queues.is_empty()
    }

    fn complete_until(complete_until: i64) -> Inventory {
        let listing = Listing { complete_until, ..Listing::default() };
        Inventory { ordinary: listing.clone(), lmqs: listing, ..Inventory::default() }
    }

    fn add(&mut self, topic: &str, queue_id: i32, last_message: Option<i64>) {
        let listing = if is_lmq(topic) { &mut self.lmqs } else { &mut self.ordinary };
        listing.queues.insert((topic.to_owned(), queue_id));
        listing.last_message = listing.last_message.max(last_message);
    }
}

impl Listing {
    /// Whether the database has a message in one of these queues that is later than all of theirs.
    fn is_behind(&self, database: &QueueEnds) -> bool {
        let mut in_both = database.queues.iter().filter(|(queue, _)| self.queues.contains(queue));
        in_both.any(|(_, last)| Some(last.log_offset) > self.last_message)
    }

    /// Replaces the listing of abandoned files by the database's. Otherwise adds that, unless it is the older one.
    fn update(&mut self, database: Listing, is_abandoned: bool) {
        if is_abandoned {
            *self = database;
        } else if database.last_message >= self.last_message {
            self.queues.extend(database.queues);
            self.complete_until = self.complete_until.max(database.complete_until);
        }
    }
}

/// Whether a topic needs an entry in the table, and has none.
fn lacks(topics: &Topics, topic: &str) -> bool {
    !is_system_topic(topic) && !is_lmq(topic) && !topics.contains_key(topic)
}
