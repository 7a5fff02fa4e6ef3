use std::sync::Arc;

use bytes::Bytes;
use raptormq_store::clock::ManualClock;

use super::*;
use crate::bucket::{Fault, Operation};

const HOUR_MS: i64 = 3_600_000;
const POINTER: &str = "catalog/pointer";

fn entry(number: u64) -> String {
    format!("catalog/entries/{number:020}")
}

fn get(bucket: &Bucket, name: &str) -> Bytes {
    bucket.block_on(bucket.get(name, u64::MAX)).unwrap()
}

fn put(bucket: &Bucket, name: &str, bytes: Bytes) {
    bucket.block_on(bucket.put(name, vec![bytes])).unwrap();
}

fn delete(bucket: &Bucket, name: &str) {
    bucket.block_on(bucket.delete(name)).unwrap();
}

fn names(bucket: &Bucket, directory: &str) -> Vec<String> {
    let mut names = Vec::new();
    bucket.block_on(bucket.list(directory, &mut |object| names.push(object.name))).unwrap();
    names
}

/// A writer that has uploaded this many segments, and deletes old entries at once.
fn writer(bucket: &Bucket, count: u64) -> Log {
    let mut log = open(bucket);
    log.grace_ms = 0;
    log.commit(take_over(0)).unwrap();
    upload_more(&mut log, count);
    log
}

fn loaded(bucket: &Bucket) -> Log {
    let mut log = open(bucket);
    log.refresh().unwrap();
    log
}

/// Gives a log a clock that the test sets, and verifies its position.
fn with_clock(log: &mut Log) -> Arc<ManualClock> {
    let clock = Arc::new(ManualClock::new(0));
    log.clock = clock.clone();
    log.refresh().unwrap();
    clock
}

#[test]
fn a_commit_and_a_poll_are_one_request_each_and_a_start_lists_nothing() {
    let (bucket, faults) = Bucket::faulty();
    let mut master = writer(&bucket, 70);
    let (lists, before) = (bucket.counts(Operation::List), faults.request_count());
    let mut slave = loaded(&bucket);
    // The pointer, the snapshot, its entry, the 7 after it, and two that do not exist.
    assert_eq!((bucket.counts(Operation::List), faults.request_count() - before), (lists, 12));
    assert_eq!((slave.take_changed(), slave.take_changed()), (vec![("T".into(), 0)], vec![]));

    let before = faults.request_count();
    assert!(!slave.refresh().unwrap());
    upload_more(&mut master, 10);
    assert_eq!(faults.request_count() - before, 11);
    assert!(slave.refresh().unwrap());
    assert_same(&master, &slave);
}

#[test]
fn a_takeover_fences_the_previous_writer_and_respects_epochs() {
    let bucket = Bucket::in_memory();
    let (mut old, mut new) = (writer(&bucket, 1), loaded(&bucket));
    assert_fails(new.commit(upload(1)), ErrorKind::Fenced, "a:1 has taken over");
    upload_more(&mut old, 2);
    new.commit(take_over(5)).unwrap();
    assert_eq!(
        (segment_count(&new), new.next_id(), new.next_id().number),
        (3, ObjectId { generation: 2, number: 0 }, 1)
    );
    assert_fails(old.commit(upload(3)), ErrorKind::Fenced, "in epoch 5");
    assert_fails(old.commit(take_over(4)), ErrorKind::Fenced, "in epoch 5");
    assert_eq!((old.is_writer(), old.next_id().generation), (false, 1));
    assert_fails(new.commit(upload(1)), ErrorKind::Corrupt, "starts before");
    old.commit([take_over(0), take_over(1)].concat()).unwrap();
    assert_eq!(loaded(&bucket).catalog().read().writer(), Some((1, "a:1")));
    assert_fails(Log::open(bucket, None, None).unwrap().commit(take_over(0)), ErrorKind::Fenced, "only for reading");
}

#[test]
fn racing_writers_leave_one_history_with_exactly_their_successful_commits() {
    let bucket = Bucket::in_memory();
    let race = |name: &str| {
        let (mut log, mut committed) = (open(&bucket), Vec::new());
        for n in 0..150 {
            let topic = format!("{name}{n}");
            let is_takeover = !log.is_writer();
            match log.commit(if is_takeover { take_over(0) } else { vec![Change::Reserve((&topic).into(), Some(1))] }) {
                Ok(()) if !is_takeover => committed.push(topic),
                Ok(()) => {}
                Err(error) => assert_eq!(error.kind, ErrorKind::Fenced, "{error}"),
            }
            log.compact().unwrap();
        }
        committed
    };
    let mut committed = std::thread::scope(|scope| {
        ["a", "b"].map(|name| scope.spawn(move || race(name))).map(|thread| thread.join().unwrap()).concat()
    });
    committed.sort();
    assert!(loaded(&bucket).catalog().read().reserved().map(|(topic, _)| topic.to_string()).eq(committed));
}

#[test]
fn a_fault_at_any_request_loses_and_repeats_nothing() {
    for fault in [Fault::Fail(ErrorKind::Unavailable), Fault::FailAfter, Fault::Kill, Fault::KillAfter] {
        // The first start, and a later one that is followed by a compaction.
        for start in [0, 123] {
            for nth in 0.. {
                let (bucket, faults) = Bucket::faulty();
                if start > 0 {
                    writer(&bucket, start);
                }
                let mut log = open(&bucket);
                faults.fail_at(nth + if nth > 4 && start > 0 { 58 } else { 0 }, fault);
                while segment_count(&log) < start + 6 {
                    log.grace_ms = 0;
                    let changes = if log.is_writer() { upload(segment_count(&log)) } else { take_over(0) };
                    if let Err(error) = log.commit(changes).and_then(|()| log.compact()) {
                        assert_eq!(error.kind, ErrorKind::Unavailable, "{error}");
                        faults.clear();
                        if matches!(fault, Fault::Kill | Fault::KillAfter) {
                            log = open(&bucket);
                        }
                        log.refresh().unwrap();
                    }
                }
                let is_last = faults.is_pending();
                faults.clear();
                assert_same(&log, &loaded(&bucket));
                if is_last {
                    break;
                }
            }
        }
    }
}

#[test]
fn a_commit_that_timed_out_cannot_land_later() {
    let (bucket, faults) = Bucket::faulty();
    let mut log = writer(&bucket, 0);
    faults.fail_at(0, Fault::Fail(ErrorKind::Unavailable));
    assert!(log.commit(upload(0)).is_err());
    assert!(log.refresh().unwrap());
    assert_eq!(segment_count(&loaded(&bucket)), 1);

    // S3 rejects a write that overlaps another one, which may yet fail.
    faults.fail_next(Operation::Create, "", Fault::Fail(ErrorKind::AlreadyExists));
    log.commit(upload(1)).unwrap();
    assert_same(&log, &loaded(&bucket));
}

#[test]
fn old_entries_are_deleted_only_after_the_grace_period() {
    let bucket = Bucket::in_memory();
    let mut log = open(&bucket);
    log.commit(take_over(0)).unwrap();
    upload_more(&mut log, 130);
    assert_eq!(names(&bucket, "catalog").len(), 131 + 2 + 1);
    log.grace_ms = 0;
    upload_more(&mut log, 61);
    assert_eq!(names(&bucket, "catalog").len(), 3);
    assert_same(&log, &loaded(&bucket));
}

#[test]
fn sleepers_notice_that_their_next_entry_was_deleted() {
    for is_pointer_stale in [false, true] {
        let bucket = Bucket::in_memory();
        let (mut old, mut slave) = (writer(&bucket, 70), open(&bucket));
        let (clocks, pointer) = ([with_clock(&mut old), with_clock(&mut slave)], get(&bucket, POINTER));
        let master = writer(&bucket, 130);
        if is_pointer_stale {
            put(&bucket, POINTER, pointer);
        }
        clocks.iter().for_each(|clock| clock.advance(7 * HOUR_MS));
        assert_fails(old.commit(upload(70)), ErrorKind::Fenced, "taken over");
        slave.refresh().unwrap();
        [old, slave, loaded(&bucket)].iter().for_each(|log| assert_same(log, &master));
    }
}

#[test]
fn a_writer_that_is_suspended_within_a_commit_is_fenced_and_misleads_nobody() {
    let bucket = Bucket::in_memory();
    let (slow, faults) = bucket.with_faults();
    let (mut old, mut slave) = (writer(&slow, 1), open(&bucket));
    let clocks = [with_clock(&mut old), with_clock(&mut slave)];
    faults.fail_at(0, Fault::Hang);
    let master = std::thread::scope(|scope| {
        scope.spawn(|| assert_fails(old.commit(vec![Change::Reserve("Z".into(), Some(1))]), ErrorKind::Fenced, ""));
        while faults.is_pending() {
            std::thread::yield_now();
        }
        let master = writer(&bucket, 70);
        clocks.iter().for_each(|clock| clock.advance(7 * HOUR_MS));
        faults.clear();
        master
    });
    assert!(names(&bucket, "catalog").contains(&entry(3)));
    slave.refresh().unwrap();
    [old, slave].iter().for_each(|log| assert_same(log, &master));
}

#[test]
fn a_damaged_pointer_or_snapshot_is_bypassed_and_repaired() {
    for name in [POINTER, "catalog/snapshots/00000000000000000128"] {
        let bucket = Bucket::in_memory();
        let mut old = writer(&bucket, 70);
        old.grace_ms = HOUR_MS;
        upload_more(&mut old, 60);
        put(&bucket, name, Bytes::from_static(b"damaged"));
        let mut new = loaded(&bucket);
        assert_same(&old, &new);
        assert_eq!(new.audit().unwrap().len(), 1);
        new.commit(take_over(0)).unwrap();
        new.compact().unwrap();
        assert!(new.audit().unwrap().is_empty());
    }
}

#[test]
fn a_missing_or_corrupt_entry_is_not_the_end() {
    let bucket = Bucket::in_memory();
    writer(&bucket, 70);
    put(&bucket, &entry(67), get(&bucket, &entry(68)));
    assert_fails(open(&bucket).refresh(), ErrorKind::Corrupt, "does not continue");
    put(&bucket, &entry(67), Bytes::from_static(b"not a catalog entry"));
    assert_fails(open(&bucket).refresh(), ErrorKind::Corrupt, "checksum");
    delete(&bucket, &entry(67));
    assert_fails(open(&bucket).commit(take_over(0)), ErrorKind::Corrupt, &entry(67));
    delete(&bucket, &entry(68));
    assert_fails(open(&bucket).refresh_offline(), ErrorKind::Corrupt, &entry(67));
}

#[test]
fn a_prefix_that_lost_its_pointer_or_its_catalog_is_not_taken_for_empty() {
    let bucket = Bucket::in_memory();
    writer(&bucket, 70);
    delete(&bucket, POINTER);
    assert_eq!(segment_count(&writer(&bucket, 0)), 70);
    names(&bucket, "catalog/snapshots").iter().for_each(|name| delete(&bucket, name));
    assert_fails(open(&bucket).commit(take_over(0)), ErrorKind::Corrupt, "missing");
    names(&bucket, "catalog").iter().for_each(|name| delete(&bucket, name));
    put(&bucket, &segment(0, 0..1).name(), Bytes::new());
    assert_fails(open(&bucket).commit(take_over(0)), ErrorKind::Foreign, "no catalog");
}

#[test]
fn lost_first_entries_are_reported_by_tools_and_replaced_by_the_writer() {
    let bucket = Bucket::in_memory();
    let mut log = writer(&bucket, 5);
    let clock = with_clock(&mut log);
    (1..=3).for_each(|number| delete(&bucket, &entry(number)));
    assert_fails(open(&bucket).refresh_offline(), ErrorKind::Corrupt, &entry(1));
    clock.advance(HOUR_MS);
    upload_more(&mut log, 1);
    assert_same(&loaded(&bucket), &log);
}

#[test]
fn an_idle_writer_replaces_a_snapshot_that_is_lost_or_has_lost_its_entry() {
    for name in [entry(64).as_str(), "catalog/snapshots/00000000000000000064"] {
        let bucket = Bucket::in_memory();
        let mut log = writer(&bucket, 70);
        let clock = with_clock(&mut log);
        delete(&bucket, name);
        assert_fails(open(&bucket).refresh_offline(), ErrorKind::Corrupt, "missing");
        clock.advance(HOUR_MS);
        log.refresh().unwrap();
        log.compact().unwrap();
        assert_same(&loaded(&bucket), &log);
    }
}

#[test]
fn another_owner_or_history_is_foreign() {
    let bucket = Bucket::in_memory();
    let mut log = writer(&bucket, 2);
    let clock = with_clock(&mut log);
    let mut other = Log::open(bucket.clone(), Some(Owner { broker_name: "b".into(), ..owner() }), None).unwrap();
    assert_fails(other.commit(take_over(0)), ErrorKind::Foreign, "belongs to broker a of cluster c");

    clock.advance(HOUR_MS);
    delete(&bucket, &entry(3));
    assert_fails(log.commit(upload(2)), ErrorKind::Foreign, "lacks entry 3");
    writer(&bucket, 0);
    assert_fails(log.refresh(), ErrorKind::Foreign, "has changed");
    (1..=3).for_each(|number| delete(&bucket, &entry(number)));
    assert_fails(log.refresh(), ErrorKind::Foreign, "is empty");
    writer(&bucket, 5);
    assert_fails(log.refresh(), ErrorKind::Foreign, "another catalog");
}
