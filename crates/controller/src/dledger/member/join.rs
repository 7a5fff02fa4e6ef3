//! Startup of a member without saved state. Such a member cannot tell whether it is new or was emptied.
//!
//! An emptied member has forgotten votes, Raft entries and fences that others count on. Each of them was a promise to
//! some member, which has it too. So before the joining member participates, it queries *every* member that has ever
//! joined, and adopts the highest vote, the longest Raft log and the highest fence. In a new group the same steps find
//! nothing to adopt.
//!
//! The member's log, if it has one, may be a backup, or come from a group with other members, whose majority had more.
//! So it counts as filling, like an empty one.
//!
//! A member whose state comes from a copy of its file takes the same steps: it has forgotten all that followed the
//! copy. An operator who knows that nothing did can let it join with a majority.

use std::collections::BTreeSet;

use futures_util::future::try_join_all;
use raptormq_protocol::collections::CollectTree;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::Node;
use super::calls::{Call, IDLE_MAX};
use crate::dledger::consensus::RaftState;
use crate::dledger::view::{TICK, View};
use crate::{Epoch, MemberId, Position};

/// Ticks for which a new group waits for all its members. After that, a majority of empty stores starts,
/// because some guides start only two of three.
const WAIT_FOR_ALL_TICKS: u64 = 100;
/// Ticks that must pass without a conflicting broker before a group is created. Such a broker would connect several
/// times during that period.
const UNDISPUTED_TICKS: u64 = 7;

/// How many epochs and Raft terms a copy skips if it joins without some member. Its original may have used the next
/// ones with that member, whose log must not outrank the group's when it returns.
const SKIPPED_COUNT: u16 = 10_000;

/// The state that a member sends to one that is joining.
#[derive(Serialize, Deserialize)]
pub(super) struct JoinResponse {
    known: BTreeSet<MemberId>,
    raft: RaftState,
    fence: Epoch,
    log: Position,
}

/// Returns when the member may participate.
pub(super) async fn run(node: &Node) {
    let (has_joined, had_master, is_copy) =
        node.shared.persister.with(|saved| (!saved.known.is_empty(), saved.election.is_some(), saved.is_copy));
    let has_lost_fence = had_master && node.host.replica().fence == 0;
    if has_joined && !has_lost_fence && !is_copy {
        return;
    }

    // The recorded departures may be out of date: this member may have admitted those members again since.
    node.shared.persister.with(|saved| saved.departures.clear());
    node.shared.change(|view| {
        view.me.departures.clear();
        view.is_copy = is_copy && has_joined;
    });

    let (present, responses) = query_group(node).await;
    if is_foreign(node, &present, &responses) {
        node.shared.change(|view| view.has_foreign_log = true);
        return std::future::pending().await;
    }

    // A restored store may remember a limit that its original has exceeded since. The mark removes that limit.
    if !node.host.replica().is_filling || node.host.acknowledged_max().is_some() {
        node.retry_write(&|| node.host.mark_filling()).await;
    }
    node.shared.change(|view| view.is_new = !has_joined);
    adopt_promises(node, present, responses).await;
}

/// Waits until enough members have responded. Returns those members and their responses.
async fn query_group(node: &Node) -> (BTreeSet<MemberId>, Vec<JoinResponse>) {
    loop {
        let present = node.shared.view.find(|view| present(node, view)).await;
        if let Some(responses) = gather(node, &present).await {
            return (present, responses);
        }

        // Retry after the timeout, or as soon as a member connects or disconnects.
        let _ = timeout(5 * TICK, node.shared.view.until(|view| view.linked().count() != present.len())).await;
    }
}

/// Durably adopts the highest fence, the highest vote and the longest Raft log among the responses.
async fn adopt_promises(node: &Node, present: BTreeSet<MemberId>, responses: Vec<JoinResponse>) {
    let was_forced = responses.iter().any(|join_response| !join_response.known.is_subset(&present));
    let highest = responses.iter().map(|join_response| join_response.fence).max().unwrap_or(0);
    let fence = if was_forced { highest.saturating_add(SKIPPED_COUNT.into()) } else { highest };
    if fence > 0 {
        node.fence_host(fence).await;
    }

    // Members that sent their own join request in the meantime have not been recorded yet.
    let met: Vec<_> = node.shared.view.read(|view| view.met().collect());
    node.shared.persister.with(|saved| {
        saved.is_copy = false;
        saved.known.extend(present.into_iter().chain(met));
        for response in responses {
            saved.raft.merge(response.raft);
        }
        if was_forced {
            saved.raft.skip_terms(SKIPPED_COUNT.into(), node.group().me);
        }
    });
    node.shared.persister.save().await;
}

/// Whether this log continues the running master's epoch beyond that master's own log. Such a log comes from another
/// group, but would win the next election. A log of a later epoch cannot win: its member may not begin the epoch of its
/// own fence.
fn is_foreign(node: &Node, present: &BTreeSet<MemberId>, responses: &[JoinResponse]) -> bool {
    let own = node.host.replica().log;
    let master = node.shared.view.read(|view| Some(view.master().filter(|it| it.epoch() == own.epoch)?.process.id));

    let mut others = present.iter().filter(|id| **id != node.group().me).zip(responses);
    others.any(|(id, JoinResponse { log, .. })| Some(*id) == master && log.epoch == own.epoch && log.end < own.end)
}

/// Records that a member has joined.
pub(super) async fn respond(node: &Node, from: MemberId) -> JoinResponse {
    let is_new_member = node.shared.persister.with(|saved| {
        // An empty set means that this member has not joined yet, so it must stay empty.
        if saved.known.is_empty() {
            return false;
        }
        saved.known.insert(from)
    });
    if is_new_member {
        node.shared.persister.save().await;
    }
    join_response(node)
}

fn join_response(node: &Node) -> JoinResponse {
    let (known, raft) = node.shared.persister.with(|saved| (saved.known.clone(), saved.raft.clone()));
    JoinResponse { known, raft, fence: node.shared.view.read(|view| view.me.fence), log: node.host.replica().log }
}

/// Why a majority does not create a group without the missing members, for the operator.
pub(super) fn why_waiting(view: &View, missing: &str) -> String {
    if has_data(view) {
        format!("a new group with existing messages or topics needs all its members; start or reconnect {missing}")
    } else if view.is_anyone_starting() {
        format!("a member accepts connections but does not respond, as during recovery; waiting for {missing}")
    } else {
        format!(
            "a new group waits {:?} for {missing}, and then starts with an empty log; a member that has messages must be \
             started first",
            TICK * WAIT_FOR_ALL_TICKS as u32
        )
    }
}

fn is_forced(view: &View) -> bool {
    view.is_waiting_copy() && view.me.forces_election
}

fn has_data(view: &View) -> bool {
    view.linked().any(|status| status.has_data)
}

/// The connected members, if they may be enough to join.
fn present(node: &Node, view: &View) -> Option<BTreeSet<MemberId>> {
    let present: BTreeSet<_> = view.linked().map(|status| status.process.id).collect_tree();
    if present.len() < node.group().majority() {
        return None;
    }
    let are_met_present = view.met().all(|id| present.contains(&id));
    if !are_met_present && !is_forced(view) {
        return None;
    }

    let group_exists = view.voters().next().is_some();
    if !group_exists && !may_create_group(node, view, present.len()) {
        return None;
    }
    Some(present)
}

fn may_create_group(node: &Node, view: &View, present_count: usize) -> bool {
    let is_undisputed = view.ticks >= view.disputed_at.unwrap_or(0) + UNDISPUTED_TICKS;
    let are_all_present = present_count == node.group().peers.len();
    let has_waited = view.ticks >= WAIT_FOR_ALL_TICKS && !view.is_anyone_starting();
    is_undisputed && (are_all_present || has_waited)
}

/// The responses of all present members in their order, with this one's last. `None` if they show that an absent member
/// must be queried too.
async fn gather(node: &Node, present: &BTreeSet<MemberId>) -> Option<Vec<JoinResponse>> {
    let others = present.iter().filter(|id| **id != node.group().me);
    let requests: Vec<_> = others.map(|id| node.shared.request::<JoinResponse>(*id, Call::Join)).collect();
    let mut responses = timeout(IDLE_MAX, try_join_all(requests)).await.ok()?.ok()?;
    responses.push(join_response(node));
    if present.len() == node.group().peers.len() || node.shared.view.read(is_forced) {
        return Some(responses);
    }

    // When existing stores are migrated into a new group, wait for every member: an absent one may have more data.
    let is_new_group = responses.iter().all(|response| response.known.is_empty());
    let has_log = responses.iter().any(|response| response.log != Position::default());
    if is_new_group && (has_log || node.shared.view.read(has_data)) {
        return None;
    }

    let are_known_present = responses.iter().all(|response| response.known.is_subset(present));
    if !are_known_present {
        return None;
    }
    Some(responses)
}
