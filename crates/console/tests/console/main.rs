//! Tests the console over HTTP against an in-process cluster.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers too")]

mod bodies;
mod changes;
mod controllers;
mod dead_letters;
mod find;
mod findings;
mod impostor;
mod lag;
mod messages;
mod outages;
mod page;
mod roles;
mod safety;
mod secrets;
mod support;
mod topic_types;
mod topology;
