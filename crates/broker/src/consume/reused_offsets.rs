//! Moves running consumers back when a master may lack messages that they have read.
//!
//! After a power loss, a restore or a promotion by hand, new messages get the offsets of the lost ones. A consumer that
//! pulls keeps its position in memory, so correcting the stored offset would not stop it from skipping them.
//!
//! A failover between regions also loses the retries that such a consumer has requested. It then goes back to its group's
//! stored offset, even if the queue has lost nothing.
//!
//! Often nothing was lost, but the broker cannot know that: a restored snapshot looks like a killed process. So it moves
//! a consumer only if nothing in this term explains its position.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use raptormq_protocol::heartbeat::MessageModel;
use raptormq_protocol::{HOUR_MS, pull_flag};
use raptormq_remoting::Connection;

use super::Consumers;
use super::pull::Pull;
use crate::core::Core;
use crate::metadata::names;
use crate::metadata::offsets::GroupQueue;

/// Running consumers return within this time. One that is ahead later has probably sought that offset.
const RETURN_MS_MAX: i64 = 600_000;
/// After a failover between regions, consumers may stay with the other side, or be cut off, for this long.
const LATE_RETURN_MS_MAX: i64 = 24 * HOUR_MS;
/// Once this many requests are remembered, no further consumer is moved.
const SEEN_MAX: usize = 1 << 20;

/// Where the queues ended when the term began, and who has read them since.
#[derive(Default)]
pub(crate) struct ReusedOffsets {
    state: Mutex<State>,
    /// Changed while `state` is locked.
    is_watching: AtomicBool,
}

/// The tables hold the hashes of [`Key`]s.
#[derive(Default)]
struct State {
    ends: HashMap<u64, i64>,
    /// The offsets that the groups had when the term began.
    stored: HashMap<u64, i64>,
    /// The term began with a failover between regions.
    has_failed_over: bool,
    seen: HashSet<u64>,
    /// The greatest offset from which each group was moved. If there is any, messages were probably lost.
    moved_from: HashMap<u64, i64>,
    /// The offsets that each group has committed without reading the queue in this term, until a member is moved from one.
    stale_commits: HashMap<u64, RangeInclusive<i64>>,
    /// From this time on, a consumer is moved only if its group has not read that far in this term.
    late_ms: i64,
    until_ms: i64,
}

#[derive(Hash)]
enum Key<'a> {
    Queue { topic: &'a str, queue_id: i32 },
    Group { group: &'a str, topic: &'a str, queue_id: i32 },
    Member { group_key: u64, connection_id: u64 },
    Query { group_key: u64, connection_id: u64 },
    FormerOwner { group_key: u64 },
    Client { group_key: u64, client_id: &'a str },
    ReadFromEnd { group_key: u64 },
    Seek { topic: &'a str, connection_id: u64 },
}

/// How a consumer keeps its position, and whether it can have lost a retry.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ConsumerKind {
    /// Each member has a position of its own, and requests no retries.
    Broadcasting,
    /// The consumer requests no retries, and its stored offset may be days old.
    LitePull,
    /// The consumer passes over a failed message once a master has stored the retry.
    Retrying,
}

/// The consumer that has sent a pull.
struct Reader<'a> {
    /// The hash of the [`Key::Group`] of its group and the queue.
    group_key: u64,
    connection_id: u64,
    /// Unknown until the consumer's first heartbeat.
    client_id: Option<&'a str>,
    kind: ConsumerKind,
}

/// How a pull relates to the earlier pulls of this term.
#[derive(Clone, Copy)]
struct Sighting {
    is_first_of_group: bool,
    is_first_of_member: bool,
    /// The pull begins beyond everything that was delivered to the group.
    is_ahead: bool,
    /// The pull is the first of a connection, and continues what its client has read in this term.
    is_reconnection: bool,
}

impl ReusedOffsets {
    /// Records the ends of the queues. Called before the term's first append.
    pub(crate) fn watch(&self, core: &Core) {
        self.begin(core, false);
    }

    /// Like [`ReusedOffsets::watch`], for the consumers of a lost region, which may return late.
    pub(crate) fn watch_after_failover(&self, core: &Core) {
        self.begin(core, true);
    }

    fn begin(&self, core: &Core, has_failed_over: bool) {
        let mut ends = HashMap::new();
        let mut note_end = |topic: &str, queue_id: i32| {
            let key = Key::Queue { topic, queue_id }.hashed();
            ends.entry(key).or_insert_with(|| core.store.max_possible_offset(topic, queue_id));
        };
        for topic in core.topics.list().entries {
            for queue_id in 0..topic.queue_count() {
                note_end(&topic.config.topic_name, queue_id);
            }
        }

        let mut stored = HashMap::new();
        core.offsets.for_each_listed_row(&core.groups, &mut |group, topic, row| {
            row.for_each(|queue_id, progress| {
                if let Some(offset) = progress.consumed() {
                    // LMQs are not among the topics.
                    note_end(topic, queue_id);
                    stored.insert(Key::Group { group, topic, queue_id }.hashed(), offset);
                }
            });
        });

        let mut state = self.state.lock();
        let late_ms = core.now_ms() + RETURN_MS_MAX;
        let until_ms = if has_failed_over { core.now_ms() + LATE_RETURN_MS_MAX } else { late_ms };
        *state = State { ends, stored, has_failed_over, late_ms, until_ms, ..State::default() };
        self.is_watching.store(true, Ordering::Release);
        drop(state);

        // Suspended pulls are only looked at again after a change of the rules.
        core.persister.rules_changed();
    }

    /// Whether pulls need a [check](ReusedOffsets::check).
    #[inline]
    pub(crate) fn is_watching(&self) -> bool {
        self.is_watching.load(Ordering::Acquire)
    }

    /// Moves a consumer back if it may have read lost messages. One that commits with its pulls is reset. For any other,
    /// the stored offset may be days old or absent, so this returns where the pull must be redirected.
    #[cold]
    pub(crate) fn check(&self, consumers: &Consumers, pull: &Pull, sys_flag: i32, peer: &Connection) -> Option<i64> {
        let core = &*consumers.core;
        let Pull { queue, progress, queue_offset, .. } = pull;
        let group = pull.group.group_name.as_str();
        let members = consumers.clients.consumer_group(group);
        let member = members.as_ref().and_then(|members| members.member_at(peer));
        let client_id = member.as_ref().map(|member| &*member.client_id);
        let is_broadcast = members.is_some_and(|members| members.mode().message_model == MessageModel::Broadcasting);
        let is_committing = sys_flag & pull_flag::COMMIT_OFFSET != 0;
        // Tools choose their offsets, and most do not wait for messages.
        let is_tool = sys_flag & pull_flag::SUSPEND == 0 || names::is_system_group(group);
        let is_exempt = is_tool || progress.is_reset() || progress.is_popped() || core.is_slave();

        let kind = if is_broadcast {
            ConsumerKind::Broadcasting
        } else if pull.is_from_lite_consumer {
            ConsumerKind::LitePull
        } else {
            ConsumerKind::Retrying
        };

        let reader = Reader { group_key: group_key_of(pull), connection_id: peer.id(), client_id, kind };

        let mut state = self.state.lock();
        // The consumer cannot be moved yet, so this pull must not count as its first.
        if state.has_failed_over && core.is_slave() {
            return None;
        }

        let end = state.note_pull(pull, &reader)?;
        debug_assert!(end < *queue_offset, "a consumer is only ever moved back");

        let seek = Key::Seek { topic: &queue.topic, connection_id: peer.id() }.hashed();
        // Push consumers cannot seek, but may share a connection with a producer that probes the broker in that way.
        if is_exempt || (!is_committing && state.seen.contains(&seek)) {
            return None;
        }

        let group_key = reader.group_key;
        // A consumer that has merely reconnected must not repeat hours of messages.
        let is_unexplained = state.stored.contains_key(&group_key) && progress.pulled_max() < Some(*queue_offset);
        let until_ms = if is_unexplained { state.until_ms } else { state.late_ms };
        if core.now_ms() >= until_ms {
            return None;
        }
        state.note_move(group_key, *queue_offset);
        drop(state);

        tracing::warn!(
            group,
            topic = queue.topic.as_str(),
            queue_id = queue.queue_id,
            queue_offset = *queue_offset,
            end,
            "a consumer may have read messages that this master has lost; moving it back"
        );

        match progress.consumed() {
            // A client that is reset drops the messages that it has not finished, so it must get those again too.
            Some(consumed) if is_committing => {
                core.offsets.reset(group, &queue.topic, queue.queue_id, consumed.min(end).max(0));
                return None;
            }
            Some(consumed) if consumed > end => core.offsets.commit_to(progress, end, core.now_ms()),
            _ => {}
        }
        Some(end)
    }

    /// Counts a pull that has waited since before the term as the first. It was not beyond the end of its queue.
    #[cold]
    pub(super) fn note_resumed(&self, pull: &Pull, peer: &Connection) {
        if !self.is_watching() {
            return;
        }

        let mut state = self.state.lock();
        // After a failover, the pull may still be beyond the stored offset. The consumer's next pull is checked instead.
        if !state.has_failed_over {
            let reader = Reader {
                group_key: group_key_of(pull),
                connection_id: peer.id(),
                client_id: None,
                kind: ConsumerKind::Retrying,
            };
            state.note_pull(pull, &reader);
        }
    }

    /// Records a query for the end of a queue or for the offset at a time, which precedes every seek.
    pub(crate) fn note_seek(&self, topic: &str, peer: &Connection) {
        if self.is_watching() {
            self.state.lock().see(Key::Seek { topic, connection_id: peer.id() }.hashed());
        }
    }

    /// Records a query for the group's offset, with which a member takes over a queue.
    pub(crate) fn note_query(&self, group: &str, topic: &str, queue_id: i32, peer: &Connection) {
        if self.is_watching() {
            let group_key = Key::Group { group, topic, queue_id }.hashed();
            self.state.lock().see(Key::Query { group_key, connection_id: peer.id() }.hashed());
        }
    }

    /// Records a commit. After a failover, a member may commit its old position and give up the queue without a pull.
    /// The member that takes over from that offset must then be moved instead.
    pub(crate) fn note_commit(&self, queue: GroupQueue<'_>, offset: i64, peer: &Connection) {
        if !self.is_watching() {
            return;
        }

        let GroupQueue { group, topic, queue_id } = queue;
        let group_key = Key::Group { group, topic, queue_id }.hashed();
        let connection_id = peer.id();

        let mut state = self.state.lock();
        if !state.has_failed_over {
            return;
        }

        let has_pulled = state.seen.contains(&Key::Member { group_key, connection_id }.hashed());
        let has_queried = state.seen.contains(&Key::Query { group_key, connection_id }.hashed());
        let is_ahead = state.stored.get(&group_key).is_some_and(|stored| offset > *stored);
        if is_ahead && !has_pulled && !has_queried {
            let offsets = state.stale_commits.entry(group_key).or_insert(offset..=offset);
            *offsets = offset.min(*offsets.start())..=offset.max(*offsets.end());
        }
    }

    /// Forgets the consumers that have not returned in time.
    pub(super) fn expire(&self, now_ms: i64) {
        let mut state = self.state.lock();
        if now_ms >= state.until_ms {
            self.is_watching.store(false, Ordering::Release);
            let _expired = std::mem::take(&mut *state);
            // I/O threads must not wait while a large table is freed.
            drop(state);
        }
    }
}

impl State {
    /// Returns the offset up to which nothing was lost, if this is a consumer's first pull and begins beyond that offset.
    fn note_pull(&mut self, pull: &Pull, reader: &Reader<'_>) -> Option<i64> {
        let queue_key = Key::Queue { topic: &pull.queue.topic, queue_id: pull.queue.queue_id }.hashed();
        let queue_end = *self.ends.get(&queue_key)?;
        let end = self.intact_end(reader.group_key, reader.kind, queue_end);
        let sighting = self.see_pull(pull, reader, end);

        let has_offset = pull.progress.consumed().is_some();
        let is_returning = if has_offset && reader.kind != ConsumerKind::Broadcasting {
            let may_be_stale = self.may_have_stale_position(reader, pull.queue_offset, sighting);
            // A group that got its first offset in this term has read nothing before.
            may_be_stale && self.stored.contains_key(&reader.group_key)
        } else {
            // Each member has a position of its own. Without a sign of loss, this one has merely reconnected.
            let has_sign_of_loss = sighting.is_ahead || !self.moved_from.is_empty();
            sighting.is_first_of_group || (sighting.is_first_of_member && has_sign_of_loss)
        };

        if is_returning && pull.queue_offset > end { Some(end) } else { None }
    }

    /// Records a pull. `intact_end` is the offset up to which its consumer has lost nothing.
    fn see_pull(&mut self, pull: &Pull, reader: &Reader<'_>, intact_end: i64) -> Sighting {
        let Reader { group_key, connection_id, client_id, .. } = *reader;
        let is_first_of_group = self.see(group_key);
        let is_first_of_member = self.see(Key::Member { group_key, connection_id }.hashed());
        let is_ahead = pull.progress.pulled_max().is_some_and(|delivered| pull.queue_offset > delivered);
        let is_reconnection = is_first_of_member && !is_ahead && self.continues_this_term(group_key, client_id);

        if pull.queue_offset <= intact_end {
            self.see(Key::ReadFromEnd { group_key }.hashed());
        }
        if let Some(client_id) = client_id {
            self.see(Key::Client { group_key, client_id }.hashed());
        }

        Sighting { is_first_of_group, is_first_of_member, is_ahead, is_reconnection }
    }

    /// Whether a member that shares its group's offset may have got its position before this term.
    fn may_have_stale_position(&mut self, reader: &Reader<'_>, offset: i64, sighting: Sighting) -> bool {
        let Reader { group_key, connection_id, .. } = *reader;
        let Sighting { is_first_of_group, is_first_of_member, is_ahead, is_reconnection } = sighting;

        let has_queried = self.take(Key::Query { group_key, connection_id }.hashed());
        if !has_queried {
            // The first member to return takes over all queues, so their owners may not be the first to pull.
            return is_first_of_member && !is_reconnection && self.see(Key::FormerOwner { group_key }.hashed());
        }

        // A client that was moved may keep committing its old offset for some seconds.
        let was_moved = self.moved_from.get(&group_key).is_some_and(|from| offset <= *from);
        let has_stale_commit = self.is_stale_commit(group_key, offset);
        is_first_of_group || has_stale_commit || (was_moved && (is_first_of_member || is_ahead))
    }

    /// The offset up to which this consumer has lost nothing. That is the recorded end of the queue, unless the consumer
    /// may have lost retries in a failover.
    ///
    /// It makes no difference that another member has pulled those messages again. That member may have only prefetched
    /// them, and drops them when it gives up the queue.
    fn intact_end(&self, group_key: u64, kind: ConsumerKind, queue_end: i64) -> i64 {
        if !self.has_failed_over || kind != ConsumerKind::Retrying {
            return queue_end;
        }

        self.stored.get(&group_key).map_or(queue_end, |stored| queue_end.min(*stored))
    }

    /// Whether the first pull of a connection continues what the group has read in this term, beginning at the recorded
    /// end or before it.
    fn continues_this_term(&self, group_key: u64, client_id: Option<&str>) -> bool {
        // The offset alone proves nothing, because another member may have pulled up to the former owner's old offset.
        let Some(client_id) = client_id else { return false };
        self.seen.contains(&Key::ReadFromEnd { group_key }.hashed())
            && self.seen.contains(&Key::Client { group_key, client_id }.hashed())
    }

    /// Records that a member was moved back from this offset. That uses up the stale commits which led it there, but other
    /// new members may already have been told any of them.
    fn note_move(&mut self, group_key: u64, offset: i64) {
        let mut stale_max = offset;
        if self.is_stale_commit(group_key, offset)
            && let Some(offsets) = self.stale_commits.remove(&group_key)
        {
            stale_max = *offsets.end();
        }

        let moved_from = self.moved_from.entry(group_key).or_default();
        *moved_from = i64::max(*moved_from, stale_max);
    }

    fn is_stale_commit(&self, group_key: u64, offset: i64) -> bool {
        self.stale_commits.get(&group_key).is_some_and(|offsets| offsets.contains(&offset))
    }

    /// Returns whether the key is new.
    fn see(&mut self, key: u64) -> bool {
        self.seen.len() < SEEN_MAX && self.seen.insert(key)
    }

    /// Forgets the key, and returns whether it was seen. A full table stays full, or the keys that it has missed would
    /// count as new.
    fn take(&mut self, key: u64) -> bool {
        self.seen.len() < SEEN_MAX && self.seen.remove(&key)
    }
}

fn group_key_of(pull: &Pull) -> u64 {
    Key::Group { group: &pull.group.group_name, topic: &pull.queue.topic, queue_id: pull.queue.queue_id }.hashed()
}

impl Key<'_> {
    fn hashed(&self) -> u64 {
        BuildHasherDefault::<DefaultHasher>::default().hash_one(self)
    }
}
