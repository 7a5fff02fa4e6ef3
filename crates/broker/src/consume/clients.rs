//! The connected clients: the members of producer and consumer groups by connection, and the groups' subscriptions.
//!
//! Every pull looks up its group here, so that lookup takes only the group's own lock. A member is removed when its
//! connection closes, or after two minutes without a heartbeat.
//! Java: `client/ConsumerManager.java`, `client/ConsumerGroupInfo.java`, `client/ProducerManager.java`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use arc_swap::ArcSwap;
use parking_lot::{Mutex, RwLock};
use raptormq_auth::{Authority, Principal, Want};
use raptormq_protocol::body::ClientOrigin;
use raptormq_protocol::collections::{CollectTree, DynSort};
use raptormq_protocol::command::{Language, Version};
use raptormq_protocol::heartbeat::{ConsumeFromWhere, ConsumeType, ConsumerData, MessageModel, SubscriptionData};
use raptormq_remoting::Connection;

use super::disagreements::Tracker;
use super::filter::Subscription;
use super::profile::{Profile, Profiles, SharedProfile};
use crate::base::budget::{Budget, Exhausted, Reservation};

/// Maximum number of groups that one connection may join.
pub(crate) const GROUPS_PER_CONNECTION_MAX: usize = 4096;
/// Maximum number of topics that a group may subscribe to.
const SUBSCRIPTIONS_MAX: usize = 65_536;

/// The memory overhead of a member, a group and a subscription, excluding their strings.
const MEMBER_BYTES: usize = 256;
const GROUP_BYTES: usize = 1024;
const SUBSCRIPTION_BYTES: usize = 512;
/// The memory overhead of a tag, excluding its string.
const TAG_BYTES: usize = 96;

/// Identifies a member: by its connection, and on a proxy's connection also by its client id.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MemberKey {
    connection_id: u64,
    proxied_id: Option<Arc<str>>,
}

impl MemberKey {
    pub(crate) fn new(connection_id: u64, proxied_id: Option<&str>) -> MemberKey {
        MemberKey { connection_id, proxied_id: proxied_id.map(Arc::from) }
    }
}

/// One client of a group.
#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) client_id: Box<str>,
    pub(crate) connection: Connection,
    /// Displayed by tools. Behind a proxy it is the address that the proxy reports.
    pub(crate) address: SocketAddr,
    pub(crate) language: Language,
    pub(crate) version: Version,
    /// `None` for a client that is connected directly.
    origin: Option<Box<ClientOrigin>>,
    /// The time of the last heartbeat.
    last_update_ms: AtomicI64,
    /// Who signed a producer's last heartbeat, if its permissions are checked.
    restricted: Mutex<Option<Box<Principal>>>,
    /// What a consumer last reported about itself.
    profile: Mutex<Option<Arc<SharedProfile>>>,
    _reservation: Reservation,
}

/// A subscription without its version.
fn filter_of(data: &SubscriptionData) -> [&str; 3] {
    [data.topic.as_str(), data.expression_type.as_str(), data.sub_string.as_str()]
}

impl Member {
    /// Whether this consumer subscribes to the topic, or its topics are unknown, as with manually assigned queues.
    pub(crate) fn may_read(&self, topic: &str) -> bool {
        let Some(shared) = self.profile() else { return true };
        shared.profile.filters.is_empty() || shared.profile.filters.contains_key(topic)
    }

    /// `None` before the consumer's first heartbeat with subscriptions, or if the budget was exhausted.
    pub(super) fn profile(&self) -> Option<Arc<SharedProfile>> {
        self.profile.lock().clone()
    }

    pub(crate) fn is_proxied(&self) -> bool {
        self.origin.is_some()
    }

    /// The time of its last heartbeat.
    pub(crate) fn last_update_ms(&self) -> i64 {
        self.last_update_ms.load(Ordering::Relaxed)
    }

    /// Whether its proxy responds to transaction checks.
    pub(crate) fn confirms_checks(&self) -> bool {
        self.origin.as_ref().is_some_and(|origin| origin.confirms_checks)
    }

    /// Whether this producer may send to the topic now. Anybody may join a producer group.
    pub(crate) fn may_publish(&self, authority: &Authority, topic: &str) -> bool {
        let may = |principal: &Principal| authority.renew(principal)?.may(Want::publish(topic));
        self.restricted.lock().as_deref().is_none_or(|principal| may(principal).is_ok())
    }
}

/// The sender of a heartbeat.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Caller<'a> {
    pub(crate) client_id: &'a str,
    pub(crate) key: &'a MemberKey,
    pub(crate) connection: &'a Connection,
    pub(crate) address: SocketAddr,
    pub(crate) language: Language,
    pub(crate) version: Version,
    pub(crate) origin: Option<&'a ClientOrigin>,
    pub(crate) now_ms: i64,
    /// The fingerprint of its subscriptions; 0 from clients that do not send one.
    pub(crate) fingerprint: i32,
    /// A producer's user or account, if its permissions are checked.
    pub(crate) restricted: Option<&'a Principal>,
}

impl Caller<'_> {
    fn member(&self, reservation: Reservation) -> Arc<Member> {
        Arc::new(Member {
            client_id: self.client_id.into(),
            connection: self.connection.clone(),
            address: self.address,
            language: self.language,
            version: self.version,
            origin: self.origin.cloned().map(Box::new),
            last_update_ms: AtomicI64::new(self.now_ms),
            restricted: Mutex::new(self.restricted.cloned().map(Box::new)),
            profile: Mutex::default(),
            _reservation: reservation,
        })
    }
}

/// Members of a group.
#[derive(Debug, Default)]
struct Members(RwLock<BTreeMap<MemberKey, Arc<Member>>>);

impl Members {
    /// Records a heartbeat. Returns `true` if the member is new, or its client id or origin has changed. A new member
    /// reserves `own_bytes` plus the size of those two.
    fn touch(&self, caller: &Caller<'_>, own_bytes: usize, budget: &Budget) -> Result<bool, Exhausted> {
        if let Some(member) = self.0.read().get(caller.key)
            && *member.client_id == *caller.client_id
            && member.origin.as_deref() == caller.origin
        {
            member.last_update_ms.store(caller.now_ms, Ordering::Relaxed);
            *member.restricted.lock() = caller.restricted.cloned().map(Box::new);
            return Ok(false);
        }

        let origin_bytes = caller.origin.map_or(0, |origin| {
            size_of::<ClientOrigin>() + origin.proxy_id.len() + origin.sdk_language.len() + origin.sdk_version.len()
        });
        let reservation = budget.take(MEMBER_BYTES + own_bytes + caller.client_id.len() + origin_bytes)?;
        self.0.write().insert(caller.key.clone(), caller.member(reservation));
        Ok(true)
    }

    fn remove(&self, key: &MemberKey) -> Option<Arc<Member>> {
        self.0.write().remove(key)
    }

    fn all(&self) -> Vec<Arc<Member>> {
        self.0.read().values().cloned().collect()
    }

    /// One member for each client id. For a client that has reconnected, it is the most recently active connection.
    fn clients(&self) -> Vec<Arc<Member>> {
        let mut members = self.all();
        members.dyn_sort_by_cached_key(|member| Reverse((member.last_update_ms(), member.connection.id())));
        members.dyn_sort_by(|one, other| one.client_id.cmp(&other.client_id));
        members.dedup_by(|one, other| one.client_id == other.client_id);
        members.dyn_sort_by_key(|member| member.connection.id());
        members
    }

    fn is_empty(&self) -> bool {
        self.0.read().is_empty()
    }

    /// The members without a heartbeat since `before_ms`.
    fn expired(&self, before_ms: i64) -> Vec<(MemberKey, Connection)> {
        let members = self.0.read();
        let expired = members.iter().filter(|(_, member)| member.last_update_ms() < before_ms);
        expired.map(|(key, member)| (key.clone(), member.connection.clone())).collect()
    }
}

/// How a group consumes, as reported by its members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConsumeMode {
    pub(crate) consume_type: ConsumeType,
    pub(crate) message_model: MessageModel,
    pub(crate) consume_from_where: ConsumeFromWhere,
}

impl From<&ConsumerData> for ConsumeMode {
    fn from(data: &ConsumerData) -> ConsumeMode {
        ConsumeMode {
            consume_type: data.consume_type,
            message_model: data.message_model,
            consume_from_where: data.consume_from_where,
        }
    }
}

/// A consumer group that has members.
#[derive(Debug)]
pub(crate) struct ConsumerGroup {
    members: Members,
    profiles: Profiles,
    /// Grows whenever a member joins, leaves or changes its profile.
    revision: AtomicU64,
    pub(super) disagreements: Tracker,
    mode: RwLock<ConsumeMode>,
    /// The fingerprint of the last heartbeat of any member.
    fingerprint: Mutex<Option<i32>>,
    /// By topic. Replaced as a whole, because pulls read it constantly and it rarely changes.
    subscriptions: ArcSwap<HashMap<Box<str>, Arc<Subscription>>>,
    /// The memory reserved for the subscriptions. Locked while they change.
    subscriptions_reservation: Mutex<Option<Reservation>>,
    _reservation: Reservation,
}

impl ConsumerGroup {
    fn new(mode: ConsumeMode, reservation: Reservation) -> ConsumerGroup {
        ConsumerGroup {
            members: Members::default(),
            profiles: Profiles::default(),
            revision: AtomicU64::new(0),
            disagreements: Tracker::default(),
            mode: RwLock::new(mode),
            fingerprint: Mutex::default(),
            subscriptions: ArcSwap::default(),
            subscriptions_reservation: Mutex::default(),
            _reservation: reservation,
        }
    }

    pub(crate) fn mode(&self) -> ConsumeMode {
        *self.mode.read()
    }

    /// The members, each client once however many connections it has.
    pub(crate) fn clients(&self) -> Vec<Arc<Member>> {
        self.members.clients()
    }

    /// The members, by connection.
    pub(crate) fn members(&self) -> Vec<Arc<Member>> {
        self.members.all()
    }

    /// The members' connections, each once however many clients of a proxy it carries.
    pub(crate) fn connections(&self) -> Vec<Connection> {
        let members = self.members.0.read();
        let mut connections = Vec::new();
        let mut next = members.first_key_value();
        while let Some((_, member)) = next {
            connections.push(member.connection.clone());
            // The keys are sorted by connection, so this skips the other clients of a proxy.
            next = members.range(MemberKey::new(member.connection.id() + 1, None)..).next();
        }
        connections
    }

    /// The member on this connection.
    pub(crate) fn member_at(&self, connection: &Connection) -> Option<Arc<Member>> {
        self.members.0.read().get(&MemberKey::new(connection.id(), None)).cloned()
    }

    /// The group's subscription to the topic.
    pub(crate) fn subscription(&self, topic: &str) -> Option<Arc<Subscription>> {
        self.subscriptions.load().get(topic).cloned()
    }

    /// The subscriptions of the latest heartbeat.
    pub(crate) fn subscriptions(&self) -> Vec<Arc<Subscription>> {
        self.subscriptions.load().values().cloned().collect()
    }

    /// Whether any member subscribes to the topic.
    pub(crate) fn is_subscribed(&self, topic: &str) -> bool {
        self.subscription(topic).is_some() || self.has_member(&|profile| profile.filters.contains_key(topic))
    }

    /// The topics that any member subscribes to.
    pub(crate) fn topics(&self) -> BTreeSet<String> {
        let mut topics: BTreeSet<String> = self.subscriptions.load().keys().map(ToString::to_string).collect_tree();
        let profiles: Vec<_> = self.members().iter().filter_map(|member| member.profile()).collect();
        let mut seen = HashSet::new();
        for shared in &profiles {
            if seen.insert(Arc::as_ptr(shared)) {
                topics.extend(shared.profile.filters.keys().cloned());
            }
        }
        topics
    }

    /// Whether a member reads topics without subscribing to them, as with manually assigned queues.
    pub(crate) fn has_unknown_topics(&self) -> bool {
        self.subscriptions.load().is_empty() || self.has_member(&|profile| profile.filters.is_empty())
    }

    pub(super) fn revision(&self) -> u64 {
        self.revision.load(Ordering::Acquire)
    }

    fn has_member(&self, condition: &dyn Fn(&Profile) -> bool) -> bool {
        let members = self.members.0.read();
        members.values().filter_map(|member| member.profile()).any(|shared| condition(&shared.profile))
    }

    /// Records what the sender of a heartbeat subscribes to, and how it consumes. Returns the member's previous profile
    /// if that was different.
    fn set_profile(&self, data: &ConsumerData, caller: &Caller<'_>, budget: &Budget) -> Option<Arc<SharedProfile>> {
        let member = self.members.0.read().get(caller.key).cloned()?;
        let profile = Profile::new(data, caller.origin.is_some_and(|origin| origin.grpc));
        if member.profile().is_some_and(|shared| shared.profile == profile) {
            return None;
        }

        let shared = self.profiles.share(profile, budget);
        let previous = std::mem::replace(&mut *member.profile.lock(), shared);
        self.revision.fetch_add(1, Ordering::Release);
        previous
    }

    /// Raises a heartbeat's versions above those of the filters that no member has any more. Otherwise the filter of a
    /// member that started last, or whose clock was ahead, would outlive it and skip the others' messages.
    pub(crate) fn supersede_abandoned(&self, data: &mut ConsumerData) {
        for reported in &mut data.subscription_data_set {
            if let Some(known) = self.subscription(&reported.topic)
                && reported.sub_version < known.data.sub_version
                && filter_of(reported) != filter_of(&known.data)
                && self.is_abandoned(&known)
            {
                reported.sub_version = known.data.sub_version.saturating_add(1);
            }
        }
    }

    fn is_abandoned(&self, subscription: &Subscription) -> bool {
        !self.has_member(&|profile| profile.has(&subscription.data))
    }

    /// Replaces the subscriptions with a member's, keeping the newer version for each topic. Returns whether topics
    /// were added or removed. Nothing changes if the budget is exhausted.
    ///
    /// If the member had another filter in its `previous` profile, the group gets a new instance of its subscription, even
    /// with the same content. That makes suspended pulls start again.
    fn subscribe(
        &self,
        data: ConsumerData,
        previous: Option<&SharedProfile>,
        budget: &Budget,
        filter_changes: &AtomicU64,
    ) -> Result<bool, Exhausted> {
        let mut reservation = self.subscriptions_reservation.lock();
        let known = self.subscriptions.load_full();
        let mut next: HashMap<Box<str>, Arc<Subscription>> = HashMap::with_capacity(data.subscription_data_set.len());
        let mut has_new_instance = false;
        let mut topics_changed = false;
        let mut filters_changed = false;

        for reported in data.subscription_data_set.into_iter().take(SUBSCRIPTIONS_MAX) {
            let topic: Box<str> = reported.topic.as_str().into();
            let is_resubscribed = previous.is_some_and(|previous| previous.profile.has_other_filter(&reported));
            filters_changed |= is_resubscribed;
            match known.get(&topic) {
                Some(existing) if reported.sub_version <= existing.data.sub_version => {
                    if is_resubscribed {
                        has_new_instance = true;
                        next.insert(topic, Arc::new(Subscription::new(existing.data.clone())));
                    } else {
                        next.insert(topic, Arc::clone(existing));
                    }
                }
                existing => {
                    has_new_instance = true;
                    topics_changed |= existing.is_none();
                    filters_changed |= existing.is_some_and(|old| filter_of(&old.data) != filter_of(&reported));
                    next.insert(topic, Arc::new(Subscription::new(reported)));
                }
            }
        }
        topics_changed |= known.keys().any(|topic| !next.contains_key(topic));

        if has_new_instance || topics_changed {
            let bytes = next.values().map(|subscription| bytes_of(subscription)).sum();
            *reservation = Some(budget.take(bytes)?);
            self.subscriptions.store(Arc::new(next));
        }
        if filters_changed {
            filter_changes.fetch_add(1, Ordering::Release);
        }
        Ok(topics_changed)
    }
}

/// The estimated memory size of a subscription.
fn bytes_of(subscription: &Subscription) -> usize {
    let data = &subscription.data;
    let tags: usize = data.tags_set.iter().map(|tag| TAG_BYTES + tag.len()).sum();
    let codes = data.code_set.len() * TAG_BYTES;
    SUBSCRIPTION_BYTES + 2 * data.topic.len() + 2 * data.sub_string.len() + data.expression_type.len() + tags + codes
}

/// The changes that a heartbeat made to a consumer group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct HeartbeatChange {
    /// The member has just joined.
    pub(crate) is_new_member: bool,
    /// Topics were added or removed.
    pub(crate) topics_changed: bool,
    /// The group's previous heartbeat had another fingerprint or none, or no member has one of its filters.
    pub(crate) needs_subscriptions: bool,
}

impl HeartbeatChange {
    /// Whether the members must be notified.
    pub(crate) fn is_any(self) -> bool {
        self.is_new_member || self.topics_changed
    }
}

/// The groups that a member is in.
#[derive(Debug, Default)]
struct Memberships {
    producers: HashSet<Arc<str>>,
    consumers: HashSet<Arc<str>>,
}

fn is_at_group_limit(groups: &HashSet<Arc<str>>, group: &str) -> bool {
    groups.len() >= GROUPS_PER_CONNECTION_MAX && !groups.contains(group)
}

/// Records that a member has left a group, and removes it after its last one.
fn remove_membership(
    all: &mut BTreeMap<MemberKey, Memberships>,
    key: &MemberKey,
    leave: impl FnOnce(&mut Memberships) -> bool,
) {
    let Some(joined) = all.get_mut(key) else { return };
    let has_left = leave(joined);
    if has_left && joined.producers.is_empty() && joined.consumers.is_empty() {
        all.remove(key);
    }
}

/// All connected clients.
#[derive(Debug)]
pub(crate) struct Clients {
    budget: Budget,
    consumers: papaya::HashMap<Arc<str>, Arc<ConsumerGroup>>,
    producers: papaya::HashMap<Arc<str>, Arc<Members>>,
    /// Connections of producers by client id: replies go there.
    producer_ids: papaya::HashMap<Box<str>, Connection>,
    /// Also locked while members join and leave, so that no group is dropped while a client joins it.
    joined: Mutex<BTreeMap<MemberKey, Memberships>>,
    filter_changes: AtomicU64,
}

impl Clients {
    /// Creates an empty table that reserves its memory from `budget`.
    pub(crate) fn new(budget: Budget) -> Clients {
        Clients {
            budget,
            consumers: papaya::HashMap::default(),
            producers: papaya::HashMap::default(),
            producer_ids: papaya::HashMap::default(),
            joined: Mutex::default(),
            filter_changes: AtomicU64::new(0),
        }
    }

    /// How often any group or member has replaced a filter with another one.
    pub(crate) fn filter_changes(&self) -> u64 {
        self.filter_changes.load(Ordering::Acquire)
    }

    /// The group, if it has members.
    pub(crate) fn consumer_group(&self, group: &str) -> Option<Arc<ConsumerGroup>> {
        self.consumers.pin().get(group).cloned()
    }

    /// Groups whose members subscribe to the topic.
    pub(crate) fn groups_of(&self, topic: &str) -> Vec<String> {
        let pin = self.consumers.pin();
        let own = pin.iter().filter(|(_, group)| group.is_subscribed(topic));
        own.map(|(name, _)| name.to_string()).collect()
    }

    /// Every consumer group that has members.
    pub(crate) fn all_consumers(&self) -> Vec<(Arc<str>, Arc<ConsumerGroup>)> {
        self.consumers.pin().iter().map(|(name, group)| (Arc::clone(name), Arc::clone(group))).collect()
    }

    /// Every producer group with its members.
    pub(crate) fn all_producers(&self) -> Vec<(String, Vec<Arc<Member>>)> {
        self.producers.pin().iter().map(|(group, members)| (group.to_string(), members.all())).collect()
    }

    /// The origins of the clients behind proxies, by client id.
    pub(crate) fn origins(&self) -> BTreeMap<String, ClientOrigin> {
        let consumers = self.consumers.pin();
        let producers = self.producers.pin();
        let groups = consumers.values().map(|group| &group.members).chain(producers.values().map(Arc::as_ref));
        let mut members: Vec<_> = groups.flat_map(Members::all).filter(|member| member.origin.is_some()).collect();

        // For a client that has moved to another proxy, the last entry wins.
        members.dyn_sort_by_cached_key(|member| member.last_update_ms());
        let origin = |member: &Arc<Member>| Some((member.client_id.to_string(), member.origin.as_deref()?.clone()));
        members.iter().filter_map(origin).collect_tree()
    }

    /// The group's producers, each client once however many connections it has.
    pub(crate) fn producers(&self, group: &str) -> Vec<Arc<Member>> {
        self.producers.pin().get(group).map(|members| members.clients()).unwrap_or_default()
    }

    /// Whether any producer of the group meets the condition.
    pub(crate) fn has_producer(&self, group: &str, condition: &dyn Fn(&Member) -> bool) -> bool {
        self.producers.pin().get(group).is_some_and(|members| members.0.read().values().any(|member| condition(member)))
    }

    /// Whether the connection is known as a producer of the group.
    pub(crate) fn is_producer(&self, group: &str, key: &MemberKey) -> bool {
        self.joined.lock().get(key).is_some_and(|joined| joined.producers.contains(group))
    }

    /// The group's producers, by connection.
    pub(crate) fn producer_connections(&self, group: &str) -> Vec<Arc<Member>> {
        self.producers.pin().get(group).map(|members| members.all()).unwrap_or_default()
    }

    /// The connection of a producer by its client id.
    pub(crate) fn producer(&self, client_id: &str) -> Option<Connection> {
        self.producer_ids.pin().get(client_id).filter(|connection| !connection.is_closed()).cloned()
    }

    /// Registers a producer's heartbeat. Groups beyond the limit for a connection are ignored.
    pub(crate) fn produce(&self, group: &str, caller: &Caller<'_>) -> Result<(), Exhausted> {
        let mut joined = self.joined.lock();
        if joined.get(caller.key).is_some_and(|joined| is_at_group_limit(&joined.producers, group)) {
            return Ok(());
        }

        let pin = self.producers.pin();
        let known = pin.get(group);
        let members = known.cloned().unwrap_or_default();
        let own_bytes = GROUP_BYTES + 2 * group.len() + caller.client_id.len();
        let is_new_member = members.touch(caller, own_bytes, &self.budget)?;

        if is_new_member {
            self.producer_ids.pin().insert(caller.client_id.into(), caller.connection.clone());
        }
        if known.is_none() {
            pin.insert(group.into(), members);
        }
        joined.entry(caller.key.clone()).or_default().producers.insert(group.into());
        Ok(())
    }

    /// Registers a consumer's heartbeat. Without `with_subscriptions`, the subscriptions are unchanged.
    pub(crate) fn consume(
        &self,
        data: ConsumerData,
        with_subscriptions: bool,
        caller: &Caller<'_>,
    ) -> Result<HeartbeatChange, Exhausted> {
        let mode = ConsumeMode::from(&data);
        let Some((group, is_new_member)) = self.join_consumers(&data.group_name, mode, caller)? else {
            return Ok(HeartbeatChange::default());
        };

        *group.mode.write() = mode;
        let mut topics_changed = false;
        if with_subscriptions {
            let previous = group.set_profile(&data, caller, &self.budget);
            topics_changed = group.subscribe(data, previous.as_deref(), &self.budget, &self.filter_changes)?;
        }

        let before = group.fingerprint.lock().replace(caller.fingerprint);
        let needs_subscriptions = before.is_some_and(|before| before != caller.fingerprint)
            || (!with_subscriptions && group.subscriptions.load().values().any(|known| group.is_abandoned(known)));
        Ok(HeartbeatChange { is_new_member, topics_changed, needs_subscriptions })
    }

    /// Returns the caller's group, and whether the caller is new in it. `None` if the caller is in too many groups.
    fn join_consumers(
        &self,
        name: &str,
        mode: ConsumeMode,
        caller: &Caller<'_>,
    ) -> Result<Option<(Arc<ConsumerGroup>, bool)>, Exhausted> {
        let mut joined = self.joined.lock();
        if joined.get(caller.key).is_some_and(|joined| is_at_group_limit(&joined.consumers, name)) {
            return Ok(None);
        }

        let pin = self.consumers.pin();
        let known = pin.get(name);
        let group = match known {
            Some(group) => Arc::clone(group),
            None => Arc::new(ConsumerGroup::new(mode, self.budget.take(GROUP_BYTES + name.len())?)),
        };
        let is_new_member = group.members.touch(caller, name.len(), &self.budget)?;

        if known.is_none() {
            pin.insert(name.into(), Arc::clone(&group));
        }
        joined.entry(caller.key.clone()).or_default().consumers.insert(name.into());
        Ok(Some((group, is_new_member)))
    }

    /// Unregisters a producer from the group.
    pub(crate) fn leave_producers(&self, group: &str, key: &MemberKey) {
        self.drop_producer(&mut self.joined.lock(), group, key);
    }

    /// Unregisters a consumer from the group; `true` if it was a member.
    pub(crate) fn leave_consumers(&self, group: &str, key: &MemberKey) -> bool {
        self.drop_consumer(&mut self.joined.lock(), group, key)
    }

    /// Removes the members of a closed connection. Returns the consumer groups that lost a member.
    pub(crate) fn closed(&self, connection_id: u64) -> HashSet<Arc<str>> {
        let mut joined = self.joined.lock();
        let keys = MemberKey::new(connection_id, None)..MemberKey::new(connection_id + 1, None);
        let gone: Vec<_> = joined.extract_if(keys, |_, _| true).collect();

        let mut changed = HashSet::new();
        for (key, groups) in gone {
            for group in &groups.producers {
                self.drop_producer(&mut joined, group, &key);
            }
            for group in groups.consumers {
                if self.drop_consumer(&mut joined, &group, &key) {
                    changed.insert(group);
                }
            }
        }
        changed
    }

    /// Removes the members without a heartbeat since `before_ms`, and closes the connections that are then in no group,
    /// except a proxy's. A live client reconnects and registers again. Returns the consumer groups that lost a member.
    pub(crate) fn expire(&self, before_ms: i64) -> HashSet<Arc<str>> {
        let mut joined = self.joined.lock();
        let mut changed = HashSet::new();
        let mut dropped = Vec::new();

        for (name, members) in &self.producers.pin() {
            for (key, connection) in members.expired(before_ms) {
                self.drop_producer(&mut joined, name, &key);
                dropped.push((key, connection));
            }
        }
        for (name, group) in &self.consumers.pin() {
            for (key, connection) in group.members.expired(before_ms) {
                if self.drop_consumer(&mut joined, name, &key) {
                    changed.insert(Arc::clone(name));
                }
                dropped.push((key, connection));
            }
        }

        for (key, connection) in dropped {
            if key.proxied_id.is_none() && !joined.contains_key(&key) {
                connection.close("no heartbeat within channelExpiredTimeout");
            }
        }
        changed
    }

    /// Removes a producer, and its client id if it is in no other group.
    fn drop_producer(&self, joined: &mut BTreeMap<MemberKey, Memberships>, group: &str, key: &MemberKey) {
        remove_membership(joined, key, |joined| joined.producers.remove(group));
        let is_last = joined.get(key).is_none_or(|joined| joined.producers.is_empty());

        let pin = self.producers.pin();
        let Some(members) = pin.get(group) else { return };
        let Some(member) = members.remove(key) else { return };
        if members.is_empty() {
            pin.remove(group);
        }

        let ids = self.producer_ids.pin();
        // The client may have reconnected.
        if is_last && ids.get(&member.client_id).is_some_and(|connection| connection.id() == key.connection_id) {
            ids.remove(&member.client_id);
        }
    }

    /// Removes a consumer, and the group if it was the last one.
    fn drop_consumer(&self, joined: &mut BTreeMap<MemberKey, Memberships>, group: &str, key: &MemberKey) -> bool {
        remove_membership(joined, key, |joined| joined.consumers.remove(group));

        let pin = self.consumers.pin();
        let Some(known) = pin.get(group) else { return false };
        if known.members.remove(key).is_none() {
            return false;
        }

        known.revision.fetch_add(1, Ordering::Release);
        if known.members.is_empty() {
            pin.remove(group);
        }
        true
    }
}
