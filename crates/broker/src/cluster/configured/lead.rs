//! A master with a configured role begins its term when the [rules](rules::decide) allow it, and rejects sends until then.
//!
//! With tiered storage, [`bucket_master`](crate::cluster::bucket_master) then compares the log with the bucket.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use raptormq_protocol::body::HARuntimeInfo;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_remoting::{Client, Request};
use tokio::time::{Instant, sleep};

use super::legacy::ChangeTimes;
use super::report::Role;
use super::rules::{self, Verdict};
use super::survey::Survey;
use super::{catch_up, successor};
use crate::cluster::replica::Replica;
use crate::cluster::role_change::{NextRole, transition};
use crate::cluster::{Cluster, group_clients, membership};
use crate::core::members::MASTER_ID;
use crate::core::replicas::{self, SyncRule};
use crate::core::role::Admission;
use crate::journal::handover;
use crate::tables::peer::{self, INTERVAL_SHORT};

/// How long a master waits for an address server or DNS to list the name servers, and how often it looks.
const LISTING_WAIT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

const UNHEARD_LOSS: &str =
    "the last messages before the crash, if only a slave has them. It saves them when it returns";
const SLAVE_LOSS: &str = "the messages and changes that only that slave has. It keeps or saves them";

/// Runs the terms of a master without tiered storage, until the future is dropped or another master replaces it.
pub(in crate::cluster) async fn run(replica: Arc<Replica>) {
    let (cluster, core) = (&replica.cluster, &*replica.cluster.core);
    loop {
        if core.role.master.get().is_none() {
            if !prepare(&replica).await {
                return;
            }
            transition(cluster, NextRole::Master(None));
            core.role.set_admission(Admission::Open);
        }
        handover::end(core);
        tokio::select! {
            () = successor::watch_pauses(&replica) => return,
            () = successor::watch_listing(&replica) => return,
            () = until_outdone(&replica) => cluster.terms.end(),
        }
    }
}

/// Returns when the master may lead, or `false` if another has replaced it.
pub(in crate::cluster) async fn prepare(replica: &Arc<Replica>) -> bool {
    let (cluster, core) = (&replica.cluster, &*replica.cluster.core);
    let (times, began) = (ChangeTimes::of(core), Instant::now());
    while cluster.registrar.waits_for_names() && began.elapsed() < LISTING_WAIT {
        sleep(POLL_INTERVAL).await;
    }
    while cluster.registrar.has_name_servers() {
        let survey = Survey::of_group(cluster, &replica.client).await;
        let verdict = rules::decide(&survey.own, &survey.peers, awaits_slave(cluster, &survey));
        let Some(mut reason) = obstacle(&verdict, &survey) else { break };
        match verdict {
            Verdict::StepAside(master) => {
                successor::step_aside(cluster, &master.address);
                return false;
            }
            Verdict::CopyFrom(slave) => {
                if !matches!(core.role.admission(), Admission::Closed(known) if known.starts_with(&reason)) {
                    core.role.reject_sends(reason.clone());
                }
                if cluster.configured.wait().is_none() {
                    cluster.configured.must_wait(&reason, None);
                }
                match catch_up::copy(replica, slave, times).await {
                    // The rest is a part of a record.
                    Ok(()) if core.store.log_max_offset() < slave.report.log_end() => break,
                    Ok(()) => continue,
                    Err(error) => reason = format!("{reason}, which has failed: {error}"),
                }
            }
            _ => {}
        }
        let loss = if matches!(verdict, Verdict::AwaitSlave) { UNHEARD_LOSS } else { SLAVE_LOSS };
        if !cluster.configured.must_wait(&reason, Some(loss)) {
            cluster.configured.has_given_up_copying.store(loss == SLAVE_LOSS, Ordering::Relaxed);
            return true;
        }
        core.role.reject_sends(format!("{reason}. To continue without them, run `raptormq replicas resume`"));
        sleep(INTERVAL_SHORT).await;
    }
    cluster.configured.end_wait();
    true
}

/// Whether this master has crashed, and a slave that it has not heard may have more.
fn awaits_slave(cluster: &Cluster, survey: &Survey) -> bool {
    let core = &*cluster.core;
    let record = core.lineage.snapshot(&core.store);
    let Some(needed) = replicas::slaves_needed(&core.settings()) else { return false };
    let slaves = survey.peers.iter().filter(|peer| peer.report.role == Role::Slave && survey.silent.is_none());
    // A slave that has more is not served, so a connected one has nothing that this log lacks.
    let heard_count = slaves.count().max(core.slaves.status(0).len());
    // Each acknowledged message is at `needed` slaves.
    record.has_crashed && record.slave_count > 0 && heard_count <= record.slave_count.saturating_sub(needed)
}

/// Why the master cannot lead yet.
fn obstacle(verdict: &Verdict<'_>, survey: &Survey) -> Option<String> {
    Some(match verdict {
        Verdict::Lead => return None,
        Verdict::CopyFrom(slave) => {
            format!("this master is copying messages or changes that it lacks from the slave at {}", slave.address)
        }
        Verdict::AwaitSlave => format!(
            "this SYNC_MASTER has crashed, and its slaves may have acknowledged messages that it lacks; waiting for {} \
             to respond",
            match &survey.silent {
                Some(slave) => format!("the slave at {slave}"),
                None if survey.is_listed => "a slave".to_owned(),
                None => "a name server".to_owned(),
            }
        ),
        Verdict::Empty(slave) => format!(
            "this master's store is empty, but the slave at {} has messages; stop this broker and promote that slave",
            slave.address
        ),
        Verdict::Outdated(slave) => format!(
            "the slave at {} has later messages, and its log does not continue this master's; demote this broker and \
             promote that slave",
            slave.address
        ),
        Verdict::StepAside(master) => successor::conflict(&master.address),
    })
}

/// Rejects sends and returns if a slave turns out to have more while this master has appended nothing.
async fn until_outdone(replica: &Replica) {
    let cluster = &replica.cluster;
    loop {
        sleep(INTERVAL_SHORT).await;
        if cluster.configured.is_outdone.swap(false, Ordering::Relaxed) {
            let survey = Survey::of_slaves(cluster, &replica.client).await;
            let verdict = rules::decide(&survey.own, &survey.peers, false);
            if let (Role::IdleMaster, Verdict::CopyFrom(_), Some(reason)) =
                (survey.own.role, &verdict, obstacle(&verdict, &survey))
            {
                return cluster.core.role.reject_sends(reason);
            }
        }
    }
}

/// Records whether a master has a slave and waits for it, until the future is dropped.
pub(in crate::cluster) async fn record_replication(cluster: Arc<Cluster>) {
    let core = &*cluster.core;
    let mut last_count = 0;
    loop {
        // A slave that has left counts once more, because it may have messages that are not flushed here yet.
        let count = core.slaves.status(0).len();
        let count = count.max(std::mem::replace(&mut last_count, count));
        if core.role.master.get().is_some()
            && core.lineage.note_replication(SyncRule::of(&core.settings()).is_some(), count)
        {
            core.lineage.save();
        }
        match core.slaves.replicated(1).filter(|copied| copied.value() == 0) {
            Some(copied) => drop(tokio::time::timeout(INTERVAL_SHORT, copied.reached(1)).await),
            None => sleep(INTERVAL_SHORT).await,
        }
    }
}

/// The address of the group's master, if it responds and has not been demoted. A slave must not be promoted beside it:
/// it would stop copying, and later replace that master without its messages.
pub(crate) async fn running_master(cluster: &Arc<Cluster>) -> Option<String> {
    let client = &cluster.static_peers.client;
    let members = membership::others_at_any(cluster, client).await?;
    let (_, master) = members.into_iter().find(|(id, _)| *id == MASTER_ID)?;
    let (client, request) =
        (group_clients::group_client(cluster, client, false), Request::new(RequestCode::GET_BROKER_HA_STATUS));
    let response = client.call(&master, request, INTERVAL_SHORT).await.ok()?;
    let is_rocketmq_4 = response.code == ResponseCode::REQUEST_CODE_NOT_SUPPORTED;
    (is_rocketmq_4 || peer::body_of::<HARuntimeInfo>(&response).ok()?.master).then_some(master)
}

/// At a slave that is promoted: returns whether it may append at once. If not, sends are rejected from now on.
pub(in crate::cluster) async fn promote(cluster: &Arc<Cluster>, client: &Client) -> bool {
    let survey = Survey::of_slaves(cluster, client).await;
    let reason = obstacle(&rules::decide(&survey.own, &survey.peers, false), &survey);
    reason.map(|reason| cluster.core.role.reject_sends(reason)).is_none()
}

/// At a slave with a bucket that is promoted: copies what another slave has more, before the tier may extend the log.
pub(in crate::cluster) async fn copy_as_slave(replica: &Arc<Replica>) {
    let survey = Survey::of_slaves(&replica.cluster, &replica.client).await;
    if let Verdict::CopyFrom(slave) = rules::decide(&survey.own, &survey.peers, false)
        && let Err(reason) = catch_up::copy(replica, slave, ChangeTimes::of(&replica.cluster.core)).await
    {
        tracing::warn!(slave = slave.address, reason, "cannot copy the slave's log; continuing after the bucket");
    }
}
