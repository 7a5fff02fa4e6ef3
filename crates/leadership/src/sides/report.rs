//! The response to GET_STANDBY_STATE (29034), on which brokers and `raptormq standby` base their decisions.

use std::collections::BTreeSet;

use raptormq_protocol::standby::{StandbyState, StandbyStatus};
use serde::{Deserialize, Serialize};

use super::record::{Handover, MemberRole, Promotion};
use crate::identity::{GroupId, Identity};

/// A broker's state, role and log. The JSON form is released.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Report {
    /// The part that operators see.
    #[serde(flatten)]
    pub status: StandbyStatus,

    /// The broker has recorded another state than it runs in, and takes no commands until it has restarted.
    pub is_restarting: bool,
    /// See [`Record::promotion`](super::record::Record::promotion).
    pub promotion: Promotion,
    /// The broker was promoted, and has not served since.
    pub awaits_first_term: bool,
    /// See [`Record::handover`](super::record::Record::handover).
    pub handover: Option<Handover>,
    /// A planned switch waits for the stop of RocketMQ's master.
    pub awaits_source_stop: bool,
    /// See [`Record::registers_at_peer`](super::record::Record::registers_at_peer).
    pub registers_at_peer: bool,
    /// See [`Record::ended_copy`](super::record::Record::ended_copy).
    pub ended_copy: Option<Promotion>,
    /// See [`Record::replaced_by`](super::record::Record::replaced_by).
    pub replaced_by: Option<Promotion>,
    /// See [`Record::sources`](super::record::Record::sources).
    pub sources: BTreeSet<String>,
    /// See [`Record::has_failed_over`](super::record::Record::has_failed_over).
    pub has_failed_over: bool,

    /// The broker is a member of its side, and no slave.
    pub is_master: bool,
    /// That master serves.
    pub accepts_sends: bool,
    /// The role that its configuration names.
    pub configured_role: MemberRole,
    /// `controllerAddr`, in controller mode.
    pub controllers: Option<String>,
    /// The broker's id at those controllers.
    pub candidate_id: Option<i64>,
    /// `asyncLearner`, in controller mode: the broker is never elected, and never in the sync state set.
    pub is_learner: bool,
    /// As a master in controller mode, the broker rejects sends while its side has fewer brokers than this.
    pub sync_state_size_min: usize,
    /// `inSyncReplicas`, unless the sync state set takes its place.
    pub in_sync_replicas: Option<usize>,
    /// As a `SYNC_MASTER` or an elected master, the broker confirms no send with fewer replicas than this.
    pub replica_count_min: usize,
    /// In controller mode, the member's last requests to its controllers have failed.
    pub lacks_controllers: bool,
    /// The member is a slave that is not connected to its master.
    pub lacks_master: bool,
    /// The stored id, which at a detached copy is production's. `None` from a release before 2.0.0.
    pub group_id: Option<GroupId>,
    /// `brokerClusterName`.
    pub cluster_name: String,
    /// `brokerName`.
    pub broker_name: String,
    /// Where its log is read.
    pub ha_address: String,

    /// How far its log and tables are.
    pub position: Position,
    /// The first offset of its commit log.
    pub log_start: i64,
    /// Whether it uses tiered storage.
    pub has_bucket: bool,

    /// Its own side's name servers.
    pub name_servers: Vec<String>,
    /// `peerNamesrvAddr`.
    pub peer_name_servers: Vec<String>,
    /// See [`KnownMembers::own`](super::look::KnownMembers::own).
    pub own_members: BTreeSet<String>,
    /// See [`KnownMembers::peer`](super::look::KnownMembers::peer).
    pub peer_members: BTreeSet<String>,
    /// See [`KnownMembers::listed`](super::look::KnownMembers::listed).
    pub listed_members: BTreeSet<String>,

    // At a standby.
    /// Whether the last look has found a source to follow.
    pub has_source: bool,
    /// Where the source's log began when it last responded.
    pub source_log_start: Option<i64>,
    /// Whether the source has older records than this broker, all of which have outlived the source's retention.
    pub lacks_only_expired: bool,
    /// For an operator: what the standby has yet to copy of the data that precedes its log, such as backlogs.
    pub missing_parts: Vec<String>,
    /// Where the source's log ended then.
    pub source_log_end: Option<i64>,
    /// The slave of a RocketMQ master, or that master, which sends the log.
    pub rocketmq_sender: Option<String>,
    /// `namesrvAddr` and `peerNamesrvAddr` lead to the same name servers.
    pub shares_name_servers: bool,
    /// The standby can follow only after it has saved what only it has.
    pub has_diverged: bool,
    /// See [`Record::is_rejoining`](super::record::Record::is_rejoining).
    pub is_rejoining: bool,
    /// See [`Record::has_trial_data`](super::record::Record::has_trial_data).
    pub has_trial_data: bool,
}

/// How far a broker is. A standby with its source's position has all of the source's log and changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Position {
    /// In controller mode, the last epoch of the log.
    pub epoch: i32,
    /// The end of the commit log.
    pub log_end: i64,
    /// With configured roles, the id of the last term.
    pub term_id: Option<u64>,
    /// With configured roles, the revision of the tables.
    pub revision: u64,
}

impl Report {
    /// What the broker is to the other side.
    pub fn state(&self) -> StandbyState {
        self.status.state
    }

    /// The broker's id, and whether its log is empty.
    pub fn identity(&self) -> Identity {
        Identity { group_id: self.group_id, is_empty: self.position.log_end == 0 }
    }

    /// The latest promotion that this broker knows of.
    pub fn latest_promotion(&self) -> Promotion {
        self.promotion.max(self.ended_copy.max(self.replaced_by).unwrap_or_default())
    }

    /// Whether this is the master of production, as far as it knows.
    pub fn is_active_master(&self) -> bool {
        self.state() == StandbyState::Active && self.is_master
    }
}
