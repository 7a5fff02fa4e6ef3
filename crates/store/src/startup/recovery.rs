//! Recovery: finding the end of the log, and rebuilding missing queue and index entries.
//!
//! This module carries out what the decision [`table`] prescribes. Each valid record is replayed into its queue, which
//! ignores records that it already has. If a queue lacks earlier entries, and was not removed, the scan restarts
//! earlier. Data past the end of the log is erased, and the queues are truncated to match.

use std::cell::Cell;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use raptormq_protocol::hash;
use raptormq_protocol::message::record::RecordView;
use smallvec::SmallVec;

use crate::base::entry::{QueueEntry, QueueType};
use crate::base::layout::Leftover;
use crate::base::properties::{DispatchProperties, is_indexed};
use crate::commit_log::recover::{Step, Walked};
use crate::consume_queue::ends::QueueEnd;
use crate::consume_queue::lite::names;
use crate::consume_queue::load::{self, Loading, Replayed};
use crate::consume_queue::removed::RemovedQueues;
use crate::consume_queue::tails::LogEnds;
use crate::consume_queue::{NewEntry, Queue};
use crate::disk::{Space, is_full, unless_full};
use crate::index::{Keys, Records};
use crate::startup::open::Loaded;
use crate::store::Shared;
use crate::write::dispatch::{Dispatch, RecentQueues};

use super::lite::Scan;
use super::recovery_table::{
    self as table, CheckpointState, Content, End, EndAction, From, Indexed, Log, NextFile, Observed, QueueAction,
    QueueState, Stop, Tails,
};

/// A checkpoint this far ahead of the clock is ignored.
const CHECKPOINT_AHEAD_MAX_MS: i64 = 3_600_000;
/// A log so far ahead of the clock is worth a warning.
const LOG_AHEAD_WARNED_MS: i64 = 60_000;
/// The clock is checked each time this many bytes have been scanned.
const PROGRESS_BYTES: i64 = 8 << 20;
/// Maximum number of rebuilt queues that recovery writes itself.
const REBUILT_MAX: usize = 1024;
/// Time between two lines of progress.
const PROGRESS_INTERVAL_MS: i64 = 1_000;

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
    /// Corrupt bytes that were skipped in the middle of the log.
    pub damaged_bytes: u64,
    /// Queue entries that were rebuilt.
    pub rebuilt_count: u64,
}

/// The outcome of scanning the log.
struct ReplayOutcome {
    walked: Walked,
    entries: QueueAction,
    end: &'static End,
    /// The previous end offsets of the queues that were loaded from their files.
    known: Vec<(i64, Arc<Queue>)>,
    first_lite_record: Option<i64>,
}

impl Recovered {
    fn stop(&self) -> Stop {
        if self.was_clean { Stop::Clean } else { Stop::Unclean }
    }
}

/// How records are replayed into queues.
#[derive(Clone, Copy)]
struct ReplayMode<'a> {
    /// Whether a gap in a queue ends the scan, because there is a fallback.
    may_start_earlier: bool,
    /// Whether the queues come from the snapshot, so that the existence of their files is unverified.
    is_from_snapshot: bool,
    /// Earlier records are read only for the index. A queue that lacks one of them was deleted.
    queues_from: i64,
    /// The queues whose records are skipped. A rebuild skips none, because a replica may have removed a queue that its
    /// master continues.
    removed: Option<&'a RemovedQueues>,
}

/// Progress reporting for long scans.
struct Progress {
    began_ms: i64,
    reported_ms: Cell<i64>,
    checked_offset: Cell<i64>,
    rebuilt: Cell<u64>,
    /// The lowest log offset at which the scan has met a record of a lite topic.
    first_lite_record: Cell<Option<i64>>,
}

impl Shared {
    /// Recovers the store and marks it as running. Until now, only the `lock` file has been changed.
    pub(crate) fn recover(&self, found: &Loaded) -> io::Result<Recovered> {
        let may_follow_rocketmq = self.may_follow_rocketmq(found)?;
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
        let mut recovered = Recovered { was_clean: !found.abort, ..Recovered::default() };
        let saved_ends = self.ends.load()?.into_iter().filter(|end| end.log_offset < self.log.min_offset());
        let (lite_ends, ends): (Vec<_>, Vec<_>) = saved_ends.partition(|end| names::is_lite(&end.topic));
        self.index.load_sync_point(self)?;
        self.tails.forget_removed_records(&|last| self.log.probe(last.log_offset) != Some(last.store_timestamp_ms))?;
        let ReplayOutcome { walked, entries, end, known, first_lite_record } =
            self.replay_loaded(found, &ends, &mut recovered)?;
        self.tails.forget_removed_records(&|last| last.log_offset >= walked.end)?;
        recovered.log_end = walked.end;
        recovered.end = end.name;
        if walked.is_torn {
            let (file, at) = self.log.file_of(walked.end);
            tracing::warn!(file, at, log_end = walked.end, "truncating a torn record at the end of the commit log");
        }
        self.log.cut(walked, end.then != EndAction::End)?;
        self.cut_queues(&self.queues_to_cut(entries, &found.reloaded), walked.end)?;
        self.drop_removed_queues();
        let lost = |(max, queue): &(i64, Arc<Queue>)| (max - queue.max_offset()).max(0) as u64;
        recovered.lost_count = known.iter().map(lost).sum();
        self.index.cut(walked.end, self)?;
        if found.abort && !self.disk.can_sync_all(&self.options.root) {
            // Where `syncfs` works, the first queue sync also covers an index file whose creation was interrupted.
            unless_full(self.index.settle())?;
        }
        self.dispatched.advance(walked.end);
        // The scanned range was durable, and changes to it were synced.
        self.log.flushed.advance(walked.end);
        self.note_recovered(self.log.end(), found.tails);
        self.report(&recovered, walked.store_timestamp_ms);
        self.write_rebuilt(&walked, recovered.walked_from)?;
        let may_have_directories = found.abort || found.tails.is_none();
        let scan = Scan { from: recovered.walked_from, first_lite_record, may_have_directories, may_follow_rocketmq };
        self.recover_lite_topics(&scan, &lite_ends)?;
        Ok(recovered)
    }

    /// Scans the log. If the queues do not match their snapshot, loads them from their files and scans again.
    fn replay_loaded(&self, found: &Loaded, ends: &[QueueEnd], recovered: &mut Recovered) -> io::Result<ReplayOutcome> {
        let mut tails = found.tails;
        let removed = self.tails.removed();
        loop {
            // Queues from a trusted snapshot lose nothing.
            let known = if tails.is_some() { Vec::new() } else { self.queues.all() };
            let known = known.into_iter().filter(|queue| !removed.contains(&queue.topic, queue.queue_id));
            let known: Vec<_> = known.map(|queue| (queue.max_offset(), queue)).collect();
            match self.replay_log(tails, &found.reloaded, ends, recovered) {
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

    /// Drops the empty queues that the scan has created for the records of removed ones.
    ///
    /// A batch queue stays if it has passed over records of a recreated topic, so that the broker rebuilds it.
    fn drop_removed_queues(&self) {
        let is_unused = |queue: &Arc<Queue>| queue.max_offset() == 0 && queue.next_offset.load(Ordering::Acquire) == 0;
        for (topic, queue_id) in self.tails.removed().names() {
            if let Some(queue) = self.queues.get(topic, *queue_id).filter(is_unused) {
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
        leftovers.iter().try_for_each(|leftover| {
            tracing::warn!(path = %leftover.path.display(), why = leftover.why, "removing an unusable file");
            self.disk.remove(&leftover.path)
        })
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
        if recovered.lost_count > 0 || recovered.damaged_bytes > 0 {
            tracing::error!(
                lost_count = recovered.lost_count,
                damaged_bytes = recovered.damaged_bytes,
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

    /// Creates the `abort` file, which marks the store as not cleanly shut down. As in RocketMQ, it holds the process
    /// id.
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

    /// Scans the log, and returns its end and the action to take there. `None` if the queues do not match their
    /// snapshot.
    fn replay_log(
        &self,
        tails: Option<LogEnds>,
        reloaded: &[Arc<Queue>],
        ends: &[QueueEnd],
        recovered: &mut Recovered,
    ) -> io::Result<Option<ReplayOutcome>> {
        let stop = recovered.stop();
        // The checkpoint does not apply to queues that were removed, or to files that predate a switch to RocksDB.
        let has_queues = tails.is_some() || !self.queues.all().is_empty() && self.rocksdb_queues().is_none();
        let until_ms = self.checkpointed_until_ms().filter(|_| has_queues);
        recovered.on_disk_until_ms = self.log_checkpointed_until_ms().unwrap_or(0);
        let starts = self.log.segment_starts_from_last();
        let checkpointed = until_ms.and_then(|until_ms| self.last_file_begun_by(until_ms));
        let needs_queues_end = stop == Stop::Clean && tails.is_none();
        let queues_end = if needs_queues_end { self.queues_log_end()? } else { None };
        let row = table::start(&Observed {
            stop,
            log: if starts.is_empty() { Log::Empty } else { Log::Files },
            checkpoint: if checkpointed.is_some() { CheckpointState::Usable } else { CheckpointState::Unusable },
            tails: if tails.is_some() { Tails::Trusted } else { Tails::Unknown },
            queues: if queues_end.is_some() { QueueState::Last } else { QueueState::Nothing },
        });
        recovered.case = row.name;
        let first = self.log.min_offset();
        let mut cut_at = match row.from {
            From::Nowhere | From::First => first,
            From::QueuesEnd => queues_end.unwrap_or(first),
            From::TailsEnd => tails.map_or(first, |log| log.end),
            // Older records in that file are only skipped over, without a CRC check.
            From::Checkpointed => self.log.first_after(checkpointed.unwrap_or(first), until_ms.unwrap_or(0))?,
        };
        let mut from = cut_at;
        let index = table::index(stop, self.indexed());
        tracing::debug!(log = row.name, index = index.name, "selected the recovery case");
        if index.then == table::Keys::FromItsEnd
            && let Some(indexed) = self.verify_index()?
        {
            from = from.min(indexed);
        }
        let progress = Progress::new(self.clock.now_ms(), from);
        let mut keeps_checkpointed_entries = row.from != From::First;
        let removed = self.tails.removed();
        loop {
            if row.entries == QueueAction::Cut && !keeps_checkpointed_entries {
                // Until they are rebuilt, the queues lack entries that the checkpoint covers. Reset it in case of
                // another crash.
                self.checkpoint.update(|checkpoint| checkpoint.queues_timestamp_ms = 0)?;
            }
            let unverified = self.queues_to_cut(row.entries, reloaded);
            if let Some(snapshot) = tails.filter(|_| !unverified.is_empty()) {
                self.lower_checkpoint_to(snapshot)?;
            }
            self.cut_queues(&unverified, cut_at)?;
            self.cut_dangling_entries(&unverified)?;
            self.restore_ends(ends)?;
            if stop == Stop::Unclean {
                // An entry must not be written before its message is durable, and the killed process may not have
                // synced.
                self.log.sync_from(from)?;
            }
            recovered.walked_from = from;
            let is_from_snapshot = row.entries == QueueAction::FromSnapshot;
            let earlier = starts.iter().copied().find(|start| *start < cut_at);
            let may_start_earlier = is_from_snapshot || earlier.is_some();
            let mode = ReplayMode {
                may_start_earlier,
                is_from_snapshot,
                queues_from: cut_at,
                removed: (may_start_earlier && keeps_checkpointed_entries).then_some(&removed),
            };
            let (walked, end) = self.walk_on(from, mode, recovered, &progress)?;
            if is_from_snapshot && (walked.was_stopped || self.may_have_entries_from(walked.end)?) {
                return Ok(None);
            }
            match earlier {
                Some(earlier) if walked.was_stopped => {
                    tracing::warn!(
                        from,
                        earlier,
                        "a queue lacks earlier messages; restarting the scan at an earlier file"
                    );
                    (from, cut_at) = (earlier, earlier);
                    keeps_checkpointed_entries = false;
                }
                _ => {
                    recovered.rebuilt_count = progress.rebuilt.get();
                    let walked = self.with_last_record(walked, tails)?;
                    let (entries, first_lite_record) = (row.entries, progress.first_lite_record.get());
                    return Ok(Some(ReplayOutcome { walked, entries, end, known: Vec::new(), first_lite_record }));
                }
            }
        }
    }

    /// Called before queues are truncated to the snapshot's end, because a later scan may rely on the checkpoint.
    fn lower_checkpoint_to(&self, snapshot: LogEnds) -> io::Result<()> {
        let stored_ms = self.log.probe(snapshot.last_record).unwrap_or(0);
        self.checkpoint.update_with_offset(|checkpoint, queues_offset| {
            checkpoint.queues_timestamp_ms = checkpoint.queues_timestamp_ms.min(stored_ms);
            *queues_offset = (*queues_offset).min(snapshot.end);
        })
    }

    /// Lets queues continue after messages whose log file was deleted before their entries were written.
    fn restore_ends(&self, ends: &[QueueEnd]) -> io::Result<()> {
        for end in ends {
            let queue = self.queues.get_or_create(&end.topic, end.queue_id).map_err(io::Error::other)?;
            queue.restore_end(&self.files, &end.entry(), self.log.min_offset())?;
            self.dispatch.lock().note_dirty(&queue, 0, end.log_offset);
        }
        Ok(())
    }

    /// Scans from an offset to the end of the log, skipping ranges that were corrupted after they had been durable.
    fn walk_on(
        &self,
        from: i64,
        mode: ReplayMode<'_>,
        recovered: &mut Recovered,
        progress: &Progress,
    ) -> io::Result<(Walked, &'static End)> {
        let mut from = from;
        recovered.damaged_bytes = 0;
        progress.rebuilt.set(0);
        let mut recent = RecentQueues::default();
        loop {
            let walked = self.log.walk(from, |record| {
                progress.report(self, record.log_offset);
                self.replay(record, mode, progress, &mut recent)
            })?;
            let content = if walked.is_torn { Content::Damaged } else { Content::Unwritten };
            let (next_file, next) = self.next_file(walked.end)?;
            let row = table::end(recovered.stop(), content, next_file);
            match next {
                Some(next) if row.then == EndAction::Skip && !walked.was_stopped => {
                    let (file, at) = self.log.file_of(walked.end);
                    let bytes = (next - walked.end) as u64;
                    tracing::error!(file, at, bytes, "a commit log file is corrupt; skipping the rest of the file");
                    recovered.damaged_bytes += bytes;
                    self.damaged_until.fetch_max(next, Ordering::AcqRel);
                    from = next;
                }
                _ => return Ok((walked, row)),
            }
        }
    }

    /// Classifies the log file after the one that contains `log_offset`, and returns its start.
    fn next_file(&self, log_offset: i64) -> io::Result<(NextFile, Option<i64>)> {
        let Some(next) = self.log.segment(log_offset).map(|segment| segment.end) else {
            return Ok((NextFile::Nothing, None));
        };
        let first_ms = self.log.try_probe_record(next, |record| record.store_timestamp_ms)?;
        let next_file = match (first_ms, self.log_checkpointed_until_ms()) {
            (None, _) => NextFile::Nothing,
            (Some(stored_ms), Some(until_ms)) if stored_ms <= until_ms => NextFile::Checkpointed,
            (Some(_), _) => NextFile::Newer,
        };
        Ok((next_file, Some(next)))
    }

    /// The start of the last log file whose first record was stored by this time.
    pub(super) fn last_file_begun_by(&self, until_ms: i64) -> Option<i64> {
        let is_begun = |start: &i64| self.log.probe(*start).is_some_and(|stored_ms| stored_ms <= until_ms);
        self.log.segment_starts_from_last().into_iter().find(is_begun)
    }

    /// Store timestamp up to which the checkpoint records log and queues as durable; `None` if it is implausible.
    fn checkpointed_until_ms(&self) -> Option<i64> {
        self.plausible(self.checkpoint.value().min_timestamp_ms())
    }

    /// Like `checkpointed_until_ms`, for the log alone.
    fn log_checkpointed_until_ms(&self) -> Option<i64> {
        self.plausible(self.checkpoint.value().log_until_ms())
    }

    pub(super) fn plausible(&self, until_ms: i64) -> Option<i64> {
        (1..=self.clock.now_ms() + CHECKPOINT_AHEAD_MAX_MS).contains(&until_ms).then_some(until_ms)
    }

    fn indexed(&self) -> Indexed {
        match (self.options.index_enabled, self.index.has_files()) {
            (false, _) => Indexed::Disabled,
            (true, false) => Indexed::Nothing,
            (true, true) => Indexed::Files,
        }
    }

    /// Verifies the index against the log, and returns the offset from which keys must be reindexed.
    fn verify_index(&self) -> io::Result<Option<i64>> {
        let safe_until_ms = self.checkpoint.value().index_timestamp_ms;
        let indexed = self.index.verify(safe_until_ms, i64::MAX, self)?;
        Ok(indexed.map(|indexed| match self.log.probe(indexed) {
            Some(_) => indexed,
            // The log does not have that record; the scan will find its end.
            None => {
                let starts = self.log.segment_starts_from_last();
                starts.into_iter().find(|start| *start <= indexed).unwrap_or_else(|| self.log.min_offset())
            }
        }))
    }

    /// The log offset after the last record in any queue, if the log has that record.
    pub(crate) fn queues_log_end(&self) -> io::Result<Option<i64>> {
        Ok(self.last_entry()?.filter(|entry| self.log.probe(entry.log_offset).is_some()).map(|entry| entry.log_end()))
    }

    /// Whether the queues of a snapshot, or their files, may refer to records at `log_end` or later. That happens if
    /// the log has lost durable records.
    fn may_have_entries_from(&self, log_end: i64) -> io::Result<bool> {
        // The queues' files are written after the snapshot too. The checkpoint shows how far, but it lags behind them.
        let is_before_checkpoint = log_end < self.checkpoint.queues_offset();
        let lacks_next_file = self.log.segment(log_end).is_none();
        if is_before_checkpoint || lacks_next_file {
            return Ok(true);
        }

        // A periodic snapshot lists entries past its own end.
        Ok(self.last_entry()?.is_some_and(|entry| entry.log_offset >= log_end))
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

    /// Replays a record into the index and its queues. Stops the scan at a gap if it can restart earlier.
    fn replay(
        &self,
        record: &RecordView<'_>,
        mode: ReplayMode<'_>,
        progress: &Progress,
        recent: &mut RecentQueues,
    ) -> io::Result<Step> {
        let properties = record.properties();
        let facts = DispatchProperties::read(&[&properties]);
        let Some(stored) = self.stored(record, &properties, &facts, recent) else {
            return Ok(Step::Next);
        };
        if facts.multi_dispatch.is_some()
            && progress.first_lite_record.get().is_none_or(|first| record.log_offset < first)
            && names::places(record, &facts, self.options.light_enabled).next().is_some()
        {
            progress.first_lite_record.set(Some(record.log_offset));
        }
        let mut keys = SmallVec::<[_; 8]>::new();
        if self.indexed_keys(&stored, |key| keys.push(key)) {
            self.index.writer().replay(&keys, record.log_offset, record.store_timestamp_ms);
            unless_full(self.index.write_if_overdue())?;
        }
        let is_passed_over = stored.queue.queue_type == QueueType::Batch && facts.inner_count.is_none();
        let is_removed = || mode.removed.is_some_and(|removed| removed.has_record(&stored.queue, record.log_offset));
        if record.log_offset < mode.queues_from || is_passed_over && is_removed() {
            return Ok(Step::Next);
        }
        let mut bit_map = Vec::new();
        let mut entries = SmallVec::<[_; 1]>::new();
        self.entries_of(stored, &mut bit_map, |queue, new| entries.push((queue, new)));
        for (number, (queue, new)) in entries.into_iter().enumerate() {
            let (step, is_added) = self.replay_entry(&queue, &new, mode)?;
            // The entries after the first are LMQ entries for the same message.
            progress.rebuilt.set(progress.rebuilt.get() + u64::from(is_added && number == 0));
            if let Step::Stop = step {
                return Ok(step);
            }
        }
        Ok(Step::Next)
    }

    /// Replays an entry into its queue. Returns whether to continue, and whether the entry was added.
    fn replay_entry(&self, queue: &Arc<Queue>, new: &NewEntry<'_>, mode: ReplayMode<'_>) -> io::Result<(Step, bool)> {
        let (log_offset, queue_offset) = (new.entry.log_offset, new.queue_offset);
        let end = queue.end();
        let has_entries = || end > self.queues.continued_at(queue).unwrap_or(0);
        if mode.removed.is_some_and(|removed| !has_entries() && removed.has_record(queue, log_offset)) {
            return Ok((Step::Next, false));
        }
        match queue.cached_last_entry().filter(|_| mode.is_from_snapshot) {
            // The snapshot covers the record, which saves a read of its entry.
            Some(last) if log_offset < last.log_offset => return Ok((Step::Next, false)),
            // The topic was recreated, but no removal was recorded, so the files may be those of either one.
            Some(last) if log_offset > last.log_offset && queue_offset == 0 => return Ok((Step::Stop, false)),
            _ => {}
        }
        let outcome = queue.replay(&self.files, new, mode.may_start_earlier)?;
        if let Replayed::Added = outcome {
            let is_first = !queue.is_dirty.load(Ordering::Acquire);
            if mode.is_from_snapshot && is_first && has_entries() && !self.files.has_file(queue, end - 1)? {
                // The file was removed without invalidating the snapshot.
                return Err(io::Error::new(io::ErrorKind::NotFound, format!("the last file of {queue:?} is missing")));
            }
            self.dispatch.lock().note_dirty(queue, new.store_timestamp_ms, log_offset);
        }
        match outcome {
            Replayed::Added if queue.is_overdue() => {
                unless_full(queue.write_behind(&self.files, i64::MAX)).map(|()| (Step::Next, true))
            }
            Replayed::Added => Ok((Step::Next, true)),
            Replayed::Known => Ok((Step::Next, false)),
            Replayed::Impossible => {
                tracing::error!(?queue, log_offset, queue_offset, "skipping a record with an invalid queue offset");
                Ok((Step::Next, false))
            }
            Replayed::Gap if mode.may_start_earlier => Ok((Step::Stop, false)),
            Replayed::Gap if queue.restarts_with(new) => {
                queue.restart_with(&self.files, new)?;
                self.dispatch.lock().note_dirty(queue, new.store_timestamp_ms, log_offset);
                Ok((Step::Next, true))
            }
            Replayed::Gap => {
                tracing::error!(?queue, queue_offset, "messages of a queue are missing from the commit log");
                queue.replay_after_gap(&self.files, new, i64::MAX).map(|()| (Step::Next, true))
            }
        }
    }

    /// If the scan saw no record, takes the last record from the queues.
    fn with_last_record(&self, walked: Walked, tails: Option<LogEnds>) -> io::Result<Walked> {
        if walked.last_record >= 0 {
            return Ok(walked);
        }
        let last_record = match tails {
            Some(log) => Some(log.last_record),
            None => self.last_entry()?.map(|entry| entry.log_offset),
        };
        let known = last_record.and_then(|at| Some((at, self.log.probe(at)?)));
        let (last_record, store_timestamp_ms) = known.unwrap_or((-1, 0));
        Ok(Walked { last_record, store_timestamp_ms, ..walked })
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

    /// Drops entries at the ends of queues whose messages the log does not have.
    fn cut_dangling_entries(&self, queues: &[Arc<Queue>]) -> io::Result<()> {
        for queue in queues {
            let is_message = |record: &RecordView<'_>, queue_offset, entry: &QueueEntry| {
                let content = (record.topic, record.queue_id, record.queue_offset);
                (queue.is_lmq || content == (&*queue.topic, queue.queue_id, queue_offset))
                    && record.size as i64 == i64::from(entry.size)
            };
            let is_in_log = |queue_offset, entry: &QueueEntry| {
                // Records in deleted log files cannot be checked, and need no repair.
                if entry.log_offset < self.log.min_offset() {
                    return Ok(true);
                }
                let found =
                    self.log.try_probe_record(entry.log_offset, |record| is_message(record, queue_offset, entry));
                found.map(|found| found == Some(true))
            };
            let dropped = queue.cut_dangling(&self.files, is_in_log)?;
            if dropped > 0 {
                tracing::warn!(
                    ?queue,
                    dropped,
                    "dropped consume queue entries whose messages are not in the commit log"
                );
            }
        }
        Ok(())
    }

    /// Writes the rebuilt entries, or leaves that to the background thread if many queues are affected. On a full disk
    /// they stay in memory, and messages are rejected until they are written.
    fn write_rebuilt(&self, walked: &Walked, walked_from: i64) -> io::Result<()> {
        let mut dispatch = self.dispatch.lock();
        dispatch.store_timestamp_ms = walked.store_timestamp_ms;
        dispatch.last_record = walked.last_record;
        for dirty in &mut dispatch.dirty {
            // After a restarted scan the list is not in log order. This holds the checkpoint back until all are
            // written.
            (dirty.since_ms, dirty.since_offset) = (0, walked_from);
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

impl Progress {
    fn new(now_ms: i64, from: i64) -> Progress {
        let (reported_ms, checked_offset) = (Cell::new(now_ms), Cell::new(from));
        Progress {
            began_ms: now_ms,
            reported_ms,
            checked_offset,
            rebuilt: Cell::new(0),
            first_lite_record: Cell::new(None),
        }
    }

    /// Logs the scan's progress once a second.
    fn report(&self, shared: &Shared, log_offset: i64) {
        // The offset decreases when the scan restarts at an earlier file.
        if (log_offset - self.checked_offset.get()).abs() < PROGRESS_BYTES {
            return;
        }
        self.checked_offset.set(log_offset);
        let now_ms = shared.clock.now_ms();
        if now_ms - self.reported_ms.get() >= PROGRESS_INTERVAL_MS {
            self.reported_ms.set(now_ms);
            let end = shared.log.segment_starts_from_last().first().copied().unwrap_or(0);
            let seconds = (now_ms - self.began_ms) / 1_000;
            tracing::info!(log_offset, last_file = end, seconds, "recovery in progress: scanning the commit log");
        }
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

/// Java's hashes of `topic#key` for each key of a record, and then that of its tag if `with_tag` is set.
pub(crate) fn key_hashes(record: &RecordView<'_>, with_tag: bool) -> Vec<i32> {
    let topic_hash = hash::extend(hash::java_hash(record.topic), "#");
    let mut hashes = Vec::new();
    let properties = record.properties();
    let facts = DispatchProperties::read(&[&properties]);
    facts.key_hashes(topic_hash, |hash| hashes.push(hash));
    hashes.extend(facts.tag_hash(topic_hash).filter(|_| with_tag));
    hashes
}
