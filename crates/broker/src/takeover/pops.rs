//! Popped messages that were not acknowledged. Their group's offset has passed them: only a checkpoint without its ack, or
//! a copy in the pop retry topic, would bring them again.

use std::collections::HashMap;
use std::io;

use raptormq_protocol::json;
use raptormq_protocol::message::properties::{Properties, name};
use raptormq_protocol::message::record::RecordView;
use serde::Deserialize;
use smol_str::SmolStr;

use super::{MATCHED_MAX, Takeover, Unserved, Waiting};

/// With the cluster's name, the topic of checkpoints and acks whose time has come.
pub(super) const REVIVE_PREFIX: &str = "rmq_sys_REVIVE_LOG_";
/// Its offsets are those of the last checkpoints that were handled.
const REVIVE_GROUP: &str = "CID_RMQ_SYS_REVIVE_GROUP";

/// The body of a checkpoint, an ack or a batch of acks.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Body {
    #[serde(alias = "t")]
    topic: String,
    #[serde(rename = "c", alias = "consumerGroup")]
    group: String,
    #[serde(rename = "q", alias = "queueId")]
    queue_id: i32,
    #[serde(rename = "pt", alias = "popTime")]
    pop_time_ms: i64,
    #[serde(rename = "so")]
    start_offset: i64,
    #[serde(rename = "n")]
    count: u8,
    /// Of each message from the start offset; none when they follow each other.
    #[serde(rename = "d")]
    distances: Vec<i64>,
    /// A bit for each message that was acknowledged before the checkpoint was stored.
    #[serde(rename = "bm")]
    acked_bits: i32,
    #[serde(rename = "ao", alias = "ackOffset")]
    ack_offset: i64,
    #[serde(rename = "aol", alias = "ackOffsetList")]
    ack_offsets: Vec<i64>,
}

impl Body {
    /// The offsets that a checkpoint expects acks for.
    fn popped(&self) -> Vec<i64> {
        let open = (0..self.count).filter(|number| self.acked_bits.checked_shr((*number).into()).unwrap_or(0) & 1 == 0);
        let distance = |number: u8| self.distances.get(usize::from(number)).copied().unwrap_or(number.into());
        open.map(|number| self.start_offset.saturating_add(distance(number))).collect()
    }
}

/// Topic, group, queue id, pop time and queue offset.
type Delivery = (SmolStr, SmolStr, i32, i64, i64);

/// Matches checkpoints with acks, in whatever order and however often they come.
#[derive(Default)]
pub(super) struct Pops {
    /// The log offset of the checkpoint; `None` once there is an ack.
    deliveries: HashMap<Delivery, Option<i64>>,
    waiting: Waiting,
}

impl Pops {
    /// Notes a record that is in the revive topic or on its way there.
    pub(super) fn note(&mut self, record: &RecordView<'_>) {
        // RocketMQ could not revive anything from such a one either.
        let Ok(body) = json::from_slice::<Body>(record.body) else { return };
        let (offsets, checkpoint) = match Properties(&record.properties()).get(name::TAGS) {
            Some("ck") => (body.popped(), Some(record.log_offset)),
            Some("ack") => (vec![body.ack_offset], None),
            Some("bAck") => (body.ack_offsets, None),
            _ => return,
        };
        let (topic, group) = (SmolStr::from(body.topic), SmolStr::from(body.group));
        for offset in offsets {
            let delivery = (topic.clone(), group.clone(), body.queue_id, body.pop_time_ms, offset);
            if let Some(known) = self.deliveries.get_mut(&delivery) {
                *known = known.and(checkpoint);
            } else if self.deliveries.len() < MATCHED_MAX {
                self.deliveries.insert(delivery, checkpoint);
            } else if let Some(log_offset) = checkpoint {
                self.waiting.add(1, log_offset);
            }
        }
    }

    /// Adds what the revive topic and the retry topics have, and says what is left.
    pub(super) fn finish(mut self, takeover: &Takeover<'_>) -> io::Result<Option<Unserved>> {
        let topic = format!("{REVIVE_PREFIX}{}", takeover.settings.broker.broker_cluster_name);
        for queue in takeover.store.queues_of(&topic) {
            takeover.read(&queue, revived_until(takeover, &topic, queue.queue_id), |record| self.note(record))?;
        }
        self.deliveries.values().flatten().for_each(|log_offset| self.waiting.add(1, *log_offset));
        for (key, offsets) in &takeover.offsets.offset_table {
            let Some((topic, _)) = key.split_once('@').filter(|(topic, group)| is_pop_retry(topic, group)) else {
                continue;
            };
            for queue in takeover.store.queues_of(topic) {
                let from = offsets.get(&queue.queue_id).copied().unwrap_or(0);
                takeover.read(&queue, from, |record| self.waiting.add(1, record.log_offset))?;
            }
        }
        Ok(self.waiting.unserved("popped message", "not acknowledged (let their consumers finish them at RocketMQ)"))
    }
}

/// Whether it is a record of the revive topic that RocketMQ has handled.
pub(super) fn is_revived(takeover: &Takeover<'_>, record: &RecordView<'_>) -> bool {
    record.topic.starts_with(REVIVE_PREFIX)
        && record.queue_offset < revived_until(takeover, record.topic, record.queue_id)
}

/// The first offset of a revive queue that was not handled.
fn revived_until(takeover: &Takeover<'_>, topic: &str, queue_id: i32) -> i64 {
    let offsets = takeover.offsets.offset_table.get(&format!("{topic}@{REVIVE_GROUP}"));
    offsets.and_then(|offsets| offsets.get(&queue_id)).map_or(0, |last| last.saturating_add(1))
}

/// `%RETRY%group_topic` or `%RETRY%group+topic`, which no consumer that pulls subscribes to.
fn is_pop_retry(topic: &str, group: &str) -> bool {
    topic
        .strip_prefix("%RETRY%")
        .and_then(|rest| rest.strip_prefix(group))
        .is_some_and(|rest| rest.starts_with(['_', '+']))
}
