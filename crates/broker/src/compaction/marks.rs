//! Tells the store which topics are compacted.

use std::collections::BTreeSet;

use raptormq_protocol::collections::CollectTree;

use crate::core::Core;
use crate::metadata::change_feed::{Revision, Tracked};
use crate::metadata::topics::is_compacted;

/// What the store has been told.
pub(super) struct Marks {
    /// The state of the topics that was applied last.
    revision: Revision,
    pub(super) topics: BTreeSet<String>,
}

impl Marks {
    pub(super) fn new(core: &Core) -> Marks {
        // The store has marked every topic with a compacted log, even if that topic was deleted since.
        let topics = core.store.compacted_queues().iter().map(|queue| queue.topic.to_string()).collect_tree();
        let mut marks = Marks { revision: core.topics.revision(), topics };
        marks.apply_all(core);
        marks
    }

    /// Applies the topics that have changed.
    pub(super) fn update(&mut self, core: &Core) {
        let Some((delta, revision)) = core.topics.changes_since(self.revision) else { return self.apply_all(core) };
        delta.removed.iter().for_each(|name| self.apply(core, name, false));
        delta.changed.topic_config_table.iter().for_each(|(name, config)| self.apply(core, name, is_compacted(config)));
        self.revision = revision;
    }

    fn apply_all(&mut self, core: &Core) {
        let listing = core.topics.list();
        let compacted = listing.entries.iter().filter(|topic| is_compacted(&topic.config));
        let wanted: BTreeSet<String> = compacted.map(|topic| topic.config.topic_name.clone()).collect_tree();
        (&self.topics - &wanted).iter().for_each(|name| self.apply(core, name, false));
        wanted.iter().for_each(|name| self.apply(core, name, true));
        self.revision = listing.revision;
    }

    fn apply(&mut self, core: &Core, topic: &str, is_compacted: bool) {
        if is_compacted {
            self.topics.insert(topic.to_owned());
        } else if !self.topics.remove(topic) && !core.store.is_compacted(topic) {
            return;
        }
        core.store.set_compacted(topic, is_compacted);
    }
}
