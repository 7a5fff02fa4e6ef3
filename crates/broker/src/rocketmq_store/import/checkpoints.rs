//! Stores the pop state as checkpoints of the revive topic, so that each message is retried when its invisible time
//! ends. `pop::record` has the format. The retry count is in the message itself.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use raptormq_config::BrokerSettings;
use raptormq_protocol::message::properties::{self, Properties, name};
use raptormq_protocol::message::record::RecordView;
use raptormq_protocol::names::{REVIVE_TOPIC_PREFIX, TIMER_TOPIC};
use raptormq_store::NewMessage;
use raptormq_store::timer::REFERENCE_PROPERTY;

use super::writer::Writer;
use crate::rocketmq_store::rocksdb::pop::{MESSAGES_MAX, Pop, Pops};

/// RocketMQ reads the distance of a message from the first one as a byte.
const DISTANCE_MAX: i64 = i8::MAX as i64;
/// A checkpoint reaches the revive topic this long before its acks.
const LEAD_MS: i64 = 1000;

/// The checkpoints that the commit log lacks.
pub(super) struct Checkpoints<'a> {
    settings: &'a BrokerSettings,
    /// By unique key.
    missing: BTreeMap<String, Checkpoint<'a>>,
}

struct Checkpoint<'a> {
    pop: &'a Pop,
    /// An ack counts only if it names this offset. If it is unknown, the first of `offsets` is the best guess.
    start_offset: i64,
    offsets: Vec<i64>,
}

pub(super) fn revive_topic(settings: &BrokerSettings) -> String {
    format!("{REVIVE_TOPIC_PREFIX}{}", settings.broker.broker_cluster_name)
}

impl<'a> Checkpoints<'a> {
    pub(super) fn new(settings: &'a BrokerSettings, pops: &'a Pops) -> Checkpoints<'a> {
        let mut missing = BTreeMap::new();
        for (pop, popped) in pops {
            let Pop { topic_id, queue_id, group_id, pop_time, invisible_time, .. } = pop;
            let mut offsets = popped.offsets.iter().copied().peekable();
            while let Some(first) = offsets.peek().copied() {
                let near =
                    std::iter::from_fn(|| offsets.next_if(|offset| offset.saturating_sub(first) <= DISTANCE_MAX));
                let key = format!("{topic_id}@{queue_id}@{first}@{group_id}@{pop_time}@{invisible_time}@ck");
                let start_offset = popped.start_offset.unwrap_or(first);
                missing.insert(key, Checkpoint { pop, start_offset, offsets: near.take(MESSAGES_MAX).collect() });
            }
        }
        Checkpoints { settings, missing }
    }

    /// Takes the next record of the log, which may be a checkpoint of an earlier import.
    pub(super) fn visit(&mut self, record: &RecordView<'_>) {
        if !self.missing.is_empty()
            && (record.topic == TIMER_TOPIC || record.topic.starts_with(REVIVE_TOPIC_PREFIX))
            && let Some(key) = Properties(&record.properties()).get(name::UNIQ_KEY)
        {
            self.missing.remove(key);
        }
    }

    pub(super) fn message_count(&self) -> usize {
        self.missing.values().map(|checkpoint| checkpoint.offsets.len()).sum()
    }

    /// Appends each as a timer message, also if it is due: the timer brings them into the order of their times.
    pub(super) fn append(&self, writer: &mut Writer<'_>, now_ms: i64) -> io::Result<()> {
        let ip = self.settings.broker.broker_ip1.parse().unwrap_or(Ipv4Addr::LOCALHOST.into());
        let host = SocketAddr::new(ip, self.settings.server.listen_port);
        let (topic, timer) = (revive_topic(self.settings), super::timer_options(self.settings));
        for (key, checkpoint @ Checkpoint { pop, offsets, .. }) in &self.missing {
            let deliver_ms = pop.pop_time.saturating_add(pop.invisible_time).saturating_sub(LEAD_MS);
            let mut text = properties::encode([
                (name::TAGS, "ck"),
                (name::UNIQ_KEY, key),
                (name::TIMER_DELIVER_MS, &deliver_ms.to_string()),
                (name::TIMER_OUT_MS, &timer.slot_ms(deliver_ms.max(now_ms)).to_string()),
                (name::REAL_TOPIC, &topic),
                (name::REAL_QID, "0"),
            ]);
            let queue = writer.store.queue(&pop.topic_id, pop.queue_id).filter(|queue| offsets[0] < queue.max_offset());
            if let Some(queue) = queue
                && let Some(log_offset) = writer.store.log_offset_of(&queue, offsets[0])?
            {
                properties::append(&mut text, REFERENCE_PROPERTY, &log_offset.to_string());
            }
            let message = NewMessage {
                flag: 0,
                sys_flag: 0,
                born_timestamp_ms: now_ms,
                born_host: host,
                store_host: host,
                reconsume_times: 0,
                prepared_transaction_offset: 0,
                body: &self.body(checkpoint)?,
                properties: &[&text],
            };
            writer.put(TIMER_TOPIC, &message)?;
        }
        Ok(())
    }

    fn body(&self, Checkpoint { pop, start_offset, offsets }: &Checkpoint<'_>) -> serde_json::Result<Vec<u8>> {
        serde_json::to_vec(&serde_json::json!({
            "bm": 0,
            "bn": self.settings.broker.broker_name,
            "c": pop.group_id,
            "d": Vec::from_iter(offsets.iter().map(|offset| offset - start_offset)),
            "it": pop.invisible_time,
            "n": offsets.len(),
            "pt": pop.pop_time,
            "q": pop.queue_id,
            "so": start_offset,
            "sp": pop.suspend,
            "t": pop.topic_id,
        }))
    }
}
