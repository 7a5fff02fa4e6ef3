//! The scan of the log: where it starts, how the queues are prepared for it, and where it ends.

use std::io;
use std::sync::Arc;

use raptormq_protocol::message::record::RecordView;

use crate::base::entry::QueueEntry;
use crate::commit_log::recover::{Step, Walked};
use crate::consume_queue::Queue;
use crate::consume_queue::ends::QueueEnd;
use crate::consume_queue::tails::LogEnds;
use crate::damage::Suspicion;
use crate::startup::open::Loaded;
use crate::startup::recovery_table::{
    self as table, CheckpointState, Content, End, EndAction, From, Indexed, Log, NextFile, Observed, QueueAction,
    QueueState, Start, Stop, Tails,
};
use crate::store::Shared;
use crate::write::dispatch::RecentQueues;

use super::damage::Flushed;
use super::replay::{Progress, ReplayMode};
use super::topic_starts::TopicStarts;
use super::{Recovered, ReplayOutcome};

/// What the store's files say of the queues before the log is scanned.
pub(super) struct BeforeScan<'a> {
    pub(super) found: &'a Loaded,
    pub(super) ends: &'a [QueueEnd],
    pub(super) topic_starts: &'a TopicStarts,
    pub(super) flushed: Flushed,
}

/// Where the first scan of the log starts.
struct ScanStart {
    row: &'static Start,
    /// The log offset from which records are replayed into the queues.
    queues_from: i64,
    /// The log offset from which the log is read. The index may need records before `queues_from`.
    from: i64,
    /// The start offsets of the log files, from the last file to the first.
    file_starts: Vec<i64>,
}

/// One scan of the log, from an offset to its end.
struct Pass<'a> {
    from: i64,
    mode: ReplayMode<'a>,
    tails: Option<LogEnds>,
    flushed: Flushed,
}

impl Shared {
    /// Scans the log, and returns its end and the action to take there. Returns `None` if the queues do not match their
    /// snapshot.
    pub(super) fn replay_log(
        &self,
        BeforeScan { found, ends, topic_starts, flushed }: BeforeScan<'_>,
        tails: Option<LogEnds>,
        recovered: &mut Recovered,
    ) -> io::Result<Option<ReplayOutcome>> {
        let ScanStart { row, mut queues_from, mut from, file_starts } = self.select_scan_start(tails, recovered)?;
        let is_from_snapshot = row.entries == QueueAction::FromSnapshot;
        let progress = Progress::new(self.clock.now_ms(), from);
        let mut keeps_checkpointed_entries = row.from != From::First;
        let removed = self.tails.removed();
        // The removals still apply after their snapshot has been discarded, unless a queue turns out to have a gap.
        let mut is_tentative_rebuild =
            row.from == From::First && found.tails.is_some() && removed.names().next().is_some();

        loop {
            if row.entries == QueueAction::Cut && !keeps_checkpointed_entries {
                // Until they are rebuilt, the queues lack entries that the checkpoint covers. Reset the checkpoint in
                // case of another crash.
                self.checkpoint.update(|checkpoint| checkpoint.queues_timestamp_ms = 0)?;
            }
            self.cut_unverified_entries(row.entries, tails, &found.reloaded, queues_from)?;
            self.restore_ends(ends)?;
            if recovered.stop() == Stop::Unclean {
                // An entry must not be written before its message is durable, and the killed process may not have
                // synced.
                self.log.sync_from(from)?;
            }

            recovered.walked_from = from;
            let earlier = if is_tentative_rebuild {
                Some(queues_from)
            } else {
                file_starts.iter().copied().find(|start| *start < queues_from)
            };
            let may_start_earlier = is_from_snapshot || earlier.is_some();
            let skips_removed = is_tentative_rebuild || (may_start_earlier && keeps_checkpointed_entries);
            let mode = ReplayMode {
                may_start_earlier,
                is_from_snapshot,
                queues_from,
                removed: if skips_removed { Some(&removed) } else { None },
                topic_starts,
            };
            let (walked, end) = self.walk_on(Pass { from, mode, tails, flushed }, recovered, &progress)?;
            if is_from_snapshot && (walked.was_stopped || self.may_have_entries_from(walked.end)?) {
                return Ok(None);
            }

            if walked.was_stopped
                && let Some(earlier) = earlier
            {
                tracing::warn!(from, earlier, "a queue lacks earlier messages; restarting the scan at an earlier file");
                from = earlier;
                queues_from = earlier;
                keeps_checkpointed_entries = false;
                is_tentative_rebuild = false;
                continue;
            }

            recovered.rebuilt_count = progress.rebuilt.get();
            recovered.has_lost_end = self.flushed_after(&walked, flushed).is_some();
            recovered.has_unreadable_records = !progress.unreadable.borrow().is_empty();
            return Ok(Some(ReplayOutcome {
                walked,
                entries: row.entries,
                end,
                known: Vec::new(),
                first_lite_record: progress.first_lite_record.get(),
            }));
        }
    }

    /// Looks up the state of the store in the decision table, and verifies the index if the table prescribes that.
    fn select_scan_start(&self, tails: Option<LogEnds>, recovered: &mut Recovered) -> io::Result<ScanStart> {
        let stop = recovered.stop();
        // The checkpoint does not apply to queues that were removed, or to files that predate a switch to RocksDB.
        let has_queues = tails.is_some() || (!self.queues.all().is_empty() && self.rocksdb_queues().is_none());
        let checkpoint_ms = self.checkpointed_until_ms();
        let until_ms = if has_queues { checkpoint_ms } else { None };
        recovered.on_disk_until_ms = self.log_checkpointed_until_ms().unwrap_or(0);

        let file_starts = self.log.segment_starts_from_last();
        let checkpointed = until_ms.and_then(|until_ms| self.last_file_begun_by(until_ms));
        let needs_queues_end = stop == Stop::Clean && tails.is_none();
        let queues_end = if needs_queues_end { self.queues_log_end()? } else { None };
        let row = table::start(&Observed {
            stop,
            log: if file_starts.is_empty() { Log::Empty } else { Log::Files },
            checkpoint: if checkpointed.is_some() { CheckpointState::Usable } else { CheckpointState::Unusable },
            tails: if tails.is_some() { Tails::Trusted } else { Tails::Unknown },
            queues: if queues_end.is_some() { QueueState::Last } else { QueueState::Nothing },
        });
        recovered.case = row.name;

        let first = self.log.min_offset();
        let queues_from = match row.from {
            From::Nowhere | From::First => first,
            From::QueuesEnd => queues_end.unwrap_or(first),
            From::TailsEnd => tails.map_or(first, |log| log.end),
            // Older records in that file are only skipped over, without a CRC check.
            From::Checkpointed => self.log.first_after(checkpointed.unwrap_or(first), until_ms.unwrap_or(0))?,
        };

        let mut from = queues_from;
        let index = table::index(stop, self.indexed());
        tracing::debug!(log = row.name, index = index.name, "selected the recovery case");
        if index.then == table::Keys::FromItsEnd
            && let Some(indexed) = self.verify_index()?
        {
            from = from.min(indexed);
        }

        Ok(ScanStart { row, queues_from, from, file_starts })
    }

    /// Truncates the queues that cannot be trusted at `log_offset`, and drops their trailing entries whose messages
    /// are not in the log.
    fn cut_unverified_entries(
        &self,
        entries: QueueAction,
        tails: Option<LogEnds>,
        reloaded: &[Arc<Queue>],
        log_offset: i64,
    ) -> io::Result<()> {
        let unverified = self.queues_to_cut(entries, reloaded);
        if let Some(snapshot) = tails
            && !unverified.is_empty()
        {
            self.lower_checkpoint_to(snapshot)?;
        }

        self.cut_queues(&unverified, log_offset)?;
        self.cut_dangling_entries(&unverified)
    }

    /// Called before queues lose their entries after the snapshot's end, because a later scan may rely on the checkpoint.
    pub(crate) fn lower_checkpoint_to(&self, snapshot: LogEnds) -> io::Result<()> {
        let stored_ms = self.log.probe(snapshot.last_record).unwrap_or(0);
        self.checkpoint.update_with_offset(|checkpoint, queues_offset| {
            checkpoint.queues_timestamp_ms = checkpoint.queues_timestamp_ms.min(stored_ms);
            *queues_offset = (*queues_offset).min(snapshot.end);
        })
    }

    /// Drops entries at the ends of queues whose messages the log does not have.
    fn cut_dangling_entries(&self, queues: &[Arc<Queue>]) -> io::Result<()> {
        for queue in queues {
            let dropped = queue
                .cut_dangling(&self.files, |queue_offset, entry| self.is_entry_in_log(queue, queue_offset, entry))?;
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

    /// Whether the log has the message that an entry of `queue` refers to.
    fn is_entry_in_log(&self, queue: &Queue, queue_offset: i64, entry: &QueueEntry) -> io::Result<bool> {
        // Records in deleted log files cannot be checked, and need no repair.
        if entry.log_offset < self.log.min_offset() {
            return Ok(true);
        }

        // The entries after the checkpoint were dropped before.
        let is_same_message = self.log.try_probe_durable(entry.log_offset, |record: &RecordView<'_>| {
            let place = (record.topic, record.queue_id, record.queue_offset);
            let is_in_queue = queue.is_lmq || place == (&*queue.topic, queue.queue_id, queue_offset);
            is_in_queue && record.size as i64 == i64::from(entry.size)
        })?;
        Ok(is_same_message == Some(true))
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
        Pass { mut from, mode, tails, flushed }: Pass<'_>,
        recovered: &mut Recovered,
        progress: &Progress,
    ) -> io::Result<(Walked, &'static End)> {
        recovered.damaged_bytes = 0;
        progress.rebuilt.set(0);
        progress.unreadable.borrow_mut().clear();
        let mut recent = RecentQueues::default();
        let mut earlier: Option<Walked> = None;

        loop {
            let walked = self.log.walk(from, |record| {
                progress.report(self, record.log_offset);
                self.replay(record, mode, progress, &mut recent)
            })?;
            let walked = match earlier {
                Some(Walked { last_record, store_timestamp_ms, .. }) if walked.last_record < 0 => {
                    Walked { last_record, store_timestamp_ms, ..walked }
                }
                _ => self.with_last_record(walked, tails)?,
            };
            earlier = Some(walked);

            let content = if walked.is_torn { Content::Damaged } else { Content::Unwritten };
            let was_flushed = flushed.is_beyond(&walked);
            let (next_file, next) = self.next_file(walked.end, was_flushed)?;
            let row = table::end(recovered.stop(), content, next_file);
            if walked.was_stopped {
                return Ok((walked, row));
            }

            let mut damage = self.damage_at(&walked, was_flushed || next_file == NextFile::Checkpointed)?;
            if damage.is_none() && next_file == NextFile::Nothing {
                damage = self.damaged_end(&walked, flushed)?;
            }
            if let Some(damaged) = damage {
                recovered.damaged_bytes += (damaged.end - damaged.start).unsigned_abs();
                from = damaged.end;
                match self.replay_damaged(damaged, mode, progress, &mut recent)? {
                    Step::Next => continue,
                    Step::Stop => return Ok((Walked { was_stopped: true, ..walked }, row)),
                }
            }

            if row.then != EndAction::Skip {
                return Ok((walked, row));
            }
            let Some(next) = next else { return Ok((walked, row)) };

            let (file, at) = self.log.file_of(walked.end);
            let bytes = (next - walked.end) as u64;
            tracing::error!(file, at, bytes, "a commit log file is corrupt; skipping the rest of the file");
            recovered.damaged_bytes += bytes;
            self.suspect(Suspicion::Record(walked.end));
            self.note_unreadable(walked.end..next, progress);
            from = next;
        }
    }

    /// Classifies the log file after the one that contains `log_offset`, and returns its start. `was_flushed` means
    /// that the log is known to have been durable at that offset.
    fn next_file(&self, log_offset: i64, was_flushed: bool) -> io::Result<(NextFile, Option<i64>)> {
        let Some(next) = self.log.segment(log_offset).map(|segment| segment.end) else {
            return Ok((NextFile::Nothing, None));
        };

        let first_ms = self.log.try_probe_record(next, |record| record.store_timestamp_ms)?;
        let next_file = match (first_ms, self.log_checkpointed_until_ms()) {
            (None, _) => NextFile::Nothing,
            (Some(_), _) if was_flushed => NextFile::Checkpointed,
            (Some(stored_ms), Some(until_ms)) if stored_ms <= until_ms => NextFile::Checkpointed,
            (Some(_), _) => NextFile::Newer,
        };
        Ok((next_file, Some(next)))
    }

    /// Store timestamp up to which the checkpoint records log and queues as durable. Returns `None` if the timestamp
    /// is implausible.
    fn checkpointed_until_ms(&self) -> Option<i64> {
        self.plausible(self.checkpoint.value().min_timestamp_ms())
    }

    /// Like `checkpointed_until_ms`, for the log alone.
    pub(super) fn log_checkpointed_until_ms(&self) -> Option<i64> {
        self.plausible(self.checkpoint.value().log_until_ms())
    }

    fn indexed(&self) -> Indexed {
        let has_files = self.index.has_files();
        if !self.options.index_enabled {
            return Indexed::Disabled;
        }

        if has_files { Indexed::Files } else { Indexed::Nothing }
    }

    /// Verifies the index against the log, and returns the offset from which keys must be reindexed.
    fn verify_index(&self) -> io::Result<Option<i64>> {
        let safe_until_ms = self.checkpoint.value().index_timestamp_ms;
        let Some(indexed) = self.index.verify(safe_until_ms, i64::MAX, self)? else { return Ok(None) };
        if self.log.probe(indexed).is_some() {
            return Ok(Some(indexed));
        }

        // The log does not have that record. The scan will find the end of the log.
        let file_start = self.log.segment_starts_from_last().into_iter().find(|start| *start <= indexed);
        Ok(Some(file_start.unwrap_or_else(|| self.log.min_offset())))
    }

    /// Whether the queues of a snapshot, or their files, may refer to records at `log_end` or later. That happens if
    /// the log has lost durable records.
    fn may_have_entries_from(&self, log_end: i64) -> io::Result<bool> {
        // The queues' files are written after the snapshot too. The checkpoint shows how far, but lags behind
        // the files.
        let is_before_checkpoint = log_end < self.checkpoint.queues_offset();
        let lacks_next_file = self.log.segment(log_end).is_none();
        if is_before_checkpoint || lacks_next_file {
            return Ok(true);
        }

        // A periodic snapshot lists entries past its own end.
        Ok(self.last_entry()?.is_some_and(|entry| entry.log_offset >= log_end))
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
}
