//! Tests whole controllers: groups on a simulated network in paused time, and real ones on loopback.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod broker;
mod brokers;
mod loopback;
mod members;
mod world;
