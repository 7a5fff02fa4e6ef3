//! How far consumer groups are behind their queues.

use std::collections::BTreeSet;

use raptormq_client::ResponseCode;
use raptormq_protocol::body::{ConsumeStats, OffsetWrapper};
use raptormq_protocol::route::TopicRouteData;

use crate::cluster::targets;
use crate::failure::Result;
use crate::session::Session;

/// How far a group is, on all brokers: the original asks only those that have the group's retry topic, and misses queues
/// that are elsewhere.
pub(crate) async fn stats_of(session: &Session<'_>, group: &str) -> Result<ConsumeStats> {
    let info = session.admin.cluster_info().await?;
    sum(session, group, None, info.broker_addr_table.values().filter_map(targets::any_member)).await
}

/// How far a group is in a topic, on the brokers of its route.
pub(crate) async fn stats_in(
    session: &Session<'_>,
    group: &str,
    topic: &str,
    route: &TopicRouteData,
) -> Result<ConsumeStats> {
    sum(session, group, Some(topic), targets::brokers(route).into_iter().map(|(_, address)| address)).await
}

async fn sum<'a>(
    session: &Session<'_>,
    group: &str,
    topic: Option<&str>,
    addresses: impl Iterator<Item = &'a str>,
) -> Result<ConsumeStats> {
    let mut all = ConsumeStats::default();
    for address in addresses.collect::<BTreeSet<_>>() {
        match session.admin.consume_stats(address, group, topic).await {
            Ok(stats) => {
                all.offset_table.extend(stats.offset_table);
                all.consume_tps += stats.consume_tps;
            }
            // A broker need not know every group.
            Err(error) if error.code() == Some(ResponseCode::SUBSCRIPTION_GROUP_NOT_EXIST) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(all)
}

/// Messages that a group still has to consume.
pub(crate) fn total_diff(stats: &ConsumeStats) -> i64 {
    stats.offset_table.values().map(diff).sum()
}

pub(crate) fn diff(offset: &OffsetWrapper) -> i64 {
    offset.broker_offset - offset.consumer_offset
}
