//! Tells the store which topics are compacted.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use raptormq_protocol::collections::CollectTree;

use crate::core::Core;
use crate::metadata::change_feed::{Revision, Tracked};
use crate::metadata::topics::is_compacted;

/// What the store has been told.
pub(super) struct Marks {
    /// The state of the topics that was applied last. Locked first, and during an update, which may wait for a deletion.
    revision: Mutex<Revision>,
    pub(super) topics: Mutex<BTreeSet<String>>,
}

impl Marks {
    pub(super) fn new(core: &Core) -> Marks {
        // The store has marked every topic with a compacted log, even if that topic was deleted since.
        let topics: BTreeSet<String> =
            core.store.compacted_queues().iter().map(|queue| queue.topic.to_string()).collect_tree();
        let marks = Marks { revision: Mutex::new(core.topics.revision()), topics: Mutex::new(topics) };
        marks.apply_all(core, &mut marks.revision.lock());
        marks
    }

    /// Applies the topics that have changed.
    pub(super) fn update(&self, core: &Core) {
        let mut applied = self.revision.lock();
        let Some((delta, revision)) = core.topics.changes_since(*applied) else {
            return self.apply_all(core, &mut applied);
        };
        delta.removed.iter().for_each(|name| self.apply(core, name, false));
        delta.changed.topic_config_table.iter().for_each(|(name, config)| self.apply(core, name, is_compacted(config)));
        *applied = revision;
    }

    fn apply_all(&self, core: &Core, applied: &mut Revision) {
        let listing = core.topics.list();
        let compacted = listing.entries.iter().filter(|topic| is_compacted(&topic.config));
        let wanted: BTreeSet<String> = compacted.map(|topic| topic.config.topic_name.clone()).collect_tree();
        let unwanted = &*self.topics.lock() - &wanted;
        unwanted.iter().for_each(|name| self.apply(core, name, false));
        wanted.iter().for_each(|name| self.apply(core, name, true));
        *applied = listing.revision;
    }

    fn apply(&self, core: &Core, topic: &str, is_compacted: bool) {
        if is_compacted {
            self.topics.lock().insert(topic.to_owned());
        } else if !self.topics.lock().remove(topic) && !core.store.is_compacted(topic) {
            return;
        }
        core.store.set_compacted(topic, is_compacted);
    }
}
