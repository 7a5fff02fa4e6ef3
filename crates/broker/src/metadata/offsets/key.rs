//! The keys of the offsets table, in memory and as `topic@group`.

use std::sync::Arc;

use crate::metadata::names::is_lmq;

/// Separates topic and group in a key.
const SEPARATOR: char = '@';

/// The key suffix of the rows with [skipped offsets](super::Progress::skipped). RocketMQ ignores keys with a third part.
/// LMQ groups have no such rows, because their names may end like this.
pub(super) const SKIPPED_SUFFIX: &str = "@skipped";

/// Where the name of an LMQ group begins in a key.
const BEFORE_LMQ_GROUP: &str = "@%LMQ%";

/// Topic and group of a row of offsets; `None` for any other key. The names of LMQs and of LMQ groups may contain the
/// separator.
pub(crate) fn split_key(key: &str) -> Option<(&str, &str)> {
    if let Some(at) = key.find(BEFORE_LMQ_GROUP) {
        return Some((&key[..at], &key[at + SEPARATOR.len_utf8()..]));
    }
    let is_of_skipped = key.strip_suffix(SKIPPED_SUFFIX).is_some_and(|rest| rest.contains(SEPARATOR));
    key.rsplit_once(SEPARATOR).filter(|_| !is_of_skipped)
}

/// Whether the key is that of an LMQ group's row.
pub(crate) fn is_session_key(key: &str) -> bool {
    split_key(key).is_some_and(|(_, group)| is_lmq(group))
}

/// The keys of a row's offsets and skipped offsets, given either.
pub(crate) fn row_keys(key: &str) -> impl Iterator<Item = String> {
    let key = key.strip_suffix(SKIPPED_SUFFIX).filter(|_| split_key(key).is_none()).unwrap_or(key);
    std::iter::once(key.to_owned()).chain((!is_session_key(key)).then(|| format!("{key}{SKIPPED_SUFFIX}")))
}

/// Whether [`split_key`] finds the name of this LMQ again, so that offsets in it can be stored.
pub(crate) fn is_key_topic(topic: &str) -> bool {
    !topic.contains(BEFORE_LMQ_GROUP)
}

/// A borrowed key of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Key<'a> {
    pub(super) group: &'a str,
    pub(super) topic: &'a str,
}

impl Key<'_> {
    /// The key as it appears in files.
    pub(super) fn joined(self) -> String {
        format!("{}{SEPARATOR}{}", self.topic, self.group)
    }
}

/// An owned key of the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct OwnedKey {
    pub(super) group: Arc<str>,
    pub(super) topic: Arc<str>,
}

impl OwnedKey {
    /// The key as it appears in files.
    pub(super) fn joined(&self) -> String {
        self.borrowed().joined()
    }

    pub(super) fn borrowed(&self) -> Key<'_> {
        Key { group: &self.group, topic: &self.topic }
    }
}

impl std::hash::Hash for OwnedKey {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        self.borrowed().hash(state);
    }
}

impl papaya::Equivalent<OwnedKey> for Key<'_> {
    fn equivalent(&self, key: &OwnedKey) -> bool {
        *self == key.borrowed()
    }
}
