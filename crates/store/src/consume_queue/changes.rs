//! Makes queues durable file by file, where a sync of the whole file system cannot be relied on.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use crate::base::layout::file_start;
use crate::disk::Disk;

/// Directories above a queue file: queue, topic, all topics, store root.
const DIRECTORIES_ABOVE: usize = 4;

/// Files and directories to sync, bounded by those that the queues have. They are not kept open.
#[derive(Default)]
pub(super) struct Changes {
    files: BTreeSet<PathBuf>,
    directories: BTreeSet<PathBuf>,
}

impl Changes {
    pub(super) fn file_count(&self) -> u64 {
        self.files.len() as u64
    }

    /// Records that a file was written.
    pub(super) fn note_written(&mut self, file: PathBuf) {
        self.files.insert(file);
    }

    /// Records that a file was created or removed, possibly with its directories.
    pub(super) fn note_name(&mut self, file: &Path) {
        self.directories.extend(file.ancestors().skip(1).take(DIRECTORIES_ABOVE).map(Path::to_owned));
    }

    /// Records everything in the directory of all topics.
    pub(super) fn note_all(&mut self, disk: &dyn Disk, topics: &Path) -> io::Result<()> {
        self.directories.extend(topics.parent().map(Path::to_owned));
        let mut level = vec![topics.to_owned()];
        for _ in 1..DIRECTORIES_ABOVE {
            for directory in std::mem::take(&mut level) {
                for entry in disk.list(&directory)? {
                    if entry.is_folder {
                        level.push(directory.join(entry.name));
                    } else if entry.len > 0 && file_start(&entry.name).is_some() {
                        self.files.insert(directory.join(entry.name));
                    }
                }
                self.directories.insert(directory);
            }
        }
        Ok(())
    }

    /// Syncs those that still exist, each directory after its contents.
    pub(super) fn sync(&self, disk: &dyn Disk) -> io::Result<()> {
        let files = self.files.iter().map(|file| disk.open(file)?.sync());
        let directories = self.directories.iter().rev().map(|directory| disk.sync_folder(directory));
        files.chain(directories).try_for_each(|synced| match synced {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            synced => synced,
        })
    }
}
