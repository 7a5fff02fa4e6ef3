//! Queries the brokers of a group, and finds out on which side each is.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::standby::StandbyState;
use raptormq_remoting::Request;

use super::{Broker, Contact, Survey, list};
use crate::peers::standby::share_a_server;
use crate::switchover::group::{Group, QUERY_TIMEOUT};
use crate::switchover::{FailureKind, Stopped};

pub(in crate::switchover) async fn take(group: &Group<'_>) -> Result<Survey, Stopped> {
    let own_listing = list(group.operator, group.name_servers).await?.remove(&group.name).unwrap_or_default();
    let mut brokers = query_all(group, own_listing.iter().map(|(_, address)| address.clone()).collect()).await;
    for broker in &mut brokers {
        broker.own_id = id_in(&own_listing, &broker.address);
    }

    brokers.extend(query_unlisted(group, &own_listing).await);

    let slaves =
        Vec::from_iter(brokers.iter().filter(|broker| broker.is_own_slave()).map(|slave| slave.address.clone()));
    for broker in &mut brokers {
        let has_stopped = broker.own_id.is_none() && broker.failure().is_some();
        broker.is_on_this_side = broker.is_own_slave() || has_stopped || is_own_master(group, broker, &slaves).await;
        if let Some(report) = broker.report() {
            let names = if broker.is_on_this_side { &report.peer_name_servers } else { &report.name_servers };
            group.note_peer_name_servers(names.iter());
        }
    }

    let peer_listing = list(group.operator, &group.peer_name_servers()).await.ok();
    let peer_groups: Option<BTreeSet<String>> = peer_listing.as_ref().map(|listing| listing.keys().cloned().collect());
    let peer_listing = peer_listing.and_then(|mut listing| listing.remove(&group.name)).unwrap_or_default();

    // A source may be running while its name servers are not.
    let sources = brokers.iter().filter_map(|broker| broker.report()?.status.source.clone());
    let mut addresses: BTreeSet<String> =
        sources.chain(peer_listing.iter().map(|(_, address)| address.clone())).collect();
    addresses.retain(|address| brokers.iter().all(|broker| broker.address != *address));
    brokers.extend(query_all(group, addresses).await);
    if peer_groups.is_none() {
        brokers.extend(query_earlier_sources(group, &brokers).await);
    }

    for broker in &mut brokers {
        broker.peer_id = id_in(&peer_listing, &broker.address);
        // Only a master registers on both sides. These name servers have yet to notice that it has stepped down.
        if broker.is_peer_slave() && !broker.is_own_slave() {
            broker.is_on_this_side = false;
        }
    }
    Ok(Survey { brokers, peer_groups })
}

/// A broker is unlisted while it is down, but also while it waits for its controllers, or while name servers reject it.
async fn query_unlisted(group: &Group<'_>, listing: &BTreeSet<(i64, String)>) -> Vec<Broker> {
    let mut unlisted = group.unlisted.borrow().clone();
    unlisted.retain(|address, _| id_in(listing, address).is_none());

    let queries = unlisted.into_iter().map(async |(address, failure)| {
        let contact = match failure {
            Some(failure) => Contact::Failed(failure),
            None => query(group, &address).await,
        };
        Broker { address, is_on_this_side: false, own_id: None, peer_id: None, contact }
    });

    let mut brokers = Vec::new();
    for broker in join_all(queries).await {
        // A broker of another group or cluster may have the address by now.
        let is_own = match &broker.contact {
            Contact::Report(report) => {
                report.broker_name == group.name && share_a_server(group.name_servers, &report.name_servers).await
            }
            Contact::Foreign => false,
            Contact::Failed(_) => true,
        };
        if is_own {
            group.unlisted.borrow_mut().insert(broker.address.clone(), broker.failure().cloned());
            brokers.push(broker);
        }
    }
    brokers
}

/// The group's running brokers that a standby has copied from before its restart or its detachment, unless they are `known`.
async fn query_earlier_sources(group: &Group<'_>, known: &[Broker]) -> Vec<Broker> {
    let standbys = known.iter().filter_map(Broker::report).filter(|report| report.state() != StandbyState::Active);
    let mut addresses: BTreeSet<String> = standbys.flat_map(|standby| standby.sources.iter().cloned()).collect();
    addresses.retain(|address| known.iter().all(|broker| broker.address != *address));

    let mut brokers = query_all(group, addresses).await;
    brokers.retain(|broker| broker.report().is_some_and(|report| report.broker_name == group.name));
    brokers
}

fn id_in(listing: &BTreeSet<(i64, String)>, address: &str) -> Option<i64> {
    listing.iter().rev().find(|(_, listed)| listed == address).map(|(id, _)| *id)
}

async fn query_all(group: &Group<'_>, addresses: BTreeSet<String>) -> Vec<Broker> {
    let queries = addresses.into_iter().map(async |address| {
        let contact = query(group, &address).await;
        Broker { address, is_on_this_side: false, own_id: None, peer_id: None, contact }
    });
    join_all(queries).await
}

async fn query(group: &Group<'_>, address: &str) -> Contact {
    let failure = match group.report(address).await {
        Ok(report) => return Contact::Report(Box::new(report)),
        Err(failure) => failure,
    };

    match failure.kind {
        FailureKind::Rejected(ResponseCode::REQUEST_CODE_NOT_SUPPORTED) => Contact::Foreign,
        // A broker may require more permissions for a code that it does not know. A known request shows whether it rejects
        // the account altogether.
        FailureKind::Rejected(ResponseCode::NO_PERMISSION) => {
            match group.operator.call(address, Request::new(RequestCode::GET_BROKER_CONFIG), QUERY_TIMEOUT).await {
                Ok(_) => Contact::Foreign,
                Err(_) => Contact::Failed(failure),
            }
        }
        _ => Contact::Failed(failure),
    }
}

/// Whether a broker that this side's name servers list as the master belongs to this side, which has these `slaves`.
async fn is_own_master(group: &Group<'_>, master: &Broker, slaves: &[String]) -> bool {
    let report = match &master.contact {
        Contact::Report(report) => report,
        // Only RaptorMQ registers on two sides.
        Contact::Foreign => return true,
        Contact::Failed(_) => return false,
    };

    if slaves.iter().any(|slave| report.own_members.contains(slave)) {
        return true;
    }
    if slaves.iter().any(|slave| report.peer_members.contains(slave)) {
        return false;
    }

    if share_a_server(group.name_servers, &report.peer_name_servers).await {
        return false;
    }
    !report.registers_at_peer || share_a_server(group.name_servers, &report.name_servers).await
}
