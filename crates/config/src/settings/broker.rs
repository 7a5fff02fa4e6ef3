//! The settings of a broker.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use super::address::{address_server_url, read_controller_addr, read_namesrv_addr};
use super::load::{derive_use_tls, load};
use super::print::print;
use super::update::update;
use super::warnings::{LoadWarnings, collect_warnings};
use crate::key::{AnyFamily, Family, Flags, Key};
use crate::limits::{Adjustments, dependent};
use crate::memory::REQUEST_OVERHEAD_BYTES;
use crate::{
    AuthConfig, BrokerConfig, BrokerRole, ClientNetConfig, ConfigError, Entry, Environment, Properties, ServerConfig,
    StoreConfig, SystemConfig, TierConfig, TlsConfig, deletion, file_sizes, tier, unset,
};

/// The source label of system properties.
const SYSTEM_PROPERTIES: &str = "-D";

/// Where the value of a key comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// Nobody has set the key.
    Default,
    /// The file, a system property or `updateBrokerConfig` has set it.
    Set,
    /// The key causes deletion, and was given a value that cannot be read. It has the value that deletes the least.
    Invalid,
}

/// The complete configuration of a broker.
#[derive(Clone, Debug, PartialEq)]
pub struct BrokerSettings {
    /// Broker behavior.
    pub broker: BrokerConfig,
    /// Listener settings.
    pub server: ServerConfig,
    /// Connections to name servers.
    pub client: ClientNetConfig,
    /// Message storage.
    pub store: StoreConfig,
    /// Tiered storage and retention per topic.
    pub tier: TierConfig,
    /// TLS for incoming and outgoing connections.
    pub tls: TlsConfig,
    /// Authentication and authorization.
    pub auth: AuthConfig,
    /// Keys that can be set as system properties as well as in the file.
    pub system: SystemConfig,
    /// Whether `inSyncReplicas` was set explicitly.
    pub is_in_sync_replicas_set: bool,
    /// Whether `minInSyncReplicas` was set explicitly.
    pub is_min_in_sync_replicas_set: bool,
    /// Whether `brokerRole` was set explicitly.
    pub is_broker_role_set: bool,
    /// Where changes are saved if `brokerConfigPath` is empty. If this is empty too, they last until the broker stops.
    pub saved_changes_path: String,
    /// The most recently set `brokerId`. A master uses 0, and returns to this id when it becomes a slave.
    slave_id: i64,
    /// The origin of each key that was loaded or changed.
    origins: BTreeMap<String, String>,
    /// The keys that cause deletion and whose values are invalid, each with a message for the operator.
    invalid: BTreeMap<&'static str, String>,
    /// The keys that were changed at runtime, but are not in effect.
    pending: BTreeSet<&'static str>,
    /// The keys that a start does not take from the file, each with the option that sets it.
    pub(crate) overrides: BTreeMap<String, String>,
    /// The values that were replaced because of a limit.
    pub(crate) adjustments: Adjustments,
    environment: Environment,
}

impl BrokerSettings {
    /// The defaults on this machine: port 10911.
    pub fn new(environment: &Environment) -> BrokerSettings {
        BrokerSettings {
            broker: BrokerConfig::new(environment),
            server: ServerConfig::new(environment),
            client: ClientNetConfig::new(environment),
            store: StoreConfig::new(environment),
            tier: TierConfig::new(environment),
            tls: TlsConfig::new(environment),
            auth: AuthConfig::new(environment),
            system: SystemConfig::new(environment),
            is_in_sync_replicas_set: false,
            is_min_in_sync_replicas_set: false,
            is_broker_role_set: false,
            saved_changes_path: String::new(),
            slave_id: 0,
            origins: BTreeMap::new(),
            invalid: BTreeMap::new(),
            pending: BTreeSet::new(),
            overrides: BTreeMap::new(),
            adjustments: Adjustments::default(),
            environment: environment.clone(),
        }
    }

    /// Like [`BrokerSettings::new`], for a broker that shares the memory of its process with a proxy.
    pub fn beside_proxy(environment: &Environment) -> BrokerSettings {
        let mut settings = BrokerSettings::new(&environment.shared());
        settings.server.frame_bytes_max = settings.shared_frame_bytes();
        settings
    }

    /// The broker and the proxy each build a request, which can take 14 times the size of its frame.
    fn shared_frame_bytes(&self) -> u32 {
        let usual_bytes = ServerConfig::default().frame_bytes_max;
        self.environment.memory.budget(usual_bytes, usual_bytes).max(usual_bytes / 2)
    }

    /// Keeps a memory limit from lowering the size of a frame below what the largest message needs.
    fn fit_largest_message(&mut self) {
        if self.origin("frameBytesMax").is_some() || self.server.frame_bytes_max != self.shared_frame_bytes() {
            return;
        }

        let needed_bytes = self.store.max_message_size.saturating_add(REQUEST_OVERHEAD_BYTES);
        let usual_bytes = ServerConfig::default().frame_bytes_max;
        self.server.frame_bytes_max = needed_bytes.clamp(self.server.frame_bytes_max, usual_bytes);
    }

    /// Applies every key of the file. Unknown keys are reported in the returned warnings. An invalid value of a key that
    /// causes deletion [suspends that deletion](BrokerSettings::suspended_deletions).
    ///
    /// # Errors
    /// The first invalid value of another key, with its file and line. The settings are unchanged.
    pub fn load(&mut self, properties: &Properties) -> Result<LoadWarnings, ConfigError> {
        let mut loaded = self.clone();
        let environment = self.environment.clone();
        let mut properties = properties.clone();
        tier::rename_other_spelling(&mut properties);
        loaded.suspend_deletions(&mut properties);
        let properties = &properties;
        let unknown = load(&mut loaded.families_mut(), properties)?;
        // System properties are loaded before the file, when the store's location is not known yet.
        let is_file = properties.source.as_os_str() != SYSTEM_PROPERTIES;
        let taken = if is_file { loaded.adopt_file_sizes(properties) } else { String::new() };
        let mut warnings =
            LoadWarnings { taken, ..collect_warnings(&loaded.families_mut(), properties, &unknown, &environment) };
        for (key, note) in loaded.tier.ignored_keys(&loaded.broker).filter(|(key, _)| properties.get(key).is_some()) {
            warnings.add_no_effect(properties, &format!("{key} ({note})"));
        }
        derive_use_tls(&loaded.tls, &mut loaded.client, properties);
        loaded.record_origins(properties);
        if properties.get("authenticationEnabled").is_some() && !loaded.is_authorization_set() {
            loaded.auth.authorization_enabled = loaded.auth.authentication_enabled;
        }
        loaded.fit_largest_message();
        *self = loaded;
        Ok(warnings)
    }

    fn record_origins(&mut self, properties: &Properties) {
        self.adjustments.0.retain(|adjustment| properties.get(adjustment.key).is_none());
        for entry in &properties.entries {
            let is_set = !unset::is_unsetting(entry);
            if is_set {
                self.origins.insert(entry.key.clone(), properties.origin(entry));
            } else {
                self.origins.remove(&entry.key);
            }

            // Each send reads these, and must not search the origins.
            match entry.key.as_str() {
                "inSyncReplicas" => self.is_in_sync_replicas_set = is_set,
                "minInSyncReplicas" => self.is_min_in_sync_replicas_set = is_set,
                "brokerRole" => self.is_broker_role_set = is_set,
                _ => {}
            }
        }
    }

    /// Records the invalid values of keys that cause deletion, and replaces them with the safest ones.
    fn suspend_deletions(&mut self, properties: &mut Properties) {
        let written = properties.clone();
        for entry in &mut properties.entries {
            let Some(key) = deletion::find(&entry.key) else { continue };
            self.invalid.remove(key.name);
            if let Err(ConfigError::Value { origin, value, .. }) = self.set(entry, &written) {
                self.invalid.insert(key.name, key.describe(&origin, &value));
                key.safest.clone_into(&mut entry.value);
            }
        }
    }

    /// Whether the broker's role comes from elections, in DLedger or controller mode, rather than from `brokerRole`.
    pub fn elects_master(&self) -> bool {
        self.store.enable_dleger_commit_log || self.broker.enable_controller_mode
    }

    /// Whether the broker is a master without a `brokerRole`, which waits for a slave only while one is in sync.
    pub fn has_default_role(&self) -> bool {
        self.store.broker_role == BrokerRole::AsyncMaster && !self.is_broker_role_set && !self.elects_master()
    }

    /// The file in which changes are saved; empty if there is none.
    pub fn changes_path(&self) -> &str {
        if self.broker.broker_config_path.is_empty() {
            &self.saved_changes_path
        } else {
            &self.broker.broker_config_path
        }
    }

    /// Whether `authorizationEnabled` was written. Otherwise it follows `authenticationEnabled`.
    pub fn is_authorization_set(&self) -> bool {
        self.origins.contains_key("authorizationEnabled")
    }

    /// The URL of the bucket, from `tieredStoreUrl` or from RocketMQ's keys. `None` if tiered storage is off.
    pub fn tier_url(&self) -> Option<String> {
        self.tier.effective_url(&self.broker)
    }

    /// File and line that a key was loaded from, or the source of its last change.
    pub fn origin(&self, key: &str) -> Option<&str> {
        self.origins.get(key).map(String::as_str)
    }

    /// Whether a key has its default, was set, or was given an invalid value.
    pub fn value_origin(&self, key: &str) -> Origin {
        if self.invalid.contains_key(key) {
            Origin::Invalid
        } else if self.origins.contains_key(key) {
            Origin::Set
        } else {
            Origin::Default
        }
    }

    /// The age in hours at which unconsumed messages expire, if the operator has written one.
    pub fn backlog_reserved_hours(&self) -> Option<u32> {
        // A program that embeds a broker sets the fields instead of the keys.
        const FILE_DEFAULT_HOURS: u32 = 72;

        let own_hours = u32::try_from(self.store.backlog_reserved_time).ok();
        let file_hours = self.store.file_reserved_time;
        let hours = if own_hours.is_some() || self.value_origin("backlogReservedTime") != Origin::Default {
            own_hours?
        } else if file_hours != FILE_DEFAULT_HOURS || self.value_origin("fileReservedTime") == Origin::Set {
            file_hours
        } else {
            return None;
        };

        // This is the value of a key that could not be read.
        let is_unlimited = hours >= i32::MAX.unsigned_abs();
        if is_unlimited { None } else { Some(hours) }
    }

    /// Whether tombstones expire before the groups have consumed them, because the operator has written their retention.
    pub fn expires_unconsumed_tombstones(&self) -> bool {
        /// A program that embeds a broker sets the field instead of the key.
        const DEFAULT_MS: i64 = 86_400_000;

        self.store.compaction_delete_retention_ms != DEFAULT_MS
            || self.value_origin("compactionDeleteRetentionMs") == Origin::Set
    }

    /// Whether `transactionCheckMax` applies. Its default is only shown, for the tools that expect RocketMQ's number.
    pub fn limits_transaction_checks(&self) -> bool {
        /// A program that embeds a broker sets the field instead of the key.
        const SHOWN_DEFAULT: u32 = 15;

        match self.value_origin("transactionCheckMax") {
            Origin::Set => true,
            Origin::Default => self.broker.transaction_check_max != SHOWN_DEFAULT,
            Origin::Invalid => false,
        }
    }

    /// A message for each [invalid](Origin::Invalid) value: where it is, what it suspends, and what was expected.
    pub fn suspended_deletions(&self) -> impl Iterator<Item = &str> {
        self.invalid.values().map(String::as_str)
    }

    /// `changes` with durations and sizes as plain numbers, which RocketMQ can read too.
    pub fn with_plain_numbers(&self, changes: &Properties) -> Properties {
        let (mut settings, mut plain) = (self.clone(), changes.clone());
        for entry in &mut plain.entries {
            let unit = settings.families_mut().iter().find_map(|family| family.unit_of(&entry.key));
            if let Some(number) = unit.and_then(|unit| unit.parse(entry.value.trim())) {
                entry.value = number.to_string();
            }
        }
        plain
    }

    /// Sets the key of one line of a file.
    pub(crate) fn set(&mut self, entry: &Entry, file: &Properties) -> Result<(), ConfigError> {
        load(&mut self.families_mut(), &Properties { source: file.source.clone(), entries: vec![entry.clone()] })
            .map(drop)
    }

    /// The environment that the defaults were computed from.
    pub fn environment(&self) -> &Environment {
        &self.environment
    }

    /// The keys of all its families.
    pub(crate) fn keys(&self) -> Vec<Key> {
        self.clone().families_mut().map(|family| family.keys()).concat()
    }

    /// Adopts the file sizes of an existing store for the size keys that `properties` does not set. Returns a warning,
    /// which is empty if nothing changed.
    pub(crate) fn adopt_file_sizes(&mut self, properties: &Properties) -> String {
        let mut text = String::new();
        for found in file_sizes::sizes(&self.store).filter(|found| properties.get(found.key).is_none()) {
            let wanted = self.store.get(found.key).unwrap_or_default();
            let bytes = found.bytes.to_string();
            if wanted == bytes || self.store.set(found.key, &bytes).is_err() {
                continue;
            }
            let (key, path) = (found.key, found.path.display());
            let _ = write!(text, "{key} is {bytes} and not {wanted}, to match the size of {path}; "); // cannot fail
        }
        if !text.is_empty() {
            let source = properties.source.display();
            return format!("{source}: {text}add the value to this file to make it permanent");
        }
        text
    }

    /// Validates the settings and derives dependent values, once all keys are set: masters get id 0, `haListenPort`
    /// defaults to `listenPort` plus 1, and `namesrvAddr` and `controllerAddr` are normalized. A value beyond its
    /// limit is replaced with the value that takes effect.
    ///
    /// # Errors
    /// The settings conflict, or enable an unsupported feature that is unsafe to ignore.
    pub fn settle(&mut self) -> Result<(), ConfigError> {
        self.broker.namesrv_addr = read_namesrv_addr(&self.broker.namesrv_addr)?;
        if self.broker.enable_controller_mode && self.store.enable_dleger_commit_log {
            return Err(ConfigError::ControllerAndDledger);
        }
        self.settle_peer()?;
        if self.broker.enable_controller_mode {
            self.broker.controller_addr = read_controller_addr(&self.broker.controller_addr)?;
            self.use_controller_mode_defaults();
        }
        self.reject_unsupported()?;
        if self.broker.group_rate_limits.limits_sends() {
            let reason = "a consumer group has only consumeMessages and consumeBytes; limit sends with \
                          topicRateLimits or userRateLimits";
            return Err(ConfigError::Refused { key: "groupRateLimits".to_owned(), reason });
        }
        self.auth.check()?;
        self.tier.check()?;
        if self.ignored_acl_warning().is_some() {
            self.broker.acl_enable = false;
        }
        match self.store.broker_role {
            // As in RocketMQ, the broker has no id until the group has elected a master.
            _ if self.elects_master() => self.broker.broker_id = -1,
            BrokerRole::AsyncMaster | BrokerRole::SyncMaster => self.broker.broker_id = 0,
            BrokerRole::Slave if self.broker.broker_id <= 0 => return Err(ConfigError::SlaveId),
            BrokerRole::Slave => {}
        }
        if self.broker.acl_enable && self.broker.rocketmq_home.is_empty() {
            return Err(ConfigError::NoAclHome);
        }
        // With port 0 the system chooses both.
        if self.store.ha_listen_port == 0 && self.server.listen_port > 0 {
            self.store.ha_listen_port = self.server.listen_port.saturating_add(1);
        }
        self.apply_limits();
        Ok(())
    }

    /// Normalizes `peerNamesrvAddr`, and rejects it where it cannot work.
    fn settle_peer(&mut self) -> Result<(), ConfigError> {
        let rejected = |reason| ConfigError::Refused { key: "peerNamesrvAddr".to_owned(), reason };
        let peer = read_namesrv_addr(&self.broker.peer_namesrv_addr);
        self.broker.peer_namesrv_addr =
            peer.map_err(|_| rejected("expected HOST:PORT, or several of them separated by semicolons"))?;
        if self.broker.peer_namesrv_addr.is_empty() {
            return Ok(());
        }

        if self.store.enable_dleger_commit_log {
            return Err(rejected(
                "a DLedger group cannot have or be a standby; move it to controller mode, or use `raptormq copy`",
            ));
        }
        if self.broker.enable_controller_mode && self.broker.controller_addr.is_empty() {
            return Err(rejected(
                "in controller mode, this side needs controllers of its own; set controllerAddr too. RocketMQ in \
                 controller mode cannot have a standby; use `raptormq copy`",
            ));
        }
        if self.broker.namesrv_addr.is_empty() && self.address_server().is_none() {
            return Err(rejected("this side needs name servers of its own; set namesrvAddr too"));
        }

        let own: Vec<&str> = self.broker.namesrv_addr.split(';').collect();
        if self.broker.peer_namesrv_addr.split(';').any(|name| !name.is_empty() && own.contains(&name)) {
            return Err(rejected(
                "it shares a name server with namesrvAddr; list only this side's in namesrvAddr, and only the other \
                 side's here",
            ));
        }
        Ok(())
    }

    /// Replaces each value that is beyond its limit. [`BrokerSettings::settle`] includes this step.
    pub fn apply_limits(&mut self) {
        std::mem::take(&mut self.adjustments).undo(&mut self.families_mut());

        let mut adjustments = Adjustments::apply_declared(&mut self.families_mut());
        for rule in dependent::of_broker(self) {
            for family in self.families_mut() {
                adjustments.apply(family, &rule);
            }
        }
        self.adjustments = adjustments;
    }

    /// Replaces the defaults with which RocketMQ's controller mode loses messages, or stops sends for 10 to 15 s.
    fn use_controller_mode_defaults(&mut self) {
        let defaults = BrokerSettings::new(&self.environment);
        let is_unset = |key| !self.origins.contains_key(key);
        let (broker, store) = (&mut self.broker, &mut self.store);
        store.all_ack_in_sync_state_set |= is_unset("allAckInSyncStateSet");
        if is_unset("controllerHeartBeatTimeoutMills")
            && broker.controller_heart_beat_timeout_mills == defaults.broker.controller_heart_beat_timeout_mills
        {
            broker.controller_heart_beat_timeout_mills = broker.broker_heartbeat_interval.saturating_mul(3);
        }
        if is_unset("haMaxTimeSlaveNotCatchup")
            && store.ha_max_time_slave_not_catchup == defaults.store.ha_max_time_slave_not_catchup
        {
            store.ha_max_time_slave_not_catchup = store.slave_timeout / 2;
        }
    }

    /// The warning for `aclEnable=true` together with `authenticationEnabled=true`. RocketMQ 5.3.3 then checks only the
    /// users of access control 2.0, so [`BrokerSettings::settle`] turns `aclEnable` off. Call this method first.
    pub fn ignored_acl_warning(&self) -> Option<String> {
        let permissions = match self.auth.authorization_enabled {
            true => "",
            false => " With authorizationEnabled=false, every user has all permissions.",
        };
        (self.broker.acl_enable && self.auth.authentication_enabled).then(|| {
            format!(
                "aclEnable=true is ignored when authenticationEnabled=true, as in RocketMQ 5.3.3: requests are checked \
                 against the users of access control 2.0, and the accounts, permissions and address allowlists of \
                 plain_acl.yml do not apply.{permissions} Remove aclEnable; migrateAuthFromV1Enabled=true imports the accounts"
            )
        })
    }

    /// Rejects unsupported settings that operators rely on. Ignoring one could leave a broker unprotected,
    /// unreplicated, or with its data in an unexpected location.
    fn reject_unsupported(&self) -> Result<(), ConfigError> {
        let settings = [
            (
                self.elects_master() && self.broker.enable_slave_acting_master,
                "enableSlaveActingMaster=true",
                "has no acting master in DLedger or controller mode, where a new master is elected",
            ),
            (self.store.store_type != "default", "storeType", "has only the store type `default`"),
        ];
        match settings.into_iter().find(|(is_set, ..)| *is_set) {
            Some((_, setting, cannot)) => Err(unsupported(setting, cannot)),
            None => Ok(()),
        }
    }

    /// Describes which addresses the broker registers and why. It is printed before the boot line.
    pub fn address_choice(&self) -> String {
        let why = |key: &str, ip: &str| match ip == self.environment.ip {
            true => format!("{}; set {key} to override", self.environment.ip_reason),
            false => format!("set by {key}"),
        };
        let (ip, slaves_ip) = (&self.broker.broker_ip1, &self.broker.broker_ip2);
        let clients = format!("clients are told to connect to {ip} ({})", why("brokerIP1", ip));
        match slaves_ip == ip {
            true => format!("{clients}, slaves too"),
            false => format!("{clients}, slaves to {slaves_ip} ({})", why("brokerIP2", slaves_ip)),
        }
    }

    /// The URL to fetch the name server list from; `None` if `namesrvAddr` is set or the address server is disabled.
    /// Java: `MixAll.getWSAddr`.
    pub fn address_server(&self) -> Option<String> {
        let broker = &self.broker;
        let (domain, sub_group) = (&broker.rmq_address_server_domain, &broker.rmq_address_server_sub_group);
        let is_enabled = broker.fetch_namesrv_addr_by_address_server && broker.namesrv_addr.is_empty();
        is_enabled.then(|| address_server_url(domain, sub_group))
    }

    /// The lines of `-p`, or those of `-m` when only important keys are wanted.
    pub fn printed(&self, only_important: bool) -> Vec<(&'static str, String)> {
        print(&[&self.broker, &self.server, &self.client, &self.store, &self.tier], only_important)
    }

    /// The keys and values for a GET_BROKER_CONFIG response. Hidden keys are included. Keys that are null in Java
    /// appear only if set. Keys of [`AuthConfig`], and those that RocketMQ added after 5.3.3, appear only if they differ
    /// from their defaults. A key that belongs to two families appears twice; the later value wins.
    pub fn pairs(&self) -> Vec<(&'static str, String)> {
        let is_null = |key: &str, value: &str| value.is_empty() && key == "brokerConfigPath";
        let broker = self.broker.pairs(|flags| !flags.is_later).into_iter();
        let store = self.store.pairs(|flags| !flags.is_later).into_iter().filter(|(_, value)| !value.is_empty());
        let mut pairs: Vec<_> = broker.filter(|(key, value)| !is_null(key, value)).collect();
        pairs.extend(self.server.pairs(|flags| !flags.is_later));
        pairs.extend(self.client.pairs(|_| true));
        pairs.extend(store);
        pairs.extend(self.tier.pairs(|flags| flags.is_own).into_iter().filter(|(_, value)| !value.is_empty()));
        pairs.extend(self.changed_pairs(&self.broker, |flags| flags.is_later));
        pairs.extend(self.changed_pairs(&self.server, |flags| flags.is_later));
        pairs.extend(self.changed_pairs(&self.store, |flags| flags.is_later));
        pairs.extend(self.changed_pairs(&self.tier, |flags| flags.is_later && !flags.is_hidden));
        pairs.extend(self.changed_pairs(&self.auth, |_| true));
        pairs
    }

    fn changed_pairs<F: Family>(&self, family: &F, chosen: fn(&Flags) -> bool) -> Vec<(&'static str, String)> {
        let defaults = F::new(&self.environment).pairs(chosen);
        family.pairs(chosen).into_iter().filter(|pair| !defaults.contains(pair)).collect()
    }

    /// Applies runtime changes atomically and returns the keys whose values changed, or are still not in effect.
    ///
    /// # Errors
    /// A key is unknown or cannot be changed, or a value is invalid. The settings are unchanged.
    pub fn update(&mut self, changes: &Properties) -> Result<Vec<&'static Key>, ConfigError> {
        let role_key = ["brokerRole", "brokerId"].into_iter().find(|key| changes.get(key).is_some());
        if let Some(key) = role_key.filter(|_| self.broker.enable_controller_mode) {
            let reason = "in controller mode the controller assigns roles and ids; use mqadmin electMaster";
            return Err(ConfigError::Refused { key: key.to_owned(), reason });
        }
        let mut updated = self.clone();
        let black_list = self.broker.config_black_list.clone();
        let mut pending = self.pending.clone();
        let changed = update(&mut updated.families_mut(), changes, &black_list, &self.environment, &mut pending)?;
        updated.pending = pending;
        updated.record_origins(changes);
        updated.invalid.retain(|key, _| changes.get(key).is_none());
        if changes.get("brokerId").is_some() || updated.broker.broker_id > 0 {
            updated.slave_id = updated.broker.broker_id;
        } else if updated.store.broker_role == BrokerRole::Slave && changes.get("brokerRole").is_some() {
            updated.broker.broker_id = updated.slave_id;
        }
        *self = updated;
        Ok(changed)
    }

    pub(crate) fn families_mut(&mut self) -> [&mut dyn AnyFamily; 8] {
        [
            &mut self.broker,
            &mut self.server,
            &mut self.client,
            &mut self.store,
            &mut self.tier,
            &mut self.tls,
            &mut self.auth,
            &mut self.system,
        ]
    }
}

fn unsupported(setting: &str, cannot: &'static str) -> ConfigError {
    ConfigError::Unsupported { setting: setting.into(), cannot }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    fn load_broker(text: &str) -> Result<(BrokerSettings, LoadWarnings), ConfigError> {
        let mut settings = BrokerSettings::new(&Environment::default());
        let warnings = settings.load(&Properties::parse(Path::new("broker.conf"), text.as_bytes())?)?;
        settings.settle()?;
        Ok((settings, warnings))
    }

    fn rejection(text: &str) -> String {
        load_broker(text).unwrap_err().to_string()
    }

    #[test]
    fn one_file_feeds_all_families() {
        let text = "brokerName=broker-a\nlistenPort=20911\nfileReservedTime=48\nbrokerRole=sync_master\nbrokerId=7\n";
        let (settings, _) = load_broker(text).unwrap();
        assert_eq!(settings.broker.broker_name, "broker-a");
        assert_eq!((settings.broker.listen_port, settings.server.listen_port), (20911, 20911));
        assert_eq!(settings.store.file_reserved_time, 48);
        assert_eq!(settings.store.broker_role, BrokerRole::SyncMaster);
        assert_eq!(settings.store.ha_listen_port, 20912, "the port after listenPort");
        assert_eq!(settings.broker.broker_id, 0, "masters have id 0");
    }

    #[test]
    fn a_bad_value_is_rejected_with_file_line_key_and_remedy() {
        assert_eq!(
            rejection("\nbrokerName=a\nbrokerId=abc\n"),
            "broker.conf line 3: brokerId=abc: expected a whole number from -1 to 9223372036854775807; \
             correct the value, or remove the line to use the default 0"
        );
        assert_eq!(
            rejection("autoCreateTopicEnable=yes"),
            "broker.conf line 1: autoCreateTopicEnable=yes: expected true or false; \
             correct the value, or remove the line to use the default true"
        );
        assert_eq!(
            rejection("flushDiskType=SOMETIMES"),
            "broker.conf line 1: flushDiskType=SOMETIMES: expected one of SYNC_FLUSH ASYNC_FLUSH; \
             correct the value, or remove the line to use the default SYNC_FLUSH"
        );
        assert!(rejection("listenPort=70000").contains("expected a whole number from 0 to 65535"));
        assert!(rejection("brokerIP1=1.2.3.4 # mine").contains("an address without spaces"));
        assert!(rejection("slaveTimeout=48 # ms").contains("comments must be on a separate line"));
    }

    #[test]
    fn unknown_keys_are_named_once_with_the_nearest_real_key() {
        let (_, warnings) = load_broker("brokerNmae=a\nnoSuchThing=1\nstorePathIndex=/x\nlistenPort=1\n").unwrap();
        assert_eq!(
            warnings.unknown,
            "broker.conf: unknown keys, ignored: brokerNmae in line 1 (did you mean brokerName? It is DEFAULT_BROKER), \
             noSuchThing in line 2\n\
             broker.conf: unknown keys, ignored: storePathIndex in line 3 \
             (the path is always index under storePathRootDir, which is ./store)"
        );
    }

    #[test]
    fn keys_without_effect_are_named_only_where_they_differ_from_their_default() {
        let (_, warnings) =
            load_broker("useEpollNativeSelector=true\ntransferMsgByHeap=true\nuseABSLock=true\n").unwrap();
        assert_eq!(warnings.no_effect, "broker.conf: accepted, has no effect here: useEpollNativeSelector, useABSLock");
        assert_eq!(warnings.lines().count(), 1);
    }

    #[test]
    fn the_hint_for_a_misspelt_key_shows_no_secret() {
        let (_, warnings) = load_broker("haSharedSecret=hush\nhaSharedSecrets=other\n").unwrap();
        assert!(warnings.unknown.contains("did you mean haSharedSecret? It is ******"), "{}", warnings.unknown);
    }

    #[test]
    fn an_old_spelling_is_not_applied_and_the_value_in_force_is_named() {
        let (settings, warnings) =
            load_broker("mapedFileSizeCommitLog=8192\nmapedFileSizeConsumeQueue=300000").unwrap();
        assert_eq!(settings.store.mapped_file_size_commit_log, 1 << 30);
        assert_eq!(
            warnings.unknown,
            "broker.conf: unknown keys, ignored: mapedFileSizeCommitLog in line 1 (renamed to mappedFileSizeCommitLog, which is \
             1073741824)\n\
             broker.conf: unknown keys, ignored: mapedFileSizeConsumeQueue in line 2 \
             (renamed to mappedFileSizeConsumeQueue, which is 6000000)"
        );
        let (settings, _) = load_broker("mappedFileSizeCommitLog=16384\nmapedFileSizeCommitLog=8192\n").unwrap();
        assert_eq!(settings.store.mapped_file_size_commit_log, 16384);
    }

    #[test]
    fn existing_file_sizes_apply_unless_a_size_is_configured() {
        let directory = tempfile::tempdir().unwrap();
        let log = directory.path().join("commitlog");
        std::fs::create_dir(&log).unwrap();
        std::fs::write(log.join("00000000000000000000"), [1; 8192]).unwrap();
        let root = directory.path().display();
        let (settings, warnings) =
            load_broker(&format!("storePathRootDir={root}\nmapedFileSizeCommitLog=4096\n")).unwrap();
        assert_eq!(settings.store.mapped_file_size_commit_log, 8192);
        assert!(
            warnings.unknown.ends_with("(renamed to mappedFileSizeCommitLog, which is 8192)"),
            "{}",
            warnings.unknown
        );
        let expected = "broker.conf: mappedFileSizeCommitLog is 8192 and not 1073741824, to match the size of ";
        assert!(warnings.taken.starts_with(expected), "{}", warnings.taken);
        assert_eq!(warnings.lines().count(), 2);
        let (settings, warnings) =
            load_broker(&format!("storePathRootDir={root}\nmappedFileSizeCommitLog=4096\n")).unwrap();
        assert_eq!((settings.store.mapped_file_size_commit_log, warnings), (4096, LoadWarnings::default()));
    }

    #[test]
    #[cfg(not(windows))]
    fn windows_paths_are_accepted_with_a_warning() {
        let text = "storePathRootDir=D:\\\\RocketMQ\\\\store\nstorePathCommitLog=D:/RocketMQ/store/commitlog\nabortFile=D:\\abort\n";
        let (settings, warnings) = load_broker(text).unwrap();
        assert_eq!(settings.store.store_path_root_dir, "D:\\RocketMQ\\store");
        let expected = "broker.conf: Windows paths are treated as relative to the working directory on this system: \
                        storePathRootDir, storePathCommitLog";
        assert_eq!(warnings.foreign_paths, expected);
        assert!(
            warnings
                .unknown
                .contains("abortFile in line 3 (the path is always abort under storePathRootDir, which is D:")
        );
    }

    #[test]
    fn conflicting_settings_are_rejected_with_the_messages_of_rocketmq() {
        assert_eq!(
            rejection("namesrvAddr=noport"),
            "The Name Server Address[noport] illegal, please set it as follows, \"127.0.0.1:9876;192.168.0.1:9876\""
        );
        assert_eq!(rejection("brokerRole=SLAVE\nbrokerId=0"), "Slave's brokerId must be > 0");
        assert!(rejection("enableControllerMode=true\nenableDLegerCommitLog=true").contains("cannot both be true."));
        assert!(load_broker("namesrvAddr=a:1;[::1]:2;").is_ok());
    }

    #[test]
    fn the_address_server_is_used_only_without_namesrv_addr() {
        let url_for = |text: &str| load_broker(text).unwrap().0.address_server();
        let on = "fetchNamesrvAddrByAddressServer=true\n";
        assert_eq!(url_for(""), None);
        assert_eq!(url_for(&format!("{on}namesrvAddr=a:1")), None);
        for (text, url) in [
            ("", "http://jmenv.tbsite.net:8080/rocketmq/nsaddr"),
            ("namesrvAddr=\nrmqAddressServerDomain=a.b", "http://a.b:8080/rocketmq/nsaddr"),
            ("rmqAddressServerDomain=a.b:80\nrmqAddressServerSubGroup=x", "http://a.b:80/rocketmq/x"),
        ] {
            assert_eq!(url_for(&format!("{on}{text}")).as_deref(), Some(url), "{text}");
        }
        // RocketMQ does not show them, either.
        let settings = load_broker(on).unwrap().0;
        let shown = settings.pairs().into_iter().chain(settings.printed(false));
        assert!(!shown.map(|(key, _)| key).any(|key| key.starts_with("rmqAddressServer")));
    }

    #[test]
    fn the_registered_addresses_are_explained() {
        let choice = |text: &str| {
            let environment = Environment {
                ip: "10.1.2.3".into(),
                ip_reason: "of eth0, the only one".into(),
                ..Environment::default()
            };
            let mut settings = BrokerSettings::new(&environment);
            settings.load(&Properties::parse(Path::new("b"), text.as_bytes()).unwrap()).unwrap();
            settings.address_choice()
        };
        let chosen = "clients are told to connect to 10.1.2.3 (of eth0, the only one; set brokerIP1 to override)";
        assert_eq!(choice(""), format!("{chosen}, slaves too"));
        assert_eq!(choice("brokerIP2=broker.lan"), format!("{chosen}, slaves to broker.lan (set by brokerIP2)"));
        assert_eq!(
            choice("brokerIP1=fd00::1"),
            "clients are told to connect to fd00::1 (set by brokerIP1), slaves to 10.1.2.3 (of eth0, the only one; \
             set brokerIP2 to override)"
        );
    }

    #[test]
    fn an_update_changes_all_or_nothing() {
        let (mut settings, _) = load_broker("").unwrap();
        let before = settings.clone();
        let update = |settings: &mut BrokerSettings, pairs: &[(&str, &str)]| {
            settings.update(&Properties::from_pairs("the request", pairs.iter().copied()))
        };
        for rejected in [
            &[("fileReservedTime", "1"), ("fileReservedTimes", "2")][..],
            &[("fileReservedTime", "1"), ("deleteFileBatchMax", "x")],
            &[("fileReservedTime", "1"), ("brokerConfigPath", "/etc/passwd")],
            &[("fileReservedTime", "1"), ("storePathRootDir", "/etc")],
        ] {
            assert!(update(&mut settings, rejected).is_err(), "{rejected:?}");
            assert_eq!(settings, before);
        }
        let changed = update(&mut settings, &[("fileReservedTime", "1"), ("deleteWhen", "04")]).unwrap();
        assert_eq!(changed.iter().map(|key| key.name).collect::<Vec<_>>(), ["fileReservedTime"]);
        assert!(changed[0].flags.is_dynamic);
        assert_eq!(settings.store.file_reserved_time, 1);
    }
}
