//! The oldest unfinished message of a group in a queue, which may block it, and how an operator skips that message.

use std::collections::BTreeSet;
use std::io;

use bytes::Bytes;
use raptormq_protocol::message::properties::Properties;
use raptormq_protocol::message::record::RecordView;
use raptormq_protocol::state::{ConsumeMode, GroupState, MemberFilter, QueueState};
use raptormq_store::Wait;

use super::subscription::{self, Match};
use super::{history, lag, reset};
use crate::core::Core;
use crate::metadata::history::Filter;
use crate::metadata::persister::Table;
use crate::metadata::{names, retry_topics};
use crate::pop::Pops;
use crate::pop::inspect::Popped;
use crate::pop::order::blocked::Skip;

/// How many messages that the group's filter excludes are passed over in one queue. Orderly consumers commit the
/// offset after the last message that they consumed, so their offset can point at such a message.
const EXCLUDED_COUNT_MAX: i64 = 4096;

/// The group's position in each queue of the topics that it consumes and that `is_visible` accepts. May wait for the
/// disk.
pub(crate) fn of_group(pops: &Pops, group: &str, is_visible: impl Fn(&str) -> bool) -> io::Result<GroupState> {
    let mut topics: BTreeSet<String> = pops.core.offsets.topics_of(group);
    let subscriptions = pops.consumers.clients.consumer_group(group).map(|members| members.topics());
    topics.extend(subscriptions.iter().flatten().cloned());
    // A push consumer that has stopped soon after its start has no offset in its retry topic, but will read it.
    if subscriptions.is_none() && topics.iter().any(|topic| was_pushed(&pops.core, group, topic)) {
        topics.insert(names::retry_topic(group));
    }
    topics.retain(|topic| super::is_consumed(pops, group, topic));
    topics.retain(|topic| {
        names::group_of_retry_topic(topic) == Some(group) || is_visible(retry_topics::origin(topic, group))
    });
    let mut state = GroupState::default();
    for topic in topics.iter().filter_map(|name| pops.core.topics.get(name)) {
        for queue_id in 0..topic.queue_count() {
            state.queues.push(of_queue(pops, group, &topic.config.topic_name, queue_id)?);
        }

        let filters = member_filters(&pops.core, group, &topic.config.topic_name);
        if !filters.is_empty() {
            state.filters.insert(topic.config.topic_name.clone(), filters);
        }
    }
    Ok(state)
}

fn member_filters(core: &Core, group: &str, topic: &str) -> Vec<MemberFilter> {
    let report = |filter: &Filter| MemberFilter { kind: filter.kind.clone(), expression: filter.expression.clone() };
    core.offsets.histories.get(group, topic).filters().iter().map(report).collect()
}

/// Whether the group's last members were push consumers that pulled the topic.
fn was_pushed(core: &Core, group: &str, topic: &str) -> bool {
    let history = core.offsets.histories.get(group, topic);
    history.is_push && history.mode == Some(ConsumeMode::Pull)
}

/// The group's position in one queue. May wait for the disk.
pub(crate) fn of_queue(pops: &Pops, group: &str, topic: &str, queue_id: i32) -> io::Result<QueueState> {
    let lag = lag::of_queue(pops, group, topic, queue_id)?;
    let mut state = QueueState::default();
    (state.topic, state.queue_id) = (topic.to_owned(), queue_id);
    (state.end, state.consumed, state.delivered) = (lag.end, lag.consumed, lag.delivered);
    state.mode = super::mode(pops, group, topic, queue_id);
    state.oldest = lag.end;
    let Some(queue) = &lag.queue else { return Ok(state) };
    let history = pops.core.offsets.histories.get(group, topic);
    let is_excluded = |view: &RecordView<'_>| {
        // A message may still be in flight under an earlier subscription.
        let mut filters = history.filters_at(queue_id, view.queue_offset, 0);
        filters.extend(history.filters());
        view.queue_offset >= lag.offset
            && subscription::matches(&filters, Properties(&view.properties())) == Match::None
    };
    let from = lag.oldest.max(queue.min_offset());
    let offsets = from..from.saturating_add(EXCLUDED_COUNT_MAX);
    state.oldest = reset::scan(&pops.core, queue, offsets, Wait::No, is_excluded)?.min(lag.end);
    let progress = pops.core.offsets.progress(group, topic, queue_id);
    let Some(progress) = progress else { return Ok(state) };
    pops.describe_keys(&progress, queue, &mut state)?;
    if let Popped::Unacked(unacked) = pops.popped(&progress, state.oldest) {
        state.delivered_ms = Some(unacked.pop_time_ms);
        if state.mode == Some(ConsumeMode::PopOrderly) {
            state.attempts = unacked.repeats.saturating_add(1);
        }
    }
    Ok(state)
}

/// Whether the message at this offset is the oldest one of its queue or of its key.
pub(crate) fn is_blocking(pops: &Pops, group: &str, queue: &QueueState, offset: i64) -> bool {
    if offset == queue.oldest {
        return offset < queue.end;
    }

    let progress = pops.core.offsets.progress(group, &queue.topic, queue.queue_id);
    queue.mode == Some(ConsumeMode::PopOrderly)
        && progress.is_some_and(|progress| pops.is_first_of_key(&progress, offset))
}

/// The record at an offset of this queue. May wait for the disk or the archive.
pub(crate) fn record(core: &Core, queue: &QueueState, offset: i64) -> io::Result<Bytes> {
    let QueueState { ref topic, queue_id, .. } = *queue;
    let unreadable = || io::Error::other(format!("cannot read offset {offset} of {topic} queue {queue_id}"));
    let queue = core.store.queue(topic, queue_id).ok_or_else(unreadable)?;
    core.store.record_of(&queue, offset, Wait::Yes)?.ok_or_else(unreadable)
}

/// Moves the group past a message that [`is_blocking`]. Returns whether its consumers learn of that at once: one that has
/// stopped pulling does not. May wait for the disk.
pub(crate) fn skip(pops: &Pops, group: &str, queue: &QueueState, offset: i64) -> io::Result<bool> {
    let QueueState { ref topic, queue_id, .. } = *queue;
    history::note_skip(pops, group, topic, queue_id, offset);

    let is_ordered_pop = queue.mode == Some(ConsumeMode::PopOrderly);
    let skip = if offset == queue.oldest { Skip::Oldest } else { Skip::Head };
    if is_ordered_pop
        && let Some(progress) = pops.core.offsets.progress(group, topic, queue_id)
        && pops.skip_in_order(&progress, offset, skip)?
    {
        return Ok(true);
    }
    if skip == Skip::Head {
        return Err(io::Error::other(format!("{group} was reset meanwhile; look at its blocked keys again")));
    }

    let is_pulling = reset::move_consumers(pops, group, topic, queue_id, offset + 1);
    pops.core.persister.changed(Table::Offsets);
    Ok(is_pulling || is_ordered_pop)
}
