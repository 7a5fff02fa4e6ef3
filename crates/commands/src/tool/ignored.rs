//! Options that have no effect in some combinations. A tool lists them beside its options, and gets a warning for each.
//!
//! Combinations that must fail are declared with clap's `requires` and `conflicts_with`.

use clap::parser::ValueSource;
use clap::{ArgMatches, Command};

/// When options have no effect. Options are named by their fields.
pub(crate) enum Ignored {
    /// These options are ignored if the other option is given.
    With(&'static [&'static str], &'static str),
    /// This option is ignored unless one of the other options is given.
    Without(&'static str, &'static [&'static str]),
    /// These options are ignored if the other option is 0.
    IfZero(&'static [&'static str], &'static str),
}

impl Ignored {
    /// Prints a warning for each option that this rule finds.
    pub(super) fn warn(&self, command: &Command, matches: &ArgMatches) {
        let (options, reason) = match self {
            Ignored::With(options, other) if is_given(matches, other) => {
                (*options, format!("because of {}", name(command, other)))
            }
            Ignored::Without(option, others) if !others.iter().any(|other| is_given(matches, other)) => {
                let names: Vec<String> = others.iter().map(|other| name(command, other)).collect();
                (std::slice::from_ref(option), format!("without {}", names.join(" or ")))
            }
            Ignored::IfZero(options, other) if is_zero(matches, other) => {
                (*options, format!("because {} is 0", name(command, other)))
            }
            _ => return,
        };

        for option in options.iter().filter(|option| is_given(matches, option)) {
            eprintln!("warning: {} is ignored {reason}", name(command, option));
        }
    }
}

fn is_given(matches: &ArgMatches, id: &str) -> bool {
    matches.value_source(id) == Some(ValueSource::CommandLine)
}

fn is_zero(matches: &ArgMatches, id: &str) -> bool {
    matches.get_raw(id).is_some_and(|mut values| values.any(|value| value == "0"))
}

fn name(command: &Command, id: &str) -> String {
    let argument = command.get_arguments().find(|argument| argument.get_id() == id);
    match argument.and_then(|argument| argument.get_long()) {
        Some(long) => format!("--{long}"),
        None => format!("the {id} on the command line"),
    }
}
