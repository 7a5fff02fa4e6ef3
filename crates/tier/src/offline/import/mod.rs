//! Imports the messages that exist only in RocketMQ's POSIX tier into an empty bucket.
//!
//! RocketMQ's tier has lost their log offsets, by which consumers send messages back for a retry. They get new ones,
//! queue after queue, that end where the local log begins. They fit, because they all came from before that offset.
//!
//! One entry of the catalog adds all segments. An interrupted import therefore leaves only unlisted objects, which the
//! master deletes later.

mod files;
mod packer;
mod scan;

use std::path::Path;

use raptormq_store::QueueType;

use self::files::JavaQueue;
use self::packer::Packer;
use self::scan::{Scanner, unreadable};
use super::Target;
use crate::catalog::{Catalog, Change, Progress};
use crate::write::is_uploaded;
use crate::{Error, ErrorKind, Result};

/// RocketMQ's tier, and the store that it belongs to.
pub struct Source<'a> {
    /// `tieredStoreFilePath`.
    pub path: &'a Path,
    /// The content of `config/tieredStoreMetadata.json`.
    pub metadata: &'a [u8],
    /// Where the store's commit log begins.
    pub log_start: i64,
    /// The store's part of a queue, by topic and id; `None` if the topic no longer exists.
    pub local_queue: &'a dyn Fn(&str, i32) -> Option<LocalQueue>,
    /// Whether damaged messages are left out. Otherwise they fail the import.
    pub skips_damage: bool,
}

/// What the store has of a queue.
#[derive(Clone, Copy, Debug)]
pub struct LocalQueue {
    /// The queue's format.
    pub queue_type: QueueType,
    /// The messages before this offset are imported.
    pub start: i64,
}

/// The verified messages to import.
pub struct Import<'a> {
    source: &'a Source<'a>,
    target: &'a Target<'a>,
    queues: Vec<(JavaQueue, LocalQueue)>,
    /// What they amount to.
    pub totals: Totals,
}

/// The size of an import.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// The number of records.
    pub record_count: u64,
    /// Their bytes.
    pub bytes: u64,
    /// The number of their queues.
    pub queue_count: u64,
    /// The number of queues that are left out, because their topic no longer exists.
    pub deleted_queue_count: u64,
    /// The number of messages that are left out as damaged.
    pub damaged_count: u64,
}

impl<'a> Import<'a> {
    /// Verifies the messages, and that the bucket can take them. Changes nothing.
    pub fn plan(source: &'a Source<'a>, target: &'a Target<'a>) -> Result<Import<'a>> {
        let mut import = Import { source, target, queues: Vec::new(), totals: Totals::default() };
        let listed = files::queues(source.metadata, &target.owner).map_err(unreadable)?;
        if listed.is_empty() {
            return Ok(import);
        }
        let log = target.read_catalog()?;
        import.is_in(&log.catalog().read())?;
        let directory = files::broker_directory(&*target.disk, source.path, &target.owner).map_err(unreadable)?;
        let (scanner, mut totals) = (import.scanner(&directory), Totals::default());
        let mut queues = Vec::new();
        for queue in listed.into_iter().filter(|queue| is_uploaded(&queue.topic)) {
            let Some(local) = (source.local_queue)(&queue.topic, queue.queue_id) else {
                totals.deleted_queue_count += 1;
                continue;
            };
            let (mut count, mut bytes) = (0, 0);
            totals.damaged_count += scanner.scan(&queue, local, |record, _| {
                (count, bytes) = (count + 1, bytes + record.size as u64);
                Ok(())
            })?;
            (totals.record_count, totals.bytes) = (totals.record_count + count, totals.bytes + bytes);
            queues.extend((count > 0).then_some((queue, local)));
        }
        if totals.bytes > source.log_start.unsigned_abs() {
            let (bytes, start) = (totals.bytes, source.log_start);
            let message = format!(
                "RocketMQ's tier has {bytes} bytes that the store lacks, but the commit log begins at {start}, so the \
                 tier belongs to another store; check storePathRootDir and tieredStoreFilePath"
            );
            return Err(Error::new(ErrorKind::Foreign, message));
        }
        import.totals = Totals { queue_count: queues.len() as u64, ..totals };
        import.queues = queues;
        Ok(import)
    }

    /// Uploads the messages in segments of `segment_bytes`, unless an earlier attempt has, and ties the store to them.
    pub fn run(&self, segment_bytes: usize) -> Result<()> {
        if self.queues.is_empty() {
            return Ok(());
        }
        let Import { source, target, .. } = self;
        let mut log = target.copy_catalog()?;
        if self.is_in(&log.catalog().read())? {
            return target.trust(&log, source.log_start);
        }
        target.bucket.block_on(target.bucket.check_conditional_writes())?;
        log.commit(vec![Change::TakeOver { epoch: 0, address: "raptormq store import".to_owned() }])?;
        // A master may have uploaded something before it was fenced.
        self.is_in(&log.catalog().read())?;

        let directory = files::broker_directory(&*target.disk, source.path, &target.owner).map_err(unreadable)?;
        let start = source.log_start - self.totals.bytes as i64;
        let mut packer = Packer::new(&target.bucket, &mut log, segment_bytes, start);
        for (queue, local) in &self.queues {
            self.scanner(&directory)
                .scan(queue, *local, |record, bytes| packer.push(record, bytes, local.queue_type))?;
            packer.end_queue();
        }
        let (mut changes, end) = packer.finish()?;
        if end != source.log_start {
            let message = format!("{} has changed meanwhile; stop whatever uses it", directory.display());
            return Err(Error::new(ErrorKind::Local, message));
        }
        changes.push(Change::Advance(Progress { log_offset: end, last_record: None, complete_ms: 0 }));
        log.commit(changes)?;
        target.trust(&log, source.log_start)
    }

    fn scanner<'b>(&'b self, directory: &'b Path) -> Scanner<'b> {
        Scanner { disk: &*self.target.disk, directory, skips_damage: self.source.skips_damage }
    }

    /// Whether the catalog has this import. If not, it must be empty.
    fn is_in(&self, catalog: &Catalog) -> Result<bool> {
        let (progress, is_empty) = (catalog.progress(), catalog.segments().is_empty());
        if is_empty && progress.log_offset == 0 {
            return Ok(false);
        }
        if !is_empty && progress.log_offset == self.source.log_start && progress.last_record.is_none() {
            return Ok(true);
        }
        let url = self.target.bucket.url();
        let advice = "an import must precede the first upload, so set tieredStoreUrl to an empty prefix";
        Err(Error::new(ErrorKind::Foreign, format!("{url} already has messages; {advice}")))
    }
}
