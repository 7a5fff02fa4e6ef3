//! The terms of a master with a configured role, and the objections of its slaves. They object until the
//! [rules](rules::decide) let the master lead. With tiered storage, the [bucket](bucket_master) is examined after them.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use raptormq_leadership::configured::report::Role;
use raptormq_leadership::configured::rules::{self, Log, Peer, Verdict};
use raptormq_leadership::machine::{Objection, Source};
use raptormq_protocol::body::HARuntimeInfo;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_remoting::{Client, Request};
use tokio::time::{Instant, sleep};

use super::legacy::ChangeTimes;
use super::survey::Survey;
use super::{catch_up, successor};
use crate::cluster::replica::Replica;
use crate::cluster::{Cluster, bucket_master, group_clients, membership, owner};
use crate::core::members::MASTER_ID;
use crate::core::obstacle::{Awaited, Loss, Obstacle};
use crate::core::replicas::{self, SyncRule};
use crate::journal::handover;
use crate::tables::peer::{self, INTERVAL_SHORT};

/// How long a master waits for an address server or DNS to list the name servers, and how often it looks.
const LISTING_WAIT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Runs the terms of a master, until the future is dropped.
pub(in crate::cluster) async fn run(replica: Arc<Replica>) {
    let cluster = &*replica.cluster;
    loop {
        if cluster.core.role.successor().is_none() {
            tokio::select! {
                () = lead_until_replaced(&replica) => {}
                () = successor::watch_other_masters(&replica) => {}
            }
        }

        successor::stay_aside(&replica).await;
        cluster.tiering.promote();
    }
}

async fn lead_until_replaced(replica: &Arc<Replica>) {
    let cluster = &replica.cluster;
    let core = &*cluster.core;
    let tier = cluster.tiering.tier();

    loop {
        if core.role.master.get().is_none() && !begin_term(replica).await {
            return;
        }
        handover::end(core);

        tokio::select! {
            () = successor::watch_pauses(replica) => return,
            () = until_outdone(replica), if tier.is_none() => {}
            () = bucket_master::until_behind(cluster) => tier.iter().for_each(|tier| tier.end_appending()),
            never = watch_for_lost_store(cluster) => match never {},
        }
    }
}

/// Has the consumers' positions checked if this term has begun a new store in place of a lost one. Only the name servers
/// can tell that from a new group, whose consumers must not pay for the checks.
async fn watch_for_lost_store(cluster: &Cluster) -> Infallible {
    let core = &*cluster.core;
    let terms = core.lineage.snapshot(&core.store).history.terms;
    let is_new_store = matches!(&terms[..], [first] if first.start.log_end == 0);

    if is_new_store {
        // The sender lives as long as the broker.
        let _ = cluster.registrar.lacks_topics.subscribe().wait_for(|lacks_topics| *lacks_topics).await;
        tracing::warn!("this group has had another store; moving its running consumers back to the new messages");
        cluster.consumers.positions.note_lost_store(core);
    }
    pending().await
}

/// Waits until nobody objects to the log, which begins the term. Returns `false` if another master has replaced this one.
///
/// The slaves come before the bucket, which lacks the newest and the waiting messages.
async fn begin_term(replica: &Arc<Replica>) -> bool {
    let cluster = &*replica.cluster;
    if owner::objection(cluster, Source::Slaves).is_some() {
        let may_lead = match cluster.tiering.tier() {
            Some(_) => catch_up_before_bucket(replica).await,
            None => catch_up_with_group(replica).await,
        };
        if !may_lead {
            return false;
        }
        owner::withdraw(cluster, Source::Slaves);
    }

    bucket_master::start_tier(cluster);
    bucket_master::until_permitted(cluster).await;
    true
}

/// Like [`catch_up_with_group`], at a master with a bucket.
async fn catch_up_before_bucket(replica: &Arc<Replica>) -> bool {
    let cluster = &replica.cluster;
    let core = &*cluster.core;

    // Only a slave or the tier may extend the log at a time, and neither extends the log of a new store.
    let is_empty = core.store.log_max_offset() == 0;
    if !is_empty && cluster.tiering.is_started() {
        return true;
    }
    if is_empty && core.lineage.latest().is_none() {
        bucket_master::start_tier(cluster);
    }
    bucket_master::look_for_original(replica).await;

    let was_follower = core.lineage.snapshot(&core.store).is_follower;
    if !catch_up_with_group(replica).await {
        return false;
    }

    // A master that has adopted the terms of its successor takes the bucket back, as a promoted slave would.
    let has_adopted_terms = !was_follower && core.lineage.snapshot(&core.store).is_follower;
    if has_adopted_terms && running_master(cluster).await.is_none() {
        cluster.tiering.demote();
        cluster.tiering.promote();
    }
    true
}

/// Waits until no slave has more, or an operator accepts the loss. Returns `false` if another master has replaced this one.
async fn catch_up_with_group(replica: &Arc<Replica>) -> bool {
    let cluster = &replica.cluster;
    let core = &*cluster.core;
    let times = ChangeTimes::of(core);

    let began = Instant::now();
    while cluster.registrar.waits_for_names() && began.elapsed() < LISTING_WAIT {
        sleep(POLL_INTERVAL).await;
    }

    while cluster.registrar.has_name_servers() {
        let survey = Survey::of_group(cluster, &replica.client).await;
        let verdict = rules::decide(&survey.own, &survey.peers, awaits_slave(cluster, &survey));
        let Some(mut obstacle) = obstacle_of(&verdict, &survey) else { break };

        if let Verdict::StepAside(master) = verdict {
            successor::step_aside(cluster, &master.address);
            return false;
        }

        if let Verdict::CopyFrom(slave) = verdict {
            announce_copy(cluster, slave);
            match catch_up::copy(replica, slave, times).await {
                // The rest of the slave's log is only a part of a record.
                Ok(()) if core.store.log_max_offset() < slave.report.log_end() => break,
                Ok(()) => continue,
                Err(error) => {
                    obstacle = Obstacle::CopyFailed { slave: slave.address.clone(), error: error.to_string() }
                }
            }
        }

        if !cluster.configured.must_wait(obstacle.clone()) {
            let gives_up_copying = obstacle.remedy().loss() == Some(Loss::SlavesData);
            cluster.configured.has_given_up_copying.store(gives_up_copying, Ordering::Relaxed);
            return true;
        }

        bar_term(cluster, obstacle);
        sleep(INTERVAL_SHORT).await;
    }

    cluster.configured.end_wait();
    true
}

/// Rejects sends during a copy. The failure of an earlier attempt stays visible meanwhile, and so does its remedy.
fn announce_copy(cluster: &Cluster, source: &Peer) {
    let copying = Obstacle::Copying { slave: source.address.clone() };

    match owner::objection(cluster, Source::Slaves) {
        Some(Objection::Disqualifying(Obstacle::CopyFailed { slave, .. })) if slave == source.address => {}
        _ => bar_term(cluster, copying.clone()),
    }

    if cluster.configured.wait().is_none() {
        cluster.configured.must_wait(copying);
    }
}

fn bar_term(cluster: &Cluster, obstacle: Obstacle) {
    owner::object(cluster, Source::Slaves, Objection::Disqualifying(obstacle));
}

/// Whether this master has crashed, and a slave from which it has not heard may have more.
fn awaits_slave(cluster: &Cluster, survey: &Survey) -> bool {
    let core = &*cluster.core;
    let Some(needed_count) = replicas::slaves_needed(&core.settings()) else { return false };

    let record = core.lineage.snapshot(&core.store);
    if !record.has_crashed || record.slave_count == 0 {
        return false;
    }

    // A slave that has more is not served, so a connected slave has nothing that this log lacks.
    let mut heard_count = core.slaves.status(0).len();
    if survey.silent_slave.is_none() {
        let examined_count = survey.peers.iter().filter(|peer| peer.report.role == Role::Slave).count();
        heard_count = heard_count.max(examined_count);
    }

    // Each acknowledged message is at `needed_count` slaves, which may all be among those that were not heard.
    heard_count <= record.slave_count.saturating_sub(needed_count)
}

/// Why the master cannot lead yet.
fn obstacle_of(verdict: &Verdict<'_>, survey: &Survey) -> Option<Obstacle> {
    let obstacle = match verdict {
        Verdict::Lead => return None,
        Verdict::CopyFrom(slave) => Obstacle::Copying { slave: slave.address.clone() },
        Verdict::AwaitSlave => Obstacle::Crashed(match &survey.silent_slave {
            Some(slave) => Awaited::Slave(slave.clone()),
            None if survey.has_listing => Awaited::AnySlave,
            None => Awaited::NameServer,
        }),
        Verdict::Empty(slave) => Obstacle::EmptyStore { slave: slave.address.clone() },
        Verdict::Outdated(slave) => Obstacle::OutdatedLog { slave: slave.address.clone() },
        Verdict::StepAside(master) => Obstacle::Replaced { master: master.address.clone() },
    };
    Some(obstacle)
}

/// Ends the term and returns if a slave turns out to have more while this master has appended nothing.
async fn until_outdone(replica: &Replica) {
    let cluster = &replica.cluster;
    loop {
        sleep(INTERVAL_SHORT).await;
        if !cluster.configured.is_outdone.swap(false, Ordering::Relaxed) {
            continue;
        }

        let survey = Survey::of_slaves(cluster, &replica.client).await;
        if survey.own.role == Role::IdleMaster
            && let Verdict::CopyFrom(slave) = rules::decide(&survey.own, &survey.peers, false)
        {
            bar_term(cluster, Obstacle::Copying { slave: slave.address.clone() });
            return;
        }
    }
}

/// Records how many slaves a master has, and whether its sends wait for them, until the future is dropped.
pub(in crate::cluster) async fn record_replication(cluster: Arc<Cluster>) {
    let core = &*cluster.core;
    let mut previous_count = 0;

    loop {
        // A slave that has left counts once more, because it may have messages that are not flushed here yet.
        let connected_count = core.slaves.status(0).len();
        let slave_count = connected_count.max(previous_count);
        previous_count = connected_count;

        let is_sync = SyncRule::of(&core.settings()).is_some();
        if core.role.master.get().is_some() && core.lineage.note_replication(is_sync, slave_count) {
            core.lineage.save();
        }

        match core.slaves.replicated(1) {
            // The first slave is recorded at once.
            Some(copied) if copied.value() == 0 => drop(tokio::time::timeout(INTERVAL_SHORT, copied.reached(1)).await),
            _ => sleep(INTERVAL_SHORT).await,
        }
    }
}

/// The address of the group's master, if that master responds and has not been demoted. A slave must not be promoted
/// beside it: the slave would stop copying, and later replace the master without its messages.
pub(crate) async fn running_master(cluster: &Arc<Cluster>) -> Option<String> {
    let client = &cluster.static_peers.client;
    let members = membership::others_at_any(cluster, client).await?;

    let client = group_clients::group_client(cluster, client, false);
    for (id, address) in members {
        if id == MASTER_ID && responds_as_master(&client, &address).await {
            return Some(address);
        }
    }
    None
}

async fn responds_as_master(client: &Client, address: &str) -> bool {
    let request = Request::new(RequestCode::GET_BROKER_HA_STATUS);
    let Ok(response) = client.call(address, request, INTERVAL_SHORT).await else { return false };

    let is_rocketmq_4 = response.code == ResponseCode::REQUEST_CODE_NOT_SUPPORTED;
    is_rocketmq_4 || peer::body_of::<HARuntimeInfo>(&response).is_ok_and(|status| status.master)
}

/// Returns whether a slave that is promoted may append at once. If not, sends are rejected from now on.
pub(in crate::cluster) async fn promote(cluster: &Arc<Cluster>, client: &Client) -> bool {
    let survey = Survey::of_slaves(cluster, client).await;
    let verdict = rules::decide(&survey.own, &survey.peers, false);

    let Some(obstacle) = obstacle_of(&verdict, &survey) else { return true };

    // `replicas resume` offers the loss from now on, and only a recorded wait keeps the operator's consent.
    if obstacle.remedy().loss().is_some() {
        cluster.configured.must_wait(obstacle.clone());
    }
    bar_term(cluster, obstacle);
    false
}

/// At a slave that is about to be promoted: whether the master of its last term is a slave now, and has the same log.
pub(in crate::cluster) async fn has_log_of_last_master(cluster: &Arc<Cluster>, client: &Client) -> bool {
    // A standby's last master is on the other side.
    if cluster.core.standby.record().first_term.is_some() {
        return false;
    }

    let survey = Survey::of_slaves(cluster, client).await;
    let Some(term_id) = survey.own.term_id() else { return false };
    let is_last_master = |peer: &Peer| peer.report.is_author && peer.report.term_id() == Some(term_id);
    survey.peers.iter().any(|peer| is_last_master(peer) && peer.log == Log::Same)
}

/// At a slave with a bucket that is promoted: copies what only another slave has, before the tier may extend the log.
pub(in crate::cluster) async fn copy_as_slave(replica: &Arc<Replica>) {
    let survey = Survey::of_slaves(&replica.cluster, &replica.client).await;
    let Verdict::CopyFrom(slave) = rules::decide(&survey.own, &survey.peers, false) else { return };

    if let Err(error) = catch_up::copy(replica, slave, ChangeTimes::of(&replica.cluster.core)).await {
        let reason = error.to_string();
        tracing::warn!(slave = slave.address, reason, "cannot copy the slave's log; continuing after the bucket");
    }
}
