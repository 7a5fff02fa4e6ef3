//! Takes over a group's state from other controllers (29006). The brokers may have registered here already.

use std::collections::BTreeSet;

use raptormq_protocol::body::{BrokerGroupStatus, ElectionCause};
use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::collections::CollectTree;

use super::registry::{check_cluster, check_text, is_valid_id};
use super::{Decision, EPOCH_MAX, REPLICAS_MAX, Rejection, reject};
use crate::state::{BrokerId, Group, Phase};

pub(crate) fn import(group: &Group, imported: &BrokerGroupStatus) -> Result<Decision, Rejection> {
    check(imported)?;
    check_cluster(group, &imported.cluster_name)?;

    let mut merged = with_replicas_of(group, imported)?;
    if !is_newer(group, imported)? {
        return Ok(if merged == *group { Decision::Keep } else { Decision::Update(merged) });
    }

    // The replicas that an operator has removed stay removed.
    merged.master = imported.master_broker_id.filter(|id| merged.replicas.contains_key(id));
    merged.master_epoch = imported.master_epoch;
    let set = set_of(imported).into_iter().filter(|id| merged.replicas.contains_key(id)).collect_tree();
    merged = merged.with_set(set, imported.sync_state_set_epoch);
    merged.is_set_inherited = true;
    debug_assert!(merged.master_epoch >= group.master_epoch, "an import never lowers the master epoch");
    debug_assert!(merged.master.is_none_or(|id| merged.sync_state_set.contains(&id)), "the master is in its set");

    let is_managed_here = group.phase == Phase::Active && group.master_epoch > 0;
    if is_managed_here {
        return Ok(Decision::Update(merged));
    }

    merged.phase = if merged.master.is_some() { Phase::Imported } else { Phase::Active };
    Ok(Decision::Elect { group: merged, cause: ElectionCause::Adopted, is_unclean: false })
}

/// The group with the ids that the other controllers have assigned.
fn with_replicas_of(group: &Group, imported: &BrokerGroupStatus) -> Result<Group, Rejection> {
    let mut merged = group.clone();
    for replica in &imported.replicas {
        let id = replica.broker_id;
        match group.replicas.get(&id) {
            None if !group.removed.contains(&id) => merged.insert(id, &replica.broker_address, None),
            Some(known) if known.check_code.is_some() && known.address != replica.broker_address => {
                return invalid(imported, format!("these controllers have given the id {id} to {}", known.address));
            }
            _ => {}
        }
    }

    merged.next_id = merged.next_id.max(imported.next_broker_id);
    merged.has_unknown_ids = false;
    Ok(merged)
}

/// Whether the imported master and set replace the group's.
fn is_newer(group: &Group, imported: &BrokerGroupStatus) -> Result<bool, Rejection> {
    let own = (group.master_epoch, group.sync_state_set_epoch);
    let other = (imported.master_epoch, imported.sync_state_set_epoch);
    match group.phase {
        Phase::Recovering => Ok(other >= own),
        Phase::Imported => Ok(other > own),
        Phase::Active if group.master_epoch == 0 => Ok(other > own),
        // Controllers that were left running raise the epoch when the brokers leave them.
        Phase::Active if imported.master_epoch > group.master_epoch => invalid(
            imported,
            format!("these controllers already manage it in epoch {}; stop the other controllers", group.master_epoch),
        ),
        Phase::Active => Ok(group.is_set_inherited && other > own && imported.master_broker_id == group.master),
    }
}

fn check(imported: &BrokerGroupStatus) -> Result<(), Rejection> {
    check_text("brokerName", &imported.broker_name)?;
    check_text("clusterName", &imported.cluster_name)?;
    for replica in &imported.replicas {
        check_text("brokerAddress", &replica.broker_address)?;
    }

    let ids: BTreeSet<BrokerId> = imported.replicas.iter().map(|replica| replica.broker_id).collect_tree();
    if ids.len() != imported.replicas.len() || !(1..=REPLICAS_MAX).contains(&ids.len()) {
        return invalid(imported, format!("expected 1 to {REPLICAS_MAX} replicas with different ids"));
    }
    if !ids.iter().all(|id| is_valid_id(*id)) || !is_valid_id(imported.next_broker_id.max(1)) {
        return invalid(imported, format!("expected broker ids from 1 to {}", u32::MAX));
    }

    let valid_epochs = 0..EPOCH_MAX;
    if !valid_epochs.contains(&imported.master_epoch) || !valid_epochs.contains(&imported.sync_state_set_epoch) {
        return invalid(imported, format!("expected epochs from 0 to {EPOCH_MAX}"));
    }

    if let Some(id) = imported.master_broker_id
        && (imported.master_epoch == 0 || !set_of(imported).contains(&id))
    {
        let reason = format!("expected an epoch above 0, and the master, broker {id}, in the sync state set");
        return invalid(imported, reason);
    }
    Ok(())
}

fn set_of(imported: &BrokerGroupStatus) -> BTreeSet<BrokerId> {
    imported.replicas.iter().filter(|replica| replica.in_sync).map(|replica| replica.broker_id).collect_tree()
}

fn invalid<T>(imported: &BrokerGroupStatus, reason: String) -> Result<T, Rejection> {
    reject(ResponseCode::CONTROLLER_INVALID_REQUEST, format!("cannot import {}: {reason}", imported.broker_name))
}
