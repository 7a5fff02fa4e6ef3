//! What an agent tells the operator. Each message is one line and says what to do.

use std::mem::discriminant;
use std::time::Duration;

use raptormq_protocol::code::ResponseCode;
use tokio::time::Instant;

use super::requests::Failure;
use super::view::Vendor;
use crate::{Epoch, MemberId};

/// Within this time, a problem of the same kind is not logged again.
const WARNING_PERIOD: Duration = Duration::from_secs(300);

/// How to make RocketMQ's controller accept the master that the operator chooses.
const START_OVER: &str = "run `mqadmin cleanBrokerMetadata -l` for this broker name, and then `mqadmin electMaster` for \
                          the broker that has the most complete log";

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Problem {
    #[error("{0}")]
    Addresses(String),
    #[error("no controller responds ({0}); start the controllers, or correct controllerAddr")]
    Unreachable(String),
    #[error(
        "{0} is not a controller, but another RocketMQ server such as a name server or a broker; set controllerAddr to \
         the addresses in the controllers' controllerDLegerPeers or jRaftControllerRPCAddr"
    )]
    NotAController(String),
    #[error("the controllers have no leader that this broker can reach ({0}); a majority of them must run")]
    NoLeader(String),
    #[error(
        "the controllers {0} and {1} are leaders of different groups, so neither is used; list the controllers of one \
         group in controllerAddr"
    )]
    TwoGroups(String, String),
    #[error(
        "the controller {address} denies access: {remark}; this broker must sign with the account in the controllers' \
         controllerWriteCredentials"
    )]
    Denied { address: String, remark: String },
    #[error("{0}")]
    Request(Failure),
    #[error("cannot write {path}: {error}; this broker needs the file to join its group")]
    IdentityFile { path: String, error: String },
    #[error(
        "this broker's id {id} is in use by the broker at {address}; stop the one with the copied store, and delete \
         its brokerIdentity file. If this one is the original, restart it afterwards"
    )]
    IdInUse { id: MemberId, address: String },
    #[error(
        "the controller ignores this broker's heartbeats, as it does if brokerName={broker_name} belongs to another \
         cluster than brokerClusterName={cluster_name}; broker names must be unique among the clusters that share \
         controllers, so correct one of the keys and delete the file brokerIdentity"
    )]
    OtherCluster { cluster_name: String, broker_name: String },
    #[error(
        "the controllers are at epoch {reported} and do not know this broker's epoch {own}, so they have lost their data \
         or controllerAddr names other controllers; roles stay as they are. {}",
        remedy(*.vendor, *.reported)
    )]
    EpochBehind { vendor: Vendor, reported: Epoch, own: Epoch },
    #[error(
        "waiting for the group's current master, which does not use these controllers, to be restarted in controller \
         mode; if it is gone for good, run `mqadmin electMaster` for this broker"
    )]
    Deferring,
    #[error("the group has no master; start a member of the sync state set, which `mqadmin getSyncStateSet` lists")]
    NoMaster,
    /// Holds the reason that RaptorMQ's controller gives.
    #[error("the group has no master: {0}")]
    NoElection(String),
    #[error(
        "this broker's store lacks messages that it may have acknowledged, so it will not be the master; start another \
         member of the sync state set. If there is none, {START_OVER}"
    )]
    LacksRecords,
    #[error(
        "this broker is in the sync state set, but will not be the master because of asyncLearner=true; start another \
         member of the set, or remove that key"
    )]
    LearnerInSet,
    #[error("this broker cannot write to its store, so it leaves the master role to the others; check its disk")]
    Unwritable,
    #[error("this broker cannot take a role until its store can be written: {0}")]
    Fence(String),
    #[error("cannot hand over the master role: {0}")]
    Handover(String),
    #[error("{0}")]
    Incomplete(String),
}

fn remedy(vendor: Vendor, reported: Epoch) -> String {
    match vendor {
        Vendor::RocketMq if reported > 0 => format!("To go on with these controllers, {START_OVER}"),
        _ => {
            "To go on with these controllers, run `mqadmin electMaster` for the broker that was the master last".into()
        }
    }
}

impl Problem {
    /// Whether a registration has failed because a live broker has the id.
    pub(super) fn is_id_in_use(&self) -> bool {
        match self {
            Problem::Request(failure) => failure.code() == Some(ResponseCode::CONTROLLER_BROKER_ID_INVALID),
            problem => matches!(problem, Problem::IdInUse { .. }),
        }
    }
}

impl From<Failure> for Problem {
    fn from(failure: Failure) -> Problem {
        match failure {
            Failure::Denied { address, remark } => Problem::Denied { address, remark },
            failure => Problem::Request(failure),
        }
    }
}

/// The kinds of problems that were logged recently.
#[derive(Default)]
pub(super) struct Warned(Vec<(Problem, Instant)>);

impl Warned {
    /// Whether to log this problem now.
    pub(super) fn is_due(&mut self, problem: &Problem) -> bool {
        let is_alike = |other: &Problem| match problem {
            // Each step of a refill has its own message, and all of them are logged.
            Problem::Incomplete(_) => other == problem,
            _ => discriminant(other) == discriminant(problem),
        };

        self.0.retain(|(_, at)| at.elapsed() < WARNING_PERIOD);
        let is_due = !self.0.iter().any(|(other, _)| is_alike(other));
        if is_due {
            self.0.push((problem.clone(), Instant::now()));
        }
        is_due
    }
}
