//! Who is the master.
//!
//! Every member of the sync state set has every confirmed record, unless it has lost data since. So any such member is
//! a safe choice, however old its heartbeat is, and positions only break ties.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use raptormq_protocol::body::ElectionCause;

use super::{Context, Decision, list, recovery, registry};
use crate::liveness::{Heartbeat, Presence, View};
use crate::state::{BrokerId, Group, Phase};

/// A master that cannot begin its epoch is replaced no sooner, so that a group of such brokers does not spin.
const RESIGNATION_DELAY: Duration = Duration::from_millis(500);
/// For this long the controller answers for the set that it chose in an election, and drops members that die.
const FRESH_EPOCH: Duration = Duration::from_secs(3);

/// What a group needs, if anything. An error tells the operator why it needs them.
pub(crate) fn review(group: &Group, view: &View<'_>, context: Context) -> Result<Decision, String> {
    if let Some(group) = registry::adopt_unregistered(group, view).or_else(|| recovery::begin(group, view)) {
        return Ok(Decision::Update(group));
    }
    match (group.phase, group.master) {
        (Phase::Recovering, _) => recovery::review(group, view, context),
        (Phase::Imported, _) => recovery::review_imported(group, view),
        (Phase::Active, Some(master)) => review_master(group, view, context, master),
        // The first master is elected when a broker asks.
        (Phase::Active, None) if group.master_epoch == 0 => Ok(Decision::Keep),
        (Phase::Active, None) => replace_master(group, view, context, ElectionCause::ReplicaReturned),
    }
}

/// The first election of a group, at the request of the broker `asker`.
pub(crate) fn elect_first(group: &Group, view: &View<'_>, asker: BrokerId) -> Result<Decision, String> {
    let own = view.alive(asker).ok_or("the leader receives no heartbeats from this broker; check controllerAddr")?;
    if own.reports(|report| report.is_learner) {
        return Err("a learner is never elected".to_owned());
    }
    if own.reports(|report| report.defers_first_election) {
        return Err("the group is waiting for its running master to restart in controller mode".to_owned());
    }
    let fuller = voters(view).filter(|(_, other)| other.position() > own.position());
    let winner = fuller.max_by_key(|(id, other)| (other.position(), Reverse(*id))).map_or(asker, |(id, _)| id);
    Ok(elect(group, view, winner, ElectionCause::FirstMaster))
}

/// The master has stopped writing, and names its successor or leaves the choice to the controller.
pub(crate) fn hand_over(
    group: &Group,
    view: &View<'_>,
    successor: Option<BrokerId>,
    cause: ElectionCause,
) -> Result<Decision, String> {
    let is_leaving = |heartbeat: &Heartbeat| heartbeat.reports(|report| report.is_leaving);
    let is_urgent = group.master.and_then(|master| view.alive(master)).is_some_and(is_leaving);
    let candidates = candidates(group, view).filter(|(id, heartbeat)| {
        // Two brokers with full disks must not pass the role back and forth.
        let is_suitable =
            is_willing(heartbeat) || (is_urgent && !is_leaving(heartbeat)) || cause == ElectionCause::Operator;
        Some(*id) != group.master && successor.is_none_or(|successor| successor == *id) && is_suitable
    });
    let winner = best(group, candidates).ok_or("no such member of the sync state set can take over")?;
    Ok(elect(group, view, winner, cause))
}

/// An operator's `electMaster`.
pub(crate) fn designate(group: &Group, view: &View<'_>, context: Context, id: BrokerId) -> Result<Decision, String> {
    if !group.replicas.contains_key(&id) {
        return Err(format!("{} has no broker with the id {id}", group.name));
    }
    let heartbeat = view.alive(id).ok_or_else(|| format!("broker {id} is not alive"))?;
    if view.is_learner(id) {
        return Err(format!("broker {id} is a learner"));
    }
    if group.phase == Phase::Recovering {
        return recovery::designate(group, view, context, (id, heartbeat));
    }
    if group.master == Some(id) && !has_resigned(group, heartbeat) {
        return Ok(Decision::Keep);
    }
    if group.master_epoch == 0 || candidates(group, view).any(|(candidate, _)| candidate == id) {
        return Ok(elect(group, view, id, ElectionCause::Operator));
    }
    if context.allows_unclean || is_set_lost(group, view) {
        return Ok(elect_unclean(group, view, id, ElectionCause::Operator));
    }
    match group.sync_state_set.contains(&id) {
        true => Err(format!("broker {id} has lost data, and another member of the sync state set may have it")),
        false => Err(format!("broker {id} is not in the sync state set")),
    }
}

/// The members of the set that are alive and have every confirmed record.
pub(super) fn candidates<'a>(group: &Group, view: &View<'a>) -> impl Iterator<Item = (BrokerId, &'a Heartbeat)> {
    voters(view).filter(|(id, heartbeat)| {
        let has_lost_data = view.replicas[id].is_short || heartbeat.reports(|report| report.is_filling);
        group.sync_state_set.contains(id) && !has_lost_data
    })
}

/// The live replicas other than learners.
pub(super) fn voters<'a>(view: &View<'a>) -> impl Iterator<Item = (BrokerId, &'a Heartbeat)> {
    view.all_alive().filter(|(_, heartbeat)| !heartbeat.reports(|report| report.is_learner))
}

/// The replica to choose if none is known to have every confirmed record.
pub(super) fn fullest(view: &View<'_>) -> Option<BrokerId> {
    let rank = |(id, heartbeat): &(BrokerId, &Heartbeat)| (heartbeat.position(), Reverse((heartbeat.priority, *id)));
    voters(view).max_by_key(rank).map(|(id, _)| id)
}

/// Begins an epoch whose master may lack confirmed records.
pub(super) fn elect_unclean(group: &Group, view: &View<'_>, winner: BrokerId, cause: ElectionCause) -> Decision {
    let mut group = next_epoch(group, view, winner, BTreeSet::from([winner]));
    group.unclean_epoch = group.master_epoch;
    Decision::Elect { group, cause, is_unclean: true }
}

/// Ends the master's epoch without a successor. The set stays, because only its members can be elected later.
pub(super) fn vacate(group: &Group, cause: ElectionCause) -> Decision {
    let master_epoch = group.master_epoch + 1;
    let group = Group { phase: Phase::Active, master: None, master_boot: None, master_epoch, ..group.clone() };
    Decision::Elect { group, cause, is_unclean: false }
}

/// The command that an operator runs to elect a replica.
pub(super) fn command(group: &Group, id: BrokerId) -> String {
    format!("mqadmin electMaster -a CONTROLLER -c {} -bn {} -b {id}", group.cluster, group.name)
}

fn review_master(group: &Group, view: &View<'_>, context: Context, master: BrokerId) -> Result<Decision, String> {
    let heartbeat = match (view.presence(master), view.alive(master)) {
        (Presence::Dead(cause), _) => return replace_master(group, view, context, cause),
        (_, None) => return Ok(Decision::Keep),
        (_, Some(heartbeat)) => heartbeat,
    };
    if has_resigned(group, heartbeat) {
        return match context.epoch_age < RESIGNATION_DELAY {
            true => Ok(Decision::Keep),
            false => replace_master(group, view, context, ElectionCause::MasterResigned),
        };
    }
    if let Some(group) = recovery::newer_set(group, heartbeat).or_else(|| drop_dead_members(group, view, context)) {
        return Ok(Decision::Update(group));
    }
    if let Some((id, newer)) = view.all_alive().find(|(_, other)| other.epoch > group.master_epoch) {
        return Err(format!(
            "broker {id} has a log of epoch {}, which is newer than the group's epoch {}, so it cannot follow the \
             master; check that its store belongs to this group",
            newer.epoch, group.master_epoch
        ));
    }
    // A replica that took part in a later election elsewhere, as in a DLedger group, follows only a higher epoch.
    if view.all_alive().any(|(_, other)| other.highest_epoch() > group.master_epoch) {
        let group = next_epoch(group, view, master, group.sync_state_set.clone());
        return Ok(Decision::Elect { group, cause: ElectionCause::Adopted, is_unclean: false });
    }
    Ok(Decision::Keep)
}

fn has_resigned(group: &Group, master: &Heartbeat) -> bool {
    master.reports(|report| report.resigned >= group.master_epoch) || !master.is_of(group.master_boot)
}

/// A member that died together with the old master would otherwise block the new one until it has lagged long enough.
fn drop_dead_members(group: &Group, view: &View<'_>, context: Context) -> Option<Group> {
    if context.epoch_age >= FRESH_EPOCH || !group.sync_state_set.iter().any(|id| view.is_dead(*id)) {
        return None;
    }
    let sync_state_set = group.sync_state_set.iter().copied().filter(|id| !view.is_dead(*id)).collect();
    Some(Group { sync_state_set, sync_state_set_epoch: group.sync_state_set_epoch + 1, ..group.clone() })
}

fn replace_master(group: &Group, view: &View<'_>, context: Context, cause: ElectionCause) -> Result<Decision, String> {
    // Electing a member that has failed together with the master would leave a group that waits for that one alone.
    if let Some(winner) = best(group, candidates(group, view).filter(|(id, _)| !view.replicas[id].is_overdue)) {
        return Ok(elect(group, view, winner, cause));
    }
    let has_overdue = candidates(group, view).next().is_some();
    if has_overdue || group.sync_state_set.iter().any(|id| view.presence(*id) == Presence::Unknown) {
        return Ok(Decision::Keep);
    }
    let fullest = fullest(view);
    // Nobody can have more than a group's only replica, unless that is a copy.
    let has_moved = group.replicas.values().any(|replica| replica.has_moved);
    let is_alone = group.replicas.len() == 1 && !group.sync_state_set.is_empty() && !has_moved;
    match fullest {
        Some(winner) if context.allows_unclean || is_alone => Ok(elect_unclean(group, view, winner, cause)),
        _ if group.master.is_some() => Ok(vacate(group, cause)),
        None => Ok(Decision::Keep),
        Some(id) if is_set_lost(group, view) => Err(format!(
            "no master can be elected, because every member of the sync state set has lost data or was removed; to \
             continue with the fullest log, and accept that messages may be lost, run: {}",
            command(group, id)
        )),
        Some(_) => Err(format!(
            "no master can be elected until a member of the sync state set ({}) returns with its data; if none will, \
             remove them with mqadmin cleanBrokerMetadata -b, and then run mqadmin electMaster",
            list(&group.sync_state_set)
        )),
    }
}

/// Whether waiting cannot help: every member of the set is here, and none can be elected.
fn is_set_lost(group: &Group, view: &View<'_>) -> bool {
    group.sync_state_set.iter().all(|id| view.alive(*id).is_some()) && candidates(group, view).next().is_none()
}

fn is_willing(heartbeat: &Heartbeat) -> bool {
    !heartbeat.reports(|report| report.is_leaving || !report.is_writable)
}

/// RocketMQ's order, after four of ours: a replica that can serve, one that has not deleted records that another still
/// has, one that has its compacted topics, and one other than the master that has just failed.
fn best<'a>(group: &Group, candidates: impl Iterator<Item = (BrokerId, &'a Heartbeat)>) -> Option<BrokerId> {
    let candidates: Vec<_> = candidates.collect();
    let coverage = |heartbeat: &Heartbeat| heartbeat.report.as_ref()?.coverage;
    let rank = |&&(id, heartbeat): &&(BrokerId, &Heartbeat)| {
        let mut others = candidates.iter().filter_map(|(_, other)| coverage(other));
        let is_complete = coverage(heartbeat).is_none_or(|own| !others.any(|other| own.lacks_records_of(&other)));
        let ours = (is_willing(heartbeat), is_complete, !heartbeat.lacks_compacted, Some(id) != group.master);
        (ours, heartbeat.position(), Reverse((heartbeat.priority, id)))
    };
    candidates.iter().max_by_key(rank).map(|(id, _)| *id)
}

fn elect(group: &Group, view: &View<'_>, winner: BrokerId, cause: ElectionCause) -> Decision {
    assert!(
        group.master_epoch == 0 || candidates(group, view).any(|(id, _)| id == winner),
        "broker {winner} of {} would win a clean election although it may lack confirmed records",
        group.name
    );
    let mut set = BTreeSet::from([winner]);
    // RaptorMQ's brokers reconnect at once, so they stay in the set, and there is no moment with a single copy.
    if view.alive(winner).is_some_and(|heartbeat| heartbeat.report.is_some()) {
        let staying = candidates(group, view).filter(|(_, other)| other.report.is_some() && is_willing(other));
        set.extend(staying.map(|(id, _)| id));
    }
    Decision::Elect { group: next_epoch(group, view, winner, set), cause, is_unclean: false }
}

fn next_epoch(group: &Group, view: &View<'_>, master: BrokerId, sync_state_set: BTreeSet<BrokerId>) -> Group {
    assert!(view.alive(master).is_some(), "broker {master} of {} would be elected without a heartbeat", group.name);
    let reported = view.replicas.values().filter_map(|seen| seen.heartbeat).map(Heartbeat::highest_epoch);
    let mut group = group.clone();
    group.replicas.entry(master).and_modify(|replica| replica.has_moved = false);
    Group {
        phase: Phase::Active,
        master: Some(master),
        master_boot: view.alive(master).and_then(|heartbeat| Some(heartbeat.report.as_ref()?.boot)),
        master_epoch: reported.fold(group.master_epoch, i32::max) + 1,
        sync_state_set,
        sync_state_set_epoch: group.sync_state_set_epoch + 1,
        is_set_inherited: false,
        ..group
    }
}
