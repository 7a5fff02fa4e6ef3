//! Warns when a group that is not ordered receives from a FIFO topic. Order is a setting of the group, so such a group
//! gets the messages of one message group concurrently, and nothing fails.

use std::collections::HashSet;
use std::hash::BuildHasher as _;
use std::sync::Arc;

use parking_lot::Mutex;
use raptormq_remoting::task;

use crate::Proxy;
use crate::brokers::TopicType;

/// When this many pairs have been checked, all are checked again.
const PAIRS_MAX: usize = 100_000;

/// The hashes of the pairs of group and topic that have been checked.
#[derive(Default)]
pub(super) struct OrderWarnings(Mutex<HashSet<u64>>);

/// Checks the topic of an unordered group once, without delaying the receive.
pub(super) fn check(proxy: &Arc<Proxy>, group: &str, topic: &str) {
    if !proxy.consumers.order_warnings.is_first(group, topic) {
        return;
    }
    let (proxy, group, topic) = (proxy.clone(), group.to_owned(), topic.to_owned());
    task::spawn(async move {
        if proxy.brokers.topic_type(&topic).await.is_ok_and(|kind| kind == TopicType::Fifo) {
            tracing::warn!(
                group,
                topic,
                "an unordered group receives from a FIFO topic, so its messages may be consumed out of order; run \
                 mqadmin updateSubGroup -o true for the group, and restart its consumers"
            );
        }
    });
}

impl OrderWarnings {
    fn is_first(&self, group: &str, topic: &str) -> bool {
        let mut checked = self.0.lock();
        if checked.len() >= PAIRS_MAX {
            checked.clear();
        }
        let pair = checked.hasher().hash_one((group, topic));
        checked.insert(pair)
    }
}
