//! Server and client at work, against each other and against sockets that misbehave.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers too")]

mod addresses;
mod begin;
mod bursts;
mod client;
mod hostile;
mod peer_tls;
mod server;
#[path = "../support/mod.rs"]
mod support;
mod tls;
