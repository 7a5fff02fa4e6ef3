//! `store check`: it accepts what the store writes, and detects every flipped bit that the formats protect.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use raptormq_protocol::message::batch;
use raptormq_protocol::message::record::{self, Placement};
use raptormq_store::disk::Disk as _;
use raptormq_store::disk::memory::MemoryDisk;
use raptormq_store::disk::read_only::ReadOnlyDisk;
use raptormq_store::{Finding, NewBatch, Offline, OpenError, PutResult, Store, StoreOptions, Summary};
use raptormq_wait::usual_or_full;

use crate::common::*;

/// Messages of the sample.
const COUNT: usize = 12;
/// Batches of the sample.
const BATCHES: usize = 4;
/// Size of a batch queue entry, and the range of its unused bytes.
const BATCH_ENTRY_BYTES: usize = 46;
const BATCH_UNUSED: Range<usize> = 38..46;
/// The lowest byte of an index header's count of used slots, which has a range of valid values.
const SLOT_COUNT_BYTE: usize = 35;
const LOG: &str = "/store/commitlog/00000000000000000000";

/// Checks the store; nothing of it may change.
fn check(disk: &MemoryDisk) -> Result<(Summary, Vec<Finding>), OpenError> {
    let options = StoreOptions { index_slots: small_options().index_slots, ..StoreOptions::new("/store") };
    let store = Offline::open(options, Arc::new(ReadOnlyDisk(disk.clone())))?;
    let mut findings = Vec::new();
    let summary = store.check(&mut |finding| findings.push(finding.clone())).unwrap();
    Ok((summary, findings))
}

/// Appends a batch of this many messages to the batch queue.
fn put_batch(store: &Store, count: usize) -> PutResult {
    let mut body = Vec::new();
    for number in 0..count {
        let text = format!("inner {number}");
        batch::encode(&batch::InnerMessage { flag: 0, body: text.as_bytes(), properties: "" }, &mut body).unwrap();
    }
    let mut staging = store.staging();
    let common = message(&body, &["TAGS\u{1}A\u{2}"]);
    let slot = staging.put_inner_batch(&store.queue_or_create("B", 0).unwrap(), &NewBatch { common }).unwrap();
    store.append(&mut staging);
    *staging.placed(slot)
}

/// A store with a few messages in two topics and batches in a third, and the log range of each record.
fn sample(in_order: bool) -> (MemoryDisk, Vec<Range<usize>>) {
    let (disk, clock) = (MemoryDisk::default(), clock());
    let options =
        StoreOptions { batch_queue_file_bytes: 46 * 5, batch_topics: ["B".to_owned()].into(), ..small_options() };
    let store = open_with(options, &disk, &clock);
    let mut records = Vec::new();
    for number in 0..COUNT {
        let properties = format!("TAGS\u{1}T{number}\u{2}KEYS\u{1}k{number} shared\u{2}");
        let topic = if number % 3 == 0 { "Other" } else { "T" };
        let body = format!("body {number}");
        let placed = put(&store, topic, (number % 2) as i32, &message(body.as_bytes(), &[&properties]));
        records.push(placed.log_offset as usize..placed.log_end as usize);
        if number % 3 == 0 {
            let placed = put_batch(&store, number / 3 + 1);
            records.push(placed.log_offset as usize..placed.log_end as usize);
        }
        clock.advance(700);
    }
    store.step(START_MS + 100_000);
    if in_order {
        store.close().unwrap();
    }
    drop(store);
    (disk.after_kill(), records)
}

#[test]
fn what_the_store_leaves_is_right() {
    for in_order in [true, false] {
        let (disk, records) = sample(in_order);
        let (summary, findings) = check(&disk).unwrap();
        assert_eq!(findings, []);
        assert_eq!((summary.record_count, summary.unit_count), (records.len() as u64, records.len() as u64));
        assert_eq!((summary.queue_count, summary.key_count), (5, 2 * COUNT as u64));
        assert_eq!((summary.log_end as usize, summary.was_clean), (records[records.len() - 1].end, in_order));
    }
}

#[test]
fn what_a_crash_leaves_is_distinguished_from_damage() {
    let (disk, records) = sample(false);
    disk.damage(Path::new(LOG), |bytes| bytes[records[records.len() - 1].start + 60..].fill(0));
    let (summary, findings) = check(&disk).unwrap();
    assert_eq!(summary.violation_count, 2, "the checkpoint says that the record was on disk: {findings:?}");
    disk.damage(Path::new("/store/checkpoint"), |bytes| bytes.fill(0));
    let (summary, findings) = check(&disk).unwrap();
    assert!(!findings.is_empty() && findings.iter().all(|finding| finding.is_repaired), "{findings:?}");
    assert_eq!(summary.violation_count, 0);
}

#[test]
fn every_bit_that_the_formats_check_counts() {
    let (disk, _) = sample(true);
    // Every seventh bit includes one of each byte, at a varying position.
    let stride = usual_or_full(7, 1);
    let mut flipped = 0;
    let mut batch_flipped = 0;
    for (path, bytes) in disk.files() {
        let name = path.to_str().unwrap();
        let is_checked = ["/store/commitlog/", "/store/consumequeue/", "/store/batchconsumequeue/", "/store/index/"];
        if !is_checked.iter().any(|directory| name.starts_with(directory)) {
            continue;
        }
        for bit in (0..bytes.len() * 8).step_by(stride) {
            let at = bit / 8;
            // One bit of a byte is enough where nothing was ever written.
            if bytes[at.saturating_sub(32)..bytes.len().min(at + 32)].iter().all(|byte| *byte == 0) && bit % 8 != at % 8
            {
                continue;
            }
            if name.starts_with("/store/index/") && at == SLOT_COUNT_BYTE {
                continue;
            }
            let is_batch = name.starts_with("/store/batchconsumequeue/");
            if is_batch && BATCH_UNUSED.contains(&(at % BATCH_ENTRY_BYTES)) {
                continue;
            }
            batch_flipped += u64::from(is_batch);
            disk.damage(&path, |bytes| bytes[at] ^= 1 << (bit % 8));
            if let Ok((summary, findings)) = check(&disk) {
                let place = findings.iter().find(|finding| !finding.reason.is_empty());
                assert!(summary.violation_count > 0 && place.is_some(), "bit {} of {name}+{at}", bit % 8);
            }
            disk.damage(&path, |bytes| bytes[at] ^= 1 << (bit % 8));
            flipped += 1;
        }
    }
    println!("{flipped} bits, {batch_flipped} of them of a batch queue");
    assert!(flipped > 15_000 / stride, "{flipped}");
    assert!(batch_flipped >= (BATCHES * BATCH_UNUSED.start * (8 / stride)) as u64, "{batch_flipped}");
    assert_eq!(check(&disk).unwrap().1, []);
}

/// RocketMQ 4.4 counts a slot for each entry, and may have written any number of a file's entries.
#[test]
fn an_index_counts_at_least_its_used_slots_and_at_most_its_entries() {
    let (disk, _) = sample(true);
    let (path, bytes) = disk.files().into_iter().find(|(path, _)| path.starts_with("/store/index")).unwrap();
    let used = bytes[SLOT_COUNT_BYTE];
    let entries = 2 * COUNT as u8;
    for count in 0..=u8::MAX {
        disk.damage(&path, |bytes| bytes[SLOT_COUNT_BYTE] = count);
        let (_, findings) = check(&disk).unwrap();
        assert_eq!(findings.is_empty(), (used..=entries).contains(&count), "{count}: {findings:?}");
    }
}

#[test]
fn a_lost_queue_is_distinguished_from_a_topic_that_was_recreated() {
    let disk = MemoryDisk::default();
    let store = open(&disk, &clock());
    for (topic, queue_id) in [("T", 0), ("T", 1), ("Again", 0)] {
        put(&store, topic, queue_id, &message(b"x", &[]));
    }
    store.delete_topic("Again").unwrap();
    store.close().unwrap();
    let topics = "\u{feff}{\"topicConfigTable\":{\"T\":{},\"Again\":{}}}";
    disk.replace(Path::new("/store/config/topics.json"), topics.as_bytes()).unwrap();
    assert_eq!(check(&disk).unwrap().1, []);
    disk.remove(Path::new("/store/consumequeue/T/1/00000000000000000000")).unwrap();
    let (summary, findings) = check(&disk).unwrap();
    assert_eq!((summary.violation_count, &*findings[0].path), (1, Path::new("/store/consumequeue/T/1")));
}

#[test]
fn other_delay_levels_and_a_clock_that_went_back_are_no_damage() {
    let disk = MemoryDisk::default();
    let store = open_with(StoreOptions { delay_levels_ms: vec![7_000], ..small_options() }, &disk, &clock());
    put(&store, "SCHEDULE_TOPIC_XXXX", 0, &message(b"x", &["DELAY\u{1}1\u{2}"]));
    let log_offset = put(&store, "T", 0, &message(b"x", &[])).log_offset;
    store.close().unwrap();
    let earlier = Placement { queue_offset: 0, log_offset, store_timestamp_ms: START_MS - 1000 };
    disk.damage(Path::new(LOG), |bytes| record::patch(&mut bytes[log_offset as usize..], &earlier));
    assert_eq!(check(&disk).unwrap().1, []);
}
