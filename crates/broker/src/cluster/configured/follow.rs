//! A slave with a configured role fits its log and its history to its master's, before it copies from there.

use std::ops::Range;
use std::sync::atomic::Ordering;

use raptormq_config::TERMINAL;
use raptormq_protocol::body::KVTable;
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::names;
use raptormq_remoting::Client;
use raptormq_store::unstable::record_before;
use raptormq_tier::Tier;

use super::report::{Query, Report, Role};
use super::rules::{self, Log, Tail};
use super::survey::has_same_record;
use super::{catch_up, saved};
use crate::cluster::log_comparison::compare_logs;
use crate::cluster::role_change::clamp_offsets;
use crate::cluster::{Cluster, bucket_slave};
use crate::deferred::timer;
use crate::metadata::persister::Table;
use crate::tables::peer;

const TAIL_LOSS: &str =
    "the messages that only this slave has. It saves them, and `raptormq replicas tail` can resend them";
const LOG_LOSS: &str = "this slave's whole commit log, which is deleted. The master has none of its messages";
const START_OVER: &str = "To copy the master's log, run `raptormq replicas resume`, unless the master has lost its own";
const KEEP_LOG: &str = "See the master's /readyz; to keep these messages, stop it and promote this slave";
const MASTER_COPIES: &str = "waiting for the master to copy what this slave has more";

/// Before each connection for the log. Fails while the log is not a part of the master's.
pub(in crate::cluster) async fn prepare_log(cluster: &Cluster, client: &Client) -> Result<(), String> {
    // Before the logs are compared, so that a master which leads has finished copying from this slave.
    let master = leading_master(cluster, client).await;
    let compared = compare_logs(cluster, client).await;
    let Some((address, master)) = master else {
        if let Err(difference) = compared {
            return Err(await_empty_store(cluster, &difference, is_master_serving(cluster, client).await));
        }
        bucket_slave::skip_deleted(cluster, client).await;
        match reported_gap(cluster, client).await {
            Some(gap) => saved::offer_store(cluster, &gap),
            None => drop(cluster.configured.end_wait()),
        }
        return Ok(());
    };
    let own = Report::of(cluster);
    match compared {
        Err(difference) => give_up_tail(cluster, client, &address, &master, &difference).await?,
        // Before any record of a new term arrives. The copy of the tables repeats this, and reports a failure.
        Ok(is_same) if is_same || own.log_end() == 0 => {
            let _ = adopt_history(cluster, client, &address, &master, is_same).await;
        }
        Ok(_) => {}
    }
    let has_gap = || (1..master.log_start).contains(&cluster.core.store.log_max_offset());
    if has_gap() {
        bucket_slave::skip_deleted(cluster, client).await;
    }
    if has_gap() {
        skip_deleted(cluster, &Report::of(cluster), &master)?;
    }
    cluster.configured.end_wait();
    Ok(())
}

async fn leading_master(cluster: &Cluster, client: &Client) -> Option<(String, Report)> {
    let is_past_known = cluster.core.lineage.latest().is_some() || cluster.core.store.log_max_offset() == 0;
    let address = cluster.registrar.log_master_addr().filter(|_| is_past_known)?;
    let report = Report::fetch(client, &address).await.ok()?.filter(Report::is_leading)?;
    Some((address, report))
}

/// A master that sends no reports is taken to serve if it responds.
async fn is_master_serving(cluster: &Cluster, client: &Client) -> bool {
    let Some(address) = cluster.registrar.log_master_addr() else { return false };
    Report::fetch(client, &address).await.is_ok_and(|report| report.is_none_or(|report| report.is_leading()))
}

/// Records the wait of a log that cannot be cut to fit the master's, and returns its reason. No store is given up for
/// a master that is empty, or may still copy from it.
fn await_empty_store(cluster: &Cluster, difference: &str, is_master_serving: bool) -> String {
    let may_start_over = is_master_serving && cluster.core.role.has_diverged();
    let reason = format!("{difference}. {}", if may_start_over { START_OVER } else { KEEP_LOG });
    if may_start_over {
        saved::offer_store(cluster, &diverged(&reason));
    } else {
        cluster.configured.must_wait(&diverged(&reason), None);
    }
    reason
}

/// Without histories: the reason to wait, if the master has deleted what follows this log.
async fn reported_gap(cluster: &Cluster, client: &Client) -> Option<String> {
    let end = cluster.core.store.log_max_offset();
    let is_reported = cluster.gap_reported_at.load(Ordering::Relaxed) == end;
    let address = cluster.registrar.log_master_addr().filter(|_| is_reported)?;
    let info: KVTable = peer::fetch(client, &address, RequestCode::GET_BROKER_RUNTIME_INFO).await.ok()?;
    let start: i64 = info.table.get("commitLogMinOffset")?.parse().ok()?;
    (start > end).then(|| {
        format!("this slave's commit log ends at offset {end}, but the master's begins at {start}. {START_OVER}")
    })
}

/// Before each copy of the tables. `has_same_log` is whether this log is known to be a part of the master's. Returns
/// whether the master sends reports.
pub(in crate::cluster) async fn prepare_tables(
    cluster: &Cluster,
    client: &Client,
    address: &str,
    has_same_log: bool,
) -> Result<bool, String> {
    let report = Report::fetch(client, address).await?;
    let sends_reports = report.is_some();
    let master = report.unwrap_or(Report { role: Role::Master, ..Report::default() });
    if !master.is_leading() {
        return Err("the master has not begun its term; see its /readyz".to_owned());
    }
    adopt_history(cluster, client, address, &master, has_same_log).await.map(|()| sends_reports)
}

/// Takes the master's terms, and first saves the tables if they have changes that the master will not copy.
async fn adopt_history(
    cluster: &Cluster,
    client: &Client,
    address: &str,
    master: &Report,
    has_same_log: bool,
) -> Result<(), String> {
    let core = &*cluster.core;
    let (own, record) = (Report::of(cluster), core.lineage.snapshot(&core.store));
    if has_same_log && master.role == Role::IdleMaster && rules::has_more(master, &own, Log::Same) {
        Query::SlaveHasMore.send(client, address).await?;
        return Err(MASTER_COPIES.to_owned());
    }
    let parting = own.parting(master);
    let revision = parting.map_or(0, |parting| parting.common.revision);
    if own.history.position.revision > revision || record.has_outside_changes {
        saved::save_tables(cluster, "its master is not known to have them")?;
    }
    let is_part = has_same_log || own.last_record_offset.is_none();
    core.lineage.adopt(if is_part { &master.history.terms } else { &own.history.terms }, revision);
    Ok(())
}

/// Saves and truncates what the master lacks, if the rules or an operator allow it.
async fn give_up_tail(
    cluster: &Cluster,
    client: &Client,
    address: &str,
    master: &Report,
    difference: &str,
) -> Result<(), String> {
    let (core, own) = (&*cluster.core, Report::of(cluster));
    let wait = |detail: &str, loss| {
        let reason = format!("{difference}; {detail}");
        if cluster.configured.must_wait(&diverged(&reason), loss) { Err(reason) } else { Ok(()) }
    };
    let start_over = |detail: &str| Err(await_empty_store(cluster, &format!("{difference}; {detail}"), true));
    let corrected = without_bucket_copy(cluster, client, address, &own, master).await?;
    let Some(tail) = rules::tail(&own, &corrected) else {
        return start_over("their histories do not show where they part");
    };
    if master.role == Role::IdleMaster && master.log_end() == tail.start {
        Query::SlaveHasMore.send(client, address).await?;
        return wait(MASTER_COPIES, None);
    } else if !is_confirmed(cluster, client, address, master, &tail).await? {
        return start_over("their records or the bucket contradict their histories");
    } else if core.deletions.applied().values().any(|deletion| deletion.log_offset > tail.start) {
        return start_over("this slave has deleted the messages of a topic that the master has");
    } else if let Some(objection) = tail.objection {
        let detail = format!(
            "this slave keeps its records from offset {} on, because {objection}. Promote it, or run `raptormq replicas \
             resume` to have it save them and follow",
            tail.start
        );
        wait(&detail, Some(TAIL_LOSS))?;
    }
    if let Err(failure) = saved::save_tail(cluster, &tail) {
        return wait(&failure, tail.objection.map(|_| TAIL_LOSS)).and(Err(failure));
    }
    raptormq_replication::unstable::forget_acknowledgements(&core.slaves);
    catch_up::apply_deletions(cluster);
    timer::take_progress(&cluster.deferred, 0, 0);
    core.lite_offsets.clamp_to_log(&core.store);
    clamp_offsets(cluster);
    [Table::Offsets, Table::DelayOffsets].into_iter().for_each(|table| core.persister.changed(table));
    compare_logs(cluster, client).await?;
    core.role.set_diverged(false);
    adopt_history(cluster, client, address, master, true).await
}

/// The master's report, as if its branch began at the first record that it lacks. Before its term, a master may have
/// copied a part of this log from the bucket, which has no waiting messages.
async fn without_bucket_copy(
    cluster: &Cluster,
    client: &Client,
    address: &str,
    own: &Report,
    master: &Report,
) -> Result<Report, String> {
    let mut corrected = master.clone();
    let Some(parting) = own.parting(master).filter(|_| cluster.tiering.tier().is_some()) else { return Ok(corrected) };
    let shared_count = master.history.terms.len() - parting.other.terms.len();
    let comparable = own.log_start.max(master.log_start)..parting.common.log_end;
    if let Some(term) = corrected.history.terms.get_mut(shared_count)
        && let Some(log_offset) = first_lacked(cluster, client, address, comparable).await?
    {
        term.start.log_end = log_offset;
    }
    Ok(corrected)
}

/// The first record in a range of the log that is not uploaded, and that the master lacks. It lacks all later ones too.
async fn first_lacked(
    cluster: &Cluster,
    client: &Client,
    address: &str,
    log: Range<i64>,
) -> Result<Option<i64>, String> {
    let store = &cluster.core.store;
    let mut first = None;
    for queue in store.queues() {
        if Tier::uploads(&queue.topic) || names::is_lmq(&queue.topic) {
            continue;
        }
        let unreadable = |error| format!("cannot read the queue {queue:?}: {error}");
        let mut offsets = store.offsets_in_log(&queue, 0, log.start..first.unwrap_or(log.end)).map_err(unreadable)?;
        while !offsets.is_empty() {
            let middle = offsets.start.midpoint(offsets.end);
            if let Some(log_offset) = store.local_log_offset_of(&queue, middle).map_err(unreadable)?
                && !has_same_record(cluster, client, address, log_offset).await?
            {
                (first, offsets.end) = (Some(log_offset), middle);
            } else {
                offsets.start = middle + 1;
            }
        }
    }
    Ok(first)
}

/// Whether the records show the logs to part where the histories do, and the master has what was uploaded of the tail.
async fn is_confirmed(
    cluster: &Cluster,
    client: &Client,
    address: &str,
    master: &Report,
    tail: &Tail,
) -> Result<bool, String> {
    let Ok(before) = record_before(&cluster.core.store, tail.start) else { return Ok(false) };
    if before >= master.log_start && !has_same_record(cluster, client, address, before).await? {
        return Ok(false);
    }
    if let Some(tier) = cluster.tiering.tier()
        && let uploaded_to = tier.status().uploaded_to
        && uploaded_to > tail.start
    {
        return Ok(bucket_slave::has_master_verified(tier, client, address, uploaded_to).await);
    }
    Ok(!has_same_record(cluster, client, address, tail.start).await?)
}

/// Begins the log again where the master's does, which is after its end.
fn skip_deleted(cluster: &Cluster, own: &Report, master: &Report) -> Result<(), String> {
    let (end, start) = (own.log_end(), master.log_start);
    let reason = format!(
        "this slave's commit log ends at offset {end}, but the master's begins at {start} and may never have had its \
         messages. Run `raptormq replicas resume` to delete them and follow"
    );
    // With a bucket, a master also deletes messages that have not expired.
    let has_expired = cluster.tiering.tier().is_none() && rules::has_expired(own, master);
    let is_dispensable = own.last_record_offset.is_none() || has_expired;
    if !is_dispensable && cluster.configured.must_wait(&reason, Some(LOG_LOSS)) {
        return Err(reason);
    }
    cluster.core.store.restart_log_at(start).map_err(|error| format!("cannot drop the expired log: {error}"))?;
    tracing::warn!(
        target: TERMINAL,
        "this slave's commit log ended at offset {end}, but the master has deleted its own up to {start}; continuing there"
    );
    Ok(())
}

fn diverged(difference: &str) -> String {
    format!("the commit log has diverged from the master's: {difference}")
}
