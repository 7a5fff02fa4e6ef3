//! A master's change of the sync state set (1001), with RocketMQ's checks in RocketMQ's order.

use std::collections::BTreeSet;

use raptormq_controller::Epoch;
use raptormq_protocol::body::SyncStateSet;
use raptormq_protocol::code::ResponseCode as Code;

use super::{Context, Decision, EPOCH_MAX, Rejection, election, recovery, reject};
use crate::liveness::View;
use crate::state::{BrokerId, Group};

pub(crate) struct Alteration {
    pub sender: Option<BrokerId>,
    pub master_epoch: Epoch,
    pub wanted: SyncStateSet,
    /// See [`Condition::ELIGIBLE_FIELD`](raptormq_controller::Condition::ELIGIBLE_FIELD).
    pub eligible: Option<BTreeSet<BrokerId>>,
}

/// Changes the set as the master asks. The decision may also be to replace the master.
pub(crate) fn alter(
    group: &Group,
    view: &View<'_>,
    context: Context,
    alteration: &Alteration,
) -> Result<Decision, Rejection> {
    check(group, view, alteration)?;

    let set = &alteration.wanted.sync_state_set;
    let removes_last_slave = set.len() == 1 && group.sync_state_set.len() > 1;
    if removes_last_slave && let Some(decision) = election::replace_cut_off(group, view, context) {
        return Ok(decision);
    }

    let eligible = match &alteration.eligible {
        Some(leaving) => {
            let leaving_members = leaving & &group.sync_state_set;
            let all_eligible = &group.eligible | &leaving_members;
            &all_eligible - set
        }
        None => BTreeSet::new(),
    };
    let altered = group.with_set(set.clone(), alteration.wanted.sync_state_set_epoch + 1);
    debug_assert!(altered.sync_state_set_epoch > group.sync_state_set_epoch, "each change of the set raises its epoch");
    Ok(Decision::Update(Group { eligible, is_set_inherited: false, ..altered }))
}

fn check(group: &Group, view: &View<'_>, alteration: &Alteration) -> Result<(), Rejection> {
    let sender = alteration.sender;
    let epoch = alteration.master_epoch;
    let set = &alteration.wanted.sync_state_set;
    let set_epoch = alteration.wanted.sync_state_set_epoch;

    // The earlier controllers may have changed the set after it was imported.
    let is_newer = group.is_set_inherited && (group.sync_state_set_epoch + 1..EPOCH_MAX).contains(&set_epoch);
    // Our masters raise the set's epoch to rule out that a request with an unknown result still takes effect.
    let heartbeat = sender.and_then(|id| view.replicas.get(&id)?.heartbeat);
    let is_ours = heartbeat.is_some_and(|heartbeat| heartbeat.report.is_some());
    if *set == group.sync_state_set && !is_ours && !is_newer {
        let remark = "The newSyncStateSet is equal with oldSyncStateSet, no needed to update syncStateSet";
        return reject(Code::CONTROLLER_ALTER_SYNC_STATE_SET_FAILED, remark);
    }

    let Some(master) = group.master.filter(|master| sender == Some(*master)) else {
        let reason = format!("current leader is:{{{}}}, not {{{}}}", id_or_null(group.master), id_or_null(sender));
        return rejected(Code::CONTROLLER_INVALID_MASTER, &reason);
    };
    if epoch != group.master_epoch {
        let reason = format!("current master epoch is:{{{}}}, not {{{epoch}}}", group.master_epoch);
        return rejected(Code::CONTROLLER_FENCED_MASTER_EPOCH, &reason);
    }
    if set_epoch != group.sync_state_set_epoch && !is_newer {
        let reason = format!("current syncStateSet epoch is:{{{}}}, not {{{set_epoch}}}", group.sync_state_set_epoch);
        return rejected(Code::CONTROLLER_FENCED_SYNC_STATE_SET_EPOCH, &reason);
    }

    for &id in set {
        if !group.replicas.contains_key(&id) {
            return rejected(Code::CONTROLLER_INVALID_REPLICAS, &format!("replicas {{{id}}} don't exist"));
        }
        // RocketMQ also requires this of members that stay, so that one dead member blocks the removal of another.
        if view.alive(id).is_none() && !group.sync_state_set.contains(&id) {
            return rejected(Code::CONTROLLER_BROKER_NOT_ALIVE, &format!("replicas {{{id}}} don't alive"));
        }
    }
    if !set.contains(&master) {
        let reason = format!("newSyncStateSet don't contains origin leader {{{master}}}");
        return rejected(Code::CONTROLLER_ALTER_SYNC_STATE_SET_FAILED, &reason);
    }

    if group.is_set_inherited && recovery::begin(group, view).is_some() {
        return rejected(Code::CONTROLLER_FENCED_MASTER_EPOCH, "earlier controllers have begun a later epoch");
    }
    Ok(())
}

fn rejected(code: Code, reason: &str) -> Result<(), Rejection> {
    reject(code, format!("Rejecting alter syncStateSet request because the {reason}"))
}

/// An id as Java prints it.
fn id_or_null(id: Option<BrokerId>) -> String {
    id.map_or("null".to_owned(), |id| id.to_string())
}
