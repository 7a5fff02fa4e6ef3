//! Measures the backlogs, and how fast they take the space that is left.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::io;
use std::sync::Arc;

use raptormq_protocol::storage::{DiskUsage, GroupBacklog, TopicUsage};
use raptormq_store::{Extent, Queue};
use raptormq_tier::Tier;

use super::claims::{Claims, first_readable};
use super::floors::{Floors, count_in_log};
use super::retention::{backlog_reserved_ms, reserved_ms_with_bucket};
use super::waiting;
use crate::core::Core;
use crate::core::backlog::{BacklogStart, Space, Survey};
use crate::deferred::Deferred;

/// Growth is measured against a survey that is at most this old. A burst that consumers absorb is shorter.
const GROWTH_WINDOW_MS: i64 = 15 * 60_000;
/// One survey is remembered for each such interval.
const SAMPLE_INTERVAL_MS: i64 = 60_000;
/// A group has stalled if its oldest message stays the same for this long. That covers a rebalance and a commit.
const STALL_MS: i64 = 30_000;
/// The commit log files that backlogs cannot use: the one that is being written, and the next.
const SPARE_FILES: u64 = 2;
/// A lone topic is rejected when this share of the space is left; see [`rejection`](super::rejection).
const LAST_PARTS: u64 = super::rejection::REJECT_FACTOR + 1;

/// What the next survey needs of the earlier ones.
#[derive(Default)]
pub(super) struct Surveyor {
    /// Oldest first.
    samples: VecDeque<Sample>,
    /// The extents of the last survey. Those of idle queues cost no disk read.
    extents: HashMap<ExtentKey, Extent>,
    /// By topic and group.
    progress: HashMap<(String, Arc<str>), Progress>,
}

/// A topic, a queue id, the first offset, the queue's first local offset and end, and the size of its side log.
type ExtentKey = (String, i32, i64, i64, i64, u64);

struct Sample {
    measured_ms: i64,
    /// The space that was left for backlogs.
    left_bytes: i64,
    topic_bytes: HashMap<String, u64>,
}

/// Shows whether a group is consuming a topic.
#[derive(Clone, Copy)]
struct Progress {
    /// The log offset and the queue offset of its oldest message.
    position: (i64, i64),
    /// When that position was first seen.
    since_ms: i64,
    changed_ms: Option<i64>,
}

/// The sums of one group's claims in one topic.
#[derive(Default)]
struct Sums {
    backlog: GroupBacklog,
    /// The claim with the oldest message: its log offset, its queue and its offset.
    oldest: Option<(i64, Arc<Queue>, i64)>,
}

impl Surveyor {
    /// Waits for the disk, but not for a bucket.
    pub(super) fn measure(
        &mut self,
        deferred: &Deferred,
        tier: Option<&Tier>,
        claims: &Claims,
        floors: &Floors,
    ) -> io::Result<Survey> {
        let core = &*deferred.core;
        let earlier = std::mem::take(&mut self.extents);
        let bucket_reserved_ms = tier.and_then(Tier::backlog_reserve_time);
        let mut survey = Survey { measured_ms: core.now_ms(), bucket_reserved_ms, ..Survey::default() };

        for floor in floors.iter() {
            let queue = &floor.queue;
            let kept = floor.offset.max(first_readable(core, queue)?);
            let extent = self.extent(core, &earlier, queue, kept)?;

            let whole_from = (floor.whole_from > floor.offset).then_some(floor.whole_from);
            let log_bytes = match whole_from {
                Some(_) => floors.bytes_in_log(&core.store, floor, kept..queue.max_offset())?,
                None => extent.log_bytes,
            };

            let usage = usage_of(&mut survey.topics, &queue.topic);
            usage.backlog_bytes += log_bytes + extent.side_log_bytes;
            usage.side_log_bytes += extent.side_log_bytes;

            let thinned_before = core.store.thinned_before(queue);
            let start = BacklogStart {
                wanted: floor.offset,
                kept,
                log_offset: extent.first_log_offset,
                archived_from: core.store.archived_after_side_log(queue),
                whole_from,
                thinned_before: (thinned_before > kept).then_some(thinned_before),
            };
            survey.starts.entry(queue.topic.to_string()).or_default().insert(queue.queue_id, start);
        }

        let waiting = waiting::estimate(deferred)?;
        core.store.set_discarded_bytes(waiting.discarded);
        for (topic, bytes) in waiting.by_topic {
            let usage = usage_of(&mut survey.topics, &topic);
            usage.backlog_bytes += bytes;
            usage.waiting_bytes = bytes;
        }

        self.add_groups(core, claims, &earlier, &mut survey)?;
        self.add_disk(core, &mut survey);
        Ok(survey)
    }

    fn extent(
        &mut self,
        core: &Core,
        earlier: &HashMap<ExtentKey, Extent>,
        queue: &Arc<Queue>,
        from: i64,
    ) -> io::Result<Extent> {
        let side_log_bytes = core.store.compaction_status(queue).bytes;
        let key = (
            queue.topic.to_string(),
            queue.queue_id,
            from,
            queue.local_min_offset(),
            queue.max_offset(),
            side_log_bytes,
        );
        let extent = match self.extents.get(&key).or_else(|| earlier.get(&key)) {
            Some(extent) => *extent,
            None => core.store.extent_from(queue, from)?,
        };
        self.extents.insert(key, extent);
        Ok(extent)
    }

    fn add_groups(
        &mut self,
        core: &Core,
        claims: &Claims,
        earlier: &HashMap<ExtentKey, Extent>,
        survey: &mut Survey,
    ) -> io::Result<()> {
        let mut all = BTreeMap::<(String, Arc<str>), Sums>::new();
        for claim in claims.of_queues.iter().filter(|claim| !claim.is_lapsed) {
            let queue = &claim.queue;
            let from = claim.offset.max(first_readable(core, queue)?);
            if from >= queue.max_offset() {
                continue;
            }

            let extent = self.extent(core, earlier, queue, from)?;
            let sums = all.entry((queue.topic.to_string(), Arc::clone(&claim.group))).or_default();
            sums.backlog.message_count += (queue.max_offset() - from).unsigned_abs();
            sums.backlog.bytes += extent.log_bytes + extent.side_log_bytes;
            if sums.oldest.as_ref().is_none_or(|(log_offset, ..)| extent.first_log_offset < *log_offset) {
                sums.oldest = Some((extent.first_log_offset, Arc::clone(queue), from));
            }
        }

        for claim in &claims.of_lite_topics {
            let sums = all.entry((claim.parent.clone(), Arc::from(claim.group.as_str()))).or_default();
            sums.backlog.message_count += claim.message_count;

            // The side logs are thinned. In the commit log, the messages are taken to have the parent's average size.
            let mut log_bytes = 0;
            let mut log_count = 0;
            for queue in core.store.queues_of(&claim.parent) {
                let from = core.store.offset_before_log_offset(&queue, claim.first_log_offset)?;
                let extent = self.extent(core, earlier, &queue, from)?;
                sums.backlog.bytes += extent.side_log_bytes;
                log_bytes += extent.log_bytes;
                log_count += count_in_log(&queue, from);
            }
            sums.backlog.bytes += (log_bytes as f64 * claim.share_of(log_count)) as u64;
            sums.oldest = Some((claim.first_log_offset, Arc::clone(&claim.first.0), claim.first.1));
        }

        let earlier_progress = std::mem::take(&mut self.progress);
        let mut stalled_bytes = HashMap::<String, u64>::new();
        for (key, Sums { mut backlog, oldest }) in all {
            let Some((log_offset, queue, offset)) = oldest else { continue };
            let position = (log_offset, offset);
            let now_ms = survey.measured_ms;
            let progress = match earlier_progress.get(&key) {
                Some(progress) if progress.position == position => *progress,
                earlier => Progress { position, since_ms: now_ms, changed_ms: earlier.map(|_| now_ms) },
            };
            if now_ms - progress.since_ms >= STALL_MS {
                let bytes = stalled_bytes.entry(key.0.clone()).or_default();
                *bytes = backlog.bytes.max(*bytes);
            }

            backlog.group = key.1.to_string();
            backlog.last_consumed_ms = progress.changed_ms;
            backlog.oldest_ms = oldest_ms(core, &queue, offset);
            let reserved_ms = if core.store.has_archive() {
                reserved_ms_with_bucket(core, survey, &key.0)
            } else {
                backlog_reserved_ms(core, &key.0).or_else(|| core.store.reserve_time(&key.0))
            };
            backlog.expires_ms = backlog.oldest_ms.zip(reserved_ms).map(|(oldest_ms, ms)| oldest_ms.saturating_add(ms));

            usage_of(&mut survey.topics, &key.0).groups.push(backlog);
            self.progress.insert(key, progress);
        }
        survey.stalled_bytes = stalled_bytes.values().sum();

        for usage in survey.topics.values_mut() {
            usage.groups.sort_by_key(|backlog| std::cmp::Reverse((backlog.bytes, backlog.message_count)));
        }
        Ok(())
    }

    fn add_disk(&mut self, core: &Core, survey: &mut Survey) {
        let state = core.store.disk_state();
        let now_ms = survey.measured_ms;
        let backlog_bytes: u64 = survey.topics.values().map(|usage| usage.backlog_bytes).sum();
        let spare_bytes = SPARE_FILES * core.store.log_file_bytes();
        survey.own_space = Space {
            limit_bytes: state.allowed_bytes.saturating_sub(spare_bytes),
            shared_limit_bytes: state.shared_allowed_bytes.saturating_sub(spare_bytes),
            margin_bytes: state.margin_bytes,
        };
        survey.space = core.backlogs.least_space(survey.own_space);
        let limit_bytes = survey.space.limit_bytes;

        // With a bucket, backlogs take no local space for long, but other files may.
        let is_limited = !core.store.has_archive() && state.capacity_bytes > 0;
        let usable_bytes = limit_bytes - limit_bytes / LAST_PARTS;
        let left_bytes = usable_bytes.cast_signed() - if is_limited { backlog_bytes.cast_signed() } else { 0 };

        self.samples.retain(|sample| (0..=GROWTH_WINDOW_MS).contains(&(now_ms - sample.measured_ms)));
        let mut growth_bytes_per_second = 0;
        if let Some(oldest) = self.samples.front().filter(|oldest| oldest.measured_ms < now_ms) {
            let per_second = |bytes: i64| bytes.saturating_mul(1000) / (now_ms - oldest.measured_ms);
            growth_bytes_per_second = per_second(oldest.left_bytes - left_bytes);
            for (topic, usage) in &mut survey.topics {
                let earlier_bytes = oldest.topic_bytes.get(topic).copied().unwrap_or(0);
                usage.growth_bytes_per_second =
                    per_second(usage.backlog_bytes.cast_signed() - earlier_bytes.cast_signed());
            }
        }

        if self.samples.back().is_none_or(|last| now_ms - last.measured_ms >= SAMPLE_INTERVAL_MS) {
            let topic_bytes = survey.topics.iter().map(|(topic, usage)| (topic.clone(), usage.backlog_bytes)).collect();
            self.samples.push_back(Sample { measured_ms: now_ms, left_bytes, topic_bytes });
        }

        let is_growing = growth_bytes_per_second > 0;
        survey.disk = DiskUsage {
            capacity_bytes: state.capacity_bytes,
            used_bytes: state.used_bytes,
            backlog_bytes,
            backlog_limit_bytes: is_limited.then_some(limit_bytes),
            growth_bytes_per_second,
            full_in_ms: is_growing.then(|| left_bytes.max(0).saturating_mul(1000) / growth_bytes_per_second),
        };
    }
}

pub(super) fn usage_of<'t>(topics: &'t mut BTreeMap<String, TopicUsage>, topic: &str) -> &'t mut TopicUsage {
    let new = || TopicUsage { topic: topic.to_owned(), ..TopicUsage::default() };
    topics.entry(topic.to_owned()).or_insert_with(new)
}

/// When the message at an offset was stored. It may be damaged, which must not end the survey.
fn oldest_ms(core: &Core, queue: &Arc<Queue>, offset: i64) -> Option<i64> {
    let store = &core.store;
    let stored_ms = if store.has_archive() {
        store.approximate_timestamp_at(queue, offset)
    } else {
        store.timestamp_at(queue, offset)
    };
    stored_ms.ok().filter(|stored_ms| *stored_ms >= 0)
}
