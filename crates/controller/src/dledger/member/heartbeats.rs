//! Failure detection. A member fetches every other member's heartbeats from that member's configured address, so only
//! the process at that address counts as the member. A killed member is detected at once: its connection closes and the
//! next is refused.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use raptormq_config::backoff::Backoff;
use tokio::time::{Instant, sleep, timeout};

use super::calls::DIAL_TIMEOUT;
use super::{Node, join};
use crate::dledger::peer::hello::{Purpose, Rejection};
use crate::dledger::peer::{read_frame, write_frame};
use crate::dledger::view::{Status, TICK, View};
use crate::{Connection, Group, Peer};

/// The delay before a reconnect.
const BACKOFF: Backoff = Backoff { min: Duration::from_millis(2), max: Duration::from_millis(250) };
/// After this long without data the member reconnects, because TCP's retransmissions back off exponentially.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// Ticks after which a lasting problem is logged.
const PROBLEM_TICKS: u32 = 50;

/// Advances the view's clock, and logs the reason when the group stays without a master.
pub(super) async fn tick(node: &Node) {
    let mut problem_ticks = 0;
    loop {
        node.refresh(View::tick);
        node.shared.beat.notify_waiters();

        match node.shared.view.read(|view| problem(node.group(), view)) {
            None => problem_ticks = 0,
            Some(line) if problem_ticks == PROBLEM_TICKS => {
                node.warn(line);
                problem_ticks = 0;
            }
            Some(_) => problem_ticks += 1,
        }
        sleep(TICK).await;
    }
}

/// Why this member does not join its group, or why the group has no master.
pub(super) fn problem(group: &Group, view: &View) -> Option<String> {
    if view.has_duplicate_id() {
        let me = group.name_of(group.me);
        return Some(format!(
            "another broker runs with dLegerSelfId={me}, so this one does not join the group; give each a unique id"
        ));
    }
    if view.has_foreign_log || view.has_foreign_master() {
        return Some(format!(
            "the group {} was created without this broker's log, so this broker does not join it; run `raptormq \
             replicas resume` to copy the group's log, or keep this one: stop all members, and empty the other stores",
            group.name
        ));
    }
    if view.me.has_joined && !view.me.wants_election && view.master().is_some_and(|master| master.has_majority) {
        return None;
    }

    Some(format!("no master is available in the group {}: {}", group.name, why_no_master(group, view)))
}

fn why_no_master(group: &Group, view: &View) -> String {
    let missing = group.names(|id| view.link(id).is_none());
    let filling = group.names(|id| view.link(id).is_some_and(|status| status.is_filling || !status.has_joined));
    let crashed = group.names(|id| view.link(id).is_some_and(|status| status.has_crashed));

    if let Some(ahead) = view.member_ahead_of_group() {
        format!(
            "{} has a longer log from outside the group; to keep its messages, stop the other members and empty their \
             stores, or else stop it and move its store away",
            group.name_of(ahead)
        )
    } else if missing.is_empty() {
        "all members are connected, but no election completes; check their logs and disks".to_owned()
    } else if view.linked().count() < group.majority() {
        format!("it needs {} of {} members; start or reconnect {missing}", group.majority(), group.peers.len())
    } else if view.is_waiting_copy() {
        format!(
            "this broker's store is a copy, and may be out of date; start or reconnect {missing}. If its source has not \
             run since it was copied, run `raptormq replicas resume`"
        )
    } else if view.voters().next().is_none() && view.me.election.is_none() {
        join::why_waiting(view, &missing)
    } else if filling.is_empty() && crashed.is_empty() {
        format!("start or reconnect {missing}")
    } else if filling.is_empty() {
        format!(
            "a crash of the machine may have cost {crashed} the last messages; start or reconnect {missing}, with an empty \
             store if its own is lost. To continue without them, run `raptormq replicas resume`"
        )
    } else {
        format!(
            "a new, copied, emptied or damaged store ({filling}) counts only when all members are connected; start or reconnect \
             {missing}"
        )
    }
}

/// Sends this member's heartbeats over a connection.
pub(super) async fn send(node: &Node, mut connection: Box<dyn Connection>) -> io::Result<()> {
    node.greeted.notify_waiters();
    let mut sent = None;
    loop {
        let beat = node.shared.beat.notified();
        let changed =
            node.shared.view.read(|view| if sent.as_ref() == Some(&view.me) { None } else { Some(view.me.clone()) });
        // An empty frame says that the status is unchanged.
        let frame = match changed {
            Some(status) => serde_json::to_vec(sent.insert(status))?,
            None => Vec::new(),
        };

        timeout(DIAL_TIMEOUT, write_frame(&mut connection, &frame)).await??;
        beat.await;
    }
}

/// Receives a member's heartbeats, and reconnects whenever needed.
pub(super) async fn listen(node: &Node, peer: &Peer) {
    let mut backoff = BACKOFF.min;
    let mut foreign_count = 0_u64;
    loop {
        let began = Instant::now();
        let greeted = node.greeted.notified();
        let Err(end) = receive(node, peer).await;

        foreign_count = if matches!(end, Rejection::Foreign) { foreign_count + 1 } else { 0 };
        if !matches!(&end, Rejection::Io(error) if error.kind() == io::ErrorKind::TimedOut) {
            node.shared.change(|view| view.set_starting(peer.id, false));
        }

        match end {
            Rejection::Io(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                node.shared.change(|view| view.lost(peer.id));
            }
            Rejection::Io(error) => tracing::debug!(member = peer.name, %error, "no heartbeats"),
            // A dying member also closes connections without a hello, so only repeated failures count.
            Rejection::Foreign if foreign_count < 10 => {}
            rejection => {
                reject(node, &format!("{} at {}", peer.name, peer.address), &rejection);
                sleep(BACKOFF.max).await;
            }
        }

        backoff = if began.elapsed() > BACKOFF.max { BACKOFF.min } else { BACKOFF.after(backoff) };
        // An incoming connection ends the delay early.
        let _ = timeout(backoff, greeted).await;
    }
}

/// Logs why a peer is rejected.
pub(super) fn reject(node: &Node, who: &str, rejection: &Rejection) {
    if matches!(rejection, Rejection::Differs { .. } | Rejection::OtherHistory) {
        node.shared.change(|view| view.disputed_at = Some(view.ticks));
    }
    node.warn(format!("{who} was rejected as a member: {rejection}"));
}

async fn receive(node: &Node, peer: &Peer) -> Result<Infallible, Rejection> {
    let mut connection = node.shared.dial(peer.id, Purpose::Heartbeats).await?;
    if node.shared.tls.get().is_some() {
        tracing::info!(member = peer.name, tls = connection.is_encrypted(), "connected to a member");
    }

    loop {
        let frame = timeout(SILENCE_MAX, read_frame(&mut connection)).await.map_err(io::Error::from)??;
        let status = if frame.is_empty() { None } else { Some(check(node, peer, &frame)?) };

        let has_changed = node.shared.view.change_quietly(|view| view.heard(peer.id, status));
        if has_changed {
            node.shared.change(|_| {});
        }
    }
}

/// Parses a status, and checks that it comes from this peer and from this group.
fn check(node: &Node, peer: &Peer, frame: &[u8]) -> Result<Status, Rejection> {
    let status: Status = serde_json::from_slice(frame).map_err(|_| Rejection::Foreign)?;
    if status.process.id != peer.id {
        return Err(Rejection::Foreign);
    }

    if let Some(theirs) = status.election
        && let Some(ours) = node.shared.view.read(|view| view.me.election)
        && theirs.history != ours.history
    {
        node.shared.change(|view| {
            view.lost(peer.id);
            if status.has_majority && status.served == theirs.epoch {
                view.foreign_master_at = Some(view.ticks);
            }
        });
        return Err(Rejection::OtherHistory);
    }
    Ok(status)
}
