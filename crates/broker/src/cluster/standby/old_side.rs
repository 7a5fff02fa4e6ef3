//! A promoted master tells the members of the side that it has replaced to step aside.
//!
//! They may not find this master themselves. Their `peerNamesrvAddr` may be wrong, or their master may have taken this
//! one's place in the listings while this one was down.
//!
//! A broker name alone does not prove that a broker belongs to this group, because unrelated clusters share names. So
//! a broker is told only if it has registered on this side, or if this side has failed over from it and still has its
//! name servers in `peerNamesrvAddr`. Without that key, a restored copy of a standby could stop production.

use std::collections::BTreeSet;
use std::convert::Infallible;

use futures_util::future::join_all;
use raptormq_config::TERMINAL;
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::standby::StandbyState;
use raptormq_remoting::Request;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::sides::{self, Contact, Sides};
use super::{LOOK_INTERVAL, has_peer, peer_name_servers};
use crate::cluster::replica::Replica;
use crate::cluster::{Cluster, registration};
use crate::peers::standby::command::Command;
use crate::peers::standby::report::Report;
use crate::peers::standby::share_a_server;

/// Queries each former source until it has stepped aside. No name server may list it, because they list this master.
///
/// `is_due` is notified while this broker [has sources to watch](has_sources_to_watch).
pub(super) async fn watch_sources(replica: &Replica, is_due: &Notify) -> Infallible {
    let cluster = &*replica.cluster;
    let mut settled = BTreeSet::new();

    loop {
        is_due.notified().await;
        while has_sources_to_watch(cluster) {
            let sources = unfenced_sources(cluster);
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
    has_peer(cluster) && is_active_master(cluster) && cluster.core.standby.record().has_failed_over
}

/// Tells the replaced brokers that name servers list.
pub(super) async fn tell_listed(replica: &Replica, sides: &Sides) {
    let sources = unfenced_sources(&replica.cluster);

    for broker in &sides.brokers {
        let is_of_this_group = broker.own_id.is_some() || sources.contains(&broker.address);
        if is_of_this_group && broker.report().is_some_and(|report| is_replaced(&replica.cluster, report)) {
            tell(replica, &broker.address).await;
        }
    }
}

/// Whether a former source is known not to serve beside this master. One that does is told to step aside.
async fn is_settled(replica: &Replica, address: &str) -> bool {
    match sides::query(&replica.client, address).await {
        Ok(Contact::Report(report)) if is_replaced(&replica.cluster, &report) => {
            if share_a_server(&report.name_servers, &peer_name_servers(&replica.cluster)).await {
                tell(replica, address).await;
            }
            false
        }
        Ok(_) => is_active_master(&replica.cluster),
        Err(_) => false,
    }
}

/// After a planned switch, the former sources have become standbys themselves.
fn unfenced_sources(cluster: &Cluster) -> BTreeSet<String> {
    let record = cluster.core.standby.record();
    if record.has_failed_over { record.sources } else { BTreeSet::new() }
}

fn is_active_master(cluster: &Cluster) -> bool {
    cluster.core.standby.state() == StandbyState::Active && !cluster.core.is_slave()
}

/// Whether this broker is a master whose promotion has replaced the other broker.
fn is_replaced(cluster: &Cluster, other: &Report) -> bool {
    let settings = cluster.core.settings();
    is_active_master(cluster)
        && other.state() == StandbyState::Active
        && other.promotion < cluster.core.standby.record().promotion
        && other.broker_name == settings.broker.broker_name
        && other.cluster_name == settings.broker.broker_cluster_name
}

/// After a failure, the caller's next round finds the broker again.
async fn tell(replica: &Replica, address: &str) {
    let Replica { cluster, client, .. } = replica;
    let command = Command::StepAside { promotion: cluster.core.standby.record().promotion };
    let Ok(body) = serde_json::to_vec(&command) else { return };

    let response =
        client.call(address, Request::new(RequestCode::CHANGE_STANDBY_STATE).body(body), sides::TIMEOUT).await;
    if !response.is_ok_and(|response| response.is_success()) {
        return;
    }
    tracing::warn!(target: TERMINAL, "the replaced broker at {address} has stepped aside");

    // Name servers that listed that broker as the master have rejected this one.
    registration::evict(cluster, client, address).await;
    cluster.registrar.topics_changed();
}
