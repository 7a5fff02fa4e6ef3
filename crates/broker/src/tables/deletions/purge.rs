//! The purge of a topic: a deletion of its messages, during which the topic stays in the table.
//!
//! Sends wait for a purge, but consumers keep reading. So the queues are deleted first, and the offsets are reset while the
//! new queues are still empty. In the other order, a consumer would start again in an old queue, and then skip as many
//! messages in the new one.
//!
//! The groups' pull retries are [left out](crate::consume::reader::purged_retries) when they are read.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use raptormq_protocol::purge::Purge;
use raptormq_store::Queue;

use super::apply::{ATTEMPTS_MAX, clear_tables, delete_messages, is_reflected, note_applied};
use super::log;
use crate::consume::{long_polling, recreated_topics};
use crate::core::Core;
use crate::group_state::deletion::retry_topics_of_topic;
use crate::metadata::offsets::QueueOffset;
use crate::metadata::topic_deletions::{Deletion, queue_end};
use crate::tables::State;
use crate::tables::lite_offsets::LITE_OFFSETS;

/// How long a purge waits for an I/O thread that is blocked. That thread's sends to the topic then get an error.
const TURN_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether this group has made the purge, or a later one.
pub(crate) fn is_done(core: &Core, topic: &str, purge: Purge) -> bool {
    core.deletions.last_purge(topic).is_some_and(|last| last.id >= purge.id)
}

/// Purges a topic. As with a deletion, an elected master only announces the purge, and [carries it out](carry_out) once a
/// quorum knows of it.
pub(crate) fn request(state: State<'_>, topic: &str, purge: Purge) -> io::Result<()> {
    let core = state.core;
    super::require_term(core)?;
    if !core.role.is_elected() {
        return purge_with_retries(state, topic, purge);
    }

    let mut pending = core.deletions.pending_purges.lock();
    if pending.get(topic).is_none_or(|known| known.id < purge.id) {
        pending.insert(topic.to_owned(), purge);
    }
    core.persister.rules_changed();
    Ok(())
}

/// At an elected master: makes a pending purge that a quorum has confirmed.
pub(crate) fn carry_out(state: State<'_>, topic: &str, purge: Purge) -> io::Result<()> {
    purge_with_retries(state, topic, purge)?;

    let mut pending = state.core.deletions.pending_purges.lock();
    if pending.get(topic) == Some(&purge) {
        pending.remove(topic);
    }
    state.core.persister.rules_changed();
    Ok(())
}

fn purge_with_retries(state: State<'_>, topic: &str, purge: Purge) -> io::Result<()> {
    let core = state.core;
    if is_done(core, topic, purge) {
        return Ok(());
    }

    // The pop retry topics come first, because the topic's own record shows that the purge is complete.
    for name in retry_topics_of_topic(core, topic).iter().map(String::as_str).chain([topic]) {
        let purged = core.topics.purge(name, || {
            // A repeated request may have waited here for the first one.
            if is_done(core, topic, purge) {
                return Ok(());
            }
            core.deletions.while_purging(name, || {
                if name == topic {
                    wait_for_open_turns(core, topic);
                }
                purge_one(state, name, purge)
            })
        });
        purged.transpose()?;
    }
    Ok(())
}

/// A turn that began before the purge may have staged messages or retries of the topic.
fn wait_for_open_turns(core: &Core, topic: &str) {
    let Some(server) = core.server.get() else { return };
    if !server.end_turns(TURN_TIMEOUT) {
        tracing::warn!(topic, "an I/O thread has not ended its turn within {TURN_TIMEOUT:?}; purging without it");
    }
}

/// At a master: records and applies the purge of one topic.
fn purge_one(state: State<'_>, topic: &str, purge: Purge) -> io::Result<()> {
    let core = state.core;
    for _ in 0..ATTEMPTS_MAX {
        let deletion = log::append(core, topic, Some(purge))?;
        let is_deleted = apply(state, topic, deletion)?;
        // A delayed message that became due meanwhile may have reached a new queue.
        if is_deleted && !log::has_messages(core, topic) {
            log::set_reflected_end(core, queue_end(&core.store));
            return Ok(());
        }
    }
    Err(io::Error::other(format!("delayed messages keep arriving in {topic}; repeat the purge")))
}

/// Removes the messages before the purge, and moves the topic's groups to the start of the new queues.
///
/// Returns `false` if a queue contradicts the purge. The messages and the offsets are then kept.
pub(super) fn apply(state: State<'_>, topic: &str, deletion: Deletion) -> io::Result<bool> {
    let core = state.core;
    let old_queues = core.store.queues_of(topic);
    let old_topic = recreated_topics::survey(state.consumers, topic);
    // This table needs the lite topics, which are about to be deleted.
    LITE_OFFSETS.topic_deleted.run(state, topic);

    if !delete_messages(core, topic, deletion)? {
        note_applied(core, topic, deletion.with_purge(None));
        return Ok(false);
    }

    if !is_reflected(core, deletion) {
        recreated_topics::note_deletion(core, topic, &old_topic);
        clear_tables(state, topic);
        // Without an offset, a group that returns days later would start at the end.
        for reader in old_topic.readers.iter().filter(|reader| reader.has_offset) {
            core.offsets.commit(&reader.group, topic, QueueOffset::new(reader.queue_id, 0), core.now_ms());
        }
    }

    note_applied(core, topic, deletion);
    resume_pulls(state, &old_queues);
    Ok(true)
}

/// No message will ever wake the pulls that wait at the old queues.
fn resume_pulls(state: State<'_>, old_queues: &[Arc<Queue>]) {
    for queue in old_queues.iter().filter(|queue| queue.is_deleted()) {
        long_polling::end_all(state.consumers, queue);
    }
}
