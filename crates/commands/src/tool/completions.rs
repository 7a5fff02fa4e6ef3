//! `raptormq completions`: one script for each shell, which completes both `raptormq` and `mqadmin`.
//!
//! `clap_complete` generates the part for `raptormq` from the commands' own options, and the admin crate that for
//! `mqadmin` and `raptormq admin`. One clap command cannot describe both, because `mqadmin` has short options of
//! several letters. The part for `mqadmin` calls the generated function for the other commands.

use std::process::ExitCode;

use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use raptormq_admin::Shell;

use crate::argv::{self, Invocation};

/// Prints a script that completes the commands and options of raptormq and mqadmin.
#[derive(clap::Parser)]
#[command(after_help = "\
Examples:
  source <(raptormq completions bash)
  raptormq completions fish > ~/.config/fish/completions/raptormq.fish")]
struct Options {
    /// The shell that reads the script
    #[arg(value_parser = PossibleValuesParser::new(Shell::ALL.map(|(name, _)| name))
        .try_map(|name| Shell::find(&name).ok_or("unknown shell")))]
    shell: Shell,
}

/// zsh reads the commands of an installed file from its first line.
const ZSH_HEADER: &str = "#compdef mqadmin raptormq\n";

/// In fish, the condition that `clap_complete` generates for the argument of `help` is never true.
const FISH_HELP: &str = r#"
complete -c raptormq -f -n '__fish_raptormq_using_subcommand help; and test (count (commandline -opc)) -eq 2' \
    -a '(complete -C "raptormq ")'
"#;

pub(crate) fn run(invocation: Invocation) -> ExitCode {
    match super::options(&invocation) {
        Ok(Options { shell }) => print(shell),
        Err(status) => status,
    }
}

pub(super) fn print(shell: Shell) -> ExitCode {
    crate::stdout::print(script(shell));
    ExitCode::SUCCESS
}

pub(super) fn script(shell: Shell) -> String {
    let mqadmin = raptormq_admin::completions(shell);
    match shell {
        // In bash and zsh, the last part that registers a name completes it.
        Shell::Bash => generate(clap_complete::Shell::Bash) + &mqadmin,
        Shell::Zsh => ZSH_HEADER.to_owned() + &generate(clap_complete::Shell::Zsh) + &mqadmin,
        // In fish, the parts add up, but that of `mqadmin` first erases the earlier completions.
        Shell::Fish => mqadmin + &generate(clap_complete::Shell::Fish) + FISH_HELP,
    }
}

fn generate(shell: clap_complete::Shell) -> String {
    let mut root = clap::Command::new("raptormq");
    for command in crate::commands() {
        if let Some(definition) = argv::definition(command.run) {
            root = root.subcommand(definition.name(command.name).about(command.about).long_about(None));
        }
    }

    let mut script = Vec::new();
    clap_complete::generate(shell, &mut root, "raptormq", &mut script);
    String::from_utf8_lossy(&script).into_owned()
}
