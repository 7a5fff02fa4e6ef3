//! Deletions in the commit log of a group without elections, which has no journal.
//!
//! A record's body is the topic's name, and its position is the deletion. So a slave that has a message of the new topic
//! has the deletion of the old one, and a master that was killed finds the deletion that it had begun.
//!
//! The record of a purge has the purge's number of groups as its flag, and its id as the born time. Its
//! reconsume times are 1 if the queues continue at their offsets.
//!
//! The consumer offsets have an entry for the queue of these records. That entry is copied with the other offsets, also
//! by RocketMQ and earlier releases. It shows whether a topic's offsets belong to the deleted topic or to its successor.

use std::io;

use raptormq_protocol::body::ConsumerOffsetSerializeWrapper;
use raptormq_protocol::message::record::RecordView;
use raptormq_protocol::purge::Purge;
use raptormq_store::PutStatus;

use crate::base::records;
use crate::core::Core;
use crate::metadata::names::{DELETIONS_QUEUE_ID, METADATA_TOPIC};
use crate::metadata::offsets::{QueueOffset, split_key};
use crate::metadata::topic_deletions::{Deletion, DeletionTable, queue_end};
use crate::pop::revive::GROUP;

/// The number of entries that are read at once.
const READ_COUNT: usize = 1024;

/// Whether a queue or a lite topic with this name has had a message since the name's last deletion.
pub(crate) fn has_messages(core: &Core, topic: &str) -> bool {
    core.store.queues_of(topic).iter().any(|queue| queue.max_offset() > queue.start_offset())
        || core.store.lite_topic_count(Some(topic)) > 0
}

/// Returns a deletion at the end of the log, after appending its record if one is needed.
pub(super) fn append(core: &Core, topic: &str, purge: Option<Purge>) -> io::Result<Deletion> {
    let store = &core.store;
    let is_continued = super::outdated_member(core).is_none();
    let at_log_end = || Deletion::now(store).map(|deletion| deletion.with_continuation(is_continued));
    if core.role.is_elected() {
        return Ok(at_log_end()?.with_purge(purge));
    }

    // Even the purge of an empty topic must be known wherever a later message is, or it could be made again. And a
    // deletion must follow an earlier purge in the log, or it would not count.
    let is_unused = !has_messages(core, topic) && core.deletions.last_purge(topic).is_none();
    if purge.is_none() && is_unused {
        return Ok(at_log_end()?.with_queue_end(queue_end(store)));
    }

    let mut message = core.system_message(topic.as_bytes(), &[]);
    message.reconsume_times = i32::from(is_continued);
    if let Some(purge) = purge {
        message.flag = purge.group_count;
        message.born_timestamp_ms = purge.id;
    }

    let queue = store.queue_or_create(METADATA_TOPIC, DELETIONS_QUEUE_ID).map_err(io::Error::other)?;
    let mut staging = store.staging().for_stored();
    let slot = staging.put(&queue, &message).map_err(io::Error::other)?;
    store.append_to_reserve(&mut staging);

    let placed = staging.placed(slot);
    if placed.status == PutStatus::PutOk
        && let Some(deletion) = Deletion::after(store, placed.log_offset)?
    {
        return Ok(deletion.with_continuation(is_continued).with_queue_end(queue.max_offset()).with_purge(purge));
    }

    // A full disk must not prevent the deletion that frees space. Slaves then get the deletion with the table.
    Ok(at_log_end()?.with_purge(purge))
}

/// Visits the last deletion of each topic among the records that were not read yet.
pub(super) fn read_new(core: &Core, mut visit: impl FnMut(&str, Deletion) -> io::Result<()>) -> io::Result<()> {
    let Some(queue) = core.store.queue(METADATA_TOPIC, DELETIONS_QUEUE_ID) else { return Ok(()) };
    let mut next = core.deletions.next_entry.lock();
    let end = queue.max_offset();
    // A master that has never had the earlier records restarts the queue.
    if *next > end {
        *next = 0;
    }

    let mut found = DeletionTable::new();
    for from in (queue.min_offset().max(*next)..end).step_by(READ_COUNT) {
        for (offset, entry) in (from..).zip(core.store.entries(&queue, from, READ_COUNT)?) {
            if entry.is_blank() {
                continue;
            }

            let record = match records::find(&core.store, entry.log_offset) {
                // Each start reads the whole queue, and one unreadable record must not suspend all deletions.
                Err(_) if core.deletions.has_applied_entry(offset) => continue,
                read => read?.unwrap_or_default(),
            };
            if let Some((topic, deletion)) = parse_record(&record) {
                found.insert(topic.to_owned(), deletion.following(found.get(topic)));
            }
        }
    }

    for (topic, deletion) in found {
        visit(&topic, deletion)?;
    }
    *next = end;
    set_reflected_end(core, end.max(reflected_end(core)));
    Ok(())
}

/// The topic that a record deletes, and the deletion; `None` if the record is not a valid deletion.
fn parse_record(record: &[u8]) -> Option<(&str, Deletion)> {
    let view = RecordView::parse(record).ok()?;
    let topic = str::from_utf8(view.body).ok()?;
    // RocketMQ lets clients send to the metadata topic, and gives their messages properties.
    if !view.properties_bytes.is_empty() || !view.crc_matches() {
        return None;
    }

    let deletion = Deletion::after_record(&view).with_queue_end(view.queue_offset.saturating_add(1));
    let purge = (view.flag > 0).then_some(Purge { id: view.born_timestamp_ms, group_count: view.flag });
    Some((topic, deletion.with_continuation(view.reconsume_times > 0).with_purge(purge)))
}

/// The offset in the queue of deletions up to which the consumer offsets reflect the deletions.
pub(super) fn reflected_end(core: &Core) -> i64 {
    core.offsets.get(GROUP, METADATA_TOPIC, DELETIONS_QUEUE_ID).unwrap_or(0)
}

pub(super) fn set_reflected_end(core: &Core, end: i64) {
    if end != reflected_end(core) {
        core.offsets.commit(GROUP, METADATA_TOPIC, QueueOffset::new(DELETIONS_QUEUE_ID, end), core.now_ms());
    }
}

/// Removes a topic's rows from another replica's offsets if that replica has missed the topic's deletion.
pub(crate) fn remove_outdated(core: &Core, theirs: &mut ConsumerOffsetSerializeWrapper) {
    let marks = theirs.offset_table.get_mut(&format!("{METADATA_TOPIC}@{GROUP}"));
    let reflected_end = marks.and_then(|marks| marks.remove(&DELETIONS_QUEUE_ID)).unwrap_or(0);

    let mut missed = core.deletions.applied();
    missed.retain(|_, deletion| deletion.queue_end > Some(reflected_end));
    theirs.offset_table.retain(|key, _| split_key(key).is_none_or(|(topic, _)| !missed.contains_key(topic)));
}
