//! Requests about static topics: their creation and remapping ([`update`]), and the requests that name a logical queue,
//! which the ordinary handlers pass here. Sends are in `send::logical`.
//!
//! A request is converted to a physical one, and its response back. `cluster::static_topics` forwards requests for
//! earlier items to their brokers. Pops use physical queues. A broker without static topics tests one flag per request.

pub(super) mod consumer_offsets;
mod pull;
pub(super) mod queue_offsets;
mod update;

use std::sync::Arc;

use raptormq_protocol::route::LogicQueueMappingItem as Item;
use raptormq_remoting::{Responder, Response};
use tokio::sync::oneshot;

pub(super) use self::pull::pull;
pub(crate) use self::update::update;
use super::call::{Call, Reply};
use crate::base::failure::Failure;
use crate::base::responses::reject_pending;
use crate::broker::Broker;
use crate::cluster::static_topics::{LOGICAL_FIELD, PhysicalQueue};
use crate::metadata::queue_mappings::{LogicalQueue, Mapping};

/// The mapping of the topic, if it is static.
pub(super) fn mapping_of(broker: &Broker, call: &Call<'_, '_>, topic: &str) -> Option<Arc<Mapping>> {
    let topics = &broker.core.topics;
    topics.mappings.has_any().then(|| topics.get_cached(topic, &call.turn.last_topic)?.mapping.clone()).flatten()
}

/// The logical queue that a request names; `None` if it names a physical one.
pub(super) fn queue_of(
    broker: &Broker,
    call: &Call<'_, '_>,
    topic: &str,
    queue_id: i32,
) -> Result<Option<LogicalQueue>, Failure> {
    mapping_of(broker, call, topic).filter(|_| !is_physical(call)).map(|mapping| mapping.queue(queue_id)).transpose()
}

/// Whether the request names a physical queue of a static topic, as the requests of other brokers do.
pub(super) fn is_physical(call: &Call<'_, '_>) -> bool {
    call.request.fields.get(LOGICAL_FIELD).is_some_and(|value| value.eq_ignore_ascii_case("false"))
}

/// A request that waits for other brokers or for the disk.
pub(super) struct Task {
    pub(super) broker: Arc<Broker>,
    /// `None` while a read pool has it, and once something else has taken over the response.
    pub(super) responder: Option<Responder>,
}

impl Task {
    /// Runs `work` on this I/O thread, and responds with its result.
    pub(super) fn spawn(
        broker: &Broker,
        call: &Call<'_, '_>,
        work: impl AsyncFnOnce(&mut Task) -> Result<Response, Failure> + 'static,
    ) -> Result<Reply, Failure> {
        let permit = broker.cluster.static_peers.admit()?;
        let broker = broker.this.upgrade().ok_or_else(|| Failure::system("the broker is shutting down"))?;
        let mut task = Task { broker, responder: Some(call.responder()) };
        tokio::task::spawn_local(async move {
            match (work(&mut task).await, task.responder) {
                (Ok(response), Some(responder)) => responder.respond_with(&response),
                (Err(failure), Some(responder)) => reject_pending(responder, &failure),
                (_, None) => {}
            }
            drop(permit);
        });
        Ok(Reply::Done)
    }

    fn physical<'a>(&'a self, queue: &'a LogicalQueue, item: &'a Item) -> PhysicalQueue<'a> {
        PhysicalQueue { cluster: &self.broker.cluster, mapping: &queue.mapping, item }
    }

    /// Runs `work`, which searches for this time, on a read pool, where it may wait for the disk or the archive.
    pub(super) async fn search<T: Send + 'static>(
        &mut self,
        timestamp_ms: i64,
        work: impl FnOnce(&Broker) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let (sender, receiver) = oneshot::channel();
        let responder = self.responder.take().ok_or_else(Failure::overload)?;
        let pool = self.broker.consumers.read_pools.for_time(&self.broker.core.store, timestamp_ms);
        pool.run(&self.broker.this, responder, move |broker, responder| {
            // The receiver is dropped only when the I/O thread stops.
            let _ = sender.send((work(broker), responder));
        });
        // If the sender was dropped, the pool has rejected the request.
        let (result, responder) = receiver.await.map_err(|_| Failure::overload())?;
        self.responder = Some(responder);
        result
    }
}
