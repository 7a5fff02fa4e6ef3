//! An archive in memory, and a store that uploads to it.

use std::collections::BTreeMap;
use std::io;
use std::ops::{Range, RangeInclusive};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use raptormq_protocol::message::batch;
use raptormq_protocol::message::properties::{Properties, name};
use raptormq_protocol::message::record::RecordView;
use raptormq_store::clock::ManualClock;
use raptormq_store::disk::memory::MemoryDisk;
use raptormq_store::{
    Archive, ArchivedRecords, CleanOptions, Clock as _, GetResult, NewBatch, PutStatus, Queue, Store, StoreOptions,
    Wait,
};

use crate::common::*;

const FILE_BYTES: i64 = 4096;
/// Records in one response of the archive.
const BLOCK_RECORDS: usize = 3;

/// A record that was appended.
#[derive(Clone, Debug)]
pub(super) struct Sent {
    pub(super) topic: String,
    pub(super) offsets: Range<i64>,
    pub(super) log_offset: i64,
    pub(super) stored_ms: i64,
    pub(super) tag: &'static str,
    pub(super) bytes: Bytes,
}

/// Has only queue 0 of each topic.
#[derive(Default)]
pub(super) struct MemoryArchive {
    pub(super) records: Mutex<Vec<Sent>>,
    /// For each deleted topic, the end of the log at that time.
    deleted: Mutex<BTreeMap<String, i64>>,
    pub(super) is_down: AtomicBool,
    /// Whether nothing is cached.
    pub(super) is_cold: AtomicBool,
    pub(super) request_count: AtomicUsize,
}

impl MemoryArchive {
    fn select(&self, wait: Wait, wants: impl Fn(&Sent) -> bool) -> io::Result<Vec<Sent>> {
        self.request_count.fetch_add(1, Ordering::Relaxed);
        if wait == Wait::No && self.is_cold.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::WouldBlock.into());
        } else if self.is_down.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::TimedOut.into());
        }
        Ok(self.records.lock().iter().filter(|sent| !self.is_deleted(sent) && wants(sent)).cloned().collect())
    }

    fn is_deleted(&self, sent: &Sent) -> bool {
        self.deleted.lock().get(&sent.topic).is_some_and(|log_end| sent.log_offset < *log_end)
    }
}

impl Archive for MemoryArchive {
    fn keeps(&self, topic: &str) -> bool {
        topic != "Local"
    }

    fn read(&self, topic: &str, _: i32, offset: i64, _: i64, wait: Wait) -> io::Result<Option<ArchivedRecords>> {
        let records = self.select(wait, |sent| sent.topic == topic)?;
        let runs = records.chunk_by(|one, next| one.offsets.end == next.offsets.start);
        let block = runs.flat_map(|run| run.chunks(BLOCK_RECORDS)).find(|all| all[all.len() - 1].offsets.end > offset);
        Ok(block.map(|block| ArchivedRecords {
            offsets: block[0].offsets.start..block[block.len() - 1].offsets.end,
            bytes: block.iter().flat_map(|sent| sent.bytes.clone()).collect(),
        }))
    }

    fn offset_by_time(&self, topic: &str, _: i32, timestamp_ms: i64) -> io::Result<Option<i64>> {
        let records = self.select(Wait::Yes, |sent| sent.topic == topic && sent.stored_ms >= timestamp_ms)?;
        Ok(records.first().map(|sent| sent.offsets.start))
    }

    fn approximate_time(&self, _: &str, _: i32, _: i64) -> Option<i64> {
        Some(START_MS)
    }

    fn record(&self, log_offset: i64, wait: Wait) -> io::Result<Option<Bytes>> {
        Ok(self.select(wait, |sent| sent.log_offset == log_offset)?.pop().map(|sent| sent.bytes))
    }

    fn query(
        &self,
        topic: &str,
        key: &str,
        count_max: usize,
        stored_ms: RangeInclusive<i64>,
        log_end: i64,
    ) -> io::Result<Vec<Bytes>> {
        let records = self.select(Wait::Yes, |sent| {
            let properties = RecordView::parse(&sent.bytes).unwrap().properties();
            let has_key =
                [name::KEYS, name::UNIQ_KEY].iter().any(|name| Properties(&properties).get(name) == Some(key));
            sent.topic == topic && has_key && stored_ms.contains(&sent.stored_ms) && sent.log_offset < log_end
        })?;
        Ok(records[records.len().saturating_sub(count_max)..].iter().map(|sent| sent.bytes.clone()).collect())
    }

    fn forget(&self, topic: &str, _: Option<i32>, log_end: i64) -> io::Result<()> {
        self.deleted.lock().insert(topic.to_owned(), log_end);
        Ok(())
    }
}

/// A store, and everything that was sent to it. The topic `B` has batch queues.
pub(super) struct Tiered {
    pub(super) store: Store,
    pub(super) disk: MemoryDisk,
    pub(super) clock: Arc<ManualClock>,
    pub(super) archive: Arc<MemoryArchive>,
    pub(super) sent: Vec<Sent>,
}

impl Tiered {
    pub(super) fn new() -> Tiered {
        let tiered = Tiered::without_archive(options());
        tiered.store.set_archive(tiered.archive.clone());
        tiered
    }

    pub(super) fn without_archive(options: StoreOptions) -> Tiered {
        let (disk, clock) = (MemoryDisk::default(), clock());
        let store = open_with(options, &disk, &clock);
        store.set_archived_to(0);
        Tiered { store, disk, clock, archive: Arc::default(), sent: Vec::new() }
    }

    pub(super) fn queue(&self, topic: &str) -> Arc<Queue> {
        self.store.queue_or_create(topic, 0).unwrap()
    }

    /// Appends records a second apart, about eight to a log file. Each has a tag that is also its key.
    pub(super) fn send(&mut self, topic: &str, count: usize) {
        for _ in 0..count {
            self.clock.advance(1_000);
            let number = self.sent.len();
            let tag = ["a", "b", "c"][number % 3];
            let properties = [&*format!("TAGS\u{1}{tag}\u{2}KEYS\u{1}{tag}\u{2}UNIQ_KEY\u{1}id{number}\u{2}")];
            let (queue, mut staging) = (self.queue(topic), self.store.staging());
            let (slot, messages) = if topic == "B" {
                let (mut body, inner) = (Vec::new(), batch::InnerMessage { flag: 0, body: &[0; 150], properties: "" });
                (0..2).for_each(|_| batch::encode(&inner, &mut body).map(drop).unwrap());
                (staging.put_inner_batch(&queue, &NewBatch { common: message(&body, &properties) }).unwrap(), 2)
            } else {
                (staging.put(&queue, &message(&[0; 380], &properties)).unwrap(), 1)
            };
            self.store.append(&mut staging);
            let placed = *staging.placed(slot);
            assert_eq!(placed.status, PutStatus::PutOk);
            self.sent.push(Sent {
                topic: topic.to_owned(),
                offsets: placed.queue_offset..placed.queue_offset + messages,
                log_offset: placed.log_offset,
                stored_ms: placed.store_timestamp_ms,
                tag,
                bytes: self.store.local_record(placed.log_offset).unwrap(),
            });
        }
    }

    /// Archives everything that was sent.
    pub(super) fn upload(&self) {
        self.archive.records.lock().clone_from(&self.sent);
        for sent in self.sent.iter().rev().filter(|sent| !self.archive.is_deleted(sent)) {
            self.store.set_archived_from(&sent.topic, 0, Some(sent.offsets.start));
        }
    }

    /// Uploads, and deletes the oldest log files. Trimming the queues may take further steps.
    pub(super) fn delete_files(&self, count: i64) {
        self.upload();
        self.delete_files_unarchived(count);
    }

    pub(super) fn delete_files_unarchived(&self, count: i64) {
        let last = (self.store.log_max_offset() - 1) / FILE_BYTES * FILE_BYTES;
        let end = (self.store.log_min_offset() + count * FILE_BYTES).min(last);
        self.store.set_archived_to(end);
        while self.store.log_min_offset() < end {
            self.disk.set_modified(Path::new(&format!("/store/commitlog/{:020}", self.store.log_min_offset())), 0);
            self.store.delete_expired_files();
            self.step(0);
        }
    }

    pub(super) fn step(&self, after_ms: i64) {
        self.clock.advance(after_ms);
        self.store.step(self.clock.now_ms());
    }

    /// The log offsets of what a consumer gets from an offset on.
    pub(super) fn consume(&self, topic: &str, mut from: i64) -> Vec<i64> {
        let mut found = Vec::new();
        while from < self.queue(topic).max_offset() {
            let result = get(&self.store, topic, 0, from);
            assert!(result.next_offset > from, "{result:?}");
            found.extend(log_offsets(&result));
            from = result.next_offset;
        }
        found
    }

    /// The log offsets of a range of what was sent.
    pub(super) fn log_offsets(&self, sent: Range<usize>) -> Vec<i64> {
        self.sent[sent].iter().map(|sent| sent.log_offset).collect()
    }
}

/// Deleting a queue file delays the next trim, so that queues sometimes have entries of deleted log files.
pub(super) fn options() -> StoreOptions {
    let clean = CleanOptions { segment_interval_ms: 0, queues_interval_ms: 20_000, ..CleanOptions::default() };
    StoreOptions { clean, queue_file_bytes: 20 * 5, ..mixed_options() }
}

/// The log offsets of the records of a read.
pub(super) fn log_offsets(result: &GetResult) -> Vec<i64> {
    let mut found = Vec::new();
    for mut rest in result.slices.iter().map(|slice| &slice[..]) {
        while !rest.is_empty() {
            let view = RecordView::parse(rest).unwrap();
            found.push(view.log_offset);
            rest = &rest[view.size..];
        }
    }
    found
}
