//! `recv --until`: selects the messages that were stored before a time, and tells when no more can follow.

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use raptormq_client::{Admin, ConsumeFrom, MessageQueue, MessageView};

use crate::tool::time;

/// A reader interleaves its queues, so one late message does not end the range.
pub(super) struct Until {
    end_ms: i64,
    /// The end offset of each queue that may still have a message of the range, by broker name and queue id. `None` if
    /// the queues are unknown, which only costs reading to the end of the topic.
    open_queues: Option<BTreeMap<(String, i32), i64>>,
}

impl Until {
    /// Call this after the reader has opened, so that the end offsets are not before the reader's. `from` is the
    /// earliest position at which the reader may have started.
    pub(super) async fn new(admin: &Admin, topic: &str, from: ConsumeFrom, end_ms: i64) -> Until {
        Until { end_ms, open_queues: open_queues(admin, topic, from).await.ok() }
    }

    /// Whether the message belongs to the range.
    pub(super) fn admits(&mut self, message: &MessageView) -> bool {
        let is_before_end = message.ext().store_timestamp_ms < self.end_ms;
        if let Some(open_queues) = &mut self.open_queues {
            let queue = (message.ext().broker_name.clone(), message.queue_id());
            if !is_before_end || open_queues.get(&queue).is_some_and(|end| message.queue_offset() + 1 >= *end) {
                open_queues.remove(&queue);
            }
        }
        is_before_end
    }

    /// Whether every queue has passed the end.
    pub(super) fn is_reached(&self) -> bool {
        self.open_queues.as_ref().is_some_and(BTreeMap::is_empty)
    }
}

async fn open_queues(
    admin: &Admin,
    topic: &str,
    from: ConsumeFrom,
) -> raptormq_client::Result<BTreeMap<(String, i32), i64>> {
    let queues = admin.subscribe_queues(topic).await?;
    let ranges = try_join_all(queues.iter().map(|(queue, address)| offsets(admin, address, queue, from))).await?;

    let mut open_queues = BTreeMap::new();
    for ((queue, _), range) in queues.into_iter().zip(ranges) {
        if !range.is_empty() {
            open_queues.insert((queue.broker_name, queue.queue_id), range.end);
        }
    }
    Ok(open_queues)
}

async fn offsets(
    admin: &Admin,
    address: &str,
    queue: &MessageQueue,
    from: ConsumeFrom,
) -> raptormq_client::Result<std::ops::Range<i64>> {
    let start = match from {
        ConsumeFrom::Time(start) => admin.offset_by_time(address, queue, time::milliseconds(start)).await?,
        _ => admin.min_offset(address, queue).await?,
    };
    Ok(start..admin.max_offset(address, queue).await?)
}
