//! Who may be elected.
//!
//! The sync state set says whom the master waits for. A replica is *eligible* if it has every confirmed record, which is
//! neither implied by that nor limited to it:
//!
//! - A member is not, once it has lost data or its machine has crashed, until it has caught up.
//! - A copy of a member's store is, only while all the other members show that they have no more.
//! - A replica that left last still is, while the set is too small for the master to confirm anything.
//!
//! An eligible replica is a safe choice however old its heartbeat is, so positions only break ties. Among the eligible,
//! one that is stalled or lacks state outside the log is not elected, and one that lacks old records comes last.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use raptormq_controller::{Coverage, Epoch, Missing, Space};
use raptormq_protocol::collections::CollectTree;

use crate::liveness::{Heartbeat, View};
use crate::state::{BrokerId, Group};

/// A live replica, with its last heartbeat.
pub(super) type Live<'a> = (BrokerId, &'a Heartbeat);

/// The replicas that have had every confirmed record.
pub(super) fn holders(group: &Group) -> BTreeSet<BrokerId> {
    &group.sync_state_set | &group.eligible
}

/// The live replicas that are eligible.
pub(super) fn candidates<'a>(group: &Group, view: &View<'a>) -> impl Iterator<Item = Live<'a>> {
    let holders = holders(group);
    voters(view).filter(move |(id, heartbeat)| {
        if !holders.contains(id) || view.replicas[id].is_short || may_have_lost_data(heartbeat) {
            return false;
        }

        let may_have_more = |id: &BrokerId| view.alive(*id).is_none_or(|other| other.position() > heartbeat.position());
        let may_be_outdated = heartbeat.condition.is_copy && holders.iter().any(may_have_more);
        !may_be_outdated
    })
}

pub(super) fn is_candidate(group: &Group, view: &View<'_>, id: BrokerId) -> bool {
    candidates(group, view).any(|(candidate, _)| candidate == id)
}

/// The candidates that can take over now. One that has failed together with the master would leave a group that waits
/// for it alone.
pub(super) fn ready<'a>(group: &Group, view: &View<'a>) -> impl Iterator<Item = Live<'a>> {
    candidates(group, view).filter(|(id, heartbeat)| {
        !view.replicas[id].is_overdue && !heartbeat.condition.is_stalled && !heartbeat.missing.prevents_election()
    })
}

/// The live replicas other than learners.
pub(super) fn voters<'a>(view: &View<'a>) -> impl Iterator<Item = Live<'a>> {
    view.all_alive().filter(|(_, heartbeat)| !heartbeat.reports(|report| report.is_learner))
}

/// The replica to choose if none is known to have every confirmed record: the highest epoch, then the longest log.
pub(super) fn fullest<'a>(replicas: impl Iterator<Item = Live<'a>>) -> Option<BrokerId> {
    let rank = |(id, heartbeat): &Live<'_>| (heartbeat.position(), Reverse((heartbeat.priority, *id)));
    replicas.max_by_key(rank).map(|(id, _)| id)
}

/// The candidate with the highest [`Rank`].
pub(super) fn best<'a>(group: &Group, candidates: impl Iterator<Item = Live<'a>>) -> Option<Live<'a>> {
    let candidates: Vec<_> = candidates.collect();
    candidates.iter().copied().max_by_key(|candidate| Rank::of(group, *candidate, &candidates))
}

/// How good a master a candidate would be. The fields are compared in this order: five of ours, and then RocketMQ's.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_willing: bool,
    /// The candidate has not deleted records that another still has.
    is_complete: bool,
    /// The candidate has its compacted topics.
    has_full_service: bool,
    /// The candidate is not about to delete records.
    has_space: bool,
    /// The candidate is not the master that has just failed, or that master has restarted and must not give way.
    is_wanted: bool,
    position: (Epoch, i64),
    priority: Reverse<i32>,
    id: Reverse<BrokerId>,
}

impl Rank {
    fn of(group: &Group, (id, heartbeat): Live<'_>, candidates: &[Live<'_>]) -> Rank {
        // A restarted master does not give way to shorter logs that may be older copies.
        let may_be_copy = |other: &Heartbeat| has_restarted(other) && other.position() < heartbeat.position();
        let may_others_be_copies = candidates.iter().all(|(other_id, other)| *other_id == id || may_be_copy(other));
        let is_wanted = Some(id) != group.master || (!heartbeat.is_of(group.master_boot) && may_others_be_copies);

        Rank {
            is_willing: is_willing(heartbeat),
            is_complete: !candidates.iter().any(|(_, other)| lacks_records_of(heartbeat, other)),
            has_full_service: !heartbeat.missing.limits_service(),
            has_space: space(heartbeat) != Some(Space::Exhausted),
            is_wanted,
            position: heartbeat.position(),
            priority: Reverse(heartbeat.priority),
            id: Reverse(id),
        }
    }
}

/// Whether waiting cannot help: every holder is here, and none is eligible.
pub(super) fn are_holders_lost(group: &Group, view: &View<'_>) -> bool {
    holders(group).iter().all(|id| view.alive(*id).is_some()) && candidates(group, view).next().is_none()
}

/// The group as it was before the election of a master that never began its epoch, and so has confirmed nothing. That
/// holds for good once the master has resigned.
pub(super) fn before_unused_epoch(group: &Group, view: &View<'_>) -> Option<Group> {
    let master_id = group.master?;
    let master = view.alive(master_id)?;

    // Only a restart can lose the entry of an epoch that has begun.
    let is_same_run = group.master_boot.is_some() && master.is_of(group.master_boot);
    let is_trusted = is_same_run || is_candidate(group, view, master_id);
    let is_unused = is_trusted && master.report.is_some() && master.epoch < group.master_epoch;
    if !is_unused {
        return None;
    }

    Some(Group { eligible: &group.eligible | &group.displaced, ..group.clone() })
}

/// The next value of [`Group::lacking`].
pub(super) fn lacking(group: &Group, view: &View<'_>, master: &Heartbeat) -> BTreeSet<BrokerId> {
    let is_lacking = |id: &BrokerId| match view.alive(*id) {
        Some(heartbeat) => would_skip(group, (*id, heartbeat)) && lacks_records_of(heartbeat, master),
        None => group.lacking.contains(id),
    };
    group.replicas.keys().copied().filter(is_lacking).collect_tree()
}

/// Whether consumers would skip messages at this replica, by its own report or by one from before its restart.
pub(super) fn would_skip(group: &Group, (id, heartbeat): Live<'_>) -> bool {
    let may_have_forgotten = group.lacking.contains(&id) && has_restarted(heartbeat);
    let lacks_older = heartbeat.missing.favors_another() || may_have_forgotten;
    heartbeat.missing.with(Missing::OLDER_MESSAGES, lacks_older).skips_messages()
}

/// Whether the replica's log has reached no new epoch since the broker started. A starting broker resigns the epochs
/// that it knows.
pub(super) fn has_restarted(heartbeat: &Heartbeat) -> bool {
    heartbeat.reports(|report| report.resigned >= heartbeat.epoch.max(1))
}

pub(super) fn may_have_lost_data(heartbeat: &Heartbeat) -> bool {
    heartbeat.condition.has_crashed || heartbeat.reports(|report| report.is_filling)
}

pub(super) fn is_willing(heartbeat: &Heartbeat) -> bool {
    !heartbeat.reports(|report| report.is_leaving || !report.is_writable)
}

pub(super) fn lacks_records_of(one: &Heartbeat, other: &Heartbeat) -> bool {
    let Some(one) = coverage(one) else { return false };
    let Some(other) = coverage(other) else { return false };
    one.lacks_records_of(&other)
}

pub(super) fn coverage(heartbeat: &Heartbeat) -> Option<Coverage> {
    heartbeat.report.as_ref()?.coverage
}

pub(super) fn space(heartbeat: &Heartbeat) -> Option<Space> {
    coverage(heartbeat).map(|coverage| coverage.space)
}
