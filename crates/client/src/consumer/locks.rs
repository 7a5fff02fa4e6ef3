//! Broker-side queue locks, which give an ordered consumer exclusive access to a queue within its group.
//!
//! A lock expires if it is not renewed for a minute. Java: `RebalanceImpl.lockAll`, `RebalanceImpl.unlock`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use raptormq_protocol::body::{LockBatchRequestBody, LockBatchResponseBody, MessageQueue, UnlockBatchRequestBody};
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::json;
use raptormq_remoting::Request;
use tokio::time::Instant;

use super::Shared;
use super::process_queue::ProcessQueue;
use crate::error::{Error, Result};
use crate::join::join_all;
use crate::name_server::read_body;

/// How often locks are renewed (Java: `rocketmq.client.rebalance.lockInterval`).
const RENEWAL_INTERVAL: Duration = Duration::from_secs(20);
/// The delay after a failed renewal. The next attempt still falls within the 30 s for which a lock is trusted.
const RETRY_PAUSE: Duration = Duration::from_secs(4);
/// How often the cached routes are checked for a new master, which does not know the locks of its predecessor.
const MASTER_CHECK_INTERVAL: Duration = Duration::from_secs(1);

type Queues = BTreeSet<MessageQueue>;

impl Shared {
    /// Whether queues have to be locked.
    pub(super) fn needs_locks(&self) -> bool {
        self.settings.ordered && !self.settings.broadcast
    }

    /// Tries to lock queues and returns those that were locked. Failed requests are logged.
    pub(super) async fn lock(&self, queues: &[MessageQueue]) -> BTreeSet<MessageQueue> {
        let mut locked = BTreeSet::new();
        for (broker, _, outcome) in self.lock_by_broker(queues).await {
            match outcome {
                Ok(queues) => locked.extend(queues),
                Err(error) => tracing::warn!(group = self.settings.group, broker, %error, "cannot lock queues"),
            }
        }
        locked
    }

    /// Returns each broker's name, the queues that were requested from it, and those that it granted.
    async fn lock_by_broker(&self, queues: &[MessageQueue]) -> Vec<(String, Queues, Result<Queues>)> {
        let calls = self.by_broker(queues).into_iter().map(async |(broker, queues)| {
            let body = LockBatchRequestBody {
                client_id: self.client.id().to_owned(),
                consumer_group: self.settings.group.clone(),
                mq_set: queues,
                only_this_broker: false,
            };
            let outcome = self.lock_at(&broker, &body).await;
            if outcome.is_err()
                && let Some(queue) = body.mq_set.first()
            {
                self.client.suspect_route(&queue.topic);
            }
            (broker, body.mq_set, outcome)
        });
        join_all(calls).await
    }

    async fn lock_at(&self, broker: &str, body: &LockBatchRequestBody) -> Result<BTreeSet<MessageQueue>> {
        let address = self.master_of(body.mq_set.first(), broker)?;
        let request = Request::new(RequestCode::LOCK_BATCH_MQ).body(to_json(body)?);
        let response = self.client.call(&address, request).await?;
        let granted: LockBatchResponseBody = read_body(&response, &address, "a list of locks")?;
        Ok(granted.lock_ok_mq_set)
    }

    /// Releases locks. If a broker is unreachable, its locks expire.
    pub(super) async fn unlock(&self, queues: &[MessageQueue]) {
        let _renewing = self.renewing.lock().await;
        let calls = self.by_broker(queues).into_iter().map(async |(broker, queues)| {
            let body = UnlockBatchRequestBody {
                client_id: self.client.id().to_owned(),
                consumer_group: self.settings.group.clone(),
                mq_set: queues,
                only_this_broker: false,
            };
            let address = self.master_of(body.mq_set.first(), &broker)?;
            let request = Request::new(RequestCode::UNLOCK_BATCH_MQ).body(to_json(&body)?);
            self.client.call(&address, request).await
        });
        for error in join_all(calls).await.into_iter().filter_map(Result::err) {
            tracing::warn!(group = self.settings.group, %error, "cannot unlock queues; the locks expire in a minute");
        }
    }

    /// Renews all locks. A queue whose lock was lost is dropped and acquired again, because another member may have
    /// advanced it and the buffered messages are stale. Returns `false` if a request failed.
    async fn renew_locks(&self) -> bool {
        let _renewing = self.renewing.lock().await;
        if self.is_stopped() {
            return true;
        }
        let queues: Vec<Arc<ProcessQueue>> = self.queues.lock().values().cloned().collect();
        let names: Vec<MessageQueue> = queues.iter().map(|queue| queue.queue.clone()).collect();
        let mut lost = Vec::new();
        let outcomes = self.lock_by_broker(&names).await;
        let complete = outcomes.iter().all(|(_, _, outcome)| outcome.is_ok());
        for (broker, requested, outcome) in outcomes {
            let of_broker = queues.iter().filter(|queue| requested.contains(&queue.queue));
            match outcome {
                Ok(locked) => of_broker.for_each(|queue| match locked.contains(&queue.queue) && queue.is_locked() {
                    true => queue.set_locked(),
                    false => lost.push(queue.clone()),
                }),
                Err(error) => tracing::warn!(group = self.settings.group, broker, %error, "cannot renew queue locks"),
            }
        }
        if lost.is_empty() {
            return complete;
        }
        for queue in &lost {
            tracing::warn!(group = self.settings.group, queue = %queue.queue, "lost the queue lock");
            queue.release();
        }
        let is_lost = |queue: &Arc<ProcessQueue>| lost.iter().any(|lost| Arc::ptr_eq(lost, queue));
        self.queues.lock().retain(|_, queue| !is_lost(queue));
        self.rebalance.notify_one();
        complete
    }

    /// Records the master of each broker group with assigned queues. Returns whether a group has a new master.
    fn note_masters(&self, known: &mut BTreeMap<String, Option<String>>) -> bool {
        let queues: Vec<MessageQueue> = self.queues.lock().keys().cloned().collect();
        let previous = std::mem::take(known);

        let mut has_new_master = false;
        for (broker, queues) in self.by_broker(&queues) {
            let master = self.master_of(queues.first(), &broker).ok();
            has_new_master |= master.is_some() && previous.get(&broker).is_some_and(|before| *before != master);
            known.insert(broker, master);
        }
        has_new_master
    }

    /// Groups queues by the name of the broker that serves them.
    fn by_broker(&self, queues: &[MessageQueue]) -> BTreeMap<String, Queues> {
        let mut by_broker: BTreeMap<String, Queues> = BTreeMap::new();
        for queue in queues {
            let route = self.client.known_route(&queue.topic);
            let broker = route.as_ref().and_then(|route| route.broker_of(queue)).unwrap_or(&queue.broker_name);
            by_broker.entry(broker.to_owned()).or_default().insert(queue.clone());
        }
        by_broker
    }

    /// The address of the master of a broker group.
    pub(super) fn master_of(&self, queue: Option<&MessageQueue>, broker: &str) -> Result<String> {
        let no_route = || Error::new(crate::error::ErrorKind::NoRoute, format!("{broker} has no master"));
        let route = queue.and_then(|queue| self.client.known_route(&queue.topic)).ok_or_else(no_route)?;
        route.master(broker).map(str::to_owned).ok_or_else(no_route)
    }
}

/// Renews locks until the consumer stops.
pub(super) async fn renewal_loop(shared: Arc<Shared>) {
    let mut due = Instant::now() + RENEWAL_INTERVAL;
    let mut masters = BTreeMap::new();
    loop {
        tokio::select! {
            () = shared.stopped() => return,
            () = tokio::time::sleep(MASTER_CHECK_INTERVAL) => {}
        }

        let has_new_master = shared.note_masters(&mut masters);
        if has_new_master || Instant::now() >= due {
            let pause = if shared.renew_locks().await { RENEWAL_INTERVAL } else { RETRY_PAUSE };
            due = Instant::now() + pause;
        }
    }
}

fn to_json(body: &impl serde::Serialize) -> Result<Vec<u8>> {
    json::to_vec(body).map_err(|error| Error::protocol(error.to_string()))
}
