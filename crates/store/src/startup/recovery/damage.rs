//! Telling damage within the log from its torn end, and replaying what is left of damaged records.
//!
//! A power failure may persist a later write without an earlier one. The log then ends at the hole, because nothing after
//! it was flushed. Anything else between intact records is damage, and the records after it are kept. After the last intact
//! record, only the checkpoint tells damage from a torn write.

use std::io;
use std::ops::Range;
use std::sync::atomic::Ordering;

use raptormq_protocol::message::record::{MAGIC_V1, RecordHead, RecordView};

use super::replay::{Progress, ReplayMode};
use crate::base::entry::{QueueEntry, QueueType};
use crate::base::filler;
use crate::commit_log::check_record;
use crate::commit_log::recover::{SECTOR_BYTES, Step, Walked};
use crate::consume_queue::Queue;
use crate::damage::Suspicion;
use crate::store::Shared;
use crate::write::dispatch::RecentQueues;

/// The records of a longer range are not parsed.
const SALVAGED_BYTES_MAX: i64 = 256 << 20;
/// The size of the shortest message within a batch.
const INNER_BYTES_MIN: i64 = 22;
/// The fields of a header that follow from a record's position: its size, its magic number and its log offset.
const SIZE: Range<usize> = 0..4;
const MAGIC: Range<usize> = 4..8;
const LOG_OFFSET: Range<usize> = 28..36;

/// How far the checkpoint shows the log as flushed. It is read before recovery lowers the checkpoint.
#[derive(Clone, Copy)]
pub(super) struct Flushed {
    pub(super) queues_offset: i64,
    pub(super) log_timestamp_ms: i64,
    /// Whether no other broker has written the checkpoint. RocketMQ may flush its queues before its log.
    pub(super) is_own: bool,
}

impl Flushed {
    /// Whether the log was flushed beyond the end of a scan.
    pub(super) fn is_beyond(self, walked: &Walked) -> bool {
        walked.end < self.queues_offset && (self.is_own || walked.store_timestamp_ms < self.log_timestamp_ms)
    }
}

impl Shared {
    /// The damaged range at which a scan has ended, if the same file continues after it. `was_durable` means that no
    /// crash can have torn the log there.
    pub(super) fn damage_at(&self, walked: &Walked, was_durable: bool) -> io::Result<Option<Range<i64>>> {
        let durable_until_ms = self.log_checkpointed_until_ms().unwrap_or(0);
        let lacks_durable_records = walked.last_record >= 0 && walked.store_timestamp_ms < durable_until_ms;
        if !walked.is_torn && !was_durable && !lacks_durable_records {
            return Ok(None);
        }

        let written_end = if was_durable { i64::MAX } else { walked.end };
        let Some(successor) = self.log.successor(walked.end, written_end, i64::MAX)? else { return Ok(None) };
        let range = walked.end..successor.log_offset;
        let is_damage = match successor.store_timestamp_ms {
            _ if was_durable => true,
            // RocketMQ does not erase what it truncates.
            Some(stored_ms) if stored_ms < walked.store_timestamp_ms => false,
            Some(stored_ms) if stored_ms <= durable_until_ms => true,
            _ => walked.is_torn && !self.may_have_lost_write(&range)?,
        };
        Ok(is_damage.then_some(range))
    }

    /// The flushed records after the end of a scan, if they end in the same file.
    pub(super) fn flushed_after(&self, walked: &Walked, flushed: Flushed) -> Option<Range<i64>> {
        let file_end = self.log.segment(walked.end)?.end;
        let is_flushed = flushed.is_own && (walked.end + 1..=file_end).contains(&flushed.queues_offset);
        is_flushed.then_some(walked.end..flushed.queues_offset)
    }

    /// The damaged range that this store keeps although no intact record follows it. Zeros alone have nothing to keep.
    pub(super) fn damaged_end(&self, walked: &Walked, flushed: Flushed) -> io::Result<Option<Range<i64>>> {
        if !self.options.keeps_damaged_end {
            return Ok(None);
        }
        let Some(range) = self.flushed_after(walked, flushed) else { return Ok(None) };

        let bytes = self.log.copy_of(range.start..range.end.min(range.start + SALVAGED_BYTES_MAX))?;
        Ok(bytes.iter().any(|byte| *byte != 0).then_some(range))
    }

    /// Whether a range has zeros where a write may have lost its beginning, its end or one of its sectors.
    fn may_have_lost_write(&self, range: &Range<i64>) -> io::Result<bool> {
        if range.end - range.start > SALVAGED_BYTES_MAX {
            return Ok(true);
        }

        let bytes = self.log.copy_of(range.clone())?;
        let first_record = match RecordHead::read(&bytes) {
            RecordHead::Record(size) => bytes.get(..size),
            _ => None,
        };
        if lacks_end(&bytes) || first_record.is_some_and(lacks_end) {
            return Ok(true);
        }

        let in_file = range.start.unsigned_abs() % self.options.segment_bytes;
        let (head, rest) = bytes.split_at(bytes.len().min((SECTOR_BYTES - in_file % SECTOR_BYTES) as usize));
        let (sectors, _) = rest.as_chunks::<{ SECTOR_BYTES as usize }>();
        let is_zero = |bytes: &[u8]| bytes.iter().all(|byte| *byte == 0);
        // A record's size begins with zeros anyway.
        let lacks_head = is_zero(head) && head.len() > (bytes.len() as u32).leading_zeros() as usize / 8;
        Ok(lacks_head || sectors.iter().any(|sector| is_zero(sector)))
    }

    /// Replays the damaged records whose headers can be read, so that their queues wait for the repair.
    pub(super) fn replay_damaged(
        &self,
        range: Range<i64>,
        mode: ReplayMode<'_>,
        progress: &Progress,
        recent: &mut RecentQueues,
    ) -> io::Result<Step> {
        let (file, at) = self.log.file_of(range.start);
        let len = range.end - range.start;
        tracing::error!(file, at, bytes = len, "a commit log file is damaged; the records after the damage are kept");
        self.suspect(Suspicion::Record(range.start));

        let mut bytes = if len <= SALVAGED_BYTES_MAX { self.log.copy_of(range.clone())? } else { Vec::new() };
        let mut next = range.start;
        while next < range.end {
            let rest = bytes.get_mut((next - range.start) as usize..).unwrap_or_default();
            if check_record(rest, next).is_err() {
                restore_header(rest, next);
            }
            let Ok(view) = RecordView::parse(rest) else {
                self.note_unreadable(next..range.end, progress);
                break;
            };

            if let Step::Stop = self.replay(&view, mode, progress, recent)? {
                return Ok(Step::Stop);
            }
            next += view.size as i64;
        }
        Ok(Step::Next)
    }

    /// Notes a range whose messages are unknown. The queues may lack some of them even after a repair, so an elected
    /// group refills this member.
    pub(super) fn note_unreadable(&self, range: Range<i64>, progress: &Progress) {
        self.damaged_until.fetch_max(range.end, Ordering::AcqRel);
        progress.unreadable.borrow_mut().push(range);
    }

    /// The entry that stands for a queue's missing messages before an offset, if unreadable records may be those. It
    /// makes readers wait, and is rebuilt after the repair.
    pub(super) fn entry_for_unreadable(
        &self,
        queue: &Queue,
        next_offset: i64,
        progress: &Progress,
    ) -> io::Result<Option<QueueEntry>> {
        let unreadable = progress.unreadable.borrow();
        if unreadable.is_empty() || queue.is_lmq {
            return Ok(None);
        }

        let last_end = queue.last_entry(&self.files)?.filter(|last| !last.is_blank()).map_or(0, |last| last.log_end());
        let later = Vec::from_iter(unreadable.iter().filter(|range| range.start >= last_end));
        let bytes_min = if queue.queue_type == QueueType::Batch { INNER_BYTES_MIN } else { filler::BYTES_MIN };
        let count_max: i64 = later.iter().map(|range| (range.end - range.start) / bytes_min).sum();
        let Some(first) = later.first() else { return Ok(None) };
        if !(1..=count_max).contains(&(next_offset - queue.max_offset())) {
            return Ok(None);
        }

        // The largest size marks a blank entry.
        let size = (first.end - first.start).min(i64::from(i32::MAX - 1)) as i32;
        Ok(Some(QueueEntry { log_offset: first.start, size, tags_code: QueueEntry::UNKNOWN_TAGS }))
    }
}

/// Whether a record ends with a zero that is not the length of its properties.
fn lacks_end(record: &[u8]) -> bool {
    let is_whole = |view: RecordView<'_>| view.properties_bytes.is_empty() && !view.topic.contains('\0');
    record.ends_with(&[0]) && !RecordView::parse(record).is_ok_and(|view| view.size == record.len() && is_whole(view))
}

/// Assumes that the bytes are one record, and sets the fields that follow from that.
fn restore_header(record: &mut [u8], log_offset: i64) {
    if record.len() < LOG_OFFSET.end {
        return;
    }

    let size = record.len() as i32;
    record[SIZE].copy_from_slice(&size.to_be_bytes());
    record[MAGIC].copy_from_slice(&MAGIC_V1.to_be_bytes());
    record[LOG_OFFSET].copy_from_slice(&log_offset.to_be_bytes());
}
