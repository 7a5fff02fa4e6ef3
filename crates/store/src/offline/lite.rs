//! Lite topics in a stopped store, and their conversion to RocketMQ's directories.

use std::io;
use std::sync::Arc;

use super::Offline;
use crate::base::entry::{ENTRY_BYTES, QueueEntry, QueueType};
use crate::base::layout::LayoutError;
use crate::base::read_mode::ReadMode;
use crate::consume_queue::Queue;
use crate::consume_queue::lite::{Changes, heads};
use crate::consume_queue::load::{self, Loading};
use crate::consume_queue::tails::TailsFile;
use crate::startup::lite_replay::{Found, Replay};

/// Entries that are copied at once.
const RUN_ENTRIES: usize = 4096;

/// Where a stopped store has its lite topics.
pub(crate) enum LiteSource {
    /// In the shared files. They are in the queue table.
    SharedFiles {
        /// Whether the log starts one of them again, in place of messages that it still has.
        has_restarted: bool,
    },
    /// In directories of their own, if there are any. These queues are sorted by name.
    Directories(Vec<Arc<Queue>>),
    /// The next start rebuilds them from the log, for this reason.
    Log(&'static str),
}

impl Offline {
    /// Loads the lite topics as a start would, in memory.
    pub(super) fn load_lite_topics(&self) -> Result<LiteSource, LayoutError> {
        let (disk, directory) = (&*self.disk, self.files.links.directory());
        let has_lmqs = self.options.light_enabled;
        let replay = Replay { disk, log: &self.log, queues: &self.queues, files: &self.files, has_lmqs };
        match replay.load(i64::MAX).map_err(LayoutError::io(directory))? {
            Found::Loaded(_, commit) => {
                let mut changes = Changes::default();
                replay.log_from(commit.replay_from, &mut changes, || Ok(())).map_err(LayoutError::io(directory))?;
                Ok(LiteSource::SharedFiles {
                    has_restarted: replay.restarted(&changes, commit.replay_from).count() > 0,
                })
            }
            Found::Unusable(reason) => Ok(LiteSource::Log(reason)),
            Found::Nothing => {
                let loading = self.loading();
                let names = load::lite_directories(&loading).map_err(LayoutError::io(directory))?;
                if names.is_empty() && !disk.list(directory).map_err(LayoutError::io(directory))?.is_empty() {
                    return Ok(LiteSource::Log("no heads file has a commit"));
                }
                let queues = names.iter().map(|name| load::load_detached(&loading, name).map(Arc::new));
                queues.collect::<Result<_, _>>().map(LiteSource::Directories)
            }
        }
    }

    pub(super) fn loading(&self) -> Loading<'_> {
        Loading { disk: &*self.disk, files: &self.files, table: &self.queues, log_min: self.log.min_offset() }
    }

    /// The lite topic with this name, if it has a directory of its own.
    pub(super) fn lite_directory(&self, name: &str) -> Option<Arc<Queue>> {
        let LiteSource::Directories(queues) = &self.lite_source else { return None };
        queues.binary_search_by(|queue| queue.topic.as_str().cmp(name)).ok().map(|at| queues[at].clone())
    }

    /// The lite topics of a parent in the shared files, each with the offset of its first message at or after a log
    /// offset, or its end.
    pub fn lite_offsets_from(&self, parent: &str, log_offset: i64) -> io::Result<Vec<(Arc<Queue>, i64)>> {
        let with_offset = |queue: Arc<Queue>| {
            let is_later = |entry: &QueueEntry| Ok(!entry.is_blank() && entry.log_offset >= log_offset);
            let offset = queue.partition_point(&self.files, queue.first()..queue.max_offset(), is_later)?;
            Ok((queue, offset))
        };
        self.queues.lite.of_parent(parent).into_iter().map(with_offset).collect()
    }

    /// Fails if [`Offline::export_lite_topics`] cannot run before a broker has recovered the store.
    pub fn check_lite_export(&self) -> io::Result<()> {
        let reason = match self.lite_source {
            LiteSource::Directories(_) if !self.has_abort => return Ok(()),
            LiteSource::SharedFiles { has_restarted: false } if !self.has_abort => return Ok(()),
            LiteSource::SharedFiles { .. } if !self.has_abort => "RocketMQ has already run without an export",
            LiteSource::Log(reason) => reason,
            _ => "the store was not stopped cleanly",
        };
        Err(io::Error::other(format!("{reason}; start RaptorMQ on this store, stop it, and try again")))
    }

    /// Writes a directory for each lite topic, as RocketMQ expects, and removes the shared files. Returns the number of
    /// lite topics that have a directory now. The caller must hold the store's lock.
    ///
    /// The shared files stay valid until all directories are durable, so an interrupted export can be repeated.
    pub fn export_lite_topics(&self) -> io::Result<usize> {
        self.check_lite_export()?;
        if let LiteSource::Directories(queues) = &self.lite_source {
            return Ok(queues.len());
        }
        let (disk, files) = (&*self.disk, &self.files);
        // With a trusted snapshot, the next start would not look for directories.
        TailsFile::new(self.disk.clone(), self.options.clone()).void()?;
        load::lite_directories(&self.loading())?.iter().try_for_each(|name| files.remove_topic(name))?;
        let mut count = 0;
        let mut buffer = vec![0; RUN_ENTRIES * ENTRY_BYTES];
        for queue in self.queues.lite.iter().filter(|queue| queue.max_offset() > 0) {
            self.export(&queue, &mut buffer)?;
            count += 1;
        }
        files.assume_unsynced();
        files.sync()?;
        heads::remove_all(disk, files.links.directory(), None)?;
        disk.sync_folder(files.links.directory())?;
        disk.remove_folder(files.links.directory())?;
        disk.sync_folder(files.directory(QueueType::Simple))?;
        Ok(count)
    }

    fn export(&self, queue: &Queue, buffer: &mut [u8]) -> io::Result<()> {
        let target = self.queues.detached(&queue.topic);
        // If all messages have expired, the last entry preserves the offset.
        let mut offset = queue.min_offset().min(queue.max_offset() - 1);
        while offset < queue.max_offset() {
            let count = queue.read(&self.files, offset, buffer, ReadMode::Disk)?;
            self.files.write(&target, offset, &buffer[..count * ENTRY_BYTES])?;
            offset += count as i64;
        }
        Ok(())
    }
}
