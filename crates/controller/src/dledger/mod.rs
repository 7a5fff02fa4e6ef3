//! DLedger mode: the brokers of a group elect their master among themselves.
//!
//! Members exchange heartbeats. When a majority has lost the master, one of them fences a majority for the next epoch,
//! chooses the most complete of their logs, and commits that choice through Raft.
//!
//! Read `election` (the rule) and `view` (a member's view of the group) first: both are pure. `member` acts on them,
//! over `consensus` and `peer`.

mod consensus;
mod election;
mod group;
pub(crate) mod member;
mod peer;
mod state;
mod system;
mod view;

use std::io;
use std::net::SocketAddr;

pub use self::group::{Group, Peer};
pub use self::member::{Machine, Member};
pub(crate) use self::peer::hello::random;
pub use self::state::Disk;
pub use self::system::{Bound, PeerPort};
use crate::BoxFuture;

/// Resolves a `host:port`.
pub type Resolve = fn(String) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>>;

/// The configuration of a member.
#[derive(Clone)]
pub struct Options {
    /// This member and its peers.
    pub group: Group,
    /// `brokerName`, the same on all members.
    pub broker_name: String,
    /// The address that clients use for this broker.
    pub broker_address: String,
    /// `haSharedSecret`; empty if not set.
    pub secret: String,
    /// Called for each connection, so that a peer may change its IP address.
    pub resolve: Resolve,
}
