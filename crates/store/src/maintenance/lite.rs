//! Keeps the lite topics' files up to date: commits, retention, truncation and deletion.
//!
//! A commit costs time in proportion to the lite topics that have changed. Everything here that writes files runs with
//! [`Shared::maintenance`] held, or while the store opens or closes.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::base::entry::QueueEntry;
use crate::clock::Pause;
use crate::commit_log::LogEnd;
use crate::consume_queue::Queue;
use crate::consume_queue::ends::QueueEnd;
use crate::consume_queue::lite::heads::{self, Commit, HeadsFile};
use crate::consume_queue::lite::links::Chain;
use crate::consume_queue::lite::table::PARTS;
use crate::consume_queue::lite::{Change, Head, OFFSET_MAX, names};
use crate::store::{Shared, Store};

/// Changes are committed after this many times `flushIntervalConsumeQueue`, or when the log has grown by this much.
/// Recovery replays the log from the last commit.
const COMMIT_INTERVALS: i64 = 5;
const COMMIT_LOG_BYTES: i64 = 64 << 20;
/// A step of retention ends with the part of the table in which it has visited this many lite topics.
const TRIMMED_PER_STEP: usize = 2048;
/// Appends are blocked for this many deletions at a time.
const DELETED_AT_ONCE: usize = 256;
/// Exists while lite topics have wanted entries from before the log, which a rebuild cannot restore. It is in the
/// store's root, so that it outlives `consumequeue`.
const BACKLOG_FILE: &str = "raptormq.lite-backlog";

/// The progress of the work on lite topics.
#[derive(Default)]
pub(crate) struct LiteUpkeep {
    /// `None` before the first commit, and after a failed one.
    heads: Option<HeadsFile>,
    /// [`Commit::replay_from`] of the last commit.
    replay_from: i64,
    /// Whether to commit at the next step, even if no lite topic has changed.
    pub(super) is_due: bool,
    pause: Pause,
    /// The start of the log to which the lite topics are being trimmed, and the number of parts that remain.
    log_min: i64,
    untrimmed_parts: usize,
    /// How often links were dropped by a truncation, or replaced by those of another replica.
    pub(super) rewrite_count: u64,
    /// No entry was [copied](Store::copy_lite_beginning) from before this log offset since the store began to await them.
    pub(crate) copied_from: i64,
    /// Whether [`BACKLOG_FILE`] exists; `None` if that is unknown.
    has_backlog_file: Option<bool>,
}

impl LiteUpkeep {
    pub(crate) fn resume(&mut self, heads: HeadsFile, commit: &Commit) {
        (self.heads, self.replay_from) = (Some(heads), commit.replay_from);
    }
}

impl Store {
    /// Deletes a lite topic, if it ends at `max_offset` and no message is being appended to it. Returns whether it did.
    /// A message that was staged for it goes to a new generation.
    ///
    /// This does no disk I/O. The deletion becomes durable within seconds; a crash before that undoes it.
    pub fn delete_lite_topic(&self, queue: &Arc<Queue>, max_offset: i64) -> bool {
        self.shared.delete_lite_topics(std::slice::from_ref(queue), |queue| queue.max_offset() == max_offset) == 1
    }

    /// Gives a lite topic the entries that another replica of this log has before `log_start`, each with its offset.
    /// `generation` and `last_stored_ms` are those of the lite topic there. The store [awaits](Store::lacks_lite_backlog)
    /// the backlog of the lite topics from then on, until the caller has [filled](Store::unfilled_backlogs) the side logs
    /// and reports it as complete.
    ///
    /// Does nothing unless the log begins at `log_start`, the lite topic lacks the first of the entries, and its later
    /// entries continue them.
    pub fn copy_lite_beginning(
        &self,
        name: &str,
        (generation, last_stored_ms): (i64, i64),
        log_start: i64,
        entries: &[(i64, QueueEntry)],
    ) -> io::Result<()> {
        let (shared, links) = (&*self.shared, &self.shared.files.links);
        let Some(&(min_offset, QueueEntry { log_offset: first_log_offset, .. })) = entries.first() else {
            return Ok(());
        };
        let is_valid = |(offset, entry): &(i64, QueueEntry)| {
            (0..OFFSET_MAX).contains(offset)
                && (0..log_start).contains(&entry.log_offset)
                && entry.size > 0
                && !entry.is_blank()
        };
        let ascend = entries.is_sorted_by(|one, next| one.0 < next.0 && one.1.log_offset < next.1.log_offset);
        if !(names::is_lite(name) && entries.iter().all(is_valid) && ascend) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, format!("the entries of {name} are invalid")));
        }

        if let Some(own) = shared.queues.lite.get(name).filter(|own| own.max_offset() > 0) {
            let next = entries[entries.len() - 1].0 + 1;
            if own.min_offset() <= min_offset || !own.continues_links(links, log_start, next)? {
                return Ok(());
            }
        }
        shared.await_lite_copy()?;

        // What retention has concluded without these entries no longer holds.
        let _seek = self.begin_seek();
        let _maintenance = shared.maintenance.lock();
        if shared.is_closed.load(Ordering::Acquire) || shared.log.min_offset() != log_start {
            return Ok(());
        }

        let mut upkeep = shared.lite.lock();
        upkeep.rewrite_count += 1;
        upkeep.copied_from = upkeep.copied_from.min(first_log_offset);

        let (max_offset, last, chain) = (min_offset, QueueEntry::BLANK, Chain::EMPTY);
        let mut head = Head { min_offset, max_offset, generation, first_log_offset, last_stored_ms, last, chain };
        entries.iter().try_for_each(|(offset, entry)| head.push(links, *offset, *entry))?;
        shared.log.between_appends(|_| {
            let changes = &mut shared.dispatch.lock().lite;
            let queue = shared.queues.lite.get_or_create(name);
            if queue.replace_links_before(links, log_start, head)? {
                changes.note_updated(&queue);
            }
            Ok(())
        })
    }
}

impl Shared {
    /// Deletes those of the lite topics that `is_doomed` selects while no append is in flight. Returns their number.
    fn delete_lite_topics(&self, queues: &[Arc<Queue>], is_doomed: impl Fn(&Queue) -> bool) -> usize {
        let delete = |some: &[Arc<Queue>]| {
            let changes = &mut self.dispatch.lock().lite;
            some.iter().filter(|queue| is_doomed(queue) && changes.delete(&self.queues.lite, queue)).count()
        };
        queues.chunks(DELETED_AT_ONCE).map(|some| self.log.between_appends(|_| delete(some))).sum()
    }

    /// Durably deletes the lite topics of a deleted topic, or the lite topic that has this name.
    pub(crate) fn delete_lite_topics_of(&self, topic: &str, log_end_max: i64) -> io::Result<()> {
        let log_end = self.log.end().offset.min(log_end_max);
        let mut queues = self.queues.lite.of_parent(topic);
        queues.extend(self.queues.lite.get(topic));
        // A later message belongs to a recreated topic.
        let is_old = |queue: &Queue| queue.lite_last_log_offset().is_none_or(|last| last < log_end);
        if self.delete_lite_topics(&queues, is_old) == 0 {
            return Ok(());
        }
        let _maintenance = self.maintenance.lock();
        if self.is_closed.load(Ordering::Acquire) { Ok(()) } else { self.commit_lite_topics() }
    }

    /// Records whether entries from before the log are wanted. The next call repeats a write that has failed.
    pub(super) fn note_lite_backlog(&self, upkeep: &mut LiteUpkeep, has_backlog: bool) {
        // Without a commit, the next start would conclude that the shared files were lost.
        let is_early = has_backlog && upkeep.heads.is_none();
        if is_early || upkeep.has_backlog_file == Some(has_backlog) || self.is_closed.load(Ordering::Acquire) {
            return;
        }
        let written = self.set_lite_backlog_file(has_backlog);
        upkeep.has_backlog_file = written.is_ok().then_some(has_backlog);
        if let Err(error) = written {
            tracing::warn!(%error, "cannot update {BACKLOG_FILE}; will retry");
        }
    }

    pub(crate) fn has_lite_backlog_file(&self) -> io::Result<bool> {
        Ok(self.disk.list(&self.options.root)?.iter().any(|entry| entry.name == BACKLOG_FILE))
    }

    pub(crate) fn set_lite_backlog_file(&self, exists: bool) -> io::Result<()> {
        let path = self.options.root.join(BACKLOG_FILE);
        if exists {
            return self.disk.replace(&path, &[]);
        }
        match self.disk.remove(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.and_then(|()| self.disk.sync_folder(&self.options.root)),
        }
    }

    fn has_lite_changes(&self) -> bool {
        let is_due = self.lite.lock().is_due;
        is_due || !self.dispatch.lock().lite.0.is_empty()
    }

    /// Writes the new links, and commits if that is due.
    ///
    /// Without a commit, recovery looks for lite topics only after the checkpoint. So the first commit is due at once,
    /// and this must succeed before the checkpoint moves.
    pub(crate) fn persist_lite_topics(&self, now_ms: i64) -> io::Result<()> {
        self.queues.lite.sweep();
        let has_changes = self.has_lite_changes();
        let is_due = {
            let upkeep = self.lite.lock();
            let is_behind = self.log.appended.value() - upkeep.replay_from >= COMMIT_LOG_BYTES;
            match upkeep.heads {
                Some(_) => upkeep.is_due || is_behind || has_changes && upkeep.pause.is_over(now_ms),
                None => has_changes,
            }
        };
        if !is_due {
            return self.files.links.write().map(drop);
        }
        self.lite.lock().pause = Pause::new(now_ms, COMMIT_INTERVALS * self.options.flush_queues_interval_ms);
        self.commit_lite_topics()
    }

    /// Commits unless the last commit covers the log before this offset, which is about to be deleted.
    pub(crate) fn settle_lite_topics(&self, log_offset: i64) -> io::Result<()> {
        let is_covered = self.lite.lock().replay_from >= log_offset;
        if is_covered || !self.has_lite_changes() { Ok(()) } else { self.commit_lite_topics() }
    }

    /// Makes all changes so far durable. The caller does not hold [`Shared::maintenance`].
    pub(crate) fn commit_lite_changes(&self) -> io::Result<()> {
        let _maintenance = self.maintenance.lock();
        if self.is_closed.load(Ordering::Acquire) {
            return Err(io::Error::other("the store is closed"));
        }
        self.settle_lite_topics(i64::MAX)
    }

    /// The ends of the lite topics that have had messages since the last commit.
    pub(crate) fn uncommitted_lite_ends(&self) -> Vec<QueueEnd> {
        let replay_from = self.lite.lock().replay_from;
        let ends = self.queues.lite.iter().filter_map(|queue| queue.lite_end());
        ends.filter(|end| end.log_offset >= replay_from).collect()
    }

    /// Commits everything, so that the next start replays nothing.
    pub(crate) fn close_lite_topics(&self) -> io::Result<()> {
        let _maintenance = self.maintenance.lock();
        self.trim_all_lite_topics();
        let is_behind = {
            let upkeep = self.lite.lock();
            upkeep.heads.is_some() && upkeep.replay_from != self.log.appended.value()
        };
        if is_behind || self.has_lite_changes() { self.commit_lite_topics() } else { Ok(()) }
    }

    /// Makes the lite topics durable as they are now.
    pub(crate) fn commit_lite_topics(&self) -> io::Result<()> {
        self.commit_lite_topics_at(None)
    }

    /// `log_end` is given if the log is about to be truncated there.
    fn commit_lite_topics_at(&self, log_end: Option<LogEnd>) -> io::Result<()> {
        let mut upkeep = self.lite.lock();
        let (appended, changes) =
            self.log.between_appends(|end| (end, std::mem::take(&mut self.dispatch.lock().lite.0)));
        // Before the heads are read, so that a change that they miss is listed again.
        for change in &changes {
            if let Change::Updated(queue) = change {
                queue.is_dirty.swap(false, Ordering::AcqRel);
            }
        }
        // After an error the changes are lost, so the next commit writes a new file.
        upkeep.is_due = true;
        let (disk, links) = (&*self.disk, &self.files.links);
        let old = upkeep.heads.take().filter(|heads| heads.takes(&changes, self.queues.lite.count()));
        let is_new = old.is_none();
        let mut heads = match old {
            Some(mut heads) => heads.append(&changes).map(|()| heads)?,
            None => {
                drop(changes);
                // On a full disk, fail before the larger write.
                links.write()?;
                let all: Vec<_> = self.queues.lite.iter().collect();
                HeadsFile::create(disk, links.directory(), &all, self.options.queue_file_bytes)?
            }
        };
        let commit =
            self.settle_for_commit(log_end, appended).and_then(|commit| heads.commit(&commit).map(|()| commit));
        if is_new && commit.is_err() {
            heads.discard(disk, links.directory());
        }
        let commit = commit?;
        if is_new {
            // The directories above may have been created by a write that was never synced.
            links.directory().ancestors().take(3).try_for_each(|directory| disk.sync_folder(directory))?;
            heads::remove_all(disk, links.directory(), Some(&heads))?;
        }
        upkeep.resume(heads, &commit);
        upkeep.is_due = false;
        links.remove_before(commit.links.first)
    }

    /// Makes everything durable that the heads just read refer to. They cover the log before `appended`, and possibly
    /// more, because appends went on meanwhile.
    fn settle_for_commit(&self, log_end: Option<LogEnd>, appended: i64) -> io::Result<Commit> {
        let flushed = self.log.flush()?;
        self.note_flushed(flushed);
        let last_record = log_end.unwrap_or(flushed).last_record;
        Ok(Commit {
            replay_from: log_end.map_or(appended, |end| end.offset),
            last_record,
            last_stored_ms: self.log.try_probe_record(last_record, |record| record.store_timestamp_ms)?.unwrap_or(0),
            links: self.files.links.sync()?,
        })
    }

    /// Trims some lite topics to the start of the log, and after the last ones lets their links expire. Returns whether
    /// more remain. In a store that keeps pending messages, that is [left to the broker](super::lite_backlog).
    pub(crate) fn trim_lite_topics(&self) -> bool {
        if self.clean.pending.keeps() {
            return false;
        }

        let mut upkeep = self.lite.lock();
        if upkeep.untrimmed_parts == 0 {
            if upkeep.log_min == self.log.min_offset() {
                return false;
            }
            (upkeep.log_min, upkeep.untrimmed_parts) = (self.log.min_offset(), PARTS);
        }
        let mut visited = 0;
        while upkeep.untrimmed_parts > 0 && visited < TRIMMED_PER_STEP {
            upkeep.untrimmed_parts -= 1;
            let queues = self.queues.lite.part(upkeep.untrimmed_parts).unwrap_or_default();
            visited += queues.len();
            queues.iter().for_each(|queue| self.trim_lite_topic(queue, upkeep.log_min));
        }
        if upkeep.untrimmed_parts == 0 {
            match self.files.links.positions_before(upkeep.log_min) {
                Ok(old) => {
                    self.files.links.expire_before(old.end);
                    upkeep.is_due |= !old.is_empty();
                }
                Err(error) => tracing::warn!(%error, "cannot delete the expired links of lite topics"),
            }
        }
        upkeep.untrimmed_parts > 0 || upkeep.log_min != self.log.min_offset()
    }

    pub(crate) fn trim_all_lite_topics(&self) {
        while self.trim_lite_topics() {}
    }

    pub(super) fn trim_lite_topic(&self, queue: &Arc<Queue>, log_min: i64) {
        match queue.trim_links(&self.files.links, log_min) {
            Ok(false) => {}
            Ok(true) => {
                let mut dispatch = self.dispatch.lock();
                if !queue.is_deleted() {
                    dispatch.lite.note_updated(queue);
                }
            }
            // Reads skip expired messages, so only the minimum offset is too low.
            Err(error) => tracing::warn!(?queue, %error, "cannot find the first message of a lite topic"),
        }
    }

    /// Durably drops the entries from `end` on, before the log is truncated there.
    pub(crate) fn truncate_lite_topics(&self, end: LogEnd) -> io::Result<()> {
        self.lite.lock().rewrite_count += 1;
        for queue in self.queues.lite.iter() {
            // Locked throughout, so that the lite topic is not deleted meanwhile.
            let changes = &mut self.dispatch.lock().lite;
            if queue.is_deleted() || !queue.truncate_links(&self.files.links, end.offset, |at| self.log.probe(at))? {
                continue;
            }
            if queue.max_offset() == 0 {
                changes.delete(&self.queues.lite, &queue);
            } else {
                changes.note_updated(&queue);
            }
        }
        self.commit_lite_topics_if_any(end)
    }

    /// Durably drops all lite topics, before the log is dropped. A crash in between rebuilds them from the log.
    pub(crate) fn clear_lite_topics(&self) -> io::Result<()> {
        self.delete_lite_topics(&self.queues.lite.iter().collect::<Vec<_>>(), |_| true);
        self.commit_lite_topics_if_any(LogEnd { offset: 0, last_record: -1, store_timestamp_ms: 0 })
    }

    fn commit_lite_topics_if_any(&self, log_end: LogEnd) -> io::Result<()> {
        if self.has_lite_state() { self.commit_lite_topics_at(Some(log_end)) } else { Ok(()) }
    }

    /// Whether the store has lite topics on disk or in memory, so that a truncation must commit them.
    pub(crate) fn has_lite_state(&self) -> bool {
        let has_file = self.lite.lock().heads.is_some();
        has_file || self.has_lite_changes()
    }
}
