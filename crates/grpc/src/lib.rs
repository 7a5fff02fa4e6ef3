//! The messages and the service of RocketMQ's gRPC protocol. This crate is an internal part of the RaptorMQ server;
//! applications use `raptormq-client`.
//!
//! The protocol is defined in `proto/messaging.proto`. The program in `generator/` compiles it to `src/generated/`,
//! which is committed so that a build needs only cargo. The result is the module `unstable`, which follows the protocol.

mod codec;
mod entries;
mod time;
#[doc(hidden)]
pub mod unstable;

pub use self::time::*;

/// The current protocol with its imports, for gRPC reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!("generated/descriptors.bin");
