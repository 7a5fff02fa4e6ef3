//! Chooses the queue for a message.

use std::sync::atomic::Ordering;

use raptormq_protocol::hash::jump_hash;

use crate::brokers::{Brokers, Queue, Route, SendHealth};

/// A message group stays on its queue as long as the route has it or pins it, even while that broker is
/// failing. Other messages are distributed round-robin among the healthiest brokers. The route must have a writable queue.
/// Keys that must stay for longer are [fixed](crate::brokers::FixedKeys).
pub(super) fn choose<'r>(brokers: &Brokers, route: &'r Route, group_hash: Option<i32>) -> &'r Queue {
    let queues = &route.writable;
    if let Some(hash) = group_hash {
        return by_hash(route, if route.pinned_slots.is_empty() { &route.slots } else { &route.pinned_slots }, hash);
    }
    let turn = route.sends.fetch_add(1, Ordering::Relaxed);
    let next = &queues[turn % queues.len()];
    if brokers.send_health(&next.broker) == SendHealth::Healthy {
        return next;
    }
    let healths: Vec<_> = queues.iter().map(|queue| brokers.send_health(&queue.broker)).collect();
    let best = healths.iter().min();
    let choices: Vec<_> = queues.iter().zip(&healths).filter(|(_, health)| Some(*health) == best).collect();
    choices[turn % choices.len()].0
}

/// Any queue at another working broker than that of `rejected`, or else that queue. A broker that rejects one topic is
/// healthy, so [`choose`] would not avoid it.
pub(super) fn elsewhere<'r>(brokers: &Brokers, route: &'r Route, rejected: &'r Queue) -> &'r Queue {
    let is_other = |queue: &&Queue| queue.broker != rejected.broker && !brokers.is_failing(&queue.broker);
    fastrand::choice(Vec::from_iter(route.writable.iter().filter(is_other))).unwrap_or(rejected)
}

/// The queue in the slot of a hash, or else a writable one.
pub(super) fn by_hash<'r>(route: &'r Route, slots: &'r [Option<Queue>], hash: i32) -> &'r Queue {
    let own = slots[jump_hash(hash, slots.len())].as_ref();
    own.unwrap_or_else(|| &route.writable[jump_hash(hash, route.writable.len())])
}

#[cfg(test)]
mod tests {
    use raptormq_protocol::hash::java_hash;

    use super::*;

    /// Recorded from `Hashing.consistentHash` of the Guava in RocketMQ 5.3.3.
    #[test]
    fn a_message_group_maps_to_the_same_queue_as_in_the_java_proxy() {
        let groups = ["a", "order-1", "order-2", "customer-4711", "订单"];
        assert_eq!(groups.map(|group| jump_hash(java_hash(group), 8)), [0, 3, 2, 3, 7]);
        assert_eq!(groups.map(|group| jump_hash(java_hash(group), 1000)), [346, 489, 184, 123, 50]);
    }
}
