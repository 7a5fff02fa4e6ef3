//! What our proxies tell brokers about themselves and their clients, and what brokers report of it to tools.
//!
//! RocketMQ has no counterpart, and its brokers ignore these fields. The values are claims of the peer: display them,
//! but do not connect to them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A running proxy. It sends this as JSON in the field [`ProxyInfo::FIELD`] of its own HEART_BEAT (34).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct ProxyInfo {
    /// Its port for gRPC clients.
    pub grpc_port: u16,
    /// Its `localServeAddr`. If that is empty, the broker fills in the IP address from which the proxy connected,
    /// unless the two share a process.
    pub host: String,
    /// Identifies one run of one proxy.
    pub id: String,
    /// Whether it runs in a broker's process.
    pub local: bool,
    /// Its `proxyName`.
    pub name: String,
    /// Its port for remoting clients; 0 if it has none.
    pub remoting_port: u16,
    /// When it started, in ms since 1970.
    pub start_timestamp: i64,
    /// Its RaptorMQ version.
    pub version: String,
}

impl ProxyInfo {
    /// The name of the header field.
    pub const FIELD: &str = "proxyInfo";
}

/// How a client reaches the brokers. Its proxy sends this as JSON in the field [`ClientOrigin::FIELD`] of the client's
/// HEART_BEAT (34).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct ClientOrigin {
    /// Whether the client uses gRPC rather than the remoting protocol.
    pub grpc: bool,
    /// The [`ProxyInfo::id`] of its proxy; empty if the proxy does not report one.
    pub proxy_id: String,
    /// The language in a gRPC client's settings; may be empty.
    pub sdk_language: String,
    /// The version in a gRPC client's settings; may be empty.
    pub sdk_version: String,
    /// Whether the proxy responds to a transaction check that is not one-way. Only for RaptorMQ's own crates.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub confirms_checks: bool,
}

impl ClientOrigin {
    /// The name of the header field.
    pub const FIELD: &str = "proxiedOrigin";
}

/// The response to GET_BROKER_RUNTIME_INFO (28) with the field [`ProxyTable::FIELD`] set to `true`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct ProxyTable {
    /// The clients that are connected through a proxy, by client id.
    pub clients: BTreeMap<String, ClientOrigin>,
    /// The connected proxies. `None` from a broker that does not track them.
    pub proxies: Option<Vec<ProxyInfo>>,
}

impl ProxyTable {
    /// The name of the request's header field.
    pub const FIELD: &str = "proxies";
}
