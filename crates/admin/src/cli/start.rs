//! Parses a command line, runs the command and determines the exit status.

use std::collections::BTreeMap;
use std::io::{self, BufWriter, IsTerminal as _, Write};
use std::process::ExitCode;
use std::time::Duration;

use raptormq_client::unstable::coverage;

use crate::cli::completions::{Shell, completions};
use crate::cli::credentials::Account;
use crate::cli::guides;
use crate::cli::manual::manual;
use crate::command::{Arguments, Command, DRY_RUN, Handler, JSON, Run, WATCH};
use crate::commons_cli::{self, OptionError};
use crate::dropped::Dropped;
use crate::failure::{Failure, Result};
use crate::missed_brokers::MissedBrokers;
use crate::session::{Environment, Output, Session, Streams, colored};
use crate::{commands, connect, rules};

/// A command line.
#[derive(Clone, Debug)]
pub struct Invocation {
    /// The arguments, without system properties.
    pub words: Vec<String>,
    /// The JVM-style `-Dkey=value` arguments.
    pub system_properties: BTreeMap<String, String>,
}

/// Environment variable that disables colors when it is not empty: <https://no-color.org>.
const NO_COLOR_VARIABLE: &str = "NO_COLOR";
/// Size of the standard output buffer. A system call per line would dominate the run time of a long command.
const OUT_BYTES: usize = 64 << 10;
/// The escape sequence that clears a terminal.
pub(crate) const CLEAR: &str = "\x1b[H\x1b[2J\x1b[3J";
/// Maximum edit distance at which a command name is suggested.
const TYPOS_MAX: usize = 4;

/// How a command line ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    Done,
    Failed,
    /// The command needs a feature that RaptorMQ does not have.
    Unsupported,
    /// There is no such command, or its options are invalid. Nothing was done.
    Invalid,
    /// It was stopped by this signal.
    Stopped(u8),
}

impl Ending {
    /// The exit status. An invalid command line has 1 too, as in RocketMQ.
    pub(crate) fn status(self) -> u8 {
        match self {
            Ending::Done => 0,
            Ending::Failed | Ending::Unsupported | Ending::Invalid => 1,
            Ending::Stopped(signal) => STATUS_OF_SIGNAL + signal,
        }
    }
}

/// Added to a signal's number to form the exit status, as shells and the JVM do.
const STATUS_OF_SIGNAL: u8 = 128;
/// The signal that Ctrl-C sends.
const SIGINT: u8 = 2;
/// The default signal of `kill`.
const SIGTERM: u8 = 15;

/// Runs a command line on standard output and standard error. Ctrl-C stops it and flushes the output so far.
pub fn run(account: Account<'_>, invocation: Invocation) -> ExitCode {
    let is_stdout_terminal = io::stdout().is_terminal();
    let is_stderr_terminal = io::stderr().is_terminal();
    let mut out = BufWriter::with_capacity(OUT_BYTES, io::stdout().lock());
    let streams = Streams {
        out: &mut out,
        errors: &mut io::stderr().lock(),
        is_terminal: is_stdout_terminal,
        has_colors: is_stderr_terminal && std::env::var_os(NO_COLOR_VARIABLE).is_none_or(|value| value.is_empty()),
        shows_progress: is_stderr_terminal && !is_stdout_terminal,
    };
    ExitCode::from(run_in(account, invocation, streams, true))
}

/// Like [`run`] with the installed account, but writes to the given streams, ignores signals and returns the exit status. It starts its own
/// runtime, so it must not be called from an async context.
pub fn run_on(invocation: Invocation, out: &mut dyn Write, errors: &mut dyn Write) -> u8 {
    let streams = Streams { out, errors, is_terminal: false, has_colors: false, shows_progress: false };
    run_in(Account::Installed, invocation, streams, false)
}

fn run_in(account: Account<'_>, mut invocation: Invocation, mut streams: Streams<'_>, catches_signals: bool) -> u8 {
    let extras = match Extras::take(&mut invocation.words) {
        Ok(extras) => extras,
        Err(error) => {
            // A failure to write to standard error cannot be reported.
            let _ = writeln!(streams.errors, "mqadmin: {error}");
            return Ending::Invalid.status();
        }
    };
    let mut ending = run_with(account, &invocation, &extras, &mut streams, catches_signals);
    if let Err(failure) = streams.out.flush().map_err(Failure::Output)
        && !failure.is_closed_pipe()
        && ending == Ending::Done
    {
        // A failure to write to standard error cannot be reported.
        let _ = writeln!(streams.errors, "mqadmin: {}", failure.line());
        ending = Ending::Failed;
    }
    ending.status()
}

/// The RaptorMQ-specific options of a command line.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Extras {
    is_json: bool,
    is_dry_run: bool,
    watch: Option<Duration>,
}

impl Extras {
    /// Removes these options from a command line, at any position.
    pub(crate) fn take(words: &mut Vec<String>) -> Result<Extras, String> {
        let mut extras = Extras::default();
        let mut rest = Vec::with_capacity(words.len());
        let mut all = std::mem::take(words).into_iter();
        while let Some(word) = all.next() {
            let (name, value) = word.split_once('=').map_or((word.as_str(), None), |(name, value)| (name, Some(value)));
            match (name, value) {
                (name, None) if name == JSON.word => extras.is_json = true,
                (name, None) if name == DRY_RUN.word => extras.is_dry_run = true,
                (name, value) if name == WATCH.word => {
                    let value = value.map(str::to_owned).or_else(|| all.next()).unwrap_or_default();
                    let seconds = value.parse().ok().filter(|seconds| *seconds > 0);
                    let wrong = || format!("{} {value:?}: expected a number of seconds, at least 1", WATCH.word);
                    extras.watch = Some(Duration::from_secs(seconds.ok_or_else(wrong)?));
                }
                _ => rest.push(word),
            }
        }
        *words = rest;
        Ok(extras)
    }

    /// The output mode that the options select.
    fn output(&self) -> Output {
        match (self.is_dry_run, self.is_json) {
            (true, _) => Output::DryRun,
            (false, true) => Output::Json,
            (false, false) => Output::Columns,
        }
    }

    /// Returns the first given option that the command does not support.
    fn unsupported(&self, command: &Command) -> Option<&'static str> {
        let given = [(self.is_json, JSON), (self.is_dry_run, DRY_RUN), (self.watch.is_some(), WATCH)].into_iter();
        let mut unsupported = given.filter(|(is_given, extra)| *is_given && !command.kind.extras().contains(extra));
        unsupported.next().map(|(_, extra)| extra.word)
    }
}

/// Runs a command line from which `extras` have already been removed.
pub(crate) fn run_with(
    account: Account<'_>,
    invocation: &Invocation,
    extras: &Extras,
    streams: &mut Streams<'_>,
    catches_signals: bool,
) -> Ending {
    // A failure to write help or errors cannot be reported.
    let (out, errors) = (&mut *streams.out, &mut *streams.errors);
    let words = &invocation.words;
    let is_help = |word: &str| matches!(word, "help" | "-h" | "--help");
    let Some(name) = words.first().filter(|first| words.len() > 1 || !is_help(first)) else {
        let _ = write!(out, "{}", overview());
        return Ending::Done;
    };
    if let Some(ending) = print_shell_support(words, out, errors) {
        return ending;
    }
    let (name, wants_help) = match words.as_slice() {
        [help, wanted] if is_help(help) => (wanted, true),
        _ => (name, false),
    };
    let found = commands::find(name);
    if let (Some(command), true) = (found, wants_help) {
        let _ = write!(out, "{}", usage(command));
        return Ending::Done;
    }
    let Some(command) = found else {
        let _ = writeln!(out, "The sub command {name} not exist.");
        let _ = writeln!(errors, "mqadmin: unknown command {name}{}", suggestion(name));
        return Ending::Invalid;
    };
    let known = command.known();
    let as_in_guides = |error| guides::read(command, &words[1..], &error).map(Some).ok_or(error);
    let arguments = match read_options(&known, &words[1..]).or_else(as_in_guides) {
        Ok(Some(arguments)) => arguments,
        Ok(None) => {
            let _ = write!(out, "{}", usage(command));
            return Ending::Done;
        }
        Err(error) => {
            let _ = writeln!(errors, "{error}");
            if let Some(hint) = guides::hint(command, words, &error) {
                let _ = writeln!(errors, "{hint}");
            }
            let _ = write!(out, "{}", usage(command));
            return Ending::Invalid;
        }
    };
    let handler = match command.run {
        Run::Handler(handler) => handler,
        Run::Unsupported(reason) => {
            let _ = writeln!(errors, "mqadmin {}: {reason}", command.name);
            return Ending::Unsupported;
        }
    };
    if let Some(word) = extras.unsupported(command) {
        let known: Vec<_> = command.kind.extras().iter().map(|extra| extra.word).collect();
        let advice = if known.is_empty() { "omit it".to_owned() } else { format!("it accepts {}", known.join(", ")) };
        let _ = writeln!(errors, "mqadmin {name}: {word} is not supported by this command; {advice}");
        return Ending::Invalid;
    }
    if command.kind.changes_cluster()
        && let Some(error) = arguments.dropped.iter().find_map(Dropped::error)
    {
        let failure = Failure::argument(format!("{error}. Nothing was changed"));
        let _ = writeln!(errors, "mqadmin {}: {}", command.name, failure.line());
        return Ending::Invalid;
    }
    if extras.is_json && extras.is_dry_run {
        let _ = writeln!(errors, "{} is ignored because of {}", JSON.word, DRY_RUN.word);
    }

    let call = Call { account, command, arguments: &arguments, handler, watch: extras.watch, catches_signals };
    match call.run(invocation, extras.output(), streams) {
        Ok(ending) => ending,
        Err(failure) => {
            let program = colored(&call.program(), streams.has_colors);
            let _ = writeln!(streams.errors, "{program}: {}", failure.line());
            Ending::Failed
        }
    }
}

/// The subcommand that prints a completion script.
const COMPLETIONS: &str = "completions";
/// The subcommand that prints the manual page.
const MANUAL: &str = "man";

/// Prints a completion script or the manual page if the arguments request one. RocketMQ has no such commands.
fn print_shell_support(words: &[String], out: &mut dyn Write, errors: &mut dyn Write) -> Option<Ending> {
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let text = match words.as_slice() {
        [MANUAL] => Some(manual()),
        [COMPLETIONS, shell] => Shell::find(shell).map(completions),
        [COMPLETIONS, ..] => None,
        _ => return None,
    };
    // A failure to write these lines cannot be reported.
    let Some(text) = text else {
        let shells = Shell::ALL.map(|(name, _)| name).join(", ");
        let _ = writeln!(errors, "mqadmin {COMPLETIONS}: expected one of these shells: {shells}");
        return Some(Ending::Invalid);
    };
    if let Err(failure) = write!(out, "{text}").map_err(Failure::Output)
        && !failure.is_closed_pipe()
    {
        let _ = writeln!(errors, "mqadmin: {}", failure.line());
        return Some(Ending::Failed);
    }
    Some(Ending::Done)
}

/// A command with its parsed arguments.
struct Call<'c> {
    account: Account<'c>,
    command: &'static Command,
    arguments: &'c Arguments,
    handler: Handler,
    watch: Option<Duration>,
    catches_signals: bool,
}

impl Call<'_> {
    fn program(&self) -> String {
        format!("mqadmin {}", self.command.name)
    }

    fn run(&self, invocation: &Invocation, output: Output, streams: &mut Streams<'_>) -> Result<Ending> {
        block_on(async {
            let properties = &invocation.system_properties;
            let builder = connect::builder(self.arguments.get("n"), properties, "").lazy();
            let builder = connect::secure(builder, properties).map_err(Failure::Message)?;
            let builder = self.account.sign(builder, properties)?;
            let client = builder.connect().await?;
            let directory = properties.get("java.io.tmpdir").map_or_else(std::env::temp_dir, Into::into);
            let admin = coverage::recording(&client.admin().giving_up());
            let missed_brokers = MissedBrokers::new(self.command, self.arguments);
            let environment = Environment { program: self.program(), temporary_directory: directory };
            let session = Session::new(admin, missed_brokers, environment, output, streams.reborrow());
            let ending = tokio::select! {
                // Polled first, so that the signal handlers are installed before anything is printed.
                biased;
                signal = signal(self.catches_signals) => Ending::Stopped(signal),
                ending = self.rounds(&session) => ending,
            };
            session.end_progress();
            client.shutdown().await;
            Ok(ending)
        })
    }

    /// Runs the command once, or repeatedly with `--watch`.
    async fn rounds(&self, session: &Session<'_>) -> Ending {
        for dropped in &self.arguments.dropped {
            session.report(&dropped.warning());
        }
        if let Err(failure) = rules::check(session, self.command, self.arguments) {
            session.report_failure(&failure);
            return Ending::Failed;
        }

        loop {
            if self.watch.is_some() {
                session.clear(CLEAR);
            }
            let outcome = (self.handler)(session, self.arguments).await;
            self.arguments.take_warnings().iter().for_each(|warning| session.report(warning));
            match outcome {
                Ok(()) => {}
                Err(failure @ Failure::Output(_)) if !failure.is_closed_pipe() => {
                    session.report_failure(&failure);
                    return Ending::Failed;
                }
                Err(Failure::Output(_)) if session.has_failed() => return Ending::Failed,
                Err(Failure::Output(_)) => return Ending::Done,
                Err(Failure::Usage) => {
                    session.show(&usage(self.command));
                    return Ending::Invalid;
                }
                Err(failure) => session.report_failure(&failure),
            }
            session.report_missed_brokers().await;
            match self.watch {
                Some(interval) if session.flush().is_ok() => tokio::time::sleep(interval).await,
                _ if session.has_failed() => return Ending::Failed,
                _ => return Ending::Done,
            }
        }
    }
}

/// Waits for SIGINT or SIGTERM and returns its number. Never completes if signals are not to be caught.
async fn signal(catches: bool) -> u8 {
    use tokio::signal::unix::{SignalKind, signal};
    let signals = catches.then(|| (signal(SignalKind::interrupt()), signal(SignalKind::terminate())));
    // If the handlers cannot be installed, the signals keep their default action.
    let Some((Ok(mut interrupt), Ok(mut terminate))) = signals else { return std::future::pending().await };
    tokio::select! {
        _ = interrupt.recv() => SIGINT,
        _ = terminate.recv() => SIGTERM,
    }
}

/// Parses the options. Returns `None` if they request help.
fn read_options(known: &[commons_cli::Known], words: &[String]) -> Result<Option<Arguments>, OptionError> {
    let (found, dropped) = commons_cli::read_all(known, words)?;
    if found.iter().any(|(option, _)| option.short == "h") {
        return Ok(None);
    }
    commons_cli::check_needs(known, &found)?;
    Ok(Some(Arguments::new(found, dropped)))
}

fn block_on<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| Failure::argument(format!("cannot start the async runtime: {error}")))?.block_on(work)
}

fn usage(command: &Command) -> String {
    commons_cli::usage(&format!("mqadmin {}", command.name), &command.in_usage())
}

/// The list of commands. Java: `MQAdminStartup.printHelp`.
fn overview() -> String {
    let mut text = String::from("The most commonly used mqadmin commands are:\n");
    for command in commands::all().filter(|command| !commands::is_old(command)) {
        let note = if command.is_supported() { "" } else { " (not supported)" };
        text.push_str(&format!("   {:35} {}{note}\n", command.name, command.about));
    }
    text.push_str("\nSee 'mqadmin help <command>' for more information on a specific command.\n");
    text
}

/// Suggests the command that is closest to a mistyped name.
fn suggestion(name: &str) -> String {
    let distance = |command: &&Command| strsim::damerau_levenshtein(&name.to_lowercase(), &command.name.to_lowercase());
    let nearest = commands::all().min_by_key(distance);
    match nearest.filter(|command| distance(command) <= TYPOS_MAX) {
        Some(command) => format!(", did you mean {}? Run `mqadmin` to list the commands", command.name),
        None => "; run `mqadmin` to list the commands".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn called(line: &str) -> (Ending, String, String) {
        ended(line.split_whitespace().map(str::to_owned).collect())
    }

    fn ended(words: Vec<String>) -> (Ending, String, String) {
        let mut invocation = Invocation { words, system_properties: BTreeMap::new() };
        let extras = Extras::take(&mut invocation.words).unwrap();
        let (mut out, mut errors) = (Vec::new(), Vec::new());
        let mut streams = Streams {
            out: &mut out,
            errors: &mut errors,
            is_terminal: false,
            has_colors: false,
            shows_progress: false,
        };
        let ending = run_with(Account::Installed, &invocation, &extras, &mut streams, false);
        (ending, String::from_utf8(out).unwrap(), String::from_utf8(errors).unwrap())
    }

    #[test]
    fn a_command_is_found_whatever_its_case_and_guessed_when_misspelt() {
        let (ending, out, errors) = called("topiclist -h");
        assert_eq!((ending, errors.as_str()), (Ending::Done, ""));
        assert!(out.starts_with("usage: mqadmin topicList [-c] [-h] [-n <arg>]\n -c,--clusterModel"), "{out}");
        let (ending, out, errors) = called("topicLost -n x");
        assert_eq!((ending, out.as_str()), (Ending::Invalid, "The sub command topicLost not exist.\n"));
        assert!(errors.contains("did you mean topicList?"), "{errors}");
    }

    #[test]
    fn a_missing_option_is_reported_in_rocketmqs_words() {
        let (ending, out, errors) = called("topicRoute -n x");
        assert_eq!((ending, errors.as_str()), (Ending::Invalid, "Missing required option: t\n"));
        assert!(out.starts_with("usage: mqadmin topicRoute [-h] [-l] [-n <arg>] -t <arg>\n"), "{out}");
        let (_, out, errors) = called("help topicRoute");
        assert!(out.starts_with("usage: mqadmin topicRoute") && errors.is_empty());
    }

    #[test]
    fn without_name_servers_one_line_says_what_to_do() {
        let (ending, out, errors) = called("topicRoute -t x -n");
        assert_eq!((ending, out.is_empty()), (Ending::Invalid, false), "{errors}");
        // A port that nobody listens on.
        let (ending, out, errors) = called("topicRoute -t x -n 127.0.0.1:1");
        assert_eq!((ending, out.as_str(), errors.lines().count()), (Ending::Failed, "", 1));
        assert!(errors.starts_with("mqadmin topicRoute: ") && errors.contains("127.0.0.1:1"), "{errors}");
    }

    /// Command lines and their results, recorded from RocketMQ 5.3.3.
    const RECORDED: &str = include_str!("../../../../golden/vectors/mqadmin.json");

    /// One recorded case: either the parsed options, or the exit status and output.
    #[derive(serde::Deserialize)]
    struct RecordedCase {
        words: Vec<String>,
        options: Option<BTreeMap<String, String>>,
        status: Option<u8>,
        #[serde(default)]
        out: String,
        #[serde(default)]
        err: String,
    }

    /// We print help whenever it is requested, whereas RocketMQ first checks the required options.
    fn is_help(line: &RecordedCase) -> bool {
        let missing = line.err.starts_with("Missing required option");
        missing && line.words.iter().any(|word| ["-h", "--help"].contains(&word.as_str()))
    }

    /// Removes the option descriptions from the message about a missing option group.
    fn without_descriptions(line: &str) -> String {
        let group = regex::Regex::new(r"\[(-.*?)\]").unwrap();
        let shortened = group.replace_all(line, |found: &regex::Captures<'_>| {
            let options: Vec<_> = found[1].split(", -").map(|option| option.split(' ').next().unwrap()).collect();
            format!("[{}]", options.join(", -"))
        });
        shortened.into_owned()
    }

    #[test]
    fn command_lines_are_parsed_like_rocketmq() {
        let lines: Vec<RecordedCase> = serde_json::from_str(RECORDED).unwrap();
        assert!(lines.len() > 60, "{}", lines.len());
        for line in lines {
            let command = commands::find(&line.words[0]).unwrap();
            let known = command.known();
            match (read_options(&known, &line.words[1..]), &line.options) {
                (Ok(Some(arguments)), Some(expected)) => assert_eq!(arguments.all(), *expected, "{:?}", line.words),
                (Ok(Some(_)), None) => panic!("RocketMQ rejects {:?}: {}", line.words, line.err),
                (Err(error), None) if guides::read(command, &line.words[1..], &error).is_some() => {}
                (read, _) => {
                    let (ending, out, errors) = ended(line.words.clone());
                    let out = out.lines().next().unwrap_or_default();
                    let errors = without_descriptions(errors.lines().next().unwrap_or_default());
                    if is_help(&line) {
                        assert_eq!(
                            (ending, out, errors.as_str()),
                            (Ending::Done, line.out.as_str(), ""),
                            "{:?}",
                            line.words
                        );
                        continue;
                    }
                    let status = Some(ending.status());
                    let found = (status, out, errors.as_str());
                    assert_eq!(
                        found,
                        (line.status, line.out.as_str(), line.err.as_str()),
                        "{:?}: {read:?}",
                        line.words
                    );
                }
            }
        }
    }
}
