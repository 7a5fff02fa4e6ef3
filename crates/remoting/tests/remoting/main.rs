//! Tests the server and the client against each other and against misbehaving sockets.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers too")]

mod addresses;
mod begin;
mod bursts;
mod client;
mod direct;
mod hostile;
mod peer_tls;
mod server;
#[path = "../support/mod.rs"]
mod support;
mod tables;
mod tls;
mod unsent;
