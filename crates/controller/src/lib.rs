//! Elects the master of a broker group in DLedger mode. Despite its name, this is not RocketMQ's controller mode. The
//! crate is an internal part of the RaptorMQ server; applications use `raptormq-client`.
//!
//! Each broker of a [`Group`] runs a [`Member`], exposes its log to it as the [`Host`], and follows its [`Role`].
//! Members exchange heartbeats. When a majority has lost the master, one of them fences a majority for the next epoch,
//! chooses the most complete of their logs, and commits that choice through Raft. No messages pass through this crate.
//!
//! Read `election` (the rule) and `view` (a member's view of the group) first: both are pure. `member` acts on them,
//! over `consensus` and `peer`. Time is tokio's; network and disk are traits, which `system` implements for a broker
//! and the tests for a simulation.
#![forbid(unsafe_code)]

pub mod agent;
mod consensus;
mod coverage;
mod election;
mod elector;
mod error;
mod group;
mod member;
mod observed;
mod peer;
mod report;
mod state;
mod system;
mod view;

use std::io;
use std::net::SocketAddr;

pub use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

pub use coverage::{Coverage, Space};
pub use elector::{AlterError, Controllers, Elector, SyncState};
pub use error::Error;
pub use group::{Group, Peer};
pub use member::{Machine, Member};
pub use peer::{Connection, Listener, Network, Tls};
pub use report::{Mastership, ReplicaReport};
pub use state::Disk;
pub use system::{Bound, PeerPort, Running};

/// The number in a member's name: 2 for `n2`. As a slave it has this number plus one as its broker id.
pub type MemberId = u32;

/// The tenure of one master. Epochs increase from 1 and may skip numbers.
pub type Epoch = i32;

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

/// A member's current role. [`Host::fence`] has returned for an epoch before a role names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Role {
    /// No master is known.
    None,
    /// It copies the master's log.
    Slave {
        /// The master's epoch.
        epoch: Epoch,
        /// The master.
        master: MemberId,
        /// The master's [`Options::broker_address`].
        master_address: String,
    },
    /// It writes the log. A broker that was restarted is never master of its old epoch again.
    Master {
        /// Its epoch.
        epoch: Epoch,
        /// Whether it may accept sends: it is connected to a majority, is not handing over, and was not elected only to
        /// pass the end of the log on to a more complete member. May become true again.
        is_accepting: bool,
        /// Whether a successor is expected in a moment.
        is_handing_over: bool,
    },
}

/// The end of a log. A greater position is a more complete log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    /// Its last epoch entry; 0 for a log from before the group.
    pub epoch: Epoch,
    /// The log offset of its end.
    pub end: i64,
}

/// A member's copy of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Replica {
    /// Where it ends.
    pub log: Position,
    /// The highest epoch that it is fenced for.
    pub fence: Epoch,
    /// Whether it is new, was emptied or has lost its end, and has not caught up since: it may lack what it once
    /// acknowledged.
    pub is_filling: bool,
    /// False when the disk is full or has failed.
    pub is_writable: bool,
}

/// The broker, as its member sees it. These methods run on the heartbeat thread, so they must not block.
pub trait Host: Send + Sync + 'static {
    /// The current state of its log.
    fn replica(&self) -> Replica;

    /// Promises durably to write, copy and acknowledge nothing for masters of epochs below `epoch`.
    fn fence(&self, epoch: Epoch) -> BoxFuture<'_, io::Result<()>>;

    /// Takes over a connection that another member opened with [`Member::connect`].
    fn accept(&self, from: MemberId, connection: Box<dyn Connection>);

    /// The master is about to hand over: it appends what its successor needs, and then stops appending.
    fn drain(&self) -> BoxFuture<'_, ()>;

    /// Shows a warning to the operator.
    fn warn(&self, line: &str);

    /// The start of its log. A host that returns `None` is never compared with the others.
    fn coverage(&self) -> Option<Coverage> {
        None
    }

    /// Whether its disk has space for the log from this offset on, and its retention would keep what it lacks.
    fn can_refill(&self, _from: i64) -> bool {
        false
    }

    /// Drops its log and copies the master's from the first file. Ignored unless it is connected to a master.
    fn refill(&self) {}

    /// How much of the log a majority has confirmed in the current epoch; `None` unless it accepts appends as master.
    fn confirm_offset(&self) -> Option<i64> {
        None
    }

    /// Whether it has an earlier broker's metadata, whose log another member may bring into a new group. Called once.
    fn expects_log(&self) -> bool {
        false
    }

    /// The size of its log files, which must be the same on all members. Called once.
    fn log_file_bytes(&self) -> Option<u64> {
        None
    }
}
