//! Deletes a topic at all members of a group with elections. Queues cannot be restored, so the master deletes its own
//! only once a quorum knows of the intent; a successor can then finish the deletion. The other members learn at which
//! log offset it happened, and delete the queues that have nothing newer.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use raptormq_store::{Queue, Store};
use serde::{Deserialize, Serialize};

use super::deletion;
use crate::core::Core;
use crate::pop::Pops;

/// The deletions by topic, retained while the log has older messages.
#[derive(Default)]
pub(crate) struct Deletions(Mutex<BTreeMap<String, Deletion>>);

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Deletion {
    /// The master has yet to delete it.
    is_pending: bool,
    /// The end of the log at the last deletion.
    log_offset: i64,
}

impl Deletions {
    /// Schedules the deletion for when a quorum has confirmed the next metadata changes.
    pub(crate) fn announce(&self, topic: &str) {
        self.0.lock().entry(topic.to_owned()).or_default().is_pending = true;
    }

    pub(crate) fn pending(&self) -> Vec<String> {
        self.0.lock().iter().filter(|(_, deletion)| deletion.is_pending).map(|(topic, _)| topic.clone()).collect()
    }

    /// The topics that a master has deleted, each with the end of the log at that moment.
    pub(crate) fn completed(&self) -> Vec<(String, i64)> {
        let all = self.0.lock();
        let done = all.iter().filter(|(_, deletion)| deletion.log_offset > 0);
        done.map(|(topic, deletion)| (topic.clone(), deletion.log_offset)).collect()
    }

    /// Deletes a topic at the master.
    pub(crate) fn carry_out(&self, pops: &Pops, topic: &str) -> io::Result<()> {
        let log_offset = deletion::delete_topic(pops, topic)?;
        self.0.lock().insert(topic.to_owned(), Deletion { is_pending: false, log_offset });
        Ok(())
    }

    /// Deletes the queues that a master has deleted. Nothing may be copied into the log meanwhile.
    pub(crate) fn repeat(&self, core: &Core) -> io::Result<()> {
        let store = &core.store;
        for (topic, deletion) in self.snapshot(store).into_iter().filter(|(_, deletion)| !deletion.is_pending) {
            let mut old = Vec::new();
            for queue in store.queues_of(&topic) {
                if ends_before(store, &queue, deletion.log_offset)? {
                    old.push(queue.queue_id);
                }
            }
            if old.is_empty() {
                continue;
            }
            store.doomed_queues(|queue| *queue.topic == *topic && old.contains(&queue.queue_id)).delete()?;
            store.set_queue_type(&topic, raptormq_store::QueueType::Simple);
            // A recreated topic may have cached the old queues.
            if let Some(again) = core.topics.get(&topic) {
                core.topics.put(again.config.clone(), core.now_ms());
                core.topics_changed();
            }
        }
        Ok(())
    }

    pub(crate) fn snapshot(&self, store: &Store) -> BTreeMap<String, Deletion> {
        let log_start = store.log_min_offset();
        let mut all = self.0.lock();
        all.retain(|_, deletion| deletion.is_pending || deletion.log_offset > log_start);
        all.clone()
    }

    pub(crate) fn replace(&self, all: BTreeMap<String, Deletion>) {
        *self.0.lock() = all;
    }
}

fn ends_before(store: &Store, queue: &Arc<Queue>, log_offset: i64) -> io::Result<bool> {
    let end = queue.max_offset();
    Ok(end > 0 && store.local_log_offset_of(queue, end - 1)?.is_none_or(|last| last < log_offset))
}
