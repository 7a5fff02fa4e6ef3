//! For RaptorMQ's own crates. Any release may change this module.

pub mod group_names;
pub mod inner_batch;
pub mod releases;
