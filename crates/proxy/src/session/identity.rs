//! How this proxy describes itself and its clients to brokers, which pass that on to the console.

use raptormq_config::ProxyConfig;
use raptormq_grpc as pb;
use raptormq_protocol::body::{ClientOrigin, ProxyInfo};
use raptormq_protocol::release;

use crate::context::now_ms;

/// Longer names and versions are truncated, because brokers ignore a description that is too long.
const TEXT_CHARS_MAX: usize = 64;

pub(crate) struct Identity(ProxyInfo);

/// The library of a gRPC client. Remoting headers have names for only some languages and versions.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Sdk {
    language: &'static str,
    version: String,
}

impl Identity {
    pub(super) fn new(config: &ProxyConfig) -> Identity {
        let mut info = ProxyInfo::default();
        (info.grpc_port, info.remoting_port) = (config.grpc_server_port, config.remoting_listen_port);
        (info.name, info.host) = (truncated(&config.proxy_name), config.local_serve_addr.clone());
        (info.version, info.start_timestamp) = (release::VERSION.to_owned(), now_ms());
        info.id = format!("{}:{}@{}", info.name, info.grpc_port, info.start_timestamp);
        Identity(info)
    }

    /// The value of [`ProxyInfo::FIELD`].
    pub(crate) fn announcement(&self, is_local: bool) -> String {
        let mut info = self.0.clone();
        info.local = is_local;
        serde_json::to_string(&info).expect("a description has only strings and numbers")
    }

    /// The value of [`ClientOrigin::FIELD`] for a remoting client.
    pub(crate) fn remoting_origin(&self) -> String {
        self.origin(ClientOrigin::default())
    }

    /// The value of [`ClientOrigin::FIELD`] for a gRPC client.
    pub(super) fn grpc_origin(&self, sdk: &Sdk) -> String {
        let mut origin = ClientOrigin::default();
        (origin.grpc, origin.sdk_language, origin.sdk_version) = (true, sdk.language.to_owned(), sdk.version.clone());
        self.origin(origin)
    }

    fn origin(&self, mut origin: ClientOrigin) -> String {
        origin.proxy_id.clone_from(&self.0.id);
        origin.confirms_checks = true;
        serde_json::to_string(&origin).expect("an origin has only strings and flags")
    }
}

impl From<&pb::Ua> for Sdk {
    fn from(agent: &pb::Ua) -> Sdk {
        let language = Some(agent.language()).filter(|language| *language != pb::Language::Unspecified);
        Sdk { language: language.map_or("", |language| language.as_str_name()), version: truncated(&agent.version) }
    }
}

fn truncated(text: &str) -> String {
    text.chars().take(TEXT_CHARS_MAX).collect()
}
