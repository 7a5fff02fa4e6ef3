//! Removing replaced records and expired tombstones from a compacted log.
//!
//! A pass maps the keys of the records that were not cleaned yet, as many as fit, and then filters the segments up to
//! there. Each new segment is committed on its own, so a pass needs little free space. That is safe because a record is
//! removed only for a later one in the same log, and a tombstone only after a pass that ended after it.

use std::io;
use std::sync::atomic::Ordering;

use super::Run;
use super::key_map::KeyMap;
use super::manifest::{Manifest, SegmentInfo};
use super::segment::{Keyed, SegmentBuilder};

/// Adjacent segments whose remaining records fit into one.
#[derive(Default)]
struct Group {
    sources: Vec<SegmentInfo>,
    kept: SegmentBuilder,
    removed_records: u64,
}

impl Run<'_> {
    pub(super) fn is_cleaning_due(&self) -> bool {
        let waited_ms = self.store.shared.clock.now_ms().saturating_sub(self.manifest.dirty_since_ms);
        let percent = if waited_ms >= self.options.max_dirty_ms { 0 } else { self.options.dirty_percent };
        self.manifest.is_dirty(percent) || self.expired_tombstones_before() > 0
    }

    /// Runs passes until each key has one record at most.
    pub(super) fn clean(&mut self) -> io::Result<()> {
        // The expired tombstones are determined once, so that readers have time to see a tombstone even if its
        // retention is very short.
        self.pass(self.expired_tombstones_before())?;
        while self.manifest.is_dirty(0) {
            self.pass(0)?;
        }
        Ok(())
    }

    fn expired_tombstones_before(&self) -> i64 {
        let age_ms = self.store.shared.clock.now_ms().saturating_sub(self.manifest.tombstones_since_ms);
        // The waiting tombstones go together, because the manifest has one time for all of them.
        let is_needed = self.options.tombstones_needed_from < self.manifest.tombstones_before;
        if is_needed || age_ms < self.options.tombstone_retention_ms { 0 } else { self.manifest.tombstones_before }
    }

    fn pass(&mut self, tombstones_before: i64) -> io::Result<()> {
        let (map, mapped_end) = self.map_keys()?;
        let before = self.manifest.clone();
        assert!(mapped_end >= before.clean_offset, "a cleaning pass would move the clean offset back");

        let mut group = Group::default();
        for info in before.segments.iter().take_while(|segment| segment.span.first < mapped_end) {
            let next = self.filter(info, &map, tombstones_before)?;
            if group.kept.len() + next.kept.len() > self.options.segment_bytes() {
                self.rewrite(std::mem::take(&mut group))?;
            }
            group.sources.extend(next.sources);
            group.kept.append(next.kept);
            group.removed_records += next.removed_records;
        }
        self.rewrite(group)?;

        let now_ms = self.store.shared.clock.now_ms();
        let mut manifest = Manifest { clean_offset: mapped_end, cleaned_ms: now_ms, ..Manifest::clone(&self.manifest) };

        // One set of tombstones waits at a time. The later ones follow when it is gone, so none waits more than twice.
        if tombstones_before > 0 {
            manifest.tombstones_before = 0;
        }
        if manifest.tombstones_before == 0
            && !manifest.is_dirty(0)
            && manifest.segments.iter().any(|segment| segment.tombstones > 0)
        {
            manifest.tombstones_before = mapped_end;
            manifest.tombstones_since_ms = now_ms;
        }
        self.commit(manifest, None)
    }

    /// The last offsets of the keys from the clean offset on, and the offset at which the map was full.
    fn map_keys(&self) -> io::Result<(KeyMap, i64)> {
        let from = self.manifest.clean_offset;
        let dirty = self.manifest.segments_from(from);
        let records = dirty.iter().map(|segment| u64::from(segment.records)).sum();
        let mut map = KeyMap::new(self.options.map_bytes, records, from);

        let mut full_at = None;
        for info in dirty {
            let segment = self.log.open_segment(&*self.store.shared.disk, info)?;
            for block in segment.blocks.iter().filter(|block| block.span.end > from) {
                self.check_not_obsolete()?;
                segment.for_each_in(block, |view, _| {
                    let properties = view.properties();
                    let Keyed { offsets, key, .. } = Keyed::of(self.queue, view, &properties);
                    if full_at.is_none()
                        && offsets.start >= from
                        && key.is_some_and(|key| !map.insert(key, offsets.start))
                    {
                        full_at = Some(offsets.start);
                    }
                    Ok(())
                })?;
                if let Some(offset) = full_at {
                    return Ok((map, offset));
                }
            }
        }
        Ok((map, self.manifest.end.offset))
    }

    /// Reads the records of a segment that stay.
    fn filter(&self, info: &SegmentInfo, map: &KeyMap, tombstones_before: i64) -> io::Result<Group> {
        let mut group = Group { sources: vec![*info], ..Group::default() };
        let segment = self.log.open_segment(&*self.store.shared.disk, info)?;
        for block in &segment.blocks {
            self.check_not_obsolete()?;
            segment.for_each_in(block, |view, record| {
                let properties = view.properties();
                let keyed = Keyed::of(self.queue, view, &properties);
                let last_offset = keyed.key.and_then(|key| map.get(key));
                let is_replaced = last_offset.is_some_and(|last| last > keyed.offsets.start);
                let is_expired_tombstone = keyed.is_tombstone && keyed.offsets.start < tombstones_before;
                if is_replaced || is_expired_tombstone {
                    group.removed_records += 1;
                } else {
                    group.kept.push(view, &keyed, record);
                }
                Ok(())
            })?;
        }
        Ok(group)
    }

    /// Replaces a group's segments by one, unless that would change nothing.
    fn rewrite(&mut self, group: Group) -> io::Result<()> {
        let Group { sources, kept, removed_records } = group;
        let Some(first) = sources.first() else { return Ok(()) };
        if sources.len() == 1 && removed_records == 0 {
            return Ok(());
        }

        let added = self.log.write_segment(&self.store.shared, kept)?;
        let mut manifest = Manifest::clone(&self.manifest);
        let at = manifest.segments.partition_point(|segment| segment.span.first < first.span.first);
        assert!(manifest.segments[at..].starts_with(&sources), "a rewrite would replace segments that it has not read");
        manifest.segments.splice(at..at + sources.len(), added.as_ref().map(|segment| segment.info));

        self.commit(manifest, added)?;
        self.log.removed_records.fetch_add(removed_records, Ordering::Relaxed);
        Ok(())
    }
}
