//! Finds the broker groups that an operation has missed.
//!
//! Routes and the list of brokers contain only the brokers that are registered now. A [`Coverage`] notes what an
//! operation has looked up there. Comparing it with the roster yields a [`Gap`] for each group that was left out.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::roster::{self, Group, GroupState, Roster, Topics};
use crate::state::BrokerFailure;
use crate::{Admin, Client, Error, ErrorKind};

/// The advice for a broker that is down.
pub const START_OR_FORGET: &str = "start that broker, or if it is gone for good, run raptormq retire NAME --forget";

/// How many groups [`Coverage::long_outages`] names. Containers with changing names can leave thousands.
const LONG_OUTAGES_MAX: usize = 3;
/// How many routes are recorded for an operation that needs all brokers, such as one that visits every topic.
const ROUTES_MAX: usize = 32;

/// The brokers that an operation needed, and those that it found.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Coverage {
    /// Whether the operation concerns all brokers, whatever their topics.
    pub needs_all_brokers: bool,
    /// Limits `needs_all_brokers` to these clusters, unless the list is empty.
    pub clusters: Vec<String>,
    /// The broker names in the name server's list, if the operation has read that list.
    pub listed: Option<BTreeSet<String>>,
    /// The broker names that were found for each topic.
    pub routes: BTreeMap<String, BTreeSet<String>>,
}

/// A broker group that an operation has missed, completely or in part. It is displayed as a clause that names the group.
#[derive(Clone, Debug)]
pub struct Gap {
    /// The broker name.
    pub broker: String,
    /// The group's cluster.
    pub cluster: String,
    /// The address of the member that registered last.
    pub address: String,
    /// Why the group was missed.
    pub cause: Cause,
    description: String,
}

/// Why a group was missed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// No member is running.
    Down,
    /// Only slaves were found, and they may lack the master's last messages and offsets.
    NoMaster,
    /// The group is running, but the name server that was used does not list it, for example after a restart.
    Unlisted,
    /// The group is listed, but it has joined the route of a topic only after the lookup.
    Unrouted,
}

/// A copy of `admin` that records its lookups at name servers. Its clones add to the same record.
pub fn recording(admin: &Admin) -> Admin {
    admin.recording()
}

/// Returns and clears the record of a [`recording`] client.
pub fn take(admin: &Admin) -> Coverage {
    let mut taken = Coverage::default();
    admin.record(|coverage| std::mem::swap(coverage, &mut taken));
    taken
}

impl Coverage {
    /// The coverage of an operation on one topic, whose route has these brokers.
    pub fn of_topic(topic: &str, brokers: BTreeSet<String>) -> Coverage {
        Coverage { routes: [(topic.to_owned(), brokers)].into(), ..Coverage::default() }
    }

    /// The coverage of a search at these brokers. An empty list of topics means all topics.
    pub fn of_search(topics: &[String], searched: BTreeSet<String>) -> Coverage {
        let mut coverage = Coverage { needs_all_brokers: topics.is_empty(), ..Coverage::default() };
        for topic in topics {
            coverage.routes.insert(topic.clone(), searched.clone());
        }
        coverage.listed = Some(searched);
        coverage
    }

    /// Records the brokers that were found for a topic. The first lookup counts.
    pub(crate) fn add_route(&mut self, topic: &str, brokers: BTreeSet<String>) {
        // Such an operation reports a stopped group whatever its topics, so its memory need not grow with them.
        if self.needs_all_brokers && self.routes.len() >= ROUTES_MAX {
            return;
        }
        self.routes.entry(topic.to_owned()).or_insert(brokers);
    }

    /// The groups that were missed, sorted by name. There are none if no name server keeps a roster.
    pub async fn gaps(mut self, client: &Client) -> Vec<Gap> {
        let roster = self.read_roster(client).await;
        if !roster.is_kept {
            return Vec::new();
        }

        if self.listed.is_none()
            && let Ok(cluster) = client.admin().cluster_info().await
        {
            self.listed = Some(cluster.broker_addr_table.into_keys().collect());
        }
        self.gaps_in(&roster)
    }

    /// One clause about the needed groups that have been down so long that their alarm has ended.
    ///
    /// These groups are not [gaps](Coverage::gaps), and must not change an exit status. Their data may still exist, so
    /// an export or an empty search mentions them.
    pub async fn long_outages(&self, client: &Client) -> Option<String> {
        let roster = self.read_roster(client).await;
        let mut groups = Vec::from_iter(roster.groups.values());
        groups.retain(|group| self.needs(group) && group.has_alarm_ended(roster.now_ms));
        if groups.is_empty() {
            return None;
        }

        let mut clauses = Vec::new();
        for group in groups.iter().take(LONG_OUTAGES_MAX) {
            clauses.push(group.describe(roster.now_ms));
        }
        if groups.len() > LONG_OUTAGES_MAX {
            clauses.push(format!("and `raptormq retire --list` shows {} more", groups.len() - LONG_OUTAGES_MAX));
        }
        Some(clauses.join(", "))
    }

    async fn read_roster(&self, client: &Client) -> Roster {
        let topics = match self.routes.keys().next() {
            None if !self.needs_all_brokers => return Roster::default(),
            None => Topics::None,
            Some(topic) if self.routes.len() == 1 => Topics::One(topic),
            Some(_) => Topics::OfUnavailableGroups,
        };
        roster::read(client, topics).await
    }

    fn gaps_in(&self, roster: &Roster) -> Vec<Gap> {
        let mut gaps = Vec::new();
        for group in roster.groups.values() {
            if self.needs(group)
                && !group.has_alarm_ended(roster.now_ms)
                && let Some(cause) = self.cause(group)
            {
                gaps.push(Gap::new(group, cause, roster.now_ms));
            }
        }
        gaps
    }

    fn needs(&self, group: &Group) -> bool {
        if self.needs_all_brokers && (self.clusters.is_empty() || self.clusters.contains(&group.cluster)) {
            return true;
        }

        // After a request about several topics, the roster does not list the topics of a group that has a master.
        let has_unknown_topics = self.routes.len() > 1 && group.master().is_some();
        has_unknown_topics || self.routes.keys().any(|topic| group.may_hold(topic))
    }

    fn cause(&self, group: &Group) -> Option<Cause> {
        if matches!(group.state(), GroupState::Down { .. }) {
            return Some(Cause::Down);
        }
        if self.listed.as_ref().is_some_and(|listed| !listed.contains(&group.name)) {
            return Some(Cause::Unlisted);
        }
        if self.routes.iter().any(|(topic, brokers)| group.topics.contains(topic) && !brokers.contains(&group.name)) {
            return Some(Cause::Unrouted);
        }
        if group.master().is_none() { Some(Cause::NoMaster) } else { None }
    }
}

impl Gap {
    fn new(group: &Group, cause: Cause, now_ms: i64) -> Gap {
        let broker = group.name.clone();
        let description = match cause {
            Cause::Down | Cause::NoMaster => group.describe(now_ms),
            Cause::Unlisted => format!("{broker} is not registered with the name server that was used"),
            Cause::Unrouted => format!("{broker} was not in the topic's route"),
        };
        let latest = group.members.iter().max_by_key(|member| member.registered_ms);
        let address = latest.map(|member| member.address.clone()).unwrap_or_default();
        Gap { broker, cluster: group.cluster.clone(), address, cause, description }
    }

    pub(crate) fn into_failure(self) -> BrokerFailure {
        let mut error = Error::new(ErrorKind::Unreachable, self.description).with_broker(&self.address);
        if self.cause == Cause::Down {
            error = error.with_advice(START_OR_FORGET);
        }
        BrokerFailure { broker: self.broker, error }
    }
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.description)
    }
}

#[cfg(test)]
mod tests {
    use super::super::roster::{ALARM_MS, Member};
    use super::*;

    /// Compares with a roster whose only group is `b`, in the cluster `C` and with the topic `T`.
    fn cause(coverage: &Coverage, member: &Member, now_ms: i64) -> Option<Cause> {
        let group = Group {
            name: "b".to_owned(),
            cluster: "C".to_owned(),
            members: vec![member.clone()],
            topics: ["T".to_owned()].into(),
            ..Group::default()
        };
        let roster = Roster { now_ms, groups: [("b".to_owned(), group)].into(), ..Roster::default() };
        coverage.gaps_in(&roster).first().map(|gap| gap.cause)
    }

    #[test]
    fn a_stopped_group_is_missed_in_its_cluster_and_topics_until_its_alarm_ends() {
        let stopped = Member { down_since_ms: Some(0), ..Member::default() };
        let all = Coverage { needs_all_brokers: true, ..Coverage::default() };
        assert_eq!(cause(&all, &stopped, ALARM_MS), Some(Cause::Down));
        assert_eq!(cause(&all, &stopped, ALARM_MS + 1), None);
        assert_eq!(cause(&Coverage { clusters: vec!["Other".to_owned()], ..all }, &stopped, 0), None);
        assert_eq!(cause(&Coverage::of_topic("T", BTreeSet::new()), &stopped, 0), Some(Cause::Down));
        assert_eq!(cause(&Coverage::of_topic("Other", BTreeSet::new()), &stopped, 0), None);
    }

    #[test]
    fn a_running_group_is_missed_if_a_lookup_lacked_it_or_its_master() {
        let master = Member::default();
        let routed = Coverage::of_topic("T", ["b".to_owned()].into());
        assert_eq!(cause(&routed, &master, 0), None);
        assert_eq!(cause(&routed, &Member { broker_id: 1, ..Member::default() }, 0), Some(Cause::NoMaster));

        let unrouted = Coverage::of_topic("T", BTreeSet::new());
        assert_eq!(cause(&unrouted, &master, 0), Some(Cause::Unrouted));
        assert_eq!(cause(&Coverage { listed: Some(BTreeSet::new()), ..unrouted }, &master, 0), Some(Cause::Unlisted));
    }
}
