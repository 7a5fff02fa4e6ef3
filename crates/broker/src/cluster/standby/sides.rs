//! Finds the brokers with this `brokerName` on both sides, and queries their reports.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use raptormq_leadership::sides::look::{Contact, Listed, Own, Sides};
use raptormq_protocol::route::MASTER_ID;
use raptormq_protocol::standby::StandbyState;
use raptormq_remoting::{Client, Connection};

pub(super) use crate::cluster::kinship::TIMEOUT;
use crate::cluster::replica::Replica;
use crate::cluster::{Cluster, kinship, membership};

/// Whom a look includes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    OwnSide,
    /// The other side's slaves and standbys are listed, but not queried, so that nothing waits for them.
    WithoutPeerSlaves,
    Everyone,
}

/// Looks at the sides repeatedly.
pub(super) struct Observer {
    cluster: Arc<Cluster>,
    client: Client,
    /// The connections at which a foreign broker has responded. RocketMQ logs each request that it does not know.
    foreign: BTreeMap<String, Connection>,
}

impl Observer {
    pub(super) fn new(replica: &Replica) -> Observer {
        Observer { cluster: Arc::clone(&replica.cluster), client: replica.client.clone(), foreign: BTreeMap::new() }
    }

    pub(super) async fn look(&mut self, scope: Scope) -> Sides {
        let cluster = &*self.cluster;
        let own_address = cluster.registrar.broker_addr();
        let peer_names = if scope == Scope::OwnSide { Vec::new() } else { cluster.peer_name_servers() };
        let (own, peer) = tokio::join!(
            membership::members_at_any(cluster, &self.client, cluster.registrar.names(), TIMEOUT),
            membership::members_at_any(cluster, &self.client, peer_names, TIMEOUT),
        );

        let source = cluster.standby.source.borrow().as_ref().map(|source| source.address.clone());
        let mut sides = Sides::of_listings(&own_address, own.unwrap_or_default(), peer, source.as_deref());
        cluster.standby.members.lock().note(&sides);

        self.foreign.retain(|_, connection| !connection.is_closed());
        let queried = sides.brokers.iter_mut().filter(|broker| scope == Scope::Everyone || !broker.is_peer_slave());
        join_all(queried.map(|broker| self.contact(broker))).await;

        for broker in sides.brokers.iter().filter(|broker| broker.is_foreign()) {
            if let Some(connection) = self.client.connection(&broker.address) {
                self.foreign.entry(broker.address.clone()).or_insert(connection);
            }
        }
        sides
    }

    async fn contact(&self, broker: &mut Listed) {
        let contact = if self.foreign.contains_key(&broker.address) {
            Ok(Contact::Foreign)
        } else {
            kinship::query(&self.cluster, &self.client, &broker.address).await
        };
        broker.contact = Some(contact.map_err(|error| error.to_string()));
    }
}

/// At a replaced broker, whose looks include only its own side: the other side's master, if that has gone on without it.
pub(in crate::cluster) async fn promoted_master(replica: &Replica) -> Option<String> {
    let cluster = &*replica.cluster;
    let members = membership::members_at_any(cluster, &replica.client, cluster.peer_name_servers(), TIMEOUT).await?;

    for (id, address) in members {
        if id != MASTER_ID {
            continue;
        }
        let Ok(contact) = kinship::query(cluster, &replica.client, &address).await else { continue };
        let master = Listed { address, contact: Some(Ok(contact)), ..Listed::default() };

        let own = own(cluster);
        let report = own.report_of_kin(&master);
        if report.is_some_and(|report| report.is_active_master() && report.promotion > own.record.promotion) {
            return Some(master.address);
        }
    }
    None
}

/// At a member: the addresses of its group's standbys that respond. One that rejoins may still have another log.
pub(in crate::cluster) async fn standbys(cluster: &Cluster, client: &Client) -> Vec<String> {
    if !cluster.has_peer() || !cluster.core.standby.state().is_member() {
        return Vec::new();
    }

    let members = membership::members_at_any(cluster, client, cluster.peer_name_servers(), TIMEOUT).await;
    let mut standbys = Vec::new();
    for (id, address) in members.unwrap_or_default() {
        if id == MASTER_ID {
            continue;
        }
        let Ok(contact) = kinship::query(cluster, client, &address).await else { continue };
        let broker = Listed { address, contact: Some(Ok(contact)), ..Listed::default() };

        let report = own(cluster).report_of_kin(&broker);
        if report.is_some_and(|report| report.state() == StandbyState::Standby && !report.is_rejoining) {
            standbys.push(broker.address);
        }
    }
    standbys
}

/// What the rules must know about this broker.
pub(super) fn own(cluster: &Cluster) -> Own {
    let core = &*cluster.core;
    let settings = core.settings();

    Own {
        address: cluster.registrar.broker_addr(),
        cluster_name: settings.broker.broker_cluster_name.clone(),
        broker_name: settings.broker.broker_name.clone(),
        identity: kinship::own_identity(cluster),
        record: core.standby.record(),
        is_master: !core.is_slave(),
        is_elected: core.role.is_elected(),
        configured_role: core.standby.configured_role(),
        has_peer: cluster.has_peer(),
    }
}
