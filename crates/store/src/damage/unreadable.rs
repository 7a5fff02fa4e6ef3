//! Parts of the log that the device cannot read. They are damage like any other, but the device may also recover, so
//! nothing overwrites them except a replica's copy or an operator's void, and they are read again from time to time.
//!
//! An unreadable part of a queue's file is rebuilt from the log.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use raptormq_protocol::message::record::RecordView;

use super::{DamagedPlace, DamagedRange, Evidence, Unrepaired};
use crate::base::entry::{QueueEntry, QueueType};
use crate::base::properties::DispatchProperties;
use crate::clock::Pause;
use crate::commit_log::verify::Checked;
use crate::consume_queue::Queue;
use crate::disk::unreadable::is_unreadable;
use crate::store::{Shared, Store};

/// The pause between two checks of the known damage. A disk may take seconds to fail one read.
const RECHECK_PAUSE_MS: i64 = 60_000;

impl Store {
    /// Records the damage in a range that a reader could not read.
    pub(super) fn examine_failed_read(&self, log: Range<i64>) -> io::Result<()> {
        let shared = &*self.shared;
        // The reader fails again at any further damage once this is repaired.
        if shared.damage_from(log.start).is_some_and(|known| known.log.start < log.end) {
            return Ok(());
        }

        let holes = shared.log.salvage(log.clone())?.holes;
        holes.into_iter().try_for_each(|hole| self.examine_file_until(log.start + hole.start as i64))
    }

    /// Rebuilds the unreadable entries in the file of a queue that begins at a position.
    pub(super) fn examine_queue_file(&self, queue: &Queue, first: i64) -> io::Result<()> {
        // The records of an LMQ name other queues.
        if queue.is_lmq {
            return Ok(());
        }

        let unreadable = self.shared.files.unreadable_entries(queue, first)?;
        unreadable.into_iter().try_for_each(|positions| match queue.queue_type {
            QueueType::Simple => self.rebuild_entries(queue, positions),
            QueueType::Batch => self.rebuild_batch_entries(queue, positions),
        })
    }

    /// Finds all entries before it writes any, because only the write of a whole page succeeds.
    fn rebuild_entries(&self, queue: &Queue, offsets: Range<i64>) -> io::Result<()> {
        let shared = &*self.shared;
        let previous = self.nearest_right_entry(queue, (queue.first()..offsets.start).rev())?;
        let following = self.nearest_right_entry(queue, offsets.end..queue.end())?;
        let from = previous.map_or_else(|| self.log_min_offset(), |previous| previous.log_offset);
        let until = following.map_or_else(|| self.log_max_offset(), |following| following.log_offset);

        let mut found = BTreeMap::new();
        let mut look = |view: &RecordView<'_>| {
            let is_own = view.queue_id == queue.queue_id && view.topic == queue.topic;
            if is_own && view.log_offset < until && offsets.contains(&view.queue_offset) {
                let properties = view.properties();
                found.insert(
                    view.queue_offset,
                    shared.entry_for(queue, view, &DispatchProperties::read(&[&properties])),
                );
            }
        };
        self.walk_checking(from..until, &mut look)?;

        let first = queue.first();
        let entry_at = |offset: i64| {
            let expired = (offset < first).then_some(&QueueEntry::BLANK);
            found.get(&offset).or(expired).map(QueueEntry::encode)
        };
        let _maintenance = shared.maintenance.lock();
        if !queue.rewrite_entries(&shared.files, offsets.clone(), entry_at)? {
            return Err(io::Error::other(format!("cannot rebuild the unreadable entries {offsets:?} of {queue:?}")));
        }
        shared.files.sync()?;
        shared.damages.count_repair();
        tracing::warn!(
            ?queue,
            ?offsets,
            "rebuilt unreadable consume queue entries from the commit log; check the disk"
        );
        Ok(())
    }

    /// Forgets the damage that has disappeared, if that check is due.
    pub(super) fn recheck_damage(&self) -> io::Result<()> {
        let damages = &self.shared.damages;
        let now_ms = self.shared.clock.now_ms();
        if !damages.recheck.lock().is_over(now_ms) {
            return Ok(());
        }
        *damages.recheck.lock() = Pause::new(now_ms, RECHECK_PAUSE_MS);

        let ranges = Vec::from_iter(damages.ranges.lock().values().cloned());
        ranges.iter().try_for_each(|range| self.forget_if_intact(range).map(drop))
    }

    /// Returns whether the range has intact records again.
    pub(super) fn forget_if_intact(&self, range: &DamagedRange) -> io::Result<bool> {
        if range.evidence != Evidence::Bytes {
            return Ok(false);
        }

        let mut next = range.log.start;
        while next < range.log.end {
            next = match self.shared.log.check_chunk(next..range.log.end, &mut |_| {})? {
                Checked::Until(next) => next,
                Checked::Damaged(_) => return Ok(false),
            };
        }

        let place = DamagedPlace::Log(range.log.clone());
        tracing::warn!(damage = %place, "damaged messages can be read again; check the disk");
        self.forget_damage(&place);
        Ok(true)
    }
}

impl Shared {
    /// The error for a record that was not read. Some readers pass damage, so a device's error counts as that only once
    /// an examination has confirmed it.
    #[cold]
    pub(crate) fn explain_failed_read(&self, log_offset: i64, error: io::Error) -> io::Error {
        if is_unreadable(&error) && self.is_damaged_at(log_offset) { io::Error::other(Unrepaired) } else { error }
    }
}
