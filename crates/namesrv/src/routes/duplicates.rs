//! Two masters with one broker name. The first stays registered while it is alive, because its messages would otherwise
//! be unreachable. A group with another id never replaces it. The [rules](route::decide) are shared with the simulation.
//!
//! A master that restarted on another machine looks like a second one until its old connection closes. So the
//! registered master is probed on its connection, and is replaced if it does not respond.

use std::collections::HashSet;

use raptormq_config::NamesrvConfig;
use raptormq_leadership::route::{self, Applicant, Decision, Holder, Place, Route};

use super::registration::HEARTBEAT_TIMEOUT_MS;
use super::{BrokerKey, ConnectionId, LiveBroker, MASTER_ID, RegisterError, Registration, Routes};

/// How long a master has to respond to a probe: the default of `brokerNotActiveTimeoutMillis`.
const PROBE_TIMEOUT_MS: i64 = 10_000;

/// Maximum number of rejected masters listed in one response.
const LISTED_MAX: usize = 16;

/// A master whose registration was rejected.
#[derive(Debug)]
pub(super) struct Duplicate {
    broker_name: String,
    /// The master that is registered.
    master_addr: String,
    pub(super) connection: ConnectionId,
    /// When this entry expires, unless the broker tries again.
    pub(super) expires_ms: i64,
}

impl Duplicate {
    fn describe(&self, key: &BrokerKey) -> String {
        let Duplicate { broker_name, master_addr, .. } = self;
        format!(
            "{broker_name} has two masters: {master_addr} is registered, and {} is rejected while it is alive; give one \
             of them another brokerName, or brokerRole=SLAVE and a brokerId above 0",
            key.addr
        )
    }
}

impl Routes {
    /// Whether a broker may have the place for which it registers.
    pub(super) fn decide(&self, key: &BrokerKey, registration: &Registration<'_>) -> Decision {
        let Registration { header, group_id, topics, connection, .. } = registration;
        let group = self.groups.get(header.broker_name);
        let is_in_group = group.is_some_and(|group| group.broker_addrs.values().any(|addr| *addr == key.addr));

        let applicant = Applicant {
            is_master: header.broker_id == MASTER_ID,
            group_id: *group_id,
            epoch: topics.data_version.state_version,
            is_listed: is_in_group && self.live.get(key).is_some_and(|live| live.connection == *connection),
        };
        let route = Route {
            place: self.place(registration),
            owner: self.owners.get(header.broker_name).copied(),
            member_ids: self.other_slaves(registration).filter_map(|(_, live)| live.group_id).collect(),
        };
        route::decide(&route, applicant)
    }

    fn place(&self, registration: &Registration<'_>) -> Place {
        let Registration { header, connection, now_ms, .. } = registration;
        let Some((_, holder)) = self.holder(header) else {
            let listed =
                self.groups.get(header.broker_name).and_then(|group| group.broker_addrs.get(&header.broker_id));
            return if listed.is_some_and(|addr| addr == header.broker_addr) { Place::Own } else { Place::Vacant };
        };

        // A broker may change its address without reconnecting.
        let epoch = holder.data_version.state_version;
        if holder.connection == *connection && epoch <= registration.topics.data_version.state_version {
            return Place::Own;
        }

        let is_silent = holder.probed_ms.is_some_and(|probed_ms| now_ms.saturating_sub(probed_ms) >= PROBE_TIMEOUT_MS);
        Place::Taken(Holder { group_id: holder.group_id, epoch, is_silent })
    }

    /// The listed slaves and standbys with the applicant's broker name, in any cluster.
    fn other_slaves(&self, registration: &Registration<'_>) -> impl Iterator<Item = (&str, &LiveBroker)> {
        let header = &registration.header;
        let listed = self.groups.get(header.broker_name).into_iter().flat_map(|group| &group.broker_addrs);
        let slaves = listed.filter(|(id, addr)| **id != MASTER_ID && *addr != header.broker_addr);

        slaves.filter_map(|(_, addr)| {
            let live = self.clusters.keys().find_map(|cluster| self.live.get(&BrokerKey::new(cluster, addr)))?;
            Some((addr.as_str(), live))
        })
    }

    /// Turns a rejection into an error, and records a master whose group already has one.
    pub(super) fn check_decision(
        &mut self,
        decision: Decision,
        key: &BrokerKey,
        registration: &Registration<'_>,
        config: &NamesrvConfig,
    ) -> Result<(), RegisterError> {
        let before = self.duplicates.remove(key);
        if decision == Decision::Accept {
            return Ok(());
        }

        let header = &registration.header;
        let master_addr = match self.holder(header) {
            Some((addr, _)) if header.broker_id == MASTER_ID => addr.to_owned(),
            holder => {
                let owner = self.owners.get(header.broker_name).copied();
                let member =
                    holder.or_else(|| self.other_slaves(registration).find(|(_, live)| live.group_id == owner));
                let addr = member.map(|(addr, _)| addr.to_owned()).unwrap_or_default();
                return Err(RegisterError::OtherGroup { broker_name: header.broker_name.to_owned(), addr });
            }
        };

        let duplicate = Duplicate {
            broker_name: registration.header.broker_name.to_owned(),
            master_addr: master_addr.clone(),
            connection: registration.connection,
            expires_ms: registration.now_ms.saturating_add(HEARTBEAT_TIMEOUT_MS),
        };
        let description = duplicate.describe(key);
        if self.duplicates.len() < config.brokers_max as usize {
            self.duplicates.insert(key.clone(), duplicate);
        }
        let is_repeated = before.is_some_and(|before| before.master_addr == master_addr);
        Err(RegisterError::SecondMaster { description, master_addr, is_repeated })
    }

    /// Returns the masters to probe now: those that have a rival and no probe in flight. A response counts as a
    /// [`heartbeat`](Routes::heartbeat).
    pub(crate) fn begin_probes(&mut self, now_ms: i64) -> Vec<(BrokerKey, ConnectionId)> {
        let wanted: HashSet<&str> = self.duplicates.values().map(|duplicate| &*duplicate.master_addr).collect();
        let mut probes = Vec::new();
        for (key, live) in &mut self.live {
            if live.probed_ms.is_none() && wanted.contains(&*key.addr) {
                live.probed_ms = Some(now_ms);
                probes.push((key.clone(), live.connection));
            }
        }
        probes
    }

    /// Describes each master that was rejected because of one that is still registered.
    pub(crate) fn duplicate_masters(&self) -> Vec<String> {
        let current = self.duplicates.iter().filter(|(_, duplicate)| {
            let group = self.groups.get(&duplicate.broker_name);
            group.and_then(|group| group.broker_addrs.get(&MASTER_ID)) == Some(&duplicate.master_addr)
        });
        current.take(LISTED_MAX).map(|(key, duplicate)| duplicate.describe(key)).collect()
    }
}

#[cfg(test)]
mod tests {
    use raptormq_leadership::identity::GroupId;

    use super::super::testing::{broker, config, one_master, perm, topics};
    use super::*;

    fn second(now_ms: i64) -> Registration<'static> {
        Registration { topics: topics(&["A", "X"], 1), connection: 2, now_ms, ..broker("a", 0, "second:0") }
    }

    fn master(routes: &Routes) -> &str {
        &routes.groups["a"].broker_addrs[&MASTER_ID]
    }

    #[test]
    fn a_second_master_of_any_cluster_is_rejected_until_the_first_leaves() {
        for cluster_name in ["C", "other"] {
            let mut routes = one_master();
            let mut registration = second(0);
            registration.header.cluster_name = cluster_name;
            let error = routes.register(registration, &config()).unwrap_err().to_string();
            assert!(error.contains("a:0 is registered, and second:0 is rejected"), "{error}");
            assert_eq!((master(&routes), perm(&routes, "X", "a"), routes.duplicate_masters().len()), ("a:0", -1, 1));
            routes.connection_closed(1, 0, &config());
            routes.register(second(0), &config()).unwrap();
            assert_eq!((master(&routes), routes.duplicate_masters().len()), ("second:0", 0));
        }
    }

    #[test]
    fn a_rejected_master_is_forgotten_when_it_disconnects_or_expires() {
        let mut routes = one_master();
        routes.register(second(0), &config()).unwrap_err();
        routes.connection_closed(2, 0, &config());
        assert!(routes.duplicates.is_empty());
        routes.register(second(0), &config()).unwrap_err();
        routes.expire(HEARTBEAT_TIMEOUT_MS + 1, &config());
        assert!(routes.duplicates.is_empty());
    }

    #[test]
    fn a_changed_address_a_higher_epoch_and_an_elected_slave_pass() {
        let mut of_higher_epoch = second(0);
        of_higher_epoch.topics.data_version.state_version = 1;
        let elected = Registration { connection: 3, ..second(0) };
        for registration in [Registration { connection: 1, ..second(0) }, of_higher_epoch, elected] {
            let mut routes = one_master();
            routes.register(Registration { connection: 3, ..broker("a", 1, "second:0") }, &config()).unwrap();
            routes.register(second(0), &config()).expect_err("the slave was restarted with a master's role");
            assert_eq!(routes.register(registration, &config()).unwrap().replaced.as_deref(), Some("a:0"));
            assert_eq!(master(&routes), "second:0");
        }
    }

    #[test]
    fn another_group_gets_the_route_only_when_all_of_its_owners_brokers_have_left() {
        let mut routes = Routes::default();
        let ours = Some(GroupId(1));
        routes.register(Registration { group_id: ours, ..broker("a", 0, "a:0") }, &config()).unwrap();
        routes.register(Registration { group_id: ours, connection: 3, ..broker("a", 1, "a:1") }, &config()).unwrap();

        let unrelated = |broker_id| {
            let mut registration = Registration { group_id: Some(GroupId(2)), ..second(0) };
            registration.header.broker_id = broker_id;
            registration.topics.data_version.state_version = 5;
            registration
        };
        for broker_id in [MASTER_ID, 1] {
            routes.register(unrelated(broker_id), &config()).unwrap_err();
        }

        routes.connection_closed(1, 0, &config());
        let error = routes.register(unrelated(MASTER_ID), &config()).unwrap_err().to_string();
        assert!(error.contains("another group, whose broker a:1 is registered"), "{error}");

        routes.connection_closed(3, 0, &config());
        assert!(routes.owners.is_empty());
        routes.register(unrelated(MASTER_ID), &config()).unwrap();
    }

    #[test]
    fn a_master_stays_registered_while_it_responds_to_probes() {
        let mut routes = one_master();
        assert_eq!(routes.begin_probes(0), []);
        routes.register(second(0), &config()).unwrap_err();
        assert_eq!(routes.begin_probes(0), [(BrokerKey::new("C", "a:0"), 1)]);
        routes.heartbeat("C", "a:0", 1);
        routes.register(second(20_000), &config()).unwrap_err();
        assert_eq!((routes.begin_probes(20_000).len(), routes.begin_probes(25_000).len()), (1, 0));
        routes.register(second(29_999), &config()).unwrap_err();
        routes.register(second(30_000), &config()).unwrap();
        routes.connection_closed(1, 0, &config());
        assert_eq!(master(&routes), "second:0");
    }
}
