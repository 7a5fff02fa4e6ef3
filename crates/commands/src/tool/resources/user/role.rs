//! `raptormq user grant` and `raptormq user revoke`.

use anyhow::bail;
use clap::builder::PossibleValuesParser;
use raptormq_client::{ClientRole, RoleChange, UserError};
use raptormq_operations::access::roles::Grant;
use raptormq_operations::cluster::Targets;
use raptormq_operations::failure::Outcomes;
use serde_json::{Value, json};

use super::lookup;
use crate::tool::EXIT_USAGE;
use crate::tool::page::Column::Left;
use crate::tool::page::Page;
use crate::tool::resources::consent::{self, Consent};
use crate::tool::resources::error_with_status;
use crate::tool::resources::scope::ClusterScope;
use crate::tool::resources::session::{Session, wait};

pub(super) const GRANT_HELP: &str = "Examples:
  raptormq user grant shop --role producer --topic Orders
  raptormq user grant shop --role consumer --topic Orders --group billing";

pub(super) const REVOKE_HELP: &str = "\
A user may consume any of its topics in any of its groups. Omit --group if it needs the group for other topics, and
--topic if it needs the topic in another group.

Example:
  raptormq user revoke shop --role consumer --topic Orders --group billing";

#[derive(clap::Args)]
struct RoleOptions {
    /// The name of the user
    user: String,
    /// Whether the user sends or consumes
    #[arg(long, value_parser = PossibleValuesParser::new(["producer", "consumer"]))]
    role: String,
    /// A topic, or a prefix such as 'order-*'; may be repeated
    #[arg(short, long, value_delimiter = ',')]
    topic: Vec<String>,
    /// The group of a consumer, or a prefix
    #[arg(short, long)]
    group: Option<String>,
    /// The topic to which the clients write traces [default: RMQ_SYS_TRACE_TOPIC]
    #[arg(long, value_name = "TOPIC")]
    trace_topic: Option<String>,
    #[command(flatten)]
    cluster: ClusterScope,
}

#[derive(clap::Args)]
pub(super) struct GrantOptions {
    #[command(flatten)]
    role: RoleOptions,
    /// Allow the role only from this address or network; may be repeated
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    source: Vec<String>,
    /// Let a consumer reply to request messages
    #[arg(long)]
    reply: bool,
    /// Do not let the clients write traces
    #[arg(long, conflicts_with = "trace_topic")]
    no_trace: bool,
    /// Only show what would happen
    #[arg(long)]
    dry_run: bool,
}

#[derive(clap::Args)]
pub(super) struct RevokeOptions {
    #[command(flatten)]
    role: RoleOptions,
    #[command(flatten)]
    consent: Consent,
}

pub(super) async fn grant(session: &mut Session, options: &GrantOptions) -> anyhow::Result<()> {
    let role = options.parse().map_err(usage_error)?;
    let grant = Grant { username: &options.role.user, role: &role, change: RoleChange::Grant };
    let (targets, planned) = plan(session, &options.role, grant).await?;

    let (json, mut page) = describe(&options.role, &planned);
    if options.dry_run {
        consent::print_dry_run(session, &json, &page);
        return Ok(());
    }

    apply(session, grant, &targets).await?;
    page.separate();
    page.line(format!("granted the role {} to {}", options.role.role, grant.username));
    session.print_change(json, &page);
    Ok(())
}

pub(super) async fn revoke(session: &mut Session, options: &RevokeOptions) -> anyhow::Result<()> {
    let role = options.role.parse(RoleChange::Revoke).map_err(usage_error)?;
    let grant = Grant { username: &options.role.user, role: &role, change: RoleChange::Revoke };
    let (targets, planned) = plan(session, &options.role, grant).await?;

    let (json, preview) = describe(&options.role, &planned);
    if !options.consent.confirm(session, &json, &preview)? {
        return Ok(());
    }

    apply(session, grant, &targets).await?;
    session.print_change(json, &Page::of(format!("revoked the role {} from {}", options.role.role, grant.username)));
    Ok(())
}

impl RoleOptions {
    fn parse(&self, change: RoleChange) -> Result<ClientRole, UserError> {
        let role = ClientRole::named(&self.role, &self.topic, self.group.as_deref())?;
        role.check(change)?;
        match &self.trace_topic {
            Some(topic) => role.with_trace_topic(Some(topic)),
            None => Ok(role),
        }
    }
}

impl GrantOptions {
    fn parse(&self) -> Result<ClientRole, UserError> {
        let mut role = self.role.parse(RoleChange::Grant)?.with_source_ips(&self.source)?;
        if self.reply {
            role = role.with_replies()?;
        }
        if self.no_trace {
            role = role.with_trace_topic(None)?;
        }
        Ok(role)
    }
}

/// Fails if no broker can make the change. Otherwise the failure at one must not keep a revocation from the others.
async fn plan(session: &mut Session, options: &RoleOptions, grant: Grant<'_>) -> anyhow::Result<(Targets, Outcomes)> {
    let (targets, directory) = lookup::read(session, &options.cluster).await?;
    lookup::find(session, &directory, grant.username)?;

    let planned = wait(grant.plan(&session.cluster, &targets)).await?;
    if planned.0.iter().all(|(_, outcome)| outcome.is_err())
        && let Some((broker, Err(failure))) = planned.0.first()
    {
        bail!("no broker was changed: {broker}: {failure}");
    }
    Ok((targets, planned))
}

async fn apply(session: &mut Session, grant: Grant<'_>, targets: &Targets) -> anyhow::Result<()> {
    let mut outcomes = wait(grant.apply(&session.cluster, targets)).await?;
    // A failure such as "there is no user" applies to one broker, and does not name it.
    for (target, outcome) in &mut outcomes.0 {
        if let Err(failure) = outcome
            && !failure.is_missed_broker()
        {
            failure.message = format!("{target}: {failure}");
        }
    }
    session.check(outcomes)
}

/// A slave has a row only if its change differs from its master's.
fn describe(options: &RoleOptions, planned: &Outcomes) -> (Value, Page) {
    let mut rows = Vec::new();
    for (target, outcome) in &planned.0 {
        let broker = target.rsplit_once(' ').map_or(target.as_str(), |(name, _)| name);
        let change = outcome.clone().unwrap_or_else(|failure| format!("fails: {failure}"));
        rows.push([broker.to_owned(), change]);
    }
    rows.dedup();

    let changes = Vec::from_iter(rows.iter().map(|[broker, change]| json!({ "broker": broker, "change": change })));
    let RoleOptions { user, role, topic, group, .. } = options;
    let mut page = Page::default();
    page.table([Left("BROKER"), Left("CHANGE")], rows);
    (json!({ "user": user, "role": role, "topics": topic, "group": group, "changes": changes }), page)
}

fn usage_error(error: UserError) -> anyhow::Error {
    error_with_status(EXIT_USAGE, error.to_string())
}
