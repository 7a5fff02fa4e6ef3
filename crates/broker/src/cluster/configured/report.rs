//! GET_REPLICA_STATE (29031), with which the brokers of a group read each other's history, log and tables.

use std::io;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use raptormq_protocol::body::KVTable;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_remoting::{Client, Request};
use raptormq_replication::unstable::{SIGNATURE_BYTES, sign, verify};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::cluster::Cluster;
use crate::core::Core;
use crate::metadata::lineage::history::History;
use crate::tables::merge::Base;
use crate::tables::rows::{self, Rows};
use crate::tables::users::USERS;
use crate::tables::{self, peer};

/// The most bytes of the log in one response.
const LOG_PART_BYTES: usize = 2 << 20;

/// What a broker says of itself.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Report {
    pub(super) history: History,
    pub(super) log_start: i64,
    pub(super) last_record_offset: Option<i64>,
    pub(super) role: Role,
    /// It was the master of its last term, and its files are not a copy.
    pub(super) is_author: bool,
    /// How many slaves it had in that term.
    pub(super) slave_count: usize,
    /// The term whose [`Base`] it has.
    pub(super) base_term_id: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Role {
    #[default]
    Slave,
    /// It has not begun its term.
    WaitingMaster,
    /// It has appended nothing in its term, and would still copy what a slave has more.
    IdleMaster,
    Master,
}

/// The body of the request.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub(crate) enum Query {
    Report,
    /// From a slave to an idle master.
    SlaveHasMore,
    /// The response is a signature and a part of the log.
    Log {
        offset: i64,
    },
    /// The response is a page of rows, and whether it is the last.
    Rows {
        of: Source,
        after: Option<String>,
    },
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub(crate) enum Source {
    /// Any table of the journal except the users.
    Table(String),
    Base,
}

impl Report {
    pub(super) fn of(cluster: &Cluster) -> Report {
        let core = &*cluster.core;
        // Read first, so that the history of a master that leads has its term.
        let is_leading = core.role.master.get().is_some();
        let (last_record_offset, record) = (core.store.last_record_offset(), core.lineage.snapshot(&core.store));
        let history = record.history;
        let is_idle = history.terms.last().is_some_and(|term| term.start.log_end == history.position.log_end);
        let is_idle = is_idle && !cluster.configured.has_given_up_copying.load(Ordering::Relaxed);
        let role = match is_leading {
            _ if core.is_slave() => Role::Slave,
            false => Role::WaitingMaster,
            // Once its tier runs, only that may extend a master's log.
            true if is_idle && cluster.tiering.tier().is_none() => Role::IdleMaster,
            true => Role::Master,
        };
        let log_start = core.store.log_min_offset();
        let is_author = !record.is_follower && !record.is_copy;
        Report {
            history,
            log_start,
            last_record_offset,
            role,
            is_author,
            slave_count: record.slave_count,
            base_term_id: record.base_term_id,
        }
    }

    /// `None` from RocketMQ, an earlier release, and a broker that does not take this one for a member of its group.
    pub(super) async fn fetch(client: &Client, address: &str) -> Result<Option<Report>, String> {
        Query::Report.send(client, address).await?.as_ref().map(parse).transpose()
    }

    pub(super) fn log_end(&self) -> i64 {
        self.history.position.log_end
    }

    pub(super) fn is_leading(&self) -> bool {
        matches!(self.role, Role::IdleMaster | Role::Master)
    }
}

impl Query {
    /// May wait for the disk.
    pub(crate) fn respond(self, cluster: &Cluster) -> io::Result<Vec<u8>> {
        let core = &*cluster.core;
        match self {
            Query::Report => Ok(serde_json::to_vec(&Report::of(cluster))?),
            Query::SlaveHasMore => {
                cluster.configured.is_outdone.store(true, Ordering::Relaxed);
                Ok(Vec::new())
            }
            Query::Log { offset } => {
                let part = core.store.log_part(offset, LOG_PART_BYTES).map_err(io::Error::other)?.unwrap_or_default();
                core.store.fetch_log(offset, part.len()).map_err(io::Error::other)?;
                let settings = core.settings();
                Ok([&sign(&settings.store.ha_shared_secret, &settings.broker.broker_name, &part)[..], &part].concat())
            }
            Query::Rows { of, after } => Ok(serde_json::to_vec(&rows::page(&of.read(cluster)?, after.as_deref()))?),
        }
    }

    /// Returns `None` if the other broker does not serve the request.
    pub(super) async fn send(&self, client: &Client, address: &str) -> Result<Option<Bytes>, String> {
        let timeout =
            if matches!(self, Query::Rows { .. } | Query::Log { .. }) { peer::SCAN_TIMEOUT } else { peer::TIMEOUT };
        let body = serde_json::to_vec(self).map_err(|error| error.to_string())?;
        let response = client.call(address, Request::new(RequestCode::GET_REPLICA_STATE).body(body), timeout).await;
        let response = response.map_err(|error| error.to_string())?;
        match response.code {
            ResponseCode::REQUEST_CODE_NOT_SUPPORTED => Ok(None),
            // A broker may require more permissions for a code that it does not know. One that rejects this broker's
            // credentials looks the same, so it must serve a request that needs the same permission.
            ResponseCode::NO_PERMISSION => {
                peer::fetch::<KVTable>(client, address, RequestCode::GET_BROKER_RUNTIME_INFO).await.map(|_| None)
            }
            _ => peer::check_success(&response).map(|()| Some(response.body)),
        }
    }
}

impl Source {
    fn read(&self, cluster: &Cluster) -> io::Result<Rows> {
        match self {
            Source::Table(name) => match tables::journaled().find(|(known, _)| known == name && name != USERS.name) {
                Some((_, table)) => Ok((table.read)(cluster.tables())?),
                None => Err(io::Error::other("no such table is served")),
            },
            Source::Base => Ok(rows::encode(Base::load(&cluster.core)?.digests)?),
        }
    }

    /// Returns `None` if the other broker does not serve the request.
    pub(super) async fn fetch(self, client: &Client, address: &str) -> Result<Option<Rows>, String> {
        let mut all = Rows::new();
        for _ in 0..peer::PAGES_MAX {
            let query = Query::Rows { of: self.clone(), after: all.keys().next_back().cloned() };
            let Some(body) = query.send(client, address).await? else { return Ok(None) };
            let (page, is_last): (Rows, bool) = parse(&body)?;
            all.extend(page);
            if is_last {
                return Ok(Some(all));
            }
        }
        Err("a table has too many pages".to_owned())
    }
}

/// At least one byte of another broker's log, which must prove `haSharedSecret`; `None` if it does not serve the request.
pub(super) async fn log_part(
    core: &Core,
    client: &Client,
    address: &str,
    offset: i64,
) -> Result<Option<Bytes>, String> {
    let Some(mut part) = Query::Log { offset }.send(client, address).await? else { return Ok(None) };
    if part.len() <= SIGNATURE_BYTES {
        return Err(format!("its log ends at offset {offset}"));
    }
    let (signature, settings) = (part.split_to(SIGNATURE_BYTES), core.settings());
    let secrets = [&settings.store.ha_shared_secret, &settings.store.ha_alternate_shared_secret];
    let is_proven = |secret: &&String| verify(secret, &settings.broker.broker_name, &part, &signature);
    match secrets[0].is_empty() || secrets.iter().any(is_proven) {
        true => Ok(Some(part)),
        false => Err("authentication failed: its haSharedSecret is missing or different".to_owned()),
    }
}

fn parse<T: DeserializeOwned>(body: &Bytes) -> Result<T, String> {
    serde_json::from_slice(body).map_err(|error| format!("cannot parse the response: {error}"))
}
