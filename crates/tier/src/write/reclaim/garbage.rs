//! Deletes objects: those that the catalog has dropped, and orphans, which a failure left before they were committed.
//! The objects that an older catalog does not know look the same, so a segment is deleted only if it is [redundant](orphan).

use foldhash::HashSet;

use super::{ReclaimOptions, orphan};
use crate::bucket::{Bucket, Object};
use crate::catalog::{Catalog, Change, Log, metadata_name};
use crate::segment::{self, ObjectId};
use crate::{ErrorKind, Result};

/// How long garbage remains for slaves and reads that still use it, unless the reclaim delay is shorter.
const GRACE_MS: i64 = 60_000;
/// The time from a takeover to the first listing, unless the reclaim delay is shorter.
const FIRST_SWEEP_MS: i64 = 600_000;
/// The shortest time before any listing.
const SWEEP_INTERVAL_MS_MIN: i64 = 60_000;
/// Objects that one step deletes.
const STEP_COUNT: usize = 256;
/// Orphans that one listing collects.
const ORPHAN_COUNT_MAX: usize = 10_000;

/// The objects that are waiting for deletion.
#[derive(Default)]
pub(super) struct Collector {
    /// The catalog's garbage at `garbage_ms`.
    garbage: Vec<String>,
    garbage_ms: i64,
    /// The orphaned segments that are not examined yet.
    segments: Vec<Object>,
    /// Whether one of the last listing's segments has stayed.
    has_kept: bool,
    /// The orphaned metadata. It stays with the segments, because it may be the only copy too.
    metadata: Vec<String>,
    /// When to list the bucket next.
    sweep_ms: Option<i64>,
}

impl Collector {
    /// Returns whether there was any work. What fails is postponed, so that it does not block other work.
    pub(super) fn step(&mut self, log: &mut Log, bucket: &Bucket, options: &ReclaimOptions) -> Result<bool> {
        let ReclaimOptions { now_ms, delay_ms, .. } = *options;
        if self.garbage.is_empty() {
            (self.garbage, self.garbage_ms) = (log.catalog().read().garbage().to_vec(), now_ms);
        } else if now_ms.saturating_sub(self.garbage_ms) >= GRACE_MS.min(delay_ms) {
            let names = delete_some(bucket, &mut self.garbage)?;
            log.commit(vec![Change::Purge(names)])?;
            return Ok(true);
        }
        if let Some(object) = self.segments.pop() {
            return self.delete_if_redundant(log, bucket, object, options).map(|()| true);
        }
        if !self.metadata.is_empty() {
            return delete_some(bucket, &mut self.metadata).map(|_| true);
        }

        let soon_ms = now_ms.saturating_add(delay_ms.clamp(SWEEP_INTERVAL_MS_MIN, FIRST_SWEEP_MS));
        if now_ms < *self.sweep_ms.get_or_insert(soon_ms) {
            return Ok(false);
        }
        self.sweep_ms = Some(soon_ms);
        log.refresh()?;
        let orphans = find_orphans(log, bucket, options.first_in_flight)?;
        if orphans.len() < ORPHAN_COUNT_MAX {
            self.sweep_ms = Some(soon_ms.max(now_ms.saturating_add(delay_ms)));
        }
        let (segments, metadata): (_, Vec<_>) =
            orphans.into_iter().partition(|one| one.name.starts_with(segment::DIRECTORY));
        (self.segments, self.has_kept) = (segments, false);
        self.metadata = metadata.into_iter().map(|object| object.name).collect();
        Ok(true)
    }

    fn delete_if_redundant(
        &mut self,
        log: &Log,
        bucket: &Bucket,
        object: Object,
        options: &ReclaimOptions,
    ) -> Result<()> {
        let deleted = orphan::is_redundant(log, bucket, &object, options).and_then(|is_redundant| match is_redundant {
            true => bucket.block_on(bucket.delete_all(vec![object.name.clone()])).map(|()| true),
            false => Ok(false),
        });
        match &deleted {
            Ok(true) => {}
            Ok(false) => {
                self.metadata.clear();
                if !std::mem::replace(&mut self.has_kept, true) {
                    tracing::warn!(
                        object = object.name,
                        "keeping a segment that the catalog does not know, because it may have the only copy of its \
                         messages; if an older catalog was put back, copy the prefix, put the newer catalog into the \
                         copy, and restore that into a new store"
                    );
                }
            }
            // As in `delete_some`.
            Err(error) if error.kind == ErrorKind::Misconfigured => self.segments.push(object),
            Err(_) => (self.segments, self.metadata) = Default::default(),
        }
        deleted.map(drop)
    }
}

/// Deletes the last few objects of a list, and returns their names. An error clears the list, unless an operator must
/// act: then each step repeats it, so that the health check keeps failing.
fn delete_some(bucket: &Bucket, names: &mut Vec<String>) -> Result<Vec<String>> {
    let start = names.len().saturating_sub(STEP_COUNT);
    let deleted = bucket.block_on(bucket.delete_all(names[start..].to_vec()));
    if deleted.as_ref().is_err_and(|error| error.kind != ErrorKind::Misconfigured) {
        names.clear();
    }
    deleted.map(|()| names.split_off(start))
}

/// Lists the objects that no entry of the catalog names, or ever will.
fn find_orphans(log: &mut Log, bucket: &Bucket, first_in_flight: Option<ObjectId>) -> Result<Vec<Object>> {
    assert!(log.is_settled(), "the objects of a commit that may still take effect would be deleted as orphans");
    let (next_id, used) = (first_in_flight.unwrap_or_else(|| log.next_id()), used_ids(&log.catalog().read()));
    let mut orphans = Vec::new();
    let mut visit = |object: Object| {
        let name = &object.name;
        let is_orphan = ObjectId::in_name(name).is_some_and(|id| {
            id < next_id && !used.contains(&id) && (*name == id.segment_name() || *name == metadata_name(id))
        });
        if is_orphan && orphans.len() < ORPHAN_COUNT_MAX {
            orphans.push(object);
        }
    };
    for directory in [segment::DIRECTORY, "metadata"] {
        bucket.block_on(bucket.list(directory, &mut visit))?;
    }
    if !orphans.is_empty() {
        // Only a successful commit proves that the catalog is current.
        log.commit(vec![Change::Purge(Vec::new())])?;
    }
    Ok(orphans)
}

fn used_ids(catalog: &Catalog) -> HashSet<ObjectId> {
    let segments = catalog.segments().iter().chain(catalog.set_aside()).map(|segment| segment.id);
    let garbage = catalog.garbage().iter().filter_map(|name| ObjectId::in_name(name));
    segments.chain(garbage).chain(catalog.metadata().map(|(id, _)| id)).collect()
}
