//! JSON bodies of requests and responses, and of the configuration files that use the same types.
//!
//! Fields are declared in the alphabetical order of their Java names, because fastjson writes them in that order. A
//! field that Java omits when null is an `Option`. Missing fields get Java's default, and unknown fields are ignored.
//! Read with [`crate::json::from_slice`] and write with [`crate::json::to_vec`]. Heartbeats and routes are in
//! [`crate::heartbeat`] and [`crate::route`].
//!
//! Mirrors `remoting/protocol/{body,admin,subscription}/*.java` and what they use of `common`.

mod client;
mod cluster;
mod controller;
mod controller_status;
mod deletion;
mod filter;
mod group;
mod lite;
mod offset;
mod proxy;
mod queue;
mod register;
mod stats;
mod timer;
mod topic;

pub use client::*;
pub use cluster::*;
pub use controller::*;
pub use controller_status::*;
pub use deletion::*;
pub use filter::*;
pub use group::*;
pub use lite::*;
pub use offset::*;
pub use proxy::*;
pub use queue::*;
pub use register::*;
pub use stats::*;
pub use timer::*;
pub use topic::*;
