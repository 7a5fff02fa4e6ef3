//! The roster of running and stopped brokers. Registrations and removals update it together with the routes.

use std::collections::{BTreeMap, BTreeSet};

use raptormq_config::NamesrvConfig;
use raptormq_protocol::body::PERM_WRITE;
use raptormq_protocol::names::is_system_topic;
use raptormq_protocol::roster::{Forgotten, Group, Member, PEER_IDENTITY, Roster, STORE_IDENTITY_PREFIX};
use raptormq_protocol::route::QueueData;

use super::by_topic::ByTopic;
use super::{Departure, MASTER_ID, Registration, Routes};

/// How many records of forgotten brokers are kept. The oldest record goes first.
const FORGOTTEN_MAX: usize = 1024;
/// The quotes and the comma around a topic's name in JSON.
pub(super) const TOPIC_SYNTAX_BYTES: usize = 3;

/// What the name server knows about brokers beyond their current routes.
#[derive(Debug, Default)]
pub(super) struct RosterTables {
    /// By broker name, with at most `brokersMax` members in total. Topics and drains are filled in for each reader.
    pub(super) groups: BTreeMap<String, Group>,
    /// The last queues of the groups without a master; at most `topicsMax`. Only the topic names survive a restart.
    pub(super) topics: ByTopic<Option<QueueData>>,
    forgotten: Vec<Forgotten>,
    /// Counts the changes that must be saved. A periodic registration is not such a change.
    pub(super) revision: u64,
}

impl Routes {
    /// The roster without topics.
    pub(crate) fn roster(&self, now_ms: i64) -> Roster {
        let mut groups = self.roster.groups.clone();
        for group in groups.values_mut() {
            group.is_drained = self.is_drained(&group.name);
        }
        Roster { now_ms, is_kept: true, groups, forgotten: self.roster.forgotten.clone() }
    }

    pub(crate) fn is_in_roster(&self, name: &str) -> bool {
        self.roster.groups.contains_key(name)
    }

    /// Whether a group has, or had when its master left, a topic of applications that is not `is_registered`.
    pub(crate) fn has_other_topic(&self, cluster: &str, name: &str, is_registered: impl Fn(&str) -> bool) -> bool {
        // Some built-in topics are named after the cluster.
        if self.roster.groups.get(name).is_none_or(|group| group.cluster != cluster) {
            return false;
        }

        let mut topics = self.topics.topics_of(name).chain(self.roster.topics.topics_of(name));
        topics.any(|topic| !is_system_topic(topic) && !is_registered(topic))
    }

    pub(crate) fn roster_revision(&self) -> u64 {
        self.roster.revision
    }

    /// Lists `topic` for each group of `roster` that has it.
    pub(crate) fn list_topic(&self, roster: &mut Roster, topic: &str) {
        for (name, group) in &mut roster.groups {
            if self.topics.contains(topic, name) || self.roster.topics.contains(topic, name) {
                group.topics.insert(topic.to_owned());
            }
        }
    }

    /// Lists the topics of the groups without a master, up to `bytes_max`.
    pub(crate) fn list_unavailable_topics(&self, roster: &mut Roster, bytes_max: usize) {
        if !list_topics(&self.roster.topics, roster, bytes_max) {
            for group in roster.groups.values_mut() {
                group.has_unlisted_topics |= group.master().is_none();
            }
        }
    }

    /// Lists the topics of the registered groups, up to `bytes_max`.
    pub(crate) fn list_routed_topics(&self, roster: &mut Roster, bytes_max: usize) {
        if !list_topics(&self.topics, roster, bytes_max) {
            for group in roster.groups.values_mut() {
                group.has_unlisted_topics |= self.groups.contains_key(&group.name);
            }
        }
    }

    /// The queues of `topic` in each group whose master this process has seen leave, and when that master left.
    pub(crate) fn masterless(&self, topic: &str) -> Vec<(QueueData, i64)> {
        let mut masterless = Vec::new();
        for (name, queues) in self.roster.topics.get(topic).into_iter().flatten() {
            let Some(mut queues) = queues.clone() else { continue };
            if self.shows_master(name) {
                continue;
            }
            let Some(since_ms) = self.roster.groups.get(name).and_then(|group| group.no_master_since_ms) else {
                continue;
            };
            if self.is_drained(name) {
                queues.perm &= !PERM_WRITE;
            }
            masterless.push((queues, since_ms));
        }
        masterless
    }

    /// The groups with `topic` that were running when this name server stopped, and have registered no master since.
    pub(crate) fn awaited_groups(&self, topic: &str) -> Vec<&str> {
        let mut names = Vec::new();
        for (name, group) in &self.roster.groups {
            let was_running = group.members.iter().any(|member| member.is_presumed_down);
            if was_running && !self.shows_master(name) && self.roster.topics.contains(topic, name) {
                names.push(name.as_str());
            }
        }
        names
    }

    /// Takes over a saved roster. The members that were running count as down until they register.
    pub(crate) fn restore_roster(&mut self, saved: Roster, now_ms: i64) {
        self.roster.forgotten = saved.forgotten;
        for (name, mut group) in saved.groups {
            for member in group.members.iter_mut().filter(|member| member.is_running()) {
                member.down_since_ms = Some(now_ms);
                member.is_presumed_down = true;
            }
            group.note_master(now_ms);
            for topic in std::mem::take(&mut group.topics) {
                self.roster.topics.insert(&topic, &name, None);
            }
            self.roster.groups.insert(name, group);
        }
    }

    /// Forgets the stopped member that had `address`, or with `None` all stopped members of the group.
    pub(crate) fn forget(&mut self, name: &str, address: Option<&str>, now_ms: i64) {
        let mut running = Vec::new();
        let mut stopped = Vec::new();
        for member in self.roster.groups.get(name).into_iter().flat_map(|group| &group.members) {
            if address.is_some_and(|address| address != member.address) {
                continue;
            }
            if member.is_running() {
                running.push(member.address.clone());
            } else {
                stopped.push(member.address.clone());
            }
        }

        // A record must not select a running member, because readers would ignore that member once it stops.
        if running.is_empty() {
            self.roster.record_forgotten(name, address, now_ms);
        }
        for address in stopped {
            self.roster.remove_stopped(name, &address);
            if !running.is_empty() && !running.contains(&address) {
                self.roster.record_forgotten(name, Some(&address), now_ms);
            }
        }
    }

    /// Records an accepted registration, before it changes the routes. Returns the member's previous address.
    pub(super) fn enroll(&mut self, registration: &Registration<'_>, config: &NamesrvConfig) -> Option<String> {
        let Registration { header, now_ms, .. } = registration;
        let name = header.broker_name;
        let member = Member {
            identity: registration.identity.map(str::to_owned),
            address: header.broker_addr.to_owned(),
            broker_id: header.broker_id,
            registered_ms: *now_ms,
            down_since_ms: None,
            is_presumed_down: false,
        };
        self.roster.forget_former_name(name, &member);

        let known_version = self.data_version(header.cluster_name, header.broker_addr);
        let has_new_topics = known_version != Some(registration.topics.data_version) || registration.is_partial;

        let group = self.roster.groups.entry(name.to_owned()).or_default();
        name.clone_into(&mut group.name);
        header.cluster_name.clone_into(&mut group.cluster);
        let had_master = group.master().is_some();
        let is_repeated =
            group.members.iter().any(|known| Member { registered_ms: *now_ms, ..known.clone() } == member);
        let previous = replace_member(group, member);
        drop_former_addresses(group);
        drop_former_peer(group);
        group.note_master(*now_ms);

        if !had_master && header.broker_id == MASTER_ID {
            group.has_unlisted_topics = false;
            self.roster.topics.retain(|_, holder, _| holder != name);
        } else if had_master && group.master().is_none() {
            self.remember_topics(name, config);
        }
        if previous.is_none() {
            self.roster.limit_members(config.brokers_max as usize);
        }
        if has_new_topics || !is_repeated {
            self.roster.revision += 1;
        }
        previous.map(|previous| previous.address)
    }

    /// Records that a broker is down, before its queues leave the routes.
    pub(super) fn note_departure(&mut self, departure: &Departure, now_ms: i64, config: &NamesrvConfig) {
        let Departure { key, broker_name } = departure;
        let Some(group) = self.roster.groups.get_mut(broker_name) else { return };
        let member = group.members.iter_mut().find(|member| member.is_running() && member.address == key.addr);
        let Some(member) = member else { return };

        member.down_since_ms = Some(now_ms);
        let was_master = member.broker_id == MASTER_ID;
        drop_former_addresses(group);
        drop_former_peer(group);
        group.note_master(now_ms);

        if was_master || !group.members.iter().any(Member::is_running) {
            self.remember_topics(broker_name, config);
        }
        self.roster.revision += 1;
    }

    /// Copies a group's queues from the routes. What its master had registered takes precedence over a slave's queues.
    fn remember_topics(&mut self, name: &str, config: &NamesrvConfig) {
        let Some(group) = self.roster.groups.get_mut(name) else { return };
        for (topic, holders) in self.topics.iter() {
            let Some(queues) = holders.get(name) else { continue };
            if self.roster.topics.contains(topic, name) {
                continue;
            }
            if !self.roster.topics.has_capacity(1, config.topics_max) {
                group.has_unlisted_topics = true;
                return;
            }
            self.roster.topics.insert(topic, name, Some(queues.clone()));
        }
    }
}

impl RosterTables {
    /// Removes a deleted topic from the groups of one cluster, or with `None` from all groups.
    pub(super) fn delete_topic(&mut self, topic: &str, cluster: Option<&str>) {
        self.topics.remove(topic, |name| {
            cluster.is_none_or(|cluster| self.groups.get(name).is_some_and(|group| group.cluster == cluster))
        });
        self.revision += 1;
    }

    /// Forgets the stopped member that had this member's store and address under another broker name. The store alone
    /// proves nothing, because disks that were cloned from one image share an identity.
    fn forget_former_name(&mut self, name: &str, member: &Member) {
        let has_store = member.identity.as_ref().is_some_and(|identity| identity.starts_with(STORE_IDENTITY_PREFIX));
        if !has_store {
            return;
        }

        let is_former = |known: &Member| {
            !known.is_running() && known.address == member.address && known.identity == member.identity
        };
        let former = self.groups.values().find(|group| group.name != name && group.members.iter().any(is_former));
        let Some(former_name) = former.map(|group| group.name.clone()) else { return };

        self.remove_stopped(&former_name, &member.address);
        self.record_forgotten(&former_name, Some(&member.address), member.registered_ms);
    }

    fn record_forgotten(&mut self, name: &str, address: Option<&str>, at_ms: i64) {
        self.forgotten.retain(|record| record.group != name || record.address.as_deref() != address);
        if self.forgotten.len() >= FORGOTTEN_MAX {
            self.forgotten.remove(0);
        }
        self.forgotten.push(Forgotten { group: name.to_owned(), address: address.map(str::to_owned), at_ms });
        self.revision += 1;
    }

    fn remove_stopped(&mut self, name: &str, address: &str) {
        let Some(group) = self.groups.get_mut(name) else { return };
        group.members.retain(|member| member.is_running() || member.address != address);
        if group.members.is_empty() {
            self.groups.remove(name);
            self.topics.retain(|_, holder, _| holder != name);
        }
        self.revision += 1;
    }

    /// Drops the members that have been down longest, so that a full roster never rejects a registration.
    fn limit_members(&mut self, members_max: usize) {
        let member_count: usize = self.groups.values().map(|group| group.members.len()).sum();
        if member_count <= members_max {
            return;
        }

        let mut stopped = Vec::new();
        for (name, group) in &self.groups {
            for member in &group.members {
                if let Some(since_ms) = member.down_since_ms {
                    stopped.push((since_ms, name.clone(), member.address.clone()));
                }
            }
        }
        stopped.sort();
        for (_, broker, addr) in stopped.into_iter().take(member_count - members_max) {
            tracing::warn!(broker, addr, "the roster has reached brokersMax; dropped the broker that was down longest");
            self.remove_stopped(&broker, &addr);
        }
    }
}

/// Puts a member that has just registered into its group, and returns its previous entry.
fn replace_member(group: &mut Group, member: Member) -> Option<Member> {
    // As in the routes, a broker id and an address each belong to one running member.
    for known in group.members.iter_mut().filter(|known| known.is_running()) {
        if known.broker_id == member.broker_id || known.address == member.address {
            known.down_since_ms = Some(member.registered_ms);
        }
    }

    let Some(position) = group.position_of(&member) else {
        group.members.push(member);
        return None;
    };
    Some(std::mem::replace(&mut group.members[position], member))
}

/// Removes the stopped entries of running members. A member has two entries if it registers from a new address before
/// its old connection times out.
fn drop_former_addresses(group: &mut Group) {
    let running = group.members.iter().filter(|member| member.is_running());
    let identities: BTreeSet<_> = running.map(|member| member.identity.clone()).collect();
    group
        .members
        .retain(|member| member.is_running() || member.identity.is_none() || !identities.contains(&member.identity));
}

/// Removes the other side's master once it has left, so that only its own name servers report it as stopped.
fn drop_former_peer(group: &mut Group) {
    let is_former_peer = |member: &Member| !member.is_running() && member.identity.as_deref() == Some(PEER_IDENTITY);
    if !group.members.iter().all(is_former_peer) {
        group.members.retain(|member| !is_former_peer(member));
    }
}

/// Adds the topics of `table` to their groups. Returns whether all of them fit into `bytes_max`.
fn list_topics<T>(table: &ByTopic<T>, roster: &mut Roster, bytes_max: usize) -> bool {
    let mut bytes = 0;
    for (topic, holders) in table.iter() {
        bytes += (topic.len() + TOPIC_SYNTAX_BYTES) * holders.len();
        if bytes > bytes_max {
            return false;
        }
        for name in holders.keys() {
            if let Some(group) = roster.groups.get_mut(name) {
                group.topics.insert(topic.clone());
            }
        }
    }
    true
}

#[cfg(test)]
mod tests;
