//! Changes settings at runtime.

use std::collections::BTreeSet;

use crate::key::{AnyFamily, Key};
use crate::{ConfigError, Environment, Properties, unset};

/// Applies `changes` and returns the keys whose values changed. An error can leave some changes applied, so callers
/// pass a copy of their settings.
///
/// `pending` collects the changed keys that are not in effect. They count as changed whenever they are set again, so
/// that a repeated request gets the same notice.
pub(super) fn update(
    families: &mut [&mut dyn AnyFamily],
    changes: &Properties,
    black_list: &str,
    environment: &Environment,
    pending: &mut BTreeSet<&'static str>,
) -> Result<Vec<&'static Key>, ConfigError> {
    let mut changed: Vec<&'static Key> = Vec::new();
    for entry in &changes.entries {
        let rejected = |reason| Err(ConfigError::Refused { key: entry.key.clone(), reason });
        if black_list.split(';').any(|listed| listed.trim() == entry.key) {
            return rejected("this key is in configBlackList, so it cannot be changed at runtime");
        }
        let mut is_known = false;
        for family in families.iter_mut() {
            let Some(key) = family.keys().iter().find(|known| known.name == entry.key) else { continue };
            if key.name == "brokerName" {
                return rejected(
                    "this key can only be set in the config file, because routes, receipts and replicas identify a \
                     running broker by its name. Set it there, and restart the broker",
                );
            }
            if key.flags.is_fixed {
                return rejected("this key can only be set in the config file");
            }
            is_known = true;
            let before = family.text_of(key.name);
            family.set_text(key.name, unset::text_for_field(entry)).map_err(|value| ConfigError::Value {
                origin: changes.origin(entry),
                default: family.default_of(key.name, environment).unwrap_or_default(),
                value,
            })?;
            let differs = family.text_of(key.name) != before || pending.contains(key.name);
            if differs && !changed.iter().any(|known| known.name == key.name) {
                changed.push(key);
            }
        }
        if !is_known {
            return rejected("there is no such key; getBrokerConfig and getNamesrvConfig list the valid keys");
        }
    }
    pending.extend(changed.iter().filter(|key| !key.flags.is_dynamic).map(|key| key.name));
    Ok(changed)
}
