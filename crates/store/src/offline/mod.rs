//! Tools for a store that no broker is running on: reading, [checking](check) and [converting](dledger) it.

pub(crate) mod check;
pub(crate) mod dledger;
mod lite;

use std::io;
use std::ops::{Range, RangeInclusive};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use raptormq_protocol::message::MessageExt;

use crate::base::entry::{QueueEntry, QueueType};
use crate::base::layout::{LayoutError, file_start};
use crate::commit_log::CommitLog;
use crate::consume_queue::Queue;
use crate::consume_queue::files::QueueFiles;
use crate::consume_queue::load;
use crate::consume_queue::table::QueueTable;
use crate::consume_queue::tails::TailsFile;
use crate::disk::{Disk, Entry};
use crate::options::StoreOptions;
use crate::startup::open::OpenError;
use lite::LiteSource;

/// Largest body that is decompressed for printing.
const BODY_BYTES_MAX: usize = 64 << 20;

/// Valid lengths of log and queue files: the ranges of `mappedFileSizeCommitLog` and the related keys.
const LOG_FILE_BYTES: RangeInclusive<u64> = 4096..=i32::MAX as u64;
const QUEUE_FILE_BYTES_MAX: u64 = i32::MAX as u64;

/// A store opened read-only. Nothing is locked or changed. If a broker is running on it, the most recent messages may
/// be missing.
pub struct Offline {
    pub(crate) options: Arc<StoreOptions>,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) log: CommitLog,
    pub(crate) queues: QueueTable,
    pub(crate) files: QueueFiles,
    /// Whether the last stop was unclean, or a broker runs.
    pub(crate) has_abort: bool,
    /// Whether tags codes may be addresses in `consumequeue_ext`.
    pub(crate) has_extensions: bool,
    lite_source: LiteSource,
}

impl Offline {
    /// Opens the existing files. The lengths of log and queue files are taken from the first file of each kind.
    pub fn open(options: StoreOptions, disk: Arc<dyn Disk>) -> Result<Offline, OpenError> {
        let mut options = options.checked()?;
        let root = disk.list(&options.root).map_err(LayoutError::io(&options.root))?;
        let has_abort = root.iter().any(|dir_entry| dir_entry.name == "abort");
        let has_extensions = root.iter().any(|dir_entry| dir_entry.name == "consumequeue_ext");
        fit(&mut options, &*disk)?;
        options.verify_property_crc = true;
        let options = Arc::new(options);
        let mut leftovers = Vec::new();
        let log = CommitLog::load(disk.clone(), Arc::default(), options.clone(), &mut leftovers)?;
        let files = QueueFiles::new(disk.clone(), &options);
        let queues = QueueTable::default();
        let lite_source = LiteSource::Directories(Vec::new());
        let store = Offline { options, disk, log, queues, files, has_abort, has_extensions, lite_source };
        for queue_type in [QueueType::Simple, QueueType::Batch] {
            load::load(&store.loading(), queue_type, &mut leftovers)?;
        }
        Ok(Offline { lite_source: store.load_lite_topics()?, ..store })
    }

    /// Offset of the first record that is still in the log.
    pub fn log_min_offset(&self) -> i64 {
        self.log.min_offset()
    }

    /// The queues of a topic that have files, by id. A lite topic is found by the name of its LMQ.
    pub fn queues_of(&self, topic: &str) -> Vec<Arc<Queue>> {
        self.lite_directory(topic).map_or_else(|| self.queues.of_topic(topic), |queue| vec![queue])
    }

    /// Visits the messages of a queue in a range of offsets. `visit` receives the offset, the entry, and the message if
    /// its record is intact.
    pub fn read(
        &self,
        queue: &Queue,
        offsets: Range<i64>,
        mut visit: impl FnMut(i64, QueueEntry, Option<MessageExt>) -> io::Result<()>,
    ) -> io::Result<()> {
        let first = match queue.queue_type {
            QueueType::Simple => offsets.start.max(queue.first()),
            QueueType::Batch => queue.position_of(&self.files, offsets.start)?.max(queue.first()),
        };
        for position in first..queue.end() {
            let offset = queue.offset_at(&self.files, position)?;
            let Some(entry) = queue.entry(&self.files, position)?.filter(|_| offset < offsets.end) else { break };
            let bytes = self.record(&entry);
            let message = bytes.and_then(|bytes| MessageExt::decode(&bytes, BODY_BYTES_MAX).ok());
            visit(offset, entry, message.map(|(message, _)| message))?;
        }
        Ok(())
    }

    /// The record that an entry points to, if it is valid.
    fn record(&self, entry: &QueueEntry) -> Option<Bytes> {
        self.log.probe(entry.log_offset)?;
        let segment = self.log.segment(entry.log_offset)?;
        segment.file.view_unwritten((entry.log_offset - segment.start) as u64, entry.size.max(0) as usize).ok()
    }

    /// Whether the log had older files when the store was stopped. After a crash, that is unknown.
    pub fn lacks_log_start(&self) -> bool {
        let tails = TailsFile::new(self.disk.clone(), self.options.clone());
        !self.has_abort && tails.log_min().is_some_and(|min| min < self.log_min_offset())
    }
}

/// Sets the file lengths in `options` from the first existing files.
fn fit(options: &mut StoreOptions, disk: &dyn Disk) -> Result<(), LayoutError> {
    let first_len = |directory: &Path, lens: &RangeInclusive<u64>| -> Result<Option<u64>, LayoutError> {
        let listing = disk.list(directory).map_err(LayoutError::io(directory))?;
        let is_fit = |dir_entry: &&Entry| file_start(&dir_entry.name).is_some() && lens.contains(&dir_entry.len);
        Ok(listing.iter().find(is_fit).map(|dir_entry| dir_entry.len))
    };
    for directory in &options.commit_log_folders {
        if let Some(len) = first_len(directory, &LOG_FILE_BYTES)? {
            options.segment_bytes = len;
            break;
        }
    }
    for queue_type in [QueueType::Simple, QueueType::Batch] {
        let directory = options.queues_directory(queue_type);
        let entry_bytes = queue_type.entry_bytes() as u64;
        let lens = entry_bytes..=QUEUE_FILE_BYTES_MAX;
        let mut found = None;
        for topic in
            disk.list(&directory).map_err(LayoutError::io(&directory))?.iter().filter(|dir_entry| dir_entry.is_folder)
        {
            let topic = directory.join(&topic.name);
            for queue in
                disk.list(&topic).map_err(LayoutError::io(&topic))?.iter().filter(|dir_entry| dir_entry.is_folder)
            {
                found =
                    found.or(first_len(&topic.join(&queue.name), &lens)?.filter(|len| len.is_multiple_of(entry_bytes)));
            }
            if found.is_some() {
                break;
            }
        }
        match (queue_type, found) {
            (QueueType::Simple, Some(len)) => options.queue_file_bytes = len,
            (QueueType::Batch, Some(len)) => options.batch_queue_file_bytes = len,
            (_, None) => {}
        }
    }
    Ok(())
}
