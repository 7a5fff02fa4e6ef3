//! What a start after a kill reads depends on the last messages, and not on the size of the store.

use std::path::Path;
use std::sync::Arc;

use raptormq_store::clock::ManualClock;
use raptormq_store::disk::Disk;
use raptormq_store::disk::faulty::FaultyDisk;
use raptormq_store::disk::memory::{Fate, MemoryDisk, Operation};
use raptormq_store::{Clock, Store, StoreOptions};

use crate::common::*;

const FROM_SNAPSHOT: &str = "crash, queues' ends written down";
const IN_LMQ: &str = "INNER_MULTI_DISPATCH\u{1}%LMQ%a\u{2}";
const SLOT_COUNT: u32 = 64;

struct Scene {
    disk: MemoryDisk,
    clock: Arc<ManualClock>,
    store: Store,
}

fn options() -> StoreOptions {
    StoreOptions { light_enabled: true, index_slots: SLOT_COUNT, index_entries: 1000, ..small_options() }
}

impl Scene {
    /// The topic T has `count` messages in several log files. They are also in an LMQ.
    fn new(count: usize) -> Scene {
        let disk = MemoryDisk::default();
        let clock = clock();
        let scene = Scene { store: open_with(options(), &disk, &clock), disk, clock };
        (0..count).for_each(|_| _ = put(&scene.store, "T", 0, &message(&[0; 300], &[IN_LMQ])));
        scene
    }

    /// Returns the log offset.
    fn send(&self, topic: &str, body: &str) -> i64 {
        self.clock.advance(10_000);
        put(&self.store, topic, 0, &message(body.as_bytes(), &[])).log_offset
    }

    fn send_keys(&self, numbers: std::ops::Range<usize>) {
        numbers.for_each(|number| _ = put(&self.store, "K", 0, &message(b"", &[&format!("KEYS\u{1}k{number}\u{2}")])));
    }

    /// Writes everything, and takes a snapshot.
    fn settle(&self) {
        self.clock.advance(1_000_000);
        self.store.step(self.clock.now_ms());
    }

    /// Deletes the first log files, without another snapshot.
    fn expire(&self, count: i64) {
        (0..count)
            .for_each(|number| self.disk.set_modified(format!("/store/commitlog/{:020}", number * 4096).as_ref(), 0));
        self.store.delete_expired_files();
        for _ in 0..2 * count {
            self.clock.advance(200);
            self.store.step(self.clock.now_ms());
        }
        assert_eq!(self.store.log_min_offset(), count * 4096);
    }

    fn copy_from(&self, master: &Scene) {
        let mut copy = self.store.log_copy();
        let mut at = self.store.log_max_offset();
        while let Some(bytes) = master.store.log_part(at, 4096).unwrap() {
            self.store.append_copy(&mut copy, at, &bytes, &mut |_| ()).unwrap();
            at += bytes.len() as i64;
        }
    }

    fn open(&self, disk: MemoryDisk) -> Scene {
        Scene { store: open_with(options(), &disk, &self.clock), disk, clock: self.clock.clone() }
    }

    /// Starts a copy of the store, which must use its snapshot and read nothing before a log offset.
    fn restart_from(&self, log_offset: i64) -> Scene {
        let next = self.open(self.disk.after_kill());
        assert_eq!((next.store.recovered().case, next.store.recovered().walked_from), (FROM_SNAPSHOT, log_offset));
        next
    }

    fn assert_keys(&self, count: usize) {
        for number in 0..count {
            let found = self.store.query("K", &format!("k{number}"), 10, 0..=i64::MAX).unwrap();
            assert_eq!(found.records.len(), 1, "key {number}");
        }
    }
}

#[test]
fn the_records_of_a_deleted_topic_are_skipped() {
    let deletions: [fn(&Store); 2] = [
        |store| store.delete_topic("T").unwrap(),
        |store| _ = store.doomed_queues(|queue| queue.topic == "T").delete().unwrap(),
    ];
    for delete in deletions {
        let scene = Scene::new(50);
        let last = scene.send("T", "old");
        scene.settle();
        put(&scene.store, "T", 0, &message(b"old", &[IN_LMQ]));
        delete(&scene.store);
        let scene = scene.restart_from(last).restart_from(last);
        assert!(scene.store.queue("T", 0).is_none());
        assert_eq!(bodies(&scene.store, "%LMQ%a", 0).len(), 51);

        scene.send("T", "new");
        let scene = scene.restart_from(last).restart_from(last);
        assert_eq!(bodies(&scene.store, "T", 0), [b"new"]);

        scene.disk.remove(Path::new("/store/raptormq.queues")).unwrap();
        let scene = scene.open(scene.disk.after_kill());
        assert_eq!((scene.store.recovered().case, scene.store.recovered().walked_from), ("crash", last));
        assert_eq!(bodies(&scene.store, "T", 0), [b"new"]);
        scene.settle();
        assert!(scene.disk.open(Path::new("/store/raptormq.removed")).is_err());
    }
}

#[test]
fn an_idle_store_remembers_the_deletion_of_all_its_queues() {
    let scene = Scene::new(50);
    let last = put(&scene.store, "T", 0, &message(b"old", &[IN_LMQ])).log_offset;
    scene.settle();
    scene.store.delete_topic("T").unwrap();
    scene.store.delete_topic("%LMQ%a").unwrap();
    for _ in 0..2 {
        assert!(scene.restart_from(last).store.queues().is_empty());
        scene.settle();
    }
}

#[test]
fn a_deletion_costs_recovery_the_same_beside_any_number_of_topics() {
    let [few, many] = [10, 100].map(|count| {
        let scene = Scene::new(0);
        (0..100).for_each(|number| _ = scene.send(&format!("U{:02}", number % count), ""));
        scene.send("T", "old");
        scene.settle();
        scene.store.delete_topic("T").unwrap();
        let disk = FaultyDisk::new(scene.disk.after_kill(), None);
        open_with(options(), &disk, &scene.clock);
        disk.calls()
    });
    assert_eq!(few, many);
}

#[test]
fn lost_queues_are_rebuilt_after_a_deletion() {
    for lost in ["/store/consumequeue", "/store/consumequeue/T", "/store/consumequeue/T/0"] {
        let scene = Scene::new(10);
        scene.store.delete_topic("T").unwrap();
        (0..50).for_each(|_| _ = scene.send("T", "new"));
        scene.settle();
        scene.send("T", "new");
        scene.send("U", "old");
        scene.store.delete_topic("U").unwrap();
        scene.disk.remove_folder(Path::new(lost)).unwrap();
        assert_eq!(bodies(&scene.open(scene.disk.after_kill()).store, "T", 0), [b"new"; 51], "{lost}");
    }
}

#[test]
fn a_slave_records_that_its_master_has_recreated_a_topic() {
    let master = Scene::new(50);
    let last = master.send("T", "old");
    let slave = Scene::new(0);
    slave.copy_from(&master);
    slave.settle();
    master.store.delete_topic("T").unwrap();
    master.send("T", "new");
    slave.copy_from(&master);
    assert_eq!(bodies(&slave.restart_from(last).restart_from(last).store, "T", 0), [b"new"]);
}

#[test]
fn the_snapshot_outlasts_retention_and_the_removal_of_lmqs() {
    let scene = Scene::new(5);
    (0..150).for_each(|_| _ = scene.send("T", "later"));
    let last = scene.send("T", "last");
    scene.settle();
    scene.expire(2);
    assert_eq!(scene.store.remove_empty_lmqs().unwrap(), 1);
    let next = scene.restart_from(last);
    assert_eq!(next.store.queue("T", 0).unwrap().min_offset(), scene.store.queue("T", 0).unwrap().min_offset());
    assert_eq!(bodies(&next.store, "T", 0), bodies(&scene.store, "T", 0));
    assert_eq!(next.store.lmq_count(), 0);

    put(&next.store, "T", 0, &message(b"again", &[IN_LMQ]));
    let next = next.restart_from(last).restart_from(last);
    assert_eq!(next.store.queue("%LMQ%a", 0).unwrap().max_offset(), 6);
    assert_eq!(bodies(&next.store, "%LMQ%a", 0), [b"again"]);
}

#[test]
fn the_snapshot_follows_queues_that_are_written_after_the_last_message() {
    let scene = Scene::new(50);
    scene.store.step(scene.clock.now_ms());
    scene.restart_from(0);
    scene.settle();
    scene.restart_from(scene.store.last_record_offset().unwrap());
}

#[test]
fn messages_without_keys_are_not_read_again_for_the_index() {
    let scene = Scene::new(0);
    scene.send_keys(0..1);
    (0..100).for_each(|_| _ = scene.send("T", "no key"));
    let last = scene.send("T", "last");
    scene.settle();
    scene.restart_from(last).restart_from(last).assert_keys(1);
}

#[test]
fn only_the_index_entries_after_the_last_sync_are_verified() {
    for count in [200, 800] {
        let scene = Scene::new(0);
        scene.send_keys(0..count);
        scene.settle();
        scene.send_keys(count..count + 30);
        scene.settle();
        let last = scene.store.last_record_offset().unwrap();
        scene.send_keys(count + 30..count + 40);
        scene.restart_from(last).restart_from(last).assert_keys(count + 40);

        // Reading any of these entries would move the scan back.
        let index = scene.disk.files().into_keys().find(|path| path.starts_with("/store/index")).unwrap();
        scene.disk.damage(&index, |bytes| bytes[40 + 4 * SLOT_COUNT as usize..][2 * 20..count * 20].fill(0));
        scene.restart_from(last);
    }
}

#[test]
fn all_keys_are_found_whichever_writes_to_the_index_a_power_failure_keeps() {
    let scene = Scene::new(0);
    scene.send_keys(0..200);
    scene.settle();
    for first in [200, 230] {
        scene.send_keys(first..first + 30);
        scene.clock.advance(10_000);
        scene.store.step(scene.clock.now_ms());
    }
    run_cases("INDEX_POWER", 20, |random| {
        let crashed = scene.disk.after_crash(|_, operation| match operation {
            Operation::Write { path, .. } if path.starts_with("/store/index") && random.bool() => Fate::Lost,
            _ => Fate::Kept,
        });
        scene.open(crashed).assert_keys(260);
        true
    });
}

/// The checkpoint covers these files, so a later start without the snapshot would not rebuild them.
#[test]
fn recovery_keeps_the_directory_of_a_queue_that_is_newer_than_the_snapshot() {
    let snapshot = Path::new("/store/raptormq.queues");
    let marker = Path::new("/store/consumequeue/New/0/marker");
    let scene = Scene::new(5);
    scene.settle();
    let older = scene.disk.read(snapshot, 10_000).unwrap();
    scene.send("New", "first");
    scene.settle();
    scene.disk.damage(snapshot, |bytes| *bytes = older);
    scene.disk.replace(marker, b"x").unwrap();

    let next = scene.open(scene.disk.after_kill());
    next.settle();
    assert_eq!(next.store.recovered().case, FROM_SNAPSHOT);
    assert_eq!(bodies(&next.store, "New", 0), [b"first"]);
    assert!(next.disk.files().contains_key(marker));
}
