//! A recreated queue does not adopt the files that a failed deletion has left.

use std::io;
use std::path::Path;

use raptormq_store::Store;
use raptormq_store::disk::Disk;
use raptormq_store::disk::faulty::{FaultKind, FaultPlan, FaultyDisk};
use raptormq_store::disk::memory::MemoryDisk;

use crate::common::*;

/// Fails each disk call of a deletion in turn.
fn check_failures_of(delete: fn(&Store) -> io::Result<()>) {
    let clock = clock();
    let filled = MemoryDisk::default();
    let store = open_with(small_options(), &filled, &clock);
    for _ in 0..50 {
        put(&store, "T", 0, &message(b"old", &[]));
    }
    store.close().unwrap();

    let counter = FaultyDisk::new(filled.after_kill(), None);
    let store = open_with(small_options(), &counter, &clock);
    let first_call = counter.calls();
    delete(&store).unwrap();

    let directory = Path::new("/store/consumequeue/T/0");
    let mut leftover_count = 0;
    for first in first_call..counter.calls() {
        let disk = filled.after_kill();
        let plan = FaultPlan { first, goes_on: false, kind: FaultKind::Device };
        let faulty = FaultyDisk::new(disk.clone(), Some(plan));
        let store = open_with(small_options(), &faulty, &clock);
        let is_incomplete = delete(&store).is_err() && store.queue("T", 0).is_none();
        let rejects_messages = faulty.struck().iter().any(|struck| struck.call.starts_with("sync"));
        if !is_incomplete || rejects_messages {
            continue;
        }
        leftover_count += disk.list(directory).unwrap().len();
        put(&store, "T", 0, &message(b"new", &[]));
        store.close().unwrap();
        assert_eq!(disk.list(directory).unwrap().len(), 1, "call {first}");
        let store = open_with(small_options(), &disk.after_kill(), &clock);
        assert_eq!(bodies(&store, "T", 0), [b"new"], "call {first}");
    }
    assert!(leftover_count > 0);
}

#[test]
fn after_a_failed_cleanup() {
    check_failures_of(|store| store.doomed_queues(|queue| queue.topic == "T").delete().map(drop));
}

#[test]
fn after_a_failed_topic_deletion() {
    check_failures_of(|store| store.delete_topic("T"));
}
