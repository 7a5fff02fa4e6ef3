//! Decides which context a command uses.
//!
//! The first of these that is present wins: `-n`, `--context`, an address in the environment, `RAPTORMQ_CONTEXT`, and
//! the current context, which RocketMQ's tools ignore. A context applies as a whole or not at all, so that its account
//! never reaches another cluster.

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};

use super::file;
use super::settings::{self, Context};
use crate::argv::Invocation;

const CONTEXT_VARIABLE: &str = "RAPTORMQ_CONTEXT";
const ADDRESS_VARIABLE: &str = "NAMESRV_ADDR";
/// The system properties that select name servers.
const ADDRESS_PROPERTIES: [&str; 2] = ["rocketmq.namesrv.addr", "rocketmq.namesrv.domain"];
/// The id of the argument of [`ContextOption`].
const OPTION_ID: &str = "requested_context";
/// The id of an argument with the controllers that a command is about. Those of `retire` only add to its name servers.
pub(in crate::tool) const CONTROLLERS_ID: &str = "selected_controllers";

/// The option that selects a context. [`apply`] reads the value.
#[derive(clap::Args)]
pub(in crate::tool) struct ContextOption {
    /// Connect with this saved context [default: RAPTORMQ_CONTEXT, or the current context]
    #[arg(id = OPTION_ID, long = "context", value_name = "NAME")]
    _name: Option<String>,
}

/// What a command line says about its cluster.
pub(in crate::tool) struct CommandLine<'a> {
    /// The value of `--context`.
    pub(in crate::tool) context: Option<&'a str>,
    /// Whether it has `-n`.
    pub(in crate::tool) has_name_server: bool,
    /// Whether it has the address of a broker or a controller, which may belong to any cluster.
    pub(in crate::tool) has_other_server: bool,
}

/// Gives the invocation its context and names it, if the command has [`ContextOption`].
pub(in crate::tool) fn apply(invocation: &Invocation, command: &Command, matches: &ArgMatches) -> anyhow::Result<()> {
    if let Some((name, matches)) = matches.subcommand()
        && let Some(subcommand) = command.find_subcommand(name)
    {
        return apply(invocation, subcommand, matches);
    }

    let has_option = command.get_arguments().any(|argument| argument.get_id() == OPTION_ID);
    if !has_option || invocation.is_rocketmq_tool {
        return Ok(());
    }

    let is_given = |argument: &&Arg| matches.value_source(argument.get_id().as_str()) == Some(ValueSource::CommandLine);
    let given = Vec::from_iter(command.get_arguments().filter(is_given));
    let line = CommandLine {
        context: matches.get_one::<String>(OPTION_ID).map(String::as_str),
        has_name_server: given.iter().any(|argument| argument.get_long() == Some("namesrvAddr")),
        has_other_server: given.iter().copied().any(selects_server),
    };

    // `--data` asks for an embedded cluster, which a single role of `quickstart` never has.
    let has = |id: &str| given.iter().any(|argument| argument.get_id() == id);
    let is_embedded = has("data") && !has("role");
    let context = if is_embedded { requested(&line, invocation)? } else { requested_or_current(&line, invocation)? };
    if let Some(context) = context {
        enter(context, invocation);
    }
    Ok(())
}

/// Gives the invocation its context, and names it.
pub(in crate::tool) fn enter(context: Context, invocation: &Invocation) {
    announce(&context);
    invocation.context.get_or_init(|| context);
}

/// Names the context, so that nobody uses a cluster unawares.
pub(in crate::tool) fn announce(context: &Context) {
    eprintln!("using the context {} ({})", context.name, context.namesrv_addr);
}

/// Whether an option names the server that the command is about.
fn selects_server(argument: &Arg) -> bool {
    matches!(argument.get_long(), Some("brokerAddr" | "resend")) || argument.get_id() == CONTROLLERS_ID
}

/// The context that `--context` or `RAPTORMQ_CONTEXT` names, unless an address disables it.
pub(super) fn requested(line: &CommandLine<'_>, invocation: &Invocation) -> anyhow::Result<Option<Context>> {
    let Some(name) = requested_name(line, invocation) else { return Ok(None) };
    let context = named(&name)?;
    warn_of_replaced_properties(&context, invocation);
    Ok(Some(context))
}

/// Like [`requested`], and falls back to the current context.
pub(in crate::tool) fn requested_or_current(
    line: &CommandLine<'_>,
    invocation: &Invocation,
) -> anyhow::Result<Option<Context>> {
    if line.has_name_server || line.context.is_some() || variable(CONTEXT_VARIABLE).is_some() {
        return requested(line, invocation);
    }

    let environment_source = address_in_environment(invocation);
    if environment_source.is_some() || line.has_other_server {
        // A command that has an address must work even if the file is damaged.
        let contexts = file::read().unwrap_or_default();
        let Some(Context { name, .. }) = contexts.current() else { return Ok(None) };
        let reason = environment_source.map_or_else(|| other_server_reason(name), |source| format!("of {source}"));
        eprintln!("warning: the current context {name} is ignored because {reason}");
        return Ok(None);
    }

    // Under `su -m` or in a service, the home directory can be another account's.
    if let Some(path) = file::inaccessible_path() {
        eprintln!("warning: no context is used, because this account has no access to {}", path.display());
        return Ok(None);
    }

    let Some(context) = file::read()?.current().cloned() else { return Ok(None) };
    warn_of_replaced_properties(&context, invocation);
    Ok(Some(context))
}

/// Reads one context from the user's file.
pub(in crate::tool) fn named(name: &str) -> anyhow::Result<Context> {
    file::read()?.find(name).cloned()
}

/// The environment variable that takes precedence over the current context, if one is set.
pub(super) fn overriding_variable() -> Option<&'static str> {
    [ADDRESS_VARIABLE, CONTEXT_VARIABLE].into_iter().find(|name| variable(name).is_some())
}

fn requested_name(line: &CommandLine<'_>, invocation: &Invocation) -> Option<String> {
    if line.has_name_server {
        if line.context.is_some() {
            eprintln!("warning: --context is ignored because of -n, and so are its TLS settings and its account");
        }
        return None;
    }
    if let Some(name) = line.context {
        return Some(name.to_owned());
    }

    // A script that has its own address must not follow the variable of the shell that starts it.
    let name = variable(CONTEXT_VARIABLE)?;
    if let Some(source) = address_in_environment(invocation) {
        eprintln!("warning: {CONTEXT_VARIABLE} is ignored because of {source}");
        return None;
    }
    if line.has_other_server {
        eprintln!("warning: {CONTEXT_VARIABLE} is ignored because {}", other_server_reason(&name));
        return None;
    }
    Some(name)
}

fn other_server_reason(name: &str) -> String {
    format!("the command line has a server's address; if that server belongs to the context, add --context {name}")
}

/// The name of the system property or the variable that selects name servers, if there is one.
fn address_in_environment(invocation: &Invocation) -> Option<String> {
    let is_set = |key: &&str| invocation.system_properties.get(*key).is_some_and(|value| !value.trim().is_empty());
    if let Some(key) = ADDRESS_PROPERTIES.into_iter().find(is_set) {
        return Some(format!("-D{key}"));
    }
    variable(ADDRESS_VARIABLE).map(|_| ADDRESS_VARIABLE.to_owned())
}

/// A blank variable counts as unset.
fn variable(name: &str) -> Option<String> {
    let value = std::env::var_os(name)?;
    Some(value.to_string_lossy().trim().to_owned()).filter(|value| !value.is_empty())
}

fn warn_of_replaced_properties(context: &Context, invocation: &Invocation) {
    for key in invocation.system_properties.keys().filter(|key| settings::replaces_property(key)) {
        eprintln!("warning: -D{key} is ignored because of the context {}", context.name);
    }
}
