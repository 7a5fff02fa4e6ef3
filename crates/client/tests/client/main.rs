//! Tests of producers and consumers against scriptable fake brokers.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers too")]

mod batching;
mod commits;
mod consumer;
mod elections;
mod limits;
mod outages;
mod producer;
mod sending;
mod support;
mod waiting;
