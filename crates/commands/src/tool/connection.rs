//! Connection options that are valid before and after a subcommand, and connections to a second cluster.

use raptormq_client::Client;

use super::account::Account;
use super::context::Context;
use super::context::choice::{self, CommandLine};
use crate::argv::Invocation;

/// The options that select a cluster and an account.
#[derive(clap::Args)]
pub(super) struct ConnectionOptions {
    /// Name servers, separated by semicolons; no context is used [default: NAMESRV_ADDR, a context, or 127.0.0.1:9876]
    #[arg(short = 'n', long = "namesrvAddr", value_name = "HOST:PORT", global = true, value_parser = addresses)]
    namesrv: Option<String>,
    /// Access key; the secret key is read from the environment variable RAPTORMQ_SECRET_KEY [default: the account of
    /// the context, or without a context that in conf/tools.yml]
    #[arg(long, value_name = "KEY", global = true)]
    access_key: Option<String>,
    /// Connect with this saved context [default: RAPTORMQ_CONTEXT, or the current context]
    #[arg(long, value_name = "NAME", global = true)]
    context: Option<String>,
}

/// A selected cluster, and the account to sign with.
pub(super) struct Login {
    invocation: Invocation,
    namesrv: Option<String>,
    account: Account,
}

impl ConnectionOptions {
    /// Connects to the cluster that the options, the environment or the current context select.
    pub(super) async fn connect(&self, invocation: &Invocation) -> anyhow::Result<Client> {
        self.login(invocation)?.connect().await
    }

    /// Makes that selection, and names its context.
    pub(super) fn login(&self, invocation: &Invocation) -> anyhow::Result<Login> {
        let line = CommandLine {
            context: self.context.as_deref(),
            has_name_server: self.namesrv.is_some(),
            has_other_server: false,
        };
        let invocation = match choice::requested_or_current(&line, invocation)? {
            Some(context) => with_context(context, invocation),
            None => invocation.clone(),
        };

        let account = Account::find(self.access_key.as_deref(), &invocation)?;
        Ok(Login { invocation, namesrv: self.namesrv.clone(), account })
    }
}

impl Login {
    pub(super) async fn connect(&self) -> anyhow::Result<Client> {
        self.account.connect(super::client(self.namesrv.as_deref(), &self.invocation), &self.invocation).await
    }

    /// Connects to the same cluster with another account or password.
    pub(super) async fn connect_as(&self, user: &str, password: &str) -> anyhow::Result<Client> {
        let builder = super::client(self.namesrv.as_deref(), &self.invocation);
        super::connect_with(builder.credentials(user, password), &self.invocation).await
    }

    /// The name with which requests are signed.
    pub(super) fn user(&self) -> Option<&str> {
        self.account.access_key().or_else(|| self.invocation.context.get()?.access_key())
    }
}

/// Connects with the addresses, TLS settings and account of one context, whatever the command line selects.
pub(super) async fn connect_to_context(name: &str, invocation: &Invocation) -> anyhow::Result<Client> {
    super::connect(None, &with_context(choice::named(name)?, invocation)).await
}

/// An unset variable in `-n "$ADDRESS"` would otherwise disable the context and select the default name server.
pub(crate) fn addresses(text: &str) -> Result<String, &'static str> {
    if text.trim().is_empty() {
        return Err("expected HOST:PORT, or several of them separated by semicolons");
    }
    Ok(text.to_owned())
}

/// Names the context, and returns an invocation that uses it.
fn with_context(context: Context, invocation: &Invocation) -> Invocation {
    choice::announce(&context);
    Invocation { context: context.into(), ..invocation.clone() }
}
