//! Moves running consumers back when a master may lack messages that they have read.
//!
//! After a power loss, a restore or a promotion by hand, new messages get the offsets of the lost ones. A consumer that
//! pulls keeps its position in memory, so correcting the stored offset would not stop it from skipping them.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use raptormq_protocol::header::PullMessageRequestHeader;

use super::pull::Pull;
use super::pull::validation::pull_flag;
use crate::core::Core;
use crate::metadata::offsets::Progress;

/// Running consumers return within this time. One that is ahead later has probably sought that offset.
const RETURN_MS_MAX: i64 = 600_000;

/// Queue ids and their end offsets, by group and topic.
type QueueEnds = HashMap<(Arc<str>, Arc<str>), Vec<(i32, i64)>>;

/// Where the queues ended when the term began, for each group that has not pulled from them since.
#[derive(Default)]
pub(crate) struct ReusedOffsets(Mutex<State>);

#[derive(Default)]
struct State {
    ends: QueueEnds,
    until_ms: i64,
}

impl ReusedOffsets {
    /// Records the ends of the queues in which groups have offsets. Called before the term's first append.
    pub(crate) fn watch(&self, core: &Core) {
        let mut ends = QueueEnds::new();
        core.offsets.for_each_listed_row(&core.groups, &mut |group, topic, row| {
            let mut of_row = Vec::new();
            row.for_each(|queue_id, progress| {
                if progress.consumed().is_some() {
                    of_row.push((queue_id, core.store.max_possible_offset(topic, queue_id)));
                }
            });
            ends.insert((group.into(), topic.into()), of_row);
        });
        *self.0.lock() = State { ends, until_ms: core.now_ms() + RETURN_MS_MAX };
        core.offsets.for_each(|_, _, _, progress| progress.recheck_next_pull());
        // Suspended pulls are only looked at again after a change of the rules.
        core.persister.rules_changed();
    }

    /// Resets the group if this is its first pull from the queue, and begins beyond the recorded end.
    #[cold]
    pub(crate) fn check(&self, core: &Core, pull: &PullMessageRequestHeader<'_>, progress: &Progress) {
        let PullMessageRequestHeader { consumer_group: group, topic, queue_id, queue_offset, .. } = *pull;
        let Some(end) = self.take(group, topic, queue_id).filter(|end| queue_offset > *end) else { return };
        // Tools choose their offsets, and do not wait for messages.
        let is_consumer = pull.sys_flag & pull_flag::SUSPEND != 0;
        if !is_consumer || progress.is_reset() || progress.is_popped() || core.is_slave() {
            return;
        }
        // A client that is reset drops the messages that it has not finished, so it must get those again too.
        if let Some(offset) = progress.consumed().map(|consumed| consumed.min(end).max(0)) {
            tracing::warn!(
                group,
                topic,
                queue_id,
                queue_offset,
                offset,
                "a consumer may have read messages that this master has lost; moving it back"
            );
            core.offsets.reset(group, topic, queue_id, offset);
        }
    }

    /// Counts a pull that has waited since before the term as the first. It was not beyond the end of its queue.
    #[cold]
    pub(super) fn note_resumed(&self, pull: &Pull) {
        self.take(&pull.group.group_name, &pull.queue.topic, pull.queue.queue_id);
    }

    /// Forgets the groups that have not returned in time.
    pub(super) fn expire(&self, now_ms: i64) {
        let mut state = self.0.lock();
        let _expired = (now_ms >= state.until_ms).then(|| std::mem::take(&mut state.ends));
        // I/O threads must not wait while a large table is freed.
        drop(state);
    }

    fn take(&self, group: &str, topic: &str, queue_id: i32) -> Option<i64> {
        let mut state = self.0.lock();
        if state.ends.is_empty() {
            return None;
        }
        let ends = state.ends.get_mut(&(Arc::from(group), Arc::from(topic)))?;
        let index = ends.iter().position(|(id, _)| *id == queue_id)?;
        Some(ends.swap_remove(index).1)
    }
}
