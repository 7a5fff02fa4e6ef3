mod format;
mod local;
mod log;
mod scale;
mod state;

use std::ops::Range;

use raptormq_store::QueueType;

use super::codec::Encoder;
use super::*;
use crate::ErrorKind;
use crate::bucket::Bucket;
use crate::segment::{Fingerprint, Run, Segment};

fn owner() -> Owner {
    Owner { cluster: "c".into(), broker_name: "a".into() }
}

fn open(bucket: &Bucket) -> Log {
    Log::open(bucket.clone(), Some(owner()), None).unwrap()
}

fn take_over(epoch: i64) -> Vec<Change> {
    vec![Change::TakeOver { epoch, address: "a:1".into() }]
}

fn segment(number: u64, log: Range<i64>) -> Segment {
    let last_record = Some(Fingerprint { log_offset: log.end - 1, crc: 0xABCD_EF01 });
    let (id, first_ms, last_ms) = (ObjectId { generation: 1, number }, 1_700_000_000_000, 1_700_000_300_000);
    Segment { id, log, first_ms, last_ms, bytes: 128 << 20, table_at: 126 << 20, directory_at: 127 << 20, last_record }
}

/// A run with one byte and one log offset for each message.
fn run(topic: &str, queue_id: i32, offsets: Range<i64>, first_log_offset: i64) -> Run {
    let count = offsets.end - offsets.start;
    let (last_log_offset, last_ms, bytes) = (first_log_offset + count - 1, 1_700_000_300_000, count as u64);
    let queue_type = QueueType::Simple;
    Run { topic: topic.into(), queue_id, queue_type, offsets, first_log_offset, last_log_offset, last_ms, bytes }
}

fn progress(log_offset: i64) -> Progress {
    Progress { log_offset, ..Progress::default() }
}

/// The entry for the nth segment, which has message n of one queue.
fn upload(n: u64) -> Vec<Change> {
    let (offset, log) = (n as i64, n as i64 * 100..n as i64 * 100 + 100);
    let runs = vec![run("T", 0, offset..offset + 1, log.start)];
    vec![Change::Add(segment(n, log.clone()), runs), Change::Advance(progress(log.end))]
}

fn segment_count(log: &Log) -> u64 {
    log.catalog().read().segments().len() as u64
}

/// Commits the next segments, and compacts as a master does.
fn upload_more(log: &mut Log, count: u64) {
    for _ in 0..count {
        log.commit(upload(segment_count(log))).unwrap();
        log.compact().unwrap();
    }
}

fn encoded(catalog: &Catalog) -> Vec<u8> {
    let mut out = Encoder::default();
    snapshot::encode(&mut out, catalog);
    out.0
}

#[track_caller]
fn assert_same(one: &Log, other: &Log) {
    let state = |log: &Log| {
        let catalog = log.catalog().read();
        (catalog.version(), encoded(&catalog))
    };
    assert_eq!(state(one), state(other));
}

#[track_caller]
fn assert_fails<T: std::fmt::Debug>(result: crate::Result<T>, kind: ErrorKind, part: &str) {
    let error = result.unwrap_err();
    assert!(error.kind == kind && error.to_string().contains(part), "{error:?}");
}
