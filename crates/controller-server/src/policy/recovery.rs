//! Groups with a history that these controllers do not know, because their data was lost or they replace others.
//!
//! Without the sync state set, no election is safe. A master that is still running knows the set, and stays the master.

use std::collections::BTreeSet;
use std::time::Duration;

use raptormq_controller::{Epoch, MemberId};
use raptormq_protocol::body::ElectionCause;
use raptormq_protocol::collections::CollectTree;

use super::election::{check_fullest, command, elect_unclean};
use super::eligibility::{Live, fullest, voters};
use super::{Context, Decision};
use crate::liveness::{DEFAULT_TIMEOUT, Heartbeat, View};
use crate::state::{BrokerId, Group, Phase};

/// How long a group waits for an import before the controller settles for less.
const IMPORT_WAIT: Duration = Duration::from_secs(20);
/// 2026-01-01, in seconds since 1970.
const SET_EPOCH_ORIGIN_S: i64 = 1_767_225_600;

/// The group in recovery, if a replica proves that its state is out of date.
pub(super) fn begin(group: &Group, view: &View<'_>) -> Option<Group> {
    let is_ahead = |(id, heartbeat): Live<'_>| match group.phase {
        Phase::Recovering => false,
        Phase::Imported => heartbeat.highest_epoch() > group.master_epoch,
        // A newcomer may bring any log, and does not speak for the group.
        Phase::Active => {
            let is_old_member = group.replicas[&id].check_code.is_none() || group.sync_state_set.contains(&id);
            is_old_member && heartbeat.epoch > group.master_epoch
        }
    };

    if voters(view).any(is_ahead) { Some(recovering(group.clone())) } else { None }
}

/// The group without its master and its set, which can no longer be trusted.
pub(super) fn recovering(group: Group) -> Group {
    let group = group.with_set(BTreeSet::new(), group.sync_state_set_epoch);
    Group {
        phase: Phase::Recovering,
        master: None,
        master_boot: None,
        last_master: None,
        has_unknown_ids: true,
        ..group
    }
}

/// Adopts the running master of a group in recovery. An error tells the operator why that is impossible.
pub(super) fn review(group: &Group, view: &View<'_>, context: Context) -> Result<Decision, String> {
    debug_assert_eq!(group.phase, Phase::Recovering, "only a group in recovery adopts a master");

    let group = &with_reported_voters(group, view);
    if let Some(group) = adopt_our_master(group, view).or_else(|| adopt_java_master(group, view, context)) {
        return Ok(Decision::Elect { group, cause: ElectionCause::Adopted, is_unclean: false });
    }

    let likely_master = running_master(view).or_else(|| fullest(voters(view)));
    let Some(id) = likely_master else { return Ok(Decision::Keep) };
    let awaits_import = view.heard_for < IMPORT_WAIT && view.replicas[&id].master_claim.is_some();
    let awaits_brokers = view.heard_for < DEFAULT_TIMEOUT;
    if awaits_import || awaits_brokers {
        return Ok(Decision::Keep);
    }

    if context.allows_unclean && view.heard_for >= IMPORT_WAIT {
        return Ok(force(group, view, context, (id, ElectionCause::ReplicaReturned)));
    }
    Err(format!(
        "the controllers have no record of this group, and no running broker can prove to be its master; start all \
         its brokers, import its state with `raptormq controllers import`, or elect the broker that was the master \
         last, which seems to be {id}: {}",
        command(group, id)
    ))
}

/// An imported master is not deposed before its first heartbeat: it may not have been told of these controllers yet.
pub(super) fn review_imported(group: &Group, view: &View<'_>) -> Result<Decision, String> {
    debug_assert_eq!(group.phase, Phase::Imported, "a group in recovery must not become active without a master");

    let is_unheard = |id: &BrokerId| view.replicas.get(id).is_some_and(|seen| seen.heartbeat.is_none());
    let Some(master) = group.master.filter(is_unheard) else {
        return Ok(Decision::Update(Group { phase: Phase::Active, ..with_reported_voters(group, view) }));
    };
    if view.heard_for < DEFAULT_TIMEOUT {
        return Ok(Decision::Keep);
    }

    let running_member = voters(view).find(|(id, _)| group.sync_state_set.contains(id));
    let Some((id, _)) = running_member else { return Ok(Decision::Keep) };
    Err(format!(
        "the imported master, broker {master}, has not contacted these controllers; check its controllerAddr, or if it \
         has stopped, run: {}",
        command(group, id)
    ))
}

/// An operator's `electMaster`, which is rejected only if a better choice is running.
pub(super) fn designate(
    group: &Group,
    view: &View<'_>,
    context: Context,
    (id, heartbeat): Live<'_>,
) -> Result<Decision, String> {
    debug_assert_eq!(group.phase, Phase::Recovering, "a group with a known set elects by eligibility");

    if !context.allows_unclean {
        check_last_master(view, (id, heartbeat))?;
    }
    Ok(force(&with_reported_voters(group, view), view, context, (id, ElectionCause::Operator)))
}

/// Rejects an operator's choice if a running replica was the master later, or has a fuller log.
fn check_last_master(view: &View<'_>, (id, heartbeat): Live<'_>) -> Result<(), String> {
    let with_later_epoch = || voters(view).find(|(_, other)| other.epoch > heartbeat.epoch).map(|(other, _)| other);
    match running_master(view).or_else(with_later_epoch) {
        Some(other) if other == id => Ok(()),
        Some(other) => Err(format!("broker {other} was the master later than broker {id}; elect it, or stop it first")),
        None => check_fullest(view, heartbeat, Epoch::MAX),
    }
}

/// The group with the master's set, if the earlier controllers changed that after it was imported or adopted.
pub(super) fn newer_set(group: &Group, master: &Heartbeat) -> Option<Group> {
    let known = master.mastership()?;
    if known.epoch != group.master_epoch || known.sync_state_set_epoch <= group.sync_state_set_epoch {
        return None;
    }

    let set = ids(&known.sync_state_set);
    let is_valid = set.contains(&group.master?) && set.iter().all(|id| group.replicas.contains_key(id));
    if !is_valid {
        return None;
    }
    Some(group.with_set(set, known.sync_state_set_epoch))
}

/// The group without the members that may have left its set after that was exported. A restarted master cannot tell, so
/// the only sign is that it has more than they do. So may any member after a crash, which alone would rule it out.
pub(super) fn without_shorter_members(group: &Group, view: &View<'_>) -> Option<Group> {
    if !group.is_set_inherited || group.master_boot.is_some() {
        return None;
    }

    let is_witness = |(id, heartbeat): &Live<'_>| {
        let is_working_member = group.sync_state_set.contains(id) && !heartbeat.condition.is_stalled;
        is_working_member && (group.master == Some(*id) || heartbeat.condition.has_crashed)
    };
    let end = voters(view).filter(is_witness).map(|(_, heartbeat)| heartbeat.position()).max()?;

    let may_have_all = |id: &BrokerId| view.alive(*id).is_none_or(|heartbeat| heartbeat.position() >= end);
    let set: BTreeSet<_> = group.sync_state_set.iter().copied().filter(may_have_all).collect_tree();
    if set == group.sync_state_set {
        return None;
    }
    Some(group.with_set(set, group.sync_state_set_epoch + 1))
}

/// The group with the voters that its brokers remember. One of those may be down, and so unknown to these controllers.
fn with_reported_voters(group: &Group, view: &View<'_>) -> Group {
    let mut group = group.clone();
    for report in voters(view).filter_map(|(_, heartbeat)| heartbeat.report.as_ref()) {
        group.voters.extend(ids(&report.voters).difference(&group.removed));
    }
    group
}

/// The group under its running RaptorMQ master, if all members of that master's set confirm it.
fn adopt_our_master(group: &Group, view: &View<'_>) -> Option<Group> {
    let master = running_master(view)?;
    let heartbeat = view.alive(master)?;
    let known = heartbeat.mastership()?;
    if known.epoch < group.master_epoch {
        return None;
    }

    // A successor would have been a member of the set, and would know a higher epoch.
    let sync_state_set = ids(&known.sync_state_set);
    let agrees = |id: &BrokerId| view.alive(*id).is_some_and(|member| member.highest_epoch() <= known.epoch);
    let is_proven = sync_state_set.contains(&master) && sync_state_set.union(&ids(&known.pending)).all(agrees);
    if !is_proven {
        return None;
    }

    Some(Group {
        phase: Phase::Active,
        master: Some(master),
        master_boot: heartbeat.report.as_ref().map(|report| report.boot),
        master_epoch: known.epoch,
        sync_state_set,
        sync_state_set_epoch: known.sync_state_set_epoch,
        is_set_inherited: true,
        ..group.clone()
    })
}

/// RocketMQ's master does not tell its set. It is given a set of one, and adds its slaves again.
fn adopt_java_master(group: &Group, view: &View<'_>, context: Context) -> Option<Group> {
    if view.heard_for < IMPORT_WAIT {
        return None;
    }

    let master = running_master(view)?;
    let master_epoch = view.replicas[&master].master_claim?;
    let is_outdated =
        master_epoch < group.master_epoch || voters(view).any(|(_, other)| other.highest_epoch() > master_epoch);
    if is_outdated {
        return None;
    }

    Some(Group {
        phase: Phase::Active,
        master: Some(master),
        master_epoch,
        sync_state_set: BTreeSet::from([master]),
        sync_state_set_epoch: unused_set_epoch(group, context),
        ..group.clone()
    })
}

/// The live broker that acts as the master, unless another has a log of a later epoch.
fn running_master(view: &View<'_>) -> Option<BrokerId> {
    let claims = voters(view).filter_map(|(id, heartbeat)| {
        let epoch = claimed_epoch(view, (id, heartbeat))?;
        Some((epoch, heartbeat.max_offset, id))
    });
    let (epoch, _, id) = claims.max()?;

    if voters(view).any(|(_, other)| other.epoch > epoch) {
        return None;
    }
    Some(id)
}

/// The epoch in which a broker says that it is the master.
fn claimed_epoch(view: &View<'_>, (id, heartbeat): Live<'_>) -> Option<Epoch> {
    if let Some(known) = heartbeat.mastership()
        && heartbeat.reports(|report| report.resigned < known.epoch)
    {
        return Some(known.epoch);
    }
    view.replicas[&id].master_claim
}

/// Elects a broker although the group's set is unknown.
fn force(group: &Group, view: &View<'_>, context: Context, (id, cause): (BrokerId, ElectionCause)) -> Decision {
    let group = Group { sync_state_set_epoch: unused_set_epoch(group, context), ..group.clone() };
    elect_unclean(&group, view, id, cause)
}

/// RocketMQ's brokers ignore a set whose epoch is not above theirs, and do not tell theirs. No set changes every second
/// for long, so a count of seconds is above it, even after an earlier recovery.
fn unused_set_epoch(group: &Group, context: Context) -> i32 {
    let seconds = (context.now_ms / 1000 - SET_EPOCH_ORIGIN_S).clamp(1_000_000, super::EPOCH_MAX.into());
    (seconds as i32).max(group.sync_state_set_epoch + 1)
}

fn ids(members: &BTreeSet<MemberId>) -> BTreeSet<BrokerId> {
    members.iter().map(|id| BrokerId::from(*id)).collect_tree()
}
