//! What a broker records about its side: whether it is active or a standby, and which promotion it descends from.

use std::collections::BTreeSet;

use raptormq_protocol::route::MASTER_ID;
use raptormq_protocol::standby::StandbyState;
use serde::{Deserialize, Serialize};

/// How many addresses of a source's members are remembered.
const SOURCES_MAX: usize = 32;

/// Orders the promotions of a group. The side with the later promotion is the active one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Promotion {
    /// 0 until the group first changes sides.
    pub number: u64,
    /// Decides between two promotions that did not know of each other.
    pub at_ms: i64,
}

impl Promotion {
    /// The promotion that follows this one.
    pub fn next(self, now_ms: i64) -> Promotion {
        Promotion { number: self.number.saturating_add(1), at_ms: now_ms }
    }
}

/// The content of `raptormq.standby`. A store without that file is active, and has never changed sides.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Record {
    /// What the broker is to the other side.
    pub state: StandbyState,
    /// The latest promotion that this broker has taken part in, or whose master it has followed.
    pub promotion: Promotion,
    /// Whether a master of this side registers with the other side's name servers too.
    pub registers_at_peer: bool,
    /// Set from this broker's promotion until its first term.
    pub first_term: Option<FirstTerm>,
    /// Set at the former master of a planned switch, until it follows its successor.
    pub handover: Option<Handover>,
    /// This broker saves and drops what its new source or its promoted master lacks. Set until it follows that one.
    pub is_rejoining: bool,
    /// The store was part of a detached copy. Set until it follows its source again.
    pub has_trial_data: bool,
    /// The promotion of the latest detached copy that this broker has left. It outlasts every change of the state.
    pub ended_copy: Option<Promotion>,
    /// The latest promotion for which this broker has stepped aside. It outlasts every change of the state.
    pub replaced_by: Option<Promotion>,
    /// The addresses of the group that this side has last copied from. They outlast every change of the state.
    pub sources: BTreeSet<String>,
    /// This side was promoted by a failover, so the `sources` may still be active.
    pub has_failed_over: bool,
    /// A role that overrules the configuration.
    pub assigned_role: Option<AssignedRole>,
}

impl Record {
    /// The state of this member after it has stepped aside.
    pub fn replaced(&self) -> Record {
        let was_detached = self.state == StandbyState::Detached;
        Record {
            state: StandbyState::Replaced,
            promotion: self.promotion,
            has_trial_data: self.has_trial_data || was_detached,
            ended_copy: was_detached.then_some(self.promotion),
            ..Record::default()
        }
    }

    /// Adds what outlasts a change of the state.
    pub fn inherit(&mut self, previous: &Record) {
        self.ended_copy = self.ended_copy.max(previous.ended_copy);
        self.replaced_by = self.replaced_by.max(previous.replaced_by);
        if self.sources.is_empty() {
            self.sources.clone_from(&previous.sources);
        }
    }

    /// Records the members of the source. Those that are down now are kept, unless the `master` is of another group.
    pub fn note_sources(&mut self, master: &str, slaves: impl Iterator<Item = String>) {
        if !self.sources.contains(master) || self.sources.len() > SOURCES_MAX {
            self.sources = BTreeSet::from([master.to_owned()]);
        }
        self.sources.extend(slaves);
    }
}

/// What a promoted broker must do before it serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FirstTerm {
    /// In controller mode, the controllers must elect this broker for a later epoch than this one.
    pub fence_epoch: i32,
    /// Whether other standbys of its side are about to become its slaves.
    #[serde(default)]
    pub has_fellows: bool,
    /// No consumer has read beyond its log, because its source has handed over, or it begins a detached copy.
    #[serde(default)]
    pub is_lossless: bool,
}

/// The proof that a master has stopped for good, after its successor had copied everything.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Handover {
    /// The address of the only standby that may be promoted.
    pub successor: String,
    /// The end of the former master's log, which the successor has reached.
    pub log_end: i64,
}

/// A `brokerId` and a `brokerRole`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberRole {
    /// 0 for a master.
    pub broker_id: i64,
    /// Whether a master is a `SYNC_MASTER`.
    pub is_sync: bool,
}

impl MemberRole {
    /// Whether the id is a master's.
    pub fn is_master(self) -> bool {
        self.broker_id == MASTER_ID
    }
}

/// The role of a member whose configuration names the opposite role, after a slave's standby was promoted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AssignedRole {
    /// The role that counts.
    pub role: MemberRole,
    /// Whether the configuration names the master. Once an operator has changed that, the configuration counts again.
    pub is_configured_master: bool,
}
