//! The files of RocketMQ's POSIX tier. They are only read.
//!
//! Each queue has a directory `PATH/HASH_CLUSTER/BROKER/TOPIC/QUEUE`. Its `COMMIT_LOG` holds the records, and its
//! `CONSUME_QUEUE` the usual entries, which point into that log. Both are streams of bytes in files whose names end
//! with their start. Java: `tieredstore/file/FlatMessageFile.java`.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raptormq_protocol::collections::{CollectTree, DynSort};
use raptormq_protocol::json;
use raptormq_store::disk::{Disk, LogFile};
use serde::Deserialize;

use crate::catalog::Owner;

/// Bytes that are read at once.
const WINDOW_BYTES: u64 = 1 << 20;
/// A file's or the cluster's name begins with this many digits of a hash.
const HASH_LEN: usize = 8;
/// Upper bound of a position in a stream, so that adding a length cannot overflow.
const POSITION_MAX: u64 = 1 << 62;

/// The relevant part of `tieredStoreMetadata.json`. The keys are `BROKER/TOPIC/QUEUE`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Listing {
    commit_log_file_segment_table: BTreeMap<String, ListedFiles>,
    consume_queue_file_segment_table: BTreeMap<String, ListedFiles>,
}

type ListedFiles = BTreeMap<String, ListedFile>;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ListedFile {
    base_offset: u64,
    size: u64,
}

/// A queue that has messages in the tier.
pub(super) struct JavaQueue {
    pub(super) topic: String,
    pub(super) queue_id: i32,
    records: ListedFiles,
    entries: ListedFiles,
}

/// The records or the entries of one queue.
pub(super) struct Stream<'a> {
    disk: &'a dyn Disk,
    pub(super) directory: PathBuf,
    /// The files with their ranges of the stream, in order.
    files: Vec<(Range<u64>, PathBuf)>,
    /// The file that was read last, by its index.
    open: Option<(usize, Arc<dyn LogFile>)>,
    window: Vec<u8>,
    window_start: u64,
}

/// The queues in the metadata file, by topic and id.
pub(super) fn queues(metadata: &[u8], owner: &Owner) -> io::Result<Vec<JavaQueue>> {
    let invalid = |reason: String| io::Error::other(format!("config/tieredStoreMetadata.json {reason}"));
    let mut listing: Listing = json::from_slice(metadata).map_err(|error| invalid(format!("is invalid: {error}")))?;
    let mut queues = Vec::new();
    for (key, records) in listing.commit_log_file_segment_table {
        if records.values().all(|file| file.size == 0) {
            continue;
        }
        let queue = key.strip_prefix(&format!("{}/", owner.broker_name)).and_then(|rest| rest.split_once('/'));
        let Some((topic, Ok(queue_id @ 0..))) = queue.map(|(topic, queue_id)| (topic, queue_id.parse())) else {
            return Err(invalid(format!("lists {key:?}, which is no queue of brokerName {}", owner.broker_name)));
        };
        let entries = listing.consume_queue_file_segment_table.remove(&key).unwrap_or_default();
        queues.push(JavaQueue { topic: topic.to_owned(), queue_id, records, entries });
    }
    queues.dyn_sort_by(|one, other| (&one.topic, one.queue_id).cmp(&(&other.topic, other.queue_id)));
    Ok(queues)
}

/// The directory with a broker's topics, below `tieredStoreFilePath`.
pub(super) fn broker_directory(disk: &dyn Disk, path: &Path, owner: &Owner) -> io::Result<PathBuf> {
    let suffix = format!("_{}", owner.cluster);
    match disk.list(path)?.into_iter().find(|entry| entry.name.get(HASH_LEN..) == Some(&suffix)) {
        Some(cluster) => Ok(path.join(cluster.name).join(&owner.broker_name)),
        None => Err(io::Error::other(format!(
            "tieredStoreFilePath={} has no directory *{suffix}; use the values of this key and of brokerClusterName \
             that RocketMQ had",
            path.display()
        ))),
    }
}

impl JavaQueue {
    /// Its entries and its records.
    pub(super) fn open<'a>(&self, disk: &'a dyn Disk, broker: &Path) -> io::Result<(Stream<'a>, Stream<'a>)> {
        let directory = broker.join(&self.topic).join(self.queue_id.to_string());
        let entries = Stream::open(disk, directory.join("CONSUME_QUEUE"), &self.entries)?;
        Ok((entries, Stream::open(disk, directory.join("COMMIT_LOG"), &self.records)?))
    }
}

impl<'a> Stream<'a> {
    /// A file may be longer than the metadata says, after a kill. One that is shorter or missing keeps its range, so
    /// that its content counts as damaged, not as expired.
    fn open(disk: &'a dyn Disk, directory: PathBuf, listed: &ListedFiles) -> io::Result<Stream<'a>> {
        let found = disk.list(&directory)?;
        let found: BTreeMap<u64, _> =
            found.iter().filter_map(|entry| Some((entry.name.get(HASH_LEN..)?.parse().ok()?, entry))).collect_tree();
        let file = |listed: &ListedFile| {
            let start = listed.base_offset.min(POSITION_MAX);
            let (name, len) = found.get(&start).map_or((format!("*{start:020}"), 0), |at| (at.name.clone(), at.len));
            (start..start + listed.size.max(len).min(POSITION_MAX), directory.join(name))
        };
        let mut files: Vec<_> = listed.values().map(file).filter(|(range, _)| !range.is_empty()).collect();
        files.dyn_sort_by_key(|(range, _)| range.start);
        Ok(Stream { disk, directory, files, open: None, window: Vec::new(), window_start: 0 })
    }

    /// The ranges of its files.
    pub(super) fn ranges(&self) -> Vec<Range<u64>> {
        self.files.iter().map(|(range, _)| range.clone()).collect()
    }

    /// The bytes at a position; `None` if no file has all of them.
    pub(super) fn read(&mut self, position: u64, len: usize) -> io::Result<Option<&[u8]>> {
        let is_in_window = |stream: &Stream<'_>| {
            position >= stream.window_start && position - stream.window_start + len as u64 <= stream.window.len() as u64
        };
        if !is_in_window(self) {
            let Some(index) = self.files.partition_point(|(range, _)| range.start <= position).checked_sub(1) else {
                return Ok(None);
            };
            match self.fill_window(index, position, len as u64) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
                Err(error) => return Err(io::Error::other(format!("{}: {error}", self.files[index].1.display()))),
                Ok(()) => {}
            }
        }
        Ok(is_in_window(self).then(|| &self.window[(position - self.window_start) as usize..][..len]))
    }

    fn fill_window(&mut self, index: usize, position: u64, len: u64) -> io::Result<()> {
        let (range, path) = &self.files[index];
        let file = match self.open.take().filter(|(open, _)| *open == index) {
            Some((_, file)) => file,
            None => self.disk.open_to_read(path)?,
        };
        let at = (position - range.start).min(file.len());
        self.window.resize((file.len() - at).min(len.max(WINDOW_BYTES)) as usize, 0);
        self.window_start = position;
        file.read_at(at, &mut self.window)?;
        self.open = Some((index, file));
        Ok(())
    }
}
