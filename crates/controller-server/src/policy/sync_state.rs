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

/// The decision may also be to replace the master.
pub(crate) fn alter(
    group: &Group,
    view: &View<'_>,
    context: Context,
    alteration: &Alteration,
) -> Result<Decision, Rejection> {
    let &Alteration { sender, master_epoch: epoch, ref wanted, ref eligible } = alteration;
    let rejected =
        |code, reason: String| reject(code, format!("Rejecting alter syncStateSet request because the {reason}"));
    let (set, set_epoch) = (&wanted.sync_state_set, wanted.sync_state_set_epoch);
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
        let [master, sender] = [group.master, sender].map(|id| id.map_or("null".to_owned(), |id| id.to_string()));
        return rejected(Code::CONTROLLER_INVALID_MASTER, format!("current leader is:{{{master}}}, not {{{sender}}}"));
    };
    if epoch != group.master_epoch {
        let reason = format!("current master epoch is:{{{}}}, not {{{epoch}}}", group.master_epoch);
        return rejected(Code::CONTROLLER_FENCED_MASTER_EPOCH, reason);
    }
    if set_epoch != group.sync_state_set_epoch && !is_newer {
        let reason = format!("current syncStateSet epoch is:{{{}}}, not {{{set_epoch}}}", group.sync_state_set_epoch);
        return rejected(Code::CONTROLLER_FENCED_SYNC_STATE_SET_EPOCH, reason);
    }
    for &id in set {
        if !group.replicas.contains_key(&id) {
            return rejected(Code::CONTROLLER_INVALID_REPLICAS, format!("replicas {{{id}}} don't exist"));
        }
        // RocketMQ also requires this of members that stay, so that one dead member blocks the removal of another.
        if view.alive(id).is_none() && !group.sync_state_set.contains(&id) {
            return rejected(Code::CONTROLLER_BROKER_NOT_ALIVE, format!("replicas {{{id}}} don't alive"));
        }
    }
    if !set.contains(&master) {
        let reason = format!("newSyncStateSet don't contains origin leader {{{master}}}");
        return rejected(Code::CONTROLLER_ALTER_SYNC_STATE_SET_FAILED, reason);
    }
    if group.is_set_inherited && recovery::begin(group, view).is_some() {
        return rejected(
            Code::CONTROLLER_FENCED_MASTER_EPOCH,
            "earlier controllers have begun a later epoch".to_owned(),
        );
    }
    if set.len() == 1
        && group.sync_state_set.len() > 1
        && let Some(decision) = election::replace_cut_off(group, view, context)
    {
        return Ok(decision);
    }
    let eligible = eligible.as_ref().map(|leaving| &(&group.eligible | &(leaving & &group.sync_state_set)) - set);
    let group = group.with_set(set.clone(), set_epoch + 1);
    Ok(Decision::Update(Group { eligible: eligible.unwrap_or_default(), is_set_inherited: false, ..group }))
}
