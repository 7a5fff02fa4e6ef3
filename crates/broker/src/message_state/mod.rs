//! Where a message is, and what each group has done with it. [`copies`] finds its records through the index, and
//! [`readings`] compares them with the groups' offsets, histories and pops. [`lite_groups`], [`lmqs`] and
//! [`compacted`] have what differs for those topics. The client combines the reports of all brokers. Everything here may
//! wait for the disk.
//!
//! Layer: above `group_state`. It has no state of its own.

mod compacted;
mod copies;
mod lite_groups;
mod lmqs;
mod readings;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Instant;

use raptormq_protocol::collections::CollectTree;
use raptormq_protocol::header::MessageStateRequestHeader;
use raptormq_protocol::message::properties::name;
use raptormq_protocol::state::{
    ConsumeMode, CopyReport, FindRequest, GroupInfo, StoredCopy, WAITING_TOPICS, is_searched,
};

use self::copies::Search;
use self::readings::Readings;
use crate::access::sender::Sender;
use crate::core::Core;
use crate::group_state;
use crate::lite::Lite;
use crate::metadata::names::{self, TIMER_TOPIC};
use crate::pop::Pops;

/// How often the search for a message's copies is repeated while new ones appear, and how far back it then looks.
const ROUNDS_MAX: usize = 4;
const RECENT_MS: i64 = 60_000;

/// The response to FIND_MESSAGES.
#[derive(serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct FindResponse {
    #[serde(flatten)]
    report: CopyReport,
    /// Tells the client that compacted logs were searched too.
    covers_compacted: bool,
}

/// The copies with a key that the sender may read. The topics of the request must be sorted.
pub(crate) fn find(pops: &Pops, sender: &Sender, request: &FindRequest) -> io::Result<FindResponse> {
    let core = &*pops.core;
    let is_confirmed = |copy: &StoredCopy| core.store.confirmed().is_none_or(|end| copy.log_offset < end.value());
    let is_named = |topic: &str| request.topics.binary_search_by(|own| own.as_str().cmp(topic)).is_ok();
    let is_in_lmq = |copy: &StoredCopy| lmqs::places(copy).any(|(lmq, _)| is_named(lmq));
    let is_wanted = |copy: &StoredCopy| (copy.is_in(&request.topics) || is_in_lmq(copy)) && is_confirmed(copy);
    let mut search = Search::new(pops, sender, &is_wanted);
    // The messages of an LMQ may have been sent to any topic.
    let is_wide = request.topics.is_empty() || request.topics.iter().any(|topic| names::is_lmq(topic));
    let is_chosen = |topic: &str| (is_wide && is_searched(topic)) || holds_copies(topic) || is_named(topic);
    let (from_ms, to_ms) = request.stored_ms;
    search.add(&topics(core, is_chosen), &request.key, from_ms..=to_ms)?;
    // The marker of a recall has no keys except the unique one.
    let timed = search.report.copies.iter().filter(|copy| copy.topic == TIMER_TOPIC);
    let ids: BTreeSet<String> =
        timed.filter_map(|copy| copy.property(name::UNIQ_KEY)).map(str::to_owned).collect_tree();
    for id in ids {
        search.add(&[TIMER_TOPIC.to_owned()], &id, 0..=i64::MAX)?;
    }
    // A half message that was no longer open may have been committed after its topic was searched.
    let ended = search.report.copies.iter().filter(|copy| copy.is_open == Some(false));
    let origins: BTreeSet<String> = ended.map(|copy| copy.origin.clone()).collect_tree();
    search.add(&Vec::from_iter(origins), &request.key, from_ms..=i64::MAX)?;
    // Last, because it may take all the remaining time.
    search.add_side_logs(is_chosen, &request.key, from_ms..=to_ms)?;
    lmqs::join_retries(&mut search.report.copies);
    Ok(FindResponse { report: search.report, covers_compacted: true })
}

/// The copies of one message, and their state in the groups that the sender may see.
pub(crate) fn report(lite: &Lite, sender: &Sender, request: &MessageStateRequestHeader<'_>) -> io::Result<CopyReport> {
    let (core, pops, topic) = (&*lite.core, &*lite.pops, request.topic);
    let is_asked = |group: &str| request.group.is_none_or(|only| only == group);
    let is_wanted = |copy: &StoredCopy| match copy.audience.group() {
        Some(group) => is_asked(group) && (copy.origin == topic || names::is_lmq(&copy.origin)),
        None => copy.origin == topic,
    };
    let mut search = Search::new(pops, sender, &is_wanted);
    let is_shown =
        |group: &String| is_asked(group) && !names::is_system_group(group) && sender.can_see_group(core, group);
    let readers_of = |topic: &str| -> BTreeSet<String> { groups_of(pops, topic).filter(is_shown).collect_tree() };
    let lite_readers: BTreeSet<String> =
        lite_groups::of_parent(core, topic).into_iter().filter(is_shown).collect_tree();
    let (mut readers, mut lmq_readers) = (&readers_of(topic) - &lite_readers, BTreeMap::new());
    // A group is done with a copy only after its retry is stored. So copies are searched again after they were read.
    let (mut read_count, mut from_ms, started_ms) = (0, 0, core.now_ms());
    for round in 0.. {
        if let Some(id) = request.unique_key {
            search.add(&topics(core, |other| other == topic || holds_copies(other)), id, from_ms..=i64::MAX)?;
        }
        if let Some(log_offset) = request.log_offset.filter(|_| round == 0) {
            let count = search.report.copies.len();
            search.add_record(log_offset, |_| true)?;
            // An index that lacks this copy, because it was deleted or turned on later, may lack others.
            let is_missing =
                search.report.copies.get(count).is_some_and(|copy| !compacted::has_outlived_log(&core.store, copy));
            search.report.is_unindexed |= is_missing && !search.report.is_truncated;
        }
        let unread = &mut search.report.copies[read_count..];
        if unread.is_empty() || round == ROUNDS_MAX {
            search.report.is_truncated |= !unread.is_empty();
            break;
        }
        let (readings, deadline) = (Readings::new(pops, search.deadline), search.deadline);
        readings.add(unread, &readers)?;
        lite_groups::add_readings(lite, unread, &lite_readers)?;
        for copy in unread {
            // A message can name thousands of LMQs.
            let readers_of = |lmq: &str| match Instant::now() < deadline && sender.can_read(core, lmq) {
                true => readers_of(lmq),
                false => BTreeSet::new(),
            };
            lmq_readers.extend(lmqs::add_readings(&core.store, &readings, copy, readers_of)?);
            compacted::note_removal(&core.store, copy);
        }
        (read_count, from_ms) = (search.report.copies.len(), started_ms - RECENT_MS);
    }
    let mut report = search.report;
    lmqs::join_retries(&mut report.copies);
    readers.extend(lite_readers.iter().chain(lmq_readers.keys()).cloned());
    readers.extend(report.copies.iter().filter_map(|copy| copy.audience.group()).map(str::to_owned));
    for group in readers {
        let queue_id = report.copies.iter().find(|copy| copy.topic == topic).map_or(0, |copy| copy.queue_id);
        let mode = match lmq_readers.get(&group) {
            Some(lmq) => group_state::mode(pops, &group, lmq, 0),
            None if lite_readers.contains(&group) => Some(ConsumeMode::PopOrderly),
            None => group_state::mode(pops, &group, topic, queue_id),
        };
        let is_online = pops.consumers.clients.consumer_group(&group).is_some();
        report.groups.insert(group, GroupInfo { mode, is_online });
    }
    Ok(report)
}

/// The groups that have read a topic or subscribe to it. Some appear more than once.
fn groups_of(pops: &Pops, topic: &str) -> impl Iterator<Item = String> {
    let (offsets, clients) = (&pops.core.offsets, &pops.consumers.clients);
    let readers = offsets.groups_of(topic).into_iter().chain(offsets.histories.groups_of(topic));
    readers.chain(clients.groups_of(topic)).chain(crate::consume::subscriptions::groups_of(&pops.core, topic))
}

/// Whether a topic stores copies of other topics' messages.
fn holds_copies(topic: &str) -> bool {
    names::is_group_topic(topic) || WAITING_TOPICS.contains(&topic)
}

/// The chosen topics that have messages. Those with original messages come first, in case the search ends early.
fn topics(core: &Core, is_chosen: impl Fn(&str) -> bool) -> Vec<String> {
    let queues = core.store.queues();
    let filled = queues.iter().filter(|queue| queue.max_offset() > queue.min_offset() && is_chosen(&queue.topic));
    let names: BTreeSet<(bool, &str)> =
        filled.map(|queue| (names::is_group_topic(&queue.topic), &*queue.topic)).collect();
    names.into_iter().map(|(_, topic)| topic.to_owned()).collect()
}
