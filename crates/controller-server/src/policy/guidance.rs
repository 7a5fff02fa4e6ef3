//! What the controller asks of a running group without changing its state: that the master hands over to a better
//! replica, and that an incomplete slave refills.

use std::time::Duration;

use raptormq_controller::{Coverage, Guidance, SETTLING_DELAY, Space};

use super::eligibility::{
    Live, best, coverage, is_willing, lacks_records_of, may_have_lost_data, ready, space, voters, would_skip,
};
use crate::liveness::{Heartbeat, View};
use crate::state::{BrokerId, Group, Phase};

/// The healthy members that must remain during a refill. An incomplete log is better than none if the master fails.
const COPIES_MIN: usize = 2;

/// The replica that should be the master instead, and for how long that must have been so.
pub(crate) fn successor(group: &Group, view: &View<'_>) -> Option<(BrokerId, Duration)> {
    let (master_id, master) = live_master(group, view)?;
    let willing_slaves = || ready(group, view).filter(|(id, slave)| *id != master_id && is_willing(slave));

    let improving = willing_slaves().filter(|(_, slave)| {
        space(slave) == Some(Space::Enough) && (lacks_records_of(master, slave) || would_serve_better(slave, master))
    });
    if let Some((id, _)) = best(group, improving) {
        return Some((id, SETTLING_DELAY));
    }

    // A slave that is short of space may soon delete the records that the master lacks, so the delay is longer.
    let fuller = willing_slaves().filter(|(_, slave)| lacks_records_of(master, slave));
    let (id, _) = best(group, fuller)?;
    Some((id, Coverage::LOW_SPACE_DELAY))
}

/// Whether the master is about to delete records or serves less than the slave, and a handover would give up nothing.
fn would_serve_better(slave: &Heartbeat, master: &Heartbeat) -> bool {
    let serves_more = master.missing.limits_service() && slave.missing.allows_full_service();
    let has_reason = space(master) == Some(Space::Exhausted) || serves_more;
    has_reason && !lacks_records_of(slave, master) && !slave.missing.limits_service()
}

/// One slave refills at a time, and only while the master can go on confirming, and be replaced, without it.
pub(crate) fn guidance(group: &Group, view: &View<'_>) -> Guidance {
    let mut guidance = Guidance::default();
    let Some((master_id, master)) = live_master(group, view) else { return guidance };
    guidance.source = coverage(master).filter(Coverage::is_intact);

    let is_best = !master.missing.limits_service() && !voters(view).any(|(_, other)| lacks_records_of(master, other));
    let is_quiet = is_willing(master) && !voters(view).any(|(_, other)| may_have_lost_data(other));
    if !is_best || !is_quiet {
        return guidance;
    }

    for (id, heartbeat) in view.all_alive() {
        if id != master_id && heartbeat.condition.wants_refill && is_dispensable(group, view, master, id) {
            guidance.dispensable = id.try_into().ok();
            break;
        }
    }
    guidance
}

/// Whether the master can go on confirming, and be replaced, without this slave.
fn is_dispensable(group: &Group, view: &View<'_>, master: &Heartbeat, slave: BrokerId) -> bool {
    let stays = |(id, heartbeat): &Live<'_>| *id != slave && is_willing(heartbeat) && group.sync_state_set.contains(id);
    let staying_count = ready(group, view).filter(stays).count();
    let required_count = master.condition.sync_state_size_min.max(COPIES_MIN);
    staying_count >= required_count && !is_only_successor(group, view, master, slave)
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

fn live_master<'a>(group: &Group, view: &View<'a>) -> Option<Live<'a>> {
    if group.phase != Phase::Active {
        return None;
    }

    let id = group.master?;
    Some((id, view.alive(id)?))
}
