//! Replacing damaged bytes: by those of a replica, by voids, or for the replication stream by placeholders.
//!
//! A crash during an overwrite leaves the range damaged, so it is found and repaired again.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use raptormq_protocol::message::record::{RecordHead, RecordView};
use raptormq_protocol::message::sys_flag;

use super::{DamagedPlace, DamagedRange, Suspicion};
use crate::base::filler::{self, Content, Fill, Filler, is_void};
use crate::commit_log::verify::is_placed_at;
use crate::commit_log::{ReadError, check_record};
use crate::consume_queue::Queue;
use crate::disk::unreadable::is_unreadable;
use crate::store::{Shared, Store};

/// The bytes after a damaged range that show whether a replica has the same log. They include a store timestamp.
pub const REPAIR_CONTEXT_BYTES: usize = 84;
/// Where a header has the CRC of the body, and the times and the host that identify its message.
const CRC: Range<usize> = 8..12;
const ORIGIN: Range<usize> = 40..64;

/// Whether a replica's bytes may contain voids.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Voids {
    /// Another replica may still have the messages.
    Rejected,
    /// The replica is the master, whose operator has given the messages up.
    Accepted,
}

impl Store {
    /// Replaces damage by a replica's bytes. Returns `false` if they are not intact, or not the same messages.
    ///
    /// For the commit log, `bytes` begin at the damage. They should extend [`REPAIR_CONTEXT_BYTES`] beyond it. For a side
    /// log, they are the replica's records of those offsets.
    ///
    /// # Errors
    /// `WouldBlock` means that a client is still receiving messages from the file.
    pub fn repair(&self, place: &DamagedPlace, bytes: &[u8], voids: Voids) -> io::Result<bool> {
        let is_repaired = match place {
            DamagedPlace::Log(log) => self.repair_log(log, bytes, voids)?,
            DamagedPlace::SideLog { topic, queue_id, offsets } => match self.queue(topic, *queue_id) {
                Some(queue) => self.shared.replace_in_side_log(&queue, offsets, Some(bytes))?.is_some(),
                None => false,
            },
        };
        if is_repaired {
            self.shared.damages.repaired_count.fetch_add(1, Ordering::Relaxed);
            self.forget_damage(place);
        }
        Ok(is_repaired)
    }

    /// Restores those messages of a damaged range that are among `records`, which a replica without that part of the log
    /// has read from its side logs. Returns whether there were any. What stays damaged is examined again.
    ///
    /// # Errors
    /// `WouldBlock` means that a client is still receiving messages from the file.
    pub fn repair_messages(&self, log: &Range<i64>, mut records: &[u8]) -> io::Result<bool> {
        let shared = &*self.shared;
        // This lock excludes a truncation, which forgets the damage.
        let maintenance = shared.maintenance.lock();
        let range = shared.damaged_range(log)?;

        let mut restored = Vec::new();
        while let Ok(view) = RecordView::parse(records) {
            let (record, rest) = records.split_at(view.size);
            records = rest;
            if shared.is_original_in(&range, &view, record)? {
                restored.push((view, record));
            }
        }
        if restored.is_empty() {
            return Ok(false);
        }
        shared.log.overwrite(log, restored.iter().map(|(view, record)| (view.log_offset, record.to_vec())))?;
        drop(maintenance);

        shared.damages.repaired_count.fetch_add(1, Ordering::Relaxed);
        self.forget_damage(&DamagedPlace::Log(log.clone()));
        shared.suspect(Suspicion::Record(log.start));

        // An entry that was made for the damaged bytes lacks the tags.
        for (view, _) in restored {
            if let Some(queue) = self.queue(view.topic, view.queue_id) {
                shared.suspect(Suspicion::Entry(queue, view.queue_offset));
            }
        }
        Ok(true)
    }

    /// Gives damaged messages up, so that readers pass them. Returns their number.
    ///
    /// # Errors
    /// `NotFound` means that there is no such damage, and `WouldBlock` that a client is still receiving messages from the
    /// file.
    pub fn void(&self, place: &DamagedPlace) -> io::Result<u64> {
        let shared = &*self.shared;
        let count = match place {
            DamagedPlace::Log(log) => {
                let range = shared.damaged_range(log)?;
                if self.forget_if_intact(&range)? {
                    return Ok(0);
                }
                self.fill(&range)?;
                range.messages().count() as u64
            }
            DamagedPlace::SideLog { topic, queue_id, offsets } => {
                let queue = self.queue(topic, *queue_id).ok_or(io::ErrorKind::NotFound)?;
                shared.replace_in_side_log(&queue, offsets, None)?.ok_or(io::ErrorKind::NotFound)?
            }
        };

        shared.damages.voided_count.fetch_add(count, Ordering::Relaxed);
        self.forget_damage(place);
        Ok(count)
    }

    /// What [`Store::log_part`] returns within known damage. It needs no [fetch](Store::fetch_log), which would fail if
    /// the device cannot read that place.
    pub fn placeholder_part(&self, log_offset: i64, len_max: usize) -> Option<Bytes> {
        self.shared.placeholder_part(log_offset, len_max)
    }

    /// Overwrites a range with voids.
    pub(super) fn fill(&self, range: &DamagedRange) -> io::Result<()> {
        let shared = &*self.shared;
        let _maintenance = shared.maintenance.lock();
        let covered_end = range.fillers.last().map_or(range.log.start, |last| last.log.end);
        if covered_end != range.log.end || range.log.end > self.log_max_offset() {
            return Err(io::Error::other("no record fits into the damaged range; refill this replica"));
        }

        let void = |filler: &Filler| (filler.log.start, filler.encode(Fill::Void, range.store_timestamp_ms));
        shared.log.overwrite(&range.log, range.fillers.iter().map(void))
    }

    fn repair_log(&self, log: &Range<i64>, bytes: &[u8], voids: Voids) -> io::Result<bool> {
        let shared = &*self.shared;
        // This lock excludes a truncation, which forgets the damage.
        let _maintenance = shared.maintenance.lock();
        shared.damaged_range(log)?;

        let Some(views) = shared.parse_covering(log, bytes) else { return Ok(false) };
        let has_voids = views.iter().any(is_void);
        if has_voids && voids == Voids::Rejected {
            return Ok(false);
        }
        if !has_voids
            && let Some(last) = views.last()
            && !shared.is_same_log(log, last.log_offset, bytes)?
        {
            return Ok(false);
        }

        let mut queued = Vec::new();
        let mut unqueued = Vec::new();
        for view in &views {
            match self.queue_with_entry_in(view, log)? {
                Some(queue) => queued.push(Suspicion::Entry(queue, view.queue_offset)),
                None if is_void(view) || !sys_flag::is_queued(view.sys_flag) => {}
                None => unqueued.push(view),
            }
        }

        let bytes = &bytes[..bytes.len().min((log.end - log.start) as usize)];
        // A replica may have copied a damaged header, which no checksum covers.
        if !unqueued.is_empty() && shared.log.salvage(log.clone())?.into_readable_start() == bytes {
            return Ok(false);
        }
        shared.log.overwrite(log, std::iter::once((log.start, bytes.to_vec())))?;

        // An entry that was made for the damaged bytes lacks the tags, and perhaps the position.
        for suspicion in queued {
            shared.suspect(suspicion);
        }
        for view in unqueued {
            tracing::error!(
                topic = view.topic,
                log_offset = view.log_offset,
                "a repaired message is in no queue, because its topic was deleted or recovery could not read it; \
                 `mqadmin queryMsgById` shows it"
            );
        }
        Ok(true)
    }

    /// The queue of a record, if its entry points into a range of the log.
    fn queue_with_entry_in(&self, view: &RecordView<'_>, log: &Range<i64>) -> io::Result<Option<Arc<Queue>>> {
        let Some(queue) = self.queue(view.topic, view.queue_id) else { return Ok(None) };
        let entry = self.shared.entry_beginning_at(&queue, view.queue_offset)?;
        Ok(entry.is_some_and(|entry| log.contains(&entry.log_offset)).then_some(queue))
    }

    pub(super) fn forget_damage(&self, place: &DamagedPlace) {
        let damages = &self.shared.damages;
        match place {
            DamagedPlace::Log(log) => drop(damages.change_ranges(|ranges| ranges.remove(&log.start))),
            DamagedPlace::SideLog { .. } => damages.side_logs.lock().retain(|damage| damage.place != *place),
        }
        self.save_damage();
    }
}

impl Shared {
    /// Like a window of the log, with placeholders instead of known damage.
    pub(crate) fn part_without_damage(&self, log_offset: i64, len_max: usize) -> Result<Bytes, ReadError> {
        if let Some(placeholder) = self.placeholder_part(log_offset, len_max) {
            return Ok(placeholder);
        }

        let later = self.damage_from(log_offset).filter(|range| log_offset < range.log.start);
        let intact_bytes = later.and_then(|range| usize::try_from(range.log.start - log_offset).ok());
        self.log.window(log_offset, 1, len_max.min(intact_bytes.unwrap_or(usize::MAX)))
    }

    fn placeholder_part(&self, log_offset: i64, len_max: usize) -> Option<Bytes> {
        let range = self.damage_from(log_offset)?;
        let filler = range.fillers.iter().find(|filler| filler.log.contains(&log_offset))?;
        let bytes = Bytes::from(filler.encode(Fill::Placeholder, range.store_timestamp_ms));
        let rest = bytes.slice((log_offset - filler.log.start) as usize..);
        Some(rest.slice(..rest.len().min(len_max.max(1))))
    }

    fn damaged_range(&self, log: &Range<i64>) -> io::Result<Arc<DamagedRange>> {
        let range = self.damage_from(log.start).filter(|range| range.log == *log);
        range.ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// The records at the start of `bytes`, if they are intact and fill the range exactly.
    fn parse_covering<'b>(&self, log: &Range<i64>, bytes: &'b [u8]) -> Option<Vec<RecordView<'b>>> {
        let mut views = Vec::new();
        let mut next = log.start;
        while next < log.end {
            let rest = bytes.get((next - log.start) as usize..)?;
            let left = (log.end - next) as usize;
            if self.options.is_segment_start(log.end) && RecordHead::read(rest) == RecordHead::Blank(left) {
                break;
            }

            let view = check_record(rest, next).ok()?;
            if view.size > left || !self.log.is_intact(&view, rest) {
                return None;
            }
            next += view.size as i64;
            views.push(view);
        }
        Some(views)
    }

    /// Whether a replica's record is the intact form of a damaged one in this range. It has the place and the size that the
    /// local queue entry names, and what is left of the local header does not contradict it.
    fn is_original_in(&self, range: &DamagedRange, view: &RecordView<'_>, record: &[u8]) -> io::Result<bool> {
        let log = view.log_offset..view.log_offset.saturating_add(view.size as i64);
        let is_its_place = |place: &Filler| match &place.content {
            Content::Message { topic, queue_id, offsets, .. } if place.log == log => {
                (topic.as_str(), *queue_id, offsets.start) == (view.topic, view.queue_id, view.queue_offset)
            }
            _ => false,
        };
        if !range.fillers.iter().any(is_its_place) || !self.log.is_intact(view, record) || is_void(view) {
            return Ok(false);
        }

        let own = self.log.salvage(log)?.into_readable_start();
        if own == record {
            return Ok(false);
        }

        let has_header = own.len() >= ORIGIN.end && is_placed_at(&own, view.log_offset) && !filler::has_flag(&own);
        if !has_header {
            return Ok(view.store_timestamp_ms <= range.store_timestamp_ms);
        }
        Ok(own.get(ORIGIN) == record.get(ORIGIN) || own.get(CRC) == record.get(CRC))
    }

    /// Whether a replica's bytes of a range are those that were written here, and not those of a log that has diverged.
    /// Logs that agree in a record agree in all earlier ones, so the range's last record or the next one shows that.
    fn is_same_log(&self, log: &Range<i64>, last_record: i64, theirs: &[u8]) -> io::Result<bool> {
        let own_head_at =
            |log_offset| self.log.salvage(log_offset..log_offset + REPAIR_CONTEXT_BYTES as i64).map(|head| head.bytes);
        let theirs_from = |log_offset: i64| theirs.get((log_offset - log.start) as usize..).unwrap_or_default();

        let own = own_head_at(last_record)?;
        let is_equal = |field: Range<usize>| own.get(field.clone()) == theirs_from(last_record).get(field);
        if is_equal(ORIGIN) {
            return Ok(true);
        }

        let following = if log.end < self.log.appended.value() { own_head_at(log.end)? } else { Vec::new() };
        let ends_file = match RecordHead::read(&following) {
            RecordHead::Record(_) => return Ok(theirs_from(log.end).starts_with(&following)),
            RecordHead::Blank(_) => true,
            RecordHead::Nothing => false,
        };

        // No record follows. After the last one of a file none ever will, so a header that is gone contradicts nothing.
        let is_placeholder = match self.log.try_probe_durable(last_record, |view| Fill::of(view).is_some()) {
            Err(error) if is_unreadable(&error) => false,
            probed => probed? == Some(true),
        };
        Ok(is_equal(CRC) || is_placeholder || (ends_file && !is_placed_at(&own, last_record)))
    }
}
