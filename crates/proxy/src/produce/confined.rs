//! Places the messages of a proxy that is confined to its own broker. The client has chosen that broker from its route,
//! and always chooses the same broker for one message group.

use std::sync::atomic::Ordering;

use raptormq_grpc::unstable::Code;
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
pub(super) struct OwnQueues<'r>(Vec<&'r Queue>);

impl<'r> OwnQueues<'r> {
    /// Fails if the broker accepts no messages. After this error, the client retries at another broker's proxy.
    pub(super) fn find(route: &'r Route, broker: &str) -> Result<OwnQueues<'r>, RpcError> {
        let queues: Vec<_> = route.writable.iter().filter(|queue| *queue.broker == *broker).collect();
        require!(
            !queues.is_empty(),
            Code::Forbidden,
            "no writable queue at {broker}, whose proxy cannot use other brokers without \
             innerClientAuthenticationCredentials; retry after the client has refreshed its route"
        );
        Ok(OwnQueues(queues))
    }

    /// Chooses a queue with the same hash as RocketMQ's local proxy.
    pub(super) fn choose(&self, route: &Route, group_hash: Option<i32>) -> &'r Queue {
        let count = self.0.len();
        let index = match group_hash {
            Some(hash) => jump_hash(hash, count),
            None => route.sends.fetch_add(1, Ordering::Relaxed) % count,
        };
        self.0[index]
    }
}
