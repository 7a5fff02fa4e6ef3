//! The flow control of cold reads, and the effects of rate limits.

use std::collections::BTreeMap;

use raptormq_protocol::code::RequestCode;
use raptormq_protocol::collections::CollectTree;
use raptormq_remoting::Request;
use serde_json::Value;

use super::{Admin, warning};
use crate::error::Result;

/// A broker's cold reads and their thresholds. Thresholds are in bytes per five seconds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ColdReadInfo {
    /// The groups that have recently read cold messages.
    pub readers: BTreeMap<String, ColdReader>,
    /// The groups with a threshold of their own.
    pub group_thresholds: BTreeMap<String, i64>,
    /// The threshold of any other group.
    pub default_threshold: i64,
    /// The threshold of all groups together.
    pub global_threshold: i64,
    /// The bytes that currently count against `global_threshold`.
    pub global_bytes: i64,
    /// The names that a rate limit or a threshold has affected, most recent first. RocketMQ reports none.
    pub limited: Vec<LimitedName>,
}

/// A group that reads cold messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ColdReader {
    /// The bytes that currently count against its threshold.
    pub bytes: i64,
    /// The time of its first cold read, in milliseconds since 1970.
    pub first_read_ms: i64,
    /// The time of its last cold read, in milliseconds since 1970.
    pub last_read_ms: i64,
}

/// A topic, group or user whose requests a broker has rejected or delayed since its start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LimitedName {
    /// `topic`, `group` or `user`.
    pub scope: String,
    /// The name of the topic, group or user.
    pub name: String,
    /// `send`, `consume` or `cold_read`.
    pub operation: String,
    /// The number of rejected requests.
    pub rejected: i64,
    /// The number of delayed requests.
    pub delayed: i64,
    /// Milliseconds since a request was last rejected or delayed.
    pub last_limited_ago_ms: i64,
}

impl Admin {
    /// Returns a broker's cold reads, and the names that its limits have affected.
    #[doc(alias = "getColdDataFlowCtrInfo")]
    pub async fn cold_read_info(&self, address: &str) -> Result<ColdReadInfo> {
        let request = Request::new(RequestCode::GET_COLD_DATA_FLOW_CTR_INFO);
        let info: Value = self.fetch(address, request, "the state of cold reads").await?;
        let number = |value: &Value| value.as_i64().unwrap_or_default();
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let table = |key: &str| info[key].as_object().into_iter().flatten();
        let reader = |entry: &Value| ColdReader {
            bytes: number(&entry["coldAcc"]),
            first_read_ms: number(&entry["createTimeMills"]),
            last_read_ms: number(&entry["lastColdReadTimeMills"]),
        };
        let limited = info["rateLimitTable"].as_array().into_iter().flatten().map(|entry| LimitedName {
            scope: text(&entry["scope"]),
            name: text(&entry["name"]),
            operation: text(&entry["operation"]),
            rejected: number(&entry["rejected"]),
            delayed: number(&entry["delayed"]),
            last_limited_ago_ms: number(&entry["lastLimitedAgoMs"]),
        });
        Ok(ColdReadInfo {
            readers: table("runtimeTable").map(|(group, entry)| (group.clone(), reader(entry))).collect_tree(),
            group_thresholds: table("configTable").map(|(group, bytes)| (group.clone(), number(bytes))).collect_tree(),
            default_threshold: number(&info["cgColdReadThreshold"]),
            global_threshold: number(&info["globalColdReadThreshold"]),
            global_bytes: number(&info["globalAcc"]),
            limited: limited.collect(),
        })
    }

    /// Sets how many cold bytes a group may read from a broker in five seconds.
    #[doc(alias = "updateColdDataFlowCtrGroupConfig")]
    pub async fn set_cold_read_threshold(&self, address: &str, group: &str, bytes: u64) -> Result<()> {
        self.configure_cold_reads(address, group, Some(bytes)).await.map(drop)
    }

    /// Returns a group to the broker's default threshold.
    #[doc(alias = "removeColdDataFlowCtrGroupConfig")]
    pub async fn remove_cold_read_threshold(&self, address: &str, group: &str) -> Result<()> {
        self.configure_cold_reads(address, group, None).await.map(drop)
    }

    pub(crate) async fn configure_cold_reads(
        &self,
        address: &str,
        group: &str,
        bytes: Option<u64>,
    ) -> Result<Option<String>> {
        let request = match bytes {
            Some(bytes) => {
                Request::new(RequestCode::UPDATE_COLD_DATA_FLOW_CTR_CONFIG).body(format!("{group}={bytes}\n"))
            }
            None => Request::new(RequestCode::REMOVE_COLD_DATA_FLOW_CTR_CONFIG).body(group.to_owned()),
        };
        Ok(warning(self.call(address, request).await?))
    }
}
