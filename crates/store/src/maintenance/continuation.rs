//! Continuing the log and its queues after messages that exist only in the archive.

use std::io;

use crate::base::entry::QueueType;
use crate::base::layout::FILE_START_MAX;
use crate::store::{Shared, Store};

impl Store {
    /// Makes a queue without local messages continue at `end`, where its archived messages end, and creates it if
    /// necessary. Those messages must be before the start of the log. Does nothing to a queue that has local messages
    /// or has reached `end`. The change survives a power failure after [`Store::sync_queues`].
    pub fn continue_queue_at(&self, topic: &str, queue_id: i32, queue_type: QueueType, end: i64) -> io::Result<()> {
        self.shared.continue_queue_at(topic, queue_id, queue_type, end)
    }

    /// Makes a queue that ends before `end` continue there, although it has local messages. The offsets between them
    /// have no message. The log must be flushed.
    pub fn pad_queue_to(&self, topic: &str, queue_id: i32, end: i64) -> io::Result<()> {
        let shared = &*self.shared;
        let Some(queue) = shared.queues.get(topic, queue_id).filter(|queue| queue.max_offset() < end) else {
            return Ok(());
        };
        let _maintenance = shared.maintenance.lock();
        shared.tails.forget()?;
        shared.log.between_appends(|log_end| {
            let _dispatch = shared.dispatch.lock();
            queue.pad_to(&shared.files, end, log_end)
        })?;
        shared.files.sync()
    }

    /// At a slave without epochs: drops all messages, and durably restarts the log at a file boundary after its end.
    /// Nothing may be appended meanwhile.
    pub fn restart_log_at(&self, log_offset: i64) -> io::Result<()> {
        let shared = &*self.shared;
        if shared.epochs.get().is_some() || !(self.log_max_offset() + 1..FILE_START_MAX).contains(&log_offset) {
            return Err(io::Error::other(format!("cannot restart the commit log at {log_offset}")));
        }
        shared.skip_log_to(log_offset, || shared.start_again_at(None, log_offset))?;
        let _maintenance = shared.maintenance.lock();
        shared.log.add_first_file()
    }

    /// Makes all queue entries that were written so far durable.
    pub fn sync_queues(&self) -> io::Result<()> {
        let _maintenance = self.shared.maintenance.lock();
        self.shared.files.sync()
    }

    /// Durably starts the log of a new store at the first file boundary at or after an offset, and returns it.
    pub fn begin_log_after(&self, log_offset: i64) -> io::Result<i64> {
        let shared = &*self.shared;
        let _maintenance = shared.maintenance.lock();
        let start = shared.log.next_segment_start(log_offset.clamp(1, FILE_START_MAX) - 1);
        if !shared.log.begin_at(start)? {
            return Err(io::Error::other(format!("cannot start the commit log at {start}: it is not empty")));
        }
        shared.dispatched.advance(start);
        shared.log.add_first_file()?;
        Ok(start)
    }
}

impl Shared {
    /// See [`Store::continue_queue_at`].
    pub(crate) fn continue_queue_at(
        &self,
        topic: &str,
        queue_id: i32,
        queue_type: QueueType,
        end: i64,
    ) -> io::Result<()> {
        let invalid = |reason: &str| {
            io::Error::new(
                io::ErrorKind::InvalidInput,
                format!("cannot continue {topic}-{queue_id} at {end}: {reason}"),
            )
        };
        if self.queues.get(topic, queue_id).map_or(end <= 0, |queue| !queue.can_continue_at(end)) {
            return Ok(());
        }
        // Excludes retention, snapshots of the queue ends, and truncation.
        let _maintenance = self.maintenance.lock();
        let log_min = self.log.min_offset();
        if log_min == 0 {
            return Ok(());
        }
        if end >= FILE_START_MAX / queue_type.entry_bytes() as i64 {
            return Err(invalid("the offset is too large"));
        }
        self.queues.load_type(topic, queue_type).map_err(|_| invalid("the topic has another queue.type"))?;
        let queue = self.queues.get_or_create(topic, queue_id).map_err(|error| invalid(&error.to_string()))?;
        self.tails.forget()?;
        self.log.between_appends(|_| {
            let _dispatch = self.dispatch.lock();
            if queue.can_continue_at(end) { queue.continue_at(&self.files, end) } else { Ok(()) }
        })
    }
}
