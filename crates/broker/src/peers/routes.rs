//! A cache of topic routes, for broker-side queue assignment.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use parking_lot::Mutex;
use raptormq_protocol::body::{MessageQueue, QueryAssignmentRequestBody};
use raptormq_remoting::Responder;
use tokio::sync::Notify;

use crate::base::failure::Failure;
use crate::base::responses::reject_pending;
use crate::metadata::names;

/// The maximum number of cached topics. Others are looked up on every query.
const TOPICS_MAX: usize = 65_536;

/// The cached routes, and the queries that wait for a lookup.
#[derive(Debug, Default)]
pub(crate) struct Routes {
    known: papaya::HashMap<Arc<str>, Arc<CachedRoute>>,
    pub(crate) waiting: Mutex<Vec<AssignmentQuery>>,
    pub(crate) wake: Notify,
}

/// The readable queues of a topic, sorted.
#[derive(Debug)]
struct CachedRoute {
    queues: Arc<[MessageQueue]>,
    last_used_ms: AtomicI64,
}

/// An assignment query whose topic is not cached.
#[derive(Debug)]
pub(crate) struct AssignmentQuery {
    pub(crate) body: QueryAssignmentRequestBody,
    pub(crate) responder: Responder,
}

/// The result of a route lookup.
pub(crate) enum RouteLookup {
    Queues(Arc<[MessageQueue]>),
    /// The topic does not exist.
    NotFound,
    /// No name server responded.
    Unreachable,
}

impl Routes {
    /// The readable queues of the topic, if they are known.
    pub(crate) fn queues(&self, topic: &str, now_ms: i64) -> Option<Arc<[MessageQueue]>> {
        let pin = self.known.pin();
        let known = pin.get(topic).filter(|known| !known.queues.is_empty())?;
        known.last_used_ms.store(now_ms, Ordering::Relaxed);
        Some(Arc::clone(&known.queues))
    }

    /// Queues a query for a route lookup, or rejects it if `waiting_max` queries are already waiting.
    pub(crate) fn enqueue(&self, query: AssignmentQuery, waiting_max: usize) {
        let mut waiting = self.waiting.lock();
        if waiting.len() >= waiting_max {
            drop(waiting);
            return reject_pending(query.responder, &Failure::overload());
        }
        waiting.push(query);
        drop(waiting);
        self.wake.notify_one();
    }

    pub(crate) fn note(&self, topic: &str, lookup: &RouteLookup, now_ms: i64) {
        let pin = self.known.pin();
        match lookup {
            RouteLookup::Queues(queues) => {
                let known = pin.get(topic);
                if known.is_none() && pin.len() >= TOPICS_MAX {
                    return;
                }
                let last_used_ms = known.map_or(now_ms, |known| known.last_used_ms.load(Ordering::Relaxed));
                let last_used_ms = AtomicI64::new(last_used_ms);
                pin.insert(Arc::from(topic), Arc::new(CachedRoute { queues: Arc::clone(queues), last_used_ms }));
            }
            // A retry topic stays cached, because it is recreated when its group returns.
            RouteLookup::NotFound if names::group_of_retry_topic(topic).is_none() => {
                pin.remove(topic);
            }
            RouteLookup::NotFound | RouteLookup::Unreachable => {}
        }
    }

    /// Evicts the topics not queried since `since_ms`, and returns the rest.
    pub(crate) fn in_use(&self, since_ms: i64) -> Vec<Arc<str>> {
        let pin = self.known.pin();
        pin.retain(|_, known| known.last_used_ms.load(Ordering::Relaxed) >= since_ms);
        pin.keys().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_topic_is_evicted() {
        let routes = Routes::default();
        routes.note("T", &RouteLookup::Queues(Arc::new([])), 5);
        assert!(routes.in_use(6).is_empty() && routes.known.pin().is_empty());
    }
}
