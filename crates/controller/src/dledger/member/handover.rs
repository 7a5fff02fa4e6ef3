//! A master hands over its role: before a stop, when its disk is unusable, when it confirms nothing, or to a better
//! member.
//!
//! The master stops writing, lets the slaves catch up, and resigns. The election that follows is an ordinary one.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::progress::{self, CATCH_UP_TIMEOUT, Positions};
use super::{Node, stall};
use crate::coverage::SETTLING_DELAY;
use crate::dledger::view::{Status, View};
use crate::{Coverage, Epoch, Group, MemberId, Position, Role, Space};

/// The time for the host's last appends, and again for the slaves to copy them.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// The time for the last appends of a healthy master that is stopping. That master has no second attempt, and the last
/// consumer offsets are lost without those appends.
const STOP_DRAIN_TIMEOUT: Duration = Duration::from_millis(3500);
/// How long a master serves before it looks for a better member, and the interval between checks.
const CHECK_PERIOD: Duration = Duration::from_secs(1);
/// The delay after an abandoned handover, because each attempt pauses sends.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// How long an interim master waits for more complete members that copy nothing.
const INTERIM_TIMEOUT: Duration = Duration::from_secs(10);
/// How long clients must be able to find another member, but not the master, before it hands over. The members do not
/// notice at the same moment that a name server has stopped or started.
const UNLISTED_DELAY: Duration = Duration::from_secs(5);

pub(super) async fn run(node: &Node) {
    loop {
        let epoch = node.shared.view.find(master_epoch).await;
        node.shared.view.run_while(|view| master_epoch(view) == Some(epoch), hand_over(node, epoch)).await;
        node.shared.view.until(|view| master_epoch(view) != Some(epoch)).await;
    }
}

/// The epoch of which this member is the master.
fn master_epoch(view: &View) -> Option<Epoch> {
    match view.role {
        Role::Master { epoch, .. } => Some(epoch),
        _ => None,
    }
}

/// Waits for a reason to hand over, and then resigns the epoch.
async fn hand_over(node: &Node, epoch: Epoch) {
    let served = node.shared.view.run_while(|view| !must_go(node.group(), view), serve(node, epoch)).await;
    if served.is_none() {
        tracing::info!(epoch, "handing over the master role: this broker is stopping or cannot write");
        // If the slaves are too slow, the election still finds a member with all that was acknowledged.
        let wanted = node.shared.view.read(|view| ids(successors(view)));
        drain(node, epoch, &wanted).await;
    }

    node.shared.change(|view| view.me.resigned = epoch);
}

/// Whether the master is stopping or cannot write, and the other members can elect a successor.
fn must_go(group: &Group, view: &View) -> bool {
    (view.me.is_leaving || !view.me.is_writable) && successors(view).count() >= group.majority()
}

/// Returns when another member would be a better master.
async fn serve(node: &Node, epoch: Epoch) {
    let passed_on = node.shared.view.run_while(|view| view.opened < epoch, pass_on_as_interim(node, epoch)).await;
    if passed_on == Some(true) {
        return;
    }

    tokio::select! {
        biased;
        () = drain_to_better(node, epoch) => {}
        () = stall::watch(node) => {}
    }
}

/// An incomplete member is elected when it alone may have the last acknowledged records. It then serves no client, and
/// lets a more complete member copy those records. Returns whether such a member has copied them; if not, this member
/// serves as master after all.
async fn pass_on_as_interim(node: &Node, epoch: Epoch) -> bool {
    node.shared.view.until(|view| view.me.missing.favors_another()).await;
    tracing::info!(epoch, "elected without some unexpired records; only replicating the end of the log to a successor");

    let mut positions = Positions::new();
    let mut progress_at = Instant::now();
    while progress_at.elapsed() < INTERIM_TIMEOUT {
        let wanted = node.shared.view.read(|view| ids(view.more_complete()));
        let next_check = Instant::now() + CHECK_PERIOD;
        // The host may not have begun the epoch yet.
        let log = Position { epoch, ..node.host.replica().log };
        if timeout_at(next_check, copied(node, &wanted, log)).await == Ok(true) {
            return true;
        }

        sleep_until(next_check).await;
        if progress::update(node, &wanted, &mut positions).await {
            progress_at = Instant::now();
        }
    }

    node.warn(
        "this broker serves as master although it lacks unexpired log files: the members that have them are not copying the \
         end of its log; see their warnings"
            .to_owned(),
    );
    node.shared.change(|view| view.opened = epoch);
    false
}

/// Returns when appends have stopped and a better member has the whole log.
async fn drain_to_better(node: &Node, epoch: Epoch) {
    let mut observations = Observations::default();
    loop {
        sleep(CHECK_PERIOD).await;
        let better = node.shared.view.read(|view| observations.update(node.group(), view));
        let Some((advantage, wanted)) = better else { continue };
        if timeout(CATCH_UP_TIMEOUT, copied(node, &wanted, node.host.replica().log)).await != Ok(true) {
            continue;
        }

        tracing::info!(epoch, "handing over the master role to a member {}", advantage.description());
        if drain(node, epoch, &wanted).await {
            return;
        }

        node.shared.change(|view| view.handing_over = 0);
        sleep(RETRY_DELAY).await;
    }
}

/// Why another member should be the master.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Advantage {
    MoreRecordsAndSpace,
    /// The other member may be short of space, and about to delete those records too.
    MoreRecords,
    MoreSpace,
    Designated,
    Preferred,
    /// Clients can find the other member, but not the master.
    Listed,
}

impl Advantage {
    /// All advantages, the most important first.
    const ALL: [Advantage; 6] = [
        Advantage::MoreRecordsAndSpace,
        Advantage::MoreRecords,
        Advantage::MoreSpace,
        Advantage::Designated,
        Advantage::Preferred,
        Advantage::Listed,
    ];

    /// Whether `other` has this advantage over the master `me`.
    fn holds(self, group: &Group, me: &Status, other: &Status) -> bool {
        let has_space = other.space() == Some(Space::Enough);
        match self {
            Advantage::MoreRecordsAndSpace => me.is_less_complete_than(other) && has_space,
            Advantage::MoreRecords => me.is_less_complete_than(other),
            Advantage::MoreSpace => {
                me.space() == Some(Space::Exhausted) && has_space && !other.missing.favors_another()
            }
            Advantage::Designated => other.is_designated && other.is_preferred,
            Advantage::Preferred => {
                // The settings of both members must agree, or they would pass the role back and forth.
                !group.preferred.contains(&group.me)
                    && group.preferred.contains(&other.process.id)
                    && other.is_preferred
            }
            Advantage::Listed => {
                let would_hand_back = other.missing.favors_another()
                    || other.is_less_complete_than(me)
                    || other.space() == Some(Space::Exhausted);
                me.is_unlisted && !other.is_unlisted && !would_hand_back
            }
        }
    }

    /// How long the advantage must last before the master hands over.
    fn delay(self) -> Duration {
        match self {
            Advantage::MoreRecordsAndSpace | Advantage::MoreSpace => SETTLING_DELAY,
            Advantage::MoreRecords => Coverage::LOW_SPACE_DELAY,
            Advantage::Designated | Advantage::Preferred => Duration::ZERO,
            Advantage::Listed => UNLISTED_DELAY,
        }
    }

    /// Describes the other member in the log.
    fn description(self) -> &'static str {
        match self {
            Advantage::MoreRecordsAndSpace | Advantage::MoreRecords => "that has older unexpired records",
            Advantage::MoreSpace => "that has more disk space",
            Advantage::Designated => "that an operator has chosen",
            Advantage::Preferred => "listed in preferredLeaderId",
            Advantage::Listed => "that is registered with a name server",
        }
    }
}

/// For each advantage, the time since which every check has found a member that has it.
#[derive(Default)]
struct Observations(BTreeMap<Advantage, Instant>);

impl Observations {
    /// Records a check. Returns the most important advantage that has lasted long enough, and the members that have it.
    fn update(&mut self, group: &Group, view: &View) -> Option<(Advantage, Vec<MemberId>)> {
        let mut best = None;
        for advantage in Advantage::ALL {
            let members = ids(successors(view).filter(|other| advantage.holds(group, &view.me, other)));
            if members.is_empty() {
                self.0.remove(&advantage);
                continue;
            }

            let since = self.0.entry(advantage).or_insert_with(Instant::now);
            if best.is_none() && since.elapsed() >= advantage.delay() {
                best = Some((advantage, members));
            }
        }
        best
    }
}

fn successors(view: &View) -> impl Iterator<Item = &Status> {
    view.voters().filter(|status| status.process != view.me.process && status.is_willing())
}

fn ids<'a>(members: impl Iterator<Item = &'a Status>) -> Vec<MemberId> {
    members.map(|status| status.process.id).collect()
}

/// Stops appends, and returns whether the log was copied in time.
async fn drain(node: &Node, epoch: Epoch, wanted: &[MemberId]) -> bool {
    node.shared.change(|view| view.handing_over = epoch);

    let is_planned_stop = node.shared.view.read(|view| view.me.is_leaving && view.me.is_writable);
    let limit = if is_planned_stop { STOP_DRAIN_TIMEOUT } else { DRAIN_TIMEOUT };
    let is_drained = timeout(limit, node.host.drain()).await.is_ok();
    if !is_drained {
        tracing::warn!(epoch, "no majority confirmed the last consumer offsets within {limit:?}");
    }

    let is_copied = timeout(DRAIN_TIMEOUT, copied(node, wanted, node.host.replica().log)).await == Ok(true);
    is_drained && is_copied
}

/// Waits until a majority, and one of `wanted`, has reached `log`. Returns false if too many members are down.
async fn copied(node: &Node, wanted: &[MemberId], log: Position) -> bool {
    let slaves: Vec<_> = node.group().others().map(|peer| peer.id).collect();
    let is_enough = |holders: &[MemberId]| {
        holders.len() + 1 >= node.group().majority() && holders.iter().any(|id| wanted.contains(id))
    };
    progress::reached_by(node, &slaves, log, is_enough).await
}
