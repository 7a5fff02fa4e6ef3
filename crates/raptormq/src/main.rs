//! RocketMQ, rebuilt in Rust: one binary for every role and tool.
//!
//! The commands are in the package `raptormq-commands`. This crate's optimization level is also that of link-time
//! optimization, so code here would be optimized for speed, and would make a release build slower.
#![forbid(unsafe_code)]

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    raptormq::run(env!("BUILD_COMMIT"))
}
