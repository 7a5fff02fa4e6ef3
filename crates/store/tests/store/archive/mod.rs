//! Reading messages that have left the local disk.

use std::sync::atomic::Ordering;

use raptormq_protocol::names;
use raptormq_store::{Boundary, GetLimits, GetStatus, ReadError, Store, StoreOptions, Wait, is_archive_error};

use crate::common::*;

mod memory;
mod model;
mod reserve_time;

use memory::{Tiered, log_offsets, options};

/// Forty messages of the topic `T`, of which some are only in the archive. Returns the first local offset too.
fn partly_archived() -> (Tiered, i64) {
    let mut tiered = Tiered::new();
    tiered.send("T", 40);
    tiered.delete_files(2);
    tiered.step(20_000);
    let local = tiered.queue("T").local_min_offset();
    assert!((12..30).contains(&local), "{local}");
    (tiered, local)
}

#[test]
fn a_queue_begins_in_the_archive_but_is_stored_with_its_local_start() {
    let (tiered, local) = partly_archived();
    assert_eq!(tiered.queue("T").min_offset(), 0);
    assert_eq!(tiered.consume("T", 0), tiered.log_offsets(0..40));
    let first = tiered.store.get(&tiered.queue("T"), 0, &GetLimits { count: 1, ..ALL }, &mut |_| true);
    assert!(first.behind_bytes > tiered.store.log_max_offset() - tiered.store.log_min_offset());

    tiered.store.set_archived_from("T", 0, Some(5));
    let result = get(&tiered.store, "T", 0, 4);
    assert_eq!((result.status, result.next_offset), (GetStatus::OffsetTooSmall, 5));

    tiered.store.close().unwrap();
    let reopened = open_with(options(), &tiered.disk.after_kill(), &tiered.clock);
    assert_eq!(reopened.queue("T", 0).unwrap().min_offset(), local);
}

#[test]
fn an_outage_fails_only_the_reads_that_need_the_archive() {
    let (tiered, local) = partly_archived();
    let (store, queue) = (&tiered.store, tiered.queue("T"));
    tiered.archive.is_down.store(true, Ordering::Relaxed);
    let result = get(store, "T", 0, 3);
    assert_eq!((result.status, result.next_offset), (GetStatus::OffsetFoundNull, 3));
    assert!(is_archive_error(&store.offset_by_time(&queue, 0, Boundary::Lower).unwrap_err()));
    assert!(store.entries(&queue, 3, 1).is_err() && store.timestamp_at(&queue, 3).is_err());
    assert!(matches!(store.record(0), Err(ReadError::Io(error)) if is_archive_error(&error)));
    let error = store.query("T", "a", 64, 0..=i64::MAX).unwrap_err();
    assert!(is_archive_error(&error) && error.to_string().ends_with(&store.log_earliest_time().to_string()), "{error}");

    assert_eq!(tiered.consume("T", local), tiered.log_offsets(local as usize..40));
    assert_eq!(store.offset_by_time(&queue, tiered.sent[35].stored_ms, Boundary::Lower).unwrap(), 35);
    assert_eq!(store.approximate_timestamp_at(&queue, 3).unwrap(), START_MS);
    let count = |key, count_max, from_ms| store.query("T", key, count_max, from_ms..=i64::MAX).unwrap().records.len();
    assert_eq!((count("id39", 64, 0), count("a", 2, 0)), (1, 2));
    assert!(count("a", 64, store.log_earliest_time() + 1) > 2);
}

#[test]
fn cached_reads_never_wait_for_the_archive() {
    let (tiered, _) = partly_archived();
    let (store, queue) = (&tiered.store, tiered.queue("T"));
    assert_eq!(store.get_cached(&queue, 0, &ALL, &mut |_| true).unwrap().status, GetStatus::Found);
    assert!(store.record_cached(0).unwrap().is_some());

    // A read keeps its progress if the next block is not cached.
    let result = store.get_cached(&queue, 0, &ALL, &mut |_| {
        tiered.archive.is_cold.store(true, Ordering::Relaxed);
        false
    });
    assert_eq!(result.map(|result| (result.status, result.next_offset)), Some((GetStatus::NoMatchedMessage, 3)));
    assert!(store.get_cached(&queue, 3, &ALL, &mut |_| true).is_none());
    assert!(store.record_cached(0).unwrap().is_none());
    assert_eq!(store.record_of(&queue, 0, Wait::No).unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
}

#[test]
fn a_filter_scans_a_limited_part_of_the_archive() {
    let mut tiered = Tiered::without_archive(StoreOptions { filter_bytes_max: 20 * 4, ..options() });
    tiered.store.set_archive(tiered.archive.clone());
    tiered.send("T", 40);
    tiered.delete_files(2);
    let result = tiered.store.get(&tiered.queue("T"), 1, &GetLimits { count: 2, ..ALL }, &mut |_| false);
    assert_eq!((result.status, result.next_offset), (GetStatus::NoMatchedMessage, 5));
}

#[test]
fn a_gap_in_the_archive_is_passed_over_but_never_beyond_the_local_start() {
    let (tiered, local) = partly_archived();
    tiered.archive.records.lock().retain(|sent| !matches!(sent.offsets.start, 2..5 | 8..35));
    let expected = [0..2, 5..8, local as usize..40].map(|range| tiered.log_offsets(range)).concat();
    assert_eq!(tiered.consume("T", 0), expected);
    assert_eq!(tiered.store.entries(&tiered.queue("T"), 0, 10).unwrap().len(), 2);
    let found = tiered.store.offset_by_time(&tiered.queue("T"), tiered.sent[9].stored_ms, Boundary::Lower);
    assert_eq!(found.unwrap(), local);
}

#[test]
fn nothing_is_skipped_while_the_extent_of_the_archive_is_unknown() {
    let mut tiered = Tiered::new();
    tiered.send("Local", 1);
    tiered.send(names::SCHEDULE_TOPIC, 1);
    tiered.send("T", 40);
    tiered.delete_files_unarchived(1);
    let (store, queue) = (&tiered.store, tiered.queue("T"));
    store.set_archive_known(false);
    let mins = ["T", "Local", names::SCHEDULE_TOPIC].map(|topic| tiered.queue(topic).min_offset());
    assert_eq!(mins, [0, 1, 1]);
    let result = get(store, "T", 0, 0);
    assert_eq!((result.status, result.next_offset), (GetStatus::OffsetFoundNull, 0));
    assert!(store.record_of(&queue, 0, Wait::Yes).is_err() && store.earliest_time(&queue).is_err());
    assert!(matches!(store.record(0), Err(ReadError::Io(_))) && store.query("T", "a", 64, 0..=i64::MAX).is_err());
    assert_eq!(get(store, "T", 0, queue.local_min_offset()).status, GetStatus::Found);

    store.set_archive_known(true);
    assert_eq!(get(store, "T", 0, 0).status, GetStatus::OffsetTooSmall);
}

/// Copies the master's log from an offset on.
fn replicate(master: &Store, slave: &Store, mut at: i64) {
    let mut copy = slave.log_copy();
    while let Some(bytes) = master.log_part(at, 4096).unwrap() {
        slave.append_copy(&mut copy, at, &bytes, &mut |_| {}).unwrap();
        at += bytes.len() as i64;
    }
}

#[test]
fn a_new_slave_reads_the_archive_until_its_queue_restarts() {
    let (mut master, local) = partly_archived();
    let slave = Tiered::without_archive(options());
    slave.store.set_archive(master.archive.clone());
    slave.store.set_archived_from("T", 0, Some(0));
    replicate(&master.store, &slave.store, master.store.log_min_offset());
    assert_eq!((slave.queue("T").min_offset(), slave.queue("T").local_min_offset()), (0, local));
    assert_eq!(slave.consume("T", 0), master.log_offsets(0..40));

    master.store.delete_topic("T").unwrap();
    master.send("T", 1);
    master.send("U", 20);
    replicate(&master.store, &slave.store, slave.store.log_max_offset());
    assert_eq!(log_offsets(&get(&slave.store, "T", 0, 0)), master.log_offsets(40..41));
    assert!(slave.store.record_at(master.sent[39].log_offset).is_none());
    slave.delete_files_unarchived(100);
    (0..2).for_each(|_| slave.step(20_000));
    assert_eq!(slave.queue("T").min_offset(), 1);
}

#[test]
fn compaction_takes_what_has_left_the_log_from_the_archive_and_then_hides_it() {
    let (tiered, _) = partly_archived();
    let (store, queue) = (&tiered.store, tiered.queue("T"));
    let compact = || store.compact(&queue, &raptormq_store::CompactionOptions::default(), &|| false);
    store.set_compacted("T", true);
    tiered.archive.is_down.store(true, Ordering::Relaxed);
    assert!(is_archive_error(&compact().unwrap_err()));
    tiered.archive.is_down.store(false, Ordering::Relaxed);
    compact().unwrap();
    let status = store.compaction_status(&queue);
    assert!(status.is_complete && status.removed_records > 30 && status.records + status.removed_records == 40);

    tiered.archive.is_down.store(true, Ordering::Relaxed);
    assert_eq!(tiered.consume("T", 0), tiered.log_offsets(status.removed_records as usize..40));
    assert_eq!(store.offset_by_time(&queue, 0, Boundary::Lower).unwrap(), queue.min_offset());
}
