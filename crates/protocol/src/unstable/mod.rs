//! For RaptorMQ's own crates. Any release may change this module.

pub mod inner_batch;
pub mod releases;
