//! A slave with a configured role fits its log and its history to its master's, before it copies from there.

use raptormq_config::TERMINAL;
use raptormq_leadership::configured::report::{Report, Role};
use raptormq_leadership::configured::rules::{self, Log};
use raptormq_remoting::Client;

use super::error::FollowError;
use super::log_comparison::{LogComparison, compare_logs};
use super::query::Query;
use super::remote::Remote;
use super::report::own_report;
use super::{master_check, saved, tail};
use crate::cluster::{Cluster, bucket_slave};
use crate::core::obstacle::Obstacle;
use crate::tables::peer;

/// The address of the master's main port. With `haMasterAddress`, only the name servers tell it.
///
/// A slave that has a log waits for their first response. If they list no master, it trusts `haMasterAddress`.
pub(in crate::cluster) async fn master_to_compare(cluster: &Cluster) -> Option<String> {
    let registrar = &cluster.registrar;
    let has_log = cluster.core.store.last_record_offset().is_some();
    if has_log && registrar.log_master_addr().is_none() {
        // A name server that does not respond must not stop replication.
        let _ = tokio::time::timeout(peer::TIMEOUT, registrar.first_attempts_done()).await;
    }
    registrar.log_master_addr()
}

/// Runs before each connection for the log. Fails while the log is not a part of the master's.
pub(in crate::cluster) async fn prepare_log(cluster: &Cluster, client: &Client) -> Result<(), FollowError> {
    // The report comes before the comparison, so that a master which leads has finished copying from this slave.
    let master = leading_master(cluster, client).await;
    let comparison = compare_logs(cluster, client).await;
    if comparison == LogComparison::Undecided {
        return Err(FollowError::Undecided);
    }

    let Some((address, master)) = master else {
        return prepare_log_without_history(cluster, client, comparison).await;
    };

    let remote = Remote { cluster, client, address: &address };
    let is_same = comparison == LogComparison::Same;
    if let LogComparison::Differs(difference) = comparison {
        tail::give_up(remote, &master, difference).await?;
        adopt_history(remote, &master, true).await?;
    } else if is_same || cluster.core.store.log_max_offset() == 0 {
        // The history must arrive before any record of a new term. The copy of the tables repeats this step, and reports
        // a failure.
        let _ = adopt_history(remote, &master, is_same).await;
    }

    if has_gap(cluster, &master) {
        bucket_slave::skip_deleted(cluster, client).await;
    }
    if has_gap(cluster, &master) {
        skip_deleted(cluster, &master)?;
    }

    cluster.configured.end_wait();
    Ok(())
}

/// The master's address and report, if that master leads and both brokers have a history.
async fn leading_master(cluster: &Cluster, client: &Client) -> Option<(String, Report)> {
    let is_history_known = cluster.core.lineage.latest().is_some() || cluster.core.store.log_max_offset() == 0;
    if !is_history_known {
        return None;
    }

    let address = cluster.registrar.log_master_addr()?;
    let report = Remote { cluster, client, address: &address }.report().await;
    match report {
        Ok(Some(report)) if report.is_leading() => Some((address, report)),
        _ => None,
    }
}

/// Without histories, a log that differs cannot be truncated to fit the master's.
async fn prepare_log_without_history(
    cluster: &Cluster,
    client: &Client,
    comparison: LogComparison,
) -> Result<(), FollowError> {
    if let LogComparison::Differs(difference) = comparison {
        let is_master_serving = is_master_serving(cluster, client).await;
        return Err(tail::await_empty_store(cluster, difference, None, is_master_serving));
    }

    bucket_slave::skip_deleted(cluster, client).await;
    if let Some(gap) = confirmed_gap(cluster, client).await {
        saved::offer_store(cluster, gap);
    } else {
        cluster.configured.end_wait();
    }
    Ok(())
}

async fn is_master_serving(cluster: &Cluster, client: &Client) -> bool {
    let Some(address) = cluster.registrar.log_master_addr() else { return false };

    let master = Remote { cluster, client, address: &address };
    match master.report().await {
        Ok(Some(report)) => report.is_leading(),
        // A master that sends no reports is taken to serve if it responds.
        Ok(None) => true,
        Err(_) => false,
    }
}

/// The gap that this slave could not skip, if the present master still begins after it.
async fn confirmed_gap(cluster: &Cluster, client: &Client) -> Option<Obstacle> {
    let log_end = cluster.core.store.log_max_offset();
    if !cluster.configured.has_gap_after(log_end) {
        return None;
    }

    let address = cluster.registrar.log_master_addr()?;
    let master_log_start = peer::status(client, &address).await.ok()?.log_start?;
    if master_log_start <= log_end {
        return None;
    }
    Some(Obstacle::Gap { log_end, master_log_start })
}

/// Runs before each copy of the tables. `has_same_log` is whether this log is known to be a part of the master's. Returns
/// whether the master sends reports.
pub(in crate::cluster) async fn prepare_tables(
    cluster: &Cluster,
    client: &Client,
    address: &str,
    has_same_log: bool,
) -> Result<bool, FollowError> {
    master_check::check_master(cluster, client, address).await?;
    let remote = Remote { cluster, client, address };
    let report = remote.report().await?;
    let sends_reports = report.is_some();

    let master = report.unwrap_or(Report { role: Role::Master, ..Report::default() });
    if !master.is_leading() {
        return Err(FollowError::MasterHasNoTerm);
    }

    adopt_history(remote, &master, has_same_log).await?;
    Ok(sends_reports)
}

/// Takes the master's terms, and first saves the tables if they have changes that the master will not copy.
async fn adopt_history(remote: Remote<'_>, master: &Report, has_same_log: bool) -> Result<(), FollowError> {
    let core = &*remote.cluster.core;
    let own = own_report(remote.cluster);
    let record = core.lineage.snapshot(&core.store);

    if has_same_log && master.role == Role::IdleMaster && rules::has_more(master, &own, Log::Same) {
        remote.query(&Query::SlaveHasMore).await?;
        return Err(FollowError::MasterCopies);
    }

    let common_revision = own.parting(master).map_or(0, |parting| parting.common.revision);
    if own.history.position.revision > common_revision || record.has_outside_changes {
        saved::save_tables(remote.cluster, "its master is not known to have them")?;
    }

    let is_part = has_same_log || own.last_record_offset.is_none();
    let terms = if is_part { &master.history.terms } else { &own.history.terms };
    core.lineage.adopt(terms, common_revision);
    Ok(())
}

/// Whether this log has records, and ends before the master's begins.
fn has_gap(cluster: &Cluster, master: &Report) -> bool {
    let log_end = cluster.core.store.log_max_offset();
    log_end > 0 && log_end < master.log_start
}

/// Drops the log, and begins it again where the master's begins.
fn skip_deleted(cluster: &Cluster, master: &Report) -> Result<(), FollowError> {
    let own = own_report(cluster);
    let log_end = own.log_end();
    let master_log_start = master.log_start;

    // With a bucket, a master also deletes messages that have not expired.
    let has_expired = cluster.tiering.tier().is_none() && rules::has_expired(&own, master);
    if own.last_record_offset.is_some() && !has_expired {
        let obstacle = Obstacle::UnexplainedGap { log_end, master_log_start };
        if cluster.configured.must_wait(obstacle.clone()) {
            return Err(FollowError::Waits(obstacle));
        }
    }

    cluster.core.store.restart_log_at(master_log_start).map_err(FollowError::DropLog)?;
    tracing::warn!(
        target: TERMINAL,
        "this slave's commit log ended at offset {log_end}, but the master has deleted its own up to \
         {master_log_start}; continuing there"
    );
    Ok(())
}
