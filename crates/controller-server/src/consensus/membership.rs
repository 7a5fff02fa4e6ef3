//! Founding the group, and changing its members.
//!
//! Operators add and remove *names*; a blank controller is also added if its configured list equals the leader's. The
//! leader keeps each name's node current: when a controller of that name responds with another node id, it becomes a
//! learner, and after it has caught up it takes the old node's vote.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::{ChangeMembers, LogIdOptionExt as _};
use raptormq_config::TERMINAL;
use raptormq_protocol::collections::CollectTree;
use tokio::time::{sleep, timeout};

use super::leadership::Situation;
use super::peers::{Contact, Progress, Status};
use super::{Consensus, NodeId};
use crate::policy::list;
use crate::roster::{Kind, PEERS_MAX, Peer, Roster};
use crate::state::Command;

/// How long a majority of blank controllers waits for the rest, which may have data.
const FOUNDING_DELAY: Duration = Duration::from_secs(2);
/// How long even a complete set of blank controllers waits for a call from a group that has grown beyond their list.
const CLAIM_DELAY: Duration = Duration::from_millis(800);
/// The timeout for committing one change, and for a new controller to catch up.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay after a step that failed.
const RETRY_DELAY: Duration = Duration::from_millis(200);

type Change = ChangeMembers<NodeId, Peer>;

/// An id above those that stand for absent founders, and below 2^53, which JSON tools read exactly.
pub(super) fn new_node_id(seed: u64) -> NodeId {
    seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 12 | 1 << 52
}

impl Consensus {
    /// Founds the group if this blank controller is the first of a blank majority, and nobody is known to have data.
    ///
    /// Two founders that do not see each other do no harm: their memberships have the same names, so their majorities
    /// share a controller, and that has only one vote and one log. A smaller group that none of the founders has ever
    /// reached cannot be told from an absent founder; it makes way when it returns ([`super::peers::Peers::rival`]).
    pub(super) async fn found_group(&self, situation: &Situation, waited: Duration) {
        let roster = self.roster();
        let names = roster.names();
        let founders: Vec<&Status> = situation.statuses().filter(|other| other.configured == names).collect();
        let (count, total) = (founders.len() + 1, roster.peers.len());
        let is_enough = count > total / 2 && waited >= if count == total { CLAIM_DELAY } else { FOUNDING_DELAY };
        let is_first = founders.iter().all(|other| other.peer.name > roster.me.name);
        if !is_enough || !is_first || self.peers.is_claimed() || !self.peers.with_data().is_empty() {
            return;
        }
        let node = |(absent_id, peer): (NodeId, &Peer)| match founders.iter().find(|other| other.peer.name == peer.name)
        {
            Some(other) => (other.node_id, other.peer.clone()),
            None if peer.name == roster.me.name => (situation.node_id, peer.clone()),
            None => (absent_id, peer.clone()),
        };
        let nodes: BTreeMap<NodeId, Peer> = (1..).zip(&roster.peers).map(node).collect_tree();
        // It fails if another founder's call came first.
        if let Ok(Ok(())) = timeout(CHANGE_TIMEOUT, self.raft.initialize(nodes)).await {
            tracing::info!(members = list(names), "founded a new group of controllers");
        }
    }

    /// As the leader, brings the membership in line with the controllers that respond, until the future is dropped.
    pub(super) async fn reconcile_members(&self) {
        let (mut standing, mut contacts) = (self.standing(), self.peers.contacts());
        let mut warned_of = None;
        loop {
            let now = standing.borrow_and_update().clone();
            if now.is_member {
                self.warn_of_stale_list(&now.members, &mut warned_of);
            }
            match if now.is_leader { self.reconcile_once().await } else { Ok(false) } {
                Ok(true) => tokio::task::yield_now().await,
                Ok(false) => tokio::select! {
                    biased;
                    _ = standing.changed() => {}
                    _ = contacts.changed() => {}
                },
                Err(error) => {
                    tracing::debug!(error, "cannot change the group of controllers");
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    /// Adds a controller that is running, and waits until it votes.
    pub(crate) async fn add_member(&self, peer: Peer) -> Result<(), String> {
        peer.check()?;
        let Peer { name, peer_address, .. } = &peer;
        if *name == self.roster().me.name {
            return if peer == self.roster().me { Ok(()) } else { Err(format!("{name} is the leader's id")) };
        }
        let status = match self.peers.contact(name, peer_address, None, CHANGE_TIMEOUT / 2).await {
            Ok(Contact::Reached { status, .. }) => status,
            Ok(Contact::Rejected { reason, .. }) => return Err(reason),
            Err(error) => {
                return Err(format!(
                    "the controller {name} at {peer_address} does not respond; start it first ({error})"
                ));
            }
        };
        if status.peer != peer {
            let key = self.roster().kind.address_key();
            return Err(format!(
                "the controller {name} has the address {} in its {key}; use that",
                status.peer.address
            ));
        }
        {
            let _changing = self.changing.lock().await;
            let situation = self.situation();
            if situation.status(name).is_some_and(|other| other.node_id != status.node_id) {
                return Err(format!("another controller with the id {name} is running; stop it first"));
            }
            if situation.members().nodes().count() >= PEERS_MAX {
                return Err(format!("a group has at most {PEERS_MAX} controllers"));
            }
            self.change(ChangeMembers::AddNodes([(status.node_id, peer.clone())].into())).await?;
        }
        let is_voter = |raft: &openraft::RaftMetrics<super::Types>| {
            raft.committed_membership_config.get_joint_config().iter().all(|voters| voters.contains(&status.node_id))
        };
        let caught_up = self.raft.wait(Some(CHANGE_TIMEOUT)).metrics(is_voter, "a new voter").await;
        caught_up
            .map(drop)
            .map_err(|_| format!("{name} was added, but has not caught up yet; it will vote when it has"))
    }

    /// Removes a controller, unless the others would have no majority.
    pub(crate) async fn remove_member(&self, name: &str) -> Result<(), String> {
        let _changing = self.changing.lock().await;
        let situation = self.situation();
        let members = situation.members();
        let ids: BTreeSet<NodeId> =
            members.nodes().filter(|(_, peer)| peer.name == name).map(|(id, _)| *id).collect_tree();
        if ids.is_empty() {
            let names: BTreeSet<&String> = members.nodes().map(|(_, peer)| &peer.name).collect_tree();
            return Err(format!("there is no controller {name:?}; the group has {}", list(names)));
        }
        let staying: BTreeSet<NodeId> = members.voter_ids().filter(|id| !ids.contains(id)).collect_tree();
        let is_up = |id: &&NodeId| **id == situation.node_id || situation.statuses().any(|other| other.node_id == **id);
        if staying.iter().filter(is_up).count() <= staying.len() / 2 {
            return Err(format!(
                "without {name} no majority of the controllers would be running; add or start one first"
            ));
        }
        let learners: BTreeSet<NodeId> = members.non_write_voter_ids().filter(|id| ids.contains(id)).collect_tree();
        if !learners.is_empty() {
            self.change(ChangeMembers::RemoveNodes(learners)).await?;
        }
        self.change(ChangeMembers::ReplaceAllVoters(staying)).await?;
        tracing::info!(controller = name, "removed a controller from the group");
        Ok(())
    }

    /// Why this controller cannot take part, if only an operator can change that.
    pub(super) fn problem(&self, situation: &Situation, own: &Progress) -> Option<String> {
        let roster = self.roster();
        let (name, key, directory) = (&roster.me.name, roster.kind.peers_key(), roster.directory.display());
        if let Some(rival) = self.peers.rival() {
            return Some(format!(
                "the controller {rival} leads a new group, founded while this controller was out of contact, so this \
                 one decides nothing; to join that group, stop this controller, delete {directory}, start it with the \
                 same {key} as {rival}, and list all controllers in the brokers' controllerAddr"
            ));
        }
        if let Some(leader) = situation.leader() {
            let Progress { members, reached, .. } = &leader.progress;
            let namesakes: Vec<&NodeId> =
                members.iter().filter(|(_, member)| *member == name).map(|(id, _)| id).collect();
            // The leader is about to add a blank controller with its own list, or to replace an unreachable node.
            if namesakes.is_empty() && (own.last_log_id.is_some() || leader.configured != roster.names()) {
                return Some(format!(
                    "this controller is not a member of its group, which has {}; to add it, run `raptormq controllers \
                     add` with the id {name}",
                    list(members.values().collect_tree::<BTreeSet<_>>())
                ));
            }
            let has_twin = namesakes
                .into_iter()
                .any(|id| *id != situation.node_id && (*id == leader.node_id || reached.contains(id)));
            return has_twin
                .then(|| format!("another controller with the id {name} is in the group; stop one, or correct {key}"));
        }
        if let Some(reason) = situation.contacts.values().find_map(Contact::rejection).filter(|_| !own.has_leader) {
            return Some(reason.clone());
        }
        if own.last_log_id.is_none() {
            let with_data = self.peers.with_data();
            if !with_data.is_empty() && with_data.iter().all(|other| !situation.contacts.contains_key(other)) {
                return Some(format!(
                    "this controller has no data, and waits for {}, whose data may be that of a group; if that is \
                     lost, restart all controllers to begin a new group",
                    list(with_data)
                ));
            }
            let other = situation.statuses().find(|other| other.configured != roster.names())?;
            return Some(format!(
                "{key} names {} here, but {} at the controller {}; use the same list on all",
                list(roster.names()),
                list(other.configured.iter().map(|name| name.escape_debug())),
                other.peer.name
            ));
        }
        let members = situation.members();
        let names: BTreeSet<String> = members.nodes().map(|(_, peer)| peer.name.clone()).collect_tree();
        if !own.has_leader && !names.is_subset(&roster.names()) && !situation.has_majority(|_| true) {
            return Some(format!(
                "the data in {directory} is of a group with the controllers {}, of which no majority is running, but \
                 {key} names {}; start those, or to begin a new group, delete that directory",
                list(names),
                list(roster.names())
            ));
        }
        let is_wiped = |id: &NodeId| {
            let other = members.get_node(id).and_then(|peer| situation.status(&peer.name));
            other.is_some_and(|other| other.node_id != *id)
        };
        let wiped: Vec<NodeId> = members.voter_ids().filter(is_wiped).collect();
        if own.has_leader || wiped.is_empty() || situation.has_majority(|_| true) {
            return None;
        }
        let blank = list(wiped.iter().filter_map(|id| members.get_node(id)).map(|peer| &peer.name));
        let remedy = format!(
            "stop all controllers, delete the data of each (this one's is in {directory}), and start them: they \
             rebuild their state from the running brokers"
        );
        Some(if 2 * wiped.len() >= members.voter_ids().count() {
            format!(
                "the controllers {blank} have lost their data, so the group can never have a majority again; {remedy}"
            )
        } else {
            let absent = names.iter().filter(|other| *other != name && situation.status(other).is_none());
            format!(
                "{blank} has no data of this group, and cannot vote before the group has had a leader; start {}, or if \
                 that data is lost too, {remedy}",
                list(absent)
            )
        })
    }

    /// Commits the next change that is needed, and returns whether there was one.
    async fn reconcile_once(&self) -> Result<bool, String> {
        if self.read(|state| state.group_id.is_none()) {
            return self.propose(Command::Found(self.storage.node_id())).await.map(|_| true);
        }
        let _changing = self.changing.lock().await;
        let Some((change, description)) = next_change(&self.situation(), self.roster()) else { return Ok(false) };
        self.change(change).await?;
        tracing::info!("{description}");
        Ok(true)
    }

    async fn change(&self, change: Change) -> Result<(), String> {
        let committed = match timeout(CHANGE_TIMEOUT, self.raft.change_membership(change, false)).await {
            Ok(Ok(response)) => response.log_id.index,
            Ok(Err(error)) => return Err(format!("the change was interrupted, and may be repeated: {error}")),
            Err(_) => return Err(format!("no majority of the controllers has responded within {CHANGE_TIMEOUT:?}")),
        };
        // The next change is chosen from Raft's metrics, which lag.
        let wait = self.raft.wait(Some(CHANGE_TIMEOUT));
        wait.applied_index_at_least(Some(committed), "a change").await.map(drop).map_err(|error| error.to_string())
    }

    fn warn_of_stale_list(&self, members: &[Peer], warned_of: &mut Option<BTreeSet<String>>) {
        let (roster, names) =
            (self.roster(), members.iter().map(|peer| peer.name.clone()).collect_tree::<BTreeSet<_>>());
        if names != roster.names() && warned_of.as_ref() != Some(&names) {
            let also = if roster.kind == Kind::JRaft { " and jRaftControllerRPCAddr" } else { "" };
            tracing::warn!(
                target: TERMINAL,
                "the group of controllers has the members {}, but {} names {}; update that key{also}, or change the \
                 group with `raptormq controllers add` or `remove`",
                list(&names),
                roster.kind.peers_key(),
                list(roster.names())
            );
            *warned_of = Some(names);
        }
    }
}

/// The next step towards a membership of the nodes that respond, and a line for the log.
fn next_change(situation: &Situation, roster: &Roster) -> Option<(Change, String)> {
    let (members, me) = (situation.members(), &roster.me);
    if members.get_joint_config().len() > 1 {
        return Some((ChangeMembers::AddVoterIds(BTreeSet::new()), "completed a change of the controllers".to_owned()));
    }
    let moved = |id: NodeId, peer: &Peer| {
        let description = format!("the controller {} has moved to {}", peer.name, peer.address);
        Some((ChangeMembers::SetNodes([(id, peer.clone())].into()), description))
    };
    if members.get_node(&situation.node_id).is_some_and(|stored| stored != me) {
        return moved(situation.node_id, me);
    }
    let is_newcomer = |other: &&Status| {
        let is_member = members.nodes().any(|(_, peer)| peer.name == other.peer.name);
        !is_member && other.progress.last_log_id.is_none() && other.configured == roster.names()
    };
    if let Some(other) = situation.statuses().find(is_newcomer).filter(|_| members.nodes().count() < PEERS_MAX) {
        let change = ChangeMembers::AddNodes([(other.node_id, other.peer.clone())].into());
        return Some((change, format!("the controller {} is new, and is catching up", other.peer.name)));
    }
    members.nodes().find_map(|(&id, stored)| {
        let (name, other) = (&stored.name, situation.status(&stored.name)?);
        let is_learner = members.non_write_voter_ids().any(|learner| learner == id);
        if other.node_id != id && is_learner {
            return Some((
                ChangeMembers::RemoveNodes([id].into()),
                format!("the controller {name} has new data again"),
            ));
        }
        if members.get_node(&other.node_id).is_none() {
            let change = ChangeMembers::AddNodes([(other.node_id, other.peer.clone())].into());
            return Some((change, format!("the controller {name} has no data of this group, and is catching up")));
        }
        if other.node_id == id && other.peer != *stored {
            return moved(id, &other.peer);
        }
        let has_caught_up = other.progress.applied >= situation.raft.membership_config.log_id().index();
        (is_learner && has_caught_up).then(|| {
            let others =
                members.voter_ids().filter(|voter| members.get_node(voter).is_some_and(|peer| peer.name != *name));
            (
                ChangeMembers::ReplaceAllVoters(others.chain([id]).collect_tree()),
                format!("the controller {name} now votes"),
            )
        })
    })
}
