//! A table by topic and broker name that knows its size, so that checking `topicsMax` does not visit every topic.

use std::collections::BTreeMap;
use std::ops::Bound;

/// Topic to broker name to that group's value. No topic is empty.
#[derive(Debug, Default)]
pub(super) struct ByTopic<T> {
    topics: BTreeMap<String, BTreeMap<String, T>>,
    /// Counts a topic once per group.
    entry_count: usize,
    /// Grows with every call that may change an entry.
    revision: u64,
}

impl<T> ByTopic<T> {
    pub(super) fn get(&self, topic: &str) -> Option<&BTreeMap<String, T>> {
        self.topics.get(topic)
    }

    pub(super) fn contains(&self, topic: &str, broker_name: &str) -> bool {
        self.get(topic).is_some_and(|brokers| brokers.contains_key(broker_name))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&String, &BTreeMap<String, T>)> {
        self.topics.iter()
    }

    /// The topics of a group.
    pub(super) fn topics_of(&self, broker_name: &str) -> impl Iterator<Item = &str> {
        let entries = self.topics.iter().filter(move |(_, brokers)| brokers.contains_key(broker_name));
        entries.map(|(topic, _)| topic.as_str())
    }

    /// The topics whose names sort after `topic`.
    pub(super) fn iter_after(&self, topic: &str) -> impl Iterator<Item = (&String, &BTreeMap<String, T>)> {
        self.topics.range::<str, _>((Bound::Excluded(topic), Bound::Unbounded))
    }

    pub(super) fn revision(&self) -> u64 {
        self.revision
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.topics.is_empty() && self.entry_count == 0
    }

    /// Whether the table can take `new` more entries. A registration that adds nothing always fits.
    pub(super) fn has_capacity(&self, new: usize, max: u32) -> bool {
        new == 0 || self.entry_count + new <= max as usize
    }

    pub(super) fn insert(&mut self, topic: &str, broker_name: &str, value: T) {
        self.revision += 1;
        let brokers = match self.topics.get_mut(topic) {
            Some(brokers) => brokers,
            None => self.topics.entry(topic.to_owned()).or_default(),
        };
        self.entry_count += usize::from(brokers.insert(broker_name.to_owned(), value).is_none());
    }

    /// A group's values in all topics.
    pub(super) fn of_broker_mut(&mut self, broker_name: &str) -> impl Iterator<Item = &mut T> {
        self.revision += 1;
        self.topics.values_mut().filter_map(move |brokers| brokers.get_mut(broker_name))
    }

    /// Calls `keep` with the topic, broker name and value of every entry.
    pub(super) fn retain(&mut self, mut keep: impl FnMut(&str, &str, &mut T) -> bool) {
        self.revision += 1;
        self.entry_count = 0;
        self.topics.retain(|topic, brokers| {
            brokers.retain(|name, value| keep(topic, name, value));
            self.entry_count += brokers.len();
            !brokers.is_empty()
        });
    }

    /// Removes a topic from the groups whose names are selected.
    pub(super) fn remove(&mut self, topic: &str, is_selected: impl Fn(&str) -> bool) {
        let Some(brokers) = self.topics.get_mut(topic) else { return };
        self.revision += 1;
        let before = brokers.len();
        brokers.retain(|name, _| !is_selected(name));
        self.entry_count -= before - brokers.len();
        if brokers.is_empty() {
            self.topics.remove(topic);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_count_follows_every_change() {
        let mut table = ByTopic::default();
        for (topic, broker_name) in [("A", "a"), ("A", "a"), ("A", "b"), ("B", "a"), ("C", "b")] {
            table.insert(topic, broker_name, ());
        }
        assert!(table.has_capacity(1, 5) && !table.has_capacity(2, 5) && table.has_capacity(0, 1));
        table.remove("A", |name| name == "a");
        assert_eq!(table.entry_count, 3);
        table.retain(|_, name, ()| name != "b");
        assert_eq!(table.entry_count, 1);
        table.remove("B", |_| true);
        assert!(table.is_empty());
    }
}
