//! The controller, which elects the masters of broker groups in controller mode.
//!
//! This crate is an internal part of the RaptorMQ server; applications use `raptormq-client`.
//!
//! Every controller tracks the brokers' heartbeats (`liveness`). The leader combines them with the replicated `state`
//! to decide (`policy`), and commits each decision through Raft (`consensus`), on condition that the broker group has
//! not changed in the meantime. `node` connects these parts and serves RocketMQ's requests. It does no I/O of its own:
//! `system` runs it on sockets and files, and a [`simulation`] can run it on anything else.

#![forbid(unsafe_code)]

mod consensus;
mod error;
mod liveness;
mod machine;
mod metrics;
mod node;
mod policy;
mod roster;
mod state;
mod system;

pub use error::StartError;
pub use system::{RunningController, check_settings, start};

/// Runs a controller on a simulated network, disk and clock.
pub mod simulation {
    pub use crate::machine::{Machine, Network};
    pub use crate::node::Node;
}
