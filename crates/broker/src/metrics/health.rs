//! The checks of `/healthz` and `/readyz`. None waits for a disk or a peer, or takes a lock that is held during such a
//! wait.

use std::sync::atomic::Ordering;
use std::time::Duration;

use raptormq_auth::Authority;
use raptormq_metrics::Health;
use raptormq_metrics::Status::{self, Failed, NotReady};

use crate::broker::Broker;
use crate::cluster::{configured, missing};
use crate::core::role::Admission;
use crate::metadata::attributes;
use crate::peers::copy_status::{CopyStatus, SlaveLag};
use crate::stats::stalls::StallSample;

type Finding = (Status, String);

pub(super) fn check(broker: &Broker, health: &mut Health) {
    let sample = &*broker.watchdog_sample.load_full();
    for (name, (status, detail)) in [
        ("store", store(broker)),
        ("disk", disk(broker, sample)),
        ("role", role(broker)),
        ("replication", if broker.core.is_slave() { following(broker) } else { slaves(broker) }),
        ("namesrv", registration(broker)),
        ("io", io_threads(sample)),
        ("tables", tables(broker, sample)),
        ("connections", connections(sample)),
    ] {
        health.note(name, status, detail);
    }
    deletion(broker, health);
    if broker.cluster.configured.has_saved_data.load(Ordering::Relaxed) {
        let directory = configured::saved::directory(&broker.core);
        health.note(
            "saved",
            Status::Ok,
            format!("{} has messages or tables that the group lacks", directory.display()),
        );
    }
    super::compaction::check(broker, health);
    super::tier::check(broker, health);
}

fn store(broker: &Broker) -> Finding {
    match broker.core.store.failure() {
        Some(failure) => (Failed, format!("{failure}; repair the disk and restart the broker")),
        None if broker.core.store.recovered().was_clean => (Status::Ok, "open".into()),
        None => (Status::Ok, "open, recovered after a crash".into()),
    }
}

fn disk(broker: &Broker, sample: &StallSample) -> Finding {
    match (sample.write, sample.sync) {
        (Some(took), _) => (NotReady, format!("a commit log write has been stalled for {} s", took.as_secs())),
        (_, Some(took)) => (NotReady, format!("a disk sync has been stalled for {} s", took.as_secs())),
        _ if broker.core.store.is_writeable() => (Status::Ok, "writable".into()),
        _ => (NotReady, "full or not writable; see diskSpaceWarningLevelRatio and the broker's log".into()),
    }
}

/// Appears while an invalid key or topic attribute suspends a deletion.
fn deletion(broker: &Broker, health: &mut Health) {
    let mut reasons: Vec<String> = broker.core.settings().suspended_deletions().map(str::to_owned).collect();
    reasons.extend(broker.core.topics.find_map(attributes::suspended_expiry));
    if !reasons.is_empty() {
        health.note("deletion", NotReady, reasons.join(". "));
    }
}

/// A single stalled I/O thread fails the check, because its clients get no response.
fn io_threads(sample: &StallSample) -> Finding {
    let stalled = sample.io_threads.iter().flatten();
    let Some(longest) = stalled.clone().max() else { return (Status::Ok, "all I/O threads respond".into()) };
    let (count, all, seconds) = (stalled.count(), sample.io_threads.len(), longest.as_secs());
    (NotReady, format!("{count} of {all} I/O threads have not responded for {seconds} s; check the disk"))
}

fn role(broker: &Broker) -> Finding {
    let core = &*broker.core;
    if let Admission::Closed(reason) = core.role.admission() {
        return (NotReady, format!("master, rejecting sends: {reason}"));
    }
    // A slave keeps the address of a master that is gone until another is elected.
    let is_cut_off = core.is_slave() && !broker.cluster.following.status().is_connected;
    match &broker.cluster.elected {
        Some(_) if let Some(reason) = missing::users(&broker.cluster) => (NotReady, reason),
        Some(elected) if elected.master_addr().is_none() => (NotReady, elected.why_no_master()),
        Some(elected) if let Some(problem) = elected.member_problem().filter(|_| is_cut_off) => (NotReady, problem),
        _ if !core.members.is_online() => (NotReady, "waiting for the other brokers of this name".into()),
        _ if core.members.is_acting_master() => (Status::Ok, "slave, acting as master".into()),
        _ if core.is_slave() => (Status::Ok, "slave".into()),
        _ if core.role.is_writable() => (Status::Ok, "master".into()),
        _ => (NotReady, "master, paused".into()),
    }
}

/// A master is ready without slaves, because they are often started only once it is ready.
fn slaves(broker: &Broker) -> Finding {
    let slaves = &broker.core.slaves;
    let count = slaves.in_sync_count(broker.core.store.log_max_offset());
    let is_cut_off = broker.cluster.controlled().is_some_and(|controlled| controlled.agent.is_out_of_contact());
    if is_cut_off && count + 1 < slaves.sync_state_size() {
        return (
            NotReady,
            "reaches neither the controllers nor its whole sync state set, and may have been replaced".into(),
        );
    }
    (Status::Ok, format!("slaves in sync: {count}"))
}

fn following(broker: &Broker) -> Finding {
    if !broker.cluster.following.status().is_connected {
        return (
            if broker.core.members.is_acting_master() { Status::Ok } else { NotReady },
            broker.cluster.configured.wait().map_or_else(|| "not connected to a master".into(), |wait| wait.reason),
        );
    }
    // A rolling restart must not go on to the master before this slave can replace it.
    if let Some(controlled) = broker.cluster.controlled()
        && !controlled.is_in_sync()
        && !broker.core.settings().store.async_learner
    {
        controlled.refresh();
        return (NotReady, "not in the sync state set".into());
    }
    if broker.cluster.following.is_unsteady() {
        return (NotReady, "stalled, or was a moment ago; check the disk".into());
    }
    // A slave whose own settings exclude the older files is as complete as it will be.
    let is_by_choice = broker.core.settings().store.sync_from_last_file
        || broker.core.store.coverage().is_some_and(|coverage| coverage.lacks_only_expired);
    if broker.cluster.controlled().is_some_and(|controlled| controlled.agent.is_incomplete()) && !is_by_choice {
        return (NotReady, "lacks unexpired log files that the master has; see the broker's log".into());
    }
    let max = broker.core.settings().store.ha_max_gap_not_in_sync;
    let behind = *broker.cluster.slave_lag.lock();
    match behind {
        SlaveLag::NotQueried => (NotReady, "querying the master's commit log offset".into()),
        SlaveLag::Unknown => (Status::Ok, "connected to the master".into()),
        SlaveLag::Bytes(bytes) if bytes <= max => (Status::Ok, format!("{bytes} bytes behind the master")),
        SlaveLag::Bytes(bytes) => (NotReady, format!("{bytes} bytes behind the master; haMaxGapNotInSync is {max}")),
    }
}

/// Checks the tables copied from the master. Passes without a master, which the `replication` check reports.
fn tables(broker: &Broker, sample: &StallSample) -> Finding {
    if !broker.core.is_slave() || !broker.cluster.following.status().is_connected {
        let failure = broker.cluster.table_copies.tables.failure().filter(|_| broker.core.is_slave());
        let cause = failure.map(|failure| format!(": {failure}")).unwrap_or_default();
        return (Status::Ok, format!("no master to copy from{cause}"));
    }
    // A slave without authentication does not depend on users. With elections they are among the other tables.
    let needs_users =
        !broker.core.role.is_elected() && matches!(broker.core.access.control.authority(), Authority::Users(..));
    let users =
        || copy_failure("users and policies", &broker.cluster.table_copies.users, sample.users).filter(|_| needs_users);
    match copy_failure("topics, groups and offsets", &broker.cluster.table_copies.tables, sample.tables).or_else(users)
    {
        Some(reason) => (NotReady, reason),
        None => (Status::Ok, "copied from the master".into()),
    }
}

/// The first copy has no grace period, so that a rolling restart stops at a slave with the wrong credentials.
fn copy_failure(tables: &str, status: &CopyStatus, stall: Option<Duration>) -> Option<String> {
    let since = match stall {
        _ if status.success_count() == 0 => "yet".to_owned(),
        stall => format!("for {} s", stall?.as_secs()),
    };
    let cause = status.failure().map(|failure| format!(": {failure}")).unwrap_or_default();
    Some(format!("{tables} have not been copied from the master {since}{cause}"))
}

fn registration(broker: &Broker) -> Finding {
    match (broker.cluster.registrar.registered_count(), broker.cluster.registrar.names().len()) {
        (_, 0) if !broker.cluster.registrar.waits_for_names() => (Status::Ok, "none configured".into()),
        (0, _) => (NotReady, "not registered; see namesrvAddr and the broker's log".into()),
        (registered, all) => (Status::Ok, format!("registered with {registered} of {all}")),
    }
}

fn connections(sample: &StallSample) -> Finding {
    match sample.connections.map(|connections| connections.check()) {
        Some(Err(reason)) => (NotReady, reason),
        Some(Ok(detail)) => (Status::Ok, detail),
        None => (Status::Ok, "not counted yet".into()),
    }
}
