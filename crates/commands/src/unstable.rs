//! For the `raptormq` binary. Any release may change this module.

use std::process::ExitCode;

use raptormq_protocol::release;

use crate::stdout;

/// Runs the command that this process's arguments name. `commit` is what the binary was built from.
pub fn run(commit: &'static str) -> ExitCode {
    release::set_commit(commit);
    stdout::exit_status(crate::run_command_line())
}
