//! Slow and failing buckets, damaged objects, and catalogs that are behind.

use super::*;
use crate::bucket::{Fault, Operation};

const QUEUE: Queue = ("orders", 0);

/// Three segments, each with one block of two queues.
fn fixture() -> Fixture {
    let mut fixture = Fixture::new(1 << 20);
    for number in 0..3 {
        fixture.send(QUEUE, 10, &format!("k{number}"));
        fixture.send(("orders", 1), 10, "key");
        fixture.upload();
    }
    fixture
}

fn flip(fixture: &Fixture, segment: &Segment, at: u64) {
    let bucket = &fixture.bucket;
    let mut bytes = bucket.block_on(bucket.get(&segment.name(), u64::MAX)).unwrap().to_vec();
    bytes[at as usize] ^= 1;
    bucket.block_on(bucket.put(&segment.name(), vec![bytes.into()])).unwrap();
}

#[test]
fn the_segment_with_the_gaps_of_a_restore_is_not_damage() {
    let mut fixture = fixture();
    let gap = fixture.send(QUEUE, 10, "gap");
    let (segment, runs) = fixture.put(gap.log_offset..fixture.log_end, |_| true).unwrap();
    let segment = Segment { bytes: 0, table_at: 0, directory_at: 0, ..segment };
    fixture.catalog.write().apply(&[Change::Add(segment, runs)]).unwrap();
    assert!(fixture.read(QUEUE, gap.offset, Wait::Yes).unwrap().is_none());
    assert!(fixture.reader.record(gap.log_offset, Wait::Yes).unwrap().is_none());
}

#[test]
fn polling_shares_requests_and_succeeds() {
    let fixture = fixture();
    fixture.faults.fail_at(0, Fault::Hang);
    for _ in 0..100 {
        assert_eq!(fixture.read(QUEUE, 0, Wait::No).unwrap_err().kind(), io::ErrorKind::WouldBlock);
    }
    until_blocking("the fault occurs", || !fixture.faults.is_pending());
    fixture.faults.clear();
    assert_eq!(until_blocking("the read succeeds", || fixture.read(QUEUE, 0, Wait::No).ok()).unwrap().offsets, 0..1);
    assert_eq!(fixture.faults.request_count(), 2);
}

#[test]
fn after_a_timeout_calls_fail_at_once_until_the_bucket_responds() {
    let fixture = fixture();
    fixture.read(QUEUE, 2, Wait::Yes).unwrap();
    fixture.faults.fail_at(0, Fault::Hang);
    assert!(fixture.read(QUEUE, 0, Wait::Yes).unwrap_err().to_string().contains("did not return the messages"));
    assert!(fixture.read(QUEUE, 0, Wait::Yes).unwrap_err().to_string().contains("is not responding"));
    assert!(fixture.read(QUEUE, 2, Wait::Yes).unwrap().is_some());

    // The lookup goes on without its caller.
    fixture.faults.clear();
    until_blocking("the fetches", || fixture.reader.counters().fetch_count == 4);
    assert!(fixture.read(QUEUE, 1, Wait::Yes).unwrap().is_some());
}

#[test]
fn an_outage_is_an_error_and_reads_resume_after_it() {
    let fixture = fixture();
    fixture.faults.set_outage(true);
    assert!(fixture.read(QUEUE, 0, Wait::Yes).is_err());
    assert!(fixture.reader.offset_by_time("orders", 0, 0).is_err());
    assert!(fixture.reader.record(0, Wait::Yes).is_err());
    assert!(fixture.reader.query("orders", "k0", 1, ALL_TIMES, i64::MAX).is_err());
    fixture.faults.clear();
    fixture.read_all(&[QUEUE]);
}

#[test]
fn a_corrupt_part_affects_nothing_else() {
    let fixture = fixture();
    flip(&fixture, &fixture.segment(0), 50);
    flip(&fixture, &fixture.segment(1), fixture.segment(1).directory_at);
    flip(&fixture, &fixture.segment(2), fixture.segment(2).table_at);
    let query = |key| fixture.reader.query("orders", key, 10, ALL_TIMES, i64::MAX);
    for error in [fixture.read(QUEUE, 0, Wait::Yes).err(), fixture.read(QUEUE, 1, Wait::Yes).err(), query("k2").err()] {
        assert!(error.unwrap().to_string().contains("is corrupt"));
    }
    assert!(fixture.read(("orders", 1), 0, Wait::Yes).unwrap().is_some());
    assert!(fixture.read(QUEUE, 2, Wait::Yes).unwrap().is_some());
    // Some matches of a key would pass for all of them, but one match of a message id is enough.
    assert!(query("key").unwrap_err().to_string().contains("is corrupt"));
    let id = id_at(fixture.messages[1].stored_ms);
    assert_eq!(query(&id).unwrap(), [fixture.messages[1].record.clone()]);
}

#[test]
fn a_missing_object_requests_a_refresh_which_finds_its_replacement() {
    let mut fixture = fixture();
    let stale = fixture.catalog.read().clone();
    fixture.rewrite(0..2);
    let current = std::mem::replace(&mut *fixture.catalog.write(), stale);
    assert!(fixture.read(QUEUE, 0, Wait::Yes).is_err());
    assert_eq!(fixture.context.refresh_count.load(Relaxed), 1);
    *fixture.catalog.write() = current;
    assert_eq!(fixture.read(QUEUE, 0, Wait::Yes).unwrap().unwrap().offsets, 0..2);
}

#[test]
fn a_read_follows_a_segment_that_is_rewritten_under_it() {
    let mut fixture = fixture();
    fixture.faults.fail_at(0, Fault::Hang);
    let reader = fixture.reader.clone();
    let read = std::thread::spawn(move || reader.read(QUEUE.0, QUEUE.1, 0, 0, Wait::Yes));
    until_blocking("the fault occurs", || !fixture.faults.is_pending());
    fixture.rewrite(0..2);
    fixture.faults.clear();
    assert_eq!(read.join().unwrap().unwrap().unwrap().offsets, 0..2);
}

#[test]
fn a_catalog_that_is_behind_never_says_that_a_message_is_gone() {
    let fixture = fixture();
    fixture.context.is_incomplete.store(true, Relaxed);
    assert!(fixture.read(QUEUE, 1, Wait::Yes).unwrap().is_some());
    assert!(fixture.read(QUEUE, 3, Wait::Yes).is_err() && fixture.read(("other", 0), 0, Wait::Yes).is_err());
    assert!(fixture.reader.offset_by_time("orders", 0, fixture.now_ms).is_err());
    assert!(fixture.reader.record(fixture.log_end, Wait::Yes).is_err());
    assert!(fixture.reader.query("orders", "k3", 1, ALL_TIMES, i64::MAX).is_err());
}

#[test]
fn a_query_that_cannot_finish_keeps_what_it_has_found() {
    let fixture = fixture();
    flip(&fixture, &fixture.segment(0), fixture.segment(0).table_at);
    let query = |key, wait| fixture.reader.query_partly("orders", key, 10, ALL_TIMES, i64::MAX, wait);
    let (records, error) = query("key", Wait::Yes);
    assert_eq!(records, [3, 5].map(|position| fixture.messages[position].record.clone()));
    assert!(error.unwrap().to_string().contains("is corrupt"));
}

#[test]
fn a_query_that_may_not_wait_returns_while_the_bucket_hangs() {
    let fixture = fixture();
    fixture.faults.fail_at(0, Fault::Hang);
    let (_, error) = fixture.reader.query_partly("orders", "key", 10, ALL_TIMES, i64::MAX, Wait::No);
    assert!(error.unwrap().to_string().contains("too many queries"));
}

#[test]
fn a_query_that_times_out_says_to_narrow_its_range() {
    let fixture = fixture();
    fixture.faults.fail_next(Operation::Get, &fixture.segment(2).name(), Fault::Hang);
    let error = fixture.reader.query("orders", "k0", 1, ALL_TIMES, i64::MAX).unwrap_err();
    assert!(error.to_string().contains("narrow the time range"), "{error}");
    assert_eq!(fixture.reader.query("orders", "k0", 1, 0..=START_MS, i64::MAX).unwrap().len(), 1);
}
