//! `raptormq completions`: one script for each shell, which completes both `raptormq` and `mqadmin`.
//!
//! `clap_complete` generates the part for `raptormq` from the commands' own options, and the admin crate that for
//! `mqadmin` and `raptormq admin`. Each part claims the name `raptormq`, so a function chooses between them.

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

const BASH_DISPATCH: &str = r#"
_raptormq_or_mqadmin() {
    if [ "$COMP_CWORD" -gt 1 ] && [ "${COMP_WORDS[1]}" = admin ]; then
        _mqadmin
    else
        _raptormq "$@"
    fi
}
complete -o bashdefault -o default -F _raptormq_or_mqadmin raptormq
"#;

/// zsh loads the installed file as the function `_mqadmin`, so the function that chooses must have that name.
const ZSH_DISPATCH: &str = r#"
_mqadmin() {
    if [[ ${words[1]:t} = raptormq && ( $CURRENT -eq 2 || $words[2] != admin ) ]]; then
        _raptormq "$@"
    else
        _mqadmin_commands "$@"
    fi
}
if [ "$funcstack[1]" = _mqadmin ]; then
    _mqadmin "$@"
else
    compdef _mqadmin mqadmin raptormq
fi
"#;

/// In fish, the condition that `clap_complete` generates for the argument of `help` is never true.
const FISH_HELP: &str = r#"
complete -c raptormq -f -n '__fish_raptormq_using_subcommand help; and test (count (commandline -opc)) -eq 2' \
    -a '(complete -C "raptormq ")'
"#;

/// Starts the last statement of each zsh part, which runs or registers the part's function.
const ZSH_REGISTRATION: &str = r#"if [ "$funcstack[1]" = "#;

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
        Shell::Bash => mqadmin + &generate(clap_complete::Shell::Bash) + BASH_DISPATCH,
        // fish tests the condition of each line, so the parts need no function that chooses.
        Shell::Fish => mqadmin + &generate(clap_complete::Shell::Fish) + FISH_HELP,
        Shell::Zsh => {
            let mqadmin = without_registration(&mqadmin).replacen("_mqadmin() {", "_mqadmin_commands() {", 1);
            mqadmin + without_registration(&generate(clap_complete::Shell::Zsh)) + ZSH_DISPATCH
        }
    }
}

fn without_registration(zsh_script: &str) -> &str {
    zsh_script.rsplit_once(ZSH_REGISTRATION).map_or(zsh_script, |(functions, _)| functions)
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
