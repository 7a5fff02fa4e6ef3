//! Which brokers are alive, and what they last reported. Each controller has its own table, so a new leader needs no
//! time to learn it. Time is a parameter.
//!
//! A broker is alive, dead or unknown. It is unknown while its silence may be the controller's fault: after a start, a
//! stall or a change of leader. An unknown broker is neither elected nor deposed.

use std::collections::BTreeMap;
use std::time::Duration;

use raptormq_controller::{Condition, Epoch, Mastership, Missing, ReplicaReport};
use raptormq_protocol::body::ElectionCause;
use raptormq_protocol::collections::CollectTree;
use tokio::time::Instant;

use crate::state::{BrokerId, Group, Replica};

/// How often [`Liveness::tick`] must be called.
pub(crate) const TICK: Duration = Duration::from_millis(200);
/// The timeout of a broker that reports none, as in RocketMQ.
pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
/// A running broker finds a reachable controller within this time. RocketMQ's checks every 3 s, then sends every 1 s.
pub(crate) const DISCOVERY: Duration = Duration::from_millis(4500);
/// A broker whose connection has closed sends its next heartbeat within this time.
pub(crate) const RECONNECTION: Duration = Duration::from_millis(2500);
/// A longer interval between ticks means that this process was not running.
const STALL: Duration = Duration::from_millis(700);
/// A connection that closed this shortly before a change of leader may have gone unnoticed by the last leader.
const RECENT: Duration = Duration::from_secs(3);
/// How long a silent broker is remembered.
const RETENTION: Duration = Duration::from_secs(600);
/// Twice the number of replicas that may be registered.
const SESSIONS_MAX: usize = 2 * crate::policy::REPLICAS_TOTAL_MAX;

pub(crate) struct Liveness {
    /// By broker name.
    groups: BTreeMap<String, Sessions>,
    session_count: usize,
    started_at: Instant,
    ticked_at: Instant,
    /// The end of the last stall.
    woke_at: Option<Instant>,
    /// When this controller last became the leader.
    led_at: Instant,
    led_term: Option<u64>,
}

/// The sender of a heartbeat. A copied identity file or a second cluster makes another sender with the same id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Sender {
    pub cluster: String,
    pub id: BrokerId,
    pub address: String,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Heartbeat {
    /// The last epoch of its log.
    pub epoch: Epoch,
    pub max_offset: i64,
    pub confirm_offset: i64,
    /// Lower values are preferred.
    pub priority: i32,
    pub timeout: Duration,
    pub missing: Missing,
    /// `None` from a RocketMQ broker.
    pub report: Option<ReplicaReport>,
    pub condition: Condition,
}

struct Sessions {
    list: Vec<Session>,
    first_heard_at: Instant,
    /// The epoch and the last confirm offset of a RaptorMQ master.
    confirmed: Option<(Epoch, i64)>,
}

struct Session {
    sender: Sender,
    heartbeat: Heartbeat,
    connection: u64,
    heard_at: Instant,
    /// When this run of the broker was first heard.
    began_at: Instant,
    closed_at: Option<Instant>,
    /// What had been confirmed when this run of the broker was first heard. Only a restart loses records, so comparing
    /// with this, not with the newest confirm offset, never mistakes an old heartbeat for a short log.
    required_offset: i64,
    master_claim: Option<Epoch>,
}

/// What the table knows of a broker group at one moment.
#[derive(Debug, Default)]
pub(crate) struct View<'a> {
    /// Every registered replica.
    pub replicas: BTreeMap<BrokerId, Observation<'a>>,
    /// Live brokers of the group's cluster whose ids are not registered.
    pub unregistered: Vec<&'a Sender>,
    /// The time since the group's first heartbeat.
    pub heard_for: Duration,
    /// The epoch and the last confirm offset of a RaptorMQ master, unless an unclean election has followed.
    pub confirmed: Option<(Epoch, i64)>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Observation<'a> {
    pub presence: Presence,
    /// The last one, even if the replica is dead.
    pub heartbeat: Option<&'a Heartbeat>,
    /// Whether it has been silent for more than half of its timeout.
    pub is_overdue: bool,
    /// The time since its present run was first heard.
    pub running_for: Duration,
    /// Whether its log ends before records that were confirmed.
    pub is_short: bool,
    /// The epoch in which a RocketMQ broker says that it is the master.
    pub master_claim: Option<Epoch>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Presence {
    Alive,
    /// Its silence may be this controller's fault. It is neither elected nor deposed.
    Unknown,
    Dead(ElectionCause),
}

impl Liveness {
    pub(crate) fn new(now: Instant) -> Liveness {
        let groups = BTreeMap::new();
        Liveness {
            groups,
            session_count: 0,
            started_at: now,
            ticked_at: now,
            woke_at: None,
            led_at: now,
            led_term: None,
        }
    }

    /// Stops the brokers' timeouts for as long as this process has not run. Call it before any other method, too.
    pub(crate) fn tick(&mut self, now: Instant) {
        let gap = now.saturating_duration_since(self.ticked_at);
        self.ticked_at = self.ticked_at.max(now);
        if gap > STALL {
            self.woke_at = Some(now);
            self.started_at += gap - TICK;
            self.led_at += gap - TICK;
            self.sessions_mut().for_each(|session| session.heard_at += gap - TICK);
        }
    }

    /// Reports in which term this controller is the leader, if it is.
    pub(crate) fn set_leadership(&mut self, term: Option<u64>) {
        if std::mem::replace(&mut self.led_term, term) != term && term.is_some() {
            self.led_at = self.ticked_at;
        }
    }

    /// How long this controller has been listening.
    pub(crate) fn age(&self) -> Duration {
        self.ticked_at - self.started_at
    }

    /// Records a heartbeat, and returns whether it may call for a decision. `group` is the state of the group `name`.
    pub(crate) fn record(
        &mut self,
        (name, group): (&str, Option<&Group>),
        sender: Sender,
        connection: u64,
        heartbeat: Heartbeat,
    ) -> bool {
        let now = self.ticked_at;
        let index = self.groups.get(name).and_then(|all| all.list.iter().position(|known| known.sender == sender));
        if index.is_none() && self.session_count >= SESSIONS_MAX {
            return false;
        }
        let blank = || Sessions { list: Vec::new(), first_heard_at: now, confirmed: None };
        let sessions = self.groups.entry(name.to_owned()).or_insert_with(blank);
        let confirmed = sessions.confirmed.max(group.and_then(|group| group.confirmed));
        let required_offset = confirmed.map_or(0, |(_, offset)| offset);
        let old = index.map(|index| &sessions.list[index]);
        // The broker has moved to a newer connection, and this heartbeat was delayed.
        if old.is_some_and(|old| old.connection > connection && old.is_alive(now)) {
            return false;
        }
        let is_same = |old: &Heartbeat| old.report == heartbeat.report && old.condition == heartbeat.condition;
        let is_news = old.is_none_or(|old| !old.is_alive(now) || !is_same(&old.heartbeat));
        let same_run = old.filter(|old| match (&old.heartbeat.report, &heartbeat.report) {
            (Some(before), Some(after)) => before.boot == after.boot,
            _ => old.connection == connection,
        });
        let (required_offset, master_claim, began_at) =
            same_run.map_or((required_offset, None, now), |old| (old.required_offset, old.master_claim, old.began_at));
        // A master has no confirm offset while it begins its epoch or hands over.
        if let (Some(group), Some(mastership)) = (group, heartbeat.mastership())
            && heartbeat.confirm_offset > 0
            && (group.master, group.master_epoch) == (Some(sender.id), mastership.epoch)
            && group.master_address() == Some(&sender.address)
        {
            sessions.confirmed = Some((mastership.epoch, heartbeat.confirm_offset));
        }
        let session = Session {
            sender,
            heartbeat,
            connection,
            heard_at: now,
            began_at,
            closed_at: None,
            required_offset,
            master_claim,
        };
        match index {
            Some(index) => sessions.list[index] = session,
            None => {
                sessions.list.push(session);
                self.session_count += 1;
            }
        }
        is_news
    }

    /// Returns whether the connection carried a broker's last heartbeat.
    pub(crate) fn close(&mut self, connection: u64) -> bool {
        let now = self.ticked_at;
        let closed = self.sessions_mut().filter(|session| session.connection == connection);
        closed.map(|session| session.closed_at = Some(now)).count() > 0
    }

    /// Records whether the RocketMQ broker at `address` says that it is a master, and of which epoch.
    pub(crate) fn set_master_claim(&mut self, name: &str, address: &str, claim: Option<Epoch>) {
        let sessions = self.groups.get_mut(name).into_iter().flat_map(|sessions| &mut sessions.list);
        sessions.filter(|session| session.sender.address == address).for_each(|session| session.master_claim = claim);
    }

    /// Forgets long-silent brokers, and confirm offsets of groups that were removed. `epoch_of` looks up a broker name.
    pub(crate) fn prune(&mut self, epoch_of: impl Fn(&str) -> Epoch) {
        let now = self.ticked_at;
        self.groups.retain(|name, sessions| {
            sessions.confirmed.take_if(|(epoch, _)| *epoch > epoch_of(name));
            sessions.list.retain(|session| session.is_alive(now) || now < session.heard_at + RETENTION);
            !sessions.list.is_empty()
        });
        self.session_count = self.groups.values().map(|sessions| sessions.list.len()).sum();
    }

    pub(crate) fn view(&self, group: &Group) -> View<'_> {
        let now = self.ticked_at;
        let all = self.groups.get(&group.name);
        let sessions =
            || all.iter().flat_map(|all| &all.list).filter(|session| session.sender.cluster == group.cluster);
        let confirmed = all.and_then(|all| all.confirmed).max(group.confirmed);
        let confirmed = confirmed.filter(|(epoch, _)| (group.unclean_epoch..=group.master_epoch).contains(epoch));
        let timeout = sessions().map(|session| session.heartbeat.timeout).max().unwrap_or(DEFAULT_TIMEOUT);
        let unheard = match now < (self.started_at + timeout.max(DISCOVERY)).max(self.led_at + DISCOVERY) {
            true => Presence::Unknown,
            false => Presence::Dead(ElectionCause::HeartbeatTimeout),
        };
        let observe = |id, Replica { address, boot, .. }: &Replica| {
            let session = sessions().find(|session| session.sender.id == id && session.sender.address == *address);
            let presence = match session.map_or(unheard, |session| self.presence(session)) {
                Presence::Alive if session.is_some_and(|session| !session.heartbeat.is_of(*boot)) => Presence::Unknown,
                presence => presence,
            };
            Observation {
                presence,
                heartbeat: session.map(|session| &session.heartbeat),
                is_overdue: session.is_some_and(|session| session.is_overdue(now)),
                running_for: session.map_or(Duration::ZERO, |session| now - session.began_at),
                is_short: session.zip(confirmed).is_some_and(|(session, (_, offset))| {
                    session.heartbeat.max_offset < session.required_offset.min(offset)
                }),
                master_claim: session.and_then(|session| session.master_claim),
            }
        };
        let live = sessions().filter(|session| session.is_alive(now)).map(|session| &session.sender);
        View {
            replicas: group.replicas.iter().map(|(&id, replica)| (id, observe(id, replica))).collect_tree(),
            unregistered: live.filter(|sender| !group.replicas.contains_key(&sender.id)).collect(),
            heard_for: all.map_or(Duration::ZERO, |all| now - all.first_heard_at),
            confirmed,
        }
    }

    /// The live brokers with this name, whether or not they are registered.
    pub(crate) fn live_senders(&self, name: &str) -> impl Iterator<Item = &Sender> {
        let sessions = self.groups.get(name).into_iter().flat_map(|sessions| &sessions.list);
        sessions.filter(|session| session.is_alive(self.ticked_at)).map(|session| &session.sender)
    }

    /// How many brokers this controller hears on time.
    pub(crate) fn broker_count(&self) -> usize {
        let (now, sessions) = (self.ticked_at, self.groups.values().flat_map(|sessions| &sessions.list));
        sessions.filter(|session| session.is_alive(now) && !session.is_overdue(now)).count()
    }

    fn presence(&self, session: &Session) -> Presence {
        let now = self.ticked_at;
        // A new leader may have been cut off from the brokers until a moment ago.
        let is_new_leader = now < self.led_at + session.heartbeat.timeout.min(DISCOVERY);
        let (cause, is_doubtful) = match session.closed_at {
            None if session.is_alive(now) => return Presence::Alive,
            None => (ElectionCause::HeartbeatTimeout, is_new_leader),
            Some(closed_at) => {
                // Brokers close their connections to a controller that does not respond.
                let is_from_stall = self.woke_at.is_some_and(|woke_at| {
                    (woke_at..woke_at + STALL).contains(&closed_at) && now < woke_at + RECONNECTION
                });
                (ElectionCause::ConnectionClosed, is_from_stall || (is_new_leader && closed_at + RECENT < self.led_at))
            }
        };
        if is_doubtful { Presence::Unknown } else { Presence::Dead(cause) }
    }

    fn sessions_mut(&mut self) -> impl Iterator<Item = &mut Session> {
        self.groups.values_mut().flat_map(|sessions| &mut sessions.list)
    }
}

impl Session {
    fn is_alive(&self, now: Instant) -> bool {
        self.closed_at.is_none() && now <= self.heard_at + self.heartbeat.timeout
    }

    fn is_overdue(&self, now: Instant) -> bool {
        now > self.heard_at + self.heartbeat.timeout / 2
    }
}

impl Heartbeat {
    /// A greater position is a fuller log.
    pub(crate) fn position(&self) -> (Epoch, i64) {
        (self.epoch, self.max_offset)
    }

    /// The highest epoch that it knows of. A new epoch must be higher.
    pub(crate) fn highest_epoch(&self) -> Epoch {
        let reported = self.report.as_ref().map_or(0, |report| report.fence.max(report.resigned));
        self.epoch.max(reported).max(self.mastership().map_or(0, |mastership| mastership.epoch))
    }

    /// Whether it comes from the run of the broker that has this `boot`, as far as that is known.
    pub(crate) fn is_of(&self, boot: Option<u64>) -> bool {
        boot.is_none_or(|boot| self.reports(|report| report.boot == boot))
    }

    pub(crate) fn mastership(&self) -> Option<&Mastership> {
        self.report.as_ref()?.mastership.as_ref()
    }

    /// Whether it is a RaptorMQ broker's, and its report meets the condition.
    pub(crate) fn reports(&self, condition: impl FnOnce(&ReplicaReport) -> bool) -> bool {
        self.report.as_ref().is_some_and(condition)
    }
}

impl<'a> View<'a> {
    /// The last heartbeat of a registered replica that is alive.
    pub(crate) fn alive(&self, id: BrokerId) -> Option<&'a Heartbeat> {
        self.replicas.get(&id).filter(|seen| seen.presence == Presence::Alive)?.heartbeat
    }

    /// The registered replicas that are alive.
    pub(crate) fn all_alive(&self) -> impl Iterator<Item = (BrokerId, &'a Heartbeat)> {
        self.replicas.keys().filter_map(|&id| Some((id, self.alive(id)?)))
    }

    pub(crate) fn presence(&self, id: BrokerId) -> Presence {
        self.replicas.get(&id).map_or(Presence::Dead(ElectionCause::HeartbeatTimeout), |seen| seen.presence)
    }

    pub(crate) fn is_dead(&self, id: BrokerId) -> bool {
        matches!(self.presence(id), Presence::Dead(_))
    }

    pub(crate) fn is_learner(&self, id: BrokerId) -> bool {
        let heartbeat = self.replicas.get(&id).and_then(|seen| seen.heartbeat);
        heartbeat.is_some_and(|heartbeat| heartbeat.reports(|report| report.is_learner))
    }
}
