//! [`Admin`]: administrative requests to name servers, brokers and controllers, one method each.
//!
//! `name_server` has the name server requests, `broker` covers configuration and statistics, `topic`, `group`,
//! `message` and `lite` cover those resources, `acl` covers access control, and `controller` covers controller mode.
//! `progress`, `find`, `key_queue`, `state`, `track` and `traces`
//! combine the responses of several servers. Java: `tools/admin/MQAdminExt.java`.

mod acl;
mod acl_check;
mod broker;
mod controller;
mod find;
mod flow_control;
mod group;
mod key_queue;
mod lists;
mod lite;
mod message;
mod name_server;
mod pages;
mod progress;
mod role;
pub mod state;
mod static_topic;
mod topic;
mod traces;
mod track;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raptormq_protocol::body::MessageQueue;
use raptormq_protocol::collections::CollectTree;
use raptormq_protocol::header::Header;
use raptormq_protocol::route::BrokerData;
use raptormq_remoting::{Request, Response};
use serde::de::DeserializeOwned;

use crate::client::{Client, for_broker};
use crate::error::{Error, ErrorKind, Result};
use crate::name_server::read_body;
use crate::names;
use crate::unstable::coverage::{Coverage, Gap};

pub use self::acl::{AclConfig, AclInfo, PolicyEntryInfo, PolicyInfo, UserInfo};
pub use self::broker::{HealthCheck, TopicStorage};
pub use self::controller::{ControllerAdmin, ControllerMetadata, ElectedMaster};
pub use self::find::{KeyQuery, KeyQueryResult};
pub use self::flow_control::{ColdReadInfo, ColdReader, LimitedName};
pub use self::key_queue::KeyQueue;
pub use self::message::{IndexType, PullFrom, PullResult, PullStatus, QueueRange};
pub use self::progress::QueueReset;
pub use self::role::{ClientRole, RoleChange, RolePlan, UserError};
pub use self::traces::{TraceKind, TraceRecord};
pub use self::track::{Track, TrackType};

/// The default request timeout (Java: `DefaultMQAdminExt`, 5 s).
const TIMEOUT: Duration = Duration::from_secs(5);
/// The default timeout for requests that make a broker read from disk for each queue (Java: three times as long).
const SLOW_TIMEOUT: Duration = Duration::from_secs(15);

type KnownGaps = BTreeMap<Coverage, Vec<Gap>>;

/// Administers topics, groups, brokers, name servers and messages. Created by [`Client::admin`], and cheap to clone. It
/// sends no heartbeats, so brokers do not list it as a producer or consumer.
///
/// Methods that take an `address` (`host:port`) query that broker or name server. The others query any name server.
#[doc(alias = "DefaultMQAdminExt")]
#[derive(Clone)]
pub struct Admin {
    client: Client,
    timeout: Duration,
    /// In fail-fast mode, the error of each address that was unreachable or timed out. Bounded by the brokers of a
    /// cluster.
    failed: Option<Arc<Mutex<BTreeMap<String, Error>>>>,
    /// In fail-fast mode, what earlier searches have missed, so that a silent name server does not delay each message.
    /// Bounded by the topics that an operation searches.
    known_gaps: Option<Arc<Mutex<KnownGaps>>>,
    counts_unacked: bool,
    is_lag_only: bool,
    /// The record of lookups at name servers, if one is kept. Bounded by the topics that a command looks up.
    coverage: Option<Arc<Mutex<Coverage>>>,
}

impl Admin {
    pub(crate) fn new(client: Client) -> Admin {
        Admin {
            client,
            timeout: TIMEOUT,
            failed: None,
            known_gaps: None,
            counts_unacked: false,
            is_lag_only: false,
            coverage: None,
        }
    }

    /// Returns a copy that fails fast. Once a server is unreachable or times out, further requests to it return the
    /// same error immediately, so an operation over many topics waits for it only once.
    ///
    /// [`Admin::ask_again`] clears these errors. Pulls and sends are always attempted.
    pub fn giving_up(&self) -> Admin {
        Admin { failed: Some(Arc::default()), known_gaps: Some(Arc::default()), ..self.clone() }
    }

    /// Like [`Admin::giving_up`], with the servers of these errors already marked as failed.
    pub fn giving_up_after(&self, errors: Vec<Error>) -> Admin {
        let failed = errors.into_iter().filter_map(|error| Some((error.broker()?.to_owned(), error))).collect_tree();
        Admin { failed: Some(Arc::new(Mutex::new(failed))), ..self.giving_up() }
    }

    /// Clears the errors that [`Admin::giving_up`] has recorded, so that every server is tried again.
    pub fn ask_again(&self) {
        if let Some(failed) = &self.failed {
            failed.lock().clear();
        }
        if let Some(known_gaps) = &self.known_gaps {
            known_gaps.lock().clear();
        }
    }

    /// Returns a copy with a different request timeout.
    pub fn with_timeout(&self, timeout: Duration) -> Admin {
        Admin { timeout, ..self.clone() }
    }

    /// Returns a copy whose consume statistics count popped, unacknowledged messages as lag and as in flight. The
    /// consumer offset of a pop group is lowered by their number, so do not use it to reset or copy offsets. RocketMQ
    /// brokers ignore this.
    pub fn counting_unacked(&self) -> Admin {
        Admin { counts_unacked: true, ..self.clone() }
    }

    /// See [`unstable::lag_only`](crate::unstable::lag_only).
    pub(crate) fn lag_only(&self) -> Admin {
        Admin { is_lag_only: true, ..self.clone() }
    }

    /// See [`coverage::recording`](crate::unstable::coverage::recording).
    pub(crate) fn recording(&self) -> Admin {
        Admin { coverage: Some(Arc::default()), ..self.clone() }
    }

    /// Updates the record of lookups, if this client keeps one.
    pub(crate) fn record(&self, update: impl FnOnce(&mut Coverage)) {
        if let Some(coverage) = &self.coverage {
            update(&mut coverage.lock());
        }
    }

    /// The groups that an operation has missed. In fail-fast mode, the roster is read only once for equal operations.
    async fn gaps(&self, coverage: Coverage) -> Vec<Gap> {
        let Some(known_gaps) = &self.known_gaps else { return coverage.gaps(self.client()).await };

        // The key includes the brokers that were found, so a group that stops or returns causes a new query.
        let known = known_gaps.lock().get(&coverage).cloned();
        if let Some(gaps) = known {
            return gaps;
        }
        let gaps = coverage.clone().gaps(self.client()).await;
        known_gaps.lock().insert(coverage, gaps.clone());
        gaps
    }

    fn lag_request(&self, request: Request) -> Request {
        if self.is_lag_only { request.field("lagOnly", "true") } else { request }
    }

    fn consume_stats_request(&self, request: Request) -> Request {
        let request = self.lag_request(request);
        if self.counts_unacked { request.field("countUnacked", "true") } else { request }
    }

    /// The underlying client.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// The addresses of the name servers, `host:port`.
    pub fn name_servers(&self) -> Vec<String> {
        self.client.name_servers().addresses().to_vec()
    }

    /// Calls a server. An unsuccessful response is an error.
    pub(crate) async fn call(&self, address: &str, request: Request) -> Result<Response> {
        let Some(failed) = &self.failed else { return self.client.call_within(address, request, self.timeout).await };
        if let Some(error) = failed.lock().get(address) {
            return Err(error.clone());
        }
        let response = self.client.call_within(address, request, self.timeout).await;
        let is_unresponsive = |error: &Error| matches!(error.kind(), ErrorKind::Timeout | ErrorKind::Unreachable);
        match response {
            // Among concurrent requests, the first error is returned for all.
            Err(error) if is_unresponsive(&error) => {
                Err(failed.lock().entry(address.to_owned()).or_insert(error).clone())
            }
            response => response,
        }
    }

    /// Calls a server and decodes the response body.
    async fn fetch<T: DeserializeOwned>(&self, address: &str, request: Request, what: &str) -> Result<T> {
        read_body(&self.call(address, request).await?, address, what)
    }

    /// Like `fetch`, for a slow request. A timeout marks the broker as failed only if a cheap request also fails.
    async fn fetch_slow<T: DeserializeOwned>(&self, address: &str, request: Request, what: &str) -> Result<T> {
        if let Some(error) = self.failed.as_ref().and_then(|failed| failed.lock().get(address).cloned()) {
            return Err(error);
        }
        let timeout = if self.timeout == TIMEOUT { SLOW_TIMEOUT } else { self.timeout };
        let response = self.client.call_within(address, request, timeout).await;
        if self.failed.is_some() && response.as_ref().is_err_and(|error| error.code().is_none()) {
            self.system_topics(address).await?;
        }
        read_body(&response?, address, what)
    }
}

/// The address of a broker group's master, which has the lowest id, or of another member if there is no master.
fn any_member(broker: &BrokerData) -> Option<&str> {
    broker.broker_addrs.values().next().map(String::as_str)
}

/// Names the queue's broker, and marks a request about a physical queue. Otherwise the broker of a static topic takes the
/// id for a logical one.
fn about_queue(request: Request, queue: &MessageQueue) -> Request {
    let request = if queue.broker_name.is_empty() { request } else { for_broker(request, &queue.broker_name) };
    if names::is_logical_broker(&queue.broker_name) { request } else { request.field("lo", "false") }
}

fn read_header<'a, H: Header<'a>>(response: &'a Response, address: &str) -> Result<H> {
    let unreadable = |error| Error::protocol(format!("invalid response header from {address}")).with_source(error);
    response.header().map_err(unreadable)
}

/// Reads `key=value` lines, as servers send their settings.
fn read_settings(body: &[u8]) -> BTreeMap<String, String> {
    let text = String::from_utf8_lossy(body);
    let lines = text.lines().filter_map(|line| line.split_once('='));
    lines.map(|(key, value)| (key.trim().to_owned(), unescaped(value.trim()))).collect_tree()
}

/// Removes the backslashes that Java's `Properties` writes before separators.
fn unescaped(value: &str) -> String {
    let mut text = String::with_capacity(value.len());
    let mut escaped = false;
    for letter in value.chars() {
        if letter == '\\' && !escaped {
            escaped = true;
            continue;
        }
        escaped = false;
        text.push(letter);
    }
    text
}

/// The remark of a successful change. RocketMQ leaves a placeholder in some of its responses.
fn warning(response: Response) -> Option<String> {
    response.remark.filter(|remark| !remark.is_empty() && remark != "not set any response code")
}

/// Writes settings as servers read them.
fn settings_text(settings: &BTreeMap<String, String>) -> String {
    settings.iter().map(|(key, value)| format!("{key}={value}\n")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_read_in_the_forms_that_servers_write() {
        let read = read_settings(b"a=1\nb = x=y\nurl=http\\://h\\:1\n\nno separator\n");
        let read: Vec<_> = read.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
        assert_eq!(read, [("a", "1"), ("b", "x=y"), ("url", "http://h:1")]);
    }
}
