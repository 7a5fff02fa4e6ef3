//! Options of the classes, in commons-cli's forms.

use std::process::ExitCode;

use raptormq_admin::commons_cli::{self, Known, Need};

use crate::argv::Invocation;
use crate::tool;

/// Exit status for an invalid command line (Java: `ServerUtil.parseCmdLine`).
const EXIT_USAGE: u8 = 1;

/// An option with a value.
pub(super) fn with_value(short: &str, long: &str, about: &str) -> Known {
    Known { short: short.into(), long: long.into(), takes_value: true, about: about.into(), ..Known::default() }
}

/// A required option with a value.
pub(super) fn required(short: &str, long: &str, about: &str) -> Known {
    Known { need: Need::Required, ..with_value(short, long, about) }
}

/// The parsed options of a command line.
pub(super) struct Args(Vec<(String, Option<String>)>);

impl Args {
    /// The value of an option, given by its short name.
    pub(super) fn text(&self, short: &str) -> Option<&str> {
        self.0.iter().find(|(name, _)| name == short).and_then(|(_, value)| value.as_deref()).map(str::trim)
    }

    /// Parses an option as a number, or returns `default` if it is absent.
    pub(super) fn number<N: std::str::FromStr>(&self, short: &str, default: N) -> anyhow::Result<N> {
        let Some(text) = self.text(short) else { return Ok(default) };
        text.parse().map_err(|_| anyhow::anyhow!("-{short} {text}: invalid number"))
    }

    /// Like [`Args::number`], for a size or a count for which memory is allocated.
    pub(super) fn count(&self, short: &str, default: usize, max: usize) -> anyhow::Result<usize> {
        let count = self.number(short, default)?;
        anyhow::ensure!(count <= max, "-{short} {count}: must be at most {max}");
        Ok(count)
    }

    /// Whether an option is set to `true`.
    pub(super) fn is_true(&self, short: &str) -> bool {
        self.text(short).is_some_and(|text| text.eq_ignore_ascii_case("true"))
    }
}

/// Parses the `own` options plus `-n` and `-h`, which every class accepts. `Err` is the exit status; the help text or
/// error has already been printed.
pub(super) fn read(invocation: &Invocation, program: &str, own: &[Known]) -> Result<Args, ExitCode> {
    let mut known = own.to_vec();
    known.push(Known { short: "h".into(), long: "help".into(), about: "Print help".into(), ..Known::default() });
    let namesrv = "Name server address list, eg: '192.168.0.1:9876;192.168.0.2:9876'";
    known.push(with_value("n", "namesrvAddr", namesrv));
    let parsed = commons_cli::read(&known, &invocation.words);
    let parsed = parsed.and_then(|parsed| {
        let wants_help = parsed.iter().any(|(option, _)| option.short == "h");
        if !wants_help {
            commons_cli::check_needs(&known, &parsed)?;
        }
        Ok((wants_help, parsed.into_iter().map(|(option, value)| (option.short.clone(), value)).collect()))
    });
    match parsed {
        Ok((false, parsed)) => {
            for warning in raptormq_admin::dropped_word_warnings(&known, &invocation.words) {
                eprintln!("warning: {warning}");
            }
            Ok(Args(parsed))
        }
        Ok((true, _)) => {
            crate::stdout::print(commons_cli::usage(program, &known));
            Err(ExitCode::SUCCESS)
        }
        Err(error) => {
            eprintln!("{error}\n{}", commons_cli::usage(program, &known));
            Err(ExitCode::from(EXIT_USAGE))
        }
    }
}

/// Returns the client builder for a class that has only the common options.
pub(super) fn client(invocation: &Invocation) -> Result<raptormq_client::ClientBuilder, ExitCode> {
    let parsed = read(invocation, &invocation.program, &[])?;
    Ok(tool::client(parsed.text("n"), invocation))
}
