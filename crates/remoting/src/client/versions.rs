//! Learns the version of each connection's server, so that no call waits for a response that an old one never sends.
//!
//! Such a call ends with REQUEST_CODE_NOT_SUPPORTED, as it does at later releases. The server gets a probe in its place,
//! so this response too proves that the server is running.

use std::time::Duration;

use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::command::Version;
use raptormq_protocol::features::{self, ServerKind, SilentServers};

use super::Client;
use crate::calls::Timing;
use crate::{CallError, Connection, Request, Response};

/// How long a connection's first response may take before the server is probed. Current servers thus rarely get a probe,
/// which the account may have no permission for.
const PROBE_DELAY: Duration = Duration::from_millis(300);

impl Client {
    /// The version of the server at `address`, if it has responded to a call on the open connection.
    pub fn known_version(&self, address: &str) -> Option<Version> {
        self.connection(address)?.server_version()
    }

    /// The version of the server at `address`, which is probed if necessary.
    pub async fn server_version(
        &self,
        address: &str,
        kind: ServerKind,
        timeout: Duration,
    ) -> Result<Version, CallError> {
        match self.known_version(address) {
            Some(version) => Ok(version),
            None => Ok(self.call(address, probe(kind), timeout).await?.version),
        }
    }
}

/// One attempt of a call.
#[derive(Clone, Copy)]
pub(super) struct Attempt<'a> {
    pub(super) link: &'a Connection,
    pub(super) address: &'a str,
    pub(super) timing: Timing,
}

impl Client {
    /// Calls a server that may be one of the `silent` ones.
    pub(super) async fn exchange_or_probe(
        &self,
        attempt: Attempt<'_>,
        request: &Request,
        silent: SilentServers,
    ) -> Result<Response, CallError> {
        let probe = probe(silent.kind);
        let probed = self.exchange(attempt, &probe);
        if attempt.link.server_version().is_some_and(|version| silent.include(version)) {
            return Ok(unsupported(request.code, probed.await?.version));
        }
        let silent_version = async {
            tokio::time::sleep(PROBE_DELAY).await;
            if attempt.link.server_version().is_none() && !features::is_long_poll(request.code) {
                probed.await.ok()?;
            }
            attempt.link.server_version().filter(|version| silent.include(*version))
        };
        tokio::select! {
            biased;
            result = self.exchange(attempt, request) => result,
            Some(version) = silent_version => Ok(unsupported(request.code, version)),
        }
    }
}

/// A cheap query that all releases respond to. A rejection has the version too.
fn probe(kind: ServerKind) -> Request {
    match kind {
        ServerKind::Broker => Request::new(RequestCode::GET_SYSTEM_TOPIC_LIST_FROM_BROKER),
        ServerKind::NameServer => {
            Request::new(RequestCode::GET_KV_CONFIG).field("namespace", "probe").field("key", "probe")
        }
    }
}

fn unsupported(code: RequestCode, version: Version) -> Response {
    let remark = format!("request type {code} is not supported by RocketMQ {version}; it needs a later release");
    Response { version, ..Response::new(ResponseCode::REQUEST_CODE_NOT_SUPPORTED).remark(remark) }
}
