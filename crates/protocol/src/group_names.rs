//! The group names that a broker accepts.

use crate::names::has_legal_characters;

/// RocketMQ 4 leaves the check of group names to clients, and some have none. Most other punctuation separates names in
/// keys, policies or paths, but a dot between two words is safe.
pub fn is_legal_for_group(name: &str) -> bool {
    name.split('.').all(|word| !word.is_empty() && has_legal_characters(word))
}
