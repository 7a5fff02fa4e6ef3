//! What our brokers and our controllers tell each other beyond RocketMQ's header fields.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{Coverage, Epoch, MemberId};

/// The JSON body of a heartbeat and of a registration. RocketMQ's brokers send no body, and its controllers ignore it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ReplicaReport {
    /// A number that differs at each start of the broker.
    pub boot: u64,
    /// The highest epoch that the broker's store is fenced for. A new epoch must be higher.
    pub fence: Epoch,
    /// The highest epoch whose master the broker cannot be, because it has restarted or resigned since.
    pub resigned: Epoch,
    /// The broker may lack records that it once acknowledged: see [`crate::Replica::is_filling`].
    pub is_filling: bool,
    /// The broker's disk is neither full nor failed.
    pub is_writable: bool,
    /// The broker runs with `asyncLearner`.
    pub is_learner: bool,
    /// The broker is stopping.
    pub is_leaving: bool,
    /// The broker leaves the group's first election to the master that it found running, outside these controllers.
    pub defers_first_election: bool,
    /// Set at a master, so that controllers that have lost their data can rebuild it.
    pub mastership: Option<Mastership>,
    /// The group's [voters](crate::voters) as the broker knows them, for controllers that have lost their data.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub voters: BTreeSet<MemberId>,
    /// Which older records the broker has. Set only in heartbeats. A change does not trigger a heartbeat.
    pub coverage: Option<Coverage>,
}

impl ReplicaReport {
    /// The header field that a heartbeat has while its broker [lacks compacted messages](crate::Host::lacks_compacted).
    pub const LACKS_COMPACTED_FIELD: &'static str = "raptormqLacksCompacted";
}

/// What decides whether a broker is eligible, beyond its [`ReplicaReport`]. Its fields are in the same JSON object.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Condition {
    /// The broker's machine has crashed, so its log may lack the last records that it acknowledged.
    pub has_crashed: bool,
    /// The broker's store is a copy that has not caught up, so the original may have acknowledged more.
    pub is_copy: bool,
    /// The broker's disk or one of its threads has made no progress for seconds.
    pub is_stalled: bool,
    /// The broker lacks unexpired records that its master has.
    pub is_incomplete: bool,
    /// The broker's own settings exclude those records, or no consumer needs them.
    pub keeps_less: bool,
    /// The broker has no tiered storage, although its master's bucket may have records that its log lacks.
    pub lacks_bucket_url: bool,
    /// The broker's last master is RocketMQ, and keeps popped messages or open transactions outside the log.
    pub lacks_master_state: bool,
    /// The broker asks to drop its log and copy the master's.
    pub wants_refill: bool,
    /// The epoch whose master the broker follows, if it has received nothing from that master for a second.
    pub missed_epoch: Option<Epoch>,
    /// `minInSyncReplicas`. As a master, the broker confirms no new records under a smaller sync state set.
    pub sync_state_size_min: usize,
    /// The size of a majority of the DLedger group that the broker's log comes from, or 0. Only so many members
    /// together are sure to have every acknowledged record, which matters in the first election.
    pub earlier_majority: usize,
}

impl Condition {
    /// The header field of a request to change the sync state set below [`Condition::sync_state_size_min`]. It lists,
    /// as a JSON array, the members that leave with every confirmed record. Without it, only the new set is eligible.
    pub const ELIGIBLE_FIELD: &'static str = "raptormqEligible";
}

/// What a controller tells the slaves of a group along with its state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Guidance {
    /// The master's log, if it can be copied from its start.
    pub source: Option<Coverage>,
    /// The slave that may drop its log in order to copy the master's.
    pub dispensable: Option<MemberId>,
}

impl Guidance {
    /// The header field that carries the guidance, as JSON.
    pub const FIELD: &'static str = "raptormqGuidance";
}

/// What a running master knows of its group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Mastership {
    /// The master's epoch.
    pub epoch: Epoch,
    /// The last sync state set that was committed.
    pub sync_state_set: BTreeSet<MemberId>,
    /// The epoch of that set.
    pub sync_state_set_epoch: i32,
    /// The replicas that the master has asked to add to that set, with an unknown result.
    pub pending: BTreeSet<MemberId>,
}
