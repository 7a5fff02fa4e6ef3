//! A master, a slave or a standby, and its runtime statistics.

use std::collections::BTreeMap;

use raptormq_protocol::broker_status::BrokerStatus;
use raptormq_protocol::release;
use raptormq_protocol::standby::STANDBY_ID_MIN;
use schemars::JsonSchema;
use serde::Serialize;

use super::Server;
use super::standby::Standby;
use super::tier::TieredStorage;
use crate::failure::{Failure, Result};

#[derive(Clone)]
pub struct Node {
    pub server: Server,
    /// Also true while no name server responds.
    pub is_registered: bool,
    /// Whether it is down, and known only from the name servers' roster.
    pub is_roster_only: bool,
    pub runtime: Result<BTreeMap<String, String>>,
}

impl Node {
    /// Whether it responds, and runs RaptorMQ 2.0.0 or later.
    pub(crate) fn is_release_2(&self) -> bool {
        let version = self.text(raptormq_protocol::release::VERSION_KEY);
        version.and_then(|version| version.split('.').next()?.parse::<u32>().ok()) >= Some(2)
    }

    /// Whether it responded, even if with an error.
    pub fn is_running(&self) -> bool {
        self.runtime.as_ref().err().is_none_or(Failure::is_response)
    }

    /// Whether the broker has responded, and reports a release of RaptorMQ.
    pub fn is_raptormq(&self) -> bool {
        self.runtime.as_ref().is_ok_and(|table| BrokerStatus::parse(table).is_raptormq())
    }

    /// Whether it is not a member of its own side. Without a response, its id tells.
    pub(super) fn is_standby(&self) -> bool {
        if self.runtime.is_err() {
            return self.server.id >= STANDBY_ID_MIN;
        }
        Standby::of(self).is_some_and(|standby| !standby.state.is_member())
    }

    pub fn text(&self, key: &str) -> Option<&str> {
        self.runtime.as_ref().ok()?.get(key).map(String::as_str)
    }

    pub fn count(&self, key: &str) -> Option<i64> {
        self.text(key)?.parse().ok()
    }

    /// The first number of a value. For rates, that is the average of the last ten seconds.
    pub fn number(&self, key: &str) -> Option<f64> {
        self.text(key)?.split(' ').next()?.parse().ok().filter(|number: &f64| *number >= 0.0)
    }

    /// Parses a size such as `1.5 KiB` that follows a label.
    pub fn bytes(&self, key: &str, label: &str) -> Option<i64> {
        let mut words = self.text(key)?.split_once(label)?.1.split_whitespace();
        // Java formats the number according to its locale.
        let number: f64 = words.next()?.replace(',', ".").parse().ok()?;
        let power = "BKMGTPE".find(words.next()?.chars().next()?)?;
        Some((number * 1024_f64.powi(power as i32)) as i64)
    }

    pub fn in_rate(&self) -> Option<f64> {
        self.number("putTps")
    }

    pub fn out_rate(&self) -> Option<f64> {
        // RocketMQ 4.x uses the second spelling.
        self.number("getTransferredTps").or_else(|| self.number("getTransferedTps"))
    }

    pub fn disk_ratio(&self) -> Option<f64> {
        self.number("commitLogDiskRatio")
    }

    pub(crate) fn log_bytes(&self) -> Option<i64> {
        Some(self.count("commitLogMaxOffset")? - self.count("commitLogMinOffset")?.max(0))
    }

    /// The store time up to which its queues may have backlogs that have outlived the commit log, and so the index.
    pub(crate) fn unindexed_until_ms(&self) -> Option<i64> {
        // A bucket has an index of its own.
        if !self.is_release_2() || TieredStorage::of(self).is_some() || self.count("commitLogMinOffset")? <= 0 {
            return None;
        }

        let earliest_ms = self.count("earliestMessageTimeStamp")?;
        Some(if earliest_ms < 0 { i64::MAX } else { earliest_ms })
    }

    pub(super) fn boot_time(&self) -> Option<i64> {
        self.count("bootTimestamp")
    }

    /// The name of its time series.
    pub fn series_name(&self) -> String {
        format!("{}:{}", self.server.name, self.server.id)
    }

    pub fn summary(&self) -> Broker {
        let Server { cluster, name, id, address } = self.server.clone();
        let between = |direction: &str, from: &str, to: &str| {
            Some(self.count(&format!("msg{direction}Total{to}"))? - self.count(&format!("msg{direction}Total{from}"))?)
        };
        Broker {
            cluster,
            name,
            id,
            address,
            registered: self.is_registered,
            roster_only: self.is_roster_only,
            is_standby: self.is_standby(),
            standby: Standby::of(self),
            version: self.text("brokerVersionDesc").map(str::to_owned),
            raptormq_version: self.text(release::VERSION_KEY).map(str::to_owned),
            raptormq_commit: self.text(release::COMMIT_KEY).map(str::to_owned),
            in_rate: self.in_rate(),
            out_rate: self.out_rate(),
            in_today: between("Put", "TodayMorning", "TodayNow"),
            out_today: between("Get", "TodayMorning", "TodayNow"),
            in_yesterday: between("Put", "YesterdayMorning", "TodayMorning"),
            out_yesterday: between("Get", "YesterdayMorning", "TodayMorning"),
            disk_ratio: self.disk_ratio(),
            boot_time: self.boot_time(),
        }
    }
}

/// A master, a slave or a standby.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Broker {
    pub cluster: String,
    pub name: String,
    /// 0 for the master.
    pub id: i64,
    pub address: String,
    /// False once the name servers have dropped it. It can then be forgotten.
    pub registered: bool,
    /// Whether the broker stopped before the console started, or over an hour ago. Only the name servers remember it.
    pub roster_only: bool,
    /// Whether it is neither a master nor a slave, but belongs to a group in another cluster.
    pub is_standby: bool,
    /// Present if it responds, and is a standby or belongs to a detached copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub standby: Option<Standby>,
    /// The RocketMQ version that the broker announces (`brokerVersionDesc`).
    pub version: Option<String>,
    /// Null for Apache RocketMQ.
    pub raptormq_version: Option<String>,
    /// The commit that a RaptorMQ broker was built from.
    pub raptormq_commit: Option<String>,
    pub in_rate: Option<f64>,
    pub out_rate: Option<f64>,
    pub in_today: Option<i64>,
    pub out_today: Option<i64>,
    pub in_yesterday: Option<i64>,
    pub out_yesterday: Option<i64>,
    pub disk_ratio: Option<f64>,
    pub boot_time: Option<i64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_raptormq_release_is_reported_beside_the_rocketmq_version() {
        let versions = |runtime: &[(&str, &str)]| {
            let runtime = runtime.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect();
            let broker =
                Node { server: Server::default(), is_registered: true, is_roster_only: false, runtime: Ok(runtime) }
                    .summary();
            [broker.version, broker.raptormq_version, broker.raptormq_commit].map(|text| text.unwrap_or("null".into()))
        };
        let runtime =
            [("brokerVersionDesc", "V5_3_3"), (release::VERSION_KEY, "1.0.0"), (release::COMMIT_KEY, "abc1234")];
        assert_eq!(versions(&runtime), ["V5_3_3", "1.0.0", "abc1234"]);
        assert_eq!(versions(&runtime[..1]), ["V5_3_3", "null", "null"]);
    }
}
