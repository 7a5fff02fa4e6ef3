//! Moves messages out of the pop retry topics that their group no longer reads.
//!
//! That happens when the group pulls their topic again, and with V1 names when `retrieveMessageFromPopRetryTopicV1` is
//! turned off. Retries keep arriving there until the last pop's invisible time has ended. [`pull_retries`] moves messages
//! the other way, but never while a member pulls.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use raptormq_protocol::message::properties::{self, Properties, name};
use raptormq_protocol::message::record::RecordView;
use raptormq_store::{NewMessage, Queue, Slot, Staging};

use super::record::PopId;
use super::{PopTerm, pull_retries, retry, worker};
use crate::consume::reader::purged_retries;
use crate::core::Core;
use crate::deferred::redelivery;
use crate::metadata::names;
use crate::metadata::retry_topics::{self, V1, V2};

/// The interval between searches for such topics.
const SEARCH_INTERVAL_MS: u64 = 10_000;

#[derive(Default)]
pub(super) struct StrandedRetries {
    searched_ms: i64,
    /// The groups that have popped since the last search. Only recorded while V1 names are not read.
    poppers: BTreeSet<Box<str>>,
    /// The groups and pop retry topics that may have messages to move.
    found: BTreeMap<(String, String), Destination>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Destination {
    PullRetries,
    PopRetriesV2,
}

impl StrandedRetries {
    /// Runs one round, like [`pull_retries::move_all`].
    pub(super) fn move_all(&mut self, pops: &PopTerm, poppers: &[Box<str>], log_end: &mut i64) -> Result<(), String> {
        let core = &*pops.core;
        if !retry::reads_v1(&core.settings().broker) {
            self.poppers.extend(poppers.iter().cloned());
        }
        if core.now_ms().abs_diff(self.searched_ms) >= SEARCH_INTERVAL_MS {
            self.searched_ms = core.now_ms();
            self.search(pops);
        }

        // A topic that has nothing left to move is dropped until the next search.
        let mut outcome = Ok(());
        self.found.retain(|(group, name), to| {
            let mut has_moved = false;
            for queue in core.store.queues_of(name) {
                match move_queue(pops, group, &queue, *to, log_end) {
                    Ok(count) => has_moved |= count > 0,
                    Err(reason) => outcome = Err(reason),
                }
            }
            has_moved
        });
        outcome
    }

    fn search(&mut self, pops: &PopTerm) {
        self.found.clear();
        self.search_v1_topics(&pops.core);
        self.search_pulling_groups(pops);
    }

    /// Finds the V1 retry topics of the groups that have popped without reading them.
    fn search_v1_topics(&mut self, core: &Core) {
        for group in std::mem::take(&mut self.poppers) {
            let is_v1 = |name: &String| retry_topics::kind_of(name) == V1 && retry_topics::origin(name, &group) != name;
            for name in core.offsets.topics_of(&group).into_iter().filter(is_v1) {
                self.found.insert((group.to_string(), name), Destination::PopRetriesV2);
            }
        }
    }

    /// Finds the pop retry topics of the groups that pull their topic again.
    fn search_pulling_groups(&mut self, pops: &PopTerm) {
        let core = &*pops.core;
        for (group, members) in pops.consumers.clients.all_consumers() {
            let pull_retries = names::retry_topic(&group);
            if members.subscription(&pull_retries).is_none() || core.topics.get(&pull_retries).is_none() {
                continue;
            }

            for subscription in members.subscriptions() {
                let topic = subscription.data.topic.as_str();
                for name in [V1, V2].map(|kind| retry_topics::topic(kind, &group, topic)) {
                    // A Java consumer that is switched while it runs subscribes to the pop retry topic by itself.
                    let is_unread = core.offsets.has_any(&group, &name) && members.subscription(&name).is_none();
                    if is_unread && only_pulls(core, &group, topic) {
                        self.found.insert((group.to_string(), name), Destination::PullRetries);
                    }
                }
            }
        }
    }
}

/// Whether the group has pulled the topic at this broker, and has popped none of its queues since.
fn only_pulls(core: &Core, group: &str, topic: &str) -> bool {
    let count = core.topics.get(topic).map_or(0, |topic| topic.config.read_queue_nums);
    let mut is_pulled = false;
    let mut is_popped = false;
    core.offsets.for_each_of(group, topic, |queue_id, progress| {
        if queue_id < count {
            is_pulled |= progress.pulled_max().is_some();
            is_popped |= progress.is_popped();
        }
    });
    is_pulled && !is_popped
}

/// Moves some of the group's unread messages, and returns how many it has passed.
fn move_queue(
    pops: &PopTerm,
    group: &str,
    queue: &Arc<Queue>,
    to: Destination,
    log_end: &mut i64,
) -> Result<usize, String> {
    let core = &*pops.core;
    // Without an offset, the queue may be that of another group whose names yield the same retry topic.
    let has_unread = core.offsets.get(group, &queue.topic, queue.queue_id).is_some_and(|at| at < queue.max_offset());
    if !has_unread {
        return Ok(0);
    }
    // The setting may have changed since the search.
    if to == Destination::PopRetriesV2 && retry::reads_v1(&core.settings().broker) {
        return Ok(0);
    }

    let cursor = pops.cursor(&core.offsets, group, &queue.topic, queue.queue_id);
    // A purge deletes the queue before the offsets, so the cursor may already be that of the queue's successor.
    if queue.is_deleted() {
        return Ok(0);
    }

    let Some(from) = cursor.with(|state| state.next) else { return Ok(0) };
    let first = from.max(queue.min_offset());
    let end = core.store.visible_end(queue).map_err(|error| error.to_string())?;

    let passed = pull_retries::read(core, queue, first..end)?;
    let mut staging = core.store.staging().for_stored();
    let mut slots = Vec::new();
    for record in passed.iter().filter_map(|step| step.record.as_ref()) {
        slots.extend(stage(pops, &mut staging, (group, queue), record, to)?);
    }
    if !slots.is_empty() {
        worker::append(pops, &mut staging, &slots)?;
        *log_end = core.store.log_max_offset();
    }

    cursor.with(|state| {
        // A reset or a consumer may have moved the cursor in the meantime.
        if state.next == Some(from) {
            state.move_to(passed.last().map_or(first, |step| step.next_offset));
        }
    });
    Ok(passed.len())
}

/// Stages a message of the queue `source`, unless it is known to be another group's.
fn stage(
    pops: &PopTerm,
    staging: &mut Staging,
    (group, source): (&str, &Queue),
    record: &[u8],
    to: Destination,
) -> Result<Option<Slot>, String> {
    let core = &*pops.core;
    let view = RecordView::parse(record).map_err(|error| error.to_string())?;
    if purged_retries::is_purged(core, group, &view) {
        return Ok(None);
    }

    let text = view.properties();
    if !may_be_of_group(group, Properties(&text)) {
        return Ok(None);
    }

    let topic = retry_topics::origin(&source.topic, group);
    if to == Destination::PopRetriesV2 {
        let id = PopId {
            topic: topic.to_owned(),
            group: group.to_owned(),
            queue_id: source.queue_id,
            start_offset: 0,
            pop_time_ms: core.now_ms(),
        };
        return retry::stage(pops, staging, &id, &view, false).map(Some);
    }

    let queue = redelivery::destination(core, &names::retry_topic(group), 0).ok_or("the retry topic was deleted")?;
    let named = properties::changed(&text, &[(name::RETRY_TOPIC, Some(topic))]);
    let mut put = |text: &str| staging.put(&queue, &NewMessage::again(&view, &[text]));
    // If the properties become too long, the consumer gets the message under the name of the retry topic.
    let slot = put(&named).or_else(|_| put(&text)).map_err(|error| error.to_string())?;
    Ok(Some(slot))
}

/// Whether a message with these properties may be a pop retry of the group.
fn may_be_of_group(group: &str, message_properties: Properties<'_>) -> bool {
    if let Some(owner) = message_properties.get(name::ORIGIN_GROUP) {
        return owner == group;
    }

    // Only the retries of a pulling group name their topic and were never popped.
    let was_popped = message_properties.get(name::FIRST_POP_TIME).is_some();
    let names_topic = message_properties.get(name::RETRY_TOPIC).is_some();
    was_popped || !names_topic
}
