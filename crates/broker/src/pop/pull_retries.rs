//! Moves messages from a group's pull retry topic to its pop retry topics, while it pops and none of its members pulls.
//!
//! Messages end up there when a group changes from a remoting client to a gRPC one, or when a tool resends a dead
//! letter. A pop cannot serve them in place: the topic holds retries of all the group's topics, and no receipt handle
//! can name it.
//!
//! A group may pop one topic and pull another. Retries of a topic that it does not pop stay for the pulling consumer,
//! which may only be restarting. When a later retry is moved, they are appended to their queue again.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use bytes::Bytes;
use foldhash::quality::RandomState;
use raptormq_protocol::message::properties::{self, Properties, name};
use raptormq_protocol::message::record::RecordView;
use raptormq_store::{NewMessage, Queue, Slot, Staging, Wait, is_archive_error};

use super::record::PopId;
use super::{PopTerm, retry, worker};
use crate::base::location::after_missing;
use crate::consume::long_polling::SUSPEND_MAX;
use crate::consume::reader::purged_retries;
use crate::consume::reader::shared_retries::is_of_other_group;
use crate::core::Core;
use crate::metadata::{names, retry_topics};

/// The maximum messages and bytes that one round searches in a queue. The same limits apply to moving them.
const ROUND_COUNT_MAX: usize = 1024;
const ROUND_BYTES_MAX: usize = 4 << 20;

/// The groups that pop, and the time until which their pops wait. Each round drops the groups that have stopped,
/// which bounds the table.
#[derive(Default)]
pub(super) struct Poppers(papaya::HashMap<Box<str>, AtomicI64, RandomState>);

impl Poppers {
    /// Records that a pop of the group runs or waits until `until_ms`. The group must have its offsets in the topic,
    /// or its retries would become [dead letters](Destination::DeadLetters).
    pub(super) fn note(&self, group: &str, until_ms: i64) {
        let groups = self.0.pin();
        let known = groups.get(group).unwrap_or_else(|| groups.get_or_insert(group.into(), AtomicI64::new(until_ms)));
        known.fetch_max(until_ms, Ordering::Relaxed);
    }

    /// Returns the groups that have popped since the last call, or are still waiting.
    pub(super) fn take(&self, now_ms: i64) -> Vec<Box<str>> {
        let groups = self.0.pin();
        let all = groups.keys().cloned().collect();

        // The upper limit is for a clock that was set back.
        let waiting = now_ms + 1..=now_ms + SUSPEND_MAX.as_millis() as i64;
        groups.retain(|_, until_ms| waiting.contains(&until_ms.load(Ordering::Relaxed)));
        all
    }
}

/// Runs one round. `log_end` is advanced to the offset up to which the log must be durable before the new offsets are
/// stored. A queue that fails does not hold up the others.
pub(super) fn move_all(pops: &PopTerm, poppers: &[Box<str>], log_end: &mut i64) -> Result<(), String> {
    let mut outcome = Ok(());
    for group in poppers {
        let name = names::retry_topic(group);
        let Some(topic) = pops.core.topics.get(&name).filter(|topic| topic.is_readable()) else { continue };
        let is_pulled =
            pops.consumers.clients.consumer_group(group).is_some_and(|members| members.subscription(&name).is_some());
        if is_pulled {
            continue;
        }

        for queue_id in 0..topic.queue_count() {
            let Some(queue) = pops.core.store.queue(&name, queue_id) else { continue };
            // A group's subscriptions are those of its last heartbeat. A long poll shows an older member that still
            // pulls.
            if queue.holds.load(Ordering::Relaxed) != 0 {
                continue;
            }
            if let Err(reason) = move_queue(pops, group, &queue, log_end) {
                outcome = Err(reason);
            }
        }
    }
    outcome
}

fn move_queue(pops: &PopTerm, group: &str, queue: &Arc<Queue>, log_end: &mut i64) -> Result<(), String> {
    let core = &*pops.core;
    let stored = core.offsets.get(group, &queue.topic, queue.queue_id).unwrap_or(0);
    if stored.max(queue.min_offset()) >= queue.max_offset() {
        return Ok(());
    }

    let cursor = pops.cursor(&core.offsets, group, &queue.topic, queue.queue_id);
    // A purge deletes the queue before the offsets, so the cursor may already be that of the queue's successor.
    if queue.is_deleted() {
        return Ok(());
    }

    cursor.begin(&core.offsets, 0, core.now_ms());
    let Some(from) = cursor.with(|state| state.next) else { return Ok(()) };
    let first = from.max(queue.min_offset());

    let mut search = cursor.with(|state| state.search.take()).unwrap_or_default();
    let end = search.advance(pops, group, queue, first)?;
    cursor.with(|state| state.search = Some(search));

    let passed = read(core, queue, first..end)?;
    let mut staging = core.store.staging().for_stored();
    let mut slots = Vec::new();
    for record in passed.iter().filter_map(|step| step.record.as_ref()) {
        slots.extend(stage(pops, &mut staging, group, queue, record)?);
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
    Ok(())
}

/// The progress of the search for retries to move, so that those that stay are not read in every round.
#[derive(Default)]
pub(super) struct Search {
    /// The first offset that was not read.
    end: i64,
    /// The offset after the last retry that must be moved.
    move_end: i64,
    /// The original topics of the retries that stay in this queue. The group has offsets in each.
    pulled_topics: BTreeSet<String>,
}

impl Search {
    /// Continues the search for one round, and returns the offset up to which retries must be moved.
    fn advance(&mut self, pops: &PopTerm, group: &str, queue: &Arc<Queue>, first: i64) -> Result<i64, String> {
        let still_stays = |topic: &String| Destination::of_topic(&pops.core, group, topic) == Destination::SameQueue;
        if !self.pulled_topics.iter().all(still_stays) {
            *self = Search::default();
        }
        self.end = self.end.max(first);

        let visible_end = pops.core.store.visible_end(queue).map_err(|error| error.to_string())?;
        for Step { record, next_offset } in read(&pops.core, queue, self.end..visible_end)? {
            self.end = next_offset;
            let view = record.as_deref().and_then(|record| RecordView::parse(record).ok());
            let text = view.as_ref().map(RecordView::properties).unwrap_or_default();
            if let Some((topic, Destination::SameQueue)) = Destination::of(pops, group, &text) {
                self.pulled_topics.insert(topic.to_owned());
            } else {
                self.move_end = self.end;
            }
        }
        Ok(self.move_end)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Destination {
    PopRetries,
    /// The group consumes the topic, and has not popped it.
    SameQueue,
    /// The group does not consume the topic at this broker, so no pop would ever get the retry.
    DeadLetters,
}

impl Destination {
    /// The original topic of a message with these properties, and where it goes. `None` if it is not the group's.
    fn of<'a>(pops: &PopTerm, group: &str, text: &'a str) -> Option<(&'a str, Destination)> {
        let topic = Properties(text).get(name::RETRY_TOPIC);
        // The message may be another group's: the pull retry topic of group `a_b` is also the pop retry topic of group
        // `a` for topic `b`.
        let is_pop_retry = topic.is_none() && Properties(text).get(name::FIRST_POP_TIME).is_some();
        if is_pop_retry || is_of_other_group(&pops.core, group, &names::retry_topic(group), Properties(text)) {
            return None;
        }

        // A resent dead letter of a pop names the pop retry topic instead of the original topic.
        let topic = retry_topics::origin(topic.unwrap_or_default(), group);
        Some((topic, Destination::of_topic(&pops.core, group, topic)))
    }

    fn of_topic(core: &Core, group: &str, topic: &str) -> Destination {
        let mut is_popped = false;
        core.offsets.for_each_of(group, topic, |_, progress| is_popped |= progress.is_popped());

        if retry_topics::kind_of(topic) != 0 || !core.offsets.has_any(group, topic) {
            Destination::DeadLetters
        } else if !is_popped {
            Destination::SameQueue
        } else if names::check_topic(&retry_topics::topic(retry_topics::V1, group, topic)).is_ok() {
            Destination::PopRetries
        } else {
            Destination::DeadLetters
        }
    }
}

/// One record of a queue, or adjacent offsets that have none.
pub(super) struct Step {
    pub(super) record: Option<Bytes>,
    pub(super) next_offset: i64,
}

/// The first records of the range, up to the limits of a round. They end before an archived one that is not in memory,
/// which a later round reads.
pub(super) fn read(core: &Core, queue: &Arc<Queue>, range: Range<i64>) -> Result<Vec<Step>, String> {
    let mut steps = Vec::new();
    let mut bytes = 0;
    let mut offset = range.start;
    while offset < range.end.min(queue.max_offset()) && steps.len() < ROUND_COUNT_MAX && bytes < ROUND_BYTES_MAX {
        let record = match core.store.record_of(queue, offset, Wait::No) {
            Ok(record) => record,
            Err(error) if is_archive_error(&error) => break,
            Err(error) => return Err(error.to_string()),
        };

        let next_offset = if record.is_some() { offset + 1 } else { after_missing(&core.store, queue, offset) };
        if record.is_none() && next_offset == offset + 1 && offset >= queue.min_offset() {
            tracing::warn!(?queue, offset, "skipping a retry that cannot be read");
        }

        bytes += record.as_ref().map_or(0, Bytes::len);
        steps.push(Step { record, next_offset });
        offset = next_offset;
    }
    Ok(steps)
}

/// Stages a message of the queue `source` for its [`Destination`].
fn stage(
    pops: &PopTerm,
    staging: &mut Staging,
    group: &str,
    source: &Arc<Queue>,
    record: &[u8],
) -> Result<Option<Slot>, String> {
    let core = &*pops.core;
    let view = RecordView::parse(record).map_err(|error| error.to_string())?;
    if purged_retries::is_purged(core, group, &view) {
        return Ok(None);
    }

    let text = view.properties();
    let queue = match Destination::of(pops, group, &text) {
        None => return Ok(None),
        Some((topic, Destination::PopRetries)) => {
            let topic = topic.to_owned();
            let group = group.to_owned();
            let id = PopId { topic, group, queue_id: 0, start_offset: 0, pop_time_ms: core.now_ms() };
            // The failed attempt was counted when the message was sent back.
            return retry::stage(pops, staging, &id, &view, false).map(Some);
        }
        Some((_, Destination::SameQueue)) => Arc::clone(source),
        Some((topic, Destination::DeadLetters)) => {
            let dead_letters = names::dead_letter_topic(group);
            core.group_topic(&dead_letters, 1, 0).map_err(|failure| failure.remark.to_string())?;
            let queue = core.queue_for_redelivery(&dead_letters, 0).ok_or("the dead-letter topic cannot be created")?;
            tracing::warn!(
                group,
                topic,
                "moving a retry to the dead-letter queue: the group does not consume its topic on this broker"
            );
            pops.stats.events.dead_letter(core, group, view.topic, &text);
            queue
        }
    };

    let text = properties::changed(&text, &[(name::DELAY, None)]);
    let slot = staging.put(&queue, &NewMessage::again(&view, &[&text])).map_err(|error| error.to_string())?;
    Ok(Some(slot))
}
