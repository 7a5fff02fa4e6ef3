//! Which controller is the leader, judging by what each says of itself. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use raptormq_protocol::collections::CollectTree;

use super::addresses::{CONTROLLERS_MAX, is_address};
use super::problem::Problem;
use super::view::Vendor;

/// The response to request 1005.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Metadata {
    pub vendor: Vendor,
    pub is_leader: bool,
    pub leader_address: Option<String>,
    pub peers: BTreeSet<String>,
}

/// The outcome of the last request to an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Status {
    Up(Metadata),
    /// With the reason, which names the address.
    Down(String),
    /// The server there is of no use, for a reason that the operator has to fix.
    Wrong(Problem),
}

#[derive(Default)]
pub(super) struct Link {
    /// `None` until the first request has ended.
    pub status: Option<Status>,
    /// Set once the address is known to be a controller's, and kept while that is down.
    pub vendor: Option<Vendor>,
}

/// The controllers in `controllerAddr`, and leaders that these have named.
#[derive(Default)]
pub(super) struct Links {
    pub by_address: BTreeMap<String, Link>,
    /// Rises each time that a leader is found.
    pub leader_count: u64,
    /// Rises each time that all controllers should be asked again at once.
    pub search_count: u64,
    /// Why `controllerAddr` yields no addresses.
    pub address_error: Option<String>,
    configured: BTreeSet<String>,
    /// A deposed leader may not know it yet, so this is the one that has most recently become leader.
    leader: Option<String>,
}

impl Links {
    /// Applies the current value of `controllerAddr`.
    pub(super) fn configure(&mut self, addresses: BTreeSet<String>) {
        if addresses != self.configured {
            self.by_address.retain(|address, _| addresses.contains(address));
            for address in &addresses {
                self.by_address.entry(address.clone()).or_default();
            }
            self.configured = addresses;
            self.choose_leader();
        }
    }

    /// Adds the leaders that followers name, because `controllerAddr` may list only some controllers.
    pub(super) fn add_named_leaders(&mut self) {
        let named: BTreeSet<_> = self.up().filter_map(|(_, metadata)| metadata.leader_address.clone()).collect_tree();
        let is_down = |link: &Link| matches!(link.status, Some(Status::Down(_) | Status::Wrong(_)));
        self.by_address.retain(|it, link| self.configured.contains(it) || named.contains(it) || !is_down(link));
        for address in named.into_iter().filter(|address| is_address(address)) {
            if self.by_address.len() < 2 * CONTROLLERS_MAX {
                self.by_address.entry(address).or_default();
            }
        }
    }

    pub(super) fn set_status(&mut self, address: &str, status: Status) {
        let Some(link) = self.by_address.get_mut(address) else { return };
        let was_leader = matches!(&link.status, Some(Status::Up(metadata)) if metadata.is_leader);
        match &status {
            Status::Up(metadata) => {
                link.vendor = Some(metadata.vendor);
                if metadata.is_leader && !was_leader {
                    self.leader = Some(address.to_owned());
                    self.leader_count += 1;
                }
            }
            Status::Wrong(_) => link.vendor = None,
            Status::Down(_) => {}
        }
        link.status = Some(status);
        self.choose_leader();
    }

    /// The leader's address and vendor.
    pub(super) fn leader(&self) -> Option<(&str, Vendor)> {
        let address = self.leader.as_deref().filter(|_| self.two_groups().is_none())?;
        Some((address, self.by_address.get(address)?.vendor?))
    }

    /// Whether waiting for a leader makes sense.
    pub(super) fn may_find_leader(&self) -> bool {
        self.up().next().is_some() || self.by_address.values().any(|link| link.status.is_none())
    }

    /// Why there is no leader.
    pub(super) fn problem(&self) -> Problem {
        let describe = |(address, link): (&String, &Link)| match &link.status {
            None => format!("{address} has not responded yet"),
            Some(Status::Up(Metadata { leader_address: Some(leader), .. })) => format!("{address} follows {leader}"),
            Some(Status::Up(_)) => format!("{address} knows no leader"),
            Some(Status::Down(reason)) => reason.clone(),
            Some(Status::Wrong(problem)) => problem.to_string(),
        };
        let details = self.by_address.iter().map(describe).collect::<Vec<_>>().join("; ");
        let wrong = self.by_address.values().find_map(|link| match &link.status {
            Some(Status::Wrong(problem)) => Some(problem.clone()),
            _ => None,
        });
        if self.up().next().is_some() {
            return self.two_groups().unwrap_or(Problem::NoLeader(details));
        }
        self.address_error.clone().map(Problem::Addresses).or(wrong).unwrap_or(Problem::Unreachable(details))
    }

    /// Each group of controllers would elect a master of its own.
    fn two_groups(&self) -> Option<Problem> {
        let mut leaders = self.up().filter(|(_, metadata)| metadata.is_leader);
        let (first, one) = leaders.next()?;
        let (second, _) = leaders.find(|(_, other)| other.peers.is_disjoint(&one.peers))?;
        Some(Problem::TwoGroups(first.clone(), second.clone()))
    }

    fn choose_leader(&mut self) {
        let leaders = || self.up().filter(|(_, metadata)| metadata.is_leader).map(|(address, _)| address);
        if !leaders().any(|address| Some(address) == self.leader.as_ref()) {
            let leader = leaders().next().cloned();
            self.leader_count += u64::from(leader.is_some());
            self.leader = leader;
        }
    }

    fn up(&self) -> impl Iterator<Item = (&String, &Metadata)> {
        self.by_address.iter().filter_map(|(address, link)| match &link.status {
            Some(Status::Up(metadata)) => Some((address, metadata)),
            _ => None,
        })
    }
}
