//! A promoted master tells the members of the side that it has replaced to step aside.
//!
//! They may not find this master themselves. Their `peerNamesrvAddr` may be wrong, or their master may have taken this
//! one's place in the listings while this one was down, or they may have missed a rotation of the servers' password.
//!
//! The [`rules`] choose whom it tells. It tells an unlisted source only while `peerNamesrvAddr` has one of that broker's name
//! servers. Without that key, a restored copy of a standby could stop production.

use std::collections::BTreeSet;
use std::convert::Infallible;

use futures_util::future::join_all;
use raptormq_config::TERMINAL;
use raptormq_leadership::sides::look::{Contact, Listed, Sides};
use raptormq_leadership::sides::old_side as rules;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::standby::StandbyState;
use raptormq_remoting::{Client, Request};
use tokio::sync::Notify;
use tokio::time::sleep;

use super::{LOOK_INTERVAL, sides};
use crate::cluster::replica::Replica;
use crate::cluster::{Cluster, kinship, registration};
use crate::peers::client::signing_with;
use crate::peers::standby::command::Command;
use crate::peers::standby::share_a_server;
use crate::tables::peer::PeerError;

/// Queries each former source until it has stepped aside. No name server may list it, because they list this master.
///
/// `is_due` is notified while this broker [has sources to watch](has_sources_to_watch).
pub(super) async fn watch_sources(replica: &Replica, is_due: &Notify) -> Infallible {
    let cluster = &*replica.cluster;
    let mut settled = BTreeSet::new();

    loop {
        is_due.notified().await;
        while has_sources_to_watch(cluster) {
            let sources = rules::unfenced_sources(&cluster.core.standby.record());
            let checks =
                sources.difference(&settled).map(async |address| (address.clone(), is_settled(replica, address).await));
            for (address, is_settled) in join_all(checks).await {
                if is_settled {
                    settled.insert(address);
                }
            }
            sleep(LOOK_INTERVAL).await;
        }
    }
}

pub(super) fn has_sources_to_watch(cluster: &Cluster) -> bool {
    cluster.has_peer() && is_active_master(cluster) && cluster.core.standby.record().has_failed_over
}

/// Tells the replaced brokers that name servers list.
pub(super) async fn tell_listed(replica: &Replica, sides: &Sides) {
    for address in rules::to_tell(&sides::own(&replica.cluster), sides) {
        tell(replica, &replica.client, address).await;
    }
}

/// Whether a former source is known not to serve beside this master. One that does is told to step aside.
async fn is_settled(replica: &Replica, address: &str) -> bool {
    let cluster = &*replica.cluster;
    let Some((contact, client)) = query_source(replica, address).await else { return false };
    let source = Listed { address: address.to_owned(), contact: Some(Ok(contact)), ..Listed::default() };
    if !rules::is_replaced(&sides::own(cluster), &source) {
        return is_active_master(cluster);
    }

    if let Some(report) = source.report()
        && share_a_server(&report.name_servers, &cluster.peer_name_servers()).await
    {
        tell(replica, &client, address).await;
    }
    false
}

/// A former source's response, and the client whose signature it accepts.
///
/// A source that has missed a rotation knows only the old password. This broker signs with that, but never accepts it.
async fn query_source(replica: &Replica, address: &str) -> Option<(Contact, Client)> {
    let cluster = &*replica.cluster;
    match kinship::query(cluster, &replica.client, address).await {
        Ok(contact) => return Some((contact, replica.client.clone())),
        Err(PeerError::Rejected { code: ResponseCode::NO_PERMISSION, .. }) => {}
        Err(_) => return None,
    }

    let credentials = cluster.core.access.control.former_inner()?;
    let client = signing_with(&replica.client, credentials, &cluster.core.settings());
    let contact = kinship::query(cluster, &client, address).await.ok()?;
    Some((contact, client))
}

fn is_active_master(cluster: &Cluster) -> bool {
    cluster.core.standby.state() == StandbyState::Active && !cluster.core.is_slave()
}

/// After a failure, the caller's next round finds the broker again.
async fn tell(replica: &Replica, client: &Client, address: &str) {
    let cluster = &*replica.cluster;
    let command = Command::StepAside { promotion: cluster.core.standby.record().promotion };
    let Ok(body) = serde_json::to_vec(&command) else { return };

    let response =
        client.call(address, Request::new(RequestCode::CHANGE_STANDBY_STATE).body(body), sides::TIMEOUT).await;
    if !response.is_ok_and(|response| response.is_success()) {
        return;
    }
    tracing::warn!(target: TERMINAL, "the replaced broker at {address} has stepped aside");

    // Name servers that listed that broker as the master have rejected this one.
    registration::evict(cluster, &replica.client, address).await;
    cluster.registrar.topics_changed();
}
