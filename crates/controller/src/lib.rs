//! Tells a broker whether it is the master or a slave of its group. The crate is an internal part of the RaptorMQ
//! server; applications use `raptormq-client`.
//!
//! A broker exposes its log as the [`Host`], and follows the [`Role`] that an [`Elector`] publishes. There are two:
//!
//! - In controller mode, an [`agent::Agent`] is the client of the controllers, which elect the master from the sync
//!   state set. The controller itself is in `raptormq-controller-server`.
//! - In DLedger mode, each broker of a [`Group`] runs a [`Member`], and the members elect the master among themselves.
//!
//! Both fence the host for an epoch before they publish a role in it. No messages pass through this crate. Time is
//! tokio's; network and disk are traits, which each mode's `system` implements for a broker, and the tests for a
//! simulation.
#![forbid(unsafe_code)]

pub mod agent;
pub mod checksummed;
mod coverage;
mod dledger;
mod elector;
mod error;
mod host;
mod missing;
mod network;
mod observed;
mod raft_wire;
mod refill;
mod running;
pub mod voters;

pub use futures_util::future::BoxFuture;

pub use agent::report::{Condition, Guidance, Mastership, ReplicaReport};
pub use coverage::{Coverage, Space};
pub use coverage::{ONLY_EXPIRED_ABSENT, SETTLING_DELAY};
pub use dledger::member::departures::Admission;
pub use dledger::{Bound, Disk, Group, Machine, Member, Options, Peer, PeerPort, Resolve};
pub use elector::{AlterError, Controllers, Elector, Role, SyncState};
pub use error::Error;
pub use host::{Host, Position, Replica};
pub use missing::Missing;
pub use network::{Connection, Listener, Network, Passwords, Tls};
pub use raft_wire::{AppendResponse, VoteCall};
pub use running::Running;

/// A broker's number in its group. In controller mode it is the id that the controllers have assigned. In DLedger mode
/// it is the number in the member's name, 2 for `n2`, and a slave's broker id is this number plus one.
pub type MemberId = u32;

/// The tenure of one master. Epochs increase from 1 and may skip numbers.
pub type Epoch = i32;
