//! Unconsumed messages in side logs: copying, reading, trimming and importing them, and their damage.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use raptormq_store::disk::Disk as _;
use raptormq_store::disk::memory::{Fate, Plan};
use raptormq_store::{Boundary, DamagedPlace, QueueStarts, QueueType, Store, StoreOptions, Voids, Wait};

use crate::common::*;
use crate::filled::*;

/// Copies the backlog from a record on, up to the end of a file.
fn copy(filled: &Filled, first: usize, file_count: i64) {
    filled.step();
    let from = filled.sent[first].offsets.start;
    filled.store.copy_backlog(&filled.queue(), from, file_count * FILE_BYTES, &|| false).unwrap();
    assert!(!filled.store.has_uncopied_backlog(&filled.queue(), from, file_count * FILE_BYTES).unwrap());
}

/// Lets retention delete the first files.
fn expire(filled: &Filled, file_count: i64) {
    for file in filled.store.log_min_offset() / FILE_BYTES..file_count {
        filled.disk.set_modified(&log_file(file * FILE_BYTES), 0);
    }
    filled.store.delete_expired_files();
    (0..4).for_each(|_| filled.step());
    assert_eq!(filled.store.log_min_offset(), file_count * FILE_BYTES);
}

/// A store whose first two files are gone, and that keeps its backlog from a record on.
fn with_backlog(queue_type: QueueType, first: usize) -> Filled {
    let filled = Filled::new(queue_type);
    copy(&filled, first, 2);
    expire(&filled, 2);
    filled
}

/// Deletes what is before a record.
fn trim(filled: &Filled, first: usize) {
    let seeks = filled.store.seek_count();
    filled.store.trim_backlog(&filled.queue(), filled.sent[first].offsets.start, i64::MIN, seeks).unwrap();
}

/// Puts some records of the source before those that a replica has.
fn import(replica: &Filled, source: &Filled, records: Range<usize>) -> std::io::Result<()> {
    let offsets = source.sent[records.start].offsets.start..source.sent[records.end].offsets.start;
    let mut import = replica.store.import_backlog(&replica.queue(), None)?;
    import.append(&source.records(records))?;
    import.finish_backlog(&replica.store, offsets)
}

/// A replica that has only the master's commit log.
fn new_replica(queue_type: QueueType, master: &Filled) -> Filled {
    let mut replica = Filled::empty(queue_type, options());
    replica.follow(master, master.store.log_min_offset());
    replica.step();
    replica
}

fn segment_files(filled: &Filled) -> Vec<PathBuf> {
    filled.disk.files().into_keys().filter(|path| path.extension().is_some_and(|it| it == "seg")).collect()
}

/// The number of the queue's first record.
fn first_record(filled: &Filled) -> usize {
    filled.sent.partition_point(|sent| sent.offsets.start < filled.queue().min_offset())
}

/// Checks that the queue begins with a record, and that each kind of read finds all from there on.
fn assert_has_all_from(filled: &Filled, first: usize) {
    let queue = filled.queue();
    let from = filled.sent[first].offsets.start;
    assert_eq!((queue.min_offset(), filled.store.kept_from(&queue).unwrap()), (from, from), "{queue:?}");
    assert_eq!(filled.consume(first), numbers(first..filled.sent.len()), "{queue:?}");
    assert!(!filled.store.is_compacted(filled.topic()));

    for sent in &filled.sent[first..] {
        let by_offset = filled.store.record_of(&queue, sent.offsets.end - 1, Wait::Yes).unwrap();
        assert_eq!(by_offset, Some(filled.store.record(sent.log.start).unwrap()), "{queue:?}");
        let by_time = filled.store.offset_by_time(&queue, sent.stored_ms, Boundary::Lower).unwrap();
        assert_eq!(by_time, sent.offsets.start, "{queue:?}");
    }
}

#[test]
fn a_backlog_outlives_its_files_and_a_restart() {
    for queue_type in TYPES {
        for first in [0, 5] {
            let filled = with_backlog(queue_type, first);
            assert_has_all_from(&filled, first);
            assert_has_all_from(&filled.reopen(filled.disk.after_crash(|_, _| Fate::Lost)), first);

            let mut restarted = filled.reopen(filled.close());
            restarted.send(10, b'a');
            copy(&restarted, first, 4);
            expire(&restarted, 4);
            assert_has_all_from(&restarted, first);
        }
    }
}

#[test]
fn a_group_that_moves_back_before_the_deletion_keeps_those_messages_too() {
    for queue_type in TYPES {
        let filled = Filled::new(queue_type);
        copy(&filled, 6, 1);
        assert_has_all_from(&filled, 0);

        copy(&filled, 2, 1);
        expire(&filled, 1);
        assert_has_all_from(&filled, 2);
    }
}

#[test]
fn a_sparse_backlog_is_copied_ahead_of_time_and_merged() {
    // Each file has one message of the queue, and three of those fill a small segment.
    let file_bytes = 16 * FILE_BYTES;
    let mut filled = Filled::empty(QueueType::Simple, StoreOptions { segment_bytes: file_bytes as u64, ..options() });
    let mut segment_counts = Vec::new();
    for file_count in 1..=7 {
        filled.send(1, b'a');
        while filled.store.log_max_offset() < file_count * file_bytes {
            put(&filled.store, "Other", 0, &message(&[1; 2000], &[]));
        }
        if file_count <= 4 || file_count == 7 {
            filled.step();
            filled.store.copy_backlog(&filled.queue(), 0, file_count.min(5) * file_bytes, &|| false).unwrap();
            segment_counts.push(segment_files(&filled).len());
        }
    }
    assert_eq!(segment_counts, [1, 1, 1, 2, 2]);
    assert!(!filled.store.has_uncopied_backlog(&filled.queue(), 0, 7 * file_bytes).unwrap());

    for file in 0..6 {
        filled.disk.set_modified(&log_file(file * file_bytes), 0);
        filled.store.delete_expired_files();
        filled.step();
        assert_eq!(filled.store.log_min_offset(), (file + 1) * file_bytes);
        assert_has_all_from(&filled, 0);
    }
}

#[test]
fn a_backlog_shrinks_as_it_is_consumed() {
    for queue_type in TYPES {
        let filled = with_backlog(queue_type, 0);
        let first_in_log = filled.records_of_file(2).start;
        for consumed in 0..first_in_log {
            trim(&filled, consumed);
            // A segment has three records.
            assert!((consumed.saturating_sub(2)..=consumed).contains(&first_record(&filled)), "{consumed}");
            assert_has_all_from(&filled, first_record(&filled));
        }

        trim(&filled, COUNT - 1);
        assert!(filled.store.backlog_logs().is_empty() && segment_files(&filled).is_empty());
        assert_has_all_from(&filled, first_in_log);
    }
}

#[test]
fn a_backlog_expires_by_time_unless_a_group_was_moved_meanwhile() {
    let filled = with_backlog(QueueType::Simple, 0);
    let queue = filled.queue();
    let seeks = filled.store.seek_count();
    drop(filled.store.begin_seek());
    filled.store.trim_backlog(&queue, i64::MAX, i64::MAX, seeks).unwrap();
    assert_has_all_from(&filled, 0);

    filled.store.trim_backlog(&queue, 0, filled.sent[7].stored_ms, filled.store.seek_count()).unwrap();
    assert_has_all_from(&filled, 6);
}

#[test]
fn a_gap_ends_with_the_messages_before_it() {
    let filled = Filled::new(QueueType::Simple);
    copy(&filled, 0, 1);
    expire(&filled, 2);
    let after_gap = filled.records_of_file(2).start;
    filled.store.copy_backlog(&filled.queue(), 0, 3 * FILE_BYTES, &|| false).unwrap();
    expire(&filled, 3);
    assert_eq!(filled.consume(0), all_but(filled.records_of_file(1)));

    trim(&filled, after_gap);
    assert_has_all_from(&filled, after_gap);
}

#[test]
fn a_purge_deletes_the_backlog() {
    for queue_type in TYPES {
        let mut filled = with_backlog(queue_type, 0);
        let log_end = filled.store.log_max_offset();
        let starts = filled.store.trim_topic_before(filled.topic(), log_end, &QueueStarts::new()).unwrap();
        assert!(segment_files(&filled).is_empty());
        assert!(filled.store.record(filled.sent[0].log.start).is_err());

        filled.send(20, b'b');
        copy(&filled, 0, 5);
        expire(&filled, 5);
        assert_has_all_from(&filled, COUNT);

        // A broker repeats the purge after each start.
        let restarted = filled.reopen(filled.close());
        restarted.store.trim_topic_before(restarted.topic(), log_end, &starts).unwrap();
        assert_has_all_from(&restarted, COUNT);
    }
}

#[test]
fn a_replica_imports_a_backlog_from_its_end() {
    for queue_type in TYPES {
        let master = with_backlog(queue_type, 2);
        let first_in_log = master.records_of_file(2).start;
        let replica = new_replica(queue_type, &master);
        assert!(import(&replica, &master, 2..10).is_err(), "the later records would be missing");
        assert!(segment_files(&replica).is_empty());

        import(&replica, &master, 10..first_in_log).unwrap();
        let replica = replica.reopen(replica.disk.after_kill());
        assert_has_all_from(&replica, 10);

        copy(&replica, 2, 3);
        expire(&replica, 3);
        import(&replica, &master, 2..10).unwrap();
        assert_has_all_from(&replica, 2);
    }
}

#[test]
fn no_crash_loses_an_unconsumed_message() {
    for queue_type in TYPES {
        let filled = Filled::new(queue_type);
        filled.step();
        let consumed = Arc::new(AtomicU64::new(1));
        let stamp = Arc::clone(&consumed);
        filled.disk.record(move || stamp.load(Ordering::Relaxed));
        for (file_count, first) in [(1, 1), (2, 5), (3, 20), (3, COUNT - 1)] {
            consumed.store(first as u64, Ordering::Relaxed);
            trim(&filled, first);
            copy(&filled, first, file_count);
            expire(&filled, file_count);
        }

        let count = filled.disk.recorded().images(&Plan { kind_max: 2, drawn: 1, seed: 1 }, &mut |image| {
            let first = image.stamp as usize;
            let crashed = filled.reopen(image.disk());
            assert_eq!(crashed.consume(first), numbers(first..COUNT), "{}", image.story());

            copy(&crashed, first, 3);
            expire(&crashed, 3);
            assert_eq!(crashed.consume(first), numbers(first..COUNT), "{}", image.story());
            assert!(crashed.store.kept_from(&crashed.queue()).unwrap() <= crashed.sent[first].offsets.start);
            true
        });
        assert!(count > 50, "{count}");
    }
}

#[test]
fn a_crash_during_an_import_leaves_no_hole() {
    let master = with_backlog(QueueType::Simple, 0);
    let replica = new_replica(QueueType::Simple, &master);
    let first_in_log = master.records_of_file(2).start;
    replica.disk.record(|| 0);
    import(&replica, &master, 10..first_in_log).unwrap();
    import(&replica, &master, 0..10).unwrap();

    replica.disk.recorded().images(&Plan { kind_max: 2, drawn: 1, seed: 1 }, &mut |image| {
        let crashed = replica.reopen(image.disk());
        let first = first_record(&crashed);
        assert!([0, 10, first_in_log].contains(&first), "{}", image.story());
        assert_eq!(crashed.consume(first), numbers(first..COUNT), "{}", image.story());
        true
    });
}

#[test]
fn a_copy_waits_at_a_damaged_record_and_passes_a_void() {
    for queue_type in TYPES {
        let filled = Filled::new(queue_type);
        filled.disk.damage(&log_file(0), |file| file[filled.sent[4].log.start as usize + 130] ^= 1);
        filled.step();
        assert!(filled.store.copy_backlog(&filled.queue(), 0, FILE_BYTES, &|| false).is_err());
        assert!(filled.store.has_uncopied_backlog(&filled.queue(), 0, FILE_BYTES).unwrap());

        filled.store.examine_suspicions().unwrap();
        filled.store.void(&filled.store.damage()[0].place).unwrap();
        copy(&filled, 0, 1);
        expire(&filled, 1);
        assert_eq!(filled.consume(0), all_but(4..5));
    }
}

#[test]
fn a_damaged_entry_does_not_pass_for_an_expired_one() {
    const ENTRY_BYTES: usize = 20;
    let stopped = Filled::new(QueueType::Simple);
    stopped.step();
    expire(&stopped, 1);
    let disk = stopped.close();
    let first = stopped.records_of_file(1).start;
    let path = PathBuf::from("/store/consumequeue/T/0/00000000000000000000");

    // The log offset, or the whole entry.
    let cases = (first..first + 8).flat_map(|number| [(number, 8), (number, 20)]);
    for (number, zeroed_bytes) in cases {
        let filled = stopped.reopen(disk.after_kill());
        filled.disk.damage(&path, |file| file[number * ENTRY_BYTES..][..zeroed_bytes].fill(0));
        filled.step();

        let case = format!("{zeroed_bytes} bytes of entry {number}");
        let in_log = filled.store.offsets_in_log(&filled.queue(), 0, FILE_BYTES..i64::MAX).unwrap();
        assert_eq!(in_log, first as i64..COUNT as i64, "{case}");
        assert_eq!(filled.consume(first), numbers(first..COUNT), "{case}");
        assert_eq!(filled.disk.files()[&path], disk.files()[&path], "{case}");
    }
}

#[test]
fn a_damaged_entry_of_a_batch_queue_does_not_pass_for_an_expired_one() {
    const ENTRY_BYTES: usize = 46;
    let stopped = Filled::new(QueueType::Batch);
    let disk = stopped.close();
    let first = stopped.records_of_file(1).start;

    // The log offset, or the whole entry. Before the first entry, nothing shows that a log offset is wrong.
    let cases = (first + 1..first + 8).flat_map(|number| [(number, 8), (number, ENTRY_BYTES)]);
    for (number, zeroed_bytes) in cases.chain([(first, ENTRY_BYTES)]) {
        let filled = stopped.reopen(disk.after_kill());
        let path = PathBuf::from(format!("/store/batchconsumequeue/B/0/{:020}", number / 5 * 5 * ENTRY_BYTES));
        filled.disk.damage(&path, |file| file[number % 5 * ENTRY_BYTES..][..zeroed_bytes].fill(0));
        expire(&filled, 1);

        let case = format!("{zeroed_bytes} bytes of entry {number}");
        assert_eq!(first_record(&filled), first, "{case}");
        if let Ok(in_log) = filled.store.offsets_in_log(&filled.queue(), 0, FILE_BYTES..i64::MAX) {
            assert_eq!(in_log.start, filled.sent[first].offsets.start, "{case}");
        }
        assert_eq!(filled.consume(first), numbers(first..COUNT), "{case}");
        assert_eq!(filled.disk.files()[&path], disk.files()[&path], "{case}");
    }
}

#[test]
fn an_unreadable_page_of_a_queue_with_a_side_log_is_rebuilt() {
    for (queue_type, directory, start) in
        [(QueueType::Simple, "consumequeue/T", 400), (QueueType::Batch, "batchconsumequeue/B", 1150)]
    {
        let stopped = with_backlog(queue_type, 0);
        let filled = stopped.reopen(stopped.close());
        filled.disk.set_unreadable(&PathBuf::from(format!("/store/{directory}/0/{start:020}")), 0, true);

        assert_eq!(filled.consume(0), numbers(0..COUNT), "{queue_type:?}");
        assert_eq!(filled.store.damage_statistics().repaired_count, 1, "{queue_type:?}");
    }
}

#[test]
fn a_raised_log_offset_does_not_keep_a_message_out_of_its_side_log() {
    const ENTRY_BYTES: usize = 20;
    let stopped = Filled::new(QueueType::Simple);
    let disk = stopped.close();
    let last = stopped.records_of_file(0).end - 1;
    let path = PathBuf::from("/store/consumequeue/T/0/00000000000000000000");

    // The next file, and beyond the end of the log.
    for (number, raised_by) in [3, last].into_iter().flat_map(|number| [(number, FILE_BYTES), (number, 1 << 40)]) {
        let filled = stopped.reopen(disk.after_kill());
        let raised = filled.sent[number].log.start + raised_by;
        filled.disk.damage(&path, |file| file[number * ENTRY_BYTES..][..8].copy_from_slice(&raised.to_be_bytes()));

        let case = format!("entry {number}, raised by {raised_by}");
        let queue = filled.queue();
        assert!(filled.store.verify_backlog_end(&queue, number as i64, FILE_BYTES).is_err(), "{case}");
        assert!(filled.store.copy_backlog(&queue, 0, FILE_BYTES, &|| false).is_err(), "{case}");

        filled.store.examine_suspicions().unwrap();
        copy(&filled, 0, 1);
        filled.store.verify_backlog_end(&queue, 0, FILE_BYTES).unwrap();
        expire(&filled, 1);
        assert_eq!(filled.consume(0), numbers(0..COUNT), "{case}");
    }
}

const MANIFEST: &str = "/store/compacted/T/0/manifest";
const MANIFEST_COPY: &str = "/store/compacted/T/0/manifest.copy";

#[test]
fn a_manifest_and_its_copy_restore_each_other() {
    let stopped = with_backlog(QueueType::Simple, 0);
    let intact = stopped.close();
    for (file, is_missing) in [MANIFEST, MANIFEST_COPY].into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let path = PathBuf::from(file);
        let disk = intact.after_kill();
        if is_missing {
            disk.remove(&path).unwrap();
        } else {
            disk.damage(&path, |bytes| bytes[40] ^= 1);
        }

        let filled = stopped.reopen(disk);
        assert_has_all_from(&filled, 0);
        assert_eq!(filled.disk.files()[&path], intact.files()[&path], "{file}");
        assert_eq!(filled.store.damage_statistics().repaired_count, u64::from(file == MANIFEST), "{file}");
    }
}

#[test]
fn an_outdated_copy_does_not_replace_a_manifest() {
    let filled = Filled::new(QueueType::Simple);
    copy(&filled, 0, 1);
    let outdated = filled.disk.files().remove(&PathBuf::from(MANIFEST_COPY)).unwrap();
    copy(&filled, 0, 2);
    expire(&filled, 2);

    let disk = filled.close();
    disk.damage(MANIFEST_COPY.as_ref(), |bytes| *bytes = outdated);
    disk.damage(MANIFEST.as_ref(), |bytes| bytes[40] ^= 1);
    let error = Store::open_manual(options(), Arc::new(disk), clock()).err().unwrap();
    assert!(error.to_string().contains(MANIFEST), "{error}");
}

/// A store whose second segment, with the records 3 to 5, has a flipped bit this far from its end or in its index.
fn with_damaged_segment(queue_type: QueueType, from_end: Option<usize>) -> Filled {
    let filled = with_backlog(queue_type, 0);
    let disk = filled.close();
    disk.damage(&segment_files(&filled)[1], |file| {
        let at = from_end.map_or(20, |from_end| file.len() - from_end);
        file[at] ^= 1;
    });
    filled.reopen(disk)
}

#[test]
fn the_scrub_finds_damage_in_a_side_log_and_a_replica_repairs_it() {
    for (queue_type, from_end) in TYPES.into_iter().flat_map(|it| [(it, Some(200)), (it, None)]) {
        let replica = with_backlog(queue_type, 0);
        let filled = with_damaged_segment(queue_type, from_end);
        filled.scrub();
        let offsets = filled.sent[3].offsets.start..filled.sent[5].offsets.end;
        let place = DamagedPlace::SideLog { topic: filled.topic().into(), queue_id: 0, offsets };
        assert_eq!(
            Vec::from_iter(filled.store.damage().into_iter().map(|damage| damage.place)),
            std::slice::from_ref(&place)
        );
        assert_eq!((filled.consume(0), filled.consume(6)), (numbers(0..3), numbers(6..COUNT)));

        assert!(!filled.store.repair(&place, &replica.records(6..9), Voids::Rejected).unwrap());
        assert!(filled.store.repair(&place, &replica.records(3..6), Voids::Rejected).unwrap());
        assert_eq!(filled.store.damage_count(), 0);
        assert_has_all_from(&filled, 0);
        assert_has_all_from(&filled.reopen(filled.disk.after_crash(|_, _| Fate::Lost)), 0);
    }
}

#[test]
fn a_void_in_a_side_log_costs_only_the_damaged_record() {
    // A body, a property, and the index.
    for (queue_type, from_end) in TYPES.into_iter().flat_map(|it| [(it, Some(200)), (it, Some(2)), (it, None)]) {
        let filled = with_damaged_segment(queue_type, from_end);
        assert_eq!(filled.consume(0), numbers(0..3));

        let lost = if from_end.is_some() { 5..6 } else { 0..0 };
        let lost_count = filled.sent[lost.clone()].iter().flat_map(|sent| sent.offsets.clone()).count();
        assert_eq!(filled.store.void(&filled.store.damage()[0].place).unwrap(), lost_count as u64);
        assert_eq!(filled.consume(0), all_but(lost));
    }
}
