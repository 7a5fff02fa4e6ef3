//! Finds the brokers of a group on both sides, and queries each one's state.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::json;
use raptormq_protocol::route::ClusterInfo;
use raptormq_protocol::unstable::MASTER_ID;
use raptormq_protocol::unstable::roster::{ALARM_MS, Member, PEER_IDENTITY, ROSTER_FIELD, Roster};
use raptormq_protocol::unstable::standby::StandbyState;
use raptormq_remoting::unstable::decode_roster;
use raptormq_remoting::{Request, Response};
use raptormq_store::{Clock as _, SystemClock};

use super::group::{Group, QUERY_TIMEOUT};
use super::{CallFailure, FailureKind, Operator, Stopped};
use crate::metadata::standby::Promotion;
use crate::peers::standby::report::Report;
use crate::peers::standby::share_a_server;

/// The ids and addresses that name servers list, by broker name.
pub(super) type Listing = BTreeMap<String, BTreeSet<(i64, String)>>;

pub(super) struct Survey {
    pub(super) brokers: Vec<Broker>,
    /// The names of all groups on the other side; `None` if none of its name servers responds.
    pub(super) peer_groups: Option<BTreeSet<String>>,
}

pub(super) struct Broker {
    pub(super) address: String,
    pub(super) is_on_this_side: bool,
    /// Its id at this side's name servers.
    pub(super) own_id: Option<i64>,
    /// Its id at the other side's.
    pub(super) peer_id: Option<i64>,
    pub(super) contact: Contact,
}

pub(super) enum Contact {
    Report(Box<Report>),
    /// The broker is RocketMQ, or a release before 0.6.0.
    Foreign,
    Failed(CallFailure),
}

/// A broker that has reported its state.
#[derive(Clone, Copy)]
pub(super) struct Reporter<'a> {
    pub(super) address: &'a str,
    pub(super) report: &'a Report,
}

impl Broker {
    pub(super) fn report(&self) -> Option<&Report> {
        match &self.contact {
            Contact::Report(report) => Some(report),
            Contact::Foreign | Contact::Failed(_) => None,
        }
    }

    pub(super) fn failure(&self) -> Option<&CallFailure> {
        match &self.contact {
            Contact::Failed(failure) => Some(failure),
            Contact::Report(_) | Contact::Foreign => None,
        }
    }

    pub(super) fn is_listed_master(&self) -> bool {
        self.own_id == Some(MASTER_ID) || self.peer_id == Some(MASTER_ID)
    }

    pub(super) fn is_listed(&self) -> bool {
        self.own_id.is_some() || self.peer_id.is_some()
    }
}

impl Survey {
    pub(super) fn this_side(&self) -> impl Iterator<Item = Reporter<'_>> {
        self.reporters(true)
    }

    pub(super) fn other_side(&self) -> impl Iterator<Item = Reporter<'_>> {
        self.reporters(false)
    }

    fn reporters(&self, is_on_this_side: bool) -> impl Iterator<Item = Reporter<'_>> {
        let brokers = self.brokers.iter().filter(move |broker| broker.is_on_this_side == is_on_this_side);
        brokers.filter_map(|broker| Some(Reporter { address: &broker.address, report: broker.report()? }))
    }

    /// This side's brokers in one of these states.
    pub(super) fn in_state(&self, states: &[StandbyState]) -> Vec<Reporter<'_>> {
        self.this_side().filter(|broker| states.contains(&broker.report.state())).collect()
    }

    pub(super) fn find(&self, address: &str) -> Option<&Broker> {
        self.brokers.iter().find(|broker| broker.address == address)
    }

    /// Whether the group is meant to exist on both sides. A broker that does not respond may be.
    pub(super) fn is_paired(&self) -> bool {
        self.brokers.iter().any(|broker| match &broker.contact {
            Contact::Report(report) => report.state() != StandbyState::Active || !report.peer_name_servers.is_empty(),
            Contact::Foreign => false,
            Contact::Failed(_) => broker.own_id.is_some(),
        })
    }

    /// The other side's master, if it is RaptorMQ and responds.
    pub(super) fn source(&self) -> Option<Reporter<'_>> {
        let masters = self.other_side().filter(|broker| broker.report.is_active_master());
        masters.max_by_key(|master| (master.report.promotion, master.report.position.epoch))
    }

    /// The other side's master, if it is RocketMQ and responds.
    pub(super) fn foreign_source(&self) -> Option<&Broker> {
        let mut others = self.brokers.iter().filter(|broker| !broker.is_on_this_side);
        others.find(|broker| {
            matches!(broker.contact, Contact::Foreign) && broker.own_id.is_none() && !broker.is_peer_slave()
        })
    }

    /// The address and the promotion of the other side's master, whether that is RaptorMQ or RocketMQ.
    pub(super) fn any_source(&self) -> Option<(&str, Promotion)> {
        if let Some(master) = self.source() {
            return Some((master.address, master.report.promotion));
        }
        self.foreign_source().map(|master| (master.address.as_str(), Promotion::default()))
    }

    /// This side's active brokers, unless the other side has a later promotion.
    pub(super) fn active_here(&self) -> Vec<Reporter<'_>> {
        let others = self.other_side().filter(|broker| broker.report.state() == StandbyState::Active);
        let other_promotion = others.map(|broker| broker.report.promotion).max();

        let mut active = self.in_state(&[StandbyState::Active]);
        active.retain(|broker| Some(broker.report.promotion) >= other_promotion);
        active
    }

    pub(super) fn latest_promotion(&self) -> Promotion {
        self.brokers.iter().filter_map(Broker::report).map(Report::latest_promotion).max().unwrap_or_default()
    }

    /// Fails if both sides have an active master, and neither will step aside.
    pub(super) fn check_one_side_is_active(&self) -> Result<(), Stopped> {
        let Some((other, promotion)) = self.any_source() else { return Ok(()) };
        let is_rival = |own: &Reporter<'_>| own.report.is_active_master() && own.report.promotion == promotion;
        let Some(own) = self.this_side().find(is_rival) else { return Ok(()) };

        Err(Stopped(format!(
            "both {} and {other} are active masters; a broker becomes a standby only if it starts with peerNamesrvAddr and an \
             empty store, so stop the one that is not production, and move its store away",
            own.address
        )))
    }

    /// This side's brokers that do not respond, whether they are listed or have stopped, and why.
    pub(super) fn missing_here(&self) -> impl Iterator<Item = (&str, &CallFailure)> {
        let own = self.brokers.iter().filter(|broker| broker.is_on_this_side);
        own.filter_map(|broker| Some((broker.address.as_str(), broker.failure()?)))
    }

    /// The listed brokers of a side that have not responded, and why.
    pub(super) fn silent(&self, is_on_this_side: bool) -> impl Iterator<Item = (&str, &CallFailure)> {
        let listed =
            self.brokers.iter().filter(move |broker| broker.is_on_this_side == is_on_this_side && broker.is_listed());
        listed.filter_map(|broker| Some((broker.address.as_str(), broker.failure()?)))
    }

    /// The error for a side without a broker in the state that a procedure needs.
    pub(super) fn no_standby(&self) -> Stopped {
        if let Some((_, failure)) = self.silent(true).next() {
            return failure.clone().into();
        }
        match self.this_side().next() {
            Some(Reporter { address, report }) => Stopped(format!(
                "{address} is {}, and not a standby; `raptormq standby rejoin` makes it one",
                report.state()
            )),
            None => Stopped("no standby is running on this side; start one, or check -n".to_owned()),
        }
    }
}

impl Broker {
    fn is_peer_slave(&self) -> bool {
        self.peer_id.is_some_and(|id| id != MASTER_ID)
    }

    fn is_own_slave(&self) -> bool {
        self.own_id.is_some_and(|id| id != MASTER_ID)
    }
}

pub(super) async fn take(group: &Group<'_>) -> Result<Survey, Stopped> {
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

/// Merges what the name servers list. Fails if none of them responds.
pub(super) async fn list(operator: &dyn Operator, name_servers: &[String]) -> Result<Listing, Stopped> {
    let request = Request::new(RequestCode::GET_BROKER_CLUSTER_INFO);
    let clusters = ask_all(operator, name_servers, request, |response| {
        let cluster = json::from_slice::<ClusterInfo>(&response.body);
        cluster.map_err(|error| Stopped(format!("cannot read a name server's list of brokers: {error}")))
    });

    let mut listing = Listing::new();
    for cluster in clusters.await? {
        for (name, brokers) in cluster.broker_addr_table {
            listing.entry(name).or_default().extend(brokers.broker_addrs);
        }
    }
    Ok(listing)
}

/// This side's groups that are running or have stopped recently, each with the addresses of its stopped brokers. Fails if
/// none of the name servers responds.
pub(super) async fn list_groups(
    operator: &dyn Operator,
    name_servers: &[String],
) -> Result<BTreeMap<String, Vec<String>>, Stopped> {
    let request = Request::new(RequestCode::GET_BROKER_CLUSTER_INFO).field(ROSTER_FIELD, "true");
    let rosters = ask_all(operator, name_servers, request, |response| {
        let roster = decode_roster(response, SystemClock.now_ms());
        roster.ok_or_else(|| Stopped("cannot read a name server's roster of brokers".to_owned()))
    });
    let roster = Roster::merge(rosters.await?);

    let now_ms = SystemClock.now_ms();
    let has_stopped = |member: &&Member| {
        let is_own = member.identity.as_deref() != Some(PEER_IDENTITY);
        is_own && member.down_since_ms.is_some_and(|since_ms| now_ms.saturating_sub(since_ms) <= ALARM_MS)
    };

    let mut groups = BTreeMap::new();
    for (name, group) in roster.groups {
        let stopped = Vec::from_iter(group.members.iter().filter(has_stopped).map(|member| member.address.clone()));
        if !stopped.is_empty() || group.members.iter().any(Member::is_running) {
            groups.insert(name, stopped);
        }
    }
    Ok(groups)
}

/// The decoded responses of the name servers. Fails with the last error if there is none.
async fn ask_all<T>(
    operator: &dyn Operator,
    name_servers: &[String],
    request: Request,
    decode: impl Fn(&Response) -> Result<T, Stopped>,
) -> Result<Vec<T>, Stopped> {
    let calls = name_servers.iter().map(|address| operator.call(address, request.clone(), QUERY_TIMEOUT));

    let mut decoded = Vec::new();
    let mut last_error = Stopped("no name server is known".to_owned());
    for response in join_all(calls).await {
        match response.map_err(Stopped::from).and_then(|response| decode(&response)) {
            Ok(value) => decoded.push(value),
            Err(error) => last_error = error,
        }
    }
    if decoded.is_empty() { Err(last_error) } else { Ok(decoded) }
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

pub(super) async fn query(group: &Group<'_>, address: &str) -> Contact {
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
