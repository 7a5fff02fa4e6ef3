//! Keeps the [copies of the compacted queues](crate::compacted) current. A copy is replaced as a whole, well before the
//! segments that continue it expire, so the bucket has about one copy of each compacted log.

use std::sync::Arc;
use std::time::{Duration, Instant};

use foldhash::{HashMap, HashSet};
use raptormq_protocol::message::record::RecordView;
use raptormq_store::{GetLimits, Queue, QueueType, Store};
use smol_str::SmolStr;

use super::worker::Session;
use crate::catalog::{Catalog, Change};
use crate::compacted::{self, Index, Part, QueueCopy};
use crate::{Error, ErrorKind, Result, segment};

/// A part ends after this many bytes. One step writes one part.
const PART_BYTES: usize = 8 << 20;
const READ_LIMITS: GetLimits = GetLimits { count: 1024, bytes: 1 << 20 };
/// A copy is renewed at least this often while its queue changes, which limits what a restore reads of the segments.
const AGE_MS_MAX: i64 = 86_400_000;
/// The longest time between two searches for outdated copies.
const PLAN_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// How long replaced objects remain for a restore that is reading them, unless the reclaim delay is shorter.
const GRACE: Duration = Duration::from_secs(600);

/// The state within one term.
#[derive(Default)]
pub(super) struct Copier {
    began: Option<Instant>,
    /// `None` until it is read.
    index: Option<Index>,
    planned: Option<Instant>,
    /// The copies to write; the last one is in progress.
    due: Vec<Job>,
    /// The written copies that wait for the next index.
    written: Vec<Job>,
    /// Since when there may be objects that no index names.
    untidy_since: Option<Instant>,
}

struct Job {
    queue: Arc<Queue>,
    copy: QueueCopy,
    /// The offset from which the next part is read.
    next: i64,
    /// Records before this offset may have superseded some that the copy therefore lacks, so they must be uploaded first.
    compacted_end: i64,
}

impl Copier {
    /// Does what is due, with at most one new part. Returns whether there is more to do at once.
    pub(super) fn step(&mut self, session: &mut Session) -> Result<bool> {
        let copied = self.write_part(session);
        if copied.is_ok() && !self.due.is_empty() {
            return Ok(true);
        }

        // Maintenance also runs after a failure, so that a full bucket can be freed.
        let maintained = self.maintain(session);
        copied?;
        maintained?;
        Ok(!self.due.is_empty())
    }

    /// Updates the index, deletes what it no longer names, and looks for outdated copies.
    fn maintain(&mut self, session: &mut Session) -> Result<()> {
        let options = session.shared.options.load_full();
        let interval = options.upload_interval.min(PLAN_INTERVAL_MAX);
        if self.planned.is_some_and(|planned| planned.elapsed() < interval) && self.written.is_empty() {
            return Ok(());
        }

        let grace = GRACE.min(Duration::from_millis(options.reclaim_delay_ms.unsigned_abs()));
        let index = if let Some(index) = &self.index {
            index.clone()
        } else {
            // Without compacted topics, there can only be the copies of deleted ones.
            let began = self.began.get_or_insert_with(Instant::now);
            if began.elapsed() < grace && session.host.store().compacted_queues().is_empty() {
                self.planned = Some(Instant::now());
                return Ok(());
            }
            self.read_index(session)?
        };

        let swept = self.sweep(session, &index, grace);
        let index = self.publish(session, index)?;
        if self.due.is_empty() && self.planned.is_none_or(|planned| planned.elapsed() >= interval) {
            self.plan(session, &index);
        }
        swept
    }

    fn read_index(&mut self, session: &Session) -> Result<Index> {
        let generation = session.shared.catalog.read().generation();
        let index = match Index::read(&session.shared.bucket, generation) {
            Err(error) if error.kind == ErrorKind::Corrupt => {
                tracing::warn!(%error, "the compacted topics are copied to the bucket again");
                Index::default()
            }
            read => read?,
        };
        self.untidy_since = Some(Instant::now());
        Ok(self.index.insert(index).clone())
    }

    /// Writes a new index if a copy is ready, or its queue was deleted.
    fn publish(&mut self, session: &mut Session, index: Index) -> Result<Index> {
        let deletions = deletions(session);
        let catalog = session.shared.catalog.read();
        let is_deleted = |copy: &QueueCopy| copy.is_deleted(&catalog, deletions.get(copy.topic.as_str()).copied());
        let deleted_count = self.written.extract_if(.., |job| job.queue.is_deleted() || is_deleted(&job.copy)).count();
        if deleted_count > 0 {
            self.untidy_since = Some(Instant::now());
        }

        let is_ready = |job: &&Job| job.compacted_end <= uploaded_end(&catalog, &job.queue);
        let mut copies = Vec::from_iter(self.written.iter().filter(is_ready).map(|job| job.copy.clone()));
        let ready: HashSet<_> = copies.iter().map(|copy| (SmolStr::from(&copy.topic), copy.queue_id)).collect();
        let is_kept = |copy: &&QueueCopy| !is_deleted(copy) && !ready.contains(&((&copy.topic).into(), copy.queue_id));
        copies.extend(index.copies.iter().filter(is_kept).cloned());
        drop(catalog);
        if ready.is_empty() && copies.len() == index.copies.len() {
            return Ok(index);
        }

        // A write that fails may have taken effect too.
        self.untidy_since.get_or_insert_with(Instant::now);
        let index = Index::write(&session.shared.bucket, session.log.next_id(), copies)?;
        self.written.retain(|job| !ready.contains(&(job.queue.topic.clone(), job.queue.queue_id)));
        Ok(self.index.insert(index).clone())
    }

    /// Lists the queues whose copies are missing or outdated.
    fn plan(&mut self, session: &Session, index: &Index) {
        debug_assert!(self.due.is_empty(), "a queue whose copy is in progress would be copied twice");
        self.planned = Some(Instant::now());
        let store = session.host.store();
        let deletions = deletions(session);
        let now_ms = session.host.now_ms();

        let copies: HashMap<_, _> = index.copies.iter().map(|copy| ((&*copy.topic, copy.queue_id), copy)).collect();
        let written: HashSet<_> = self.written.iter().map(|job| (&*job.queue.topic, job.queue.queue_id)).collect();
        let age_ms_max = AGE_MS_MAX.min(session.shared.retention.default_ms() / 2);

        for queue in store.compacted_queues() {
            let name = (&*queue.topic, queue.queue_id);
            if queue.lack().is_some() || written.contains(&name) {
                continue;
            }

            let status = store.compaction_status(&queue);
            let catalog = session.shared.catalog.read();
            let end = uploaded_end(&catalog, &queue);
            let progress = catalog.progress();
            let mut copy = QueueCopy {
                topic: queue.topic.to_string(),
                queue_id: queue.queue_id,
                end,
                whole_end: end,
                log_end: progress.log_offset.max(store.log_min_offset()),
                complete_ms: progress.complete_ms,
                is_listed: catalog.queue(&queue.topic, queue.queue_id).is_some(),
                parts: Vec::new(),
            };

            let is_outdated = |old: &QueueCopy, is_complete: bool| {
                let is_old = now_ms.saturating_sub(old.complete_ms) >= age_ms_max;
                let bytes = old.parts.iter().map(|part| part.bytes).sum::<u64>();
                let shrunk_below_bytes = if is_old { bytes } else { bytes / 2 };
                let has_shrunk = old.end <= status.end_offset && status.bytes < shrunk_below_bytes;
                let has_grown = old.end < end;
                (has_grown && is_old) || (is_complete && (has_shrunk || !old.is_whole()))
            };
            let old = copies.get(&name);
            let is_due = |is_complete: bool| old.is_none_or(|old| is_outdated(old, is_complete));
            let deleted_at = deletions.get(&queue.topic).copied();
            if end == 0 || copy.is_deleted(&catalog, deleted_at) || !is_due(status.is_complete) {
                continue;
            }
            drop(catalog);

            // The status knows only of the gaps that compaction has reached.
            let is_complete = status.is_complete && !may_have_blanks(store, &queue, status.end_offset, end);
            if !is_due(is_complete) {
                continue;
            }

            let mut next = 0;
            if !is_complete {
                // What a complete replica has copied must not be replaced by less.
                next = old.map_or(0, |old| old.whole_end);
                copy.parts.extend(old.iter().flat_map(|old| &old.parts).filter(|part| part.end <= next).cloned());
                copy.whole_end = next;
            }
            self.due.push(Job { queue: Arc::clone(&queue), copy, next, compacted_end: 0 });
        }
    }

    /// Continues the copy in progress. A queue that cannot be read does not hold up the others.
    fn write_part(&mut self, session: &mut Session) -> Result<()> {
        let Some(mut job) = self.due.pop() else { return Ok(()) };
        let store = session.host.store();
        let read = read_part(store, &job.queue, job.next, job.copy.end);
        job.compacted_end = store.compaction_status(&job.queue).end_offset;

        // A deletion or a failed read drops the job, which leaves its earlier parts unused.
        let is_deleted = job.queue.is_deleted();
        if is_deleted || read.is_err() {
            self.untidy_since.get_or_insert_with(Instant::now);
        }
        if is_deleted {
            return Ok(());
        }
        let (records, next) = read?;

        if !records.is_empty() {
            match Part::write(&session.shared.bucket, session.log.next_id(), records.into(), next) {
                Ok(part) => job.copy.parts.push(part),
                Err(error) => {
                    self.due.push(job);
                    return Err(error);
                }
            }
        }

        job.next = next;
        if job.next < job.copy.end {
            self.due.push(job);
        } else {
            self.written.push(job);
        }
        Ok(())
    }

    /// Deletes the objects that are no longer needed.
    fn sweep(&mut self, session: &mut Session, index: &Index, grace: Duration) -> Result<()> {
        if self.untidy_since.is_none_or(|since| since.elapsed() < grace) {
            return Ok(());
        }

        let copies = index.copies.iter().chain(self.written.iter().chain(&self.due).map(|job| &job.copy));
        let used: HashSet<_> = copies.flat_map(|copy| &copy.parts).map(Part::name).chain(index.name.clone()).collect();
        let bucket = session.shared.bucket.clone();
        let generation = session.shared.catalog.read().generation();
        let mut unused = compacted::list(&bucket, generation)?;
        unused.retain(|name| !used.contains(name));

        if !unused.is_empty() {
            // Only a successful commit proves that no other master relies on an earlier index.
            session.commit(vec![Change::Purge(Vec::new())])?;
            let (indexes, parts) = unused.into_iter().partition(|name| compacted::is_index(name));
            bucket.block_on(bucket.delete_all(indexes))?;
            bucket.block_on(bucket.delete_all(parts))?;
        }

        self.untidy_since = None;
        Ok(())
    }
}

/// The log end of each topic's last deletion.
fn deletions(session: &Session) -> HashMap<SmolStr, i64> {
    session.host.deletions().into_iter().map(|deletion| (deletion.topic, deletion.log_end)).collect()
}

/// The offset before which the segments have all messages that they will ever get.
fn uploaded_end(catalog: &Catalog, queue: &Queue) -> i64 {
    catalog.queue(&queue.topic, queue.queue_id).map_or(0, |queue| queue.offsets.end).max(queue.local_min_offset())
}

/// Whether an offset from `from` to `end` has no message in the local queue, or cannot be read.
fn may_have_blanks(store: &Store, queue: &Arc<Queue>, from: i64, end: i64) -> bool {
    let mut next = from.max(queue.local_min_offset());
    let end = end.min(queue.max_offset());
    if queue.queue_type != QueueType::Simple {
        return false;
    }

    while next < end {
        let entries = store.entries(queue, next, (end - next).min(1024) as usize).unwrap_or_default();
        if entries.is_empty() || entries.iter().any(|entry| entry.is_blank()) {
            return true;
        }
        next += entries.len() as i64;
    }
    false
}

/// The next records before `end`, and the offset after them.
fn read_part(store: &Store, queue: &Arc<Queue>, mut from: i64, end: i64) -> Result<(Vec<u8>, i64)> {
    let mut part = Vec::new();
    while from < end && part.len() < PART_BYTES {
        let read = store.get(queue, from, &READ_LIMITS, &mut |_| true);
        if read.next_offset <= from {
            let message = format!("cannot copy offset {from} of the compacted queue {queue:?}; see the broker's log");
            return Err(Error::new(ErrorKind::Local, message));
        }

        for record in read.slices.iter().flat_map(|slice| segment::records(slice)) {
            let record = record?;
            if RecordView::parse(record).is_ok_and(|view| view.queue_offset < end) {
                part.extend_from_slice(record);
            }
        }
        from = read.next_offset;
    }
    Ok((part, from.min(end)))
}
