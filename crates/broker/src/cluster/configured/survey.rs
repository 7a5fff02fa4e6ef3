//! Collects the reports of the other brokers, and compares their records with this broker's.

use std::sync::Arc;

use bytes::Bytes;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::ViewMessageRequestHeader;
use raptormq_remoting::{Client, Request};

use super::legacy;
use super::report::{Report, Role};
use super::rules::{Log, Peer};
use crate::cluster::{Cluster, group_clients, membership};
use crate::core::members::MASTER_ID;
use crate::tables::peer;

pub(super) struct Survey {
    pub(super) own: Report,
    pub(super) peers: Vec<Peer>,
    /// Whether a name server has responded.
    pub(super) is_listed: bool,
    /// A listed slave that has not.
    pub(super) silent: Option<String>,
}

impl Survey {
    /// With tiered storage, the bucket decides between masters, unless the other descends from this one.
    pub(super) async fn of_group(cluster: &Arc<Cluster>, client: &Client) -> Survey {
        let members = membership::others_at_any(cluster, client).await;
        let mut survey = Survey::take(cluster, client, members).await;
        let is_successor = |peer: &Peer| survey.own.parting(&peer.report).is_some_and(|it| it.is_other_later());
        survey
            .peers
            .retain(|peer| peer.report.role == Role::Slave || is_successor(peer) || cluster.tiering.tier().is_none());
        survey
    }

    /// For a promotion, which must not wait for a master that hangs.
    pub(super) async fn of_slaves(cluster: &Arc<Cluster>, client: &Client) -> Survey {
        let mut members = membership::others_at_any(cluster, client).await;
        members.iter_mut().for_each(|members| members.retain(|(id, _)| *id != MASTER_ID));
        let mut survey = Survey::take(cluster, client, members).await;
        survey.peers.retain(|peer| peer.report.role == Role::Slave);
        survey
    }

    async fn take(cluster: &Arc<Cluster>, client: &Client, members: Option<Vec<(i64, String)>>) -> Survey {
        let client = group_clients::group_client(cluster, client, false);
        let mut survey =
            Survey { own: Report::of(cluster), peers: Vec::new(), is_listed: members.is_some(), silent: None };
        for (id, address) in members.unwrap_or_default() {
            match examine(cluster, &client, &survey.own, id, &address).await {
                Some(peer) => survey.peers.push(peer),
                None if id == MASTER_ID => {}
                None => survey.silent = Some(address),
            }
        }
        survey
    }
}

/// The broker that is listed with this id and address, if it responds.
pub(super) async fn examine(cluster: &Cluster, client: &Client, own: &Report, id: i64, address: &str) -> Option<Peer> {
    let examining = async {
        let report = match Report::fetch(client, address).await? {
            Some(report) => report,
            None => legacy::report(client, id, address).await?,
        };
        let log = compare(cluster, client, own, &report, address).await?;
        let seems_later = match own.history.terms.is_empty() || report.history.terms.is_empty() {
            true => Some(legacy::has_later_record(cluster, client, address, &report).await),
            false => None,
        };
        Ok(Peer { address: address.to_owned(), report, log, seems_later })
    };
    let warn = |reason: &String| tracing::warn!(address, reason, "cannot compare this master's log with that broker's");
    examining.await.inspect_err(warn).ok()
}

/// A record includes its time and origin, so two logs that agree on one agree on everything before it.
async fn compare(
    cluster: &Cluster,
    client: &Client,
    own: &Report,
    other: &Report,
    address: &str,
) -> Result<Log, String> {
    let (shorter, log) = match other.log_end().cmp(&own.log_end()) {
        std::cmp::Ordering::Less => (other, Log::Shorter),
        std::cmp::Ordering::Equal => (own, Log::Same),
        std::cmp::Ordering::Greater => (own, Log::Longer),
    };
    let is_part = match shorter.last_record_offset.filter(|offset| *offset >= own.log_start.max(other.log_start)) {
        Some(offset) => has_same_record(cluster, client, address, offset).await?,
        None => own.parting(other).map_or(0, |parting| parting.common.log_end) == shorter.log_end(),
    };
    Ok(if is_part { log } else { Log::Other })
}

pub(super) async fn has_same_record(
    cluster: &Cluster,
    client: &Client,
    address: &str,
    offset: i64,
) -> Result<bool, String> {
    let theirs = record_at(client, address, offset).await?;
    Ok(theirs.is_some() && theirs == cluster.core.store.local_record(offset).ok())
}

pub(super) async fn record_at(client: &Client, address: &str, offset: i64) -> Result<Option<Bytes>, String> {
    let request =
        Request::new(RequestCode::VIEW_MESSAGE_BY_ID).header(&ViewMessageRequestHeader { topic: None, offset });
    let response = client.call(address, request, peer::TIMEOUT).await.map_err(|error| error.to_string())?;
    if response.code == ResponseCode::SYSTEM_BUSY {
        peer::check_success(&response)?;
    }
    Ok(response.is_success().then_some(response.body))
}
