//! For RaptorMQ's own crates. Any release may change this module.

pub use crate::client::versions::{known_version, version};
