//! The catalog's state, and the effect of each change on it.

use std::collections::{BTreeMap, BTreeSet};

use raptormq_protocol::collections::CollectTree;
use smol_str::SmolStr;

use super::queues::{OnChange, Queues};
use super::retention::MARK;
use super::segments::Segments;
use super::{Change, Deletion, Progress, QueueState, metadata_name};
use crate::segment::{ObjectId, Run, Segment};
use crate::{Error, ErrorKind, Result};

/// The state after all changes. It does no I/O.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    pub(super) version: u64,
    pub(super) generation: u64,
    pub(super) epoch: i64,
    pub(super) address: String,
    pub(super) progress: Progress,
    pub(super) segments: Segments,
    pub(super) queues: Queues,
    /// The log ends of the deletions that the upload has not passed. A segment that was read before such a deletion may
    /// still be added.
    pub(super) deletions: BTreeMap<(SmolStr, Option<i32>), i64>,
    pub(super) reserved: BTreeMap<SmolStr, i64>,
    pub(super) metadata: Option<(ObjectId, i64)>,
    pub(super) garbage: Vec<String>,
    pub(super) set_aside: Vec<Segment>,
    /// Not part of a snapshot.
    pub(super) shortenings: u64,
    /// Not part of a snapshot.
    pub(super) retention_version: u64,
}

impl Catalog {
    /// An empty catalog with a smaller budget for marks.
    #[cfg(test)]
    pub(crate) fn with_marks_max(marks_max: usize) -> Catalog {
        Catalog { queues: Queues { marks_max, ..Queues::default() }, ..Catalog::default() }
    }

    /// The number of entries applied.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// The number of takeovers.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// The epoch and address of the last takeover.
    pub fn writer(&self) -> Option<(i64, &str)> {
        (self.generation > 0).then_some((self.epoch, &self.address))
    }

    /// How far the log is uploaded.
    pub fn progress(&self) -> Progress {
        self.progress
    }

    /// The segments in the order of the log. Their ranges do not overlap.
    pub fn segments(&self) -> &[Segment] {
        self.segments.as_slice()
    }

    /// The segment that covers a log offset.
    pub fn segment_at(&self, log_offset: i64) -> Option<&Segment> {
        let index = self.segments().partition_point(|segment| segment.log.end <= log_offset);
        self.segments().get(index).filter(|segment| segment.log.start <= log_offset)
    }

    /// One queue; `None` if it was deleted, or nothing of it was uploaded.
    pub fn queue(&self, topic: &str, queue_id: i32) -> Option<&QueueState> {
        self.queues.get(topic, queue_id)
    }

    /// The queues of a topic, by id.
    pub fn queues_of(&self, topic: &str) -> impl Iterator<Item = (i32, &QueueState)> {
        self.queues.topics.get(topic).into_iter().flat_map(|topic| &topic.queues).map(|(id, queue)| (*id, queue))
    }

    /// All queues, by topic and id.
    pub fn queues(&self) -> impl Iterator<Item = (&SmolStr, i32, &QueueState)> {
        let topics = self.queues.topics.iter();
        topics.flat_map(|(name, topic)| topic.queues.iter().map(move |(id, queue)| (name, *id, queue)))
    }

    /// Whether a run has a record that is neither deleted nor dropped.
    pub fn is_live(&self, run: &Run) -> bool {
        self.queue(&run.topic, run.queue_id).is_some_and(|queue| run.last_log_offset >= queue.live_from)
    }

    /// The bytes of each topic's records in the segments, including those that are not reclaimed yet.
    pub fn topic_bytes(&self) -> impl Iterator<Item = (&SmolStr, u64)> {
        self.queues.topics.iter().filter(|(_, topic)| topic.bytes > 0).map(|(name, topic)| (name, topic.bytes))
    }

    /// One topic's [`Catalog::topic_bytes`].
    pub(crate) fn bytes_of(&self, topic: &str) -> u64 {
        self.queues.topics.get(topic).map_or(0, |topic| topic.bytes)
    }

    /// See [`Change::Reserve`].
    pub fn reserved_ms(&self, topic: &str) -> Option<i64> {
        self.reserved.get(topic).copied()
    }

    /// All topics that have a [`Catalog::reserved_ms`].
    pub fn reserved(&self) -> impl Iterator<Item = (&SmolStr, i64)> {
        let of_topics = self.reserved.iter().filter(|(name, _)| !name.starts_with(MARK));
        of_topics.map(|(topic, reserved_ms)| (topic, *reserved_ms))
    }

    /// Grows whenever records may have died earlier than expected: by a deletion, or by a change of retention.
    pub fn shortenings(&self) -> u64 {
        self.shortenings
    }

    /// The id and time of the current metadata object.
    pub fn metadata(&self) -> Option<(ObjectId, i64)> {
        self.metadata
    }

    /// The names of the objects that are no longer used.
    pub fn garbage(&self) -> &[String] {
        &self.garbage
    }

    /// See [`Change::Rewind`].
    pub fn set_aside(&self) -> &[Segment] {
        &self.set_aside
    }

    /// Applies one entry. If it does not fit the state, nothing changes.
    pub fn apply(&mut self, changes: &[Change]) -> Result<()> {
        self.apply_entry(changes, &mut |_, _| {}).map_err(|reason| Error::new(ErrorKind::Corrupt, reason))
    }

    pub(super) fn apply_entry(
        &mut self,
        changes: &[Change],
        on_change: OnChange<'_>,
    ) -> std::result::Result<(), String> {
        self.validate(changes)?;
        changes.iter().for_each(|change| self.apply_change(change, on_change));
        self.version += 1;
        Ok(())
    }

    /// Says why an entry does not fit the state. Within one entry, replacements must come before other changes of the
    /// segments and in the order of the log, so that each can be judged without applying the others.
    pub(super) fn validate(&self, changes: &[Change]) -> std::result::Result<(), String> {
        let mut log_end = self.segments().last().map_or(i64::MIN, |segment| segment.log.end);
        let mut changed_to = i64::MIN;
        for change in changes {
            match change {
                Change::Add(segment, runs) => {
                    let fits = |run: &Run| {
                        let is_within =
                            segment.log.start <= run.first_log_offset && run.last_log_offset < segment.log.end;
                        is_within && run.first_log_offset <= run.last_log_offset && !run.offsets.is_empty()
                    };
                    if !is_well_formed(segment) || !runs.iter().all(fits) {
                        return Err(format!("{} has inconsistent ranges", segment.name()));
                    }
                    if segment.log.start < log_end {
                        return Err(format!("{} starts before log offset {log_end}", segment.name()));
                    }
                    (log_end, changed_to) = (segment.log.end, i64::MAX);
                }
                Change::Replace { old, new, .. } => {
                    let range = self.segments.find(old).ok_or("the segments to replace are missing or not adjacent")?;
                    let log = self.segments()[range.start].log.start..self.segments()[range.end - 1].log.end;
                    let fits =
                        |new: &Segment| is_well_formed(new) && log.start <= new.log.start && new.log.end <= log.end;
                    if log.start < changed_to || !new.as_ref().is_none_or(fits) {
                        return Err(format!("the replacement for log offsets {log:?} overlaps other segments"));
                    }
                    changed_to = log.end;
                }
                Change::Rewind { to, .. } => {
                    let is_within = self.segment_at(to.log_offset).is_some_and(|at| at.log.start < to.log_offset);
                    if is_within || to.log_offset < changed_to {
                        return Err(format!("log offset {} is not a segment boundary", to.log_offset));
                    }
                    (log_end, changed_to) = (log_end.min(to.log_offset), i64::MAX);
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn apply_change(&mut self, change: &Change, on_change: OnChange<'_>) {
        match change {
            Change::TakeOver { epoch, address } => {
                (self.generation, self.epoch, self.address) =
                    (self.generation.saturating_add(1), *epoch, address.clone());
                // The new master reads its own queues, and its log may have other records at those offsets.
                self.deletions.clear();
            }
            Change::Add(segment, runs) => {
                self.segments.push(segment.clone());
                runs.iter().for_each(|run| self.add(run, on_change));
                self.queues.limit_marks();
            }
            Change::Advance(progress) => {
                self.progress = *progress;
                self.deletions.retain(|_, log_end| *log_end > progress.log_offset);
            }
            Change::Replace { old, new, dropped } => {
                let Some(range) = self.segments.find(old) else { return };
                let removed = &self.segments.as_slice()[range.clone()];
                self.garbage.extend(removed.iter().map(Segment::name));
                if new.is_none() && dropped.is_empty() {
                    self.queues.lose(&(removed[0].log.start..removed[removed.len() - 1].log.end), on_change);
                }
                self.segments.replace(range, new.clone());
                dropped.iter().for_each(|run| self.queues.reclaim(run, on_change));
            }
            Change::Rewind { to, dropped } => {
                self.progress = *to;
                self.set_aside.extend(self.segments.split_off(to.log_offset));
                self.queues.rewind(to.log_offset, dropped, on_change);
            }
            Change::Delete(deletion) => {
                self.queues.delete(deletion, on_change);
                self.shortenings += 1;
                if deletion.log_end > self.progress.log_offset {
                    let log_end = self.deletions.entry((deletion.topic.clone(), deletion.queue_id)).or_insert(i64::MIN);
                    *log_end = deletion.log_end.max(*log_end);
                }
            }
            Change::Reserve(topic, reserved_ms) => {
                let previous = match reserved_ms {
                    Some(reserved_ms) => self.reserved.insert(topic.clone(), *reserved_ms),
                    None => self.reserved.remove(topic),
                };
                self.shortenings += u64::from(previous != *reserved_ms);
                self.retention_version += 1;
            }
            Change::Metadata(id, time_ms) => {
                let previous = self.metadata.replace((*id, *time_ms)).filter(|(previous, _)| previous != id);
                self.garbage.extend(previous.map(|(previous, _)| metadata_name(previous)));
            }
            Change::Purge(names) => {
                let names: BTreeSet<&String> = names.iter().collect_tree();
                self.garbage.retain(|name| !names.contains(name));
                self.set_aside.retain(|segment| !names.contains(&segment.name()));
            }
        }
    }

    fn add(&mut self, run: &Run, on_change: OnChange<'_>) {
        self.shortenings += u64::from(self.queues.add(run));
        on_change(&run.topic, run.queue_id);
        let log_end = |queue_id| self.deletions.get(&(run.topic.clone(), queue_id)).copied();
        if let Some(log_end) = log_end(None).max(log_end(Some(run.queue_id))).filter(|end| *end > run.first_log_offset)
        {
            self.queues
                .delete(&Deletion { topic: run.topic.clone(), queue_id: Some(run.queue_id), log_end }, on_change);
            self.shortenings += 1;
        }
    }
}

/// Whether the ranges that readers derive from a segment are valid.
pub(super) fn is_well_formed(segment: &Segment) -> bool {
    !segment.log.is_empty() && segment.table_at <= segment.directory_at && segment.directory_at <= segment.bytes
}
