//! Where the queues and the LMQs ended at a log offset, as pages of GET_TABLE_ROWS.
//!
//! These ends never change, so the pages agree with each other, whenever and wherever they are read.

use std::collections::BTreeMap;

use raptormq_protocol::names::is_lmq;
use raptormq_store::{Lack, QueueType};
use serde::{Deserialize, Serialize};

use super::error::Unavailable;
use crate::core::Core;
use crate::metadata::topics::is_compacted;

/// A page gets no further topic once it has this many queues. Each queue may take reads from the disk.
const PAGE_QUEUES: usize = 16_384;
/// The number of LMQ ends in a page, each of which takes up to 44 bytes.
const PAGE_LMQS: usize = 50_000;

pub(crate) type QueueEnds = BTreeMap<String, TopicEnds>;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TopicEnds {
    pub(crate) is_batch: bool,
    pub(crate) is_compacted: bool,
    /// Whether the broker knows where all of the topic's queues ended.
    pub(crate) is_complete: bool,
    /// The end offset of each queue, by queue id.
    pub(crate) ends: BTreeMap<i32, i64>,
}

/// The page of topics that follows the name `after`. It lists the topics that have queues or are awaited. The last page
/// is empty. May wait for the disk.
pub(super) fn page(core: &Core, log_offset: i64, after: &str) -> Result<QueueEnds, Unavailable> {
    let store = &core.store;
    let awaited = store.awaited_topics();
    if awaited.is_open || store.log_max_offset() < log_offset {
        return Err(Unavailable::UnknownEnds);
    }

    let queues = store.queues();
    let stored = queues.iter().map(|queue| queue.topic.as_str());
    let mut topics = Vec::from_iter(stored.chain(awaited.topics.keys().map(String::as_str)));
    topics.retain(|topic| *topic > after && !is_lmq(topic));
    topics.sort_unstable();
    topics.dedup();

    let mut page = QueueEnds::new();
    let mut queue_count = 0;
    for topic in topics {
        let mut row = TopicEnds {
            is_batch: false,
            is_compacted: core.topics.get(topic).is_some_and(|topic| is_compacted(&topic.config)),
            is_complete: awaited.topics.get(topic) != Some(&Lack::End),
            ends: BTreeMap::new(),
        };
        for queue in store.queues_of(topic) {
            let later = store.offsets_in_log(&queue, 0, log_offset..log_offset.saturating_add(1))?;
            row.ends.insert(queue.queue_id, later.start);
            row.is_batch = queue.queue_type == QueueType::Batch;
        }

        queue_count += row.ends.len();
        page.insert(topic.to_owned(), row);
        if queue_count >= PAGE_QUEUES {
            break;
        }
    }
    Ok(page)
}

/// See [`Store::lmq_ends`](raptormq_store::Store::lmq_ends). The last page is empty.
pub(super) fn lmq_page(core: &Core, log_offset: i64, from: u64) -> Result<Vec<(u64, i64)>, Unavailable> {
    if core.store.awaited_topics().lacks_lmq_ends || core.store.log_max_offset() < log_offset {
        return Err(Unavailable::UnknownEnds);
    }
    core.store.lmq_ends(log_offset, from, PAGE_LMQS).map_err(Unavailable::Store)
}
