//! The journal's second queue, with the offsets of lite topics. Each record is a chunk of changes.
//!
//! It needs no periodic snapshot. A record follows the messages that its offsets refer to, so by the time it is deleted
//! with an old log file, those messages are gone too. Each member remembers how far it has merged the queue.

use std::io;
use std::sync::Arc;

use raptormq_protocol::message::record::RecordView;
use raptormq_store::{PutStatus, Queue};

use crate::core::Core;
use crate::metadata::lite_offsets::feed::Cursor;
use crate::metadata::lite_offsets::{JournalPosition, encoding};
use crate::metadata::names::{LITE_JOURNAL_QUEUE_ID, METADATA_TOPIC};

/// The number of queue entries that are read at once.
const ENTRIES_PER_READ: usize = 256;

/// A master's progress in writing its table. The default starts with a snapshot.
#[derive(Default)]
pub(super) struct Writer {
    cursor: Option<Cursor>,
    /// The end of the queue after the last write.
    written: Option<i64>,
}

impl Writer {
    /// Merges the whole queue at a new master.
    pub(super) fn take_over(core: &Core) -> io::Result<Writer> {
        core.lite_offsets.clamp_to_log(&core.store);
        if let Some(queue) = existing_queue(core) {
            merge(core, &queue, queue.max_offset())?;
        }
        let has_foreign_offsets = core.lite_offsets.journal_position().has_foreign_offsets;
        Ok(Writer { cursor: (!has_foreign_offsets).then(|| core.lite_offsets.cursor_at_end()), written: None })
    }

    /// Appends what has changed, if anything has.
    pub(super) fn write(&mut self, core: &Core) -> io::Result<()> {
        if let Some(written) = self.written
            && existing_queue(core).map_or(Ok(0), |queue| core.store.visible_end(&queue))? >= written
        {
            core.lite_offsets.set_journal_position(JournalPosition { next: written, has_foreign_offsets: false });
        }
        let chunk_bytes = usize::try_from(core.store.log_file_bytes() / 4).unwrap_or(usize::MAX);
        loop {
            let page = core.lite_offsets.page(&core.store, self.cursor.as_ref());
            for chunk in page.chunks {
                encoding::split(chunk, chunk_bytes)?.iter().try_for_each(|chunk| append(core, chunk))?;
            }
            self.cursor = Some(page.cursor);
            if page.is_last {
                self.written = Some(existing_queue(core).map_or(0, |queue| queue.max_offset()));
                return Ok(());
            }
        }
    }
}

/// Merges the confirmed records at a slave.
pub(super) fn catch_up(core: &Core) -> io::Result<()> {
    existing_queue(core).map_or(Ok(()), |queue| merge(core, &queue, core.store.visible_end(&queue)?))
}

fn merge(core: &Core, queue: &Arc<Queue>, end: i64) -> io::Result<()> {
    let Core { store, lite_offsets, .. } = core;
    let mut next = lite_offsets.journal_position().next;
    // The offsets were dropped with their lite topics, which a refill brings back. One may have begun before the start.
    let restart_count = Some(store.log_restart_count());
    let known_count = std::mem::replace(&mut *lite_offsets.log_restart_count.lock(), restart_count);
    let is_refilled = known_count.or((!store.position().is_filling).then_some(0)) != restart_count;
    if is_refilled || !(queue.min_offset()..=queue.max_offset()).contains(&next) {
        next = queue.min_offset();
        lite_offsets.set_journal_position(JournalPosition { next, ..lite_offsets.journal_position() });
    }
    while next < end {
        let entries = store.entries(queue, next, ENTRIES_PER_READ.min((end - next) as usize))?;
        if entries.is_empty() {
            return Err(io::Error::other(format!("no consume queue entry at queue offset {next}")));
        }
        for entry in entries.iter().filter(|entry| entry.log_offset >= store.log_min_offset()) {
            let record = store.local_record(entry.log_offset).map_err(io::Error::other)?;
            let body = RecordView::parse(&record).ok().filter(RecordView::crc_matches).map(|view| view.body);
            // No snapshot will replace a damaged record, so it must not stop this member for good.
            if body.is_none_or(|body| lite_offsets.merge(store, body).is_err()) {
                tracing::warn!(
                    log_offset = entry.log_offset,
                    "skipping a corrupt record with offsets of lite topics; some messages may be delivered again"
                );
            }
        }
        next += entries.len() as i64;
        assert!(next <= end, "no record after queue offset {end} is merged, because it may still be truncated");
        lite_offsets.set_journal_position(JournalPosition { next, ..lite_offsets.journal_position() });
    }
    Ok(())
}

fn append(core: &Core, chunk: &[u8]) -> io::Result<()> {
    let queue = core.store.queue_or_create(METADATA_TOPIC, LITE_JOURNAL_QUEUE_ID).map_err(io::Error::other)?;
    let mut staging = core.store.staging().for_stored();
    let slot = staging.put(&queue, &core.system_message(chunk, &[])).map_err(io::Error::other)?;
    core.store.append_to_reserve(&mut staging);
    match staging.placed(slot).status {
        PutStatus::PutOk => Ok(()),
        status => Err(io::Error::other(status.name())),
    }
}

fn existing_queue(core: &Core) -> Option<Arc<Queue>> {
    core.store.queue(METADATA_TOPIC, LITE_JOURNAL_QUEUE_ID)
}
