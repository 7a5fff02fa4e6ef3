//! The side logs of a parent of lite topics lose their consumed messages, and get them back at a replica.
//!
//! Lite topics are consumed in any order, so one unread message would keep all later ones. *Thinning* removes the records
//! that no lite topic has an entry for, up to the offset from which other groups need the parent. It leaves holes, for
//! which these rules hold:
//!
//! - An entry goes, durably, before its record. So a lite topic's minimum offset says which messages this store has.
//! - A replica that takes entries back awaits the lite backlog until it has [filled](BacklogFill) their holes.
//! - The holes are before [`Store::thinned_before`], which tells a replica what it lacks for another group.
//! - The first record of a log stays, so that its log offset says from where on the log stands for the queue.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use raptormq_protocol::message::record::RecordView;

use super::log::{Change, CompactedLog, NewSegment};
use super::manifest::{Manifest, SegmentInfo};
use super::repair::unless_corrupt;
use super::segment::{Keyed, SegmentBuilder};
use crate::base::properties::DispatchProperties;
use crate::consume_queue::Queue;
use crate::consume_queue::lite::names;
use crate::maintenance::retention::backlog::SeekCount;
use crate::store::{Shared, Store};

/// Thinned segments are read again while more than this part of their records is consumed.
const CONSUMED_PARTS: u64 = 4;
/// One call reads this many of them again in each queue, because retention waits meanwhile.
const SWEPT_SEGMENTS: usize = 16;

/// Adds another replica's records to the holes of a side log. It fails if the log changes otherwise meanwhile.
pub struct BacklogFill<'a> {
    rewrite: Rewrite<'a>,
    whole_from: i64,
}

/// A series of changes to the segments of a side log.
struct Rewrite<'a> {
    store: &'a Store,
    queue: Arc<Queue>,
    log: Arc<CompactedLog>,
    restarts: u32,
    /// The manifest that the next change is based on.
    manifest: Arc<Manifest>,
}

/// The thinning of one queue.
struct Thinning<'a> {
    rewrite: Rewrite<'a>,
    whole_from: i64,
    seeks: SeekCount,
}

/// Adjacent segments whose remaining records become one.
#[derive(Default)]
struct Group {
    sources: Vec<SegmentInfo>,
    kept: SegmentBuilder,
    has_removed: bool,
}

impl Store {
    /// Removes the records that no lite topic has from a parent's side logs. `whole_from` returns the offset from which a
    /// queue keeps all records, and `entry_count` is the parent's result of [`Store::trim_lite_entries`]. Blocks on the disk.
    ///
    /// Stops if a group was moved since `seeks`, or the store awaits a backlog of the parent.
    pub fn thin_side_logs(
        &self,
        parent: &str,
        entry_count: u64,
        whole_from: &dyn Fn(&Queue) -> i64,
        seeks: SeekCount,
    ) -> io::Result<()> {
        let mut thinnings = Vec::new();
        for queue in self.queues_of(parent) {
            // A gap ends when the rest of its log has no hole.
            if let Some(rewrite) = Rewrite::begin(self, &queue)?.filter(|rewrite| !rewrite.manifest.has_gap) {
                thinnings.push(Thinning { rewrite, whole_from: whole_from(&queue), seeks });
            }
        }

        let mut record_count = 0;
        for thinning in &mut thinnings {
            thinning.run(Thinning::thin_new)?;
            record_count += thinning.segments().iter().map(|segment| u64::from(segment.records)).sum::<u64>();
        }

        if record_count.saturating_sub(entry_count) > record_count / CONSUMED_PARTS {
            for thinning in &mut thinnings {
                thinning.run(Thinning::sweep)?;
            }
        }
        Ok(())
    }

    /// The offset before which a queue's side log may have holes; 0 without any.
    pub fn thinned_before(&self, queue: &Queue) -> i64 {
        queue.compacted().map_or(0, |side_log| side_log.thinned_before)
    }

    /// The parts of the side logs that may lack the records of [copied](Store::copy_lite_beginning) entries.
    pub fn unfilled_backlogs(&self) -> Vec<(Arc<Queue>, Range<i64>)> {
        let copied_from = self.shared.lite.lock().copied_from;
        let mut unfilled = Vec::new();
        for ((topic, queue_id), log) in self.shared.compaction.logs() {
            let manifest = log.manifest();
            let earlier = manifest.segments.iter().rfind(|segment| segment.span.log_offsets.0 <= copied_from);
            let offsets = earlier.map_or(manifest.first_offset(), |it| it.span.first)..manifest.thinned_before;
            if !offsets.is_empty()
                && let Some(queue) = self.queue(&topic, queue_id)
            {
                unfilled.push((queue, offsets));
            }
        }
        unfilled
    }

    /// Begins to add the records that a lite topic has an entry for, and all from `whole_from` on. `None` without a side
    /// log. All methods of the result block on the disk.
    pub fn fill_backlog(&self, queue: &Arc<Queue>, whole_from: i64) -> io::Result<Option<BacklogFill<'_>>> {
        Ok(Rewrite::begin(self, queue)?.map(|rewrite| BacklogFill { rewrite, whole_from }))
    }

    /// Another replica's records of a queue, without those after `first_offset` that thinning would remove here.
    pub fn without_thinned(&self, queue: &Queue, first_offset: i64, mut records: &[u8]) -> Vec<u8> {
        let thinned = first_offset + 1..self.thinned_before(queue);
        let mut kept = Vec::new();
        while let Ok(view) = RecordView::parse(records) {
            let (record, rest) = records.split_at(view.size);
            if !thinned.contains(&view.queue_offset) || self.shared.has_lite_entry(&view) {
                kept.extend_from_slice(record);
            }
            records = rest;
        }
        kept
    }
}

impl Shared {
    /// Whether a lite topic may have an entry for this record.
    pub(super) fn has_lite_entry(&self, view: &RecordView<'_>) -> bool {
        let properties = view.properties();
        let facts = DispatchProperties::read(&[&properties]);
        // LMQs may have been enabled when the record was appended.
        let mut queues = names::places(view, &facts, true).filter_map(|(name, _)| self.queues.lite.get(name));
        queues.any(|queue| queue.has_entries_before(view.log_offset + 1))
    }

    /// Called before the commit log starts again at an offset. If that is an earlier one, the log has messages again that
    /// a thinned side log would seem to have copied.
    pub(super) fn set_aside_thinned_from(&self, log_offset: i64) -> io::Result<()> {
        // An empty log does not know where it once began.
        if (1..=log_offset).contains(&self.log.min_offset()) {
            return Ok(());
        }

        for ((topic, queue_id), log) in self.compaction.logs() {
            let manifest = log.manifest();
            if manifest.thinned_before > 0 && manifest.end.log_end > log_offset {
                self.set_aside(&topic, queue_id, &log, "the commit log is copied again, with messages that it lacks")?;
            }
        }
        Ok(())
    }
}

impl Thinning<'_> {
    /// Runs a part of the work, unless it is overtaken.
    fn run(&mut self, part: fn(&mut Self) -> io::Result<()>) -> io::Result<()> {
        match self.check_not_obsolete().and_then(|()| part(self)) {
            // Files vanish under a thinning that was overtaken.
            Err(_) if self.check_not_obsolete().is_err() => Ok(()),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(()),
            result => result,
        }
    }

    fn check_not_obsolete(&self) -> io::Result<()> {
        let Rewrite { store, queue, log, restarts, manifest } = &self.rewrite;
        let is_obsolete = store.seek_count() != self.seeks
            || store.lacks_lite_backlog()
            || store.may_lack_backlog_of(&queue.topic)
            || store.shared.is_closed.load(Ordering::Acquire)
            || !log.is_current(queue, *restarts)
            || !Arc::ptr_eq(manifest, &log.manifest());
        if is_obsolete { Err(io::ErrorKind::Interrupted.into()) } else { Ok(()) }
    }

    /// The segments that may be thinned. Those with messages of the commit log stand in for it once a file is deleted.
    fn segments(&self) -> Vec<SegmentInfo> {
        let log_min = self.rewrite.store.log_min_offset();
        let is_old = |it: &SegmentInfo| it.span.end <= self.whole_from && it.span.log_offsets.1 < log_min;
        Vec::from_iter(self.rewrite.manifest.segments.iter().copied().take_while(is_old))
    }

    /// Thins the segments that were copied since the last time.
    fn thin_new(&mut self) -> io::Result<()> {
        let segments = self.segments();
        let mut first = segments.partition_point(|segment| segment.span.end <= self.rewrite.manifest.thinned_before);
        let Some(last) = segments[first..].last() else { return Ok(()) };
        if first > 0 && segments[first - 1].bytes < self.rewrite.store.shared.small_segment_bytes() as u64 {
            first -= 1;
        }

        self.thin(&segments[first..])?;
        // The segments that have lost nothing need not be read again either.
        if self.rewrite.manifest.thinned_before < last.span.end {
            self.commit(&[], None, last.span.end)?;
        }
        Ok(())
    }

    /// Thins the next few segments again.
    fn sweep(&mut self) -> io::Result<()> {
        let segments = self.segments();
        let swept_to = self.rewrite.log.swept_to.load(Ordering::Relaxed);
        let first = segments.iter().position(|segment| segment.span.end > swept_to).unwrap_or(0);
        let end = segments.len().min(first + SWEPT_SEGMENTS);

        self.thin(&segments[first..end])?;
        let next = segments.get(end).map_or(0, |next| next.span.first);
        self.rewrite.log.swept_to.store(next, Ordering::Relaxed);
        Ok(())
    }

    fn thin(&mut self, segments: &[SegmentInfo]) -> io::Result<()> {
        let store = self.rewrite.store;
        let mut group = Group::default();
        for info in segments {
            self.check_not_obsolete()?;
            // A damaged segment stays until it is repaired, and does not keep the others.
            let Some(next) = unless_corrupt(self.filter(info))? else {
                store.shared.suspect_if_corrupt(&self.rewrite.queue, io::ErrorKind::InvalidData.into());
                self.replace(std::mem::take(&mut group))?;
                continue;
            };

            group.sources.extend(next.sources);
            group.kept.append(next.kept);
            group.has_removed |= next.has_removed;
            if group.kept.len() >= store.shared.small_segment_bytes() {
                self.replace(std::mem::take(&mut group))?;
            }
        }
        self.replace(group)
    }

    /// Reads the records of a segment that stay.
    fn filter(&self, info: &SegmentInfo) -> io::Result<Group> {
        let Rewrite { store, queue, log, manifest, .. } = &self.rewrite;
        let first_offset = manifest.segments.first().map(|first| first.span.first);

        let mut group = Group { sources: vec![*info], ..Group::default() };
        log.open_segment(&*store.shared.disk, info)?.for_each_record(|view, record| {
            let properties = view.properties();
            let keyed = Keyed::of(queue, view, &properties);
            if Some(keyed.offsets.start) == first_offset || store.shared.has_lite_entry(view) {
                group.kept.push(view, &keyed, record);
            } else {
                group.has_removed = true;
            }
            Ok(())
        })?;
        Ok(group)
    }

    /// Replaces a group's segments by at most one, unless that would change nothing.
    fn replace(&mut self, Group { sources, kept, has_removed }: Group) -> io::Result<()> {
        let Some(last) = sources.last() else { return Ok(()) };
        if sources.len() == 1 && !has_removed {
            return Ok(());
        }

        let store = self.rewrite.store;
        let added = self.rewrite.log.write_segment(&store.shared, kept)?;
        // A crash must not bring back an entry whose record is gone, nor lose the retry that has replaced a message.
        store.shared.commit_lite_changes()?;
        store.sync_log()?;
        self.commit(&sources, added, last.span.end)
    }

    fn commit(&mut self, sources: &[SegmentInfo], added: Option<NewSegment>, end: i64) -> io::Result<()> {
        let store = self.rewrite.store;
        let excluded = store.shared.clean.backlog.exclude_seeks_since(self.seeks);
        let _excluding_seeks = excluded.ok_or(io::ErrorKind::Interrupted)?;
        self.check_not_obsolete()?;

        let thinned_before = self.rewrite.manifest.thinned_before.max(end);
        self.rewrite.commit(sources, Vec::from_iter(added), thinned_before)
    }
}

impl BacklogFill<'_> {
    /// Adds those of some whole records of the queue that are needed, and belong into a hole.
    pub fn append(&mut self, mut records: &[u8]) -> io::Result<()> {
        let Rewrite { store, queue, manifest, .. } = &self.rewrite;
        let thinned = manifest.first_offset()..manifest.thinned_before;

        let mut needed = BTreeMap::new();
        while !records.is_empty() {
            let view = RecordView::parse(records).map_err(io::Error::other)?;
            if view.topic != queue.topic || view.queue_id != queue.queue_id {
                return Err(io::Error::other(format!("record {} is not of {queue:?}", view.queue_offset)));
            }

            let (record, rest) = records.split_at(view.size);
            let offset = view.queue_offset;
            if thinned.contains(&offset) && (offset >= self.whole_from || store.shared.has_lite_entry(&view)) {
                needed.insert(offset, record.to_vec());
            }
            records = rest;
        }

        // A segment gets the records from its own first one up to that of the next segment.
        while let Some(&offset) = needed.keys().next_back() {
            let segments = &self.rewrite.manifest.segments;
            let at = segments.partition_point(|segment| segment.span.first <= offset).saturating_sub(1);
            let source = segments.get(at).copied();
            let from = if at == 0 { i64::MIN } else { segments[at].span.first };
            self.merge(source, needed.split_off(&from))?;
        }
        Ok(())
    }

    /// Records that the log has no hole from `whole_from` on, because all records up to [`Store::thinned_before`] were added.
    pub fn finish(mut self) -> io::Result<()> {
        let thinned_before = self.rewrite.manifest.thinned_before.min(self.whole_from);
        self.rewrite.commit(&[], Vec::new(), thinned_before)
    }

    /// Writes a segment again, if it lacks some of these records.
    fn merge(&mut self, source: Option<SegmentInfo>, mut records: BTreeMap<i64, Vec<u8>>) -> io::Result<()> {
        let Rewrite { store, queue, log, manifest, .. } = &self.rewrite;
        let shared = &*store.shared;
        if let Some(info) = &source {
            let read = log.open_segment(&*shared.disk, info).and_then(|segment| {
                segment.for_each_record(|view, record| {
                    records.insert(view.queue_offset, record.to_vec());
                    Ok(())
                })
            });
            read.map_err(|error| shared.suspect_if_corrupt(queue, error))?;
            if records.len() == info.records as usize {
                return Ok(());
            }
        }

        let mut added = Vec::new();
        let mut builder = SegmentBuilder::default();
        for record in records.values() {
            let view = RecordView::parse(record).map_err(io::Error::other)?;
            builder.push(&view, &Keyed::of(queue, &view, &view.properties()), record);
            if builder.len() >= shared.backlog_segment_bytes() {
                added.extend(log.write_segment(shared, std::mem::take(&mut builder))?);
            }
        }
        added.extend(log.write_segment(shared, builder)?);

        let thinned_before = manifest.thinned_before;
        self.rewrite.commit(source.as_slice(), added, thinned_before)
    }
}

impl<'a> Rewrite<'a> {
    /// `None` unless the queue has a backlog in a side log.
    fn begin(store: &'a Store, queue: &Arc<Queue>) -> io::Result<Option<Rewrite<'a>>> {
        let Some(log) = store.shared.compaction.get(queue) else { return Ok(None) };
        let restarts = store.shared.verify_compacted(queue)?;
        let manifest = log.manifest();
        if manifest.backlog_from.is_none() {
            return Ok(None);
        }
        Ok(Some(Rewrite { store, queue: Arc::clone(queue), log, restarts, manifest }))
    }

    /// Durably replaces adjacent segments.
    fn commit(&mut self, sources: &[SegmentInfo], added: Vec<NewSegment>, thinned_before: i64) -> io::Result<()> {
        let mut manifest = Manifest { thinned_before, ..Manifest::clone(&self.manifest) };
        let first_offset = sources.first().map_or(0, |first| first.span.first);
        let at = manifest.segments.partition_point(|segment| segment.span.first < first_offset);
        assert!(manifest.segments[at..].starts_with(sources), "a rewrite would replace segments that it has not read");
        manifest.segments.splice(at..at + sources.len(), added.iter().map(|segment| segment.info));

        let change = Change { base: Some(&self.manifest), manifest, added };
        self.manifest = self.log.commit(&self.store.shared, &self.queue, self.restarts, change)?;
        Ok(())
    }
}
