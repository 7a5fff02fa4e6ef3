//! Some keys mean something of their own while they are unset. Their field then has its default, and they have no origin.
//!
//! An empty value restores that state. It is listed as the default, because programs parse the listed value.

use crate::Entry;

/// Each of these keys, with the value of its field while it is unset.
const KEYS: [(&str, &str); 3] =
    [("brokerRole", "ASYNC_MASTER"), ("minInSyncReplicas", "1"), ("slaveReadEnable", "false")];

/// Whether the entry unsets its key.
pub(crate) fn is_unsetting(entry: &Entry) -> bool {
    unsets(&entry.key, &entry.value)
}

/// Whether this value unsets this key.
pub(crate) fn unsets(key: &str, value: &str) -> bool {
    unset_text(key, value).is_some()
}

/// The value that the key's field gets.
pub(crate) fn text_for_field(entry: &Entry) -> &str {
    unset_text(&entry.key, &entry.value).unwrap_or(&entry.value)
}

fn unset_text(key: &str, value: &str) -> Option<&'static str> {
    let (_, text) = KEYS.iter().find(|(known, _)| *known == key)?;
    value.trim().is_empty().then_some(text)
}
