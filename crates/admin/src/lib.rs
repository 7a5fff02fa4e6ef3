//! `mqadmin`, with RocketMQ's commands, options and output. This crate is an internal part of the `raptormq` binary;
//! applications should use [`raptormq_client::Admin`].
//!
//! Each command is declared once, in `commands`, with its name, options, description and handler. [`run`], in `cli`,
//! finds the command, and [`commons_cli`] parses its options like RocketMQ's parser. The handler receives a `session`,
//! queries the servers through [`raptormq_client::Admin`] and `cluster`, and formats the results with `output`.
//!
//! Standard output matches RocketMQ's column by column, because scripts parse it. A failure is one line on standard
//! error: what failed, where, and what to do. Unlike in RocketMQ, it also makes the exit status 1.

#![forbid(unsafe_code)]

mod cli;
mod cluster;
mod command;
mod commands;
pub mod commons_cli;
pub mod connect;
mod dropped;
mod failure;
mod missed_brokers;
mod output;
mod rules;
mod session;
mod static_topic;

// Compiled with the crate, because it generates command lines from the private declarations.
#[cfg(test)]
#[path = "../tests/unit/every_command.rs"]
mod every_command;

pub use self::cli::completions::{Shell, completions};
pub use self::cli::credentials::{Account, signing};
pub use self::cli::manual::manual;
pub use self::cli::reference::{absent_commands, reference, working_commands};
pub use self::cli::start::{Invocation, run, run_on};
pub use self::dropped::dropped_word_warnings;
