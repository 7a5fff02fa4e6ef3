//! The rules of the sync state set, without I/O or a clock.
//!
//! The controllers may elect any member of the set that they have committed, so each such member must have every
//! confirmed record. The master does not always know that set, and therefore counts every slave that may be in it:
//!
//! - A newcomer counts before it is proposed, and is only proposed once it has everything that is confirmed.
//! - A member counts until its removal is known to be committed.
//! - A proposal without a definite response may be committed at any time until the set's epoch rises, so its newcomer
//!   counts until then.
//!
//! Under a set that is smaller than `minInSyncReplicas`, the master confirms only the log that it was elected with. The
//! members that left last therefore still have every confirmed record, and the controllers may elect them too. Before
//! it confirms again, it has the controllers forget them. With a minimum above one, each epoch begins in that state,
//! because the previous master stays eligible in case no slave reaches this one.

use std::collections::BTreeSet;
use std::time::Duration;

use raptormq_config::backoff::Backoff;
use raptormq_controller::{MemberId, SyncState};
use tokio::time::Instant;

/// A slave starts to count when it lags by at most this, which is about how long sends then wait for it once.
const JOIN_LAG_MAX: Duration = Duration::from_millis(500);
/// A slave that counts but was not proposed yet stops counting when it lags by this.
const JOIN_TIMEOUT: Duration = Duration::from_secs(1);
/// The last of several slaves is removed no sooner, and so is any after the master was stalled. By then the slaves have
/// reconnected, or have told the controllers that it is the master that is cut off.
const GRACE: Duration = Duration::from_millis(1500);
/// The delay after a failed proposal.
const BACKOFF: Backoff = Backoff { min: Duration::from_millis(50), max: Duration::from_secs(1) };

/// When a member is proposed for removal.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// It has not acknowledged a record for this long.
    pub(super) lag_max: Duration,
    /// It has not connected this long after the epoch's start.
    pub(super) connect_max: Duration,
}

/// A slave's new connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Connected {
    pub(super) id: MemberId,
    /// A later connection has a higher number.
    pub(super) connection: u64,
    pub(super) is_learner: bool,
    /// Where its log ends, which may be before what it has acknowledged earlier.
    pub(super) acked: i64,
    /// It cannot join before it has acknowledged this offset.
    pub(super) filled_at: i64,
}

/// The effect of an acknowledgement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Progress {
    /// The new confirm offset, if it has advanced.
    pub(super) confirmed: Option<i64>,
    /// The slave may be ready for its next step into the set.
    pub(super) needs_review: bool,
}

/// A request to the controllers.
#[derive(Debug)]
pub(super) struct SetChange {
    pub(super) current: SyncState,
    pub(super) members: BTreeSet<MemberId>,
    /// If the new set is below the minimum: the members that leave with every record that is or will be confirmed.
    pub(super) eligible: Option<BTreeSet<MemberId>>,
}

/// How a proposal ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// Only [`SyncSet::commit`] tells that it was.
    MayBeCommitted,
    Rejected,
    /// RocketMQ's controller does not raise the epoch of an unchanged set.
    RejectedAsUnchanged,
    /// The controllers have lost one of the proposed members.
    RejectedAsNotAlive,
}

/// A slave that is gone counts for ever in this epoch, so nothing more can be confirmed.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct NeedsElection;

/// A master's view of its sync state set.
#[derive(Debug)]
pub(super) struct SyncSet {
    me: MemberId,
    /// Where the master's epoch begins.
    start: i64,
    limits: Limits,
    /// `minInSyncReplicas`.
    size_min: usize,
    /// See [`Controllers::promised_size_min`](raptormq_controller::Controllers::promised_size_min).
    promised_size_min: usize,
    committed: SyncState,
    /// When the set last had several slaves.
    several_at: Option<Instant>,
    /// No member is removed before this.
    keeps_until: Instant,
    /// The slaves that are connected or count. The limit on connections bounds the former.
    slaves: Vec<Slave>,
    confirmed: i64,
    in_flight: Option<Proposal>,
    /// When the next removal or unchanged set may be proposed.
    retry_at: Instant,
    backoff: Duration,
    /// The last removal was rejected because of a member that the master still reaches, so the next removes them all.
    removes_all: bool,
    /// The master cannot write. Its removals are rejected then, and must not hold up a newcomer that could succeed it.
    needs_successor: bool,
}

#[derive(Debug)]
struct Slave {
    id: MemberId,
    /// The number of its newest connection; 0 before the first.
    connection: u64,
    is_connected: bool,
    is_learner: bool,
    acked: i64,
    filled_at: i64,
    standing: Standing,
    /// Where the master's log ended at `target_at`. Both move on when the slave has reached it, so their age is its lag.
    target: i64,
    target_at: Instant,
    /// When it may be proposed again.
    retry_at: Instant,
    /// Whether reaching `target` calls for a review.
    is_watched: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standing {
    /// The only standing that does not count.
    Outside,
    /// It is certainly not in the set.
    Joining,
    /// It is in the proposal in flight, and in no other.
    Proposed,
    /// It was in a proposal that may still be committed.
    Doubtful,
    Member,
}

#[derive(Clone, Copy, Debug)]
struct Proposal {
    /// The epoch of the set that it replaces.
    set_epoch: i32,
    change: Change,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    Add(MemberId),
    Remove,
    /// Only raises the set's epoch.
    None,
    /// Ends the eligibility of the replicas outside the set.
    Release,
}

impl SyncSet {
    pub(super) fn new(me: MemberId, committed: SyncState, start: i64, limits: Limits, now: Instant) -> SyncSet {
        let mut set = SyncSet {
            me,
            start,
            limits,
            size_min: 1,
            promised_size_min: 0,
            committed,
            several_at: None,
            keeps_until: now,
            slaves: Vec::new(),
            confirmed: -1,
            in_flight: None,
            retry_at: now,
            backoff: BACKOFF.min,
            removes_all: false,
            needs_successor: false,
        };
        set.add_members(now);
        set
    }

    /// The size of the committed set, including the master.
    pub(super) fn size(&self) -> usize {
        1 + self.slaves.iter().filter(|slave| slave.standing == Standing::Member).count()
    }

    pub(super) fn is_member(&self, id: MemberId) -> bool {
        self.committed.members.contains(&id)
    }

    pub(super) fn set_minimums(&mut self, configured: usize, promised: usize) {
        (self.size_min, self.promised_size_min) = (configured, promised);
    }

    pub(super) fn set_writable(&mut self, is_writable: bool) {
        self.needs_successor = !is_writable;
    }

    pub(super) fn size_min(&self) -> usize {
        self.size_min
    }

    /// Whether no record of this epoch may be confirmed.
    pub(super) fn is_below_minimum(&self) -> bool {
        self.committed.members.len() < self.size_min.max(self.promised_size_min)
    }

    /// The master has not run for a while, so the slaves' silence may be its own fault.
    pub(super) fn note_pause(&mut self, now: Instant) {
        self.keeps_until = now + GRACE;
    }

    /// Whether no slave counts.
    pub(super) fn is_alone(&self) -> bool {
        self.slaves.iter().all(|slave| slave.standing == Standing::Outside)
    }

    /// Replaces the slave's earlier connection. Returns `false` if it has a later one.
    pub(super) fn connect(&mut self, connected: Connected, log_end: i64, now: Instant) -> bool {
        let Connected { id, connection, is_learner, acked, filled_at } = connected;
        let slave = self.slave_or_new(id, now);
        if slave.connection > connection {
            return false;
        }
        if slave.standing == Standing::Outside {
            (slave.target, slave.target_at) = (log_end, now);
        }
        (slave.connection, slave.is_connected, slave.is_learner) = (connection, true, is_learner);
        (slave.acked, slave.filled_at) = (acked, filled_at);
        true
    }

    /// Returns whether that was the slave's newest connection.
    pub(super) fn disconnect(&mut self, id: MemberId, connection: u64) -> bool {
        self.connected(id, connection).map(|slave| slave.is_connected = false).is_some()
    }

    /// Returns `None` if the connection was replaced.
    pub(super) fn acknowledge(&mut self, id: MemberId, connection: u64, log_offset: i64) -> Option<Progress> {
        let slave = self.connected(id, connection)?;
        slave.acked = log_offset;
        let needs_review = slave.is_watched && log_offset >= slave.target;
        Some(Progress { confirmed: self.confirm(), needs_review })
    }

    /// Advances the confirm offset to what every slave that counts has, and returns it if it has advanced.
    pub(super) fn confirm(&mut self) -> Option<i64> {
        let counted = self.slaves.iter().filter(|slave| slave.standing != Standing::Outside);
        let lowest = match (counted.map(|slave| slave.acked).min(), self.is_below_minimum()) {
            (lowest, true) => lowest.map_or(self.start, |lowest| lowest.min(self.start)),
            (lowest, false) => lowest?,
        };
        (lowest >= self.start && lowest > self.confirmed).then(|| {
            self.confirmed = lowest;
            lowest
        })
    }

    /// Adopts a set that the controllers have committed, unless it is stale. Returns whether it was new.
    pub(super) fn commit(&mut self, state: &SyncState, now: Instant) -> bool {
        let has_risen = state.epoch > self.committed.epoch;
        // RocketMQ's `cleanBrokerMetadata` removes a member without raising the epoch.
        let has_shrunk = state.epoch == self.committed.epoch
            && state.members.len() < self.committed.members.len()
            && state.members.is_subset(&self.committed.members);
        if state.master_epoch != self.committed.master_epoch || !has_risen && !has_shrunk {
            return false;
        }
        for slave in self.slaves.iter_mut().filter(|slave| !state.members.contains(&slave.id)) {
            slave.standing = match slave.standing {
                // No proposal for an earlier set can be committed any more.
                Standing::Member if has_risen => Standing::Outside,
                Standing::Proposed | Standing::Doubtful if has_risen => Standing::Joining,
                // An earlier proposal may still have it.
                Standing::Member => Standing::Doubtful,
                standing => standing,
            };
        }
        self.committed = state.clone();
        (self.retry_at, self.backoff, self.removes_all) = (now, BACKOFF.min, false);
        self.add_members(now);
        true
    }

    /// Measures each slave's lag, and starts or stops to count those that are certainly not in the set.
    pub(super) fn review(&mut self, log_end: i64, now: Instant) {
        for slave in &mut self.slaves {
            let is_eligible = slave.is_connected && !slave.is_learner;
            let has_reached = slave.is_connected && slave.acked >= slave.target;
            let is_close = slave.acked >= log_end || has_reached && now - slave.target_at <= JOIN_LAG_MAX;
            if has_reached {
                (slave.target, slave.target_at) = (log_end, now);
            }
            let may_join = is_eligible && now >= slave.retry_at;
            match slave.standing {
                Standing::Outside if may_join && is_close && slave.acked >= slave.filled_at => {
                    slave.standing = Standing::Joining;
                }
                Standing::Joining if !is_eligible || now - slave.target_at > JOIN_TIMEOUT => {
                    slave.standing = Standing::Outside;
                }
                _ => {}
            }
            slave.is_watched =
                may_join && self.in_flight.is_none() && matches!(slave.standing, Standing::Outside | Standing::Joining);
        }
        if self.size() > 2 {
            self.several_at = Some(now);
        }
        self.slaves.retain(|slave| slave.is_connected || slave.standing != Standing::Outside);
        assert!(
            self.committed.members.iter().all(|id| self.counts(*id)),
            "a member of the sync state set could be elected without the records that are confirmed next: {self:?}"
        );
    }

    /// The next request to the controllers. `confirmed` is the store's confirm offset, which includes earlier epochs and
    /// what the master has confirmed alone.
    pub(super) fn propose(&mut self, confirmed: i64, now: Instant) -> Option<SetChange> {
        if self.in_flight.is_some() {
            return None;
        }
        let (confirmed, limits) = (confirmed.max(self.confirmed), self.limits);
        let is_unfit = |slave: &Slave| slave.is_unfit(confirmed, limits, now);
        let has_unfit = |standing| self.slaves.iter().any(|slave| slave.standing == standing && is_unfit(slave));
        let is_ready = |slave: &&Slave| {
            matches!(slave.standing, Standing::Joining | Standing::Doubtful)
                && now >= slave.retry_at
                && slave.acked >= slave.filled_at
                && !is_unfit(slave)
        };
        let addition = self.slaves.iter().filter(is_ready).min_by_key(|slave| slave.retry_at);
        let addition = addition.map(|slave| Change::Add(slave.id));
        // A removal is never combined with an addition, whose rejection would hold it up.
        let change = if has_unfit(Standing::Member) {
            let removal = Some(Change::Remove).filter(|_| self.may_remove(confirmed, now));
            addition.filter(|_| self.needs_successor).or(removal)?
        } else if has_unfit(Standing::Doubtful) {
            Change::None
        } else if self.is_below_minimum() && self.size() >= self.size_min && self.confirmed >= self.start {
            Change::Release
        } else {
            addition?
        };
        if !matches!(change, Change::Add(_)) && now < self.retry_at {
            return None;
        }
        let is_kept = |slave: &&Slave| match change {
            Change::Add(id) => slave.standing == Standing::Member || slave.id == id,
            Change::Release => slave.standing == Standing::Member,
            Change::Remove | Change::None => {
                slave.standing == Standing::Member && !is_unfit(slave) && !self.removes_all
            }
        };
        let members: BTreeSet<_> = self.slaves.iter().filter(is_kept).map(|slave| slave.id).chain([self.me]).collect();
        if let Change::Add(id) = change {
            let newcomer = self.slave_or_new(id, now);
            assert!(newcomer.acked >= confirmed, "slave {id} would join the sync state set without confirmed records");
            if newcomer.standing == Standing::Joining {
                newcomer.standing = Standing::Proposed;
            }
        }
        assert!(members.iter().all(|id| self.counts(*id)), "a slave is proposed before sends wait for it: {self:?}");
        self.in_flight = Some(Proposal { set_epoch: self.committed.epoch, change });
        let leaving = self.slaves.iter().filter(|slave| self.is_member(slave.id) && !members.contains(&slave.id));
        let complete = leaving.filter(|slave| slave.acked >= confirmed.max(self.start)).map(|slave| slave.id);
        let eligible = (members.len() < self.size_min).then(|| complete.collect());
        Some(SetChange { current: self.committed.clone(), members, eligible })
    }

    fn may_remove(&self, confirmed: i64, now: Instant) -> bool {
        let members = || self.slaves.iter().filter(|slave| slave.standing == Standing::Member);
        let would_go_on_alone =
            self.size_min <= 1 && members().all(|slave| slave.is_unfit(confirmed, self.limits, now));
        let is_sudden =
            self.several_at.is_some_and(|at| now < at + GRACE) && members().any(|slave| now < slave.target_at + GRACE);
        now >= self.keeps_until && !(would_go_on_alone && is_sudden)
    }

    /// Ends the proposal in flight. If it is known to be committed, call [`SyncSet::commit`] first.
    pub(super) fn finish(&mut self, outcome: Outcome, now: Instant) -> Result<(), NeedsElection> {
        let proposal = self.in_flight.take().filter(|proposal| proposal.set_epoch == self.committed.epoch);
        let Some(Proposal { change, .. }) = proposal else { return Ok(()) };
        let retry_at = now + self.backoff;
        self.backoff = BACKOFF.after(self.backoff);
        match change {
            Change::Add(id) => {
                let newcomer = self.slave_or_new(id, now);
                newcomer.retry_at = retry_at;
                if newcomer.standing == Standing::Proposed {
                    let is_doubtful = outcome == Outcome::MayBeCommitted;
                    newcomer.standing = if is_doubtful { Standing::Doubtful } else { Standing::Outside };
                }
            }
            Change::None if outcome == Outcome::RejectedAsUnchanged => return Err(NeedsElection),
            Change::Remove | Change::None | Change::Release => {
                (self.retry_at, self.removes_all) = (retry_at, outcome == Outcome::RejectedAsNotAlive);
            }
        }
        Ok(())
    }

    /// Whether nothing is confirmed without this replica.
    fn counts(&self, id: MemberId) -> bool {
        id == self.me || self.slaves.iter().any(|slave| slave.id == id && slave.standing != Standing::Outside)
    }

    fn add_members(&mut self, now: Instant) {
        for id in self.committed.members.clone() {
            if id != self.me {
                self.slave_or_new(id, now).standing = Standing::Member;
            }
        }
    }

    fn connected(&mut self, id: MemberId, connection: u64) -> Option<&mut Slave> {
        self.slaves.iter_mut().find(|slave| slave.id == id && slave.connection == connection && slave.is_connected)
    }

    fn slave_or_new(&mut self, id: MemberId, now: Instant) -> &mut Slave {
        let at = self.slaves.iter().position(|slave| slave.id == id).unwrap_or_else(|| {
            self.slaves.push(Slave {
                id,
                connection: 0,
                is_connected: false,
                is_learner: false,
                acked: -1,
                filled_at: self.start,
                standing: Standing::Outside,
                target: self.start,
                target_at: now,
                retry_at: now,
                is_watched: false,
            });
            self.slaves.len() - 1
        });
        &mut self.slaves[at]
    }
}

impl Slave {
    /// Whether it should not be in the set.
    fn is_unfit(&self, confirmed: i64, limits: Limits, now: Instant) -> bool {
        let lag = now - self.target_at;
        match self.is_connected {
            true => self.is_learner || self.acked < confirmed || lag > limits.lag_max && self.acked < self.target,
            false => self.connection > 0 || lag >= limits.connect_max,
        }
    }
}

#[cfg(test)]
mod tests;
