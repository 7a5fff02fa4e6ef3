//! Replication. A slave appends the master's bytes at the same offsets and dispatches them to its queues and index; a
//! master reads the raw bytes of its log.
//!
//! Only complete records are appended, so the log always ends on a record boundary. A partial record is buffered in
//! [`LogCopy`]. An invalid record is rejected, and none of it is written.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use raptormq_protocol::message::record::{RecordHead, RecordView};
use raptormq_protocol::message::sys_flag;
use raptormq_protocol::names::is_lmq;

use crate::ReadError;
use crate::base::entry::{QueueEntry, QueueType};
use crate::base::layout::BLANK_BYTES_MIN;
use crate::base::properties::{DispatchProperties, PlainReader};
use crate::base::term::Term;
use crate::commit_log::check_parsed;
use crate::commit_log::copy::CopiedRun;
use crate::consume_queue::load::Replayed;
use crate::consume_queue::{NewEntry, Queue};
use crate::staging::Arrival;
use crate::store::{Shared, Store};
use crate::write::dispatch::{Dispatch, RecentQueues};

/// Largest record accepted, which bounds the buffer for a partial record. RocketMQ's default message limit is 4 MiB.
const RECORD_BYTES_MAX: usize = 128 << 20;
/// Read-ahead after a fetched range.
const READ_AHEAD_BYTES: usize = 4 << 20;
/// Capacity retained for partial records.
const RETAINED_BYTES: usize = 64 << 10;

/// The progress of one replication session; see [`Store::log_copy`].
#[derive(Debug)]
pub struct LogCopy {
    /// Log offset of the next byte that is expected.
    next: i64,
    /// An incomplete record: the bytes between the end of the log and `next`.
    rest: Vec<u8>,
    /// The end of the current file, if only a blank record's padding remains before it.
    blank_end: i64,
    /// Where an empty log will start, once a complete record has arrived.
    begins_at: Option<i64>,
    /// In a store with epochs, the term to which this session belongs.
    term: Option<Arc<Term>>,
}

/// Why replicated data was not appended.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    /// The data does not start at the end of the log.
    #[error("received data for log offset {got}, but the log continues at offset {expected}")]
    Elsewhere {
        /// Log offset of the next byte that is expected.
        expected: i64,
        /// Log offset of the received data.
        got: i64,
    },
    /// An empty log can only start at a file boundary.
    #[error(
        "an empty log cannot begin at offset {0}, which is not a file boundary: mappedFileSizeCommitLog must be the \
         same on master and slave"
    )]
    NoFileStart(i64),
    /// The data is not a valid record: the logs have diverged, or use different file sizes.
    #[error("invalid record at log offset {log_offset}: {reason}")]
    NoRecord {
        /// Offset of the invalid data.
        log_offset: i64,
        /// What is wrong.
        reason: String,
    },
    /// The store is not writable: it is closed, or its disk is full or has failed.
    #[error("the store is not writable: it is closed or fenced, or its disk is full or has failed")]
    NotWriteable,
    /// The device failed; nothing was appended.
    #[error("cannot write to the commit log: {0}")]
    Io(#[from] io::Error),
}

/// A valid record, with the fields that the fast path needs. A whole [`RecordView`] costs more to store than to parse.
struct CheckedRecord<'a> {
    bytes: &'a [u8],
    topic: &'a str,
    properties: &'a [u8],
    queue_id: i32,
    sys_flag: i32,
    queue_offset: i64,
    log_offset: i64,
    store_timestamp_ms: i64,
}

/// A replicated message and its position in a queue.
struct Copied<'a> {
    queue: Arc<Queue>,
    queue_offset: i64,
    tags_code: i64,
    record: &'a CheckedRecord<'a>,
}

/// What dispatching the records of a run collects.
struct Dispatched<'a> {
    properties: PlainReader<'a>,
    /// The queues of the records that are not plain.
    recent: RecentQueues,
    places: Vec<Copied<'a>>,
    /// The hashes to be indexed, each with its record.
    keys: Vec<(i32, &'a CheckedRecord<'a>)>,
}

/// The part of the received data that can be appended in one write.
struct Run<'a> {
    /// The log offset at which the run starts.
    start: i64,
    records: Vec<CheckedRecord<'a>>,
    /// The length of the run in bytes.
    len: usize,
    /// Whether the run ends with a blank record that pads the rest of the file.
    ends_file: bool,
}

impl LogCopy {
    /// Log offset of the next byte that is expected; 0 in an empty log, which may begin elsewhere.
    pub fn next(&self) -> i64 {
        self.next
    }
}

impl Store {
    /// Starts replicating another log at the end of this log. Nothing else may be appended meanwhile.
    pub fn log_copy(&self) -> LogCopy {
        LogCopy { next: self.log_max_offset(), rest: Vec::new(), blank_end: 0, begins_at: None, term: None }
    }

    /// Like [`Store::log_copy`], for a store with epochs and the term that [`Store::follow`] returned.
    pub fn log_copy_in(&self, term: Arc<Term>) -> LogCopy {
        LogCopy { term: Some(term), ..self.log_copy() }
    }

    /// Appends the complete records in `bytes`, which start at `log_offset` in the master's log, and dispatches them to
    /// the queues and the index. `arrived` is called with the messages that became readable. The caller must flush the log.
    ///
    /// # Errors
    /// After an error, replication must start again. Records appended earlier remain.
    pub fn append_copy(
        &self,
        copy: &mut LogCopy,
        log_offset: i64,
        bytes: &[u8],
        arrived: &mut dyn FnMut(&[Arrival<'_>]),
    ) -> Result<(), CopyError> {
        let shared = &*self.shared;
        let is_own = |term: &Arc<Term>| copy.term.as_ref().is_some_and(|own| Arc::ptr_eq(own, term));
        let admission = shared.epochs.get().map(|epochs| (epochs, epochs.admit(is_own)));
        let can_write = shared.can_write() || shared.catches_up_on_full_disk();
        if !can_write || matches!(admission, Some((_, None))) {
            return Err(CopyError::NotWriteable);
        }

        let copied = shared.append_copy(copy, log_offset, bytes, arrived);
        // A master copies the records that it lacks from its archive.
        if let Some((epochs, Some(admission))) = &admission {
            epochs.note_appended(admission, || self.log_max_offset());
        }
        copied
    }

    /// Bytes of the log from an offset on, at least one and at most `len_max`, as far as their file goes; `None` at the
    /// end of the log.
    pub fn log_part(&self, log_offset: i64, len_max: usize) -> Result<Option<Bytes>, ReadError> {
        if log_offset == self.log_max_offset() {
            return Ok(None);
        }
        self.shared.log.window(log_offset, 1, len_max).map(Some)
    }

    /// Whether bytes returned by [`log_part`](Store::log_part) are in memory, so that reading them does not block.
    pub fn is_log_cached(&self, log_offset: i64, len: usize) -> Result<bool, ReadError> {
        if log_offset >= self.fresh_from(self.log_max_offset()) {
            return Ok(true);
        }
        self.shared.log.is_cached(log_offset, len)
    }

    /// Loads bytes returned by [`log_part`](Store::log_part) into memory, blocking on the disk.
    pub fn fetch_log(&self, log_offset: i64, len: usize) -> Result<(), ReadError> {
        self.shared.log.fetch(log_offset, len, READ_AHEAD_BYTES)
    }

    /// The start offset of the file in which the log ends.
    pub fn log_last_file_start(&self) -> i64 {
        let end = self.log_max_offset();
        end - end % self.shared.options.segment_bytes as i64
    }

    /// Log offset of the last record, if the log has one.
    pub fn last_record_offset(&self) -> Option<i64> {
        let dispatch = self.shared.dispatch.lock();
        let log_offset = dispatch.last_record;
        (log_offset >= self.log_min_offset()).then_some(log_offset)
    }

    /// Log offset of the last record of a topic that the archive does not keep; `None` without an archive. A master
    /// that has copied that part of its log from the archive lacks the record.
    pub fn last_unarchived_offset(&self) -> io::Result<Option<i64>> {
        let mut last = None;
        for queue in self.unarchived_queues() {
            let entry = queue.last_entry(&self.shared.files)?;
            last = last.max(entry.map(|entry| entry.log_offset));
        }
        Ok(last.filter(|log_offset| *log_offset >= self.log_min_offset()))
    }

    /// Like [`Store::last_unarchived_offset`], for the first such record from a log offset on.
    pub(crate) fn first_unarchived_offset(&self, from: i64) -> io::Result<Option<i64>> {
        let mut firsts = Vec::new();
        for queue in self.unarchived_queues() {
            let Some(offset) = self.offsets_in_log(&queue, 0, from..i64::MAX)?.next() else { continue };
            if let Some(entry) = queue.entry(&self.shared.files, offset)? {
                firsts.push(entry.log_offset);
            }
        }
        Ok(firsts.into_iter().min())
    }

    fn unarchived_queues(&self) -> Vec<Arc<Queue>> {
        let queues = &self.shared.queues;
        if queues.policy.archive().is_none() {
            return Vec::new();
        }

        let is_unarchived = |topic: &str| queues.policy.archive_of(topic).is_none() && !is_lmq(topic);
        queues.all().into_iter().filter(|queue| is_unarchived(&queue.topic)).collect()
    }
}

impl Shared {
    #[inline]
    fn append_copy(
        &self,
        copy: &mut LogCopy,
        log_offset: i64,
        bytes: &[u8],
        arrived: &mut dyn FnMut(&[Arrival<'_>]),
    ) -> Result<(), CopyError> {
        if copy.next != log_offset {
            self.begin_at(copy, log_offset)?;
        }
        copy.next = copy.next.saturating_add(bytes.len() as i64);

        let bytes = self.pass_blank(copy, log_offset, bytes)?;
        let bytes = self.complete(copy, bytes, arrived)?;
        if bytes.is_empty() {
            return Ok(());
        }

        if copy.rest.is_empty() {
            let used = self.copy_runs(copy, bytes, arrived)?;
            copy.rest.extend_from_slice(&bytes[used..]);
            return Ok(());
        }

        copy.rest.extend_from_slice(bytes);
        let held = std::mem::take(&mut copy.rest);
        let used = self.copy_runs(copy, &held, arrived)?;
        copy.rest = held;
        copy.rest.drain(..used);
        copy.rest.shrink_to(RETAINED_BYTES.max(copy.rest.len()));
        Ok(())
    }

    /// An empty log may start at another offset, but only once a complete record has arrived: a peer that sends no
    /// record must not move the log's start.
    fn begin_at(&self, copy: &mut LogCopy, log_offset: i64) -> Result<(), CopyError> {
        if copy.next != 0 || self.log.appended.value() != 0 {
            return Err(CopyError::Elsewhere { expected: copy.next, got: log_offset });
        }
        if !self.options.is_segment_start(log_offset) {
            return Err(CopyError::NoFileStart(log_offset));
        }

        copy.begins_at = Some(log_offset);
        copy.next = log_offset;
        Ok(())
    }

    /// Starts the empty log at `log_offset`.
    #[cold]
    fn begin(&self, log_offset: i64) -> Result<(), CopyError> {
        if !self.skip_log_to(log_offset, || self.log.begin_at(log_offset))? {
            return Err(CopyError::NoFileStart(log_offset));
        }
        self.dispatched.advance(log_offset);
        Ok(())
    }

    /// Writes the leading bytes that belong to the blank record at the end of a file, and returns the rest.
    fn pass_blank<'a>(&self, copy: &LogCopy, log_offset: i64, bytes: &'a [u8]) -> Result<&'a [u8], CopyError> {
        if log_offset >= copy.blank_end {
            return Ok(bytes);
        }

        let len = usize::try_from(copy.blank_end - log_offset).unwrap_or(usize::MAX).min(bytes.len());
        self.log.fill_blank(log_offset, &bytes[..len])?;
        Ok(&bytes[len..])
    }

    /// Completes the buffered partial record. Returns the remaining bytes, which can then be appended without a copy.
    fn complete<'a>(
        &self,
        copy: &mut LogCopy,
        bytes: &'a [u8],
        arrived: &mut dyn FnMut(&[Arrival<'_>]),
    ) -> Result<&'a [u8], CopyError> {
        let RecordHead::Record(size) = RecordHead::read(&copy.rest) else { return Ok(bytes) };
        let Some(missing) = size.checked_sub(copy.rest.len()) else { return Ok(bytes) };
        if missing >= bytes.len() {
            return Ok(bytes);
        }

        let (record_end, remaining) = bytes.split_at(missing);
        copy.rest.extend_from_slice(record_end);
        let held = std::mem::take(&mut copy.rest);
        let used = self.copy_runs(copy, &held, arrived)?;
        copy.rest = held;
        copy.rest.drain(..used);
        copy.rest.shrink_to(RETAINED_BYTES);
        Ok(remaining)
    }

    /// Appends all complete records, and returns the number of bytes consumed.
    fn copy_runs(
        &self,
        copy: &mut LogCopy,
        bytes: &[u8],
        arrived: &mut dyn FnMut(&[Arrival<'_>]),
    ) -> Result<usize, CopyError> {
        let mut used = 0;
        while used < bytes.len() {
            let at = copy.begins_at.unwrap_or_else(|| self.log.appended.value());
            let run = self.scan(at, &bytes[used..])?;
            if run.len == 0 {
                break;
            }

            if let Some(log_offset) = copy.begins_at.take() {
                self.begin(log_offset)?;
            }
            self.append_run(&run, &bytes[used..used + run.len], arrived)?;
            used += run.len;

            if run.ends_file {
                copy.blank_end = self.log.appended.value();
                let rest = self.pass_blank(copy, at + run.len as i64, &bytes[used..])?;
                used = bytes.len() - rest.len();
            }
        }
        Ok(used)
    }

    /// Parses the complete records at the start of `bytes`, up to the end of the current file. `start` is the end of
    /// the log.
    fn scan<'a>(&self, start: i64, bytes: &'a [u8]) -> Result<Run<'a>, CopyError> {
        let mut run = Run { start, records: Vec::new(), len: 0, ends_file: false };
        let file_end = self.log.next_segment_start(start);
        let mut last_topic = "";
        loop {
            let at = start + run.len as i64;
            let rest = &bytes[run.len..];
            let left = file_end - at;
            if left == 0 || rest.len() < BLANK_BYTES_MIN as usize {
                return Ok(run);
            }

            let rejected = |reason: String| CopyError::NoRecord { log_offset: at, reason };
            match RecordHead::read(rest) {
                RecordHead::Record(size) if size as i64 > left || size > RECORD_BYTES_MAX => {
                    return Err(rejected(format!(
                        "record of {size} bytes is too large; {left} bytes remain in the file"
                    )));
                }
                RecordHead::Record(size) if size > rest.len() => return Ok(run),
                RecordHead::Record(size) => {
                    let record = RecordView::parse_after(&rest[..size], last_topic);
                    let record = check_parsed(record, at).map_err(|error| rejected(error.to_string()))?;
                    if !record.crc_matches() {
                        return Err(rejected("body CRC mismatch".to_owned()));
                    }

                    if run.records.is_empty() {
                        // The following records often have a similar size.
                        run.records.reserve(rest.len() / size);
                    }
                    run.records.push(CheckedRecord {
                        bytes: &rest[..size],
                        topic: record.topic,
                        properties: record.properties_bytes,
                        queue_id: record.queue_id,
                        sys_flag: record.sys_flag,
                        queue_offset: record.queue_offset,
                        log_offset: at,
                        store_timestamp_ms: record.store_timestamp_ms,
                    });
                    run.len += size;
                    last_topic = record.topic;
                }
                RecordHead::Blank(len) if len as i64 == left => {
                    run.len += BLANK_BYTES_MIN as usize;
                    run.ends_file = true;
                    return Ok(run);
                }
                _ => return Err(rejected("neither a record nor an end-of-file marker".to_owned())),
            }
        }
    }

    /// Appends records, and puts them into queues and index.
    fn append_run(
        &self,
        run: &Run<'_>,
        bytes: &[u8],
        arrived: &mut dyn FnMut(&[Arrival<'_>]),
    ) -> Result<(), CopyError> {
        let last = run.records.last();
        let copied = CopiedRun {
            start: run.start,
            bytes,
            last_record: last.map(|record| record.log_offset),
            store_timestamp_ms: last.map_or(0, |record| record.store_timestamp_ms),
            ends_file: run.ends_file,
        };

        let copying = self.copying.lock();
        let mut dispatch = self.log.append_copy(&copied, || self.dispatch.lock())?;

        let mut dispatched = Dispatched {
            properties: PlainReader::default(),
            recent: RecentQueues::default(),
            places: Vec::with_capacity(run.records.len()),
            keys: Vec::with_capacity(run.records.len()),
        };
        let mut overdue = false;
        for record in &run.records {
            if let Some(is_overdue) = self.dispatch_plain(&mut dispatch, record, &mut dispatched) {
                overdue |= is_overdue;
            } else {
                self.dispatch_copied(&mut dispatch, record, &mut dispatched);
                overdue = true;
            }
        }
        let Dispatched { places, keys, .. } = dispatched;
        if let Some(last) = last {
            dispatch.last_record = last.log_offset;
            dispatch.store_timestamp_ms = last.store_timestamp_ms;
        }

        // The keys are indexed in a separate loop, so that their cache misses overlap.
        let mut index = self.index.writer();
        for (key, record) in &keys {
            index.put(&[*key], record.log_offset, record.store_timestamp_ms);
        }
        overdue |= index.is_overdue();
        drop(index);
        drop(dispatch);
        drop(copying);

        self.dispatched.advance(self.log.appended.value());
        self.appended_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        self.appended_count.fetch_add(run.records.len() as u64, Ordering::Relaxed);

        if overdue {
            self.write_overdue(places.iter().map(|place| &place.queue));
        }
        if self.log.wants_segment() {
            self.signals.maintainer.wake();
        }

        let arrivals: Vec<Arrival<'_>> = places.iter().map(Copied::arrival).collect();
        arrived(&arrivals);
        Ok(())
    }

    /// The fast path of [`Shared::dispatch_copied`], for a record with plain properties that is next in its queue.
    /// Returns whether the queue should be written now, or `None` for any other record.
    #[inline(always)]
    fn dispatch_plain<'a>(
        &self,
        dispatch: &mut Dispatch,
        record: &'a CheckedRecord<'a>,
        run: &mut Dispatched<'a>,
    ) -> Option<bool> {
        let properties = run.properties.read(record.properties)?;
        let find = || self.queues.get(record.topic, record.queue_id).filter(|queue| !queue.is_lmq);
        let queue = dispatch.replicated.get_or(record.topic, record.queue_id, find)?;
        if queue.is_schedule || !sys_flag::is_queued(record.sys_flag) {
            return None;
        }

        let tags_code = properties.tags().code(record.store_timestamp_ms);
        // A record's size is read from an i32.
        let entry = QueueEntry { log_offset: record.log_offset, size: record.bytes.len() as i32, tags_code };
        let is_overdue = queue.replay_next(record.queue_offset, entry)?;
        dispatch.note_put(&queue, 1, record.bytes.len());
        dispatch.note_dirty(&queue, record.store_timestamp_ms, record.log_offset);

        if self.options.index_enabled {
            let key_hash = queue.key_hash;
            let indexes_tags = self.limits.index_tags.load(Ordering::Relaxed);
            properties.index_hashes(key_hash, indexes_tags, |key| run.keys.push((key, record)));
        }
        run.places.push(Copied { queue, queue_offset: record.queue_offset, tags_code, record });
        Some(is_overdue)
    }

    /// Dispatches a record to its queues and the index.
    #[inline(never)]
    fn dispatch_copied<'a>(&self, dispatch: &mut Dispatch, record: &'a CheckedRecord<'a>, run: &mut Dispatched<'a>) {
        let Dispatched { recent, places, keys, .. } = run;
        let mut placed = |queue, new: &NewEntry<'_>| {
            places.push(Copied { queue, queue_offset: new.queue_offset, tags_code: new.entry.tags_code, record });
        };

        let view = RecordView::parse(record.bytes).expect("the record has been checked");
        let properties = view.properties();
        let mut facts = DispatchProperties::default();
        facts.note_all(&properties);
        let Some(mut stored) = self.stored(&view, &properties, &facts, recent) else { return };
        if stored.finds_unused_queue_of_other_type()
            && let Err(error) = self.adopt_type(&mut stored)
        {
            tracing::error!(queue = ?stored.queue, %error, "cannot replace an empty queue that has the wrong queue.type");
        }

        self.indexed_keys(&stored, |key| keys.push((key, record)));
        dispatch.note_put(&stored.queue, 1, view.size);
        self.entries_of(stored, &mut Vec::new(), |queue, new| {
            if self.push_copied(dispatch, &queue, &new) {
                placed(queue, &new);
            }
        });

        if facts.multi_dispatch.is_some() {
            self.lite_replay().record(&view, &facts, &mut dispatch.lite, placed);
            self.note_copied_lmqs(&view, &facts);
        }
    }

    /// Adds a topic's records from a log offset on to its own queues, as [`Store::rebuild_queues`] describes. The caller
    /// holds `copying`.
    pub(crate) fn dispatch_again(&self, topic: &str, queue_type: QueueType, from: i64) -> io::Result<()> {
        self.log.for_each_from(from, |record| {
            if record.topic != topic {
                return Ok(());
            }

            let properties = record.properties();
            let facts = DispatchProperties::read(&[&properties]);
            let Some(mut stored) = self.stored(record, &properties, &facts, &mut RecentQueues::default()) else {
                return Ok(());
            };
            // A read may have opened a queue with outdated settings meanwhile.
            let is_wanted_batch_queue = queue_type == QueueType::Batch && stored.queue.queue_type == queue_type;
            if stored.finds_unused_queue_of_other_type() && !is_wanted_batch_queue {
                self.adopt_type(&mut stored)?;
            }

            self.entries_of(stored, &mut Vec::new(), |queue, new| {
                if queue.topic == topic {
                    self.push_copied(&mut self.dispatch.lock(), &queue, &new);
                }
            });
            Ok(())
        })
    }

    /// The first message of a recreated topic may arrive before this replica has deleted the old topic.
    #[cold]
    fn note_restart(&self, queue: &Arc<Queue>, new: &NewEntry<'_>) {
        if queue.restarts_with(new)
            && let Err(error) = self.note_removed_queues(std::slice::from_ref(queue))
        {
            tracing::error!(?queue, %error, "cannot record the restart of a queue; delete raptormq.queues after a crash");
        }
    }

    /// A master that lacks some timer messages reuses their queue offsets, which the local timer has passed already.
    #[cold]
    fn note_reused_offset(&self, queue: &Queue) {
        if queue.topic == crate::timer::TOPIC
            && let Err(error) = self.outdate_timer()
        {
            tracing::error!(%error, "cannot reset the timer, which may skip messages; empty this replica's store");
        }
    }

    /// Adds an entry to its queue. On failure the record remains in the log but not in the queue. Returns whether the
    /// queue may contain the entry.
    #[inline(always)]
    pub(super) fn push_copied(&self, dispatch: &mut Dispatch, queue: &Arc<Queue>, new: &NewEntry<'_>) -> bool {
        let is_reused = new.queue_offset < queue.max_offset();
        if is_reused && new.queue_offset == 0 {
            self.note_restart(queue, new);
        }

        let replayed = queue.replay(&self.files, new, false);
        if is_reused && matches!(replayed, Ok(Replayed::Added | Replayed::Gap)) {
            self.note_reused_offset(queue);
        }

        let pushed = match replayed {
            Ok(Replayed::Added) => Ok(()),
            Ok(Replayed::Known) => {
                tracing::warn!(
                    ?queue,
                    log_offset = new.entry.log_offset,
                    "a replicated message is already in its queue"
                );
                Ok(())
            }
            Ok(Replayed::Gap) if queue.restarts_with(new) => queue.restart_with(&self.files, new),
            Ok(Replayed::Gap) => {
                tracing::warn!(
                    ?queue,
                    queue_offset = new.queue_offset,
                    "messages of a queue are missing from the commit log"
                );
                queue.replay_after_gap(&self.files, new, self.log.flushed.value())
            }
            Ok(Replayed::Impossible) => {
                tracing::error!(
                    ?queue,
                    log_offset = new.entry.log_offset,
                    queue_offset = new.queue_offset,
                    "skipping a replicated record with an invalid queue offset"
                );
                return false;
            }
            Err(error) => Err(error),
        };
        if let Err(error) = pushed {
            tracing::error!(?queue, queue_offset = new.queue_offset, %error, "cannot add a replicated message to its queue");
        }

        dispatch.note_dirty(queue, new.store_timestamp_ms, new.entry.log_offset);
        true
    }
}

impl Copied<'_> {
    fn arrival(&self) -> Arrival<'_> {
        let record = self.record;
        Arrival {
            queue: &self.queue,
            queue_offset: self.queue_offset,
            tags_code: self.tags_code,
            log_offset: record.log_offset,
            store_timestamp_ms: record.store_timestamp_ms,
            record: record.bytes,
        }
    }
}
