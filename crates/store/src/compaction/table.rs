//! The compacted topics and logs of a store: loading them, matching them with their queues, and deleting them.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock};
use smol_str::SmolStr;

use super::log::CompactedLog;
use super::manifest::{self, End, Flaw, Manifest};
use super::reader::SegmentCache;
use super::segment::number_of;
use super::{DIRECTORY, ROCKETMQ_DIRECTORIES};
use crate::base::entry::{QueueEntry, QueueType};
use crate::base::layout::LayoutError;
use crate::consume_queue::Queue;
use crate::consume_queue::policy::is_internal;
use crate::consume_queue::table::is_directory_name;
use crate::disk::Disk;
use crate::store::{Shared, Store};

/// The state of compaction. The locks that readers take are never held during disk I/O.
#[derive(Default)]
pub(crate) struct Compaction {
    directory: PathBuf,
    topics: RwLock<BTreeSet<SmolStr>>,
    logs: RwLock<BTreeMap<(SmolStr, i32), Arc<CompactedLog>>>,
    /// Keeps a log from being created while the directory of its topic is removed.
    creating: Mutex<()>,
    last_number: AtomicU64,
    bytes: AtomicU64,
    pub(super) segments: SegmentCache,
    /// The files that no manifest listed when the store was opened.
    unlisted: Vec<PathBuf>,
    /// The logs whose manifest and copy differed when the store was opened.
    flawed: Vec<(Arc<CompactedLog>, Flaw)>,
    /// The directories of the logs that were set [aside](super::aside).
    pub(super) set_aside: Mutex<BTreeSet<PathBuf>>,
    /// Held while the [awaited](super::awaited) topics are saved or the log skips. Taken before `maintenance`.
    pub(super) awaiting: Mutex<()>,
    pub(super) awaits_after_skips: AtomicBool,
    /// See [`log_restart_count`](crate::log_restart_count).
    pub(crate) log_restart_count: AtomicU64,
}

/// The topic, the queue id and the directory of each compacted log under a store's root.
pub(crate) fn log_directories(disk: &dyn Disk, root: &Path) -> io::Result<Vec<(SmolStr, i32, PathBuf)>> {
    let mut found = Vec::new();
    let all = root.join(DIRECTORY);
    for topic in disk.list(&all)?.into_iter().filter(|entry| entry.is_folder) {
        let of_topic = all.join(&topic.name);
        for queue in disk.list(&of_topic)?.into_iter().filter(|entry| entry.is_folder) {
            let Ok(queue_id) = queue.name.parse::<i32>() else { continue };
            if queue_id >= 0 && queue_id.to_string() == queue.name {
                found.push((topic.name.as_str().into(), queue_id, of_topic.join(&queue.name)));
            }
        }
    }
    Ok(found)
}

impl Compaction {
    /// Reads the manifests. Changes nothing.
    pub(crate) fn load(disk: &dyn Disk, root: &Path) -> Result<Compaction, LayoutError> {
        const REMEDY: &str = "restore the queue's directory from a backup or another replica, or move it away to start \
                              without its compacted messages";
        let mut loaded = Compaction { directory: root.join(DIRECTORY), ..Compaction::default() };
        for (topic, queue_id, directory) in log_directories(disk, root).map_err(LayoutError::io(&loaded.directory))? {
            let path = directory.join(manifest::FILE);
            let invalid = |found: String| LayoutError::wrong(&path, "a valid compacted log".to_owned(), found, REMEDY);
            let files = disk.list(&directory).map_err(LayoutError::io(&directory))?;
            let (manifest, flaw) = match Manifest::load(disk, &directory, &files) {
                Err(error) if error.kind() == io::ErrorKind::InvalidData => return Err(invalid(error.to_string())),
                read => read.map_err(LayoutError::io(&path))?.unzip(),
            };

            let mut listed: HashSet<u64> = manifest.iter().flat_map(|it| &it.segments).map(|it| it.number).collect();
            for file in &files {
                let Some(number) = number_of(&file.name) else { continue };
                loaded.last_number.fetch_max(number, Ordering::Relaxed);
                if !listed.remove(&number) {
                    loaded.unlisted.push(directory.join(&file.name));
                }
            }
            if let Some(number) = listed.iter().min() {
                return Err(invalid(format!("that segment {number} is missing")));
            }

            if let Some(manifest) = manifest {
                loaded.note_resized(0, manifest.bytes());
                if manifest.backlog_from.is_none() {
                    loaded.mark(&topic, true);
                }
                let log = Arc::new(CompactedLog::new(directory, manifest));
                loaded.flawed.extend(flaw.flatten().map(|flaw| (Arc::clone(&log), flaw)));
                loaded.logs.get_mut().insert((topic, queue_id), log);
            }
        }
        Ok(loaded)
    }

    pub(super) fn mark(&self, topic: &str, is_compacted: bool) {
        if is_compacted && !is_internal(topic) {
            self.topics.write().insert(topic.into());
        } else {
            self.topics.write().remove(topic);
        }
    }

    pub(crate) fn is_marked(&self, topic: &str) -> bool {
        self.topics.read().contains(topic)
    }

    pub(super) fn marked_topics(&self) -> Vec<SmolStr> {
        self.topics.read().iter().cloned().collect()
    }

    pub(super) fn get(&self, queue: &Queue) -> Option<Arc<CompactedLog>> {
        let log = self.logs.read().get(&(queue.topic.clone(), queue.queue_id)).cloned();
        if queue.is_deleted() { None } else { log }
    }

    /// A new log has no files until its first change.
    pub(super) fn get_or_create(&self, queue: &Queue) -> Arc<CompactedLog> {
        let create = || {
            let directory = self.directory.join(&*queue.topic).join(queue.queue_id.to_string());
            Arc::new(CompactedLog::new(directory, Manifest::default()))
        };
        let _creating = self.creating.lock();
        self.logs.write().entry((queue.topic.clone(), queue.queue_id)).or_insert_with(create).clone()
    }

    pub(crate) fn has_logs(&self) -> bool {
        !self.logs.read().is_empty()
    }

    /// The size of all logs.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Called when a log's size has changed.
    pub(super) fn note_resized(&self, old_bytes: u64, new_bytes: u64) {
        self.bytes.fetch_add(new_bytes.wrapping_sub(old_bytes), Ordering::Relaxed);
    }

    /// The topic and the queue id of the first log from this one on.
    pub(crate) fn next_log(&self, topic: &str, queue_id: i32) -> Option<(SmolStr, i32)> {
        self.logs.read().range((topic.into(), queue_id)..).next().map(|(name, _)| name.clone())
    }

    /// The logs with their topics and queue ids.
    pub(super) fn logs(&self) -> Vec<((SmolStr, i32), Arc<CompactedLog>)> {
        self.logs.read().iter().map(|(name, log)| (name.clone(), log.clone())).collect()
    }

    /// The logs of a topic, with their queue ids.
    pub(super) fn logs_of(&self, topic: &str) -> Vec<(i32, Arc<CompactedLog>)> {
        let names = (SmolStr::from(topic), 0)..=(topic.into(), i32::MAX);
        self.logs.read().range(names).map(|((_, queue_id), log)| (*queue_id, log.clone())).collect()
    }

    pub(super) fn next_number(&self) -> u64 {
        self.last_number.fetch_add(1, Ordering::Relaxed).wrapping_add(1)
    }
}

impl Store {
    /// Connects the compacted logs to the recovered queues, and removes what a crash left of unfinished changes.
    pub(crate) fn attach_compacted_logs(&self) -> io::Result<()> {
        let shared = &*self.shared;
        // After a kill, the manifests that were read may not be durable yet.
        for (_, _, directory) in log_directories(&*shared.disk, &shared.options.root)? {
            shared.disk.sync_folder(&directory)?;
        }

        for path in &shared.compaction.unlisted {
            match shared.disk.remove(path) {
                // Its whole log may have been deleted since it was loaded.
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        for (log, flaw) in &shared.compaction.flawed {
            log.fix_manifest(shared, *flaw);
        }

        for ((topic, queue_id), log) in shared.compaction.logs() {
            // Queues that were rebuilt from the commit log lack those that have no message there.
            let queue_type = self.queues_of(&topic).first().map_or(QueueType::Simple, |queue| queue.queue_type);
            self.continue_queue_at(&topic, queue_id, queue_type, log.manifest().end.offset)?;

            if let Some(queue) = self.queue(&topic, queue_id)
                && queue.max_offset() > 0
            {
                shared.verify_compacted(&queue)?;
            } else {
                // RocketMQ may have deleted the topic, or the commit log may have been lost.
                shared.set_aside(&topic, queue_id, &log, "its queue is empty and no commit log file has expired")?;
            }
        }

        shared.load_awaited()?;
        shared.load_set_aside()
    }
}

impl Shared {
    /// Lets a queue's readers see its compacted log, or sets that aside if the queue contradicts it: the master has
    /// restarted the queue, or the commit log was replaced by one that has diverged. Returns the queue's count of
    /// restarts for which the result holds.
    pub(crate) fn verify_compacted(&self, queue: &Queue) -> io::Result<u32> {
        // Only a queue with bounds counts its restarts.
        queue.change_bounds(|_| {});
        let restarts = queue.bounds().restarts;
        let Some(log) = self.compaction.get(queue) else { return Ok(restarts) };
        if self.continues(queue, log.manifest().end)? {
            log.attach(queue, restarts);
            return Ok(restarts);
        }

        self.set_aside(&queue.topic, queue.queue_id, &log, "its queue has other messages at the same offsets")?;
        Ok(queue.bounds().restarts)
    }

    /// Sets aside the compacted logs that have records from a log offset on, which may have displaced earlier ones.
    pub(crate) fn set_aside_compacted_from(&self, log_offset: i64) -> io::Result<()> {
        for ((topic, queue_id), log) in self.compaction.logs() {
            if log.manifest().end.last_log_offset >= log_offset {
                self.await_again_if_compacted(&topic, &log)?;
                self.set_aside(&topic, queue_id, &log, "it has messages that the master lacks")?;
            }
        }
        Ok(())
    }

    /// A replica finds out by itself that it lacks a backlog, because it compares that with its master's.
    pub(super) fn await_again_if_compacted(&self, topic: &str, log: &CompactedLog) -> io::Result<()> {
        if log.manifest().backlog_from.is_some() { Ok(()) } else { self.await_again(topic) }
    }

    /// Whether no local entry of a queue contradicts the end of a compacted log.
    fn continues(&self, queue: &Queue, end: End) -> io::Result<bool> {
        let first = queue.local_min_offset();
        if first >= end.offset {
            return Ok(true);
        }

        let begins_later = self.entry_at(queue, first)?.is_some_and(|entry| entry.log_offset >= end.log_end);
        let last = self.entry_at(queue, end.offset - 1)?;
        let is_last_known = end.last_log_offset >= 0;
        let has_other_last = is_last_known && last.is_some_and(|entry| entry.log_offset != end.last_log_offset);
        Ok(!begins_later && !has_other_last)
    }

    /// The local entry of the message at an offset.
    pub(crate) fn entry_at(&self, queue: &Queue, offset: i64) -> io::Result<Option<QueueEntry>> {
        let entry = queue.position_of(&self.files, offset).and_then(|position| queue.entry(&self.files, position));
        // The bounds are tested afterwards, because the queue may be trimmed at any moment.
        if !(queue.local_min_offset()..queue.max_offset()).contains(&offset) {
            return Ok(None);
        }
        Ok(entry?.filter(|entry| !entry.is_blank()))
    }

    /// Whether a queue has a message before a log offset that its compacted log lacks.
    pub(crate) fn has_uncopied(&self, queue: &Queue, log_end: i64) -> io::Result<bool> {
        let copied = self.compaction.get(queue).map_or(0, |log| log.manifest().end.offset);
        for offset in copied.max(queue.local_min_offset())..queue.max_offset() {
            if let Some(entry) = self.entry_at(queue, offset)? {
                return Ok(entry.log_offset < log_end);
            }
        }
        Ok(false)
    }

    /// Removes what remains of a deleted topic. That includes RocketMQ's files, which could otherwise be imported into a
    /// new topic with the same name.
    pub(crate) fn remove_compacted_topic(&self, topic: &str) -> io::Result<()> {
        if !is_directory_name(topic) {
            return Ok(());
        }
        self.stop_awaiting(topic)?;
        for directory in ROCKETMQ_DIRECTORIES {
            self.disk.remove_folder(&self.options.root.join(directory).join(topic))?;
        }
        self.remove_compacted_directory(topic)
    }

    /// Removes the directory of a deleted topic, except for the compacted logs of a new topic with that name.
    pub(crate) fn remove_compacted_directory(&self, topic: &str) -> io::Result<()> {
        if !is_directory_name(topic) {
            return Ok(());
        }
        self.delete_set_aside(topic, |_| true)?;

        let _creating = self.compaction.creating.lock();
        if !self.compaction.logs_of(topic).is_empty() {
            return Ok(());
        }
        self.disk.remove_folder(&self.compaction.directory.join(topic))
    }

    /// Durably deletes the compacted logs of one or all queues of a topic.
    pub(crate) fn delete_compacted(&self, topic: &str, queue_id: Option<i32>) -> io::Result<()> {
        for (id, log) in self.compaction.logs_of(topic) {
            if queue_id.is_none_or(|only| only == id) {
                self.delete_log(topic, id, &log)?;
            }
        }
        Ok(())
    }

    pub(super) fn delete_log(&self, topic: &str, queue_id: i32, log: &CompactedLog) -> io::Result<()> {
        // The log stays in the table meanwhile, so that no other log uses its directory.
        log.delete(self, self.queues.get(topic, queue_id).as_deref())?;

        let name = (SmolStr::from(topic), queue_id);
        let mut logs = self.compaction.logs.write();
        if logs.get(&name).is_some_and(|known| std::ptr::eq(&**known, log)) {
            logs.remove(&name);
        }
        Ok(())
    }
}
