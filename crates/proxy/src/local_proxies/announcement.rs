//! What a local proxy tells the other proxies about itself.
//!
//! Announcements are entries of the name servers' key-value store, which RocketMQ's name servers have too. The key is
//! the broker's name. An entry outlives its proxy, so readers compare it with the registered master and probe its port.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use md5::{Digest as _, Md5};
use raptormq_config::{TlsConfig, Value as _, host_port};
use raptormq_protocol::body::KVTable;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::{
    DeleteKVConfigRequestHeader, GetKVListByNamespaceRequestHeader, PutKVConfigRequestHeader,
};
use raptormq_protocol::json;
use raptormq_remoting::{Request, Response};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::Proxy;
use crate::brokers::{BrokerError, Brokers, LocalBroker, serving_address, success};

const NAMESPACE: &str = "RAPTORMQ_LOCAL_PROXIES";
/// How often a proxy checks that each name server has its announcement.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a failed withdrawal.
const WITHDRAWAL_RETRY: Duration = Duration::from_secs(30);

/// By broker name.
pub(super) type Announcements = BTreeMap<String, Announcement>;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Announcement {
    /// The address that the broker in the proxy's process registers.
    pub(super) broker_addr: String,
    grpc_port: u16,
    /// A digest of the TLS settings that decide whether a client can connect.
    pub(super) tls: String,
    /// A digest of the settings of access control. Users and secrets are not part of the digest.
    pub(super) access_control: String,
}

impl Announcement {
    pub(super) fn new(proxy: &Proxy, local: &LocalBroker, tls: &TlsConfig) -> Announcement {
        let tls_settings = [
            tls.server_mode.print(),
            tls.test_mode_enable.to_string(),
            tls.server_need_client_auth.print(),
            tls.server_auth_client.to_string(),
            tls.protocols.clone(),
            tls.ciphers.clone(),
        ];
        Announcement {
            broker_addr: local.address.clone(),
            grpc_port: proxy.config.grpc_server_port,
            tls: digest(&tls_settings.join(";")),
            access_control: digest(&proxy.access.describe_checks()),
        }
    }

    /// The host is always the broker's, so an announcement cannot direct clients to any other machine.
    pub(super) fn grpc_address(&self) -> String {
        host_port::join(host_port::host(&self.broker_addr), self.grpc_port)
    }
}

/// Reads all announcements from one name server.
pub(super) async fn read(brokers: &Brokers) -> Result<Announcements, BrokerError> {
    parse(brokers.call_name_server(list_request()).await?)
}

/// Keeps the announcement at every name server while the local broker is its group's master. Never returns.
pub(super) async fn maintain(brokers: &Brokers, local: &LocalBroker, own: &Announcement) {
    let mut has_warned = false;
    loop {
        if is_master(brokers, local).await {
            let name_servers = brokers.name_server_addresses();
            let results = join_all(name_servers.iter().map(|address| store_at(brokers, address, local, own))).await;

            let failure = results.into_iter().find_map(Result::err);
            if !has_warned && let Some(error) = &failure {
                tracing::warn!(%error, "cannot announce this proxy to a name server; retrying");
            }
            has_warned = failure.is_some();
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Deletes the announcement that an earlier run with `grpcAdvertiseLocalProxies` may have left at the name servers.
pub(super) async fn withdraw(brokers: &Brokers, local: &LocalBroker) {
    loop {
        let name_servers = brokers.name_server_addresses();
        let results = join_all(name_servers.iter().map(|address| delete_at(brokers, address, local))).await;
        if !results.is_empty() && results.iter().all(Result::is_ok) {
            return;
        }
        sleep(WITHDRAWAL_RETRY).await;
    }
}

async fn is_master(brokers: &Brokers, local: &LocalBroker) -> bool {
    let Ok(cluster) = brokers.cluster().await else { return false };
    cluster.broker_addr_table.get(&local.name).and_then(serving_address) == Some(local.address.as_str())
}

async fn store_at(
    brokers: &Brokers,
    name_server: &str,
    local: &LocalBroker,
    own: &Announcement,
) -> Result<(), BrokerError> {
    // Each write makes a name server rewrite its file.
    let stored = parse(brokers.call_name_server_at(name_server, list_request()).await?)?;
    if stored.get(&local.name) == Some(own) {
        return Ok(());
    }

    let value = serde_json::to_string(own).expect("an announcement has only strings and numbers");
    let header = PutKVConfigRequestHeader { namespace: Some(NAMESPACE), key: Some(&local.name), value: Some(&value) };
    let request = Request::new(RequestCode::PUT_KV_CONFIG).header(&header);
    success(brokers.call_name_server_at(name_server, request).await?).map(drop)
}

async fn delete_at(brokers: &Brokers, name_server: &str, local: &LocalBroker) -> Result<(), BrokerError> {
    let stored = parse(brokers.call_name_server_at(name_server, list_request()).await?)?;
    if stored.get(&local.name).is_none_or(|announcement| announcement.broker_addr != local.address) {
        return Ok(());
    }

    let header = DeleteKVConfigRequestHeader { namespace: Some(NAMESPACE), key: Some(&local.name) };
    let request = Request::new(RequestCode::DELETE_KV_CONFIG).header(&header);
    success(brokers.call_name_server_at(name_server, request).await?).map(drop)
}

fn list_request() -> Request {
    let header = GetKVListByNamespaceRequestHeader { namespace: NAMESPACE };
    Request::new(RequestCode::GET_KVLIST_BY_NAMESPACE).header(&header)
}

/// Skips invalid entries. The proxy that owns such an entry replaces it.
fn parse(response: Response) -> Result<Announcements, BrokerError> {
    let mut announcements = Announcements::new();
    if response.code == ResponseCode::QUERY_NOT_FOUND {
        return Ok(announcements);
    }

    let KVTable { table } = json::from_slice(&success(response)?.body).map_err(BrokerError::malformed)?;
    for (broker, value) in table {
        if let Ok(announcement) = serde_json::from_str(&value) {
            announcements.insert(broker, announcement);
        }
    }
    Ok(announcements)
}

fn digest(text: &str) -> String {
    format!("{:032x}", u128::from_be_bytes(Md5::digest(text).into()))
}
