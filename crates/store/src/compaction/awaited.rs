//! The compacted topics that a replica has yet to copy from its group.
//!
//! A replica that skips a part of its master's commit log lacks the compacted messages from that part, and cannot tell
//! a queue without later messages from an empty one. It records that in [`FILE`] before it skips, so a store without the
//! file never waits. Until the broker reports a topic as copied, reads of what it [lacks](Queue::lack) fail, and so do
//! appends to a queue whose end is unknown.
//!
//! The file has a line `TOPIC ends`, `TOPIC messages` or `TOPIC backlog` for each topic, `%LMQ% ends` for all LMQs,
//! and `%LMQ% lite` for the backlog of all lite topics. Any other line stands for all other topics.

use std::io;
use std::sync::atomic::Ordering;

use raptormq_protocol::names::LMQ_PREFIX;

use crate::base::lack::{AwaitedTopics, Lack};
use crate::consume_queue::Queue;
use crate::consume_queue::policy::is_internal;
use crate::store::{Shared, Store};

const FILE: &str = "raptormq.incomplete";
const FILE_BYTES_MAX: u64 = 64 << 20;

impl Store {
    /// From now on, the compacted topics are awaited whenever replication skips a part of the log. The caller must copy
    /// them, and report that with [`Store::set_awaited_topics`].
    pub fn await_topics_after_skips(&self) {
        self.shared.compaction.awaits_after_skips.store(true, Ordering::Release);
    }

    /// Whether any compacted topic or LMQ is or may be awaited. Does not block.
    pub fn awaits_topics(&self) -> bool {
        !self.shared.queues.policy.awaited.read().is_empty() || self.shared.skips_lmqs()
    }

    /// See [`AwaitedTopics::lacks_lite_backlog`]. Does not block.
    pub fn lacks_lite_backlog(&self) -> bool {
        self.shared.queues.policy.awaited.read().lacks_lite_backlog
    }

    /// The compacted topics that are awaited. Does not block.
    pub fn awaited_topics(&self) -> AwaitedTopics {
        self.shared.queues.policy.awaited.read().clone()
    }

    /// Durably stores a changed result of [`Store::awaited_topics`]. Does nothing if another change came first, such as
    /// a further skip.
    pub fn set_awaited_topics(&self, awaited: AwaitedTopics) -> io::Result<()> {
        let _awaiting = self.shared.compaction.awaiting.lock();
        let current = self.awaited_topics();
        if current.revision != awaited.revision || current == awaited {
            return Ok(());
        }

        // The ends that were learned must survive a crash too.
        self.sync_queues()?;
        if current.lacks_lite_backlog && !awaited.lacks_lite_backlog && self.shared.queues.lite.count() > 0 {
            let _maintenance = self.shared.maintenance.lock();
            if self.shared.is_closed.load(Ordering::Acquire) {
                return Ok(());
            }
            self.shared.commit_lite_topics()?;
        }

        self.shared.save_awaited(awaited)
    }

    /// The highest offset that a consumer of a queue can have: the queue's end, or `i64::MAX` while that is unknown.
    pub fn max_possible_offset(&self, topic: &str, queue_id: i32) -> i64 {
        if self.lack_of(topic, queue_id) == Some(Lack::End) {
            return i64::MAX;
        }
        match self.queue(topic, queue_id) {
            Some(queue) => queue.max_offset(),
            None => self.queue_start(topic, queue_id),
        }
    }

    /// Whether this replica has yet to copy a part of the topic's backlog. Does not block.
    pub fn lacks_backlog_of(&self, topic: &str) -> bool {
        self.shared.queues.policy.awaited(topic) == Some(Lack::Backlog)
    }

    /// Like [`Store::lacks_backlog_of`], but also true after a skip, until this replica knows which backlogs it lacks.
    /// Does not block.
    pub fn may_lack_backlog_of(&self, topic: &str) -> bool {
        let is_open = self.shared.queues.policy.awaited.read().is_open;
        is_open || self.lacks_backlog_of(topic)
    }

    /// Like [`Queue::lack`], also for a queue that does not exist yet.
    pub fn lack_of(&self, topic: &str, queue_id: i32) -> Option<Lack> {
        let of_topic = self.shared.queues.policy.awaited(topic)?;
        match self.queue(topic, queue_id) {
            Some(queue) => queue.lack(),
            None if of_topic == Lack::End => Some(Lack::End),
            None => None,
        }
    }
}

impl Shared {
    pub(super) fn load_awaited(&self) -> io::Result<()> {
        if let Some(awaited) = self.read_awaited()? {
            self.install_awaited(awaited);
        }
        Ok(())
    }

    fn read_awaited(&self) -> io::Result<Option<AwaitedTopics>> {
        match self.disk.read(&self.options.root.join(FILE), FILE_BYTES_MAX) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => Ok(Some(AwaitedTopics::decode(&read.map_err(in_file)?))),
        }
    }

    /// Adds the backlog of the lite topics to the file. Called during recovery, before the file is loaded.
    pub(crate) fn await_lite_backlog(&self) -> io::Result<()> {
        let awaited = AwaitedTopics { lacks_lite_backlog: true, ..self.read_awaited()?.unwrap_or_default() };
        self.disk.replace(&self.options.root.join(FILE), awaited.encode().as_bytes()).map_err(in_file)
    }

    /// Durably awaits the backlog of the lite topics, at a running replica that has found a part of it missing.
    pub(crate) fn await_lite_copy(&self) -> io::Result<()> {
        let _awaiting = self.compaction.awaiting.lock();
        let awaited = self.queues.policy.awaited.read().clone();
        if awaited.lacks_lite_backlog || self.is_closed.load(Ordering::Acquire) {
            return Ok(());
        }

        self.lite.lock().copied_from = i64::MAX;
        self.save_awaited(AwaitedTopics { lacks_lite_backlog: true, ..awaited })
    }

    /// Runs `skip`, which makes the log of a replica begin at `log_offset`.
    pub(crate) fn skip_log_to<T>(&self, log_offset: i64, skip: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        // The lite topics lose their entries, which must not make their records look consumed.
        let _seek = self.clean.backlog.begin_seek();
        self.set_aside_thinned_from(log_offset)?;

        let skip = || {
            let skipped = skip()?;
            self.compaction.log_restart_count.fetch_add(1, Ordering::AcqRel);
            Ok(skipped)
        };
        if log_offset == 0 || !self.compaction.awaits_after_skips.load(Ordering::Acquire) {
            return skip();
        }

        let _awaiting = self.compaction.awaiting.lock();
        let lacks_lmq_ends = self.options.light_enabled;
        let lacks_lite_backlog = self.clean.pending.keeps();
        self.save_awaited(AwaitedTopics { is_open: true, lacks_lmq_ends, lacks_lite_backlog, ..Default::default() })?;

        let skipped = skip();
        // Whatever was concluded from the queues meanwhile is out of date.
        self.queues.policy.awaited.write().revision += 1;
        skipped
    }

    /// Called when a topic has been marked as compacted. Does not wait for the disk.
    pub(super) fn await_if_open(&self, topic: &str) {
        if self.queues.policy.awaited.read().is_open {
            self.queues.change_awaited(|awaited| awaited.add_if_open(topic));
        }
    }

    /// Called when a topic has been deleted, because a new one with its name has nothing before the log.
    pub(crate) fn stop_awaiting(&self, topic: &str) -> io::Result<()> {
        let _awaiting = self.compaction.awaiting.lock();
        let mut awaited = self.queues.policy.awaited.read().clone();
        if awaited.topics.remove(topic).is_none() {
            return Ok(());
        }
        self.save_awaited(awaited)
    }

    /// Called when a compacted log turns out to be that of an earlier topic, so that the present one may not be copied.
    pub(super) fn await_again(&self, topic: &str) -> io::Result<()> {
        let _awaiting = self.compaction.awaiting.lock();
        let mut awaited = self.queues.policy.awaited.read().clone();
        awaited.topics.insert(topic.to_owned(), Lack::End);
        if !self.compaction.awaits_after_skips.load(Ordering::Acquire) {
            return Ok(());
        }
        self.save_awaited(awaited)
    }

    fn save_awaited(&self, awaited: AwaitedTopics) -> io::Result<()> {
        assert!(self.compaction.awaiting.is_locked(), "the awaited topics are saved while the log could skip");

        let path = self.options.root.join(FILE);
        if awaited.is_empty() {
            match self.disk.remove(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(in_file(error)),
                _ => self.disk.sync_folder(&self.options.root)?,
            }
        } else {
            // A full replica that has fallen behind frees its disk only by skipping, which waits for this file.
            self.with_reserve(|| self.disk.replace(&path, awaited.encode().as_bytes())).map_err(in_file)?;
        }

        self.install_awaited(awaited);
        Ok(())
    }

    fn install_awaited(&self, new: AwaitedTopics) {
        self.queues.change_awaited(|awaited| {
            *awaited = AwaitedTopics { revision: awaited.revision + 1, ..new };
            for topic in &self.compaction.marked_topics() {
                awaited.add_if_open(topic);
            }
        });
    }
}

impl Queue {
    /// Fails if the message at an offset may exist at another replica only.
    pub(crate) fn check_copied(&self, offset: i64) -> io::Result<()> {
        if self.is_awaited() && self.bounds().lacks_backlog_before().is_some_and(|kept_from| offset < kept_from) {
            return Err(io::Error::other(Lack::Backlog));
        }

        let Some(lack) = self.lack() else { return Ok(()) };
        if lack == Lack::End || offset < self.local_min_offset() {
            return Err(io::Error::other(lack));
        }
        Ok(())
    }
}

impl AwaitedTopics {
    fn is_empty(&self) -> bool {
        !self.is_open && !self.lacks_lmq_ends && !self.lacks_lite_backlog && self.topics.is_empty()
    }

    fn add_if_open(&mut self, topic: &str) {
        if self.is_open && !is_internal(topic) {
            self.topics.entry(topic.to_owned()).or_insert(Lack::End);
        }
    }

    fn encode(&self) -> String {
        let mut text = String::new();
        for (topic, lack) in &self.topics {
            text += &match lack {
                Lack::End => format!("{topic} ends\n"),
                Lack::Messages => format!("{topic} messages\n"),
                Lack::Backlog => format!("{topic} backlog\n"),
            };
        }

        if self.lacks_lmq_ends {
            text += &format!("{LMQ_PREFIX} ends\n");
        }
        if self.lacks_lite_backlog {
            text += &format!("{LMQ_PREFIX} lite\n");
        }
        if self.is_open {
            text += "*\n";
        }
        text
    }

    fn decode(bytes: &[u8]) -> AwaitedTopics {
        let mut awaited = AwaitedTopics::default();
        for line in String::from_utf8_lossy(bytes).lines().map(str::trim).filter(|line| !line.is_empty()) {
            match line.split_once(' ') {
                Some((LMQ_PREFIX, "ends")) => awaited.lacks_lmq_ends = true,
                Some((LMQ_PREFIX, "lite")) => awaited.lacks_lite_backlog = true,
                Some((topic, "ends")) => _ = awaited.topics.insert(topic.to_owned(), Lack::End),
                Some((topic, "messages")) => _ = awaited.topics.insert(topic.to_owned(), Lack::Messages),
                Some((topic, "backlog")) => _ = awaited.topics.insert(topic.to_owned(), Lack::Backlog),
                _ => awaited.is_open = true,
            }
        }
        awaited
    }
}

fn in_file(error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{FILE}: {error}"))
}
