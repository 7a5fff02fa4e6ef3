//! The rule for choosing a master, and the state that Raft replicates.
//!
//! A send is acknowledged when a majority has it, and two majorities share a member. So once a majority is fenced, and
//! acknowledges nothing more to the old master, a log that is at least as complete as each of theirs has every
//! acknowledged message. Raft adds that an epoch gets one master only.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::missing::Missing;
use crate::{Epoch, Group, MemberId, Position};

/// One run of a member. What it reported about its log may no longer be true after a restart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Process {
    pub id: MemberId,
    /// A random number, chosen at startup.
    pub boot: u64,
}

/// The outcome of an election: the only Raft command. The latest election is the whole state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Election {
    pub epoch: Epoch,
    pub master: Process,
    /// Fixed by a group's first election. It distinguishes groups that were created with the same name.
    pub history: u64,
}

impl Election {
    /// The state machine: the first proposal for a higher epoch wins.
    pub(crate) fn apply_to(self, state: Option<Election>) -> Election {
        match state {
            None => self,
            Some(last) if self.epoch > last.epoch => Election { history: last.history, ..self },
            Some(last) => last,
        }
    }
}

impl fmt::Display for Election {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "member {} is master of epoch {}", self.master.id, self.epoch)
    }
}

/// For each member that has left a master: where that master's log ended then. The member has received nothing beyond
/// that in the same epoch.
pub(crate) type Departures = BTreeMap<MemberId, Position>;

/// A member's report on itself. In an election, it is taken after the member was fenced.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Ballot {
    pub process: Process,
    pub log: Position,
    /// Whether the member may lack records that it has acknowledged.
    pub is_filling: bool,
    /// Whether the member is filling only because its machine has crashed, so that it lacks at most its unflushed
    /// records.
    #[serde(default)]
    pub has_crashed: bool,
    /// Stands in for `log` while the member is filling: see [`crate::Host::acknowledged_max`].
    #[serde(default)]
    pub acknowledged_max: Option<Position>,
    /// Whether the member has joined without saved state and is still filling, so that its log may be another group's.
    #[serde(default)]
    pub is_unverified: bool,
    /// Whether the member can be master, and has not resigned in the current epoch.
    pub is_willing: bool,
    #[serde(flatten, with = "crate::missing::status")]
    pub missing: Missing,
    /// Whether the member's disk is so full that it deletes unexpired files.
    #[serde(default)]
    pub is_out_of_space: bool,
    /// See [`Member::set_unlisted`](crate::Member::set_unlisted).
    #[serde(default)]
    pub is_unlisted: bool,
    pub is_preferred: bool,
    /// The members that the sender knows to have ever joined.
    pub known: BTreeSet<MemberId>,
    /// The departures that the member has recorded as master.
    #[serde(default)]
    pub departures: Departures,
}

impl Ballot {
    /// The position beyond which this member has acknowledged nothing, if that is known.
    fn acknowledged_until(&self) -> Option<Position> {
        if self.is_filling { self.acknowledged_max } else { Some(self.log) }
    }

    /// A greater value makes a better master, regardless of where the logs end.
    fn fitness(&self) -> (bool, bool, bool) {
        (self.is_willing, !self.missing.favors_another(), !self.is_out_of_space)
    }

    /// Whether this member meets every criterion for a master, so that no other can be a better choice.
    pub(crate) fn is_fit(&self) -> bool {
        self.fitness() == (true, true, true)
    }
}

/// The best of the members that certainly have every acknowledged message. `None` if no member qualifies yet.
/// `last_epoch` is the epoch of the last election that was committed.
pub(crate) fn choose<'a>(group: &Group, ballots: &'a [Ballot], last_epoch: Epoch) -> Option<&'a Ballot> {
    // Some member of an intact majority has every acknowledged message, so no unverified log is needed then.
    let has_intact_majority = ballots.iter().filter(|ballot| !ballot.is_filling).count() >= group.majority();
    let trusted = ballots.iter().filter(|ballot| !(ballot.is_unverified && has_intact_majority));
    let candidates = trusted.filter(|ballot| has_all_acknowledged(group, ballots, ballot, last_epoch));

    candidates.max_by_key(|ballot| {
        // When no member can write, the slaves may have no space for the end of the longest log.
        let spares_copying = !ballot.is_willing && is_log_of_majority(group, ballots, ballot.log);
        (
            ballot.fitness(),
            !ballot.is_unlisted,
            spares_copying,
            ballot.log,
            ballot.is_preferred,
            Reverse(ballot.process.id),
        )
    })
}

fn has_all_acknowledged(group: &Group, ballots: &[Ballot], candidate: &Ballot, last_epoch: Epoch) -> bool {
    let covered: Vec<_> = ballots.iter().filter(|ballot| ballot.log <= candidate.log).collect();
    is_quorum(group, &covered) || covers_majority(group, ballots, candidate, last_epoch)
}

fn is_log_of_majority(group: &Group, ballots: &[Ballot], log: Position) -> bool {
    ballots.iter().filter(|ballot| ballot.log == log).count() >= group.majority()
}

/// The member with the longest log, if the machines of a majority have crashed. They may all have lost an acknowledged
/// message, so the absent members could not guarantee it either.
pub(crate) fn choose_after_crashes<'a>(group: &Group, ballots: &'a [Ballot]) -> Option<&'a Ballot> {
    let crashed_count = ballots.iter().filter(|ballot| ballot.has_crashed).count();
    if crashed_count < group.majority() {
        return None;
    }
    choose_longest(group, ballots)
}

/// The member with the longest log of a majority. An absent member may have acknowledged messages that this log lacks.
pub(crate) fn choose_longest<'a>(group: &Group, ballots: &'a [Ballot]) -> Option<&'a Ballot> {
    if ballots.len() < group.majority() {
        return None;
    }

    let candidates = ballots.iter().filter(|ballot| !ballot.is_unverified);
    candidates.max_by_key(|it| (it.log, it.fitness(), !it.is_unlisted, it.is_preferred, Reverse(it.process.id)))
}

/// Whether each acknowledged message that still exists is at one of these members. A member that is filling may have
/// lost what it acknowledged, so it counts only when every known member has responded.
fn is_quorum(group: &Group, ballots: &[&Ballot]) -> bool {
    let intact_count = ballots.iter().filter(|ballot| !ballot.is_filling).count();
    if intact_count >= group.majority() {
        return true;
    }

    let mut known = ballots.iter().flat_map(|ballot| &ballot.known);
    let have_all_responded = known.all(|id| ballots.iter().any(|ballot| ballot.process.id == *id));
    ballots.len() >= group.majority() && have_all_responded
}

/// Whether a majority has acknowledged nothing beyond the candidate's log. That may include members that are filling,
/// and absent ones whose departure the last master has recorded.
fn covers_majority(group: &Group, ballots: &[Ballot], candidate: &Ballot, last_epoch: Epoch) -> bool {
    if candidate.is_unverified || ballots.len() < group.majority() {
        return false;
    }

    let mut covered_count = 0;
    for peer in &group.peers {
        let reported = ballots.iter().filter(|it| it.process.id == peer.id).filter_map(Ballot::acknowledged_until);
        let departures = ballots.iter().filter_map(|it| it.departures.get(&peer.id).copied());
        let recorded = departures.filter(|log| log.epoch >= last_epoch);
        if reported.chain(recorded).any(|log| log <= candidate.log) {
            covered_count += 1;
        }
    }
    covered_count >= group.majority()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ballot(id: MemberId, epoch: Epoch, end: i64) -> Ballot {
        let process = Process { id, boot: 0 };
        let log = Position { epoch, end };
        Ballot {
            process,
            log,
            is_filling: epoch == 0,
            has_crashed: false,
            acknowledged_max: None,
            is_unverified: false,
            is_willing: true,
            missing: Missing::NOTHING,
            is_out_of_space: false,
            is_unlisted: false,
            is_preferred: id == 2,
            known: [0, 1, 2].into(),
            departures: Departures::new(),
        }
    }

    fn chosen(ballots: &[Ballot]) -> Option<MemberId> {
        let group = Group::parse("g", "n0-a:1;n1-a:2;n2-a:3", "n0", "").unwrap();
        choose(&group, ballots, 3).map(|ballot| ballot.process.id)
    }

    #[test]
    fn the_last_epoch_counts_before_the_end_and_preference_breaks_ties_only() {
        assert_eq!(chosen(&[ballot(0, 1, 900)]), None);
        assert_eq!(chosen(&[ballot(0, 1, 900), ballot(1, 2, 100)]), Some(1));
        assert_eq!(chosen(&[ballot(0, 2, 101), ballot(2, 2, 100)]), Some(0));
        assert_eq!(chosen(&[ballot(0, 2, 100), ballot(2, 2, 100)]), Some(2));
    }

    #[test]
    fn an_unwilling_member_is_chosen_only_when_it_may_have_the_last_copy() {
        let full = Ballot { is_willing: false, ..ballot(0, 1, 900) };
        assert_eq!(chosen(&[full.clone(), ballot(1, 1, 500)]), Some(0));
        assert_eq!(chosen(&[full, ballot(1, 1, 500), ballot(2, 1, 400)]), Some(1));
    }

    #[test]
    fn an_incomplete_member_is_chosen_only_when_it_may_have_the_last_copy() {
        let incomplete = Ballot { missing: Missing::OLDER_MESSAGES, ..ballot(2, 1, 900) };
        let out_of_space = Ballot { is_out_of_space: true, ..ballot(0, 1, 900) };
        assert_eq!(chosen(&[incomplete.clone(), out_of_space.clone()]), Some(0));
        assert_eq!(chosen(&[incomplete.clone(), out_of_space, ballot(1, 1, 900)]), Some(1));
        assert_eq!(chosen(&[incomplete, ballot(1, 1, 500)]), Some(2));
    }

    #[test]
    fn the_ballot_of_an_earlier_release_counts_as_complete() {
        let text = r#"{"process":{"id":1,"boot":7},"log":{"epoch":1,"end":9},"is_filling":false,"is_willing":true,
            "is_preferred":false,"known":[0,1,2]}"#;
        assert!(serde_json::from_str::<Ballot>(text).unwrap().is_fit());
    }

    #[test]
    fn a_filling_member_counts_only_when_all_have_responded() {
        assert_eq!(chosen(&[ballot(0, 0, 0), ballot(1, 3, 100)]), None);
        assert_eq!(chosen(&[ballot(0, 0, 0), ballot(1, 0, 100), ballot(2, 0, 0)]), Some(1));
    }

    #[test]
    fn a_filling_member_votes_for_a_log_with_all_that_it_can_have_acknowledged() {
        let acknowledged_max = Some(Position { epoch: 3, end: 500 });
        let filling = Ballot { is_filling: true, acknowledged_max, ..ballot(0, 3, 100) };
        assert_eq!(chosen(&[filling.clone(), ballot(1, 3, 500)]), Some(1));
        assert_eq!(chosen(&[filling.clone(), ballot(1, 3, 499)]), None);
        assert_eq!(chosen(&[filling, ballot(1, 3, 50)]), None);
    }

    #[test]
    fn a_departure_from_the_last_epoch_stands_in_for_a_ballot() {
        let crashed = |id, epoch| Ballot {
            is_filling: true,
            departures: [(id, Position { epoch, end: 500 })].into(),
            ..ballot(0, 3, 100)
        };
        assert_eq!(chosen(&[crashed(2, 3), ballot(1, 3, 500)]), Some(1));
        assert_eq!(chosen(&[crashed(2, 3), ballot(1, 3, 499)]), None, "the absent member may have more");
        assert_eq!(chosen(&[crashed(2, 2), ballot(1, 3, 500)]), None, "it may have returned in epoch 3");
        assert_eq!(chosen(&[crashed(1, 3), ballot(1, 3, 500)]), None, "a member counts once");
    }

    #[test]
    fn an_epoch_keeps_its_master_and_a_group_its_history() {
        let of = |epoch, id, history| Election { epoch, master: Process { id, boot: 0 }, history };
        let first = of(2, 0, 7).apply_to(None);
        assert_eq!([of(1, 1, 8), of(2, 1, 8)].map(|late| late.apply_to(Some(first))), [of(2, 0, 7); 2]);
        assert_eq!(of(5, 1, 8).apply_to(Some(first)), of(5, 1, 7));
    }
}
