//! Sync state sets and epochs in controller mode.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::BrokerMemberGroup;

/// The replicas that have every acknowledged message: the body of requests 1001 and 1008, and of the responses to 1001,
/// 1003 and 1004.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SyncStateSet {
    /// Their ids, including the master's.
    pub sync_state_set: BTreeSet<i64>,
    /// Rises with each change of the set. In request 1001, the epoch of the set that is to be replaced.
    pub sync_state_set_epoch: i32,
}

/// The response to CONTROLLER_ELECT_MASTER (1002).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ElectMasterResponseBody {
    /// All replicas; missing if the master has not changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub broker_member_group: Option<BrokerMemberGroup>,
    /// The ids in the sync state set.
    pub sync_state_set: BTreeSet<i64>,
}

/// The response to CONTROLLER_GET_SYNC_STATE_DATA (1006), whose request is a JSON array of broker names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct BrokerReplicasInfo {
    /// By broker name. Unknown names are left out.
    pub replicas_info_table: BTreeMap<String, ReplicasInfo>,
}

/// The replicas of a broker group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ReplicasInfo {
    /// The members of the sync state set.
    pub in_sync_replicas: Vec<ReplicaIdentity>,
    /// The master's address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub master_address: Option<String>,
    /// The master's id.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub master_broker_id: Option<i64>,
    /// The master epoch.
    pub master_epoch: i32,
    /// The other replicas.
    pub not_in_sync_replicas: Vec<ReplicaIdentity>,
    /// The epoch of the sync state set.
    pub sync_state_set_epoch: i32,
}

/// A replica, as its controller sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ReplicaIdentity {
    /// Whether its heartbeats arrive.
    pub alive: bool,
    /// The address at which clients reach it.
    pub broker_address: String,
    /// Its id at the controller.
    pub broker_id: i64,
    /// Its group.
    pub broker_name: String,
}

/// The response to GET_BROKER_EPOCH_CACHE (1007).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct EpochEntryCache {
    /// 0 at a master.
    pub broker_id: i64,
    /// The broker's group.
    pub broker_name: String,
    /// Its cluster.
    pub cluster_name: String,
    /// The epochs of its log, oldest first.
    pub epoch_list: Vec<EpochRange>,
    /// The end of its log.
    pub max_offset: i64,
}

/// The part of a log that one master wrote. Java: `EpochEntry`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct EpochRange {
    /// Where the next epoch starts; `i64::MAX` for the last one.
    pub end_offset: i64,
    /// The master epoch.
    pub epoch: i32,
    /// The log offset of its first record.
    pub start_offset: i64,
}
