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
use raptormq_protocol::names::is_lmq;

use crate::ReadError;
use crate::base::filler::Fill;
use crate::base::layout::BLANK_BYTES_MIN;
use crate::base::term::Term;
use crate::commit_log::check_parsed;
use crate::commit_log::copy::CopiedRun;
use crate::commit_log::recover::describe_mismatch;
use crate::consume_queue::Queue;
use crate::damage::Suspicion;
use crate::staging::Arrival;
use crate::store::{Shared, Store};
use crate::write::copied::CheckedRecord;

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

/// The part of the received data that can be appended in one write.
struct Run<'a> {
    /// The log offset at which the run starts.
    start: i64,
    records: Vec<CheckedRecord<'a>>,
    /// The length of the run in bytes.
    len: usize,
    /// Whether the run ends with a blank record that pads the rest of the file.
    ends_file: bool,
    /// The log offset of the first record that is damaged at the master.
    first_placeholder: Option<i64>,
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
        if !shared.can_write() && !shared.catches_up_on_full_disk() {
            return Err(CopyError::NotWriteable);
        }
        let Some(epochs) = shared.epochs.get() else {
            return shared.append_copy(copy, log_offset, bytes, arrived);
        };

        let is_own = |term: &Arc<Term>| copy.term.as_ref().is_some_and(|own| Arc::ptr_eq(own, term));
        let Some(admission) = epochs.admit(is_own) else { return Err(CopyError::NotWriteable) };
        let copied = shared.append_copy(copy, log_offset, bytes, arrived);
        // A master copies the records that it lacks from its archive.
        epochs.note_appended(&admission, || self.log_max_offset());
        copied
    }

    /// Bytes of the log from an offset on, at least one and at most `len_max`, as far as their file goes; `None` at the
    /// end of the log. Known damage is replaced by placeholders, which a replica accepts and repairs later.
    pub fn log_part(&self, log_offset: i64, len_max: usize) -> Result<Option<Bytes>, ReadError> {
        if log_offset == self.log_max_offset() {
            return Ok(None);
        }
        self.shared.part_without_damage(log_offset, len_max).map(Some)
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
        let mut run = Run { start, records: Vec::new(), len: 0, ends_file: false, first_placeholder: None };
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
                    if !record.is_intact(rest) {
                        if Fill::of(&record).is_none() {
                            return Err(rejected(describe_mismatch(&record).to_owned()));
                        }
                        run.first_placeholder.get_or_insert(at);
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
        let dispatched = self.dispatch_run(&mut dispatch, &run.records, run.first_placeholder.is_some());
        drop(dispatch);
        drop(copying);

        self.dispatched.advance(self.log.appended.value());
        self.appended_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        self.appended_count.fetch_add(run.records.len() as u64, Ordering::Relaxed);

        if let Some(log_offset) = run.first_placeholder {
            self.suspect(Suspicion::Record(log_offset));
        }
        if dispatched.is_overdue {
            self.write_overdue(dispatched.queues.iter());
        }
        if self.log.wants_segment() {
            self.signals.maintainer.wake();
        }

        arrived(&dispatched.arrivals());
        Ok(())
    }
}
