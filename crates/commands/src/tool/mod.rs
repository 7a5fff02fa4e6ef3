//! Command-line tools. Each is a module with `run(Invocation) -> ExitCode` and an entry in the command table in
//! `main.rs`.
//!
//! The tools use the public client API, like any application. Results go to stdout and everything else to stderr. A
//! failure prints one line with advice and exits with a non-zero status.

/// Prints a line to stdout. See [`crate::stdout`] for what a failed write does.
macro_rules! say {
    ($($text:tt)*) => {
        $crate::tool::print_line(format_args!($($text)*))
    };
}

mod account;
pub(crate) mod admin;
mod backup;
pub(crate) mod bench;
mod check_bucket;
pub(crate) mod classes;
pub(crate) mod cluster;
pub(crate) mod completions;
pub(crate) mod connection;
pub(crate) mod context;
pub(crate) mod controllers;
mod convert;
pub(crate) mod copy;
pub(crate) mod definitions;
pub(crate) mod dist;
pub(crate) mod doctor;
mod embedded;
mod export_compacted_topics;
mod export_lite_topics;
pub(crate) mod find;
pub(crate) mod health;
pub(crate) mod ignored;
mod import;
mod lines;
mod page;
mod printer;
pub(crate) mod quickstart;
pub(crate) mod recv;
pub(crate) mod replicas;
pub(crate) mod resources;
mod restore;
pub(crate) mod retire;
pub(crate) mod send;
mod shell;
mod signals;
pub(crate) mod standby;
pub(crate) mod store;
pub(crate) mod suggestion;
mod time;
mod unreadable;

use std::process::ExitCode;

use futures_util::FutureExt;
use raptormq_client::unstable::coverage::START_OR_FORGET;
use raptormq_client::{Client, ClientBuilder, ErrorKind};

use self::ignored::Ignored;
use crate::argv::Invocation;
use crate::logging::{self, Destination, Logging};

/// The name server to use if neither `-n` nor `NAMESRV_ADDR` is set.
const DEFAULT_NAMESRV: &str = "127.0.0.1:9876";

/// Exit status for an invalid command line.
const EXIT_USAGE: u8 = 2;
/// Exit status if a result lacks a broker or a message, or a change has missed a broker.
const EXIT_INCOMPLETE: u8 = 4;

/// Parses a tool's options. `Err` is the exit status; the help text or error has already been printed.
pub(crate) fn options<O: clap::Parser>(invocation: &Invocation) -> Result<O, ExitCode> {
    options_with(invocation, &[])
}

/// Like [`options`], and warns of the options that have no effect.
///
/// Both functions also load the tool's context, if it has the option `--context`.
pub(crate) fn options_with<O: clap::Parser>(invocation: &Invocation, ignored: &[Ignored]) -> Result<O, ExitCode> {
    let words = std::iter::once(&invocation.program).chain(&invocation.words);
    let mut command = invocation.declare(O::command())?.bin_name(&invocation.program).no_binary_name(false);
    let matches = command.try_get_matches_from_mut(words).map_err(print_usage)?;
    for rule in ignored {
        rule.warn(&command, &matches);
    }

    let options = O::from_arg_matches(&matches).map_err(print_usage)?;
    context::choice::apply(invocation, &command, &matches).map_err(|error| fail(&invocation.program, &error))?;
    Ok(options)
}

/// Prints clap's help text or error, and returns the exit status.
fn print_usage(error: clap::Error) -> ExitCode {
    let printed = error.print();
    if error.use_stderr() {
        return ExitCode::from(EXIT_USAGE);
    }

    crate::stdout::check(printed);
    ExitCode::SUCCESS
}

/// Returns a client builder for the invocation's context or for `namesrv`, falling back to the environment and then to
/// the local name server.
fn client(namesrv: Option<&str>, invocation: &Invocation) -> ClientBuilder {
    client_or(namesrv, invocation, DEFAULT_NAMESRV)
}

/// Like [`client`], with another last resort.
fn client_or(namesrv: Option<&str>, invocation: &Invocation, default: &str) -> ClientBuilder {
    match invocation.context.get() {
        Some(context) => context.builder(),
        None => raptormq_admin::connect::builder(namesrv, &invocation.system_properties, default),
    }
}

/// Opens a connection to `host:port`. The lookup of the name does not count towards `timeout`.
async fn connect_within(address: &str, timeout: std::time::Duration) -> std::io::Result<tokio::net::TcpStream> {
    let addresses = raptormq_remoting::resolve(address).await?;
    let connecting = tokio::time::timeout(timeout, tokio::net::TcpStream::connect(addresses.as_slice()));
    connecting.await.map_err(|_| std::io::Error::new(std::io::ErrorKind::TimedOut, "the connection timed out"))?
}

/// Runs a tool to completion and prints any error to stderr.
fn run_to_end(program: &str, work: impl Future<Output = anyhow::Result<ExitCode>>) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let outcome = match runtime {
        // Boxed, so that the scheduler is compiled once for all tools.
        Ok(runtime) => runtime.block_on(work.boxed_local()),
        Err(error) => Err(error.into()),
    };
    outcome.unwrap_or_else(|error| fail(program, &error))
}

/// Like [`run_to_end`], with the client's log on stderr.
fn run_with_log(program: &str, work: impl Future<Output = anyhow::Result<ExitCode>>) -> ExitCode {
    match log_to_stderr() {
        Ok(_logging) => run_to_end(program, work),
        Err(error) => fail(program, &error),
    }
}

/// Implements `say!`.
fn print_line(line: std::fmt::Arguments<'_>) {
    crate::stdout::print(format_args!("{line}\n"));
}

/// Prints the error and returns the exit status.
pub(crate) fn fail(program: &str, error: &anyhow::Error) -> ExitCode {
    eprintln!("{program}: {error}");
    ExitCode::FAILURE
}

/// Connects to the cluster selected by [`client`], adding advice to connection errors.
async fn connect(namesrv: Option<&str>, invocation: &Invocation) -> anyhow::Result<Client> {
    connect_with(client(namesrv, invocation), invocation).await
}

/// Like [`connect`], with a custom builder.
async fn connect_with(builder: ClientBuilder, invocation: &Invocation) -> anyhow::Result<Client> {
    if let Some(context) = invocation.context.get() {
        return context.secure(builder)?.connect().await.map_err(|error| match error.kind() {
            ErrorKind::Unreachable | ErrorKind::Timeout => anyhow::anyhow!(
                "{}; check the addresses and TLS settings of the context {} with `raptormq context list`",
                error.text(),
                context.name
            ),
            _ => error.into(),
        });
    }

    let builder =
        raptormq_admin::connect::secure(builder, &invocation.system_properties).map_err(anyhow::Error::msg)?;
    builder.connect().await.map_err(|error| match error.kind() {
        ErrorKind::Unreachable | ErrorKind::Timeout => anyhow::anyhow!(
            "{}; start a name server there (`raptormq standalone` starts a complete cluster), or specify another one \
             with -n HOST:PORT; if it requires TLS, add -Dtls.enable=true",
            error.text()
        ),
        _ => error.into(),
    })
}

/// Warns that the figures of a benchmark are not representative, if that is so.
fn warn_if_unoptimized() {
    if let Some(notice) = crate::build_info::unoptimized_notice() {
        eprintln!("warning: {notice}");
    }
}

/// Logs to stderr, at level `warn` unless `ROCKETMQ_LOG_LEVEL` overrides it.
fn log_to_stderr() -> anyhow::Result<Logging> {
    logging::start(&Destination::Stderr, "warn")
}
