//! Recovery: finding the end of the log, and rebuilding missing queue and index entries.
//!
//! This module carries out what the [decision table](super::recovery_table) prescribes. The log is scanned ([`scan`]),
//! and each valid record is replayed into its queue ([`replay`]). A queue ignores the records that it already has. If a
//! queue lacks earlier entries, and was not removed, the scan restarts earlier. The scan passes over [`damage`]. Data
//! past the end of the log is erased, and the queues are truncated to match.

mod damage;
mod replay;
mod scan;
mod topic_starts;

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use raptormq_protocol::hash;
use raptormq_protocol::message::record::RecordView;

use crate::base::entry::{QueueEntry, QueueType};
use crate::base::layout::Leftover;
use crate::base::properties::{DispatchProperties, is_indexed};
use crate::commit_log::recover::Walked;
use crate::consume_queue::Queue;
use crate::consume_queue::ends::QueueEnd;
use crate::consume_queue::lite::names;
use crate::consume_queue::load::{self, Loading};
use crate::disk::{Space, is_full, unless_full};
use crate::index::{Keys, Records};
use crate::startup::lite::Scan;
use crate::startup::open::Loaded;
use crate::startup::recovery_table::{End, EndAction, QueueAction, Stop};
use crate::store::Shared;
use crate::write::dispatch::Dispatch;

use self::damage::Flushed;
use self::scan::BeforeScan;
use self::topic_starts::TopicStarts;

/// A checkpoint this far ahead of the clock is ignored.
const CHECKPOINT_AHEAD_MAX_MS: i64 = 3_600_000;
/// A warning is logged if the log is further ahead of the clock than this.
const LOG_AHEAD_WARNED_MS: i64 = 60_000;
/// Maximum number of rebuilt queues that recovery writes itself.
const REBUILT_MAX: usize = 1024;

/// The results of recovery.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// Whether the last shutdown was clean.
    pub was_clean: bool,
    /// The name of the matching start row in the decision table.
    pub case: &'static str,
    /// The name of the row that describes the end of the log.
    pub end: &'static str,
    /// Log offset from which the log was scanned.
    pub walked_from: i64,
    /// Log offset after the last record.
    pub log_end: i64,
    /// Store timestamp up to which the checkpoint records the log as durable, in milliseconds; 0 without a checkpoint.
    pub on_disk_until_ms: i64,
    /// Messages that were in queues but are missing from the log.
    pub lost_count: u64,
    /// Whether records that had been flushed were cut off the end of the log, because they are damaged.
    pub has_lost_end: bool,
    /// Corrupt bytes that the scan has passed over.
    pub damaged_bytes: u64,
    /// Whether some of those bytes do not tell which messages they were.
    pub has_unreadable_records: bool,
    /// Queue entries that were rebuilt.
    pub rebuilt_count: u64,
}

/// The outcome of scanning the log.
struct ReplayOutcome {
    walked: Walked,
    entries: QueueAction,
    end: &'static End,
    /// The queues that were loaded from their files.
    known: Vec<KnownQueue>,
    first_lite_record: Option<i64>,
}

/// A queue, and where it ended before the scan.
struct KnownQueue {
    queue: Arc<Queue>,
    max_offset: i64,
    last_entry: Option<QueueEntry>,
}

impl KnownQueue {
    fn new(queue: Arc<Queue>) -> KnownQueue {
        KnownQueue { max_offset: queue.max_offset(), last_entry: queue.cached_last_entry(), queue }
    }
}

impl Recovered {
    /// Whether new messages may get the queue offsets of messages that had been flushed.
    pub fn may_reuse_offsets(&self) -> bool {
        self.lost_count > 0 || self.has_lost_end || self.has_unreadable_records
    }

    fn stop(&self) -> Stop {
        if self.was_clean { Stop::Clean } else { Stop::Unclean }
    }
}

impl Shared {
    /// Recovers the store and marks it as running. Until now, only the `lock` file has been changed.
    pub(crate) fn recover(&self, found: &Loaded) -> io::Result<Recovered> {
        let may_follow_rocketmq = self.may_follow_rocketmq(found)?;
        let predates_lite_topics = self.predates_lite_topics();
        let flushed = Flushed {
            queues_offset: self.checkpoint.queues_offset(),
            log_timestamp_ms: self.checkpoint.value().log_timestamp_ms,
            // A snapshot that damage has made useless still shows that no other broker has run.
            is_own: found.tails.is_some() || self.tails.served_until(found.lock_stamp) == Some(i64::MAX),
        };
        self.begin_recovery(found)?;

        let mut recovered = Recovered { was_clean: !found.abort, ..Recovered::default() };
        let saved_ends = self.ends.load()?.into_iter().filter(|end| end.log_offset < self.log.min_offset());
        let (lite_ends, ends): (Vec<_>, Vec<_>) = saved_ends.partition(|end| names::is_lite(&end.topic));
        self.index.load_sync_point(self)?;
        self.tails.forget_removed_records(&|last| self.log.probe(last.log_offset) != Some(last.store_timestamp_ms))?;

        let outcome = self.replay_loaded(found, &ends, flushed, &mut recovered)?;
        self.truncate_after_scan(found, &outcome, &mut recovered)?;

        let walked = outcome.walked;
        self.dispatched.advance(walked.end);
        // The scanned range was durable, and changes to that range were synced.
        self.log.flushed.advance(walked.end);
        self.note_recovered(self.log.end(), found.tails);
        self.report(&recovered, walked.store_timestamp_ms);
        self.write_rebuilt(&walked, recovered.walked_from)?;

        let scan = Scan {
            from: recovered.walked_from,
            first_lite_record: outcome.first_lite_record,
            may_have_directories: found.abort || found.tails.is_none(),
            may_follow_rocketmq,
            predates_lite_topics,
        };
        self.recover_lite_topics(&scan, &lite_ends)?;
        Ok(recovered)
    }

    /// Marks the store as running, and prepares its files for the scan.
    fn begin_recovery(&self, found: &Loaded) -> io::Result<()> {
        self.write_abort()?;
        self.remove_leftovers(&found.leftovers)?;
        self.checkpoint.prepare(&*self.disk)?;

        if found.tails.is_none() {
            // Otherwise the next start might trust the snapshot, although the queues have changed.
            self.tails.void()?;
        }
        if found.abort || found.tails.is_none() {
            self.files.assume_unsynced();
        }
        Ok(())
    }

    /// Truncates the log, the queues and the index at the end that the scan has found.
    fn truncate_after_scan(
        &self,
        found: &Loaded,
        outcome: &ReplayOutcome,
        recovered: &mut Recovered,
    ) -> io::Result<()> {
        let walked = outcome.walked;
        self.tails.forget_removed_records(&|last| last.log_offset >= walked.end)?;
        recovered.log_end = walked.end;
        recovered.end = outcome.end.name;

        if walked.is_torn {
            let (file, at) = self.log.file_of(walked.end);
            tracing::warn!(file, at, log_end = walked.end, "truncating a torn record at the end of the commit log");
        }
        self.log.cut(walked, outcome.end.then != EndAction::End)?;

        self.cut_queues(&self.queues_to_cut(outcome.entries, &found.reloaded), walked.end)?;
        self.drop_removed_queues();
        for known in &outcome.known {
            recovered.lost_count += self.lost_count(known)?;
        }

        self.index.cut(walked.end, self)?;
        if found.abort && !self.disk.can_sync_all(&self.options.root) {
            // Where `syncfs` works, the first queue sync also covers an index file whose creation was interrupted.
            unless_full(self.index.settle())?;
        }

        // If the log has lost flushed records, those that take their place must not count as flushed.
        self.checkpoint.update_with_offset(|_, queues_offset| *queues_offset = walked.end.min(*queues_offset))
    }

    /// How many messages a queue had before the scan, and lacks now.
    fn lost_count(&self, known: &KnownQueue) -> io::Result<u64> {
        let queue = &known.queue;
        // Offsets in a queue of the other type are not comparable, but log offsets are.
        if queue.is_deleted()
            && let Some(known_last) = known.last_entry
            && let Some(replacement) = self.queues.get(&queue.topic, queue.queue_id)
            && replacement.last_entry(&self.files)?.is_some_and(|last| last.log_offset >= known_last.log_offset)
        {
            return Ok(0);
        }

        Ok((known.max_offset - queue.max_offset()).max(0) as u64)
    }

    /// Scans the log. If the queues do not match their snapshot, loads them from their files and scans again.
    fn replay_loaded(
        &self,
        found: &Loaded,
        ends: &[QueueEnd],
        flushed: Flushed,
        recovered: &mut Recovered,
    ) -> io::Result<ReplayOutcome> {
        let mut tails = found.tails;
        let removed = self.tails.removed();
        let mut topic_starts = TopicStarts::default();
        if tails.is_some() {
            topic_starts.add(&self.queues, &self.queues_to_cut(QueueAction::FromSnapshot, &found.reloaded));
        }

        loop {
            // Queues from a trusted snapshot lose nothing.
            let loaded = if tails.is_some() { Vec::new() } else { self.queues.all() };
            topic_starts.add(&self.queues, &loaded);
            let known = loaded.into_iter().filter(|queue| !removed.contains(&queue.topic, queue.queue_id));
            let known: Vec<_> = known.map(KnownQueue::new).collect();

            let before = BeforeScan { found, ends, topic_starts: &topic_starts, flushed };
            match self.replay_log(before, tails, recovered) {
                Ok(Some(replayed)) => return Ok(ReplayOutcome { known, ..replayed }),
                Err(error) if tails.is_none() || self.fuse.is_blown() => return Err(error),
                Err(error) => tracing::warn!(%error, "cannot read a consume queue"),
                Ok(None) => {}
            }

            tracing::warn!("the consume queues do not match raptormq.queues; scanning their files");
            tails = None;
            self.load_queues()?;
        }
    }

    /// Drops the empty queues that the scan has created for the records of removed queues.
    ///
    /// A batch queue stays if it has passed over records of a recreated topic, so that the broker rebuilds that queue.
    fn drop_removed_queues(&self) {
        for (topic, queue_id) in self.tails.removed().names() {
            let Some(queue) = self.queues.get(topic, *queue_id) else { continue };
            if queue.is_unused() {
                self.queues.remove_queue(&queue);
            }
        }
    }

    /// Forgets the queues and reads their files.
    fn load_queues(&self) -> io::Result<()> {
        self.tails.forget()?;
        *self.dispatch.lock() = Dispatch::default();
        self.queues.clear();

        let log_min = self.log.min_offset();
        let loading = Loading { disk: &*self.disk, files: &self.files, table: &self.queues, log_min };
        let mut leftovers = Vec::new();
        for queue_type in [QueueType::Simple, QueueType::Batch] {
            load::load(&loading, queue_type, &mut leftovers).map_err(|error| io::Error::other(error.to_string()))?;
        }
        self.remove_leftovers(&leftovers)
    }

    fn remove_leftovers(&self, leftovers: &[Leftover]) -> io::Result<()> {
        for leftover in leftovers {
            tracing::warn!(path = %leftover.path.display(), why = leftover.why, "removing an unusable file");
            self.disk.remove(&leftover.path)?;
        }
        Ok(())
    }

    /// Logs the consequences of an unclean shutdown or of corruption.
    fn report(&self, recovered: &Recovered, last_stored_ms: i64) {
        if !recovered.was_clean {
            tracing::warn!(
                case = recovered.case,
                end = recovered.end,
                log_end = recovered.log_end,
                last_stored_ms,
                on_disk_until_ms = recovered.on_disk_until_ms,
                walked_from = recovered.walked_from,
                rebuilt = recovered.rebuilt_count,
                "the store was not stopped cleanly; it was recovered from the log"
            );
        }

        if recovered.lost_count > 0 {
            tracing::error!(
                lost_count = recovered.lost_count,
                "messages referenced by consume queues are missing from the commit log"
            );
        }

        let ahead_ms = last_stored_ms.saturating_sub(self.clock.now_ms());
        if ahead_ms > LOG_AHEAD_WARNED_MS {
            tracing::warn!(
                ahead_ms,
                "the last message is ahead of the clock; new messages get its store timestamp until the clock catches up"
            );
        }

        if last_stored_ms < recovered.on_disk_until_ms {
            tracing::error!(
                last_stored_ms,
                on_disk_until_ms = recovered.on_disk_until_ms,
                "messages that the checkpoint records as flushed are missing: the disk lost synced data"
            );
        }
    }

    /// Creates the `abort` file, which marks the store as not cleanly shut down. As in RocketMQ, the file holds the
    /// process id.
    fn write_abort(&self) -> io::Result<()> {
        let path = self.options.root.join("abort");
        match self.disk.replace(&path, std::process::id().to_string().as_bytes()) {
            Err(error) if is_full(&error) => {}
            replaced => return replaced,
        }

        // Nothing reads the content, and an empty file needs no space.
        match self.disk.create(&path, 0, Space::Sparse) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
            _ => self.disk.sync_folder(&self.options.root),
        }
    }

    /// The start of the last log file whose first record was stored by this time.
    pub(super) fn last_file_begun_by(&self, until_ms: i64) -> Option<i64> {
        let is_begun = |start: &i64| self.log.probe(*start).is_some_and(|stored_ms| stored_ms <= until_ms);
        self.log.segment_starts_from_last().into_iter().find(is_begun)
    }

    /// Returns a timestamp of the checkpoint, unless the timestamp is unset or too far ahead of the clock.
    pub(super) fn plausible(&self, until_ms: i64) -> Option<i64> {
        let latest_ms = self.clock.now_ms() + CHECKPOINT_AHEAD_MAX_MS;
        if (1..=latest_ms).contains(&until_ms) { Some(until_ms) } else { None }
    }

    /// The log offset after the last record in any queue, if the log has that record.
    pub(crate) fn queues_log_end(&self) -> io::Result<Option<i64>> {
        let Some(entry) = self.last_entry()? else { return Ok(None) };
        if self.log.probe(entry.log_offset).is_none() {
            return Ok(None);
        }

        Ok(Some(entry.log_end()))
    }

    /// The entry of the last record in any queue.
    fn last_entry(&self) -> io::Result<Option<QueueEntry>> {
        let mut last: Option<QueueEntry> = None;
        for queue in self.queues.all() {
            if let Some(entry) = queue.last_entry(&self.files)?
                && last.is_none_or(|last| last.log_offset < entry.log_offset)
            {
                last = Some(entry);
            }
        }
        Ok(last)
    }

    /// The queues whose entries are dropped after the start of the scan or the end of the log.
    fn queues_to_cut(&self, entries: QueueAction, reloaded: &[Arc<Queue>]) -> Vec<Arc<Queue>> {
        match entries {
            QueueAction::Kept => Vec::new(),
            QueueAction::Cut => self.queues.all(),
            QueueAction::FromSnapshot => [&self.queues.of_type(QueueType::Batch), reloaded].concat(),
        }
    }

    /// Drops the entries of messages at `log_offset` and after it.
    fn cut_queues(&self, queues: &[Arc<Queue>], log_offset: i64) -> io::Result<()> {
        for queue in queues {
            let dropped = queue.cut_at_log(&self.files, log_offset)?;
            if dropped > 0 {
                tracing::info!(
                    ?queue,
                    dropped,
                    log_offset,
                    "dropped consume queue entries past the verified part of the log"
                );
            }
        }
        Ok(())
    }

    /// Writes the rebuilt entries, or leaves that to the background thread if many queues are affected. On a full disk
    /// the entries stay in memory, and messages are rejected until the entries are written.
    fn write_rebuilt(&self, walked: &Walked, walked_from: i64) -> io::Result<()> {
        let mut dispatch = self.dispatch.lock();
        dispatch.store_timestamp_ms = walked.store_timestamp_ms;
        dispatch.last_record = walked.last_record;
        for dirty in &mut dispatch.dirty {
            // After a restarted scan the list is not in log order. These values hold the checkpoint back until
            // all queues are written.
            dirty.since_ms = 0;
            dirty.since_offset = walked_from;
        }
        let count = dispatch.dirty.len();
        drop(dispatch);

        if count > REBUILT_MAX {
            return Ok(());
        }
        match self.write_queues(count) {
            Err(error) if is_full(&error) => self.has_queue_error.store(true, Ordering::Release),
            Err(error) => return Err(error),
            Ok(_) => {}
        }
        Ok(())
    }
}

impl Records for Shared {
    fn keys_at(&self, log_offset: i64) -> Keys {
        if log_offset < self.log.min_offset() {
            return Keys::Deleted;
        }

        let keys = |record: &RecordView<'_>| Keys::Known {
            store_timestamp_ms: record.store_timestamp_ms,
            java_hashes: if is_indexed(record.sys_flag) { key_hashes(record, true) } else { Vec::new() },
        };
        self.log.probe_record(log_offset, keys).unwrap_or(Keys::Nothing)
    }
}

/// Java's hashes of `topic#key` for each key of a record, and then the hash of its tag if `with_tag` is set.
pub(crate) fn key_hashes(record: &RecordView<'_>, with_tag: bool) -> Vec<i32> {
    let topic_hash = hash::extend(hash::java_hash(record.topic), "#");
    let mut hashes = Vec::new();
    let properties = record.properties();
    let facts = DispatchProperties::read(&[&properties]);

    facts.key_hashes(topic_hash, |hash| hashes.push(hash));
    if with_tag {
        hashes.extend(facts.tag_hash(topic_hash));
    }
    hashes
}
