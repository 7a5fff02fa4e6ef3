//! Plays every short sequence of events on two replicas, and checks the rules against what each really has.

use super::*;
use crate::configured::report::Claim;
use crate::identity::GroupId;

#[derive(Clone, Debug, Default)]
struct Replica {
    report: Report,
    /// Each record and each change is the number of the event that made it.
    records: Vec<u64>,
    changes: Vec<u64>,
}

#[derive(Clone, Copy, Debug)]
enum Event {
    Append,
    Change,
    Restart,
    LoseLastRecord,
    Follow,
}

impl Replica {
    fn begin(&mut self, id: u64, origin: Origin) {
        let report = &mut self.report;
        if !report.is_author {
            report.base_term_id = Some(id);
        }
        report.history.begin(id, if report.is_author { origin } else { Origin::Promotion }, false);
        report.is_author = true;
    }

    fn play(&mut self, number: u64, event: Event, other: &Replica) {
        if matches!(event, Event::Restart) || !self.report.is_author {
            self.begin(number, Origin::Restart);
        }
        match event {
            Event::Append => self.records.push(number),
            Event::Change => self.changes.push(number),
            Event::LoseLastRecord => drop(self.records.pop()),
            Event::Restart => {}
            Event::Follow => *self = other.follower(),
        }
        let position = &mut self.report.history.position;
        position.log_end = self.records.len() as i64;
        position.revision = self.changes.len() as u64;
        if matches!(event, Event::LoseLastRecord) {
            self.begin(number + 100, Origin::Crash);
        }
    }

    fn follower(&self) -> Replica {
        Replica { report: Report { is_author: false, base_term_id: None, ..self.report.clone() }, ..self.clone() }
    }

    fn serving(&self, is_listed: bool) -> Replica {
        let claim = Some(Claim { is_listed, ..self.report.claim.clone().unwrap_or_default() });
        Replica { report: Report { role: Role::Master, claim, ..self.report.clone() }, ..self.clone() }
    }

    fn contest(&self, other: &Replica) -> [Outcome; 2] {
        [contest(&self.report, &other.as_peer_of(self)), contest(&other.report, &self.as_peer_of(other))]
    }

    fn as_peer_of(&self, own: &Replica) -> Peer {
        let log = match (own.records.starts_with(&self.records), self.records.starts_with(&own.records)) {
            (true, true) => Log::Same,
            (true, false) => Log::Shorter,
            (false, true) => Log::Longer,
            (false, false) => Log::Other,
        };
        Peer { address: String::new(), report: self.report.clone(), log, seems_later: None }
    }
}

/// A master and its slave, with one record.
fn pair() -> [Replica; 2] {
    let mut master = Replica::default();
    master.play(0, Event::Append, &Replica::default());
    [master.clone(), master.follower()]
}

fn explore(replicas: &[Replica; 2], depth: u64) {
    for (at, [own, other]) in [[&replicas[0], &replicas[1]], [&replicas[1], &replicas[0]]].into_iter().enumerate() {
        check(own, other);
        if depth == 0 {
            continue;
        }

        for event in [Event::Append, Event::Change, Event::Restart, Event::LoseLastRecord, Event::Follow] {
            let mut next = replicas.clone();
            next[at].play(depth, event, other);
            explore(&next, depth - 1);
        }
    }
}

fn check(own: &Replica, other: &Replica) {
    let shared = |one: &[u64], two: &[u64]| one.iter().zip(two).take_while(|(one, two)| one == two).count();
    let common = own.report.parting(&other.report).unwrap().common;
    let truth = (shared(&own.records, &other.records), shared(&own.changes, &other.changes));
    assert_eq!((common.log_end as usize, common.revision as usize), truth, "{own:?} {other:?}");
    if tables(&own.report, &other.report) == Tables::Theirs {
        assert!(other.changes.starts_with(&own.changes), "a change is discarded: {own:?} {other:?}");
    }

    let peers = [other.as_peer_of(own)];
    match (decide(&own.report, &peers, false), peers[0].log) {
        (Verdict::Lead, Log::Same | Log::Shorter | Log::Other) => {}
        (Verdict::CopyFrom(_), Log::Same | Log::Shorter | Log::Longer) => {
            assert!(matches!(decide(&other.follower().report, &[other.as_peer_of(other)], false), Verdict::Lead));
        }
        (Verdict::Outdated(_), Log::Other) => {
            assert!(matches!(decide(&other.report, &[own.as_peer_of(other)], false), Verdict::Lead), "both wait");
        }
        wrong => panic!("{wrong:?}: {own:?} {other:?}"),
    }

    let gives_way = |slave: &Replica, master: &Replica| {
        tail(&slave.report, &master.report).is_some_and(|tail| tail.objection.is_none())
    };
    assert!(!(gives_way(own, other) && gives_way(other, own)), "a fork is discarded: {own:?} {other:?}");

    if own.report.is_author && other.report.is_author {
        let outcomes = own.serving(true).contest(&other.serving(true));
        let has_one_winner = outcomes.contains(&Outcome::Won) && outcomes.contains(&Outcome::Lost);
        assert!(has_one_winner, "{outcomes:?}: {own:?} {other:?}");
    }
}

#[test]
fn the_rules_hold_after_any_five_events() {
    explore(&pair(), 5);
}

#[test]
fn a_successor_is_recognized_before_its_first_record() {
    let [mut former, mut successor] = pair();
    successor.begin(1, Origin::Promotion);
    successor.report.role = Role::IdleMaster;
    former.report.role = Role::WaitingMaster;
    assert!(matches!(decide(&former.report, &[successor.as_peer_of(&former)], false), Verdict::StepAside(_)));
    // A master may find itself under an earlier address.
    assert!(matches!(decide(&former.report, &[former.as_peer_of(&former)], false), Verdict::Lead));
}

#[test]
fn a_slave_gives_up_a_tail_by_itself_only_where_the_guarantees_allow_its_loss() {
    use Origin::*;
    for (origin, is_sync, is_author, bytes, is_automatic) in [
        (Crash, false, false, TAIL_BYTES_MAX, true),
        (Crash, false, false, TAIL_BYTES_MAX + 1, false),
        (Crash, true, false, 1, false),
        (Forced, true, false, 1, true),
        (Promotion, false, false, 1, true),
        (Promotion, true, false, 1, false),
        (Promotion, true, true, 1, true),
        (PromotionAfterCrash, true, true, 1, false),
        (Restart, false, false, 1, false),
        (Restore, false, false, 1, false),
    ] {
        let [mut master, mut slave] = pair().map(|replica| replica.report);
        master.history.terms[0].is_sync = is_sync;
        master.history.begin(1, origin, false);
        slave.is_author = is_author;
        slave.history.position.log_end = 1 + bytes;
        assert_eq!(tail(&slave, &master).unwrap().objection.is_none(), is_automatic, "{origin:?} {is_sync} {bytes}");
        master.history.terms[0].id = 9;
        assert_eq!(tail(&slave, &master), None, "the master is foreign");
    }
}

const FIRST_WINS: [Outcome; 2] = [Outcome::Won, Outcome::Lost];

#[test]
fn a_master_that_an_operator_has_promoted_stays_whatever_the_former_one_does() {
    let [mut former, mut promoted] = pair();
    promoted.begin(1, Origin::Promotion);
    promoted.report.claim = Some(Claim { was_promoted: true, ..Claim::default() });
    // An earlier promotion does not count.
    former.report.claim = promoted.report.claim.clone();
    former.play(2, Event::Append, &promoted);
    assert_eq!(promoted.serving(false).contest(&former.serving(true)), FIRST_WINS);

    former.report.claim = None;
    former.begin(3, Origin::Crash);
    former.play(4, Event::Append, &promoted);
    assert_eq!(promoted.serving(false).contest(&former.serving(true)), FIRST_WINS);
}

#[test]
fn a_slave_that_was_started_as_a_master_displaces_no_listed_master_with_more_messages() {
    let [mut master, mut started] = pair();
    started.begin(1, Origin::Promotion);
    assert_eq!(master.serving(true).contest(&started.serving(false)), FIRST_WINS);
    assert_eq!(started.serving(true).contest(&master.serving(true)), FIRST_WINS);

    master.play(2, Event::Append, &started);
    assert_eq!(master.serving(true).contest(&started.serving(true)), FIRST_WINS);
    assert_eq!(started.serving(true).contest(&master.serving(false)), FIRST_WINS);

    master.report.claim = Some(Claim { has_lost_bucket: true, ..Claim::default() });
    assert_eq!(started.serving(true).contest(&master.serving(true)), FIRST_WINS);
}

#[test]
fn of_unrelated_masters_without_ids_the_listed_one_stays_and_otherwise_the_one_with_more_messages() {
    let [mut short, _] = pair();
    let mut long = Replica::default();
    long.play(1, Event::Append, &short);
    long.play(2, Event::Append, &short);

    // RocketMQ's name servers reject neither.
    assert_eq!(short.serving(true).contest(&long.serving(true)), [Outcome::Undecided; 2]);

    short.report.claim = Some(Claim { is_listed_everywhere: true, ..Claim::default() });
    long.report.claim = Some(Claim { is_rejected: true, ..Claim::default() });
    assert_eq!(short.serving(true).contest(&long.serving(false)), FIRST_WINS);
    assert_eq!(short.serving(true).contest(&long.serving(true)), FIRST_WINS, "only some name servers reject the other");

    short.report.claim = long.report.claim.clone();
    assert_eq!(long.serving(true).contest(&short.serving(true)), FIRST_WINS);
    assert_eq!(long.serving(true).contest(&long.serving(true)), [Outcome::Undecided; 2], "a master finds itself");

    long.report.claim = Some(Claim { cluster_name: "other".into(), is_rejected: true, ..Claim::default() });
    assert_eq!(long.serving(true).contest(&short.serving(true)), [Outcome::Undecided; 2]);
}

#[test]
fn masters_with_different_ids_compete_only_if_their_logs_have_one_origin() {
    let claim = |id, is_rejected| Some(Claim { group_id: Some(GroupId(id)), is_rejected, ..Claim::default() });
    let [mut master, mut promoted] = pair();
    master.report.claim = claim(1, false);

    let mut unrelated = Replica::default();
    unrelated.play(1, Event::Append, &master);
    unrelated.report.claim = claim(2, true);
    assert_eq!(master.serving(true).contest(&unrelated.serving(false)), [Outcome::Undecided; 2]);
    assert!(matches!(decide(&unrelated.report, &[master.serving(true).as_peer_of(&unrelated)], false), Verdict::Lead));

    promoted.begin(1, Origin::Promotion);
    promoted.report.claim = claim(2, false);
    assert_eq!(promoted.serving(true).contest(&master.serving(false)), FIRST_WINS);
}

#[test]
fn of_two_masters_that_have_stepped_aside_for_each_other_one_returns() {
    let [former, mut promoted] = pair();
    promoted.begin(1, Origin::Promotion);
    let [former, promoted] = [former, promoted].map(|mut replica| {
        replica.report.role = Role::WaitingMaster;
        replica.report.claim =
            Some(Claim { rejects_sends: true, replaced_by: Some("other".into()), ..Claim::default() });
        replica
    });

    assert!(may_return(&promoted.report, &former.as_peer_of(&promoted)));
    assert!(!may_return(&former.report, &promoted.as_peer_of(&former)));
}
