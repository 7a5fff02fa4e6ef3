//! End-to-end tests of command lines against a RaptorMQ name server and broker.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers too")]

mod cluster;
mod controller;
mod effects;
mod inner_batches;
mod keys;
mod old_servers;
mod options;
mod queries;
mod scripts;
mod settings;
mod snapshots;
mod static_topics;
mod users;
