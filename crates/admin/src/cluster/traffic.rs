//! Topic throughput, from a broker's statistics.

use raptormq_client::ErrorKind;
use raptormq_protocol::body::BrokerStatsData;

use crate::session::Session;

/// The statistic that counts messages stored in a topic.
pub(crate) const PUT_NUMS: &str = "TOPIC_PUT_NUMS";
/// The statistic that counts messages that a group read from a topic.
pub(crate) const GET_NUMS: &str = "GROUP_GET_NUMS";

/// Returns how many messages a broker stored in a topic per second and per day. A missing statistic counts as zero.
pub(crate) async fn put(session: &Session<'_>, address: &str, topic: &str) -> (f64, i64) {
    let stats = read(session, address, PUT_NUMS, topic).await;
    stats.map_or((0.0, 0), |stats| (stats.stats_minute.map_or(0.0, |minute| minute.tps), daily_total(&stats)))
}

/// A statistic of a broker, which has none before the first message. If it cannot be read, that is reported.
pub(crate) async fn read(session: &Session<'_>, address: &str, name: &str, key: &str) -> Option<BrokerStatsData> {
    match session.admin.stats(address, name, key).await {
        Err(error) if error.code().is_none() || error.kind() == ErrorKind::NotPermitted => {
            session.report_failure(&error.into());
            None
        }
        stats => stats.ok(),
    }
}

pub(crate) fn daily_total(stats: &BrokerStatsData) -> i64 {
    let sums = [stats.stats_day, stats.stats_hour, stats.stats_minute].map(|item| item.map_or(0, |item| item.sum));
    sums.into_iter().find(|sum| *sum != 0).unwrap_or(0)
}
