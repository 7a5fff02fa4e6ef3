//! Elects the master of a broker group (DLedger mode).
//!
//! Each broker of a [`Group`] runs a [`Member`], tells it about its log as the [`Host`], and does what its [`Role`] says.
//! Members exchange heartbeats. When a majority misses the master, one of them fences a majority for the next epoch,
//! chooses the fullest log among the fenced, and commits that choice through Raft. Messages never pass through here.
//!
//! Read `election` (the rule) and `view` (what a member knows, and what follows from it) first: both are pure. `member`
//! acts on them, over `consensus` and `peer`. Time is tokio's; network and disk are traits, which `system` implements for
//! a broker and the tests for a simulation.
#![forbid(unsafe_code)]

mod consensus;
mod coverage;
mod election;
mod error;
mod group;
mod member;
mod peer;
mod saved;
mod system;
mod view;

use std::io;
use std::net::SocketAddr;

pub use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

pub use coverage::{Coverage, Space};
pub use error::Error;
pub use group::{Group, Peer};
pub use member::{Machine, Member};
pub use peer::{Connection, Listener, Network, Tls};
pub use saved::Disk;
pub use system::{Bound, PeerPort, Running};

/// The number in a member's name: 2 for `n2`. As a slave it has this number plus one as its broker id.
pub type MemberId = u32;

/// The time of one master. Epochs rise from 1 and may jump.
pub type Epoch = i32;

/// Finds the addresses of a `host:port`.
pub type Resolve = fn(String) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>>;

/// The configuration of a member.
#[derive(Clone)]
pub struct Options {
    /// Who it is, and who the others are.
    pub group: Group,
    /// `brokerName`, the same on all members.
    pub broker_name: String,
    /// Where clients reach this broker.
    pub broker_address: String,
    /// `haSharedSecret`; empty when there is none.
    pub secret: String,
    /// Asked at each connection, so that a peer may change its IP address.
    pub resolve: Resolve,
}

/// What a member is to be. [`Host::fence`] has returned for an epoch before a role names it.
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
        /// Whether it may take sends: it hears a majority, does not hand over, and was not elected only to pass the end
        /// of the log on to a more complete member. May become true again.
        is_accepting: bool,
        /// Whether a successor is expected in a moment.
        is_handing_over: bool,
    },
}

/// How far a log is. The greater is the fuller one.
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
    /// How far it is.
    pub log: Position,
    /// The highest epoch that it is fenced for.
    pub fence: Epoch,
    /// Whether it is new, was emptied or has lost its end, and has not caught up since: it may lack what it once
    /// acknowledged.
    pub is_filling: bool,
    /// False when the disk is full or has failed.
    pub is_writable: bool,
}

/// The broker, as its member sees it. Called on the thread that sends heartbeats: nothing here may block.
pub trait Host: Send + Sync + 'static {
    /// Its log as it is now.
    fn replica(&self) -> Replica;

    /// Promises durably to write, copy and acknowledge nothing for masters of epochs below `epoch`.
    fn fence(&self, epoch: Epoch) -> BoxFuture<'_, io::Result<()>>;

    /// Takes the connection that another member has made by [`Member::connect`].
    fn accept(&self, from: MemberId, connection: Box<dyn Connection>);

    /// The master is about to hand over: it appends what its successor needs, and then nothing more.
    fn drain(&self) -> BoxFuture<'_, ()>;

    /// Shows a line to the operator.
    fn warn(&self, line: &str);

    /// The beginning of its log. A host that does not say is never compared with the others.
    fn coverage(&self) -> Option<Coverage> {
        None
    }

    /// Whether its disk has space for the log from this offset on, and its retention would keep what it lacks.
    fn can_refill(&self, _from: i64) -> bool {
        false
    }

    /// Drops its log and copies the master's from the first file. Ignored unless it is connected to a master.
    fn refill(&self) {}

    /// How much of the log a majority has confirmed in the current epoch; `None` unless it takes appends as master.
    fn confirm_offset(&self) -> Option<i64> {
        None
    }

    /// Whether it has the metadata of an earlier broker, whose log another member may bring into a new group. Called once.
    fn expects_log(&self) -> bool {
        false
    }

    /// The length of its log files, which must be the same at all members. Called once.
    fn log_file_bytes(&self) -> Option<u64> {
        None
    }
}
