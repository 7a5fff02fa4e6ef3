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

/// Checks that the proxy's broker accepts messages. After this error, the client retries at another broker's proxy.
pub(super) fn check_writable(route: &Route, broker: &str) -> Result<(), RpcError> {
    require!(
        queues_at(route, broker).next().is_some(),
        Code::Forbidden,
        "no writable queue at {broker}, whose proxy cannot use other brokers without \
         innerClientAuthenticationCredentials; retry after the client has refreshed its route"
    );
    Ok(())
}

/// Chooses among the queues of one broker, with the same hash as RocketMQ's local proxy.
pub(super) fn choose<'r>(route: &'r Route, broker: &str, group_hash: Option<i32>) -> &'r Queue {
    let count = queues_at(route, broker).count();
    let index = match group_hash {
        Some(hash) => jump_hash(hash, count),
        None => route.sends.fetch_add(1, Ordering::Relaxed) % count,
    };
    queues_at(route, broker).nth(index).expect("check_writable has found a queue")
}

fn queues_at<'r>(route: &'r Route, broker: &str) -> impl Iterator<Item = &'r Queue> {
    route.writable.iter().filter(move |queue| *queue.broker == *broker)
}
