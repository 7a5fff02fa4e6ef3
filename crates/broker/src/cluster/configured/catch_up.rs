//! A master that has no term copies what a slave has more.

use std::sync::Arc;

use raptormq_config::TERMINAL;
use raptormq_protocol::change_log::Delta;
use raptormq_remoting::Client;
use raptormq_replication::Host as _;

use super::legacy::{self, ChangeTimes};
use super::report::{self, Report, Source};
use super::rules::{self, Log, Peer, Tables};
use super::saved;
use crate::cluster::replica::Replica;
use crate::cluster::role_change::clamp_offsets;
use crate::cluster::{Cluster, group_clients};
use crate::tables::merge::{self, Base, Merged};
use crate::tables::rows::{self, Rows};
use crate::tables::topics::TOPICS;
use crate::tables::users::{self, USERS};
use crate::tables::{self, deletions, files, lite_offsets, offset_sync};

/// How many rows a warning names.
const NAMES_MAX: usize = 50;

/// Copies the slave's log, with the tables that the rules choose.
pub(super) async fn copy(replica: &Arc<Replica>, slave: &Peer, times: ChangeTimes) -> Result<(), String> {
    let cluster = &replica.cluster;
    let client = &group_clients::group_client(cluster, &replica.client, false);
    let own = &Report::of(cluster);
    let parting = own.parting(&slave.report);
    let choice = rules::tables(own, &slave.report);
    if slave.log == Log::Longer {
        match parting {
            None => times.merge(&cluster.core, client, slave).await?,
            Some(parting) if parting.own.has_written => {}
            Some(parting) => cluster.core.lineage.note_unwritten(parting.own.terms.len()),
        }
        let copied = copy_log(replica, client, slave).await;
        apply_deletions(cluster);
        copied?;
    }
    if choice == Tables::Own {
        if parting.is_some() {
            add_topics(cluster, client, slave).await?;
        }
        // The slave's offsets would undo a reset that it has missed.
        if !parting.is_some_and(|parting| parting.own.has_changes)
            && let Err(reason) = offset_sync::merge_from_slave(cluster.tables(), client, &slave.address).await
        {
            tracing::warn!(slave = slave.address, reason, "cannot copy the slave's offsets; messages may be repeated");
        }
    } else {
        take_tables(cluster, client, slave, choice).await?;
    }
    clamp_offsets(cluster);
    Ok(())
}

async fn copy_log(replica: &Arc<Replica>, client: &Client, slave: &Peer) -> Result<(), String> {
    let core = &*replica.cluster.core;
    let mut copy = core.store.log_copy();
    while copy.next() < slave.report.log_end() {
        let offset = copy.next();
        let Some(part) = report::log_part(core, client, &slave.address, offset).await? else {
            return legacy::copy_log(replica, client, slave).await;
        };
        (core.store.append_copy(&mut copy, offset, &part, &mut |arrivals| replica.arrived(arrivals)))
            .map_err(|error| error.to_string())?;
    }
    core.store.sync_log().map_err(|error| error.to_string())
}

pub(super) fn apply_deletions(cluster: &Cluster) {
    if let Err(error) = deletions::recover(cluster.tables()) {
        tracing::error!(%error, "cannot remove the files of a deleted topic; its messages may be delivered again");
    }
}

/// Adds the unknown topics that have messages now. A crash can lose those that a send has created.
async fn add_topics(cluster: &Cluster, client: &Client, slave: &Peer) -> Result<(), String> {
    let core = &*cluster.core;
    let mut theirs = fetch(client, slave, Source::Table(TOPICS.name.to_owned())).await?;
    theirs.retain(|topic, _| core.topics.get(topic).is_none() && deletions::has_messages(core, topic));
    let changed = rows::decode(&theirs).map_err(invalid)?;
    core.topics.apply(&core.settings(), Delta { changed, removed: Vec::new() }, core.now_ms());
    core.topics_changed();
    Ok(())
}

async fn take_tables(cluster: &Cluster, client: &Client, slave: &Peer, choice: Tables) -> Result<(), String> {
    let (core, address) = (&*cluster.core, &slave.address);
    let mut theirs = merge::Tables::new();
    for (name, _) in tables::journaled().filter(|(name, _)| *name != USERS.name) {
        theirs.insert(name, fetch(client, slave, Source::Table(name.to_owned())).await?);
    }
    let their_users = users::of_peer(core, client, address).await?;
    if let Some(table) = &their_users {
        theirs.insert(USERS.name, users::split(&table.users).map_err(invalid)?);
    }
    let (base, has_changes) = match choice {
        Tables::Merged { has_changes } => {
            let digests = rows::decode(&fetch(client, slave, Source::Base).await?).map_err(invalid)?;
            (Some(Base { digests }), has_changes)
        }
        Tables::Own | Tables::Theirs => (None, false),
    };
    let merged = Merged::new(cluster.tables(), theirs, base.as_ref(), has_changes).map_err(invalid)?;
    if has_changes && !merged.overruled.is_empty() {
        saved::save_tables(cluster, &format!("the master after it has changed {} too", names(&merged.overruled)))?;
    }
    if has_changes && !merged.kept.is_empty() {
        tracing::warn!(target: TERMINAL, "keeping changes that {address} never copied: {}", names(&merged.kept));
    }
    merged.apply(cluster.tables()).map_err(invalid)?;
    if let Some(table) = &their_users {
        users::add_revisions(core, table);
    }
    lite_offsets::merge_from(core, client, address).await?;
    // The history claims these tables, so it follows them to the disk.
    for written in Vec::from_iter(files::schedules().iter().map(|file| core.persister.persist(file.table))) {
        written.await.map_err(|_| "the broker is shutting down")??;
    }
    // What was kept counts as one change that the slave lacks.
    let history = &slave.report.history;
    core.lineage.adopt(&history.terms, history.position.revision.saturating_add(has_changes.into()));
    tracing::info!(slave = address, ?choice, "copied the tables of a later term");
    Ok(())
}

async fn fetch(client: &Client, slave: &Peer, source: Source) -> Result<Rows, String> {
    source.fetch(client, &slave.address).await?.ok_or_else(|| "it does not serve its tables to this account".to_owned())
}

fn names(all: &[String]) -> String {
    match all.split_at_checked(NAMES_MAX) {
        Some((named, rest @ [_, ..])) => format!("{} and {} more", named.join(", "), rest.len()),
        _ => all.join(", "),
    }
}

fn invalid(error: serde_json::Error) -> String {
    format!("cannot apply its tables: {error}")
}
