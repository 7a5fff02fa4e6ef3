//! Reads configurations that RocketMQ starts with although they are invalid, and says how each value was read.
//!
//! RocketMQ skips a value that it cannot parse and takes every boolean but `true` for false, so such files are in use.
//! Java: `MixAll.properties2Object`. [`values`] finds a reading for one invalid value, and [`combinations`] resolves
//! values that are valid by type but cannot be used. Both rewrite the entries before they are loaded. Loading itself,
//! and with it every change at runtime, stays strict. The exception is a key that causes [deletion](crate::deletion): its
//! entry stays if it has no reading, and loading it suspends the deletion.

pub(crate) mod combinations;
mod values;

use self::values::Invalid;
use crate::key::AnyFamily;
use crate::{Family, Properties, deletion, unset};

impl Properties {
    /// Replaces each value that `family` rejects with its intended or its safest reading, or removes the entry if there
    /// is none and the key deletes nothing. Returns a warning for each.
    pub fn repair(&mut self, family: &impl Family) -> Vec<String> {
        repair(self, &mut [&mut family.clone()])
    }
}

/// Like [`Properties::repair`], for several families. They are left with the values of the file.
pub(crate) fn repair(file: &mut Properties, families: &mut [&mut dyn AnyFamily]) -> Vec<String> {
    let (written, mut warnings) = (file.clone(), Vec::new());
    file.entries.retain_mut(|entry| {
        let is_role_of_slave = entry.key == "brokerRole" && values::has_slave_id(&written);
        if unset::is_unsetting(entry) && !is_role_of_slave {
            return true;
        }
        for family in families.iter_mut() {
            if let Some(default) = values::raised_to_default(&entry.key, entry.value.trim()) {
                warnings.push(format!(
                    "{}: {}={} is read as {default}; expected a plain number of hours for less than the default, which \
                     RocketMQ uses for this value",
                    written.origin(entry),
                    entry.key,
                    entry.value.trim()
                ));
                entry.value = default.to_string();
            }
            let Err(rejection) = family.set_text(&entry.key, &entry.value) else { continue };
            let Some(key) = family.keys().iter().find(|key| key.name == entry.key) else { continue };
            let invalid = Invalid { key, text: &rejection.value, range: family.range_of(key.name), file: &written };
            let reading = invalid.reading().filter(|reading| family.set_text(key.name, reading).is_ok());
            let (line, value) = (written.origin(entry), family.text_of(key.name).unwrap_or_default());
            let (text, expected) = (&rejection.value, &rejection.expected);
            if let (None, Some(key)) = (&reading, deletion::find(key.name)) {
                warnings.push(key.describe(&line, &rejection));
                continue;
            }
            let outcome = if reading.is_some() { "is read as" } else { "is ignored, so the value is" };
            warnings.push(format!("{line}: {}={text} {outcome} {value}; expected {expected}", key.name));
            match reading {
                Some(_) => entry.value = value,
                None => return false,
            }
        }
        true
    });
    warnings
}
