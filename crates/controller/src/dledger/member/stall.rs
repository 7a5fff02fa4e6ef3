//! Detects a master whose heartbeats arrive while its log does not, as with a wrong MTU or a hung replication thread.

use std::time::Duration;

use tokio::time::sleep;

use super::Node;
use super::progress::{self, Positions};
use crate::dledger::view::View;

/// The interval between checks of the confirm offset.
const PERIOD: Duration = Duration::from_secs(1);
/// Checks without progress after which the master counts as stalled.
const STALLED_CHECKS: u32 = 4;

/// Warns while the confirm offset does not advance. Returns when other members could do better.
pub(super) async fn watch(node: &Node) {
    loop {
        let before = unconfirmed_from(node);
        sleep(PERIOD).await;

        let Some(confirmed) = unconfirmed_from(node) else { continue };
        if before == Some(confirmed) && is_stalled_at(node, confirmed).await {
            node.shared.change(|view| view.stalled_at = Some(view.ticks));
            return;
        }
    }
}

/// The confirm offset, if the log continues after it.
fn unconfirmed_from(node: &Node) -> Option<i64> {
    node.host.confirm_offset().filter(|confirmed| *confirmed < node.host.replica().log.end)
}

/// Returns false as soon as the confirm offset advances. A slave's initial copy also holds that offset back, but is not
/// a stall.
async fn is_stalled_at(node: &Node, confirmed: i64) -> bool {
    let group = node.group();
    let target = node.host.replica().log;
    let mut positions = Positions::new();
    let mut checks = 0;
    let mut idle_checks = 0;

    loop {
        let is_behind = |id| id != group.me && positions.get(&id).is_none_or(|log| *log < target);
        let behind: Vec<_> = group.others().map(|peer| peer.id).filter(|id| is_behind(*id)).collect();
        let is_copying = progress::update(node, &behind, &mut positions).await;
        if unconfirmed_from(node) != Some(confirmed) {
            return false;
        }

        checks += 1;
        idle_checks = if is_copying { 0 } else { idle_checks + 1 };
        if idle_checks >= STALLED_CHECKS {
            let can_hand_over = node.shared.view.read(|view| has_successor(view, group.majority()))
                || blocks_full_group(node, confirmed, &positions);
            let outcome = if can_hand_over { "it is handing over its role" } else { "no other member can take over" };
            node.warn(format!(
                "the slaves do not confirm this master's log, so sends fail, and {outcome}; check the slaves' disks and \
                 the network between the members, including its MTU"
            ));
            if can_hand_over {
                return true;
            }
        } else if is_copying && checks > STALLED_CHECKS {
            node.warn(format!(
                "this master rejects sends until a majority has copied its log; waiting for {}",
                group.names(|id| behind.contains(&id))
            ));
        }
        sleep(PERIOD).await;
    }
}

/// Whether the others can elect a master among themselves that lacks nothing.
fn has_successor(view: &View, majority: usize) -> bool {
    let others: Vec<_> = view
        .voters()
        .filter(|status| status.process != view.me.process && status.is_willing() && !status.is_filling)
        .collect();
    others.len() >= majority && others.iter().any(|status| !status.lacks_records_of(&view.me))
}

/// Whether this master cannot write and has never been confirmed, while a majority is stuck at one position. Their
/// disks have no space for the end of its log, but one of them could serve consumers without that end.
fn blocks_full_group(node: &Node, confirmed: i64, positions: &Positions) -> bool {
    if confirmed >= 0 || node.host.replica().is_writable {
        return false;
    }

    let logs: Vec<_> = node.shared.view.read(|view| {
        let intact = view.voters().filter(|status| !status.is_filling && !status.has_crashed);
        intact.filter_map(|status| positions.get(&status.process.id)).collect()
    });
    logs.iter().any(|log| logs.iter().filter(|other| *other == log).count() >= node.group().majority())
}
