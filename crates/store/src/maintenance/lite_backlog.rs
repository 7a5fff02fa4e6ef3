//! Frees the entries of lite topics that have left the log, in a store that [keeps them](crate::Preflight::keep_pending).
//!
//! Only the broker knows what is consumed, so it raises the minimum offset of each lite topic. The links of the rest
//! are spread over old files. Once most links there are unused, the others are appended again, and the files expire.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::retention::backlog::SeekCount;
use crate::consume_queue::Queue;
use crate::consume_queue::lite::Head;
use crate::consume_queue::lite::links::Chain;
use crate::store::{Shared, Store};

/// Links are appended again only if that frees this multiple of their number.
const GAIN_FACTOR: i64 = 2;

impl Store {
    /// Drops each lite topic's entries that are before both the log and the log offset that `needed_from` returns.
    /// Blocks on the disk.
    ///
    /// Returns how many entries from before the log each parent has left. Returns `None`, and stops, if a group was moved
    /// since `seeks` or the store awaits such entries.
    pub fn trim_lite_entries(
        &self,
        seeks: SeekCount,
        needed_from: &mut dyn FnMut(&Arc<Queue>) -> io::Result<i64>,
    ) -> io::Result<Option<BTreeMap<String, u64>>> {
        let shared = &*self.shared;
        let mut counts = BTreeMap::new();
        for mut queues in (0..).map_while(|part| self.lite_topics_part(part)) {
            queues.retain(|queue| queue.has_entries_before(self.log_min_offset()));
            if queues.is_empty() {
                continue;
            }

            let _maintenance = shared.maintenance.lock();
            let Some(_excluding_seeks) = shared.clean.backlog.exclude_seeks_since(seeks) else { return Ok(None) };
            if self.lacks_lite_backlog() {
                return Ok(None);
            }

            for queue in &queues {
                shared.trim_lite_topic(queue, needed_from(queue)?.min(self.log_min_offset()));

                let count = (self.lite_offset_in_log(queue)? - queue.min_offset()).max(0).unsigned_abs();
                if let Some((parent, _)) = queue.lite_topic()
                    && count > 0
                {
                    *counts.entry(parent.to_owned()).or_default() += count;
                }
            }
        }

        shared.note_lite_backlog(&mut shared.lite.lock(), !counts.is_empty());
        Ok(Some(counts))
    }

    /// Lets the files of links expire whose messages have all left the log, if few of those links are in use. Blocks on
    /// the disk.
    pub fn free_lite_links(&self, is_cancelled: &dyn Fn() -> bool) -> io::Result<()> {
        let shared = &*self.shared;
        let links = &shared.files.links;

        // Whatever is written after this lock has later positions.
        let maintenance = shared.maintenance.lock();
        let log_min = self.log_min_offset();
        let old = links.positions_before(log_min)?;
        let rewrite_count = shared.lite.lock().rewrite_count;
        drop(maintenance);
        if old.is_empty() {
            return Ok(());
        }

        let kept = Vec::from_iter(shared.queues.lite.iter().filter(|queue| queue.has_entries_before(log_min)));
        let kept_count: i64 = kept.iter().map(|queue| queue.max_offset() - queue.min_offset()).sum();
        if old.end - old.start < kept_count.saturating_mul(GAIN_FACTOR) {
            return Ok(());
        }

        for queue in &kept {
            if is_cancelled() || !shared.move_links(queue, rewrite_count)? {
                return Ok(());
            }
        }

        // The next commit has the moved heads, and only then removes the files.
        let _maintenance = shared.maintenance.lock();
        links.expire_before(old.end);
        shared.lite.lock().is_due = true;
        Ok(())
    }
}

impl Shared {
    /// Appends all links of a lite topic again. Returns `false` if any lite topic was rewritten since `rewrite_count`.
    fn move_links(&self, queue: &Arc<Queue>, rewrite_count: u64) -> io::Result<bool> {
        let links = &self.files.links;
        // On a full disk, fail before more links wait in memory.
        links.write_overdue()?;

        let head = queue.head();
        let mut copy = Head { max_offset: head.min_offset, chain: Chain::EMPTY, ..head };
        // The second round takes what has arrived during the first, so that appends wait for only a few links.
        for _ in 0..2 {
            queue.copy_links_to(links, &mut copy)?;
        }

        let _maintenance = self.maintenance.lock();
        if self.is_closed.load(Ordering::Acquire) || self.lite.lock().rewrite_count != rewrite_count {
            return Ok(false);
        }

        let mut dispatch = self.dispatch.lock();
        if !queue.is_deleted() {
            queue.copy_links_to(links, &mut copy)?;
            queue.set_chain(copy.chain);
            dispatch.lite.note_updated(queue);
        }
        Ok(true)
    }
}
