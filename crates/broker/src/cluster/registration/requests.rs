//! The requests that the broker sends to a name server: registration (incremental, full or split) and unregistration.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use raptormq_protocol::body::{
    DataVersion, KVTable, PERM_READ, PERM_WRITE, RegisterBrokerBody, TopicConfig, TopicConfigAndMappingSerializeWrapper,
};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::{
    QueryDataVersionRequestHeader, QueryDataVersionResponseHeader, RegisterBrokerRequestHeader,
    RegisterBrokerResponseHeader, UnRegisterBrokerRequestHeader,
};
use raptormq_protocol::json;
use raptormq_remoting::{CallError, Client, Connection, Request, Response};

use super::timeout;
use crate::cluster::Cluster;
use crate::core::Core;

/// The timeout for unregistering. Java: `unregisterBrokerAll`.
const UNREGISTER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a name server keeps a broker that has stopped registering. Java: the default of `heartbeatTimeoutMillis`.
const HEARTBEAT_TIMEOUT_MS: i64 = 120_000;
/// The minimum number of topics in a part: name servers reject a first registration with only one.
const PART_TOPICS_MIN: usize = 2;
/// Field that keeps RaptorMQ's name servers from deleting the topics of the other parts.
const PARTIAL: &str = "partial";
/// Field with the broker's zone. Java: `MixAll.ZONE_NAME`.
const ZONE_NAME: &str = "__ZONE_NAME";

/// Why the broker is not registered.
#[derive(Debug, thiserror::Error)]
pub(super) enum NotRegistered {
    /// The name server did not respond.
    #[error("{0}")]
    Unreachable(String),
    /// Retrying will not help until the configuration changes.
    #[error("{0}")]
    Rejected(String),
    /// Another master with this name is alive at this address.
    #[error(
        "the master at {0} has the same brokerName; give one of them another brokerName, or brokerRole=SLAVE and a brokerId \
         above 0"
    )]
    OtherMaster(String),
    /// This elected master has no quorum, and the name server already shows its successor.
    #[error("it has lost its role as the elected master, and the name server shows the master at {0}")]
    Superseded(String),
}

impl From<CallError> for NotRegistered {
    fn from(error: CallError) -> NotRegistered {
        match error {
            CallError::TooLong { bytes, max, .. } => NotRegistered::Rejected(format!(
                "its topic table is {bytes} bytes, over the frame limit of {max}; set enableSplitRegistration=true, with a \
                 splitRegistrationSize that fits"
            )),
            error => NotRegistered::Unreachable(error.to_string()),
        }
    }
}

/// One version of the broker's topics, in the form that is sent to name servers.
pub(super) struct TopicTable {
    pub(super) version: DataVersion,
    /// With `brokerPermission` applied.
    topics: BTreeMap<String, TopicConfig>,
    /// All topics as a register body, encoded on first use.
    body: OnceLock<Bytes>,
}

impl TopicTable {
    pub(super) fn current(cluster: &Cluster) -> Arc<TopicTable> {
        let mut cached = cluster.registrar.table.lock();
        let version = cluster.core.topics.version();
        if let Some(table) = cached.as_ref().filter(|table| table.version == version) {
            return Arc::clone(table);
        }
        let snapshot = cluster.core.topics.snapshot();
        let mut topics = snapshot.topic_config_table;
        let permission =
            i32::try_from(cluster.core.settings().broker.broker_permission).unwrap_or(PERM_READ | PERM_WRITE);
        if permission != PERM_READ | PERM_WRITE {
            topics.values_mut().for_each(|topic| topic.perm &= permission);
        }
        let table = TopicTable { version: snapshot.data_version, topics, body: OnceLock::new() };
        Arc::clone(cached.insert(Arc::new(table)))
    }

    fn body(&self, core: &Core) -> Result<Bytes, NotRegistered> {
        if let Some(body) = self.body.get() {
            return Ok(body.clone());
        }
        let body = encode(core, self.topics.clone(), self.version)?;
        Ok(self.body.get_or_init(|| body).clone())
    }
}

/// Moves a name server from the table `old` to the version of `new` by sending only the topics that differ.
///
/// A name server overwrites every topic of a registration that has a new version, which would undo `wipeWritePerm`.
/// After this request the full table has a known version, and only adds and deletes topics. Returns whether the name
/// server accepted it.
pub(super) async fn register_changes(
    cluster: &Cluster,
    client: &Client,
    name_server: &str,
    old: &TopicTable,
    new: &TopicTable,
) -> Result<bool, NotRegistered> {
    let changed = new.topics.iter().filter(|(name, topic)| old.topics.get(*name) != Some(topic));
    let changed: BTreeMap<_, _> = changed.map(|(name, topic)| (name.clone(), topic.clone())).collect();
    if part_size(&cluster.core).is_some_and(|size| changed.len() > size)
        || needs_register(cluster, client, name_server, old.version).await?
    {
        return Ok(false);
    }
    let request = request(cluster, encode(&cluster.core, changed, new.version)?).field(PARTIAL, "true");
    match send(&cluster.core, client, name_server, request).await {
        Err(error @ NotRegistered::Unreachable(_)) => Err(error),
        // The full registration reports a rejection.
        result => Ok(result.is_ok()),
    }
}

/// Registers all topics. Returns the connection that the registration started on, if it is still open: the name server
/// drops the broker when it closes.
pub(super) async fn register(
    cluster: &Cluster,
    client: &Client,
    name_server: &str,
    table: &TopicTable,
) -> Result<Option<Connection>, NotRegistered> {
    if let Some(size) = part_size(&cluster.core) {
        return register_in_parts(cluster, client, name_server, table, size).await;
    }
    let response = send(&cluster.core, client, name_server, request(cluster, table.body(&cluster.core)?)).await?;
    apply_response(cluster, &response);
    Ok(client.connection(name_server))
}

/// The maximum number of topics in one request; `None` without `enableSplitRegistration`.
fn part_size(core: &Core) -> Option<usize> {
    let config = &core.settings().broker;
    config.enable_split_registration.then_some((config.split_registration_size as usize).max(PART_TOPICS_MIN))
}

async fn register_in_parts(
    cluster: &Cluster,
    client: &Client,
    name_server: &str,
    table: &TopicTable,
    size: usize,
) -> Result<Option<Connection>, NotRegistered> {
    let is_changed = needs_register(cluster, client, name_server, table.version).await?;
    let count = table.topics.len().div_ceil(size).max(1);
    let mut topics = table.topics.iter().map(|(name, topic)| (name.clone(), topic.clone()));
    let mut connection = None;
    for left in (0..count).rev() {
        // A name server updates known topics only when the version differs from the one before. So each part of a
        // changed table gets its own version, and the last part gets the table's. An unchanged table must not undo
        // `wipeWritePerm`.
        let mut version = table.version;
        if is_changed {
            version.timestamp = version.timestamp.wrapping_sub(left as i64);
        }
        let body = encode(&cluster.core, topics.by_ref().take(size).collect(), version)?;
        let request = request(cluster, body).field(PARTIAL, &(count > 1).to_string());
        let response = send(&cluster.core, client, name_server, request).await?;
        if left == count - 1 {
            connection = client.connection(name_server);
            apply_response(cluster, &response);
        }
    }
    Ok(connection)
}

fn request(cluster: &Cluster, body: Bytes) -> Request {
    let registrar = &cluster.registrar;
    let identity = &cluster.core.settings().broker;
    let header = RegisterBrokerRequestHeader {
        broker_name: &identity.broker_name,
        broker_addr: &registrar.broker_addr(),
        cluster_name: &identity.broker_cluster_name,
        ha_server_addr: &registrar.ha_server_addr(),
        broker_id: cluster.core.role.broker_id(),
        heartbeat_timeout_millis: Some(match identity.enable_slave_acting_master {
            true => i64::try_from(identity.broker_not_active_timeout_millis).unwrap_or(i64::MAX),
            false => HEARTBEAT_TIMEOUT_MS,
        }),
        enable_acting_master: Some(identity.enable_slave_acting_master),
        compressed: identity.compressed_register,
        body_crc32: raptormq_protocol::message::record::body_crc(&body),
    };
    let request = Request::new(RequestCode::REGISTER_BROKER).header(&header).body(body);
    let zone = &cluster.core.settings().system.zone;
    if zone.is_empty() { request } else { request.field(ZONE_NAME, zone) }
}

async fn send(core: &Core, client: &Client, name_server: &str, request: Request) -> Result<Response, NotRegistered> {
    let response = client.call(name_server, request, timeout(core)).await?;
    if response.is_success() {
        return Ok(response);
    }
    Err(match response.header::<RegisterBrokerResponseHeader<'_>>().ok().and_then(|header| header.master_addr) {
        Some(master) => NotRegistered::OtherMaster(master.to_owned()),
        None => NotRegistered::Rejected(rejection(&response)),
    })
}

/// Describes a name server's rejection, with advice where possible.
fn rejection(response: &Response) -> String {
    let advice = match response.code {
        ResponseCode::NO_PERMISSION => {
            "; innerClientAuthenticationCredentials of this broker must be listed in namesrvWriteCredentials of the name server"
        }
        _ => "",
    };
    format!("{}: {}{advice}", response.code, response.remark.as_deref().unwrap_or_default())
}

/// Applies the master's addresses and the ordered topics from a response, if it has them.
fn apply_response(cluster: &Cluster, response: &Response) {
    // An election names the master earlier, and more reliably.
    if cluster.core.is_slave()
        && !cluster.core.role.is_elected()
        && let Ok(header) = response.header::<RegisterBrokerResponseHeader<'_>>()
    {
        let (address, ha_address) = (header.master_addr, header.ha_server_addr);
        cluster.registrar.set_master(cluster, address.unwrap_or_default(), ha_address.unwrap_or_default());
    }
    if !response.body.is_empty()
        && let Ok(orders) = json::from_slice::<KVTable>(&response.body)
    {
        cluster.core.mark_ordered_topics(orders.table.keys());
    }
}

/// Whether the name server has a different version of the topics. Returns `true` if the response is inconclusive.
pub(super) async fn needs_register(
    cluster: &Cluster,
    client: &Client,
    name_server: &str,
    version: DataVersion,
) -> Result<bool, NotRegistered> {
    let identity = &cluster.core.settings().broker;
    let header = QueryDataVersionRequestHeader {
        broker_name: &identity.broker_name,
        broker_addr: &cluster.registrar.broker_addr(),
        cluster_name: &identity.broker_cluster_name,
        broker_id: cluster.core.role.broker_id(),
    };
    let Ok(body) = json::to_vec(&version) else { return Ok(true) };
    let request = Request::new(RequestCode::QUERY_DATA_VERSION).header(&header).body(body);
    let response = client.call(name_server, request, timeout(&cluster.core)).await?;
    let changed = response.header::<QueryDataVersionResponseHeader>().is_ok_and(|header| header.changed);
    let theirs = json::from_slice::<DataVersion>(&response.body).ok();
    Ok(!response.is_success() || changed || theirs.is_some_and(|theirs| theirs != version))
}

fn encode(
    core: &Core,
    topic_config_table: BTreeMap<String, TopicConfig>,
    data_version: DataVersion,
) -> Result<Bytes, NotRegistered> {
    let body = RegisterBrokerBody {
        filter_server_list: Vec::new(),
        topic_config_serialize_wrapper: TopicConfigAndMappingSerializeWrapper {
            data_version,
            topic_config_table,
            ..Default::default()
        },
    };
    let encoded = match core.settings().broker.compressed_register {
        true => body.encode_compressed(),
        false => body.encode(),
    };
    encoded.map(Bytes::from).map_err(|error| NotRegistered::Rejected(error.to_string()))
}

/// Unregisters from all name servers concurrently.
pub(crate) async fn unregister(cluster: &Cluster, client: &Client) {
    let identity = &cluster.core.settings().broker;
    let header = UnRegisterBrokerRequestHeader {
        broker_name: &identity.broker_name,
        broker_addr: &cluster.registrar.broker_addr(),
        cluster_name: &identity.broker_cluster_name,
        broker_id: cluster.core.role.broker_id(),
    };
    let request = Request::new(RequestCode::UNREGISTER_BROKER).header(&header);
    let names = cluster.registrar.names();
    let calls: Vec<_> = names
        .into_iter()
        .map(|name| {
            let (client, request) = (client.clone(), request.clone());
            tokio::spawn(async move { (client.call(&name, request, UNREGISTER_TIMEOUT).await, name) })
        })
        .collect();
    for call in calls {
        match call.await {
            Ok((Err(error), name_server)) => tracing::warn!(name_server, %error, "cannot unregister"),
            Ok((Ok(response), name_server)) if !response.is_success() => {
                tracing::warn!(name_server, error = rejection(&response), "cannot unregister");
            }
            _ => {}
        }
    }
}
