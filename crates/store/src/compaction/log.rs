//! The files of one compacted log, and the order in which they change.
//!
//! A new segment is synced, then the manifest is replaced, then the segments that it no longer lists are removed. A crash
//! leaves the old or the new log, and perhaps unlisted files, which the next start removes.

use std::collections::HashSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock};

use super::manifest::{self, Flaw, Manifest, SegmentInfo};
use super::segment::{Segment, SegmentBuilder, file_name};
use crate::base::sealed::corrupt;
use crate::consume_queue::Queue;
use crate::consume_queue::bounds::CompactedRange;
use crate::disk::unreadable::Salvager;
use crate::disk::{Disk, Space, is_full};
use crate::store::Shared;

/// The compacted log of one queue.
pub(crate) struct CompactedLog {
    directory: PathBuf,
    manifest: RwLock<Arc<Manifest>>,
    /// Held while the directory or the manifest changes; readers never take it. Holds the segments of failed commits,
    /// which the manifest on disk may list until a later commit succeeds.
    changing: Mutex<Vec<u64>>,
    is_deleted: AtomicBool,
    pub(super) removed_records: AtomicU64,
    pub(super) written_bytes: AtomicU64,
    /// The offset at which [thinning](super::thinning) continues to read old segments.
    pub(super) swept_to: AtomicI64,
}

/// A segment file that no manifest lists yet. It is removed when this is dropped, unless it was committed.
pub(super) struct NewSegment {
    pub(super) info: SegmentInfo,
    disk: Arc<dyn Disk>,
    path: Option<PathBuf>,
}

/// A new manifest and the segments that it adds.
pub(super) struct Change<'a> {
    /// The manifest that must still be the current one, if any must.
    pub(super) base: Option<&'a Arc<Manifest>>,
    pub(super) manifest: Manifest,
    pub(super) added: Vec<NewSegment>,
}

impl Drop for NewSegment {
    fn drop(&mut self) {
        if let Some(path) = &self.path {
            // If this fails, the next start removes the file.
            let _ = self.disk.remove(path);
        }
    }
}

impl CompactedLog {
    pub(super) fn new(directory: PathBuf, manifest: Manifest) -> CompactedLog {
        CompactedLog {
            directory,
            manifest: RwLock::new(Arc::new(manifest)),
            changing: Mutex::default(),
            is_deleted: AtomicBool::new(false),
            removed_records: AtomicU64::new(0),
            written_bytes: AtomicU64::new(0),
            swept_to: AtomicI64::new(0),
        }
    }

    pub(super) fn manifest(&self) -> Arc<Manifest> {
        self.manifest.read().clone()
    }

    /// Whether neither the log nor its queue was deleted, and the queue has not restarted again.
    pub(super) fn is_current(&self, queue: &Queue, restarts: u32) -> bool {
        !self.is_deleted.load(Ordering::Acquire) && !queue.is_deleted() && queue.bounds().restarts == restarts
    }

    pub(super) fn path_of(&self, info: &SegmentInfo) -> PathBuf {
        self.directory.join(file_name(info.number))
    }

    /// The bytes of a segment whose index is damaged.
    pub(super) fn raw_segment(&self, disk: &dyn Disk, info: &SegmentInfo) -> io::Result<Vec<u8>> {
        let file = disk.open_to_read(&self.path_of(info))?;
        Ok(Salvager::new(&*file).read(0, file.len().min(2 * info.bytes) as usize)?.bytes)
    }

    pub(super) fn open_segment(&self, disk: &dyn Disk, info: &SegmentInfo) -> io::Result<Segment> {
        let path = self.path_of(info);
        let in_file = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
        let segment = Segment::open(disk.open_to_read(&path).map_err(in_file)?, &path)?;
        segment.check_against(info)?;
        Ok(segment)
    }

    /// Writes and syncs a segment file, unless there are no records.
    pub(super) fn write_segment(&self, shared: &Shared, builder: SegmentBuilder) -> io::Result<Option<NewSegment>> {
        let Some((info, [header, records])) = builder.finish(shared.compaction.next_number()) else { return Ok(None) };
        let path = self.directory.join(file_name(info.number));
        let segment = NewSegment { info, disk: shared.disk.clone(), path: Some(path.clone()) };

        let file = {
            let _changing = self.changing.lock();
            self.create_directory(shared)?;
            shared.disk.create(&path, info.bytes, Space::Reserved)?
        };

        file.write_at(0, &header)?;
        file.write_at(header.len() as u64, &records)?;
        file.sync()?;
        self.written_bytes.fetch_add(info.bytes, Ordering::Relaxed);
        Ok(Some(segment))
    }

    /// Durably switches to a new manifest, and returns it.
    pub(super) fn commit(
        &self,
        shared: &Shared,
        queue: &Queue,
        restarts: u32,
        change: Change<'_>,
    ) -> io::Result<Arc<Manifest>> {
        let Change { base, manifest, mut added } = change;
        let mut unlisted = self.changing.lock();
        let old = self.manifest();
        if !self.is_current(queue, restarts) || base.is_some_and(|base| !Arc::ptr_eq(base, &old)) {
            return Err(overtaken());
        }

        // The offsets come from files and from the archive. The next start would reject such a manifest.
        if !manifest.is_ordered() {
            return Err(corrupt(&self.directory, "the offsets of the new records are out of order"));
        }

        let listed: HashSet<u64> = manifest.segments.iter().map(|segment| segment.number).collect();
        let synced = old.segments.iter().chain(added.iter().map(|segment| &segment.info)).map(|info| info.number);
        assert!(listed.is_subset(&synced.collect()), "the manifest of {queue:?} lists a segment that is not on disk");
        assert!(
            added.iter().all(|segment| listed.contains(&segment.info.number)),
            "the manifest of {queue:?} omits a new segment, whose records would be lost"
        );

        self.create_directory(shared)?;
        if !added.is_empty() {
            shared.disk.sync_folder(&self.directory)?;
        }
        let replaced = shared.disk.replace(&self.directory.join(manifest::FILE), &manifest.encode());
        // A full disk fails before the rename. After other errors, the new manifest may be the one on disk.
        if !replaced.as_ref().is_err_and(is_full) {
            for segment in &mut added {
                segment.path = None;
                unlisted.push(segment.info.number);
            }
        }
        replaced?;

        let manifest = Arc::new(manifest);
        *self.manifest.write() = manifest.clone();
        publish(&manifest, queue, restarts);
        shared.compaction.note_resized(old.bytes(), manifest.bytes());

        let known = unlisted.drain(..).chain(old.segments.iter().map(|segment| segment.number));
        for number in known.filter(|number| !listed.contains(number)) {
            let path = self.directory.join(file_name(number));
            if let Err(error) = shared.disk.remove(&path) {
                tracing::warn!(path = %path.display(), %error, "cannot remove a replaced segment; the next start will");
            }
            shared.compaction.segments.evict(number);
        }

        self.copy_manifest(&*shared.disk);
        Ok(manifest)
    }

    /// Writes the file that was found flawed at the start. A failure is only logged, because the other file is intact.
    pub(super) fn fix_manifest(&self, shared: &Shared, flaw: Flaw) {
        let _changing = self.changing.lock();
        if self.is_deleted.load(Ordering::Acquire) {
            return;
        }
        if flaw == Flaw::OutdatedCopy {
            return self.copy_manifest(&*shared.disk);
        }

        let path = self.directory.join(manifest::FILE);
        match shared.disk.replace(&path, &self.manifest().encode()) {
            Ok(()) => {
                shared.damages.count_repair();
                tracing::warn!(path = %path.display(), "repaired a damaged manifest with its copy; check the disk");
            }
            Err(error) => tracing::error!(path = %path.display(), %error, "cannot replace a damaged manifest"),
        }
    }

    /// Costs no sync, because thousands of side logs may change for each commit log file.
    fn copy_manifest(&self, disk: &dyn Disk) {
        let path = self.directory.join(manifest::COPY_FILE);
        let bytes = self.manifest().encode();
        let write = || {
            match disk.remove(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
            disk.create(&path, bytes.len() as u64, Space::Sparse)?.write_at(0, &bytes)
        };

        if let Err(error) = write() {
            tracing::warn!(path = %path.display(), %error, "cannot copy a manifest; the next change or start will");
        }
    }

    /// Lets the queue's readers see this log.
    pub(super) fn attach(&self, queue: &Queue, restarts: u32) {
        let _changing = self.changing.lock();
        if self.is_current(queue, restarts) {
            publish(&self.manifest(), queue, restarts);
        }
    }

    /// Durably makes the log's files appear in a new directory too. Returns false if it has no records.
    pub(super) fn link_into(&self, disk: &dyn Disk, directory: &Path) -> io::Result<bool> {
        let _changing = self.changing.lock();
        let manifest = self.manifest();
        if manifest.segments.is_empty() {
            return Ok(false);
        }
        if !disk.list(directory)?.is_empty() {
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, format!("{} exists", directory.display())));
        }

        disk.create_folder(directory)?;
        let mut names = manifest.segments.iter().map(|it| file_name(it.number)).chain([manifest::FILE.to_owned()]);
        let linked = names.try_for_each(|name| disk.link(&self.directory.join(&name), &directory.join(&name)));
        if let Err(error) = linked.and_then(|()| disk.sync_folder(directory)) {
            // The log itself is unchanged, and repeated attempts must not fill the disk. The first error is the one to
            // report.
            let _ = disk.remove_folder(directory);
            return Err(error);
        }
        Ok(true)
    }

    /// Durably deletes the log. It cannot be changed afterwards.
    pub(super) fn delete(&self, shared: &Shared, queue: Option<&Queue>) -> io::Result<()> {
        let _changing = self.changing.lock();
        if self.is_deleted.load(Ordering::Acquire) {
            return Ok(());
        }

        let files = shared.disk.list(&self.directory)?;
        let mut manifests = vec![manifest::COPY_FILE, manifest::FILE];
        manifests.retain(|name| files.iter().any(|file| file.name == *name));
        for name in &manifests {
            shared.disk.remove(&self.directory.join(name))?;
        }
        if !manifests.is_empty() {
            shared.disk.sync_folder(&self.directory)?;
        }

        self.is_deleted.store(true, Ordering::Release);
        if let Some(queue) = queue {
            queue.forget_compacted();
        }
        let old = std::mem::take(&mut *self.manifest.write());
        shared.compaction.note_resized(old.bytes(), 0);

        if !files.is_empty()
            && let Err(error) = shared.disk.remove_folder(&self.directory)
        {
            let path = self.directory.display();
            tracing::warn!(%path, %error, "cannot remove a deleted compacted log; the next start will");
        }
        for segment in &old.segments {
            shared.compaction.segments.evict(segment.number);
        }
        Ok(())
    }

    /// Creates the directory, unless nothing may be written any more. This precedes every write.
    fn create_directory(&self, shared: &Shared) -> io::Result<()> {
        debug_assert!(self.changing.is_locked(), "a compacted log is written while it could be deleted");

        if self.is_deleted.load(Ordering::Acquire) {
            return Err(overtaken());
        }
        if let Some(reason) = shared.fuse.reason() {
            return Err(io::Error::other(format!("the disk has failed: {reason}")));
        }
        if shared.is_closed.load(Ordering::Acquire) {
            return Err(io::Error::other("the store is closed"));
        }

        shared.disk.create_folder(&self.directory)
    }
}

fn publish(manifest: &Manifest, queue: &Queue, restarts: u32) {
    if manifest.end.offset == 0 {
        return;
    }
    queue.change_bounds(|bounds| {
        if bounds.restarts == restarts {
            bounds.compacted = Some(CompactedRange {
                first: manifest.first_offset(),
                end: manifest.end.offset,
                has_gap: manifest.has_gap,
                is_backlog: manifest.backlog_from.is_some(),
                thinned_before: manifest.thinned_before,
            });
        }
    });
}

fn overtaken() -> io::Error {
    io::Error::other("the queue or its compacted log was deleted or replaced meanwhile")
}
