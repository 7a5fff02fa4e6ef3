//! Sends by hand with an ordering key, for `raptormq send` and the console.
//!
//! Such a message has to join the queue in which the topic's producers put the key, and that depends on their protocol.

use raptormq_config::{RateLimits, Value as _};
use raptormq_protocol::attributes::MESSAGE_TYPE;
use raptormq_protocol::hash::java_hash;
pub use raptormq_protocol::key_placement::KeyHash;
use raptormq_protocol::message::properties::name;

use crate::route::{MASTER_ID, Route};
use crate::{Ack, Client, KeyQueue, Message, MessageQueue, Producer, Result};

/// An ordering key, and how to map it to a queue.
#[derive(Clone, Copy, Debug)]
pub struct OrderingKey<'a> {
    /// The key, which gRPC clients call the message group.
    pub key: &'a str,
    /// The hash that the user has chosen. The default is [`KeyHash::Remoting`].
    pub hash: Option<KeyHash>,
}

impl OrderingKey<'_> {
    /// Starts a send to the key's queue, or to `queue` if that is given. Waits for an election that is in progress.
    ///
    /// # Errors
    /// The queue is unavailable, or the send cannot start.
    pub async fn enqueue(self, producer: &Producer, mut message: Message, queue: Option<MessageQueue>) -> Result<Ack> {
        let hash = self.hash.unwrap_or(KeyHash::Remoting);
        let queue = match queue {
            Some(queue) => queue,
            None => producer.queue_of_key(message.topic(), self.key, hash).await?,
        };

        if hash == KeyHash::Grpc {
            // gRPC consumers read the message group from this property.
            message = message.put(name::SHARDING_KEY, self.key.to_owned());
        }
        producer.send(message).to_queue(queue).enqueue().await
    }

    /// Whether the chosen hash replaces the queue that was proposed for a new key of a compacted topic.
    pub fn overrides(self, proposed: &KeyQueue) -> bool {
        !proposed.has_key && self.hash == Some(KeyHash::Remoting)
    }

    /// A warning if the topic's producers may put the key into another queue. `option` names the setting that chooses the
    /// hash. A topic without a route gets no warning, because the send creates the topic or fails.
    pub async fn warning(self, client: &Client, topic: &str, option: &str) -> Option<String> {
        let full_topic = client.with_namespace(topic);
        let route = client.subscribe_route(&full_topic).await.ok()??;
        let key = self.key;

        let is_doubtful = self.hash.is_none() && hashes_may_differ(&route, key);
        let diverted = if route.is_ordered { None } else { diverted_broker(&route, topic) };
        if !is_doubtful && diverted.is_none() {
            return None;
        }

        let message_type = message_type(client, &full_topic, &route).await;
        if is_doubtful && matches!(message_type.as_deref(), None | Some("FIFO" | "MIXED")) {
            return Some(format!(
                "gRPC producers may put the key {key} into another queue of {topic}, so this message can overtake \
                 theirs; set {option} to grpc or remoting, whichever protocol the topic's producers use"
            ));
        }
        if matches!(message_type.as_deref(), Some("FIFO" | "LITE")) {
            return None;
        }

        let broker = diverted?;
        Some(format!(
            "{broker} accepts no messages of {topic} now, so earlier messages with the key {key} may be in another \
             queue, and this message can overtake them"
        ))
    }
}

/// Whether a rate limit may reject sends to a queue that the client has already used. `true` if the settings of the
/// queue's broker cannot be read.
pub async fn may_be_rate_limited(client: &Client, queue: &MessageQueue) -> bool {
    let topic = client.with_namespace(&queue.topic);
    let Some(route) = client.known_route(&topic) else { return true };
    let Some((_, address)) = route.member_for(queue, MASTER_ID) else { return true };
    let Ok(settings) = client.admin().broker_config(address).await else { return true };

    // RocketMQ's brokers have neither key.
    let read = |key: &str| RateLimits::read(settings.get(key).map_or("none", String::as_str));
    let limits_topic = read("topicRateLimits").is_none_or(|limits| limits.send(&topic) != [None; 2]);
    let limits_users = read("userRateLimits").is_none_or(|limits| limits.limits_sends());
    limits_topic || limits_users
}

fn hashes_may_differ(route: &Route, key: &str) -> bool {
    let count = route.publish.len();
    // With missing queues or an order configuration, the two protocols do not hash over the same list.
    if route.lacks_key_queues || (route.is_ordered && count > 1) {
        return true;
    }

    let key_code = java_hash(key);
    count > 1 && KeyHash::Remoting.index(key_code, count) != KeyHash::Grpc.index(key_code, count)
}

/// `None` if the type cannot be read.
async fn message_type(client: &Client, topic: &str, route: &Route) -> Option<String> {
    let address = route.readable_brokers().next()?;
    let mut config = client.admin().optional_topic_config(address, topic).await.ok()??;
    Some(config.attributes.remove(MESSAGE_TYPE).unwrap_or_default())
}

/// A broker group that has write queues of the topic, but whose keys go to other groups.
fn diverted_broker(route: &Route, topic: &str) -> Option<String> {
    let listed = route.key_queues(topic).into_iter().map(|queue| queue.broker_name);
    let mut names = listed.chain(route.shares.keys().cloned());
    names.find(|name| !route.awaits(name) && route.shares.get(name).is_none_or(|share| share.absence.is_some()))
}
