//! The requests that the broker sends to a name server: registration, the query of its version, and unregistration.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use raptormq_leadership::route::GROUP_ID_FIELD;
use raptormq_protocol::body::{
    DataVersion, KVTable, PERM_READ, PERM_WRITE, RegisterBodyError, RegisterBrokerBody, TopicConfig,
    TopicConfigAndMappingSerializeWrapper,
};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::collections::CollectTree;
use raptormq_protocol::command::Version;
use raptormq_protocol::features::{Feature, ServerKind};
use raptormq_protocol::header::{
    QueryDataVersionRequestHeader, QueryDataVersionResponseHeader, RegisterBrokerRequestHeader,
    RegisterBrokerResponseHeader, UnRegisterBrokerRequestHeader,
};
use raptormq_protocol::json::{self, JsonError};
use raptormq_protocol::roster::{IDENTITY_FIELD, PEER_IDENTITY};
use raptormq_protocol::route::{
    AUTHENTICATES_FIELD, CHECKS_ACCOUNTS_FIELD, DETACHED_FIELD, LACKS_TOPICS_FIELD, LOST_TOPICS_FIELD, OTHER_SIDE_FIELD,
};
use raptormq_protocol::standby::StandbyState;
use raptormq_protocol::tables::FRAME_LIMIT_FIELD;
use raptormq_remoting::{CallError, Client, Connection, Request, Response, task};

use crate::cluster::{Cluster, kinship};
use crate::core::Core;
use crate::core::members::MASTER_ID;
use crate::tables::peer::PeerError;

/// The timeout for unregistering. Java: `unregisterBrokerAll`.
const UNREGISTER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a name server keeps a broker that has stopped registering. Java: the default of `heartbeatTimeoutMillis`.
const HEARTBEAT_TIMEOUT_MS: i64 = 120_000;
/// Field that keeps RaptorMQ's name servers from deleting the topics of the other parts.
const PARTIAL: &str = "partial";
/// Field with the broker's zone. Java: `MixAll.ZONE_NAME`.
const ZONE_NAME: &str = "__ZONE_NAME";

/// Why the broker is not registered.
#[derive(Debug, thiserror::Error)]
pub(super) enum NotRegistered {
    /// The name server did not respond, or did not list the group's members.
    #[error(transparent)]
    Unreachable(#[from] PeerError),
    /// Retrying will not help until the configuration changes.
    #[error(transparent)]
    Rejected(#[from] Rejection),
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

/// Why a registration was rejected, or was not even sent.
#[derive(Debug, thiserror::Error)]
pub(super) enum Rejection {
    #[error("{code}: {remark}{}", advice(*code))]
    Response { code: ResponseCode, remark: String },
    #[error(
        "its topic table is {bytes} bytes, over the frame limit of {max}; set enableSplitRegistration=true, with a \
         splitRegistrationSize that fits"
    )]
    TooLong { bytes: usize, max: usize },
    #[error(transparent)]
    EncodeBody(RegisterBodyError),
    #[error(transparent)]
    EncodeVersion(JsonError),
    #[error("another master of this brokerName had other messages; restart this broker if it is to replace that one")]
    Replaced,
    #[error("the route belongs to the group of the master at {0}; restart this broker if it is to replace that group")]
    OtherGroup(String),
}

impl Rejection {
    fn of(response: &Response) -> Rejection {
        Rejection::Response { code: response.code, remark: response.remark.clone().unwrap_or_default() }
    }
}

fn advice(code: ResponseCode) -> &'static str {
    if code != ResponseCode::NO_PERMISSION {
        return "";
    }
    "; innerClientAuthenticationCredentials of this broker must be listed in namesrvWriteCredentials of the name server, \
     or without that key be valid in this broker's group"
}

impl From<CallError> for NotRegistered {
    fn from(error: CallError) -> NotRegistered {
        match error {
            CallError::TooLong { bytes, max, .. } => Rejection::TooLong { bytes, max }.into(),
            error => NotRegistered::Unreachable(error.into()),
        }
    }
}

/// One name server, and the broker that calls it.
#[derive(Clone, Copy)]
pub(super) struct NameServer<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) client: &'a Client,
    pub(super) address: &'a str,
    pub(super) side: Side,
}

/// The [side](crate::cluster::standby) to which a name server belongs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Own,
    /// The broker takes nothing from its responses.
    Peer,
}

impl NameServer<'_> {
    /// Applies the master's addresses and the ordered topics from a response, if it has them.
    pub(super) fn apply_response(self, response: &Response) {
        if self.side == Side::Own && !self.cluster.core.standby.is_standby() {
            apply_response(self.cluster, response);
        }
    }

    /// The connection to the name server, if one is open.
    pub(super) fn connection(self) -> Option<Connection> {
        self.client.connection(self.address)
    }

    /// Registers a body with all topics.
    pub(super) async fn register(self, body: Bytes) -> Result<Response, NotRegistered> {
        self.send(self.request(body).await?).await
    }

    /// Registers some of the topics.
    pub(super) async fn register_part(
        self,
        topics: BTreeMap<String, TopicConfig>,
        version: DataVersion,
    ) -> Result<Response, NotRegistered> {
        let request = self.request(encode(&self.cluster.core, topics, version)?).await?;
        self.send(request.field(PARTIAL, "true")).await
    }

    /// Removes an id that this broker no longer has. The name server also forgets the broker's registration.
    pub(super) async fn unregister_id(self, broker_id: i64) -> Result<(), NotRegistered> {
        let request = unregistration(self.cluster, &self.cluster.registrar.broker_addr(), broker_id);
        let response = self.client.call(self.address, request, UNREGISTER_TIMEOUT).await?;
        if response.is_success() { Ok(()) } else { Err(Rejection::of(&response).into()) }
    }

    pub(super) async fn has(self, feature: Feature) -> Result<bool, NotRegistered> {
        let version = self.client.server_version(self.address, ServerKind::NameServer, timeout(&self.cluster.core));
        Ok(feature.is_in(version.await?))
    }

    /// The registration with a body from [`encode`]. A name server that cannot read its compressed form gets JSON.
    async fn request(self, body: Bytes) -> Result<Request, NotRegistered> {
        let is_compressed = !body.starts_with(b"{");
        if !is_compressed || self.has(Feature::TopicAttributes).await? {
            return Ok(registration(self, body, is_compressed));
        }

        let json = RegisterBrokerBody::decode(&body, Version::CURRENT).and_then(|body| body.encode());
        let json = json.map_err(Rejection::EncodeBody)?;
        Ok(registration(self, json.into(), false))
    }

    async fn send(self, mut request: Request) -> Result<Response, NotRegistered> {
        let core = &*self.cluster.core;
        let lost_topics = &self.cluster.registrar.lost_topics;
        if self.side == Side::Own && lost_topics.needs_list_of(self.address) {
            request = request.field(LOST_TOPICS_FIELD, "true");
        }

        let response = self.client.call(self.address, request, timeout(core)).await?;
        if response.is_success() {
            if self.side == Side::Own {
                let list = response.fields.get(LOST_TOPICS_FIELD).unwrap_or_default();
                lost_topics.note(self.address, list, |topic| core.topics.get(topic).is_none());
            }
            // A name server that this broker meets later may merely have missed a deletion.
            if response.fields.get(LACKS_TOPICS_FIELD) == Some("true") && core.store.log_max_offset() == 0 {
                self.cluster.registrar.lacks_topics.send_replace(true);
            }
            return Ok(response);
        }

        let header = response.header::<RegisterBrokerResponseHeader<'_>>().ok();
        match header.and_then(|header| header.master_addr) {
            Some(master) => Err(NotRegistered::OtherMaster(master.to_owned())),
            None => Err(Rejection::of(&response).into()),
        }
    }

    /// The largest frame that the name server accepts, if it reports a limit. Only then does a part delete no topics.
    pub(super) async fn frame_limit(self) -> Result<Option<usize>, NotRegistered> {
        let core = &*self.cluster.core;
        let request = self.version_query(core.topics.version())?.field(FRAME_LIMIT_FIELD, "true");
        let response = self.client.call(self.address, request, timeout(core)).await?;
        Ok(response.fields.get(FRAME_LIMIT_FIELD).and_then(|bytes| bytes.parse().ok()))
    }

    /// Whether the name server keeps the registered master when a second one registers. Only RaptorMQ's do, and only they
    /// report a frame limit.
    pub(super) async fn rejects_second_master(self) -> Result<bool, NotRegistered> {
        Ok(self.frame_limit().await?.is_some())
    }

    fn version_query(self, version: DataVersion) -> Result<Request, NotRegistered> {
        let cluster = self.cluster;
        let identity = &cluster.core.settings().broker;
        let header = QueryDataVersionRequestHeader {
            broker_name: &identity.broker_name,
            broker_addr: &cluster.registrar.broker_addr(),
            cluster_name: &identity.broker_cluster_name,
            broker_id: cluster.core.role.broker_id(),
        };
        let body = json::to_vec(&version).map_err(Rejection::EncodeVersion)?;
        Ok(Request::new(RequestCode::QUERY_DATA_VERSION).header(&header).body(body))
    }

    /// Whether the name server has a different version of the topics; `true` if the response is inconclusive.
    pub(super) async fn needs_register(self, version: DataVersion) -> Result<bool, NotRegistered> {
        let response =
            self.client.call(self.address, self.version_query(version)?, timeout(&self.cluster.core)).await?;
        let changed = response.header::<QueryDataVersionResponseHeader>().is_ok_and(|header| header.changed);
        let theirs = json::from_slice::<DataVersion>(&response.body).ok();

        let has_state = Feature::StateVersion.is_in(response.version);
        let version = if has_state { version } else { DataVersion { state_version: 0, ..version } };
        Ok(!response.is_success() || changed || theirs.is_some_and(|theirs| theirs != version))
    }
}

/// The timeout for a name server's response.
pub(super) fn timeout(core: &Core) -> Duration {
    Duration::from_millis(core.settings().broker.register_broker_timeout_mills)
}

fn registration(NameServer { cluster, side, .. }: NameServer<'_>, body: Bytes, compressed: bool) -> Request {
    let registrar = &cluster.registrar;
    let settings = cluster.core.settings();
    let identity = &settings.broker;

    // The other side gets no heartbeats, and none of its standbys may be presented as an acting master.
    let has_acting_master = identity.enable_slave_acting_master && side == Side::Own;
    let heartbeat_timeout_ms = if has_acting_master {
        i64::try_from(identity.broker_not_active_timeout_millis).unwrap_or(i64::MAX)
    } else {
        HEARTBEAT_TIMEOUT_MS
    };
    let header = RegisterBrokerRequestHeader {
        broker_name: &identity.broker_name,
        broker_addr: &registrar.broker_addr(),
        cluster_name: &identity.broker_cluster_name,
        ha_server_addr: &registrar.ha_server_addr(),
        broker_id: cluster.core.role.broker_id(),
        heartbeat_timeout_millis: Some(heartbeat_timeout_ms),
        enable_acting_master: Some(has_acting_master),
        compressed,
        body_crc32: raptormq_protocol::message::record::body_crc(&body),
    };

    let mut request = Request::new(RequestCode::REGISTER_BROKER).header(&header).body(body);
    if side == Side::Peer {
        request = request.field(IDENTITY_FIELD, PEER_IDENTITY);
    } else if let Some(member) = super::identity::of_member(cluster) {
        request = request.field(IDENTITY_FIELD, &member);
    }
    if matches!(cluster.core.standby.state(), StandbyState::Detaching | StandbyState::Detached) {
        request = request.field(DETACHED_FIELD, "true");
    } else if side == Side::Own && !identity.peer_namesrv_addr.is_empty() {
        request = request.field(OTHER_SIDE_FIELD, &identity.peer_namesrv_addr);
    }
    if let Some(group_id) = kinship::registered_id(cluster) {
        request = request.field(GROUP_ID_FIELD, &group_id.to_string());
    }
    if settings.auth.authentication_enabled {
        request = request.field(AUTHENTICATES_FIELD, "true");
    }
    if identity.acl_enable || !settings.auth.inner_client_authentication_credentials.is_empty() {
        request = request.field(CHECKS_ACCOUNTS_FIELD, &identity.acl_enable.to_string());
    }
    if !settings.system.zone.is_empty() {
        request = request.field(ZONE_NAME, &settings.system.zone);
    }
    request
}

fn apply_response(cluster: &Cluster, response: &Response) {
    if cluster.core.is_slave()
        && let Ok(header) = response.header::<RegisterBrokerResponseHeader<'_>>()
    {
        let address = header.master_addr.unwrap_or_default();
        let ha_address = header.ha_server_addr.unwrap_or_default();

        // An election names the master earlier, and more reliably.
        if !cluster.core.role.is_elected() {
            cluster.registrar.set_master(&cluster.following, address, ha_address);
        } else if let Some(controlled) = cluster.controlled() {
            controlled.private.lock().learn(address, ha_address);
        }
    }

    if !response.body.is_empty()
        && let Ok(orders) = json::from_slice::<KVTable>(&response.body)
    {
        cluster.core.mark_ordered_topics(orders.table.keys());
    }
}

/// A register body with these topics, with `brokerPermission` applied.
pub(super) fn encode(
    core: &Core,
    mut topic_config_table: BTreeMap<String, TopicConfig>,
    data_version: DataVersion,
) -> Result<Bytes, NotRegistered> {
    let permission = i32::try_from(core.settings().broker.broker_permission).unwrap_or(PERM_READ | PERM_WRITE);
    if permission != PERM_READ | PERM_WRITE {
        for topic in topic_config_table.values_mut() {
            topic.perm &= permission;
        }
    }

    let mappings = core.topics.mappings.all().into_iter().filter(|(name, _)| topic_config_table.contains_key(name));
    let topic_queue_mapping_info_map = mappings.map(|(name, mapping)| (name, mapping.info())).collect_tree();
    let body = RegisterBrokerBody {
        filter_server_list: Vec::new(),
        topic_config_serialize_wrapper: TopicConfigAndMappingSerializeWrapper {
            data_version,
            topic_config_table,
            topic_queue_mapping_info_map,
            ..Default::default()
        },
    };

    let encoded = if core.settings().broker.compressed_register { body.encode_compressed() } else { body.encode() };
    Ok(encoded.map_err(Rejection::EncodeBody)?.into())
}

fn unregistration(cluster: &Cluster, broker_addr: &str, broker_id: i64) -> Request {
    let identity = &cluster.core.settings().broker;
    let header = UnRegisterBrokerRequestHeader {
        broker_name: &identity.broker_name,
        broker_addr,
        cluster_name: &identity.broker_cluster_name,
        broker_id,
    };
    Request::new(RequestCode::UNREGISTER_BROKER).header(&header)
}

/// Unregisters from all name servers concurrently.
pub(crate) async fn unregister(cluster: &Cluster, client: &Client) {
    // A replaced master has unregistered already, and a name server of RocketMQ 4 would now remove its successor.
    if !cluster.registrar.may_register() {
        return;
    }

    let request = unregistration(cluster, &cluster.registrar.broker_addr(), cluster.core.role.broker_id());
    send_unregistration(cluster, client, request).await;
}

/// Removes another master of this group from all of this broker's name servers.
pub(in crate::cluster) async fn evict(cluster: &Cluster, client: &Client, master: &str) {
    send_unregistration(cluster, client, unregistration(cluster, master, MASTER_ID)).await;
}

async fn send_unregistration(cluster: &Cluster, client: &Client, request: Request) {
    let mut calls = Vec::new();
    for name in cluster.registrar.names() {
        let client = client.clone();
        let request = request.clone();
        calls.push(task::spawn(async move { (client.call(&name, request, UNREGISTER_TIMEOUT).await, name) }));
    }

    for call in calls {
        match call.await {
            Ok((Err(error), name_server)) => tracing::warn!(name_server, %error, "cannot unregister"),
            Ok((Ok(response), name_server)) if !response.is_success() => {
                tracing::warn!(name_server, error = Rejection::of(&response).to_string(), "cannot unregister");
            }
            _ => {}
        }
    }
}
