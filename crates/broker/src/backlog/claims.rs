//! Which messages each group still needs.
//!
//! | Of | A group needs the messages from |
//! |---|---|
//! | a topic that it reads | its offset, or its oldest open pop; not the [unwanted](super::unwanted) ones |
//! | a queue of such a topic in which it has no offset | the time from which it is [owed](subscriptions) messages |
//! | its retry topics | its offset, or else the first |
//! | its dead-letter topic | the first that is neither resent nor dismissed, whoever has read it |
//! | lite topics | its offset in each, unless the lite topic has expired |
//!
//! Deleted groups, tools, groups that only broadcast and the sessions of LMQs need nothing. Nor does anybody in the
//! broker's own topics, whose waiting messages are [pending](crate::pending), or in compacted topics. There, a
//! group's offset keeps only the tombstones after it.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::io;
use std::sync::Arc;

use raptormq_protocol::names::{DEAD_LETTER_PREFIX, RETRY_PREFIX, is_group_topic};
use raptormq_store::Queue;

use crate::consume::dead_letters::Handled;
use crate::consume::{start_offsets, subscriptions};
use crate::core::Core;
use crate::core::backlog::CompactedFloors;
use crate::lite::backlog::{Backlog, LiteClaim};
use crate::metadata::names;
use crate::metadata::offsets::GroupQueue;
use crate::pop::Pops;

/// The messages of a queue that a group has not consumed.
pub(super) struct Claim {
    pub(super) group: Arc<str>,
    pub(super) queue: Arc<Queue>,
    /// The first of them. It may be before the queue's minimum.
    pub(super) offset: i64,
    /// Whether the group has an offset in the queue.
    pub(super) is_stored: bool,
    /// The group had stopped reading the topic, and had missed messages, before this release first ran. Its messages are
    /// counted when they expire, but are not kept until it reads again.
    pub(super) is_lapsed: bool,
}

/// The claims of all groups. Those of groups that have consumed a whole queue are omitted.
#[derive(Default)]
pub(super) struct Claims {
    pub(super) of_queues: Vec<Claim>,
    pub(super) of_lite_topics: Vec<LiteClaim>,
    pub(super) compacted_floors: CompactedFloors,
}

/// Where the groups will start in the queues in which they have no offset. Each took a search.
#[derive(Default)]
pub(super) struct Starts(HashMap<StartKey, i64>);

/// The time from which messages are owed, the topic, the queue id and the queue's start offset.
type StartKey = (i64, String, i32, i64);

/// The lowest open pop, by topic, group and queue id.
type OpenPops = HashMap<(String, String, i32), i64>;

struct Collector<'a> {
    core: &'a Core,
    open_pops: OpenPops,
    claims: Vec<Claim>,
    /// Those of the last collection, and those that this one has needed.
    earlier_starts: Starts,
    starts: &'a mut Starts,
    /// The retry and dead-letter topics in which some group has offsets, each with that group.
    read_group_topics: HashSet<(String, String)>,
}

impl Claims {
    /// Waits for the disk. Fails with `WouldBlock` while the open pops are not known. The messages of lite topics are
    /// counted up to the log offset `counted_end`.
    pub(super) fn collect(pops: &Pops, starts: &mut Starts, counted_end: i64) -> io::Result<Claims> {
        let core = &*pops.core;

        // A group that stores its first offset meanwhile must be in one of the two lists, so this one comes first.
        let unstarted = subscriptions::all_unstarted(core);

        // A pop moves the offset before it is open, and its retry is stored before it is closed. So the offsets are read
        // before the open pops, and the ends of the queues last.
        let mut rows = Vec::new();
        core.offsets.for_each_listed(&core.groups, |group, topic, queues| {
            let offsets = Vec::from_iter(queues.iter().filter_map(|(id, progress)| Some((*id, progress.consumed()?))));
            if !offsets.is_empty() && has_counting_offsets(core, group, topic) {
                rows.push((Arc::<str>::from(group), topic.to_owned(), offsets));
            }
        });

        let mut collector = Collector {
            core,
            open_pops: open_pops(pops)?,
            claims: Vec::new(),
            earlier_starts: std::mem::take(starts),
            starts,
            read_group_topics: HashSet::new(),
        };
        let mut compacted_floors = CompactedFloors::new();
        for (group, topic, offsets) in rows {
            if core.store.is_compacted(&topic) {
                collector.lower_compacted(&mut compacted_floors, &group, &topic, &offsets);
            } else {
                collector.add_offsets(&group, &topic, &offsets)?;
            }
        }
        collector.add_subscriptions(unstarted)?;
        collector.add_group_topics()?;

        let of_lite_topics = Backlog::new(core).claims(&(core.store.log_min_offset()..counted_end))?;
        Ok(Claims { of_queues: collector.claims, of_lite_topics, compacted_floors })
    }
}

impl Collector<'_> {
    /// `offsets` are sorted by queue id.
    fn add_offsets(&mut self, group: &Arc<str>, topic: &str, offsets: &[(i32, i64)]) -> io::Result<()> {
        let core = self.core;
        if is_group_topic(topic) {
            self.read_group_topics.insert((topic.to_owned(), group.to_string()));
        }

        let queue_count = core.topics.get(topic).map_or(0, |topic| topic.queue_count());
        let first_claim = self.claims.len();
        for queue in core.store.queues_of(topic) {
            let stored = offsets.binary_search_by_key(&queue.queue_id, |(id, _)| *id).ok().map(|at| offsets[at].1);
            let offset = match stored {
                Some(stored) => self.with_open_pops(group, &queue, stored).max(queue.start_offset()),
                None if queue.queue_id < queue_count => {
                    self.first_owed(&queue, subscriptions::owed_since_ms(core, group, topic).unwrap_or(0))?
                }
                None => continue,
            };
            self.add(group, queue, offset, stored.is_some());
        }

        let is_missed = |claim: &Claim| claim.is_stored && claim.offset < claim.queue.min_offset();
        let has_missed = self.claims[first_claim..].iter().any(is_missed);
        // A group that reads has a subscription, except in its own topics.
        if has_missed && !is_group_topic(topic) && subscriptions::active(core, group, topic).is_none() {
            self.claims[first_claim..].iter_mut().for_each(|claim| claim.is_lapsed = true);
        }
        Ok(())
    }

    /// A group without an offset in a queue has no value that a tombstone would delete.
    fn lower_compacted(&self, floors: &mut CompactedFloors, group: &str, topic: &str, offsets: &[(i32, i64)]) {
        for &(queue_id, stored) in offsets {
            let Some(queue) = self.core.store.queue(topic, queue_id) else { continue };
            let offset = self.with_open_pops(group, &queue, stored);
            let floor = floors.entry((topic.to_owned(), queue_id)).or_insert(offset);
            *floor = offset.min(*floor);
        }
    }

    fn with_open_pops(&self, group: &str, queue: &Queue, offset: i64) -> i64 {
        if self.open_pops.is_empty() {
            return offset;
        }

        let open = self.open_pops.get(&(queue.topic.to_string(), group.to_owned(), queue.queue_id));
        open.map_or(offset, |open| offset.min(*open))
    }

    /// `unstarted` has the topics of each group in which it has no offset.
    fn add_subscriptions(&mut self, unstarted: BTreeMap<String, BTreeSet<String>>) -> io::Result<()> {
        let core = self.core;
        for (group, topics) in unstarted {
            let name = Arc::from(group.as_str());
            for topic in &topics {
                if core.store.is_compacted(topic) || has_dead_letters_of(topic, &group) {
                    continue;
                }

                let Some(subscription) = subscriptions::active(core, &group, topic) else { continue };
                for queue in core.store.queues_of(topic) {
                    let offset = self.first_owed(&queue, subscription.since_ms)?;
                    self.add(&name, queue, offset, false);
                }
            }
        }
        Ok(())
    }

    /// The first message of a queue that was stored at this time or later.
    fn first_owed(&mut self, queue: &Arc<Queue>, since_ms: i64) -> io::Result<i64> {
        let core = self.core;
        let first = first_readable(core, queue)?;
        // The start may be among the messages that are not copied yet.
        if since_ms == 0 || first >= queue.max_offset() || core.store.may_lack_backlog_of(&queue.topic) {
            return Ok(first);
        }

        let key = (since_ms, queue.topic.to_string(), queue.queue_id, queue.start_offset());
        let offset = match self.earlier_starts.0.get(&key) {
            Some(offset) => *offset,
            None => start_offsets::first_since(core, queue, since_ms)?,
        };
        if offset < queue.max_offset() {
            self.starts.0.insert(key, offset);
        }
        Ok(offset.max(first))
    }

    /// Adds the retries that their group has no offset for, and the open dead letters.
    fn add_group_topics(&mut self) -> io::Result<()> {
        let core = self.core;
        for queue in core.store.queues_of_topics(&is_group_topic) {
            let topic = &*queue.topic;
            if queue.min_offset() >= queue.max_offset() || core.topics.get(topic).is_none() {
                continue;
            }

            for group in owners(core, topic) {
                if !self.read_group_topics.contains(&(topic.to_owned(), group.to_owned())) {
                    let offset = Handled::of(core, &queue).first_open(first_readable(core, &queue)?);
                    self.add(&Arc::from(group), Arc::clone(&queue), offset, false);
                }
            }
        }
        Ok(())
    }

    fn add(&mut self, group: &Arc<str>, queue: Arc<Queue>, offset: i64, is_stored: bool) {
        if offset >= queue.max_offset() {
            return;
        }

        let position = GroupQueue { group, topic: &queue.topic, queue_id: queue.queue_id };
        let offset = self.core.offsets.histories.after_unwanted(position, offset);
        if offset < queue.max_offset() {
            self.claims.push(Claim { group: Arc::clone(group), queue, offset, is_stored, is_lapsed: false });
        }
    }
}

/// The offset of a queue's first message that can be read now. Waits for the disk, but not for a bucket.
pub(super) fn first_readable(core: &Core, queue: &Queue) -> io::Result<i64> {
    let min = queue.min_offset();
    // The minimum follows a deleted file only after a moment. Before a hole, a side log has messages too.
    let may_be_outdated = !core.store.has_archive() && min == queue.local_min_offset();
    if may_be_outdated { core.store.kept_from(queue) } else { Ok(min) }
}

fn may_claim(core: &Core, group: &str, topic: &str) -> bool {
    !core.store.is_compacted(topic) && has_counting_offsets(core, group, topic)
}

/// Whether the group's offsets in a topic, if it has any, show what it has yet to consume.
fn has_counting_offsets(core: &Core, group: &str, topic: &str) -> bool {
    // Offsets outlive their group.
    if core.groups.stored(group).is_none() || core.topics.get(topic).is_none() || has_dead_letters_of(topic, group) {
        return false;
    }
    if topic.starts_with(RETRY_PREFIX) {
        return !names::is_system_group(group) && !names::is_lmq(group);
    }
    subscriptions::is_tracked(core, group, topic) && !subscriptions::is_broadcasting(core, group, topic)
}

/// A group needs its own dead letters by their marks, not by an offset: reading one does not handle it.
fn has_dead_letters_of(topic: &str, group: &str) -> bool {
    topic.strip_prefix(DEAD_LETTER_PREFIX) == Some(group)
}

/// Whether a group has no offset that counts in a queue, and needs its messages all the same.
pub(super) fn needs_without_offset(core: &Core, group: &str, queue: &Queue) -> bool {
    let topic = &*queue.topic;
    if has_dead_letters_of(topic, group) {
        return !owners(core, topic).is_empty();
    }
    if core.offsets.get(group, topic, queue.queue_id).is_some() {
        return false;
    }
    if core.offsets.has_any(group, topic) {
        return may_claim(core, group, topic);
    }
    subscriptions::active(core, group, topic).is_some() || owners(core, topic).contains(&group)
}

/// The groups that still need the message at an offset. Waits for the disk.
pub(super) fn groups_needing(core: &Core, queue: &Arc<Queue>, offset: i64) -> io::Result<Vec<String>> {
    let topic = &*queue.topic;
    let mut groups = core.offsets.groups_of(topic);
    groups.extend(subscriptions::groups_of(core, topic));
    groups.extend(owners(core, topic).into_iter().map(str::to_owned));

    let mut needing = Vec::new();
    for group in groups {
        let first = match core.offsets.get(&group, topic, queue.queue_id) {
            Some(consumed) if may_claim(core, &group, topic) => consumed,
            _ if !needs_without_offset(core, &group, queue) => continue,
            _ if has_dead_letters_of(topic, &group) => Handled::of(core, queue).first_open(offset),
            _ => match subscriptions::owed_since_ms(core, &group, topic) {
                Some(since_ms) => start_offsets::first_since(core, queue, since_ms)?,
                None => offset,
            },
        };
        if first <= offset {
            needing.push(group);
        }
    }
    Ok(needing)
}

/// The groups whose retry or dead-letter topic this may be. The name of a pop's retry topic can be ambiguous.
fn owners<'t>(core: &Core, topic: &'t str) -> Vec<&'t str> {
    let exists = |group: &&str| core.groups.stored(group).is_some() && !names::is_system_group(group);
    if let Some(group) = topic.strip_prefix(DEAD_LETTER_PREFIX) {
        return Vec::from_iter(Some(group).filter(exists));
    }

    let Some(name) = topic.strip_prefix(RETRY_PREFIX) else { return Vec::new() };
    let separators = name.match_indices(['_', '+']).filter(|(at, _)| core.topics.get(&name[at + 1..]).is_some());
    separators.map(|(at, _)| &name[..at]).chain([name]).filter(exists).collect()
}

fn open_pops(pops: &Pops) -> io::Result<OpenPops> {
    pops.find_earlier()?;

    let mut open = OpenPops::new();
    pops.for_each_open(|topic, group, queue_id, offset| {
        let lowest = open.entry((topic.to_owned(), group.to_owned(), queue_id)).or_insert(offset);
        *lowest = offset.min(*lowest);
    });
    Ok(open)
}
