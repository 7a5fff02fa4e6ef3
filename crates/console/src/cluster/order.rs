//! Keeps a topic's order configuration in step with its queues.
//!
//! Producers of an ordered topic hash their keys over the counts in that configuration, not over the route's.

use raptormq_client::{Admin, ResponseCode};
use raptormq_protocol::body::TopicConfig;
use raptormq_protocol::route::{parse_queue_counts, queue_counts_text};
use raptormq_protocol::unstable::ORDER_TOPIC_CONFIG;

use crate::failure::{Code, Result};

/// A change of the number of a topic's write queues on one broker.
pub(crate) struct Resize {
    topic: String,
    broker: String,
    /// `None` if the broker does not have the topic yet.
    old_count: Option<i32>,
    new_count: i32,
}

impl Resize {
    /// `None` if the request keeps the number.
    pub(super) fn of(broker: &str, current: Option<&TopicConfig>, request: &TopicConfig) -> Option<Resize> {
        let old_count = current.map(|current| current.write_queue_nums);
        let new_count = request.write_queue_nums;
        if old_count == Some(new_count) {
            return None;
        }
        Some(Resize { topic: request.topic_name.clone(), broker: broker.to_owned(), old_count, new_count })
    }

    /// Updates the broker's entry, if the topic has an order configuration. Calls for one topic must not overlap.
    pub(crate) async fn update_order(&self, admin: &Admin) -> Result<()> {
        let Resize { topic, broker, .. } = self;
        let known = match admin.kv_config(ORDER_TOPIC_CONFIG, topic).await {
            Ok(known) => known,
            Err(error) if error.code() == Some(ResponseCode::QUERY_NOT_FOUND) => return Ok(()),
            Err(error) => {
                return Err(Code::Cluster.because(format!(
                    "{broker} was changed, but the order configuration of {topic} cannot be read: {error}; \
                     if the topic has one, correct it with mqadmin updateOrderConf"
                )));
            }
        };
        let Some(updated) = self.applied_to(&known) else { return Ok(()) };

        admin.put_kv_config(ORDER_TOPIC_CONFIG, topic, &updated).await.map_err(|error| {
            Code::Cluster.because(format!(
                "{broker} was changed, but not the order configuration at every name server: {error}; \
                 run mqadmin updateOrderConf -m put -t {topic} -v '{updated}'"
            ))
        })
    }

    /// `None` if the configuration stays as it is.
    fn applied_to(&self, order: &str) -> Option<String> {
        let mut entries = Vec::from_iter(parse_queue_counts(order));
        let (_, count) = entries.iter_mut().find(|(broker, _)| *broker == self.broker)?;

        // An entry may list fewer queues than the broker has on purpose, such as one for a total order.
        let listed_all = Some(*count) == self.old_count;
        if !listed_all && *count <= self.new_count {
            return None;
        }

        *count = self.new_count;
        Some(queue_counts_text(entries))
    }
}
