//! Compares settings and reports their changes, for servers and tools.

use crate::file::join_notices;
use crate::key::AnyFamily;
use crate::limits::dependent::FORCED_DELETION;
use crate::{
    BrokerRole, BrokerSettings, ControllerConfig, Entry, Environment, Key, NamesrvConfig, Properties, StoreConfig,
    unset,
};

/// Follows the name of a key that is accepted only for compatibility.
pub const NO_EFFECT: &str = "is stored, but has no effect in RaptorMQ";

/// A slave assumes this many percentage points less of the machine's memory than a master. Java:
/// `BrokerStartup.buildBrokerController`.
const SLAVE_RATIO_LESS: u32 = 10;

/// The longest time for which a proxy in local mode caches topics and groups. Querying its own broker costs almost nothing.
pub const LOCAL_REFRESH_SECONDS_MAX: u64 = 1;

impl BrokerSettings {
    /// Records that `option` takes precedence over the file's value of `key`.
    pub fn mark_overridden(&mut self, key: &str, option: &str) {
        self.overrides.insert(key.to_owned(), option.to_owned());
    }

    /// A notice about the `changes` that an option will undo at the next start.
    pub fn override_notice(&self, changes: &Properties) -> Option<String> {
        let undone = self.overrides.iter().filter(|(key, _)| changes.get(key).is_some());
        join_notices(
            undone.map(|(key, option)| format!("{option} overrides {key} at the next start, so change it too")),
        )
    }
}

impl BrokerSettings {
    /// A warning for each configured value that [`BrokerSettings::settle`] has replaced.
    pub fn adjustment_warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for adjustment in &self.adjustments.0 {
            if let Some(origin) = self.origin(adjustment.key) {
                warnings.push(format!("{origin}: {adjustment}"));
            } else if adjustment.key == FORCED_DELETION {
                warnings.push(format!("the default {adjustment}"));
            }
        }

        // The settings keep the written value of this key, because the broker's role can change.
        let key = "accessMessageInMemoryMaxRatio";
        let written = self.store.access_message_in_memory_max_ratio;
        let effective = self.store.in_memory_ratio();
        if effective != written
            && let Some(origin) = self.origin(key)
        {
            warnings.push(format!("{origin}: {key}={written} is read as {effective} at a slave, as in RocketMQ"));
        }
        warnings
    }
}

impl StoreConfig {
    /// The percentage of the machine's memory that is assumed to cache the newest messages.
    pub fn in_memory_ratio(&self) -> u32 {
        match self.broker_role {
            BrokerRole::Slave => self.access_message_in_memory_max_ratio.saturating_sub(SLAVE_RATIO_LESS),
            BrokerRole::AsyncMaster | BrokerRole::SyncMaster => self.access_message_in_memory_max_ratio,
        }
    }
}

/// A notice for each value that was replaced as a result of `changes`.
pub fn adjustment_notices(before: &BrokerSettings, after: &BrokerSettings, changes: &Properties) -> Vec<String> {
    let mut notices = Vec::new();
    for adjustment in &after.adjustments.0 {
        if changes.get(adjustment.key).is_some() || !before.adjustments.0.contains(adjustment) {
            notices.push(adjustment.to_string());
        }
    }
    notices
}

/// The broker's key of that name.
pub fn broker_key(name: &str) -> Option<Key> {
    BrokerSettings::new(&Environment::default()).keys().into_iter().find(|key| key.name == name)
}

/// A duration or a size as a plain number, because RocketMQ ignores one with a suffix. Other values are unchanged.
pub fn plain_value(key: &str, value: &str) -> String {
    let number = find_in_families(&|family| family.unit_of(key)?.parse(value.trim()).map(|number| number.to_string()));
    number.unwrap_or_else(|| value.to_owned())
}

/// Whether two texts give a key the same value.
pub fn is_same_value(key: &str, one: &str, other: &str) -> bool {
    // RocketMQ has keys that are not declared here, and a server may write a list with other separators.
    let [one, other] = [one, other].map(|value| as_listed(key, value).replace([',', ';', ' '], "").to_lowercase());
    one == other || one.parse::<f64>().is_ok_and(|number| other.parse() == Ok(number))
}

/// A value as a server lists it. An invalid one is unchanged.
fn as_listed(key: &str, value: &str) -> String {
    let entry = Entry { key: key.to_owned(), value: value.to_owned(), line: 0 };
    let listed = find_in_families(&|family| {
        family.set_text(key, unset::text_for_field(&entry)).ok()?;
        family.text_of(key)
    });
    listed.unwrap_or(entry.value)
}

/// The first result for the defaults of a family that can be changed at runtime.
fn find_in_families(find: &dyn Fn(&mut dyn AnyFamily) -> Option<String>) -> Option<String> {
    let mut broker = BrokerSettings::new(&Environment::default());
    for family in broker.families_mut() {
        if let Some(found) = find(family) {
            return Some(found);
        }
    }
    find(&mut NamesrvConfig::default()).or_else(|| find(&mut ControllerConfig::default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_compared_by_their_meaning() {
        for (key, typed, listed, is_same) in [
            ("fileReservedTime", "7d", "168", true),
            ("fileReservedTime", "7d", "7", false),
            ("fileReservedTime", "soon", "72", false),
            ("waitSecondsForService", "2min", "120", true),
            ("scanInactiveMasterInterval", "6s", "6000", true),
            ("slaveReadEnable", "", "false", true),
            ("onlyInRocketMq", "1", "1.0", true),
        ] {
            assert_eq!(is_same_value(key, typed, listed), is_same, "{key}={typed}");
        }
        assert_eq!(plain_value("fileReservedTime", "7d"), "168");
        assert_eq!(plain_value("regionId", "7d"), "7d");
    }
}
