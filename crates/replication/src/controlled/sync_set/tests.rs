//! Examples of the rules, and a model of controllers that commit, lose and delay requests at random.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

const ME: MemberId = 1;
const LIMITS: Limits = Limits { lag_max: Duration::from_secs(15), connect_max: Duration::from_secs(3) };

fn state(epoch: i32, members: &[MemberId]) -> SyncState {
    SyncState { master_epoch: 7, epoch, members: members.iter().copied().collect() }
}

/// A master that applies the rules as the real one does.
struct Master {
    set: SyncSet,
    now: Instant,
    log_end: i64,
    confirmed: i64,
    connection: u64,
}

impl Master {
    fn new(members: &[MemberId]) -> Master {
        let now = Instant::now();
        Master {
            set: SyncSet::new(ME, state(1, members), 0, LIMITS, now),
            now,
            log_end: 0,
            confirmed: 0,
            connection: 0,
        }
    }

    fn append(&mut self, bytes: i64) {
        self.log_end += bytes;
        if self.set.is_alone() && !self.set.is_below_minimum() {
            self.confirmed = self.log_end;
        }
    }

    fn connect(&mut self, id: MemberId, acked: i64, is_learner: bool) -> u64 {
        self.connection += 1;
        let connected = Connected { id, connection: self.connection, is_learner, acked, filled_at: self.log_end };
        assert!(self.set.connect(connected, self.log_end, self.now));
        self.connection
    }

    fn acknowledge(&mut self, id: MemberId, connection: u64, log_offset: i64) -> bool {
        let progress = self.set.acknowledge(id, connection, log_offset);
        self.confirmed = self.confirmed.max(progress.and_then(|progress| progress.confirmed).unwrap_or(0));
        progress.is_some()
    }

    fn review(&mut self) -> Option<SetChange> {
        self.set.review(self.log_end, self.now);
        self.confirmed = self.confirmed.max(self.set.confirm().unwrap_or(0));
        self.append(0);
        self.set.propose(self.confirmed, self.now)
    }

    fn proposal_after(&mut self, ms: u64) -> Option<Vec<MemberId>> {
        self.now += Duration::from_millis(ms);
        self.review().map(|change| change.members.into_iter().collect())
    }

    fn commit(&mut self, epoch: i32, members: &[MemberId]) {
        assert!(self.set.commit(&state(epoch, members), self.now));
        self.set.finish(Outcome::MayBeCommitted, self.now).unwrap();
    }
}

#[test]
fn a_newcomer_that_never_has_the_end_of_a_busy_log_counts_first_and_joins_then() {
    let mut master = Master::new(&[1]);
    master.append(1000);
    let connection = master.connect(2, 0, false);
    master.append(100);
    master.acknowledge(2, connection, 1000);
    assert_eq!(master.proposal_after(60_000), None, "copying took too long to call it close");
    master.append(10);
    assert_eq!(master.confirmed, 1110);
    master.acknowledge(2, connection, 1100);
    assert_eq!(master.proposal_after(10), None, "it lacks confirmed records");
    master.append(10);
    assert_eq!(master.confirmed, 1110);
    master.acknowledge(2, connection, 1110);
    assert_eq!(master.proposal_after(1), Some(vec![1, 2]));
}

#[test]
fn a_newcomer_that_stalls_stops_counting() {
    let mut master = Master::new(&[1]);
    master.connect(2, 0, false);
    master.append(10);
    assert_eq!(master.proposal_after(1), None);
    master.append(10);
    assert_eq!((master.proposal_after(900), master.confirmed), (None, 10));
    assert_eq!((master.proposal_after(200), master.confirmed), (None, 20));
}

#[test]
fn a_member_is_removed_when_it_is_absent_gone_late_a_learner_or_has_lost_records() {
    let mut master = Master::new(&[1, 2]);
    assert_eq!([master.proposal_after(2999), master.proposal_after(1)], [None, Some(vec![1])]);

    let with_member = || {
        let mut master = Master::new(&[1, 2]);
        let connection = master.connect(2, 0, false);
        master.append(10);
        master.acknowledge(2, connection, 10);
        assert_eq!(master.proposal_after(60_000), None);
        (master, connection)
    };
    let (mut master, connection) = with_member();
    master.set.disconnect(2, connection);
    master.append(10);
    assert_eq!((master.proposal_after(0), master.confirmed), (Some(vec![1]), 10));
    master.commit(2, &[1]);
    assert_eq!((master.proposal_after(0), master.confirmed, master.set.size()), (None, 20, 1));

    let (mut master, _) = with_member();
    master.append(10);
    assert_eq!([0, 15_000, 1].map(|ms| master.proposal_after(ms)), [None, None, Some(vec![1])]);

    for (acked, is_learner, expected) in [(10, false, None), (9, false, Some(vec![1])), (10, true, Some(vec![1]))] {
        let (mut master, older) = with_member();
        master.connect(2, acked, is_learner);
        assert!(!master.acknowledge(2, older, 10) && !master.set.disconnect(2, older));
        assert_eq!(master.proposal_after(0), expected);
    }
}

#[test]
fn a_newcomer_without_a_response_counts_until_the_epoch_rises() {
    let gone = || {
        let mut master = Master::new(&[1]);
        let connection = master.connect(2, 0, false);
        assert_eq!(master.proposal_after(0), Some(vec![1, 2]));
        master.set.finish(Outcome::MayBeCommitted, master.now).unwrap();
        assert_eq!(master.proposal_after(1000), Some(vec![1, 2]));
        master.set.finish(Outcome::Rejected, master.now).unwrap();
        master.set.disconnect(2, connection);
        master.append(10);
        assert_eq!((master.proposal_after(0), master.confirmed), (Some(vec![1]), 0));
        master
    };

    let mut master = gone();
    master.commit(2, &[1]);
    assert_eq!((master.proposal_after(0), master.confirmed), (None, 10));

    let mut master = gone();
    assert_eq!(master.set.finish(Outcome::RejectedAsUnchanged, master.now), Err(NeedsElection));
}

#[test]
fn a_member_that_only_the_controllers_have_lost_does_not_block_a_removal() {
    let mut master = Master::new(&[1, 2, 3]);
    master.connect(2, 0, false);
    assert_eq!(master.proposal_after(3000), Some(vec![1, 2]));
    master.set.finish(Outcome::RejectedAsNotAlive, master.now).unwrap();
    assert_eq!([master.proposal_after(0), master.proposal_after(50)], [None, Some(vec![1])]);
}

#[test]
fn below_the_minimum_nothing_is_confirmed_until_the_controllers_forget_who_left() {
    let mut master = Master::new(&[1, 2, 3]);
    master.set.set_minimums(2, 2);
    let connection = master.connect(2, 0, false);
    master.append(10);
    master.acknowledge(2, connection, 10);
    master.set.disconnect(2, connection);
    master.now += LIMITS.connect_max;
    assert_eq!(master.review().unwrap().eligible, Some([2].into()), "3 may lack the log that the master began with");
    master.commit(2, &[1]);
    master.append(10);
    assert_eq!((master.proposal_after(60_000), master.confirmed), (None, 0));

    master.set.set_minimums(1, 2);
    let release = master.review().unwrap();
    assert_eq!((release.members, release.eligible, master.confirmed), ([1].into(), None, 0));
    master.commit(3, &[1]);
    master.set.set_minimums(1, 0);
    assert_eq!((master.proposal_after(0), master.confirmed), (None, 20));
}

#[test]
fn the_last_of_several_slaves_gets_time_and_so_does_any_after_a_pause() {
    let mut master = Master::new(&[1, 2, 3]);
    let connections = [2, 3].map(|id| master.connect(id, 0, false));
    assert_eq!(master.proposal_after(60_000), None);
    master.set.disconnect(2, connections[0]);
    assert_eq!(master.proposal_after(0), Some(vec![1, 3]));
    master.commit(2, &[1, 3]);
    master.set.disconnect(3, connections[1]);
    assert_eq!([1400, 100].map(|ms| master.proposal_after(ms)), [None, Some(vec![1])]);

    let mut master = Master::new(&[1, 2]);
    master.now += Duration::from_secs(60);
    master.set.note_pause(master.now);
    assert_eq!([1400, 100].map(|ms| master.proposal_after(ms)), [None, Some(vec![1])]);
}

#[test]
fn a_stale_set_and_that_of_another_master_are_ignored() {
    let mut master = Master::new(&[1, 2]);
    for stale in [state(0, &[1]), state(1, &[1, 2, 3]), SyncState { master_epoch: 8, ..state(2, &[1]) }] {
        assert!(!master.set.commit(&stale, master.now));
    }
    assert!(master.set.commit(&state(1, &[1]), master.now) && master.set.size() == 1);
}

#[derive(Clone, Copy, Debug)]
enum Event {
    Append,
    Review,
    Wait(u64),
    /// A slave opens another connection, possibly after it has lost the end of its log.
    Connect(usize, bool),
    Disconnect(usize),
    /// A slave copies some of the log and reports it, on its newest connection or on the one before.
    Copy(usize, i64, bool),
    /// The controllers get one of the requests that were not rejected.
    Deliver(usize),
    /// The controllers remove a member themselves.
    Shrink(usize),
    /// The master learns of a set that was committed, possibly long ago.
    Learn(usize),
    Finish(Outcome),
}

fn event() -> impl Strategy<Value = Event> {
    let outcomes = vec![Outcome::MayBeCommitted, Outcome::Rejected, Outcome::RejectedAsNotAlive];
    prop_oneof![
        3 => Just(Event::Append),
        6 => Just(Event::Review),
        2 => prop::sample::select(vec![10, 400, 2000, 16_000]).prop_map(Event::Wait),
        2 => (0..3_usize, prop::bool::weighted(0.2)).prop_map(|(slave, loses)| Event::Connect(slave, loses)),
        1 => (0..3_usize).prop_map(Event::Disconnect),
        6 => (0..3_usize, 0..50_i64, prop::bool::weighted(0.1)).prop_map(|(slave, bytes, is_old)| Event::Copy(slave, bytes, is_old)),
        2 => (0..3_usize).prop_map(Event::Deliver),
        1 => (0..9_usize).prop_map(Event::Shrink),
        2 => (0..3_usize).prop_map(Event::Learn),
        3 => prop::sample::select(outcomes).prop_map(Event::Finish),
    ]
}

#[derive(Clone, Copy, Default)]
struct Replica {
    end: i64,
    /// The most that it has ever had. Nobody can make up for a disk that loses records.
    promised: i64,
    connections: [u64; 2],
    is_connected: bool,
}

/// The slaves have the ids 2, 3 and 4, and the last one is a learner.
struct Model {
    master: Master,
    replicas: [Replica; 3],
    /// Each set that the controllers have committed.
    history: Vec<SyncState>,
    requests: Vec<(SyncState, BTreeSet<MemberId>)>,
    /// `Some` while a proposal is in flight: whether the controllers have committed it.
    is_committed: Option<bool>,
}

impl Model {
    fn committed(&self) -> &SyncState {
        self.history.last().unwrap()
    }

    fn apply(&mut self, event: Event) {
        let id = |slave: usize| slave as MemberId + 2;
        let master = &mut self.master;
        let current = self.history.last().unwrap().clone();

        match event {
            Event::Append => master.append(10),
            Event::Review => {
                if let Some(SetChange { current: base, members, .. }) = master.review() {
                    for newcomer in members.difference(&base.members) {
                        assert!(self.replicas[*newcomer as usize - 2].end >= master.confirmed && *newcomer != 4);
                    }
                    assert!(members.contains(&ME) && self.is_committed.replace(false).is_none());
                    self.requests.push((base, members));
                }
            }
            Event::Wait(ms) => master.now += Duration::from_millis(ms),
            Event::Connect(slave, loses) => {
                let replica = &mut self.replicas[slave];
                replica.end /= if loses { 2 } else { 1 };
                replica.connections = [master.connect(id(slave), replica.end, slave == 2), replica.connections[0]];
                replica.is_connected = true;
            }
            Event::Disconnect(slave) => {
                master.set.disconnect(id(slave), self.replicas[slave].connections[0]);
                self.replicas[slave].is_connected = false;
            }
            Event::Copy(slave, _, true) => {
                assert!(!master.acknowledge(id(slave), self.replicas[slave].connections[1], master.log_end));
            }
            Event::Copy(slave, bytes, false) if self.replicas[slave].is_connected => {
                let replica = &mut self.replicas[slave];
                replica.end = master.log_end.min(replica.end.saturating_add(bytes));
                replica.promised = replica.promised.max(replica.end);
                assert!(master.acknowledge(id(slave), replica.connections[0], replica.end));
            }
            Event::Deliver(age) => {
                if let Some((base, members)) = self.requests.iter().rev().nth(age)
                    && base.epoch == current.epoch
                {
                    self.history.push(SyncState { epoch: base.epoch + 1, members: members.clone(), ..current });
                    self.is_committed = self.is_committed.map(|is_committed| is_committed || age == 0);
                }
            }
            Event::Shrink(slave) if current.members.contains(&id(slave)) => {
                let members = current.members.iter().copied().filter(|member| *member != id(slave)).collect();
                self.history.push(SyncState { epoch: current.epoch + 1, members, ..current });
            }
            Event::Learn(age) => {
                master.set.commit(self.history.iter().rev().nth(age).unwrap_or(&current), master.now);
            }
            Event::Finish(outcome) => {
                let Some(is_committed) = self.is_committed.take() else { return };
                let outcome = if is_committed { Outcome::MayBeCommitted } else { outcome };
                if outcome != Outcome::MayBeCommitted {
                    self.requests.pop();
                }
                master.set.finish(outcome, master.now).unwrap();
            }
            Event::Copy(..) | Event::Shrink(_) => {}
        }

        for member in self.committed().members.iter().filter(|member| **member != ME) {
            assert!(self.replicas[*member as usize - 2].promised >= self.master.confirmed, "{member} lacks records");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn every_committed_member_has_what_is_confirmed_and_the_set_settles(
        members in prop::sample::select(vec![vec![1], vec![1, 2], vec![1, 2, 3]]),
        events in prop::collection::vec(event(), 0..150),
    ) {
        let master = Master::new(&members);
        let history = vec![state(1, &members)];
        let mut model = Model { master, replicas: Default::default(), history, requests: Vec::new(), is_committed: None };
        for event in events {
            model.apply(event);
        }

        let copies = [0, 1, 2].map(|slave| Event::Copy(slave, i64::MAX, false));
        let calm = [Event::Wait(400), Event::Review, Event::Deliver(0), Event::Learn(0), Event::Finish(Outcome::Rejected)];
        for _ in 0..20 {
            [Event::Append].into_iter().chain(copies).chain(calm).for_each(|event| model.apply(event));
        }
        let connected = [2, 3].into_iter().filter(|id| model.replicas[*id as usize - 2].is_connected);
        prop_assert_eq!(&model.committed().members, &connected.chain([ME]).collect::<BTreeSet<_>>());
        prop_assert_eq!(model.master.confirmed, model.master.log_end);
    }
}
