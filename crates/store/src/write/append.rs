//! Appending staged messages to the log, the queues and the index.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use raptormq_protocol::message::record::RecordView;

use crate::base::entry::QueueType;
use crate::consume_queue::{NewEntry, Queue};
use crate::options::bit_maps::BitMaps;
use crate::staging::{PutStatus, StagedPut, Staging};
use crate::store::{Shared, Store};
use crate::write::dispatch::Dispatch;

impl Store {
    /// Appends everything staged. On return, [`placed`](Staging::placed) gives each put's result, and successful puts
    /// are in the page cache, their queues and the index. The background thread flushes them: immediately under
    /// SYNC_FLUSH, otherwise at the next interval.
    pub fn append(&self, staging: &mut Staging) {
        self.append_unflushed(staging);
        if self.shared.options.sync_flush && !staging.is_empty() {
            self.shared.signals.flusher.wake();
        }
    }

    /// Appends everything staged. The caller must call [`Store::flush_soon`] next.
    ///
    /// The dispatch lock is taken while the log's lock is still held, so that queues are filled in log order. The next
    /// turn's write can run meanwhile.
    pub fn append_unflushed(&self, staging: &mut Staging) {
        if !staging.is_empty() {
            self.append_if(staging, Shared::is_writeable);
        }
    }

    /// Like [`Store::append`], but also works when the disk is too full for producers. This is for the few internal
    /// records without which consumers could not drain the backlog. Slaves use the same reserve for replication.
    pub fn append_to_reserve(&self, staging: &mut Staging) {
        self.append_if(staging, Shared::can_write);
        if self.shared.options.sync_flush {
            self.shared.signals.flusher.wake();
        }
    }

    #[inline]
    fn append_if(&self, staging: &mut Staging, is_writable: impl Fn(&Shared) -> bool) {
        let shared = &*self.shared;
        if !is_writable(shared) {
            return reject(staging);
        }

        let Some(epochs) = shared.epochs.get() else {
            return shared.append(staging);
        };
        match epochs.admit(|term| term.takes_appends()) {
            Some(term) => {
                staging.term.clone_from(&term);
                shared.append(staging);
                epochs.note_appended(&term, || staging.log_end());
            }
            None => reject(staging),
        }
    }

    /// Makes everything appended so far durable, with one sync. On a fast disk this happens before the call returns;
    /// otherwise the background thread does it (see [`Watermarks::flushed`](crate::Watermarks)). If a previously fast
    /// disk hangs in this sync, the caller blocks until the sync ends. If the disk hangs in another thread's sync, the
    /// caller blocks only briefly.
    pub fn flush_soon(&self) {
        match self.shared.log.flush_if_quick() {
            Some(Ok(end)) => self.shared.note_flushed(end),
            // The error is already logged, and waiters are notified.
            Some(Err(_)) => {}
            None => self.shared.signals.flusher.wake(),
        }
    }

    /// Makes everything appended so far durable, and blocks until then.
    pub fn sync_log(&self) -> io::Result<()> {
        let end = self.shared.log.flush()?;
        self.shared.note_flushed(end);
        Ok(())
    }
}

fn reject(staging: &mut Staging) {
    for put in &mut staging.puts {
        put.placed.status = PutStatus::ServiceNotAvailable;
    }
}

impl Shared {
    fn append(&self, staging: &mut Staging) {
        let now_ms = self.clock.now_ms();
        let mut dispatch = self.log.append(staging, now_ms, || self.dispatch.lock());
        let overdue = self.dispatch(&mut dispatch, staging);
        drop(dispatch);

        let mut bytes = 0;
        let mut count = 0;
        for put in staging.appended() {
            bytes += put.bytes.len();
            count += put.records.len();
        }
        self.appended_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        self.appended_count.fetch_add(count as u64, Ordering::Relaxed);

        self.dispatched.advance(staging.log_end());
        // Only the wake-up is deferred: `appended` itself advanced under the log's lock, after the write and before any
        // queue entry. Each append wakes for its own advance, so no waiter depends on a later append.
        self.log.appended.wake();

        if let Some(observer) = self.size_observer.get() {
            observer.report(staging);
        }
        if overdue {
            self.write_overdue(staging.puts.iter().map(|put| &put.queue));
        }
        if self.log.wants_segment() {
            self.signals.maintainer.wake();
        }
    }

    /// Adds the appended records to the queues and the index. Returns whether either has enough unwritten data to be
    /// written now. Not inlined, so that `bench/serial` can count what runs under the dispatch lock.
    #[inline(never)]
    fn dispatch(&self, dispatch: &mut Dispatch, staging: &Staging) -> bool {
        let Some(last) = staging.appended().next_back() else { return false };
        // A put has at least one record.
        dispatch.last_record = staging.records[last.records.end - 1].log_offset;
        dispatch.store_timestamp_ms = last.placed.store_timestamp_ms;

        let mut overdue = false;
        for put in staging.appended() {
            dispatch.note_put(&put.queue, put.records.len(), put.bytes.len());
            overdue |= self.push_entries(dispatch, put, staging);
            if staging.has_offset_property {
                overdue |= self.push_lmq_entries(dispatch, put, staging);
            }
        }
        if staging.keys.is_empty() {
            return overdue;
        }

        let mut index = self.index.writer();
        index.fetch(&staging.keys);
        for put in staging.appended() {
            for record in &staging.records[put.records.clone()] {
                let keys = &staging.keys[record.keys.clone()];
                index.put(keys, record.log_offset, put.placed.store_timestamp_ms);
            }
        }
        overdue | index.is_overdue()
    }

    /// Writes some flushed entries of the queues that have many unwritten entries, and likewise for the index.
    /// After an error the data stays in memory. The background thread retries, and blocks appends if the retry fails.
    pub(crate) fn write_overdue<'a>(&self, queues: impl Iterator<Item = &'a Arc<Queue>>) {
        let flushed = self.log.flushed.value();
        // A turn usually repeats the same few queues. `idle` has the serials of the queues that had nothing to write.
        let mut idle = [None; 16];
        for queue in queues {
            let idle_slot = &mut idle[queue.serial as usize % 16];
            let was_idle = idle_slot.replace(queue.serial) == Some(queue.serial);
            if was_idle || !queue.is_overdue() {
                continue;
            }

            match queue.write_some(&self.files, flushed) {
                Ok(0) if queue.wants_flush() => self.signals.flusher.wake(),
                Ok(0) => {}
                Ok(_) => *idle_slot = None,
                Err(error) => {
                    tracing::error!(?queue, %error, "cannot write a consume queue");
                    self.signals.maintainer.wake();
                }
            }
        }

        if self.queues.lite.count() > 0
            && let Err(error) = self.files.links.write_overdue()
        {
            tracing::error!(%error, "cannot write the links of lite topics");
            self.signals.maintainer.wake();
        }

        if let Err(error) = self.index.write_entries_if_overdue() {
            tracing::error!(%error, "cannot write the index");
            self.signals.maintainer.wake();
        }
    }

    /// Adds a queue entry for each queued record. Returns whether the queue should be written now.
    fn push_entries(&self, dispatch: &mut Dispatch, put: &StagedPut, staging: &Staging) -> bool {
        let queue = &put.queue;
        let queued = staging.records[put.records.clone()].iter().filter(|record| record.is_queued);

        // The offset is 0 for the first put of a queue, and for a put whose records are not queued.
        if queue.is_plain() && put.placed.queue_offset > 0 {
            debug_assert_eq!(queue.max_offset(), put.placed.queue_offset, "queue offsets must be consecutive");
            dispatch.note_dirty(queue, put.placed.store_timestamp_ms, put.placed.log_offset);
            return queue.push_all(queued.map(|record| record.entry(put.placed.store_timestamp_ms)));
        }

        let mut overdue = false;
        let bit_maps = self.bit_maps_of(queue);
        let mut bit_map = Vec::new();
        for record in queued {
            debug_assert!(
                queue.queue_type == QueueType::Batch || queue.max_offset() == record.queue_offset,
                "queue offsets must be consecutive"
            );
            let store_timestamp_ms = put.placed.store_timestamp_ms;
            let entry = record.entry(store_timestamp_ms);
            if let Some(bit_maps) = bit_maps {
                bit_map.clear();
                // The record was encoded here, so it parses.
                if let Ok(view) = RecordView::parse(&staging.buffer[record.bytes.clone()]) {
                    bit_maps.fill(&queue.topic, &view.properties(), &mut bit_map);
                }
            }

            let queue_offset = record.queue_offset;
            let count = record.count;
            overdue |= queue.push(&NewEntry { entry, queue_offset, count, store_timestamp_ms, bit_map: &bit_map });
            dispatch.note_dirty(queue, store_timestamp_ms, put.placed.log_offset);
        }
        overdue
    }

    /// Adds the entries of a put to its LMQs. Returns whether the links of the lite topics should be written now.
    #[inline(never)]
    fn push_lmq_entries(&self, dispatch: &mut Dispatch, put: &StagedPut, staging: &Staging) -> bool {
        let mut overdue = false;
        let store_timestamp_ms = put.placed.store_timestamp_ms;
        for record in &staging.records[put.records.clone()] {
            let Some(offset_property) = &record.offset_property else { continue };
            let entry = record.entry(store_timestamp_ms);
            for (queue, queue_offset) in offset_property.places() {
                if queue.is_lite() {
                    overdue |= queue.push_link(&self.files.links, queue_offset, entry, store_timestamp_ms);
                    dispatch.lite.note_updated(queue);
                } else {
                    // Other LMQs are left to the background thread, however long their tails grow.
                    queue.push(&NewEntry { entry, queue_offset, count: 1, store_timestamp_ms, bit_map: &[] });
                    dispatch.note_dirty(queue, store_timestamp_ms, put.placed.log_offset);
                }
            }
        }
        overdue
    }

    /// The bit map source for a queue, if the queue has an extension.
    pub(crate) fn bit_maps_of(&self, queue: &Queue) -> Option<&dyn BitMaps> {
        let bit_maps = self.options.bit_maps.as_deref()?;
        if queue.ext.is_some() { Some(bit_maps) } else { None }
    }
}
