//! The brokers of a group on both sides, and the state of each, as the tool finds them. *This side* is the one whose name
//! servers the operator has selected.

use std::collections::BTreeSet;

use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::route::MASTER_ID;
use raptormq_protocol::standby::StandbyState;

use super::error::PlanError;
use crate::identity::{self, Kinship};
use crate::sides::record::{Handover, Promotion};
use crate::sides::report::Report;

/// What the tool knows of one group.
#[derive(Clone, Debug)]
pub struct Survey {
    /// The brokers that are listed, or that another broker or a roster has named.
    pub brokers: Vec<Broker>,
    /// The names of all groups on the other side; `None` if none of its name servers responds.
    pub peer_groups: Option<BTreeSet<String>>,
}

/// One broker of the group.
#[derive(Clone, Debug)]
pub struct Broker {
    /// The address for clients.
    pub address: String,
    /// Whether the selected name servers are its own.
    pub is_on_this_side: bool,
    /// Its id at this side's name servers.
    pub own_id: Option<i64>,
    /// Its id at the other side's.
    pub peer_id: Option<i64>,
    /// Its response.
    pub contact: Contact,
}

/// The outcome of a query of a broker's state.
#[derive(Clone, Debug)]
pub enum Contact {
    /// The broker is RaptorMQ.
    Report(Box<Report>),
    /// The broker is RocketMQ.
    Foreign,
    /// Nothing is known.
    Failed(CallFailure),
}

/// A broker that has reported its state.
#[derive(Clone, Copy, Debug)]
pub struct Reporter<'a> {
    /// The address for clients.
    pub address: &'a str,
    /// Its state.
    pub report: &'a Report,
}

/// A call without a successful response.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{text}")]
pub struct CallFailure {
    /// What the procedures decide on.
    pub kind: FailureKind,
    /// What the operator reads.
    pub text: String,
}

/// What a failed call proves about the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// The connection was refused or lost.
    Unreachable,
    /// The server may be running.
    NoResponse,
    /// The server is running.
    Rejected(ResponseCode),
}

impl Broker {
    /// Its state, if it has reported one.
    pub fn report(&self) -> Option<&Report> {
        match &self.contact {
            Contact::Report(report) => Some(report),
            Contact::Foreign | Contact::Failed(_) => None,
        }
    }

    /// Why it has not responded.
    pub fn failure(&self) -> Option<&CallFailure> {
        match &self.contact {
            Contact::Failed(failure) => Some(failure),
            Contact::Report(_) | Contact::Foreign => None,
        }
    }

    /// Whether a name server of either side lists it as the master.
    pub fn is_listed_master(&self) -> bool {
        self.own_id == Some(MASTER_ID) || self.peer_id == Some(MASTER_ID)
    }

    /// Whether the other side's name servers list it as a slave or a standby.
    pub fn is_peer_slave(&self) -> bool {
        self.peer_id.is_some_and(|id| id != MASTER_ID)
    }

    /// Whether this side's do.
    pub fn is_own_slave(&self) -> bool {
        self.own_id.is_some_and(|id| id != MASTER_ID)
    }

    /// Whether any name server lists it.
    pub fn is_listed(&self) -> bool {
        self.own_id.is_some() || self.peer_id.is_some()
    }
}

impl Survey {
    /// The brokers of this side that have reported their state.
    pub fn this_side(&self) -> impl Iterator<Item = Reporter<'_>> {
        self.reporters(true)
    }

    /// Those of the other side.
    pub fn other_side(&self) -> impl Iterator<Item = Reporter<'_>> {
        self.reporters(false)
    }

    /// The brokers of one side that have reported their state.
    pub fn reporters(&self, is_on_this_side: bool) -> impl Iterator<Item = Reporter<'_>> {
        let brokers = self.brokers.iter().filter(move |broker| broker.is_on_this_side == is_on_this_side);
        brokers.filter_map(|broker| Some(Reporter { address: &broker.address, report: broker.report()? }))
    }

    /// This side's brokers in one of these states.
    pub fn in_state(&self, states: &[StandbyState]) -> Vec<Reporter<'_>> {
        self.this_side().filter(|broker| states.contains(&broker.report.state())).collect()
    }

    /// The broker at an address.
    pub fn find(&self, address: &str) -> Option<&Broker> {
        self.brokers.iter().find(|broker| broker.address == address)
    }

    /// Whether the group is meant to exist on both sides. A broker that does not respond may be.
    pub fn is_paired(&self) -> bool {
        self.brokers.iter().any(|broker| match &broker.contact {
            Contact::Report(report) => report.state() != StandbyState::Active || !report.peer_name_servers.is_empty(),
            Contact::Foreign => false,
            Contact::Failed(_) => broker.own_id.is_some(),
        })
    }

    /// The other side's master, if it is RaptorMQ and responds.
    pub fn source(&self) -> Option<Reporter<'_>> {
        let masters = self.other_side().filter(|broker| broker.report.is_active_master());
        masters.max_by_key(|master| (master.report.promotion, master.report.position.epoch))
    }

    /// The other side's master, if it is RocketMQ and responds.
    pub fn foreign_source(&self) -> Option<&Broker> {
        let mut others = self.brokers.iter().filter(|broker| !broker.is_on_this_side);
        others.find(|broker| {
            matches!(broker.contact, Contact::Foreign) && broker.own_id.is_none() && !broker.is_peer_slave()
        })
    }

    /// The address and the promotion of the other side's master, whether that is RaptorMQ or RocketMQ.
    pub fn any_source(&self) -> Option<(&str, Promotion)> {
        if let Some(master) = self.source() {
            return Some((master.address, master.report.promotion));
        }
        self.foreign_source().map(|master| (master.address.as_str(), Promotion::default()))
    }

    /// An active master of the same group, on either side, that was promoted later than the broker with this report.
    pub fn successor_of(&self, report: &Report) -> Option<Reporter<'_>> {
        let group_id = report.identity().binding_id();
        self.this_side().chain(self.other_side()).find(|other| {
            let kinship = identity::kinship(group_id, other.report.identity().binding_id(), false);
            kinship != Kinship::Other && other.report.is_active_master() && other.report.promotion > report.promotion
        })
    }

    /// This side's active brokers, unless the other side has a later promotion.
    pub fn active_here(&self) -> Vec<Reporter<'_>> {
        let other_promotion = self.members_there().map(|broker| broker.report.promotion).max();

        let mut active = self.in_state(&[StandbyState::Active]);
        active.retain(|broker| Some(broker.report.promotion) >= other_promotion);
        active
    }

    /// The state of the broker at an address, if it has reported one.
    pub fn report_of(&self, address: &str) -> Option<&Report> {
        self.find(address)?.report()
    }

    /// The other side's active brokers.
    pub fn members_there(&self) -> impl Iterator<Item = Reporter<'_>> {
        self.other_side().filter(|broker| broker.report.state() == StandbyState::Active)
    }

    /// This side's brokers that can count as a replica of a send.
    pub fn replicas(&self) -> impl Iterator<Item = Reporter<'_>> {
        self.this_side().filter(|broker| !broker.report.is_learner)
    }

    /// Those of them that have no problem.
    pub fn following(&self) -> impl Iterator<Item = Reporter<'_>> {
        self.replicas().filter(|standby| standby.report.status.problem.is_none())
    }

    /// The other side's former master, if it has handed over, and no later promotion has followed there.
    pub fn handover_to_this_side(&self) -> Option<(Reporter<'_>, &Handover)> {
        let latest = self.other_side().map(|broker| broker.report.promotion).max()?;
        let mut current = self.other_side().filter(|broker| broker.report.promotion == latest);
        current.find_map(|former| Some((former, former.report.handover.as_ref()?)))
    }

    /// The standby for which an earlier run has already asked the operator to stop RocketMQ's master.
    pub fn awaiting_stop(&self) -> Option<Reporter<'_>> {
        self.in_state(&[StandbyState::Standby]).into_iter().find(|standby| standby.report.awaits_source_stop)
    }

    /// The promotion after all that the brokers know of.
    pub fn next_promotion(&self, now_ms: i64) -> Promotion {
        let latest = self.brokers.iter().filter_map(Broker::report).map(Report::latest_promotion).max();
        latest.unwrap_or_default().next(now_ms)
    }

    /// Checks that at most one side has an active master that will not step aside.
    ///
    /// # Errors
    /// Both have one.
    pub fn check_one_side_is_active(&self) -> Result<(), PlanError> {
        let Some((other, promotion)) = self.any_source() else { return Ok(()) };
        let is_rival = |own: &Reporter<'_>| own.report.is_active_master() && own.report.promotion == promotion;
        let Some(own) = self.this_side().find(is_rival) else { return Ok(()) };
        Err(PlanError::TwoMasters { own: own.address.to_owned(), other: other.to_owned() })
    }

    /// Checks that the other side has only brokers of one group, and that this side has a broker of that group.
    ///
    /// A mistyped `peerNamesrvAddr` at a single standby adds another group's brokers to the survey.
    ///
    /// # Errors
    /// A command could reach another group.
    pub fn check_one_group(&self) -> Result<(), PlanError> {
        let id_of = |broker: &Reporter<'_>| broker.report.identity().binding_id();
        let here = Vec::from_iter(self.this_side().filter(|broker| id_of(broker).is_some()));
        let there = Vec::from_iter(self.other_side().filter(|broker| id_of(broker).is_some()));

        let paired = there.iter().find(|other| here.iter().any(|own| id_of(own) == id_of(other)));
        let Some(own) = paired.or(here.first()).or(there.first()) else { return Ok(()) };
        let Some(unrelated) = there.iter().find(|other| id_of(other) != id_of(own)) else { return Ok(()) };
        Err(PlanError::OtherGroup { own: own.address.to_owned(), unrelated: unrelated.address.to_owned() })
    }

    /// Checks that no switch waits for a promotion on this side.
    ///
    /// # Errors
    /// One does. It could be neither finished nor undone once its target has been detached.
    pub fn check_no_handover(&self) -> Result<(), PlanError> {
        match self.handover_to_this_side() {
            Some((former, _)) => Err(PlanError::UnfinishedSwitch(former.address.to_owned())),
            None => Ok(()),
        }
    }

    /// This side's brokers that do not respond, whether they are listed or have stopped, and why.
    pub fn missing_here(&self) -> impl Iterator<Item = (&str, &CallFailure)> {
        let own = self.brokers.iter().filter(|broker| broker.is_on_this_side);
        own.filter_map(|broker| Some((broker.address.as_str(), broker.failure()?)))
    }

    /// The listed brokers of a side that have not responded, and why.
    pub fn silent(&self, is_on_this_side: bool) -> impl Iterator<Item = (&str, &CallFailure)> {
        let listed =
            self.brokers.iter().filter(move |broker| broker.is_on_this_side == is_on_this_side && broker.is_listed());
        listed.filter_map(|broker| Some((broker.address.as_str(), broker.failure()?)))
    }

    /// The error for a side without a broker in the state that a procedure needs.
    pub fn no_standby(&self) -> PlanError {
        if let Some((_, failure)) = self.silent(true).next() {
            return PlanError::StandbySilent { failure: failure.to_string() };
        }
        let Some(Reporter { address, report }) = self.this_side().next() else {
            return self.account_rejection().unwrap_or(PlanError::NoStandby);
        };
        PlanError::NotAStandby { address: address.to_owned(), state: report.state() }
    }

    /// The error for a broker that rejects the operator's account. It may be the one that a procedure misses, because the
    /// side of a master shows only in its report.
    pub fn account_rejection(&self) -> Option<PlanError> {
        for broker in &self.brokers {
            if let Some(failure) = broker.failure()
                && failure.kind == FailureKind::Rejected(ResponseCode::NO_PERMISSION)
            {
                let address = broker.address.clone();
                return Some(PlanError::AccountRejected { address, failure: failure.to_string() });
            }
        }
        None
    }
}
