//! Decides which controller is the leader, from what each controller reports about itself. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use raptormq_protocol::collections::CollectTree;

use super::addresses::{CONTROLLERS_MAX, is_address};
use super::problem::Problem;
use super::view::Vendor;

/// The response to `CONTROLLER_GET_METADATA_INFO`.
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
    /// The request failed for this reason, which names the address.
    Down(String),
    /// The server at the address cannot be used, for a reason that the operator has to fix.
    Wrong(Problem),
}

#[derive(Default)]
pub(super) struct Link {
    /// `None` until the first request has ended.
    pub status: Option<Status>,
    /// Set once the address is known to be a controller's, and kept while that controller is down.
    pub vendor: Option<Vendor>,
}

impl Link {
    fn is_down(&self) -> bool {
        matches!(self.status, Some(Status::Down(_) | Status::Wrong(_)))
    }

    fn describe(&self, address: &str) -> String {
        match &self.status {
            None => format!("{address} has not responded yet"),
            Some(Status::Up(Metadata { leader_address: Some(leader), .. })) => format!("{address} follows {leader}"),
            Some(Status::Up(_)) => format!("{address} knows no leader"),
            Some(Status::Down(reason)) => reason.clone(),
            Some(Status::Wrong(problem)) => problem.to_string(),
        }
    }
}

/// The controllers in `controllerAddr`, and the leaders that those controllers have named.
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
    /// The controller that has most recently become the leader. A deposed leader may still claim the role too.
    leader: Option<String>,
}

impl Links {
    /// Applies the current value of `controllerAddr`.
    pub(super) fn configure(&mut self, addresses: BTreeSet<String>) {
        if addresses == self.configured {
            return;
        }

        self.by_address.retain(|address, _| addresses.contains(address));
        for address in &addresses {
            self.by_address.entry(address.clone()).or_default();
        }
        self.configured = addresses;
        self.choose_leader();
    }

    /// Adds the leaders that followers name, because `controllerAddr` may list only some controllers.
    pub(super) fn add_named_leaders(&mut self) {
        let named: BTreeSet<_> = self.up().filter_map(|(_, metadata)| metadata.leader_address.clone()).collect_tree();
        self.by_address
            .retain(|address, link| self.configured.contains(address) || named.contains(address) || !link.is_down());

        for address in named {
            if is_address(&address) && self.by_address.len() < 2 * CONTROLLERS_MAX {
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
        let address = self.leader.as_deref()?;
        if self.two_groups().is_some() {
            return None;
        }

        let vendor = self.by_address.get(address)?.vendor?;
        Some((address, vendor))
    }

    /// Whether the controller at `address` responded to the last request.
    pub(super) fn is_up(&self, address: &str) -> bool {
        self.by_address.get(address).is_some_and(|link| matches!(link.status, Some(Status::Up(_))))
    }

    /// Whether a leader has been found, or there is no point in waiting for a leader.
    pub(super) fn is_search_over(&self) -> bool {
        let is_configured = !self.by_address.is_empty() || self.address_error.is_some();
        self.leader().is_some() || (is_configured && !self.may_find_leader())
    }

    /// Whether any controller is up, or has yet to respond to its first request.
    pub(super) fn may_find_leader(&self) -> bool {
        self.up().next().is_some() || self.by_address.values().any(|link| link.status.is_none())
    }

    /// Why there is no leader.
    pub(super) fn problem(&self) -> Problem {
        let descriptions: Vec<_> = self.by_address.iter().map(|(address, link)| link.describe(address)).collect();
        let details = descriptions.join("; ");

        if self.up().next().is_some() {
            return self.two_groups().unwrap_or(Problem::NoLeader(details));
        }
        if let Some(error) = &self.address_error {
            return Problem::Addresses(error.clone());
        }
        for link in self.by_address.values() {
            if let Some(Status::Wrong(problem)) = &link.status {
                return problem.clone();
            }
        }
        Problem::Unreachable(details)
    }

    /// Detects addresses of two separate groups of controllers. Each group would elect a master of its own.
    fn two_groups(&self) -> Option<Problem> {
        let mut leaders = self.leaders();
        let (first, first_metadata) = leaders.next()?;
        let (second, _) = leaders.find(|(_, metadata)| metadata.peers.is_disjoint(&first_metadata.peers))?;
        Some(Problem::TwoGroups(first.clone(), second.clone()))
    }

    fn choose_leader(&mut self) {
        if self.leaders().any(|(address, _)| Some(address) == self.leader.as_ref()) {
            return;
        }

        let leader = self.leaders().next().map(|(address, _)| address.clone());
        if leader.is_some() {
            self.leader_count += 1;
        }
        self.leader = leader;
    }

    /// The controllers that claim to be the leader.
    fn leaders(&self) -> impl Iterator<Item = (&String, &Metadata)> {
        self.up().filter(|(_, metadata)| metadata.is_leader)
    }

    fn up(&self) -> impl Iterator<Item = (&String, &Metadata)> {
        self.by_address.iter().filter_map(|(address, link)| match &link.status {
            Some(Status::Up(metadata)) => Some((address, metadata)),
            _ => None,
        })
    }
}
