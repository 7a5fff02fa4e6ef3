//! Where a message is, and what each group has done with it. [`copies`] finds its records through the index, and
//! [`readings`] compares them with the groups' offsets, histories and pops; [`lite_groups`] does so for lite topics. The
//! client combines the reports of all brokers. Everything here may wait for the disk.
//!
//! Layer: above `group_state`. It has no state of its own.

mod copies;
mod lite_groups;
mod readings;

use std::collections::BTreeSet;
use std::io;

use raptormq_protocol::header::MessageStateRequestHeader;
use raptormq_protocol::message::properties::name;
use raptormq_protocol::state::{CopyReport, FindRequest, GroupInfo, StoredCopy, WAITING_TOPICS, is_searched};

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

/// The copies with a key that the sender may read. The topics of the request must be sorted.
pub(crate) fn find(pops: &Pops, sender: &Sender, request: &FindRequest) -> io::Result<CopyReport> {
    let core = &*pops.core;
    let is_confirmed = |copy: &StoredCopy| core.store.confirmed().is_none_or(|end| copy.log_offset < end.value());
    let is_wanted = |copy: &StoredCopy| copy.is_in(&request.topics) && is_confirmed(copy);
    let mut search = Search::new(pops, sender, &is_wanted);
    let is_chosen = |topic: &str| match request.topics.as_slice() {
        [] => is_searched(topic),
        named => holds_copies(topic) || named.binary_search_by(|own| own.as_str().cmp(topic)).is_ok(),
    };
    let (from_ms, to_ms) = request.stored_ms;
    search.add(&topics(core, is_chosen), &request.key, from_ms..=to_ms)?;
    // The marker of a recall has no keys except the unique one.
    let timed = search.report.copies.iter().filter(|copy| copy.topic == TIMER_TOPIC);
    let ids: BTreeSet<String> = timed.filter_map(|copy| copy.property(name::UNIQ_KEY)).map(str::to_owned).collect();
    for id in ids {
        search.add(&[TIMER_TOPIC.to_owned()], &id, 0..=i64::MAX)?;
    }
    // A half message that was no longer open may have been committed after its topic was searched.
    let ended = search.report.copies.iter().filter(|copy| copy.is_open == Some(false));
    let origins: BTreeSet<String> = ended.map(|copy| copy.origin.clone()).collect();
    search.add(&Vec::from_iter(origins), &request.key, from_ms..=i64::MAX)?;
    Ok(search.report)
}

/// The copies of one message, and their state in the groups that the sender may see.
pub(crate) fn report(lite: &Lite, sender: &Sender, request: &MessageStateRequestHeader<'_>) -> io::Result<CopyReport> {
    let (core, pops, topic) = (&*lite.core, &*lite.pops, request.topic);
    let is_asked = |group: &str| request.group.is_none_or(|only| only == group);
    let is_wanted = |copy: &StoredCopy| copy.origin == topic && copy.audience.group().is_none_or(is_asked);
    let mut search = Search::new(pops, sender, &is_wanted);
    let mut readers = core.offsets.groups_of(topic);
    readers.extend(core.offsets.histories.groups_of(topic));
    readers.extend(pops.consumers.clients.groups_of(topic));
    let bound = lite_groups::of_parent(core, topic);
    readers.extend(bound.iter().cloned());
    readers.retain(|group| is_asked(group) && !names::is_system_group(group) && sender.can_see_group(core, group));
    let (lite_readers, mut readers): (BTreeSet<String>, BTreeSet<String>) =
        readers.into_iter().partition(|group| bound.contains(group));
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
            search.report.is_unindexed |= search.report.copies.len() > count && !search.report.is_truncated;
        }
        let unread = &mut search.report.copies[read_count..];
        if unread.is_empty() || round == ROUNDS_MAX {
            search.report.is_truncated |= !unread.is_empty();
            break;
        }
        Readings::new(pops, search.deadline).add(unread, &readers)?;
        lite_groups::add_readings(lite, unread, &lite_readers)?;
        (read_count, from_ms) = (search.report.copies.len(), started_ms - RECENT_MS);
    }
    let mut report = search.report;
    readers.extend(lite_readers);
    readers.extend(report.copies.iter().filter_map(|copy| copy.audience.group()).map(str::to_owned));
    for group in readers {
        let queue_id = report.copies.iter().find(|copy| copy.topic == topic).map_or(0, |copy| copy.queue_id);
        let mode = group_state::mode(pops, &group, topic, queue_id);
        let is_online = pops.consumers.clients.consumer_group(&group).is_some();
        report.groups.insert(group, GroupInfo { mode, is_online });
    }
    Ok(report)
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
