//! For RaptorMQ's own crates. Any release may change this module.

pub mod group_names;
pub mod inner_batch;
pub mod pop_space;
pub mod releases;
pub mod retirement;
pub mod tables;
pub mod trace;
