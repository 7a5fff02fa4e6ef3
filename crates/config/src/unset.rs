//! `slaveReadEnable` has a third state, unset, for which its `bool` is false and it has no origin.
//!
//! Its text is empty, so that settings which are listed and applied again keep their effect. The key cannot be left out
//! of such a list, because RocketMQ's tools expect it.

use crate::Entry;

pub(crate) const KEY: &str = "slaveReadEnable";

/// Whether the entry unsets its key.
pub(crate) fn is_unsetting(entry: &Entry) -> bool {
    entry.key == KEY && entry.value.trim().is_empty()
}

/// The value that the key's field gets.
pub(crate) fn text_for_field(entry: &Entry) -> &str {
    if is_unsetting(entry) { "false" } else { &entry.value }
}
