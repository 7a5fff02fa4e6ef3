//! Encodes and decodes RocketMQ commands and messages, exactly as RocketMQ does, without I/O, tokio or a clock. This
//! crate is an internal part of RaptorMQ; applications use `raptormq-client`.
//!
//! A request passes through three modules: [`frame`] finds the boundaries of a command in the received bytes,
//! [`command`] decodes its header (JSON or binary) without copying, and [`header`] maps its fields to a typed struct.
//! For a response, a [`command::CommandWriter`] appends the encoded command to the connection's output buffer.

#![forbid(unsafe_code)]

pub mod allocate;
#[doc(hidden)]
pub mod attributes;
pub mod body;
#[doc(hidden)]
pub mod body_limit;
#[doc(hidden)]
pub mod change_log;
pub mod code;
#[doc(hidden)]
pub mod collections;
pub mod command;
mod digits;
pub mod frame;
pub mod hash;
pub mod header;
pub mod heartbeat;
pub mod json;
#[doc(hidden)]
pub mod lite;
mod marks;
pub mod message;
pub mod names;
#[doc(hidden)]
pub mod receipt;
pub mod release;
pub mod route;
pub mod send_back;
pub mod state;
#[doc(hidden)]
pub mod unstable;

/// Property tests try the same cases in each run, unless `PROPTEST_RNG_SEED` chooses others.
#[cfg(test)]
fn fixed_seed() -> proptest::test_runner::Config {
    use proptest::test_runner::{Config, RngSeed};
    Config { rng_seed: RngSeed::Fixed(1), ..Config::default() }
}
