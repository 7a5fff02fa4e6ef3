//! The broker's part in replication: the thread `broker-ha`, on which slaves are served and a master is followed, and
//! the rules by which a synchronous master's sends wait for slaves. Java: `store/ha/DefaultHAService.java`,
//! `store/CommitLog.java` (`handleDiskFlushAndHA`).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use raptormq_config::{
    BrokerRole, BrokerSettings, DLEDGER_HEARTBEAT_MS, DLEDGER_HOUSEKEEPING_MS, FlushDiskType, host_port,
};
use raptormq_leadership::machine::{Claim, Event, Objection, Source};
use raptormq_remoting::task;
use raptormq_remoting::{Client, Gate};
use raptormq_replication::{self as replication, Options};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::configured::{callback, lead, saved};
use super::elected::opening::Candidacy;
use super::replica::Replica;
use super::{
    Cluster, aside_users, bucket_master, bucket_slave, elected, escape, group_clients, owner, rocksdb_master, slave,
    snapshot, standby,
};
use crate::core::{copy_requests, role};
use crate::error::StartError;
use crate::journal::handover;
use crate::options::parse_address;
use crate::pop::acting_master;
use crate::tables::peer;

/// How long a master that is being demoted waits for its slaves to catch up, before and after its last records.
const CATCH_UP_MAX: Duration = Duration::from_secs(1);
/// How long a promoted standby waits for its name servers.
const REGISTRATION_WAIT_MAX: Duration = Duration::from_secs(1);

/// The settings of replication.
pub(crate) fn options(settings: &BrokerSettings) -> Options {
    let store = &settings.store;
    let is_dledger = store.enable_dleger_commit_log;
    let heartbeat_ms = if is_dledger { DLEDGER_HEARTBEAT_MS } else { store.ha_send_heartbeat_interval };
    let housekeeping_ms = if is_dledger { DLEDGER_HOUSEKEEPING_MS } else { store.ha_housekeeping_interval };

    Options {
        heartbeat_interval: Duration::from_millis(heartbeat_ms),
        housekeeping_interval: Duration::from_millis(housekeeping_ms),
        frame_bytes: store.ha_transfer_batch_size as usize,
        bytes_per_second_max: store.ha_flow_control_enable.then_some(store.max_ha_transfer_byte_in_second),
        gap_max: i64::try_from(store.ha_max_gap_not_in_sync).unwrap_or(i64::MAX),
        connections_max: store.ha_connections_max as usize,
        shared_secret: store.ha_shared_secret.clone(),
        is_sync_flush: store.flush_disk_type == FlushDiskType::SyncFlush,
        sends_wait: role::is_sync(settings) || settings.has_default_role(),
    }
}

/// The addresses of the replication port: `haBindAddress` if set, otherwise the clients' `bind_ip`.
///
/// A wildcard `bind_ip` is narrowed to `brokerIP2`, which slaves connect to, and the loopback address, which local
/// slaves may use. If `brokerIP2` is a host name or belongs to a device in front of this machine, the local address is
/// unknown and the wildcard stays.
pub(crate) fn bind_addresses(settings: &BrokerSettings, bind_ip: IpAddr) -> Result<Vec<IpAddr>, StartError> {
    let wanted = settings.store.ha_bind_address.trim();
    if !wanted.is_empty() {
        return Ok(vec![parse_address("haBindAddress", host_port::unbracketed(wanted))?]);
    }

    let Some(own) = host_port::ip(settings.broker.broker_ip2.trim()) else { return Ok(vec![bind_ip]) };
    if !bind_ip.is_unspecified() || own.is_unspecified() || !is_local(own) {
        return Ok(vec![bind_ip]);
    }

    let loopback = match own {
        IpAddr::V4(_) => IpAddr::from(Ipv4Addr::LOCALHOST),
        IpAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
    };
    if own == loopback || !is_local(loopback) {
        return Ok(vec![own]);
    }
    Ok(vec![own, loopback])
}

/// Whether the address belongs to this machine. Only local addresses can be bound.
fn is_local(ip: IpAddr) -> bool {
    TcpListener::bind((ip, 0)).is_ok()
}

/// The thread's body: serves slaves, and follows the master if this is a slave, until `stop`.
pub(crate) fn run(
    cluster: Arc<Cluster>,
    client: Client,
    (listeners, gate): (Vec<TcpListener>, Gate),
    candidacy: Option<Candidacy>,
    stop: oneshot::Receiver<()>,
) {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = match builder.max_blocking_threads(1).thread_name("broker-metadata").enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            tracing::error!(%error, "cannot create the replication runtime; nothing will be replicated");
            return;
        }
    };

    runtime.block_on(async {
        let master_client = group_clients::master_client(&cluster, &client);
        let replica = Arc::new(Replica { cluster, client, master_client, gate, needs_sync: false.into() });
        let mut tasks = JoinSet::new();
        tasks.spawn(bucket_slave::compare_catalogs(Arc::clone(&replica.cluster), replica.client.clone()));
        tasks.spawn(bucket_slave::release_emptied_files(Arc::clone(&replica.cluster), replica.client.clone()));
        tasks.spawn(saved::watch(Arc::clone(&replica.cluster)));
        tasks.spawn(aside_users::run(Arc::clone(&replica)));

        let mut role = JoinSet::new();
        let serving = async {
            let change = match standby::look_first(&replica).await {
                Ok(()) => {
                    start_role(&replica, &mut role, candidacy, listeners);
                    standby::until_change(&replica).await
                }
                Err(change) => change,
            };
            role.shutdown().await;
            standby::restart(&replica.cluster, change).await;
            std::future::pending::<()>().await;
        };

        // Dropping the sender is the stop signal.
        tokio::select! {
            biased;
            _ = stop => {}
            () = serving => {}
        }
        role.shutdown().await;
        tasks.shutdown().await;
    });

    // Do not wait for a disk read that is still running.
    runtime.shutdown_background();
}

/// Starts the task that leads or follows.
fn start_role(replica: &Arc<Replica>, tasks: &mut JoinSet<()>, candidacy: Option<Candidacy>, ports: Vec<TcpListener>) {
    let replica = Arc::clone(replica);
    if let Some(elected) = replica.cluster.elected.clone()
        && let Some(candidacy) = candidacy
    {
        tasks.spawn(elected::run(replica, elected, candidacy, ports));
        return;
    }

    // Saving the lineage removes its seal, which must happen before the store changes.
    replica.cluster.core.lineage.save();
    task::spawn(replication::serve(Arc::clone(&replica), ports));
    if replica.cluster.core.standby.is_standby() {
        tasks.spawn(standby::replication::follow_configured(replica));
    } else {
        tasks.spawn(follow_configured_role(replica));
    }
}

/// Keeps the broker in the role set by `brokerRole`, until the future is dropped.
async fn follow_configured_role(replica: Arc<Replica>) {
    let Replica { cluster, client, master_client, .. } = &*replica;
    if cluster.core.is_slave() && cluster.core.settings().store.broker_role != BrokerRole::Slave {
        promote_standby(&replica).await;
    }

    loop {
        let mut following = JoinSet::new();
        let is_slave = cluster.core.is_slave();
        if !is_slave {
            rocksdb_master::mark(&cluster.core, false);
            following.spawn(lead::record_replication(Arc::clone(cluster)));
            following.spawn(callback::probe_slaves(Arc::clone(cluster), client.clone()));
        }
        if is_slave {
            bucket_master::start_tier(cluster);
            following.spawn(replication::follow(Arc::clone(&replica)));
            following.spawn(slave::run(Arc::clone(cluster), master_client.clone(), peer::INTERVAL));
            following.spawn(act_for_master(Arc::clone(cluster)));
            following.spawn(callback::offer_connection(Arc::clone(cluster)));
            following.spawn(escape::run(Arc::clone(cluster), client.clone()));
        } else {
            following.spawn(lead::run(Arc::clone(&replica)));
        }

        let _done = cluster.core.role.configured().await;
        following.shutdown().await;
        cluster.configured.end_wait();

        let settings = cluster.core.settings();
        cluster.core.standby.note_role(&settings);
        match settings.store.broker_role {
            BrokerRole::Slave => demote(cluster, settings.broker.broker_id).await,
            _ if is_slave => promote(&replica).await,
            _ => {}
        }
    }
}

/// Makes this broker a slave with this id. A master first leaves its state to its slaves.
async fn demote(cluster: &Arc<Cluster>, broker_id: i64) {
    if cluster.core.role.master.get().is_some()
        && let Err(error) = leave_to_slaves(cluster).await
    {
        tracing::warn!(%error, "cannot append the last consumer offsets; the next master may repeat messages");
    }
    owner::report(cluster, Event::Follow(broker_id));
}

/// Promotes a former standby, which has started as a slave for that purpose.
async fn promote_standby(replica: &Arc<Replica>) {
    let cluster = &replica.cluster;
    bucket_master::start_tier(cluster);

    // A name server lets a registered slave replace a master at once. It would first probe that master for a new broker.
    let _ = timeout(REGISTRATION_WAIT_MAX, cluster.registrar.first_attempts_done()).await;
    promote(replica).await;
}

/// Makes this slave the master, after it has taken what the last master has left.
async fn promote(replica: &Arc<Replica>) {
    let Replica { cluster, client, .. } = &**replica;
    cluster.configured.was_promoted.store(true, Ordering::Relaxed);

    // An acting master's term ends before the tables are replaced.
    owner::report(cluster, Event::Follow(cluster.core.role.broker_id()));

    if cluster.tiering.tier().is_some() {
        lead::copy_as_slave(replica).await;
    }
    let has_taken_tables = handover::take(cluster.tables()).unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read the last master's consumer offsets; messages may be repeated");
        false
    });

    // The handover alone would not do, because another slave may have been the master since.
    let is_lossless = has_taken_tables && lead::has_log_of_last_master(cluster, client).await;
    *cluster.configured.handed_over_end.lock() = is_lossless.then(|| cluster.core.store.log_max_offset());
    snapshot::before_promotion(cluster, client).await;

    owner::report(cluster, Event::Claim(Claim::Configured));
    let may_append = match cluster.tiering.tier() {
        Some(_) => bucket_master::promote(cluster).await,
        None => lead::promote(cluster, client).await,
    };
    if may_append {
        owner::withdraw(cluster, Source::Slaves);
    }
    owner::report(cluster, Event::Prepared);
}

/// Makes a slave the acting master whenever its group has no better one, until the future is dropped.
async fn act_for_master(cluster: Arc<Cluster>) {
    let core = &*cluster.core;
    while core.settings().broker.enable_slave_acting_master {
        let pops = cluster.pops.current.get();
        let acts = core.members.is_acting_master() && !core.role.has_diverged();
        if let Some(pops) = pops {
            acting_master::store_offsets(&pops);
            if !acts {
                owner::report(&cluster, Event::Follow(core.role.broker_id()));
            }
        } else if acts {
            owner::report(&cluster, Event::Act);
        }

        tokio::time::sleep(acting_master::STEP_INTERVAL).await;
    }
}

/// Replicates a master's in-memory state to its slaves before it is demoted. Nothing is appended if no slave is
/// connected: a former slave may already be the master, and this log would diverge from the new master's.
async fn leave_to_slaves(cluster: &Cluster) -> std::io::Result<()> {
    let core = &*cluster.core;
    owner::object(cluster, Source::Operator, Objection::Pausing);
    if wait_for_slaves(cluster).await.is_err() || core.slaves.status(0).is_empty() {
        return Ok(());
    }

    owner::drain(cluster, Source::Operator);
    copy_requests::hand_over(core, CATCH_UP_MAX).await;
    handover::write(cluster.tables())?;
    wait_for_slaves(cluster).await
}

/// Waits until the slaves have the whole log, for at most [`CATCH_UP_MAX`].
async fn wait_for_slaves(cluster: &Cluster) -> std::io::Result<()> {
    let core = &*cluster.core;
    Ok(timeout(CATCH_UP_MAX, core.slaves.caught_up(core.store.log_max_offset())).await?)
}
