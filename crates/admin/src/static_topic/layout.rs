//! The layout of a static topic: one chain of segments per logical queue.

use std::collections::{BTreeMap, BTreeSet};

use raptormq_protocol::body::{TopicConfig, TopicConfigAndQueueMapping};
use raptormq_protocol::collections::CollectTree;
use raptormq_protocol::route::{LogicQueueMappingItem as Segment, MAPPING_SCOPE_GLOBAL, TopicQueueMappingDetail};

use crate::failure::{Failure, Result};

/// The maximum number of logical queues, and of physical queues on one broker.
pub(crate) const QUEUES_MAX: i32 = 65_536;
/// The logical offset of a segment whose predecessor may still grow.
pub(super) const UNDECIDED: i64 = -1;
/// The largest offset or epoch that is accepted, so that sums cannot overflow.
const NUMBER_MAX: i64 = i64::MAX / 4;
/// How to resolve a state that cannot be repaired automatically.
pub(super) const REPAIR: &str = "correct a mapping file and apply it with -mf FILE -fr true";

/// A topic's configuration and mapping on each broker that has it, by broker name.
pub(crate) type Copies = BTreeMap<String, TopicConfigAndQueueMapping>;

/// The segments of a logical queue, oldest first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Chain {
    pub(crate) sealed: Vec<Segment>,
    pub(crate) last: Segment,
}

/// A static topic across all brokers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Layout {
    /// The settings for a broker that does not have the topic yet.
    pub(super) template: TopicConfig,
    pub(crate) scope: String,
    pub(crate) epoch: i64,
    pub(crate) total: i32,
    /// By logical queue id. Queues that no broker reported are missing.
    pub(crate) queues: BTreeMap<i32, Chain>,
    /// The number of physical queues on each broker. They are never reused, so it only grows.
    pub(super) physical: BTreeMap<String, i32>,
}

/// The name of a segment's broker.
pub(crate) fn broker_of(segment: &Segment) -> &str {
    segment.bname.as_deref().unwrap_or_default()
}

/// Whether two segments are the same physical queue in the same generation.
pub(super) fn is_same(one: &Segment, other: &Segment) -> bool {
    (one.generation, &one.bname, one.queue_id) == (other.generation, &other.bname, other.queue_id)
}

/// The last segment of a queue according to one broker, if that broker acts as the queue's leader.
pub(super) fn led_segment<'c>(copies: &'c Copies, broker: &str, id: i32) -> Option<&'c Segment> {
    let segments = copies.get(broker)?.mapping_detail.as_ref()?.hosted_queues.get(&id)?;
    segments.last().filter(|last| broker_of(last) == broker)
}

impl Chain {
    fn parse(segments: &[Segment]) -> Option<Chain> {
        let (last, sealed) = segments.split_last()?;
        let is_valid = |segment: &Segment| {
            !broker_of(segment).is_empty()
                && (0..i32::MAX / 2).contains(&segment.generation)
                && (0..QUEUES_MAX).contains(&segment.queue_id)
                && (0..NUMBER_MAX).contains(&segment.start_offset)
                && (UNDECIDED..NUMBER_MAX).contains(&segment.logic_offset)
        };
        let ascends = |pair: &[Segment]| {
            pair[0].generation < pair[1].generation
                && pair[0].logic_offset != UNDECIDED
                && (pair[0].logic_offset < pair[1].logic_offset || pair[1].logic_offset == UNDECIDED)
        };
        (segments.iter().all(is_valid) && segments.windows(2).all(ascends))
            .then(|| Chain { sealed: sealed.to_vec(), last: last.clone() })
    }

    pub(crate) fn segments(&self) -> impl DoubleEndedIterator<Item = &Segment> {
        self.sealed.iter().chain([&self.last])
    }

    pub(crate) fn leader(&self) -> &str {
        broker_of(&self.last)
    }

    pub(crate) fn is_decided(&self) -> bool {
        self.last.logic_offset != UNDECIDED
    }

    /// Orders the copies of a chain by how recent they are. Brokers drop expired segments, so the shorter one is more
    /// recent, but an undecided segment needs its predecessor.
    fn recency(&self) -> (i32, bool, isize) {
        let length = self.sealed.len() as isize;
        (self.last.generation, self.is_decided(), if self.is_decided() { -length } else { length })
    }

    /// Whether two copies describe one generation differently.
    fn contradicts(&self, other: &Chain) -> bool {
        self.segments().any(|one| {
            other.segments().filter(|other| other.generation == one.generation).any(|other| {
                let offsets = [one.logic_offset, other.logic_offset];
                !is_same(one, other) || (offsets[0] != offsets[1] && !offsets.contains(&UNDECIDED))
            })
        })
    }
}

impl Layout {
    /// A topic without queues.
    pub(crate) fn empty(topic: &str) -> Layout {
        Layout {
            template: TopicConfig { topic_name: topic.to_owned(), ..TopicConfig::default() },
            scope: MAPPING_SCOPE_GLOBAL.to_owned(),
            epoch: 0,
            total: 0,
            queues: BTreeMap::new(),
            physical: BTreeMap::new(),
        }
    }

    /// Merges the brokers' copies: each queue gets the most recent chain that any broker has.
    pub(crate) fn merge(topic: &str, copies: &Copies) -> Result<Layout> {
        let mut layout = Layout::empty(topic);
        let mut scope = None;
        for (broker, copy) in copies {
            let Some(mapping) = &copy.mapping_detail else { continue };
            let invalid = |what: &str| {
                Failure::argument(format!("the mapping of topic {topic} for broker {broker} {what}; {REPAIR}"))
            };
            if mapping.topic.as_deref() != Some(topic) || mapping.bname.as_ref() != Some(broker) {
                return Err(invalid("names another topic or broker"));
            }
            if *scope.get_or_insert(&mapping.scope) != &mapping.scope {
                return Err(invalid("has a different scope"));
            }
            if !(0..=QUEUES_MAX).contains(&mapping.total_queues) || !(0..NUMBER_MAX).contains(&mapping.epoch) {
                return Err(invalid("has an invalid totalQueues or epoch"));
            }
            if mapping.epoch >= layout.epoch {
                layout.template = TopicConfig { topic_name: topic.to_owned(), ..copy.topic.clone() };
                (layout.epoch, layout.scope) = (mapping.epoch, mapping.scope.clone());
            }
            layout.total = layout.total.max(mapping.total_queues);
            layout.reserve(broker, copy.topic.read_queue_nums.max(copy.topic.write_queue_nums).min(QUEUES_MAX));
            for (&id, segments) in &mapping.hosted_queues {
                let chain = Chain::parse(segments).filter(|_| (0..mapping.total_queues).contains(&id));
                let chain = chain.ok_or_else(|| invalid(&format!("has an invalid entry for queue {id}")))?;
                match layout.queues.get(&id) {
                    Some(known) if known.contradicts(&chain) => {
                        return Err(invalid(&format!("contradicts another broker's about queue {id}")));
                    }
                    Some(known) if known.recency() >= chain.recency() => {}
                    _ => layout.put(id, chain),
                }
            }
        }
        layout.check_physical_queues()?;
        Ok(layout)
    }

    pub(crate) fn topic(&self) -> &str {
        &self.template.topic_name
    }

    /// Whether the brokers disagree about a leader or an offset, as they do after an interrupted move.
    pub(crate) fn is_interrupted(&self, copies: &Copies) -> bool {
        !self.resigning(copies).is_empty() || !self.succeeding(copies).is_empty()
    }

    /// The brokers that act as the leader of a segment that is no longer the last.
    pub(super) fn resigning<'c>(&self, copies: &'c Copies) -> BTreeSet<&'c str> {
        let resigns = |broker: &&str| {
            let is_outdated =
                |id, chain: &Chain| led_segment(copies, broker, id).is_some_and(|led| !is_same(led, &chain.last));
            self.queues.iter().any(|(&id, chain)| is_outdated(id, chain))
        };
        copies.keys().map(String::as_str).filter(resigns).collect_tree()
    }

    /// The leaders that lack their last segment or its offset.
    pub(super) fn succeeding(&self, copies: &Copies) -> BTreeSet<&str> {
        let lacks = |(id, chain): &(&i32, &Chain)| {
            !chain.is_decided() || led_segment(copies, chain.leader(), **id) != Some(&chain.last)
        };
        self.queues.iter().filter(lacks).map(|(_, chain)| chain.leader()).collect_tree()
    }

    /// The ids of the queues that no broker reported.
    pub(crate) fn missing(&self) -> impl Iterator<Item = i32> {
        (0..self.total).filter(|id| !self.queues.contains_key(id))
    }

    /// The copy that a broker should have. It keeps its settings, and gets the chains that it leads or already has.
    pub(crate) fn copy_for(&self, broker: &str, copies: &Copies) -> TopicConfigAndQueueMapping {
        let old = copies.get(broker);
        let hosted = old.and_then(|old| old.mapping_detail.as_ref()).map(|mapping| &mapping.hosted_queues);
        let is_hosted = |(id, chain): &(&i32, &Chain)| {
            chain.leader() == broker || hosted.is_some_and(|hosted| hosted.contains_key(id))
        };
        let chains = self.queues.iter().filter(is_hosted);
        let count = self.physical.get(broker).copied().unwrap_or(0);
        let settings = old.map_or(&self.template, |old| &old.topic).clone();
        TopicConfigAndQueueMapping {
            topic: TopicConfig { read_queue_nums: count, write_queue_nums: count, ..settings },
            mapping_detail: Some(TopicQueueMappingDetail {
                bname: Some(broker.to_owned()),
                epoch: self.epoch,
                hosted_queues: chains.map(|(&id, chain)| (id, chain.segments().cloned().collect())).collect_tree(),
                scope: self.scope.clone(),
                topic: Some(self.topic().to_owned()),
                total_queues: self.total,
                ..TopicQueueMappingDetail::default()
            }),
        }
    }

    pub(super) fn put(&mut self, id: i32, chain: Chain) {
        chain.segments().for_each(|segment| self.reserve(broker_of(segment), segment.queue_id + 1));
        self.queues.insert(id, chain);
    }

    pub(super) fn reserve(&mut self, broker: &str, count: i32) {
        let known = self.physical.entry(broker.to_owned()).or_default();
        *known = count.max(*known);
    }

    /// Rejects a physical queue that belongs to two segments.
    pub(super) fn check_physical_queues(&self) -> Result<()> {
        let mut used = BTreeSet::new();
        let mut all = self.queues.values().flat_map(Chain::segments);
        match all.find(|segment| !used.insert((broker_of(segment), segment.queue_id))) {
            Some(twice) => Err(Failure::argument(format!(
                "topic {} uses physical queue {} of broker {} twice; {REPAIR}",
                self.topic(),
                twice.queue_id,
                broker_of(twice)
            ))),
            None => Ok(()),
        }
    }
}
