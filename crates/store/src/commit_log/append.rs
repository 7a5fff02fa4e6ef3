//! Appending a turn's records: one lock, one write (two where a file ends).

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use raptormq_protocol::message::record::{self, Placement};

use super::{CommitLog, PREPARE_AT_PERCENT, Segment, Tail};
use crate::base::layout::BLANK_BYTES_MIN;
use crate::disk::is_full;
use crate::staging::{PutStatus, StagedPut, StagedRecord, Staging};

/// Bytes of page cache that are allocated at once.
const PREALLOCATE_BYTES: usize = 64 << 10;
const PAGE_BYTES: usize = 4 << 10;

impl CommitLog {
    /// Assigns each staged record its queue offset, log offset and store timestamp, and writes the records. The results
    /// are stored in `staging`. `hand_over` runs last, under the lock, so a lock that it takes is acquired in log
    /// order. The caller must wake the waiters of `appended` once it holds no lock.
    ///
    /// This allocates, logs or blocks only to create a file that was not prepared in time, for records with [offset
    /// properties](crate::staging::offset_property), and after an error. Not inlined, so that a profile shows what runs
    /// under the lock; `bench/serial` relies on that.
    #[inline(never)]
    pub(crate) fn append<G>(&self, staging: &mut Staging, now_ms: i64, hand_over: impl FnOnce() -> G) -> G {
        let mut tail = self.tail.lock();
        tail.store_timestamp_ms = tail.store_timestamp_ms.max(now_ms);
        if tail.unwiped > 0 && !self.wipe(&mut tail) {
            set_status(&mut staging.puts, PutStatus::ServiceNotAvailable);
            return hand_over();
        }
        // The puts that the next write covers, and their bytes.
        let (mut run, mut pending) = (0..0, 0);
        for position in 0..staging.puts.len() {
            if self.has_failed() {
                set_status(&mut staging.puts[position..], PutStatus::ServiceNotAvailable);
                break;
            }
            if staging.has_offset_property {
                staging.settle(position);
            }
            let put = &staging.puts[position];
            let is_rejected = put.queue.rejects_appends();
            if is_rejected || !tail.has_space(pending + put.bytes.len() as i64) {
                self.write_run(&mut tail, staging, run);
                (run, pending) = (position..position, 0);
                if tail.unwiped > 0 || ends_before(staging, position) {
                    set_status(&mut staging.puts[position..], PutStatus::ServiceNotAvailable);
                    break;
                }
                if is_rejected {
                    if !reject(staging, position) {
                        break;
                    }
                    run = position + 1..position + 1;
                    continue;
                }
                if let Err(status) = self.roll(&mut tail) {
                    set_status(&mut staging.puts[position..], status);
                    break;
                }
                if staging.has_offset_property {
                    // A run that failed to write has released its offsets.
                    staging.settle(position);
                }
            }
            pending = assign(&tail, staging, position, pending);
            if self.options.append_property_crc {
                for_each_record(staging, position, record::seal);
            } else {
                for_each_record(staging, position, record::add_checksum);
            }
            run.end = position + 1;
        }
        self.write_run(&mut tail, staging, run);
        self.appended.advance_quietly(tail.offset);
        if !tail.has_requested_next && tail.is_used(PREPARE_AT_PERCENT) {
            tail.has_requested_next = true;
            self.wants_segment.store(true, Ordering::Release);
        }
        hand_over()
    }

    /// Whether the background thread should prepare a file.
    pub(crate) fn wants_segment(&self) -> bool {
        self.wants_segment.load(Ordering::Acquire)
    }

    /// Writes a run of puts at the end of the log. On failure their queue offsets are released.
    fn write_run(&self, tail: &mut Tail, staging: &mut Staging, run: Range<usize>) {
        if run.is_empty() {
            return;
        }
        let bytes = staging.puts[run.start].bytes.start..staging.puts[run.end - 1].bytes.end;
        match self.write_end(tail, &staging.buffer[bytes]) {
            Ok(()) => {
                let last = staging.records[staging.puts[run.end - 1].records.clone()].last();
                tail.last_record = last.map_or(tail.last_record, |record| record.log_offset);
                set_status(&mut staging.puts[run], PutStatus::PutOk);
            }
            Err(error) => {
                for position in run.clone() {
                    release_queue_offsets(staging, position);
                }
                let is_full = is_full(&error);
                let status = if is_full { PutStatus::ServiceNotAvailable } else { PutStatus::UnknownError };
                set_status(&mut staging.puts[run], status);
            }
        }
    }

    /// Appends bytes to the log and advances its end. On failure, any partial write is erased.
    pub(super) fn write_end(&self, tail: &mut Tail, bytes: &[u8]) -> io::Result<()> {
        self.wait_for_fill(tail, bytes.len() as i64);
        let segment = tail.segment.as_ref().expect("a write requires an open segment");
        let at = (tail.offset - segment.start) as u64;
        debug_assert!(tail.offset + bytes.len() as i64 <= segment.end, "a run must not span two files");
        if let Some((piece, piece_bytes)) = range_to_preallocate(at, bytes.len(), self.options.sync_flush) {
            segment.file.make_room(piece, piece_bytes);
        }
        match segment.file.write_at(at, bytes) {
            Ok(()) => {
                tail.offset += bytes.len() as i64;
                tail.recovered();
                Ok(())
            }
            Err(error) => {
                tail.note_error(&error, "cannot write to the commit log");
                tail.unwiped = bytes.len() as u64;
                self.wipe(tail);
                Err(error)
            }
        }
    }

    /// Erases what a failed write may have left after the end of the log. Returns whether that succeeded. On a full
    /// disk it is retried later; any other error blows the fuse.
    pub(super) fn wipe(&self, tail: &mut Tail) -> bool {
        let Some(segment) = &tail.segment else { return true };
        match segment.file.zero((tail.offset - segment.start) as u64, tail.unwiped) {
            Ok(()) => tail.unwiped = 0,
            Err(error) if is_full(&error) => {}
            Err(error) => {
                self.fuse.blow(format!("cannot erase a partial write in {}: {error}", segment.path.display()))
            }
        }
        tail.unwiped == 0
    }

    /// Ends the last file with a blank record and switches to the next file. On failure, returns the status for the
    /// rejected puts.
    pub(super) fn roll(&self, tail: &mut Tail) -> Result<(), PutStatus> {
        let start = tail.segment.as_ref().map_or(tail.offset, |segment| segment.end);
        let mut prepared = self.prepared.lock();
        let next = match self.take_segment(&mut prepared, start) {
            Ok(next) => next,
            Err(error) => {
                tail.note_error(&error, "cannot create the next commit log file");
                return Err(self.rejection(&error));
            }
        };
        // After recovery the log may end where its last file does.
        if let Some(last) = tail.segment.clone().filter(|last| last.end - tail.offset >= BLANK_BYTES_MIN) {
            let left = (last.end - tail.offset) as u32;
            let blank = record::blank(left);
            self.wait_for_fill(tail, blank.len() as i64);
            // Without the blank record, recovery would treat this as the end of the log.
            if let Err(error) = last.file.write_at((tail.offset - last.start) as u64, &blank) {
                tail.note_error(&error, "cannot write the end marker of a commit log file");
                tail.unwiped = blank.len() as u64;
                self.wipe(tail);
                *prepared = Some(next);
                return Err(self.rejection(&error));
            }
        }
        self.segments.write().push_back(next.clone());
        tail.offset = next.start;
        tail.segment = Some(next);
        tail.has_requested_next = false;
        Ok(())
    }

    /// The status to return when the next file is unavailable. If the disk is full, appends do not retry until the
    /// background thread has created the file, because each attempt costs disk time.
    fn rejection(&self, error: &io::Error) -> PutStatus {
        if !is_full(error) {
            return PutStatus::CreateMappedFileFailed;
        }
        self.lacks_space.store(true, Ordering::Release);
        self.want_segment();
        PutStatus::ServiceNotAvailable
    }
}

/// The page cache range (offset and length) to preallocate before writing `len` bytes at `at`.
///
/// This is the chunk that the write is the first to enter, because allocating a page for a few records costs more than
/// writing them; large writes get large folios anyway. A sync would write the whole chunk, so in that case only the
/// last page is preallocated: if it was pre-filled and then evicted, the kernel would read it from disk.
fn range_to_preallocate(at: u64, len: usize, is_synced: bool) -> Option<(u64, usize)> {
    let piece_bytes = if is_synced { PAGE_BYTES } else { PREALLOCATE_BYTES };
    let end = at + len as u64;
    let piece = end / piece_bytes as u64 * piece_bytes as u64;
    let is_first = (at..end).contains(&piece);
    (is_first && (is_synced || len < PREALLOCATE_BYTES)).then_some((piece, piece_bytes))
}

impl Tail {
    /// Whether `bytes` fit into the last file, leaving space for a blank record's header.
    fn has_space(&self, bytes: i64) -> bool {
        let fits = |segment: &Arc<Segment>| self.offset + bytes + BLANK_BYTES_MIN <= segment.end;
        self.segment.as_ref().is_some_and(fits)
    }

    /// Logs an error, unless the previous write failed too.
    fn note_error(&mut self, error: &io::Error, what: &'static str) {
        if !self.is_failing {
            tracing::error!(%error, log_end = self.offset, "{what}; rejecting messages while the error persists");
        }
        self.is_failing = true;
    }

    fn recovered(&mut self) {
        if self.is_failing {
            tracing::info!(log_end = self.offset, "the commit log is writable again");
        }
        self.is_failing = false;
    }

    pub(super) fn is_used(&self, percent: i64) -> bool {
        let used =
            |segment: &Arc<Segment>| (self.offset - segment.start) / percent >= (segment.end - segment.start) / 100;
        self.segment.as_ref().is_none_or(used)
    }
}

/// Patches offsets and timestamp into the records of a put that starts `pending` bytes after the end of the log.
/// Returns how far after that end the put ends.
#[inline(always)]
fn assign(tail: &Tail, staging: &mut Staging, position: usize, pending: i64) -> i64 {
    let put = &mut staging.puts[position];
    let mut log_offset = tail.offset + pending;
    let mut next = put.queue.next_offset.load(Ordering::Relaxed);
    for (number, record) in staging.records[put.records.clone()].iter_mut().enumerate() {
        let queue_offset = if record.is_queued { next } else { 0 };
        next += record.taken();
        if let Some(offset_property) = &record.offset_property {
            offset_property.take_offsets(1);
        }
        if number == 0 {
            put.placed.queue_offset = queue_offset;
            put.placed.log_offset = log_offset;
        }
        record.queue_offset = queue_offset;
        record.log_offset = log_offset;
        let place = Placement { queue_offset, log_offset, store_timestamp_ms: tail.store_timestamp_ms };
        record::patch(&mut staging.buffer[record.bytes.clone()], &place);
        log_offset += record.bytes.len() as i64;
    }
    put.placed.store_timestamp_ms = tail.store_timestamp_ms;
    put.placed.log_end = log_offset;
    put.queue.next_offset.store(next, Ordering::Relaxed);
    log_offset - tail.offset
}

/// Applies `change` to the bytes of each record of a put.
#[inline(always)]
fn for_each_record(staging: &mut Staging, position: usize, change: impl Fn(&mut [u8])) {
    for record in &staging.records[staging.puts[position].records.clone()] {
        change(&mut staging.buffer[record.bytes.clone()]);
    }
}

fn release_queue_offsets(staging: &mut Staging, position: usize) {
    let put = &staging.puts[position];
    let offset_property =
        staging.records[put.records.clone()].iter().filter_map(|record| record.offset_property.as_ref());
    offset_property.for_each(|offset_property| offset_property.take_offsets(-1));
    let taken = staging.records[put.records.clone()].iter().map(StagedRecord::taken).sum();
    put.queue.next_offset.fetch_sub(taken, Ordering::Relaxed);
}

fn set_status(puts: &mut [StagedPut], status: PutStatus) {
    puts.iter_mut().for_each(|put| put.placed.status = status);
}

/// Whether stored messages end before this put, because the one before it has failed. A copy that is carried forward
/// vouches for all earlier ones.
#[cold]
#[inline(never)]
fn ends_before(staging: &Staging, position: usize) -> bool {
    let has_failed = |status| !matches!(status, PutStatus::PutOk | PutStatus::QueueDeleted);
    staging.is_for_stored && staging.puts[..position].last().is_some_and(|put| has_failed(put.placed.status))
}

/// Fails a put whose queue rejects appends. Returns whether the append continues with the next one.
#[cold]
#[inline(never)]
fn reject(staging: &mut Staging, position: usize) -> bool {
    let is_deleted = staging.puts[position].queue.is_deleted();
    // Delayed messages are retried from the first that failed, so those after it would be duplicated at each attempt.
    let continues = is_deleted || !staging.is_for_stored;
    let end = if continues { position + 1 } else { staging.puts.len() };
    let status = if is_deleted { PutStatus::QueueDeleted } else { PutStatus::ServiceNotAvailable };
    set_status(&mut staging.puts[position..end], status);
    continues
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_preallocated_once_for_each_piece_and_before_a_sync_for_the_last_page() {
        let row = |at, len, not_synced, synced| {
            assert_eq!(
                (range_to_preallocate(at, len, false), range_to_preallocate(at, len, true)),
                (not_synced, synced),
                "{len} bytes at {at}"
            );
        };
        row(0, 1_000, Some((0, 65_536)), Some((0, 4_096)));
        row(1_000, 1_000, None, None);
        row(4_000, 1_000, None, Some((4_096, 4_096)));
        row(65_000, 1_000, Some((65_536, 65_536)), Some((65_536, 4_096)));
        // A write that ends on a page boundary needs no further page.
        row(4_000, 96, None, None);
        // The kernel does not read the pages that a write covers completely.
        row(60_000, 10_000, Some((65_536, 65_536)), Some((69_632, 4_096)));
        row(60_000, 100_000, None, Some((159_744, 4_096)));
    }
}
