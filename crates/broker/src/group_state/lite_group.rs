//! Reports, resets, copies and deletes the offsets of a group that consumes lite topics.

use std::io;
use std::sync::Arc;

use raptormq_protocol::attributes::LiteGroup;
use raptormq_protocol::lite::queue_name;
use raptormq_protocol::message::properties::{Properties, name};
use raptormq_protocol::message::record::RecordView;
use raptormq_protocol::state::{ConsumeMode, QueueState};
use raptormq_store::{Boundary, Queue, Store, Wait};

use super::history;
use crate::base::records;
use crate::core::{Core, quorum};
use crate::lite::{Lite, LiteTerm, is_of, lag};
use crate::metadata::lite_offsets::Start;
use crate::metadata::persister::Table;

/// How many lite topics the state of a group lists.
const LISTED_COUNT_MAX: usize = 32;

/// The group's position in the lite topics that an unacknowledged message may be blocking. May wait for the disk.
pub(crate) fn unacknowledged(lite: &Lite, group: &str) -> io::Result<Vec<QueueState>> {
    let states = lag::unacknowledged(lite, group, LISTED_COUNT_MAX)?.into_iter().map(|(position, unacked)| {
        let mut state = state_at(lite, group, &position);
        (state.attempts, state.delivered_ms) = (unacked.repeats.saturating_add(1), Some(unacked.pop_time_ms));
        state
    });
    Ok(states.collect())
}

/// A position in a lite topic, which is read like the only queue of a topic that is popped in order.
pub(crate) fn state_at(lite: &Lite, group: &str, position: &lag::Position) -> QueueState {
    let mut state = QueueState::default();
    (state.topic, state.mode) = (position.queue.topic.to_string(), Some(ConsumeMode::PopOrderly));
    (state.end, state.consumed, state.oldest) = (position.end, position.offset, position.offset);
    state.delivered = position.offset + lite.in_flight(group, &position.queue) as i64;
    state
}

/// Moves the group to a time in all lite topics of its parent; a negative time means their ends. Returns the sum of
/// the new offsets, as the group's progress has it. May wait for the disk.
pub(crate) fn reset_all(
    lite: &Lite,
    master: &LiteTerm,
    group: &str,
    settings: &LiteGroup<'_>,
    timestamp_ms: i64,
) -> io::Result<i64> {
    let start = start_by_time(&lite.core.store, settings.parent, timestamp_ms)?;
    let moved = move_all(master, (group, settings.parent), start, |queue| offset_by_time(lite, queue, timestamp_ms));
    changed(lite, group);
    moved?;
    Ok(lag::report(lite, group, settings, 0)?.totals.consumed)
}

/// Sets the group's start, and its offset in the lite topics that it has begun to read.
fn move_all(
    master: &LiteTerm,
    (group, parent): (&str, &str),
    start: Start,
    offset_in: impl Fn(&Arc<Queue>) -> io::Result<i64>,
) -> io::Result<()> {
    let core = &*master.pops.core;
    let (mut batched, offsets) = (master.set_start(group, parent, start), core.lite_offsets.group(group));
    batched.retain(|queue| offsets.get(queue).is_none());
    let begun = offsets.iter(&core.store).map(|(queue, _)| queue).chain(batched);
    for queue in begun.filter(|queue| is_of(queue, parent)) {
        master.reset(group, &queue, offset_in(&queue)?);
    }
    Ok(())
}

/// The start for a time. The messages of lite topics are also in their parent's queues, which are far fewer.
fn start_by_time(store: &Store, parent: &str, timestamp_ms: i64) -> io::Result<Start> {
    // Read first, so that no message is skipped that arrives during the search.
    let mut log_offset = store.watermarks().dispatched.value();
    for queue in store.queues_of(parent).iter().filter(|_| timestamp_ms >= 0) {
        let offset = store.offset_by_time(queue, timestamp_ms, Boundary::Lower)?;
        if offset < queue.max_offset() {
            // If the message has just expired, all that are left are later.
            log_offset = log_offset.min(store.log_offset_of(queue, offset)?.unwrap_or(0));
        }
    }
    Ok(Start(log_offset))
}

/// Moves the group in one lite topic.
pub(crate) fn reset(lite: &Lite, master: &LiteTerm, group: &str, queue: &Arc<Queue>, offset: i64) {
    master.reset(group, queue, offset);
    changed(lite, group);
}

/// Moves the group past one message, and records that in its history of the parent. May wait for the disk.
pub(crate) fn skip(lite: &Lite, master: &LiteTerm, group: &str, queue: &Arc<Queue>, offset: i64) {
    // A message that cannot be read can still be skipped.
    if let Ok(Some(record)) = lite.core.store.record_of(queue, offset, Wait::Yes)
        && let Ok(view) = RecordView::parse(&record)
    {
        history::note_skip(&lite.pops, group, view.topic, view.queue_id, view.queue_offset);
    }
    reset(lite, master, group, queue, offset + 1);
}

/// Whether the group's offset in the lite topic of a message is after that message.
pub(crate) fn has_passed(core: &Core, group: &str, message: &RecordView<'_>) -> bool {
    let text = message.properties();
    let Some(lite_topic) = Properties(&text).get(name::LITE_TOPIC) else { return false };
    let Some(queue) = core.store.queue(&queue_name(message.topic, lite_topic), 0) else { return false };
    core.lite_offsets.get(group, &queue) > Some(records::offset_in(&queue, message))
}

/// The offset for a time. A negative time means the end.
pub(crate) fn offset_by_time(lite: &Lite, queue: &Arc<Queue>, timestamp_ms: i64) -> io::Result<i64> {
    let (store, end) = (&lite.core.store, lite.core.store.visible_end(queue)?);
    if timestamp_ms < 0 || timestamp_ms > queue.lite_last_stored_ms() {
        return Ok(end);
    }
    Ok(store.offset_by_time(queue, timestamp_ms, Boundary::Lower)?.min(end))
}

/// Gives the group `to` the start and the offsets that `from` has in the parent's lite topics. May wait for the disk.
pub(crate) fn clone(lite: &Lite, master: &LiteTerm, parent: &str, from: &str, to: &str) -> io::Result<()> {
    let (store, all) = (&lite.core.store, &lite.core.lite_offsets);
    let Some(offsets) = all.existing_group(from) else { return Ok(()) };
    let moved = match all.start(from, parent) {
        Start(0) => Ok(()),
        start => move_all(master, (to, parent), start, |queue| all.search(store, from, queue)),
    };
    for (queue, offset) in offsets.iter(store).filter(|(queue, _)| is_of(queue, parent)) {
        master.reset(to, &queue, offset);
    }
    changed(lite, to);
    moved
}

/// Deletes the subscriptions and lite offsets of a group that was just removed. Even without offsets here, a group that
/// `was_bound` may have some at a replica.
pub(crate) fn delete(lite: &Lite, group: &str, was_bound: bool) {
    let core = &*lite.core;
    lite.forget_group(group);
    if was_bound || core.lite_offsets.existing_group(group).is_some() {
        lite.lag_totals.forget(group);
        let group = group.to_owned();
        // A failover would restore the group, but not these offsets.
        quorum::after_confirmation(core, move |core| {
            core.lite_offsets.remove_group(&core.store, &group);
            core.persister.changed(Table::Offsets);
        });
    }
}

fn changed(lite: &Lite, group: &str) {
    lite.lag_totals.forget(group);
    lite.core.persister.changed(Table::Offsets);
}
