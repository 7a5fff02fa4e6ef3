//! `raptormq retire`: drains a broker group, and removes it from the cluster once the operator has stopped it.
//!
//! The progress is stored at the name servers and each step can be repeated, so any machine can continue a run.

mod brokers;
mod name_servers;
mod output;
mod remaining_groups;
mod roster;
mod watch;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{bail, ensure};
use raptormq_client::Admin;
use raptormq_operations::topics::fifo::{self, NewQueues, QueueChanges};
use raptormq_protocol::broker_status::BrokerMode;
use raptormq_protocol::retirement::Findings;

use self::name_servers::Record;
use self::output::{State, Step, report};
use self::remaining_groups::Losses;
use super::account::{self, AccountOption};
use crate::argv::Invocation;
use crate::tool::ignored::Ignored;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Drains a broker group, waits until you have stopped it, and removes it from name servers, controllers and consoles.
/// Deletes no store. After an interruption, run it again.
#[derive(clap::Parser)]
#[command(after_help = "\
Examples:
  raptormq retire broker-b --dry-run
  raptormq retire broker-b")]
struct Options {
    /// The group's brokerName
    #[arg(required_unless_present = "list", default_value = "", hide_default_value = true)]
    name: String,
    /// Only show all broker groups and their members, including those that are down
    #[arg(long, group = "mode", conflicts_with = "name")]
    list: bool,
    /// Only remove the group's stopped members from that list, which ends the warnings about them
    #[arg(long, group = "mode")]
    forget: bool,
    /// With --forget, the last address of the one member to remove
    #[arg(long, value_name = "HOST:PORT", requires = "forget")]
    #[arg(conflicts_with_all = ["list", "dry_run", "drain_only", "cancel", "force"])]
    member: Option<String>,
    /// Only show what the group still holds
    #[arg(long, group = "mode")]
    dry_run: bool,
    /// Exit as soon as the brokers may be stopped. Run the command again when they are
    #[arg(long, group = "mode")]
    drain_only: bool,
    /// Let producers use the group again
    #[arg(long, group = "mode")]
    cancel: bool,
    /// Remove a group that has stopped without being drained
    #[arg(long, group = "mode")]
    force: bool,
    /// Give up what cannot be drained, such as dead letters and compacted topics
    #[arg(long)]
    allow_data_loss: bool,
    /// How long no message must arrive. It must exceed the interval at which producers refresh their routes
    #[arg(long, value_name = "SECONDS", default_value_t = 35)]
    quiet_seconds: u64,
    /// Controllers, separated by semicolons [default: the controllerAddr that the master had during the drain]
    #[arg(short = 'a', long = "controllerAddress", value_name = "HOST:PORT")]
    controllers: Option<String>,
    /// All name servers, separated by semicolons [default: NAMESRV_ADDR, a context, or 127.0.0.1:9876]
    #[arg(short = 'n', long = "namesrvAddr", value_name = "HOST:PORT", value_parser = super::connection::addresses)]
    namesrv_addr: Option<String>,
    /// Print each step, or with --list each group, as one line of JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    account: AccountOption,
}

const IGNORED: &[Ignored] = &[
    Ignored::With(&["allow_data_loss", "quiet_seconds", "controllers"], "cancel"),
    Ignored::With(&["quiet_seconds"], "force"),
];

pub(crate) fn run(invocation: Invocation) -> ExitCode {
    let options: Options = match super::options_with(&invocation, IGNORED) {
        Ok(options) => options,
        Err(status) => return status,
    };
    super::run_to_end(&invocation.program, async {
        let builder = super::client(options.namesrv_addr.as_deref(), &invocation);
        let client = options.account.find(&invocation)?.connect(builder, &invocation).await?;
        let outcome = retire(&client.admin().with_timeout(REQUEST_TIMEOUT), &options).await;
        client.shutdown().await;
        outcome.map(|()| ExitCode::SUCCESS).map_err(account::explain)
    })
}

async fn retire(admin: &Admin, options: &Options) -> anyhow::Result<()> {
    let name = &options.name;
    if options.list {
        return roster::list(admin, options).await;
    }
    if options.forget {
        return roster::forget(admin, options).await;
    }

    let groups = name_servers::groups(admin).await?;
    let record = name_servers::record(admin, name).await?;
    let is_registered = groups.contains_key(name);
    if !is_registered && record.is_none() && !options.force {
        let known = Vec::from_iter(groups.into_keys()).join(", ");
        ensure!(
            name_servers::is_retired(admin, name).await?,
            "no broker group {name} is registered (there are: {known}); start it, or add --force if it is gone for good"
        );
        ensure!(!options.cancel, "{name} is already retired; start its brokers to use it again");
        report(options, State::Retired, format!("{name} is retired"));
    } else if options.cancel {
        name_servers::cancel(admin, name).await?;
        report(options, State::Cancelled, format!("{name} is not being retired, and producers may use it"));
    } else if options.dry_run {
        let remaining = brokers::remaining(admin, brokers::master(&groups, name)?).await?;
        let losses = remaining_groups::compare(admin, &groups, name, remaining.stranded).await?;
        Step::dry_run(&remaining.pending, &losses.stranded).print(options);
        warn(admin, &losses).await;
        if let Some(reason) = losses.outage() {
            eprintln!("warning: {reason}");
        }
    } else if options.force {
        let record = record.unwrap_or_default();
        if let Some(address) = brokers::running(admin, &groups, name, &record).await {
            bail!("{name} is running at {address}; stop all its brokers, or drain it without --force");
        }
        check_fifo_topics(admin, options).await?;
        remove(admin, options, &record).await?;
    } else {
        match record {
            None => begin(admin, options, &groups).await?,
            Some(record) => ensure!(is_registered || record.drained_count.is_some(), stopped_early(name)),
        }
        watch::run(admin, options).await?;
    }
    Ok(())
}

/// Checks before the drain, which would make sends fail that no other group can take.
async fn begin(admin: &Admin, options: &Options, groups: &name_servers::Groups) -> anyhow::Result<()> {
    let name = &options.name;
    let master = brokers::master(groups, name)?;
    let remaining = brokers::remaining(admin, master).await?;
    let losses = remaining_groups::compare(admin, groups, name, remaining.stranded).await?;
    warn(admin, &losses).await;
    let is_accepted = accepts(options, &losses.stranded);
    if let Some(reason) = losses.outage() {
        bail!("nothing was changed: {reason}");
    }
    ensure!(is_accepted, "nothing was changed; move or delete these, or add --allow-data-loss");

    let mut settings = admin.broker_config(master).await?;
    let is_controlled = BrokerMode::parse(&settings) == Some(BrokerMode::Controller);
    let record = Record {
        cluster: settings.remove("brokerClusterName"),
        controllers: settings.remove("controllerAddr").filter(|_| is_controlled),
        drained_count: None,
        addresses: groups[name].broker_addrs.values().cloned().collect(),
    };
    name_servers::save(admin, name, &record).await?;
    let text =
        format!("draining {name}; keep consumers and transactional producers running. To undo this, use --cancel");
    report(options, State::Draining, text);
    Ok(())
}

/// Without a lost group, the keys of the other groups move too.
async fn check_fifo_topics(admin: &Admin, options: &Options) -> anyhow::Result<()> {
    let name = &options.name;
    let topics = name_servers::shared_fifo_topics(admin, name).await?;
    for topic in &topics {
        let mut lost = vec![name.clone()];
        // Otherwise two lost groups would each wait for the other to be given up.
        if options.allow_data_loss {
            lost.extend(fifo::stopped_groups(admin, topic).await?);
        }

        let changes = QueueChanges::from_iter(lost.into_iter().map(|group| (group, NewQueues::Lost)));
        if let Some(rejection) = fifo::rejection(admin, topic, &changes).await {
            bail!("nothing was changed: {rejection}");
        }
    }

    if !topics.is_empty() {
        eprintln!(
            "warning: running proxies and Rust producers keep keys at {name}; restart them before you resume the \
             topics {}",
            Vec::from_iter(topics).join(", ")
        );
    }
    Ok(())
}

/// Removes a group that has stopped. The name servers come last, because they have the record.
async fn remove(admin: &Admin, options: &Options, record: &Record) -> anyhow::Result<()> {
    let name = &options.name;
    if let Some(addresses) = options.controllers.as_ref().or(record.controllers.as_ref()) {
        let controllers = admin.controllers(addresses);
        if controllers.sync_state_sets(std::slice::from_ref(name)).await?.contains_key(name) {
            controllers.clean_broker_metadata(record.cluster.as_deref(), name, &[], false).await?;
        }
    } else if record.cluster.is_none() {
        eprintln!("warning: if {name} ran in controller mode, repeat this with -a CONTROLLERS");
    }
    // Even an unknown name is marked, because a console may be alone in remembering it.
    if name_servers::forget(admin, name).await? {
        report(options, State::Retired, format!("{name} is retired"));
    } else {
        let text = format!(
            "the name servers knew no broker group {name}; check the name. It is marked as retired for the consoles"
        );
        report(options, State::Unknown, text);
    }
    Ok(())
}

/// Prints the settings that would be lost, and the groups that the comparison could not include.
async fn warn(admin: &Admin, losses: &Losses) {
    for warning in &losses.settings {
        eprintln!("warning: {warning}");
    }
    roster::warn_of_unavailable_groups(admin).await;
}

/// Prints what cannot be drained, and returns whether the retirement may continue.
fn accepts(options: &Options, stranded: &Findings) -> bool {
    if stranded.lines.is_empty() {
        return true;
    }
    Step::stranded(stranded).print(options);
    options.allow_data_loss
}

fn stopped_early(name: &str) -> String {
    format!("{name} stopped before it was drained; start it again, or give up its messages with --force")
}
