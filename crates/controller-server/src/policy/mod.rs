//! Every decision about a broker group, as a pure function of its state and of the liveness table's view of it.
//!
//! [`registry`] handles ids, [`sync_state`] the master's changes of the set, [`eligibility`] who may be the master, and
//! [`election`] who is. [`guidance`] improves a running group. [`recovery`] and [`import`] take over groups that earlier
//! controllers have managed.

pub(crate) mod election;
mod eligibility;
pub(crate) mod guidance;
pub(crate) mod import;
pub(crate) mod recovery;
pub(crate) mod registry;
pub(crate) mod sync_state;
#[cfg(test)]
mod tests;

use std::time::Duration;

use raptormq_protocol::body::ElectionCause;
use raptormq_protocol::code::ResponseCode;

use crate::state::Group;

/// The limits keep a snapshot of the state within one frame.
pub(crate) const GROUPS_MAX: usize = 4096;
pub(crate) const REPLICAS_MAX: usize = 128;
pub(crate) const REPLICAS_TOTAL_MAX: usize = 16_384;
/// Higher epochs are not accepted from outside, so that there is always a next one.
pub(crate) const EPOCH_MAX: i32 = 2_000_000_000;

/// The inputs of a decision other than the group and its view.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Context {
    /// `enableElectUncleanMaster`.
    pub allows_unclean: bool,
    /// Whether the request comes from an operator who gives up what only absent replicas have.
    pub accepts_loss: bool,
    /// The time since this leader began the group's epoch; `Duration::MAX` if another did.
    pub epoch_age: Duration,
    /// Whether it began that epoch because the previous master was cut off from its slaves.
    pub follows_cut_off: bool,
    /// How long this controller has been listening for heartbeats.
    pub table_age: Duration,
    pub now_ms: i64,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    Keep,
    /// Changes the group without an election.
    Update(Group),
    /// Begins a master epoch, with or without a master.
    Elect {
        group: Group,
        cause: ElectionCause,
        is_unclean: bool,
    },
    Remove,
}

/// Why a request changes nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rejection {
    pub code: ResponseCode,
    pub remark: String,
}

pub(crate) fn reject<T>(code: ResponseCode, remark: impl Into<String>) -> Result<T, Rejection> {
    Err(Rejection { code, remark: remark.into() })
}

impl Decision {
    /// The group's new value, if it gets one.
    pub(crate) fn group(&self) -> Option<&Group> {
        match self {
            Decision::Update(group) | Decision::Elect { group, .. } => Some(group),
            Decision::Keep | Decision::Remove => None,
        }
    }
}

/// Joins ids or names for a message.
pub(crate) fn list<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}
