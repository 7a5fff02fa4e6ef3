//! Writes a layout to the brokers, in an order that may be interrupted anywhere.
//!
//! An old leader stops accepting messages before its successor starts, so a queue never has two writers. RocketMQ's
//! tool starts the successor first. Both orders leave states from which `Layout::merge` recovers the move.

use std::collections::{BTreeMap, BTreeSet};

use raptormq_protocol::body::TopicConfigAndQueueMapping;
use raptormq_protocol::collections::CollectTree;

use super::layout::{Copies, Layout, REPAIR, broker_of};
use crate::failure::{Failure, Result};

/// A segment begins at a multiple of this, as in RocketMQ.
const BLOCK: i64 = 10_000;

/// The requests that a change needs.
pub(crate) trait Brokers {
    /// Stores a broker's copy.
    async fn put(&self, broker: &str, copy: &TopicConfigAndQueueMapping) -> Result<()>;

    /// The final end offsets of physical queues that no longer accept messages, by queue id.
    async fn ends(&self, broker: &str, queue_ids: &BTreeSet<i32>) -> Result<BTreeMap<i32, i64>>;
}

/// Brings `members` from `copies` to `layout`, decides its open offsets, and returns their new copies. The members must
/// include [`required_brokers`].
pub(crate) async fn apply(
    brokers: &impl Brokers,
    members: &BTreeSet<String>,
    copies: &Copies,
    mut layout: Layout,
) -> Result<Copies> {
    let resigning = layout.resigning(copies);
    let succeeding: BTreeSet<String> = layout.succeeding(copies).into_iter().map(str::to_owned).collect_tree();
    let sealed = sealed_queues(&layout)?;
    if !resigning.is_empty() {
        // A successor that cannot store a mapping must be found out while the queues still have their leaders.
        for broker in &succeeding {
            brokers.put(broker, &unchanged_copy(&layout, broker, copies)).await?;
        }
    }
    // Only a successful response says that a queue's end is final. A broker that resigned in an interrupted run may still
    // have sends in flight, or a slave without the mapping.
    let resigned = sealed.keys().map(String::as_str).filter(|broker| !resigning.contains(broker));
    for broker in resigning.iter().copied().chain(resigned) {
        brokers.put(broker, &layout.copy_for(broker, copies)).await?;
    }
    let mut ends = BTreeMap::new();
    for (broker, queue_ids) in &sealed {
        ends.insert(broker.as_str(), brokers.ends(broker, queue_ids).await?);
    }
    for chain in layout.queues.values_mut().filter(|chain| !chain.is_decided()) {
        let Some(previous) = chain.sealed.last() else { continue };
        let (broker, queue_id) = (broker_of(previous), previous.queue_id);
        let end = ends.get(broker).and_then(|ends| ends.get(&queue_id)).ok_or_else(|| {
            Failure::argument(format!("broker {broker} does not report physical queue {queue_id}; see topicStatus"))
        })?;
        let length = end.saturating_sub(previous.start_offset).max(0);
        chain.last.logic_offset = next_block(previous.logic_offset.saturating_add(length));
    }
    let mut written = Copies::new();
    for broker in succeeding.iter().chain(members.difference(&succeeding)) {
        let copy = layout.copy_for(broker, copies);
        brokers.put(broker, &copy).await?;
        written.insert(broker.clone(), copy);
    }
    Ok(written)
}

/// The brokers without which a layout cannot be applied: the leaders, and those that hand a queue over.
pub(crate) fn required_brokers(layout: &Layout) -> BTreeSet<&str> {
    let undecided = layout.queues.values().filter(|chain| !chain.is_decided());
    let previous = undecided.filter_map(|chain| chain.sealed.last().map(broker_of));
    layout.queues.values().map(|chain| chain.leader()).chain(previous).collect_tree()
}

/// The physical queues, by broker, whose ends determine the open offsets.
fn sealed_queues(layout: &Layout) -> Result<BTreeMap<String, BTreeSet<i32>>> {
    let mut sealed: BTreeMap<String, BTreeSet<i32>> = BTreeMap::new();
    for (id, chain) in layout.queues.iter().filter(|(_, chain)| !chain.is_decided()) {
        let previous = chain.sealed.last().ok_or_else(|| {
            Failure::argument(format!("queue {id} has neither a logicOffset nor a previous segment; {REPAIR}"))
        })?;
        sealed.entry(broker_of(previous).to_owned()).or_default().insert(previous.queue_id);
    }
    Ok(sealed)
}

/// A copy that changes no queue of a broker.
fn unchanged_copy(layout: &Layout, broker: &str, copies: &Copies) -> TopicConfigAndQueueMapping {
    copies.get(broker).cloned().unwrap_or_else(|| {
        let mappings = copies.values().filter_map(|copy| copy.mapping_detail.as_ref());
        let (epoch, total) = mappings.map(|mapping| (mapping.epoch, mapping.total_queues)).min().unwrap_or_default();
        let empty = Layout { epoch, total, queues: BTreeMap::new(), physical: BTreeMap::new(), ..layout.clone() };
        empty.copy_for(broker, copies)
    })
}

/// The first multiple of [`BLOCK`] that is more than half a block after `end`.
pub(super) fn next_block(end: i64) -> i64 {
    (end.saturating_add(BLOCK / 2) / BLOCK + 1).saturating_mul(BLOCK)
}
