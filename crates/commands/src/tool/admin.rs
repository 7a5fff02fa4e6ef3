//! `raptormq admin` and `mqadmin`: the entry point to the `raptormq-admin` crate.

use std::process::ExitCode;

use raptormq_admin::Shell;

use super::completions;
use super::context::rocketmq_tools;
use crate::argv::Invocation;

/// Follows the list of commands in `raptormq admin -h`. The list of `mqadmin` stays as RocketMQ prints it.
const EXAMPLES: &str = "\
Examples:
  raptormq admin clusterList -n 127.0.0.1:9876
  raptormq admin consumerProgress -g billing --context staging";

/// Runs a command of `mqadmin`.
pub(crate) fn run(invocation: Invocation) -> ExitCode {
    // The admin crate parses and completes the options.
    if let Err(status) = invocation.declare(clap::Command::default().disable_help_flag(true).after_help(EXAMPLES)) {
        return status;
    }

    let has_examples = !invocation.program.ends_with("mqadmin");
    let words = Vec::from_iter(invocation.words.iter().map(String::as_str));
    // The admin crate's own script would end the completion of raptormq's other commands.
    if let ["completions", shell] = words[..]
        && let Some(shell) = Shell::find(shell)
    {
        return completions::print(shell);
    }

    match words[..] {
        [] | ["help" | "-h" | "--help"] if has_examples => {
            let status = execute(invocation);
            say!("\n{EXAMPLES}");
            status
        }
        // These reach no server, so they must work even if the context is unusable.
        [] | ["help" | "man", ..] => execute(invocation),
        _ => {
            let program = invocation.program.clone();
            execute_in_context(invocation).unwrap_or_else(|error| super::fail(&program, &error))
        }
    }
}

fn execute_in_context(mut invocation: Invocation) -> anyhow::Result<ExitCode> {
    rocketmq_tools::apply_requested(&mut invocation)?;
    let Some(context) = invocation.context.take() else { return Ok(execute(invocation)) };

    let Invocation { words, mut system_properties, .. } = invocation;
    rocketmq_tools::replace_properties(&context, &mut system_properties);
    let account = rocketmq_tools::account(&context);
    Ok(raptormq_admin::run(account, raptormq_admin::Invocation { words, system_properties }))
}

fn execute(invocation: Invocation) -> ExitCode {
    let Invocation { words, system_properties, .. } = invocation;
    raptormq_admin::run(raptormq_admin::Account::Installed, raptormq_admin::Invocation { words, system_properties })
}
