//! The progress of consumer groups across their brokers.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::try_join_all;
use raptormq_protocol::body::{ConsumeStats, MessageQueue, QueryConsumeTimeSpanBody, QueueTimeSpan};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::collections::CollectTree;
use raptormq_protocol::header::{
    CloneGroupOffsetRequestHeader, GetConsumeStatsRequestHeader, QueryConsumeTimeSpanRequestHeader,
};
use raptormq_protocol::route::TopicRouteData;
use raptormq_remoting::Request;

use super::{Admin, any_member};
use crate::error::{Error, ErrorKind, Result};
use crate::join::join_all;
use crate::names;
use crate::unstable::coverage::Coverage;

/// The number of concurrent offset lookups.
const QUEUES_AT_ONCE: usize = 32;

/// The effect that a reset would have on a group's offset in one queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueReset {
    /// The queue.
    pub queue: MessageQueue,
    /// The queue's end offset.
    pub broker_offset: i64,
    /// The group's current offset.
    pub consumer_offset: i64,
    /// The group's offset after the reset.
    pub timestamp_offset: i64,
}

impl Admin {
    /// A group's progress in all its topics. The brokers of its retry topic must respond, and other brokers in their
    /// clusters are included if they do. If the group has no retry topic, all brokers must respond.
    ///
    /// The result lacks the queues of a stopped broker. If a name server remembers that broker, a warning is logged.
    #[doc(alias = "examineConsumeStats")]
    pub async fn group_progress(&self, group: &str) -> Result<ConsumeStats> {
        let all: Vec<_> = self.cluster_info().await?.broker_addr_table.into_values().collect();
        let routed = match self.topic_route(&names::retry_topic(group)).await {
            Err(error) if error.kind() == ErrorKind::TopicNotExist => None,
            route => Some(route?.broker_datas),
        };
        let own = routed.as_ref().unwrap_or(&all);

        let mut targets = Vec::new();
        for broker in &all {
            if own.iter().any(|own| own.cluster == broker.cluster) {
                let is_needed = own.iter().any(|own| own.broker_name == broker.broker_name);
                targets.extend(any_member(broker).map(|address| (address, is_needed)));
            }
        }
        let progress = self.sum(group, None, &targets).await?;

        let coverage = Coverage {
            needs_all_brokers: true,
            // Without a retry topic, the group may also consume in a cluster that is down.
            clusters: routed.iter().flatten().map(|broker| broker.cluster.clone()).collect(),
            listed: Some(all.iter().map(|broker| broker.broker_name.clone()).collect()),
            ..Coverage::default()
        };
        self.record(|recorded| recorded.clusters.clone_from(&coverage.clusters));
        self.warn_of_gaps(coverage, group).await;
        Ok(progress)
    }

    /// A group's progress in one topic, on the brokers of its route. Like [`Admin::group_progress`], it warns of a
    /// stopped broker.
    pub async fn topic_progress(&self, group: &str, topic: &str, route: &TopicRouteData) -> Result<ConsumeStats> {
        let targets: Vec<_> = route.broker_datas.iter().filter_map(any_member).map(|address| (address, true)).collect();
        let progress = self.sum(group, Some(topic), &targets).await?;

        let routed = route.broker_datas.iter().map(|broker| broker.broker_name.clone()).collect();
        self.warn_of_gaps(Coverage::of_topic(topic, routed), group).await;
        Ok(progress)
    }

    async fn warn_of_gaps(&self, coverage: Coverage, group: &str) {
        // A tool that records its lookups reports all gaps itself, once.
        if self.coverage.is_some() {
            return;
        }
        for gap in self.gaps(coverage).await {
            tracing::warn!("{gap}, so the progress of group {group} may be incomplete");
        }
    }

    /// Merges the statistics of `targets`: pairs of an address and whether it is required to respond.
    async fn sum(&self, group: &str, topic: Option<&str>, targets: &[(&str, bool)]) -> Result<ConsumeStats> {
        let responses = join_all(targets.iter().map(|(address, _)| self.consume_stats(address, group, topic))).await;
        let mut all = ConsumeStats::default();
        for (response, (_, is_needed)) in responses.into_iter().zip(targets) {
            match response {
                Ok(stats) => {
                    all.offset_table.extend(stats.offset_table);
                    all.consume_tps += stats.consume_tps;
                }
                // A group need not exist on every broker.
                Err(error) if !is_needed || error.code() == Some(ResponseCode::SUBSCRIPTION_GROUP_NOT_EXIST) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(all)
    }

    /// The groups that consume a topic, of all brokers of its route.
    pub async fn consumer_groups(&self, topic: &str, route: &TopicRouteData) -> Result<Vec<String>> {
        let mut groups = BTreeSet::new();
        for broker in &route.broker_datas {
            if let Some(address) = any_member(broker) {
                groups.extend(self.groups_of_topic(address, topic).await?);
            }
        }
        Ok(groups.into_iter().collect())
    }

    /// The address of a broker that can list a consumer group's members. Members register with all brokers of their
    /// topics, so any broker of the group's retry topic will do.
    pub async fn broker_of_group(&self, group: &str) -> Result<String> {
        let no_group = |error: Error| match error.kind() {
            ErrorKind::TopicNotExist => Error::invalid(format!(
                "consumer group {group} does not exist or has never been online; consumerProgress lists the groups"
            ))
            .with_code(ResponseCode::TOPIC_NOT_EXIST),
            _ => error,
        };
        let route = self.topic_route(&names::retry_topic(group)).await.map_err(no_group)?;
        let first = route.broker_datas.iter().find_map(any_member).map(str::to_owned);
        first.ok_or_else(|| Error::invalid(format!("no broker is available for group {group}")))
    }

    /// Previews an offset reset to a timestamp on one broker, without changing anything. -1 means the end of each
    /// queue.
    pub async fn plan_reset(&self, address: &str, group: &str, topic: &str, time_ms: i64) -> Result<Vec<QueueReset>> {
        let mut offsets: BTreeMap<MessageQueue, (i64, i64)> = BTreeMap::new();
        for (queue, offset) in self.consume_stats(address, group, None).await?.offset_table {
            if queue.topic == topic {
                offsets.insert(queue, (offset.broker_offset, offset.consumer_offset));
            }
        }
        if offsets.is_empty() {
            let queues = self.topic_stats(address, topic).await?.offset_table.into_iter();
            offsets = queues.map(|(queue, offset)| (queue, (offset.max_offset, offset.min_offset))).collect_tree();
            // Brokers omit a topic that the connected members do not subscribe to, unless it is in `topic_list`.
            let header = GetConsumeStatsRequestHeader { consumer_group: group, topic: None, topic_list: Some(topic) };
            let request = self.consume_stats_request(Request::new(RequestCode::GET_CONSUME_STATS).header(&header));
            let listed: ConsumeStats = self.fetch_slow(address, request, "offsets").await?;
            for (queue, stored) in listed.offset_table {
                if let Some((_, consumer_offset)) = offsets.get_mut(&queue) {
                    *consumer_offset = stored.consumer_offset.max(*consumer_offset);
                }
            }
        }
        let mut plan = Vec::new();
        for some in Vec::from_iter(offsets).chunks(QUEUES_AT_ONCE) {
            let targets =
                try_join_all(some.iter().cloned().map(|(queue, (broker_offset, consumer_offset))| async move {
                    let timestamp_offset = match time_ms {
                        -1 => broker_offset,
                        _ => self.offset_by_time(address, &queue, time_ms).await?,
                    };
                    Ok::<_, Error>(QueueReset { queue, broker_offset, consumer_offset, timestamp_offset })
                }));
            plan.extend(targets.await?);
        }
        Ok(plan)
    }

    /// The time range of each queue of a topic on a broker, and how long the group's next message has been waiting.
    #[doc(alias = "queryConsumeTimeSpan")]
    pub async fn time_spans(&self, address: &str, group: &str, topic: &str) -> Result<Vec<QueueTimeSpan>> {
        let header = QueryConsumeTimeSpanRequestHeader { topic, group };
        let request = Request::new(RequestCode::QUERY_CONSUME_TIME_SPAN).header(&header);
        let body: QueryConsumeTimeSpanBody = self.fetch(address, self.lag_request(request), "time spans").await?;
        Ok(body.consume_time_span_set)
    }

    /// Copies one group's offsets in a topic to another group, on one broker.
    #[doc(alias = "cloneGroupOffset")]
    pub async fn clone_offsets(&self, address: &str, from: &str, to: &str, topic: &str) -> Result<()> {
        let header =
            CloneGroupOffsetRequestHeader { src_group: from, dest_group: to, topic: Some(topic), offline: true };
        self.call(address, Request::new(RequestCode::CLONE_GROUP_OFFSET).header(&header)).await.map(drop)
    }
}
