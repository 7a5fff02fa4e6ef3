//! Lite topics: the LMQs named `%LMQ%$parent$name`, of which a store may have millions.
//!
//! A lite topic is a [`Queue`] without files of its own. The entries of all of them are appended to shared files as
//! [`links`], each of which points back to earlier links of its lite topic. The queue keeps only the [`Head`] of that
//! chain in memory, and [`heads`] keeps the heads on disk. [`table`] finds a lite topic by name.
//!
//! A deleted lite topic starts again at offset 0 while its old records are still in the log. An offset that goes back
//! therefore begins a new *generation*, which replaces the queue.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use raptormq_protocol::lite::split_queue_name;

pub(crate) mod heads;
pub(crate) mod links;
pub(crate) mod names;
pub(crate) mod table;

use super::{Queue, Tail};
use crate::base::entry::{ENTRY_BYTES, QueueEntry};
use crate::base::layout::FILE_START_MAX;
use crate::base::read_mode::ReadMode;
use links::{Chain, Link, LinkFiles, SPAN};

/// The highest offset that a queue file of RocketMQ could hold.
pub(crate) const OFFSET_MAX: i64 = FILE_START_MAX / ENTRY_BYTES as i64;

/// The directory of the shared files, beside those of the topics. No topic has a dot in its name.
pub(crate) const DIRECTORY: &str = "raptormq.lite";

/// Everything that is kept of a lite topic, apart from its links.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Head {
    pub(crate) min_offset: i64,
    pub(crate) max_offset: i64,
    /// See [`Queue::lite_generation`].
    pub(crate) generation: i64,
    /// A lower bound of the log offsets from `min_offset` on.
    pub(crate) first_log_offset: i64,
    /// Store timestamp of the last message.
    pub(crate) last_stored_ms: i64,
    /// The entry of the last message; blank if it is unknown.
    pub(crate) last: QueueEntry,
    pub(crate) chain: Chain,
}

/// A change that [`heads`] does not have yet.
pub(crate) enum Change {
    Updated(Arc<Queue>),
    Deleted(Arc<Queue>),
}

/// The changes since the last commit, in order. Guarded by the dispatch lock.
#[derive(Default)]
pub(crate) struct Changes(pub(crate) Vec<Change>);

impl Changes {
    /// Records that the head has changed. A lite topic is listed once until its head is written.
    pub(crate) fn note_updated(&mut self, queue: &Arc<Queue>) {
        if !queue.is_dirty.swap(true, Ordering::AcqRel) {
            self.0.push(Change::Updated(queue.clone()));
        }
    }

    /// Deletes a lite topic. Returns `false` if it was already deleted.
    pub(crate) fn delete(&mut self, table: &table::LiteTable, queue: &Arc<Queue>) -> bool {
        let is_removed = table.remove(queue);
        if is_removed {
            self.0.push(Change::Deleted(queue.clone()));
        }
        is_removed
    }
}

impl Queue {
    /// Whether this is a lite topic.
    #[inline]
    pub fn is_lite(&self) -> bool {
        self.is_lite
    }

    /// The parent topic and the name, if this is a lite topic.
    pub fn lite_topic(&self) -> Option<(&str, &str)> {
        self.is_lite.then(|| split_queue_name(&self.topic)).flatten()
    }

    /// Distinguishes lite topics that had the same name at different times: the log offset of the message at offset 0.
    /// It is the same on every replica, or -1 if the lite topic is empty or this store never had that message.
    pub fn lite_generation(&self) -> i64 {
        if self.is_lite { self.origin.load(Ordering::Acquire) } else { -1 }
    }

    /// The store timestamp of a lite topic's last message in milliseconds, even if that has expired; 0 without one.
    pub fn lite_last_stored_ms(&self) -> i64 {
        if self.is_lite { self.start_or_last_stored_ms.load(Ordering::Acquire) } else { 0 }
    }

    /// The log offset of a lite topic's last message. Never reads the disk.
    pub fn lite_last_log_offset(&self) -> Option<i64> {
        self.tail.lock().last_written().filter(|_| self.is_lite).map(|last| last.log_offset)
    }

    /// Whether this is a lite topic that is known to have no message before a log offset.
    pub(crate) fn is_lite_from(&self, log_offset: i64) -> bool {
        self.is_lite && self.first_log_offset.load(Ordering::Acquire) >= log_offset
    }

    /// Whether this is a lite topic that may have an entry before a log offset.
    pub(crate) fn has_entries_before(&self, log_offset: i64) -> bool {
        self.lite_first_log_offset().is_some_and(|first| first < log_offset)
    }

    pub(crate) fn head(&self) -> Head {
        let tail = self.tail.lock();
        Head {
            min_offset: self.min_offset(),
            max_offset: tail.written,
            generation: self.lite_generation(),
            first_log_offset: self.first_log_offset.load(Ordering::Acquire),
            last_stored_ms: self.lite_last_stored_ms(),
            last: tail.last(),
            chain: tail.chain.clone(),
        }
    }

    /// Replaces the head. No append may be in flight.
    pub(crate) fn set_head(&self, head: Head) {
        let mut tail = self.tail.lock();
        *tail = Tail { written: head.max_offset, last: head.last.encode(), chain: head.chain, ..Tail::EMPTY };
        self.origin.store(head.generation, Ordering::Release);
        self.first_log_offset.store(head.first_log_offset, Ordering::Release);
        self.start_or_last_stored_ms.store(head.last_stored_ms, Ordering::Release);
        self.min_offset.store(head.min_offset, Ordering::Release);
        self.max_offset.store(head.max_offset, Ordering::Release);
        self.next_offset.store(head.max_offset, Ordering::Release);
    }

    /// Replaces the links with a copy of them. Called under the dispatch lock.
    pub(crate) fn set_chain(&self, chain: Chain) {
        self.tail.lock().chain = chain;
    }

    /// Adds an entry to a lite topic, at its end or after a gap. Returns whether it is time to write the links out.
    /// Called under the dispatch lock.
    pub(crate) fn push_link(&self, links: &LinkFiles, offset: i64, entry: QueueEntry, stored_ms: i64) -> bool {
        let mut tail = self.tail.lock();
        if offset == 0 {
            self.origin.store(entry.log_offset, Ordering::Release);
        }
        if self.min_offset() == tail.written {
            self.first_log_offset.store(entry.log_offset, Ordering::Release);
            self.min_offset.store(offset, Ordering::Release);
        }
        if offset != tail.written {
            tail.chain.forget_anchors();
        }
        let is_overdue = tail.chain.push(links, offset, entry);
        (tail.written, tail.last) = (offset + 1, entry.encode());
        self.start_or_last_stored_ms.store(stored_ms, Ordering::Release);
        self.max_offset.store(offset + 1, Ordering::Release);
        is_overdue
    }

    /// [`Queue::read`] for a lite topic. Entries that have expired or are missing read as blank.
    pub(crate) fn read_links(
        &self,
        links: &LinkFiles,
        from: i64,
        into: &mut [u8],
        mode: ReadMode,
    ) -> io::Result<usize> {
        loop {
            let first = links.first();
            let read = self.read_chain(links, from, into, mode);
            // Otherwise the links may have moved during the read, and their old places would pass for blanks.
            if links.first() == first {
                return read;
            }
        }
    }

    fn read_chain(&self, links: &LinkFiles, from: i64, into: &mut [u8], mode: ReadMode) -> io::Result<usize> {
        let (end, last, position) = {
            let tail = self.tail.lock();
            (tail.written, tail.last, tail.chain.last)
        };
        let slots = into.as_chunks_mut::<ENTRY_BYTES>().0;
        if !(0..end).contains(&from) || slots.is_empty() {
            return Ok(0);
        }
        if from == end - 1 {
            slots[0] = last;
            return Ok(1);
        }
        // Links are read backwards, and one at a multiple of the span takes the fewest steps to reach.
        let newest = (from / SPAN * SPAN + SPAN).min(end - 1).min(from + slots.len() as i64 - 1);
        let slots = &mut slots[..=(newest - from) as usize];
        slots.fill(QueueEntry::BLANK.encode());
        let reader = links.reader(mode);
        let mut next = reader.seek(reader.read(position, end - 1)?, newest)?;
        while let Some(link) = next.filter(|link| link.offset >= from) {
            slots[(link.offset - from) as usize] = link.entry.encode();
            next = if link.offset > from { reader.previous(&link)? } else { None };
        }
        Ok(slots.len())
    }

    /// The offset of a lite topic's first entry at or after a log offset, or else its end.
    pub(crate) fn first_offset_from(&self, links: &LinkFiles, log_offset: i64) -> io::Result<i64> {
        let head = self.head();
        if head.first_log_offset >= log_offset {
            return Ok(head.min_offset);
        }
        Ok(head.first_link_from(links, log_offset)?.map_or(head.max_offset, |link| link.offset))
    }

    /// Moves a lite topic's minimum offset to its first entry at or after `log_min`. Returns whether it moved.
    pub(crate) fn trim_links(&self, links: &LinkFiles, log_min: i64) -> io::Result<bool> {
        if self.first_log_offset.load(Ordering::Acquire) >= log_min {
            return Ok(false);
        }
        let head = self.head();
        if head.min_offset == head.max_offset {
            return Ok(false);
        }
        let first = head.first_link_from(links, log_min)?;
        let (min_offset, log_offset) =
            first.map_or((head.max_offset, log_min), |link| (link.offset, link.entry.log_offset));
        let _tail = self.tail.lock();
        self.first_log_offset.store(log_offset, Ordering::Release);
        Ok(self.min_offset.fetch_max(min_offset, Ordering::AcqRel) < min_offset)
    }

    /// Whether a lite topic's entries from a log offset on continue earlier ones that end at the offset `next`.
    pub(crate) fn continues_links(&self, links: &LinkFiles, log_offset: i64, next: i64) -> io::Result<bool> {
        let own = self.head();
        Ok(own.first_link_from(links, log_offset)?.map_or(own.max_offset <= next, |link| link.offset == next))
    }

    /// Replaces a lite topic's entries before a log offset with those of `beginning`, if the later ones continue it.
    /// No append may be in flight, and no entry may be trimmed meanwhile.
    pub(crate) fn replace_links_before(
        &self,
        links: &LinkFiles,
        log_offset: i64,
        mut beginning: Head,
    ) -> io::Result<bool> {
        if !self.continues_links(links, log_offset, beginning.max_offset)? {
            return Ok(false);
        }

        if beginning.max_offset < self.max_offset() {
            beginning.last_stored_ms = self.lite_last_stored_ms();
        }
        self.copy_links_to(links, &mut beginning)?;
        self.set_head(beginning);
        Ok(true)
    }

    /// Adds a lite topic's entries from the end of `copy` on to that, as new links.
    pub(crate) fn copy_links_to(&self, links: &LinkFiles, copy: &mut Head) -> io::Result<()> {
        let end = self.tail.lock().written;
        let mut next = copy.max_offset;
        let mut buffer = [0; SPAN as usize * ENTRY_BYTES];
        while next < end {
            let count = self.read_links(links, next, &mut buffer, ReadMode::Disk)?;
            for (entry, offset) in QueueEntry::decode_all(&buffer[..count * ENTRY_BYTES]).zip(next..) {
                copy.push(links, offset, entry)?;
            }
            next += count.max(1) as i64;
        }
        Ok(())
    }

    /// Drops a lite topic's entries from a log offset on, and returns whether there were any. `stored_ms` finds the
    /// store timestamp of a record. No append may be in flight.
    pub(crate) fn truncate_links(
        &self,
        links: &LinkFiles,
        log_offset: i64,
        stored_ms: impl FnOnce(i64) -> Option<i64>,
    ) -> io::Result<bool> {
        let head = self.head();
        let Some(dropped) = head.first_link_from(links, log_offset)? else { return Ok(false) };
        let reader = links.reader(ReadMode::Disk);
        let last = reader.previous(&dropped)?;
        let max_offset = last.map_or(dropped.offset, |link| link.offset + 1);
        self.set_head(Head {
            min_offset: head.min_offset.min(max_offset),
            max_offset,
            last_stored_ms: last.and_then(|link| stored_ms(link.entry.log_offset)).unwrap_or(head.last_stored_ms),
            last: last.map_or(QueueEntry::BLANK, |link| link.entry),
            chain: reader.chain_to(last)?,
            ..head
        });
        Ok(true)
    }
}

impl Head {
    /// Adds an entry to a head that no queue has yet, at its end or after a gap.
    pub(crate) fn push(&mut self, links: &LinkFiles, offset: i64, entry: QueueEntry) -> io::Result<()> {
        if entry.is_blank() {
            return Ok(());
        }
        if offset != self.max_offset {
            self.chain.forget_anchors();
        }
        (self.max_offset, self.last) = (offset + 1, entry);
        if self.chain.push(links, offset, entry) { links.write_overdue() } else { Ok(()) }
    }

    /// The oldest link whose message is at or after a log offset.
    fn first_link_from(&self, links: &LinkFiles, log_offset: i64) -> io::Result<Option<Link>> {
        if self.last.is_blank() || self.last.log_offset < log_offset {
            return Ok(None);
        }
        let reader = links.reader(ReadMode::Disk);
        let last = reader.read(self.chain.last, self.max_offset - 1)?;
        last.map(|last| reader.oldest_from(last, log_offset)).transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_with_its_reference_counts_fits_in_256_bytes() {
        assert!(size_of::<Queue>() + 2 * size_of::<usize>() <= 256, "{}", size_of::<Queue>());
    }
}
