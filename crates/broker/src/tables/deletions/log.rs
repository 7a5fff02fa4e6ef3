//! Deletions in the commit log of a group without elections, which has no journal.
//!
//! A record's body is the topic's name, and its position is the deletion. So a slave that has a message of the new topic
//! has the deletion of the old one, and a master that was killed finds the deletion that it had begun.

use std::io;

use raptormq_protocol::message::record::RecordView;
use raptormq_store::{PutStatus, ReadError};

use crate::core::Core;
use crate::metadata::names::{DELETIONS_QUEUE_ID, METADATA_TOPIC};
use crate::metadata::topic_deletions::{Deletion, DeletionTable};

/// The number of entries that are read at once.
const READ_COUNT: usize = 1024;

/// Whether a queue or a lite topic with this name has had a message.
pub(super) fn has_messages(core: &Core, topic: &str) -> bool {
    core.store.queues_of(topic).iter().any(|queue| queue.max_offset() > 0)
        || core.store.lite_topic_count(Some(topic)) > 0
}

/// Returns a deletion at the end of the log, after appending its record if one is needed.
pub(super) fn append(core: &Core, topic: &str) -> io::Result<Deletion> {
    let store = &core.store;
    if core.role.is_elected() || !has_messages(core, topic) {
        return Deletion::now(store);
    }
    let queue = store.queue_or_create(METADATA_TOPIC, DELETIONS_QUEUE_ID).map_err(io::Error::other)?;
    let mut staging = store.staging().for_stored();
    let slot = staging.put(&queue, &core.system_message(topic.as_bytes(), &[])).map_err(io::Error::other)?;
    store.append_to_reserve(&mut staging);
    let placed = Some(staging.placed(slot)).filter(|placed| placed.status == PutStatus::PutOk);
    let recorded = placed.map(|placed| Deletion::after(store, placed.log_offset)).transpose()?.flatten();
    // A full disk must not prevent the deletion that frees it. Slaves then get it with the table.
    recorded.map_or_else(|| Deletion::now(store), Ok)
}

/// Visits the last deletion of each topic among the records that were not read yet.
pub(super) fn read_new(core: &Core, mut visit: impl FnMut(&str, Deletion) -> io::Result<()>) -> io::Result<()> {
    let Some(queue) = core.store.queue(METADATA_TOPIC, DELETIONS_QUEUE_ID) else { return Ok(()) };
    let (mut next, end, mut found) = (core.deletions.next_entry.lock(), queue.max_offset(), DeletionTable::new());
    for from in (queue.min_offset().max(*next)..end).step_by(READ_COUNT) {
        for entry in core.store.entries(&queue, from, READ_COUNT)?.iter().filter(|entry| !entry.is_blank()) {
            let record = match core.store.local_record(entry.log_offset) {
                Err(ReadError::Io(error)) => return Err(error),
                record => record.unwrap_or_default(),
            };
            if let Ok(view) = RecordView::parse(&record)
                && let Ok(topic) = str::from_utf8(view.body)
                // RocketMQ lets clients send to the metadata topic, and gives their messages properties.
                && view.properties_bytes.is_empty()
                && view.crc_matches()
            {
                found.insert(topic.to_owned(), Deletion::after_record(&view));
            }
        }
    }
    found.iter().try_for_each(|(topic, deletion)| visit(topic, *deletion))?;
    *next = end;
    Ok(())
}
