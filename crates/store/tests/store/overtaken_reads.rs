//! A reader may still hold a queue whose files a deletion, a truncation or retention removes. Such a reader finds no
//! message, and no error is reported or logged.

use std::sync::Arc;

use raptormq_store::disk::memory::MemoryDisk;
use raptormq_store::{Boundary, GetLimits, GetStatus, Queue, Store, StoreOptions};

use crate::common::*;
use crate::epochs::Member;
use crate::reports::{capture_logs, with};
use crate::watched::{Hook, Watched};

/// A topic with simple queues, and a topic with batch queues.
const TOPICS: [&str; 2] = ["T", "B"];
/// The entries of this many messages fill several files in both types of queue.
const COUNT: usize = 90;
const MORE_THAN_OPEN_FILES: i32 = 300;

fn first_master(disk: &Watched) -> Arc<Member> {
    let master = Member::new(&mixed_options(), disk, START_MS);
    master.store.begin_epoch(1).unwrap();
    Arc::new(master)
}

/// Appends messages, and writes their entries to the queue's files.
fn send(master: &Member, topic: &str, count: usize) {
    for _ in 0..count {
        put(&master.store, topic, 0, &message(b"hello", &[]));
    }
    write_entries(master);
}

fn write_entries(member: &Member) {
    member.store.sync_log().unwrap();
    member.step();
}

fn confirm_all(master: &Member) {
    let store = &master.store;
    store.confirm(&store.term().unwrap(), store.log_max_offset());
}

/// Pushes all files out of the store's cache of open files, so that the next read has to open one.
fn close_queue_files(master: &Member) {
    for queue_id in 0..MORE_THAN_OPEN_FILES {
        put(&master.store, "Other", queue_id, &message(b"hello", &[]));
    }
    write_entries(master);
}

/// Deletes the confirmed log files before the last one, and trims the queues.
fn expire_log(member: &Member, disk: &MemoryDisk) {
    for path in disk.files().keys() {
        disk.set_modified(path, 0);
    }
    member.store.delete_expired_files();
    for _ in 0..12 {
        member.step();
    }
}

/// Runs `slow`, and runs all of `fast` when `slow` reaches the hook.
fn overtake<T>(hook: &Hook, fast: impl FnOnce() + Send + 'static, slow: impl FnOnce() -> T) -> T {
    *hook.lock() = Some(Box::new(fast));
    let (found, lines) = capture_logs(slow);

    assert!(hook.lock().is_none(), "the hook was not reached");
    assert_eq!(with(&lines, "ERROR"), [""; 0]);
    found
}

fn assert_has_no_message(store: &Store, queue: &Arc<Queue>) {
    store.visible_end(queue).unwrap();
    store.offset_by_time(queue, START_MS, Boundary::Lower).unwrap();
    assert_eq!(store.earliest_time(queue).unwrap(), -1);
    assert_eq!(store.approximate_timestamp_at(queue, 1).unwrap(), -1);
    assert_eq!(store.log_offset_of(queue, 1).unwrap(), None);
    assert_eq!(store.entries(queue, 1, COUNT).unwrap(), []);

    let pulled = store.get(queue, 1, &ALL, &mut |_| true);
    assert_ne!(pulled.status, GetStatus::OffsetFoundNull);
    assert_eq!((pulled.count, pulled.next_offset), (0, 1));
}

#[test]
fn a_deleted_queue_has_no_message_even_after_its_topic_is_created_again() {
    for topic in TOPICS {
        for is_confirmed in [false, true] {
            let master = first_master(&Watched::default());
            send(&master, topic, COUNT);
            if is_confirmed {
                confirm_all(&master);
            }
            let queue = master.store.queue(topic, 0).unwrap();

            let ((), lines) = capture_logs(|| {
                master.store.delete_topic(topic).unwrap();
                assert_has_no_message(&master.store, &queue);

                send(&master, topic, 2);
                confirm_all(&master);
                assert_has_no_message(&master.store, &queue);
            });

            assert_eq!(with(&lines, "ERROR"), [""; 0], "{topic}");
            assert_eq!(bodies(&master.store, topic, 0).len(), 2);
        }
    }
}

#[test]
fn a_pull_that_a_deletion_overtakes_keeps_its_offset() {
    for topic in TOPICS {
        let disk = Watched::default();
        let master = first_master(&disk);
        send(&master, topic, COUNT);
        close_queue_files(&master);
        confirm_all(&master);
        let queue = master.store.queue(topic, 0).unwrap();

        let deleting = master.clone();
        let delete = move || deleting.store.delete_topic(topic).unwrap();
        let pulled = overtake(&disk.before_open, delete, || master.store.get(&queue, 21, &ALL, &mut |_| true));

        assert_ne!(pulled.status, GetStatus::OffsetFoundNull, "{topic}");
        assert_eq!((pulled.count, pulled.next_offset), (0, 21), "{topic}");
    }
}

/// Lets an old master drop several files of unconfirmed entries while a reader searches them for the queue's end.
fn truncate_during_a_search(topic: &str, disk: &Watched, hook: &Hook) {
    let old_master = first_master(disk);
    let new_master = Arc::new(Member::new(&mixed_options(), &MemoryDisk::default(), START_MS));
    send(&old_master, topic, 3);
    new_master.follow(&old_master).unwrap();
    send(&old_master, topic, COUNT);
    close_queue_files(&old_master);
    new_master.store.begin_epoch(2).unwrap();
    let queue = old_master.store.queue(topic, 0).unwrap();

    let follower = old_master.clone();
    let leader = new_master.clone();
    let truncate = move || follower.follow(&leader).unwrap();
    let end = overtake(hook, truncate, || old_master.store.visible_end(&queue));
    assert_eq!(end.unwrap(), 3, "{topic}");

    // The new entries belong in files with the names of the removed ones.
    send(&new_master, topic, COUNT);
    old_master.follow(&new_master).unwrap();
    old_master.store.begin_epoch(3).unwrap();
    write_entries(&old_master);
    close_queue_files(&old_master);
    assert_eq!(bodies(&old_master.store, topic, 0).len(), 3 + COUNT, "{topic}");
}

#[test]
fn a_search_that_a_truncation_overtakes_finds_the_confirmed_end() {
    for topic in TOPICS {
        let disk = Watched::default();
        truncate_during_a_search(topic, &disk, &disk.before_open);
    }
}

#[test]
fn a_file_that_a_reader_has_opened_during_its_removal_gets_no_new_entries() {
    for topic in TOPICS {
        let disk = Watched::default();
        truncate_during_a_search(topic, &disk, &disk.after_open);
    }
}

#[test]
fn a_lookup_that_retention_overtakes_finds_no_message() {
    let has_entries: fn(&Store, &Arc<Queue>) -> bool = |store, queue| !store.entries(queue, 21, 1).unwrap().is_empty();
    let has_time: fn(&Store, &Arc<Queue>) -> bool = |store, queue| store.timestamp_at(queue, 21).unwrap() >= 0;

    for topic in TOPICS {
        for finds_message in [has_entries, has_time] {
            let disk = Watched::default();
            let master = first_master(&disk);
            send(&master, topic, COUNT);
            close_queue_files(&master);
            confirm_all(&master);
            let queue = master.store.queue(topic, 0).unwrap();

            let expiring = master.clone();
            let files = disk.disk.clone();
            let expire = move || expire_log(&expiring, &files);
            let is_found = overtake(&disk.before_open, expire, || finds_message(&master.store, &queue));

            assert_eq!(queue.min_offset(), COUNT as i64, "{topic}");
            assert!(!is_found, "{topic}");
        }
    }
}

#[test]
fn a_pull_from_a_batch_queue_finds_its_message_while_retention_removes_earlier_ones() {
    let disk = Watched::default();
    let master = first_master(&disk);
    send(&master, "B", COUNT);
    close_queue_files(&master);
    send(&master, "B", 1);
    confirm_all(&master);
    let queue = master.store.queue("B", 0).unwrap();

    let expiring = master.clone();
    let files = disk.disk.clone();
    let expire = move || expire_log(&expiring, &files);
    let pulled = overtake(&disk.before_open, expire, || master.store.get(&queue, COUNT as i64, &ALL, &mut |_| true));

    assert_eq!(queue.min_offset(), COUNT as i64);
    assert_eq!((pulled.status, pulled.count), (GetStatus::Found, 1));
}

#[test]
fn a_pull_from_a_batch_queue_ends_at_an_entry_that_retention_has_removed() {
    let disk = Watched::default();
    let master = first_master(&disk);
    send(&master, "B", COUNT);
    close_queue_files(&master);
    confirm_all(&master);
    let queue = master.store.queue("B", 0).unwrap();

    // This opens the files of the search, so retention overtakes the pull at a later entry.
    let first_only = GetLimits { count: 1, ..ALL };
    assert_eq!(master.store.get(&queue, 0, &first_only, &mut |_| true).count, 1);

    let expiring = master.clone();
    let files = disk.disk.clone();
    let expire = move || expire_log(&expiring, &files);
    let pulled = overtake(&disk.before_open, expire, || master.store.get(&queue, 0, &ALL, &mut |_| true));

    assert_eq!(queue.min_offset(), COUNT as i64);
    assert_eq!(pulled.status, GetStatus::Found);
    assert_eq!(pulled.next_offset, pulled.count as i64);
}

#[test]
fn an_entry_of_a_deleted_queue_has_no_extension() {
    let options = StoreOptions { ext_enabled: true, ext_file_bytes: 200, ..mixed_options() };
    let master = Member::new(&options, &MemoryDisk::default(), START_MS);
    master.store.begin_epoch(1).unwrap();
    send(&master, "T", 3);
    let queue = master.store.queue("T", 0).unwrap();
    let entry = master.store.entries(&queue, 0, 1).unwrap()[0];

    master.store.delete_topic("T").unwrap();
    assert_eq!(master.store.extension(&queue, &entry).unwrap(), None);

    send(&master, "T", 3);
    assert_eq!(master.store.extension(&queue, &entry).unwrap(), None);
}

#[test]
fn an_extension_file_that_a_reader_has_opened_during_a_refill_gets_no_new_entries() {
    let options = StoreOptions { ext_enabled: true, ext_file_bytes: 200, ..mixed_options() };
    let master = Member::new(&options, &MemoryDisk::default(), START_MS);
    master.store.begin_epoch(1).unwrap();
    send(&master, "T", 3);

    let disk = Watched::for_removals_in("/store/consumequeue_ext/T");
    let slave = Arc::new(Member::new(&options, &disk, START_MS));
    slave.follow(&master).unwrap();
    write_entries(&slave);
    let queue = slave.store.queue("T", 0).unwrap();
    let entry = slave.store.entries(&queue, 0, 1).unwrap()[0];

    let reader = slave.clone();
    let read_queue = queue.clone();
    let read = move || assert!(reader.store.extension(&read_queue, &entry).unwrap().is_some());
    overtake(&disk.before_removal, read, || slave.store.refill(&master.log(), &[]).unwrap());

    slave.follow(&master).unwrap();
    slave.store.begin_epoch(2).unwrap();
    write_entries(&slave);
    close_queue_files(&slave);
    assert!(slave.store.extension(&queue, &entry).unwrap().is_some());
}

#[test]
fn a_truncation_that_a_deletion_overtakes_does_not_bring_a_batch_queue_back() {
    // Both members begin their batch queues after expired messages, so a truncation that empties one leaves a placeholder.
    let source_disk = Watched::default();
    let source = first_master(&source_disk);
    send(&source, "B", 3);
    send(&source, "T", 300);
    confirm_all(&source);
    expire_log(&source, &source_disk.disk);
    send(&source, "B", 2);

    // The topic `A` is truncated before `B`.
    let disk = Watched::for_removals_in("/store/consumequeue/A");
    let old_master = Arc::new(Member::new(&mixed_options(), &disk, START_MS));
    let new_master = Member::new(&mixed_options(), &MemoryDisk::default(), START_MS);
    old_master.follow(&source).unwrap();
    new_master.follow(&source).unwrap();
    old_master.store.begin_epoch(2).unwrap();
    send(&old_master, "A", COUNT);
    send(&old_master, "B", 2);
    new_master.store.begin_epoch(3).unwrap();

    let deleting = old_master.clone();
    let delete = move || deleting.store.delete_topic("B").unwrap();
    overtake(&disk.before_removal, delete, || old_master.follow(&new_master).unwrap());

    let files = disk.disk.files();
    assert_eq!(files.keys().find(|path| path.starts_with("/store/batchconsumequeue/B")), None);
}
