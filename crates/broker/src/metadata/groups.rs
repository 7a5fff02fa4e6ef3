//! The subscription groups of this broker, persisted in `config/subscriptionGroup.json`.
//! Java: `subscription/SubscriptionGroupManager.java`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use foldhash::quality::RandomState;
use parking_lot::{Mutex, RwLock};
use raptormq_config::BrokerSettings;
use raptormq_protocol::attributes::LiteGroup;
use raptormq_protocol::body::{DataVersion, SubscriptionGroupConfig, SubscriptionGroupWrapper};
use raptormq_protocol::change_log::Delta;

use super::change_feed::{ChangeFeed, Revision, Tracked};
use super::listings::{Listing, Listings};
use super::names;
use crate::base::failure::Failure;
use crate::base::io_thread::assert_off_io_thread;

/// Maximum number of groups. Clients can create groups, so there must be a limit.
const GROUPS_MAX: usize = 1 << 20;

/// The longest name of an implicit group. MQTT client ids may be longer than the names of other groups.
const IMPLICIT_NAME_BYTES_MAX: usize = 1024;

/// The read bit in the forbidden table. Java: `PermName.INDEX_PERM_READ`.
const READ: i32 = 1 << 2;

/// By group and topic: the forbidden operations, as bits in RocketMQ's format.
pub(crate) type Forbidden = BTreeMap<String, BTreeMap<String, i32>>;

/// All subscription groups.
#[derive(Debug)]
pub(crate) struct Groups {
    table: papaya::HashMap<Arc<str>, Arc<SubscriptionGroupConfig>, RandomState>,
    /// Locked while `table` or `forbidden` changes, so that a version identifies one state.
    feed: Mutex<ChangeFeed>,
    /// Locked before `feed`.
    listings: Listings<SubscriptionGroupConfig>,
    forbidden: RwLock<Forbidden>,
    /// Whether anything is forbidden at all. Pulls check this first.
    is_any_forbidden: AtomicBool,
    auto_create: AtomicBool,
    /// `enableLmq`: groups named `%LMQ%…` exist without being in the table.
    is_lmq_enabled: bool,
}

impl Groups {
    /// Restores the persisted groups and adds the built-in ones.
    pub(crate) fn new(settings: &BrokerSettings, persisted: SubscriptionGroupWrapper, now_ms: i64) -> Groups {
        let table = papaya::HashMap::default();
        let pin = table.pin();
        for name in names::PRESET_GROUPS {
            pin.insert(Arc::from(name), Arc::new(named(name)));
        }
        for (name, config) in persisted.subscription_group_table {
            let key = Arc::from(name.as_str());
            pin.insert(key, Arc::new(SubscriptionGroupConfig { group_name: name, ..config }));
        }
        drop(pin);
        let auto_create = AtomicBool::new(settings.broker.auto_create_subscription_group);
        let forbidden = persisted.forbidden_table.unwrap_or_default();
        Groups {
            table,
            feed: Mutex::new(ChangeFeed::new(persisted.data_version, now_ms)),
            listings: Listings::new(),
            is_any_forbidden: AtomicBool::new(!forbidden.is_empty()),
            forbidden: RwLock::new(forbidden),
            auto_create,
            is_lmq_enabled: settings.store.enable_lmq,
        }
    }

    /// Applies a change of `autoCreateSubscriptionGroup`.
    pub(crate) fn set_auto_create(&self, auto_create: bool) {
        self.auto_create.store(auto_create, Ordering::Relaxed);
    }

    /// The group, if it is in the table or implicit.
    pub(crate) fn get(&self, name: &str) -> Option<Arc<SubscriptionGroupConfig>> {
        self.stored(name).or_else(|| self.implicit(name))
    }

    /// The group, if it is in the table. There may be millions of implicit groups, so whatever costs memory or a metric
    /// for each group is only for these.
    #[inline]
    pub(crate) fn stored(&self, name: &str) -> Option<Arc<SubscriptionGroupConfig>> {
        self.table.pin().get(name).cloned()
    }

    /// An LMQ group, such as the MQTT gateway has for each persistent session. Java:
    /// `subscription/LmqSubscriptionGroupManager.java`.
    #[cold]
    fn implicit(&self, name: &str) -> Option<Arc<SubscriptionGroupConfig>> {
        self.is_implicit(name).then(|| Arc::new(named(name)))
    }

    fn is_implicit(&self, name: &str) -> bool {
        self.is_lmq_enabled && names::is_lmq(name) && name.len() <= IMPLICIT_NAME_BYTES_MAX
    }

    /// Whether a group in the table has the name of an LMQ group.
    pub(crate) fn stores_lmq_group(&self) -> bool {
        self.table.pin().keys().any(|name| names::is_lmq(name))
    }

    /// Checks that a group of this name exists or could be created.
    pub(crate) fn check_name(&self, name: &str) -> Result<(), Failure> {
        if self.get(name).is_some() { Ok(()) } else { names::check_group(name) }
    }

    /// Checks the name of a topic. A group in the table gets its retry and dead-letter topics even if it could not be
    /// created here under its name.
    pub(crate) fn check_topic_name(&self, topic: &str) -> Result<(), Failure> {
        let group = names::group_of_retry_topic(topic).or_else(|| topic.strip_prefix(names::DEAD_LETTER_PREFIX));
        let has_group = group.is_some_and(|group| self.stored(group).is_some());
        if has_group && names::is_storable(topic) { Ok(()) } else { names::check_topic(topic) }
    }

    /// Returns the group and whether it is new. A missing group is created if its name is valid, and automatic creation
    /// is enabled or it is a system group.
    pub(crate) fn get_or_create(&self, name: &str, now_ms: i64) -> Option<(Arc<SubscriptionGroupConfig>, bool)> {
        if let Some(group) = self.get(name) {
            return Some((group, false));
        }
        if !(self.auto_create.load(Ordering::Relaxed) || names::is_system_group(name))
            || names::check_group(name).is_err()
        {
            return None;
        }
        let mut feed = self.feed.lock();
        let pin = self.table.pin();
        if let Some(group) = pin.get(name) {
            return Some((Arc::clone(group), false));
        }
        if pin.len() >= GROUPS_MAX {
            return None;
        }
        let group = self.insert(&mut feed, named(name));
        feed.version.next(now_ms);
        Some((group, true))
    }

    fn insert(&self, feed: &mut ChangeFeed, config: SubscriptionGroupConfig) -> Arc<SubscriptionGroupConfig> {
        let group = Arc::new(config);
        self.table.pin().insert(group.group_name.as_str().into(), Arc::clone(&group));
        feed.record(&group.group_name, self.len());
        group
    }

    /// Creates or replaces a group.
    pub(crate) fn put(&self, config: SubscriptionGroupConfig, now_ms: i64) {
        let mut feed = self.feed.lock();
        self.insert(&mut feed, config);
        feed.version.next(now_ms);
    }

    /// Disables consumption for a group; `false` if it is already disabled or does not exist.
    pub(crate) fn stop(&self, name: &str, now_ms: i64) -> bool {
        let mut feed = self.feed.lock();
        let pin = self.table.pin();
        let Some(group) = pin.get(name).filter(|group| group.consume_enable) else { return false };
        let stopped = SubscriptionGroupConfig { consume_enable: false, ..SubscriptionGroupConfig::clone(group) };
        self.insert(&mut feed, stopped);
        feed.version.next(now_ms);
        true
    }

    /// Replaces the table and its version with the master's.
    pub(crate) fn copy_from_master(&self, master: SubscriptionGroupWrapper) {
        let (mut feed, table) = (self.feed.lock(), master.subscription_group_table);
        self.update(&mut feed, Delta { removed: self.absent_from(&table), changed: table });
        self.update_forbidden(&mut feed, master.forbidden_table.unwrap_or_default());
        feed.version = master.data_version;
    }

    /// Applies the master's changes after the version `old`. A table that has changed here meanwhile keeps its own
    /// version, so that it is copied again. `delta` has all forbidden entries.
    pub(crate) fn copy_changes(&self, delta: Delta<SubscriptionGroupWrapper>, old: DataVersion) {
        let (mut feed, Delta { changed, removed }) = (self.feed.lock(), delta);
        self.update(&mut feed, Delta { changed: changed.subscription_group_table, removed });
        self.update_forbidden(&mut feed, changed.forbidden_table.unwrap_or_default());
        if feed.version == old {
            feed.version = changed.data_version;
        }
    }

    /// Replaces the groups, but not their forbidden entries.
    pub(crate) fn replace(&self, table: BTreeMap<String, SubscriptionGroupConfig>, now_ms: i64) {
        self.apply(Delta { removed: self.absent_from(&table), changed: table }, now_ms);
    }

    /// Applies a master's changes of the groups.
    pub(crate) fn apply(&self, delta: Delta<BTreeMap<String, SubscriptionGroupConfig>>, now_ms: i64) {
        let mut feed = self.feed.lock();
        self.update(&mut feed, delta);
        feed.version.next(now_ms);
    }

    /// Replaces the forbidden entries of all groups.
    pub(crate) fn replace_forbidden(&self, table: Forbidden, now_ms: i64) {
        let mut feed = self.feed.lock();
        if self.update_forbidden(&mut feed, table) {
            feed.version.next(now_ms);
        }
    }

    /// The groups that `table` lacks.
    fn absent_from(&self, table: &BTreeMap<String, SubscriptionGroupConfig>) -> Vec<String> {
        self.table.pin().keys().filter(|name| !table.contains_key(&***name)).map(ToString::to_string).collect()
    }

    fn update(&self, feed: &mut ChangeFeed, delta: Delta<BTreeMap<String, SubscriptionGroupConfig>>) {
        let pin = self.table.pin();
        for name in &delta.removed {
            pin.remove(name.as_str());
            feed.record(name, pin.len());
        }
        for (name, config) in delta.changed {
            let config = SubscriptionGroupConfig { group_name: name, ..config };
            if pin.get(config.group_name.as_str()).map_or_else(|| pin.len() < GROUPS_MAX, |old| **old != config) {
                self.insert(feed, config);
            }
        }
    }

    /// Returns whether anything has changed.
    fn update_forbidden(&self, feed: &mut ChangeFeed, table: Forbidden) -> bool {
        let mut forbidden = self.forbidden.write();
        for name in forbidden.keys().chain(table.keys()).filter(|name| forbidden.get(*name) != table.get(*name)) {
            feed.record(name, self.len());
        }
        self.is_any_forbidden.store(!table.is_empty(), Ordering::Relaxed);
        std::mem::replace(&mut *forbidden, table) != *forbidden
    }

    /// Removes a group and its forbidden entries; `false` if it does not exist.
    pub(crate) fn remove(&self, name: &str, now_ms: i64) -> bool {
        let mut feed = self.feed.lock();
        let removed = self.table.pin().remove(name).is_some();
        let mut forbidden = self.forbidden.write();
        if forbidden.remove(name).is_some() || removed {
            feed.record(name, self.len());
            feed.version.next(now_ms);
        }
        self.is_any_forbidden.store(!forbidden.is_empty(), Ordering::Relaxed);
        removed
    }

    /// Whether the group may not read the topic.
    pub(crate) fn is_forbidden(&self, group: &str, topic: &str) -> bool {
        self.is_any_forbidden.load(Ordering::Relaxed)
            && self
                .forbidden
                .read()
                .get(group)
                .and_then(|topics| topics.get(topic))
                .is_some_and(|bits| bits & READ != 0)
    }

    /// Forbids or allows the group to read the topic.
    pub(crate) fn forbid(&self, group: &str, topic: &str, is_forbidden: bool, now_ms: i64) {
        let mut feed = self.feed.lock();
        let mut forbidden = self.forbidden.write();
        let topics = forbidden.entry(group.to_owned()).or_default();
        let bits = topics.get(topic).copied().unwrap_or(0).max(0);
        match if is_forbidden { bits | READ } else { bits & !READ } {
            0 => topics.remove(topic),
            bits => topics.insert(topic.to_owned(), bits),
        };
        if topics.is_empty() {
            forbidden.remove(group);
        }
        self.is_any_forbidden.store(!forbidden.is_empty(), Ordering::Relaxed);
        feed.record(group, self.len());
        feed.version.next(now_ms);
    }

    pub(crate) fn len(&self) -> usize {
        self.table.len()
    }

    /// Calls `each` with the name and the settings of every group that is bound to a parent topic.
    pub(crate) fn for_each_lite(&self, mut each: impl FnMut(&str, &LiteGroup<'_>)) {
        for (name, config) in &self.table.pin() {
            LiteGroup::of(config).inspect(|settings| each(name, settings));
        }
    }

    /// The forbidden entries; `None` if there are none.
    pub(crate) fn forbidden(&self) -> Option<Forbidden> {
        Some(self.forbidden.read().clone()).filter(|forbidden| !forbidden.is_empty())
    }

    /// All groups, without copying them.
    pub(crate) fn list(&self) -> Listing<SubscriptionGroupConfig> {
        assert_off_io_thread();
        let feed = self.feed.lock();
        let (revision, mut entries) = (feed.revision(), Vec::from_iter(self.table.pin().values().cloned()));
        drop(feed);
        entries.sort_unstable_by(|one, other| one.group_name.cmp(&other.group_name));
        Listing { revision, entries }
    }

    /// The list for a reader of pages, whose earlier pages had the version `continued`.
    pub(crate) fn list_for_paging(
        &self,
        continued: Option<DataVersion>,
        now_ms: i64,
    ) -> Arc<Listing<SubscriptionGroupConfig>> {
        self.listings.get(continued, self.revision(), now_ms, || self.list())
    }

    /// Some groups of a list, with the forbidden entries of all groups. These may be newer than `revision`, which is
    /// harmless: whoever continues from there gets them again.
    pub(crate) fn wrap(&self, groups: &[Arc<SubscriptionGroupConfig>], revision: Revision) -> SubscriptionGroupWrapper {
        SubscriptionGroupWrapper {
            data_version: revision.version,
            forbidden_table: self.forbidden(),
            subscription_group_table: groups
                .iter()
                .map(|group| (group.group_name.clone(), (**group).clone()))
                .collect(),
        }
    }
}

impl Tracked for Groups {
    type Content = SubscriptionGroupWrapper;

    fn revision(&self) -> Revision {
        self.feed.lock().revision()
    }

    fn content(&self) -> (Self::Content, Revision) {
        let Listing { revision, entries } = self.list();
        (self.wrap(&entries, revision), revision)
    }

    fn changes_since(&self, old: Revision) -> Option<(Delta<Self::Content>, Revision)> {
        let (feed, pin) = (self.feed.lock(), self.table.pin());
        let forbidden = self.forbidden.read();
        let mut changed = SubscriptionGroupWrapper { data_version: feed.version, ..Default::default() };
        let mut removed = Vec::new();
        for name in feed.names_since(old)? {
            match pin.get(name) {
                Some(group) => drop(changed.subscription_group_table.insert(name.to_owned(), (**group).clone())),
                None => removed.push(name.to_owned()),
            }
            if let Some(topics) = forbidden.get(name) {
                changed.forbidden_table.get_or_insert_default().insert(name.to_owned(), topics.clone());
            }
        }
        Some((Delta { changed, removed }, feed.revision()))
    }
}

fn named(name: &str) -> SubscriptionGroupConfig {
    SubscriptionGroupConfig { group_name: name.to_owned(), ..SubscriptionGroupConfig::default() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raptormq_config::Environment;

    fn groups(auto_create: bool) -> Groups {
        let mut settings = BrokerSettings::new(&Environment::default());
        settings.broker.auto_create_subscription_group = auto_create;
        Groups::new(&settings, SubscriptionGroupWrapper::default(), 5)
    }

    #[test]
    fn an_unknown_group_is_created_once() {
        let groups = groups(true);
        assert!(groups.get("g").is_none());
        let (group, is_new) = groups.get_or_create("g", 9).unwrap();
        assert!(is_new && group.consume_enable && group.retry_max_times == 16);
        assert!(!groups.get_or_create("g", 10).unwrap().1);
        assert_eq!(groups.revision().version, DataVersion { counter: 1, state_version: 0, timestamp: 9 });
        assert!(groups.get_or_create("not a name", 9).is_none());
    }

    #[test]
    fn without_auto_creation_only_system_groups_are_created() {
        let groups = groups(false);
        assert!(groups.get("TOOLS_CONSUMER").is_some());
        assert!(groups.get_or_create("g", 9).is_none());
        assert!(groups.get_or_create("CID_RMQ_SYS_OTHER", 9).is_some());
    }
}
