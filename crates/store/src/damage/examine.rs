//! Finding out what a suspicion means: damage in the log, in a queue's entry or in a side log, or nothing.
//!
//! A damaged entry is rebuilt from the log at once. Other damage is recorded for a repair.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use raptormq_protocol::message::record::RecordView;

use super::{DAMAGE_MAX, Damage, DamagedPlace, DamagedRange, Evidence, LOST_ENTRIES_MAX, NAMED_MAX, Suspicion};
use crate::archive::error::is_damage_error;
use crate::base::entry::{QueueEntry, QueueType};
use crate::base::filler::{self, Content, Filler};
use crate::base::layout::BLANK_BYTES_MIN;
use crate::base::properties::DispatchProperties;
use crate::base::read_mode::ReadMode;
use crate::commit_log::verify::Checked;
use crate::consume_queue::Queue;
use crate::disk::unreadable::is_unreadable;
use crate::store::{Shared, Store};
use crate::write::dispatch::place;

/// How far after a suspected offset damage is looked for. A slave rejects at most one frame of the stream.
const SUSPECTED_BYTES: i64 = 4 << 20;
/// The entries after a damaged one that the same examination rebuilds. A lost page of a queue's file has about 200.
const REBUILT_MAX: usize = 1024;
/// The size of the fillers for a long range without entries. A slave accepts no larger record than 128 MiB.
const UNQUEUED_BYTES_MAX: i64 = 1 << 20;

/// What the log has for a queue entry.
#[derive(PartialEq, Eq)]
enum Finding {
    /// Its intact record, or nothing that a reader would wait for.
    Nothing,
    Damage,
    /// The entry was wrong, and readers can pass it now.
    WrongEntry,
}

impl Store {
    /// Examines what readers have met, and forgets the damage that was deleted. Blocks on the disk, for up to a commit log
    /// file for each suspicion. Only one thread may call this.
    pub fn examine_suspicions(&self) -> io::Result<()> {
        self.forget_deleted_damage();

        let mut results = vec![self.recheck_damage()];
        for log in self.shared.log.take_failed_reads() {
            results.push(self.examine_failed_read(log));
        }
        for (topic, queue_id, first) in self.shared.files.take_failed_reads() {
            results.extend(self.queue(&topic, queue_id).map(|queue| self.examine_queue_file(&queue, first)));
        }

        let suspicions = std::mem::take(&mut *self.shared.damages.suspicions.lock());
        for suspicion in suspicions {
            results.push(match suspicion {
                Suspicion::Record(log_offset) => self.examine_records(log_offset),
                Suspicion::Entry(queue, offset) => self.examine_entries(&queue, offset),
                Suspicion::BatchEntry(queue, position) => self.examine_batch_entry(&queue, position),
                Suspicion::SideLog(queue) => self.examine_side_log(&queue),
            });
        }

        // Retention may delete a file at any moment.
        results.retain(|result| !result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound));
        results.into_iter().collect()
    }

    /// Whether the log had a record at this offset that is now damaged or void, as opposed to other intact records there.
    /// Blocks on the disk, for up to a commit log file.
    pub fn is_damaged_or_void(&self, log_offset: i64) -> io::Result<bool> {
        let shared = &*self.shared;
        if !(self.log_min_offset()..self.log_max_offset()).contains(&log_offset) {
            return Ok(false);
        }
        if shared.is_damaged_at(log_offset) {
            return Ok(true);
        }
        if let Some(is_void) = shared.log.try_probe_record(log_offset, filler::is_void)? {
            return Ok(is_void);
        }

        // One void can replace several records that no queue refers to.
        let mut is_void = false;
        let mut look = |view: &RecordView<'_>| {
            let log = view.log_offset..view.log_offset + view.size as i64;
            is_void |= log.contains(&log_offset) && filler::is_void(view);
        };
        let mut next = shared.log.next_segment_start(log_offset) - self.log_file_bytes() as i64;
        while next <= log_offset {
            next = match shared.check_lasting_chunk(next, &mut look)? {
                Checked::Until(next) => next,
                Checked::Damaged(range) if range.contains(&log_offset) => {
                    shared.suspect(Suspicion::Record(range.start));
                    return Ok(true);
                }
                Checked::Damaged(range) => range.end,
            };
        }
        Ok(is_void)
    }

    fn forget_deleted_damage(&self) {
        let damages = &self.shared.damages;
        let log_min = self.log_min_offset();
        damages.change_ranges(|ranges| ranges.retain(|start, _| *start >= log_min));

        damages.side_logs.lock().retain(|damage| {
            let DamagedPlace::SideLog { topic, queue_id, offsets } = &damage.place else { return false };
            let side_log = self.queue(topic, *queue_id).and_then(|queue| queue.compacted());
            side_log.is_some_and(|side_log| side_log.first < offsets.end)
        });
    }

    fn examine_records(&self, log_offset: i64) -> io::Result<()> {
        let shared = &*self.shared;
        let mut next = log_offset;
        while next < log_offset.saturating_add(SUSPECTED_BYTES).min(self.log_max_offset()) {
            next = match shared.check_lasting_chunk(next, &mut |_| {})? {
                Checked::Until(next) => next,
                Checked::Damaged(range) => {
                    self.examine_file_until(range.start)?;
                    if !shared.is_damaged_at(range.start) {
                        // The offset was no record boundary.
                        return Ok(());
                    }
                    range.end
                }
            };
        }
        Ok(())
    }

    /// Records the damage in a log offset's file, up to the record that contains that offset.
    pub(super) fn examine_file_until(&self, log_offset: i64) -> io::Result<()> {
        let shared = &*self.shared;
        if shared.is_damaged_at(log_offset) {
            return Ok(());
        }

        // The end of known damage is a record boundary too.
        let file_start = shared.log.next_segment_start(log_offset) - self.log_file_bytes() as i64;
        let known = shared.damages.ranges.lock().range(file_start..log_offset).next_back().map(|(_, it)| it.log.end);
        self.walk_checking(known.unwrap_or(file_start)..log_offset + 1, &mut |_| {})
    }

    /// Visits the intact records that begin in a range, and perhaps some later ones. Records the damage between them.
    pub(super) fn walk_checking(&self, range: Range<i64>, visit: &mut dyn FnMut(&RecordView<'_>)) -> io::Result<()> {
        let shared = &*self.shared;
        let mut next = range.start;
        while next < range.end.min(self.log_max_offset()) {
            // The caller must not conclude that the log lacks a record.
            if shared.is_closed.load(Ordering::Acquire) {
                return Err(io::Error::other("the store is closed"));
            }

            next = match shared.check_lasting_chunk(next, visit)? {
                Checked::Until(next) => next,
                Checked::Damaged(damaged) => {
                    self.note_damaged_range(damaged.clone(), Evidence::Bytes)?;
                    damaged.end
                }
            };
        }
        Ok(())
    }

    fn examine_entries(&self, queue: &Arc<Queue>, offset: i64) -> io::Result<()> {
        let files = &self.shared.files;
        if !(queue.local_min_offset()..queue.max_offset()).contains(&offset) || queue.is_deleted() {
            return Ok(());
        }

        let first = queue.position_of(files, offset)?;
        for position in (first..queue.end()).take(REBUILT_MAX) {
            if self.examine_entry(queue, position)? != Finding::WrongEntry {
                break;
            }
        }
        Ok(())
    }

    fn examine_entry(&self, queue: &Arc<Queue>, position: i64) -> io::Result<Finding> {
        let shared = &*self.shared;
        let Some(entry) = queue.entry(&shared.files, position)? else { return Ok(Finding::Nothing) };
        let offset = queue.offset_at(&shared.files, position)?;
        if entry.is_blank() || shared.is_entry_lost(queue, offset) {
            return Ok(Finding::Nothing);
        }
        match shared.right_entry(queue, offset, &entry)? {
            Some(right) if right == entry => return Ok(Finding::Nothing),
            Some(right) => return self.replace_entry(queue, position, offset, &right),
            None => {}
        }

        let log = self.log_min_offset()..self.log_max_offset();
        let is_before_log = entry.size > 0 && (0..log.start).contains(&entry.log_offset);
        if is_before_log && !self.is_falsely_expired(queue, offset, &entry, ReadMode::Disk)? {
            return Ok(Finding::Nothing);
        }
        if entry.size > 0 && log.contains(&entry.log_offset) {
            self.examine_file_until(entry.log_offset)?;
            if self.has_damaged_header(queue, &entry)? {
                self.note_damaged_range(entry.log_offset..entry.log_end(), Evidence::Entry)?;
            }
            if shared.is_damaged_at(entry.log_offset) {
                return Ok(Finding::Damage);
            }
        }

        self.rebuild_entry(queue, position, offset)
    }

    /// Whether a record of the entry's size begins at its offset, and names a place that no queue has it at. No checksum
    /// covers those fields.
    fn has_damaged_header(&self, queue: &Queue, entry: &QueueEntry) -> io::Result<bool> {
        if queue.is_lmq || self.shared.is_damaged_at(entry.log_offset) {
            return Ok(false);
        }

        let named = self.shared.log.try_probe_durable(entry.log_offset, |view| {
            let is_same_size = view.size as i64 == i64::from(entry.size);
            is_same_size.then(|| (self.queue(view.topic, view.queue_id), view.queue_offset))
        })?;
        let Some(Some((named_queue, named_offset))) = named else { return Ok(false) };

        let named_entry = match named_queue {
            Some(named_queue) => self.shared.entry_beginning_at(&named_queue, named_offset)?,
            None => None,
        };
        Ok(named_entry.is_none_or(|named_entry| named_entry.log_offset != entry.log_offset))
    }

    /// Searches the log for the record of a damaged entry, from the queue's previous record to the first one after it.
    fn rebuild_entry(&self, queue: &Arc<Queue>, position: i64, offset: i64) -> io::Result<Finding> {
        let shared = &*self.shared;
        let previous = self.nearest_right_entry(queue, (queue.first()..position).rev())?;
        let following = self.nearest_right_entry(queue, position + 1..queue.end())?;
        let from = previous.map_or_else(|| self.log_min_offset(), |previous| previous.log_offset);
        let until = following.map_or_else(|| self.log_max_offset(), |following| following.log_offset);

        let mut found = None;
        let mut is_within_batch = false;
        let mut look = |view: &RecordView<'_>| {
            if view.queue_id != queue.queue_id || view.topic != queue.topic || view.log_offset >= until {
                return;
            }
            let properties = view.properties();
            let facts = DispatchProperties::read(&[&properties]);
            let Some((first, count)) = place(queue, view, &facts) else { return };
            if first == offset {
                found = Some(shared.entry_for(queue, view, &facts));
            }
            is_within_batch |= first < offset && offset < first.saturating_add(count.into());
        };
        // The records of an LMQ name other queues.
        if !queue.is_lmq {
            self.walk_checking(from..until, &mut look)?;
        }

        if let Some(entry) = found {
            return self.replace_entry(queue, position, offset, &entry);
        }
        // Recovery gives each message of an unreadable batch an entry, and the first one delivers them all.
        if !is_within_batch {
            if shared.damage_from(from).is_some_and(|damaged| damaged.log.start < until) {
                return Ok(Finding::Damage);
            }

            tracing::error!(?queue, offset, "the commit log lacks the message of this entry; consumers pass it");
            shared.damages.voided_count.fetch_add(1, Ordering::Relaxed);
        }

        let mut lost_entries = shared.damages.lost_entries.lock();
        if lost_entries.len() == LOST_ENTRIES_MAX {
            lost_entries.pop_front();
        }
        lost_entries.push_back((queue.serial, offset));
        Ok(Finding::WrongEntry)
    }

    fn replace_entry(&self, queue: &Queue, position: i64, offset: i64, entry: &QueueEntry) -> io::Result<Finding> {
        let shared = &*self.shared;
        let _maintenance = shared.maintenance.lock();
        if queue.replace_entry(&shared.files, position, entry)? {
            shared.files.sync()?;
            shared.damages.repaired_count.fetch_add(1, Ordering::Relaxed);
            tracing::warn!(?queue, offset, "rebuilt a damaged consume queue entry from the commit log");
        }
        Ok(Finding::WrongEntry)
    }

    pub(super) fn nearest_right_entry(
        &self,
        queue: &Queue,
        positions: impl Iterator<Item = i64>,
    ) -> io::Result<Option<QueueEntry>> {
        let shared = &*self.shared;
        for position in positions.take(REBUILT_MAX) {
            if let Some(entry) = queue.entry(&shared.files, position)?
                && shared.right_entry(queue, queue.offset_at(&shared.files, position)?, &entry)?.is_some()
            {
                return Ok(Some(entry));
            }
        }
        Ok(None)
    }

    /// Records a damaged range, unless it is known.
    fn note_damaged_range(&self, log: Range<i64>, evidence: Evidence) -> io::Result<()> {
        let shared = &*self.shared;
        let is_known = shared.damage_from(log.start).is_some_and(|known| known.log.start < log.end);
        if is_known {
            return Ok(());
        }
        if shared.damages.ranges.lock().len() >= DAMAGE_MAX {
            return Err(io::Error::other(format!("the commit log is damaged in more than {DAMAGE_MAX} places")));
        }

        let fillers = self.plan_fillers(&log)?;
        let next_ms = shared.log.probe(log.end).or_else(|| shared.log.probe(shared.log.next_segment_start(log.start)));
        let store_timestamp_ms = next_ms.unwrap_or_else(|| shared.log.end().store_timestamp_ms);
        let found_ms = shared.clock.now_ms();
        let range = Arc::new(DamagedRange { log, fillers, store_timestamp_ms, found_ms, evidence });
        if shared.is_only_blank_record(&range)? {
            return self.fill(&range);
        }

        shared.damages.change_ranges(|ranges| ranges.insert(range.log.start, Arc::clone(&range)));
        self.report(&range.describe(shared));
        Ok(())
    }

    /// A filler for each queue entry within a range, and others for the bytes between them.
    fn plan_fillers(&self, log: &Range<i64>) -> io::Result<Vec<Filler>> {
        let shared = &*self.shared;
        let mut queued = Vec::new();
        for queue in self.queues().iter().filter(|queue| !queue.is_lmq) {
            let offsets = match self.offsets_in_log(queue, 0, log.clone()) {
                // The rebuild of that queue's entries may be waiting for this range.
                Err(error) if is_damage_error(&error) => continue,
                offsets => offsets?,
            };
            let mut queue_offset = offsets.start;
            while queue_offset < offsets.end {
                let position = queue.position_of(&shared.files, queue_offset)?;
                let end = queue.offset_after(&shared.files, position)?.max(queue_offset + 1);
                if let Some(entry) = queue.entry(&shared.files, position)?
                    && entry.is_written()
                    && !entry.is_blank()
                {
                    let content = Content::Message {
                        topic: queue.topic.clone(),
                        queue_id: queue.queue_id,
                        offsets: queue_offset..end,
                        is_batch: queue.queue_type == QueueType::Batch,
                    };
                    queued.push(Filler { log: entry.log_offset..entry.log_end(), content });
                }
                queue_offset = end;
            }
        }
        queued.retain(Filler::fits);
        queued.sort_by_key(|filler| filler.log.start);

        let ends_file = shared.options.is_segment_start(log.end);
        let tail_bytes_min = if ends_file { BLANK_BYTES_MIN } else { filler::BYTES_MIN };
        let mut fillers = Vec::new();
        let mut next = log.start;
        for filler in queued {
            let gap_bytes = filler.log.start - next;
            let tail_bytes = log.end - filler.log.end;
            let leaves_space = |bytes, bytes_min| bytes == 0 || bytes >= bytes_min;
            if leaves_space(gap_bytes, filler::BYTES_MIN) && leaves_space(tail_bytes, tail_bytes_min) {
                fillers.extend(unqueued_fillers(next..filler.log.start));
                next = filler.log.end;
                fillers.push(filler);
            }
        }

        if ends_file && next < log.end {
            fillers.push(Filler { log: next..log.end, content: Content::Blank });
        } else {
            fillers.extend(unqueued_fillers(next..log.end));
        }
        Ok(fillers)
    }

    fn examine_side_log(&self, queue: &Arc<Queue>) -> io::Result<()> {
        let is_of_queue = |damage: &Damage| match &damage.place {
            DamagedPlace::SideLog { topic, queue_id, .. } => (topic, *queue_id) == (&queue.topic, queue.queue_id),
            DamagedPlace::Log(_) => false,
        };
        if self.shared.damages.side_logs.lock().iter().any(is_of_queue) {
            return Ok(());
        }

        let mut offset = 0;
        while let Some((end, _)) = self.examine_segment(queue, offset)? {
            offset = end;
        }
        Ok(())
    }

    /// Records the damage in the first segment of a side log from an offset on. Returns the segment's end and size.
    pub(super) fn examine_segment(&self, queue: &Queue, offset: i64) -> io::Result<Option<(i64, u64)>> {
        let shared = &*self.shared;
        let Some(checked) = shared.check_segment(queue, offset)? else { return Ok(None) };

        for offsets in checked.damaged {
            let named = offsets.clone().take(NAMED_MAX).map(|offset| (queue.topic.clone(), queue.queue_id, offset));
            let damage = Damage {
                path: checked.path.clone(),
                found_ms: shared.clock.now_ms(),
                message_count: (offsets.end - offsets.start).unsigned_abs(),
                messages: named.collect(),
                place: DamagedPlace::SideLog { topic: queue.topic.clone(), queue_id: queue.queue_id, offsets },
            };

            let mut side_logs = shared.damages.side_logs.lock();
            if side_logs.len() < DAMAGE_MAX && side_logs.iter().all(|known| known.place != damage.place) {
                side_logs.push(damage.clone());
                drop(side_logs);
                self.report(&damage);
            }
        }
        Ok(Some((checked.end, checked.bytes)))
    }

    fn report(&self, damage: &Damage) {
        tracing::error!(
            damage = %damage.place,
            path = %damage.path.display(),
            count = damage.message_count,
            first = ?damage.messages.first(),
            "stored messages are damaged; their queues wait until a replica has supplied them, or see `raptormq doctor`"
        );
        self.save_damage();
    }
}

impl Shared {
    /// Checks a chunk of the log, while no truncation can run.
    pub(super) fn check_lasting_chunk(&self, from: i64, visit: &mut dyn FnMut(&RecordView<'_>)) -> io::Result<Checked> {
        let checked = self.log.check_chunk(from..self.log.appended.value(), visit)?;
        if matches!(checked, Checked::Until(next) if next > from) {
            return Ok(checked);
        }

        // This lock stops the background writes too, so it is taken only to confirm damage.
        let _maintenance = self.maintenance.lock();
        let log_end = self.log.appended.value();
        if from >= log_end {
            return Err(io::ErrorKind::NotFound.into());
        }
        self.log.check_chunk(from..log_end, visit)
    }

    /// Whether a range is the end of a file, and has nothing that a replica could restore.
    fn is_only_blank_record(&self, range: &DamagedRange) -> io::Result<bool> {
        let is_blank = range.fillers.iter().all(|filler| filler.content == Content::Blank);
        if !is_blank || range.log.end - range.log.start > SUSPECTED_BYTES {
            return Ok(false);
        }

        if range.log.start + BLANK_BYTES_MIN >= range.log.end {
            return Ok(true);
        }

        match self.log.copy_of(range.log.start + BLANK_BYTES_MIN..range.log.end) {
            // It may have records to which no queue refers.
            Err(error) if is_unreadable(&error) => Ok(false),
            padding => Ok(padding?.iter().all(|byte| *byte == 0)),
        }
    }

    /// The local entry whose first message is at an offset.
    pub(super) fn entry_beginning_at(&self, queue: &Queue, offset: i64) -> io::Result<Option<QueueEntry>> {
        let Some(entry) = self.entry_at(queue, offset)? else { return Ok(None) };
        let first = queue.offset_at(&self.files, queue.position_of(&self.files, offset)?)?;
        Ok((first == offset).then_some(entry))
    }

    /// An entry with the tags code of its record. `None` unless that record is in the log, intact, and the one that its
    /// queue has at this offset.
    fn right_entry(&self, queue: &Queue, offset: i64, entry: &QueueEntry) -> io::Result<Option<QueueEntry>> {
        let record = self.salvage_record(entry)?;
        let Some(view) = self.checked_view(queue, offset, entry, &record) else { return Ok(None) };
        if entry.has_known_tags() && self.has_tags_of(queue, entry, &view) {
            return Ok(Some(*entry));
        }

        let properties = view.properties();
        Ok(Some(self.entry_for(queue, &view, &DispatchProperties::read(&[&properties]))))
    }

    /// The readable bytes to which an entry points; none unless they are within a file of the log.
    pub(super) fn salvage_record(&self, entry: &QueueEntry) -> io::Result<Vec<u8>> {
        let log = self.log.min_offset()..self.log.appended.value();
        let is_in_log = entry.size > 0
            && log.contains(&entry.log_offset)
            && entry.log_end() <= log.end.min(self.log.next_segment_start(entry.log_offset));
        if !is_in_log || entry.is_blank() {
            return Ok(Vec::new());
        }

        Ok(self.log.salvage(entry.log_offset..entry.log_end())?.into_readable_start())
    }

    /// Parses the record of the entry at an offset. `None` unless it is intact, and the one that belongs there.
    #[inline]
    pub(crate) fn checked_view<'r>(
        &self,
        queue: &'r Queue,
        offset: i64,
        entry: &QueueEntry,
        record: &'r [u8],
    ) -> Option<RecordView<'r>> {
        let view = RecordView::parse_after(record, &queue.topic).ok()?;
        // An LMQ references messages of other topics, whose records hold different queue offsets.
        let is_own = queue.is_lmq
            || (view.queue_id == queue.queue_id && view.queue_offset == offset && view.topic == queue.topic);
        let is_placed = view.log_offset == entry.log_offset && view.size == record.len();
        (is_own && is_placed && self.log.is_intact(&view, record)).then_some(view)
    }
}

/// Fillers for a range that is empty, or long enough for one.
fn unqueued_fillers(log: Range<i64>) -> Vec<Filler> {
    let mut fillers = Vec::new();
    let mut next = log.start;
    while log.end - next >= filler::BYTES_MIN {
        let end = if log.end - next < 2 * UNQUEUED_BYTES_MAX { log.end } else { next + UNQUEUED_BYTES_MAX };
        fillers.push(Filler { log: next..end, content: Content::Unqueued });
        next = end;
    }
    fillers
}
