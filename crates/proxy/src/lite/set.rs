//! The proxy's copy of one client's subscriptions, with its version, and the changes that brokers have missed.
//!
//! A client that has come from another proxy does not repeat its set at once. Until it does, the copy is partial: it is
//! only ever added to what a broker has, and never replaces that.
//!
//! A version is the time of a change in microseconds, or more than any version that this session has seen. A broker
//! that has restarted between two changes does not rely on it: see `liteCopy` in `docs/internals/formats.md`.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use raptormq_protocol::body::{LiteSubscriptionAction as Action, OffsetOption, OffsetOptionType};

use super::Limits;
use super::limits::Reservation;
use crate::context::now_ms;

/// The approximate memory overhead of a name, in addition to its text.
const NAME_BYTES: usize = 64;
/// The approximate memory of a missed change of one name.
const MISSED_BYTES: usize = 256;
/// The offset option for the end of a lite topic.
const AT_END: OffsetOption = OffsetOption { kind: OffsetOptionType::Policy, value: 2 };

pub(super) struct Set {
    /// Each with the version of its last addition through this session, or 0.
    names: BTreeMap<Box<str>, i64>,
    extent: Extent,
    /// Of the latest change that this session knows of.
    version: i64,
    /// The copy accounts for all changes through other sessions up to this version.
    base_version: i64,
    memory: Reservation,
    /// The brokers that are behind, with the partial changes that the copy alone would not make up for.
    missed: HashMap<Arc<str>, Missed>,
    missed_memory: Reservation,
    /// The number of times that a broker has missed a change.
    miss_count: u64,
}

/// The latest change of each name.
type Missed = BTreeMap<String, (Action, Option<OffsetOption>)>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Extent {
    /// The client may have further subscriptions.
    Partial,
    Complete,
    /// The client has terminated or timed out, and must not be restored.
    Ended,
}

/// A change of a client's subscriptions.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Change {
    pub(super) action: Action,
    pub(super) names: Vec<String>,
    pub(super) offset_option: Option<OffsetOption>,
}

impl Change {
    pub(super) fn new(action: Action, names: Vec<String>) -> Change {
        Change { action, names, offset_option: None }
    }

    pub(super) fn is_partial(&self) -> bool {
        matches!(self.action, Action::PartialAdd | Action::PartialRemove)
    }
}

impl Set {
    pub(super) fn new(limits: &Limits) -> Set {
        Set {
            names: BTreeMap::new(),
            extent: Extent::Partial,
            version: 0,
            base_version: 0,
            memory: limits.reservation(),
            missed: HashMap::new(),
            missed_memory: limits.reservation(),
            miss_count: 0,
        }
    }

    pub(super) fn extent(&self) -> Extent {
        self.extent
    }

    pub(super) fn version(&self) -> i64 {
        self.version
    }

    pub(super) fn miss_count(&self) -> u64 {
        self.miss_count
    }

    /// The version for a change that the client requests now.
    pub(super) fn next_version(&self) -> i64 {
        now_ms().saturating_mul(1000).max(self.version.saturating_add(1))
    }

    /// The size of the set if these names were added.
    pub(super) fn count_with(&self, names: &[String]) -> usize {
        self.names.len() + names.iter().filter(|name| !self.names.contains_key(name.as_str())).count()
    }

    /// Returns `false` if the names do not fit into memory. They are then all forgotten.
    pub(super) fn apply(&mut self, change: &Change, version: i64) -> bool {
        let (Change { action, names, .. }, mut bytes) = (change, self.memory.bytes);
        let mut before = BTreeMap::new();
        match action {
            Action::CompleteAdd => {
                (before, self.extent, bytes) = (std::mem::take(&mut self.names), Extent::Complete, 0)
            }
            Action::CompleteRemove => (self.names, self.extent, bytes) = (BTreeMap::new(), Extent::Ended, 0),
            Action::PartialAdd if self.extent == Extent::Ended => self.extent = Extent::Partial,
            Action::PartialAdd | Action::PartialRemove => {}
        }
        for name in names {
            let added = if change.is_partial() { version } else { before.get(name.as_str()).copied().unwrap_or(0) };
            match action {
                Action::PartialAdd | Action::CompleteAdd
                    if self.names.insert(name.as_str().into(), added).is_none() =>
                {
                    bytes += NAME_BYTES + name.len();
                }
                Action::PartialRemove if self.names.remove(name.as_str()).is_some() => bytes -= NAME_BYTES + name.len(),
                _ => {}
            }
        }
        self.version = self.version.max(version);
        if !change.is_partial() {
            self.base_version = self.base_version.max(version);
        }
        let fits = self.memory.resize(bytes);
        if !fits {
            (self.names, self.extent) = (BTreeMap::new(), Extent::Partial);
        }
        for missed in self.missed.values_mut() {
            if change.is_partial() {
                for name in names {
                    missed.remove(name);
                }
            } else {
                missed.retain(|name, (action, _)| {
                    (*action == Action::PartialAdd) == self.names.contains_key(name.as_str())
                });
            }
        }
        self.charge_missed();
        fits
    }

    /// The change that undoes a partial one which has not been applied yet.
    pub(super) fn inverse(&self, change: &Change) -> Option<Change> {
        let action = match change.action {
            Action::PartialAdd => Action::PartialRemove,
            Action::PartialRemove => Action::PartialAdd,
            Action::CompleteAdd | Action::CompleteRemove => return None,
        };
        let is_affected = |name: &&String| self.names.contains_key(name.as_str()) == (action == Action::PartialAdd);
        Some(Change::new(action, change.names.iter().filter(is_affected).cloned().collect()))
    }

    /// Forgets the names and the missed changes if the client has since made a change through another session.
    pub(super) fn outdate(&mut self, foreign_version: i64) {
        if foreign_version > self.base_version && self.extent != Extent::Ended {
            self.missed.values_mut().for_each(BTreeMap::clear);
            self.apply(&Change::new(Action::CompleteAdd, Vec::new()), foreign_version);
            self.extent = Extent::Partial;
        }
        self.version = self.version.max(foreign_version);
    }

    /// Records that a change has not reached a broker.
    pub(super) fn note_missed(&mut self, broker: &Arc<str>, change: &Change, requested_ms: i64) {
        // The end will have moved by the time the broker gets the change, which must skip no later message.
        let offset_option = change.offset_option.and_then(|option| match option {
            AT_END => Some(OffsetOption { kind: OffsetOptionType::Timestamp, value: requested_ms }),
            OffsetOption { kind: OffsetOptionType::TailN, .. } => None,
            option => Some(option),
        });
        let names = change.names.iter().filter(|_| change.is_partial());
        let missed = self.missed.entry(broker.clone()).or_default();
        missed.extend(names.map(|name| (name.clone(), (change.action, offset_option))));
        self.miss_count += 1;
        self.charge_missed();
    }

    /// Whether the client has added a name again that a broker reports as lost at this version. The broker then gets the
    /// addition with its next restoration, in case it has missed it.
    pub(super) fn has_regained(&mut self, broker: &str, name: &str, lost_version: i64) -> bool {
        let has_regained = lost_version > 0 && self.names.get(name).is_some_and(|added| *added > lost_version);
        if has_regained {
            self.missed.entry(broker.into()).or_default().entry(name.to_owned()).or_insert((Action::PartialAdd, None));
            self.miss_count += 1;
            self.charge_missed();
        }
        has_regained
    }

    pub(super) fn is_behind(&self, broker: &str) -> bool {
        self.missed.contains_key(broker)
    }

    /// The changes that give a broker this set; `None` if it has ended.
    pub(super) fn restoration(&self, broker: &str, is_exclusive: bool) -> Option<Vec<Change>> {
        let names = || self.names.keys().map(|name| name.to_string()).collect();
        let copy = match self.extent {
            // With names, it would take the lite topics away from any client that has subscribed since.
            Extent::Partial if is_exclusive => Change::new(Action::PartialAdd, Vec::new()),
            Extent::Partial => Change::new(Action::PartialAdd, names()),
            Extent::Complete => Change::new(Action::CompleteAdd, names()),
            Extent::Ended => return None,
        };
        let mut changes = self.after_missed_removals(broker, copy);
        changes.extend(self.missed_changes(broker, Action::PartialAdd));
        Some(changes)
    }

    /// The removals that a broker has missed, and then this change. A removal resets the offset only if it finds the
    /// subscription, which a complete set would have ended.
    pub(super) fn after_missed_removals(&self, broker: &str, change: Change) -> Vec<Change> {
        self.missed_changes(broker, Action::PartialRemove).chain([change]).collect()
    }

    fn missed_changes(&self, broker: &str, wanted: Action) -> impl Iterator<Item = Change> {
        let missed = self.missed.get(broker).into_iter().flatten().filter(move |(_, (action, _))| *action == wanted);
        missed.map(|(name, &(action, offset_option))| Change { action, names: vec![name.clone()], offset_option })
    }

    /// Records that a broker has got a [restoration](Set::restoration) that was made at this [`Set::miss_count`].
    pub(super) fn note_restored(&mut self, broker: &str, miss_count: u64) {
        if miss_count == self.miss_count {
            self.missed.remove(broker);
            self.charge_missed();
        }
    }

    /// Without memory for them, brokers get only the copy.
    fn charge_missed(&mut self) {
        if !self.missed_memory.resize(self.missed.values().map(|missed| missed.len() * MISSED_BYTES).sum()) {
            self.missed.values_mut().for_each(BTreeMap::clear);
        }
    }
}

#[cfg(test)]
mod tests {
    use raptormq_config::ProxyConfig;

    use super::*;

    fn change(action: Action, names: &str) -> Change {
        Change::new(action, names.split_whitespace().map(str::to_owned).collect())
    }

    fn apply(set: &mut Set, action: Action, names: &str) -> Option<Change> {
        set.apply(&change(action, names), set.next_version());
        assert_eq!(set.memory.bytes, set.names.len() * (NAME_BYTES + 1));
        set.restoration("broker-a", false)?.pop()
    }

    #[test]
    fn a_copy_replaces_a_brokers_set_only_if_it_is_complete() {
        let limits = Limits::new(&ProxyConfig::default());
        let set = &mut Set::new(&limits);
        assert_eq!(apply(set, Action::PartialAdd, "a b a"), Some(change(Action::PartialAdd, "a b")));
        assert_eq!(apply(set, Action::CompleteAdd, "b c"), Some(change(Action::CompleteAdd, "b c")));
        assert_eq!(apply(set, Action::PartialRemove, "a b"), Some(change(Action::CompleteAdd, "c")));
        assert_eq!(apply(set, Action::CompleteRemove, "c"), None);

        let mut others = limits.reservation();
        assert!(others.resize(crate::session::subscription_bytes_max(&ProxyConfig::default()) - 100));
        assert_eq!(apply(set, Action::CompleteAdd, "a b"), Some(change(Action::PartialAdd, "")));
    }
}
