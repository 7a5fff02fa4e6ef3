//! Integration tests of the broker, driven through the wire protocol.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers too")]

mod acl;
mod addresses;
mod admin;
mod batch_deletion;
mod busy;
mod clean;
mod clients;
mod conditions;
mod config_files;
mod controller;
mod dedup;
mod delay;
mod delay_load;
mod delay_times;
mod dledger;
mod dledger_stops;
mod failover;
mod filters;
mod formats;
mod group;
mod health;
mod import;
mod lifecycle;
mod lite;
mod lite_state;
mod metrics;
mod names;
mod pop;
mod pull;
mod reading;
mod recreated;
mod retry_topics;
mod secrets;
mod send;
mod sequences;
mod settings;
mod static_topics;
#[path = "../support/mod.rs"]
mod support;
mod sync_flush;
mod takeover;
mod tiered;
mod timer;
mod transactions;
mod users;
