//! What the controller asks of a running group without changing its state: that the master hands over to a better
//! replica, and that an incomplete slave refills.

use std::time::Duration;

use raptormq_controller::unstable::SETTLING_DELAY;
use raptormq_controller::{Coverage, Guidance, Space};

use super::eligibility::{
    best, coverage, is_willing, lacks_records_of, may_have_lost_data, ready, space, voters, would_skip,
};
use crate::liveness::{Heartbeat, View};
use crate::state::{BrokerId, Group, Phase};

/// The healthy members that must remain during a refill. An incomplete log is better than none if the master fails.
const COPIES_MIN: usize = 2;

/// The replica that should be the master instead, and for how long that must have been so.
pub(crate) fn successor(group: &Group, view: &View<'_>) -> Option<(BrokerId, Duration)> {
    let (id, master) = live_master(group, view)?;
    let choose = |is_better: &dyn Fn(&Heartbeat) -> bool| {
        let others = ready(group, view).filter(|(other, it)| *other != id && is_willing(it) && is_better(it));
        best(group, others).map(|(id, _)| id)
    };
    let has_more = |other: &Heartbeat| lacks_records_of(master, other);
    let keeps_more = |other: &Heartbeat| {
        let serves_more = master.missing.limits_service() && other.missing.allows_full_service();
        let has_reason = space(master) == Some(Space::Exhausted) || serves_more;
        has_reason && !lacks_records_of(other, master) && !other.missing.limits_service()
    };
    let with_space = choose(&|other| space(other) == Some(Space::Enough) && (has_more(other) || keeps_more(other)));
    with_space.map(|id| (id, SETTLING_DELAY)).or_else(|| Some((choose(&has_more)?, Coverage::LOW_SPACE_DELAY)))
}

/// One slave refills at a time, and only while the master can go on confirming, and be replaced, without it.
pub(crate) fn guidance(group: &Group, view: &View<'_>) -> Guidance {
    let mut guidance = Guidance::default();
    let Some((master_id, master)) = live_master(group, view) else { return guidance };
    guidance.source = coverage(master).filter(Coverage::is_intact);
    let is_best = !master.missing.limits_service() && !voters(view).any(|(_, other)| lacks_records_of(master, other));
    let is_quiet = is_willing(master) && !voters(view).any(|(_, other)| may_have_lost_data(other));
    let is_dispensable = |id: &BrokerId| {
        let staying = ready(group, view).filter(|(other, it)| other != id && is_willing(it));
        let count = staying.filter(|(other, _)| group.sync_state_set.contains(other)).count();
        *id != master_id
            && count >= master.condition.sync_state_size_min.max(COPIES_MIN)
            && !is_only_successor(group, view, master, *id)
    };
    let mut wanting = view.all_alive().filter(|(_, it)| it.condition.wants_refill).map(|(id, _)| id);
    guidance.dispensable =
        wanting.find(is_dispensable).filter(|_| is_best && is_quiet).and_then(|id| id.try_into().ok());
    guidance
}

/// Whether this slave, and no other, would be elected without an operator if the master failed now.
fn is_only_successor(group: &Group, view: &View<'_>, master: &Heartbeat, slave: BrokerId) -> bool {
    // The controllers wait only briefly for a master that was about to delete its older files too.
    let is_master_awaited = space(master).is_none_or(|space| space == Space::Enough);

    let mut successors = Vec::new();
    for (id, heartbeat) in ready(group, view) {
        let must_wait = is_master_awaited && would_skip(group, (id, heartbeat));
        if Some(id) != group.master && is_willing(heartbeat) && !must_wait {
            successors.push(id);
        }
    }
    successors == [slave]
}

fn live_master<'a>(group: &Group, view: &View<'a>) -> Option<(BrokerId, &'a Heartbeat)> {
    let id = group.master.filter(|_| group.phase == Phase::Active)?;
    Some((id, view.alive(id)?))
}
