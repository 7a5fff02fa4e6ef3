//! Places the messages of a proxy that is confined to its own broker. The client has chosen that broker from its route,
//! and always chooses the same broker for one message group.

use std::sync::atomic::Ordering;

use raptormq_grpc::Code;
use raptormq_protocol::hash::jump_hash;

use crate::brokers::{Queue, Route};
use crate::message::PreparedMessage;
use crate::status::{RpcError, require};

/// Whether the client's choice of a broker is valid for this message. Clients know neither where a lite topic belongs,
/// nor the logical queues of a static topic.
pub(super) fn client_chooses_broker(route: &Route, message: &PreparedMessage<'_>) -> bool {
    let is_static = route.data.topic_queue_mapping_by_broker.as_ref().is_some_and(|mappings| !mappings.is_empty());
    let needs_logical_queue = is_static && message.group_hash.is_some();
    !message.has_lite_topic && !needs_logical_queue
}

/// The writable queues of the proxy's own broker. There is at least one.
pub(super) struct OwnQueues<'r> {
    route: &'r Route,
    broker: &'r str,
    count: usize,
}

impl<'r> OwnQueues<'r> {
    /// Fails if the broker accepts no messages. After this error, the client retries at another broker's proxy.
    pub(super) fn find(route: &'r Route, broker: &'r str) -> Result<OwnQueues<'r>, RpcError> {
        let count = writable_at(route, broker).count();
        require!(
            count > 0,
            Code::Forbidden,
            "no writable queue at {broker}, whose proxy cannot use other brokers without \
             innerClientAuthenticationCredentials; retry after the client has refreshed its route"
        );
        Ok(OwnQueues { route, broker, count })
    }

    /// Chooses a queue with the same hash as RocketMQ's local proxy.
    pub(super) fn choose(&self, group_hash: Option<i32>) -> &'r Queue {
        let index = match group_hash {
            Some(hash) => jump_hash(hash, self.count),
            None => self.route.sends.fetch_add(1, Ordering::Relaxed) % self.count,
        };
        writable_at(self.route, self.broker).nth(index).expect("the index is below the number of these queues")
    }
}

fn writable_at<'r>(route: &'r Route, broker: &str) -> impl Iterator<Item = &'r Queue> {
    route.writable.iter().filter(move |queue| *queue.broker == *broker)
}
