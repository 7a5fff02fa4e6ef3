//! The compacted and static topics that the name servers knew when this broker started, and that it lacks, as after a
//! start without its volume.
//!
//! A send must not create them. They would be ordinary topics, in which values expire and keys have other queues.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;

/// The topics by name server. One that has not responded yet has no entry.
#[derive(Default)]
pub(crate) struct LostTopics(Mutex<BTreeMap<String, BTreeSet<String>>>);

impl LostTopics {
    pub(crate) fn contains(&self, topic: &str) -> bool {
        self.0.lock().values().any(|topics| topics.contains(topic))
    }

    /// Whether the next registration with this name server must ask for the list.
    pub(crate) fn needs_list_of(&self, name_server: &str) -> bool {
        self.0.lock().get(name_server).is_none_or(|topics| !topics.is_empty())
    }

    /// Applies a name server's list. Only its first one adds topics: a topic that is being deleted leaves the brokers
    /// before it leaves the name servers.
    pub(crate) fn note(&self, name_server: &str, list: &str, is_missing: impl Fn(&str) -> bool) {
        let listed: BTreeSet<String> = list.split(',').filter(|name| !name.is_empty()).map(str::to_owned).collect();
        let mut all = self.0.lock();
        all.entry(name_server.to_owned()).and_modify(|old| old.retain(|name| listed.contains(name))).or_insert(listed);
        all.values_mut().for_each(|topics| topics.retain(|name| is_missing(name)));
    }

    /// Forgets the lists of all other name servers.
    pub(crate) fn keep_only(&self, name_servers: &[String]) {
        self.0.lock().retain(|name, _| name_servers.contains(name));
    }
}
