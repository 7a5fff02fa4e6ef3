//! A master hands over its role: before a stop, when its disk is unusable, or at the controllers' request.
//!
//! The master stops writing, waits until the sync state set has the end of its log, and has a member of the set
//! elected. If that fails, the master resumes, which is safe even if the election happens later: nothing is confirmed
//! without the successor.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::Node;
use super::problem::Problem;
use super::requests::{self, Leader};
use super::view::{Handover, Vendor, View};
use crate::{Epoch, MemberId, Role};

/// The time for the host's last appends, and for the slaves to copy them. The controller waits 2 s for an operator's
/// handover. If the time is too short, the successor still has all that was acknowledged.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(1500);
/// The drain timeout of a healthy master that is stopping. That master leaves the set with the election, so it must not
/// hand over to a member that has just died. This time suffices to remove such a member from the set.
const STOP_DRAIN_TIMEOUT: Duration = Duration::from_millis(3500);
/// The drain timeout of a master that is stalled or below `minInSyncReplicas`, and will not get a confirmation.
const SHORT_DRAIN_TIMEOUT: Duration = Duration::from_millis(200);
/// The drain timeout of a master that stops without a successor. No client waits for that drain.
const LAST_DRAIN_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a stopping master tries to hand over.
const ATTEMPTS_TIMEOUT: Duration = Duration::from_secs(5);
/// The time for the successor to take its role.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(3);
/// The interval at which the successor is asked whether it has taken its role.
const SUCCESSOR_POLL: Duration = Duration::from_millis(10);
/// The delay before a master that cannot write tries again, for example when its slaves are full too.
const RETRY_DELAY: Duration = Duration::from_secs(2);

pub(super) async fn run(node: &Node) {
    loop {
        let epoch = node.view().find(View::master_epoch).await;
        node.view().run_while(|view| view.master_epoch() == Some(epoch), serve(node, epoch)).await;

        if node.view().read(|view| view.is_leaving && view.handover == Handover::Running(epoch)) {
            // The broker stops after this time in any case.
            let _ = timeout(SUCCESSOR_TIMEOUT, wait_for_successor(node)).await;
        }
        node.shared.change(|view| view.handover = Handover::None);
    }
}

/// Runs until it is cancelled at the end of the epoch.
async fn serve(node: &Node, epoch: Epoch) {
    // A broker that was stalled recently counts as unable to write only while it is a slave.
    node.read_replica();
    node.view().run_while(|view| !view.is_leaving, hand_over_when_needed(node, epoch)).await;

    let failure = match timeout(ATTEMPTS_TIMEOUT, hand_over_before_stop(node, epoch)).await {
        Ok(result) => result.err(),
        Err(_) => Some(format!("no successor was elected within {ATTEMPTS_TIMEOUT:?}")),
    };
    if let Some(reason) = failure {
        tracing::warn!(epoch, "stopping without a successor: {reason}");
    }

    if node.view().read(|view| view.handover != Handover::Running(epoch)) {
        drain(node, epoch, LAST_DRAIN_TIMEOUT).await;
    }
    node.shared.change(|view| view.handover = Handover::Closed(epoch));
    std::future::pending().await
}

async fn hand_over_when_needed(node: &Node, epoch: Epoch) {
    loop {
        node.view().until(must_hand_over).await;

        let wanted = node.view().read(|view| view.group.hand_over_to);
        let cause = if wanted.is_some() { "the controllers have asked for it" } else { "this broker cannot write" };
        tracing::info!(epoch, "handing over the master role: {cause}");
        if let Err(reason) = hand_over(node, epoch, wanted).await {
            node.warn(&Problem::Handover(reason));
        }

        // A request lapses, even if no controller is left to say so.
        node.shared.change(|view| {
            view.handover = Handover::None;
            view.group.hand_over_to = None;
        });
        sleep(RETRY_DELAY).await;
    }
}

fn must_hand_over(view: &View) -> bool {
    let has_other_members = view.group.sync_state.members.len() > 1;
    view.group.hand_over_to.is_some() || (!view.is_writable() && has_other_members)
}

/// Tries again while the controllers are electing a leader. Returns `Ok` if the set has no other member.
async fn hand_over_before_stop(node: &Node, epoch: Epoch) -> Result<(), String> {
    while node.view().read(|view| view.group.sync_state.members.len() > 1) {
        tracing::info!(epoch, "handing over the master role: this broker is stopping");
        let began = Instant::now();
        let leader_count = node.links.read(|links| links.leader_count);
        let Err(reason) = hand_over(node, epoch, None).await else { continue };

        let is_worth_retrying = node.links.read(|links| match links.leader() {
            Some(_) => links.leader_count != leader_count,
            None => links.may_find_leader(),
        });
        if !is_worth_retrying {
            return Err(reason);
        }
        tokio::time::sleep_until(began + super::RETRY_DELAY_MIN).await;
    }
    Ok(())
}

/// After a success the new epoch cancels this future, so it returns only if the broker is still the master.
async fn hand_over(node: &Node, epoch: Epoch, wanted: Option<MemberId>) -> Result<(), String> {
    let leader = node.leader().await.map_err(|problem| problem.to_string())?;

    let mut successors = match wanted {
        Some(_) => vec![wanted],
        None => live_members(&leader).await?.into_iter().map(Some).collect(),
    };
    if wanted.is_none() && leader.vendor == Vendor::RaptorMq && !successors.is_empty() {
        // The controller chooses, because it knows the members' priorities and which members are stopping.
        successors = vec![None];
    }
    if successors.is_empty() {
        return Err("no other member of the sync state set is alive".to_owned());
    }

    let is_planned_stop = node.view().read(|view| view.is_leaving && view.is_writable());
    let limit = if is_planned_stop { STOP_DRAIN_TIMEOUT } else { DRAIN_TIMEOUT };
    drain(node, epoch, limit).await;

    let mut result = Ok(());
    for successor in successors {
        result = leader.hand_over(epoch, successor).await.map_err(|failure| failure.to_string());
        node.shared.refresh.notify_one();
        if result.is_ok() {
            sleep(SUCCESSOR_TIMEOUT).await;
            break;
        }
    }
    result
}

async fn live_members(leader: &Leader<'_>) -> Result<Vec<MemberId>, String> {
    let replicas = leader.replicas().await.map_err(|failure| failure.to_string())?;
    let is_alive = |id: MemberId| replicas.iter().any(|it| it.alive && it.broker_id == i64::from(id));
    Ok(leader.node.view().read(|view| {
        view.group.sync_state.members.iter().copied().filter(|id| Some(*id) != view.id && is_alive(*id)).collect()
    }))
}

async fn drain(node: &Node, epoch: Epoch, limit: Duration) {
    node.shared.change(|view| view.handover = Handover::Running(epoch));

    let cannot_confirm = node.view().read(|view| {
        view.condition.is_stalled || view.group.sync_state.members.len() < view.condition.sync_state_size_min
    });
    let limit = if cannot_confirm { SHORT_DRAIN_TIMEOUT } else { limit };
    if timeout(limit, node.host.drain()).await.is_err() {
        tracing::warn!(epoch, "the sync state set has not copied the end of the log within {limit:?}");
    }
}

/// Waits until the successor has taken its role. Until then, this broker holds its clients' sends in order to forward
/// them.
async fn wait_for_successor(node: &Node) {
    let address = node.view().find(master_address).await;
    while requests::is_master(node, &address).await == Ok(false) {
        sleep(SUCCESSOR_POLL).await;
    }
}

fn master_address(view: &View) -> Option<String> {
    match view.role() {
        Role::Slave { master_address, .. } => Some(master_address),
        _ => None,
    }
}
