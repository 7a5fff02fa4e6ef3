//! A sector that the device cannot read is damage: its messages wait for a repair or a void, and no others do.

use std::ops::Range;
use std::path::PathBuf;

use raptormq_store::{DamagedPlace, QueueType, REPAIR_CONTEXT_BYTES, ReadError, StoreOptions, Voids, is_damage_error};

use crate::filled::*;

const PAGE_BYTES: i64 = 4096;
/// The records fill more than one such file.
const LONG_FILE_BYTES: i64 = 3 * PAGE_BYTES;

/// A store, and its intact replica.
fn twins(queue_type: QueueType) -> (Filled, Filled) {
    let mut stopped = Filled::empty(queue_type, StoreOptions { segment_bytes: LONG_FILE_BYTES as u64, ..options() });
    stopped.send(COUNT, b'a');
    let disk = stopped.close();
    (stopped.reopen(disk.after_kill()), stopped.reopen(disk))
}

/// Makes a page of the first log file unreadable. Returns the numbers of its records.
fn break_page(filled: &Filled, page: i64) -> Range<usize> {
    filled.disk.set_unreadable(&log_file(0), (page * PAGE_BYTES) as u64, true);
    let first = filled.sent.partition_point(|sent| sent.log.end <= page * PAGE_BYTES);
    first..filled.sent.partition_point(|sent| sent.log.start < (page + 1) * PAGE_BYTES)
}

fn only_damage(filled: &Filled) -> DamagedPlace {
    let damage = filled.store.damage();
    assert_eq!(damage.len(), 1, "{damage:?}");
    damage[0].place.clone()
}

/// What a source sends to a replica from a log offset on.
fn streamed(source: &Filled, log: Range<i64>) -> Vec<u8> {
    let store = &source.store;
    let mut bytes = Vec::new();
    while (bytes.len() as i64) < log.end - log.start {
        let from = log.start + bytes.len() as i64;
        let len_max = (log.end - from) as usize;
        let part = store.placeholder_part(from, len_max).unwrap_or_else(|| {
            let part = store.log_part(from, len_max).unwrap().unwrap();
            store.fetch_log(from, part.len()).unwrap();
            part
        });
        bytes.extend_from_slice(&part);
    }
    bytes
}

#[test]
fn a_read_or_the_scrub_finds_an_unreadable_page_and_a_replica_repairs_it() {
    for (queue_type, page) in TYPES.into_iter().flat_map(|it| [(it, 0), (it, 1), (it, 2)]) {
        for is_scrubbed in [false, true] {
            let case = format!("{queue_type:?}, page {page}, scrubbed: {is_scrubbed}");
            let (filled, replica) = twins(queue_type);
            let records = break_page(&filled, page);
            if is_scrubbed {
                filled.scrub();
                only_damage(&filled);
            }
            assert_eq!(filled.consume(0), numbers(0..records.start), "{case}");
            assert_eq!(filled.consume(records.end), numbers(records.end..COUNT), "{case}");
            streamed(&filled, 0..filled.store.log_max_offset());

            let place = only_damage(&filled);
            let DamagedPlace::Log(log) = &place else { panic!("{place:?}") };
            let bytes = streamed(&replica, log.start..log.end + REPAIR_CONTEXT_BYTES as i64);
            assert!(filled.store.repair(&place, &bytes, Voids::Rejected).unwrap(), "{case}");
            assert_eq!(filled.consume(0), numbers(0..COUNT), "{case}");
            assert_eq!(filled.disk.files()[&log_file(0)], replica.disk.files()[&log_file(0)], "{case}");
        }
    }
}

#[test]
fn single_records_or_a_void_replace_an_unreadable_page() {
    for has_replica in [true, false] {
        let (filled, replica) = twins(QueueType::Simple);
        let records = break_page(&filled, 1);
        let is_damage = || match filled.store.record(filled.sent[records.start].log.start) {
            Err(ReadError::Io(error)) => is_damage_error(&error),
            read => panic!("{read:?}"),
        };
        assert!(!is_damage(), "one error proves nothing");
        filled.store.examine_suspicions().unwrap();
        assert!(is_damage());

        let place = only_damage(&filled);
        let DamagedPlace::Log(log) = &place else { panic!("{place:?}") };

        if has_replica {
            assert!(filled.store.repair_messages(log, &replica.records(records)).unwrap());
            assert_eq!(filled.consume(0), numbers(0..COUNT));
        } else {
            assert_eq!(filled.store.void(&place).unwrap(), records.len() as u64);
            assert_eq!(filled.consume(0), all_but(records));
        }
    }
}

#[test]
fn a_page_that_can_be_read_again_loses_nothing() {
    for is_voided in [false, true] {
        let (filled, _) = twins(QueueType::Simple);
        break_page(&filled, 1);
        filled.consume(0);
        let place = only_damage(&filled);

        filled.disk.set_unreadable(&log_file(0), PAGE_BYTES as u64, false);
        if is_voided {
            assert_eq!(filled.store.void(&place).unwrap(), 0);
        } else {
            filled.clock.advance(61_000);
            filled.store.examine_suspicions().unwrap();
        }
        assert_eq!((filled.store.damage_count(), filled.consume(0)), (0, numbers(0..COUNT)));
    }
}

#[test]
fn an_unreadable_page_of_a_queue_is_rebuilt_from_the_log() {
    // A full file, and the one in which the queue ends.
    let simple = [0, 400].map(|start| (QueueType::Simple, "consumequeue/T", start));
    let batch = [0, 690, 1150].map(|start| (QueueType::Batch, "batchconsumequeue/B", start));
    for (queue_type, directory, start) in simple.into_iter().chain(batch) {
        let (filled, replica) = twins(queue_type);
        let path = PathBuf::from(format!("/store/{directory}/0/{start:020}"));
        filled.disk.set_unreadable(&path, 0, true);

        assert_eq!(filled.consume(0), numbers(0..COUNT), "{path:?}");
        assert_eq!(filled.store.damage_statistics().repaired_count, 1, "{path:?}");
        assert_eq!(filled.disk.files()[&path], replica.disk.files()[&path], "{path:?}");
    }
}

#[test]
fn a_replica_repairs_an_unreadable_segment_of_a_side_log() {
    let (filled, replica) = twins(QueueType::Simple);
    filled.step();
    filled.store.copy_backlog(&filled.queue(), 0, LONG_FILE_BYTES, &|| false).unwrap();
    filled.disk.set_modified(&log_file(0), 0);
    filled.store.delete_expired_files();
    (0..4).for_each(|_| filled.step());
    assert_eq!(filled.store.log_min_offset(), LONG_FILE_BYTES);

    let is_segment = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "seg");
    filled.disk.set_unreadable(&filled.disk.files().into_keys().find(is_segment).unwrap(), 0, true);
    assert_eq!(filled.consume(0), numbers(0..0));

    assert!(filled.store.repair(&only_damage(&filled), &replica.records(0..COUNT), Voids::Rejected).unwrap());
    assert_eq!(filled.consume(0), numbers(0..COUNT));
}
