//! [`Admin`]: what administrators ask name servers and brokers, each request as a function.
//!
//! Java: `tools/admin/MQAdminExt.java`. Where to go next: `name_server` for what name servers keep, `broker` for a
//! broker's settings and figures, `topic`, `group` and `message` for those, `acl` for access control. `progress`, `find`, `track`
//! and `traces` put the answers of several servers together.

mod acl;
mod acl_check;
mod broker;
mod find;
mod group;
mod message;
mod name_server;
mod progress;
mod role;
mod topic;
mod traces;
mod track;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raptormq_protocol::header::Header;
use raptormq_protocol::route::BrokerData;
use raptormq_remoting::{Request, Response};
use serde::de::DeserializeOwned;

use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::name_server::read_body;

pub use self::acl::{AclConfig, AclInfo, PolicyEntryInfo, PolicyInfo, UserInfo};
pub use self::broker::HealthCheck;
pub use self::find::{Found, KeyQuery};
pub use self::message::{PullFrom, PullStatus, Pulled, QueueRange};
pub use self::progress::QueueReset;
pub use self::role::{ClientRole, RoleChange, RolePlan, UserError};
pub use self::traces::{TraceKind, TraceRecord};
pub use self::track::{Track, TrackType};

/// How long a request may take unless [`Admin::with_timeout`] says otherwise (Java: `DefaultMQAdminExt`, 5 s).
const TIMEOUT: Duration = Duration::from_secs(5);
/// The same for requests that make a broker read from its disk for each queue (Java: three times as long).
const SLOW_TIMEOUT: Duration = Duration::from_secs(15);

/// Administration of a cluster: topics, groups, brokers, name servers, messages. Made by [`Client::admin`]; cheap to
/// clone. It sends no heartbeats, so brokers do not take it for a producer or consumer.
///
/// Functions that take an `address` ask that broker or name server, `host:port`; the others ask any name server.
#[doc(alias = "DefaultMQAdminExt")]
#[derive(Clone)]
pub struct Admin {
    client: Client,
    timeout: Duration,
    /// Addresses that were not reached or did not answer in time, with the error, where they are not to be asked again.
    /// Bounded by the brokers of a cluster.
    silent: Option<Arc<Mutex<BTreeMap<String, Error>>>>,
    counts_unacked: bool,
}

impl Admin {
    pub(crate) fn new(client: Client) -> Admin {
        Admin { client, timeout: TIMEOUT, silent: None, counts_unacked: false }
    }

    /// The same, but who was not reached or did not answer in time is not asked again, and gives the same error: what goes over
    /// all topics of a cluster does not wait for each of them anew. [`Admin::ask_again`] forgets who that was. Messages are
    /// pulled and sent all the same.
    pub fn giving_up(&self) -> Admin {
        Admin { silent: Some(Arc::default()), ..self.clone() }
    }

    /// As [`Admin::giving_up`], and the servers that these errors are about are given up already.
    pub fn giving_up_after(&self, errors: Vec<Error>) -> Admin {
        let silent = errors.into_iter().filter_map(|error| Some((error.broker()?.to_owned(), error))).collect();
        Admin { silent: Some(Arc::new(Mutex::new(silent))), ..self.clone() }
    }

    /// Asks everybody again.
    pub fn ask_again(&self) {
        if let Some(silent) = &self.silent {
            silent.lock().clear();
        }
    }

    /// The same with another limit for the time that a request may take.
    pub fn with_timeout(&self, timeout: Duration) -> Admin {
        Admin { timeout, ..self.clone() }
    }

    /// The same, but consume statistics count popped messages without an ack as lag and as in flight: the consumer offset of a
    /// group that pops is lower by their number, so it is no position to reset or copy. RocketMQ brokers ignore this.
    pub fn counting_unacked(&self) -> Admin {
        Admin { counts_unacked: true, ..self.clone() }
    }

    fn consume_stats_request(&self, request: Request) -> Request {
        if self.counts_unacked { request.field("countUnacked", "true") } else { request }
    }

    /// The client that this asks through.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// The addresses of the name servers, `host:port`.
    pub fn name_servers(&self) -> Vec<String> {
        self.client.name_servers().addresses().to_vec()
    }

    /// Calls a server; an answer other than success is an error.
    async fn call(&self, address: &str, request: Request) -> Result<Response> {
        let Some(silent) = &self.silent else { return self.client.call_within(address, request, self.timeout).await };
        if let Some(error) = silent.lock().get(address) {
            return Err(error.clone());
        }
        let answer = self.client.call_within(address, request, self.timeout).await;
        let is_silent = |error: &Error| matches!(error.kind(), ErrorKind::Timeout | ErrorKind::Unreachable);
        match answer {
            // Of several requests that were under way the first one's error counts for all.
            Err(error) if is_silent(&error) => Err(silent.lock().entry(address.to_owned()).or_insert(error).clone()),
            answer => answer,
        }
    }

    /// Calls a server for a body.
    async fn ask<T: DeserializeOwned>(&self, address: &str, request: Request, what: &str) -> Result<T> {
        read_body(&self.call(address, request).await?, address, what)
    }

    /// Calls a broker for a body that may take long. A late answer gives it up only if it answers nothing else, either.
    async fn ask_patiently<T: DeserializeOwned>(&self, address: &str, request: Request, what: &str) -> Result<T> {
        if let Some(error) = self.silent.as_ref().and_then(|silent| silent.lock().get(address).cloned()) {
            return Err(error);
        }
        let timeout = if self.timeout == TIMEOUT { SLOW_TIMEOUT } else { self.timeout };
        let answer = self.client.call_within(address, request, timeout).await;
        if self.silent.is_some() && answer.as_ref().is_err_and(|error| error.code().is_none()) {
            self.system_topics(address).await?;
        }
        read_body(&answer?, address, what)
    }
}

/// The address of a broker's master, which has the lowest id, or of another member when it has none.
fn any_member(broker: &BrokerData) -> Option<&str> {
    broker.broker_addrs.values().next().map(String::as_str)
}

fn read_header<'a, H: Header<'a>>(response: &'a Response, address: &str) -> Result<H> {
    let unreadable = |error| Error::protocol(format!("the answer of {address} cannot be read")).with_source(error);
    response.header().map_err(unreadable)
}

/// Reads `key=value` lines, as servers send their settings.
fn read_settings(body: &[u8]) -> BTreeMap<String, String> {
    let text = String::from_utf8_lossy(body);
    let lines = text.lines().filter_map(|line| line.split_once('='));
    lines.map(|(key, value)| (key.trim().to_owned(), unescaped(value.trim()))).collect()
}

/// Takes away the backslashes that Java's `Properties` writes in front of separators.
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
