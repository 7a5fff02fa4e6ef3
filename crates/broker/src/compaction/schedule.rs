//! Selects the next queue to compact: first those that keep an expired commit log file from being deleted, then every
//! queue once per `compactionScheduleInternal`.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use raptormq_store::{CompactionOptions, Queue};

use super::Compaction;
use crate::core::Core;
use crate::options::compaction_options;

/// How often to check whether retention waits for a queue.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The pause before a queue is compacted again after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

pub(crate) struct Schedule {
    /// When the last round over all queues began.
    round_start: Instant,
    /// The rest of that round.
    due: VecDeque<Arc<Queue>>,
    /// When the last compaction of a queue failed, by topic and queue id.
    failed: HashMap<(String, i32), Instant>,
}

impl Schedule {
    pub(crate) fn new() -> Schedule {
        Schedule { round_start: Instant::now(), due: VecDeque::new(), failed: HashMap::new() }
    }

    /// Compacts the queues that retention waits for, and those of the round for about a second. Returns the pause
    /// before the next call.
    pub(crate) fn step(&mut self, compaction: &Compaction) -> Duration {
        let (core, start) = (&*compaction.core, Instant::now());
        let is_requested = compaction.rounds.begin();
        for queue in core.store.queues_awaiting_compaction() {
            self.compact(compaction, &queue);
        }
        let (is_enabled, interval) = {
            let config = &core.settings().store;
            (config.enable_compaction, Duration::from_millis(config.compaction_schedule_internal))
        };
        let polls_topics = core.is_slave() && !core.role.is_elected();
        if !is_enabled || polls_topics && core.deletions.may_have_old_settings(&core.store) {
            self.due.clear();
        } else if is_requested || self.due.is_empty() && self.round_start.elapsed() >= interval {
            (self.round_start, self.due) = (Instant::now(), core.store.compacted_queues().into());
        }
        while let Some(queue) = self.due.pop_front() {
            self.compact(compaction, &queue);
            if start.elapsed() >= POLL_INTERVAL {
                break;
            }
        }
        self.failed.retain(|(topic, _), _| core.store.is_compacted(topic));
        if self.failed.is_empty() {
            *compaction.failure.lock() = None;
        }
        if !self.due.is_empty() {
            return Duration::ZERO;
        }
        compaction.rounds.finish();
        interval.min(POLL_INTERVAL)
    }

    fn compact(&mut self, compaction: &Compaction, queue: &Arc<Queue>) {
        let (core, key) = (&*compaction.core, (queue.topic.to_string(), queue.queue_id));
        // The topic may just have been replaced by an ordinary one with the same name.
        compaction.update_marks();
        if compaction.is_stopped()
            || !core.store.is_compacted(&queue.topic)
            || self.failed.get(&key).is_some_and(|at| at.elapsed() < RETRY_PAUSE)
        {
            return;
        }
        let options = CompactionOptions {
            tombstones_needed_from: tombstones_needed_from(core, &key),
            ..compaction_options(&core.settings().store)
        };
        match core.store.compact(queue, &options, &|| compaction.is_stopped()) {
            Err(error) if !compaction.is_stopped() => {
                compaction.note_failure(format!("cannot compact queue {} of topic {}: {error}", key.1, key.0));
                self.failed.insert(key, Instant::now());
            }
            _ => drop(self.failed.remove(&key)),
        }
    }
}

/// The offset from which a group has yet to see the tombstones of a queue, given by its topic and id.
///
/// The last survey is recent enough: a group that it lacks has read no value that an expired tombstone deletes.
fn tombstones_needed_from(core: &Core, queue: &(String, i32)) -> i64 {
    if core.settings().expires_unconsumed_tombstones() {
        return i64::MAX;
    }

    match core.backlogs.survey.load_full() {
        Some(survey) if survey.is_authoritative => survey.compacted_floors.get(queue).copied().unwrap_or(i64::MAX),
        _ => 0,
    }
}
