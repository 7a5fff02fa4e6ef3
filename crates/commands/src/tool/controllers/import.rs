//! Gives RaptorMQ's controllers the broker groups from a file or from other controllers.

use std::path::PathBuf;

use anyhow::{bail, ensure};
use raptormq_client::{Admin, ControllerAdmin};
use raptormq_protocol::body::BrokerGroupStatus;

use super::export::{Selection, State};
use super::status::summary;
use super::verify;

/// The options of `import`.
#[derive(clap::Args)]
#[group(skip)]
pub(super) struct Options {
    /// Read the running controllers at these addresses, separated by semicolons
    #[arg(long, value_name = "HOST:PORT", required_unless_present = "file")]
    from: Option<String>,
    /// Read a file that `export` wrote
    #[arg(long, value_name = "FILE", conflicts_with = "from")]
    file: Option<PathBuf>,
    #[command(flatten)]
    selection: Selection,
    /// Compare the state with the running brokers and print it, but change nothing
    #[arg(long)]
    dry_run: bool,
    /// Import even if the running brokers contradict the state. An outdated sync state set can lose messages
    #[arg(long)]
    force: bool,
}

pub(super) async fn run(admin: &Admin, controllers: &ControllerAdmin, options: &Options) -> anyhow::Result<()> {
    let groups = options.read(admin).await?;
    let conflicts = verify::conflicts(admin, &groups).await;
    for conflict in &conflicts {
        eprintln!("{}: {conflict}", if options.force { "warning" } else { "outdated" });
    }
    ensure!(
        conflicts.is_empty() || options.force,
        "nothing was imported, because the brokers have changed since the state was read; read it again from the old \
         controllers, or add --force"
    );
    if options.dry_run {
        groups.iter().for_each(|group| say!("would import {}", summary(group)));
        return Ok(());
    }
    let remark = controllers.import(&groups).await?;
    let held = controllers.status().await?.groups;
    for group in &groups {
        match find(&held, group) {
            Some(now) if is_same(now, group) => say!("imported {}", summary(group)),
            Some(now) => say!("read {}\n  the controllers now have {}", summary(group), summary(now)),
            None => bail!("the controllers accepted {} but do not list it; check their logs", group.broker_name),
        }
    }
    remark.iter().for_each(|remark| say!("{remark}"));
    if options.from.is_some() {
        let latest = options.read(admin).await?;
        let is_unchanged = |group| find(&groups, group).is_some_and(|imported| is_same(imported, group));
        ensure!(
            latest.iter().all(is_unchanged),
            "the old controllers' state changed meanwhile; run this command again"
        );
        say!("stop the old controllers now, because later changes there are not imported");
    }
    Ok(())
}

impl Options {
    async fn read(&self, admin: &Admin) -> anyhow::Result<Vec<BrokerGroupStatus>> {
        let Some(path) = &self.file else {
            let source = admin.controllers(self.from.as_deref().unwrap_or_default());
            return Ok(State::read(admin, &source, &self.selection).await?.groups);
        };
        let mut groups = State::load(path)?.groups;
        self.selection.apply(&mut groups, &path.display().to_string())?;
        Ok(groups)
    }
}

fn find<'g>(groups: &'g [BrokerGroupStatus], wanted: &BrokerGroupStatus) -> Option<&'g BrokerGroupStatus> {
    groups.iter().find(|group| group.broker_name == wanted.broker_name)
}

/// Compares what controllers store, and ignores what heartbeats report.
fn is_same(one: &BrokerGroupStatus, other: &BrokerGroupStatus) -> bool {
    let stored = |group: &BrokerGroupStatus| {
        let replicas: Vec<_> = group.replicas.iter().map(|replica| (replica.broker_id, replica.in_sync)).collect();
        (group.master_broker_id, group.master_epoch, group.sync_state_set_epoch, replicas)
    };
    stored(one) == stored(other)
}
