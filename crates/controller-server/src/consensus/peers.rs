//! How the controllers watch each other: each keeps one long poll for the status of every other.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use openraft::type_config::alias::{LogIdOf, VoteOf};
use parking_lot::Mutex;
use raptormq_config::TERMINAL;
use raptormq_protocol::code::ResponseCode;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use super::hearing::Hearing;
use super::poll_timeout::PollTimeout;
use super::transport::Call;
use super::{NodeId, Types};
use crate::machine::Network;
use crate::roster::{Kind, Peer, Roster};

/// The longest wait for a change of status.
const POLL: Duration = Duration::from_millis(200);
/// The shortest timeout of a first call, which includes resolving and connecting.
const CONTACT_TIMEOUT: Duration = Duration::from_millis(1500);
/// Repeated first calls take these multiples of it in turn. A slow network needs the long ones, which would delay the
/// contact after a partition if they were the rule.
const CONTACT_FACTORS: [u32; 4] = [1, 2, 1, 4];
/// The delay after a failed call.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// A controller that is out of contact for this long is logged.
const SILENCE_WARNING: Duration = Duration::from_secs(10);

pub(super) struct Peers {
    pub roster: Roster,
    pub network: Arc<dyn Network>,
    own: watch::Sender<Status>,
    /// The names to watch, each with its addresses in the membership.
    wanted: watch::Sender<BTreeMap<String, Vec<String>>>,
    /// By name. A controller that does not respond has no entry.
    contacts: watch::Sender<BTreeMap<String, Contact>>,
    /// The addresses that wanted controllers have given as their own. They differ after a move to another host.
    announced: Mutex<BTreeMap<String, String>>,
    /// Notified when a controller that is out of contact calls.
    returned: Notify,
    /// When a controller last called whose group counts this one as a member.
    claimed_at: Mutex<Option<Instant>>,
    /// The leader of another group that counts this controller as a member, and when it last called.
    rival: Mutex<Option<(String, Instant)>>,
    /// The controllers that had data, or may have had some, when they last responded.
    with_data: Mutex<BTreeSet<String>>,
}

/// A poll for a controller's status.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Watch {
    group: String,
    from: Peer,
    /// The receiver's name, if it is a member of the sender's group.
    member: Option<String>,
    /// The id of the sender's group, if the sender leads it.
    led_group_id: Option<u64>,
    /// If the status still has this version, the response waits for a change.
    seen: Option<u64>,
}

/// What a controller tells the others.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Status {
    /// Rises with each change.
    version: u64,
    kind: Kind,
    group: String,
    pub peer: Peer,
    pub node_id: NodeId,
    /// The names in its configuration.
    pub configured: BTreeSet<String>,
    pub progress: Progress,
}

/// The part of a [`Status`] that changes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Progress {
    pub group_id: Option<u64>,
    /// The voters and learners in its log.
    pub members: BTreeMap<NodeId, String>,
    /// The other nodes that it is in contact with.
    pub reached: BTreeSet<NodeId>,
    pub vote: Option<VoteOf<Types>>,
    pub last_log_id: Option<LogIdOf<Types>>,
    pub applied: Option<u64>,
    pub is_leader: bool,
    pub has_leader: bool,
    /// Whether it would stand for election.
    pub can_lead: bool,
    /// Nothing unless it could lead.
    pub hearing: Hearing,
    /// Whether its disk is known to be quick.
    pub writes_promptly: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Contact {
    Reached {
        address: String,
        status: Arc<Status>,
    },
    /// Something else responds at its address.
    Rejected {
        reason: String,
        may_have_data: bool,
    },
}

impl Peers {
    pub(super) fn new(roster: Roster, node_id: NodeId, network: Arc<dyn Network>) -> Peers {
        let own = Status {
            version: 0,
            kind: roster.kind,
            group: roster.group.clone(),
            peer: roster.me.clone(),
            node_id,
            configured: roster.names(),
            progress: Progress::default(),
        };
        let (wanted, contacts, announced, returned, claimed_at, rival, with_data) = Default::default();
        let own = watch::Sender::new(own);
        Peers { roster, network, own, wanted, contacts, announced, returned, claimed_at, rival, with_data }
    }

    pub(super) fn publish(&self, progress: Progress) {
        self.own.send_if_modified(|own| {
            let is_changed = own.version == 0 || own.progress != progress;
            own.version += u64::from(is_changed);
            own.progress = progress;
            is_changed
        });
    }

    pub(super) fn group_id(&self) -> Option<u64> {
        self.own.borrow().progress.group_id
    }

    /// Sets the controllers to watch.
    pub(super) fn want<'a>(&self, peers: impl Iterator<Item = &'a Peer>) {
        let mut wanted = BTreeMap::<String, Vec<String>>::new();
        for peer in peers.filter(|peer| peer.name != self.roster.me.name) {
            wanted.entry(peer.name.clone()).or_default().push(peer.peer_address.clone());
        }
        self.wanted.send_if_modified(|before| std::mem::replace(before, wanted.clone()) != wanted);
    }

    pub(super) fn contacts(&self) -> watch::Receiver<BTreeMap<String, Contact>> {
        self.contacts.subscribe()
    }

    /// Waits until the node is in contact.
    pub(super) async fn address_of(&self, node_id: NodeId) -> String {
        let mut contacts = self.contacts();
        loop {
            let found = contacts.borrow_and_update().values().find_map(|contact| match contact {
                Contact::Reached { address, status } if status.node_id == node_id => Some(address.clone()),
                _ => None,
            });
            if let Some(address) = found {
                return address;
            }
            contacts.changed().await.expect("self has the sender");
        }
    }

    /// Whether a running group counts this controller as a member. Its configuration may not name that group's others.
    pub(super) fn is_claimed(&self) -> bool {
        self.claimed_at.lock().is_some_and(|claimed_at| claimed_at.elapsed() < SILENCE_WARNING)
    }

    /// The leader of a second group, which was founded with this controller's name while this one was out of contact.
    pub(super) fn rival(&self) -> Option<String> {
        let (name, called_at) = self.rival.lock().clone()?;
        (called_at.elapsed() < SILENCE_WARNING).then_some(name)
    }

    /// The controllers that may have a group's data. One that has stopped responding is still among them.
    pub(super) fn with_data(&self) -> BTreeSet<String> {
        self.with_data.lock().clone()
    }

    /// Responds to another controller's poll.
    pub(super) async fn respond(&self, Watch { group, from, member, led_group_id, seen }: Watch) -> Status {
        if group == self.roster.group && member.as_ref() == Some(&self.roster.me.name) {
            *self.claimed_at.lock() = Some(Instant::now());
            if led_group_id.zip(self.group_id()).is_some_and(|(other, own)| other != own) && from.check().is_ok() {
                *self.rival.lock() = Some((from.name.clone(), Instant::now()));
            }
        }
        let is_wanted = group == self.roster.group && self.wanted.borrow().contains_key(&from.name);
        if is_wanted && from.check().is_ok() && !self.contacts.borrow().contains_key(&from.name) {
            self.announced.lock().insert(from.name, from.peer_address);
            if seen.is_none() {
                self.returned.notify_waiters();
            }
        }
        let mut own = self.own.subscribe();
        // Before its first status is published, a controller with data would pass for a blank one.
        drop(own.wait_for(|own| own.version > 0).await);
        drop(timeout(POLL, own.wait_for(|own| Some(own.version) != seen)).await);
        own.borrow().clone()
    }

    /// Watches every wanted controller until the future is dropped.
    pub(super) async fn watch_all(&self) {
        let (mut wanted, mut watched, mut watches) =
            (self.wanted.subscribe(), BTreeSet::new(), FuturesUnordered::new());
        loop {
            for name in wanted.borrow_and_update().keys().filter(|name| watched.insert((*name).clone())) {
                watches.push(self.watch(name.clone()));
            }
            tokio::select! {
                biased;
                Some(name) = watches.next() => drop(watched.remove(&name)),
                _ = wanted.changed() => {}
            }
        }
    }

    /// Calls the controller `name` once. The error says why there is no response.
    pub(super) async fn contact(
        &self,
        name: &str,
        address: &str,
        seen: Option<u64>,
        limit: Duration,
    ) -> Result<Contact, String> {
        let member = self.own.borrow().progress.members.values().find(|member| *member == name).cloned();
        let led_group_id = self.group_id().filter(|_| self.own.borrow().progress.is_leader);
        let (group, from) = (self.roster.group.clone(), self.roster.me.clone());
        let call = Call::Watch(Watch { group, from, member, led_group_id, seen });
        let response = self.network.call(address, call.request(), limit).await.map_err(|error| error.to_string())?;
        let (problem, may_have_data) = match response.code {
            ResponseCode::SUCCESS => match serde_json::from_slice::<Status>(&response.body) {
                Ok(status) => match self.disagreement(name, &status) {
                    None => return Ok(Contact::Reached { address: address.to_owned(), status: Arc::new(status) }),
                    Some(problem) => (problem, false),
                },
                Err(error) => (format!("sent an invalid status ({error}); check its version"), true),
            },
            ResponseCode::REQUEST_CODE_NOT_SUPPORTED => {
                let problem = "is not a RaptorMQ controller; check the address, or if it is RocketMQ's, replace all \
                               controllers together with `raptormq controllers import`";
                (problem.to_owned(), true)
            }
            ResponseCode::NO_PERMISSION => {
                let problem = "rejects this controller; give all controllers the same controllerWriteCredentials";
                (problem.to_owned(), true)
            }
            _ => return Err(response.remark.unwrap_or_default().escape_debug().to_string()),
        };
        Ok(Contact::Rejected { reason: format!("the controller {name} at {address} {problem}"), may_have_data })
    }

    /// Polls a controller for as long as it is wanted, and returns its name.
    async fn watch(&self, name: String) -> String {
        let (mut attempt, mut seen, mut logged, mut reached_at) = (0, None, None, Instant::now());
        let mut poll_timeout = PollTimeout::new(Instant::now());
        let mut failure_count = 0;
        while let Some(addresses) = self.addresses(&name) {
            let known = self.contacts.borrow().get(&name).cloned();
            let address = match known {
                Some(Contact::Reached { address, .. }) => address,
                _ => addresses[attempt % addresses.len()].clone(),
            };
            let factor = CONTACT_FACTORS[failure_count / addresses.len() % CONTACT_FACTORS.len()];
            let limit =
                if seen.is_some() { poll_timeout.get() } else { poll_timeout.get().max(factor * CONTACT_TIMEOUT) };
            let called_at = Instant::now();
            let contact = self.contact(&name, &address, seen, limit).await;
            failure_count = if contact.is_err() && seen.is_none() { failure_count + 1 } else { 0 };
            if seen.take().is_some() {
                poll_timeout.record(called_at.elapsed(), Instant::now());
                // A timeout that fires this late says that this controller was stalled, not the other.
                if contact.is_err() && called_at.elapsed() > limit + POLL {
                    continue;
                }
            } else if contact.is_ok() && called_at.elapsed() > CONTACT_TIMEOUT {
                poll_timeout.record(called_at.elapsed(), Instant::now());
            }
            seen = contact.as_ref().ok().and_then(Contact::status).map(|status| status.version);
            match &contact {
                Ok(Contact::Reached { .. }) => {
                    reached_at = Instant::now();
                    if logged.take().is_some() {
                        tracing::info!("the controller {name} at {address} is in contact again");
                    }
                }
                Ok(Contact::Rejected { reason, .. }) if logged.as_ref() != Some(reason) => {
                    tracing::error!(target: TERMINAL, "{}", logged.insert(reason.clone()));
                }
                Err(error) if logged.is_none() && reached_at.elapsed() > SILENCE_WARNING => {
                    tracing::warn!(
                        error,
                        "{}",
                        logged.insert(format!("the controller {name} at {address} does not respond"))
                    );
                }
                _ => {}
            }
            self.set_contact(&name, contact.ok());
            if seen.is_none() {
                attempt += 1;
                // Either outcome means that it is time for the next attempt. The sleep limits the rate of attempts
                // while two controllers call each other in vain.
                let (called, pause) = (timeout(RETRY_DELAY, self.returned.notified()), sleep(RETRY_DELAY / 10));
                let _ = tokio::join!(biased; called, pause);
            }
        }
        self.set_contact(&name, None);
        self.announced.lock().remove(&name);
        name
    }

    /// Where a controller may be; `None` if it is not wanted.
    fn addresses(&self, name: &str) -> Option<Vec<String>> {
        let mut addresses = self.wanted.borrow().get(name)?.clone();
        let configured = self.roster.peers.iter().find(|peer| peer.name == name).map(|peer| peer.peer_address.clone());
        for address in configured.into_iter().chain(self.announced.lock().get(name).cloned()) {
            if !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        Some(addresses)
    }

    fn set_contact(&self, name: &str, contact: Option<Contact>) {
        match contact.as_ref().map(Contact::may_have_data) {
            Some(true) => drop(self.with_data.lock().insert(name.to_owned())),
            Some(false) => drop(self.with_data.lock().remove(name)),
            None => {}
        }
        self.contacts.send_if_modified(|contacts| {
            let before = match &contact {
                Some(contact) => contacts.insert(name.to_owned(), contact.clone()),
                None => contacts.remove(name),
            };
            before != contact
        });
    }

    fn disagreement(&self, name: &str, other: &Status) -> Option<String> {
        let Roster { kind, group, .. } = &self.roster;
        let differs = |key, other: &str, own: &str| {
            Some(format!("has {key}={}, but this one has {own}; use the same value on all", other.escape_debug()))
        };
        if other.kind != *kind {
            return differs("controllerType", other.kind.name(), kind.name());
        }
        if other.group != *group {
            return differs(kind.group_key(), &other.group, group);
        }
        if other.peer.name != name || other.peer.check().is_err() {
            let (key, id) = (kind.id_key(), other.peer.name.escape_debug());
            return Some(format!("has {key}={id}; correct that key there, or {} here", kind.peers_key()));
        }
        let (own_id, other_id) = self.group_id().zip(other.progress.group_id)?;
        (own_id != other_id).then(|| {
            format!(
                "has the data of another group of controllers; check {}, and delete the data of the controller \
                 that should join the others (this one's is in {})",
                kind.peers_key(),
                self.roster.directory.display()
            )
        })
    }
}

impl Contact {
    /// Why it was rejected, which has been logged.
    pub(super) fn rejection(&self) -> Option<&String> {
        match self {
            Contact::Reached { .. } => None,
            Contact::Rejected { reason, .. } => Some(reason),
        }
    }

    pub(super) fn status(&self) -> Option<&Status> {
        match self {
            Contact::Reached { status, .. } => Some(status),
            Contact::Rejected { .. } => None,
        }
    }

    fn may_have_data(&self) -> bool {
        match self {
            Contact::Reached { status, .. } => status.progress.last_log_id.is_some(),
            Contact::Rejected { may_have_data, .. } => *may_have_data,
        }
    }
}
