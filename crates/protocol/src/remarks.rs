//! Fragments of remarks that distinguish failures with the same response code.
//!
//! They are part of the wire protocol: clients, proxies and brokers of different releases run side by side, so none of
//! them may be reworded.

/// SERVICE_NOT_AVAILABLE from a broker that has no elected master to forward the request to. That remark also
/// contains [`DLEDGER_GROUP`], so this fragment must be checked first.
pub const NO_MASTER: &str = "reaches no master";
/// SERVICE_NOT_AVAILABLE from an elected master that could not get the request confirmed, in controller mode too.
pub const DLEDGER_GROUP: &str = "DLedger group";
/// SYSTEM_BUSY from a RaptorMQ slave that does not serve reads. That remark also contains [`REJECTED`], so this
/// fragment must be checked first.
pub const SLAVE: &str = "this broker is a slave";
/// RocketMQ's prefix for SYSTEM_BUSY from either a slave or an overloaded master.
pub const REJECTED: &str = "[REJECTREQUEST]";
/// A send is rejected because of its topic's backlog. The broker serves other topics as usual.
pub const BACKLOG_FULL: &str = "[BACKLOG_FULL]";
/// Begins the remark of RaptorMQ's proxy for a request that may have reached its broker in some attempt.
pub const NO_RESPONSE: &str = "the proxy got no response";
/// SERVICE_NOT_AVAILABLE from an elected master that has executed the request, although a failover may undo it.
pub const UNCONFIRMED: &str = "it may or may not take effect";
/// SERVICE_NOT_AVAILABLE from a broker that has lost its role or stopped in the middle of a change.
pub const INCOMPLETE: &str = "the change may be incomplete";
