//! Producers and consumers against brokers that do what a test asks of them.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers too")]

mod commits;
mod consumer;
mod outages;
mod producer;
mod sending;
mod support;
mod waiting;
