//! A master with a configured role begins its term only when no other broker of its group has more of its log.
//!
//! A slave has more after a power loss at the master, or if another slave was promoted. The master would reuse the
//! offsets of those messages, which may be acknowledged, so it copies them first. With tiered storage,
//! [`bucket_master`](super::bucket_master) decides instead. A broker that does not respond holds nothing up.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use raptormq_config::{Properties, TERMINAL, host_port};
use raptormq_controller::Tls;
use raptormq_protocol::body::KVTable;
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::header::ViewMessageRequestHeader;
use raptormq_protocol::release;
use raptormq_remoting::{Client, Request};
use raptormq_replication::{Following, Host, Slaves};
use raptormq_store::{Arrival, Store};
use tokio::time::{Instant, sleep};

use super::replica::Replica;
use super::role_change::{NextRole, transition};
use super::{Cluster, group_clients, membership};
use crate::core::members::MASTER_ID;
use crate::core::replicas::SyncRule;
use crate::core::role::Admission;
use crate::journal::handover;
use crate::tables::{deletions, peer};

/// How long a synchronous master waits after a crash for a slave to be listed. Name servers may have restarted too, and
/// brokers register with them again within a second.
const LISTING_WAIT: Duration = Duration::from_secs(2);
/// The pause before the group is queried again.
const RETRY: Duration = Duration::from_secs(1);
/// How often the progress of a copy is checked, and the name servers during [`LISTING_WAIT`].
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A copy ends when the log has not grown for this long.
const STALL_MAX: Duration = Duration::from_secs(3);

/// Another broker of the group.
struct Other {
    address: String,
    log_end: i64,
    /// RocketMQ's slaves store parts of records, so the end of their log may be out of reach.
    has_whole_records: bool,
}

/// Begins the master's term as soon as it may, and rejects sends until then.
pub(super) async fn lead(replica: Arc<Replica>) {
    let (cluster, core) = (&replica.cluster, &*replica.cluster.core);
    if core.role.master.get().is_none() {
        let log_end = core.store.log_max_offset();
        if !catch_up(&replica).await {
            return;
        }
        if core.store.log_max_offset() > log_end
            && let Err(error) = deletions::recover(cluster.tables())
        {
            tracing::error!(%error, "cannot remove the files of a deleted topic; its messages may be delivered again");
        }
        transition(cluster, NextRole::Master(None));
        core.role.set_admission(Admission::Open);
    }
    handover::end(core);
}

/// At a slave that is promoted: returns whether it may append at once. If not, sends are rejected from now on.
pub(super) async fn promote(cluster: &Arc<Cluster>, client: &Client) -> bool {
    let slaves =
        Vec::from_iter(membership::others_at_any(cluster, client).await.into_iter().filter(|(id, _)| *id != MASTER_ID));
    let longest = longest_slave(cluster, &group_clients::group_client(cluster, client, false), &slaves).await;
    longest.inspect(|slave| reject_sends(cluster, is_behind(cluster, slave))).is_none()
}

/// Returns `false` if another master has replaced this one.
async fn catch_up(replica: &Arc<Replica>) -> bool {
    let (cluster, store) = (&replica.cluster, &replica.cluster.core.store);
    let client = group_clients::group_client(cluster, &replica.client, false);
    let expects_slave = !store.recovered().was_clean && SyncRule::of(&cluster.core.settings()).is_some();
    let deadline = Instant::now() + LISTING_WAIT;
    loop {
        let mut members = membership::others_at_any(cluster, &replica.client).await;
        if members.is_empty() && (expects_slave || cluster.registrar.waits_for_names()) && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            continue;
        }
        if let Some((_, master)) = members.extract_if(.., |(id, _)| *id == MASTER_ID).next()
            && has_other_messages(cluster, &client, &master).await
        {
            *cluster.registrar.other_master.lock() = Some(master.clone());
            cluster.registrar.is_replaced.store(true, Ordering::Release);
            let reason = format!(
                "the master at {master} has the same brokerName and other messages; restart this broker as its slave \
                 or with another brokerName"
            );
            reject_sends(cluster, reason);
            return false;
        }
        let Some(slave) = longest_slave(cluster, &client, &members).await else { return true };
        reject_sends(cluster, is_behind(cluster, &slave));
        // An empty store lacks the topics and offsets too, and would get only the last file of the log.
        if store.log_max_offset() > 0 {
            match copy(replica, &client, &slave).await {
                Ok(true) => continue,
                Ok(false) if !slave.has_whole_records => return true,
                Ok(false) => {}
                Err(reason) => tracing::warn!(slave = slave.address, reason, "cannot copy the slave's log; retrying"),
            }
        }
        sleep(RETRY).await;
    }
}

fn is_behind(cluster: &Cluster, Other { address, .. }: &Other) -> String {
    match cluster.core.store.log_max_offset() {
        0 => format!(
            "this master's store is empty, but the slave at {address} has messages; stop this broker and promote that \
             slave, or stop the slave to give them up"
        ),
        _ => format!(
            "this master is copying messages that it lacks from the slave at {address}; if that does not end, stop this \
             broker and promote that slave"
        ),
    }
}

fn reject_sends(cluster: &Cluster, reason: String) {
    let admission = Admission::Closed(reason.clone());
    if cluster.core.role.admission() != admission {
        tracing::warn!(target: TERMINAL, "rejecting sends: {reason}");
        cluster.core.role.set_admission(admission);
    }
}

/// The slave with the longest log, among those whose log continues this one.
async fn longest_slave(cluster: &Cluster, client: &Client, slaves: &[(i64, String)]) -> Option<Other> {
    let mut longest: Option<Other> = None;
    for (_, address) in slaves {
        let end = longest.as_ref().map_or(cluster.core.store.log_max_offset(), |longest| longest.log_end);
        if let Some(slave) = query(client, address).await.filter(|slave| slave.log_end > end)
            && has_last_record(cluster, client, address).await
        {
            longest = Some(slave);
        }
    }
    longest
}

/// Whether that broker has messages, and its log is not this one. An earlier address of this broker may still be listed.
async fn has_other_messages(cluster: &Cluster, client: &Client, address: &str) -> bool {
    let Some(other) = query(client, address).await.filter(|other| other.log_end > 0) else { return false };
    other.log_end != cluster.core.store.log_max_offset() || !has_last_record(cluster, client, address).await
}

async fn query(client: &Client, address: &str) -> Option<Other> {
    let info: KVTable = (peer::fetch(client, address, RequestCode::GET_BROKER_RUNTIME_INFO).await)
        .inspect_err(|reason| tracing::warn!(address, reason, "cannot compare this master's log with that broker's"))
        .ok()?;
    Some(Other {
        address: address.to_owned(),
        log_end: info.table.get(peer::LOG_END_FIELD)?.parse().ok()?,
        has_whole_records: info.table.contains_key(release::VERSION_KEY),
    })
}

/// Whether that broker is proven to have the last record of this log, and so all of it.
async fn has_last_record(cluster: &Cluster, client: &Client, address: &str) -> bool {
    let store = &cluster.core.store;
    let Some(offset) = store.last_record_offset() else { return store.log_max_offset() == 0 };
    let Ok(own) = store.local_record(offset) else { return false };
    let request =
        Request::new(RequestCode::VIEW_MESSAGE_BY_ID).header(&ViewMessageRequestHeader { topic: None, offset });
    client.call(address, request, peer::TIMEOUT).await.is_ok_and(|theirs| theirs.is_success() && theirs.body == own)
}

/// Replicates from a slave, which serves its log like a master. Returns whether this log has reached the end of it.
async fn copy(replica: &Arc<Replica>, client: &Client, slave: &Other) -> Result<bool, String> {
    let following = Following::new(Some(ha_address_of(client, &slave.address).await?));
    let (store, host) = (replica.store(), Arc::new(Copier { replica: Arc::clone(replica), following }));
    let progress = async {
        let (mut log_end, mut grown_at) = (store.log_max_offset(), Instant::now());
        while log_end < slave.log_end && grown_at.elapsed() < STALL_MAX {
            sleep(POLL_INTERVAL).await;
            if store.log_max_offset() > log_end {
                (log_end, grown_at) = (store.log_max_offset(), Instant::now());
            }
        }
        match host.following.status().last_read_ms {
            0 => Err("it has sent nothing; check its brokerIP2 and haListenPort".to_owned()),
            _ => Ok(log_end >= slave.log_end),
        }
    };
    tokio::select! {
        () = raptormq_replication::follow(Arc::clone(&host)) => Ok(false),
        result = progress => result,
    }
}

/// Only a master responds to the request for this address, so it is taken from the slave's settings.
async fn ha_address_of(client: &Client, slave: &str) -> Result<String, String> {
    let response = client.call(slave, Request::new(RequestCode::GET_BROKER_CONFIG), peer::TIMEOUT).await;
    let response = response.map_err(|error| error.to_string())?;
    peer::check_success(&response)?;
    let settings = Properties::parse(Path::new(slave), &response.body).map_err(|error| error.to_string())?;
    let port = settings.get("haListenPort").and_then(|port| port.parse::<u16>().ok());
    let (host, port) = settings.get("brokerIP2").zip(port).ok_or("its settings lack brokerIP2 or haListenPort")?;
    Ok(host_port::join(host, port))
}

/// The broker as the host of such a copy. The connection is not the one that it would have to a master.
struct Copier {
    replica: Arc<Replica>,
    following: Following,
}

impl Host for Copier {
    fn store(&self) -> &Store {
        self.replica.store()
    }

    fn slaves(&self) -> &Slaves {
        self.replica.slaves()
    }

    fn following(&self) -> &Following {
        &self.following
    }

    fn now_ms(&self) -> i64 {
        self.replica.now_ms()
    }

    fn arrived(&self, arrivals: &[Arrival<'_>]) {
        self.replica.arrived(arrivals);
    }

    /// The logs were compared when the slave was chosen.
    async fn same_past(&self, _ha_address: &str) -> Result<(), String> {
        Ok(())
    }

    async fn resolve(&self, ha_address: &str) -> io::Result<Vec<SocketAddr>> {
        self.replica.resolve(ha_address).await
    }

    fn alternate_secret(&self) -> String {
        self.replica.alternate_secret()
    }

    fn tls(&self) -> Option<&dyn Tls> {
        self.replica.tls()
    }
}
