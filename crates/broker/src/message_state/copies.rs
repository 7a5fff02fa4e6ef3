//! Finds the copies of messages through the index, which is keyed by topic and key, and in side logs.

use std::collections::HashSet;
use std::io;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use raptormq_protocol::message::MessageExt;
use raptormq_protocol::message::record::RecordView;
use raptormq_protocol::state::{CopyReport, StoredCopy, WAITING_TOPICS};
use raptormq_store::{ReadError, is_archive_error};

use super::compacted;
use crate::access::sender::Sender;
use crate::metadata::names::{METADATA_TOPIC, SCHEDULE_TOPIC, TRANS_HALF_TOPIC};
use crate::pop::Pops;

/// The copies that are examined in one topic: sixteen retries of a message in each of sixty groups.
const TOPIC_COPIES_MAX: usize = 1024;
/// The approximate size of a response, and of a copy in it apart from its properties.
const BYTES_MAX: usize = 2 << 20;
const COPY_BYTES: usize = 512;
/// The records per read of a side log.
const SCAN_COUNT: usize = 1024;
/// How long a request may read. Clients wait for five seconds.
const DURATION_MAX: Duration = Duration::from_secs(3);

/// A search, and the copies that it has found so far.
pub(super) struct Search<'a> {
    pops: &'a Pops,
    sender: &'a Sender,
    is_wanted: &'a dyn Fn(&StoredCopy) -> bool,
    pub(super) deadline: Instant,
    pub(super) report: CopyReport,
    /// The log offsets of the copies, and their total size.
    found: HashSet<i64>,
    bytes: usize,
}

impl<'a> Search<'a> {
    pub(super) fn new(pops: &'a Pops, sender: &'a Sender, is_wanted: &'a dyn Fn(&StoredCopy) -> bool) -> Search<'a> {
        let report =
            CopyReport { is_unindexed: !pops.core.settings().store.message_index_enable, ..CopyReport::default() };
        Search {
            pops,
            sender,
            is_wanted,
            deadline: Instant::now() + DURATION_MAX,
            report,
            found: HashSet::new(),
            bytes: 0,
        }
    }

    /// Adds the copies with a key in these topics, the newest of each topic first. Archived ones come last, and the
    /// report is marked as truncated if they cannot be read.
    pub(super) fn add(&mut self, topics: &[String], key: &str, stored_ms: RangeInclusive<i64>) -> io::Result<()> {
        self.add_local(topics, key, &stored_ms)?;
        match self.add_archived(topics, key, &stored_ms) {
            Err(error) if is_archive_error(&error) => self.report.is_truncated = true,
            added => added?,
        }
        Ok(())
    }

    fn add_archived(&mut self, topics: &[String], key: &str, stored_ms: &RangeInclusive<i64>) -> io::Result<()> {
        let store = &self.pops.core.store;
        let is_archived = |topic: &&String| {
            let queues = store.queues_of(topic);
            queues.iter().any(|queue| queue.min_offset() < queue.local_min_offset())
        };
        for topic in topics.iter().filter(is_archived) {
            if self.is_exhausted() {
                break;
            }
            let records = store.query_archive(topic, key, TOPIC_COPIES_MAX, stored_ms.clone())?;
            let count = self.found.len();
            for record in records.iter().rev() {
                if self.is_exhausted() {
                    break;
                }
                self.add_copy(record, |copy| copy.has_key(key) && stored_ms.contains(&copy.stored_ms))?;
            }
            self.report.is_truncated |= records.len() >= TOPIC_COPIES_MAX && self.found.len() > count;
        }
        Ok(())
    }

    fn add_local(&mut self, topics: &[String], key: &str, stored_ms: &RangeInclusive<i64>) -> io::Result<()> {
        let store = &self.pops.core.store;
        for topic in topics {
            if self.is_exhausted() {
                break;
            }
            let log_offsets = store.indexed_offsets(topic, key, TOPIC_COPIES_MAX, stored_ms.clone())?;
            let (is_cut, count) = (log_offsets.len() >= TOPIC_COPIES_MAX, self.found.len());
            for log_offset in log_offsets.into_iter().filter(|log_offset| *log_offset >= store.log_min_offset()) {
                if self.is_exhausted() {
                    break;
                }
                // The index compares only hashes, and times only in whole seconds.
                self.add_record(log_offset, |copy| copy.has_key(key) && stored_ms.contains(&copy.stored_ms))?;
            }
            // A sender must not learn about the keys of a topic that it cannot read.
            self.report.is_truncated |= is_cut && self.found.len() > count;
        }
        Ok(())
    }

    /// Adds the copies with a key that only the backlogs and compacted logs of these topics have. No index covers them,
    /// so this reads them up to where the commit log begins.
    pub(super) fn add_side_logs(
        &mut self,
        is_chosen: impl Fn(&str) -> bool,
        key: &str,
        stored_ms: RangeInclusive<i64>,
    ) -> io::Result<()> {
        let (core, store) = (&*self.pops.core, &self.pops.core.store);
        let mut logs = Vec::new();
        for queue in store.backlog_logs().into_iter().map(|log| log.queue) {
            // What has become of an old half or delayed message may have expired, and its copy alone would mislead.
            if !WAITING_TOPICS.contains(&&*queue.topic) {
                // A bucket has an index of its own.
                let end = store.archived_after_side_log(&queue).unwrap_or_else(|| queue.local_min_offset());
                logs.push((queue.min_offset(), end, queue));
            }
        }
        for queue in store.compacted_queues() {
            logs.push((queue.min_offset(), store.compaction_status(&queue).end_offset, queue));
        }
        logs.retain(|(.., queue)| is_chosen(&queue.topic) && self.sender.can_read(core, &queue.topic));

        for (mut next, end, queue) in logs {
            while next < end && !self.is_exhausted() {
                let read = compacted::read(store, &queue, next, SCAN_COUNT);
                if read.next_offset <= next {
                    self.report.is_truncated = true;
                    break;
                }
                next = read.next_offset;
                for (view, record) in compacted::records(&read) {
                    if view.log_offset >= store.log_min_offset() {
                        next = end;
                        break;
                    } else if view.properties().contains(key) && !self.is_exhausted() {
                        self.add_copy(record, |copy| copy.has_key(key) && stored_ms.contains(&copy.stored_ms))?;
                    }
                }
            }
        }
        Ok(())
    }

    fn is_exhausted(&mut self) -> bool {
        let is_exhausted = self.bytes >= BYTES_MAX || Instant::now() >= self.deadline;
        self.report.is_truncated |= is_exhausted;
        is_exhausted
    }

    /// Adds the record at a log offset, if it is a wanted copy that `matches`.
    pub(super) fn add_record(&mut self, log_offset: i64, matches: impl Fn(&StoredCopy) -> bool) -> io::Result<()> {
        if self.found.contains(&log_offset) {
            return Ok(());
        }
        match self.pops.core.store.record(log_offset) {
            Ok(record) => self.add_copy(&record, matches),
            Err(ReadError::Io(error)) => Err(error),
            Err(_) => Ok(()),
        }
    }

    fn add_copy(&mut self, record: &[u8], matches: impl Fn(&StoredCopy) -> bool) -> io::Result<()> {
        let (core, deferred) = (&*self.pops.core, &*self.pops.deferred);
        let view = RecordView::parse(record).ok().filter(|view| view.topic != METADATA_TOPIC);
        let Some(view) = view.filter(|view| !self.found.contains(&view.log_offset)) else { return Ok(()) };
        let log_offset = view.log_offset;
        let is_pair = |group: &str, topic: &str| core.groups.get(group).is_some() && core.topics.get(topic).is_some();
        let mut copy = StoredCopy::new(&MessageExt::bare(&view), is_pair);
        let is_visible = || {
            self.sender.can_read(core, &copy.origin)
                && copy.audience.group().is_none_or(|group| self.sender.can_see_group(core, group))
        };
        if !matches(&copy) || !(self.is_wanted)(&copy) || !is_visible() {
            return Ok(());
        }
        // The log keeps the records of deleted topics, and a body can be forged to look like a record.
        let Some(queue) = core.store.queue(view.topic, view.queue_id) else { return Ok(()) };
        let entry = core.store.entries(&queue, view.queue_offset, 1)?.pop();
        let Some(entry) = entry.filter(|entry| entry.log_offset == log_offset) else { return Ok(()) };
        match view.topic {
            SCHEDULE_TOPIC => {
                let extension = core.store.extension(&queue, &entry)?;
                copy.due_ms = Some(extension.map_or(entry.tags_code, |extension| extension.tags_code));
            }
            TRANS_HALF_TOPIC => {
                let transactions = deferred.transactions.current.get();
                copy.is_open = transactions.and_then(|all| all.is_open(&core.offsets, view.queue_offset));
            }
            _ => {}
        }
        self.found.insert(log_offset);
        self.bytes += COPY_BYTES + copy.properties.len();
        self.report.copies.push(copy);
        Ok(())
    }
}
