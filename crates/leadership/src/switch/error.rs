//! Why the tool changes nothing.

use raptormq_protocol::standby::StandbyState;

/// A precondition that does not hold, with advice. Each text field but `problem` and `failure` is a broker's address.
#[derive(Clone, Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each variant's message says what it means")]
pub enum PlanError {
    #[error(
        "both {own} and {other} are active masters; a broker becomes a standby only if it starts with peerNamesrvAddr and an \
         empty store, so stop the one that is not production, and move its store away"
    )]
    TwoMasters { own: String, other: String },
    #[error(
        "{unrelated} belongs to another group than {own}, with the same brokerName; correct peerNamesrvAddr at this side's \
         brokers"
    )]
    OtherGroup { own: String, unrelated: String },
    #[error(
        "{0} has handed the group over to this side, so neither side accepts sends; first repeat `raptormq standby switch`, \
         or undo it with --cancel"
    )]
    UnfinishedSwitch(String),
    #[error("this side is already {0}, but has no master; start its master, or see `raptormq replicas resume`")]
    NoMasterHere(StandbyState),

    #[error("no standby is running on this side; start one, or check -n")]
    NoStandby,
    #[error("{failure}")]
    StandbySilent { failure: String },
    #[error(
        "{address} rejects this account: {failure}. Both sides must accept the same password; if you have rotated it on one \
         side only, repeat that on the other with --password-stdin"
    )]
    AccountRejected { address: String, failure: String },
    #[error("{address} is {state}, and not a standby; `raptormq standby rejoin` makes it one")]
    NotAStandby { address: String, state: StandbyState },
    #[error("{address} cannot take over: {problem}")]
    Unfit { address: String, problem: String },
    #[error(
        "{address} cannot take over: {problem}. Start that side's master, or use `raptormq standby failover` if it is lost"
    )]
    UnfitWithoutSource { address: String, problem: String },
    #[error(
        "the commit log of {address} begins at offset {log_start}, and its source still has older messages; wait until \
         they have expired, or add --allow-data-loss to the switch"
    )]
    ShorterLog { address: String, log_start: i64 },
    #[error("{0} cannot be elected; restart it without asyncLearner")]
    Learner(String),
    #[error(
        "as the master, {address} would reject every send, because it has minInSyncReplicas={size_min}, and this side has \
         only {broker_count} of those brokers ready; start the others, or lower that key on this side"
    )]
    TooFewBrokers { address: String, size_min: usize, broker_count: usize },
    #[error(
        "as the master, {address} would confirm no send, because its brokerRole and inSyncReplicas require {count_min} \
         brokers, and this side has only {broker_count} ready; start the others, or lower inSyncReplicas on this side"
    )]
    TooFewReplicas { address: String, count_min: usize, broker_count: usize },

    #[error("the other side has no master; start it, or use `raptormq standby failover` if it is lost")]
    NoSource,
    #[error("no name server of the other side responds, so its members are unknown")]
    MembersUnknown,
    #[error("{address} on the other side must become a standby, or be stopped: {failure}")]
    MemberSilent { address: String, failure: String },
    #[error("{0} is RocketMQ, which cannot become a standby; replace it with RaptorMQ, or stop it")]
    MemberIsRocketMq(String),
    #[error(
        "{0} has no peerNamesrvAddr, so it could not follow; set it to this side's name servers, with `mqadmin \
         updateBrokerConfig` for example"
    )]
    MemberHasNoPeer(String),
    #[error(
        "{0} has no contact with its controllers, so a switch could not be undone; start them, or stop that side and use \
         `raptormq standby failover`"
    )]
    MemberLacksControllers(String),

    #[error(
        "this side has been promoted; finish the switch; unless the other side is RocketMQ, you can then switch back with \
         its name servers"
    )]
    Promoted,
    #[error(
        "{0} does not respond, and may have accepted sends; start it, or give it up with `raptormq standby failover` and \
         the other side's name servers"
    )]
    SuccessorSilent(String),
    #[error("the other side has no master; start it, and repeat the command")]
    NothingToResume,
}
