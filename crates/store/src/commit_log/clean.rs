//! Deleting the log's oldest files.

use std::io;
use std::path::{Path, PathBuf};

use super::{CommitLog, Segment};

impl CommitLog {
    /// The oldest file, which is deleted next, unless it is the only one. The last file is never deleted.
    pub(crate) fn oldest_path(&self) -> Option<PathBuf> {
        let segments = self.segments.read();
        if segments.len() <= 1 {
            return None;
        }
        Some(segments[0].path.clone())
    }

    /// The log offset at which the leading run of files that satisfy `matches` ends, found by binary search. The last
    /// file is never part of that run.
    pub(crate) fn end_of_files(&self, matches: impl Fn(&Segment) -> bool) -> i64 {
        // The list is copied, because `matches` may wait for the disk.
        let segments: Vec<_> = self.segments.read().iter().cloned().collect();
        let Some((_, older)) = segments.split_last() else { return self.appended.value() };
        segments[older.partition_point(|segment| matches(segment))].start
    }

    /// Deletes the oldest file. Slices that readers hold remain valid.
    ///
    /// The directory is synced before the next file can be deleted, so that a crash cannot leave a gap in the log.
    pub(crate) fn delete_oldest(&self, path: &Path) -> io::Result<()> {
        // The file is already missing if an earlier attempt removed it but failed to sync the directory.
        match self.disk.remove(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        if let Some(directory) = path.parent() {
            self.disk.sync_folder(directory)?;
        }

        let mut segments = self.segments.write();
        let gone = if segments.len() > 1 { segments.pop_front_if(|first| first.path == path) } else { None };
        drop(segments);
        // Unmapping a file takes time, so the lock is released first.
        drop(gone);
        Ok(())
    }
}
