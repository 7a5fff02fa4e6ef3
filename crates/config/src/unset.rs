//! `slaveReadEnable` has a third state, unset, for which its `bool` is false and it has no origin.
//!
//! An empty value restores that state. It is listed as `false`, because programs read the listed value as a boolean.

use crate::Entry;

const KEY: &str = "slaveReadEnable";

/// Whether the entry unsets its key.
pub(crate) fn is_unsetting(entry: &Entry) -> bool {
    entry.key == KEY && entry.value.trim().is_empty()
}

/// The value that the key's field gets.
pub(crate) fn text_for_field(entry: &Entry) -> &str {
    if is_unsetting(entry) { "false" } else { &entry.value }
}
