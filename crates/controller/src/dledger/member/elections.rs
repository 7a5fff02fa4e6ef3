//! Runs elections: fences a majority, chooses among the fenced members, and commits the choice.
//!
//! Any member may run an election, and several may do so concurrently. The best-ranked member starts immediately, and
//! the others after a timeout. That timeout doubles with each failure, so a group converges however slow it is.

use std::io;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use raptormq_config::backoff::Backoff;
use tokio::time::{sleep, timeout};

use super::Node;
use super::calls::Call;
use crate::dledger::consensus::Consensus;
use crate::dledger::election::{Ballot, Election, Process, choose, choose_after_crashes, choose_longest};
use crate::dledger::view::{Status, TICK, View};
use crate::{Epoch, MemberId, Position};

/// The time that a member gets for an election.
const ROUND_TIMEOUT: Backoff = Backoff { min: Duration::from_millis(500), max: Duration::from_secs(30) };
/// How long to wait for more ballots once there is a good candidate.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(20);
/// Ticks after its start for which a member waits for all the others, if the machines of a majority have crashed.
const CRASH_WAIT_TICKS: u64 = 100;

pub(super) async fn run(node: &Node, consensus: &dyn Consensus) {
    let shared = &node.shared;
    let mut round_timeout = ROUND_TIMEOUT.min;
    let mut last_epoch = 0;
    loop {
        let (epoch, voters) = shared.view.read(|view| (view.me.epoch(), voters(view)));
        let is_same = |view: &View| view.me.epoch() == epoch && self::voters(view) == voters;
        if epoch != last_epoch {
            round_timeout = ROUND_TIMEOUT.min;
            last_epoch = epoch;
        }

        shared.view.run_while(is_same, run_round(node, consensus, &mut round_timeout)).await;

        // An attempt that was given up may have been committed all the same.
        let committed = shared.persister.with(|saved| saved.raft.election());
        node.refresh(|view| {
            view.me.holds_election = false;
            view.learn(committed);
        });
    }
}

/// Waits for a vacancy and for this member's turn, and holds one election. A failure raises `round_timeout`.
async fn run_round(node: &Node, consensus: &dyn Consensus, round_timeout: &mut Duration) {
    let shared = &node.shared;
    shared.view.run_while(|view| view.vacancy().is_none(), prepare(node, consensus)).await;

    // This member starts after the timeout, or as soon as it ranks first.
    let rank = shared.view.read(View::rank);
    let _ = timeout(*round_timeout * rank, shared.view.until(|view| view.rank() == 0)).await;

    let epoch = match shared.view.read(View::vacancy) {
        Some(epoch) if can_succeed(node) => epoch,
        _ => {
            sleep(TICK).await;
            return;
        }
    };

    shared.change(|view| view.me.holds_election = true);
    let held = timeout(*round_timeout * 2, hold(node, consensus, epoch)).await;
    if let Err(error) = held.map_err(io::Error::from).flatten() {
        tracing::info!(epoch, %error, "election failed; retrying");
        *round_timeout = ROUND_TIMEOUT.after(*round_timeout);
        sleep(*round_timeout / 50).await;
    }
}

fn voters(view: &View) -> Vec<Process> {
    view.voters().map(|status| status.process).collect()
}

/// In a healthy group, the member that would run the next election becomes Raft leader in advance, which saves most of
/// that election's writes. Never returns.
async fn prepare(node: &Node, consensus: &dyn Consensus) {
    sleep(3 * TICK).await;
    if node.shared.view.read(|view| view.rank() == 0 && view.me.has_majority && !view.me.wants_election) {
        // On failure, the election tries again.
        let _ = consensus.lead().await;
    }
    std::future::pending().await
}

/// Whether the connected members could elect anyone. If not, fencing them would only depose a master that may be alive.
fn can_succeed(node: &Node) -> bool {
    let own = node.ballot();
    let ballots: Vec<_> =
        node.shared.view.read(|view| view.voters().map(|status| expected_ballot(status, &own)).collect());
    winner(node, &ballots).is_ok()
}

/// The most favorable ballot that a member with this status could send.
fn expected_ballot(status: &Status, own: &Ballot) -> Ballot {
    Ballot {
        process: status.process,
        is_filling: status.is_filling || status.has_crashed,
        has_crashed: status.has_crashed,
        is_unverified: false,
        // Heartbeats do not say where the logs end.
        log: Position { epoch: Epoch::MAX, end: 0 },
        acknowledged_max: status.knows_acknowledged_max.then_some(Position::default()),
        departures: status.departures.clone(),
        ..own.clone()
    }
}

/// The best member that has every acknowledged message. This is only a guess until this member is the Raft leader,
/// because the member may not know of the last election before that.
fn safe_choice<'a>(node: &Node, ballots: &'a [Ballot]) -> Option<&'a Ballot> {
    let applied = node.shared.persister.with(|saved| saved.raft.election()).map_or(0, |election| election.epoch);
    let learned = node.shared.view.read(|view| view.me.epoch());
    choose(node.group(), ballots, applied.max(learned))
}

/// The choice at an operator's request, or after crashes of a majority once the other members have had time to return
/// with a longer log.
fn last_resort<'a>(node: &Node, ballots: &'a [Ballot]) -> Option<&'a Ballot> {
    if node.shared.view.read(|view| view.voters().any(|it| it.forces_election)) {
        return choose_longest(node.group(), ballots);
    }

    let has_waited = node.shared.view.read(|view| view.ticks >= CRASH_WAIT_TICKS && !view.is_anyone_starting());
    if !has_waited {
        return None;
    }
    choose_after_crashes(node.group(), ballots)
}

async fn hold(node: &Node, consensus: &dyn Consensus, epoch: Epoch) -> io::Result<()> {
    // The fence is raised before any request is sent, so that a member that responds and is then emptied learns of this
    // fence again.
    node.shared.change(|view| view.me.fence = view.me.fence.max(epoch));
    let (ballots, ()) = tokio::try_join!(biased; fence_voters(node, epoch), consensus.lead())?;

    // A leader that has been replaced may choose wrongly, but cannot commit that.
    let master = winner(node, &ballots)?;
    let group = node.group();
    let logs: Vec<_> = ballots.iter().map(|it| (group.name_of(it.process.id), it.log.epoch, it.log.end)).collect();
    tracing::info!(epoch, master = group.name_of(master.id), ?logs, "proposing a master");

    let proposal = Election { epoch, master, history: master.boot };
    let committed = consensus.propose(proposal).await?;
    node.refresh(|view| view.learn(committed));
    Ok(())
}

/// Returns ballots among which there seems to be a winner.
async fn fence_voters(node: &Node, epoch: Epoch) -> io::Result<Vec<Ballot>> {
    let mut requests: FuturesUnordered<_> =
        node.shared.view.read(voters).iter().map(|it| fence(node, it.id, epoch)).collect();
    let mut ballots = Vec::new();
    loop {
        let wait = match safe_choice(node, &ballots) {
            None if last_resort(node, &ballots).is_some() => ROUND_TIMEOUT.min,
            None => ROUND_TIMEOUT.max,
            Some(best) if best.is_fit() && !awaits_preferred(node, &ballots) => STRAGGLER_TIMEOUT,
            Some(_) => ROUND_TIMEOUT.min / 2,
        };
        let Ok(Some(response)) = timeout(wait, requests.next()).await else { break };
        if let Some(ballot) = response {
            ballots.push(ballot);
        }
    }

    winner(node, &ballots)?;
    Ok(ballots)
}

fn winner(node: &Node, ballots: &[Ballot]) -> io::Result<Process> {
    let best = safe_choice(node, ballots).or_else(|| last_resort(node, ballots));
    best.map(|ballot| ballot.process).ok_or_else(|| io::Error::other("too few members could be fenced"))
}

fn awaits_preferred(node: &Node, ballots: &[Ballot]) -> bool {
    let is_present =
        node.shared.view.read(|view| view.voters().any(|status| status.is_preferred && status.is_willing()));
    is_present && !ballots.iter().any(|ballot| ballot.is_preferred)
}

async fn fence(node: &Node, id: MemberId, epoch: Epoch) -> Option<Ballot> {
    if id == node.group().me {
        return Some(node.fence(epoch).await);
    }

    let ballot: Ballot = node.shared.request(id, Call::Fence(epoch)).await.ok()?;
    if ballot.process.id != id {
        return None;
    }
    Some(ballot)
}
