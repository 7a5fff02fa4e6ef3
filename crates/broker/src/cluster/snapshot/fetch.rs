//! Requests the ends of the queues from one broker.

use std::collections::BTreeMap;
use std::sync::Arc;

use raptormq_protocol::attributes::has_batch_queues;
use raptormq_protocol::body::KVTable;
use raptormq_protocol::code::RequestCode;
use raptormq_remoting::Client;

use crate::core::Core;
use crate::metadata::topics::{QUEUES_MAX, is_compacted};
use crate::tables::peer::{self, LOG_END_FIELD, PAGES_MAX, SCAN_TIMEOUT};
use crate::tables::polling::{Page, Query};
use crate::tables::queue_ends::{QueueEnds, TopicEnds};
use crate::tables::topics;

const TOO_MANY_PAGES: &str = "they have too many pages";

/// Another broker of the group.
pub(super) struct Source {
    pub(super) core: Arc<Core>,
    pub(super) client: Client,
    pub(super) address: String,
    /// Whether it is this broker's master.
    pub(super) is_master: bool,
    /// Where this broker's log begins.
    pub(super) log_start: i64,
}

pub(super) struct Fetched {
    pub(super) queues: QueueEnds,
    pub(super) is_of_older_broker: bool,
    /// `None` if they were not wanted. A broker may know the other ends without these.
    pub(super) lmqs: Option<Result<Vec<(u64, i64)>, String>>,
}

impl Source {
    pub(super) async fn fetch(self, wants_lmqs: bool) -> Result<Fetched, String> {
        if !self.is_master && self.log_end().await? < self.log_start {
            return Err("its commit log ends before this broker's begins".to_owned());
        }
        let offered = self.queues().await?;
        let is_of_older_broker = offered.is_none();
        let queues = match offered {
            Some(queues) => queues,
            None => self.queues_of_older_broker().await?,
        };
        let lmqs = if wants_lmqs { Some(self.lmqs().await) } else { None };
        Ok(Fetched { queues, is_of_older_broker, lmqs })
    }

    async fn log_end(&self) -> Result<i64, String> {
        let info: KVTable = peer::fetch(&self.client, &self.address, RequestCode::GET_BROKER_RUNTIME_INFO).await?;
        Ok(info.table.get(LOG_END_FIELD).and_then(|text| text.parse().ok()).unwrap_or(0))
    }

    async fn send(&self, query: Query) -> Result<Option<Page>, String> {
        query.send(&self.client, &self.address, SCAN_TIMEOUT).await
    }

    /// `None` if the source does not offer them.
    async fn queues(&self) -> Result<Option<QueueEnds>, String> {
        let mut all = QueueEnds::new();
        for _ in 0..PAGES_MAX {
            match self.send(Query::queue_ends(self.log_start, all.keys().next_back().cloned())).await? {
                Some(Page::QueueEnds(page)) if page.is_empty() => return Ok(Some(all)),
                Some(Page::QueueEnds(page)) => all.extend(page),
                _ => return Ok(None),
            }
        }
        Err(TOO_MANY_PAGES.to_owned())
    }

    /// RocketMQ and releases before 0.5.0 report only where a queue ends now, with a request for each. So this is limited
    /// to the compacted queues, whose messages outlast the log.
    async fn queues_of_older_broker(&self) -> Result<QueueEnds, String> {
        let Source { core, client, address, .. } = self;
        let (mut topics, _) = topics::fetch(client, address, |_| true).await?.unwrap_or_default();
        // Its table may be older than its log.
        for own in core.topics.list().entries.iter().filter(|topic| is_compacted(&topic.config)) {
            topics.insert(own.config.topic_name.clone(), own.config.clone());
        }
        let mut all = QueueEnds::new();
        let mut is_behind = false;
        for (topic, config) in topics.into_iter().filter(|(_, config)| is_compacted(config)) {
            let is_batch = has_batch_queues(&config);
            let mut row = TopicEnds { is_batch, is_compacted: true, is_complete: true, ends: BTreeMap::new() };
            for id in without_local_messages(core, &topic, config.read_queue_nums.max(config.write_queue_nums)) {
                let end = peer::queue_end(core, client, address, (&topic, id)).await?;
                is_behind |= end > Some(max_offset(core, &topic, id));
                row.is_complete &= end.is_some();
                row.ends.extend(end.map(|end| (id, end)));
            }
            all.insert(topic, row);
        }
        if self.is_master && is_behind && !peer::has_log_of(core, client, address).await {
            return Err("their messages may still arrive with the commit log".to_owned());
        }
        Ok(all)
    }

    async fn lmqs(&self) -> Result<Vec<(u64, i64)>, String> {
        if self.core.store.log_max_offset() == 0 {
            return Err("the commit log has not begun yet".to_owned());
        }
        let mut all = Vec::new();
        let mut from = 0;
        for _ in 0..PAGES_MAX {
            let ends = match self.send(Query::lmq_ends(self.log_start, from)).await? {
                Some(Page::LmqEnds(ends)) => ends,
                // RocketMQ and releases before 0.4.0, which remove no LMQ. A master that rejects this broker's
                // credentials looks the same, so it must serve a request that needs the same permission.
                _ if self.is_master => return self.log_end().await.map(|_| all),
                _ => return Err("it does not offer those of the LMQs".to_owned()),
            };
            let next = ends.last().and_then(|(hash, _)| hash.checked_add(1)).filter(|next| *next > from);
            all.extend(ends);
            let Some(next) = next else { return Ok(all) };
            from = next;
        }
        Err(TOO_MANY_PAGES.to_owned())
    }
}

/// The ids of a topic's queues whose ends this broker's log does not show, in ascending order.
pub(super) fn without_local_messages(core: &Core, topic: &str, queue_count: i32) -> impl Iterator<Item = i32> {
    (0..queue_count.min(QUEUES_MAX)).filter(move |id| {
        core.store.queue(topic, *id).is_none_or(|queue| queue.local_min_offset() >= queue.max_offset())
    })
}

pub(super) fn max_offset(core: &Core, topic: &str, queue_id: i32) -> i64 {
    core.store.queue(topic, queue_id).map_or(0, |queue| queue.max_offset())
}
