//! The side that the brokers' `peerNamesrvAddr` leads to. Its standbys have this side's users, but no change is sent there.

use std::collections::BTreeSet;

use raptormq_client::{Error, unstable};
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::route::{MASTER_ID, OTHER_SIDE_FIELD};
use raptormq_remoting::Request;

use crate::cluster::{Cluster, Server, concurrently};
use crate::failure::{Code, Failure};

/// Empty for a cluster that has no other side, or only an independent one such as a detached copy.
#[derive(Default)]
pub struct OtherSide {
    /// Its name servers, if they list brokers that have this side's users.
    pub name_servers: BTreeSet<String>,
    /// Those of such brokers that this side's name servers do not list.
    pub(super) servers: BTreeSet<Server>,
    /// Why brokers of that side were not found, or not read.
    pub failures: Vec<Failure>,
}

impl OtherSide {
    /// `own` are the brokers that this side's name servers list.
    pub(super) async fn find(cluster: &Cluster, own: &[Server]) -> OtherSide {
        let name_servers = announced_name_servers(cluster).await;
        let listings = concurrently(&name_servers, |address| cluster.admin.cluster_info_at(address)).await;
        let is_own = |address: &str| own.iter().any(|server| server.address == address);

        let mut side = OtherSide::default();
        let mut lists_a_group = false;
        for group in listings.iter().flatten().flat_map(|listing| listing.broker_addr_table.values()) {
            if own.iter().all(|server| server.name != group.broker_name) {
                continue;
            }
            lists_a_group = true;

            // A group with another master has users of its own.
            if group.broker_addrs.get(&MASTER_ID).is_some_and(|master| !is_own(master.as_str())) {
                continue;
            }
            side.name_servers.clone_from(&name_servers);
            side.servers.extend(Server::members(group).filter(|server| !is_own(server.address.as_str())));
        }

        if !lists_a_group && !name_servers.is_empty() {
            let addresses = Vec::from_iter(name_servers).join(";");
            let error: Option<Error> = listings.into_iter().find_map(Result::err);
            let reason = error.map_or_else(|| "they list none".to_owned(), |error| error.text().to_owned());
            side.failures.push(Code::Cluster.because(format!("no broker was found at {addresses}: {reason}")));
        }
        side
    }
}

/// A name server that has just started may not know them yet, so all are asked.
async fn announced_name_servers(cluster: &Cluster) -> BTreeSet<String> {
    let own = cluster.admin.name_servers();
    let responses = concurrently(&own, |address| {
        unstable::call(&cluster.admin, address, Request::new(RequestCode::GET_BROKER_CLUSTER_INFO))
    })
    .await;

    let mut announced = BTreeSet::new();
    for response in responses.into_iter().flatten() {
        announced.extend(response.fields.get(OTHER_SIDE_FIELD).unwrap_or_default().split(';').map(str::to_owned));
    }
    announced.retain(|address| !address.is_empty() && !own.contains(address));
    announced
}
