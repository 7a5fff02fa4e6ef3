//! What an agent knows of its broker and its group, and the rules that follow from it. No I/O and no time.

use std::collections::BTreeSet;

use super::AgentOptions;
use super::identity::Identity;
use super::problem::Problem;
use crate::missing::Missing;
use crate::{Condition, Coverage, Epoch, Guidance, Mastership, MemberId, Replica, ReplicaReport, Role, SyncState};

/// Whose controllers a broker runs under. RocketMQ's do not read the [`ReplicaReport`], so the broker itself must keep
/// them from electing it when it is unfit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Vendor {
    RaptorMq,
    RocketMq,
}

/// A group, as a controller reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct GroupState {
    pub master: Option<Master>,
    pub sync_state: SyncState,
    /// The broker to which the controllers want the master to hand over.
    pub hand_over_to: Option<MemberId>,
    pub guidance: Guidance,
}

/// A master's request to replace the set `current`.
pub(super) struct SetChange {
    pub current: SyncState,
    pub members: BTreeSet<MemberId>,
    /// See [`Condition::ELIGIBLE_FIELD`].
    pub eligible: Option<BTreeSet<MemberId>>,
}

/// What the host says of itself.
pub(super) struct Reading {
    pub replica: Replica,
    pub condition: Condition,
    pub coverage: Option<Coverage>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Master {
    pub id: MemberId,
    pub address: String,
    /// The process that was elected, which only RaptorMQ's controller tells.
    pub boot: Option<u64>,
}

impl GroupState {
    #[expect(clippy::misnamed_getters, reason = "the epoch of a group is that of its master")]
    pub(super) fn epoch(&self) -> Epoch {
        self.sync_state.master_epoch
    }

    fn master_id(&self) -> Option<MemberId> {
        self.master.as_ref().map(|master| master.id)
    }
}

/// What a broker does about the state that a controller has reported.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    Nothing,
    AskForElection,
    /// Has RocketMQ's controller end the epoch, of which this broker is the master but cannot be.
    EndEpoch,
}

/// The progress of a master that passes its role on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Handover {
    None,
    /// It has stopped accepting sends in this epoch, and waits for its successor.
    Running(Epoch),
    /// It is stopping, and has written its last records in this epoch.
    Closed(Epoch),
}

pub(super) struct View {
    /// `None` until the controllers have assigned one.
    pub id: Option<MemberId>,
    pub replica: Replica,
    pub condition: Condition,
    pub coverage: Option<Coverage>,
    /// See [`Controllers::promised_size_min`](crate::Controllers::promised_size_min).
    pub promised_size_min: usize,
    /// Whether the controllers may have heard a `minInSyncReplicas` above one from this process.
    has_reported_minimum: bool,
    /// Whether it looked healthy when the epoch began. Otherwise the controllers have chosen it as a last resort.
    may_decline: bool,
    /// Whether the controllers undo this epoch's election if its winner resigns without having begun it.
    is_undoable: bool,
    /// Whether it was allowed to drop its log, and the controllers may still take it for a complete member.
    pub may_have_dropped_log: bool,
    /// The newest state of the group. Its epochs only rise.
    pub group: GroupState,
    /// The epoch for which the host's fence has returned.
    pub fenced: Epoch,
    /// Whether a controller has accepted this process's registration.
    pub is_registered: bool,
    /// Whether the id has not yet served in any epoch, and so has acknowledged nothing.
    pub is_new: bool,
    /// Whether the group had a master at the start, and this process has not seen an epoch yet.
    pub defers_first_election: bool,
    pub is_leaving: bool,
    pub handover: Handover,
    /// An epoch that RocketMQ's controller did not end on request. It will when the heartbeats stop.
    pub unended: Option<Epoch>,
    /// An epoch that has had no master for a while, so that no better candidate is to be expected.
    pub long_vacant: Option<Epoch>,
    /// What went wrong in the last round of requests.
    pub problem: Option<Problem>,
    address: String,
    boot: u64,
    is_learner: bool,
    /// The last response, which is older than `group` if it is stale or the controllers have lost their data.
    reported: Option<GroupState>,
    /// Whether no other broker has been in the sync state set since the group or this id was new.
    is_founder: bool,
    /// The highest epoch whose master this broker cannot be.
    resigned: Epoch,
    /// The broker's epoch when it last found its group without any. The controllers may assign lower ones again.
    forgotten: Epoch,
    /// The replicas that may have been added to the current sync state set.
    pending: BTreeSet<MemberId>,
    fence_error: Option<String>,
}

impl View {
    pub(super) fn new(options: &AgentOptions, identity: &Identity, boot: u64) -> View {
        let is_new = identity.id.is_none() || identity.application.is_some();
        View {
            id: identity.id,
            replica: Replica::default(),
            condition: Condition::default(),
            coverage: None,
            promised_size_min: 0,
            has_reported_minimum: false,
            may_decline: false,
            is_undoable: false,
            may_have_dropped_log: false,
            group: GroupState::default(),
            fenced: 0,
            is_registered: false,
            is_new,
            is_leaving: false,
            handover: Handover::None,
            unended: None,
            long_vacant: None,
            problem: None,
            address: options.broker_address.clone(),
            boot,
            is_learner: options.is_learner,
            defers_first_election: false,
            reported: None,
            is_founder: is_new,
            resigned: 0,
            forgotten: 0,
            pending: BTreeSet::new(),
            fence_error: None,
        }
    }

    pub(super) fn start(&mut self, replica: Replica, defers_first_election: bool) {
        (self.replica, self.defers_first_election) = (replica, defers_first_election);
        self.resign(replica.fence);
    }

    pub(super) fn has_read(&self, reading: &Reading) -> bool {
        (self.replica, self.coverage) == (reading.replica, reading.coverage)
            && self.condition == self.with_own_fields(reading.condition)
    }

    pub(super) fn set_reading(&mut self, Reading { replica, condition, coverage }: Reading) {
        (self.replica, self.condition, self.coverage) = (replica, self.with_own_fields(condition), coverage);
        self.has_reported_minimum |= condition.sync_state_size_min > 1;
        // While it has not begun its epoch, the controllers can undo the election.
        if condition.is_stalled && self.may_decline && self.is_elected(&self.group) && self.fenced < self.group.epoch()
        {
            self.resign(self.group.epoch());
        }
        // Only a new response makes it incomplete, because the master may have deleted the same files since the last.
        let lacks = |(own, source): (Coverage, Coverage)| own.lacks_records_of(&source);
        if !coverage.zip(self.group.guidance.source).is_none_or(lacks) {
            self.set_lacks_older(false);
        }
    }

    pub(super) fn missing(&self) -> Missing {
        Missing::of_condition(&self.condition)
    }

    fn set_lacks_older(&mut self, lacks_older: bool) {
        self.missing().with(Missing::OLDER_MESSAGES, lacks_older).write_condition(&mut self.condition);
    }

    fn with_own_fields(&self, mut condition: Condition) -> Condition {
        let missing = Missing::of_condition(&condition).with(Missing::OLDER_MESSAGES, self.missing().favors_another());
        missing.write_condition(&mut condition);
        // Without a fence it can take no role, and so must not be elected.
        let is_stalled = condition.is_stalled || self.fence_error.is_some();
        Condition { is_stalled, wants_refill: self.condition.wants_refill, ..condition }
    }

    /// The master's log, if this slave lacks records of it.
    pub(super) fn better_log(&self) -> Option<Coverage> {
        let source = self.group.guidance.source.filter(|_| matches!(self.role(), Role::Slave { .. }))?;
        self.coverage?.lacks_records_of(&source).then_some(source)
    }

    /// Whether this response lets the slave drop its log.
    pub(super) fn is_dispensable(&self, state: &GroupState) -> bool {
        state.epoch() == self.group.epoch() && state.guidance.dispensable.is_some_and(|id| Some(id) == self.id)
    }

    pub(super) fn role(&self) -> Role {
        let epoch = self.group.epoch();
        match self.group.master.as_ref().filter(|_| self.is_registered && self.fenced >= epoch) {
            Some(master) if Some(master.id) != self.id => {
                Role::Slave { epoch, master: master.id, master_address: master.address.clone() }
            }
            Some(master) if self.is_me(master) && epoch > self.resigned => {
                let is_handing_over = self.handover == Handover::Running(epoch);
                let is_accepting = !is_handing_over && self.handover != Handover::Closed(epoch);
                Role::Master { epoch, is_accepting, is_handing_over }
            }
            _ => Role::None,
        }
    }

    /// The epoch of which this broker is the master.
    pub(super) fn master_epoch(&self) -> Option<Epoch> {
        let epoch = self.group.epoch();
        (self.is_elected(&self.group) && self.fenced >= epoch && epoch > self.resigned).then_some(epoch)
    }

    pub(super) fn report(&self) -> ReplicaReport {
        let SyncState { epoch: sync_state_set_epoch, members, .. } = &self.group.sync_state;
        ReplicaReport {
            boot: self.boot,
            fence: self.highest_epoch(),
            resigned: self.resigned,
            is_filling: self.lacks_records(),
            is_writable: self.is_writable(),
            is_learner: self.is_learner,
            is_leaving: self.is_leaving,
            defers_first_election: self.defers_first_election,
            mastership: self.master_epoch().map(|epoch| Mastership {
                epoch,
                sync_state_set: members.clone(),
                sync_state_set_epoch: *sync_state_set_epoch,
                pending: self.pending.clone(),
            }),
            coverage: None,
        }
    }

    /// RocketMQ's controller elects any live member of the set, and then forgets the others. An unfit member therefore
    /// has to appear dead.
    pub(super) fn sends_heartbeats(&self, vendor: Vendor) -> bool {
        let is_hiding = |state: &GroupState| {
            self.is_unfit() && self.is_member(state)
                || self.gives_way(state)
                || self.is_elected(state) && self.unended == Some(state.epoch())
        };
        match vendor {
            // A leader that the broker cannot reach steps down only if the other controllers hear it.
            Vendor::RaptorMq => {
                self.is_registered || self.id.is_some() && matches!(self.problem, Some(Problem::NoLeader(_)))
            }
            Vendor::RocketMq => self.is_registered && self.reported.as_ref().is_some_and(|it| !is_hiding(it)),
        }
    }

    /// Records a response without acting on it.
    pub(super) fn note(&mut self, state: &GroupState) {
        if state.epoch() == 0 {
            (self.is_founder, self.forgotten) = (true, self.highest_epoch());
        } else if state.sync_state.members.iter().any(|member| Some(*member) != self.id) {
            self.is_founder = false;
        }
        let is_first = self.reported.replace(state.clone()).is_none();
        let is_previous = |master: &Master| master.boot.map_or(is_first && self.lacks_records(), |it| it != self.boot);
        if state.master.as_ref().is_some_and(|master| self.is_me(master) && is_previous(master)) {
            // The controller has elected an earlier process, whose log this one may no longer have.
            self.resign(state.epoch());
        }
    }

    /// Applies a response, unless it is older than what the broker knows.
    pub(super) fn adopt(&mut self, state: &GroupState, vendor: Vendor) {
        if self.is_behind(state) {
            return;
        }
        if state.epoch() > self.group.epoch() {
            if self.is_elected(state) && vendor == Vendor::RocketMq && self.is_unfit() {
                self.resign(state.epoch());
            }
            (self.group, self.defers_first_election) = (state.clone(), false);
            self.is_undoable = vendor == Vendor::RaptorMq;
            self.may_decline = self.is_undoable && self.replica.is_writable;
            self.promised_size_min = if self.has_reported_minimum { usize::MAX } else { 0 };
            self.pending.clear();
        } else {
            self.adopt_in_epoch(state);
        }
        if vendor == Vendor::RocketMq {
            self.promised_size_min = 0;
        }
        if self.is_elected(state) {
            self.set_lacks_older(false);
        } else if let Some((own, source)) = self.coverage.zip(state.guidance.source) {
            self.set_lacks_older(own.lacks_records_of(&source));
        }
    }

    fn adopt_in_epoch(&mut self, state: &GroupState) {
        if !self.is_elected(&self.group) {
            if self.is_elected(state) {
                // The epoch began with this id at another address.
                self.resign(state.epoch());
            }
            self.group.master.clone_from(&state.master);
        }
        (self.group.hand_over_to, self.group.guidance) = (state.hand_over_to, state.guidance);
        self.commit(state.sync_state.clone());
    }

    /// Whether the controller knows less than this broker.
    pub(super) fn is_behind(&self, state: &GroupState) -> bool {
        state.epoch() < self.highest_epoch()
            || state.epoch() == self.group.epoch() && state.master_id() != self.group.master_id()
    }

    pub(super) fn behind(&self, state: &GroupState, vendor: Vendor) -> Problem {
        Problem::EpochBehind { vendor, reported: state.epoch(), own: self.highest_epoch() }
    }

    /// What to do after [`View::adopt`], or what the operator has to do.
    pub(super) fn next_step(&self, state: &GroupState, vendor: Vendor) -> Result<Step, Problem> {
        let is_rocketmq = vendor == Vendor::RocketMq;
        let behind = || self.behind(state, vendor);
        if let Some(error) = &self.fence_error {
            return Err(Problem::Fence(error.clone()));
        }
        match &state.master {
            Some(master) if Some(master.id) != self.id && self.is_behind(state) => Err(behind()),
            Some(master) if Some(master.id) != self.id => Ok(Step::Nothing),
            Some(master) if !self.is_me(master) => {
                Err(Problem::IdInUse { id: master.id, address: master.address.clone() })
            }
            Some(_) if self.master_epoch() == Some(state.epoch()) && state.epoch() > self.forgotten => {
                Ok(Step::Nothing)
            }
            _ if is_rocketmq && self.is_unfit() && self.is_member(state) => Err(self.unfitness()),
            _ if is_rocketmq && self.gives_way(state) => Err(Problem::Unwritable),
            Some(_) if is_rocketmq && state.epoch() <= self.resigned.max(self.forgotten) => Ok(Step::EndEpoch),
            Some(_) if self.is_behind(state) => Err(behind()),
            Some(_) => Ok(Step::Nothing),
            // Ending and electing in turn raises the epoch of RocketMQ's controller, which ignores the fence.
            None if is_rocketmq && self.is_only_member(state) && !self.is_leaving => Ok(Step::AskForElection),
            None if state.epoch() < self.group.epoch() => Err(behind()),
            None if self.is_learner || self.is_leaving => Err(Problem::NoMaster),
            None if state.epoch() == 0 && self.is_new && self.defers_first_election => Err(Problem::Deferring),
            None if state.epoch() == 0 && is_rocketmq && !self.is_new => Err(behind()),
            None if state.epoch() > 0 && is_rocketmq && self.lacks_records() => Err(Problem::NoMaster),
            None => Ok(Step::AskForElection),
        }
    }

    pub(super) fn resign(&mut self, epoch: Epoch) {
        self.resigned = self.resigned.max(epoch);
    }

    /// Before it ends an epoch at RocketMQ's controller, which may have lost its data. It then goes on until that has
    /// passed the epochs that the brokers know.
    pub(super) fn note_ending(&mut self) {
        self.forgotten = self.highest_epoch();
    }

    /// Another broker has this one's id, so this one has no role and sends no heartbeats.
    pub(super) fn give_up_id(&mut self) {
        self.is_registered = false;
        self.resign(self.group.epoch());
    }

    pub(super) fn fence_succeeded(&mut self, epoch: Epoch) {
        (self.fenced, self.fence_error) = (epoch, None);
        if !self.may_have_dropped_log || epoch != self.group.epoch() {
            return;
        }
        // The controllers may have elected it by a heartbeat from before it dropped its log.
        if self.replica.is_filling && self.is_elected(&self.group) {
            self.resign(epoch);
        }
        let is_slave = self.group.master.is_some() && !self.is_elected(&self.group);
        self.may_have_dropped_log = self.replica.is_filling && is_slave && self.is_member(&self.group);
    }

    pub(super) fn fence_failed(&mut self, error: String) {
        self.fence_error = Some(error);
        if self.is_elected(&self.group) && (self.is_undoable || !self.is_only_member(&self.group)) {
            self.resign(self.group.epoch());
        }
    }

    /// Before a request to replace the set: returns this master's id and the members that have become pending. `None`
    /// if `current` is outdated.
    pub(super) fn propose(&mut self, change: &SetChange, vendor: Vendor) -> Option<(MemberId, BTreeSet<MemberId>)> {
        let SetChange { current, members, eligible } = change;
        let id = self.id.filter(|_| self.master_epoch().is_some() && self.group.sync_state == *current)?;
        let added = &(members - &current.members) - &self.pending;
        self.pending.extend(&added);
        if eligible.is_some() && vendor == Vendor::RaptorMq {
            self.promised_size_min = self.promised_size_min.max(members.len() + 1);
        }
        Some((id, added))
    }

    /// The controllers have made this change, and given the new set this epoch.
    pub(super) fn succeed(&mut self, change: &SetChange, epoch: i32) {
        let master_epoch = change.current.master_epoch;
        if change.eligible.is_none() && master_epoch == self.group.epoch() {
            self.promised_size_min = 0;
        }
        self.commit(SyncState { master_epoch, epoch, members: change.members.clone() });
    }

    /// The request that made these members pending was rejected.
    pub(super) fn withdraw(&mut self, added: &BTreeSet<MemberId>) {
        self.pending = &self.pending - added;
    }

    /// The controllers have committed this set.
    fn commit(&mut self, state: SyncState) {
        let known = &mut self.group.sync_state;
        if state.master_epoch != known.master_epoch {
            return;
        }
        if state.epoch > known.epoch {
            *known = state;
            self.pending.clear();
        } else if state.epoch == known.epoch && state.members.is_subset(&known.members) {
            // RocketMQ's `cleanBrokerMetadata` removes members without raising the epoch.
            known.members = state.members;
        }
    }

    /// Whether a stopping broker has nothing left to hand over.
    pub(super) fn may_leave(&self) -> bool {
        match self.handover {
            Handover::Running(_) => false,
            Handover::Closed(epoch) if epoch == self.group.epoch() => true,
            _ => !self.is_elected(&self.group) || self.group.epoch() <= self.resigned || self.fence_error.is_some(),
        }
    }

    pub(super) fn is_writable(&self) -> bool {
        self.replica.is_writable && self.fence_error.is_none()
    }

    fn highest_epoch(&self) -> Epoch {
        self.replica.fence.max(self.group.epoch())
    }

    /// A store that has not caught up with a master is complete all the same if its broker founded the group.
    fn lacks_records(&self) -> bool {
        let has_founded = self.is_founder && self.reported.as_ref().is_some_and(|state| self.is_only_member(state));
        self.replica.is_filling && !has_founded
    }

    fn is_unfit(&self) -> bool {
        self.is_learner || self.lacks_records()
    }

    /// A member that cannot write leaves the next election to the others. It can still serve reads if none of them comes.
    fn gives_way(&self, state: &GroupState) -> bool {
        let is_serving = self.is_elected(state) && state.epoch() > self.resigned;
        let is_last_resort = self.long_vacant == Some(state.epoch()) && self.fence_error.is_none();
        !self.is_writable() && self.is_member(state) && !self.is_only_member(state) && !is_serving && !is_last_resort
    }

    fn unfitness(&self) -> Problem {
        if self.is_learner { Problem::LearnerInSet } else { Problem::LacksRecords }
    }

    fn is_me(&self, master: &Master) -> bool {
        Some(master.id) == self.id && master.address == self.address
    }

    fn is_elected(&self, state: &GroupState) -> bool {
        state.master.as_ref().is_some_and(|master| self.is_me(master))
    }

    fn is_member(&self, state: &GroupState) -> bool {
        self.id.is_some_and(|id| state.sync_state.members.contains(&id))
    }

    fn is_only_member(&self, state: &GroupState) -> bool {
        self.is_member(state) && state.sync_state.members.len() == 1
    }
}
