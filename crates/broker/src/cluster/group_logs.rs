//! A master with a configured role begins its term only when no other broker of its group has more of its log.
//!
//! A slave has more after a power loss at the master, or if another broker has been the master since. The master would
//! reuse the offsets of those messages, which may be acknowledged, so it copies them first. With tiered storage,
//! [`bucket_master`](super::bucket_master) decides between masters. Only a synchronous master that has crashed
//! waits for servers that do not respond.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use raptormq_config::{Properties, TERMINAL, host_port};
use raptormq_controller::Tls;
use raptormq_protocol::body::{HARuntimeInfo, KVTable};
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::header::ViewMessageRequestHeader;
use raptormq_protocol::message::record::RecordView;
use raptormq_protocol::release;
use raptormq_remoting::{Client, Request};
use raptormq_replication::{Following, Host, Slaves};
use raptormq_store::{Arrival, Store};
use tokio::time::{Instant, sleep};

use super::replica::Replica;
use super::role_change::{NextRole, clamp_offsets, transition};
use super::{Cluster, group_clients, membership};
use crate::core::members::MASTER_ID;
use crate::core::replicas::SyncRule;
use crate::core::role::lease::Renewer;
use crate::core::role::{Admission, Role};
use crate::journal::handover;
use crate::metadata::change_feed::Tracked as _;
use crate::tables::{deletions, groups, offset_sync, peer, topics, users};

/// How long a synchronous master waits after a crash for a slave to be listed. Name servers may have restarted too, and
/// brokers register with them again within a second.
const LISTING_WAIT: Duration = Duration::from_secs(2);
/// The pause before the group is queried again.
const RETRY: Duration = Duration::from_secs(1);
/// How often the progress of a copy is checked, and the name servers during [`LISTING_WAIT`].
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A copy ends when the log has not grown for this long.
const STALL_MAX: Duration = Duration::from_secs(3);
/// How long a promotion waits for the master to respond.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Another broker of the group.
struct Other {
    address: String,
    log_end: i64,
    /// `None` from RocketMQ and from releases before 0.4.0.
    last_record_offset: Option<i64>,
    /// RocketMQ's slaves store parts of records, so the end of their log may be out of reach.
    has_whole_records: bool,
}

/// How the logs of the slaves compare with this one.
#[derive(Default)]
struct Survey {
    /// The slave with the longest log, among those whose log continues this one.
    longest: Option<Other>,
    /// A slave with later messages, whose log does not continue this one.
    newer: Option<String>,
    /// A slave that has not responded.
    silent: Option<String>,
}

/// Begins the master's term as soon as it may, and rejects sends until then.
pub(super) async fn lead(replica: Arc<Replica>) {
    let (cluster, core) = (&replica.cluster, &*replica.cluster.core);
    if core.role.master.get().is_none() {
        if !catch_up(&replica).await {
            return;
        }
        transition(cluster, NextRole::Master(None));
        core.role.set_admission(Admission::Open);
    }
    handover::end(core);
    let group_client = group_clients::group_client(cluster, &replica.client, false);
    tokio::select! {
        () = watch_pauses(cluster, &replica.client, &group_client) => {}
        () = watch_other_master(cluster, &replica.client, &group_client) => {}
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
    let response = client.call(&master, request, PROBE_TIMEOUT).await.ok()?;
    peer::body_of::<HARuntimeInfo>(&response).ok()?.master.then_some(master)
}

/// At a slave that is promoted: returns whether it may append at once. If not, sends are rejected from now on.
pub(super) async fn promote(cluster: &Arc<Cluster>, client: &Client) -> bool {
    let mut slaves = membership::others_at_any(cluster, client).await.unwrap_or_default();
    slaves.retain(|(id, _)| *id != MASTER_ID);
    let survey = survey(cluster, &group_clients::group_client(cluster, client, false), &slaves).await;
    let reason = survey.longest.map(|slave| is_behind(cluster, &slave)).or(survey.newer.as_deref().map(is_outdated));
    reason.map(|reason| reject_sends(cluster, reason)).is_none()
}

/// At a slave with a bucket that is promoted: copies what another slave has more, before the tier may extend the log.
pub(super) async fn copy_as_slave(replica: &Arc<Replica>) {
    let (cluster, core) = (&replica.cluster, &*replica.cluster.core);
    let client = group_clients::group_client(cluster, &replica.client, false);
    let mut slaves = membership::others_at_any(cluster, &replica.client).await.unwrap_or_default();
    slaves.retain(|(id, _)| *id != MASTER_ID && core.store.log_max_offset() > 0);
    let Some(slave) = survey(cluster, &client, &slaves).await.longest else { return };
    let changed_ms = (core.topics.version().timestamp, core.groups.revision().version.timestamp);
    let copied = copy(replica, &client, &slave, changed_ms).await;
    if copied != Ok(true) {
        let reason = copied.err();
        tracing::warn!(slave = slave.address, reason, "cannot copy the slave's log; continuing after the bucket");
    }
}

/// Returns when no slave is known to have more, or `false` if another master has replaced this one.
pub(super) async fn catch_up(replica: &Arc<Replica>) -> bool {
    let (cluster, core) = (&replica.cluster, &*replica.cluster.core);
    if cluster.registrar.names().is_empty() && !cluster.registrar.waits_for_names() {
        return true;
    }
    let client = group_clients::group_client(cluster, &replica.client, false);
    // Consumers that connect meanwhile may create topics and groups.
    let changed_ms = (core.topics.version().timestamp, core.groups.revision().version.timestamp);
    let mut deadline = None;
    loop {
        let expects_slave = !core.store.recovered().was_clean && SyncRule::of(&core.settings()).is_some();
        // A slave that has more is not served, so a connected one has nothing that this log lacks.
        let needs_proof = || expects_slave && core.slaves.status(0).is_empty();
        let listed = membership::others_at_any(cluster, &replica.client).await;
        if listed.is_none() && needs_proof() {
            reject_sends(cluster, is_unproven("a name server"));
            deadline = None;
            sleep(RETRY).await;
            continue;
        }
        let mut members = listed.unwrap_or_default();
        if members.is_empty()
            && (expects_slave || cluster.registrar.waits_for_names())
            && Instant::now() < *deadline.get_or_insert_with(|| Instant::now() + LISTING_WAIT)
        {
            sleep(POLL_INTERVAL).await;
            continue;
        }
        if let Some((_, master)) = members.extract_if(.., |(id, _)| *id == MASTER_ID).next()
            && cluster.tiering.tier().is_none()
            && has_other_messages(cluster, &client, &master).await
        {
            step_aside(cluster, master);
            return false;
        }
        match survey(cluster, &client, &members).await {
            Survey { longest: Some(slave), .. } => {
                reject_sends(cluster, is_behind(cluster, &slave));
                // An empty store lacks the users too, and would get only the last file of the log.
                if core.store.log_max_offset() > 0 {
                    match copy(replica, &client, &slave, changed_ms).await {
                        Ok(true) => continue,
                        Ok(false) if !slave.has_whole_records => return true,
                        Ok(false) => {}
                        Err(reason) => {
                            tracing::warn!(slave = slave.address, reason, "cannot copy the slave's log; retrying");
                        }
                    }
                }
            }
            Survey { newer: Some(slave), .. } => reject_sends(cluster, is_outdated(&slave)),
            Survey { silent: Some(slave), .. } if needs_proof() => {
                reject_sends(cluster, is_unproven(&format!("the slave at {slave}")));
            }
            _ => return true,
        }
        sleep(RETRY).await;
    }
}

/// Returns when this master has been replaced during a pause of its process.
async fn watch_pauses(cluster: &Cluster, client: &Client, group_client: &Client) {
    let renewer = Renewer(&cluster.core.role.lease);
    loop {
        renewer.until_expired().await;
        if has_had_slave(cluster) {
            let _hold = Hold::new(&cluster.core.role);
            // The first attempt may use a connection that was closed during the pause.
            for _ in 0..2 {
                if let Some(master) = successor(cluster, client, group_client, true).await {
                    return step_aside(cluster, master);
                }
            }
        }
    }
}

/// Returns when the name servers have chosen another master, and its log is not this one. This broker may have been
/// cut off while its slave was promoted.
async fn watch_other_master(cluster: &Cluster, client: &Client, group_client: &Client) {
    loop {
        sleep(RETRY).await;
        let other = cluster.registrar.other_master.lock().clone();
        if let Some(other) = other
            && cluster.registrar.registered_count() == 0
            && has_other_messages(cluster, group_client, &other).await
        {
            return step_aside(cluster, other);
        }
        // The next registration may be 30 s away, but a slave that is promoted disconnects.
        if cluster.core.slaves.status(0).is_empty()
            && has_had_slave(cluster)
            && let Some(master) = successor(cluster, client, group_client, false).await
        {
            return step_aside(cluster, master);
        }
    }
}

fn has_had_slave(cluster: &Cluster) -> bool {
    cluster.core.slaves.replicated(1).is_some_and(|replicated| replicated.value() > 0)
}

/// The master that the name servers list in place of this one, if it has later messages. A part of this log is enough
/// only after a pause, because two masters with the same log would otherwise both step aside.
async fn successor(cluster: &Cluster, client: &Client, group_client: &Client, was_paused: bool) -> Option<String> {
    let members = membership::others_at_any(cluster, client).await?;
    let (_, master) = members.into_iter().find(|(id, _)| *id == MASTER_ID)?;
    let other = query(group_client, &master).await?;
    let offset = other.last_record_offset?;
    if was_paused
        && let Ok(own) = cluster.core.store.local_record(offset)
        && record_at(group_client, &master, offset).await == Some(own)
    {
        return Some(master);
    }
    has_later_record(cluster, group_client, &other).await.then_some(master)
}

/// Holds sends until it is dropped, unless they are rejected by then.
struct Hold<'a>(&'a Role);

impl Hold<'_> {
    fn new(role: &Role) -> Hold<'_> {
        if role.admission() == Admission::Open {
            role.set_admission(Admission::Checking);
        }
        Hold(role)
    }
}

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        if self.0.admission() == Admission::Checking {
            self.0.set_admission(Admission::Open);
        }
    }
}

/// Leaves the group to another master, until this broker is restarted or demoted.
fn step_aside(cluster: &Cluster, master: String) {
    let reason = format!(
        "the master at {master} has the same brokerName and other messages; restart this broker as its slave or with \
         another brokerName"
    );
    *cluster.registrar.other_master.lock() = Some(master);
    reject_sends(cluster, reason);
    cluster.registrar.is_replaced.store(true, Ordering::Release);
}

fn is_unproven(awaited: &str) -> String {
    format!(
        "this SYNC_MASTER has crashed, and its slaves may have acknowledged messages that it lacks; waiting for {awaited} \
         to respond"
    )
}

fn is_outdated(slave: &str) -> String {
    format!(
        "the slave at {slave} has later messages, and its log does not continue this master's; stop this broker and \
         promote that slave, or stop the slave to give them up"
    )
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

async fn survey(cluster: &Cluster, client: &Client, slaves: &[(i64, String)]) -> Survey {
    let mut survey = Survey::default();
    for (_, address) in slaves {
        let end = survey.longest.as_ref().map_or(cluster.core.store.log_max_offset(), |longest| longest.log_end);
        match query(client, address).await {
            None => survey.silent = Some(address.clone()),
            Some(slave) if slave.log_end > end && has_last_record(cluster, client, address).await => {
                survey.longest = Some(slave);
            }
            Some(slave) if has_later_record(cluster, client, &slave).await => survey.newer = Some(slave.address),
            Some(_) => {}
        }
    }
    survey
}

/// Whether that broker has messages, and its log is not this one. An earlier address of this broker may still be listed.
async fn has_other_messages(cluster: &Cluster, client: &Client, address: &str) -> bool {
    let Some(other) = query(client, address).await.filter(|other| other.log_end > 0) else { return false };
    other.log_end != cluster.core.store.log_max_offset() || !has_last_record(cluster, client, address).await
}

async fn query(client: &Client, address: &str) -> Option<Other> {
    let request = Request::new(RequestCode::GET_BROKER_RUNTIME_INFO).field(peer::LAST_RECORD_FIELD, "true");
    let (info, _): (KVTable, _) = (peer::call(client, address, request).await)
        .inspect_err(|reason| tracing::warn!(address, reason, "cannot compare this master's log with that broker's"))
        .ok()?;
    Some(Other {
        address: address.to_owned(),
        log_end: info.table.get(peer::LOG_END_FIELD)?.parse().ok()?,
        last_record_offset: info.table.get(peer::LAST_RECORD_FIELD).and_then(|text| text.parse().ok()),
        has_whole_records: info.table.contains_key(release::VERSION_KEY),
    })
}

/// Whether that broker is proven to have the last record of this log, and so all of it.
async fn has_last_record(cluster: &Cluster, client: &Client, address: &str) -> bool {
    let store = &cluster.core.store;
    let Some(offset) = store.last_record_offset() else { return store.log_max_offset() == 0 };
    let Ok(own) = store.local_record(offset) else { return false };
    record_at(client, address, offset).await == Some(own)
}

/// Whether that broker's last record is not in this log, and was stored after this log's last one.
async fn has_later_record(cluster: &Cluster, client: &Client, other: &Other) -> bool {
    let store = &cluster.core.store;
    let stored_ms = |record: &[u8]| RecordView::parse(record).ok().map(|view| view.store_timestamp_ms);
    let own_ms = store.last_record_offset().and_then(|offset| stored_ms(&store.local_record(offset).ok()?));
    let Some((own_ms, offset)) = own_ms.zip(other.last_record_offset) else { return false };
    let Some(theirs) = record_at(client, &other.address, offset).await else { return false };
    stored_ms(&theirs) > Some(own_ms) && store.local_record(offset).ok() != Some(theirs)
}

async fn record_at(client: &Client, address: &str, offset: i64) -> Option<Bytes> {
    let request =
        Request::new(RequestCode::VIEW_MESSAGE_BY_ID).header(&ViewMessageRequestHeader { topic: None, offset });
    let response = client.call(address, request, peer::TIMEOUT).await.ok()?;
    response.is_success().then_some(response.body)
}

/// Copies a slave's log with the tables that its messages need, which the slave would otherwise replace with this
/// broker's. `changed_ms` is when the topics and the groups last changed here. Returns whether this log has reached the
/// end of that one.
async fn copy(replica: &Arc<Replica>, client: &Client, slave: &Other, changed_ms: (i64, i64)) -> Result<bool, String> {
    let cluster = &replica.cluster;
    topics::merge_from_slave(&cluster.core, client, &slave.address, changed_ms.0).await?;
    groups::merge_from_slave(&cluster.core, client, &slave.address, changed_ms.1).await?;
    // The slaves of RocketMQ do not follow their master's users.
    if let Some(offset) = slave.last_record_offset
        && let Some(last) = record_at(client, &slave.address, offset).await
        && let Err(reason) = users::merge_from_slave(&cluster.core, client, &slave.address, &last).await
    {
        tracing::warn!(slave = slave.address, reason, "cannot copy the slave's users; their latest changes are lost");
    }
    let copied = copy_log(replica, client, slave).await;
    if let Err(error) = deletions::recover(cluster.tables()) {
        tracing::error!(%error, "cannot remove the files of a deleted topic; its messages may be delivered again");
    }
    if copied == Ok(true) {
        if let Err(reason) = offset_sync::merge_from_slave(cluster.tables(), client, &slave.address).await {
            tracing::warn!(slave = slave.address, reason, "cannot copy the slave's offsets; messages may be repeated");
        }
        clamp_offsets(cluster);
    }
    copied
}

/// Replicates from a slave, which serves its log like a master. Returns whether this log has reached the end of it.
async fn copy_log(replica: &Arc<Replica>, client: &Client, slave: &Other) -> Result<bool, String> {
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
