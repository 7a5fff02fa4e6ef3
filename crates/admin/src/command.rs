//! Command declarations. Parsing, help, completions and the documentation are all derived from them.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::pin::Pin;

use crate::commons_cli::{Known, Need};
use crate::dropped::Dropped;
use crate::failure::{Failure, Result};
use crate::rules::Rule;
use crate::session::Session;

/// A command of `mqadmin`.
pub(crate) struct Command {
    /// The name, as in RocketMQ.
    pub(crate) name: &'static str,
    /// A one-line description, in our own words.
    pub(crate) about: &'static str,
    /// Determines which RaptorMQ-specific options it accepts, and whether it fails without a broker that is down.
    pub(crate) kind: Kind,
    /// Its options; every command has `-h` and `-n` besides.
    pub(crate) options: &'static [Opt],
    /// The implementation.
    pub(crate) run: Run,
}

/// The category of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Displays state: `--json`, `--watch`.
    Shows,
    /// Like [`Kind::Shows`], for messages, offsets or totals, which are wrong if a broker is missing.
    Gathers,
    /// Sends messages or runs until stopped, and displays the results: `--json`.
    Probes,
    /// Modifies the cluster: `--dry-run`.
    Changes,
    /// Modifies the cluster and lists the results: `--json`, `--dry-run`.
    Resets,
    /// Writes files.
    Writes,
}

/// A RaptorMQ-specific option. These are parsed separately, because RocketMQ's usage texts do not include them.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Extra {
    /// The name, including the dashes.
    pub(crate) word: &'static str,
    /// The placeholder for its value, if it takes one.
    pub(crate) value: Option<&'static str>,
    /// A one-line description.
    pub(crate) about: &'static str,
}

/// Prints JSON Lines instead of columns.
pub(crate) const JSON: Extra =
    Extra { word: "--json", value: None, about: "Print one JSON object per line instead of columns" };
/// Repeats the command at an interval.
pub(crate) const WATCH: Extra =
    Extra { word: "--watch", value: Some("SECONDS"), about: "Repeat at this interval, in seconds" };
/// Prints changes without applying them.
pub(crate) const DRY_RUN: Extra =
    Extra { word: "--dry-run", value: None, about: "Print the changes without applying them" };

impl Kind {
    /// Whether commands of this kind change settings or offsets, or send messages.
    pub(crate) fn changes_cluster(self) -> bool {
        matches!(self, Kind::Probes | Kind::Changes | Kind::Resets)
    }

    /// The RaptorMQ-specific options that commands of this kind accept.
    pub(crate) fn extras(self) -> &'static [Extra] {
        match self {
            Kind::Shows | Kind::Gathers => &[JSON, WATCH],
            Kind::Probes => &[JSON],
            Kind::Changes => &[DRY_RUN],
            Kind::Resets => &[JSON, DRY_RUN],
            Kind::Writes => &[],
        }
    }
}

/// The implementation of a command.
#[derive(Clone, Copy)]
pub(crate) enum Run {
    /// The command is implemented by this function.
    Handler(Handler),
    /// The command is not supported, for this reason.
    Unsupported(&'static str),
}

/// A function that runs a command.
pub(crate) type Handler = for<'a, 'o> fn(&'a Session<'o>, &'a Arguments) -> CommandFuture<'a>;

/// The future of a running command.
pub(crate) type CommandFuture<'a> = Pin<Box<dyn Future<Output = Result<()>> + 'a>>;

/// The placeholder for an integer.
pub(crate) const NUMBER: &str = "NUMBER";
/// The placeholder for a timestamp.
pub(crate) const TIME: &str = "TIME";
/// The placeholder for a local file or directory.
pub(crate) const PATH: &str = "PATH";

/// An option of a command.
pub(crate) struct Opt {
    short: &'static str,
    long: &'static str,
    /// The placeholder for its value; empty for a flag.
    value: &'static str,
    need: Need,
    about: &'static str,
    is_extension: bool,
    pub(crate) rules: &'static [Rule],
}

impl Opt {
    /// An option with a value.
    pub(crate) const fn value(short: &'static str, long: &'static str, about: &'static str) -> Opt {
        Opt { short, long, value: "VALUE", need: Need::Optional, about, is_extension: false, rules: &[] }
    }

    /// An option that takes an integer: see [`Arguments::number`].
    pub(crate) const fn number(short: &'static str, long: &'static str, about: &'static str) -> Opt {
        Opt { value: NUMBER, ..Opt::value(short, long, about) }
    }

    /// An option that takes a timestamp: see [`Arguments::timestamp`].
    pub(crate) const fn timestamp(short: &'static str, long: &'static str, about: &'static str) -> Opt {
        Opt { value: TIME, ..Opt::value(short, long, about) }
    }

    /// An option that takes a local file or directory.
    pub(crate) const fn path(short: &'static str, long: &'static str, about: &'static str) -> Opt {
        Opt { value: PATH, ..Opt::value(short, long, about) }
    }

    /// An option without a value.
    pub(crate) const fn flag(short: &'static str, long: &'static str, about: &'static str) -> Opt {
        Opt { value: "", ..Opt::value(short, long, about) }
    }

    /// Makes the option required.
    pub(crate) const fn required(self) -> Opt {
        Opt { need: Need::Required, ..self }
    }

    /// Adds the option to a group of which exactly one must be given.
    pub(crate) const fn one_of(self) -> Opt {
        Opt { need: Need::OneOf(0), ..self }
    }

    /// Like [`Opt::one_of`], for a command's second group.
    pub(crate) const fn one_of_second_group(self) -> Opt {
        Opt { need: Need::OneOf(1), ..self }
    }

    /// Marks an option that RocketMQ's command lacks. The usage text omits it, so that it matches RocketMQ's.
    pub(crate) const fn extension(self) -> Opt {
        Opt { is_extension: true, ..self }
    }

    /// Declares what is checked when the option is given.
    pub(crate) const fn with(self, rules: &'static [Rule]) -> Opt {
        Opt { rules, ..self }
    }

    /// The option in the parser's format.
    pub(crate) fn known(&self) -> Known {
        Known {
            short: self.short.to_owned(),
            long: self.long.to_owned(),
            takes_value: !self.value.is_empty(),
            value_name: self.value,
            need: self.need,
            about: self.about.to_owned(),
        }
    }
}

/// Options of every command.
static COMMON: [Opt; 2] = [
    Opt::flag("h", "help", "Show this text"),
    Opt::value("n", "namesrvAddr", "Name servers, host:port, separated by ; (default: NAMESRV_ADDR)"),
];

impl Command {
    /// Whether the command is implemented.
    pub(crate) fn is_supported(&self) -> bool {
        matches!(self.run, Run::Handler(_))
    }

    /// All options, in the parser's format.
    pub(crate) fn known(&self) -> Vec<Known> {
        self.all_options().map(Opt::known).collect()
    }

    /// The options that the usage text shows.
    pub(crate) fn in_usage(&self) -> Vec<Known> {
        self.all_options().filter(|option| !option.is_extension).map(Opt::known).collect()
    }

    fn all_options(&self) -> impl Iterator<Item = &Opt> {
        let is_own = |common: &&Opt| self.options.iter().any(|option| option.short == common.short);
        COMMON.iter().filter(move |common| !is_own(common)).chain(self.options)
    }
}

/// The parsed options of a command.
#[derive(Debug, Default)]
pub(crate) struct Arguments {
    /// Each option as (name, value). The name is the short one if there is one; the value of a flag is empty.
    found: Vec<(String, String)>,
    /// The parts of the command line that the parser has dropped.
    pub(crate) dropped: Vec<Dropped>,
    /// The warnings about values that the command has read so far.
    warnings: RefCell<BTreeSet<String>>,
}

impl Arguments {
    pub(crate) fn new(found: Vec<(&Known, Option<String>)>, dropped: Vec<Dropped>) -> Arguments {
        let found = found.into_iter().map(|(option, value)| (option.key().to_owned(), value.unwrap_or_default()));
        Arguments { found: found.collect(), dropped, warnings: RefCell::default() }
    }

    /// All values by key.
    #[cfg(test)]
    pub(crate) fn all(&self) -> std::collections::BTreeMap<String, String> {
        self.found.iter().cloned().collect()
    }

    /// The trimmed value of an option.
    pub(crate) fn get(&self, key: &str) -> Option<&str> {
        self.untrimmed(key).map(str::trim)
    }

    /// The value as it was given. A tag may begin or end with a space outside ASCII.
    pub(crate) fn untrimmed(&self, key: &str) -> Option<&str> {
        self.found.iter().find(|(name, _)| name == key).map(|(_, value)| value.as_str())
    }

    /// The value of a required option.
    pub(crate) fn require(&self, key: &str) -> Result<&str> {
        self.get(key).ok_or_else(|| Failure::argument(format!("missing required option -{key}")))
    }

    /// The comma-separated values of an option; empty if it is absent.
    pub(crate) fn list(&self, key: &str) -> Vec<String> {
        let parts = self.get(key).unwrap_or_default().split(',').filter(|part| !part.is_empty());
        parts.map(|part| part.trim().to_owned()).collect()
    }

    /// Whether an option is present.
    pub(crate) fn has(&self, key: &str) -> bool {
        self.get(key).is_some()
    }

    /// Whether an option has this value, in upper or lower case.
    pub(crate) fn is(&self, key: &str, value: &str) -> bool {
        self.get(key).is_some_and(|given| given.eq_ignore_ascii_case(value))
    }

    /// Parses an option as a number.
    pub(crate) fn number<N: std::str::FromStr>(&self, key: &str) -> Result<Option<N>> {
        self.get(key)
            .map(|text| {
                let wrong = |_| Failure::argument(format!("-{key} {text}: expected an integer"));
                text.parse().map_err(wrong)
            })
            .transpose()
    }

    /// Like [`Arguments::number`], but rejects values below `least`, which RocketMQ does not check.
    pub(crate) fn number_at_least<N>(&self, key: &str, least: N) -> Result<Option<N>>
    where
        N: std::str::FromStr + PartialOrd + std::fmt::Display,
    {
        match self.number(key)? {
            Some(number) if number < least => {
                Err(Failure::argument(format!("-{key} {number}: must be at least {least}")))
            }
            number => Ok(number),
        }
    }

    /// The seconds between the rounds of a command that `-i` repeats. As in RocketMQ, an empty value means 3.
    pub(crate) fn interval_s(&self) -> Result<Option<u64>> {
        if self.get("i") == Some("") { Ok(Some(3)) } else { self.number("i") }
    }

    /// Whether an option's value is `true`; `None` if it is absent. As in RocketMQ, any other word means `false`.
    pub(crate) fn boolean(&self, key: &str) -> Option<bool> {
        let text = self.get(key)?;
        Some(text.to_ascii_lowercase().parse().unwrap_or_else(|_| {
            self.warnings.borrow_mut().insert(format!("-{key} {text} is read as false; expected true or false"));
            false
        }))
    }

    /// Removes and returns the warnings about values that the command has read.
    pub(crate) fn take_warnings(&self) -> BTreeSet<String> {
        self.warnings.take()
    }

    /// Parses an option as a Unix time in milliseconds, given as a number or as local `yyyy-MM-dd#HH:mm:ss:SSS`.
    pub(crate) fn timestamp(&self, key: &str) -> Result<Option<i64>> {
        self.get(key)
            .map(|text| {
                crate::output::text::timestamp(text).ok_or_else(|| {
                    Failure::argument(format!(
                        "-{key} {text}: expected a time in milliseconds since 1970 or as yyyy-MM-dd#HH:mm:ss:SSS"
                    ))
                })
            })
            .transpose()
    }
}
