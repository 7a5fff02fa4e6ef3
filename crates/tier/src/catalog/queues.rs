//! What the segments hold of each queue.

use std::collections::BTreeMap;
use std::ops::Range;

use raptormq_store::QueueType;
use smol_str::SmolStr;

use super::Deletion;
use crate::segment::Run;

/// Marks of all queues together: 16 MiB. Each queue may keep [`MARKS_MIN`] even if that exceeds this number.
pub(super) const MARKS_MAX: usize = 1 << 20;
/// Thinning leaves a queue its first and last mark.
const MARKS_MIN: usize = 2;

/// The place of one message: the first of a run, when that was uploaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark {
    /// Its queue offset.
    pub offset: i64,
    /// Its log offset.
    pub log_offset: i64,
}

/// What the bucket has of one queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueState {
    /// The queue's format.
    pub queue_type: QueueType,
    /// The live offsets. When all have expired the range is empty, and still says where the queue ends.
    pub offsets: Range<i64>,
    /// No live record is before this log offset. Earlier ones have expired, or belong to a deleted queue.
    pub live_from: i64,
    /// No record is after this log offset. It is the last record's, except after a rewind.
    pub last_log_offset: i64,
    /// The highest store timestamp of the last run that was added.
    pub last_ms: i64,
    /// The starts of its live runs in order. A merged run has several.
    pub marks: Vec<Mark>,
    /// Every live run that starts at or after this log offset has a mark. To limit memory, the earlier marks of a queue
    /// with very many runs are only a sample: other runs may lie between them, or before the first.
    pub sampled_to: i64,
    /// Whether the last runs were set aside. The queue may then end before `offsets.end`, if they began after a gap.
    pub(crate) is_rewound: bool,
}

/// The queues of all topics.
#[derive(Clone, Debug)]
pub(super) struct Queues {
    /// A topic is removed when it has neither queues nor bytes.
    pub(super) topics: BTreeMap<SmolStr, Topic>,
    pub(super) queue_count: usize,
    pub(super) mark_count: usize,
    pub(super) marks_max: usize,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Topic {
    pub(super) queues: BTreeMap<i32, QueueState>,
    /// Bytes of its records in the segments, live or not.
    pub(super) bytes: u64,
}

/// Is told of each queue that changes or disappears.
pub(super) type OnChange<'a> = &'a mut dyn FnMut(&SmolStr, i32);

impl QueueState {
    /// Whether every segment with live records of the queue contains one of its marks.
    pub fn has_all_marks(&self) -> bool {
        self.sampled_to <= self.live_from
    }

    fn before(run: &Run) -> QueueState {
        QueueState {
            queue_type: run.queue_type,
            offsets: run.offsets.start..run.offsets.start,
            live_from: run.first_log_offset,
            last_log_offset: run.first_log_offset,
            last_ms: run.last_ms,
            marks: Vec::new(),
            sampled_to: run.first_log_offset,
            is_rewound: false,
        }
    }

    /// Whether a new run belongs to a later queue of the same name.
    fn is_recreated_by(&self, run: &Run) -> bool {
        let last_known = match self.is_rewound {
            true => self.marks.last().map_or(self.offsets.start, |mark| mark.offset),
            false => self.offsets.end.saturating_sub(1),
        };
        run.offsets.start <= last_known || run.queue_type != self.queue_type
    }

    fn push(&mut self, run: &Run) {
        if self.marks.len() == self.marks.capacity() {
            // Doubling would double the memory that the budget allows.
            self.marks.reserve_exact(self.marks.len() / 4 + 1);
        }
        self.marks.push(Mark { offset: run.offsets.start, log_offset: run.first_log_offset });
        (self.offsets.end, self.last_log_offset, self.last_ms) = (run.offsets.end, run.last_log_offset, run.last_ms);
        self.is_rewound = false;
    }

    /// Drops the runs before a log offset. The remaining ones start at or after `offset`.
    fn start_at(&mut self, log_offset: i64, offset: i64) {
        self.drop_marks_before(log_offset);
        self.offsets.start = match self.marks.first() {
            Some(next) if self.has_all_marks() => next.offset,
            None if self.has_all_marks() || self.last_log_offset < log_offset => self.offsets.end,
            _ => offset.max(self.offsets.start).min(self.offsets.end),
        };
    }

    /// Drops the runs in a range of the log. If earlier ones remain, that leaves a gap.
    fn lose(&mut self, log: &Range<i64>) {
        let is_first = self.has_all_marks() && self.marks.first().is_some_and(|first| log.contains(&first.log_offset));
        if is_first || log.contains(&self.live_from) {
            self.start_at(log.end, self.offsets.start);
        }
        self.marks.retain(|mark| !log.contains(&mark.log_offset));
    }

    /// Deletes the records before a log offset, which may be within a run.
    fn delete_before(&mut self, log_end: i64) {
        if log_end <= self.live_from {
            return;
        }
        if let Some(last) = self.drop_marks_before(log_end) {
            self.offsets.start = last.offset.saturating_add(1).min(self.offsets.end);
        }
        // The rest of that run has no mark.
        self.sampled_to = self.sampled_to.max(log_end.saturating_add(1));
    }

    /// Raises `live_from`, and returns the last mark before it.
    fn drop_marks_before(&mut self, log_offset: i64) -> Option<Mark> {
        self.live_from = log_offset;
        let count = self.marks.partition_point(|mark| mark.log_offset < log_offset);
        let last = self.marks.drain(..count).next_back();
        if self.marks.len() < self.marks.capacity() / 2 {
            self.marks.shrink_to_fit();
        }
        last
    }

    /// Drops the runs from a log offset on.
    fn rewind(&mut self, log_offset: i64) {
        let count = self.marks.partition_point(|mark| mark.log_offset < log_offset);
        if let Some(first) = self.marks.drain(count..).next() {
            self.offsets.end = first.offset.max(self.offsets.start);
        }
        self.last_log_offset = log_offset.saturating_sub(1);
        self.sampled_to = self.sampled_to.min(log_offset);
        self.is_rewound = true;
    }

    /// Keeps at most `count_max` marks. It drops them where they are close, so that no search covers much of the log.
    fn thin(&mut self, count_max: usize) {
        let [first, .., last] = self.marks[..] else { return };
        // Any three marks that remain span more than this.
        let distance_max = last.log_offset.abs_diff(first.log_offset) / ((count_max - 1) / 2).max(1) as u64;
        let mut kept = vec![first];
        for pair in self.marks[1..].windows(2) {
            if pair[1].log_offset.abs_diff(kept[kept.len() - 1].log_offset) > distance_max {
                kept.push(pair[0]);
            } else {
                self.sampled_to = self.sampled_to.max(pair[0].log_offset.saturating_add(1));
            }
        }
        kept.push(last);
        kept.shrink_to_fit();
        self.marks = kept;
    }
}

impl Default for Queues {
    fn default() -> Queues {
        Queues { topics: BTreeMap::new(), queue_count: 0, mark_count: 0, marks_max: MARKS_MAX }
    }
}

impl Queues {
    pub(super) fn get(&self, topic: &str, queue_id: i32) -> Option<&QueueState> {
        self.topics.get(topic)?.queues.get(&queue_id)
    }

    /// Appends a run to its queue, and returns whether that replaced an earlier queue.
    pub(super) fn add(&mut self, run: &Run) -> bool {
        let topic = self.topics.entry(run.topic.clone()).or_default();
        topic.bytes = topic.bytes.saturating_add(run.bytes);
        let queue = topic.queues.entry(run.queue_id).or_insert_with(|| {
            self.queue_count += 1;
            QueueState::before(run)
        });
        let is_recreated = queue.is_recreated_by(run);
        if is_recreated || queue.offsets.is_empty() {
            self.mark_count -= queue.marks.len();
            *queue = QueueState::before(run);
        }
        queue.push(run);
        self.mark_count += 1;
        is_recreated
    }

    /// Accounts for a run that has left the bucket.
    pub(super) fn reclaim(&mut self, run: &Run, on_change: OnChange<'_>) {
        if let Some(queue) = self.topics.get_mut(&run.topic).and_then(|topic| topic.queues.get_mut(&run.queue_id))
            && run.last_log_offset >= queue.live_from
        {
            self.mark_count -= queue.marks.len();
            queue.start_at(run.last_log_offset.saturating_add(1), run.offsets.end);
            self.mark_count += queue.marks.len();
            on_change(&run.topic, run.queue_id);
        }
        self.subtract(&run.topic, run.bytes);
    }

    /// Accounts for segments that have left the bucket with unknown runs. Their bytes cannot be subtracted.
    pub(super) fn lose(&mut self, log: &Range<i64>, on_change: OnChange<'_>) {
        for (name, topic) in &mut self.topics {
            for (queue_id, queue) in &mut topic.queues {
                if queue.live_from < log.end && log.start <= queue.last_log_offset {
                    queue.lose(log);
                    on_change(name, *queue_id);
                }
            }
        }
        self.recount();
    }

    /// Deletes records. A queue that has no later ones is forgotten, and its runs are thereby dead.
    pub(super) fn delete(&mut self, deletion: &Deletion, on_change: OnChange<'_>) {
        let Some(topic) = self.topics.get_mut(&deletion.topic) else { return };
        let queue_ids = deletion.queue_id.map_or(i32::MIN..=i32::MAX, |queue_id| queue_id..=queue_id);
        let deleted = topic.queues.extract_if(queue_ids, |queue_id, queue| {
            on_change(&deletion.topic, *queue_id);
            self.mark_count -= queue.marks.len();
            if queue.last_log_offset < deletion.log_end {
                return true;
            }
            queue.delete_before(deletion.log_end);
            self.mark_count += queue.marks.len();
            false
        });
        self.queue_count -= deleted.count();
        self.subtract(&deletion.topic, 0);
    }

    /// Drops everything from a log offset on.
    pub(super) fn rewind(&mut self, log_offset: i64, dropped: &[Run], on_change: OnChange<'_>) {
        for (name, topic) in &mut self.topics {
            topic.queues.retain(|queue_id, queue| {
                if queue.last_log_offset < log_offset {
                    return true;
                }
                on_change(name, *queue_id);
                queue.rewind(log_offset);
                queue.live_from < log_offset
            });
        }
        for run in dropped {
            // The first of its runs may have had no mark.
            if let Some(queue) = self.topics.get_mut(&run.topic).and_then(|topic| topic.queues.get_mut(&run.queue_id)) {
                queue.offsets.end = queue.offsets.end.min(run.offsets.start).max(queue.offsets.start);
            }
            self.subtract(&run.topic, run.bytes);
        }
        self.topics.retain(|_, topic| topic.bytes > 0 || !topic.queues.is_empty());
        self.recount();
    }

    /// Thins out the queues with the most marks if there are too many. That frees a quarter of the budget, so its cost
    /// for each mark that is added is constant.
    pub(super) fn limit_marks(&mut self) {
        let budget = self.marks_max.max(2 * MARKS_MIN * self.queue_count);
        if self.mark_count <= budget {
            return;
        }
        let mut counts: Vec<usize> = self.all().map(|queue| queue.marks.len()).collect();
        counts.sort_unstable();
        let (mut left, mut share) = (budget - budget / 4, 0);
        for (index, count) in counts.iter().enumerate() {
            share = left / (counts.len() - index);
            if *count > share {
                break;
            }
            left -= count;
        }
        let queues = self.topics.values_mut().flat_map(|topic| topic.queues.values_mut());
        queues.filter(|queue| queue.marks.len() > share).for_each(|queue| queue.thin(share));
        self.recount();
    }

    pub(super) fn recount(&mut self) {
        (self.queue_count, self.mark_count) = (self.all().count(), self.all().map(|queue| queue.marks.len()).sum());
    }

    fn all(&self) -> impl Iterator<Item = &QueueState> {
        self.topics.values().flat_map(|topic| topic.queues.values())
    }

    fn subtract(&mut self, name: &str, bytes: u64) {
        let Some(topic) = self.topics.get_mut(name) else { return };
        topic.bytes = topic.bytes.saturating_sub(bytes);
        if topic.bytes == 0 && topic.queues.is_empty() {
            self.topics.remove(name);
        }
    }
}
