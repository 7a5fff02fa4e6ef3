use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use raptormq_store::disk::faulty::{FaultKind, FaultPlan, FaultyDisk};
use raptormq_store::disk::memory::{Fate, MemoryDisk, Plan};
use raptormq_store::disk::{Disk, Usage};

use super::*;

const DIRECTORY: &str = "/store/raptormq.tier";

fn open_on(bucket: &Bucket, disk: impl Disk) -> crate::Result<Log> {
    Log::open(bucket.clone(), Some(owner()), Some((Arc::new(disk), Path::new(DIRECTORY))))
}

fn version(log: &Log) -> u64 {
    log.catalog().read().version()
}

/// An entry that takes space in the file but not in the state. Every third one causes a switch of files.
fn large() -> Vec<Change> {
    vec![Change::Purge(vec!["x".repeat(400 << 10)])]
}

fn entries() -> [Vec<Change>; 7] {
    [take_over(0), upload(0), large(), large(), upload(1), large(), upload(2)]
}

#[test]
fn the_copy_is_loaded_without_requests_and_ties_the_store_to_its_bucket() {
    let ((bucket, faults), disk) = (Bucket::faulty(), MemoryDisk::default());
    let mut log = open_on(&bucket, disk.clone()).unwrap();
    entries().into_iter().for_each(|changes| log.commit(changes).unwrap());
    let before = faults.request_count();
    let mut reopened = open_on(&bucket, disk.after_crash(|_, _| Fate::Lost)).unwrap();
    assert_same(&log, &reopened);
    assert_eq!((faults.request_count(), reopened.take_changed().len(), reopened.is_writer()), (before, 1, false));
    assert_fails(open_on(&Bucket::in_memory(), disk).unwrap().refresh(), ErrorKind::Foreign, DIRECTORY);
}

#[test]
fn a_crash_keeps_every_commit_that_has_returned() {
    let (bucket, disk, committed) = (Bucket::in_memory(), MemoryDisk::default(), Arc::new(AtomicU64::new(0)));
    let stamp = committed.clone();
    disk.record(move || stamp.load(Ordering::SeqCst));
    let mut log = open_on(&bucket, disk.clone()).unwrap();
    for changes in entries() {
        log.commit(changes).unwrap();
        committed.fetch_add(1, Ordering::SeqCst);
    }
    disk.recorded().images(&Plan { kind_max: 2, drawn: 1, seed: 1 }, &mut |image| {
        let mut reopened = open_on(&bucket, image.disk()).unwrap();
        assert!(version(&reopened) >= image.stamp, "{}", image.story());
        reopened.refresh().unwrap();
        assert_same(&log, &reopened);
        true
    });
}

#[test]
fn a_failed_disk_call_is_overcome() {
    for first in 0.. {
        let (bucket, disk) = (Bucket::in_memory(), MemoryDisk::default());
        let faulty = FaultyDisk::new(disk.clone(), Some(FaultPlan { first, goes_on: false, kind: FaultKind::Device }));
        let Ok(mut log) = open_on(&bucket, faulty.clone()) else { continue };
        for changes in entries() {
            if let Err(error) = log.commit(changes) {
                assert_eq!((error.kind, log.is_durable()), (ErrorKind::Local, false));
                log.refresh().unwrap();
            }
        }
        assert_same(&log, &open_on(&bucket, disk.after_crash(|_, _| Fate::Lost)).unwrap());
        if faulty.struck().is_empty() {
            break;
        }
    }
}

#[test]
fn a_full_disk_does_not_stop_the_copy() {
    let (bucket, disk) = (Bucket::in_memory(), MemoryDisk::default());
    let mut log = open_on(&bucket, disk.clone()).unwrap();
    log.commit(take_over(0)).unwrap();
    disk.set_usage(Path::new("/store"), Usage { total_bytes: 1 << 30, used_bytes: 1 << 30, free_bytes: 0 });
    // The state grows so much that larger files are wanted.
    log.commit(vec![Change::Reserve("x".repeat(1 << 20).into(), Some(1))]).unwrap();
    (0..12).for_each(|_| log.commit(large()).unwrap());
    assert_same(&log, &open_on(&bucket, disk.clone()).unwrap());

    disk.set_usage(Path::new("/store"), Usage { total_bytes: 1 << 30, used_bytes: 0, free_bytes: 1 << 30 });
    (0..6).for_each(|_| log.commit(large()).unwrap());
    let lengths: Vec<u64> = disk.list(Path::new(DIRECTORY)).unwrap().iter().map(|entry| entry.len).collect();
    assert_eq!(lengths, [8 << 20; 2]);
}

#[test]
fn a_corrupt_copy_is_rebuilt_from_the_bucket() {
    for at in [0, 20, 200] {
        let (bucket, disk) = (Bucket::in_memory(), MemoryDisk::default());
        let mut log = open_on(&bucket, disk.clone()).unwrap();
        log.commit(take_over(0)).unwrap();
        upload_more(&mut log, 5);
        disk.damage(&Path::new(DIRECTORY).join("catalog.0"), |bytes| bytes[at] ^= 1);
        let mut reopened = open_on(&bucket, disk.clone()).unwrap();
        assert!(version(&reopened) < version(&log));
        reopened.refresh().unwrap();
        assert_same(&log, &open_on(&bucket, disk.after_crash(|_, _| Fate::Lost)).unwrap());
    }
}
