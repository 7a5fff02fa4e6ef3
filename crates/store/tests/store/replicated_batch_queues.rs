//! Batch queues at a member of a group with elections: truncation, refills, and topics that change their type.

use std::path::Path;

use raptormq_store::disk::Disk;
use raptormq_store::disk::memory::{MemoryDisk, Plan};
use raptormq_store::{QueueType, Snapshot, StoreOptions};

use crate::batch_queue::put_batch;
use crate::common::*;
use crate::epochs::{LATER_MS, Member};
use crate::older_java::violations;
use crate::reports::{capture_logs, with};

/// The type of a topic, and that of the next topic with its name.
const CHANGES: [(QueueType, QueueType); 2] =
    [(QueueType::Batch, QueueType::Simple), (QueueType::Simple, QueueType::Batch)];

/// No member knows the type of the topic `B` in advance.
fn options() -> StoreOptions {
    StoreOptions { batch_queue_file_bytes: 46 * 5, ..small_options() }
}

fn member(disk: &MemoryDisk) -> Member {
    Member::new(&options(), disk, START_MS)
}

fn restarted(disk: &MemoryDisk) -> Member {
    Member::new(&options(), disk, LATER_MS)
}

fn first_master(disk: &MemoryDisk) -> Member {
    let master = member(disk);
    master.store.begin_epoch(1).unwrap();
    master
}

/// Appends records to `B`. In a batch queue, each has three messages.
fn send(master: &Member, queue_type: QueueType, record_count: usize) {
    master.store.set_queue_type("B", queue_type);
    for _ in 0..record_count {
        let body = master.store.log_max_offset().to_string();
        match queue_type {
            QueueType::Batch => put_batch(&master.store, &[&body, "b", "c"]),
            QueueType::Simple => put(&master.store, "B", 0, &message(body.as_bytes(), &[])),
        };
    }
}

/// Lets all that was written so far leave the master's log.
fn expire(master: &Member, disk: &MemoryDisk) {
    let end = master.store.log_max_offset();
    for _ in 0..10 {
        put(&master.store, "T", 0, &message(&[0; 1000], &[]));
    }
    master.store.confirm(&master.store.term().unwrap(), master.store.log_max_offset());
    master.step();

    for path in disk.files().keys() {
        disk.set_modified(path, 0);
    }
    master.store.delete_expired_files();
    for _ in 0..12 {
        master.step();
    }
    assert!(master.store.log_min_offset() > end);
}

/// Copies the master's latest records, without learning that they are confirmed.
fn copy_unconfirmed(slave: &Member, master: &Member) {
    let term = slave.store.follow(&master.log(), &[]).unwrap();
    let mut copy = slave.store.log_copy_in(term);
    while let Some(bytes) = master.store.log_part(copy.next(), 3000).unwrap() {
        let log_offset = copy.next();
        slave.store.append_copy(&mut copy, log_offset, &bytes, &mut |_| ()).unwrap();
    }
}

fn type_and_end(member: &Member) -> (QueueType, i64) {
    let queue = member.store.queue("B", 0).unwrap();
    (queue.queue_type, queue.max_offset())
}

fn assert_same_queue(member: &Member, master: &Member) {
    assert_eq!(type_and_end(member), type_and_end(master));
    assert_eq!(bodies(&member.store, "B", 0), bodies(&master.store, "B", 0));
}

/// Runs `check` on the member as it is, after a kill, and after a clean stop.
fn check_across_restarts(member: Member, disk: &MemoryDisk, check: impl Fn(&Member)) {
    check(&member);
    member.step();
    check(&restarted(&disk.after_kill()));

    member.store.close().unwrap();
    drop(member);
    assert_eq!(violations(disk), 0);
    check(&restarted(disk));
}

/// Runs `check` on what a power failure could leave at each moment since `disk.record`.
fn check_crashes(disk: &MemoryDisk, check: impl Fn(&Member)) {
    let image_count = disk.recorded().images(&Plan { kind_max: 2, drawn: 2, seed: 1 }, &mut |image| {
        let check = std::panic::AssertUnwindSafe(|| check(&restarted(&image.disk())));
        assert!(std::panic::catch_unwind(check).is_ok(), "{}", image.story());
        true
    });
    assert!(image_count > 10);
}

/// What a kill leaves, without the files that would let recovery skip the records of deleted topics.
fn killed_for_full_scan(disk: &MemoryDisk) -> MemoryDisk {
    let killed = disk.after_kill();
    for path in ["/store/raptormq.queues", "/store/checkpoint"] {
        killed.remove(Path::new(path)).unwrap();
    }
    killed
}

#[test]
fn a_truncated_batch_queue_continues_after_its_last_confirmed_batch() {
    // A file has five entries.
    for confirmed_count in [0, 2, 5, 7] {
        let disk = MemoryDisk::default();
        let old = first_master(&disk);
        let new = member(&MemoryDisk::default());
        send(&old, QueueType::Batch, confirmed_count);
        new.follow(&old).unwrap();
        send(&old, QueueType::Batch, 6);
        old.step();

        new.store.begin_epoch(2).unwrap();
        old.follow(&new).unwrap();
        assert_eq!(type_and_end(&old), (QueueType::Batch, 3 * confirmed_count as i64));

        send(&new, QueueType::Batch, 1);
        old.follow(&new).unwrap();
        check_across_restarts(old, &disk, |member| assert_same_queue(member, &new));
    }
}

#[test]
fn a_batch_queue_that_a_truncation_empties_keeps_the_offsets_of_its_expired_messages() {
    let master_disk = MemoryDisk::default();
    let old = first_master(&master_disk);
    send(&old, QueueType::Batch, 2);
    expire(&old, &master_disk);

    let disk = MemoryDisk::default();
    let slave = member(&disk);
    let new = member(&MemoryDisk::default());
    slave.follow(&old).unwrap();
    new.follow(&old).unwrap();
    send(&old, QueueType::Batch, 1);
    copy_unconfirmed(&slave, &old);
    slave.step();

    new.store.begin_epoch(2).unwrap();
    slave.follow(&new).unwrap();
    check_across_restarts(slave, &disk, |member| {
        assert_eq!(type_and_end(member), (QueueType::Batch, 6));
        assert!(bodies(&member.store, "B", 0).is_empty());
    });
}

#[test]
fn a_batch_queue_is_empty_for_a_refill_that_begins_after_its_last_batch() {
    let master = first_master(&MemoryDisk::default());
    send(&master, QueueType::Batch, 1);
    let last_batch = master.store.log_max_offset();
    send(&master, QueueType::Batch, 1);
    master.store.confirm(&master.store.term().unwrap(), master.store.log_max_offset());
    master.step();

    let ends_before = |log_min| {
        let queues = master.store.empty_queues(log_min, QueueType::Batch).unwrap();
        Vec::from_iter(queues.into_iter().map(|queue| queue.next_offset))
    };
    assert!(ends_before(last_batch).is_empty());
    assert_eq!(ends_before(master.store.log_max_offset()), [6]);
}

#[test]
fn a_topic_whose_creation_was_truncated_can_get_the_other_type() {
    for (old_type, new_type) in CHANGES {
        let disk = MemoryDisk::default();
        let old = first_master(&disk);
        let new = member(&MemoryDisk::default());
        put(&old.store, "T", 0, &message(b"confirmed", &[]));
        new.follow(&old).unwrap();
        send(&old, old_type, 3);
        old.step();

        new.store.begin_epoch(2).unwrap();
        send(&new, new_type, 3);
        disk.record(|| 0);
        old.follow(&new).unwrap();
        old.step();

        check_crashes(&disk, |member| {
            member.follow(&new).unwrap();
            assert_same_queue(member, &new);
        });
        check_across_restarts(old, &disk, |member| assert_same_queue(member, &new));
    }
}

#[test]
fn only_queues_without_messages_are_retyped_for_a_new_topic() {
    for (old_type, new_type) in CHANGES {
        let master = first_master(&MemoryDisk::default());
        master.store.set_queue_type("B", old_type);
        let unused = master.store.queue_or_create("B", 0).unwrap();

        assert!(master.store.retype_unused_queues("B", new_type).unwrap());
        assert!(unused.is_deleted());

        send(&master, new_type, 1);
        assert!(!master.store.retype_unused_queues("B", old_type).unwrap());
        assert_eq!(type_and_end(&master).0, new_type);
    }
}

#[test]
fn a_refill_gives_a_recreated_topic_its_new_type() {
    for (old_type, new_type) in CHANGES {
        let master_disk = MemoryDisk::default();
        let master = first_master(&master_disk);
        let disk = MemoryDisk::default();
        let slave = member(&disk);
        send(&master, old_type, 3);
        slave.follow(&master).unwrap();
        slave.step();

        master.store.delete_topic("B").unwrap();
        send(&master, new_type, 2);
        expire(&master, &master_disk);
        send(&master, new_type, 2);

        slave.follow(&master).unwrap();
        check_across_restarts(slave, &disk, |member| assert_same_queue(member, &master));
    }
}

#[test]
fn a_batch_queue_continues_after_a_skipped_log() {
    let master_disk = MemoryDisk::default();
    let master = first_master(&master_disk);
    send(&master, QueueType::Batch, 2);
    expire(&master, &master_disk);

    let disk = MemoryDisk::default();
    let slave = member(&disk);
    slave.follow(&master).unwrap();
    let mut snapshot = Snapshot::at(slave.store.log_min_offset());
    snapshot.add_queue("B", 0, QueueType::Batch, 6);
    snapshot.install(&slave.store).unwrap();

    // The batch of a term that ends unconfirmed.
    slave.store.begin_epoch(2).unwrap();
    assert_eq!(put_batch(&slave.store, &["lost"]).queue_offset, 6);
    master.store.fence(3).unwrap();
    master.store.begin_epoch(4).unwrap();
    slave.follow(&master).unwrap();
    check_across_restarts(slave, &disk, |member| assert_same_queue(member, &master));
}

#[test]
fn a_crash_during_a_rebuild_loses_no_message_of_the_recreated_topic() {
    for (old_type, new_type) in CHANGES {
        let master = first_master(&MemoryDisk::default());
        send(&master, old_type, 3);
        let deleted_at = master.store.log_max_offset();
        master.store.delete_topic("B").unwrap();
        master.step();
        send(&master, new_type, 7);
        master.step();
        put(&master.store, "T", 0, &message(b"moves the checkpoint past those", &[]));

        let disk = MemoryDisk::default();
        let slave = member(&disk);
        slave.follow(&master).unwrap();
        for _ in 0..3 {
            slave.step();
        }
        slave.store.delete_topic_before("B", deleted_at).unwrap();

        disk.record(|| 0);
        slave.store.rebuild_queues("B", QueueType::Simple, deleted_at).unwrap();
        assert_same_queue(&slave, &master);

        check_crashes(&disk, |member| {
            // The broker repeats the rebuild if the type is wrong, or if a deleted batch topic has left no queue.
            member.store.delete_topic_before("B", deleted_at).unwrap();
            let stored_type = member.store.queue("B", 0).map(|queue| queue.queue_type);
            if stored_type == Some(old_type) || (stored_type.is_none() && old_type == QueueType::Batch) {
                member.store.rebuild_queues("B", QueueType::Simple, deleted_at).unwrap();
            }
            member.follow(&master).unwrap();
            assert_same_queue(member, &master);
        });
    }
}

#[test]
fn a_scan_of_deleted_topics_keeps_the_type_and_the_messages_of_the_current_topic() {
    use QueueType::{Batch, Simple};

    for types in [&[Batch, Simple][..], &[Simple, Batch], &[Simple, Batch, Simple], &[Batch, Simple, Batch]] {
        for record_count in [1, 2, 7] {
            let disk = MemoryDisk::default();
            let master = first_master(&disk);
            let (current_type, deleted_types) = types.split_last().unwrap();
            for deleted_type in deleted_types {
                send(&master, *deleted_type, 2);
                master.store.delete_topic("B").unwrap();
            }
            send(&master, *current_type, record_count);
            master.store.confirm(&master.store.term().unwrap(), master.store.log_max_offset());

            // The first step leaves the queue in `raptormq.removed`, and the last has dropped it.
            for _ in 0..3 {
                put(&master.store, "T", 0, &message(&[0; 100], &[]));
                master.step();

                let (member, lines) = capture_logs(|| restarted(&killed_for_full_scan(&disk)));
                assert_eq!(member.store.recovered().lost_count, 0, "{types:?}");
                assert!(with(&lines, "ERROR").is_empty(), "{types:?}: {lines:#?}");
                assert_same_queue(&member, &master);
            }
            assert!(disk.open(Path::new("/store/raptormq.removed")).is_err());
        }
    }
}

#[test]
fn a_lost_message_of_a_topic_that_changed_its_type_is_counted() {
    for (old_type, new_type) in CHANGES {
        for kept_count in [0, 1] {
            let disk = MemoryDisk::default();
            let master = first_master(&disk);
            // The deleted queue is the longer one.
            send(&master, old_type, 7);
            master.store.delete_topic("B").unwrap();
            send(&master, new_type, kept_count);
            let lost_from = master.store.log_max_offset() as usize;
            send(&master, new_type, 1);
            master.step();

            let killed = killed_for_full_scan(&disk);
            killed.remove(Path::new("/store/raptormq.removed")).unwrap();
            killed.damage(Path::new("/store/commitlog/00000000000000000000"), |bytes| bytes[lost_from..].fill(0));

            let lost_count = if new_type == QueueType::Batch { 3 } else { 1 };
            assert_eq!(restarted(&killed).store.recovered().lost_count, lost_count, "{new_type:?}");
        }
    }
}

#[test]
fn batches_that_a_slave_had_in_a_simple_queue_are_not_reported_as_lost() {
    let master = first_master(&MemoryDisk::default());
    send(&master, QueueType::Simple, 2);
    master.store.delete_topic("B").unwrap();
    send(&master, QueueType::Batch, 3);

    let disk = MemoryDisk::default();
    let slave = member(&disk);
    let (_, lines) = capture_logs(|| slave.follow(&master).unwrap());
    assert!(with(&lines, "missing from the commit log").is_empty(), "{lines:#?}");
    slave.step();

    let (member, lines) = capture_logs(|| restarted(&killed_for_full_scan(&disk)));
    assert_eq!(member.store.recovered().lost_count, 0);
    assert!(with(&lines, "ERROR").is_empty(), "{lines:#?}");
}

#[test]
fn an_lmq_keeps_the_messages_of_a_topic_that_was_recreated_with_batch_queues() {
    let options = StoreOptions { light_enabled: true, ..options() };
    let disk = MemoryDisk::default();
    let store = open_with(options.clone(), &disk, &clock());
    put(&store, "B", 0, &message(b"old", &["INNER_MULTI_DISPATCH\u{1}%LMQ%a\u{2}"]));
    store.delete_topic("B").unwrap();
    store.set_queue_type("B", QueueType::Batch);
    put_batch(&store, &["new"]);
    store.step(START_MS + 100_000);

    let options = StoreOptions { batch_topics: ["B".to_owned()].into(), ..options };
    let store = open_with(options, &killed_for_full_scan(&disk), &clock());
    assert_eq!(store.recovered().lost_count, 0);
    assert_eq!(bodies(&store, "%LMQ%a", 0), [b"old"]);
}

#[test]
fn an_lmq_has_the_messages_of_a_topic_that_was_recreated_with_simple_queues() {
    let options = StoreOptions { light_enabled: true, ..options() };
    let master = Member::new(&options, &MemoryDisk::default(), START_MS);
    master.store.begin_epoch(1).unwrap();
    send(&master, QueueType::Batch, 1);
    master.store.delete_topic("B").unwrap();
    master.store.set_queue_type("B", QueueType::Simple);
    put(&master.store, "B", 0, &message(b"new", &["INNER_MULTI_DISPATCH\u{1}%LMQ%a\u{2}"]));
    master.store.confirm(&master.store.term().unwrap(), master.store.log_max_offset());

    let slave = Member::new(&options, &MemoryDisk::default(), START_MS);
    slave.follow(&master).unwrap();
    assert_eq!(slave.store.queues_of("%LMQ%a")[0].max_offset(), 1);
}
